#!/usr/bin/env python3
"""The engines' caches of graphs and tactics have the same keys for all versions of a model, and other keys for other models.

Each checkpoint is loaded as in test_gpu_paths.py, and nothing is compiled. `make check-gpu-paths` runs it.
"""

from __future__ import annotations

import importlib
import os
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import torch
import zoo
import zoo_formats
from served import end_on_signals, restart_with_torch_of
from test_gpu_paths import forked, run_platform

CONFIG = zoo.FAMILIES["qwen3"] | {"quantization_config": {"quant_method": "fp8", "activation_scheme": "dynamic",
                                                          "weight_block_size": [128, 128]}}


def write(directory, version=0, k_scale=0.5, **settings):
    config = CONFIG | settings
    scales = {f"model.layers.{layer}.self_attn.{name}_scale": torch.tensor(k_scale) for layer in range(2) for name in "kv"}
    tensors = zoo.first_version(config)
    zoo_formats.write(directory, config, (zoo.next_version(tensors, version) if version else tensors) | scales)
    return directory


def vllm_key(scratch, engine, checkpoint, draft=None):
    from vllm.compilation.caching import aot_compile_hash_factors
    from vllm.config import ModelConfig, SpeculativeConfig
    from vllm.engine.arg_utils import EngineArgs

    from godwit_engines.for_vllm import adapter as vllm_adapter

    create, configs = EngineArgs.create_engine_config, []

    def with_fp8_cache(arguments):
        arguments.kv_cache_dtype = "fp8"
        configs.append(create(arguments))
        return configs[0]

    with mock.patch.object(EngineArgs, "create_engine_config", with_fp8_cache):
        engine.load(checkpoint, {"socket": str(scratch / "socket"), "instance": os.urandom(16).hex()}, scratch)
    config = configs[0]
    if draft:
        config.speculative_config = SpeculativeConfig(method="ngram", num_speculative_tokens=1, prompt_lookup_max=2)
        config.speculative_config.draft_model_config = ModelConfig(str(draft), skip_tokenizer_init=True)
    vllm_adapter.share_caches(SimpleNamespace(vllm_config=config))
    key = aot_compile_hash_factors(config)
    assert config.model_config.model == str(checkpoint) and config.model_config.hf_config.bos_token_id is not None
    return key


def sglang_key(scratch, engine, checkpoint):
    from sglang.srt.model_executor.runner import flashinfer_autotune

    engine.load(checkpoint, {"socket": str(scratch / "socket")}, scratch)
    return str(flashinfer_autotune.flashinfer_managed_autotune_cache_root())


def main(name, work):
    run_platform(name, "sm90", [], work)
    engine, log = importlib.import_module(f"mock_gpu.for_{name}"), work / "log"

    def key(*arguments):
        try:
            return forked(log, vllm_key if name == "vllm" else sglang_key, engine, *arguments)
        except AssertionError:
            print(*log.read_text().splitlines()[-40:], sep="\n")
            raise

    base, current = write(work / "base"), work / "CURRENT"
    current.symlink_to(write(work / "7-run", 1, use_cache=False, pad_token_id=3))
    first = key(base)
    assert key(current) == first, "a later version in another directory misses the cache"
    assert key(write(work / "wider", intermediate_size=768)) != first, "another model hits the cache"
    if name == "vllm":
        assert key(write(work / "eps", rms_norm_eps=1e-5)) != first, "another configuration hits the cache"
        assert key(write(work / "scaled", k_scale=0.25)) != first, "another KV-cache scale hits the cache"
        (write(work / "code") / "modeling.py").write_text("FACTOR = 2\n")
        assert key(work / "code") != first, "a model with other code hits the cache"
        own_draft = key(base, base)
        assert key(current, current) == own_draft, "the path of a draft model in the same checkpoint counts"
        assert key(base, work / "7-run") != own_draft, "a draft model of its own is not told apart"
    print(f"  ok: {name}")


if __name__ == "__main__":
    restart_with_torch_of(sys.argv[1])
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-keys-") as temporary:
        main(sys.argv[1], Path(temporary))
