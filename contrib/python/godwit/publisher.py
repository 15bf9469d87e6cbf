"""The trainer's side of Godwit, over libgodwit.so. See contrib/python/README and proto/PUBLISH.md."""

from __future__ import annotations

import ctypes as c
import functools
import json
import logging
import math
import os
import time
import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from . import at_exit
from ._cluster import find as find_cluster
from ._gpu import Gpu
from .errors import GodwitError
from .hub import Checkpoint
from .library import open_library
from .staging import Staging
from .tensors import Viewer
from ._version import Version, _Contents, _Part, _Slicing

IN_DOUBT = -86
"""Code of the one error after which the version may be published: put it again under its number."""

_NONE = 2**64 - 1
_PROBE_MS = 3000
_QUIET_S, _REPEAT_S = 5.0, 60.0
_NO_REASON = b"the daemon has not answered yet; if this lasts, check with `godwit status` on its host that it is not down or frozen"
_Path = str | os.PathLike[str] | None
_PARTIAL, _REWIND, _BACKGROUND, _DERIVE_PRECISIONS = 1, 2, 4, 8
_continuations = set[tuple[int, bytes]]()
"""Each names a run and a version, and is logged once, because a hook may connect several times before its job begins."""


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
                ("keep_scales", c.c_int), ("keep", c.c_char_p), ("progress", c.c_int), ("flags", c.c_uint64),
                ("job", c.c_char_p)]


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
        "slicing": (c.c_int, [c.c_char_p, c.c_uint, c.POINTER(_Slicing)]), "checkpoint": (c.c_char_p, []),
        "step_record": (c.c_char_p, []), "daemon": (c.c_char_p, []), "awaited": (c.c_char_p, []),
    }
    for name, (result, arguments) in calls.items():
        function = getattr(lib, f"godwit_publisher_{name}")
        function.restype, function.argtypes = result, [c.c_void_p, *arguments]
    return lib


def _put_many(lib: c.CDLL, handle: c.c_void_p, parts: list[_Part]) -> None:
    if code := lib.godwit_publisher_put_many(handle, (c.POINTER(_Part) * len(parts))(*map(c.pointer, parts)), len(parts)):
        raise GodwitError(code, lib.godwit_publisher_error(handle).decode(errors="replace"))


def _identify(lib: c.CDLL, policy: str | None, daemon: _Path, secret: _Path) -> int | None:
    """Returns the instance of the daemon that answers there, or None. The hello of a rank other than 0 changes nothing."""
    handle, texts = c.c_void_p(), (None if text is None else os.fsencode(text) for text in (daemon, secret, policy))
    if lib.godwit_publisher_new(c.byref(handle), c.byref(_Info(c.sizeof(_Info), *texts, rank=1, ranks=2, timeout_ms=_PROBE_MS))):
        raise MemoryError
    try:
        if lib.godwit_publisher_connect(handle) or lib.godwit_publisher_wait(handle, _PROBE_MS) != 1:
            return None
        return int(lib.godwit_publisher_instance(handle))
    finally:
        lib.godwit_publisher_free(handle)


def find_daemon(policy: str | None = None) -> str:
    """Returns the directory of the local daemon that a Publisher would use now, without connecting. It is empty if there are several."""
    lib, handle = _load(), c.c_void_p()
    if lib.godwit_publisher_new(c.byref(handle), c.byref(_Info(c.sizeof(_Info), policy=os.fsencode(policy) if policy else None))):
        raise MemoryError
    try:
        return os.fsdecode(lib.godwit_publisher_daemon(handle))
    finally:
        lib.godwit_publisher_free(handle)


def _route(lib: c.CDLL, policy: str | None, daemon: _Path, secret: _Path, remote: str | None, cluster: _Path) -> tuple[_Path, _Path]:
    """Returns the library's `daemon` and `secret`. A rank uses the local socket if that leads to the same daemon as the address."""
    if remote and not secret:
        raise ValueError("remote needs secret, a file with the bytes of the daemon's publish.secret")
    if found := None if remote or (daemon and not cluster) else find_cluster(cluster):
        remote, secret = found.daemon, found.secret_file()
    if not remote or (local := _identify(lib, policy, daemon, None)) is None:
        return remote or daemon, secret
    instance = _identify(lib, policy, remote, secret)
    if instance is None and not found:  # A machine cannot always reach its own outside address.
        logging.getLogger("godwit").warning("godwit: no daemon accepts the secret at %s, so this rank uses its own host's", remote)
        instance = local
    return (daemon, None) if instance == local else (remote, secret)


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
    cluster     the value that `godwit up --cluster` writes, or its file; without `daemon` or `remote`, the default is $GODWIT_CLUSTER
    remote      the daemon's host:port, with `secret`. As with `cluster`, a rank on the daemon's host uses its socket instead
    timeout     seconds for which the daemon, or all other ranks, may be silent
    project     the format of `godwit project` that the checkpoint must have; masters are converted with or without it
    keep_scales its scales stay while they fit, for smaller patches
    keep        shell patterns for tensors that the trainer never loads; they keep the checkpoint's bits
    job         a text that all ranks share, and that differs at each start of the job; the default is $GODWIT_JOB
    progress    rank 0 draws a bar on stderr, if that is a terminal, for work that takes over a second
    """

    def __init__(self, run: str | None = None, *, checkpoint: str | os.PathLike[str] | None = None, first_version: int = 0,
                 policy: str | None = None, rank: int = 0, ranks: int = 1, daemon: str | os.PathLike[str] | None = None,
                 secret: str | os.PathLike[str] | None = None, timeout: float = 600, project: str | None = None,
                 keep_scales: bool = False, keep: str | Iterable[str] = (), progress: bool = True, rewind: bool = False,
                 cluster: _Path = None, remote: str | None = None, job: str | None = None) -> None:
        self._lib, self._handle, self._viewer = _load(), c.c_void_p(), Viewer()
        self._ended, self._begun, self.project, self._note = False, 0, project, b""
        self.rank, self.ranks, self.checkpoint = rank, max(1, ranks), checkpoint
        self._staging = Staging(functools.partial(_put_many, self._lib, self._handle))
        self._gpu = Gpu(self, self._lib, self._handle, self._staging)
        self._logged_waits: dict[bytes, float] = {}
        self._contents: _Contents | None = None
        self._records_at_close: list[dict[str, Any]] = []
        self._last_ended: tuple[object, int] | None = None
        daemon, secret = _route(self._lib, policy, daemon, secret, remote, cluster)
        self.is_remote = bool(secret)
        base = Checkpoint(checkpoint, may_begin_run=rank == 0)
        texts = (None if text is None else os.fsencode(text) for text in (daemon, secret, policy, run, base.path))
        info = _Info(c.sizeof(_Info), *texts, _number(first_version), rank, ranks, math.ceil(min(1000 * timeout, 2**31)),
                     project.encode() if project else None, keep_scales,
                     (keep if isinstance(keep, str) else ",".join(keep)).encode(), progress, _REWIND * bool(rewind),
                     os.fsencode(job) if job else None)
        if self._lib.godwit_publisher_new(c.byref(self._handle), c.byref(info)):
            raise MemoryError
        self._free = weakref.finalize(self, self._gpu.free_publisher)
        self.daemon = os.fsdecode(self._call("daemon"))
        """The directory of the daemon's sockets, or HOST:PORT if it is remote. Another mesh that starts later does not change it."""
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
            at_exit.note_answered(self)
            raise GodwitError(code, self._call("error").decode(errors="replace"))
        return code

    def _wait_in(self, name: str) -> None:
        """Repeats a call that has a timeout, so that signals are handled. A long wait logs each of its reasons once a minute."""
        began = time.monotonic()
        while not self._do(name, 200):
            self._log_note(logging.WARNING)
            now = time.monotonic()
            if now - began < _QUIET_S:
                continue
            reason = self._call("awaited") or _NO_REASON
            if reason == _NO_REASON and now - began < 2 * _QUIET_S:  # The daemon has only just been asked.
                continue
            self._logged_waits = {text: then for text, then in self._logged_waits.items() if now - then < _REPEAT_S}
            if self._logged_waits.setdefault(reason, now) == now:
                logging.getLogger("godwit.waits").warning("godwit: rank %d has waited %.0f s to publish, because %s", self.rank,
                                                          now - began, reason.decode(errors="replace"))

    def _answer(self, level: int = logging.WARNING) -> None:
        with self._gpu.in_use():
            self._wait_in("wait")
        at_exit.note_answered(self)
        self._log_note(level)

    def _log_note(self, level: int) -> None:
        note, self._note = self._note, self._call("note")
        if self._note.startswith(b"continuing the run"):
            if (level, self._note) in _continuations:
                return
            _continuations.add((level, self._note))
        if self._note not in (note, b""):  # The same remark at every step is logged once.
            logging.getLogger("godwit").log(level, "godwit: %s", self._note.decode(errors="replace"))

    @property
    def newest(self) -> int | None:
        """The run's newest version as last heard; None where it had not begun."""
        version: int = self._call("newest")
        return None if version == _NONE else version

    @contextmanager
    def version(self, number: int | None = None, *, partial: bool = False, wait: bool = True,
                rewind: bool = False, background: bool = False, derive_precisions: bool = False) -> Iterator[Version]:
        """A version, the next by default; all ranks call it alike. It is published where the block ends without an exception.

        partial: tensors that no rank puts stay as they are, unless they are tied to one that is put.
        Without `wait` the block ends when the daemon has this rank's share, so the process may then exit or be killed.
        An error comes from wait(), close() or the next version(), or else goes to stderr.
        background: the block ends even sooner, and the share is encoded meanwhile. The process must live until wait() returns.
        rewind: the trainer has resumed from step `number`, so the run's versions from that one on are abandoned.
        derive_precisions: the daemon makes further precisions from the first, so slices need not suit their groups and peaks.
        """
        last_ended, self._last_ended = self._last_ended if self._ended else None, None
        with self._gpu.in_use():
            try:
                self._ended = False
                self._do("begin", _NONE if number is None else _number(number),
                         _PARTIAL * bool(partial) | _REWIND * bool(rewind) | _BACKGROUND * bool(background)
                         | _DERIVE_PRECISIONS * bool(derive_precisions))
                self._answer()
                self._begun += 1
                # Slicings depend on these.
                run = bytes(self._call("result").contents.run), self._call("instance"), derive_precisions
                if last_ended != (run, self.newest):  # Only a version that came from elsewhere can have other tensors.
                    self._contents = None
                version = Version(self)
                yield version
                self._staging.finish()
            except BaseException as e:
                self._staging.discard()
                self._call("abort", f"{type(e).__name__}: {e}".encode(errors="replace"))
                raise
            self._ended, self._last_ended = True, (run, version.number)
            at_exit.note_ended(self, self._free, self._lib)
            self._wait_in("end_within")
        if wait:
            version.published = self.wait()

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
        self._answer()
        r = self._call("result").contents
        return Published(bytes(r.run).hex(), r.version, r.changed, r.elements, r.patch_bytes, bool(r.already))

    def step_records(self) -> list[dict[str, Any]]:
        """The complete step records that it has not returned before, oldest first. It never blocks or raises.

        A version's record is complete a moment after the fleet serves it. Only rank 0 gets any. proto/HEALTH.md has the members.
        Another thread may be in wait() meanwhile.
        """
        records, self._records_at_close = self._records_at_close, []
        while self._free.alive and (text := self._call("step_record")):
            with suppress(ValueError):
                records.append(json.loads(text))
        return records

    def close(self) -> None:
        try:
            if self._ended and self._free.alive:
                self.wait()
        finally:
            self._staging.discard()
            at_exit.note_answered(self)
            self._records_at_close = self.step_records()
            self._free()

    def __enter__(self) -> Publisher:
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        if kind and not issubclass(kind, Exception):  # Waiting for other ranks would delay the exit, and might change its status.
            self._ended = False
        self.close()
