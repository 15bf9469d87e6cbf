"""Copies, in host memory, of the checkpoint tensors that go through the engine's loader.

The daemon patches and verifies them like any weights. A worker keeps only the slice of each tensor that its loader reads, so the
workers of a tensor-parallel engine hold each sharded tensor once between them.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import prod
from pathlib import Path

import godwit
import torch

from .geometry import Copy, windows
from .lineage import Root, View
from .placement import Plan
from .reachable import digest

__all__ = ["HostCopies", "Slice", "host_memory"]

_ALIGN = 64


def host_memory() -> int:
    """The bytes of memory that this host has, or that this process's control groups allow if that is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    with contextlib.suppress(OSError):
        group = Path(Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip())
        for above in (group, *group.parents):
            with contextlib.suppress(OSError, ValueError):  # "max" is no limit
                limits.append(int(Path("/sys/fs/cgroup", above, "memory.max").read_text()))
    return min(limits)


def _extent(view: View | None, shape: tuple[int, ...], axis: int) -> tuple[int, int]:
    """The indices on one axis of a tensor that a view of it reaches, or the whole axis where that is not plain."""
    inner, whole = prod(shape[axis + 1:]), (0, shape[axis])
    if view is None:
        return whole
    offset, sizes, strides = view
    span = inner * shape[axis]
    first = offset % span
    last = first + sum((n - 1) * stride for n, stride in zip(sizes, strides, strict=True) if stride % span)
    return (first // inner, last // inner + 1) if last < span else whole


@dataclass
class Slice:
    root: Root
    axis: int
    start: int
    length: int
    data: torch.Tensor
    offset: int = 0

    @staticmethod
    def read_of(root: Root) -> Slice:
        shape = root.found.shape or (1,)
        best = (1.0, 0, 0, shape[0])
        for axis in range(len(shape)) if root.views else ():
            starts, ends = zip(*(_extent(view, shape, axis) for view in root.views), strict=True)
            best = min(best, ((max(ends) - min(starts)) / shape[axis], axis, min(starts), max(ends) - min(starts)))
        _, axis, start, length = best
        return Slice(root, axis, start, length, torch.empty(shape, dtype=root.dtype, device="meta").narrow(axis, start, length))

    def of(self, tensor: torch.Tensor) -> torch.Tensor:
        return tensor.reshape(self.root.found.shape or (1,)).narrow(self.axis, self.start, self.length)

    def within(self, memory: torch.Tensor, start: int = 0) -> torch.Tensor:
        """`memory` holds the bytes of the host copies from `start` on."""
        return memory[self.offset - start:][:self.data.nbytes].view(self.data.dtype).view(self.data.shape)


class HostCopies:
    """For one model. `engine` is the worker's second connection, the one for loader copies."""

    def __init__(self, engine: godwit.Engine, roots: Iterable[Root], checkpoint: Mapping[str, torch.Tensor]) -> None:
        self._slices = {root.found.name: Slice.read_of(root) for root in roots}
        self._engine, self.size = engine, 0
        for piece in self._slices.values():
            piece.offset = self.size
            self.size += -(-piece.data.nbytes // _ALIGN) * _ALIGN
        self._digests: dict[str, bytes] = {}
        self.plans: dict[str, Plan] = {}
        if self.size:
            self._segment = engine.segment(self.size)
            memory = torch.from_numpy(self._segment.bytes)
            for name, piece in self._slices.items():
                self.plans[name] = self._place(piece, self._segment, memory)
        self.fill(checkpoint)

    @staticmethod
    def _place(piece: Slice, segment: godwit.Segment, memory: torch.Tensor) -> Plan:
        found, source = piece.root.found, piece.data
        piece.data = piece.within(memory)
        copy = Copy.of(found.width, source.shape, int(source.storage_offset()) * found.width,
                       [s * found.width for s in source.stride()], piece.offset, [s * found.width for s in piece.data.stride()])
        return Plan(replace(found, reason=None), None, "", [(segment, w) for w in windows(copy, found.shape, found.width)])

    def fill(self, checkpoint: Mapping[str, torch.Tensor]) -> None:
        for name, piece in self._slices.items():
            piece.data.copy_(piece.of(checkpoint[name]))

    def values(self, name: str) -> torch.Tensor:
        return self._slices[name].data

    def tensor(self, name: str, values: torch.Tensor | None = None) -> torch.Tensor:
        """A private tensor of the checkpoint's shape, with the copy or `values` in this worker's slice. Other pages stay untouched."""
        piece = self._slices[name]
        whole = torch.empty(piece.root.found.shape, dtype=piece.root.dtype, device="cpu")
        piece.of(whole).copy_(piece.data if values is None else values)
        return whole

    def take_changes(self) -> set[str]:
        """The tensors that have changed since the last call, or all at the first. It hashes them, so the plugin does not use it."""
        before, self._digests = self._digests, {name: digest(piece.data) for name, piece in self._slices.items()}
        return {name for name, value in self._digests.items() if value != before.get(name)}

    def _span(self, names: Sequence[str]) -> tuple[int, int]:
        """The offset and the size of a group's copies, which follow each other."""
        first, last = self._slices[names[0]], self._slices[names[-1]]
        return first.offset, last.offset + last.data.nbytes - first.offset

    def is_staged(self, names: Sequence[str]) -> bool:
        """Whether the staged version changes any of a group's copies."""
        return bool(self.size and self._engine.read_staged(self._segment, *self._span(names)))

    def staged(self, names: Sequence[str]) -> dict[str, torch.Tensor]:
        """The values that a group's copies will have after the commit."""
        start, size = self._span(names)
        memory = torch.empty(size, dtype=torch.uint8, device="cpu")
        self._engine.read_staged(self._segment, start, size, memory.numpy())
        return {name: self._slices[name].within(memory, start) for name in names}
