"""Samples the memory and the disk that a daemon holds, including what the resident size and a directory listing omit."""
import os
import stat
import threading
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meter import BLOCK_BYTES, read
from small_disks import bytes_below

SAMPLE_SECONDS = 0.03


class Held(NamedTuple):
    """An open file without a name counts in both, because it is used like memory and may be written to the disk."""

    memory: float = 0
    disk: float = 0


def held(pid: int, state: Path) -> Held:
    shared, unnamed = {}, {}
    for fd in os.scandir(f"/proc/{pid}/fd"):
        with suppress(OSError):
            if stat.S_ISREG((file := fd.stat()).st_mode) and not file.st_nlink:
                (shared if os.readlink(fd).startswith("/memfd:") else unnamed)[file.st_ino] = BLOCK_BYTES * file.st_blocks
    resident = read(pid)
    return Held(resident.private + max(resident.shared, sum(shared.values())) + sum(unnamed.values()),
                bytes_below(state) + sum(unnamed.values()))


class Footprint:
    """A thread samples for as long as the `with` block lasts. `idle` is what the daemon held before."""

    def __init__(self, pid: int, state: Path) -> None:
        self.pid, self.state, self.stop = pid, state, threading.Event()
        self.idle = held(pid, state)
        self.samples: list[Held] = []
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> "Footprint":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join()

    def run(self) -> None:
        while not self.stop.wait(SAMPLE_SECONDS):
            self.samples.append(held(self.pid, self.state))

    def take_peak(self) -> Held:
        """The most since the last call."""
        samples, self.samples = self.samples, []
        return Held(*map(max, zip(held(self.pid, self.state), *samples)))
