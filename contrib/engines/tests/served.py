"""Engines behind HTTP, as children with children of their own; and Godwit's island beside them."""

from __future__ import annotations

import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

TOP = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(TOP / "tests/e2e"))
from harness import BUILD, Fleet, Process, end_on_signals, godwit, standalone_host, until

__all__ = ["BUILD", "OFFLINE", "PATHS", "TOP", "Served", "beside", "end_on_signals", "godwit", "island", "standalone_host", "until"]

PATHS = [TOP / "contrib/engines", TOP / "contrib/python"]
os.environ.update(GODWIT_LIBRARY=str(next(BUILD.glob(".libs/libgodwit.so.0"))), PYTHONPATH=os.pathsep.join(map(str, PATHS)))
OFFLINE = {"HF_HUB_OFFLINE": "1", "VLLM_NO_USAGE_STATS": "1", "DO_NOT_TRACK": "1", "VLLM_HOST_IP": "127.0.0.1",
           "SGLANG_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo"}
"""Keeps the engines on the loopback interface and turns their usage reports off."""
QUICK_COMPILATION = {"VLLM_CPU_CI_ENV": "1", "VLLM_USE_AOT_COMPILE": "0"}
"""vLLM traces the model with Dynamo, but runs the graph without Inductor, whose C++ takes a minute for each start of a tiny model.
Inductor still compiles its helper functions. With AOT compilation, it would do that again for each model's path."""
PORTS = itertools.cycle(random.SystemRandom().sample(range(18000, 22000), 4000))


def must_be_eager(env: Mapping[str, str]) -> bool:
    """Without --enforce-eager, vLLM would warm up all of its kernels in Triton's interpreter."""
    return "TRITON_INTERPRET" in env


def torch_of(engine: str) -> list[Path]:
    """Returns what an engine needs on its path to get the torch that it pins (see venv.sh)."""
    return list(Path(sys.prefix).glob(f"{engine}-torch"))


def restart_with_torch_of(engine: str) -> None:
    """For a test that runs an engine's code in its own process."""
    if missing := [str(path) for path in torch_of(engine) if str(path) not in sys.path]:
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONPATH": os.pathsep.join(missing + sys.path)})


def free_port() -> int:
    """Returns a port below those that the kernel hands out, because an engine starts for many seconds before it binds its
    own. Some SGLang releases also use the port that is 10000 higher."""
    while True:
        with socket.socket() as s, suppress(OSError):
            s.bind(("127.0.0.1", next(PORTS)))
            return int(s.getsockname()[1])


class Served:
    """`argv` gets --port; `sign`: the route that answers as soon as it is up."""

    def __init__(self, argv: list[str], sign: str, env: dict[str, str]) -> None:
        port = str(free_port())
        self.url, self._sign = f"http://127.0.0.1:{port}", sign
        self.log = tempfile.NamedTemporaryFile("a+", prefix="gw-server-", errors="replace")  # noqa: SIM115
        self.child = self.start([*argv, "--host", "127.0.0.1", "--port", port], {**os.environ, **OFFLINE, **env})

    def start(self, argv: list[str], env: dict[str, str]) -> Any:
        """Starts the command as the leader of a new process group. The result has the `pid`, `poll` and `wait` of a Popen."""
        return subprocess.Popen(argv, stdout=self.log, stderr=subprocess.STDOUT, start_new_session=True, env=env)

    def __enter__(self) -> Any:
        try:
            until("the server", lambda: self.child.poll() is not None or self._up(), 900)
            assert self.child.poll() is None, "the server ended before it answered"
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind:
            print(self.text())
        with suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()

    def _up(self) -> bool:
        try:
            self.ask(self._sign)
            return True
        except OSError:
            time.sleep(0.05)
            return False

    def text(self) -> str:
        """The end of the log, after the end of its first traceback, which is usually the cause of the others."""
        self.log.seek(0)
        lines = self.log.readlines()
        first = next((n + 1 for n, line in enumerate(lines[:-60]) if re.search(r"\b[A-Z]\w*Error(: |$)", line)
                      and any("Traceback" in earlier for earlier in lines[:n])), 0)
        return "".join(lines[max(0, first - 30):first] + lines[-60:])

    def ask(self, route: str, headers: dict[str, str] | None = None, /, **body: Any) -> Any:
        request = urllib.request.Request(self.url + route, json.dumps(body).encode() if body else None,
                                         {"Content-Type": "application/json", **(headers or {})})
        with urllib.request.urlopen(request, timeout=120) as answer:
            return json.loads(answer.read() or b"null")


@contextmanager
def island(first: Path) -> Iterator[tuple[Fleet, Path, Path]]:
    """A mesh of a trainer and one host that serve version 0: with the host's CURRENT, and its socket for engines."""
    with Fleet({"here": 1}, regions=["here"]) as fleet:
        fleet.start_mesh()
        fleet.publish(first)
        yield fleet, fleet.current(fleet.islands[0]), fleet.islands[0].sockets / "godwitd.sock"


@contextmanager
def beside(name: str, fleet: Fleet, *arguments: str | Path) -> Iterator[Path]:
    """A module of godwit_engines as a command; its log."""
    process = Process(name, fleet.logs / f"{name}.log")
    process.start([sys.executable, "-m", f"godwit_engines.{name}", *map(str, arguments)])
    try:
        yield process.log
        process.check()
    finally:
        process.kill()
