"""Hosts of `godwit up`, and a stand-in for SGLang that holds requests for as long as a test wants."""

from __future__ import annotations

import re
import socket
import struct
import subprocess
import sys
from collections.abc import Callable

from common import BUILD, TOP
from procs import wait_for
from user import User

STAND_IN = '''
"""Holds the weights in the demonstration engine. A request with "hold" runs until an abort or GET /release."""
import json, os, subprocess, sys, threading
import pool_parts
words = sys.argv[1:]
after = lambda name: words[words.index(name) + 1]
worker = subprocess.Popen([os.environ["DEMO_ENGINE"], "--checkpoint", os.path.realpath(after("--model-path")), "--socket",
                           json.loads(after("--model-loader-extra-config"))["socket"], "--listen", f"engine-{os.getpid()}"],
                          start_new_session="--lingering-worker" in words)

class Handler(pool_parts.Handler):
    def do_GET(self):
        if self.path == "/release":
            self.server.release()
        if self.path == "/deadlock":
            self.server.is_deadlocked = True
        if self.path.startswith("/status/"):
            self.server.abort_status = int(self.path[-3:])
        self.whole({"running": len(self.server.running), "worker": worker.pid})

    def generate(self, body):
        super().generate(body | {"hold": True} if hasattr(self.server, "is_deadlocked") else body)

pool_parts.Handler = Handler
pool_parts.Server((after("--host"), int(after("--port"))), 200)
threading.Event().wait()
'''


def until(what: str, holds: Callable[[], bool]) -> None:
    wait_for(what, 120, holds, [])


class Host:
    def __init__(self, user: User, name: str) -> None:
        self.user, self.name, self.log = user, name, user.home / f"{name}.log"
        self.sockets = user.home / f".local/state/godwit/{name}/run"

    def up(self, stop_wait: str) -> None:
        file = self.user.home / f".config/godwit/{self.name}.conf"
        text = re.sub(r"stop_wait = .*\n", "", file.read_text())
        file.write_text(text.replace("[host]\n", f"[host]\nstop_wait = {stop_wait}\n"))
        self.user.run("up", "--name", self.name)
        self.user.run("config", "reload", "--run", self.sockets.resolve())

    def daemon(self) -> int:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control:
            control.connect(str(self.sockets.resolve() / "control.sock"))
            return struct.unpack("3i", control.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]

    def down(self) -> subprocess.Popen[bytes]:
        return self.user.start(self.log, "down", "--name", self.name)


def install_stand_in(user: User) -> None:
    site = user.home / "site"
    (site / "sglang").mkdir(parents=True)
    (site / "sglang/__init__.py").touch()
    (site / "sglang/launch_server.py").write_text(STAND_IN)
    (site / "plugin-0.dist-info").mkdir()
    (site / "plugin-0.dist-info/METADATA").write_text("Name: plugin\nVersion: 0\n")
    (site / "plugin-0.dist-info/entry_points.txt").write_text("[sglang.srt.plugins]\ngodwit = nothing:register\n")
    user.env |= {"GODWIT_PYTHON": sys.executable, "PYTHONPATH": f"{site}:{TOP}/tests/e2e", "top_srcdir": str(TOP),
                 "DEMO_ENGINE": str(BUILD / "tools/demo_engine")}
