"""Tensors that modules make of their weights in a forward pass, and keep.

No loader makes these, so they cannot be patched or loaded. They are dropped at each update instead: the module gets back the
attributes that it had before, and derives them again in its next forward pass.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from .reachable import KV_CACHE, Holder, contents, holders, key_of, may_be_weights, put, tensors_in

__all__ = ["Cache", "Caches"]

_ABSENT = object()


def _writes(tensor: torch.Tensor) -> int:
    return 0 if tensor.is_inference() else int(tensor._version)


@dataclass
class Cache:
    """The attributes of one holder that make up a cache, with the values that they had before there was one."""

    module: str
    holder: Holder
    before: dict[Any, Any]

    def __str__(self) -> str:
        return f"{self.module}.{next(iter(self.before))}"

    def swap(self) -> None:
        """Drops the cache. A second call brings it back."""
        now = contents(self.holder)
        put(self.holder, {name: value for name, value in (now | self.before).items() if value is not _ABSENT})
        self.before = {name: now.get(name, _ABSENT) for name in self.before}


class _Module:
    def __init__(self, name: str, module: nn.Module) -> None:
        self.name, self.module = name, module
        # Parameters are left out, since this must not keep one alive that the engine replaces.
        self.holders = [(holder, contents(holder)) for holder in holders(module) if holder is not module._parameters]
        self.parameters = len(module._parameters)
        self.buffers = [(t, _writes(t)) for _, state in self.holders for t in state.values()
                        if isinstance(t, torch.Tensor) and not isinstance(t, nn.Parameter) and may_be_weights(t)]

    def caches(self, weights: set[int]) -> list[Cache]:
        changed = [(holder, before, contents(holder)) for holder, before in self.holders if not _same(holder, before)]
        if not changed and self.parameters == len(self.module._parameters):
            return []
        own = self.module._parameters
        changed.append((own, dict(list(own.items())[:self.parameters]), dict(own)))
        new = [[name for name, value in now.items() if before.get(name, _ABSENT) is not value and name != KV_CACHE]
               for _, before, now in changed]
        made = [[name for name in names if any(may_be_weights(t) and key_of(t) not in weights for t in tensors_in(now[name]))]
                for names, (_, _, now) in zip(new, changed, strict=True)]
        if not any(made) and all(_writes(t) == count for t, count in self.buffers):
            return []
        out = []
        for (holder, before, now), names, tensors in zip(changed, new, made, strict=True):
            # A flag or a counter may say that the cache is there. vLLM's flag for "compiled" says no such thing.
            flags = [name for name in names if isinstance(now[name], int) and "compile" not in str(name)]
            if tensors or flags:
                out.append(Cache(self.name, holder, {name: before.get(name, _ABSENT) for name in (*tensors, *flags)}))
        return out


def _same(holder: Holder, before: dict[Any, Any]) -> bool:
    values = holder.values() if isinstance(holder, dict) else holder
    return len(holder) == len(before) and all(map(operator.is_, values, before.values()))


class Caches:
    """Made while the modules hold no caches. They are those that have checkpoint tensors in them or below them."""

    def __init__(self, modules: Mapping[str, nn.Module]) -> None:
        self._modules = {name: _Module(name, module) for name, module in modules.items()}
        self._weights: set[int] = set()

    def accept(self, names: Iterable[str] | None = None) -> None:
        """Takes what the modules hold now as loaded weights, not as caches. It follows whatever loads weights."""
        for name in self._modules if names is None else self._modules.keys() & names:
            module = self._modules[name].module
            self._modules[name] = _Module(name, module)
            self._weights.update(key_of(t) for t in module._parameters.values() if t is not None)

    def forget(self, name: str) -> None:
        self._modules.pop(name, None)

    def find(self, weights: Iterable[int] = (), modules: Iterable[str] | None = None) -> list[Cache]:
        """`weights`: the keys of more storages that are kept up to date, so that a view of one is no cache."""
        known = self._weights | set(weights) if weights else self._weights
        names = self._modules if modules is None else self._modules.keys() & modules
        return [cache for name in names for cache in self._modules[name].caches(known)]

    def drop(self, weights: Iterable[int] = ()) -> None:
        for cache in self.find(weights):
            cache.swap()
