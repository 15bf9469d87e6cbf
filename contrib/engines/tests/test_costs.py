#!/usr/bin/env python3
"""test_costs.py vllm|sglang [CASE...]: `godwit health` names what a layout or an option costs, and nothing where there is no cost.

Each model is loaded as in test_gpu_paths.py, so the allocators of sleep mode do not run. `make check-gpu-paths` runs it.
"""

from __future__ import annotations

import importlib
import os
import sys
import tempfile
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import torch
import zoo_formats
from served import end_on_signals, godwit, island, restart_with_torch_of, until
from test_cache_keys import write
from test_gpu_paths import forked, run_platform


def start_vllm(load, adjust=lambda config: None, draft=None, **arguments):
    from vllm.engine.arg_utils import EngineArgs

    from godwit_engines.for_vllm import adapter as vllm_adapter

    create, configs = EngineArgs.create_engine_config, []

    def configure(given):
        vars(given).update(arguments)
        configs.append(create(given))
        adjust(configs[0])
        return configs[0]

    with mock.patch.object(EngineArgs, "create_engine_config", configure):
        session = load()[1]
    worker = vllm_adapter.DRIVER.worker
    worker.vllm_config, worker.sleep, worker.discard = configs[0], lambda level: session.state, lambda tags: session.state
    worker.checkpoint_prepare = lambda: session.state
    if draft:
        configs[0].speculative_config = SimpleNamespace(draft_model_config=SimpleNamespace(model=draft(configs[0].model_config.model)))
    with mock.patch.object(vllm_adapter, "_forward", lambda: None):
        vllm_adapter.finish(worker)
    return session


def start_sglang(load, **arguments):
    from godwit_engines.for_sglang import internals as sglang_internals

    given = sglang_internals.server_args
    with mock.patch.object(sglang_internals, "server_args", lambda: given() | arguments):
        session = load()[1]
    session.finish(lambda: None)
    return session


def take(session, version):
    """Returns the status in which the engine serves that version, or has stopped."""
    def settled():
        status = session.turn(session.wants_stop or session.state == "alone", 0.01)
        return status if status["state"] == "stopped" or (status["state"], status["version"]) == ("serving", version) else None
    return until(f"version {version}", settled, 300)


@contextmanager
def serving(scratch, name, checkpoint, *said, code=None, **arguments):
    os.environ["GODWIT_CACHE"] = str(scratch)
    with island(checkpoint) as (fleet, current, socket):
        load = partial(importlib.import_module(f"mock_gpu.for_{name}").load, current.resolve(), {"socket": str(socket)}, scratch)
        session, host = (start_vllm if name == "vllm" else start_sglang)(load, **arguments), fleet.islands[0]
        assert take(session, 0)["state"] == "serving"
        fleet.wait_served(0)
        until("the host's report", lambda: (host.must_status()["health"][0]["trouble"] or {}).get("code") == code)
        notice = host.must_status()["engine"]["notice"] or ""
        assert bool(notice) == bool(said) and all(text in notice for text in said), notice
        assert notice in " ".join(godwit("health", "--run", host.sockets).stdout.split())
        yield fleet, session, notice
        session.close()


def dense_fp8(scratch, name):
    checkpoint = zoo_formats.versions("qwen3", "fp8", scratch)[0]
    with serving(scratch, name, checkpoint, "loader only if their fast path", "_proj.weight") as (*_, notice):
        assert "restart" not in notice and "pause" not in notice, notice
        return notice


def global_scales(scratch, name):
    """The loader reads these scalars too, but they may change."""
    versions = zoo_formats.versions("qwen3-moe", "nvfp4", scratch)
    with serving(scratch, name, versions[0], "loader only if their fast path") as (fleet, session, notice):
        fleet.publish(versions[1])
        assert take(session, 1)["state"] == "serving" and "restart" not in notice, notice
        return notice


def kv_scale(scratch, name):
    with serving(scratch, name, write(scratch / "v0"), "needs a restart", "changes model.layers.0.self_attn.k_scale or any of 3",
                 kv_cache_dtype="fp8") as (fleet, session, notice):
        fleet.publish(write(scratch / "v1", k_scale=0.25))
        assert "Restart it" in take(session, 1)["text"]
        return notice


def load_balancing(scratch, name):
    checkpoint, option = zoo_formats.versions("qwen3", "bf16", scratch)[0], {"enable_eplb": True}
    said = "Each version is reloaded", "--enable-eplb"
    if name == "vllm":
        option = {"adjust": lambda config: setattr(config.parallel_config, "enable_eplb", True)}
        said = "Each version needs a restart", "expert load balancing"
    with serving(scratch, name, checkpoint, *said, code="engine_fallback", **option) as (*_, notice):
        return notice


def sleep_mode(scratch, name):
    versions = zoo_formats.versions("qwen3", "bf16", scratch)
    options = {"enable_memory_saver": True} if name == "sglang" else {
        "adjust": lambda config: setattr(config.model_config, "enable_sleep_mode", True), "draft": lambda target: target}
    with serving(scratch, name, versions[0], **options) as (fleet, session, _):
        fleet.publish(versions[1])
        assert take(session, 1)["state"] == "serving"
        engine = fleet.islands[0].must_status()["engine"]
        assert engine["bytes_in_place"] and not engine["bytes_by_loader"] + engine["bytes_unverified"], engine
        if name == "vllm":
            from godwit_engines.for_vllm.adapter import DRIVER

            with mock.patch.object(session, "leave") as leave:
                assert DRIVER.worker.discard(("kv_cache",)) and not leave.called
                assert DRIVER.worker.discard(tags=("weights",)) and leave.called
            assert DRIVER.worker.sleep(level=1) == "alone", "the worker released weights that the daemon could still write"
            until("the daemon lets go", lambda: fleet.islands[0].served() is None)


def pool_of_weights(scratch, name):
    from godwit_engines.base import unfilled

    torch.cuda.use_mem_pool = nullcontext
    unfilled.spare_pools()
    with torch.cuda.use_mem_pool(None):
        with unfilled.pool_has_memory():
            assert unfilled.may_touch(torch.empty(4))
        assert not unfilled.may_touch(torch.empty(4))


def separate_draft(scratch, name):
    with serving(scratch, name, zoo_formats.versions("qwen3", "bf16", scratch)[0], "draft model org/draft", "do not follow",
                 draft=lambda target: "org/draft") as (*_, notice):
        return notice


def long_notice(scratch, name):
    from godwit_engines.verify.costs import fit

    text = fit(["First " + "é" * 600, "Second", "Third " + "x" * 600], "The option.")
    assert 500 < len(text.encode()) <= 511
    assert text.startswith("First é") and " Second. Third x" in text and text.endswith(" The option.")


def main(name, chosen, work):
    run_platform(name, "sm90" if name == "vllm" else "sm100", [], work)
    own = (kv_scale, separate_draft, long_notice) if name == "vllm" else (pool_of_weights,)
    cases = {case.__name__: case for case in (dense_fp8, sleep_mode, load_balancing, global_scales, *own)}
    for case in chosen or cases:
        try:
            print(f"  ok: {name}, {case}: {forked(work / case, cases[case], name) or 'no notice'}", flush=True)
        except AssertionError:
            print(*(work / case).read_text().splitlines()[-40:], sep="\n")
            raise


if __name__ == "__main__":
    restart_with_torch_of(sys.argv[1])
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-costs-") as temporary:
        main(sys.argv[1], sys.argv[2:], Path(temporary))
