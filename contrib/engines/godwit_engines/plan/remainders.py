"""The parts of tensors that an engine computes with on its other hosts, kept in this host's memory.

A daemon verifies whole tensors, and decodes a patch against the old bits of whole tiles. Where a tensor is split between hosts,
each daemon therefore needs the rest of it too, and patches that like any other memory. The engine never reads it. A tensor that
lies on one host, such as a layer of a pipeline stage or a separately stored expert, has no remainder.

The unused end of a short vector is a remainder too, as in Kimi K3, whose A_log has more elements than the model has heads. The daemon
refuses any larger tensor that an engine on one host does not map wholly.
"""

from __future__ import annotations

import functools
import itertools
import logging
import zlib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from math import prod
from typing import NamedTuple

import godwit
import torch

from ..base.geometry import Window
from .hosts import Setup
from .placement import Plan

__all__ = ["Remainders"]

log = logging.getLogger("godwit")

_ALIGN = 64
_SHORT_VECTOR = range(2, 1025)


class _Rectangle(NamedTuple):
    """Elements of a tensor that is seen as a matrix with `tensor_cols` columns."""

    rows: int
    cols: int
    row0: int
    col0: int
    tensor_cols: int
    has_layout: bool = False


@functools.lru_cache(1024)
def _uncovered(held: tuple[_Rectangle, ...], elements: int) -> list[_Rectangle]:
    """The rest of a tensor, in the one matrix in which the daemon sees all of its windows (src/engine/plan.c)."""
    width = next((r for r in held if r.cols != r.tensor_cols or r.has_layout), held[0]).tensor_cols
    same = {r if r.tensor_cols == width else _Rectangle(r.rows * r.cols // width, width, r.row0 * r.tensor_cols // width, 0, width)
            for r in held}
    edges = sorted({0, elements // width, *(edge for r in same for edge in (r.row0, r.row0 + r.rows))})
    gaps = []
    for top, bottom in itertools.pairwise(edges):
        at = 0
        for start, end in [*sorted((r.col0, r.col0 + r.cols) for r in same if r.row0 <= top < r.row0 + r.rows), (width, width)]:
            if start > at:
                gaps.append(_Rectangle(bottom - top, start - at, top, at, width))
            at = max(at, end)
    return gaps


class Remainders:
    """All workers create this together, each from the plans of what it maps. The workers of a host share its remainders out."""

    def __init__(self, setup: Setup, mapped: Iterable[Plan]) -> None:
        self.names: set[str] = set()
        """Of the tensors that this worker maps and that have a remainder on this host."""
        self.size = 0
        """The bytes of all remainders on this host."""
        self.plans: list[Plan] = []
        self._own: list[tuple[Plan, _Rectangle]] = []
        self._memory: list[tuple[str, _Rectangle, torch.Tensor]] = []
        self._has_other_hosts = len(set(setup.hosts)) > 1
        if not self._has_other_hosts:
            mapped = (plan for plan in mapped if len(plan.found.shape) == 1 and plan.found.shape[0] in _SHORT_VECTOR)
        plans: dict[str, Plan] = {}
        own: dict[str, tuple[int, int, list[_Rectangle]]] = {}
        for plan in (plan for plan in mapped if plan.windows or plan.widened):
            plans[plan.found.name] = plan
            own.setdefault(plan.found.name, (prod(plan.found.shape), plan.found.width, []))[2].extend(
                _Rectangle(w.rows, w.cols, w.row0, w.col0, w.tensor_cols, widened or bool(w.layout))
                for widened in (False, True) for _, w in (plan.windows, plan.widened)[widened])
        here = {rank: theirs for rank, theirs in enumerate(setup.gather(own))
                if not self._has_other_hosts or setup.hosts[rank] == setup.hosts[setup.rank]}
        holders: dict[str, list[int]] = defaultdict(list)
        for rank, theirs in here.items():
            for name in theirs:
                holders[name].append(rank)
        for name, ranks in holders.items():
            elements, width, _ = here[ranks[0]][name]
            gaps = _uncovered(tuple(r for rank in ranks for r in here[rank][name][2]), elements)
            self.size += sum(gap.rows * gap.cols for gap in gaps) * width
            if gaps and name in plans:
                self.names.add(name)
            if ranks[zlib.crc32(name.encode()) % len(ranks)] == setup.rank:
                self._own += [(plans[name], gap) for gap in gaps]

    def allocate(self, engine: godwit.Engine) -> None:
        """Makes `plans`, which the caller declares on that connection. `fill` must follow."""
        sizes = [gap.rows * gap.cols * plan.found.width for plan, gap in self._own]
        starts = list(itertools.accumulate((-(-size // _ALIGN) * _ALIGN for size in sizes), initial=0))
        if not sizes:
            return
        if self._has_other_hosts:
            log.info("godwit: this host keeps %.1f MB of the tensors that it shares with other hosts in its memory", self.size / 1e6)
        segment = engine.segment(starts[-1])
        memory = torch.from_numpy(segment.bytes)
        for (plan, gap), start, size in zip(self._own, starts, sizes, strict=False):
            width = plan.found.width
            window = Window(start, gap.cols * width, width, gap.rows, gap.cols, gap.row0, gap.col0, gap.tensor_cols)
            self.plans.append(Plan(replace(plan.found, reason=None), None, "", [(segment, window)]))
            self._memory.append((plan.found.name, gap, memory[start:start + size].view(gap.rows, gap.cols, width)))
        self._own = []

    def fill(self, checkpoint: Mapping[str, torch.Tensor]) -> None:
        for name, gap, memory in self._memory:
            whole = checkpoint[name].contiguous().reshape(-1).view(torch.uint8).view(-1, gap.tensor_cols, memory.shape[-1])
            memory.copy_(whole[gap.row0:gap.row0 + gap.rows, gap.col0:gap.col0 + gap.cols])
