"""Which releases of the engines `make check-engines` runs. The adapters take any release, as far as it has their hooks (hooks.py)."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass

__all__ = ["SGLANG", "UNTESTED", "VLLM", "Range", "Refused", "check", "how_known"]


class Refused(Exception):
    """The adapter does not touch this engine or this configuration; the text says why, and what is left."""


@dataclass(frozen=True)
class Range:
    """Versions from `first` up to, and without, `end`."""

    first: tuple[int, ...]
    end: tuple[int, ...]
    how: str


_EARLIER = "tested by make check-engine-releases, and by make check-engines in earlier releases of Godwit"
VLLM = (Range((0, 36, 0), (0, 36, 1), "tested by make check-engines (on a CPU)"), Range((0, 32, 0), (0, 32, 1), _EARLIER))
SGLANG = (Range((1, 0, 2), (1, 0, 3), "tested by make check-engines (on a CPU)"), Range((1, 0, 1), (1, 0, 2), _EARLIER),
          Range((0, 5, 23), (0, 5, 24), _EARLIER))

UNTESTED = "untested, and allowed by GODWIT_ENGINES_UNTESTED"
DISK_WAY = "use godwit_engines.disk, which reloads each version from disk (see engines.md in Godwit's documentation)"


def parse(version: str) -> tuple[int, ...] | None:
    """Of a release; None for anything else (development builds, pre-releases)."""
    m = re.fullmatch(r"v?(\d+(?:\.\d+)*)(?:\+cpu(?:[.\w]*)|\+cu\d+|\.post\d+)?", version)
    return tuple(map(int, m[1].split("."))) if m else None


def check(engine: str, version: str, known: tuple[Range, ...], untested: str = "") -> str:
    """How the version is known; raises Refused for one that is not. `untested`: "ENGINE==VERSION", vouched for by the operator."""
    if untested and untested == f"{engine}=={version}":
        return UNTESTED
    at = parse(version)
    for r in known:
        if at is not None and r.first <= at < r.end:
            return r.how
    listed = ", ".join(f"{'.'.join(map(str, r.first))} to below {'.'.join(map(str, r.end))}" for r in known) or "none"
    raise Refused(f"this adapter does not support {engine} {version} (supported: {listed}); {DISK_WAY}")


def how_known(engine: str, version: str, known: tuple[Range, ...]) -> str:
    """For the worker's status. It is UNTESTED where the operator names this release in GODWIT_ENGINES_UNTESTED."""
    try:
        return check(engine, version, known, os.environ.get("GODWIT_ENGINES_UNTESTED", ""))
    except Refused:
        return "untested release; it has the required hooks, and the daemon's verification and the self-test check it"
