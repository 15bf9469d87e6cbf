"""An HTTP server before a demonstration engine, in OpenAI's manner, for a gate to stand before it. Each token is what the
engine computed at that moment: its text is the digest of the weights that went in. A request with "hold" waits halfway
through, until `may_continue` is set."""
import json
import socket
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from typing import Any, Dict, List

from demo import Engine

TOKEN_S = 0.02


class Front(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self, address: str, engine: Engine) -> None:
        host, port = address.split(":")
        super().__init__((host, int(port)), Answer)
        self.engine, self.is_holding, self.may_continue = engine, Event(), Event()
        Thread(target=self.serve_forever, daemon=True).start()

    def end(self) -> None:
        self.shutdown()
        self.socket.shutdown(socket.SHUT_RDWR)  # A child that another thread has just forked may still hold the socket.
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A client that leaves is no error."""


class Answer(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Front

    def do_GET(self) -> None:
        self.whole({"status": "ok"})

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        tokens: List[str] = []
        for seed in range(asked.get("max_tokens", 16)):
            tokens.append(self.server.engine.ask(f"gen {seed}")["digest"][:16])
            if asked.get("hold") and len(tokens) == asked["max_tokens"] // 2:
                self.server.is_holding.set()
                self.server.may_continue.wait(60)
            time.sleep(TOKEN_S)
        self.whole({"object": "text_completion", "choices": [{"index": 0, "text": " ".join(tokens), "finish_reason": "length"}]})

    def whole(self, doc: Dict[str, Any]) -> None:
        body = json.dumps(doc).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        """The gate counts."""
