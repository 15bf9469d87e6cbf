"""Estimates for how long a thread holds Python's interpreter lock, which the engine's thread may have to wait for.

Python does not measure that. So all of a thread's processor time counts, except in calls that are known to release the lock.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any, TypeVar

__all__ = ["locked_seconds", "unlocked"]

T = TypeVar("T")
_CALL_S = 50e-6
"""So much of each such call counts all the same, for its wrapper in Python."""


class _Unlocked(threading.local):
    seconds = 0.0


_UNLOCKED = _Unlocked()


def unlocked(function: Callable[..., T], *arguments: Any) -> T:
    """Calls a thin wrapper of libgodwit, or at most four operations of numpy that release the lock."""
    began = time.thread_time()
    try:
        return function(*arguments)
    finally:
        _UNLOCKED.seconds += max(0, time.thread_time() - began - _CALL_S)


def locked_seconds() -> float:
    """Returns the estimate for the calling thread since it started."""
    return time.thread_time() - _UNLOCKED.seconds
