"""Chooses which shard's rank takes each range of a tensor's tiles. Every rank works out the same answer by itself."""

from __future__ import annotations

import functools
import itertools
import math
from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass

Box = tuple[tuple[int, int], ...]
"""The first index and the end in each dimension."""

RANGE_ELEMENTS_MIN = 1 << 20
"""A smaller tensor is not worth the messages, and a larger one is not divided into ranges that are much smaller."""

RANGE_ELEMENTS_MAX = 1 << 27
"""A larger range would take too much of one device's memory."""


@dataclass(frozen=True, eq=False)
class Holdings:
    """What each shard holds of the tensors with one shape and layout."""

    shape: tuple[int, ...]
    boxes: list[list[Box]]


def overlap(a: Box, b: Box) -> Box | None:
    box = tuple((max(x[0], y[0]), min(x[1], y[1])) for x, y in zip(a, b, strict=True))
    return box if all(first < end for first, end in box) else None


def volume(box: Box | None) -> int:
    return math.prod(end - first for first, end in box) if box else 0


@functools.cache
def _ranges(held: Holdings, axis: int, step: int) -> list[tuple[Box, list[int]]]:
    """Each range comes with the shards that hold much of it, so that little has to move."""
    size, steps = held.shape[axis], -(-held.shape[axis] // step)
    count = min(len(held.boxes), steps, math.prod(held.shape) // RANGE_ELEMENTS_MIN)
    if not count or all(edge in (0, held.shape[i]) or (i == axis and not edge % step)
                        for boxes in held.boxes for box in boxes for i, edges in enumerate(box) for edge in edges):
        return []
    ranges = []
    for edges in itertools.pairwise(min(size, k * steps // count * step) for k in range(count + 1)):
        box = tuple(edges if i == axis else (0, n) for i, n in enumerate(held.shape))
        shares = [sum(volume(overlap(box, own)) for own in boxes) for boxes in held.boxes]
        most = max(shares)
        ranges.append((box, [shard for shard, share in enumerate(shares) if 2 * share >= most]))
    return ranges if all(volume(box) <= RANGE_ELEMENTS_MAX for box, _ in ranges) else []


class Owners:
    """Balances one version's tensors among the same shards."""

    def __init__(self) -> None:
        self._loads: Counter[int] = Counter()
        self._chosen: dict[Hashable, int] = {}

    def assign(self, held: Holdings, axis: int, step: int, key: Hashable) -> tuple[tuple[int, Box], ...]:
        """Ranges that end at multiples of `step` along `axis`, each with its shard. There are none if the tensor should stay
        as it is. Equal keys get equal shards, so that a rank can compare tied tensors."""
        wanted = []
        for box, shards in _ranges(held, axis, step):
            shard = self._chosen.setdefault((key, box), min(shards, key=self._loads.__getitem__))
            self._loads[shard] += volume(box)
            wanted.append((shard, box))
        return tuple(wanted)
