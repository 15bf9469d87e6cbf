"""Runs one recorded operation for many layers in a single call. Each tensor has a first axis for the layers.

A rule exists only where the bits cannot depend on how the work is divided, so there is none for sums or logarithms. The caller
runs the operation layer by layer wherever no rule vouches for the result.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import torch

from ..trace.origins import map_nested, tensors_among

__all__ = ["Step", "run_for_all"]

aten = torch.ops.aten
_COPIES = {aten.copy_, aten.clone, aten._to_copy, aten.to}
_ELEMENTWISE = {aten.mul, aten.mul_, aten.div, aten.div_, aten.reciprocal, aten.eq, aten.ne, aten.lt, aten.le, aten.gt, aten.ge,
                aten.isnan}
_REDUCTIONS: dict[Any, Callable[..., torch.Tensor]] = {aten.max.default: torch.amax, aten.min.default: torch.amin,
                                                       aten.all.default: torch.all, aten.any.default: torch.any}


class Step(NamedTuple):
    func: Any
    args: list[Any]
    kwargs: dict[str, Any]
    slots: list[torch.Tensor]
    """The results are copied there."""
    visible: str
    """What Python code saw of the results, unless that follows from the arguments' shapes."""

    def mapped(self, change: Callable[[torch.Tensor], torch.Tensor]) -> Step:
        args, kwargs, slots = map_nested((self.args, self.kwargs, self.slots), torch.Tensor, change)
        return Step(self.func, args, kwargs, slots, self.visible)


def _with_axes(tensor: torch.Tensor, count: int) -> torch.Tensor:
    """Broadcasting adds axes in front, where the layers' axis has to stay."""
    return tensor if tensor.dim() == count else tensor[(slice(None), *[None] * (count - tensor.dim()))]


def _aligned(step: Step) -> Any:
    count = max(tensor.dim() for tensor in tensors_among((step.args, step.kwargs)))
    return map_nested((step.args, step.kwargs), torch.Tensor, lambda tensor: _with_axes(tensor, count))


def _rows(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.reshape(len(tensor), -1)


def _rounds_once(step: Step, operand: torch.Tensor) -> bool:
    """Complex products and rounded quotients have intermediate results, which a kernel rounds or not depending on the shapes."""
    return not operand.is_complex() and step.kwargs.get("rounding_mode") is None


def _has_one_form(values: torch.Tensor) -> torch.Tensor | bool:
    """Equal floats have equal bits, except for zeros and NaN. Which of those a reduction returns depends on its order."""
    return values.abs() > 0 if values.is_floating_point() else True


def _truth(step: Step) -> torch.Tensor | None:
    """Each layer's answer, for an operation that gives Python a bool."""
    func, first = step.func, step.args[0]
    if func is aten.allclose.default:
        args, kwargs = _aligned(step)
        return _rows(aten.isclose(*args, **kwargs)).all(1)
    if func is aten.equal.default and first.shape == step.args[1].shape:
        return _rows(first == step.args[1]).all(1)
    if func in (aten._local_scalar_dense.default, aten.item.default, aten.is_nonzero.default) and first.dtype == torch.bool:
        return _rows(first)[:, 0]
    return None


def run_for_all(step: Step) -> torch.Tensor | bool:
    """Returns for which layers the step is done, with the visible results that it had when it was recorded."""
    func, slots, tensors = step.func, step.slots, tensors_among((step.args, step.kwargs))
    # A tensor without axes has rules of its own when it meets another dtype or device, which it would lose with the layers' axis.
    is_uniform = len({(tensor.dtype, tensor.device) for tensor in tensors}) == 1
    if not all(tensor.numel() for tensor in tensors):
        return False
    if func.overloadpacket in _COPIES or (is_uniform and func.overloadpacket in _ELEMENTWISE and _rounds_once(step, tensors[0])):
        args, kwargs = _aligned(step)
        out = func(*args, **kwargs)
        for slot in slots:
            slot.copy_(out.view(slot.shape))
        return True
    if func is aten.repeat.default:
        slots[0].copy_(_with_axes(tensors[0], slots[0].dim()).repeat(1, *step.args[1]))
        return True
    if func in _REDUCTIONS:
        return _has_one_form(slots[0].copy_(_REDUCTIONS[func](_rows(tensors[0]), 1)))
    if func is aten._unique2.default and [slot[0].numel() for slot in slots] == [1, 0, 0]:  # All of the values were equal.
        rows = _rows(tensors[0])
        return (rows == slots[0].copy_(rows[:, :1])).all(1) & _has_one_form(rows[:, 0])
    if is_uniform and (truth := _truth(step)) is not None:
        return truth if step.visible == repr(True) else ~truth
    return False
