"""Keeps a daemon from syncing its objects, through faults.c, and does to them what a power failure may do."""

from __future__ import annotations

import shutil
from pathlib import Path

HANGS, FAILS = 3, 4


class SlowSyncs:
    def __init__(self, file: Path, state: Path) -> None:
        self.file, self.state = file, state
        file.write_bytes(bytes(32))

    def environment(self, build: Path) -> dict[str, str]:
        return {"LD_PRELOAD": str(build / "tests/e2e/.libs/faults.so"), "GW_FAULTS": str(self.file)}

    def set(self, fault: int) -> None:
        with self.file.open("r+b") as file:
            file.seek(8)
            file.write(fault.to_bytes(8, "little") + bytes(16))

    def was_met(self) -> bool:
        return any(self.file.read_bytes()[24:])

    def forget_unsynced(self) -> int:
        """Removes the objects that were never synced, and returns their number."""
        lost = [path for path in (self.state / "objects").glob("[0-9a-f]*") if not (path / "have").exists()]
        for path in lost:
            shutil.rmtree(path)
        return len(lost)
