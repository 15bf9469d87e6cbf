"""Finds the modules whose dictionaries or lists have been written, without reading most of their values.

Every pause asks this, and a model has tens of thousands of attributes. So each holder gets a stamp that is cheap to read, and that
differs whenever its values do. For a dictionary, that is the version by which torch.compile guards its own assumptions.
"""

from __future__ import annotations

import operator
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import compress
from typing import Any

import torch

from ..base.reachable import Holder

__all__ = ["Stamp", "Stamps", "stamp_for"]

Stamp = Callable[[Any], object]
_version: Stamp = torch._C._dynamo.guards.dict_version


def _versions_follow_attributes() -> bool:
    """In Python 3.13.0, setting an attribute leaves the version of the object's dictionary as it is."""
    probe, versions = type("Probe", (), {})(), set()
    for value in range(100):  # The interpreter specialises the assignment after a few rounds.
        probe.value = value
        versions.add(_version(vars(probe)))
    return len(versions) == 100


_HAS_VERSIONS = _versions_follow_attributes()


def _identities(holder: Holder) -> list[int]:
    return list(map(id, holder.values() if isinstance(holder, dict) else holder))


def stamp_for(holder: Holder) -> Stamp:
    """Returns a stamp that tells the holder's present values from all others, for as long as the caller keeps those alive."""
    if not holder:  # From Python 3.12 on, an empty dictionary keeps its version when another is merged into it.
        return len
    return _version if _HAS_VERSIONS and type(holder) is dict else _identities


class Stamps:
    def __init__(self, watched: Iterable[tuple[str, Holder, Stamp]]) -> None:
        """Each holder comes with the name of its module."""
        self._names, self._holders = defaultdict[Stamp, list[str]](list), defaultdict[Stamp, list[Holder]](list)
        for name, holder, stamp in watched:
            self._names[stamp].append(name)
            self._holders[stamp].append(holder)
        self._seen = self._read()

    def _read(self) -> dict[Stamp, list[object]]:
        return {stamp: list(map(stamp, holders)) for stamp, holders in self._holders.items()}

    def take_written(self) -> set[str]:
        """Returns the modules whose stamps have changed since the last call."""
        before, self._seen = self._seen, self._read()
        return {name for stamp, now in self._seen.items() if now != before[stamp]
                for name in compress(self._names[stamp], map(operator.ne, now, before[stamp]))}
