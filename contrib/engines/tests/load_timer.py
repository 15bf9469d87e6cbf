"""An engine plugin for bench_attach.py. It logs the processor time that the model's process spends in each phase of its start."""

from __future__ import annotations

import functools
import os
import re
import time
from typing import Any

ENTRY_POINTS = {"vllm.general_plugins": {"load_timer": "load_timer:register_vllm"},
                "sglang.srt.plugins": {"load_timer": "load_timer:register_sglang"}}


def seconds_in(log: str, phase: str) -> float:
    calls = re.findall(rf"load_timer: {phase} took ([\d.]+) s", log)
    assert calls, f"the engine's log has no time for the phase {phase}"
    return sum(map(float, calls))


def time_method(owner: type, name: str, phase: str) -> None:
    method = getattr(owner, name)

    @functools.wraps(method)
    def timed(*args: Any, **kwargs: Any) -> Any:
        started = time.process_time()
        result = method(*args, **kwargs)
        print(f"load_timer: {phase} took {time.process_time() - started:.6f} s", flush=True)
        return result

    setattr(owner, name, timed)


@functools.cache  # A forked process may load its plugins again.
def time_phases(loads_model: type) -> None:
    time_method(loads_model, "load_model", "load")
    if not os.environ["PROBE_STOCK"]:
        from godwit_engines.session import Session

        time_method(Session, "finish", "declare")
        time_method(Session, "turn", "attach")


def register_vllm() -> None:
    from vllm.v1.worker.gpu_worker import Worker

    time_phases(Worker)


def register_sglang() -> None:
    from sglang.srt.model_executor.model_runner import ModelRunner

    time_phases(ModelRunner)
