"""The state that a module had before its weights were loaded.

An engine's code for after loading is written to run once: it replaces parameters by packed ones, builds kernels and sets flags.
Run a second time on the same module it may pack twice, or not at all. Put back into this state, the module goes through exactly
what it went through at the start.
"""

from __future__ import annotations

import math
import weakref
from collections.abc import Collection, Iterator
from typing import Any

import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from .reachable import KV_CACHE, bytes_of, contents, holders, key_of, put, tensors_of

__all__ = ["SMALL_BYTES", "Unloaded"]

SMALL_BYTES = 1 << 16
"""The first contents of storages up to this size are kept: scales start as ones, or as a value that means "not loaded"."""


class _Blank:
    """How to make a tensor again. It does not keep the tensor or its memory alive."""

    def __init__(self, tensor: torch.Tensor) -> None:
        storage = tensor.untyped_storage()
        self.tensor, self.storage, self.key = weakref.ref(tensor), StorageWeakRef(storage), key_of(tensor)
        self.kind, self.attributes = type(tensor), dict(vars(tensor))
        self.dtype, self.device, self.size = tensor.dtype, tensor.device, storage.nbytes()
        self.view = (tensor.storage_offset(), tensor.shape, tensor.stride())
        # A large storage starts unfilled or with one value, which remains in its padding.
        self.first = bytes_of(storage)[0 if self.size <= SMALL_BYTES else -tensor.element_size():].clone()

    def make(self, storages: dict[int, torch.Tensor], undo: list[tuple[torch.Tensor, torch.Tensor]]) -> torch.Tensor:
        if self.key not in storages:
            storages[self.key] = self.first.repeat(-(-self.size // max(len(self.first), 1)))
        data = torch.empty(0, dtype=self.dtype, device=self.device).set_(storages[self.key].untyped_storage(), *self.view)
        tensor = self.tensor()
        if isinstance(tensor, nn.Parameter) and tensor.device == self.device:  # a loader may have cached its parameters
            undo.append((tensor, tensor.data))
            tensor.data = data
        else:
            tensor = torch.Tensor._make_subclass(self.kind, data, False)
        vars(tensor).update(self.attributes)
        return tensor


class Unloaded:
    """Made before loading. `loaded` is called when the engine has processed the weights, and before it does anything else."""

    def __init__(self, module: nn.Module) -> None:
        self._before = [(holder, {name: _Blank(v) if isinstance(v, torch.Tensor) and key_of(v) and name != KV_CACHE else v
                                  for name, v in contents(holder).items()}) for holder in holders(module)]
        self._added: list[set[Any]] = []

    def loaded(self) -> None:
        """Keeps only what loading has changed, since what the engine sets up later is not the loader's to repeat."""
        for holder, before in self._before:
            now = contents(holder)
            self._added.append(now.keys() - before.keys())
            for name in [name for name, value in before.items() if name in now and now[name] is value]:
                del before[name]

    def has_new_number(self) -> bool:
        """Whether loading has set a float, other than one of vLLM's timings."""
        return bool(self.new_numbers(float))

    def new_numbers(self, kinds: type | tuple[type, ...] = (int, float)) -> list[tuple[str, str]]:
        """The names and values of the numbers that loading has set, without vLLM's timings."""
        return sorted((str(name), repr(value)) for (holder, before), added in zip(self._before, self._added, strict=True)
                      if before or added for name, value in contents(holder).items()
                      if (name in before or name in added) and isinstance(value, kinds) and not str(name).endswith("_time"))

    def first_bytes(self) -> Iterator[tuple[int, torch.Tensor]]:
        """The storages that the module had before loading, each with the bytes that it ended in."""
        return ((v.key, v.first) for _, state in self._before for v in state.values() if isinstance(v, _Blank))

    def replaced(self, module: nn.Module) -> set[int]:
        """The storages that the module had before loading and no longer has, such as a scale that is not in the checkpoint."""
        before = {v.key for _, state in self._before for v in state.values() if isinstance(v, _Blank)}
        return before - {key_of(t) for t in tensors_of(module).values()}

    def fp8_matrices(self) -> dict[int, int]:
        """The sizes, by storage, of its parameters in fp8 that loading has reshaped, or that may have one scale for each matrix.

        Such a scale has fewer dimensions than its weight."""
        parameters = [(v, contents(holder).get(name)) for holder, state in self._before for name, v in state.items()
                      if isinstance(v, _Blank) and issubclass(v.kind, nn.Parameter)]
        fewest = min((len(v.view[1]) for v, _ in parameters if v.dtype == torch.float32), default=math.inf)
        return {v.key: v.size for v, now in parameters if v.dtype == torch.float8_e4m3fn and v.size >= 127 and (
            len(v.view[1]) > fewest or (isinstance(now, torch.Tensor) and (now.shape, now.stride()) != v.view[1:]))}

    def views(self) -> set[int]:
        """The storages that the module held before loading in tensors other than parameters."""
        return {v.key for _, state in self._before for v in state.values()
                if isinstance(v, _Blank) and not issubclass(v.kind, nn.Parameter)}

    def restore(self, fresh: Collection[int], storages: dict[int, torch.Tensor],
                undo: list[tuple[torch.Tensor, torch.Tensor]]) -> None:
        """Tensors get new memory if their storage is in `fresh`. `undo` collects parameters with their live data."""
        for (holder, before), added in zip(self._before, self._added, strict=True):
            items = {name: value for name, value in contents(holder).items() if name not in added}
            for name, value in before.items():
                if not isinstance(value, _Blank):
                    items[name] = value
                elif value.key in fresh or items.get(name) is None:
                    items[name] = value.make(storages, undo)
            put(holder, items)
