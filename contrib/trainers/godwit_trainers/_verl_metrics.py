"""Gives step records to verl's loggers. Those are in the driver, which has no publisher and so asks the pool."""

from __future__ import annotations

import functools
from typing import Any

from .pool import Pool
from ._replacing import Replacement, find
from ._step_axis import StepAxis
from ._step_records import PolledRecords, never_failing

_IN_THE_RECORD = ("godwit/version", "godwit/patch_bytes")
"""The checkpoint engine reports these too, for a job without records. They may be those of another version than the record's."""


@functools.cache
@never_failing()
def log_step_records(url: str, token_file: str | None, cluster: str | None) -> None:
    tracking_class = find("verl", "verl.utils.tracking", "Tracking")
    plain_log, axis = tracking_class.log, StepAxis(PolledRecords(Pool(url, token_file, cluster=cluster).steps))
    trained = 0

    def log(original: Any, tracking: Any, data: dict[str, Any], step: int, *args: Any, **kwargs: Any) -> Any:
        nonlocal trained
        trained = step if "timing_s/step" in data else trained
        if "timing_s/update_weights" in data:
            axis.records.note_wait(step, data["timing_s/update_weights"])
        axis.before_row(step, functools.partial(plain_log, tracking))
        if axis.records.has_answered:
            data = {name: value for name, value in data.items() if name not in _IN_THE_RECORD}
        return original(tracking, data, step, *args, **kwargs)

    def finish(original: Any, tracking: Any, exit_code: int = 0) -> Any:
        if not getattr(tracking, "_finished", False):  # Its destructor calls it again.
            axis.finish(functools.partial(plain_log, tracking), has_failed=exit_code != 0, last_version=trained)
        return original(tracking, exit_code)

    Replacement("verl", tracking_class, "log", log)
    Replacement("verl", tracking_class, "finish", finish)
