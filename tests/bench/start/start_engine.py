"""The engine of bench-start: vLLM's own load for a mock Blackwell, with or without the real plugin, behind a mock HTTP server.

The CPU cannot run a forward pass in NVFP4, so the reply is a mock's. This process imports vLLM once, and forks an engine for each
connection to its socket. An engine reports its progress there, a word a line, and goes on when it gets a line back.

Usage: start_engine.py SOCKET TREE BUILD       where the last two have the plugin and the library that are measured
"""

from __future__ import annotations

import hashlib
import json
import os
import select
import signal
import socket
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

TREE, MEASURED_BUILD = map(Path, sys.argv[2:4])
sys.path[1:1] = [str(directory) for directory in (TREE / "contrib/engines", TREE / "contrib/python",
                                                  Path(__file__).resolve().parents[3] / "contrib/engines/tests")]

from test_gpu_paths import become_platform, forked  # isort: skip
from harness import LIBC, MockEngine
from probe import walk
from procs import PR_SET_PDEATHSIG


def follow(session: Any, connection: socket.socket) -> None:
    """Takes the plugin's turns, as vLLM's scheduler does between its steps, until the benchmark sends a line."""
    from godwit_engines.turns import Follower

    def turn(stopped: bool, wait: float) -> list[dict[str, Any]]:
        status = session.turn(stopped, wait)
        assert status["state"] != "stopped", status["text"]
        return [status]

    follower = Follower(SimpleNamespace(turn=turn, pause=lambda: None, version=lambda number: None, resume=lambda: None))
    while not select.select([connection], [], [], 0.02)[0]:
        if session.wants_stop or session.wants_turn or session.state == "alone":
            follower.poll()


def time_moves() -> list[float]:
    """The mock GPU's weights lie in host memory here, so the plugin copies them to where the daemon can read them. On a real GPU it
    copies nothing. The list gets the processor time of each such copy."""
    from godwit_engines.plan.placement import Placement

    def timed(*arguments: Any) -> None:
        began = time.process_time()
        move(*arguments)
        seconds.append(time.process_time() - began)

    move, seconds = Placement._move, list[float]()
    Placement._move = timed  # type: ignore[method-assign,assignment]
    return seconds


def run(scratch: Path, platform: Any, connection: socket.socket) -> None:
    def report(word: object) -> None:
        print(word, file=channel, flush=True)

    def reach(word: object) -> None:
        report(word)
        channel.readline()

    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    channel = connection.makefile("rw")
    order = json.loads(channel.readline())
    os.environ.update(GODWIT_CACHE=order["cache"], GODWIT_ENGINE_STARTED_NS=str(time.time_ns()))
    reach(os.getpid())
    model, session = platform.load(Path(order["model"]), order.get("godwit"), scratch)
    reach("loaded")
    if session:
        moves = time_moves()
        session.finish(lambda: None)
        assert not session.models[0].by_disk(), "some tensors would need a reload"
        reach(sum(moves))
        MockEngine(("127.0.0.1", order["port"]), "vllm", order["name"])
        follow(session, connection)
    report(hashlib.sha256(repr(sorted(walk.tensors({"model": model}).items())).encode()).hexdigest())


def main() -> None:
    os.environ.update(GODWIT_LIBRARY=str(MEASURED_BUILD / ".libs/libgodwit.so.0"), TORCHDYNAMO_DISABLE="1")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(sys.argv[1])
        listener.listen()
        platform = become_platform("vllm", "sm100", on_host=True)
        sys.dont_write_bytecode = True  # The measured tree may be somebody else's.
        while True:
            with listener.accept()[0] as connection:
                forked(Path(sys.argv[1]).with_name("engine.log"), run, platform, connection)


if __name__ == "__main__":
    main()
