"""How much host memory a worker may count on."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

__all__ = ["host_memory"]


def host_memory(root: Path = Path("/")) -> int:
    """The bytes of memory that this host has, or that this process's control groups (v1 or v2) allow if that is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    with contextlib.suppress(OSError):
        for _, controllers, path in (line.split(":", 2) for line in (root / "proc/self/cgroup").read_text().splitlines()):
            group, name = Path(path.lstrip("/")), "memory.limit_in_bytes" if controllers else "memory.max"
            for above in (group, *group.parents):  # A container may see its own group at the top.
                with contextlib.suppress(OSError, ValueError):  # "max" is no limit
                    limits.append(int((root / "sys/fs/cgroup" / controllers / above / name).read_text()))
    return min(limits)
