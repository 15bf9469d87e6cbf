"""Gives step records to SkyRL's tracker. That is in the trainer's task, which has no publisher and so asks the pool.
The task's log also gets the reasons for waits."""

from __future__ import annotations

import functools
from typing import Any

from .pool import Pool
from ._replacing import Replacement, find
from ._step_axis import StepAxis
from ._step_records import PolledRecords, never_failing
from .waiting import watch


@functools.cache
@never_failing()
def log_step_records(url: str, cluster: str | None) -> None:
    watch(pool := Pool(url, cluster=cluster))
    tracking_class = find("SkyRL", "skyrl.train.utils.tracking", "Tracking")
    plain_log, axis = tracking_class.log, StepAxis(PolledRecords(pool.steps), closes_steps=True)

    def log(original: Any, tracking: Any, data: dict[str, Any], step: int, *args: Any, **kwargs: Any) -> Any:
        axis.before_row(step, functools.partial(plain_log, tracking))
        return original(tracking, data, step, *args, **kwargs)

    def finish(original: Any, tracking: Any, exit_code: int = 0) -> Any:
        if not getattr(tracking, "_finished", False):  # Its destructor calls it again.
            axis.finish(functools.partial(plain_log, tracking), has_failed=exit_code != 0)
        return original(tracking, exit_code)

    Replacement("SkyRL", tracking_class, "log", log)
    Replacement("SkyRL", tracking_class, "finish", finish)
