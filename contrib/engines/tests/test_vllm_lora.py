#!/usr/bin/env python3
"""Runs cases of test_gpu_paths.py in a vLLM with LoRA enabled, which wraps layers and experts after it has loaded them.

`test_vllm_lora.py [FAMILY/FORMAT...]` mocks a Hopper GPU. These cases have tensors on the loader route, which the zoo's case with
a real adapter has not, and experts, for which vLLM has no LoRA kernels on a CPU. `make check-gpu-paths` runs it.
"""

import functools
import json
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import test_gpu_paths
from mock_gpu import device, for_vllm
from served import end_on_signals

CASES = ("qwen3/nvfp4", "qwen3-moe/bf16", "qwen3-moe/fp8", "qwen3-moe/nvfp4", "deepseek-v3/int4")


class ThroughAdapter:
    """Godwit's session, called as vLLM's scheduling process calls it."""

    def __init__(self, adapter):
        self._adapter = adapter

    def __getattr__(self, name):
        return getattr(self._adapter.STATE.rank, name)

    def finish(self, forward):
        with mock.patch.object(self._adapter, "_forward", forward):
            self._adapter.finish(self._adapter.DRIVER.worker)

    def turn(self, stopped, wait=0):
        return self._adapter.turn(None, stopped, wait)


def load_with_lora(load, *arguments):
    from vllm.config import set_current_vllm_config
    from vllm.engine import arg_utils
    from vllm.lora.layers import BaseLayerWithLoRA
    from vllm.model_executor import model_loader
    from vllm.v1.worker.lora_model_runner_mixin import LoRAModelRunnerMixin

    with mock.patch.object(arg_utils, "EngineArgs", functools.partial(arg_utils.EngineArgs, enable_lora=True)), \
            mock.patch.object(model_loader, "get_model", wraps=model_loader.get_model) as get_model:
        model, session = load(*arguments)
    config = get_model.call_args.kwargs["vllm_config"]
    with set_current_vllm_config(config):
        LoRAModelRunnerMixin.load_lora_model(SimpleNamespace(), model, config, device.DEVICE)
    wrappers = {type(module).__name__ for module in model.modules() if isinstance(module, BaseLayerWithLoRA)}
    assert wrappers and any("MoE" in name for name in wrappers) == config.model_config.is_moe, wrappers
    if not session:
        return model, None
    from godwit_engines.for_vllm import adapter as vllm_adapter

    vllm_adapter.DRIVER.worker.vllm_config = config
    return model, ThroughAdapter(vllm_adapter)


def main():
    end_on_signals()
    for_vllm.load = functools.partial(load_with_lora, for_vllm.load)
    with tempfile.TemporaryDirectory(prefix="gw-gpu-") as work:
        test_gpu_paths.run_platform("vllm", "sm90", sys.argv[1:] or CASES, Path(work))
        results = json.loads(Path(work, "vllm-sm90.json").read_text())
    return any(test_gpu_paths.cell(result) in ("FAILED", "not run", "reload") for result in results)


if __name__ == "__main__":
    sys.exit(main())
