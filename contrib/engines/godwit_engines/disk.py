"""The disk way, for an engine that no adapter attaches: its server is told to load each version's checkpoint folder.

    python3 -m godwit_engines.disk vllm|sglang URL FOLDER [SOCKET]

FOLDER is the daemon's checkpoints/POLICY/CURRENT, SOCKET its godwitd.sock. The server is paused, loads by its own route, and
resumes. To the daemon this is an engine that can be patched nowhere: it brings the folder forward to the newest version, and says
so in its health. The server's reload is tested first: loading the checkpoint that it was started with again must not change its
log probabilities. Its tensors cannot be seen from outside, so this test is weaker than that of the adapters.
"""

from __future__ import annotations

import contextlib
import json
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Protocol

import godwit

from . import sglang_control, vllm_control
from .notices import Notices
from .turns import Follower, Rank

__all__ = ["Folders"]


class Server(Protocol):
    def pause(self) -> None: ...

    def reload(self, folder: str) -> None: ...

    def started_with(self) -> str:
        """The checkpoint that the server was started with, or nothing if it has been given a version since."""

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


class Folders:
    """A server and its attachment, as turns.Follower drives them."""

    def __init__(self, server: Server, rank: Rank) -> None:
        self._rank = rank
        self.pause, self.version, self.resume = server.pause, server.version, server.resume

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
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


def main(argv: list[str]) -> int:
    servers: dict[str, Callable[[str], Server]] = {"vllm": vllm_control.Server, "sglang": sglang_control.Server}
    if len(argv) not in (4, 5) or argv[1] not in servers:
        print(__doc__, file=sys.stderr)
        return 2
    server = servers[argv[1]](argv[2])
    folder = Path(argv[3]).resolve()
    socket = argv[4] if len(argv) == 5 else "/run/godwit/godwitd.sock"
    if not reload_is_safe(server):
        text = (f"The engine failed the reload self-test: reloading the checkpoint that {argv[1]} was started with "
                "changes its log probabilities. The engine is paused. Restart it from the directory that CURRENT "
                "points to. If the test fails again, this model cannot be reloaded.")
        Notices(socket).set(godwit.Notice.STOPPED, text)
        with contextlib.suppress(OSError):
            while True:  # the notice lasts for as long as that server does
                server.pause()
                time.sleep(2)
        return 1
    with godwit.Engine(socket, name=argv[1], name_version="by disk", version=int(folder.name.partition("-")[0])) as engine:
        for name in tensors(folder):
            engine.opaque(name, godwit.Opaque.UNKNOWN_OPERATION)
        server.pause()  # whatever it was started with
        server.reload(str(folder))
        server.resume()
        rank = Rank(engine, server.reload)
        rank.attach()
        Follower(Folders(server, rank)).run()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv))
