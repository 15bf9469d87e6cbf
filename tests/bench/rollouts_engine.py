"""The engine of rollouts.py, which `godwit serve` starts in place of SGLang. It computes nothing, and answers at once.

The header X-Mock says what a reply is to contain. Routed experts have the formats of the real engines, and are uniformly
random, which is the worst case for compression.
"""

from __future__ import annotations

import base64
import io
import json
import os
import subprocess
import sys
import threading
import time
import uuid
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import numpy as np

LAYERS, TOP_K, EXPERTS, VOCABULARY = 78, 8, 256, 150_000
DIRECT_PORT, TOKEN_S, OUTPUT_TOKENS, STREAM_TOKENS = 9000, 0.02, 77, 30
prepared: dict[str, bytes] = {}


def routed_experts(form: str, seed: int, tokens: int) -> bytes:
    """SGLang sends raw int32, and vLLM a .npy file of the narrowest type. With one seed, more tokens repeat the first."""
    ids = np.random.default_rng(seed).integers(0, EXPERTS, (tokens, LAYERS, TOP_K), dtype=np.uint8)
    if form == "sglang":
        return base64.b64encode(ids.astype(np.int32).data)
    file = io.BytesIO()
    np.save(file, ids)
    return base64.b64encode(file.getbuffer())


def checksum_of_prompt(body: bytes) -> int:
    """A gate adds a member to the body, so only the prompt's list arrives unchanged."""
    return zlib.crc32(memoryview(body)[body.find(b"[") : body.rfind(b"]") + 1])


def describe(id_: str, ids: list[int], *, is_last: bool, **more: object) -> bytes:
    reason = {"type": "length", "length": len(ids)} if is_last else None
    meta = {"id": id_, "finish_reason": reason, "prompt_tokens": 3, "completion_tokens": len(ids), "cached_tokens": 0, **more}
    return json.dumps({"text": "".join(f" w{i:x}" for i in ids), "output_ids": ids, "meta_info": meta}, separators=(",", ":")).encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_: object) -> None:
        pass

    def begin(self, content_type: str, name: str, value: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header(name, value)
        self.end_headers()

    def reply(self, *parts: bytes) -> None:
        self.begin("application/json", "Content-Length", str(sum(map(len, parts))))
        for part in parts:
            self.wfile.write(part)

    def stream(self, ids: list[int]) -> None:
        self.begin("text/event-stream", "Transfer-Encoding", "chunked")
        id_ = uuid.uuid4().hex
        for count in range(1, len(ids) + 1):
            time.sleep(TOKEN_S)
            event = b"data: %s\n\n" % describe(id_, ids[:count], is_last=count == len(ids), sent_ts=time.monotonic())
            self.wfile.write(b"%x\r\n%s\r\n" % (len(event), event))
        self.wfile.write(b"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n")

    def do_GET(self) -> None:
        self.reply(b"{}")

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        mock: dict[str, Any] = json.loads(self.headers.get("X-Mock", "{}"))
        ids = np.random.default_rng().integers(0, VOCABULARY, OUTPUT_TOKENS).tolist()
        if "prepare" in mock:
            prepared["experts"] = routed_experts(*mock["prepare"])
            self.reply(b"%d" % zlib.crc32(prepared["experts"]))
        elif mock.get("stream"):
            self.stream(ids[:STREAM_TOKENS])
        elif mock.get("experts"):
            before, after = describe(uuid.uuid4().hex, ids, is_last=True, routed_experts="@").split(b"@")
            self.reply(before, prepared["experts"], after)
        else:
            self.reply(describe(uuid.uuid4().hex, ids, is_last=True, checksum=checksum_of_prompt(body)))


class Server(ThreadingHTTPServer):
    daemon_threads, request_queue_size = True, 1024


def main() -> None:
    """The demonstration engine holds the weights. The second address is in the island's own network namespace."""
    options = dict(zip(sys.argv, sys.argv[1:]))
    socket = json.loads(options["--model-loader-extra-config"])["socket"]
    checkpoint = os.path.realpath(options["--model-path"])
    with subprocess.Popen([os.environ["DEMO_ENGINE"], "--checkpoint", checkpoint, "--socket", socket, "--listen", "engine"]):
        threading.Thread(target=Server((os.environ["DIRECT_ADDRESS"], DIRECT_PORT), Handler).serve_forever, daemon=True).start()
        Server((options["--host"], int(options["--port"])), Handler).serve_forever()
