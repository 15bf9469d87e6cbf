"""Tensors that modules make of their weights in a forward pass, and keep.

No loader makes these, so they cannot be patched or loaded. They are dropped at each update instead: the module gets back the
attributes that it had before, and derives them again in its next forward pass.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from ..base.reachable import KV_CACHE, Holder, contents, holders, is_compiled, key_of, may_be_weights, put, tensors_in
from .stamps import Stamp, Stamps, stamp_for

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
        return f"{self.module}.{next(iter(self.before), '')}"

    def swap(self) -> None:
        """Drops the cache. A second call brings it back."""
        now = contents(self.holder)
        put(self.holder, {name: value for name, value in (now | self.before).items() if value is not _ABSENT})
        self.before = {name: now.get(name, _ABSENT) for name in self.before}


class _Module:
    def __init__(self, module: nn.Module) -> None:
        self.module = module
        # Parameters are left out, since this must not keep one alive that the engine replaces.
        self.holders = [(holder, contents(holder)) for holder in holders(module) if holder is not module._parameters]
        self.parameters = len(module._parameters)
        self._buffers = [(t, _writes(t)) for _, state in self.holders for t in state.values()
                         if isinstance(t, torch.Tensor) and not isinstance(t, nn.Parameter) and may_be_weights(t)]
        self.stamps: list[tuple[Holder, Stamp]] = [(module._parameters, len), *((each, stamp_for(each)) for each, _ in self.holders)]

    def written(self) -> list[torch.Tensor]:
        return [t for t, count in self._buffers if _writes(t) != count]

    def changes(self) -> list[tuple[Holder, dict[Any, Any], dict[Any, Any]]]:
        """The holders that have changed, each with what it held before and with its new values."""
        changed = [(holder, before) for holder, before in self.holders if not _same(holder, before)]
        if self.parameters != len(own := self.module._parameters):
            changed.append((own, dict(list(own.items())[:self.parameters])))
        return [(holder, before, {name: value for name, value in contents(holder).items()
                                  if before.get(name, _ABSENT) is not value and name != KV_CACHE}) for holder, before in changed]

    def caches(self, module: str, is_known: Callable[[torch.Tensor], bool], scratch: set[tuple[int, Any]]) -> list[Cache]:
        changes = self.changes()
        made = [[name for name, value in new.items() if (id(holder), name) not in scratch
                 and any(may_be_weights(t) and not is_known(t) for t in tensors_in(value)) and not is_compiled(value)]
                for holder, _, new in changes]
        if not changes or (not any(made) and all(map(is_known, self.written()))):
            return []
        out = []
        for (holder, before, new), tensors in zip(changes, made, strict=True):
            # A flag or a counter may say that the cache is there. vLLM's flag for "compiled" says no such thing.
            flags = [name for name, value in new.items() if isinstance(value, int) and "compile" not in str(name)]
            if tensors or flags:
                out.append(Cache(module, holder, {name: before.get(name, _ABSENT) for name in (*tensors, *flags)}))
        return out


def _same(holder: Holder, before: dict[Any, Any]) -> bool:
    values = holder.values() if isinstance(holder, dict) else holder
    return len(holder) == len(before) and all(map(operator.is_, values, before.values()))


class Caches:
    """Made while the modules hold no caches. They are those that have checkpoint tensors in them or below them."""

    def __init__(self, modules: Mapping[str, nn.Module]) -> None:
        self._modules = {name: _Module(module) for name, module in modules.items()}
        self._known: dict[int, StorageWeakRef] = {}
        self._scratch: set[tuple[int, Any]] = set()
        self._suspects: set[str] = set()
        """Any other module holds what it held when it was accepted, unless `_stamps` names it."""
        self._stamps = self._new_stamps()

    def _new_stamps(self) -> Stamps:
        return Stamps((name, *each) for name, module in self._modules.items() for each in module.stamps)

    def accept(self, names: Iterable[str] | None = None) -> None:
        """Takes what the modules hold now as loaded weights, not as caches. It follows whatever loads weights."""
        self._known = {key: storage for key, storage in self._known.items() if not storage.expired()}
        self._suspects |= self._stamps.take_written()
        for name in self._modules if names is None else self._modules.keys() & names:
            module = self._modules[name].module
            self._modules[name] = _Module(module)
            self.ignore(t for t in module._parameters.values() if t is not None)
            self._suspects.discard(name)
        self._stamps = self._new_stamps()

    def ignore(self, tensors: Iterable[torch.Tensor]) -> None:
        """No view of these is a cache: they are kept up to date in another way, or do not come from weights."""
        self._known |= {key_of(t): StorageWeakRef(t.untyped_storage()) for t in tensors if key_of(t)}

    def ignore_attributes(self, keys: set[int]) -> None:
        """Each forward pass makes these storages anew, so the attributes that hold nothing else are never caches."""
        for holder, _, new in (change for module in self._modules.values() for change in module.changes()):
            self._scratch.update((id(holder), name) for name, value in new.items()
                                 if (held := set(map(key_of, tensors_in(value)))) and held <= keys)

    def forget(self, name: str) -> None:
        if self._modules.pop(name, None):
            self.accept(())  # The stamps would keep its tensors alive.

    def written(self) -> list[torch.Tensor]:
        return [t for module in self._modules.values() for t in module.written()]

    def new_values(self, name: str) -> list[tuple[Any, Any]]:
        """What a module has been given, each with its key in its holder, and the buffers that it has written."""
        if (module := self._modules.get(name)) is None:
            return []
        return [*(item for _, _, new in module.changes() for item in new.items()), *(("", t) for t in module.written())]

    def find(self, weights: Collection[int] = (), modules: Iterable[str] | None = None) -> list[Cache]:
        """`weights`: the keys of more storages that are kept up to date, so that a view of one is no cache."""
        if modules is None:  # Every pause comes here, since any forward pass may make a cache.
            written = self._suspects | self._stamps.take_written()
            modules = self._suspects = {name for name in self._modules.keys() & written if self._modules[name].changes()}
        return [cache for name in sorted(self._modules.keys() & modules)
                for cache in self._modules[name].caches(name, lambda t: key_of(t) in self._known or key_of(t) in weights,
                                                        self._scratch)]

    def drop(self, weights: Collection[int] = ()) -> None:
        for cache in self.find(weights):
            cache.swap()
