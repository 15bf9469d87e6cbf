"""The stages `exact-vllm` and `exact-sglang`: `godwit try` with CUDA graphs, on many small models at once."""

from __future__ import annotations

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from stage import Stage

MODELS = "dense", "moe", "mla", "hybrid"
FORMATS = {"bf16": "bf16", "fp8": "fp8-block128", "nvfp4": "nvfp4", "mxfp4": "mxfp4", "int4": "int4-g32"}
_BOTH = ("dense/bf16", "dense/fp8", "dense/nvfp4", "dense/int4", "moe/bf16", "moe/fp8", "moe/nvfp4", "moe/int4", "mla/bf16", "mla/fp8",
         "hybrid/bf16", "hybrid/fp8")
CASES = {"vllm": (*_BOTH, "dense/mxfp4", "moe/mxfp4"), "sglang": (*_BOTH, "mla/mxfp4")}
"""Stock SGLang skips Qwen3's experts in mxfp4."""
LEFT_IN_BF16 = {"mla/mxfp4": "self_attn,layers.0.mlp,shared_experts"}
ARGUMENTS = {
    # The caches are fixed, because an engine that measures the free memory is misled by the others.
    "vllm": "--max-model-len 512 --max-num-seqs 8 --gpu-memory-utilization 0.03 --kv-cache-memory-bytes 500000000",
    "sglang": "--context-length 512 --max-total-tokens 4096 --max-running-requests 8 --cuda-graph-max-bs-decode 8 "
              "--cuda-graph-max-bs-prefill 128 --mem-fraction-static 0.95 --max-mamba-cache-size 64",
}
GPU_BYTES_PER_CASE, HOST_BYTES_PER_CASE = 5 << 30, 6 << 30


def godwit_of(stage: Stage, engine: str) -> str:
    if engine == "sglang" and stage.options.sglang:
        return str(stage.options.sglang.absolute() / "bin/godwit")
    stage.need(engine)
    return "godwit"


def cases_at_once(stage: Stage) -> int:
    import psutil
    import torch

    if stage.options.rehearse:
        return 1
    return max(1, min(len(os.sched_getaffinity(0)), torch.cuda.mem_get_info()[0] // GPU_BYTES_PER_CASE,
                      psutil.virtual_memory().available // HOST_BYTES_PER_CASE))


def quantised(stage: Stage, engine: str, case: str) -> Path:
    import models

    model, _, form = case.partition("/")
    if form == "bf16":
        return stage.directory / model
    stage.godwit("project", stage.directory / model, "-o", stage.directory / f"{model}-{form}", "--to", FORMATS[form],
                 *(["--leave", LEFT_IN_BF16[case]] if case in LEFT_IN_BF16 else []))
    if (engine, form) == ("sglang", "nvfp4"):  # Its releases before 1.0 cannot load nvfp4 without them.
        models.add_activation_scales(stage.directory / f"{model}-{form}")
    return stage.directory / f"{model}-{form}"


def summary(trial: dict[str, Any], needs_graphs: bool) -> dict[str, Any]:
    """A trial that has passed without CUDA graphs, or without patching on the GPU, has not shown what this stage is for."""
    from fleet import GRAPHS_CAPTURED, share_in_place

    daemon, passed, result = trial["daemon"], trial["passed"], trial["result"]
    if daemon.get("notice_code") == "engine_fallback":
        passed, result = False, f"FELL BACK: {daemon['notice']}"
    elif passed and needs_graphs and not any(map(GRAPHS_CAPTURED.search, trial["logs"]["engine"])):
        passed, result = False, "FAILED: the engine's log shows no CUDA graphs"
    return {"passed": passed, "result": result, "share_in_place": share_in_place(daemon), "start_s": trial.get("start_s"),
            "updates": trial.get("updates")}


def run(stage: Stage, engine: str) -> None:
    device, command = stage.device(), godwit_of(stage, engine)
    import models

    cases = stage.options.case or CASES[engine]
    for model in {case.partition("/")[0] for case in cases}:
        config = models.config_of(model, tiny=bool(stage.options.rehearse))
        models.write(stage.directory / model, config, models.masters(config, device))
    environment = os.environ | {"OMP_NUM_THREADS": "2", "TORCHINDUCTOR_COMPILE_THREADS": "1"}
    arguments, tried = ARGUMENTS[engine].split(), cases
    if stage.options.rehearse:
        import rehearsal

        more, arguments = rehearsal.engine_on_cpu(stage, engine)
        environment, tried = environment | more, stage.options.case or rehearsal.TRIED_ON_CPU
    results: dict[str, dict[str, Any]] = {}

    def try_case(case: str) -> None:
        name, checkpoint = case.replace("/", "-"), quantised(stage, engine, case)
        if case not in tried:
            return
        path = stage.report.directory / f"{name}.json"
        subprocess.run([command, "try", "-o", path, engine, checkpoint, *arguments, *getattr(stage.options, f"{engine}_arguments")],
                       env=environment | {"GODWIT_CACHE": str(stage.directory / f"cache-{name}")},
                       stdout=stage.log(name), stderr=subprocess.STDOUT)
        assert path.exists(), f"godwit try has not started; see {name}.log"
        result = results[case] = summary(json.loads(path.read_text()), not stage.options.rehearse)
        stage.report.say(f"{case}: {100 * result['share_in_place']:.1f} % in place. {result['result'][:300]}", cases=dict(results))

    stage.report.say(f"trying {', '.join(tried)}")
    with ThreadPoolExecutor(cases_at_once(stage)) as threads:
        list(threads.map(try_case, cases))
    failed = [case for case in tried if not results[case]["passed"]]
    assert not failed, f"{len(failed)} of {len(tried)} cases have not passed: {', '.join(failed)}"
