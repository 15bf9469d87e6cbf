"""Starts the demo's hosts with `godwit up`, apart from the user's own. keeper.py makes sure that they end."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from . import DemoError
from .keeper import process_status

_LOG_LINES = 8
_START_ATTEMPTS = 3


@dataclass(frozen=True)
class Host:
    name: str
    pid: int
    sockets: Path
    state: Path
    log: Path
    token: str


def _tail(log: Path) -> str:
    return "".join(f"\n    {log.parent.name}: {line}" for line in log.read_text(errors="replace").splitlines()[-_LOG_LINES:])


@contextmanager
def _turn_to_choose_ports() -> Iterator[None]:
    """Keeps demos that run at the same time from choosing the same ports. An abstract socket is a lock that leaves no file."""
    with socket.socket(socket.AF_UNIX) as lock:
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            with suppress(OSError):
                lock.bind("\0godwit-demo")
                break
            time.sleep(0.01)
        yield


class Hosts:
    """The hosts keep their state in `directory`, and their sockets in `short`. `patience` limits every wait, in seconds."""

    def __init__(self, godwit: str, directory: Path, short: Path) -> None:
        self.directory, self.patience = directory, 60.0
        self._godwit, self._short, self._homes = godwit, short, short / "s/godwit"
        self._hosts: list[Host] = []
        self._environment = {name: value for name, value in os.environ.items() if name != "GODWIT_RUN"}
        self._environment.update(XDG_CONFIG_HOME=str(short / "c"), XDG_STATE_HOME=str(short / "s"))

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run([self._godwit, *arguments], env=self._environment, stdin=subprocess.DEVNULL, capture_output=True,
                                  encoding="utf-8", errors="replace", timeout=self.patience)
        except subprocess.TimeoutExpired:
            raise DemoError(f"`godwit {arguments[0]}` did not finish within {self.patience:.0f} s", 5) from None

    def up(self, name: str, *arguments: str) -> Host:
        """Starts the host to which these arguments of `godwit up` give that name."""
        if self._short != self.directory:
            for directory in (self._homes, self._short / name, self.directory / name):
                directory.mkdir(0o700, parents=True, exist_ok=True)
            (self._homes / name).symlink_to(self.directory / name)
            (self._homes / name / "sockets").symlink_to(self._short / name)
        for _ in range(_START_ATTEMPTS):  # Another program may take a port that was free a moment ago.
            with _turn_to_choose_ports():
                done = self.command("up", *arguments, "--json")
            if not done.returncode:
                break
        if done.returncode:
            logs = (self._homes / name).glob("*.log")
            raise DemoError(f"cannot start the host {name}: {done.stderr.strip()}{''.join(map(_tail, logs))}")
        host = json.loads(done.stdout)
        self._hosts.append(Host(host["name"], host["pid"], Path(host["run"]), Path(host["state"]), Path(host["log"]),
                                host.get("token") or ""))
        return self._hosts[-1]

    def down(self) -> None:
        self._hosts.clear()
        if (done := self.command("down", "--all")).returncode:
            raise DemoError(f"cannot stop the hosts: {done.stderr.strip()}")

    def wait_until(self, is_done: Callable[[], bool], what: str) -> None:
        deadline = time.monotonic() + self.patience
        while not is_done():
            self.check_running()
            if time.monotonic() > deadline:
                raise DemoError(f"gave up waiting for {what} after {self.patience:.0f} s; the hosts' logs end with:"
                                + "".join(_tail(host.log) for host in self._hosts), 5)
            time.sleep(0.003)

    def check_running(self) -> None:
        for host in self._hosts:
            if process_status(host.pid)[0] in "ZX":
                raise DemoError(f"the daemon of {host.name} has died; its log ends with:{_tail(host.log)}")
