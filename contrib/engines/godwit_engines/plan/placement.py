"""A model's weights in memory that the daemon can write, and what was found of them as a declaration.

On a CPU the weights are moved into shared memory, a part at a time. The tensor objects stay the same and only their memory is
another, so that attributes and loaders hanging on them, and modules that share one, are as they were. On a GPU nothing moves.
"""

from __future__ import annotations

import ctypes
import functools
import itertools
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import godwit
import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from ..base.arrangement import Arrangement
from ..trace.comparing import differing
from ..base.geometry import Axis, Copy, Unclear, Window, windows_in_one_view
from ..base.reachable import bytes_of, is_on_gpu, key_of
from ..trace.recorder import Found, Reason, Recorder

__all__ = ["Declared", "DeviceRefused", "Placement", "Plan", "declare", "holds", "matrix_of", "named_weights", "pairs",
           "windows_of"]

_ALIGN = 64
_SEGMENT_BYTES = 256 << 20
"""Weights are moved in parts of about this size, or a 64th of the model. Each part is in memory twice for a moment."""
_INTEGERS = {1: torch.uint8, 2: torch.int16, 4: torch.int32, 8: torch.int64}
_OPAQUE = {Reason.UNUSED: godwit.Opaque.UNUSED, Reason.VALUES: godwit.Opaque.VALUES_CHANGE,
           Reason.OPERATION: godwit.Opaque.UNKNOWN_OPERATION}


class DeviceRefused(godwit.GodwitError):
    """libgodwit does not take a GPU's memory. The usual reason is that the GPU has not passed its self-test."""


def named_weights(model: nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    """Parameters, and the buffers that a checkpoint may hold; shared ones under each of their names."""
    yield from model.named_parameters(remove_duplicate=False)
    for prefix, module in model.named_modules():
        for name, buffer in module.named_buffers(recurse=False):
            if name not in module._non_persistent_buffers_set:
                yield f"{prefix}.{name}" if prefix else name, buffer


@dataclass
class Declared:
    """What was told to the daemon."""

    tensors: int = 0
    windows: int = 0
    opaque: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class Plan:
    """Where a checkpoint tensor lies, or why that cannot be said."""

    found: Found
    reason: Reason | None
    text: str
    windows: list[tuple[godwit.Segment | godwit.DeviceSegment, Window]] = field(default_factory=list)
    widened: list[tuple[godwit.Segment | godwit.DeviceSegment, Window]] = field(default_factory=list)
    """Windows in which a bf16 tensor lies as fp32."""


@dataclass(frozen=True)
class _Place:
    address: int
    device: torch.device
    shape: tuple[int, ...]
    stride: tuple[int, ...]
    dtype: torch.dtype
    size: int

    @staticmethod
    def of(t: torch.Tensor) -> _Place:
        last = sum((n - 1) * s for n, s in zip(t.shape, t.stride(), strict=True)) if t.numel() else -1
        return _Place(t.data_ptr(), t.device, tuple(t.shape), tuple(t.stride()), t.dtype, (last + 1) * t.element_size())

    def meets(self, address: int, size: int) -> bool:
        return self.address < address + size and address < self.address + self.size


@dataclass(frozen=True)
class _Area:
    """A storage that the daemon writes: its bytes, and how far behind the start of a segment they begin."""

    segment: godwit.Segment | godwit.DeviceSegment
    bytes: torch.Tensor
    start: int = 0


def _views(copy: Copy, memory: torch.Tensor, tensor: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """The elements of a copy as integers: in the bytes of its storage, and in the checkpoint tensor."""
    width = tensor.element_size()
    c, kind = copy.of_width(width), _INTEGERS[width]
    n, source = [a.n for a in c.axes], tensor.detach().contiguous().reshape(-1).view(kind)
    memory = memory[:len(memory) // width * width].view(kind)
    return (memory.as_strided(n, [a.target // width for a in c.axes], memory.storage_offset() + c.target // width),
            source.as_strided(n, [a.source // width for a in c.axes], source.storage_offset() + c.source // width))


def pairs(found: Found, tensor: torch.Tensor, memory: Callable[[int], torch.Tensor | None],
          ) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """For each copy of a checkpoint tensor, where it lies and what belongs there. `memory` gives a storage's bytes by its key."""
    for copies, widened in ((found.copies, False), (found.widened, True)):
        for key, copy in copies:
            if (there := memory(key)) is not None:
                yield _views(copy, there, tensor.float() if widened else tensor)


def matrix_of(tensor: torch.Tensor, w: Window) -> torch.Tensor:
    """The bytes of a window's rows, as a view of a contiguous checkpoint tensor."""
    width = tensor.element_size()
    return tensor.detach().view(-1, w.tensor_cols).view(torch.uint8)[w.row0:w.row0 + w.rows, w.col0 * width:(w.col0 + w.cols) * width]


def holds(found: Found, tensor: torch.Tensor, memory: Callable[[int], torch.Tensor | None]) -> bool:
    """Whether the checkpoint tensor lies in all the places that were found for it."""
    return not differing([found], {found.name: tensor}, memory)


def _return_freed_memory() -> None:
    """glibc keeps freed blocks of up to 32 MiB for itself, which would leave such weights in memory twice."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


@functools.lru_cache(1024)
def _windows_from_zero(copies: tuple[tuple[int, int, tuple[Axis, ...], int], ...], shape: tuple[int, ...]) -> list[list[Window]]:
    """The experts of all layers differ only in where they begin."""
    return windows_in_one_view([(Copy(width, source, 0, axes), element) for width, source, axes, element in copies], shape)


def windows_of(found: Found, keys: Container[int]) -> list[tuple[int, bool, Window]]:
    """The windows of a tensor's copies in these storages, each with its storage's key and whether it is widened."""
    copies = [(key, widened, c) for widened, some in ((False, found.copies), (True, found.widened)) for key, c in some if key in keys]
    each = _windows_from_zero(tuple([(c.width, c.source, c.axes, found.width << widened) for _, widened, c in copies]), found.shape)
    out = [(key, widened, w.shifted(c.target)) for (key, widened, c), some in zip(copies, each, strict=True) for w in some]
    return out + [(key, False, w) for key, w in found.rearranged if key in keys] if found.rearranged else out


class Placement:
    """One model of one rank. The engine must live as long as the model.

    On a CPU its parameters move into segments. On a GPU each storage is a segment where it lies; in_place: elsewhere too."""

    def __init__(self, engine: godwit.Engine, named: Iterable[tuple[str, torch.Tensor]], in_place: bool = False) -> None:
        self.engine, self.named = engine, list(named)
        devices = {str(t.device) for _, t in self.named}
        if len(devices) > 1:
            raise Unclear(f"the model is spread over {' and '.join(sorted(devices))}")
        self.in_place = in_place or bool(devices - {"cpu"})
        self.areas: dict[int, _Area] = {}
        """By the key that the recorder has of a storage."""
        self._keys: list[StorageWeakRef] = []  # keeps the keys of storages that have moved from being used again
        if not self.in_place:
            self.take([t for _, t in self.named])
        self.places = [(name, _Place.of(t)) for name, t in self.named]

    def take(self, tensors: Iterable[torch.Tensor]) -> None:
        """Lets the daemon write the storages of these tensors. Of a storage that moves, all views must be among them."""
        views: dict[int, dict[int, torch.Tensor]] = {}
        for t in (t for view in tensors for t in (view, view._base) if t is not None and key_of(t) == key_of(view)):
            views.setdefault(key_of(t), {})[id(t)] = t
        moving: list[list[torch.Tensor]] = []
        for key, same in views.items():
            storage = next(iter(same.values())).untyped_storage()
            if self.in_place or is_on_gpu(storage):
                self.areas[key] = _Area(self._device_segment(storage), bytes_of(storage))
            else:
                moving.append(list(same.values()))
        storage = None
        sizes = [-(-same[0].untyped_storage().nbytes() // _ALIGN) * _ALIGN for same in moving]
        limit, first, size = max(_SEGMENT_BYTES, sum(sizes) // 64), 0, 0
        for end, more in enumerate(sizes, 1):
            size += more
            if size >= limit or end == len(sizes):
                self._move(moving[first:end], sizes[first:end])
                first, size = end, 0
                _return_freed_memory()

    def _device_segment(self, storage: torch.UntypedStorage) -> godwit.DeviceSegment:
        try:
            return self.engine.device_segment(storage.data_ptr(), storage.nbytes())
        except godwit.GodwitError as error:
            raise DeviceRefused(error.code, str(error).removeprefix("cannot add the segment: ")) from error

    def _move(self, storages: Sequence[Sequence[torch.Tensor]], sizes: Sequence[int]) -> None:
        segment = self.engine.segment(max(sum(sizes), _ALIGN))
        for same, start in zip(storages, itertools.accumulate(sizes, initial=0), strict=False):
            old = same[0].untyped_storage()
            new = torch.from_numpy(segment.bytes[start:start + old.nbytes()]).copy_(bytes_of(old))
            self.areas[old._cdata] = self.areas[key_of(new)] = _Area(segment, new, start)
            self._keys.append(StorageWeakRef(old))
            for t in same:
                t.data = torch.empty(0, dtype=t.dtype, device="cpu").set_(
                    new.untyped_storage(), t.storage_offset(), t.shape, t.stride())

    def memory(self, key: int) -> torch.Tensor | None:
        """The bytes of a storage that the daemon writes."""
        return self.areas[key].bytes if key in self.areas else None

    def watch(self, recorder: Recorder) -> None:
        """Makes the parameters the recorder's targets."""
        for name, t in self.named:
            recorder.target(name, t)

    def holds(self, t: torch.Tensor) -> bool:
        """Whether it lies in memory that the daemon writes."""
        return any(t.device == a.bytes.device and 0 <= t.data_ptr() - a.bytes.data_ptr() < len(a.bytes)
                   for a in self.areas.values())

    # --- after loading ---

    def settle(self, model: nn.Module, recorder: Recorder, made: Mapping[str, Sequence[torch.Tensor]]) -> dict[str, str]:
        """Parameters may be others by now, and modules (by name) may have made tensors for themselves, out of what was loaded: as
        far as the recorder has seen how, the daemon will write them too. Gives the names of parameters that were loaded and whose
        bits went elsewhere, and what happened."""
        now = dict(named_weights(model))
        own = [(f"{module}.", t) for module, tensors in made.items() for t in tensors]
        others = [(n, t) for n, t in (*now.items(), *own) if t.numel() and recorder.wrote(t) and not self.holds(t)]
        for name, t in others:
            recorder.target(name, t)
        self.take(t for _, t in others)
        self.places += [(name, _Place.of(t)) for name, t in others]
        return {name: f"{name} was {'replaced' if name in now else 'removed'} after loading" for name, _ in self.named
                if name not in now or not self.holds(now[name])}

    def users(self, key: int, copy: Copy) -> list[str]:
        """Names of the parameters that a copy wrote into; a module's name and a dot for what it keeps to itself."""
        at = self.areas[key].bytes.data_ptr() + copy.target
        return [name for name, p in self.places if p.meets(at, copy.target_end() - copy.target)]

    def differs(self, found: Found, tensor: torch.Tensor) -> bool:
        """Whether the memory holds something else than the checkpoint, where the copies say it lies."""
        return not holds(found, tensor, self.memory)

    def write(self, found: Found, tensor: torch.Tensor) -> None:
        """Puts a checkpoint tensor into all the places that were found for it."""
        for there, bits in pairs(found, tensor, self.memory):
            there.copy_(bits)
        for key, w in found.rearranged:
            if (memory := self.memory(key)) is not None and isinstance(w.layout, Arrangement):
                w.layout.write(memory[w.base:], matrix_of(tensor, w))

    def plan(self, found: Sequence[Found], unsafe: Mapping[str, str], tensors: Mapping[str, torch.Tensor] | None = None,
             ) -> list[Plan]:
        """What to declare. `unsafe`: parameters (by name) that no tensor may be patched through, and why. `tensors`: the
        checkpoint, to leave out what was changed after loading instead of being refused for it."""
        out = []
        for f in found:
            plan = Plan(f, f.reason, f.text)
            if f.reason is None:
                there = [(key, c) for key, c in (*f.copies, *f.widened) if key in self.areas]
                hit = next((unsafe[u] for key, c in there for u in self.users(key, c) if u in unsafe), None) if unsafe else None
                try:
                    for key, widened, w in windows_of(f, self.areas):
                        area = self.areas[key]
                        (plan.widened if widened else plan.windows).append((area.segment, w.shifted(area.start)))
                    if hit is not None or ((f.copies or f.widened) and not there):
                        plan.reason, plan.text = Reason.OPERATION, hit or ("the memory that it was loaded into has "
                                                                           "been freed")
                    elif tensors is not None and self.differs(f, tensors[f.name]):
                        plan.reason, plan.text = Reason.VALUES, "its values are changed after loading"
                except Unclear as e:
                    plan.reason, plan.text = Reason.OPERATION, str(e)
            out.append(plan)
        return out


def _layout(w: Window, width: int, widened: bool) -> godwit.Layout | None:
    """None where two pitches say it."""
    if isinstance(w.layout, Arrangement):
        return w.layout.layout()
    if not widened:
        return godwit.Layout(width, godwit.Axis(w.layout[0]), godwit.Axis(w.layout[1]), 8 * width) if w.layout else None
    rows, cols = w.layout or (((0, w.row_pitch // 4),), ((0, w.col_pitch // 4),))
    return godwit.Layout(width, godwit.Axis(rows), godwit.Axis(cols), 32, codec=godwit.Codec.BF16_TO_F32)


def declare(engine: godwit.Engine, *models: Sequence[Plan]) -> Declared:
    """Tells the daemon, of one model or of several that were loaded from the same checkpoint (a draft model beside its target)."""
    out = Declared()
    layouts: dict[object, int] = {}
    by_identity: dict[tuple[int, int], int] = {}  # Hashing a layout takes longer than declaring a window.

    def layout_of(w: Window, width: int, widened: bool) -> int:
        if (key := (w.layout, w.row_pitch, w.col_pitch, width, widened)) not in layouts:
            layout = _layout(w, width, widened)
            layouts[key] = engine.layout(layout) if layout else 0
        if not widened:
            by_identity[id(w.layout), width] = layouts[key]
        return layouts[key]

    def add(number: int, width: int, windows: Sequence[tuple[godwit.Segment | godwit.DeviceSegment, Window]], widened: bool) -> None:
        for segment, w in windows:
            if widened or w.layout:
                layout = (not widened and by_identity.get((id(w.layout), width))) or layout_of(w, width, widened)
                engine.window(number, segment, base=w.base, rows=w.rows, cols=w.cols, row0=w.row0, col0=w.col0,
                              tensor_cols=w.tensor_cols, layout=layout)
            else:
                engine.window(number, segment, base=w.base, row_pitch=w.row_pitch, col_pitch=w.col_pitch, rows=w.rows, cols=w.cols,
                              row0=w.row0, col0=w.col0, tensor_cols=w.tensor_cols)
        out.windows += len(windows)

    tensors: dict[str, list[Plan]] = {}
    for plan in itertools.chain(*models):
        tensors.setdefault(plan.found.name, []).append(plan)
    for name, plans in tensors.items():
        used = plans
        if len(plans) > 1 or plans[0].reason is not None:
            used = [p for p in plans if p.reason is not Reason.UNUSED]
            wrong = next((p for p in used or plans if p.reason is not None), None)
            if wrong is not None and wrong.reason is not None:
                engine.opaque(name, _OPAQUE[wrong.reason])
                out.opaque[name] = f"{wrong.reason.value}: {wrong.text}" if wrong.text else wrong.reason.value
                continue
        found = used[0].found  # A model that was not given the tensor knows only its name.
        number = engine.declare(name, found.dtype, found.shape)
        out.tensors += 1
        for plan in used:
            add(number, found.width, plan.windows, False)
            if plan.widened:
                add(number, found.width, plan.widened, True)
    return out
