"""Gives step records to the loggers of slime, vime and Modal's fork of Miles.

Only one rank has those, which is in the last pipeline stage and so need not be the one that publishes. It asks the pool. Each group
of their metrics has an x axis of its own, and that of ours is the version. That rank also logs the reasons for waits.
"""

from __future__ import annotations

import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any

from .pool import Pool
from .ranks import is_first_rank
from ._step_records import PolledRecords, Record, metrics_of, never_failing
from .waiting import watch

_STEP = "godwit/step"


class _Metrics:
    def __init__(self, args: Namespace, log: Callable[..., None], pool: Pool) -> None:
        self._args, self._log = args, log
        self._records = PolledRecords(pool.steps, pool=pool)
        self._is_last_step = False
        watch(pool)

    def _write(self, records: Iterable[Record]) -> None:
        for record in records:
            with never_failing():
                self._log(self._args, metrics_of(record) | {_STEP: record["version"]}, step_key=_STEP)

    def follow(self, actor: Any, updater: Any) -> None:
        train, update = actor.train_actor, updater.update_weights

        def train_actor(rollout_id: int, *given: Any, **named: Any) -> Any:
            self._is_last_step = rollout_id + 1 == getattr(self._args, "num_rollout", None)
            result = train(rollout_id, *given, **named)
            self._write(self._records.take())
            return result

        def update_weights(*given: Any, **named: Any) -> Any:
            began = time.monotonic()
            result = update(*given, **named)
            self._after_update(updater, time.monotonic() - began)
            return result

        actor.train_actor, updater.update_weights = train_actor, update_weights

    @never_failing()
    def _after_update(self, updater: Any, seconds: float) -> None:
        """Ray ends the ranks without notice, so the last update waits for its record."""
        last = getattr(updater, "weight_version", 0)
        if is_first_rank():  # Only its wait is sure to include the pool's.
            self._records.note_wait(last, seconds)
        self._write(self._records.take_rest(lambda record: record["version"] >= last) if self._is_last_step else self._records.take())


@never_failing()
def log_step_records(actor: Any, updater: Any, args: Namespace, pool: Callable[[], Pool]) -> None:
    """Every rank calls it once. The actor's module has imported the functions by which it starts its loggers on one rank."""
    modules = (sys.modules.get(kind.__module__) for kind in type(actor).__mro__)  # Ray makes a subclass.
    module: Any = next((module for module in modules if hasattr(module, "init_tracking")), None)
    if not module:
        raise LookupError("the actor's module has no init_tracking")
    if not (getattr(module, "is_first_replica_megatron_main_rank", None) or module.is_megatron_main_rank)():
        return
    _Metrics(args, import_module(module.init_tracking.__module__).log, pool()).follow(actor, updater)
    if getattr(args, "use_wandb", False):
        wandb = import_module("wandb")
        wandb.define_metric(_STEP)
        wandb.define_metric("godwit/*", step_metric=_STEP)
