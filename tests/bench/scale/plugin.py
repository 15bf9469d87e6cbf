"""The part `plugin`, which runs the benchmark of preparation in real vLLM and SGLang."""
import itertools
import json
import os
import subprocess
from pathlib import Path

import budget
from blocks import TARGETS
from harness import BUILD, Json, check
from processes import make_variable
from results import result

SCRIPT = "contrib/engines/tests/bench_prepare.py"
GPU_NAMES = {"sm90": "hopper", "sm100": "blackwell"}
RECORD_BYTES, ACCESSES = 4, 2  # A changed byte is checked, and then swapped.
POOL_THREADS, ENGINES = 8, ("vllm", "sglang")


def run_script(source: Path, build: Path, gpu: str, models: list[str]) -> list[Json]:
    if earlier := os.environ.get("PREPARED"):
        return list(map(json.loads, Path(earlier).read_text().splitlines()))
    environment = dict(os.environ, top_srcdir=str(source), top_builddir=str(build), GODWIT_LIBRARY=f"{build}/.libs/libgodwit.so.0")
    done = subprocess.run([f"{os.environ['VENV']}/bin/python", source / SCRIPT, f"--gpu={gpu}",
                           *(f"--model={model}" for model in models)],
                          env=environment, capture_output=True, text=True)
    check(not done.returncode, f"{SCRIPT} has failed:\n{done.stderr[-4000:]}")
    return list(map(json.loads, done.stdout.splitlines()))


def seconds_of_a_layer(calls: Json, changes: Json) -> tuple[float, float]:
    """Returns the time between the engine's steps or with the interpreter lock, and the rest of that in the background. The first
    case has the real number of calls for a layer, and the second the real number of changes."""
    calling = calls["prepare_s"] + budget.gpu_seconds(calls["launches"], calls["waits"], 0)
    moving = (changes["bus_bytes"] / budget.BUS_BYTES_PER_S + changes["device_bytes"] / budget.GPU_BYTES_PER_S
              + changes["changed_bytes"] * (RECORD_BYTES / budget.BUS_BYTES_PER_S + ACCESSES / budget.GPU_ACCESSES_PER_S))
    background = changes["background_s"] + changes["pooled_s"] / POOL_THREADS
    locked = max(case["locked_s"] / case["layers"] for case in (calls, changes))
    return calling / calls["layers"] + locked + moving / changes["layers"], background / changes["layers"]


def measure(forms: list[str]) -> dict[str, budget.Seconds]:
    """Each column gets the slowest of its cases. In bf16, nothing is prepared."""
    columns: dict[str, budget.Seconds] = {}
    source, build = Path(make_variable("abs_top_srcdir")), BUILD
    for gpu, gpu_name in GPU_NAMES.items():
        layer_of = {"nvfp4": "nvfp4-few" if gpu == "sm90" else "nvfp4", "fp8": "fp8", "qwen-fp8": "qwen-fp8"}
        models = ["nvfp4-deep", *dict.fromkeys(layer_of[form] for form in forms if form in layer_of)]
        cases = {(case["model"], case["engine"]): case for case in run_script(source, build, gpu, models) if case["gpu"] == gpu}
        for key in itertools.product(models, ENGINES):
            check(key in cases, f"the output of {SCRIPT} lacks {key} on {gpu}; run it for all cases, or unset PREPARED")
            check(cases[key]["fast_groups"] == cases[key]["groups"], f"in {key} on {gpu}, some tensors go through the loader")
        for form, engine in itertools.product(forms, ENGINES):
            deep, between, background = cases["nvfp4-deep", engine], 0.0, 0.0
            if form in layer_of:
                layer = cases[layer_of[form], engine]
                calls = deep if form == "nvfp4" else layer
                between, background = seconds_of_a_layer(calls, layer)
            # The deep model shows the plugin's own part of any pause. The part `gpu` measures the writing of host copies.
            seconds = {"preparation": TARGETS[form].layers * between + deep["pause_s"],
                       "preparation_thread": TARGETS[form].layers * background}
            result("plugin.preparation", seconds["preparation"], "s", model=form, engine=engine, gpu=gpu,
                   background_s=seconds["preparation_thread"], if_workers_stall_in_turn=TARGETS[form].gpus * seconds["preparation"])
            name = f"nvfp4-{gpu_name}" if form == "nvfp4" else form
            columns[name] = {item: max(value, columns.get(name, seconds)[item]) for item, value in seconds.items()}
    return columns
