"""Loads a model by SGLang's own model runner, with the settings that SGLang chooses for the GPU."""

from __future__ import annotations

import importlib.util
import json
import os
import sys
from pathlib import Path
from typing import Any

import torch

from . import device, libraries, operators

ENVIRONMENT = {"SGLANG_NCCL_SO_PATH": "none"}


def gptq_marlin_repack(words: torch.Tensor, order: torch.Tensor, out: torch.Tensor, size_k: int, size_n: int, bits: int) -> None:
    assert not order.numel()
    with torch._C._DisableTorchDispatch():
        out.copy_(operators.gptq_marlin_repack(words, size_k, size_n, bits))


def install(directory: Path) -> None:
    spec = importlib.util.spec_from_file_location("sgl_kernel.scalar_type", directory / "sgl_kernel/scalar_type.py")
    sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[spec.name])
    register = torch.library.Library.impl
    torch.library.Library.impl = lambda library, name, function, dispatch_key="", **more: register(
        library, name, function, device.dispatch_key() if (library.ns, dispatch_key) == ("sglang", "CUDA") else dispatch_key, **more)
    from sglang.kernels.jit import utils

    def per_token_group_quant(x, out, scales, *mask):
        """The loader gives a mask. A forward pass gives none, and its kernels have no stand-ins."""
        return (operators.per_token_group_quant if mask else libraries.Missing("per_token_group_quant"))(x, out, scales, *mask)

    utils.load_jit = lambda name, *args, **kwargs: libraries.compiled(
        name, gptq_marlin_repack=gptq_marlin_repack, per_token_group_quant=per_token_group_quant,
        per_tensor_quant_fp8=lambda x, out, scale: operators.static_scaled_fp8_quant(out, x, scale))
    importlib.import_module("sglang.kernels.jit.utils.occupancy").load_jit = utils.load_jit
    from sglang.srt.distributed import bootstrap
    from sglang.srt.layers.quantization import mxfp4

    mxfp4._dequant_mxfp4_to_bf16 = mxfp4._dequant_mxfp4_to_bf16_torch
    bootstrap.get_default_distributed_backend = lambda device: "gloo"


def check_stand_ins(scratch: Path) -> None:
    """Compares DeepGEMM's stand-in with the torch code that SGLang has for the same layout."""
    from sglang.srt.layers.quantization.fp8_utils import transform_scale_ue8m0

    scales = torch.randint(-20, 20, (3, 2, 7)).float().exp2()
    got = transform_scale_ue8m0(scales, 250)
    wanted = transform_scale_ue8m0(scales, 250, use_torch_impl=True)
    assert torch.equal(got, wanted) and got.stride() == wanted.stride()


def prepare_family(model_type: str) -> None:
    if model_type == "deepseek_v4":  # The server resolves this setting before it imports the model, which a test may have done.
        model = importlib.import_module("sglang.srt.models.deepseek_v4")
        model._FP8_WO_A_GEMM = model.envs.SGLANG_OPT_FP8_WO_A_GEMM.get()
    if model_type == "nemotron_h":  # After loading, it would run Mamba's kernels on dummy tokens to have them compiled.
        importlib.import_module("sglang.srt.models.nemotron_h").precompile_mamba2_prefill_kernels = lambda *args, **kwargs: 0
    if model_type == "kimi_k3":  # It is deployed on several GPUs, each of which keeps a copy of some rows of every MoE layer.
        importlib.import_module("sglang.srt.models.kimi_k3").KimiK3MoE._front_shard = property(lambda moe: (moe._front_sizes[0], 132))


def make_runner(checkpoint: Path, godwit: dict[str, Any] | None, scratch: Path, **options: Any) -> Any:
    from sglang.benchmark.model_batch import _init_process_global_configs
    from sglang.srt.configs.model_config import ModelConfig
    from sglang.srt.distributed import bootstrap
    from sglang.srt.managers import scheduler  # The plugin acts only in a process that has imported it.
    from sglang.srt.model_executor.model_runner import ModelRunner
    from sglang.srt.plugins.hook_registry import HookRegistry
    from sglang.srt.runtime_context import SpawnRanks, publish
    from sglang.srt.server_args import ServerArgs

    if godwit:
        from godwit_engines import sglang_plugin

        sglang_plugin.register()
        HookRegistry.apply_hooks()
    os.environ["SGLANG_DISTRIBUTED_INIT_METHOD_OVERRIDE"] = f"file://{scratch}/group"
    arguments = ServerArgs(model_path=str(checkpoint), device="cuda", skip_tokenizer_init=True,
                           model_loader_extra_config=json.dumps(godwit or {}), **options)
    arguments.resolve_once()
    publish(arguments, role="scheduler", ranks=SpawnRanks(world_rank=0, gpu_id=0))
    _init_process_global_configs()
    config = ModelConfig.from_server_args(arguments)
    prepare_family(config.hf_config.model_type)
    bootstrap.init_parallel_runtime(server_args=arguments, device="cuda", dist_port=0)
    bootstrap.init_layer_runtime(model_config=config)
    if options:  # A forward pass needs what the scheduler resolves.
        scheduler.install_model_execution_configs(scheduler.resolve_model_execution_configs({scheduler.ModelRole.TARGET: config}))
    return ModelRunner(model_config=config, mem_fraction_static=0.8, gpu_id=0, nccl_port=0, server_args=arguments)


def load(checkpoint: Path, godwit: dict[str, Any] | None, scratch: Path, **options: Any) -> tuple[torch.nn.Module, Any]:
    """Returns the model, and Godwit's session if `godwit` has the loader's options."""
    model = make_runner(checkpoint, godwit, scratch, **options).model
    if not godwit:
        return model, None
    from godwit_engines.for_sglang import adapter as sglang_adapter, internals as sglang_internals

    if why := sglang_internals.why_no_updates(model):
        sglang_adapter.STATE.rank.refuse_reloads(why)
    return model, sglang_adapter.STATE.rank
