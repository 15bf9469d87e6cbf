"""Moves parts of a DTensor between ranks, so that their pieces cut no tile, and no group that shares a scale.

A rank can encode only whole tiles, so an Exchange gives each range of tiles to one rank. For the other tensors, whole_groups gives
a group that straddles several shards to the rank that holds one chosen element of it. The choice differs from one tensor
to the next, so that the ranks get about equal shares of a model.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Hashable
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor

from godwit.tensors import Shape, local_slices

from ._ownership import Box, Holdings, Owners, overlap, volume

Piece = tuple[torch.Tensor, Shape]
"""A slice of a tensor, and where it starts."""

ROUND_BYTES = 256 << 20
"""An Exchange is due when a rank would receive this much."""

_GOLDEN_RATIO = 0.6180339887498949


class _Layout(NamedTuple):
    mesh: Any
    placements: tuple[Any, ...]
    shape: Shape


class _Plan(NamedTuple):
    wanted: list[Box]
    sends: list[tuple[int, int, Box]]
    """The receiving rank, the number of a local piece, and what is sent of it."""
    sources: list[list[tuple[int, int, Box]]]
    """For each wanted box, the ranks that hold some of it, the numbers of their pieces, and what they hold."""


def shard_groups(mesh: Any, placements: tuple[Any, ...]) -> list[dist.ProcessGroup]:
    return [mesh.get_group(i) for i, p in enumerate(placements) if not p.is_replicate() and mesh.size(i) > 1]


@functools.cache
def shard_ranks(mesh: Any, placements: tuple[Any, ...]) -> tuple[int, ...]:
    """The ranks that hold one replica together with this one."""
    index = tuple(at if p.is_replicate() else slice(None) for p, at in zip(placements, mesh.get_coordinate(), strict=True))
    return tuple(sorted(mesh.mesh[index].flatten().tolist()))


_held: dict[_Layout, tuple[list[int], Holdings]] = {}
"""The ranks of one replica, and what they hold."""


def is_layout_new(tensor: Any) -> bool:
    """Learning it takes collective calls."""
    return _Layout(tensor.device_mesh, tensor.placements, tuple(tensor.shape)) not in _held


def _learn_layout(tensor: DTensor, pieces: list[Piece], groups: list[dist.ProcessGroup]) -> _Layout:
    if (layout := _Layout(tensor.device_mesh, tensor.placements, tuple(tensor.shape))) in _held:
        return layout
    held = {dist.get_rank(): [tuple((at, at + n) for at, n in zip(start, t.shape, strict=True)) for t, start in pieces]}
    for group in groups:
        answers: list[Any] = [None] * group.size()
        dist.all_gather_object(answers, held, group)
        held = {rank: boxes for answer in answers for rank, boxes in answer.items()}
        # NCCL needs all ranks of a group in its first call, and later some may have nothing to exchange.
        dist.all_reduce(torch.zeros(1, device=layout.mesh.device_type), group=group)
    if len(groups) > 1 and layout.mesh.size() == dist.get_world_size():  # The exchange then uses the default group.
        dist.all_reduce(torch.zeros(1, device=layout.mesh.device_type))
    _held[layout] = list(held), Holdings(layout.shape, list(held.values()))
    return layout


def _regrouped(box: Box, shape: Shape, steps: Shape, turn: int) -> list[Box]:
    """The groups whose chosen element is in the box. Rows that were there already form a box of their own."""
    def moved(edge: int, size: int, step: int) -> int:
        chosen = int(turn * _GOLDEN_RATIO % 1 * step)
        return size if edge == size else min(size, edge - chosen + (chosen - edge) % step)

    *outer, (top, bottom), columns = ((moved(first, size, step), moved(end, size, step))
                                      for (first, end), size, step in zip(box, shape, steps, strict=True))
    (first, end), step = box[-2], steps[-2]
    cuts = sorted({top, bottom, *(cut for cut in (first + -first % step, end - end % step) if top < cut < bottom)})
    return [(*outer, rows, columns) for rows in itertools.pairwise(cuts) if columns[0] < columns[1]]


@functools.cache
def _plan(layout: _Layout, wanted: tuple[tuple[int, Box], ...]) -> _Plan:
    ranks, holdings = _held[layout]
    me = ranks.index(dist.get_rank())
    mine = [box for shard, box in wanted if shard == me]
    return _Plan(mine,
                 [(ranks[shard], i, part) for shard, box in wanted if shard != me
                  for i, held in enumerate(holdings.boxes[me]) if (part := overlap(box, held))],
                 [[(rank, i, part) for rank, boxes in zip(ranks, holdings.boxes, strict=True)
                   for i, held in enumerate(boxes) if (part := overlap(box, held))] for box in mine])


@functools.cache
def _plan_groups(layout: _Layout, steps: Shape, turn: int) -> _Plan:
    return _plan.__wrapped__(layout, tuple((shard, new) for shard, boxes in enumerate(_held[layout][1].boxes) for box in boxes
                                           for new in _regrouped(box, layout.shape, steps, turn)))


def _cut(piece: Piece, box: Box) -> torch.Tensor:
    return piece[0][tuple(slice(first - at, end - at) for (first, end), at in zip(box, piece[1], strict=True))]


class Exchange:
    """Transfers among the ranks of the same shard_groups, which all make the same calls. Only a few ranks receive from one tensor,
    so the transfers of many run together, after which all ranks have work."""

    def __init__(self, groups: list[dist.ProcessGroup]) -> None:
        self._groups, self._owners = groups, Owners()
        self._transfers: list[dist.P2POp] = []
        self._arriving: list[tuple[torch.Tensor, torch.Tensor]] = []
        self._bytes: dict[int, int] = {}

    def _add(self, tensor: DTensor, pieces: list[Piece], plan: _Plan) -> list[Piece]:
        me, device, result = dist.get_rank(), tensor.device_mesh.device_type, []
        group = self._groups[0] if len(self._groups) == 1 else None
        self._transfers += [dist.P2POp(dist.isend, _cut(pieces[i], box).to(device).contiguous(), rank, group)
                            for rank, i, box in plan.sends]
        for box, sources in zip(plan.wanted, plan.sources, strict=True):
            start = tuple(first for first, _ in box)
            if len(sources) == 1 and sources[0][0] == me:
                result.append((_cut(pieces[sources[0][1]], box), start))
                continue
            result.append((torch.empty([end - first for first, end in box], dtype=tensor.dtype, device=device), start))
            for rank, i, part in sources:
                target = _cut(result[-1], part)
                if rank == me:
                    target.copy_(_cut(pieces[i], part))
                    continue
                received = target if target.is_contiguous() else target.new_empty(target.shape)
                self._transfers.append(dist.P2POp(dist.irecv, received, rank, group))
                self._arriving.append((target, received))
        return result

    def whole_tiles(self, tensor: DTensor, axis: int, step: int, key: Hashable, lasting: bool) -> list[Piece] | None:
        """This rank's pieces, which have their values after `run`, or None if the tensor stays. The arguments are those of
        Owners.assign, and whether the tensor keeps its values until then."""
        pieces: list[Piece] = list(local_slices(tensor))
        layout = _learn_layout(tensor, pieces, self._groups)
        if not (wanted := self._owners.assign(_held[layout][1], axis, step, key)):
            return None
        for shard, box in wanted:
            self._bytes[shard] = self._bytes.get(shard, 0) + volume(box) * tensor.dtype.itemsize
        return self._add(tensor, pieces if lasting else [(piece.clone(), start) for piece, start in pieces], _plan(layout, wanted))

    def is_due(self) -> bool:
        return max(self._bytes.values()) >= ROUND_BYTES

    def run(self) -> None:
        for transfer in dist.batch_isend_irecv(self._transfers) if self._transfers else ():
            transfer.wait()
        for target, received in self._arriving:
            if target is not received:
                target.copy_(received)
        self._transfers, self._arriving, self._bytes = [], [], {}


def whole_groups(tensor: DTensor, groups: list[dist.ProcessGroup], steps: Shape, turn: int) -> list[Piece]:
    """This rank's pieces, with edges at multiples of `steps`. All ranks of the tensor's mesh call it with the same `turn`.
    `groups` are its shard_groups."""
    pieces, exchange = list(local_slices(tensor)), Exchange(groups)
    result = exchange._add(tensor, pieces, _plan_groups(_learn_layout(tensor, pieces, groups), steps, turn))
    exchange.run()
    return result
