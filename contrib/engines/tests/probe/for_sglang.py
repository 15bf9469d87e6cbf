"""The probe's entry point in SGLang. PROBE_OPTIONS names the functions of OPTIONS that it calls."""

from __future__ import annotations

import functools
import os
from typing import Any

from . import report

OPTIONS: dict[str, Any] = {}


def register() -> None:
    from sglang.srt.model_executor.model_runner import ModelRunner

    for option in os.environ["PROBE_OPTIONS"].split():
        OPTIONS[option]()
    runners: dict[str, Any] = {}
    load_model = ModelRunner.load_model

    @functools.wraps(load_model)
    def load_and_listen(runner: Any, *args: Any, **kwargs: Any) -> None:
        load_model(runner, *args, **kwargs)
        if not runners:
            report.listen(lambda: {name: each.model for name, each in runners.items()})
        runners["draft" if runner.is_draft_worker else "target"] = runner

    ModelRunner.load_model = load_and_listen
