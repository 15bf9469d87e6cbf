"""Operations that move elements and change none, as kernels want their weights packed: where each element goes.

Such an operation need not be read to know its map: it is run on numbers that say where they come from, a byte of them at a time. What
comes out must be a box of steps, as tiles and interleaves are; whatever else it is stays unknown.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable
from math import prod
from typing import Any

import torch

__all__ = ["Packings", "gathered", "moved"]

_BOXES_MAX = 2
_INTEGERS = {1: torch.uint8, 2: torch.int16, 4: torch.int32, 8: torch.int64}

Steps = list[tuple[int, int, int]]
"""Elements, and how far one lies from the next in the source and in the target."""


def moved(operation: Callable[[torch.Tensor], torch.Tensor], like: torch.Tensor) -> Steps | None:
    """The map of a contiguous tensor of this shape; None where elements are lost, repeated or added."""
    n, kind = like.numel(), _INTEGERS[like.element_size()]
    if not 0 < n < 1 << 31:
        return None
    came, order = torch.arange(n, dtype=torch.int32), torch.zeros(n, dtype=torch.int32)
    for shift in range(0, (n - 1).bit_length(), 8):
        numbers = (came >> shift & 255).to(kind)
        given = numbers.to(like.device, copy=True)
        out = operation(given.view(like.dtype).reshape(like.shape))
        if not torch.equal(given.cpu(), numbers) or out.numel() != n or out.dtype != like.dtype or not out.is_contiguous():
            return None
        order |= (out.reshape(-1).view(kind).to("cpu", torch.int32) & 255) << shift
    return _steps(order)


class Packings:
    """The maps of an engine's own operations, each found once for a shape."""

    def __init__(self) -> None:
        self._maps: dict[str, Steps | None] = {}

    def steps(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any], source: torch.Tensor,
              result: torch.Tensor) -> Steps | None:
        """Where the call, which has been made, put each element of `source` in `result`; None unless it only moved them."""
        others = [a for a in (*args, *kwargs.values()) if a is not source and a is not result]
        if not any(a is source for a in args) or any(isinstance(a, (torch.Tensor, list, tuple)) for a in others):
            return None

        def operation(given: torch.Tensor) -> torch.Tensor:
            room = torch.empty_like(given)
            out = func(*(given if a is source else room if a is result else a for a in args), **kwargs)
            return out if isinstance(out, torch.Tensor) else room

        key = repr((str(func), source.shape, source.dtype, others))
        if key not in self._maps:
            self._maps[key] = _of_stack(operation, source) if _may_be_moved(source, result) else None
        return self._maps[key]


def _may_be_moved(source: torch.Tensor, result: torch.Tensor) -> bool:
    """An operation is only run on made-up input after its real result has shown that it may be a permutation."""
    if (source.dtype, source.shape) != (result.dtype, result.shape) or not (source.is_contiguous() and result.is_contiguous()):
        return False
    kind = _INTEGERS[source.element_size()]
    return bool(source.view(kind).sum(dtype=kind) == result.view(kind).sum(dtype=kind))


def _of_stack(operation: Callable[[torch.Tensor], torch.Tensor], like: torch.Tensor) -> Steps | None:
    """Experts are packed one by one, so two of them show the map of all. The caller compares the result with the checkpoint."""
    if like.dim() < 3 or len(like) <= 2:
        return moved(operation, like)
    steps, one = moved(operation, like[:2]), like[0].numel()
    if steps is None or steps[-1][1] != steps[-1][2] or steps[-1][0] % 2 or one % steps[-1][2]:
        return moved(operation, like)
    return [*steps[:-1], (steps[-1][0] // 2 * len(like), *steps[-1][1:])]


def gathered(index: torch.Tensor) -> list[tuple[int, int, Steps]]:
    """The boxes that a gather by this index consists of, each with its first place in the source and in the target.

    There are none for an index without such a pattern. A step backwards, as between swapped halves, starts another box."""
    return _gathered(tuple(index.tolist()))


@functools.lru_cache(16)
def _gathered(index: tuple[int, ...]) -> list[tuple[int, int, Steps]]:
    order = torch.tensor(index, dtype=torch.int64, device="cpu")
    if not len(order) or order.min() < 0 or (steps := _steps(order - order[0], backwards=True)) is None:
        return []
    back = [step for step in steps if step[1] < 0]
    if prod(times for times, _, _ in back) > _BOXES_MAX:
        return []
    starts = (sum(at) for at in itertools.product(*(range(0, times * size, size) for times, _, size in back)))
    return [(int(order[start]), start, [step for step in steps if step[1] > 0]) for start in starts]


def _steps(order: torch.Tensor, backwards: bool = False) -> Steps | None:
    """order: of each place in the target, where in the source its element lies."""
    n, size, steps = len(order), 1, Steps()
    while size < n:
        every = order[::size]
        step = int(every[1] - every[0])
        off = (every != torch.arange(len(every), dtype=order.dtype) * step).nonzero()
        times = int(off[0]) if len(off) else len(every)
        if step == 0 or (step < 0 and not backwards) or times < 2 or n % (size * times):
            return None
        steps.append((times, step, size))
        size *= times
    there = torch.zeros(1, dtype=order.dtype)
    for times, step, _ in steps:
        there = (torch.arange(times, dtype=order.dtype)[:, None] * step + there).reshape(-1)
    return steps if torch.equal(there, order) else None
