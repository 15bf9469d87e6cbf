"""Where a model's own `load_weights` puts each checkpoint tensor, found out by watching it, without a table of models.

    recorder = Recorder()
    for name, parameter in model.named_parameters():
        recorder.target(name, parameter)
    with recorder:
        model.load_weights((name, recorder.source(name, tensor)) for name, tensor in checkpoint)
    for found in recorder.found():
        …

Views (narrow, select, reshape, transpose, chunk, …) share their tensor's storage, so nothing has to be known about them:
it is enough to look at each operation that writes. A copy between storages is remembered as a box of bytes (base/geometry.py);
memory that the loader makes on the way (contiguous, cat, a scratch tensor) is followed through. Everything else that touches
a checkpoint tensor and ends in a parameter makes that tensor opaque: nothing is guessed. Threads that the loader starts are
watched too. What it could still hide (a parameter whose memory is exchanged, values changed after loading) is for the caller to
look at: plan/placement.py.

With `execute=False` and sources from `lazy` nothing is read or written: the map of a model that serves already.
"""

from __future__ import annotations

import functools
import re
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from types import MethodType
from typing import Any
from unittest import mock

import torch
from torch._inductor.output_code import CompiledFxGraph
from torch.multiprocessing.reductions import StorageWeakRef

from ..base.geometry import Axis, Copy, Unclear, compose
from .lineage import NAN_TEST, Found, Part, Parts, Reason, Root, Storage, View, rare_collections, roots_of
from ..base.modes import VIEWS, Observer, callers_state
from .moves import Packings, gathered
from ..base.unfilled import ALLOCATIONS, fill

__all__ = ["DTYPES", "Found", "Reason", "Recorder"]

aten = torch.ops.aten
_storage_id = torch._C._storage_id

DTYPES: dict[torch.dtype, str] = {
    torch.bool: "BOOL", torch.uint8: "U8", torch.int8: "I8", torch.int16: "I16", torch.int32: "I32", torch.int64: "I64",
    torch.float16: "F16", torch.bfloat16: "BF16", torch.float32: "F32", torch.float64: "F64", torch.complex64: "C64",
    **{getattr(torch, t): s for t, s in (
        ("float8_e4m3fn", "F8_E4M3"), ("float8_e5m2", "F8_E5M2"), ("float8_e8m0fnu", "F8_E8M0"), ("uint16", "U16"),
        ("float8_e4m3fnuz", "F8_E4M3FNUZ"), ("float8_e5m2fnuz", "F8_E5M2FNUZ"), ("uint32", "U32"), ("uint64", "U64"))
       if hasattr(torch, t)},
}
"""As safetensors calls them."""

_COPIES = {aten.clone.default, aten._to_copy.default}
_ONLY_SHAPES = {aten.empty_like.default, aten.zeros_like.default, aten.ones_like.default, aten.full_like.default,
                aten.new_empty.default, aten.new_zeros.default, aten.new_ones.default, aten.new_full.default,
                aten.new_empty_strided.default, aten.is_same_size.default}
_GATHERS = {aten.index.Tensor, aten.index_select.default, aten.index_select.out}
_CONSTANTS = {aten.fill_.Scalar, aten.zero_.default}
_FIRST_UNREAD = _ONLY_SHAPES | _CONSTANTS | {aten.copy_.default, aten.index_put_.default, aten.lift_fresh.default}
_NAN_TEST_STEPS = (aten.isnan.default, aten.any.default, aten._local_scalar_dense.default, aten.is_nonzero.default)
_COLLECTIVE = re.compile("c10d|all_?(reduce|gather)|reduce_scatter|all_?to_?all")
_PAST_DISPATCH = [(torch.Tensor, "numpy"), (torch.Tensor, "tolist"), (torch.Tensor, "__dlpack__"),
                  (torch._ops.OpOverloadPacket, "__call__")]
"""Calls that read a tensor without reaching a dispatch mode. The last is for operations that are registered for all backends."""
_VIEW_METHODS = ("narrow", "unsqueeze", "unbind", "chunk", "t", "transpose")
"""These never copy. They are kept from the dispatch mode, in which each would take five times as long. `__getitem__` must stay
out: once it has been set, Python takes tensors for sequences for good, and torch.tensor refuses a list of scalar ones."""
_CONVERTS, _AS_NUMBER = "the loader converts it to", "the loader writes it as a Python number"
_AS_FLOAT32 = f"{_CONVERTS} {torch.float32}"
_PLAIN = (torch.Tensor, torch.nn.Parameter)
_FORMS_MAX = 1 << 14
"""The geometry of a copy is worked out once for all layers that have the very same one, if a layer has no more than these."""
_NO_PARTS, _NO_ROOTS, _NONE = Parts(), set[Root](), list[Any]()
"""Shared by all roots and their storages, which never fill them. Each object for each tensor slows the engine's collections."""


def _key(t: torch.Tensor) -> int | None:
    try:
        return _storage_id(t)
    except (NotImplementedError, RuntimeError):
        return None


def _block_of(name: str) -> str:
    """The name up to its first number, or ""."""
    return found[0] if (found := re.match(r".*?\.\d+\.", name)) else ""


def _flip(c: Copy) -> Copy:
    return Copy(c.width, c.target, c.source, tuple([Axis(a.n, a.target, a.source) for a in c.axes]))


def _doubled(c: Copy) -> Copy:
    """The same copy with elements of twice the width."""
    return Copy(2 * c.width, 2 * c.source, 2 * c.target, tuple(Axis(a.n, 2 * a.source, 2 * a.target) for a in c.axes))


def _box(to: torch.Tensor, source: torch.Tensor | None = None) -> Copy:
    """A copy between two views; with one, onto itself."""
    source = to if source is None else source
    return _box_of(to.element_size(), to.shape, to.storage_offset(), to.stride(), source.shape, source.storage_offset(),
                   source.stride())[0]


@functools.lru_cache(_FORMS_MAX)
def _box_of(w: int, shape: Sequence[int], target: int, go: Sequence[int], source_shape: Sequence[int], source: int,
            come: tuple[int, ...]) -> tuple[Copy, View]:
    """The copy, and the view that it reads."""
    strides = [0 if source_shape[i] == 1 else come[i] * w for i in range(len(shape))]
    return Copy.of(w, shape, source * w, strides, target * w, [s * w for s in go]), (source, tuple(source_shape), come)


@functools.lru_cache(_FORMS_MAX)
def _carried(written: Copy, read: Copy) -> Copy:
    """Where the bytes of one of a storage's parts go when that is copied."""
    if all(c.axes == (Axis(c.elements, written.width, written.width),) and c.width == written.width for c in (written, read)):
        w, start = written.width, max(written.target, read.source)  # Of two runs, one may end inside the other.
        count = (min(written.target_end(), _flip(read).target_end()) - start) // w
        if (written.target - read.source) % w == 0:
            return Copy.of(w, [count], written.source + start - written.target, [w], read.target + start - read.source, [w])
    if (c := compose(_flip(read), _flip(written))) is None:
        raise Unclear("the loader reads it back in a pattern that Godwit cannot trace")
    return _flip(c)


def _tensors(values: Any) -> list[torch.Tensor]:
    out = []
    for value in values if type(values) is tuple else (values,):
        if isinstance(value, torch.Tensor):
            out.append(value)
        elif isinstance(value, (list, tuple, dict)) and value:
            out += _tensors(tuple(value.values() if isinstance(value, dict) else value))
    return out


class _Shortcut:
    """Replaces a method of plain tensors. A subclass may have a dispatch of its own, and engines have tables of torch's methods,
    so both still get the original."""

    def __init__(self, name: str, wrap: Callable[[Any], Callable[..., Any]]) -> None:
        self.original = getattr(torch.Tensor, name)
        self._call = wrap(self.original if callable(self.original) else self.original.__get__)

    def __get__(self, tensor: Any, owner: type | None = None) -> Any:
        return MethodType(self._call, tensor) if type(tensor) in _PLAIN else self.original.__get__(tensor, owner)


class _AttributeShortcut(_Shortcut):
    def __get__(self, tensor: Any, owner: type | None = None) -> Any:
        return self._call(tensor) if type(tensor) in _PLAIN else self.original.__get__(tensor, owner)

    def __set__(self, tensor: torch.Tensor, value: Any) -> None:
        self.original.__set__(tensor, value)


class _Deputy(Observer):
    """The recorder in another thread: dispatch modes are of one."""

    def __init__(self, recorder: Recorder) -> None:
        super().__init__()
        self._recorder = recorder

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (),
                           kwargs: dict[str, Any] | None = None) -> Any:
        return self._recorder.__torch_dispatch__(func, types, args, kwargs)


def _are_values(parts: Iterable[Part], dtype: torch.dtype) -> bool:
    """Whether a tensor of this dtype that consists of these parts has only constants and the checkpoint's own values."""
    return all(dtype == torch.float32 if p.widened or p.why == _AS_FLOAT32 else dtype == p.root.dtype if p.root else not p.of
               for p in parts)


class Recorder(Observer):
    """Watches a loader, and the threads that it starts."""

    def __init__(self, execute: bool = True) -> None:
        super().__init__()
        self._execute = execute
        self._watching = self._sources_ended = False
        self._turn = threading.RLock()
        self.storages: dict[int, Storage] = {}
        """By key, the address of torch's storage object."""
        self.roots: dict[str, Root] = {}
        self._packings = Packings()
        self._looked_at: tuple[Root, ...] = ()
        """The tensors that the last operation turned into a Python number, which the next may write somewhere."""
        self._why_looked_at = _AS_NUMBER
        self.foreign: list[str] = []
        """Targets that got bytes which come from no source."""
        self._accounted: dict[int, StorageWeakRef] = {}

    def __enter__(self) -> Recorder:
        run, start, readers = threading.Thread.run, threading.Thread.start, set()

        def started(thread: threading.Thread) -> None:
            if torch._C._dispatch_tls_is_dispatch_key_excluded(torch._C.DispatchKey.Python):  # as while the files are read
                readers.add(thread)
            start(thread)

        def watched(thread: threading.Thread) -> None:
            with nullcontext() if thread in readers else _Deputy(self):
                run(thread)
        self._patches = ExitStack()
        self._patches.enter_context(rare_collections())
        self._patches.enter_context(mock.patch.multiple(threading.Thread, run=watched, start=started))
        self._shortcuts: dict[str, Any] = {name: _Shortcut(name, self._viewing) for name in _VIEW_METHODS}
        self._shortcuts.update(data=_AttributeShortcut("data", self._viewing), copy_=_Shortcut("copy_", self._copying))
        self._patches.enter_context(mock.patch.multiple(torch.Tensor, **self._shortcuts))
        self._past_dispatch = [(owner, name, getattr(owner, name)) for owner, name in _PAST_DISPATCH]
        for owner, name in _PAST_DISPATCH:
            self._patches.enter_context(mock.patch.object(owner, name, self._reporting(getattr(owner, name), owner is torch.Tensor)))
        self._patches.enter_context(mock.patch.object(CompiledFxGraph, "__call__", self._following(CompiledFxGraph.__call__)))
        self._watching = True
        super().__enter__()
        return self

    def __exit__(self, *why: Any) -> None:
        super().__exit__(*why)
        self._watching = False  # threads may live on
        self._patches.close()

    def _viewing(self, call: Callable[..., Any]) -> Callable[..., Any]:
        storages, unwatched = self.storages, torch._C._DisableTorchDispatch

        def view(tensor: torch.Tensor, /, *args: Any, **kwargs: Any) -> Any:
            for argument in (*args, *kwargs.values()) if kwargs else args:
                if type(argument) is not int:  # It may be read from a checkpoint tensor.
                    return call(tensor, *args, **kwargs)
            if (s := storages.get(_key(tensor) or 0)) and (root := s.root or s.clone_of):
                root.seen = True
            with unwatched():
                return call(tensor, *args, **kwargs)
        return view

    def _copying(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def copy_(to: torch.Tensor, /, *args: Any, **kwargs: Any) -> Any:
            """An engine may have a dispatch mode of its own that counts copies, so the recorder must be the only one."""
            if args and type(args[0]) in _PLAIN and torch._C._len_torch_dispatch_stack() == 1 \
                    and isinstance(torch._C._get_dispatch_stack_at(0), (Recorder, _Deputy)):
                with self._turn, torch._C._DisableTorchDispatch():
                    if self._loads(to, args[0]):
                        return call(to, *args, **kwargs)
            return call(to, *args, **kwargs)
        return copy_

    def _following(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def run(graph: CompiledFxGraph, inputs: list[Any]) -> Any:
            """Inductor's kernels use raw pointers, so a compiled function counts as one operation."""
            with self._turn, torch._C._DisableTorchDispatch():
                roots = self._roots_of([t for t in _tensors(inputs) if self._known(t)])
                for root in roots:
                    root.seen = True
                written = [inputs[number] for number in graph.mutated_input_idxs]
                out = call(graph, inputs)
                for t in (*written, *(t for t in _tensors(out) if not self._known(t))) if roots else ():
                    self._put(t, Part(_box(t), None, roots, "a compiled function"))
            return out
        return run

    def _reporting(self, call: Callable[..., Any], exports: bool) -> Callable[..., Any]:
        """A TorchFunctionMode would see these calls too, but it also sees every `.shape`, and doubles the time of a load."""
        def export(tensor: torch.Tensor, /, *args: Any, **kwargs: Any) -> Any:
            if type(tensor) in _PLAIN and not self._known(tensor):
                with torch._C._DisableTorchDispatch():
                    return call(tensor, *args, **kwargs)
            with self._turn:
                for root in self._roots_of([tensor]):
                    self._opaque(root, Reason.OPERATION, f"the loader reads it with {call.__name__}()")
            return call(tensor, *args, **kwargs)

        def operation(func: Any, /, *args: Any, **kwargs: Any) -> Any:
            out = call(func, *args, **kwargs)
            if out is not None and not func._qualified_op_name.startswith(("aten::", "prim")):
                with self._turn:
                    self._computed(func, [t for t in _tensors((args, kwargs)) if self._known(t)], out)
            return out
        return export if exports else operation

    # --- what there is ---

    def target(self, name: str, tensor: torch.Tensor) -> int:
        """A parameter; the key of its storage. Several may share one."""
        s = self._at(tensor)
        s.target = True
        s.name = s.name or name
        return int(s.ref.cdata)

    def wrote(self, tensor: torch.Tensor) -> bool:
        """Whether it is a parameter, or something that was seen to be made of checkpoint tensors."""
        s = self._known(tensor)
        return s is not None and (s.target or len(s.parts) > 0)

    def account_for(self, tensor: torch.Tensor) -> None:
        """Notes that the tensor's contents have not come by a way that torch does not show."""
        if (key := _key(tensor)) is not None and key not in self._accounted:
            self._accounted[key] = StorageWeakRef(tensor.untyped_storage())

    def accounts_for(self, tensor: torch.Tensor) -> bool:
        """It is false for what a kernel has written through a raw pointer, and for all that was computed from that."""
        return _key(tensor) in self._accounted or self.wrote(tensor)

    def source(self, name: str, tensor: torch.Tensor) -> torch.Tensor:
        """A checkpoint tensor, to be given to the loader instead of `tensor`: the same memory under a storage of its own."""
        tensor = tensor.detach()
        if tensor.is_meta or not tensor.is_contiguous():
            tensor = torch.empty_like(tensor, device="meta") if tensor.is_meta else tensor.contiguous()
        storage, size = tensor.untyped_storage(), tensor.nbytes
        if not tensor.is_meta:
            begin = tensor.storage_offset() * tensor.element_size()
            tensor = tensor.new_empty(0).set_(storage[begin:begin + size], 0, tensor.shape)  # type: ignore[call-overload]
        self._root(name, tensor)
        return tensor

    def take(self, name: str, tensor: torch.Tensor) -> torch.Tensor:
        """As `source`, for the tensor that the loader gets next. A reader's notes on it, such as that its buffer is reused, stay."""
        with torch._C._DisableTorchDispatch():
            source = self.source(name, tensor)
        vars(source).update(vars(tensor))
        return source

    def lazy(self, name: str, shape: Sequence[int], dtype: torch.dtype) -> torch.Tensor:
        """A checkpoint tensor without its bytes."""
        tensor = torch.empty(tuple(shape), dtype=dtype, device="meta")
        self._root(name, tensor)
        return tensor

    def found(self) -> list[Found]:
        """One for each source, in their order."""
        targets = [(key, part) for key, s in self.storages.items() if s.target for part in s.parts]
        for _, part in targets:
            for root in part.of:
                self._opaque(root, Reason.OPERATION, part.why)
        for root in (root for root in self.roots.values() if root.tested_for_nan):
            self._opaque(root, Reason.OPERATION, NAN_TEST)  # Only plan/probing.py can tell what the loader does with the answer.
        out = {f.name: Found(f.name, f.dtype, f.shape, f.width, [], f.reason, f.text) for f in (r.found for r in self.roots.values())}
        for key, part in targets:
            if part.root and (f := out[part.root.found.name]).reason is None:
                (f.widened if part.widened else f.copies).append((key, part.copy))
        dropped = self._dropped_blocks(out.values()) if self.foreign else set()
        for name, f in out.items():
            if f.reason is None and not f.copies and not f.widened and f.width and 0 not in f.shape:
                hidden = self.foreign and self.roots[name].seen and _block_of(name) not in dropped
                f.reason = Reason.OPERATION if hidden else Reason.UNUSED
                f.text = f"{self.foreign[0]} is written by an operation that Godwit cannot trace" if hidden else ""
        return list(out.values())

    def note_result(self, result: torch.Tensor, how: str, inputs: Iterable[torch.Tensor]) -> None:
        """The caller knows that a kernel, which torch may not show, has computed the result from these tensors alone."""
        with self._turn:
            self._computed(how, [t for t in inputs if self._known(t)], result)

    def _dropped_blocks(self, found: Iterable[Found]) -> set[str]:
        """The numbered blocks of which the loader has placed nothing, and has not even looked at most tensors.

        It may convert a tensor before it finds that it has no use for it, as SGLang does in DeepSeek-V4's draft layer."""
        balance, used = Counter[str](), {""}
        for f in found:
            balance[block := _block_of(f.name)] += -1 if self.roots[f.name].seen else 1
            if f.reason or f.copies or f.widened:
                used.add(block)
        return {block for block, more_unseen in balance.items() if more_unseen > 0} - used

    def written_from_elsewhere(self, name: str) -> None:
        """Bytes of unknown origin appeared there. They may come from a checkpoint tensor by a way that torch does not show."""
        self.foreign.append(name)
        if self.roots and not self._sources_ended:
            next(reversed(self.roots.values())).seen = True

    def end_sources(self) -> None:
        """The loader has asked for a tensor after the last, so what it writes from now on is no sign that it has used that one."""
        self._sources_ended = True

    def _root(self, name: str, tensor: torch.Tensor) -> None:
        if name in self.roots:
            raise ValueError(f"the loader received checkpoint tensor {name} twice")
        dtype, ref = tensor.dtype, StorageWeakRef(tensor.untyped_storage())
        found = Found(name, DTYPES.get(dtype, ""), tuple(tensor.shape), dtype.itemsize, _NONE, None, "", _NONE, _NONE)
        root = self.roots[name] = Root(found, dtype, ref.cdata, tensor.nbytes)
        if not found.dtype:
            self._opaque(root, Reason.OPERATION, f"its dtype {tensor.dtype} is not supported")
        self.storages[root.key] = Storage(ref, "", False, root, None, _NO_PARTS, _NO_ROOTS)

    def _at(self, tensor: torch.Tensor) -> Storage:
        key = _key(tensor)
        if key is None:
            raise ValueError("the tensor has no storage")
        if key not in self.storages:
            self.storages[key] = Storage(StorageWeakRef(tensor.untyped_storage()))
        return self.storages[key]

    def _known(self, tensor: torch.Tensor) -> Storage | None:
        return self.storages.get(_key(tensor) or 0)

    @staticmethod
    def _opaque(root: Root, reason: Reason, text: str) -> None:
        if root.found.reason is None:
            root.found.reason, root.found.text = reason, text

    # --- what happens ---

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (),
                           kwargs: dict[str, Any] | None = None) -> Any:
        if not self._watching or not isinstance(func, torch._ops.OpOverload):
            return func(*args, **(kwargs or {}))
        if func in VIEWS:
            if (s := self._known(args[0])) and (root := s.root or s.clone_of):
                root.seen = True
            return func(*args, **(kwargs or {}))
        with self._turn:
            if func is aten.copy_.default and self._loads(*args[:2]):
                return func(*args, **(kwargs or {}))
            with callers_state(func):
                out = self._operation(func, args, kwargs or {})
            if func in ALLOCATIONS:
                fill(out)
            else:
                self._account(func, args, out)
            return out

    def _loads(self, to: torch.Tensor, source: Any) -> bool:
        """Records a copy if it is of the commonest kind: from a checkpoint tensor into a parameter, as it is."""
        try:
            root, into = self.storages[_storage_id(source)].root, self.storages[_storage_id(to)]
        except (KeyError, TypeError, RuntimeError):
            return False
        shape = source.shape
        if not (root and into.target and self._execute and to.dtype is source.dtype is root.dtype and to.shape == shape) \
                or 0 in shape or into.root or into.clone_of or source.is_meta or to.is_neg() or source.is_neg() or to.is_complex():
            return False
        copy, view = _box_of(to.itemsize, shape, to.storage_offset(), to.stride(), shape, source.storage_offset(), source.stride())
        root.seen = True
        root.views.add(view)
        into.put(Part(copy, root))
        return True

    def _account(self, func: Any, args: tuple[Any, ...], out: Any) -> None:
        if not isinstance(out, torch.Tensor) or self.wrote(out):
            return
        if all(self.accounts_for(t) for t in _tensors(args[1:] if func in _FIRST_UNREAD else args)):
            self.account_for(out)
        else:
            self._accounted.pop(_key(out) or 0, None)

    def _operation(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        known = [(t, s) for t in _tensors((*args, kwargs)) if (s := self._known(t))]
        if not known or func in _ONLY_SHAPES:
            return func(*args, **kwargs)
        if func is aten.clone.default and known[0][1].root:
            out = self._fresh(func, args, kwargs)
            self._cloned(known[0][1].root, out)
            return out
        for root in filter(None, (s.root or s.clone_of for _, s in known)):
            root.seen = True
        if func.is_view and func.namespace == "aten":
            out = func(*args, **kwargs)
            if all(self._known(t) for t in _tensors(out)):
                return out
        if func is aten.copy_.default:
            return self._copy(func, args, kwargs)
        if func in _GATHERS and (out := self._gather(func, args, kwargs)) is not None:
            return out
        ins, written = [t for t, _ in known], self._written(func, args, kwargs)
        if func.namespace != "aten" and _COLLECTIVE.search(str(func)):
            for root in self._roots_of(ins):
                root.exchanged = True
                self._opaque(root, Reason.OPERATION, str(func))
        elif func.namespace != "aten" and len(ins) == 1 and not ins[0].is_meta:
            return self._custom(func, args, kwargs, ins[0], written)
        if written:
            return self._writes(func, args, kwargs, written)
        if func in _COPIES:
            return self._fresh(func, args, kwargs)
        out = func(*args, **kwargs)
        if func in (aten.cat.default, aten.stack.default):
            self._joined(func, args, kwargs, out)
        else:
            self._computed(func, ins, out)
        return out

    def _cloned(self, root: Root, clone: torch.Tensor) -> None:
        self._at(clone).clone_of = root

    def _computed(self, func: Any, ins: list[torch.Tensor], out: Any) -> None:
        """An operation whose results depend on its inputs in a way that is not known."""
        results = [t for t in _tensors(out) if _key(t) is not None]
        if results and all(self._known(t) for t in results):  # views of what is known already
            return
        if not (roots := self._roots_of(ins)):
            return
        is_nan_test = self._is_nan_test(func, ins)
        if not results:  # a number, a truth: the loader may go another way for other values
            self._looked_at, self._why_looked_at = roots, NAN_TEST if is_nan_test else _AS_NUMBER
            for root in roots:
                root.captured |= not str(func).startswith("aten.") or isinstance(out, torch.Tensor)
                root.tested_for_nan |= is_nan_test
                if not is_nan_test:
                    self._opaque(root, Reason.VALUES, str(func))
        for t in results:
            if self._known(t) is None:
                self._put(t, Part(_box(t), None, roots, NAN_TEST if is_nan_test else str(func)))

    def _is_nan_test(self, func: Any, ins: list[torch.Tensor]) -> bool:
        """Whether the operation is a step of `if isnan(matrix).any()`, where the matrix may have been converted to float32 first."""
        if func not in _NAN_TEST_STEPS or not (known := self._known(ins[0])):
            return False
        parts = self._parts_of(known, ins[0])
        if func is aten.isnan.default:
            return ins[0].dim() > 1 and _are_values(parts, ins[0].dtype)
        return all(part.why == NAN_TEST for part in parts)

    @staticmethod
    def _written(func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[torch.Tensor]:
        out = []
        for i, a in enumerate(func._schema.arguments):
            if a.alias_info is not None and a.alias_info.is_write:
                out += _tensors(args[i] if i < len(args) else kwargs.get(a.name))
        return out

    def _run(self, func: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], to: torch.Tensor) -> Any:
        """The operation, unless it must not happen."""
        known = self._known(to)
        sources = [t for t in _tensors((args, kwargs)) if t is not to]
        if (known and known.target and not self._execute) or (not to.is_meta and any(t.is_meta for t in sources)):
            return to
        return func(*args, **kwargs)

    def _copy(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        to, source = args[0], args[1]
        if not isinstance(source, torch.Tensor):
            self._constant(to)
        elif (_key(to), to.dtype, to.storage_offset(), to.stride(), to.shape) != (
                _key(source), source.dtype, source.storage_offset(), source.stride(), source.shape):
            self._record_copy(to, source)
        return self._run(func, args, kwargs, to)

    def _constant(self, to: torch.Tensor) -> None:
        """A Python number is written. It may be one that was just read from a checkpoint tensor."""
        roots, self._looked_at = self._looked_at, ()
        self._put(to, Part(_box(to), None, roots if to.numel() == 1 else (), self._why_looked_at))

    def _record_copy(self, to: torch.Tensor, source: torch.Tensor) -> None:
        source = source.expand(to.shape) if source.shape != to.shape else source
        self._put(to, *self._read(to, source))

    def _read(self, to: torch.Tensor, source: torch.Tensor) -> list[Part]:
        """What a copy brings."""
        known = self._known(source)
        if known and known.root and to.dtype == source.dtype and not (to.is_neg() or source.is_neg() or to.is_complex()):
            self._parts_of(known, source, boxes=False)  # the common case, without the boxes that the others need
            return [Part(_box(to, source), known.root)]
        everything = _box(to)
        if known is None:
            if (s := self._known(to)) and s.target:
                self.written_from_elsewhere(s.name)
            return [Part(everything, None)]
        parts = self._parts_of(known, source)
        roots = roots_of(parts)
        widens = (source.dtype, to.dtype) == (torch.bfloat16, torch.float32) and all(
            p.root and p.root.dtype == torch.bfloat16 and p.copy.width == 2 for p in parts)
        if (to.dtype != source.dtype and not widens) or to.is_neg() != source.is_neg() or to.is_conj() != source.is_conj():
            how = _CONVERTS if _are_values(parts, source.dtype) else "the loader computes with it, and converts the result to"
            return [Part(everything, None, roots, f"{how} {to.dtype}")]
        if any(p.root is None or (p.widened and source.dtype != torch.float32) for p in parts):
            whys = (p.why for p in parts if p.why not in ("", NAN_TEST) and (p.why != _AS_FLOAT32 or _are_values(parts, to.dtype)))
            return [Part(everything, None, roots, next(whys, "the loader combines it with other tensors"))]
        read = _box(to, source)  # in elements of the target's width
        if known.root:
            return [Part(read, known.root, widened=widens)]
        if widens:
            parts = [Part(_doubled(p.copy), p.root, widened=True) for p in parts]
        try:
            if len(parts) == 1 and (c := compose(parts[0].copy, read)) is not None:
                return [replace(parts[0], copy=c)]
            # What no part brings is constant.
            return [Part(everything, None), *(Part(_carried(p.copy, read), p.root, (), "", p.widened) for p in parts)]
        except Unclear as e:
            return [Part(everything, None, roots, str(e))]

    def _fresh(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """A copy into new memory."""
        source = args[0]
        if source.is_meta:
            out = torch.empty_like(source, dtype=kwargs.get("dtype") or source.dtype, device="meta",
                                   memory_format=kwargs.get("memory_format") or torch.preserve_format)
        else:
            out = func(*args, **kwargs)
        if _key(out) != _key(source):
            self._at(out)
            self._record_copy(out, source)
        return out

    def _joined(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any], out: torch.Tensor) -> None:
        dim = args[1] if len(args) > 1 else kwargs.get("dim", 0)
        self._at(out)
        at = 0
        for i, t in enumerate(args[0]):
            if func is aten.stack.default:
                self._record_copy(out.select(dim, i), t)
            elif t.dim() == out.dim():
                self._record_copy(out.narrow(dim, at, t.size(dim)), t)
                at += t.size(dim)

    def _gather(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> torch.Tensor | None:
        """A fixed, regular order of rows, as the MoE kernels for Blackwell want, is a copy. Any other gather is not run here."""
        source, indices = args[0], args[1] if func is aten.index.Tensor else [*[None] * (args[1] % max(args[0].dim(), 1)), args[2]]
        *before, index = indices
        if any(i is not None for i in before) or index is None or index.dim() != 1 or index.is_meta or not source.dim() \
                or index.dtype not in (torch.int32, torch.int64) or self._known(index) or not self.accounts_for(index) \
                or not (boxes := gathered(index)):
            return None
        out: torch.Tensor = self._run(func, args, kwargs, kwargs["out"]) if "out" in kwargs else func(*args, **kwargs)
        dim = len(before)

        def part(t: torch.Tensor, first: int, count: list[int], steps: list[int]) -> torch.Tensor:
            strides = (*t.stride()[:dim], *(step * t.stride(dim) for step in steps), *t.stride()[dim + 1:])
            return t.detach().as_strided((*t.shape[:dim], *count, *t.shape[dim + 1:]), strides,
                                         t.storage_offset() + first * t.stride(dim))

        self._put(out, Part(_box(out), None))
        for come, go, steps in boxes:
            count, there, here = ([step[i] for step in steps] for i in range(3))
            self._record_copy(part(out, go, count, here), part(source, come, count, there))
        return out

    def _custom(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any], source: torch.Tensor,
                written: list[torch.Tensor]) -> Any:
        """An operation of the engine's own. If it only moves elements, as packing for a kernel does, it is a copy."""
        before = source.clone() if any(t is source for t in written) else source
        out = func(*args, **kwargs)
        results = [t for t in (*written, *_tensors(out)) if t is not source and _key(t) is not None]
        unchanged = before is source or torch.equal(before.contiguous().view(torch.uint8), source.contiguous().view(torch.uint8))
        if unchanged and len(results) == 1 and (steps := self._packings.steps(func, args, kwargs, source, results[0])):
            count, come, go = zip(*steps, strict=True)
            self._at(results[0])
            self._record_copy(results[0].as_strided(count, go), source.detach().as_strided(count, come))
            return out
        changed = [t for t in written if t is not source or not unchanged]
        roots = self._roots_of([source])
        for t in changed:
            self._put(t, Part(_box(t), None, roots, str(func)))
        if out is not None or not changed:
            self._computed(func, [source], out)
        return out

    def _writes(self, func: Any, args: tuple[Any, ...], kwargs: dict[str, Any], written: list[torch.Tensor]) -> Any:
        """Something else that writes: a constant, or what is not understood."""
        if func in _CONSTANTS:
            self._constant(written[0])
            return self._run(func, args, kwargs, written[0])
        ins = _tensors((args, kwargs))
        roots = self._roots_of(ins)
        for to in written:
            if (s := self._known(to)) and s.target and not all(self._known(t) for t in ins):
                self.written_from_elsewhere(s.name)
            if s or roots:
                self._put(to, Part(_box(to), None, roots, str(func)))
        out = self._run(func, args, kwargs, written[0]) if len(written) == 1 else func(*args, **kwargs)
        for t in _tensors(out):
            if roots and _key(t) is not None and self._known(t) is None:
                self._put(t, Part(_box(t), None, roots, str(func)))
        return out

    def _parts_of(self, storage: Storage, t: torch.Tensor, boxes: bool = True) -> list[Part]:
        """What an operation gets that reads this view."""
        if t.numel() == 0:
            return []
        if root := storage.root:
            same = t.element_size() == root.found.width
            root.views.add((int(t.storage_offset()), tuple(t.shape), tuple(t.stride())) if same else None)
            return [Part(_box(t), root)] if boxes else []
        parts = storage.parts.within(_box(t))
        storage.read |= bool(parts)
        return parts

    def _roots_of(self, tensors: Sequence[torch.Tensor]) -> tuple[Root, ...]:
        """Whatever may be in these views."""
        return roots_of(part for t in tensors if (s := self._known(t)) for part in self._parts_of(s, t))

    def _put(self, to: torch.Tensor, *parts: Part) -> None:
        """The parts are in `to` now, over what was there."""
        s = self._at(to)
        if s.root:  # the loader writes into a checkpoint tensor
            s.root.written = True
            for r in (s.root, *roots_of(parts)):
                self._opaque(r, Reason.VALUES, "the loader writes into it")
        else:
            for part in parts:
                if part.copy.elements:
                    s.put(part)
