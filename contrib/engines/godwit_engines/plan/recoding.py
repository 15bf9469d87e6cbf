"""Matrices that a loader recodes piece by piece, so that the changes of its results follow from those of the host copies.

Each kind of `Recoding` is a guess at what the loader does, which plan/fast_path.py verifies. `values` are always the bytes of a
group's host copies. A record is a changed byte in libgodwit's form: offset << 16 | old << 8 | new.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import torch

from ..base.lock_time import unlocked
from .replay import Array

__all__ = ["Changes", "Member", "Read", "Recoding", "Stack", "read_together", "records_of", "sorted_apart", "sorted_changes", "staged"]

Changes = tuple[torch.Tensor, Array, Array, Array]
"""A tensor, rising offsets in its storage, and the old and the new bytes there."""
Read = Callable[[slice], Array]
"""Returns a version's records for a part of `values`, in any order. Their offsets count from the start of that part."""


@dataclass
class Stack:
    """The host copies that go into one parameter, as one matrix."""

    span: slice
    dtype: torch.dtype
    columns: int

    def of(self, values: Array) -> Array:
        return values[self.span].reshape(-1, self.columns * self.dtype.itemsize)

    def part(self, start: int, size: int) -> slice:
        return slice(self.span.start + start, min(self.span.start + start + size, self.span.stop))


class Member(NamedTuple):
    """One group's part in a batch."""

    recoding: Recoding
    values: Array
    read: Read


def read_together(parts: Sequence[tuple[Read, slice, int]]) -> Array:
    """Returns the records of these spans, whose offsets then count from the number that comes with each span."""
    return unlocked(np.concatenate, [np.add(records := read(span), start << 16, records) for read, span, start in parts])


def staged(values: Array, read: Read, span: slice) -> Array:
    """Returns the bytes that a part of `values` has in the new version."""
    out, records = unlocked(values[span].copy), read(span)
    out[records >> 16] = records
    return out


def records_of(at: Array, old: Array, new: Array) -> Array:
    """Takes the indices and the values of elements of any width, and returns the records of the bytes that differ."""
    width, old, new = old.itemsize, old.ravel().view(np.uint8), new.ravel().view(np.uint8)
    differs = (old != new).nonzero()[0]
    return np.asarray(at.take(differs // width) * width + differs % width << 16 | old[differs].astype(np.int64) << 8 | new[differs])


def sorted_changes(result: torch.Tensor, records: Array) -> Changes:
    """It overwrites the records."""
    def sort_and_split() -> Changes:
        records.sort()
        new, old = records.astype(np.uint8), records.view(np.uint8)[1::8].copy()
        return result, np.right_shift(records, 16, records).view(np.uint64), old, new

    return unlocked(sort_and_split)


def sorted_apart(results: Sequence[torch.Tensor], records: Array, stride: int) -> list[Changes]:
    """Takes the records of results that begin `stride` bytes apart, and overwrites them."""
    _, at, old, new = sorted_changes(results[0], records)
    bounds = at.searchsorted(np.arange(0, (len(results) + 1) * stride, stride, np.uint64)).tolist()
    return [(result, np.subtract(at[part], number * stride, at[part]), old[part], new[part])
            for number, (result, part) in enumerate(zip(results, map(slice, bounds, bounds[1:]), strict=True))]


class Recoding(ABC):
    def __init__(self, stacks: Sequence[Stack], results: Sequence[torch.Tensor]) -> None:
        self.stacks, self.results, self.form = stacks, results, 0
        self.rule: Any = None
        """What `learn` has found. Layers of one form share it."""
        self.state: Any = None
        """What is known about the present values, or None. `changes` leaves the same about the new version in `staged_state`."""
        self.staged_state: Any = None

    def learn(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        for rule in self.guesses(values, results):
            self.rule = rule
            if self.matches(values, results):
                return True
        return False

    @abstractmethod
    def sample(self, values: Array) -> None:
        """Overwrites the values with those to learn from."""

    @abstractmethod
    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[Any]:
        """Yields the rules that may explain what the loader has made of the sample."""

    @abstractmethod
    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        """Compares all of the results with what the rule makes of the values."""

    @abstractmethod
    def alter(self, values: Array) -> None:
        """Applies a made-up step to the values."""

    @abstractmethod
    def changes(self, values: Array, read: Read) -> Iterator[Changes]:
        """Runs on the host alone, in any thread. It raises Unclear for a version that the rule does not cover."""

    def changes_of_batch(self, batch: Sequence[Member]) -> list[list[Changes]]:
        """Returns the `changes` of each member. They all have this one's form and rule."""
        return [list(each.changes(values, read)) for each, values, read in batch]
