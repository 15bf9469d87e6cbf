"""Helps tests of `godwit serve`: a stand-in for vLLM and SGLang, and a reader of the command's output."""

from __future__ import annotations

import json
import re
import socket
import struct
import sys
import urllib.request
from pathlib import Path

from common import BUILD, TOP
from procs import wait_for
from sanitizer import environment_for
from user import User

STAND_IN = '''
"""Holds the weights in the demonstration engine, and answers every request with its own arguments."""
import http.server, json, os, subprocess, sys
words = sys.argv[1:]
if "--broken" in words:
    print("(Worker pid=7) ERROR [core.py:9] torch.OutOfMemoryError: CUDA out of memory", flush=True)
    print("RuntimeError: Engine core initialization failed. See root cause above.", file=sys.stderr)
    sys.exit(9)
if "--unknown" in words:
    print("vllm: error: unrecognized arguments: --unknown", file=sys.stderr)
    sys.exit(2)
if "--dies-when-watched" in words and "GODWIT_UNWATCHED" not in os.environ:
    raise RuntimeError("cannot compile during capture")
if "--config" in words:
    import yaml
    words += ["--port", str(yaml.safe_load(open("e.yaml", "rb"))["port"])]
after = lambda name: words[words.index(name) + 1]
config = json.load(open(words[1] + "/config.json"))
socket = json.loads(after("--model-loader-extra-config"))["socket"]

def notice(kind, text):
    code = f"import godwit; godwit.notice({socket!r}, godwit.Notice.{kind}, {text!r})"
    subprocess.run([sys.executable, "-c", code], env=os.environ | json.loads(os.environ["FOR_LIBRARY"]))

if "--faulty-gpu" in words and not os.path.exists("remembered"):
    open("remembered", "w").close()
    notice("FALLBACK", "the GPU has failed its self-test")
    sys.exit(1)
worker = subprocess.Popen([os.environ["DEMO_ENGINE"], "--checkpoint", os.path.realpath(words[1]), "--socket", socket,
                           "--listen", f"engine-{os.getpid()}"])

if "--headless" in words:
    json.dump(words, open("headless.json", "w"))
    sys.exit(worker.wait())

WORK = {"/spins": "while True: time.sleep(time.monotonic() % 1 > 0.5 and 0.5)",
        "/loads": "while True: open(sys.executable, 'rb').read(); time.sleep(0.2)",
        "/compiles": "while not subprocess.call([sys.executable, '-c', 'import time\\\\nwhile time.process_time() < 1.1: pass'], "
                     "process_group=0): time.sleep(2)"}
stall = []

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path in WORK:
            stall.append(subprocess.Popen([sys.executable, "-c", "import subprocess, sys, time\\n" + WORK[self.path]]))
        if self.path == "/finish":
            stall.pop().kill()
        if self.path == "/stop":
            notice("STOPPED", "a self-test changed the engine")
        if self.path == "/cost":
            notice("COST", "A draft model stays.")
        if self.path == "/slow":
            notice("FALLBACK", "layers.0.scale is in doubt")
        body = json.dumps({"words": words, "pid": os.getpid(), "worker": worker.pid, "config": config,
                           "unwatched": os.environ.get("GODWIT_UNWATCHED")}).encode()
        self.send_response(503 if stall and self.path == "/health" else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

http.server.ThreadingHTTPServer((after("--host"), int(after("--port"))), Handler).serve_forever()
'''


def install(site: Path, module: str, plugins: str) -> None:
    file = site / f"{module.replace('.', '/')}.py"
    file.parent.mkdir(parents=True)
    file.write_text(STAND_IN)
    (site / module.split(".")[0] / "__init__.py").touch()
    info = site / f"plugin_{plugins.replace('.', '_')}-0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Name: {info.name.split('-')[0]}\nVersion: 0\n")
    (info / "entry_points.txt").write_text(f"[{plugins}]\ngodwit = nothing:register\n")


def begin(user: User) -> str:
    """Installs the stand-in for vLLM, starts the trainer's host, and returns its token."""
    site = user.home / "site"
    install(site, "vllm.entrypoints.cli.main", "vllm.general_plugins")
    user.env |= {"GODWIT_PYTHON": sys.executable, "PYTHONPATH": f"{site}:{TOP}/contrib/python",
                 "DEMO_ENGINE": str(BUILD / "tools/demo_engine"),
                 "FOR_LIBRARY": json.dumps(environment_for(BUILD / ".libs/libgodwit.so.0"))}
    return user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1")["token"]


def get(url: str) -> dict:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as reply:
        return json.load(reply)


def says(log: Path, text: str) -> None:
    wait_for(f"serve says: {text}", 120, lambda: text in log.read_text(), [])


def serving(log: Path, times: int) -> str:
    def gates() -> list[str]:
        return re.findall(r"serving tiny at (\S+)", log.read_text())

    try:
        wait_for(f"start {times} of the engine", 120, lambda: len(gates()) >= times, [])
    finally:
        print(log.read_text() * (len(gates()) < times), end="")
    return gates()[-1]


def sockets(user: User) -> Path:
    return (user.home / ".local/state/godwit/gpu0/run").resolve()


def daemon_of(user: User) -> int:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control:
        control.connect(str(sockets(user) / "control.sock"))
        return struct.unpack("3i", control.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
