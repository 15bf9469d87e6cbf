"""A recorder that stands aside while the engine loads a twin (trace/forms.py), so that such a layer loads at the engine's own speed.

It rests while the loader handles one of a twin's checkpoint tensors, in the loading thread or in a pool's task, and while a method
processes one of a twin's modules. Two cheap things are kept up for all layers, so that plan/twins.py can compare them:

- A ledger has the address to which each tensor was copied. It shows another order, or a tensor that is left out, even if the
  values are all equal.
- Whatever is computed from a twin's weights while the recorder does watch is marked as unrecorded too.

A loader that collects its tensors before it uses them cannot be told which layer it is at, so all of its layers are recorded.
"""

from __future__ import annotations

import ctypes
import inspect
import threading
from array import array
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from functools import partial, wraps
from typing import Any
from unittest import mock

import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef
from torch.utils._python_dispatch import _pop_mode, _push_mode

from .forms import HOOK, Layer
from ..base.modes import VIEWS, callers_state
from .lineage import Root
from ..base.reachable import Tensors, key_of, tensors_of
from .recorder import _ONLY_SHAPES, Recorder, _Deputy, _Shortcut, _tensors
from ..base.unfilled import Filling, has_unfilled_part

__all__ = ["LEDGER_COLUMNS", "SelectiveRecorder"]

LEDGER_COLUMNS = 4
"""The tensor's number in its layer, the address written, the offset read, and the index of an assignment."""
_HELD_MAX = 8
"""A loader that holds more unused tensors than this is collecting them."""
_KEPT_BYTES = 64
"""Tensors up to this size are kept as they pass. They lie all over the checkpoint, which would have to be read again for them."""
_KEPT_VECTOR_BYTES, _KEPT_TOTAL_BYTES = 1 << 16, 1 << 30
"""So are a twin's scales and its tensors of up to the first size, unless they are an expert's, until they reach the second."""

_BYTES = [ctypes.c_char * size for size in range(_KEPT_BYTES + 1)]
_PLAINLY = torch._C.DisableTorchFunction

_Given = list[Any]
"""The ledger of a tensor's layer, its number there, the addresses at which it begins and ends, that of its copy on another device,
and whether it is a twin's. A class would take several times as long to make."""
_START, _END, _MOVED, _IS_TWINS = 2, 3, 4, 5


class _Current(threading.local):
    given: _Given | None = None
    """The tensor that this thread is loading."""


def _as_number(index: Any) -> int:
    starts = (part.start or 0 if type(part) is slice else part for part in (index if type(index) is tuple else (index,)))
    return hash(tuple(start for start in starts if type(start) is int))


class SelectiveRecorder(Recorder):
    def __init__(self, layers: Iterable[Layer], modules: Mapping[str, nn.Module], tensors: Tensors) -> None:
        """`tensors` are those of the modules before loading."""
        super().__init__()
        self.layers, self._modules = list(layers), modules
        self.ledgers = {layer: array("q") for layer in self.layers}
        self.skipped: dict[Layer, list[str]] = {}
        """The twins that were not recorded, each with the tensors that its loader got."""
        self.arrived: list[str] = []
        self.addresses = array("q")
        """At which the tensors that have arrived began."""
        self.kept: dict[str, bytes] = {}
        self._room = _KEPT_TOTAL_BYTES
        self.unrecorded: dict[int, StorageWeakRef] = {}
        """The storages that may hold something of a twin's weights."""
        self.missed = ""
        """The reason, if any, why the record of the other layers is incomplete."""
        self._entries: dict[str, tuple[Layer, int]] = {}
        for layer in self.layers:
            names = map(layer.names.__getitem__, (layer.original or layer).names)
            self._entries.update((name, (layer, number)) for number, name in enumerate(names))
        self._layer_of = {id(modules[name]): (layer, relative) for layer in self.layers for relative, name in layer.modules.items()}
        self._first = self._own_storages(tensors)
        self._current, self._held = _Current(), list[tuple[Root, list[StorageWeakRef]]]()
        self._recorded = {layer for layer in self.layers if not layer.original}
        self._unfilled: set[tuple[Layer | None, str]] = set()
        self._resting_at: int | None = None
        self._uses_pool, self._thread, self._ledger_patches = False, 0, ExitStack()

    def _own_storages(self, tensors: Tensors) -> dict[Layer | None, dict[int, StorageWeakRef]]:
        """A storage that several layers reach belongs to the one that has it as a parameter, if there is only one."""
        owners: dict[int, list[tuple[bool, Layer | None]]] = {}
        references = {}
        for name, some in tensors.items():
            for path, tensor in some.items():
                if key := key_of(tensor):
                    layer = self._layer_of.get(id(self._modules[name]), (None,))[0]
                    owners.setdefault(key, []).append((path[0] == "_parameters", layer))
                    references[key] = StorageWeakRef(tensor.untyped_storage())
        own: dict[Layer | None, dict[int, StorageWeakRef]] = {layer: {} for layer in (None, *self.layers)}
        for key, found in owners.items():
            layers = {layer for is_parameter, layer in found if is_parameter} or {layer for _, layer in found}
            own[layers.pop() if len(layers) == 1 else None][key] = references[key]
        return own

    def forget(self) -> None:
        """Lets go of all that only the setting up needed."""
        for each in (self.layers, self.ledgers, self.skipped, self.arrived, self.kept, self.unrecorded, self._entries, self._first,
                     self._layer_of, self._recorded, self._unfilled, self._held):
            each.clear()
        self.addresses = array("q")

    # --- standing aside ---

    def __enter__(self) -> SelectiveRecorder:
        self._at_rest = {"copy_": _Shortcut("copy_", self._noting_copy)}
        super().__enter__()
        self._thread = threading.get_ident()
        self._reporters = [(owner, name, getattr(owner, name)) for owner, name, _ in self._past_dispatch]
        self._patches.enter_context(self._ledger_patches)
        shortcuts: dict[str, Any] = {"__setitem__": _Shortcut("__setitem__", partial(self._noting_copy, is_assignment=True)),
                                     "to": _Shortcut("to", self._noting_move)}
        self._ledger_patches.enter_context(mock.patch.multiple(torch.Tensor, **shortcuts))
        submit = self._passing_on(ThreadPoolExecutor.submit)
        self._ledger_patches.enter_context(mock.patch.object(ThreadPoolExecutor, "submit", submit))
        for kind in {type(getattr(module, "quant_method", None)) for module in self._modules.values()}:
            if inspect.isfunction(hook := inspect.getattr_static(kind, HOOK, None)):
                self._patches.enter_context(mock.patch.object(kind, HOOK, self._processing(hook)))
        return self

    def __exit__(self, *why: Any) -> None:
        if self._resting_at is not None:
            self.missed = "the loader has not asked for all tensors"
        self._rest(False)
        self._current.given = None
        super().__exit__(*why)
        self._modules = {}  # The engine may drop some, such as a draft model's own embedding.

    def _rest(self, rests: bool) -> None:
        """Takes this mode off the loading thread's stack, or puts it back. The engine may have modes of its own there."""
        if rests == (self._resting_at is not None) or threading.get_ident() != self._thread:
            return
        modes = [_pop_mode() for _ in range(torch._C._len_torch_dispatch_stack())][::-1]
        if self._resting_at is not None:
            modes.insert(self._resting_at, self)
            self._resting_at = None
        elif self in modes:
            self._resting_at = modes.index(self)
            modes.remove(self)
        for mode in modes:
            _push_mode(mode)
        for name, shortcut in self._shortcuts.items():
            setattr(torch.Tensor, name, shortcut if self._resting_at is None else self._at_rest.get(name, shortcut.original))
        # A pool's task may still work on a recorded tensor.
        for owner, name, call in self._reporters if self._resting_at is None or self._uses_pool else self._past_dispatch:
            setattr(owner, name, call)

    def take(self, name: str, tensor: torch.Tensor) -> torch.Tensor:
        """This and the ledger are all that a twin's tensor costs."""
        layer, number = self._entries.get(name) or (None, 0)
        names = self.skipped.get(layer)  # type: ignore[arg-type]
        if names is None and layer is not None and layer not in self._recorded:
            names = self._begin_twin(layer)
        if names is None:
            tensor = super().take(name, tensor)
            self._held.append((self.roots[name], [self.storages[self.roots[name].key].ref]))
        else:
            names.append(name)
        with _PLAINLY():
            start, size = tensor.data_ptr(), tensor.nbytes
            if 0 < size <= _KEPT_BYTES and tensor.is_cpu and tensor.is_contiguous():
                self.kept[name] = _BYTES[size].from_address(start).raw
            elif names is not None and ".experts." not in name and (size <= _KEPT_VECTOR_BYTES or "scale" in name) \
                    and 0 < size <= self._room and tensor.is_cpu and tensor.is_contiguous():
                self.kept[name] = ctypes.string_at(start, size)
                self._room -= size
        self.arrived.append(name)
        self.addresses.append(start)
        self._current.given = [self.ledgers[layer], number, start, start + size, 0, names is not None] if layer else None
        while self._held and not self._is_held(*self._held[-1]):
            self._held.pop()
        if (rests := names is not None and not self._held) != (self._resting_at is not None):
            self._rest(rests)
        return tensor

    def end_sources(self) -> None:
        super().end_sources()
        self._current.given = None
        self._rest(False)
        if not self._uses_pool:
            self._ledger_patches.close()

    def _begin_twin(self, layer: Layer) -> list[str] | None:
        """Returns its entry in `skipped`, unless it has to be recorded after all."""
        self._held = [each for each in self._held if self._is_held(*each)]
        if len(self._held) > _HELD_MAX and not self._uses_pool:
            self._recorded.add(layer)
            return None
        self.unrecorded.update(self._first[layer])
        return self.skipped.setdefault(layer, [])

    def _is_held(self, root: Root, references: list[StorageWeakRef]) -> bool:
        """Whether the loader still has a recorded tensor, or a copy of it, that has not reached a parameter."""
        storages = [self.storages[key] for key in list(root.storages)]
        if any(storage.target for storage in storages):
            return False
        return not all(reference.expired() for reference in (*references, *(storage.ref for storage in storages)))

    def _cloned(self, root: Root, clone: torch.Tensor) -> None:
        super()._cloned(root, clone)
        self._held.append((root, [StorageWeakRef(clone.untyped_storage())]))

    def _passing_on(self, submit: Callable[..., Any]) -> Callable[..., Any]:
        def run(given: _Given, rests: bool, task: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
            depth = torch._C._len_torch_dispatch_stack()
            deputy = _pop_mode() if rests and depth and type(torch._C._get_dispatch_stack_at(depth - 1)) is _Deputy else None
            self._current.given = given
            try:
                return task(*args, **kwargs)
            finally:
                self._current.given = None
                if deputy:
                    _push_mode(deputy)

        def passed_on(pool: ThreadPoolExecutor, task: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
            is_reading = torch._C._dispatch_tls_is_dispatch_key_excluded(torch._C.DispatchKey.Python)
            if is_reading or (given := self._current.given) is None:
                return submit(pool, task, *args, **kwargs)
            self._uses_pool = True
            rests = given[_IS_TWINS] and (self._resting_at is not None or not any(map(self._is_recorded, _tensors((args, kwargs)))))
            return submit(pool, run, given, rests, task, *args, **kwargs)
        return passed_on

    def _processing(self, hook: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(hook)
        def process(method: Any, /, *args: Any, **kwargs: Any) -> Any:
            module: Any = next(iter((*args, *kwargs.values())), None)
            layer, relative = self._layer_of.get(id(module)) or (None, "")
            if self._sources_ended:
                self._ledger_patches.close()
            if layer not in self.skipped and self._resting_at is not None:
                self.missed = "the loader processes one layer while it loads another"
            if layer is None or self._resting_at is not None:
                return hook(method, *args, **kwargs)
            if layer not in self.skipped:
                out = hook(method, *args, **kwargs)
                with torch._C._DisableTorchDispatch():
                    if any(map(has_unfilled_part, tensors_of(module).values())):
                        self._unfilled.add((layer, relative))
                return out
            self._rest(True)
            try:  # What the loader leaves unfilled has to equal what it leaves so in the self-test.
                with Filling() if (layer.original, relative) in self._unfilled else nullcontext():
                    return hook(method, *args, **kwargs)
            finally:
                self._mark(t for t in tensors_of(module).values() if not self.accounts_for(t))
                self._rest(False)
        return process

    # --- the ledger ---

    def _noting_copy(self, call: Callable[..., Any], is_assignment: bool = False) -> Callable[..., Any]:
        current, position = self._current, int(is_assignment)

        def copy(to: torch.Tensor, /, *args: Any, **kwargs: Any) -> Any:
            if (given := current.given) and args and isinstance(source := args[position], torch.Tensor):
                ledger, number, start, end, moved, _ = given
                index = -1 if not is_assignment else args[0] if type(args[0]) is int else _as_number(args[0])
                with _PLAINLY():
                    address, written = source.data_ptr(), to.data_ptr()
                if start <= address < end:
                    ledger.fromlist([number, written, address - start, index])
                elif moved and address == moved:
                    ledger.fromlist([number, written, -1, index])
                elif not torch._C._len_torch_dispatch_stack() and self._is_recorded(source):
                    self.missed = "the loader uses a tensor of one layer while it loads another"
            return call(to, *args, **kwargs)
        return copy

    def _copying(self, call: Callable[..., Any]) -> Callable[..., Any]:
        return super()._copying(self._noting_copy(call))

    def _noting_move(self, call: Callable[..., Any]) -> Callable[..., Any]:
        current = self._current

        def to(tensor: torch.Tensor, /, *args: Any, **kwargs: Any) -> Any:
            out = call(tensor, *args, **kwargs)
            if out is not tensor and (given := current.given):
                with _PLAINLY():
                    if given[_START] <= tensor.data_ptr() < given[_END]:
                        given[_MOVED] = out.data_ptr()
            return out
        return to

    # --- a twin's weights while the recorder watches ---

    def _is_recorded(self, tensor: torch.Tensor) -> bool:
        return (storage := self._known(tensor)) is not None and bool(storage.root or storage.clone_of or storage.roots)

    def _constant(self, to: torch.Tensor) -> None:
        """The number that was read last may be another layer's, which says nothing about this one's default."""
        for layer in (layer for layer, own in self._first.items() if self._looked_at and key_of(to) in own):
            self._looked_at = tuple(root for root in self._looked_at if self._entries.get(root.found.name, (None,))[0] is layer)
        super()._constant(to)

    def _mark(self, tensors: Iterable[torch.Tensor]) -> None:
        for tensor in tensors:
            if (key := key_of(tensor)) and key not in self.unrecorded:
                self.unrecorded[key] = StorageWeakRef(tensor.untyped_storage())

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        if not self._watching or func in VIEWS or func in _ONLY_SHAPES or not isinstance(func, torch._ops.OpOverload):
            return super().__torch_dispatch__(func, types, args, kwargs)
        given = _tensors((*args, kwargs or {}))
        if not any(key_of(tensor) in self.unrecorded for tensor in given):
            return super().__torch_dispatch__(func, types, args, kwargs)
        if any(map(self._is_recorded, given)):
            self.missed = f"{func} combines the weights of several layers"
        with callers_state(func):
            out = func(*args, **(kwargs or {}))
        self._mark((*self._written(func, args, kwargs or {}), *_tensors(out)))
        return out
