"""Notes which checkpoint tensors an unwatched loader uses, and how much it copies into each parameter.

An unwatched start follows one that has died, perhaps of the recorder. So this uses no dispatch mode, fills no memory and follows no
values. A checkpoint tensor only notes its first use, after which it is an ordinary tensor again, and `copy_` counts its elements.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from math import prod
from typing import Any
from unittest import mock

import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from .ignored import Evidence, Gap, family_of
from .neutral import is_arbitrary
from ..plan.placement import named_weights
from ..base.reachable import key_of
from ..trace.recorder import DTYPES
from ..base.unfilled import checksum

__all__ = ["Tally"]

_QUESTIONS = {"__get__", "__len__", "dim", "element_size", "is_contiguous", "is_floating_point", "numel", "size", "stride"}
"""A loader may ask these about a tensor that it then skips."""


class _Unused(torch.Tensor):
    """A checkpoint tensor has this class until something is done with it, in any thread."""

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        with torch._C.DisableTorchFunctionSubclass():
            out = func(*args, **(kwargs or {}))
        if isinstance(out, torch.Tensor) or getattr(func, "__name__", "") not in _QUESTIONS:
            for value in (*args, *(kwargs or {}).values()):
                for tensor in value if isinstance(value, (list, tuple)) else (value,):
                    if type(tensor) is cls and (note_use := tensor.__dict__.pop("_note_use", None)):
                        tensor.__class__ = torch.Tensor  # type: ignore[assignment]
                        note_use()
        return out


@dataclass
class _Parameter:
    name: str
    shape: tuple[int, ...]
    width: int
    storage: StorageWeakRef
    first_sum: torch.Tensor | None
    """It is None for a parameter that has no memory before it is loaded."""
    is_changed: bool = False


class Tally:
    """For one model. The engine's loader takes its tensors from `sources`, in the context of `counting`."""

    def __init__(self, model: nn.Module, is_given: Callable[[str], bool] | None = None) -> None:
        self._model, self.is_given = model, is_given
        self._given: set[str] = set()
        self._used: set[str] = set()
        self._marked: list[weakref.ref[torch.Tensor]] = []
        self._sources: dict[int, tuple[StorageWeakRef, tuple[str, str]]] = {}
        self._last_used = ("", "")
        self._parameters: list[_Parameter] = []
        self._copies: dict[int, list[tuple[int, tuple[str, str]]]] = {}
        """For each parameter's storage, the bytes of each copy into it, with the name and dtype of its source."""

    def sources(self, weights: Iterable[tuple[str, torch.Tensor]]) -> Iterator[tuple[str, torch.Tensor]]:
        for name, tensor in weights:
            self._given.add(name)
            if type(tensor) is not torch.Tensor:
                self._used.add(name)
                yield name, tensor
                continue
            marked = tensor.detach()  # A reader may give the same object again.
            source, storage = (name, DTYPES.get(tensor.dtype, "")), StorageWeakRef(tensor.untyped_storage())
            vars(marked)["_note_use"] = lambda source=source, storage=storage: self._note_use(source, storage)
            marked.__class__ = _Unused
            self._marked.append(weakref.ref(marked))
            yield name, marked

    def _note_use(self, source: tuple[str, str], storage: StorageWeakRef) -> None:
        self._used.add(source[0])
        self._sources[storage.cdata], self._last_used = (storage, source), source

    @contextmanager
    def counting(self) -> Iterator[None]:
        """It must end before the engine processes the weights, which replaces parameters."""
        copy, copying = torch.Tensor.copy_, set[int]()

        def counted(target: torch.Tensor, other: Any, *args: Any, **kwargs: Any) -> torch.Tensor:
            if (thread := threading.get_ident()) in copying:  # A __torch_function__ repeats the call.
                return copy(target, other, *args, **kwargs)
            copying.add(thread)
            try:
                out = copy(target, other, *args, **kwargs)
            finally:
                copying.remove(thread)
            if (copies := self._copies.get(key_of(target))) is not None and isinstance(other, torch.Tensor):
                # A converted tensor is in other memory, but is copied soon after its first use.
                copies.append((target.nbytes, self._sources.get(key_of(other), (None, self._last_used))[1]))
            return out

        for name, tensor in named_weights(self._model):
            if key := key_of(tensor):
                first_sum = None if tensor.is_meta else checksum(tensor)
                storage = StorageWeakRef(tensor.untyped_storage())
                self._parameters.append(_Parameter(name, tuple(tensor.shape), tensor.itemsize, storage, first_sum))
                self._copies[key] = []
        try:
            with mock.patch.object(torch.Tensor, "copy_", counted):
                yield
        finally:
            for tensor in (reference() for reference in self._marked):
                if tensor is not None and vars(tensor).pop("_note_use", None):
                    tensor.__class__ = torch.Tensor
            self._marked, self._sources = [], {}
        now = dict(named_weights(self._model))
        for p in self._parameters:
            p.is_changed = (p.first_sum is None or p.name not in now or key_of(now[p.name]) != p.storage.cdata
                            or not torch.equal(checksum(now[p.name]), p.first_sum))

    def used(self, checkpoint: Mapping[str, torch.Tensor]) -> set[str]:
        """If the engine renames tensors, those that seem left out may well be used."""
        return self._used if self._given <= checkpoint.keys() else self._used | (checkpoint.keys() - self._given)

    def evidence(self) -> Evidence:
        evidence, present = Evidence(), dict(self._model.named_modules(remove_duplicate=False))
        for p in self._parameters:
            module, copies = p.name.rpartition(".")[0], self._copies[p.storage.cdata]
            sources = {source for _, source in copies}
            if copies or p.is_changed:
                evidence.filled.add(module)
            for source in sources:
                evidence.note_source(module, *source)
            missing = prod(p.shape) - sum(size for size, _ in copies) // p.width
            # A parameter that has changed without a copy was written in another way, which is taken to be complete.
            if missing > 0 and module in present and p.first_sum is not None and (copies or not p.is_changed):
                evidence.gaps.append(Gap(p.name, p.shape, missing, frozenset(family_of(*source) for source in sources),
                                         is_arbitrary(present[module], p.name, missing, not sources)))
        return evidence
