"""Loads a model, warms it up and captures its graphs by SGLang's model runner."""

from __future__ import annotations

from . import for_sglang


def start(checkpoint, godwit, scratch):
    """With the loader's options in `godwit`, it returns the session and the self-test's forward pass."""
    from sglang.srt.layers.deep_gemm_wrapper import compile_utils
    from sglang.srt.mem_cache.kv_cache_configurator import allocate_runner_memory_pool
    from sglang.srt.model_executor.runner_backend import full_cuda_graph_backend
    from sglang.srt.plugins import hook_registry

    propagate = hook_registry._propagate_patch  # It searches all modules, where it cannot find a method.
    hook_registry._propagate_patch = lambda original, *args: 0 if "." in original.__qualname__ else propagate(original, *args)
    compile_utils._compile_deep_gemm_one_type_all = lambda *args, **kwargs: None  # It launches a kernel for each of 16,384 sizes.
    full_cuda_graph_backend._upload_cuda_graph = lambda *args: None
    runner = for_sglang.make_runner(checkpoint, godwit, scratch, max_total_tokens=512, max_running_requests=4, context_length=256,
                                    chunked_prefill_size=64, max_mamba_cache_size=24, cuda_graph_bs_decode=[4],
                                    disable_prefill_cuda_graph=True, disable_flashinfer_autotune=True)
    runner.bind_memory_pool(allocate_runner_memory_pool(runner))
    runner.init_attention_backends()
    runner.init_cuda_graphs()
    if not godwit:
        return None
    from godwit_engines.for_sglang import adapter as sglang_adapter, internals as sglang_internals

    def forward():
        with runner.model_context():  # The scheduler stays in it.
            return sglang_internals.forward(runner)

    return sglang_adapter.STATE.rank, forward
