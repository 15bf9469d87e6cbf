"""What pool.py is made of: an engine's HTTP server that a test can hold and look into, and a client of the pool."""

from __future__ import annotations

import http.client
import json
import select
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from common import TOP

sys.path.insert(0, str(TOP / "tests/gate"))
from client import Asked, Reply

SECRET = "sk-do-not-tell"
SERVER_INFO = {"tp_size": 2, "dtype": "bfloat16", "enable_memory_saver": False, "host": "127.0.0.1", "port": 1, "api_key": SECRET,
               "launch_command": f"--api-key {SECRET}", "extra": {"key": SECRET},
               "internal_states": [{"world_size": 2, "admin_api_key": SECRET}],
               "vllm_config": {"model_config": {"hf_token": SECRET, "logprobs_mode": "processed_logprobs"}, "lora_config": None}}


def pattern(size: int) -> str:
    return "".join(f"{i:015d}," for i in range(size // 16))


class Server(ThreadingHTTPServer):
    """A request with "hold" runs until release(), an abort, or the end of its connection."""

    daemon_threads, request_queue_size = True, 256

    def __init__(self, address: tuple[str, int], abort_status: int) -> None:
        super().__init__(address, Handler)
        self.abort_status, self.seen, self.left = abort_status, [], 0
        self.furthest = 0  # The most bytes that any one reply has written.
        self.running: dict[Handler, dict] = {}
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def release(self, reason: str = "stop", rid: str = "") -> None:
        for handler, body in list(self.running.items()):
            if body.get("rid", "").startswith(rid):
                handler.reason = reason

    def end(self) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, *_: object) -> None:
        """A client that leaves is no error."""


class Handler(BaseHTTPRequestHandler):
    protocol_version, reason = "HTTP/1.1", ""
    server: Server

    def log_message(self, *_: object) -> None:
        pass

    def whole(self, doc: object, status: int = 200) -> None:
        body = json.dumps(doc).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        for at in range(0, len(body), 1 << 16):
            self.wfile.write(body[at:at + (1 << 16)])
            self.server.furthest = max(self.server.furthest, min(len(body), at + (1 << 16)))

    def chunk(self, text: str) -> None:
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def do_GET(self) -> None:
        self.whole(SERVER_INFO if "_info" in self.path else {"data": [{"id": "tiny"}]})

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])) or "{}")
        if self.path.startswith("/abort"):
            if self.server.abort_status == 200:
                self.server.release("abort", body.get("rid", ""))
            self.whole({}, self.server.abort_status)
        elif self.path in ("/generate", "/v1/completions"):
            self.generate(body)
        else:
            self.whole({})

    def generate(self, body: dict) -> None:
        self.server.seen.append((body, dict(self.headers)))
        if body.get("stream"):
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            self.chunk('data: {"text": "first"}\n\n')
        self.server.running[self] = body
        try:
            while body.get("hold") and not self.reason:
                if select.select([self.connection], [], [], 0.02)[0]:
                    self.server.left += 1
                    self.close_connection = True
                    return
        finally:
            del self.server.running[self]
        if body.get("stream"):
            self.chunk("data: [DONE]\n\n")
            self.chunk("")
            self.close_connection = True
        else:
            self.whole({"text": pattern(body.get("size", 16)), "meta_info": {"finish_reason": {"type": self.reason or "stop"}}})


class Request(Asked):
    """A request that is on its way to any address, with any headers."""

    def __init__(self, address: tuple[str, int], path: str, body: object = None, **headers: str) -> None:
        self.http = http.client.HTTPConnection(*address, timeout=120)
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body)
        self.http.request("GET" if body is None else "POST", path, encoded,
                          {name.replace("_", "-"): value for name, value in headers.items()})

    def has_reply(self) -> bool:
        return bool(select.select([self.http.sock], [], [], 0)[0])


def finish_reason(reply: Reply) -> str:
    doc = reply.json()
    return doc["choices"][0]["finish_reason"] if "choices" in doc else doc["meta_info"]["finish_reason"]["type"]
