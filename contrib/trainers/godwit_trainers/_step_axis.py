"""Places step records on the x axis of a framework that gives Weights & Biases its step numbers: verl, AReaL and SkyRL.

Weights & Biases drops a row whose step is lower than the last, and keeps one value of a metric for each step. A record is
therefore logged at its version's step if that is still open, and otherwise at the first step that has no record yet.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from ._step_records import Record, Records, metrics_of, never_failing

Write = Callable[[dict[str, float], int], object]


class StepAxis:
    """`offset` is added to a version to get the step that publishes it. `closes_steps` says that the framework's own row ends
    its step, as `wandb.log(commit=True)` does."""

    def __init__(self, records: Records, offset: int = 0, closes_steps: bool = False) -> None:
        self.records, self._offset, self._closes_steps = records, offset, closes_steps
        self._waiting: deque[Record] = deque()
        self._free: int | None = None  # the lowest step that can still take a record
        self._step = 0

    def _write_until(self, write: Write, last_step: float) -> None:
        while self._waiting and self._free is not None and self._free <= last_step:
            record = self._waiting.popleft()
            step = max(self._free, min(record["version"] + self._offset, self._step))
            self._free = step + 1
            with never_failing():
                write(metrics_of(record), step)

    @never_failing()
    def before_row(self, step: int, write: Write) -> None:
        """To be called before the framework logs a row of its own at that step."""
        if self._free is None:
            self._free = max(0, step - 1)
        self._step = step
        self._waiting += self.records.take()
        self._write_until(write, step)
        self._free = max(self._free, step + self._closes_steps)

    @never_failing()
    def finish(self, write: Write, has_failed: bool = False, last_version: int = 0) -> None:
        """To be called before the framework closes its loggers. A job that has failed is not kept waiting."""
        if self._free is None:
            return
        self._waiting += self.records.take() if has_failed else self.records.take_rest(lambda r: r["version"] >= last_version)
        self._write_until(write, float("inf"))
