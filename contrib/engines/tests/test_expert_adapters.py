#!/usr/bin/env python3
"""test_expert_adapters.py [FAMILY...]: an adapter that PEFT makes with `all-linear` gives vLLM's experts the same weights.

A real daemon publishes it, and its gate sends the load call to a mock engine. That call then goes to vLLM's own LoRA manager on a
mock Hopper, since vLLM has no LoRA kernels for experts on a CPU. The products of the factors in vLLM's buffers must be the change
that PEFT merges. `make check-gpu-paths` runs it.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

import torch
import zoo
from safetensors.torch import load_file, save_file

FAMILIES = ("qwen3-moe", "deepseek-v3", "glm4-moe")


def train(checkpoint, adapter):
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForCausalLM

    torch.manual_seed(0)
    base = AutoModelForCausalLM.from_pretrained(checkpoint, dtype=torch.float32)
    before = {name: weights.clone() for name, weights in base.named_parameters() if ".experts." in name}
    model = get_peft_model(base, LoraConfig(r=4, lora_alpha=12, target_modules="all-linear", init_lora_weights=False))
    model.save_pretrained(adapter)
    after = dict(model.merge_and_unload().named_parameters())
    save_file({name: after[name] - weights for name, weights in before.items()}, f"{adapter}.changes")


def load_call_of_gate(checkpoint, adapter, then):
    from harness import POLICY, Fleet
    from harness.mock_engine import MockEngine
    from served import free_port, until

    class Recording(MockEngine):
        def load_adapter(self, call):
            calls.append(call.body)
            super().load_adapter(call)

    calls = []
    engine = Recording()
    with Fleet(regions=["here"]) as fleet:
        fleet.islands.append(host := fleet.add_host("host", "here", "both", POLICY))
        host.set("gate", listen=f"127.0.0.1:{free_port()}", engine=f"127.0.0.1:{engine.server_port}", kind="vllm")
        fleet.start_mesh()
        fleet.publish(checkpoint)
        fleet.start_engine(host)
        fleet.trainer.call("seed", "publish", str(adapter), "--adapter", "experts")
        until("the gate loads the adapter", lambda: calls, 120)
        return then(calls[0])


def worst_error(scratch, engine, checkpoint, call, changes):
    from godwit_engines.for_vllm.lora import refuse_partial_adapters
    from mock_gpu import device
    from unittest import mock
    from vllm.config import set_current_vllm_config
    from vllm.entrypoints.serve.lora.protocol import LoadLoRAAdapterRequest
    from vllm.lora.layers import FusedMoEWithLoRA
    from vllm.lora.request import LoRARequest
    from vllm.model_executor import model_loader
    from vllm.v1.worker.lora_model_runner_mixin import LoRAModelRunnerMixin

    with mock.patch.object(model_loader, "get_model", wraps=model_loader.get_model) as get_model:
        model, _ = engine.load(checkpoint, None, scratch, enable_lora=True, enable_mixed_moe_lora_format=True)
    config, runner, request = get_model.call_args.kwargs["vllm_config"], SimpleNamespace(), LoadLoRAAdapterRequest(**call)
    refuse_partial_adapters()
    with set_current_vllm_config(config):
        LoRAModelRunnerMixin.load_lora_model(runner, model, config, device.DEVICE)
        runner.lora_manager.add_adapter(LoRARequest(request.lora_name, 1, request.lora_path,
                                                    is_3d_lora_weight=request.is_3d_lora_weight))

    def product(a, b):
        return b[0].cpu().float() @ a[0].cpu().float()

    found = {}
    for name, module in model.named_modules():
        if isinstance(module, FusedMoEWithLoRA):
            found[f"{name}.gate_up_proj"] = torch.cat(list(map(product, module.w13_lora_a_stacked, module.w13_lora_b_stacked)), 1)
            found[f"{name}.down_proj"] = product(module.w2_lora_a_stacked[0], module.w2_lora_b_stacked[0])
    expected = load_file(changes)
    assert found and found.keys() == expected.keys(), (sorted(found), sorted(expected))
    return max(float((found[name] - change).norm() / change.norm()) for name, change in expected.items())


def main():
    from served import end_on_signals
    from test_gpu_paths import become_platform, forked

    end_on_signals()
    os.environ["TORCHDYNAMO_DISABLE"] = "1"
    trainer = os.environ | {"PYTHONPATH": os.environ["TRAINERS_PATH"]}
    engine = become_platform("vllm", "sm90", on_host=True)
    for family in sys.argv[1:] or FAMILIES:
        with tempfile.TemporaryDirectory(prefix="gw-experts-") as work:
            checkpoint, adapter = zoo.versions(family, Path(work))[0], Path(work, "adapter")
            subprocess.run([sys.executable, __file__, "--train", checkpoint, adapter], env=trainer, check=True)
            assert json.loads((adapter / "adapter_config.json").read_text())["target_parameters"]
            error = load_call_of_gate(checkpoint, adapter, lambda call, files=(checkpoint, adapter): forked(
                files[1].with_name("log"), worst_error, engine, files[0], call, f"{files[1]}.changes"))
            assert error < 0.01, f"{family}: the experts' change is wrong by {error:.3f} of its size"  # vLLM rounds to bf16.
            print(f"ok: {family}: the experts' change is PEFT's within {error:.4f} of its size", flush=True)


if __name__ == "__main__":
    train(*sys.argv[2:]) if sys.argv[1:2] == ["--train"] else main()
