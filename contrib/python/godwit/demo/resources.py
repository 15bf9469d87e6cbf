"""Decides how many engines this machine has room for."""

from __future__ import annotations

import shutil
from pathlib import Path

from . import DemoError, human_bytes

_MEMORY_PER_HOST = 50_000_000
_DISK_PER_HOST = 20_000_000


def _numbers(path: Path) -> dict[str, int]:
    return {words[0]: int(words[1]) for words in map(str.split, path.read_text().splitlines())}


def available_memory() -> int:
    """Returns the bytes that the machine and this process's control groups have left. The page cache counts as free."""
    left = [1024 * _numbers(Path("/proc/meminfo"))["MemAvailable:"]]
    own = Path("/proc/self/cgroup")
    for line in own.read_text().splitlines() if own.exists() else ():
        _, controllers, group = line.split(":", 2)
        if controllers not in ("", "memory"):
            continue
        limit, used = ("memory.limit_in_bytes", "total_rss") if controllers else ("memory.max", "anon")
        for level in (Path(group), *Path(group).parents):
            directory = Path("/sys/fs/cgroup", controllers, level.relative_to("/"))
            try:
                left.append(int((directory / limit).read_text()) - _numbers(directory / "memory.stat")[used])
            except (OSError, ValueError, KeyError):  # This level has no limit.
                continue
    return max(0, min(left))


def _is_in_memory(directory: Path) -> bool:
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text(errors="replace").splitlines()]
    above = [mount for mount in reversed(mounts) if directory.resolve().is_relative_to(mount[1])]
    return bool(above) and max(above, key=lambda mount: len(mount[1]))[2] in ("tmpfs", "ramfs")


def count_engines(model_bytes: int, directory: Path, most: int) -> int:
    """Returns how many engines to run with their hosts' files in `directory`. A large model gets fewer, to save time."""
    free_memory, free_disk, in_memory = available_memory(), shutil.disk_usage(directory).free, _is_in_memory(directory)
    wanted = most if model_bytes < 500_000_000 else 2 if model_bytes < 4_000_000_000 else 1
    for engines in range(wanted, 0, -1):
        # Every host stores the anchor, and every island also unpacks it.
        disk = int(1.1 * model_bytes * (2 * engines + 1)) + _DISK_PER_HOST * (engines + 1)
        # The trainer, its daemon and every engine each hold the weights.
        memory = int(1.1 * model_bytes * (engines + 2)) + _MEMORY_PER_HOST * (engines + 1) + (disk if in_memory else 0)
        if disk <= free_disk and memory <= free_memory:
            return engines
    needs = f"with a model of {human_bytes(model_bytes)} and one engine, the demo needs"
    if disk > free_disk:
        raise DemoError(f"{needs} {human_bytes(disk)} in {directory}, but only {human_bytes(free_disk)} is free; set TMPDIR to a "
                        "directory with more space, or use a smaller model")
    remedy = f"set TMPDIR to a directory on a disk, because {directory} is kept in memory, or " if in_memory else ""
    raise DemoError(f"{needs} {human_bytes(memory)} of memory, but only {human_bytes(free_memory)} is available; {remedy}use a "
                    "smaller model")
