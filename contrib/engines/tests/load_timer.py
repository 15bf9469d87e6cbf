"""An engine plugin for bench_attach.py. It logs the processor time that the model's process spends in each phase of its start,
and that its thread spends on the plugin's work in each update."""

from __future__ import annotations

import functools
import os
import re
import time
from collections.abc import Callable
from typing import Any

ENTRY_POINTS = {"vllm.general_plugins": {"load_timer": "load_timer:register_vllm"},
                "sglang.srt.plugins": {"load_timer": "load_timer:register_sglang"}}


def calls_in(log: str, phase: str) -> list[float]:
    return [float(seconds) for seconds in re.findall(rf"load_timer: {phase} took ([\d.]+) s", log)]


def seconds_in(log: str, phase: str) -> float:
    calls = calls_in(log, phase)
    assert calls, f"the engine's log has no time for the phase {phase}"
    return sum(calls)


def time_method(owner: type, name: str, phase: str, clock: Callable[[], float] = time.process_time) -> None:
    method = getattr(owner, name)

    @functools.wraps(method)
    def timed(*args: Any, **kwargs: Any) -> Any:
        started = clock()
        result = method(*args, **kwargs)
        print(f"load_timer: {phase} took {clock() - started:.6f} s", flush=True)
        return result

    setattr(owner, name, timed)


@functools.cache  # A forked process may load its plugins again.
def time_phases(loads_model: type) -> None:
    time_method(loads_model, "load_model", "load")
    if not os.environ["PROBE_STOCK"]:
        from godwit_engines.follow.session import Session
        from godwit_engines.follow.updates import Updates

        time_method(Session, "finish", "declare")
        time_method(Session, "turn", "attach")
        time_method(Updates, "update", "update", time.thread_time)


def register_vllm() -> None:
    from vllm.v1.worker.gpu_worker import Worker

    time_phases(Worker)


def register_sglang() -> None:
    from sglang.srt.model_executor.model_runner import ModelRunner

    time_phases(ModelRunner)
