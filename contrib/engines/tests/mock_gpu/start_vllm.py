"""Loads a model, warms it up and captures its graphs by vLLM's runner for GPUs."""

from __future__ import annotations

from types import SimpleNamespace

import torch

from . import device, libraries


def start(checkpoint, godwit, scratch):
    """With the loader's options in `godwit`, it returns the session and the self-test's forward pass."""
    from flashinfer.mla import BatchMLAPagedAttentionWrapper
    from vllm import distributed
    from vllm.config import set_current_vllm_config
    from vllm.engine.arg_utils import EngineArgs
    from vllm.model_executor.kernels.linear.cute_dsl import ll_bf16, ll_fp32w
    from vllm.platforms import current_platform
    from vllm.v1.attention.backends.mla import flashinfer_mla_sparse_sm90, index_group
    from vllm.v1.engine import core
    from vllm.v1.worker.gpu import cudagraph_utils
    from vllm.v1.worker.gpu.model_runner import GPUModelRunner
    from vllm.v1.worker.worker_base import WorkerBase
    from vllm.v1.worker.workspace import init_workspace_manager

    current_platform.get_accelerator_view_from_cpu_tensor = lambda tensor: tensor
    for name in "_C_cache_ops", "_flashmla_extension_C":
        setattr(torch.ops, name, libraries.Missing(name))
    for kernel in ll_bf16, ll_fp32w:
        kernel.validate_common_gemm_inputs = lambda *args, **kwargs: None  # It refuses tensors in host memory.
    index_group.torch = SimpleNamespace(**vars(torch) | {"Stream": device.Idle})
    flashinfer_mla_sparse_sm90._SM90State.plan = libraries.Missing("plan")
    attend = libraries.Missing("trtllm_batch_decode_with_kv_cache_mla")
    # vLLM recognises the release of FlashInfer by this keyword.
    BatchMLAPagedAttentionWrapper.run = lambda self, *args, ckv_scale_arr=None, **named: attend(*args, **named)
    options = {}
    if godwit:
        from godwit_engines.for_vllm import adapter as vllm_adapter

        vllm_adapter.DRIVER.plugin = True
        options = {"load_format": "godwit", "model_loader_extra_config": godwit}
    graphs = {"cudagraph_mode": "FULL_DECODE_ONLY", "cudagraph_capture_sizes": [4]}
    config = EngineArgs(str(checkpoint), skip_tokenizer_init=True, max_model_len=256, max_num_seqs=4, max_num_batched_tokens=16,
                        language_model_only=True, compilation_config=graphs, **options).create_engine_config()
    config.load_config.device = str(device.DEVICE)
    with set_current_vllm_config(config):
        distributed.init_distributed_environment(1, 0, f"file://{scratch}/group", 0, "gloo")
        distributed.initialize_model_parallel()
        init_workspace_manager(device.DEVICE)
        runner = GPUModelRunner(config, device.DEVICE)
        runner.load_model()
        current_platform.update_block_size_for_backend(config)
        for module in runner.get_model().modules():
            if hasattr(module, "do_not_compile"):  # The stand-ins for kernels cannot be traced.
                module.do_not_compile = True
        worker = SimpleNamespace(vllm_config=config, model_runner=runner)
        if godwit:
            vllm_adapter.DRIVER.worker = worker
            vllm_adapter.before_warm_up(worker)
            vllm_adapter.share_caches(worker)
        if size := core.resolve_mamba_block_size(config, [runner.get_kv_cache_layer_configs()]):
            config.cache_config.mamba_block_size = size
        layout = core.resolve_kv_cache_layout(config, [WorkerBase.get_supported_kv_cache_layouts(worker)],
                                              list(runner.get_kv_cache_layer_configs().values()))
        WorkerBase.set_kv_cache_layout(worker, layout.name, 1)
        runner._dummy_run(16, skip_attn=True, is_profile=True)
        cudagraph_utils._init_minimal_kv_cache_for_profiling(runner)
    runner.capture_model(profile_only=True)
    runner.cudagraph_manager._graphs_captured = False  # The stand-in for a graph replays nothing.
    return godwit and (vllm_adapter.STATE.rank, vllm_adapter._forward)
