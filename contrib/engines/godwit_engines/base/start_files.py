"""Finds the files that an engine has read at its start, so that the daemon gives it only versions that have the same ones."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import time
from pathlib import Path
from urllib.parse import urlsplit

__all__ = ["cache_directory", "directories", "engine_start_ns", "kept", "keep", "lock_checkpoints", "note_engine_start",
           "server_start_ns"]

_STARTED = "GODWIT_ENGINE_STARTED_NS"
_FILE_MAX = 64 << 20
_LISTENING = "0A"


def note_engine_start() -> None:
    """The first process of an engine calls this before it reads the model's files. Its workers inherit the time."""
    os.environ.setdefault(_STARTED, str(time.time_ns()))


def engine_start_ns() -> int:
    note_engine_start()
    return int(os.environ[_STARTED])


def _opened_at(descriptor: Path) -> str:
    """A busy server closes descriptors while they are being listed."""
    try:
        return os.readlink(descriptor)
    except FileNotFoundError:
        return ""


def server_start_ns(url: str) -> int:
    """When the process that listens at the URL's port was started, or the present if that process is not visible here."""
    sockets = set()
    for table in Path("/proc/net").glob("tcp*"):
        for row in map(str.split, table.read_text().splitlines()[1:]):
            if row[3] == _LISTENING and int(row[1].rpartition(":")[2], 16) == urlsplit(url).port:
                sockets.add(f"socket:[{row[9]}]")
    for process in Path("/proc").glob("[0-9]*") if sockets else ():
        with contextlib.suppress(OSError):
            if any(_opened_at(fd) in sockets for fd in (process / "fd").iterdir()):
                ticks = int((process / "stat").read_text().rpartition(")")[2].split()[19]) + 2  # rounded up
                return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME) + ticks * 10**9 // os.sysconf("SC_CLK_TCK")
    return time.time_ns()


def directories(path: str, started_ns: int) -> list[Path]:
    """The directories that an engine may have read at that path. CURRENT may have moved while the engine was starting."""
    link, target = Path(path), Path(path).resolve()
    if not target.is_dir():
        return []
    if link.name != "CURRENT" or not link.is_symlink() or link.lstat().st_mtime_ns < started_ns:
        return [target]
    return [target, *(other for other in link.parent.glob("[0-9]*-*") if other.name != target.name and other.is_dir())]


def lock_checkpoints(path: str) -> contextlib.ExitStack:
    """If the path is the daemon's CURRENT, the daemon removes and changes no checkpoint until the result is closed."""
    lock = contextlib.ExitStack()
    if Path(path).name == "CURRENT":
        with contextlib.suppress(OSError):  # The file system may have no locks.
            descriptor = os.open(Path(path).parent, os.O_RDONLY)
            lock.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_SH)
            lock.callback(fcntl.flock, descriptor, fcntl.LOCK_UN)  # A forked process may share the descriptor.
    return lock


def cache_directory() -> Path:
    """For what a later start can use again. It may not be writable."""
    return Path(os.environ.get("GODWIT_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "godwit"))


def _place(server: str) -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return cache / "godwit" / "servers" / hashlib.sha256(f"{os.uname().nodename} {server}".encode()).hexdigest()[:16]


def keep(server: str, sources: list[Path]) -> None:
    """Copies the small files of these directories, because a server outlives both them and the command that drives it."""
    place = _place(server)
    draft = place.with_suffix(".new")
    for old in place, draft:
        shutil.rmtree(old, ignore_errors=True)
    draft.mkdir(parents=True)
    for number, source in enumerate(sources):
        (draft / str(number)).mkdir()
        for file in source.iterdir():
            if file.is_file() and file.suffix != ".safetensors" and file.stat().st_size <= _FILE_MAX and os.access(file, os.R_OK):
                shutil.copyfile(file, draft / str(number) / file.name)
    draft.rename(place)


def kept(server: str) -> list[Path]:
    return sorted(_place(server).glob("*"))
