"""Gives a resumed chat the date and time with which its prompt was first rendered.

Many chat templates print the date, and islands may be in other time zones, or midnight may pass during a generation. The first
engine reports what its clock showed, and the next one renders the messages by that. The prompt itself never has to travel.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import wraps
from typing import Any

__all__ = ["PromptClock", "PromptDatetime", "install_in_transformers", "pass_to_threads"]

_IN_USE: ContextVar[PromptClock | None] = ContextVar("godwit_prompt_clock", default=None)


class PromptClock:
    """The clock of one request. It stops when it is first read, unless an earlier engine has `reported` its local time."""

    def __init__(self, reported: str | None = None) -> None:
        self._time = None if reported is None else datetime.datetime.fromisoformat(reported)

    def read(self) -> datetime.datetime:
        self._time = self._time or datetime.datetime.now()
        return self._time

    def report(self) -> dict[str, str]:
        """Returns the members for the request's first step."""
        return {"clock": self._time.isoformat()} if self._time else {}

    @contextmanager
    def in_use(self) -> Iterator[None]:
        token = _IN_USE.set(self)
        try:
            yield
        finally:
            _IN_USE.reset(token)


class PromptDatetime(datetime.datetime):
    """Replaces the class in the modules that put the local time into prompts."""

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        clock = _IN_USE.get()
        return clock.read() if clock and tz is None else datetime.datetime.now(tz)


def install_in_transformers() -> None:
    """Templates call `strftime_now`, which looks the class up in this module."""
    from transformers.utils import chat_template_utils

    vars(chat_template_utils)["datetime"] = PromptDatetime


def pass_to_threads(submit: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps an executor's method, so that its threads use the clock of the request that gives them work."""
    @wraps(submit)
    def submit_with_clock(executor: Any, work: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        if _IN_USE.get():
            return submit(executor, copy_context().run, work, *arguments, **named)
        return submit(executor, work, *arguments, **named)

    return submit_with_clock
