#!/usr/bin/env python3
"""Runs what the engines do between loading and serving on a GPU, on a CPU, and has them follow a version afterwards.

as_on_gpu.py switches that code on in real servers. `make check-gpu-paths` runs this; its arguments choose some of the stories.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import as_on_gpu
import test_derived
import torch
import toy
import zoo
from engines import CompiledVllm, Setup, Sglang, Vllm, differences, interpret_triton, write_distribution
from served import end_on_signals, island
from test_zoo import route_of, wait_until_settled


@contextmanager
def serving(kind, checkpoint, socket, options, setup=None, env=None):
    with tempfile.TemporaryDirectory(prefix="gw-plugins-") as plugins:
        write_distribution(Path(plugins), "as-on-gpu", "0", as_on_gpu.ENTRY_POINTS)
        env = (env or {}) | (interpret_triton(Path(plugins)) if "gpu_runner" in options else {})
        with kind(checkpoint, setup or Setup(), {"socket": str(socket)}, forked=kind is Sglang,
                  env=env | {"PYTHONPATH": plugins, "AS_ON_GPU": options}) as server:
            yield server


def log_of(server):
    return Path(server.log.name).read_text(errors="replace")


def settled(host, server, version, route):
    status = wait_until_settled(host, server, version)
    assert route_of(status) == route and not status["engine"]["notice_code"], status["engine"]
    assert "compares tensors only" not in log_of(server), "the self-test ran no forward pass"
    assert "godwit: cannot follow" not in log_of(server)


def compile_mode(work):
    """The cold start takes a version in place. The warm one loads that version from another directory, and must agree."""
    checkpoints, cache = zoo.versions("qwen3", work), {"VLLM_CACHE_ROOT": str(work / "vllm")}
    options, answers = "godwit_branches cuda_compile_mode", []
    with island(checkpoints[0]) as (fleet, current, socket):
        for checkpoint in current.resolve(), checkpoints[1]:
            with serving(CompiledVllm, checkpoint, socket, options, env=cache) as server:
                if is_cold := not answers:
                    settled(fleet.islands[0], server, 0, "in place")
                    answers.append(server.generate())
                    fleet.publish(checkpoints[1])
                settled(fleet.islands[0], server, 1, "in place")
                answers.append(server.generate())
                log = log_of(server)
            assert "the compiled function is AOTCompiledFunction" in log
            assert set(re.findall(r"captured under (\d+) dispatch modes", log)) == {"0"}
            assert ("Directly load AOT compilation" not in log) == is_cold, "the compile cache is hit exactly in the second start"
            print(f"  {'cold' if is_cold else 'warm'}:", re.search(r"\d+ tensors are patched in place.*", log)[0], flush=True)
    assert answers[0] != answers[1] == answers[2]


def gpu_runner(work):
    """Rounding to fp16 sends the weights through the loader, so that the self-test compares forward passes."""
    checkpoints = zoo.versions("qwen3-moe", work)
    with island(checkpoints[0]) as (fleet, current, socket), \
            serving(Vllm, current, socket, "godwit_branches gpu_runner", Setup(("--dtype", "float16"))) as server:
        settled(fleet.islands[0], server, 0, "mixed")
        calls = log_of(server).count("the draft model follows")
        fleet.publish(checkpoints[1])
        settled(fleet.islands[0], server, 1, "mixed")
        log = log_of(server)
    assert re.findall(r"(\S+) dummy run reaches (\d+) experts", log) == [("vLLM's", "0"), ("Godwit's", "4")]
    assert "the switch leads from PIECEWISE to NONE" in log and log.count("the draft model follows") > calls


def communicator(work):
    checkpoints = zoo.versions("qwen3", work)
    for route, setup in ("in place", Setup(("--tp-size", "2"), 2)), ("mixed", Setup(("--tp-size", "2", "--dtype", "float16"), 2)):
        with island(checkpoints[0]) as (fleet, current, socket), \
                serving(Sglang, current, socket, "godwit_branches communicator", setup) as server:
            fleet.publish(checkpoints[1])
            settled(fleet.islands[0], server, 1, route)
            assert re.search(r"warm-up has made [1-9]\d* all-reduces", log_of(server))
            got = server.observe()
        wrong = [line for line in differences(got, Sglang.fresh(checkpoints[1], setup)) if "ca_comm" not in line]
        assert any("_control.epoch" in path for path in got["tensors"]) and not wrong, wrong[:5]


def scales_of_experts(work):
    """SGLang's CuTe DSL backend makes a workspace and these scales in its first forward pass, by this function."""
    os.environ.update(Sglang.environment)
    sys.path.append(str(Path(__file__).with_name("stubs")))
    from sglang.srt.layers.moe.moe_runner.flashinfer_cutedsl import resolve_cutedsl_standard_scales

    class Experts(toy.Plain):
        scales = None

        def matrix(self):
            if self.scales is None:
                rows = self.weight.float().abs()
                self.workspace = torch.empty(1 << 16)
                self.scales = resolve_cutedsl_standard_scales(SimpleNamespace(
                    g1_alphas=rows[0], g2_alphas=rows[1], w13_input_scale_quant=rows[2] + 1, w2_input_scale_quant=rows[3] + 1))
            return self.weight.float() * self.scales[0] + self.scales[2] * self.scales[1] / self.scales[3]

    os.environ["GODWIT_CACHE"] = str(work / "cache")
    test_derived.follows(work, [toy.Plain, Experts], (2, 0, 0), graphs="fixed")


def main():
    stories = {story.__name__: story for story in (compile_mode, gpu_runner, communicator, scales_of_experts)}
    end_on_signals()
    for name in sys.argv[1:] or stories:
        with tempfile.TemporaryDirectory(prefix="gw-gpu-") as work:
            stories[name](Path(work))
        print(f"ok: {name}", flush=True)


if __name__ == "__main__":
    main()
