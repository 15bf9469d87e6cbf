"""The probe's entry point in vLLM. PROBE_OPTIONS names the functions of OPTIONS that it calls before a model is loaded."""

from __future__ import annotations

import functools
import os
from typing import Any

from . import report


def plain_gemm() -> None:
    """Makes a stock engine compute linear layers with torch's kernel, as it does under Godwit."""
    from godwit_engines.vllm_adapter import _plain_gemm

    _plain_gemm()


OPTIONS = {"plain_gemm": plain_gemm}


def models(runner: Any) -> dict[str, Any]:
    drafts = {name: getattr(getattr(runner, name, None), "model", None) for name in ("drafter", "speculator")}
    return {"target": runner.get_model()} | {"draft": model for model in drafts.values() if model is not None}


def register() -> None:
    from vllm.model_executor.models import registry
    from vllm.v1.worker.gpu_worker import Worker

    registry._run_in_subprocess = lambda inspect: inspect()  # The subprocess only keeps CUDA from being initialised here.
    load_model = Worker.load_model

    @functools.wraps(load_model)
    def load_and_listen(worker: Any, *args: Any, **kwargs: Any) -> None:
        for option in os.environ["PROBE_OPTIONS"].split():
            OPTIONS[option]()
        load_model(worker, *args, **kwargs)
        report.listen(lambda: models(worker.model_runner))

    Worker.load_model = load_and_listen
