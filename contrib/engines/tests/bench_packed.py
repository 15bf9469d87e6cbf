#!/usr/bin/env python3
"""Measures the pause for a MoE model of about 1 GB in nvfp4, laid out as for a GPU, beside the engine's own reload of it.

The engines' load code for Hopper and Blackwell runs on the CPU, as in test_gpu_paths.py. `make bench-engines` runs this.
An update changes 0.25 % of the values and block scales, and every global scale. All tensors must then equal a fresh load's.
The pause is the median of five. The reload is the faster of two, without the torch code that stands in for CUDA kernels.
`preparation` is the plugin's time between the engine's steps, and `longest_turn` is the most that one step waits for it.
`engine.start` is the processor time of a first load with its self-test, beside the stock load. Both include the stand-ins.
"""

from __future__ import annotations

import argparse
import importlib
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
from contextlib import contextmanager
from functools import partialmethod
from importlib.metadata import version
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import torch
import zoo
import zoo_formats
from engines import ENGINES, Json, differences
from mock_gpu import device
from served import end_on_signals, island, torch_of
from test_gpu_paths import forked, load_fresh, observe, run_platform

from godwit_engines.plan import fast_path as _fast_path, probing
from godwit_engines.trace.checkpoint import Checkpoint
from godwit_engines.turns import Follower

UPDATES, CHANGED_SHARE = 5, 0.0025
LAYERS = 12
CONFIG = zoo.QWEN3_MOE | {"hidden_size": 2048, "num_hidden_layers": LAYERS, "num_attention_heads": 8, "num_experts": 48,
                          "moe_intermediate_size": 512}
QUANTISATION = {"quant_method": "modelopt", "quant_algo": "NVFP4", "group_size": 16,
                "ignore": ["lm_head", "model.embed_tokens", *(f"model.layers.{layer}.mlp.gate" for layer in range(LAYERS))]}


def write_versions(work: Path) -> list[Path]:
    """Writes two versions, between which the updates go back and forth. Every global scale differs, so every group is loaded."""
    rng, tensors = torch.Generator().manual_seed(0), {}
    for name, shape in zoo.checkpoint_shapes(CONFIG).items():
        if name.endswith("_proj.weight"):
            rows, columns = shape
            scales = torch.randint(0x60, 0x7C, (rows, columns // 16), generator=rng, dtype=torch.uint8)
            tensors |= {name: torch.randint(256, (rows, columns // 2), generator=rng, dtype=torch.uint8),
                        f"{name}_scale": scales.view(torch.float8_e4m3fn), f"{name}_scale_2": torch.tensor(1e-4),
                        name.replace(".weight", ".input_scale"): torch.tensor(0.01)}
        else:
            tensors[name] = torch.randn(shape, generator=rng).mul(0.06).bfloat16()
    config = CONFIG | {"quantization_config": QUANTISATION}
    first = zoo_formats.write(work / "v0", config, tensors)
    for name, tensor in tensors.items():
        if name.endswith("weight_scale_2"):
            tensor *= 1.01
            continue
        for bit in (1, 16) if tensor.dtype == torch.uint8 else (1,):
            places = torch.randint(tensor.numel(), (round(tensor.numel() * CHANGED_SHARE),), generator=rng)
            tensor.view(-1).view(torch.uint8)[places * tensor.element_size()] ^= bit
    return [first, zoo_formats.write(work / "v1", config, tensors)]


def time_load(checkpoint: Path, load, *arguments) -> tuple[float, float]:
    """Returns the milliseconds of a load from the page cache without the stand-ins for kernels, and those of the stand-ins."""
    hide, in_kernels = torch._C._DisableTorchDispatch, []

    @contextmanager
    def timed():  # Every stand-in enters this, to hide from the recorder. One may call another.
        begun, earlier = time.monotonic(), len(in_kernels)
        with hide():
            yield
        in_kernels[earlier:] = [time.monotonic() - begun]

    with (checkpoint / "model.safetensors").open("rb") as file:
        while file.read(1 << 24):
            pass
    with mock.patch.object(torch._C, "_DisableTorchDispatch", timed), torch.no_grad():
        started = time.monotonic()
        load(*arguments)
        return (time.monotonic() - started - sum(in_kernels)) * 1e3, sum(in_kernels) * 1e3


def load_stock_sglang(scratch: Path, engine, checkpoint: Path) -> Json:
    """SGLang cannot reload every layout of this format, so the same function is timed in a stock engine's first load."""
    from sglang.srt.model_loader.loader import DefaultModelLoader

    load, times = DefaultModelLoader.load_weights_and_postprocess, []
    with mock.patch.object(DefaultModelLoader, "load_weights_and_postprocess",
                           staticmethod(lambda *arguments: times.append(time_load(checkpoint, load, *arguments)))):
        return load_fresh(scratch, engine, checkpoint) | {"load": times[0]}


def measure(scratch: Path, engine, checkpoints: list[Path], fresh: list[Json]) -> Json:
    os.environ["GODWIT_CACHE"] = str(scratch)
    rows, turns = [], []
    with island(checkpoints[0]) as (fleet, current, socket):
        model, session = engine.load(current.resolve(), {"socket": str(socket)}, scratch)
        session.finish(lambda: None)
        assert not session.models[0].by_disk(), "some tensors need a reload"

        def turn(stopped: bool, wait: float) -> list[Json]:
            begun, prepares = time.monotonic(), session.wants_turn
            status = session.turn(stopped, wait)
            assert status["state"] != "stopped", status["text"]
            turns.extend([(time.monotonic() - begun) * 1e3] * prepares)
            return [status]

        follower = Follower(SimpleNamespace(turn=turn, pause=lambda: None, version=lambda number: None, resume=lambda: None))
        for number in range(UPDATES + 1):
            if number:
                fleet.publish(checkpoints[number % 2])
            turns.clear()
            follower.turns.clear()
            deadline = time.monotonic() + 600
            while follower.served != number:
                assert time.monotonic() < deadline, f"version {number} was not served"
                time.sleep(0.001)
                if session.wants_stop or session.wants_turn or session.state == "alone":
                    follower.poll()
            fleet.wait_served(number)
            status = fleet.islands[0].must_status()
            wrong = differences(observe(model), fresh[number % 2])
            assert not wrong, f"version {number} is not what a fresh load makes: {wrong[:5]}"
            if number:
                daemon, adapter = status["health"][0]["last_pause_ms"], sum(stop.stopped_ms for stop in follower.turns)
                rows.append({"pause": max(daemon, adapter), "daemon": daemon, "adapter": adapter, "preparation": sum(turns),
                             "longest_turn": max(turns, default=0)})
        session.close()
    reloads, kernels = zip(*[stock["load"] for stock in fresh if "load" in stock] or [
        time_load(path, session.models[0]._reload, iter(Checkpoint(str(path)).items())) for path in checkpoints])
    in_place, by_loader = (status["engine"][f"bytes_{way}"] for way in ("in_place", "by_loader"))
    return {key: statistics.median(row[key] for row in rows) for key in rows[0]} | {
        "reload": min(reloads), "stand_ins": min(kernels),
        "loader_pct": 100 * by_loader / (in_place + by_loader), "model_mb": (in_place + by_loader) / 1e6}


def time_start(scratch: Path, engine, checkpoint: Path, with_godwit: bool) -> tuple[float, float]:
    """Returns the processor seconds of a stock load, or of a watched one with the choice of routes and no remembered self-test.

    The second number is the part that is spent on one layer of each form, however many layers there are."""
    def timed(self, function, *arguments):
        begun = time.process_time()
        try:
            return function(self, *arguments)
        finally:
            once.append(time.process_time() - begun)

    for owner, name in (probing._Trials, "find"), (_fast_path.FastPath, "learn"):
        setattr(owner, name, partialmethod(timed, getattr(owner, name)))
    os.environ["GODWIT_CACHE"] = str(scratch)
    started, once = time.process_time(), []
    _, session = engine.load(checkpoint, {"socket": str(scratch / "socket")} if with_godwit else None, scratch)
    if with_godwit:
        session.finish(lambda: None)
    return time.process_time() - started, sum(once)


def measure_platform(name: str, gpu: str, checkpoints: list[Path], work: Path, only_start: bool) -> None:
    end_on_signals()
    run_platform(name, gpu, [], work, on_host=True)
    engine, log = importlib.import_module(f"mock_gpu.for_{name}"), work / f"{name}-{gpu}.log"
    try:
        forked(log, time_start, engine, zoo_formats.versions("qwen3-moe", "nvfp4", work)[0], True)  # for the imports
        (stock, _), (cold, once) = (forked(log, time_start, engine, checkpoints[0], with_godwit) for with_godwit in (False, True))
        print(f"RESULT engine.start.{name}.{gpu} {cold:.1f} s ratio={cold / stock:.2f} stock={stock:.1f}",
              f"once={once:.1f} ratio_61={(cold - once + once * LAYERS / 61) / stock:.2f} {name}={version(name)}", flush=True)
        if only_start:
            return
        fresh = [forked(log, load_stock_sglang if name == "sglang" else load_fresh, engine, path) for path in checkpoints]
        result = forked(log, measure, engine, checkpoints, fresh)
    except AssertionError:
        print(*log.read_text().splitlines()[-40:], sep="\n")
        raise
    pause = result.pop("pause")
    print(f"RESULT engine.packed.{name}.{gpu} {pause:.1f} ms ratio={pause / result['reload']:.3f}",
          *(f"{key}={value:.1f}" for key, value in result.items()), f"updates={UPDATES} {name}={version(name)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=list(ENGINES), help="measure only this engine")
    parser.add_argument("--gpu", choices=list(device.GPUS), help="mock only this GPU")
    parser.add_argument("--start", action="store_true", help="measure only the start")
    options = parser.parse_args()
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-bench-") as work:
        checkpoints = write_versions(Path(work))
        for name in [options.engine] if options.engine else ENGINES:
            for gpu in [options.gpu] if options.gpu else device.GPUS:
                arguments = (name, gpu, checkpoints, Path(work), options.start)
                child = multiprocessing.get_context("spawn").Process(target=measure_platform, args=arguments)
                with mock.patch.object(sys, "path", [*map(str, torch_of(name)), *sys.path]):
                    child.start()
                try:
                    child.join()
                finally:
                    child.terminate()
                assert child.exitcode == 0, f"{name} on {gpu} has failed"


if __name__ == "__main__":
    main()
