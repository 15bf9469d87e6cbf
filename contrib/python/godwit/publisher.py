"""The trainer's side of Godwit, over libgodwit.so. See contrib/python/README and proto/PUBLISH.md."""

from __future__ import annotations

import ctypes as c
import functools
import itertools
import logging
import math
import operator
import os
import sys
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from . import at_exit
from .errors import GodwitError
from .hub import Checkpoint
from .library import open_library
from .staging import BUFFER_BYTES, Staging, needs_staging
from .tensors import Shape, View, Viewer, boxes, is_distributed, local_slices

IN_DOUBT = -86
"""Code of the one error after which the version may be published: put it again under its number."""

_NO_SUCH_TENSOR = -3
_NONE = 2**64 - 1
_PARTIAL, _REWIND, _BACKGROUND = 1, 2, 4
_TIED = "lm_head.weight"  # a checkpoint that lacks it has it in its embeddings
_EMBEDDINGS = ("embed_tokens.weight", "wte.weight", "word_embeddings.weight", "backbone.embeddings.weight", "shared.weight")
_TIE_ROWS = 64  # that are compared: training moves every row of a head that has come loose


class Spec(NamedTuple):
    """A tensor as the checkpoint has it."""

    dtype: str
    shape: Shape


class Slicing(NamedTuple):
    """What the checkpoint makes of master weights, and where they may be cut. See godwit_slicing in godwit.h."""

    dtype: str | None
    rows: int
    columns: int
    key: int
    fused: int


class Published(NamedTuple):
    """A version that is durable and announced. already: it was before, under that number and with just this content."""

    run: str
    version: int
    changed: int
    elements: int
    patch_bytes: int
    already: bool


class _Info(c.Structure):
    _fields_ = [("size", c.c_size_t), ("daemon", c.c_char_p), ("secret", c.c_char_p), ("policy", c.c_char_p),
                ("run_name", c.c_char_p), ("checkpoint", c.c_char_p), ("first_version", c.c_uint64),
                ("rank", c.c_uint32), ("ranks", c.c_uint32), ("timeout_ms", c.c_uint32), ("project", c.c_char_p),
                ("keep_scales", c.c_int), ("keep", c.c_char_p), ("progress", c.c_int), ("flags", c.c_uint64)]


class _Part(c.Structure):
    _fields_ = [("size", c.c_size_t), ("name", c.c_char_p), ("dtype", c.c_char_p), ("dims", c.c_uint),
                ("shape", c.POINTER(c.c_uint64)), ("start", c.POINTER(c.c_uint64)), ("bits", c.c_void_p),
                ("bytes", c.c_uint64), ("peak", c.POINTER(c.c_float))]


class _Slicing(c.Structure):
    _fields_ = [("size", c.c_size_t), ("dtype", c.c_char_p), ("rows", c.c_uint64), ("columns", c.c_uint64),
                ("key", c.c_uint32), ("fused", c.c_uint32), ("axis", c.c_uint32), ("slices", c.c_uint32)]


class _Result(c.Structure):
    _fields_ = [("run", c.c_uint8 * 16), ("version", c.c_uint64), ("changed", c.c_uint64), ("elements", c.c_uint64),
                ("patch_bytes", c.c_uint64), ("already", c.c_int)]


def _load() -> c.CDLL:
    lib = open_library()
    calls: dict[str, tuple[Any, list[Any]]] = {
        "new": (c.c_int, [c.POINTER(_Info)]), "free": (None, []), "connect": (c.c_int, []),
        "begin": (c.c_int, [c.c_uint64, c.c_uint]), "put": (c.c_int, [c.POINTER(_Part)]), "end": (c.c_int, []),
        "wait": (c.c_int, [c.c_int]), "abort": (None, [c.c_char_p]), "tensor": (c.POINTER(_Part), [c.c_uint32]),
        "newest": (c.c_uint64, []), "result": (c.POINTER(_Result), []), "error": (c.c_char_p, []),
        "note": (c.c_char_p, []), "put_many": (c.c_int, [c.POINTER(c.POINTER(_Part)), c.c_size_t]),
        "slicing": (c.c_int, [c.c_char_p, c.c_uint, c.POINTER(_Slicing)]),
    }
    for name, (result, arguments) in calls.items():
        function = getattr(lib, f"godwit_publisher_{name}")
        function.restype, function.argtypes = result, [c.c_void_p, *arguments]
    return lib


def _put_many(lib: c.CDLL, handle: c.c_void_p, parts: list[_Part]) -> None:
    if code := lib.godwit_publisher_put_many(handle, (c.POINTER(_Part) * len(parts))(*map(c.pointer, parts)), len(parts)):
        raise GodwitError(code, lib.godwit_publisher_error(handle).decode(errors="replace"))


def _is_answered(lib: c.CDLL, handle: c.c_void_p, timeout_ms: int) -> bool:
    if (code := lib.godwit_publisher_wait(handle, timeout_ms)) < 0:
        raise GodwitError(code, lib.godwit_publisher_error(handle).decode(errors="replace"))
    return bool(code)


def _wait_for_answer(lib: c.CDLL, handle: c.c_void_p) -> None:
    while not _is_answered(lib, handle, 200):
        pass


_dropped: dict[object, list[c.c_void_p]] = {}
"""Publishers that were garbage-collected before the result of their last version was read, by daemon and policy."""


def _release(lib: c.CDLL, handle: c.c_void_p, target: object) -> None:
    if at_exit.is_pending(handle.value):
        _dropped.setdefault(target, []).append(handle)
    else:
        lib.godwit_publisher_free(handle)


def _reap_dropped(lib: c.CDLL, target: object) -> None:
    """A later version has begun, so the errors of these publishers are only logged."""
    for handle in _dropped.pop(target, ()):
        try:
            if not at_exit.is_pending(handle.value) or _is_answered(lib, handle, 200):
                at_exit.forget(handle.value)
        except GodwitError as error:
            at_exit.forget(handle.value)
            logging.getLogger("godwit").error("godwit: an earlier version was not published: %s", error)
        _release(lib, handle, target)


def _number(version: int) -> int:
    if not 0 <= version < 2**63:
        raise ValueError(f"{version} is not a valid version number")
    return version


class Publisher:
    """One rank of a trainer; for one thread at a time.

    run         the trainer's name for its run: the same name continues it, another begins a new one. None: whichever there is
    checkpoint  what the engines loaded, as a path or a Hugging Face model name; the run begins with it as `first_version`,
                or must have begun with it. Every rank that can read it takes the old bits of its first version from there
    rewind      the trainer holds `checkpoint`: a run that has begun goes back to it, and abandons its later versions
    daemon      a host of `godwit up`, or the folder of godwitd's sockets ($GODWIT_RUN, /run/godwit); with `secret`, a file, its host:port
    timeout     seconds for which the daemon, or all other ranks, may be silent
    project     the format of `godwit project` that the checkpoint must have; masters are converted with or without it
    keep_scales its scales stay while they fit, for smaller patches; only on the daemon's host
    keep        shell patterns for tensors that the trainer never loads; they keep the checkpoint's bits
    progress    rank 0 draws a bar on stderr, if that is a terminal, for work that takes over a second
    """

    def __init__(self, run: str | None = None, *, checkpoint: str | os.PathLike[str] | None = None, first_version: int = 0,
                 policy: str | None = None, rank: int = 0, ranks: int = 1, daemon: str | os.PathLike[str] | None = None,
                 secret: str | os.PathLike[str] | None = None, timeout: float = 600, project: str | None = None,
                 keep_scales: bool = False, keep: str | Iterable[str] = (), progress: bool = True, rewind: bool = False) -> None:
        self._lib, self._handle, self._viewer = _load(), c.c_void_p(), Viewer()
        self._ended, self._begun, self.project, self._note = False, 0, project, b""
        self.rank, self.ranks, self.checkpoint = rank, max(1, ranks), checkpoint
        self._staging = Staging(functools.partial(_put_many, self._lib, self._handle))
        self._contents: _Contents | None = None
        self._last_ended: tuple[bytes, int] | None = None
        base = Checkpoint(checkpoint, may_begin_run=rank == 0 and secret is None)
        texts = (None if text is None else os.fsencode(text) for text in (daemon, secret, policy, run, base.path))
        info = _Info(c.sizeof(_Info), *texts, _number(first_version), rank, ranks, math.ceil(min(1000 * timeout, 2**31)),
                     project.encode() if project else None, keep_scales,
                     (keep if isinstance(keep, str) else ",".join(keep)).encode(), progress, _REWIND * bool(rewind))
        if self._lib.godwit_publisher_new(c.byref(self._handle), c.byref(info)):
            raise MemoryError
        self._target = info.daemon, info.policy
        self._free = weakref.finalize(self, _release, self._lib, self._handle, self._target)
        with base.explaining_errors():
            self._do("connect")
            # A caller that names neither a run nor a checkpoint has asked for the current run, so that is no surprise.
            self._answer(logging.INFO if run is None and checkpoint is None else logging.WARNING)

    def _call(self, name: str, *arguments: Any) -> Any:
        if not self._free.alive:
            raise ValueError("the publisher is closed")
        self._staging.pause()
        return getattr(self._lib, f"godwit_publisher_{name}")(self._handle, *arguments)

    def _do(self, name: str, *arguments: Any) -> int:
        code: int = self._call(name, *arguments)
        if code < 0:
            self._ended = False
            raise GodwitError(code, self._call("error").decode(errors="replace"))
        return code

    def _answer(self, level: int = logging.WARNING) -> None:
        while not self._do("wait", 200):  # in between, signals are handled
            self._log_note(logging.WARNING)
        self._log_note(level)

    def _log_note(self, level: int) -> None:
        note, self._note = self._note, self._call("note")
        if self._note not in (note, b""):  # The same remark at every step is logged once.
            logging.getLogger("godwit").log(level, "godwit: %s", self._note.decode(errors="replace"))

    @property
    def newest(self) -> int | None:
        """The run's newest version as last heard; None where it had not begun."""
        version: int = self._call("newest")
        return None if version == _NONE else version

    @contextmanager
    def version(self, number: int | None = None, *, partial: bool = False, wait: bool = True,
                rewind: bool = False, background: bool = False) -> Iterator[Version]:
        """A version, the next by default; all ranks call it alike. It is published where the block ends without an exception.

        partial: tensors that no rank puts stay as they are, unless they are tied to one that is put.
        Without `wait` the block ends as soon as this rank's part is compared. It is then encoded and sent in the
        background, and an error comes from wait(), close() or the next version(). If none is called,
        the process waits at its exit, and exits with 1 after an error.
        rewind: the trainer has resumed from step `number`, so the run's versions from that one on are abandoned.
        """
        last_ended, self._last_ended = self._last_ended if self._ended else None, None
        try:
            self._ended = False
            at_exit.forget(self._handle.value)
            self._do("begin", _NONE if number is None else _number(number),
                     _PARTIAL * bool(partial) | _REWIND * bool(rewind) | _BACKGROUND * bool(background))
            self._answer()
            self._begun += 1
            _reap_dropped(self._lib, self._target)
            run = bytes(self._call("result").contents.run)
            if last_ended != (run, self.newest):  # Only a version that came from elsewhere can have other tensors.
                self._contents = None
            version = Version(self)
            yield version
            self._staging.finish()
        except BaseException as e:
            self._staging.discard()
            self._call("abort", f"{type(e).__name__}: {e}".encode(errors="replace"))
            raise
        self._do("end")
        self._ended, self._last_ended = True, (run, version.number)
        self._wait_at_exit()
        at_exit.guard_immediate_exit(self._lib)
        if wait:
            version.published = self.wait()

    def _wait_at_exit(self) -> None:
        at_exit.wait_for(self._handle.value, functools.partial(_wait_for_answer, self._lib, self._handle))

    def publish(self, tensors: Iterable[tuple[str, Any]] | Mapping[str, Any], number: int | None = None, *,
                partial: bool = False, rewind: bool = False) -> Published:
        """A whole version in one call."""
        with self.version(number, partial=partial, wait=False, rewind=rewind) as version:
            version.put_all(tensors)
        return self.wait()

    def wait(self) -> Published:
        """Until the version that was ended last is published."""
        if not self._ended:
            raise ValueError("there is no result to wait for: no version was ended, or it was aborted")
        try:
            at_exit.forget(self._handle.value)
            self._answer()
        except (KeyboardInterrupt, SystemExit):  # The library's own wait at the exit is deaf to signals.
            self._wait_at_exit()
            raise
        r = self._call("result").contents
        return Published(bytes(r.run).hex(), r.version, r.changed, r.elements, r.patch_bytes, bool(r.already))

    def close(self) -> None:
        try:
            if self._ended and self._free.alive:
                self.wait()
        finally:
            self._staging.discard()
            self._free()

    def __enter__(self) -> Publisher:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Contents:
    """The checkpoint's tensors. A mixture of experts has so many that listing them at every step would take a second."""

    def __init__(self, publisher: Publisher) -> None:
        rows = itertools.takewhile(bool, (publisher._call("tensor", i) for i in itertools.count()))
        self.tensors = {t.name.decode(): Spec(t.dtype.decode(), tuple(t.shape[:t.dims])) for t in (r.contents for r in rows)}
        embeddings = [name for name in self.tensors if name.endswith(_EMBEDDINGS)]
        has_head = any(name.startswith((_TIED, f"language_model.{_TIED}", "embed_out.weight")) for name in self.tensors)
        self.tied_to = min(embeddings, key=len) if embeddings and not has_head else None
        self.slicings: dict[tuple[str, int], tuple[Slicing | None, tuple[int, int]]] = {}
        self.parts: dict[str, tuple[object, _Part]] = {}  # The last part of each tensor, after the form that it describes.


class Version:
    """A version that is being put. `tensors` are those of the checkpoint; `published` is set where the block waited."""

    def __init__(self, publisher: Publisher) -> None:
        self._publisher, self._turn = publisher, publisher._begun
        self.number: int = publisher._call("result").contents.version
        self.published: Published | None = None
        contents = publisher._contents = publisher._contents or _Contents(publisher)
        self.tensors, self._tied_to, self._slicings = contents.tensors, contents.tied_to, contents.slicings
        self._parts = contents.parts
        self._tie_samples: dict[object, bytes] = {}

    def spec(self, name: str) -> Spec | None:
        """As the checkpoint has it; of a tied head that it lacks, as it has the embeddings."""
        return self.tensors.get(self._tied_to if name == _TIED and self._tied_to else name)

    def _cuts(self, name: str, dims: int) -> tuple[Slicing | None, tuple[int, int]]:
        if (name, dims) not in self._slicings:
            s, stored = _Slicing(c.sizeof(_Slicing)), self._tied_to if name == _TIED and self._tied_to else name
            failed = self._publisher._call("slicing", stored.encode(), dims, c.byref(s))
            slicing = None if failed else Slicing(s.dtype and s.dtype.decode(), s.rows, s.columns, s.key, s.fused)
            self._slicings[name, dims] = slicing, (s.axis, s.slices)
        return self._slicings[name, dims]

    def slicing(self, name: str, dims: int) -> Slicing | None:
        """For a tensor with that many dimensions, under any name that put() takes. None means that nothing is known."""
        return self._cuts(name, dims)[0]

    def tiling(self, name: str, dims: int) -> tuple[int, int]:
        """An axis, and how many equal slices along it cut no tile. With 0 slices, whole experts cut none.
        A rank encodes the tiles that it puts whole, and leaves the others to the daemon."""
        return self._cuts(name, dims)[1]

    def is_quantised(self, name: str) -> bool:
        """Whether masters of that name become values and scales."""
        return f"{name}_scale" in self.tensors or f"{name}_scale_inv" in self.tensors

    def _takes_masters(self, name: str, dtype: str) -> bool:
        """Whether values of that dtype have to be quantised. uint16 stands for bf16."""
        stored = self.tensors[name].dtype if name in self.tensors else None
        return self.is_quantised(name) and dtype in ("F32", "BF16", "F16", "U16") and stored not in ("F32", "BF16", "F16")

    def put(self, name: str, tensor: Any, start: Sequence[int] | None = None, *, peak: float | None = None) -> None:
        """A tensor; or a slice of it, with where it starts in each dimension; of a DTensor what this rank holds.

        Unsigned integers stand for the bits of any dtype of their width. F4 is counted in bytes here, as PyTorch does.
        The tensor may be changed as soon as this returns.
        Masters are converted, and experts may be stacked or apart (proto/FOLDERS.md); uint16 is bf16 there. Slices for nvfp4 need `peak`, the
        largest magnitude in the whole weight and those fused with it (proto/PROJECT.md).
        """
        if is_distributed(tensor):
            for local, at in local_slices(tensor):
                self._put(name, local, at if start is None else [a + b for a, b in zip(at, start, strict=True)], peak)
        else:
            self._put(name, tensor, start, peak)

    def put_all(self, tensors: Iterable[tuple[str, Any]] | Mapping[str, Any]) -> None:
        for name, tensor in tensors.items() if isinstance(tensors, Mapping) else tensors:
            self.put(name, tensor)

    def put_flat(self, name: str, elements: Any, first: int) -> None:
        """Elements from `first` on in C order, as flat parameters and distributed optimizers hold them."""
        if self._takes_masters(name, self._publisher._viewer.view(elements[:0]).dtype):
            raise ValueError(f"{name} is quantised in groups, which a flat range would split; pass it as slices instead")
        spec, at = self.tensors[name], 0
        shape = (*spec.shape[:-1], spec.shape[-1] // 2) if spec.dtype == "F4" else spec.shape
        if not 0 <= first <= math.prod(shape) - len(elements):
            raise ValueError(f"elements {first} to {first + len(elements) - 1} are outside {name}, which has shape "
                             f"{shape}")
        for start, size in boxes(shape, first, first + len(elements)):
            self._put(name, elements[at:at + math.prod(size)].reshape(size), start)
            at += math.prod(size)

    def _check_tie(self, tensor: Any, start: Sequence[int] | None) -> None:
        samples = [rows := tensor[::max(1, len(tensor) // _TIE_ROWS)]]
        if self.tensors[self._tied_to or ""].dtype == "BF16" and hasattr(rows, "bfloat16") and rows.is_floating_point():
            samples.append(rows.detach().bfloat16())  # If the two have different dtypes, what is served has to agree.
        for sample in map(self._publisher._viewer.view, samples):
            bits = c.string_at(sample.address, sample.nbytes)
            if self._tie_samples.setdefault((sample.dtype, len(tensor), tuple(start or (0, 0))), bits) != bits:
                raise ValueError(f"{_TIED} differs from {self._tied_to}, but the two are tied in the checkpoint")

    def _require(self, name: str) -> None:
        """A part without rows and columns makes the daemon refuse even a partial version in which no rank puts the tensor."""
        zeros = (c.c_uint64 * len(self.tensors[name].shape))()
        part = _Part(c.sizeof(_Part), name.encode(), self.tensors[name].dtype.encode(), len(zeros), zeros, zeros, c.addressof(zeros))
        self._publisher._staging.wait()
        self._publisher._do("put", c.byref(part))

    def _put(self, name: str, tensor: Any, start: Sequence[int] | None, peak: float | None = None) -> None:
        if self._turn != self._publisher._begun:
            raise ValueError(f"version {self.number} has already ended")
        renamed_embeddings = name not in self.tensors and name.endswith(_EMBEDDINGS)
        if self._tied_to and (name in (_TIED, self._tied_to) or renamed_embeddings):
            self._check_tie(tensor, start)
            if name == _TIED:
                return self._require(self._tied_to)
        if name not in self.tensors and (name.startswith("base_model.") or ".base_layer." in name or ".lora_" in name):
            raise GodwitError(_NO_SUCH_TENSOR, f"the checkpoint has no tensor {name}, which belongs to a PEFT model; use "
                              "godwit_trainers.callback.PublishCallback, put the state of a merged model, or save the adapter "
                              "and run `godwit seed publish DIRECTORY --adapter NAME`")
        if needs_staging(tensor):
            self._stage(name, tensor.detach(), start, peak)
        else:
            view = self._publisher._viewer.view(tensor)
            self._publisher._staging.wait()
            self._publisher._do("put", c.byref(self._part(name, start, peak, view)))

    def _stage(self, name: str, tensor: Any, start: Sequence[int] | None, peak: float | None) -> None:
        """Rounds on the tensor's device, and cuts what exceeds a buffer wherever the format allows it."""
        torch, slicing, view = sys.modules["torch"], self.slicing(name, tensor.ndim), self._publisher._viewer.view
        rounds = slicing and slicing.dtype == "BF16" and tensor.dtype in (torch.float32, torch.float16) and not tensor.is_cpu
        pieces = [(tensor, start)]
        if (slicing and slicing.dtype != "F4" and tensor.numel() > BUFFER_BYTES // 4 and len(start or tensor.shape) == tensor.ndim
                and not (slicing.fused and tensor.ndim == 2 and peak is None)):
            step, (first, *rest) = slicing.rows if tensor.ndim == 2 else 1, start or (0,) * tensor.ndim
            rows = step * max(1, BUFFER_BYTES // 4 // (step * tensor.shape[1:].numel()))
            pieces = [(tensor[row:row + rows], (first + row, *rest)) for row in range(0, len(tensor), rows)]
        for piece, at in pieces:
            self._publisher._staging.add(piece.to(torch.bfloat16) if rounds else piece,
                                         lambda copy, at=at: self._part(name, at, peak, view(copy)))  # type: ignore[misc]

    def _part(self, name: str, start: Sequence[int] | None, peak: float | None, view: View) -> _Part:
        form = view.dtype, view.shape, None if start is None else tuple(map(operator.index, start))
        known, part = self._parts.get(name, (None, None))
        if part is None or known != form:
            part = self._describe(name, start, view)
            self._parts[name] = form, part
        part.bits, part.peak = view.address, None if peak is None else c.pointer(c.c_float(peak))
        return part

    def _describe(self, name: str, start: Sequence[int] | None, view: View) -> _Part:
        spec = self.tensors.get(name)
        dtype = spec.dtype if spec and view.dtype.startswith("U") else view.dtype
        if view.dtype == "U16" and self._takes_masters(name, view.dtype):
            dtype = "BF16"
        if start is not None and len(start) != len(view.shape):
            raise ValueError(f"{name}: start {tuple(start)} must have one entry for each dimension of the shape "
                             f"{view.shape}")

        def counted(numbers: Sequence[int]) -> Any:
            return (c.c_uint64 * len(numbers))(*numbers[:-1], *(n * (2 if dtype == "F4" else 1) for n in numbers[-1:]))

        part = _Part(c.sizeof(_Part), name.encode(), dtype.encode(), len(view.shape), counted(view.shape),
                     None if start is None else counted(start), None, view.nbytes)
        if spec and spec.dtype == "F4" and spec.shape[-1] % 2 and start is None:  # its rows do not begin at a byte
            part.dims, part.shape = len(spec.shape), (c.c_uint64 * len(spec.shape))(*spec.shape)
        return part
