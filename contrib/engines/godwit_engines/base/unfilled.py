"""Gives new memory known contents, so that a tensor which nothing has written can be told from the result of a kernel.

It also makes two loads of the same weights equal in their padding and in their workspaces.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch

from .modes import Observer, callers_state
from .reachable import bytes_of, key_of

__all__ = ["ALLOCATIONS", "Filling", "checksum", "fill", "has_unfilled_part", "is_uniform", "is_untouched", "may_touch",
           "pool_has_memory", "spare_pools"]

aten = torch.ops.aten
ALLOCATIONS = {aten.empty.memory_format, aten.empty_strided.default, aten.empty_like.default, aten.new_empty.default,
               aten.new_empty_strided.default}
_PATTERN = 0x11
"""Zeros would not do, because weights may be zeros."""
_BYTES_MAX = 1 << 30
"""A larger allocation is a KV cache or a staging buffer, whose pages should not be touched."""
_POOLS: list[int] = []
"""The threads that are allocating from a pool of the engine's."""


@functools.cache
def spare_pools() -> None:
    """A pool of the engine's own may hand out addresses that have no memory yet, as SGLang's for the KV cache does."""
    use = torch.cuda.use_mem_pool

    @contextmanager
    def use_mem_pool(*args: Any, **kwargs: Any) -> Iterator[None]:
        _POOLS.append(threading.get_ident())
        try:
            with use(*args, **kwargs):
                yield
        finally:
            _POOLS.remove(threading.get_ident())

    torch.cuda.use_mem_pool = torch.cuda.memory.use_mem_pool = use_mem_pool


@contextmanager
def pool_has_memory() -> Iterator[None]:
    """For loading weights into a pool, as under SGLang's memory saver."""
    entered = [_POOLS.pop() for _ in range(len(_POOLS))]
    try:
        yield
    finally:
        _POOLS.extend(entered)


def may_touch(tensor: torch.Tensor) -> bool:
    """For the result of one of `ALLOCATIONS`."""
    return (type(tensor) is torch.Tensor and bool(key_of(tensor)) and not tensor.is_meta and threading.get_ident() not in _POOLS
            and tensor.untyped_storage().nbytes() <= _BYTES_MAX)


def fill(tensor: torch.Tensor) -> None:
    if may_touch(tensor):
        with torch._C._DisableTorchDispatch():
            bytes_of(tensor.untyped_storage()).fill_(_PATTERN)
        if tensor.device.type == "cuda":  # The caller may write it from another stream, and does not know that it has to wait.
            torch.cuda.current_stream(tensor.device).synchronize()


def checksum(tensor: torch.Tensor) -> torch.Tensor:
    """Of its storage, to see later whether anything has written it. Unlike `fill`, this neither writes nor waits."""
    with torch._C._DisableTorchDispatch():
        data = bytes_of(tensor.untyped_storage())
        return data[:len(data) // 8 * 8].view(torch.int64).sum() if len(data) >= 8 else data.sum()


def is_uniform(tensor: torch.Tensor) -> bool:
    """Whether all elements have the same bits."""
    if not key_of(tensor):
        return False
    elements = tensor.detach().contiguous().reshape(-1).view(torch.uint8).view(tensor.numel(), -1)
    return torch.equal(elements.amin(0), elements.amax(0))


def is_untouched(tensor: torch.Tensor) -> bool:
    """Whether it still holds what `fill` has written."""
    return bool(key_of(tensor)) and all(int(end) == _PATTERN for end in bytes_of(tensor.untyped_storage()).aminmax())


def has_unfilled_part(tensor: torch.Tensor) -> bool:
    """Whether a whole word of its storage, or all of it, still holds what `fill` has written."""
    if not key_of(tensor) or tensor.is_meta or not (size := tensor.untyped_storage().nbytes()):
        return False
    words = bytes_of(tensor.untyped_storage())[:size // 8 * 8].view(torch.int64)
    return bool((words == _PATTERN * 0x0101010101010101).any()) if len(words) else is_untouched(tensor)


class Filling(Observer):
    """Fills what is allocated in its context."""

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        if func not in ALLOCATIONS and func.namespace == "aten":
            return func(*args, **(kwargs or {}))
        with callers_state(func):
            out = func(*args, **(kwargs or {}))
        if func in ALLOCATIONS:
            fill(out)
        return out
