"""Moves the edges of a DTensor's shards so that they cut no group that shares a scale.

A group that straddles several shards goes to the rank that holds one chosen element of it. The choice differs from one tensor
to the next, so that the ranks get about equal shares of a model.
"""

from __future__ import annotations

import functools
import itertools
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor

from godwit.tensors import Shape, local_slices

Piece = tuple[torch.Tensor, Shape]
"""A slice of a tensor, and where it starts."""

_Box = tuple[tuple[int, int], ...]
"""The first index and the end in each dimension."""

_GOLDEN_RATIO = 0.6180339887498949


class _Layout(NamedTuple):
    mesh: Any
    placements: tuple[Any, ...]
    shape: Shape


class _Plan(NamedTuple):
    wanted: list[_Box]
    sends: list[tuple[int, int, _Box]]
    """The receiving rank, the number of a local piece, and what is sent of it."""
    sources: list[list[tuple[int, int, _Box]]]
    """For each wanted box, the ranks that hold some of it, the numbers of their pieces, and what they hold."""


def shard_groups(mesh: Any, placements: tuple[Any, ...]) -> list[dist.ProcessGroup]:
    return [mesh.get_group(i) for i, p in enumerate(placements) if not p.is_replicate() and mesh.size(i) > 1]


_held: dict[_Layout, dict[int, list[_Box]]] = {}
"""What each rank of one replica holds."""


def _learn_boxes(layout: _Layout, pieces: list[Piece], groups: list[dist.ProcessGroup]) -> None:
    held = {dist.get_rank(): [tuple((at, at + n) for at, n in zip(start, t.shape, strict=True)) for t, start in pieces]}
    for group in groups:
        answers: list[Any] = [None] * group.size()
        dist.all_gather_object(answers, held, group)
        held = {rank: boxes for answer in answers for rank, boxes in answer.items()}
        # NCCL needs all ranks of a group in its first call, and later some may have nothing to exchange.
        dist.all_reduce(torch.zeros(1, device=layout.mesh.device_type), group=group)
    if len(groups) > 1 and layout.mesh.size() == dist.get_world_size():  # The exchange then uses the default group.
        dist.all_reduce(torch.zeros(1, device=layout.mesh.device_type))
    _held[layout] = held


def _overlap(a: _Box, b: _Box) -> _Box | None:
    box = tuple((max(x[0], y[0]), min(x[1], y[1])) for x, y in zip(a, b, strict=True))
    return box if all(first < end for first, end in box) else None


def _regrouped(box: _Box, shape: Shape, steps: Shape, turn: int) -> list[_Box]:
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
def _plan(layout: _Layout, steps: Shape, turn: int) -> _Plan:
    held, me = _held[layout], dist.get_rank()
    wanted = {rank: [new for box in boxes for new in _regrouped(box, layout.shape, steps, turn)] for rank, boxes in held.items()}
    return _Plan(wanted[me],
                 [(rank, i, part) for rank in held if rank != me for box in wanted[rank]
                  for i, mine in enumerate(held[me]) if (part := _overlap(box, mine))],
                 [[(rank, i, part) for rank in held for i, theirs in enumerate(held[rank]) if (part := _overlap(box, theirs))]
                  for box in wanted[me]])


def _cut(piece: Piece, box: _Box) -> torch.Tensor:
    return piece[0][tuple(slice(first - at, end - at) for (first, end), at in zip(box, piece[1], strict=True))]


def whole_groups(tensor: DTensor, groups: list[dist.ProcessGroup], steps: Shape, turn: int) -> list[Piece]:
    """This rank's pieces, with edges at multiples of `steps`. All ranks of the tensor's mesh call it with the same `turn`.
    `groups` are its shard_groups."""
    pieces: list[Piece] = list(local_slices(tensor))
    layout = _Layout(tensor.device_mesh, tensor.placements, tuple(tensor.shape))
    if layout not in _held:
        _learn_boxes(layout, pieces, groups)
    plan, me, device = _plan(layout, steps, turn), dist.get_rank(), tensor.device_mesh.device_type
    group = groups[0] if len(groups) == 1 else None
    transfers = [dist.P2POp(dist.isend, _cut(pieces[i], box).to(device).contiguous(), rank, group) for rank, i, box in plan.sends]
    result, arriving = [], []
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
            transfers.append(dist.P2POp(dist.irecv, received, rank, group))
            arriving.append((target, received))
    for transfer in dist.batch_isend_irecv(transfers) if transfers else ():
        transfer.wait()
    for target, received in arriving:
        if target is not received:
            target.copy_(received)
    return result
