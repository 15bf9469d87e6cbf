"""Copies, in host memory, of the checkpoint tensors that go through the engine's loader.

The daemon patches and verifies them like any weights. A worker keeps only the slice of each tensor that its loader reads, so the
workers of a tensor-parallel engine hold each sharded tensor once between them. Those that go into one parameter are
stacked without gaps.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import prod

import godwit
import numpy as np
import numpy.typing as npt
import torch

from ..trace.checkpoint import bytes_in
from ..base.geometry import Copy, Window, windows
from ..trace.lineage import Root, View
from ..base.lock_time import unlocked
from ..base.memory import host_memory
from .placement import Plan

__all__ = ["HostCopies", "Slice", "host_memory"]

_ALIGN = 64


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


@functools.lru_cache(1024)
def _slice(shape: tuple[int, ...], dtype: torch.dtype, views: frozenset[View | None],
           ) -> tuple[int, int, int, torch.Tensor, int, int]:
    best = (1.0, 0, 0, shape[0])
    for axis in range(len(shape)) if views else ():
        starts, ends = zip(*(_extent(view, shape, axis) for view in views), strict=True)
        best = min(best, ((max(ends) - min(starts)) / shape[axis], axis, min(starts), max(ends) - min(starts)))
    data = torch.empty(shape, dtype=dtype, device="meta").narrow(*best[1:])
    return *best[1:], data, 0, data.nbytes


@functools.lru_cache(1024)
def _windows(shape: tuple[int, ...], width: int, axis: int, start: int, length: int) -> list[Window]:
    """Of a slice that is packed at the start of a segment."""
    view = torch.empty(shape or (1,), device="meta").narrow(axis, start, length)
    sizes, offset, strides = view.shape, int(view.storage_offset()), view.stride()
    packed = [prod(sizes[each + 1:]) * width for each in range(len(sizes))]
    return windows(Copy.of(width, sizes, offset * width, [s * width for s in strides], 0, packed), shape, width)


@dataclass(slots=True)
class Slice:
    root: Root
    axis: int
    start: int
    length: int
    data: torch.Tensor
    """It has the slice's shape and dtype, but no memory."""
    offset: int = 0
    nbytes: int = 0

    def __post_init__(self) -> None:
        self.nbytes = self.nbytes or self.data.nbytes

    @staticmethod
    def read_of(root: Root) -> Slice:
        return Slice(root, *_slice(root.found.shape or (1,), root.dtype, frozenset(root.views)))

    def stack(self) -> tuple[object, torch.dtype]:
        """Neighbours for which this is the same, such as the experts of one parameter, have no gap between their copies."""
        return self.root.place[0] or self.root, self.root.dtype

    def of(self, tensor: torch.Tensor) -> torch.Tensor:
        whole = tensor.reshape(self.root.found.shape or (1,))
        return whole if self.nbytes == self.root.size else whole.narrow(self.axis, self.start, self.length)

    def within(self, memory: torch.Tensor, start: int = 0) -> torch.Tensor:
        """`memory` holds the bytes of the host copies from `start` on."""
        flat = memory[self.offset - start:self.offset - start + self.nbytes].view(self.root.dtype)
        return flat if len(self.root.found.shape) < 2 else flat.view(self.data.shape)


class HostCopies:
    """For one model. `engine` is the worker's second connection, the one for loader copies."""

    def __init__(self, engine: godwit.Engine, roots: Iterable[Root], checkpoint: Mapping[str, torch.Tensor],
                 kept: Mapping[str, bytes] | None = None) -> None:
        """`kept` has the bytes of some tensors, which are then not read from the checkpoint."""
        self._slices = {root.found.name: Slice.read_of(root) for root in roots}
        self._engine, self.size = engine, 0
        for _, stack in itertools.groupby(self._slices.values(), Slice.stack):
            for piece in stack:
                piece.offset = self.size
                self.size += piece.nbytes
            self.size += -self.size % _ALIGN
        self._spans: dict[tuple[str, int], tuple[int, int]] = {}
        self.plans: dict[str, Plan] = {}
        if self.size:
            self._segment = engine.segment(self.size)
            self._memory = torch.from_numpy(self._segment.bytes)
            for name, piece in self._slices.items():
                found = piece.root.found
                some = _windows(found.shape, found.width, piece.axis, piece.start, piece.length)
                self.plans[name] = Plan(found, None, "", [(self._segment, w.shifted(piece.offset)) for w in some], [])
        self.fill(checkpoint, kept)

    def fill(self, checkpoint: Mapping[str, torch.Tensor], kept: Mapping[str, bytes] | None = None) -> None:
        """It reads the tensors in the checkpoint's order, since a streamed one keeps only a few shards."""
        if not self.size:
            return
        memory, kept = self._segment.bytes.data, kept or {}
        unread = self._slices.keys() - checkpoint.keys()
        for name in (*filter(self._slices.__contains__, checkpoint), *unread):
            piece = self._slices[name]
            data = kept.get(name) or bytes_in(checkpoint, name)
            if piece.nbytes != piece.root.size:
                shape = piece.root.found.shape
                whole = np.frombuffer(data, np.uint8).reshape(prod(shape[:piece.axis]), shape[piece.axis], -1)
                data = np.ascontiguousarray(whole[:, piece.start:piece.start + piece.length]).reshape(-1).data
            memory[piece.offset:piece.offset + piece.nbytes] = data

    def values(self, name: str) -> torch.Tensor:
        piece = self._slices[name]
        return piece.within(self._memory) if self.size else torch.empty_like(piece.data, device="cpu")

    def tensor(self, name: str, values: torch.Tensor | None = None) -> torch.Tensor:
        """A private tensor of the checkpoint's shape, with the copy or `values` in this worker's slice. Other pages stay untouched."""
        piece = self._slices[name]
        if piece.nbytes == piece.root.size:
            return (self.values(name) if values is None else values).reshape(piece.root.found.shape).clone()
        whole = torch.empty(piece.root.found.shape, dtype=piece.root.dtype, device="cpu")
        piece.of(whole).copy_(self.values(name) if values is None else values)
        return whole

    def span(self, names: Sequence[str]) -> tuple[int, int]:
        """The offset and the size of a group's copies, which follow each other."""
        if (key := (names[0], len(names))) not in self._spans:
            pieces = self.pieces(names)
            self._spans[key] = pieces[0].offset, pieces[-1].offset + pieces[-1].nbytes - pieces[0].offset
        return self._spans[key]

    def pieces(self, names: Sequence[str]) -> list[Slice]:
        return sorted((self._slices[name] for name in names), key=lambda piece: (piece.offset, piece.nbytes))

    def memory(self, names: Sequence[str]) -> npt.NDArray[np.uint8]:
        start, size = self.span(names)
        return self._segment.bytes[start:start + size]

    def changes(self, start: int, size: int, most: int) -> npt.NDArray[np.int64]:
        return unlocked(self._engine.read_changes, self._segment, start, size, most)

    def read_staged(self, start: int, size: int) -> tuple[npt.NDArray[np.uint8], int]:
        """Returns these bytes as they will be after the commit, and how many of them it writes."""
        values = np.empty(size, np.uint8)
        return values, unlocked(self._engine.read_staged, self._segment, start, size, values)

    def is_staged(self, names: Sequence[str]) -> bool:
        """Whether the staged version changes any of a group's copies."""
        return bool(self.size and self._engine.read_staged(self._segment, *self.span(names)))

    def staged(self, names: Sequence[str]) -> dict[str, torch.Tensor]:
        """The values that a group's copies will have after the commit."""
        start, size = self.span(names)
        memory = torch.empty(size, dtype=torch.uint8, device="cpu")
        self._engine.read_staged(self._segment, start, size, memory.numpy())
        return {name: self._slices[name].within(memory, start) for name in names}
