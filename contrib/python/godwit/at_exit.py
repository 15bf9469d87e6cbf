"""Waits at the exit of the process for publications whose result nobody has read, and exits with 1 if one has failed."""

from __future__ import annotations

import atexit
import ctypes
import logging
import os
import sys
from collections.abc import Callable, Hashable

_pending: dict[Hashable, Callable[[], object]] = {}
_watched_child = 0
"""The ID of this process, if it has a finalizer of multiprocessing."""


def wait_for(key: Hashable, wait: Callable[[], object]) -> None:
    """`wait` is called at the exit, unless the key is forgotten before. It raises the publication's error."""
    global _watched_child
    _pending[key] = wait
    util, processes = sys.modules.get("multiprocessing.util"), sys.modules.get("multiprocessing")
    if util and processes and processes.parent_process() and _watched_child != os.getpid():
        _watched_child = os.getpid()
        if processes.get_start_method() != "spawn":  # A forked child ends without running the functions of atexit.
            util.Finalize(None, _end_forked_child, exitpriority=-sys.maxsize)


def guard_immediate_exit(library: ctypes.CDLL) -> None:
    """os._exit runs no exit handlers, so it is replaced by a function that first lets the library send what has been ended."""
    exit_now = os._exit
    if exit_now.__module__ == __name__ or not hasattr(library, "godwit_before_exit"):  # Older libraries send before they return.
        return

    def send_and_exit(status: int) -> None:
        try:
            library.godwit_before_exit(int(status != 0))
        finally:  # A signal handler may raise an exception.
            exit_now(status)

    os._exit = send_and_exit  # type: ignore[assignment]


def forget(key: Hashable) -> None:
    _pending.pop(key, None)


def is_pending(key: Hashable) -> bool:
    return key in _pending


def _has_failed() -> bool:
    """The newest goes first, because a hook's thread may be about to read the result of its publisher."""
    if hasattr(sys, "last_value") or isinstance(sys.exc_info()[1], (Exception, KeyboardInterrupt)):
        return False  # The process is ending with an uncaught exception, and the other ranks may never finish the version.
    has_failed = False
    while _pending:
        try:
            _pending.popitem()[1]()
        except Exception as error:
            has_failed = True
            logging.getLogger("godwit").critical("godwit: exiting with 1, because publishing the last version failed: %s", error)
    return has_failed


def _end_forked_child() -> None:
    if _has_failed():
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(1)


@atexit.register
def _end_process() -> None:
    """A function of atexit cannot set the exit code. The C library calls _exit(1) instead, once Python has closed its files."""
    if _has_failed():
        libc = ctypes.CDLL(None)
        libc.__cxa_atexit(libc._exit, ctypes.c_void_p(1), None)


os.register_at_fork(after_in_child=_pending.clear)
