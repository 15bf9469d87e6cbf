"""The disk way, for an engine that no adapter attaches: its server is told to load each version's checkpoint folder.

    python3 -m godwit_engines.disk vllm|sglang URL FOLDER [SOCKET]

FOLDER is the daemon's checkpoints/POLICY/CURRENT, SOCKET its godwitd.sock. The server is paused, loads by its own route, and
resumes. To the daemon this is an engine that can be patched nowhere: it brings the folder forward to the newest version, and says
so in its health. The server's reload is tested first: loading the checkpoint that it was started with again must not change its
log probabilities. Its tensors cannot be seen from outside, so this test is weaker than that of the adapters.

A version with another configuration, tokenizer or chat template needs a restart of the server. `godwit health` then says so, and
this command takes up the new server by itself.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import struct
import sys
import time
import urllib.error
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Protocol

import godwit

from .for_sglang import control as sglang_control
from .base import start_files
from .for_vllm import control as vllm_control
from .base.notices import Notices
from .base.turns import Follower, Rank

__all__ = ["Folders"]

_TIMED_OUT = -10


class Server(Protocol):
    def pause(self) -> None: ...

    def reload(self, folder: str) -> None: ...

    def started_with(self) -> str:
        """The checkpoint that the server was started with, or nothing if it has been given a version since."""

    def check_kv_store(self) -> None:
        """Raises ValueError if the server has an external KV cache that could mix versions."""

    def probe(self) -> Any:
        """The log probabilities of a fixed prompt."""

    def version(self, version: int) -> None: ...

    def resume(self) -> None: ...


def tensors(folder: Path) -> Iterator[str]:
    """The names in a checkpoint."""
    for path in sorted(folder.glob("*.safetensors")):
        with path.open("rb") as file:
            header = json.loads(file.read(struct.unpack("<Q", file.read(8))[0]))
        yield from (name for name in header if name != "__metadata__")


class _Replaced(Exception):
    """The server has gone, or another one answers in its place."""


class _Watch:
    """Notices a restart of a server that has been given a version label, because the new one has none."""

    def __init__(self, server: Server) -> None:
        self._server, self._keeps_labels, self._next = server, not server.started_with(), 0.0

    def __call__(self) -> None:
        if time.monotonic() < self._next:
            return
        self._next = time.monotonic() + 2
        try:
            if self._server.started_with() and self._keeps_labels:
                raise _Replaced
        except (OSError, http.client.HTTPException) as error:
            if isinstance(getattr(error, "reason", error), ConnectionError):
                raise _Replaced from error


class Folders:
    """A server and its attachment, as turns.Follower drives them."""

    def __init__(self, server: Server, rank: Rank, watch: Callable[[], None] = lambda: None) -> None:
        self._rank, self._watch = rank, watch
        self.pause, self.version, self.resume = server.pause, server.version, server.resume

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        self._watch()
        return [self._rank.turn(stopped, wait)]


def reload_is_safe(server: Server) -> bool:
    """A server that fails is left paused. One that has a version label has passed in an earlier run of this command."""
    if not (first := server.started_with()):
        return True
    before = server.probe()
    # CURRENT may have moved on since the server read it. Any checkpoint that gives the same result shows that reloading works.
    older = sorted(Path(first).parent.glob("[0-9]*-*"), reverse=True) if Path(first).is_symlink() else []
    for candidate in (first, *map(str, older)):
        server.pause()
        server.reload(candidate)
        server.resume()
        if server.probe() == before:
            return True
    server.pause()
    return False


def _attach(rank: Rank, watch: _Watch) -> None:
    while True:
        try:
            rank.attach(1)
            return
        except godwit.GodwitError as error:
            if error.code != _TIMED_OUT:
                raise
        watch()


def _follow(kind: str, url: str, server: Server, current: Path, socket: str) -> int:
    """Drives one run of the server. It returns only if the server is refused, or fails the self-test."""
    try:
        server.check_kv_store()
    except urllib.error.HTTPError as error:
        print(f"Cannot check the server's KV cache, because /server_info fails ({error}). See the server's log.", file=sys.stderr)
        return 1
    except ValueError as error:
        print(error, file=sys.stderr)
        return 1
    if first := server.started_with():
        start_files.keep(url, start_files.directories(first, start_files.server_start_ns(url)))
    if not reload_is_safe(server):
        text = (f"The engine failed the reload self-test: reloading the checkpoint that {kind} was started with "
                "changes its log probabilities. The engine is paused. Restart it from the directory that CURRENT "
                "points to. If the test fails again, this model cannot be reloaded.")
        Notices(socket).set(godwit.Notice.STOPPED, text)
        with contextlib.suppress(OSError):
            while True:  # the notice lasts for as long as that server does
                server.pause()
                time.sleep(2)
        return 1
    folder = current.parent / current.readlink() if current.is_symlink() else current  # That may be a link to the base.
    version, _, suffix = folder.name.partition("-")
    run = bytes.fromhex(suffix) if re.fullmatch("[0-9a-f]{32}", suffix) else bytes(16)
    with godwit.Engine(socket, name=kind, name_version="by disk", version=int(version), run=run) as engine:
        for directory in start_files.kept(url):
            engine.directory(directory)
        for name in tensors(folder):
            engine.opaque(name, godwit.Opaque.UNKNOWN_OPERATION)
        server.pause()  # whatever it was started with
        server.reload(str(folder))
        server.version(int(version))
        rank, watch = Rank(engine, server.reload), _Watch(server)
        _attach(rank, watch)
        follower = Follower(Folders(server, rank, watch))
        follower.stop()
        follower.run()
    return 0


def main(argv: list[str]) -> int:
    servers: dict[str, Callable[[str], Server]] = {"vllm": vllm_control.Server, "sglang": sglang_control.Server}
    if len(argv) not in (4, 5) or argv[1] not in servers:
        print(__doc__, file=sys.stderr)
        return 2
    server = servers[argv[1]](argv[2])
    while True:
        with contextlib.suppress(_Replaced):
            return _follow(argv[1], argv[2], server, Path(argv[3]), argv[4] if len(argv) == 5 else "/run/godwit/godwitd.sock")
        print(f"The server at {argv[2]} has stopped. Waiting for the next one.", file=sys.stderr, flush=True)
        _await(server)


def _await(server: Server) -> None:
    while True:
        with contextlib.suppress(OSError, http.client.HTTPException):
            server.started_with()
            return
        time.sleep(1)


if __name__ == "__main__":
    sys.exit(main(sys.argv))
