#!/usr/bin/env python3
"""Measures what one of eight workers spends to prepare a step, in the engines' layouts for GPUs, and prints JSON lines.

The plugin, the daemon and the engines' loaders are real, as in test_gpu_paths.py.
`prepare_s` and `pause_s` are the processor time of the engine's thread, as medians of three steps. `locked_s` is the plugin's
estimate of how long other threads hold the interpreter lock. `background_s` and `pooled_s` are the remaining time of the
background thread and of its helpers. `loader_s` is `prepare_s` without the fast paths, which must give the same results.
The counts are of torch's operators, waits, transfers and memory traffic in the engine's thread.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import contextmanager, nullcontext
from pathlib import Path
from unittest import mock

import torch
import zoo
import zoo_formats
from engines import ENGINES, Json
from mock_gpu import device
from probe import walk
from served import end_on_signals, island
from test_gpu_paths import become_platform, forked
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

CHANGED_SHARE, CHANGED_SHARE_OF_QWEN, SCALE_DRIFT, TIMED_STEPS = 0.0025, 0.005, 1e-5, 3
REAL_SCALES = 384 * 7168 * 2048 // 16 // 8
"""A worker's block scales of one projection in a layer. The experts here are smaller, but as many scales change in each layer."""
NVFP4 = zoo.QWEN3_MOE | {"num_hidden_layers": 1, "quantization_config": {
    "quant_method": "modelopt", "quant_algo": "NVFP4", "group_size": 16,
    "ignore": ["lm_head", "model.embed_tokens", *(f"model.layers.{layer}.mlp.gate" for layer in range(61))]}}
FP8 = {"quant_method": "fp8", "activation_scheme": "dynamic", "weight_block_size": [128, 128]}
CONFIGS = {
    "nvfp4": NVFP4 | {"num_experts": 384, "num_hidden_layers": 8},
    "nvfp4-few": NVFP4 | {"num_experts": 16, "hidden_size": 1024, "moe_intermediate_size": 512, "num_hidden_layers": 12},
    "nvfp4-deep": NVFP4 | {"num_experts": 2, "num_hidden_layers": 61},
    "fp8": zoo.FAMILIES["qwen3"] | {
        "hidden_size": 5120, "intermediate_size": 3200, "num_attention_heads": 8, "num_key_value_heads": 1, "head_dim": 128,
        "num_hidden_layers": 3, "quantization_config": FP8},
    # This is the attention of Qwen3-30B-A3B on one GPU. Its experts are patched in place, so their size does not matter.
    "qwen-fp8": zoo.QWEN3_MOE | {
        "hidden_size": 2048, "num_attention_heads": 32, "num_key_value_heads": 4, "head_dim": 128, "num_experts": 2,
        "moe_intermediate_size": 128, "num_hidden_layers": 8,
        "quantization_config": FP8 | {"modules_to_not_convert": [f"model.layers.{layer}.mlp.gate" for layer in range(8)]}}}


def write_versions(model: str, work: Path) -> None:
    """Every global scale, and every block's scale in fp8, drifts as it does with fp32 master weights."""
    config, rng, tensors = CONFIGS[model], torch.Generator().manual_seed(0), {}
    is_fp8, share = model.endswith("fp8"), CHANGED_SHARE_OF_QWEN if model == "qwen-fp8" else CHANGED_SHARE
    for name, shape in zoo.checkpoint_shapes(config).items():
        if not name.endswith("_proj.weight"):
            tensors[name] = torch.randn(shape, generator=rng).mul(0.06).bfloat16()
            continue
        rows, columns = shape
        codes = torch.randint(0x50, 0x7C, (rows, columns // (1 if is_fp8 else 16)), generator=rng, dtype=torch.uint8)
        codes[::128, ::128] = 0x7E
        if not is_fp8:
            tensors |= {name: torch.randint(256, (rows, columns // 2), generator=rng, dtype=torch.uint8),
                        f"{name}_scale": codes.view(torch.float8_e4m3fn), f"{name}_scale_2": torch.tensor(1e-4),
                        name.replace(".weight", ".input_scale"): torch.tensor(0.01)}
        else:
            tensors |= {name: codes.view(torch.float8_e4m3fn),
                        f"{name}_scale_inv": (1 + torch.rand(rows // 128, columns // 128, generator=rng)) * 1e-4}
    zoo_formats.write(work / model / "v0", config, tensors)
    for name, tensor in tensors.items():
        if name.endswith(("_scale_2", "_scale_inv")):
            tensor *= 1 + SCALE_DRIFT
        elif tensor.dtype == torch.float8_e4m3fn:
            codes = tensor.view(-1).view(torch.uint8)
            count = REAL_SCALES / config["num_experts"] if ".experts." in name and model in ("nvfp4", "nvfp4-few") else len(codes)
            places = torch.randint(len(codes), (round(count * share),), generator=rng)
            codes[places[codes[places] != 0x7E]] ^= 1
    zoo_formats.write(work / model / "v1", config, tensors)


@contextmanager
def counting(counts: Counter):
    """Counts, in this thread, what a GPU would be asked for. Each operator that writes memory counts as one launch."""
    class Operators(TorchDispatchMode):
        def __torch_dispatch__(self, func, types, args=(), kwargs=None):
            out, name = func(*args, **(kwargs or {})), func.overloadpacket.__name__
            if not func.is_view and name not in ("empty", "set_"):
                counts.update(launches=1, waits=isinstance(out, (int, float)) or "unique" in name or name == "nonzero",
                              device_bytes=sum(t.nbytes for t in tree_leaves((args, out)) if isinstance(t, torch.Tensor)))
            return out

    class Transfers(TorchFunctionMode):
        def __torch_function__(self, func, types, args=(), kwargs=None):
            if (is_download := func is torch.Tensor.cpu) or (kwargs or {}).get("non_blocking"):
                counts.update(launches=is_download, waits=is_download, bus_bytes=args[0].nbytes)
            return func(*args, **(kwargs or {}))

    with Operators(), Transfers():
        yield


def publish_without_fork(fleet, version: Path) -> None:
    """With a `preexec_fn`, Python forks this process, and the step would then take a fault on each page that it writes."""
    def start(*arguments, original=subprocess.Popen, **options):
        return original(*arguments, **options | {"preexec_fn": None})

    with mock.patch.object(subprocess, "Popen", start):
        fleet.publish(version)


def measure(scratch: Path, engine, versions: list[Path]) -> Json:
    from godwit_engines.base.lock_time import locked_seconds

    os.environ["GODWIT_CACHE"] = str(scratch)
    logging.getLogger("godwit").addHandler(logging.StreamHandler())
    logging.getLogger("godwit").setLevel(logging.DEBUG)
    with island(versions[0]) as (fleet, current, socket):
        model, session = engine.load(current.resolve(), {"socket": str(socket)}, scratch)
        session.finish(lambda: None)
        session.attach(120)
        ours = session.models[0]
        assert not ours.by_disk() and not ours.in_pause, "some tensors cannot be prepared"

        def step(count: bool = False) -> Counter:
            def in_background(*arguments, run=session._driver._prepare_in_background):
                run(*arguments)
                costs.update(background_s=time.thread_time() - locked_seconds(), locked_s=locked_seconds())

            def run_thread(thread, run=threading.Thread.run):
                run(thread)
                if thread.name.startswith("godwit-recode"):
                    pooled.append({"pooled_s": time.thread_time() - locked_seconds(), "locked_s": locked_seconds()})

            def add_changes(*arguments, add=session._copies.add_changes_to_many):
                costs["changed_bytes"] += len(arguments[-1])
                add(*arguments)

            costs, pooled, number, deadline = Counter(), [], session.engine.version + 1, time.monotonic() + 300
            with mock.patch.object(session._driver, "_prepare_in_background", in_background), \
                    mock.patch.object(threading.Thread, "run", run_thread), \
                    mock.patch.object(session._copies, "add_changes_to_many", add_changes):
                publish_without_fork(fleet, versions[number % 2])
                while (session.state, session.engine.version) != ("serving", number):
                    assert time.monotonic() < deadline and session.state != "stopped", session.status()
                    if not ((stopped := session.wants_stop) or session.wants_turn):
                        time.sleep(0.005)
                        continue
                    with counting(costs) if count and not stopped else nullcontext():
                        began = time.thread_time()
                        session.turn(stopped, 0.05)
                        costs["pause_s" if stopped else "prepare_s"] += time.thread_time() - began
            assert not ours.unprepared, "the loader ran in the pause"
            for each in pooled:
                costs.update(each)
            return costs

        counted, wanted = step(count=True), walk.tensors({"model": model})
        timed, groups = [step() for _ in range(TIMED_STEPS)], {"groups": len(ours.groups), "fast_groups": len(ours.recoded)}
        with mock.patch.object(ours, "fast_paths", {}):
            by_loader = step()["prepare_s"]
        assert walk.tensors({"model": model}) == wanted, "the loader gives other results"
        session.close()
    return {**{key: round(statistics.median(each[key] for each in timed), 6)
               for key in ("prepare_s", "locked_s", "background_s", "pooled_s", "pause_s")},
            **{key: counted[key] for key in ("launches", "waits", "bus_bytes", "device_bytes", "changed_bytes")},
            "loader_s": round(by_loader, 6), **groups}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=list(ENGINES), help="measure only this engine")
    parser.add_argument("--gpu", choices=list(device.GPUS), help="mock only this GPU")
    parser.add_argument("--model", choices=list(CONFIGS), action="append", help="measure only these models")
    parser.add_argument("--work", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    models = options.model or list(CONFIGS)
    end_on_signals()
    if options.work:
        os.environ.setdefault("TORCHDYNAMO_DISABLE", "1")
        engine = become_platform(options.engine, options.gpu, on_host=True)
        log, out = options.work / "log", options.work / "results"
        for model in models:
            try:
                result = forked(log, measure, engine, [options.work / model / name for name in ("v0", "v1")])
            except AssertionError:
                print(*log.read_text().splitlines()[-40:], sep="\n")
                raise
            with out.open("a") as file:
                print(json.dumps({"model": model, "engine": options.engine, "gpu": options.gpu,
                                  "layers": CONFIGS[model]["num_hidden_layers"]} | result), file=file)
        return
    with tempfile.TemporaryDirectory(prefix="gw-bench-") as work:
        for model in models:
            write_versions(model, Path(work))
        for name in [options.engine] if options.engine else ENGINES:
            for gpu in [options.gpu] if options.gpu else device.GPUS:
                subprocess.run([sys.executable, *sys.argv, "--engine", name, "--gpu", gpu, "--work", work], check=True,
                               stdout=sys.stderr)
        print(Path(work, "results").read_text(), end="")


if __name__ == "__main__":
    main()
