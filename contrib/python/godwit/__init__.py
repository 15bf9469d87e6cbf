"""The engine's side of Godwit, over libgodwit.so (ctypes); the trainer's is publisher.py. See contrib/python/README and godwit.h."""

from __future__ import annotations

import ctypes as c
import enum
import functools
import operator
import os
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any

import numpy as np
import numpy.typing as npt

from .errors import GodwitError
from .library import open_library
from ._version import Version
from .publisher import IN_DOUBT, Published, Publisher
from ._recoding import Recoder

__all__ = ["Axis", "Codec", "DEVICE_FAILED", "DeviceSegment", "Engine", "Event", "GodwitError", "IN_DOUBT", "Kind",
           "LOAD_FIRST", "Layout", "NOT_STAGED", "Notice", "Opaque", "Published", "Publisher", "Recoder", "Segment", "UNKNOWN",
           "UNRECOGNISED", "Version", "Wrote", "notice"]

UNKNOWN = 2**64 - 1
"""A version that is not known."""
DEVICE_FAILED = -85
"""Code of the error of attach and events() after a CUDA error that this process cannot recover from. It must be restarted."""
LOAD_FIRST = -81
"""Code of attach's error where a version is to be loaded before: events() gives RELOAD, and then attach is called again."""
UNRECOGNISED = -80
"""Code of attach's error after guard_unrecognised(True), if the weights are of no version that the daemon knows."""
NOT_STAGED = -15
"""Code of the error of read_staged, add_changes and prepared when the version no longer waits for them."""

# Storage of safetensors dtypes that numpy lacks is shown as unsigned integers of the same width.
_NUMPY: dict[str, str] = {
    "BOOL": "u1", "U8": "u1", "I8": "i1", "F8_E5M2": "u1", "F8_E4M3": "u1", "F8_E8M0": "u1", "F8_E4M3FNUZ": "u1",
    "F8_E5M2FNUZ": "u1", "I16": "<i2", "U16": "<u2", "F16": "<f2", "BF16": "<u2", "I32": "<i4", "U32": "<u4",
    "F32": "<f4", "C64": "<c8", "F64": "<f8", "I64": "<i8", "U64": "<u8", "F4": "u1",
}


class Kind(enum.IntEnum):
    """What the daemon wants, or has done."""

    PAUSE = 1
    RESUME = 2
    LOST = 3
    ATTACHED = 4
    REFUSED = 5
    POISONED = 6
    RELOAD = 7
    PREPARE = 8


class Wrote(enum.IntEnum):
    """What commits have written to a rank that prepares them."""

    NOTHING = 0
    PREPARED = 1
    """The version that was prepared last, with the changes that were added for it."""
    UNPREPARED = 2
    """Anything else. The loader has to take the copies before resumed()."""


class Opaque(enum.IntEnum):
    """Why a tensor cannot be patched in place."""

    VALUES_CHANGE = 1
    UNKNOWN_OPERATION = 2
    MOVES = 3
    UNUSED = 4


class Notice(enum.IntEnum):
    """What notice() tells the daemon about an engine."""

    FALLBACK = 1
    """The engine takes versions, or some tensors, by reloading from disk. The host stays healthy."""
    NOT_FOLLOWING = 2
    """The engine runs, but nothing makes it follow versions. The host is unhealthy."""
    STOPPED = 3
    """The engine has stopped serving until it is restarted. The host is unhealthy."""
    COST = 4
    """What the engine's layouts and options cost. It is shown while the host has no trouble with an engine."""
    INCOMPLETE = 5
    """Like STOPPED. The engine has not loaded all weights that it needs, so `godwit serve` does not start it again."""
    CANNOT_LOAD = 6
    """Like STOPPED. The engine cannot take a version while it runs, so `godwit serve` starts it from that version."""
    NO_MEMORY = 7
    """Like NOT_FOLLOWING. The engine has too little free memory to prepare a version."""
    HOOK_MISSING = 8
    """Like FALLBACK. The engine's release lacks a name that the plugin uses, so a slower route is taken."""
    HOOK_REQUIRED = 9
    """Like STOPPED. The engine's release lacks a name without which no route is safe, so `godwit serve` does not start it again."""


class Codec(enum.IntEnum):
    """How a part of an element becomes a unit (proto/MAP.md)."""

    SAME = 0
    XOR = 1
    VALUES = 2
    BF16_TO_F32 = 3
    F16_TO_F32 = 4
    E8M0_TO_F32 = 5
    F32_TO_E8M0 = 6


@dataclass(frozen=True)
class Axis:
    """One axis of a layout: (radix, stride) from the lowest digit on, the highest with radix 0; and a table, or none."""

    digits: Sequence[tuple[int, int]] = ()
    table: npt.NDArray[np.uint32] | None = None


@dataclass(frozen=True)
class Layout:
    """Where the elements of a matrix lie that the engine has rearranged; proto/MAP.md says what the fields mean."""

    width: int
    rows: Axis
    cols: Axis
    unit_bits: int
    parts: int = 1
    parts_axis: int = 0
    codec: Codec = Codec.SAME
    xor_bits: int = 0
    values: bytes | None = None


@dataclass(frozen=True)
class Event:
    """One of Engine.events()."""

    kind: Kind
    version: int
    run: bytes
    error: int
    text: str


class _Info(c.Structure):
    _fields_ = [
        ("size", c.c_size_t), ("engine", c.c_char_p), ("engine_version", c.c_char_p), ("quantisation", c.c_char_p),
        ("device", c.c_char_p), ("rank", c.c_uint32), ("ranks", c.c_uint32), ("in_process", c.c_int),
        ("instance", c.c_uint8 * 16), ("run", c.c_uint8 * 16), ("version", c.c_uint64),
        ("address", c.c_char_p), ("loader_copies", c.c_int), ("keeps_kv_cache", c.c_uint64),
        ("converts_to", c.c_char_p),
    ]


_WINDOW = struct.Struct("@I8QI2Q")
"""struct godwit_window. A model has hundreds of thousands, and this is several times faster than a Structure."""


@functools.lru_cache(1024)
def _description(dtype: str, shape: tuple[int, ...]) -> tuple[bytes, int, c.Array[c.c_uint64]]:
    return dtype.encode(), len(shape), (c.c_uint64 * max(len(shape), 1))(*shape)


class _Digit(c.Structure):
    _fields_ = [("radix", c.c_uint64), ("stride", c.c_uint64)]


class _Axis(c.Structure):
    _fields_ = [("digits", c.POINTER(_Digit)), ("digit_n", c.c_size_t), ("table", c.POINTER(c.c_uint32)),
                ("table_n", c.c_size_t)]


class _Layout(c.Structure):
    _fields_ = [("size", c.c_size_t), ("width", c.c_uint32), ("parts", c.c_uint32), ("parts_axis", c.c_uint32),
                ("unit_bits", c.c_uint32), ("codec", c.c_int), ("xor_bits", c.c_uint64),
                ("values", c.POINTER(c.c_uint8)), ("rows", _Axis), ("cols", _Axis)]


def _axis(axis: Axis) -> _Axis:
    """Refers to memory of `axis` and of the arrays that it makes, which ctypes keeps."""
    digits = (_Digit * max(len(axis.digits), 1))(*axis.digits)
    out = _Axis(digits=digits, digit_n=len(axis.digits))
    if axis.table is not None:
        entries = np.ascontiguousarray(axis.table, dtype=np.uint32)
        out.table, out.table_n = entries.ctypes.data_as(c.POINTER(c.c_uint32)), entries.size
    return out


class _Event(c.Structure):
    _fields_ = [("kind", c.c_int), ("err", c.c_int), ("version", c.c_uint64), ("run", c.c_uint8 * 16),
                ("text", c.c_char * 512)]


def _load() -> c.CDLL:
    lib = open_library()
    handle, u32, u64 = c.c_void_p, c.c_uint32, c.c_uint64
    calls: dict[str, tuple[Any, list[Any]]] = {
        "new": (c.c_int, [c.POINTER(handle), c.c_char_p, c.POINTER(_Info)]),
        "free": (None, [handle]),
        "detach": (c.c_int, [handle]),
        "notice": (c.c_int, [c.c_char_p, c.c_int, c.c_char_p]),
        "add_segment": (c.c_int, [handle, u64, c.POINTER(c.c_void_p), c.POINTER(u32)]),
        "take_segment": (c.c_int, [handle, c.c_int, u64, c.POINTER(c.c_void_p), c.POINTER(u32)]),
        "add_device_segment": (c.c_int, [handle, u64, u64, c.POINTER(u32)]),
        "add_tensor": (c.c_int, [handle, c.c_char_p, c.c_char_p, c.c_uint, c.POINTER(u64), c.POINTER(u32)]),
        "add_window": (c.c_int, [handle, u32, c.c_char_p]),
        "add_layout": (c.c_int, [handle, c.POINTER(_Layout), c.POINTER(u32)]),
        "add_whole": (c.c_int, [handle, u32, u32, u64]),
        "add_opaque": (c.c_int, [handle, c.c_char_p, c.c_int]),
        "add_directory": (c.c_int, [handle, c.c_char_p]),
        "attach": (c.c_int, [handle, c.c_int]),
        "next": (c.c_int, [handle, c.POINTER(_Event), c.c_int]),
        "fd": (c.c_int, [handle]),
        "paused": (c.c_int, [handle]),
        "resumed": (c.c_int, [handle]),
        "reloaded": (c.c_int, [handle, c.c_int]),
        "version": (u64, [handle]),
        "run": (c.POINTER(c.c_uint8), [handle]),
        "error": (c.c_char_p, [handle]),
        "prepare_commits": (c.c_int, [handle]),
        "read_staged": (c.c_int, [handle, u32, u64, u64, c.c_void_p, c.POINTER(u64)]),
        "add_changes": (c.c_int, [handle, u64, u64, c.c_int, u64, c.c_void_p, c.c_void_p, c.c_void_p]),
        "prepared": (c.c_int, [handle, c.c_int]),
        "take_written": (c.c_int, [handle, c.POINTER(u64), c.POINTER(u64)]),
        "stalled": (None, [handle, u64]),
        "read_changes": (c.c_int, [handle, u32, u64, u64, c.c_void_p, c.POINTER(u64)]),
        "guard_unrecognised": (None, [handle, c.c_int]),
    }
    for name, (result, arguments) in calls.items():
        function = getattr(lib, f"godwit_engine_{name}")
        function.restype, function.argtypes = result, arguments
    lib.godwit_strerror.restype, lib.godwit_strerror.argtypes = c.c_char_p, [c.c_int]
    return lib


def notice(socket_path: str, kind: Notice, text: str) -> None:
    """Has `godwit health` show the text for 10 s; repeat it while it is true. Raises GodwitError when no daemon listens."""
    lib = _load()
    err = lib.godwit_engine_notice(os.fsencode(socket_path), int(kind), text.encode(errors="replace"))
    if err:
        raise GodwitError(err, f"cannot send a notice to {socket_path}: {lib.godwit_strerror(err).decode()}")


class Segment:
    """Memory that the daemon can write. `bytes` is it, as a numpy array; it must not be used after the engine's close."""

    def __init__(self, number: int, memory: int, size: int) -> None:
        self.number = number
        self.bytes: npt.NDArray[np.uint8] = np.ctypeslib.as_array((c.c_uint8 * size).from_address(memory))


@dataclass(frozen=True)
class DeviceSegment:
    """GPU memory of the engine's own."""

    number: int


class Engine:
    """One rank of an inference engine: a worker, or (loader_copies) host copies of tensors for the engine's own loader."""

    def __init__(self, socket_path: str, *, name: str = "python", name_version: str = "", quantisation: str = "",
                 rank: int = 0, ranks: int = 1, instance: bytes = bytes(16), in_process: bool = False,
                 run: bytes = bytes(16), version: int = UNKNOWN, address: str = "", loader_copies: bool = False,
                 keeps_kv_cache: bool = False, converts_to: str = "") -> None:
        self._lib = _load()
        self._handle = c.c_void_p()
        info = _Info(size=c.sizeof(_Info), engine=name.encode(), engine_version=name_version.encode(),
                     quantisation=quantisation.encode(), rank=rank, ranks=ranks, in_process=in_process, version=version,
                     address=address.encode(), loader_copies=loader_copies, keeps_kv_cache=keeps_kv_cache,
                     converts_to=converts_to.encode())
        info.instance[:] = instance
        info.run[:] = run
        err = self._lib.godwit_engine_new(c.byref(self._handle), os.fsencode(socket_path), c.byref(info))
        if err:
            raise GodwitError(err, self._lib.godwit_strerror(err).decode())

    def _check(self, result: int) -> int:
        if result < 0:
            text = self._lib.godwit_engine_error(self._handle).decode(errors="replace")
            raise GodwitError(result, text or self._lib.godwit_strerror(result).decode())
        return result

    def close(self) -> None:
        """Detaches and unmaps the segments: arrays over them are dead."""
        if self._handle:
            self._lib.godwit_engine_free(self._handle)
            self._handle = c.c_void_p()

    def detach(self) -> None:
        """Leaves the daemon for good, so that its gate refuses requests. The segments stay mapped until close()."""
        self._check(self._lib.godwit_engine_detach(self._handle))

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None,
                 trace: TracebackType | None) -> None:
        self.close()

    # --- declaring ---

    def segment(self, size: int, fd: int | None = None) -> Segment:
        """A new segment of zeros, or (fd) a memfd of the caller's own, whose size gets sealed."""
        memory, number = c.c_void_p(), c.c_uint32()
        if fd is None:
            self._check(self._lib.godwit_engine_add_segment(self._handle, size, c.byref(memory), c.byref(number)))
        else:
            self._check(self._lib.godwit_engine_take_segment(self._handle, fd, size, c.byref(memory), c.byref(number)))
        return Segment(number.value, int(memory.value or 0), size)

    def device_segment(self, address: int, size: int) -> DeviceSegment:
        """GPU memory that is there already, as `tensor.data_ptr()` and `tensor.nbytes` say; it must stay until close."""
        number = c.c_uint32()
        self._check(self._lib.godwit_engine_add_device_segment(self._handle, address, size, c.byref(number)))
        return DeviceSegment(number.value)

    def _tensor(self, name: str, dtype: str, shape: Sequence[int]) -> int:
        number = c.c_uint32()
        if err := self._lib.godwit_engine_add_tensor(self._handle, name.encode(), *_description(dtype, tuple(shape)), number):
            self._check(err)
        return number.value

    def array(self, dtype: str, shape: Sequence[int], segment: Segment, offset: int) -> npt.NDArray[Any]:
        """That part of the segment in C order, as numpy sees the dtype's storage."""
        kind = np.dtype(_NUMPY[dtype])
        if dtype == "F4":
            shape = [*shape[:-1], shape[-1] // 2]
        count = int(np.prod(shape, dtype=np.uint64)) if len(shape) else 1
        return segment.bytes[offset:offset + count * kind.itemsize].view(kind).reshape(shape)

    def tensor(self, name: str, dtype: str, shape: Sequence[int], segment: Segment, offset: int) -> npt.NDArray[Any]:
        """A whole tensor in C order at that byte of the segment; the array to load it into and compute with."""
        self.place(name, dtype, shape, segment, offset)
        return self.array(dtype, shape, segment, offset)

    def place(self, name: str, dtype: str, shape: Sequence[int], segment: Segment | DeviceSegment, offset: int) -> None:
        """The same where the caller has the tensor: in GPU memory."""
        self._check(self._lib.godwit_engine_add_whole(self._handle, self._tensor(name, dtype, shape), segment.number,
                                                      offset))

    def tensor_slice(self, name: str, dtype: str, shape: Sequence[int], segment: Segment, offset: int, axis: int,
                     start: int, stop: int) -> npt.NDArray[Any]:
        """The slice [start, stop) of one axis, packed in C order. `shape` is the whole tensor's."""
        if dtype == "F4":
            raise ValueError("an F4 tensor cannot be mapped as a slice; map it in full, or use window() with sizes "
                             "in bytes")
        width = np.dtype(_NUMPY[dtype]).itemsize
        rows = int(np.prod(shape[:axis], dtype=np.uint64))
        inner = int(np.prod(shape[axis + 1:], dtype=np.uint64))
        cols = (stop - start) * inner
        self.window(self._tensor(name, dtype, shape), segment, base=offset, row_pitch=cols * width, col_pitch=width,
                    rows=rows, cols=cols, row0=0, col0=start * inner, tensor_cols=shape[axis] * inner)
        return self.array(dtype, [*shape[:axis], stop - start, *shape[axis + 1:]], segment, offset)

    def declare(self, name: str, dtype: str, shape: Sequence[int]) -> int:
        """A tensor whose windows follow, by window(); its number."""
        return self._tensor(name, dtype, shape)

    def layout(self, layout: Layout) -> int:
        """A layout for window(); its number."""
        number = c.c_uint32()
        values = None if layout.values is None else (c.c_uint8 * len(layout.values))(*layout.values)
        if values is not None and len(values) != (16 if layout.unit_bits == 4 else 256):
            raise ValueError("values must have 16 entries for 4-bit units, and 256 entries otherwise")
        raw = _Layout(size=c.sizeof(_Layout), width=layout.width, parts=layout.parts, parts_axis=layout.parts_axis,
                      unit_bits=layout.unit_bits, codec=int(layout.codec), xor_bits=layout.xor_bits,
                      values=values, rows=_axis(layout.rows), cols=_axis(layout.cols))
        self._check(self._lib.godwit_engine_add_layout(self._handle, c.byref(raw), c.byref(number)))
        return number.value

    def window(self, tensor: int, segment: Segment | DeviceSegment, *, base: int, row_pitch: int = 0, col_pitch: int = 0, rows: int,
               cols: int, row0: int, col0: int, tensor_cols: int, layout: int = 0, from_row: int = 0,
               from_col: int = 0) -> None:
        """A rectangle of a tensor; godwit.h says what the numbers mean."""
        try:
            w = _WINDOW.pack(segment.number, base, row_pitch, col_pitch, rows, cols, row0, col0, tensor_cols, layout, from_row,
                             from_col)
        except struct.error:  # The library says what is wrong with a negative number.
            w = _WINDOW.pack(segment.number, *(n % 2**64 for n in (base, row_pitch, col_pitch, rows, cols, row0, col0, tensor_cols)),
                             layout % 2**32, from_row % 2**64, from_col % 2**64)
        if err := self._lib.godwit_engine_add_window(self._handle, tensor, w):
            self._check(err)

    def opaque(self, name: str, why: Opaque) -> None:
        """A checkpoint tensor that cannot be patched in place, or is not used."""
        self._check(self._lib.godwit_engine_add_opaque(self._handle, name.encode(), int(why)))

    def directory(self, path: str | os.PathLike[str]) -> None:
        """Names a directory from which the engine has read its configuration and tokenizer; godwit.h has the details."""
        self._check(self._lib.godwit_engine_add_directory(self._handle, os.fsencode(path)))

    # --- running ---

    def attach(self, timeout: float | None = None) -> int:
        """Waits until a daemon has proven the weights; the version that they are."""
        self._check(self._lib.godwit_engine_attach(self._handle, -1 if timeout is None else int(timeout * 1000)))
        return self.version

    def guard_unrecognised(self, guards: bool) -> None:
        """While it is on, attach() raises UNRECOGNISED where it would let an anchor overwrite the weights. godwit.h says why."""
        self._lib.godwit_engine_guard_unrecognised(self._handle, guards)

    def events(self, timeout: float | None = 0) -> Iterator[Event]:
        """What there is now; waits up to `timeout` for the first (None: until one comes)."""
        raw, wait = _Event(), -1 if timeout is None else int(timeout * 1000)
        while self._check(self._lib.godwit_engine_next(self._handle, c.byref(raw), wait)):
            yield Event(Kind(raw.kind), raw.version, bytes(raw.run), raw.err, raw.text.decode(errors="replace"))
            wait = 0

    def fileno(self) -> int:
        """Readable when events() has something; for select and event loops."""
        return int(self._lib.godwit_engine_fd(self._handle))

    def paused(self) -> None:
        """After PAUSE: nothing computes with the weights any more."""
        self._check(self._lib.godwit_engine_paused(self._handle))

    def resumed(self) -> None:
        """After RESUME."""
        self._check(self._lib.godwit_engine_resumed(self._handle))

    def reloaded(self, error: int = 0) -> None:
        """After RELOAD, whose text is the folder: it is loaded, or (error) could not be."""
        self._check(self._lib.godwit_engine_reloaded(self._handle, error))

    def stalled(self, seconds: float) -> None:
        """Adds time that an update has taken from serving outside a pause. The daemon reports it with the next pause."""
        self._lib.godwit_engine_stalled(self._handle, round(max(seconds, 0) * 1e9))

    def prepare_commits(self) -> None:
        """Asks for PREPARE events (godwit.h, "Preparing")."""
        self._check(self._lib.godwit_engine_prepare_commits(self._handle))

    def read_staged(self, segment: Segment, offset: int, size: int, out: npt.NDArray[np.uint8] | None = None) -> int:
        """Fills `out` with these bytes of the segment as the commit will leave them. Returns how many of them it writes."""
        if out is not None and not (out.nbytes == size and out.flags.c_contiguous and out.flags.writeable):
            raise ValueError(f"out must be a writable, contiguous array of {size} bytes")
        changed = c.c_uint64()
        self._check(self._lib.godwit_engine_read_staged(self._handle, segment.number, offset, size,
                                                        None if out is None else out.ctypes.data, c.byref(changed)))
        return changed.value

    def read_changes(self, segment: Segment, offset: int, size: int, most: int) -> npt.NDArray[np.int64]:
        """Lists what the commit writes among these bytes, as godwit.h describes. It fails for more than `most` changes."""
        for room in min(most, size // 64 + 16384), most:  # The first usually suffices, and is quicker to allocate.
            changes, count = np.empty(room, np.int64), c.c_uint64(room)
            if not (err := self._lib.godwit_engine_read_changes(self._handle, segment.number, offset, size, changes.ctypes.data,
                                                                c.byref(count))):
                return changes[:count.value]
        raise GodwitError(err, f"cannot list the changes in room for {most}: {self._lib.godwit_strerror(err).decode()}")

    def add_changes(self, address: int, size: int, on_gpu: bool, offsets: npt.ArrayLike, old: npt.ArrayLike,
                    new: npt.ArrayLike) -> None:
        """Has the commit change the bytes at these rising offsets, in memory that is no part of a segment."""
        self.add_changes_to_many([(address, size, on_gpu)], [np.size(offsets)], offsets, old, new)

    def add_changes_to_many(self, areas: Sequence[tuple[int, int, bool]], counts: Sequence[int], offsets: npt.ArrayLike,
                            old: npt.ArrayLike, new: npt.ArrayLike) -> None:
        """Works as `add_changes` for each (address, size, on_gpu), which gets the next `counts[i]` entries of the arrays."""
        columns = [np.ascontiguousarray(offsets, np.uint64), *(np.ascontiguousarray(bits, np.uint8) for bits in (old, new))]
        counts = list(map(operator.index, counts))  # ctypes takes no integer of numpy for an address.
        if len(counts) != len(areas) or min(counts, default=0) < 0:
            raise ValueError("each area needs a count that is not negative")
        if {column.size for column in columns} != {sum(counts)}:
            raise ValueError("offsets, old and new must have the same length, which is the sum of the counts")
        at, was, now = (column.ctypes.data for column in columns)
        for area, count in zip(areas, counts, strict=True):
            self._check(self._lib.godwit_engine_add_changes(self._handle, *area, count, at, was, now))
            at, was, now = at + 8 * count, was + count, now + count

    def prepared(self, out_of_memory: bool = False) -> None:
        """Ends what PREPARE began. With `out_of_memory` the daemon does not commit, and stages the version again later."""
        self._check(self._lib.godwit_engine_prepared(self._handle, out_of_memory))

    def take_written(self) -> tuple[Wrote, int, int]:
        """What commits have written since the last call, and the bytes that they stored in the segments and elsewhere."""
        staged, prepared = c.c_uint64(), c.c_uint64()
        wrote = self._check(self._lib.godwit_engine_take_written(self._handle, c.byref(staged), c.byref(prepared)))
        return Wrote(wrote), staged.value, prepared.value

    @property
    def version(self) -> int:
        """What the weights are; UNKNOWN before the first attach, inside a pause and while poisoned."""
        return int(self._lib.godwit_engine_version(self._handle))

    @property
    def run(self) -> bytes:
        """Which run the version is of: another may come to the same number with other weights."""
        return bytes(self._lib.godwit_engine_run(self._handle)[:16])
