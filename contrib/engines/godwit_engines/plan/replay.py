"""Records what the engine's loader computes from a layer's small tensors, such as nvfp4's global scales, and repeats it on others.

The copies by which the loader stacks them, one for each expert, become a single gather. The few operations that follow are
repeated on the same device, for many layers at once (plan/batched_ops.py). Whatever the loader has learnt from their values, such
as the result of a comparison, must come out the same again, since it might otherwise take another branch.
"""

from __future__ import annotations

import operator
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, TypeAlias
from unittest import mock

import numpy as np
import numpy.typing as npt
import torch
from torch.multiprocessing.reductions import StorageWeakRef
from torch.utils._python_dispatch import _pop_mode, _push_mode

from ..base.geometry import Unclear
from ..base.modes import VIEWS, Observer, callers_state
from ..trace.origins import map_nested, tensors_among, written_by
from ..base.reachable import bytes_of, key_of
from ..base.unfilled import ALLOCATIONS
from .batched_ops import Step, run_for_all

__all__ = ["Array", "Replay"]

Array: TypeAlias = npt.NDArray[Any]
aten = torch.ops.aten
_COPIES = {aten.copy_.default: 1, aten.fill_.Tensor: 1, aten.clone.default: 0, aten._to_copy.default: 0,
           aten.to.device: 0, aten.to.dtype_layout: 0}
"""Each with the number of the argument that it copies."""
_CONSTANTS = np.arange(256, dtype=np.uint8)
"""The gather reads from these bytes, followed by those of the small tensors."""
_STEPS_MAX, _STORAGE_BYTES_MAX, _ALIGN = 256, 8 << 20, 16


def _visible(out: Any) -> str:
    """What Python code can see of an operation's result."""
    return repr(map_nested(out, torch.Tensor, lambda tensor: tensor.shape))


def _repeat(step: Step) -> bool:
    """Runs a step for one layer. Returns whether Python code would see what it saw when that was recorded."""
    out = step.func(*step.args, **step.kwargs)
    if step.visible and _visible(out) != step.visible:
        return False
    for slot, result in zip(step.slots, tensors_among(out), strict=False):
        slot.copy_(result)
    return True


class Replay(Observer):
    """The operations are recorded with views of one arena on each device, which has a slot for each of the loader's storages.

    They are repeated in a matrix that has such an arena in each row."""

    def __init__(self) -> None:
        super().__init__()
        self._indices: dict[int, Array] = {}  # For storages that were only copied into, where each byte comes from.
        self._slots: dict[int, int] = {}  # For those that were computed with, their offsets in the arena.
        self._from_matrices: set[int] = set()
        self._arenas: dict[torch.device, tuple[torch.Tensor, Array]] = {}
        self._steps: list[Step] = []
        self._references: list[StorageWeakRef] = []  # They keep the storages' keys from being used again.
        self._lock, self._failure = threading.RLock(), ""

    def add_input(self, tensor: torch.Tensor, offset: int | None) -> None:
        """`offset` is where the argument of `gather` has its elements. Nothing that is repeated may read a tensor without one."""
        if offset is None:
            self._from_matrices.add(self._key(tensor))
        else:
            self._indices[self._key(tensor)] = np.zeros(tensor.untyped_storage().nbytes(), np.int64)
            self._index(tensor)[...] = np.arange(tensor.nbytes).reshape(*tensor.shape, -1) + len(_CONSTANTS) + offset

    def add_output(self, tensor: torch.Tensor) -> torch.Tensor | None:
        """Returns an output for `run`, which stands for the tensor's storage, unless that was not seen to come from any input."""
        if key_of(tensor) in self._from_matrices:
            raise Unclear("the loader derives another result from a matrix")
        return self._in_arena(bytes_of(tensor.untyped_storage())) if self._follows(tensor) else None

    @contextmanager
    def recording(self) -> Iterator[None]:
        def run(thread: threading.Thread, original: Callable[..., None] = threading.Thread.run) -> None:
            _push_mode(self)
            try:
                original(thread)
            finally:
                _pop_mode()

        def export(original: Callable[..., Any]) -> Callable[..., Any]:
            def call(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> Any:
                if self._follows(tensor):
                    self._failure = f"the loader reads a tensor with {original.__name__}()"
                return original(tensor, *args, **kwargs)
            return call

        exports: dict[str, Any] = {name: export(getattr(torch.Tensor, name))
                                   for name in ("numpy", "tolist", "data_ptr", "__dlpack__")}
        with mock.patch.object(threading.Thread, "run", run), mock.patch.multiple(torch.Tensor, **exports), self:
            yield
        if self._failure:
            raise Unclear(self._failure)

    @property
    def layer_bytes(self) -> int:
        """The memory that `run` needs for each layer."""
        return sum(len(index) for _, index in self._arenas.values())

    def gather(self, values: Array) -> list[torch.Tensor]:
        """Takes a row with the bytes of the small tensors for each layer, and returns the argument for `run`."""
        sources = np.concatenate((np.broadcast_to(_CONSTANTS, (len(values), len(_CONSTANTS))), values), 1)
        return [torch.from_numpy(sources.take(index, 1)) for _, index in self._arenas.values()]

    @torch.inference_mode()
    def run(self, layers: int, gathered: list[torch.Tensor], outputs: Iterable[torch.Tensor]) -> tuple[Array, list[torch.Tensor]]:
        """Returns which layers the loader would treat as it did the recorded one, and each output with a row for each layer."""
        def for_all(t: torch.Tensor) -> torch.Tensor:
            rows = arenas[t.device].view(t.dtype)
            return rows.as_strided((layers, *t.shape), (rows.shape[1], *t.stride()), t.storage_offset())

        is_alike = np.ones(layers, bool)
        arenas = {device: torch.empty_like(data, device=device).copy_(data, non_blocking=True)
                  for device, data in zip(self._arenas, gathered, strict=True)}
        with torch._C.DisableTorchFunction():  # The operations were recorded below that layer.
            for step in (step.mapped(for_all) for step in self._steps):
                if (is_done := run_for_all(step)) is True or (is_done is not False and is_done.all()):
                    continue
                for layer in np.flatnonzero(is_alike if is_done is False else is_alike & ~is_done.cpu().numpy()).tolist():
                    is_alike[layer] = _repeat(step.mapped(operator.itemgetter(layer)))
            return is_alike, list(map(for_all, outputs))

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        kwargs = kwargs or {}
        if func in VIEWS or func is aten._has_compatible_shallow_copy_type.default or not isinstance(func, torch._ops.OpOverload):
            return func(*args, **kwargs)
        with self._lock:
            given, written = tensors_among((args, kwargs)), written_by(func, args, kwargs)
            follows = not self._failure and func not in ALLOCATIONS and any(map(self._follows, given))
            is_copy = follows and bool(written) and self._note_copy(func, args, written[0])
            arguments = self._arguments(args, kwargs, written) if follows and written and not is_copy else None
            with callers_state(func):
                out = func(*args, **kwargs)
            keys, results = set(map(key_of, given)), tensors_among(out)
            if is_copy or (results and not written and keys.issuperset(map(key_of, results))):
                return out
            if not follows:
                self._from_matrices.update(map(self._key, (*written, *results)) if keys & self._from_matrices else ())
            elif written or not self._note_copy(func, args, out):
                in_arena, by_name = arguments or self._arguments(args, kwargs, [])
                slots = [self._in_arena(t, is_written=True) for t in results if not written]
                is_fixed = isinstance(out, torch.Tensor) and torch.Tag.dynamic_output_shape not in func.tags
                self._steps.append(Step(func, in_arena, by_name, slots, "" if is_fixed else _visible(out)))
                if func.namespace != "aten" or torch.Tag.inplace_view in func.tags or len(self._steps) > _STEPS_MAX:
                    self._failure = f"{func}, the loader's operation number {len(self._steps)}, cannot be repeated"
            return out

    def _key(self, tensor: torch.Tensor) -> int:
        self._references.append(StorageWeakRef(tensor.untyped_storage()))
        return key_of(tensor)

    def _follows(self, tensor: torch.Tensor) -> bool:
        return (key := key_of(tensor)) in self._indices or key in self._slots

    def _constant(self, tensor: torch.Tensor) -> Array:
        if key_of(tensor) in self._from_matrices or tensor.untyped_storage().nbytes() > _STORAGE_BYTES_MAX:
            self._failure = "the loader combines a small tensor with a matrix"
            raise Unclear(self._failure)
        return bytes_of(tensor.untyped_storage()).cpu().long().numpy()

    def _arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any], written: list[torch.Tensor]) -> Any:
        keys = set(map(key_of, written))
        return map_nested((args, kwargs), torch.Tensor, lambda tensor: self._in_arena(tensor, key_of(tensor) in keys))

    @torch.inference_mode()
    def _in_arena(self, t: torch.Tensor, is_written: bool = False) -> torch.Tensor:
        """A constant gets a new slot each time, since the loader may change it in between."""
        arena, index = self._arenas.get(t.device) or (t.new_empty(0, dtype=torch.uint8), np.arange(0))
        if (start := self._slots.get(key := self._key(t))) is None:
            start, is_followed = len(index), is_written or key in self._indices
            more = self._indices.pop(key) if key in self._indices else self._constant(t)
            if is_followed:
                self._slots[key] = start
            index = np.concatenate((index, more, np.zeros(-len(more) % _ALIGN, np.int64)))
            self._arenas[t.device] = arena.resize_(len(index)), index  # Earlier views follow their storage.
        return arena.view(t.dtype).as_strided(t.shape, t.stride(), start // t.itemsize + t.storage_offset())

    def _index(self, t: torch.Tensor) -> Array:
        """For each element of the view, where its bytes come from."""
        index = self._indices[key_of(t)].reshape(-1, t.itemsize)[t.storage_offset():]
        return np.lib.stride_tricks.as_strided(index, (*t.shape, t.itemsize), (*(s * 8 * t.itemsize for s in t.stride()), 8))

    def _note_copy(self, func: Any, args: tuple[Any, ...], to: torch.Tensor) -> bool:
        source = args[_COPIES[func]] if func in _COPIES else None
        if not isinstance(source, torch.Tensor) or key_of(source) not in self._indices or key_of(to) in self._slots:
            return False
        if source.dtype != to.dtype and (source.dtype, to.dtype) != (torch.bfloat16, torch.float32):
            return False
        if key_of(to) not in self._indices:
            self._indices[self._key(to)] = self._constant(to)
        zeros = to.itemsize - source.itemsize  # Widening bf16 puts so many bytes of zeros below each element.
        self._index(to)[..., :zeros], self._index(to)[..., zeros:] = 0, self._index(source)
        return True
