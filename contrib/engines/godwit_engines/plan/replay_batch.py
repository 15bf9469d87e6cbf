"""Finds what a version changes in the replayed results of many groups, with a few calls for all groups of one form."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

import numpy as np
import torch

from ..base.reachable import is_on_gpu
from .host_copies import HostCopies
from .replay import Array, Replay

__all__ = ["ReplayBatch", "SmallTensors", "staged_batches"]

Key = TypeVar("Key")
_BATCH_BYTES = 4 << 20
"""A batch takes about so much of the device's memory, unless one group needs more."""
_GAP_BYTES = 4096
"""Host copies that are at most so far apart are read in one call."""


@dataclass
class SmallTensors:
    """Those of one group, with what the loader computes from them."""

    start: int
    """Their offset among all host copies."""
    values: Array
    """Their present bytes."""
    replay: Replay
    outputs: dict[str, torch.Tensor]
    """Those of `replay`, by the names of the results."""
    results: list[torch.Tensor]
    """The bytes that the engine computes with, for each output."""
    may_be_stale: bool = False
    """The present values may have taken another branch of the loader, so they are replayed even if they do not change."""


class Differences(NamedTuple):
    """These are the arguments of `godwit.Engine.add_changes_to_many`."""

    areas: list[tuple[int, int, bool]]
    counts: list[int]
    offsets: Array
    old: Array
    new: Array


class ReplayBatch(Generic[Key]):
    def __init__(self, members: Mapping[Key, SmallTensors], values: Array) -> None:
        """The members have one replay, and `values` has a row with new bytes for each."""
        self._members, self._first = members, next(iter(members.values()))
        self._gathered = self._first.replay.gather(values)
        self.alike: list[Key] = []
        """The members for which the replay holds. It is set by `run`, as are the next two."""
        self.old = self.new = values[:, :0]
        """Each has a row for each member, with the bytes of all its results."""

    def run(self) -> None:
        """Only this part uses the device."""
        count = len(self._members)
        is_alike, made = self._first.replay.run(count, self._gathered, self._first.outputs.values())
        if made:
            self.old = torch.cat([result for each in self._members.values() for result in each.results]).cpu().numpy()
            self.old, self.new = self.old.reshape(count, -1), torch.cat(made, 1).cpu().numpy()
        self.alike = [key for key, holds in zip(self._members, is_alike, strict=True) if holds]

    def differences(self, chosen: set[Key]) -> Differences:
        """Returns what changes in the results of these members."""
        rows = [row for row, key in enumerate(self._members) if key in chosen]
        forms = [(len(result), is_on_gpu(result)) for result in self._first.results]
        areas = [(result.data_ptr(), *form) for key, each in self._members.items() if key in chosen
                 for result, form in zip(each.results, forms, strict=True)]
        old, new = self.old[rows].ravel(), self.new[rows].ravel()
        at, bounds = np.flatnonzero(old != new), np.cumsum([0, *(size for _, size, _ in areas)])
        counts = np.diff(at.searchsorted(bounds))
        return Differences(areas, counts.tolist(), at - bounds[:-1].repeat(counts), old[at], new[at])


def _read_staged(copies: HostCopies, members: Sequence[SmallTensors]) -> Iterator[Array]:
    """Yields the bytes that each member has in the staged version."""
    runs: list[list[SmallTensors]] = []
    for each in members:
        if not runs or not 0 <= each.start - runs[-1][-1].start - len(runs[-1][-1].values) <= _GAP_BYTES:
            runs.append([])
        runs[-1].append(each)
    for run in runs:
        start = run[0].start
        values, _ = copies.read_staged(start, run[-1].start + len(run[-1].values) - start)
        yield from (values[each.start - start:each.start - start + len(each.values)] for each in run)


def staged_batches(copies: HostCopies, members: Mapping[Key, SmallTensors]) -> tuple[list[ReplayBatch[Key]], list[Key]]:
    """Returns batches for the staged version, and the members that need no replay."""
    due, unchanged = defaultdict[Replay, dict[Key, Array]](dict), [key for key, each in members.items() if not len(each.values)]
    members = {key: each for key, each in members.items() if len(each.values)}
    for (key, each), values in zip(members.items(), _read_staged(copies, list(members.values())), strict=True):
        if each.may_be_stale or values.tobytes() != each.values.tobytes():
            due[each.replay][key] = values
        else:
            unchanged.append(key)
    batches = []
    for replay, staged in due.items():
        keys, most = list(staged), max(1, _BATCH_BYTES // max(1, replay.layer_bytes))
        for some in (keys[first:first + most] for first in range(0, len(keys), most)):
            batches.append(ReplayBatch({key: members[key] for key in some}, np.stack([staged[key] for key in some])))
    return batches, unchanged
