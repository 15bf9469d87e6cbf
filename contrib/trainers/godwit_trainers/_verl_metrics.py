"""Gives step records to verl's loggers. Those are in the driver, which has no publisher.

It asks the pool. Without one, the first rank sends the records along with what verl asks of it before each update.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from .pool import Pool
from ._replacing import Replacement, find
from ._step_axis import StepAxis
from ._step_records import HandedRecords, PolledRecords, Record, Records, never_failing

_IN_THE_RECORD = ("godwit/version", "godwit/patch_bytes")
"""The checkpoint engine reports these too, for a job without records. They may be those of another version than the record's."""
_WAITS = {"timing_s/update_weights": "update_wait_s", "timing_s/gen": "rollout_wait_s"}
"""verl gives out its timers only after it has published, so the pool counts the second towards the next version."""


@functools.cache
@never_failing()
def log_records_of_pool(url: str, token_file: str | None, cluster: str | None) -> None:
    pool = Pool(url, token_file, cluster=cluster)
    records = PolledRecords(pool.steps, pool=pool)
    _log(records, covers_every_step=lambda: records.has_answered)


@functools.cache
def _handed_records() -> HandedRecords:
    _log(records := HandedRecords(), covers_every_step=lambda: False)
    return records


@never_failing()
def log_handed_records(records: list[Record]) -> None:
    _handed_records().unread += records


def _log(records: Records, covers_every_step: Callable[[], bool]) -> None:
    tracking_class = find("verl", "verl.utils.tracking", "Tracking")
    plain_log, axis = tracking_class.log, StepAxis(records)
    trained = 0

    def log(original: Any, tracking: Any, data: dict[str, Any], step: int, *args: Any, **kwargs: Any) -> Any:
        nonlocal trained
        trained = step if "timing_s/step" in data else trained
        for timer in _WAITS.keys() & data.keys():
            records.note_wait(step, data[timer], _WAITS[timer])
        axis.before_row(step, functools.partial(plain_log, tracking))
        if covers_every_step():
            data = {name: value for name, value in data.items() if name not in _IN_THE_RECORD}
        return original(tracking, data, step, *args, **kwargs)

    def finish(original: Any, tracking: Any, exit_code: int = 0) -> Any:
        if not getattr(tracking, "_finished", False):  # Its destructor calls it again.
            axis.finish(functools.partial(plain_log, tracking), has_failed=exit_code != 0, last_version=trained)
        return original(tracking, exit_code)

    Replacement("verl", tracking_class, "log", log)
    Replacement("verl", tracking_class, "finish", finish)
