"""What keeps the plugin's dispatch modes from changing what an engine compiles and captures."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from typing import Any

import torch
from torch import _C
from torch.utils._python_dispatch import TorchDispatchMode, _get_current_dispatch_mode_stack, _pop_mode, _push_mode

__all__ = ["VIEWS", "Observer", "callers_state"]

aten = torch.ops.aten
VIEWS = {aten.detach.default, aten.select.int, aten.slice.Tensor, aten.view.default, aten.t.default, aten.alias.default,
         aten.view.dtype}
"""Most of what a loader does. They never copy."""


class Observer(TorchDispatchMode):
    """Under any other mode, torch runs a compiled function eagerly, and never compiles it afterwards either."""

    supports_higher_order_operators = True

    @classmethod
    def ignore_compile_internals(cls) -> bool:
        return True

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Takes only this mode off the stack, since the engine may have its own."""
        if self not in _get_current_dispatch_mode_stack():
            yield
            return
        above = list(iter(_pop_mode, self))
        for mode in reversed(above):
            _push_mode(mode)
        try:
            yield
        finally:
            for mode in reversed([*(_pop_mode() for _ in above), self]):
                _push_mode(mode)


def callers_state(func: Any, tensors: Sequence[torch.Tensor] = ()) -> AbstractContextManager[None]:
    """Within `__torch_dispatch__`, restores the dispatch keys that a custom operator would run with if there were no mode.

    torch turns many of them off there. A compiled function inside the operator is guarded by them, and would be compiled again
    without the mode, which is fatal during graph capture. `tensors` are the arguments of a call that is to be redispatched, and
    so skips the operator's own kernel for autograd, which would turn autograd's keys off."""
    is_custom = isinstance(func, torch._ops.OpOverload) and func.namespace != "aten"
    return _restored_keys(func, tensors) if is_custom else nullcontext()


@contextmanager
def _restored_keys(func: Any, tensors: Sequence[torch.Tensor]) -> Iterator[None]:
    with ExitStack() as stack:
        included = _C._dispatch_tls_local_include_set()
        with suppress(RuntimeError):  # Nothing was turned off if the call was dispatched in Python.
            stack.enter_context(torch.overrides.enable_reentrant_dispatch())
        stack.enter_context(_C._ForceDispatchKeyGuard(included, _C._dispatch_tls_local_exclude_set()))
        if not all(map(torch.is_inference, tensors)) and func.has_kernel_for_dispatch_key(_C.DispatchKey.Autograd):
            stack.enter_context(_C._AutoDispatchBelowAutograd())
        yield
