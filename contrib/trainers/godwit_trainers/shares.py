"""Each rank puts its share of a version: its own shards, and an even part of what several ranks hold alike."""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor, Shard

from godwit import Version
from godwit.tensors import Shape, local_slices
from godwit._version import Slicing

from . import _ownership
from .common import Tensors, collective_device, drain
from ._precision import acceptable, check_precision
from ._rendezvous import Rendezvous
from .straddling import Exchange, Piece, is_layout_new, shard_groups, shard_ranks, whole_groups

PIECE_ELEMENTS = 1 << 20
"""A tensor is not divided into pieces that are much smaller."""

_SLICES_MAX = 16
_MASTERS = (torch.float32, torch.bfloat16, torch.float16)
_EXPERT = re.compile(r"\.experts\.\d+\.")
_TWO_MATRICES = re.compile(r"\.(gate_up_proj|input_linear)\b")
_Put = tuple[str, torch.Tensor, Shape | None, float | None]


class Replicas(NamedTuple):
    """The ranks that hold the same values. `key` tells them from other such ranks, whose list of tensors may differ."""

    rank: int
    size: int
    key: Hashable = None


@dataclass
class _SharedScale:
    """Weights that wait for the largest magnitude in all of them."""

    pieces: dict[str, list[Piece]] = field(default_factory=dict)
    peaks: list[torch.Tensor] = field(default_factory=list)
    groups: list[Any] = field(default_factory=list)


def _replicas_of(mesh: Any, placements: tuple[Any, ...]) -> Replicas:
    rank, count, dims = 0, 1, []
    for i, placement in enumerate(placements):
        if placement.is_replicate() and mesh.size(i) > 1:
            rank, count = rank * mesh.size(i) + mesh.get_local_rank(i), count * mesh.size(i)
            dims.append(i)
    return Replicas(rank, count, (mesh, *dims))


def _steps(shape: Shape, slicing: Slicing) -> Shape:
    """A stacked expert may consist of two matrices, whose groups begin anew in the middle."""
    if len(shape) == 2:
        return slicing.rows, slicing.columns or shape[1]
    return 1, shape[1] if slicing.rows > 1 and shape[1] % (2 * slicing.rows) else slicing.rows, slicing.columns or shape[2]


def _cuts(shape: Shape, slicing: Slicing, axis: int, slices: int) -> tuple[int, int]:
    """The axis and the step of the cuts that leave tiles and groups whole, so that the ranks encode all. 0 means no cut."""
    if len(shape) < 2 or not slices:
        return 0, int(len(shape) > 2)
    step, group = shape[axis] // slices, (slicing.rows, slicing.columns or shape[-1])[axis > 0]
    return axis, 0 if step % group else step


def _tile_step(shape: Shape, slicing: Slicing, axis: int, slices: int) -> int:
    """The same for shards that move. Rather than move a large matrix to one rank, it cuts the tiles of a small tensor of scales."""
    if not slices:
        return 1
    if len(shape) == 2 and math.prod(shape) >= _SLICES_MAX * PIECE_ELEMENTS:
        slices = math.gcd(shape[axis], _SLICES_MAX)
    return math.lcm(shape[axis] // slices, 1 if slicing.dtype else _steps(shape, slicing)[axis])


def _peaks(tensor: torch.Tensor, pieces: Sequence[Piece]) -> torch.Tensor:
    """One for each stacked expert, or else a single one. The library reports values that are not finite when they are put."""
    peaks = torch.zeros(len(tensor) if tensor.ndim == 3 else 1, dtype=torch.float32, device=tensor.device)
    for piece, start in pieces:
        if piece.ndim == 2:
            own, extremes = peaks, torch.stack(piece.aminmax())
        else:
            own, extremes = peaks[start[0]:start[0] + len(piece)], torch.stack([piece.amin((1, 2)), piece.amax((1, 2))])
        own.copy_(torch.maximum(own, extremes.abs().amax(0).to(own.device)))  # Offloaded shards are exchanged on the GPU.
    return peaks.nan_to_num(nan=torch.finfo(torch.float32).max)


def _rows_between(pieces: Sequence[Piece], first: int, end: int) -> list[Piece]:
    """The parts of slices of stacked experts that lie in these rows of each expert."""
    parts = ((piece[:, max(0, first - row):max(0, end - row)], (expert, max(first, row), column))
             for piece, (expert, row, column) in pieces)
    return [(part, start) for part, start in parts if part.numel()]


def _has_whole_experts(tensor: DTensor) -> bool:
    return tensor.ndim == 3 and all(p.is_replicate() or p.dim == 0 for p in tensor.placements)


def _is_on_device(tensor: torch.Tensor) -> bool:
    return not tensor.is_cpu


def _has_peak_on_device(name: str, tensor: torch.Tensor, slicing: Slicing) -> bool:
    """That spares the host a pass over the masters. It cannot be done if a stacked expert has two matrices with their own scales."""
    return _is_on_device(tensor) and slicing.fused > (tensor.ndim == 3 and "down_proj" not in name)


class _Share:
    def __init__(self, version: Version, everyone: Replicas, lasting: bool, rendezvous: Rendezvous | None) -> None:
        self._version, self._everyone, self._lasting, self._rendezvous = version, everyone, lasting, rendezvous
        self._loads: dict[Replicas, list[int]] = {}
        self._groups: dict[Hashable, tuple[Replicas, list[Any]]] = {}
        self._takers: dict[Hashable, list[int]] = {}
        self._exchanges: dict[Hashable, tuple[Exchange, list[tuple[str, torch.Tensor, list[Piece]]]]] = {}
        self._peaks_on_device: dict[int, bool] = {}
        self._turns: Counter[Hashable] = Counter()
        self._waiting: dict[int, _SharedScale] = defaultdict(_SharedScale)

    def _divide(self, piece: Piece, replicas: Replicas, axis: int, step: int, key: Hashable) -> list[Piece]:
        """The least loaded replicas take ranges that end at multiples of `step` along `axis`, or one takes all if that is 0.
        Equal keys get equal takers."""
        (tensor, start), loads = piece, self._loads.setdefault(replicas, [0] * replicas.size)
        if tensor.ndim < 2 or replicas.size == 1:  # Such a tensor may be a buffer in which the ranks differ.
            return [] if replicas.rank else [piece]
        size = tensor.shape[axis]
        edges = [0, *(range(step - start[axis] % step, size, step) if step else ()), size]
        count = max(1, min(replicas.size, len(edges) - 1, tensor.numel() // PIECE_ELEMENTS))
        if (takers := self._takers.get(key := (key, replicas, start, count))) is None:
            takers = self._takers[key] = sorted(range(replicas.size), key=loads.__getitem__)[:count]
        mine = []
        for i, taker in enumerate(takers):
            first, end = (edges[-(-k * (len(edges) - 1) // count)] for k in (i, i + 1))
            loads[taker] += tensor.numel() * (end - first) // max(1, size)
            if taker == replicas.rank:
                mine.append((tensor.narrow(axis, first, end - first), (*start[:axis], start[axis] + first, *start[axis + 1:])))
        return mine

    def _held(self, tensor: torch.Tensor, groups: Slicing | None, shards: Sequence[Any]) -> list[Piece]:
        if not isinstance(tensor, DTensor):
            return [(tensor.detach(), (0,) * tensor.ndim)]
        if not groups or not shards:
            return list(local_slices(tensor))
        self._turns[kind := (tensor.device_mesh, tensor.shape)] += 1
        return whole_groups(tensor, list(shards), _steps(tuple(tensor.shape), groups), self._turns[kind])

    def _under_one_scale(self, name: str, slicing: Slicing, tensor: torch.Tensor, held: list[Piece], mine: list[Piece],
                         groups: Sequence[Any]) -> Iterator[_Put]:
        scale = self._waiting[slicing.key]
        is_last = tensor.ndim == 3 or len(scale.pieces) + 1 == slicing.fused
        scale.pieces[name] = mine if is_last or self._lasting else [(piece.clone(), start) for piece, start in mine]
        scale.peaks.append(_peaks(tensor, held))  # Replicas that exchanged peaks would hang if their lists differed.
        scale.groups += [group for group in groups if group not in scale.groups]
        if not is_last:
            return
        del self._waiting[slicing.key]
        peaks = torch.stack([peak.to(tensor.device) for peak in scale.peaks]).amax(0)
        for group in scale.groups:
            peaks = peaks.to(collective_device(group))
            dist.all_reduce(peaks, dist.ReduceOp.MAX, group)
        values = peaks.tolist()
        for weight, pieces in scale.pieces.items():
            for piece, start in pieces:
                if piece.ndim == 2:
                    yield weight, piece, start, values[0]
                else:
                    yield from ((weight, expert[None], (i, *start[1:]), values[i]) for i, expert in enumerate(piece, start[0]))

    def _groups_of(self, tensor: DTensor) -> tuple[Replicas, list[Any]]:
        if (layout := (tensor.device_mesh, tensor.placements)) not in self._groups:
            self._groups[layout] = _replicas_of(*layout), shard_groups(*layout)
        return self._groups[layout]

    def _meet(self, tensor: Any, names: Sequence[str]) -> None:
        """It comes between reading the stream and a collective call for the DTensor. A new layout may involve the replicas too."""
        if self._rendezvous:
            mesh, is_nested = tensor.device_mesh, len(self._groups_of(tensor)[1]) > 1
            placements = (Shard(0),) * mesh.ndim if is_nested and is_layout_new(tensor) else tensor.placements
            self._rendezvous.meet(shard_ranks(mesh, placements), names)

    def _puts(self, name: str, tensor: torch.Tensor, moved: list[Piece] | None = None) -> Iterator[_Put]:
        if isinstance(tensor, DTensor):
            replicas, shards = self._groups_of(tensor)
            are_matrices_whole = not shards or _has_whole_experts(tensor)
        else:
            replicas, shards, are_matrices_whole = self._everyone, [], True
        slicing = self._version.slicing(name, tensor.ndim)
        groups = slicing if slicing and not slicing.dtype and tensor.dtype in _MASTERS and tensor.ndim in (2, 3) else None
        # The library finds the peak of experts by itself, provided that one rank has all matrices of each.
        finds_peak = are_matrices_whole and (tensor.ndim == 3 or replicas.size == 1 or _EXPERT.search(name))
        if not slicing or (groups and groups.fused and finds_peak and tensor.ndim == 2):
            axis, step = 0, 0
        else:
            axis, step = _cuts(tuple(tensor.shape), slicing, *self._version.tiling(name, tensor.ndim))
        if groups and shards and moved is None and (not are_matrices_whole or is_layout_new(tensor)):
            self._meet(tensor, [name])
        held = self._held(tensor, groups, shards) if moved is None else moved
        mine = [part for piece in held for part in self._divide(piece, replicas, axis, step, slicing.key if slicing else name)]
        if groups and groups.fused == 1 and not finds_peak and tensor.ndim == 3 and _TWO_MATRICES.search(name):
            half = tensor.shape[1] // 2  # The checkpoint gives each of an expert's two matrices its own scale.
            for rows in (0, half), (half, 2 * half):
                yield from self._under_one_scale(name, groups, tensor, _rows_between(held, *rows), _rows_between(mine, *rows), shards)
        elif groups and groups.fused and not finds_peak:
            yield from self._under_one_scale(name, groups, tensor, held, mine, shards)
        elif groups and mine and self._peaks_on_device.setdefault(groups.key, _has_peak_on_device(name, tensor, groups)):
            yield from self._under_one_scale(name, groups, tensor, mine, mine, ())
        else:
            yield from ((name, piece, None if piece.shape == tensor.shape else start, None) for piece, start in mine)

    def _finish_exchange(self, key: Hashable) -> Iterator[_Put]:
        exchange, waiting = self._exchanges[key]
        if waiting:
            self._meet(waiting[0][1], [name for name, _, _ in waiting])
        exchange.run()
        while waiting:
            yield from self._puts(*waiting.pop(0))

    def _sharded_puts(self, name: str, tensor: DTensor) -> Iterator[_Put]:
        """The daemon would have to hold and encode the tiles that straddle shards."""
        shards, slicing = self._groups_of(tensor)[1], self._version.slicing(name, tensor.ndim)
        axis, slices = self._version.tiling(name, tensor.ndim)
        # Experts may have to be whole to be transposed.
        may_move = slices if tensor.ndim == 2 else tensor.ndim == 3 and not _has_whole_experts(tensor)
        if shards and slicing and may_move and tensor.dtype in _MASTERS and tensor.numel() >= _ownership.RANGE_ELEMENTS_MIN:
            exchange, waiting = self._exchanges.setdefault(key := tuple(shards), (Exchange(shards), []))
            step = _tile_step(tuple(tensor.shape), slicing, axis, slices)
            if is_layout_new(tensor):
                self._meet(tensor, [name])
            if (moved := exchange.whole_tiles(tensor, axis, step, slicing.key, self._lasting)) is not None:
                waiting.append((name, tensor, moved))
                return self._finish_exchange(key) if exchange.is_due() else iter(())
        return self._puts(name, tensor)

    def puts(self, tensors: Tensors) -> Iterator[_Put]:
        refusal = None
        for name, tensor in self._version.converted(tensors):
            try:  # Every rank that holds the tensor refuses it, but only after the collective calls in which others wait for it.
                check_precision(self._version, name, tensor)
            except ValueError as error:
                refusal = refusal or error
            if not isinstance(tensor, DTensor):
                yield from self._puts(name, tensor)
            elif tensor.device_mesh.get_coordinate() is not None:
                yield from self._sharded_puts(name, tensor)
        for key in self._exchanges:
            yield from self._finish_exchange(key)
        if refusal:
            raise refusal
        for scale in self._waiting.values():
            raise ValueError(f"{next(iter(scale.pieces))} shares a scale with weights that were not given; publish those too")


def put_share(version: Version, tensors: Tensors, everyone: Replicas, lasting: bool = False,
              rendezvous: Rendezvous | None = None) -> None:
    """Every rank calls it. All of `everyone` give the same plain tensors, and the ranks of a mesh the same DTensors, in the
    same order, which agreement.py checks. `lasting` says that a tensor keeps its values while later ones are given.
    Tensors that can fail to come on one rank need a `rendezvous`, which the caller leaves afterwards."""
    puts = _Share(version, everyone, lasting, rendezvous).puts(tensors)
    try:
        with version.batching() if lasting else nullcontext():
            for name, piece, start, peak in puts:
                version.put(name, acceptable(version, name, piece), start, peak=peak)
    except Exception:
        with suppress(ValueError):
            drain(puts)  # The other ranks would otherwise wait for this one in a collective call.
        raise
