"""AReaL with its single controller, which would otherwise start engines of its own. Call `install` before the trainer is made."""

from __future__ import annotations

import sys
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .pool import Pool, default_url
from ._replacing import Replacement, find
from ._step_axis import StepAxis, Write
from ._step_records import PolledRecords, Records, name_step, never_failing
from .waiting import watch

_ROLE = "rollout"
"""A teacher has another model, and evaluation takes the servers of this role by itself."""


def _load_first_adapter(pool: Pool, server_args: dict[str, Any], records: Records | None) -> None:
    """AReaL gives its servers the untrained adapter at their start, as NAME=DIRECTORY, and its first rollouts ask for that."""
    for entry in server_args.get("lora_modules") or server_args.get("lora_paths") or ():
        name, _, directory = entry.partition("=")
        pool.load_adapter(name, Path(directory))
        if records:
            records.job, _ = name_step(name, 0)


def _refuse_second_version(*_: Any, **__: Any) -> None:
    raise ValueError("Godwit's hook works with version 1 of AReaL's rollout controller; remove rollout._version=v2")


@never_failing()
def _log_step_records(url: str) -> Records | None:
    """The controller's StatsLogger gives each commit a step after the last, so it is set back to reach a step that is still open.
    AReaL counts steps from 0, and its step 0 publishes version 1."""
    stats_logger = find("AReaL", "areal.utils.stats_logger", "StatsLogger")
    plain_commit, axis = stats_logger.commit, StepAxis(PolledRecords(Pool(url).steps), offset=-1)

    def writer(logger: Any) -> Write:
        def write(metrics: dict[str, float], step: int) -> None:
            state = logger.state_dict()
            logger.load_state_dict(state | {"last_commit_step": step - 1})
            try:
                plain_commit(logger, *divmod(step, logger.ft_spec.steps_per_epoch), step, metrics)
            finally:
                logger.load_state_dict(state)

        return write

    def commit(original: Callable[..., Any], logger: Any, epoch: int, step: int, global_step: int, *given: Any, **named: Any) -> Any:
        with never_failing():
            axis.before_row(max(global_step, logger.state_dict()["last_commit_step"] + 1), writer(logger))
        return original(logger, epoch, step, global_step, *given, **named)

    def close(original: Callable[..., Any], logger: Any) -> Any:
        axis.finish(writer(logger), has_failed=sys.exc_info()[0] is not None)
        return original(logger)

    Replacement("AReaL", stats_logger, "commit", commit)
    Replacement("AReaL", stats_logger, "close", close)
    return axis.records


def install(pool: str | None = None) -> None:
    """`pool` is the pool's URL. The default is that of GODWIT_CLUSTER."""
    address = urllib.parse.urlsplit(url := pool or default_url({}) or "")
    if address.scheme != "http" or not address.hostname or not address.port:
        raise ValueError(f"Godwit's hook needs the pool's URL as http://HOST:PORT, or GODWIT_CLUSTER, but has {url or 'neither'}")
    host = f"[{address.hostname}]" if ":" in address.hostname else address.hostname
    server = find("AReaL", "areal.api", "LocalInfServerInfo")(host=host, port=address.port, process=None)

    def initialize(original: Callable[..., Any], controller: Any, role: str, server_args: dict[str, Any] | None = None,
                   server_infos: list[Any] | None = None, *given: Any, **named: Any) -> Any:
        if role == _ROLE and server_infos is None:
            for spec in controller.config.scheduling_spec:
                spec.gpu = 0  # Its workers only send requests.
            server_infos = [server] * controller.rollout_alloc.parallel.dp_size
            watch(client := Pool(url))
            _load_first_adapter(client, server_args or {}, records)
        return original(controller, role, server_args, server_infos, *given, **named)

    Replacement("AReaL", find("AReaL", "areal.infra", "RolloutController"), "initialize", initialize)
    Replacement("AReaL", find("AReaL", "areal.trainer.rl_trainer", "RolloutControllerV2"), "initialize", _refuse_second_version)
    records = _log_step_records(url)
