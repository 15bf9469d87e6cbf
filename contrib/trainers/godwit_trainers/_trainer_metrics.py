"""Gives step records to the loggers that `report_to` selects in a trainer of transformers, or of TRL.

Trainer.log is not used, because it runs every callback, and some of those expect a loss or all ranks. It would also make TRL
flush its own averages. These loggers take the step as a value, so each record goes to the step that published its version.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from typing import Any

from transformers import TrainerCallback
from transformers.integrations.integration_utils import INTEGRATION_TO_CALLBACK

from godwit import Published

from ._step_records import Record, Records, job_of, metrics_of, name_step, never_failing


def _key_of(record: Record) -> tuple[str, int]:
    return job_of(record), record["version"]


class StepMetrics(TrainerCallback):
    """Rank 0 has one for each trainer. `last_published` is called when training ends. It returns when the last version is published,
    with its outcome if it was one of the model."""

    def __init__(self, handler: Any, records: Records, last_published: Callable[[], Published | None]) -> None:
        self._handler, self._records, self._last_published = handler, records, last_published
        self._steps: dict[tuple[str, int], int] = {}  # of the versions whose records have not been logged
        self._state: Any = None

    def add_to_handler(self) -> None:
        """It comes before the loggers, which close when training ends. The list is replaced, because it may be in use."""
        self._handler.callbacks = [self, *self._handler.callbacks]

    def close(self) -> None:
        self._records.close()
        self._handler.callbacks = [callback for callback in self._handler.callbacks if callback is not self]

    def expect(self, version: int, adapter: str | None = None, is_best: bool = False) -> None:
        """Notes that the trainer's present step publishes that version. The best checkpoint counts as the step after the last."""
        self._records.job, version = name_step(adapter, version)
        self._steps[self._records.job, version] = getattr(self._state, "global_step", 0) + is_best

    def _write(self, args: Any, state: Any, control: Any, records: Iterable[Record]) -> None:
        loggers = [c for c in self._handler.callbacks if isinstance(c, tuple(INTEGRATION_TO_CALLBACK.values()))]
        for record in records:
            if (step := self._steps.pop(_key_of(record), None)) is None:
                continue  # An earlier job has published it.
            metrics, then, handler = metrics_of(record), copy.copy(state), copy.copy(self._handler)
            then.global_step = step
            for logger in loggers:
                handler.callbacks = [logger]
                with never_failing():
                    handler.on_log(args, then, copy.copy(control), dict(metrics))

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        """A version from before training belongs to the step at which that begins or resumes."""
        self._state, self._steps = state, dict.fromkeys(list(self._steps)[-1:], state.global_step)

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        with never_failing():
            self._write(args, state, control, self._records.take())

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        try:
            done = self._last_published()
        except Exception:  # The hook raises it in its own turn.
            return
        with never_failing():
            if not self._steps:
                return
            last = next(reversed(self._steps))
            is_new = not (done and done.already)
            records = self._records.take_rest(lambda record: _key_of(record) == last) if is_new else self._records.take()
            self._write(args, state, control, records)
            if done and is_new:  # This is all that is known if the record has not come.
                self._write(args, state, control, [{"version": done.version, "patch_bytes": done.patch_bytes}])
            self._steps.clear()
