"""Gives unfinished work time at the exit of the process. It never waits long for another rank, or changes the exit status."""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import logging
import os
import sys
import time
import weakref
from collections.abc import Callable, Hashable
from typing import Any

_GRACE_SECONDS = 5
_pending: dict[Hashable, Callable[[], object]] = {}
_unanswered: weakref.WeakKeyDictionary[object, Any] = weakref.WeakKeyDictionary()
"""The publishers whose last result nobody has read, with their finalizers."""
_libraries: dict[str, ctypes.CDLL] = {}
_watched_process = 0


def wait_for(key: Hashable, wait: Callable[[], object]) -> None:
    """`wait` is called at the exit, unless the key is forgotten before. The work must report its own errors."""
    _pending[key] = wait
    _watch_child()


def forget(key: Hashable) -> None:
    _pending.pop(key, None)


def note_ended(publisher: object, finalizer: Any, library: ctypes.CDLL) -> None:
    _unanswered[publisher], _libraries[library._name] = finalizer, library
    _watch_child()


def note_answered(publisher: object) -> None:
    _unanswered.pop(publisher, None)


def _watch_child() -> None:
    """A forked child of multiprocessing ends without running the functions of atexit, or those of the C library."""
    global _watched_process
    util, processes = sys.modules.get("multiprocessing.util"), sys.modules.get("multiprocessing")
    if util and processes and processes.parent_process() and _watched_process != os.getpid():
        _watched_process = os.getpid()
        if processes.get_start_method() != "spawn":
            util.Finalize(None, _end_forked_child, exitpriority=-sys.maxsize)


def _is_failing() -> bool:
    error = sys.exc_info()[1]
    return hasattr(sys, "last_value") or bool(error.code if isinstance(error, SystemExit) else error)


def _hand_over() -> None:
    for library in _libraries.values():
        library.godwit_before_exit(int(_is_failing()))


def _end_forked_child() -> None:
    _finish()
    for finalizer in () if _pending else list(_unanswered.values()):
        finalizer()  # The library then reports an error of the last version.
    _hand_over()


def _finish() -> None:
    """A hook's thread may still have to resume the pool, but it is abandoned if its version lacks other ranks."""
    for _ in range(10 * _GRACE_SECONDS):
        if _pending and _unanswered and not _is_failing():
            _hand_over()
            time.sleep(0.1)
    while _pending and not _unanswered and not _is_failing():
        with contextlib.suppress(Exception):
            _pending.popitem()[1]()
    if _pending and _unanswered:
        logging.getLogger("godwit").warning("godwit: the process exits before its last version is published and served")
    for finalizer in list(_unanswered.values()) if _pending else ():
        finalizer.atexit = False  # The thread still uses its publisher.


weakref.finalize(_finish, int).detach()  # This registers weakref's exit function, so that publishers are freed after _finish.
atexit.register(_finish)
os.register_at_fork(after_in_child=_pending.clear)
os.register_at_fork(after_in_child=_unanswered.clear)
