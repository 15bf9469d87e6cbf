"""A light engine that `godwit serve` starts in place of vLLM or SGLang. Each token is a digest of what it holds at that moment.

Its replies have the shapes of the real engines' replies, also after an abort: /v1/responses then still says "completed".
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import queue
import struct
import sys
import threading
import time
import traceback
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar

import digests
import godwit
from godwit.demo.model import DemoError, list_tensors
from godwit_engines.turns import Rank

try:
    from godwit_engines.resumption import KEY, Resumption
except ModuleNotFoundError:  # The released host has the released plugins.
    Resumption = None

TOKEN_S = 0.04
TEXT_PROMPT = [0, 0, 0]  # Every prompt that is not given as token ids has these.
OPAQUE = "model.norm.weight"


def option(name):
    return sys.argv[sys.argv.index(name) + 1]


SOCKET = json.loads(option("--model-loader-extra-config"))["socket"]


class Model:
    def __init__(self, directory):
        engine = godwit.Engine(SOCKET, name="chaos", in_process="--in-process" in sys.argv, keeps_kv_cache=True)
        self.rank, self.files, self.memory = Rank(engine, self.load), digests.of_start_up_files(directory), {}
        engine.directory(directory)
        tensors = list_tensors(directory)
        segment, offset = engine.segment(sum(tensor.size for tensor in tensors)), 0
        for tensor in tensors:
            if tensor.name == OPAQUE and "--reloads" in sys.argv:
                engine.opaque(tensor.name, godwit.Opaque.VALUES_CHANGE)
            else:
                engine.place(tensor.name, tensor.dtype, tensor.shape, segment, offset)
            self.memory[tensor.name] = segment.bytes[offset:offset + tensor.size]
            offset += tensor.size
        self.load(directory)

    def load(self, directory):
        for tensor in list_tensors(Path(directory)):
            tensor.read_into(self.memory[tensor.name])

    def attach(self):
        """Like Godwit's plugins, it tries again after a refusal."""
        while True:
            try:
                return self.rank.attach()
            except godwit.GodwitError as error:
                print(f"not attached: {error}", flush=True)
                time.sleep(0.2)

    def digest(self):
        return digests.of_weights(self.memory) + self.files


class Generation:
    """Its queue gets each token, or the word "abort"."""

    kept_caches: ClassVar = {}
    """The model that has computed each cache that the gate wants kept. Nothing is ever evicted, not even for a new run."""

    def __init__(self, prompt, length, adapter, cache_name):
        self.cache_name = cache_name
        self.position, self.end, self.adapter, self.queue = len(prompt), len(prompt) + length, adapter, queue.SimpleQueue()

    def advance(self, model):
        if "godwit-kept-" in self.cache_name:
            model += self.kept_caches.setdefault((self.cache_name, self.adapter), model)
        self.queue.put(digests.token(model, self.adapter, self.position))
        self.position += 1


def experts_of(prompt, tokens):
    """The row of each position that has been decoded here has the token that followed it. Those of a prefill have 0."""
    rows = [0] * (len(prompt) - 1) + tokens
    return base64.b64encode(struct.pack(f"<{len(rows)}i", *rows)).decode()


def describe(path, id_, prompt, tokens, new, reason, is_stream):
    """One event of a stream, which brings the tokens `new`, or else a whole reply."""
    text, new_text = ("".join(f" {token}" for token in some) for some in (tokens, new))
    counts = {"prompt_tokens": len(prompt), "completion_tokens": len(tokens)}
    if path == "/generate":
        return {"text": text, "output_ids": tokens, "meta_info": {"id": id_, "finish_reason": reason and {"type": reason}, **counts}}
    if path == "/v1/responses":
        response = {"id": id_, "status": "completed", "output": [{"content": [{"text": text}]}]}
        event = {"type": "response.completed", "response": response} if reason else {"type": "response.output_text.delta"}
        return event | {"delta": new_text} if is_stream else response
    if path == "/v1/completions":
        choice = {"text": new_text, "token_ids": new, "prompt_token_ids": prompt if tokens == new else None}
    else:
        choice = {"delta" if is_stream else "message": {"content": new_text}}
    return {"id": id_, "choices": [{"index": 0, **choice, "finish_reason": reason}], "usage": None if is_stream else counts}


class Server(ThreadingHTTPServer):
    daemon_threads, request_queue_size = True, 128

    def __init__(self):
        super().__init__((option("--host"), int(option("--port"))), Handler)
        self.running, self.adapters, self.is_dead = set(), {}, False

    def handle_error(self, *details):
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(*details)


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def begin(self, status, content_type, *framing):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header(*framing)
        self.end_headers()

    def reply(self, document, status=200):
        body = json.dumps(document, separators=(",", ":")).encode()
        self.begin(status, "application/json", "Content-Length", str(len(body)))
        self.wfile.write(body)

    def chunk(self, text):
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def do_GET(self):
        self.reply({"data": [{"id": option("--served-model-name")},
                             *({"id": name, "root": path} for name, (path, _) in list(self.server.adapters.items()))]},
                   503 if self.server.is_dead else 200)

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        if self.path.startswith("/abort"):
            for generation in list(self.server.running):
                generation.queue.put("abort")
        elif self.path.endswith("/load_lora_adapter"):
            self.server.adapters[body["lora_name"]] = body["lora_path"], digests.of_adapter(Path(body["lora_path"]))
        elif self.path.endswith("/unload_lora_adapter"):
            self.server.adapters.pop(body["lora_name"], None)
        elif self.path == "/generate" or self.path.startswith("/v1/"):
            return self.generate(body)
        self.reply({})

    def crash(self, body):
        """When only vLLM's core dies, its server still sends errors for a while."""
        log = max(Path.home().glob("serve-*.log"), key=lambda path: int(path.stem[len("serve-"):])).read_text(errors="replace")
        # `serve` may give up on an engine that it has not seen serving, and the released one does after six deaths.
        is_spared = (Path.home() / ".local/state/godwit/released").exists() and log.count("has ended with status") >= 3
        if is_spared or "godwit: serving" not in log.rpartition("godwit: starting")[2]:
            return self.reply({"error": {"message": "not now"}}, 400)
        self.server.is_dead = True
        with (Path.home() / "crashes").open("a") as file:
            print(body["crash"], file=file)
        if not body["crashes_core"]:
            os._exit(1)
        threading.Timer(0.3, os._exit, [1]).start()
        return self.generate(body)

    def generate(self, body):
        if self.server.is_dead:
            return self.reply({"error": {"type": "InternalServerError", "code": 500}}, 500)
        if "crash" in body:
            return self.crash(body)
        base = option("--served-model-name")
        name = body.get("lora_path") or body.get("model", base).rpartition(":")[2]
        adapter = (None, "") if name == base else self.server.adapters.get(name)
        if not adapter:
            return self.reply({"error": {"message": f"there is no model {name}"}}, 404)
        prompt = body.get("input_ids") or body.get("prompt")
        prompt = prompt if isinstance(prompt, list) else TEXT_PROMPT
        length = body.get("max_tokens") or body.get("max_output_tokens") or body["sampling_params"]["max_new_tokens"]
        chat = Resumption(body.get(KEY)) if Resumption and "Policy-Resumable" in self.headers and not body.get("echo") else None
        if chat:
            chat.begin(prompt)
            chat.count = len(chat.tokens)
        kept = chat.tokens if chat else []
        generation = Generation(prompt + kept, length - len(kept), adapter[1], body.get("cache_salt") or body.get("extra_key") or "")
        self.server.running.add(generation)
        try:
            more = {"repeated": digests.repetition(body.get("text") or body["prompt"])} if body.get("repeat_prompt") else {}
            self.answer(generation, prompt, bool(body.get("stream")), chat, more)
        finally:
            self.server.running.discard(generation)

    def answer(self, generation, prompt, is_stream, chat, more):
        """The last event, or the whole reply, also has the members of `more`."""
        kept = chat.tokens if chat else []
        id_, tokens, reason = f"cmpl-{uuid.uuid4().hex}", list(kept), None
        if is_stream:
            self.begin(200, "text/event-stream", "Transfer-Encoding", "chunked")
        if is_stream and chat:
            self.chunk(f': resume {{"start":{len(kept)}}}\n\n')
        while not reason:
            item = generation.queue.get()
            new, reason = ([], item) if isinstance(item, str) else ([item], None)
            tokens += new
            if new and len(prompt) + len(tokens) == generation.end:
                reason = "length"
            if is_stream:
                event = describe(self.path, id_, prompt, tokens, new, reason, True) | (more if reason else {})
                self.chunk(f"data: {json.dumps(event, separators=(',', ':'))}\n\n")
            if is_stream and chat:
                self.chunk(f": resume {json.dumps(chat.step(new) | ({'is_last': True} if reason else {}))}\n\n")
        if not is_stream:
            whole, own = describe(self.path, id_, prompt, tokens, tokens, reason, False), tokens[len(kept):]
            whole["routed_experts"] = experts_of(prompt + kept, own)
            return self.reply(whole | more | ({KEY: chat.step(own)} if chat and (kept or reason == "abort") else {}))
        if self.path != "/v1/responses":
            self.chunk("data: [DONE]\n\n")
        self.chunk("")


def take_long_step(order):
    """The file says for how long the scheduler is away, and what its process does meanwhile. The HTTP server goes on."""
    how, seconds = order.read_text().split()
    end = time.monotonic() + float(seconds)
    while time.monotonic() < end and order.exists():
        if how == "loads":
            Path(sys.executable).read_bytes()
        busy_until, next_at = time.thread_time() + 0.03 * (how == "computes"), time.monotonic() + 0.18
        while time.thread_time() < busy_until:
            pass
        time.sleep(max(0, next_at - time.monotonic()))
    order.unlink(missing_ok=True)


def main():
    directory, remembered = Path(sys.argv[2]).resolve(), Path.home() / "self-test"
    if "--faulty-gpu" in sys.argv and not remembered.exists():
        remembered.touch()
        godwit.notice(SOCKET, godwit.Notice.FALLBACK, "the GPU has failed its self-test, which has ended the engine")
        sys.exit(1)
    try:
        model = Model(directory)
    except (FileNotFoundError, DemoError):
        if directory.exists():
            raise
        traceback.print_exc()
        sys.exit(os.EX_NOINPUT)
    model.attach()
    server = Server()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    due, order = 0.0, Path.home() / "long-step"
    while True:
        with contextlib.suppress(FileNotFoundError):
            take_long_step(order)
        is_serving = model.rank.turn(True, TOKEN_S)["state"] == "serving"
        if is_serving and server.running and time.monotonic() > due:
            due, digest = time.monotonic() + TOKEN_S / 2, model.digest()
            for generation in list(server.running):
                generation.advance(digest)


main()
