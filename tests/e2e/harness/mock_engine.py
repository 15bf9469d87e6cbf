"""The HTTP server of vLLM or SGLang with Godwit's plugin. It has only what contrib/engines/tests/test_mock.py sees them do."""

from __future__ import annotations

import itertools
import json
import select
import socket
import socketserver
import sys
import threading
import uuid
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from .commands import Json
from .plugin_modules import plugin_module

OPENAI = COMPLETIONS, CHAT, RESPONSES = ("/v1/completions", "/v1/chat/completions", "/v1/responses")
BOTH = {**dict.fromkeys(OPENAI, "generate"), "/health": "succeed", "/health_generate": "await_step", "/v1/models": "list_models"}
ROUTES = {
    "vllm": {**BOTH, "/abort_requests": "abort", "/v1/load_lora_adapter": "load_adapter", "/v1/unload_lora_adapter": "unload_adapter"},
    "sglang": {**BOTH, "/abort_request": "abort", "/load_lora_adapter": "load_adapter", "/unload_lora_adapter": "unload_adapter",
               "/generate": "generate", "/update_weight_version": "succeed"},
}
TEXT_PROMPT = [0, 0, 0]  # The tokenizer makes these ids of every text.
RESUME = "godwit_resume"


def encode(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()


class Call(BaseHTTPRequestHandler):
    """The current request of one connection, and the ways to answer it."""

    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: MockEngine

    def handle(self) -> None:
        self.server.connections.add(self.connection)
        try:
            super().handle()
        finally:
            self.server.connections.discard(self.connection)

    def do_POST(self) -> None:
        self.content, self.route = self.rfile.read(int(self.headers["Content-Length"] or 0)), self.path.partition("?")[0]
        self.is_streaming = False
        vars(self).pop("body", None)
        self.server.answer(self)

    do_GET = do_POST

    @cached_property
    def body(self) -> Json:
        return json.loads(self.content or "{}")

    def log_message(self, *_: Any) -> None:
        pass

    def begin(self, status: int, content_type: str, *framing: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header(*framing)
        if "Policy-Report-Defaults" in self.headers:  # It adds nothing to a request.
            self.send_header("Policy-Defaults", '{"sampling":{}}')
        self.end_headers()

    def reply(self, document: Json | bytes, status: int = 200) -> None:
        content = document if isinstance(document, bytes) else encode(document)
        self.begin(status, "text/plain" if content is document else "application/json", "Content-Length", str(len(content)))
        self.server.send(self, content)

    def event(self, line: bytes) -> None:
        """An empty line ends the stream."""
        self.wfile.write(b"%x\r\n%s\n\n\r\n" % (len(line) + 2, line) if line else b"0\r\n\r\n")

    def has_client_left(self) -> bool:
        return bool(select.select([self.connection], [], [], 0)[0])


class Generation:
    def __init__(self, call: Call, adapter: str) -> None:
        self.call, self.body, self.adapter = call, (body := call.body), adapter
        self.id = body.get("rid") or f"cmpl-{body.get('request_id') or uuid.uuid4().hex}"
        prompt = body.get("input_ids") or body.get("prompt")
        self.prompt = prompt if isinstance(prompt, list) else TEXT_PROMPT
        self.length = body.get("max_tokens") or body.get("max_output_tokens") or body.get("sampling_params", {}).get("max_new_tokens",
                                                                                                                     16)
        self.is_aborted, self.wake, self.resumption = False, threading.Event(), None
        if "Policy-Resumable" in call.headers and not (body.get("echo") and call.server.kind == "vllm"):
            with suppress(ModuleNotFoundError):  # The plugins of older releases cannot resume a chat.
                self.resumption = plugin_module("serve.resumption").Resumption(body.get(RESUME))
                self.resumption.begin(self.prompt)
                self.resumption.count = len(self.resumption.tokens)
        self.kept = self.resumption.tokens if self.resumption else []  # Earlier engines have computed these tokens.
        self.tokens = list(self.kept)


class MockEngine(ThreadingHTTPServer):
    """It serves from the start. A subclass supplies a model through compute(). The text of the token 7 is " 7"."""

    daemon_threads, request_queue_size = True, 1024

    def __init__(self, address: tuple[str, int] = ("127.0.0.1", 0), kind: str = "vllm", model: str = "tiny") -> None:
        super().__init__(address, Call)
        self.kind, self.model = kind, model
        self.generations: set[Generation] = set()
        self.connections: set[socket.socket] = set()
        self.adapters: dict[str, str] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_bind(self) -> None:
        """The inherited method would ask a name server about the address."""
        socketserver.TCPServer.server_bind(self)
        self.server_port = self.server_address[1]

    def end(self) -> None:
        """Closing the sockets is not enough, because a child that another thread has just forked may hold them too."""
        for each in self.socket, *self.connections:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.shutdown()
        self.server_close()

    def handle_error(self, *details: Any) -> None:
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(*details)

    def send(self, call: Call, content: bytes) -> None:
        call.wfile.write(content)

    def answer(self, call: Call) -> None:
        if method := ROUTES[self.kind].get(call.route):
            getattr(self, method)(call)
        else:
            call.reply({"detail": "Not Found"}, 404)

    def succeed(self, call: Call) -> None:
        call.reply(b"")

    def await_step(self, call: Call) -> None:
        call.body = {"max_tokens": 1}
        next(self.compute(Generation(call, "")))
        self.succeed(call)

    def list_models(self, call: Call) -> None:
        call.reply({"data": [{"id": self.model}, *({"id": name, "root": path} for name, path in list(self.adapters.items()))]})

    def load_adapter(self, call: Call) -> None:
        self.adapters[call.body["lora_name"]] = call.body["lora_path"]
        self.succeed(call)

    def unload_adapter(self, call: Call) -> None:
        if self.adapters.pop(call.body["lora_name"], None):
            self.succeed(call)
        else:
            self.refuse_adapter(call)

    def refuse_adapter(self, call: Call) -> None:
        call.reply({}, 404 if self.kind == "vllm" else 400)

    def abort(self, call: Call) -> None:
        """Only a whole id matches, and in vLLM it ends in the number of the prompt."""
        named = call.body.get("request_ids") if self.kind == "vllm" else not call.body.get("abort_all") and [call.body.get("rid")]
        for generation in list(self.generations):
            if not named or generation.id + "-0" * (self.kind == "vllm") in named:
                generation.is_aborted = True
                generation.wake.set()
        self.succeed(call)

    def compute(self, generation: Generation) -> Iterator[int]:
        """Yields the model's tokens. It must not wait once the generation is aborted."""
        return itertools.count(len(generation.prompt) + len(generation.tokens))

    def steps(self, generation: Generation) -> Iterator[tuple[list[int], str | None]]:
        """Yields the new tokens of each step, and with the last one the reason for the end."""
        for token in self.compute(generation):
            if generation.is_aborted:
                break
            generation.tokens.append(token)
            if len(generation.tokens) >= generation.length:
                yield [token], "length"
                return
            yield [token], None
        yield [], "abort" if generation.is_aborted else "stop"

    def generate(self, call: Call) -> None:
        name = call.body.get("model", self.model)
        adapter = name * (name != self.model) if self.kind == "vllm" else call.body.get("lora_path") or name.partition(":")[2]
        if adapter and adapter not in self.adapters:
            return self.refuse_adapter(call)
        self.generations.add(generation := Generation(call, adapter))
        try:
            (self.stream if call.body.get("stream") else self.complete)(generation)
        finally:
            self.generations.discard(generation)

    def complete(self, generation: Generation) -> None:
        *_, (_, reason) = self.steps(generation)
        reply = self.describe(generation, generation.tokens, reason)
        if generation.resumption and (generation.kept or reason == "abort"):
            place = reply.setdefault("metadata", {}) if self.kind == "sglang" else reply
            place[RESUME] = generation.resumption.step(generation.tokens[len(generation.kept):])
        generation.call.reply(reply)

    def stream(self, generation: Generation) -> None:
        call, resumption = generation.call, generation.resumption
        call.begin(200, "text/event-stream", "Transfer-Encoding", "chunked")
        call.is_streaming = True
        if resumption:
            call.event(b": resume " + encode({"start": len(generation.kept)}))
        ends_apart = call.route == RESPONSES or (self.kind, call.route) == ("sglang", CHAT)
        for new, reason in self.steps(generation):
            for part in ((new, None), ([], reason)) if new and reason and ends_apart else [(new, reason)]:
                call.event(b"data: " + encode(self.describe(generation, *part)))
            if resumption:
                call.event(b": resume " + encode(resumption.step(new) | ({"is_last": True} if reason else {})))
        if call.route != RESPONSES:
            call.event(b"data: [DONE]")
        call.event(b"")

    def describe(self, generation: Generation, new: list[int], reason: str | None) -> Json:
        """Returns the event of a stream that brings the tokens `new`, or else a whole reply."""
        tokens, route, is_event = generation.tokens, generation.call.route, generation.call.is_streaming
        text, new_text = ("".join(f" {token}" for token in some) for some in (tokens, new))
        counts = {"prompt_tokens": len(generation.prompt), "completion_tokens": len(tokens)}
        if route == "/generate":
            meta_info = {"id": generation.id, "finish_reason": reason and {"type": reason}, **counts}
            return {"text": text, "output_ids": tokens, "meta_info": meta_info}
        if route == RESPONSES:
            if not reason:
                return {"type": "response.output_text.delta", "delta": new_text}
            status = {"length": "incomplete", "abort": "failed" if self.kind == "sglang" else "completed"}.get(reason, "completed")
            response = {"id": generation.id, "status": status, "output": [{"content": [{"text": text}]}]}
            return {"type": f"response.{status}", "response": response} if is_event else response
        content = {} if is_event and not new and self.kind == "sglang" else {"content": new_text}
        choice: Json = {"text": new_text} if route == COMPLETIONS else {"delta" if is_event else "message": content}
        if self.kind == "vllm" and route == COMPLETIONS and generation.body.get("return_token_ids"):
            choice |= {"token_ids": new, "prompt_token_ids": generation.prompt if tokens == new else None}
        return {"id": generation.id,
                "choices": [{"index": 0, **choice, "finish_reason": reason}]} | ({} if is_event else {"usage": counts})
