"""Starts Python commands by forking a process that has already imported an engine, which saves most of each start.

`forkserver.py MODULE...` imports the modules and then reads one JSON request per line. The forked command runs its real script
or module with its own arguments and environment, and finds its plugins by their entry points. It forks its own children too,
where the engine would spawn them.
"""

from __future__ import annotations

import gc
import importlib
import json
import multiprocessing.context
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import time
from typing import Any


class Forked:
    """A command that a fork server started, with the part of Popen's interface that the tests use."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def poll(self) -> int | None:
        """Returns None while the command runs. Its exit status is not known, so it is given as 1."""
        return None if os.path.exists(f"/proc/{self.pid}") else 1

    def wait(self) -> None:
        while self.poll() is None:
            time.sleep(0.01)


class ForkServer:
    """The server ends when this process does, because its standard input closes."""

    def __init__(self, modules: list[str], env: dict[str, str]) -> None:
        self.errors = tempfile.TemporaryFile("a+", errors="replace")  # noqa: SIM115
        self.process = subprocess.Popen([sys.executable, "-P", __file__, *modules], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        stderr=self.errors, text=True, env=env)

    def start(self, argv: list[str], env: dict[str, str], log: str) -> Forked:
        """`argv` is a Python script with its arguments, or the interpreter followed by -m, a module and its arguments."""
        assert self.process.stdin and self.process.stdout
        print(json.dumps({"argv": argv, "env": env, "log": log}), file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        if not answer:
            self.errors.seek(0)
            raise AssertionError("the fork server ended:\n" + "".join(self.errors.readlines()[-30:]))
        return Forked(int(answer))


def run_command(request: dict[str, Any], changed_by_imports: dict[str, str]) -> None:
    os.setsid()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    log = os.open(request["log"], os.O_WRONLY | os.O_APPEND)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.environ.clear()
    os.environ.update(request["env"] | changed_by_imports)
    sys.path[:0] = [path for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path and path not in sys.path]
    contexts = multiprocessing.context._concrete_contexts
    contexts["spawn"] = contexts["fork"]
    argv = request["argv"]
    if argv[1] == "-m":
        sys.argv = argv[2:]
        runpy.run_module(argv[2], run_name="__main__", alter_sys=True)
    else:
        sys.argv = argv
        runpy.run_path(argv[0], run_name="__main__")


def serve(modules: list[str]) -> None:
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # The engines log to standard output while they are imported.
    before = dict(os.environ)
    gc.disable()
    for module in modules:
        try:
            importlib.import_module(module)
        except ModuleNotFoundError as error:  # Not every release has every module, and preloading only saves time.
            print(f"forkserver: {module} is not preloaded: {error}", file=sys.stderr)
    gc.freeze()
    gc.enable()
    changed_by_imports = dict(os.environ.items() - before.items())
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel reaps the commands.
    while line := sys.stdin.readline():
        pid = os.fork()
        if pid == 0:
            answers.close()
            run_command(json.loads(line), changed_by_imports)
            return
        print(pid, file=answers, flush=True)


if __name__ == "__main__":
    serve(sys.argv[1:])
