#!/usr/bin/env python3
"""Compares the processor time of an engine's load with and without the plugin, for tiny experts in nvfp4 on the mock Blackwell.

`first` is a start that finds no remembered verdict, and `again` is the next one. Both include all that the plugin does until the
daemon has verified the weights. Those lie in host memory, so the plugin moves them into shared memory, which it does not do on a GPU.
That time is `moving`, and is left out of the ratios. `make bench-engines` runs this.
"""

from __future__ import annotations

import argparse
import importlib
import os
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import torch
import zoo
import zoo_formats
from bench_prepare import NVFP4
from engines import ENGINES
from served import end_on_signals, island
from test_gpu_paths import become_platform, forked

LOADS = {"vllm": ("vllm.model_executor.model_loader", "", "get_model"),
         "sglang": ("sglang.srt.model_executor.model_runner", "ModelRunner", "load_model")}


def write_model(directory: Path, layers: int, experts: int) -> Path:
    config = NVFP4 | {"num_experts": experts, "num_hidden_layers": layers}
    generator, tensors = torch.Generator().manual_seed(0), {}
    for name, shape in zoo.checkpoint_shapes(config).items():
        if not name.endswith("_proj.weight"):
            tensors[name] = torch.randn(shape, generator=generator).mul(0.06).bfloat16()
            continue
        rows, columns = shape
        codes = torch.randint(0x50, 0x7C, (rows, columns // 16), generator=generator, dtype=torch.uint8)
        tensors |= {name: torch.randint(256, (rows, columns // 2), generator=generator, dtype=torch.uint8),
                    f"{name}_scale": codes.view(torch.float8_e4m3fn), f"{name}_scale_2": torch.tensor(1e-4),
                    name.replace(".weight", ".input_scale"): torch.tensor(0.01)}
    zoo_formats.write(directory, config, tensors)
    return directory


def add_time(seconds: dict[str, float], phase: str, owner: Any, name: str) -> None:
    original = getattr(owner, name)

    def timed(*args: Any, **kwargs: Any) -> Any:
        began = time.process_time()
        try:
            return original(*args, **kwargs)
        finally:
            seconds[phase] += time.process_time() - began

    setattr(owner, name, timed)


def measure(scratch: Path, name: str, engine: Any, directory: Path, socket: Path | None) -> dict[str, float]:
    seconds: dict[str, float] = defaultdict(float)
    module, owner, function = LOADS[name]
    add_time(seconds, "load", getattr(importlib.import_module(module), owner, sys.modules[module]), function)
    if socket is None:
        engine.load(directory, None, scratch)
        return seconds
    from godwit_engines.plan.placement import Placement
    from godwit_engines.follow.session import Session

    for phase, *method in (("moving", Placement, "take"), ("finish", Session, "finish"), ("attach", Session, "attach")):
        add_time(seconds, phase, *method)
    _, session = engine.load(directory, {"socket": str(socket)}, scratch)
    session.finish(lambda: None)
    session.attach(600)
    assert not session.models[0].by_disk() and len(session.models[0].fast_paths) == len(session.models[0].groups)
    session.close()
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=list(ENGINES), default="vllm")
    parser.add_argument("--layers", type=int, default=61)
    parser.add_argument("--experts", type=int, default=384, help="in each layer")
    parser.add_argument("--runs", type=int, default=1, help="how often to measure the first start")
    options = parser.parse_args()
    end_on_signals()
    os.environ.setdefault("TORCHDYNAMO_DISABLE", "1")
    engine = become_platform(options.engine, "sm100", on_host=True)
    with tempfile.TemporaryDirectory(prefix="gw-bench-") as temporary:
        work = Path(temporary)
        log = work / "log"
        forked(log, measure, options.engine, engine, write_model(work / "small", 1, 4), None)  # Later children inherit its imports.
        directory = Path(forked(log, lambda _: str(write_model(work / "v0", options.layers, options.experts))))
        stock = forked(log, measure, options.engine, engine, directory, None)["load"]
        with island(directory) as (_, current, socket):
            for start, run in (*(("first", run) for run in range(options.runs)), ("again", options.runs - 1)):
                os.environ["GODWIT_CACHE"] = str(work / f"cache-{run}")
                seconds = forked(log, measure, options.engine, engine, current.resolve(), socket)
                total = seconds["load"] + seconds["finish"] + seconds["attach"] - seconds["moving"]
                print(f"RESULT engine.load.{options.engine}.{start} {total:.2f} s ratio={total / stock:.2f} stock={stock:.1f}",
                      *(f"{phase}={value:.1f}" for phase, value in seconds.items()), flush=True)


if __name__ == "__main__":
    main()
