"""Watches an engine warm up, and notes where the contents of each storage come from.

An origin says whether torch has computed the contents from weights, and how much of that work it could show: a Triton kernel, for
one, writes through a raw pointer. Where it has shown all, the operations are kept, so that they can be repeated on other weights.

The watch stands aside while a model is compiled or a CUDA graph is captured, so both are what they would be without it. What a graph
writes needs no watching, since it is written again at each replay.
"""

from __future__ import annotations

import enum
import itertools
import logging
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from types import FrameType
from typing import Any
from unittest import mock

import torch
import torch.utils.dlpack
from torch.multiprocessing.reductions import StorageWeakRef

from .launches import Launches
from ..base.modes import Observer, callers_state
from ..base.reachable import bytes_of, key_of, memory_of
from ..base.unfilled import ALLOCATIONS, checksum, fill, may_touch

__all__ = ["Hidden", "Origin", "Recipe", "Watch", "map_nested", "tensors_among", "written_by"]

log = logging.getLogger("godwit")
aten = torch.ops.aten
_FILLS = {aten.zeros, aten.ones, aten.full, aten.zeros_like, aten.ones_like, aten.full_like, aten.new_zeros, aten.new_ones,
          aten.new_full}
_OVERWRITES = {aten.copy_, aten.fill_, aten.zero_}
_ONLY_SHAPES = {aten.is_same_size.default, aten.is_pinned.default, aten._has_compatible_shallow_copy_type.default}
_STEPS_MAX = 4096
"""A longer computation is not kept. Activations soon exceed this, because a step counts once for each way that leads to it."""
_LITERAL_BYTES_MAX = 1 << 20
_BELOW_MODES = torch._C._dispatch_keyset_full_after(torch._C.DispatchKey.Python)
_NUMBERS = itertools.count()


class Hidden(enum.IntEnum):
    """What may have gone into a storage without being seen."""

    NOTHING = 0
    OVERWRITING = 1
    """It, or something that it was computed from, began as zeros or another constant, over which a kernel may have written."""
    ANYTHING = 2


@dataclass(eq=False, slots=True)
class Origin:
    """Of one storage. The reference is weak, and keeps the storage's key from being used again."""

    storage: StorageWeakRef
    is_found: bool
    """The storage was not seen to be allocated."""
    hidden: Hidden
    from_weights: bool = False
    last: _Step | None = None
    """The last operation that has written it, unless `steps` exceeds the limit."""
    steps: int = 0
    writes: int = 0
    overwrites: int = 0
    """How many of those writes were seen to cover all of it."""
    unfilled: torch.Tensor | None = None
    """Its checksum when it was allocated without contents."""
    before_kernels: torch.Tensor | None = None
    """For a constant, its checksum when it was first given to a kernel together with weights."""
    is_blank: bool = False
    """Since its allocation, it has neither been written by torch nor been given to a kernel together with other memory."""
    kernel_weights: frozenset[int] = frozenset()
    """The keys of the weights of which kernels have made it, if they had no other input than constants (trace/launches.py)."""

    def is_seen_from_weights(self) -> bool:
        return self.from_weights and self.hidden < Hidden.ANYTHING

    def is_weight(self) -> bool:
        """Whether it was loaded, or was seen to be computed from nothing but weights and constants."""
        return self.from_weights and self.hidden is Hidden.NOTHING

    def is_constant(self) -> bool:
        return not self.from_weights and self.hidden is Hidden.NOTHING

    def checksum(self) -> torch.Tensor | None:
        with torch._C._DisableTorchDispatch():
            memory = memory_of(self.storage)
            return checksum(memory) if memory is not None and may_touch(memory) else None

    def is_still_constant(self) -> bool:
        if not self.is_constant():
            return False
        return self.before_kernels is None or (now := self.checksum()) is None or torch.equal(now, self.before_kernels)


@dataclass(eq=False, slots=True)
class _View:
    origin: Origin
    dtype: torch.dtype
    place: tuple[Any, ...]

    def within(self, memory: torch.Tensor) -> torch.Tensor:
        return torch.empty(0, dtype=self.dtype, device=memory.device).set_(memory.untyped_storage(), *self.place)


@dataclass(eq=False, slots=True)
class _Step:
    func: Callable[..., Any]
    arguments: Any
    inputs: list[Origin]
    results: list[Origin | None]
    earlier: list[_Step]
    number: int = field(default_factory=_NUMBERS.__next__)


def map_nested(value: Any, kind: type, change: Callable[[Any], Any]) -> Any:
    if isinstance(value, kind):
        return change(value)
    if isinstance(value, dict):
        return {name: map_nested(item, kind, change) for name, item in value.items()}
    return [map_nested(item, kind, change) for item in value] if isinstance(value, (list, tuple)) else value


def tensors_among(value: Any) -> list[torch.Tensor]:
    found: list[torch.Tensor] = []
    for item in value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple)) else (value,):
        if isinstance(item, (dict, list, tuple)):
            found += tensors_among(item) if item else ()
        elif isinstance(item, torch.Tensor):
            found.append(item)
    return found


def written_by(func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[torch.Tensor]:
    return [tensor for number, argument in enumerate(func._schema.arguments if func._schema.is_mutable else ())
            if argument.alias_info and argument.alias_info.is_write
            for tensor in tensors_among(args[number] if number < len(args) else kwargs.get(argument.name))]


class Recipe:
    """The operations by which a storage was computed, as far as they were kept."""

    def __init__(self, origin: Origin) -> None:
        steps, todo = set(), [origin.last] if origin.last else []
        while todo:
            if (step := todo.pop()) not in steps:
                steps.add(step)
                todo += step.earlier
        self._origin, self._steps = origin, sorted(steps, key=lambda step: step.number)
        self._found = {each for step in steps for each in step.inputs if each.is_found}
        self.weights = {each.storage.cdata for each in self._found | {origin} if each.from_weights and each.is_found}
        """The keys of the weights that it reads."""
        self.has_unknown_input = any(each.hidden is Hidden.ANYTHING for each in self._found)

    @torch.inference_mode()
    def run(self, moved: Callable[[int], torch.Tensor | None]) -> torch.Tensor:
        """Returns the storage's bytes for the present weights, in new memory. `moved` finds storages that have moved, by key."""
        memory = {}
        for origin in self._found:
            if (data := moved(origin.storage.cdata)) is None and (data := memory_of(origin.storage)) is None:
                raise LookupError("one of its inputs has been freed")
            memory[origin] = data.clone() if origin.writes else data
        for step in self._steps:
            args, kwargs = map_nested(step.arguments, _View, lambda view: view.within(memory[view.origin]))
            for result, tensor in zip(step.results, tensors_among(step.func(*args, **kwargs)), strict=True):
                if result:
                    if step.func in ALLOCATIONS:
                        fill(tensor)
                    memory[result] = bytes_of(tensor.untyped_storage())
        return memory[self._origin]


def _weights_in(origins: Iterable[Origin]) -> frozenset[int]:
    return frozenset(key for each in origins for key in (Recipe(each).weights if each.is_weight() else each.kernel_weights))


class Watch(Observer):
    """For all models of one worker, in the thread that loads them and warms them up."""

    def __init__(self) -> None:
        super().__init__()
        self.origins: dict[int, Origin] = {}
        """By the key of a storage."""
        self._inspected: set[int] = set()
        self._unread: set[Origin] = set()
        self._launches = Launches()
        self._caller: FrameType | None = None
        self._addressed: list[Origin] = []
        """The storages whose addresses that frame has taken since the last operation, presumably for one raw kernel."""
        self._is_aside = False
        self._thread = 0
        self.has_run = self.has_captured = self._has_failed = False
        self._running, self._capturing, self._sweep_at = ExitStack(), ExitStack(), 0

    def note_loaded(self, storages: Iterable[StorageWeakRef], weights: set[int]) -> None:
        """Those of a loaded model's storages that are not among the `weights` hold constants."""
        for storage in storages:
            if not (storage.cdata in self.origins and self.origins[storage.cdata].is_found):  # A draft model is built under watch.
                self.origins[storage.cdata] = Origin(storage, True, Hidden.NOTHING)
            self.origins[storage.cdata].from_weights |= storage.cdata in weights

    def inspected(self) -> set[int]:
        """The keys of the weights of which the engine has made Python numbers. A scalar that no operation has read was one."""
        gone = {origin for origin in self._unread if origin.storage.expired()}
        self._unread -= gone
        self._inspected.update(*(Recipe(origin).weights for origin in gone))
        return self._inspected

    def derived_by_kernels(self) -> dict[int, set[int]]:
        """The keys of the storages that kernels have made of weights, each with the keys of those (trace/launches.py)."""
        self._end_raw_launch()
        found = self._launches.derived()
        for key, each in self.origins.items():
            if each.kernel_weights and not each.storage.expired():
                found.setdefault(key, set()).update(each.kernel_weights)
        return {key: weights for key, weights in found.items() if (origin := self.origins.get(key)) and not origin.is_still_constant()}

    def is_written_unseen(self, tensor: torch.Tensor) -> bool:
        """Whether something has filled a new tensor without any launch that shows, as a library does that takes it through C."""
        origin = self.origins.get(key_of(tensor))
        if not (origin and origin.is_blank and tensor.numel() and may_touch(tensor)):
            return False
        if origin.unfilled is not None:
            return not torch.equal(origin.unfilled, checksum(tensor))
        return bool((tensor != tensor.flatten()[0]).any())

    @contextmanager
    def _aside(self) -> Iterator[None]:
        self._end_raw_launch()
        was_aside, self._is_aside = self._is_aside, True
        try:
            with self.suspended():
                yield
        finally:
            self._is_aside = was_aside

    def _is_watching(self) -> bool:
        return self._thread == threading.get_ident() and not self._is_aside and not torch.compiler.is_compiling()

    def start(self) -> None:
        def take_address(original: Callable[..., Any], tensor: torch.Tensor, *args: Any, **kwargs: Any) -> Any:
            if not self._is_watching():
                return original(tensor, *args, **kwargs)
            self._is_aside = True  # A __torch_function__, such as that of a default device, repeats the call from its own frame.
            try:
                if (origin := self.origins.get(key_of(tensor))) is not None:
                    # A library's own function often converts each tensor, so only the next operation ends such a launch.
                    if (caller := sys._getframe(2) if original is data_ptr else None) is not self._caller:
                        self._end_raw_launch()
                    self._caller = caller
                    self._addressed.append(origin)
                    self._sum_constants(self._addressed)
                return original(tensor, *args, **kwargs)
            finally:
                self._is_aside = False

        def run_compiled(original: Callable[..., Any], graph: Any, inputs: Any) -> Any:
            if not self._is_watching():
                return original(graph, inputs)
            given = [self._origin(tensor) for tensor in tensors_among(inputs)]  # The call empties the list.
            self._sum_constants(given)
            out = original(graph, inputs)
            if all(origin.hidden is Hidden.NOTHING for origin in given):  # A piece of the model itself is given activations.
                self._note_launch(given, [self._origin(tensor) for tensor in tensors_among(out)])
            return out

        def compiling(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            with self._aside():  # torch does this itself when it compiles just in time.
                return original(*args, **kwargs)

        def begin_capture(original: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
            original(*args, **kwargs)
            self.has_captured = True
            if self._thread == threading.get_ident():
                self._capturing.enter_context(self._aside())

        def end_capture(original: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
            if self._thread == threading.get_ident():
                self._capturing.close()
            original(*args, **kwargs)

        def export(original: Callable[..., Any], tensor: torch.Tensor, **kwargs: Any) -> Any:
            self._inspect([tensor])
            return original(tensor, **kwargs)

        from torch._inductor.output_code import CompiledFxGraph  # It takes long to import.

        self.stop()
        with suppress(ImportError, AttributeError):  # Older releases of torch do not compile ahead of time.
            from torch._dynamo import aot_compile
            self._wrap(aot_compile, "aot_compile_fullgraph", compiling)
        self._wrap(torch.cuda.CUDAGraph, "capture_begin", begin_capture)
        self._wrap(torch.cuda.CUDAGraph, "capture_end", end_capture)
        self._wrap(CompiledFxGraph, "__call__", run_compiled)
        data_ptr = torch.Tensor.data_ptr
        self._wrap(torch.Tensor, "data_ptr", take_address)
        self._wrap(torch.Tensor, "__dlpack__", take_address)
        self._wrap(torch.utils.dlpack, "to_dlpack", take_address)
        self._wrap(torch.Tensor, "tolist", export)
        self._wrap(torch.Tensor, "numpy", export)
        self.__enter__()
        self.has_run, self._thread = True, threading.get_ident()

    def stop(self) -> None:
        self._end_raw_launch()
        self._capturing.close()
        self._running.close()
        if self._thread == threading.get_ident():  # In any other thread the mode stays, and passes all operations on.
            self.__exit__(None, None, None)
        self._thread = 0

    @contextmanager
    def running(self) -> Iterator[None]:
        self.start()
        try:
            yield
        finally:
            self.stop()

    def _wrap(self, owner: object, name: str, wrapper: Callable[..., Any]) -> None:
        original = getattr(owner, name)
        self._running.enter_context(mock.patch.object(owner, name, lambda *args, **kwargs: wrapper(original, *args, **kwargs)))

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        kwargs = kwargs or {}
        if types or self._thread != threading.get_ident() or not isinstance(func, torch._ops.OpOverload) \
                or torch.compiler.is_compiling() or func is aten.record_stream.default:
            return func(*args, **kwargs)
        self._end_raw_launch()
        given = tensors_among((args, kwargs))
        if func.namespace == "aten" or "c10d" in func.namespace:
            out = func(*args, **kwargs)
        elif not given:
            with callers_state(func):
                out = func(*args, **kwargs)
        else:  # Attention and experts are such operators, written in Python, and that is where layers derive their tensors.
            keys = torch._C._dispatch_keys(given[0])
            for tensor in given[1:]:
                keys = keys | torch._C._dispatch_keys(tensor)
            self._sum_constants([origin for tensor in given if (origin := self.origins.get(key_of(tensor)))])
            with callers_state(func, given), self:
                out = func.redispatch(keys & _BELOW_MODES, *args, **kwargs)
        try:
            self._note(func, args, kwargs, given, out)
        except Exception:  # Tensors come in many kinds, and none of them may end the engine.
            log.log(logging.DEBUG if self._has_failed else logging.WARNING, "godwit: cannot follow %s", func, exc_info=True)
            self._has_failed = True
            for tensor in tensors_among(out):
                self.origins.pop(key_of(tensor), None)
        return out

    def _origin(self, tensor: torch.Tensor, is_found: bool = True) -> Origin:
        if (origin := self.origins.get(key := key_of(tensor))) is None:
            if len(self.origins) > self._sweep_at:
                self.origins = {key: each for key, each in self.origins.items() if not each.storage.expired()}
                self._sweep_at = 2 * len(self.origins) + 4096
            storage = tensor.untyped_storage() if key else torch.UntypedStorage()
            origin = self.origins[key] = Origin(StorageWeakRef(storage), is_found, Hidden.ANYTHING if is_found else Hidden.NOTHING)
        return origin

    def _sum_constants(self, given: Sequence[Origin]) -> None:
        """It comes before a kernel runs, which may only read a constant such as a permutation, or may fill it."""
        if any(origin.is_weight() or origin.kernel_weights for origin in given):
            for origin in given:
                if origin.is_constant() and origin.before_kernels is None:
                    origin.before_kernels = origin.checksum()

    def _note_chain(self, given: set[Origin], results: Sequence[Origin]) -> None:
        """A kernel that has only weights and one output makes weights in another form, of which the next kernel may make more.

        With two unknown tensors, one may be an input, such as the activations with which an engine tunes its kernels."""
        unknown = [origin for origin in given if not (origin.is_weight() or origin.is_constant() or origin.kernel_weights)]
        if len(unknown) + bool(results) <= 1 and all(origin.is_blank for origin in unknown) and (weights := _weights_in(given)):
            outputs = [*unknown, *results] or [origin for origin in given if origin.kernel_weights]
            for origin in outputs:
                origin.kernel_weights = weights
            if not unknown and not results:
                self._launches.add(weights, [origin.storage for origin in given if origin.is_constant()])
        for origin in given if len(given) + len(results) > 1 else ():
            origin.is_blank = False

    def _note_launch(self, given: Sequence[Origin], results: Sequence[Origin] = ()) -> None:
        """The buffers for a batch's inputs outlast the forward pass too. They are older than the watch, or torch fills them."""
        self._note_chain(set(given), results)
        if any(origin.hidden > Hidden.NOTHING and (origin.is_found or origin.writes > 1) for origin in given):
            return
        weights = {origin for origin in given if origin.is_weight()}
        if weights and (others := {*given, *results} - weights):
            self._launches.add({key for origin in weights for key in Recipe(origin).weights}, [origin.storage for origin in others])

    def _end_raw_launch(self) -> None:
        if self._addressed:
            addressed, self._addressed, self._caller = self._addressed, [], None
            self._note_launch(addressed)

    def _view(self, t: torch.Tensor) -> _View | torch.Tensor:
        return t if t.is_meta else _View(self._origin(t), t.dtype, (t.storage_offset(), t.shape, t.stride()))

    def _inspect(self, tensors: Iterable[torch.Tensor]) -> None:
        for origin in filter(None, (self.origins.get(key_of(tensor)) for tensor in tensors)):
            if origin.is_seen_from_weights():
                self._inspected |= Recipe(origin).weights

    def _note(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any], given: list[torch.Tensor], out: Any) -> None:
        results, old, hidden = tensors_among(out), {key_of(tensor) for tensor in given}, Hidden.NOTHING
        written = written_by(func, args, kwargs)
        is_kernel = func.namespace != "aten"
        is_repeatable, is_fill = not is_kernel, func.overloadpacket in _FILLS
        if not is_repeatable:  # Kernels also declare weights as written. If they do write one, its recipe will not reproduce it.
            written = [tensor for tensor in written if not self._origin(tensor).is_seen_from_weights()]
        if func is aten.lift_fresh.default:  # Python numbers, or else memory of NumPy's, which cannot be resized
            is_repeatable = out.untyped_storage().resizable() and out.nbytes <= _LITERAL_BYTES_MAX
            hidden, old, given = Hidden.NOTHING if out.untyped_storage().resizable() else Hidden.ANYTHING, set(), []
            func, args = out.clone().clone if is_repeatable else func, ()
        elif func in ALLOCATIONS or is_fill:
            hidden = Hidden.ANYTHING if func in ALLOCATIONS else Hidden.OVERWRITING
            if given:  # Only the shape of the argument is used.
                args, kwargs, given = (torch.empty_like(args[0], device="meta"), *args[1:]), kwargs | {"device": out.device}, []
        elif not is_repeatable:
            hidden = Hidden.ANYTHING
        elif isinstance(out, (bool, int, float)) and func not in _ONLY_SHAPES:
            self._inspect(given)
        made = [None if key_of(tensor) in old else self._origin(tensor, is_found=False) for tensor in results]
        if is_kernel:
            self._note_launch([*map(self._origin, given)], [*filter(None, made)])
        if not written and not any(made):
            return
        inputs = [self._origin(tensor) for tensor in given]
        self._unread.difference_update(inputs)
        steps = 1 + sum(origin.steps for origin in set(inputs)) if is_repeatable and 0 not in old else _STEPS_MAX + 1
        step = None if steps > _STEPS_MAX else _Step(func, map_nested((args, kwargs), torch.Tensor, self._view), inputs, made,
                                                     [origin.last for origin in inputs if origin.last])
        hidden, from_weights = max([hidden, *(origin.hidden for origin in inputs)]), any(origin.from_weights for origin in inputs)
        read = set(inputs).difference(map(self._origin, written))
        is_in_chain = not is_kernel and any(origin.kernel_weights for origin in read) and all(
            origin.kernel_weights or origin.hidden is Hidden.NOTHING for origin in read)
        is_allocation, chained = func in ALLOCATIONS or is_fill, _weights_in(inputs) if is_in_chain else frozenset[int]()
        for origin in (*filter(None, made), *map(self._origin, written)):
            origin.is_blank, origin.kernel_weights = is_allocation, chained or origin.kernel_weights
            origin.hidden, origin.from_weights = max(origin.hidden, hidden), origin.from_weights or from_weights
            origin.last, origin.steps, origin.writes = step, min(steps, _STEPS_MAX + 1), origin.writes + 1
        for tensor in written if written and is_repeatable and ("out" in kwargs or func.overloadpacket in _OVERWRITES) else ():
            self._origin(tensor).overwrites += tensor.nbytes == tensor.untyped_storage().nbytes()
        for result, tensor in zip(made, results, strict=True):
            if result and func in ALLOCATIONS and may_touch(tensor):
                result.unfilled = checksum(tensor)
            elif result and step and tensor.numel() == 1 and result.is_seen_from_weights():
                self._unread.add(result)
