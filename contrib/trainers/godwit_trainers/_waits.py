"""Measures how long a trainer waits for rollouts, from which the pool works out how many islands it needs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .pool import Pool


class Waits:
    def __init__(self, pool: Pool) -> None:
        self._pool, self._waited = pool, 0.0
        self._began: float | None = None
        self.adapter: str | None = None  # that the job trains

    def wait(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Counts the time of the call as a wait for rollouts."""
        began = time.monotonic()
        result = call(*args, **kwargs)
        self._waited += time.monotonic() - began
        return result

    def end_step(self) -> None:
        """The first call only starts the clock. A step without a call of `wait` got its rollouts in a way that is not measured."""
        now = time.monotonic()
        if self._began is not None and self._waited:
            self._pool.report_step(now - self._began, self._waited, adapter=self.adapter)
        self._began, self._waited = now, 0.0

    @contextmanager
    def publishing(self) -> Iterator[None]:
        """Ends the step first, so that its wait goes into the record of the version that it publishes. A job's first update is no
        part of a step, because it may wait for islands to start."""
        is_first = self._began is None
        self.end_step()
        yield
        if is_first:
            self._began = time.monotonic()

    def wait_and_end_step(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        result = self.wait(call, *args, **kwargs)
        self.end_step()
        return result
