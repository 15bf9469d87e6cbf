"""The probe's entry point in SGLang. PROBE_OPTIONS names the functions of OPTIONS that it calls."""

from __future__ import annotations

import functools
import os
import sys
from typing import Any

import torch

from . import hold, report, torch_kernels


def absorbed_mla() -> None:
    """Makes prefill use absorbed attention, as decode does. The torch backend cannot prefill in the other way."""
    from sglang.srt.models.deepseek_common.attention_backend_handler import AttentionBackendRegistry, AttnForwardMethod

    AttentionBackendRegistry.register("torch_native", lambda attention, batch: AttnForwardMethod.MLA)


def attention_sinks() -> None:
    """Adds attention sinks to the torch backend, and lets it pass the check of backends that have them."""
    from sglang.srt.arg_groups import model_hook
    from sglang.srt.layers.attention import torch_native_backend as backend

    def with_sinks(forward: Any) -> Any:
        def run(*args: Any, sinks: torch.Tensor, **kwargs: Any) -> Any:
            backend.scaled_dot_product_attention = functools.partial(torch_kernels.attention_with_sinks, sinks)
            return forward(*args, **kwargs)
        return run

    model_hook.attention_backends_of = lambda arguments: ("triton", "triton")
    native = backend.TorchNativeAttnBackend
    native.forward_extend, native.forward_decode = with_sinks(native.forward_extend), with_sinks(native.forward_decode)


def triton_fp8() -> None:
    """Runs the post-load code that block fp8 has on a GPU with Triton kernels. torch then computes for those kernels."""
    from sglang.srt.layers.moe.token_dispatcher import StandardCombineInput
    from sglang.srt.layers.quantization import fp8

    fp8._is_cpu = False
    fp8.Fp8LinearMethod.apply = torch_kernels.block_fp8_linear
    fp8.Fp8MoEMethod.apply = lambda self, layer, dispatch_output: StandardCombineInput(
        torch_kernels.block_fp8_experts(layer, dispatch_output.hidden_states, *dispatch_output.topk_output[:2]))


def local_experts() -> None:
    """Makes the torch MoE kernel pass over the experts of other ranks, whose number is -1."""
    from sglang.srt.layers.moe import fused_moe_native

    forward = fused_moe_native.moe_forward_native

    def forward_locally(layer: Any, x: torch.Tensor, top: Any, config: Any) -> Any:
        # The kernel cannot take one expert twice for a token, so each of the token's choices gets a call of its own.
        choices = zip((top.topk_weights * (top.topk_ids >= 0)).split(1, -1), top.topk_ids.clamp(min=0).split(1, -1))
        return sum(forward(layer, x, (weights, ids, None), config) for weights, ids in choices)

    fused_moe_native.moe_forward_native = forward_locally


def padded_batches() -> None:
    """Tells the torch backend what to pad sequence lengths with under data parallel attention, as the AMX backend does.

    It also gives an idle rank's padding zeros, where SGLang leaves the memory as it is. That padding is routed to experts, and a
    CPU rounds an expert's product for two tokens differently from that for one, so even a stock engine's answers would vary."""
    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend

    attend = TorchNativeAttnBackend.forward

    def forward(self: Any, q: Any, k: Any, v: Any, layer: Any, forward_batch: Any, *args: Any, **kwargs: Any) -> Any:
        out = attend(self, q, k, v, layer, forward_batch, *args, **kwargs)
        return out.zero_() if forward_batch.forward_mode.is_idle() else out

    TorchNativeAttnBackend.get_cpu_graph_seq_len_fill_value = lambda self: 1
    TorchNativeAttnBackend.forward = forward


def no_linear_attention() -> None:
    """Lets Qwen3-Next load without its kernels. Its linear attention layers return their input, so its outputs mean nothing."""
    import sgl_kernel

    sys.modules["sgl_kernel.mamba"] = sgl_kernel
    for name in ("fused_gdn_gating_cpu", "fused_sigmoid_gating_delta_rule_update_cpu"):
        setattr(torch.ops.sgl_kernel, name, getattr(sgl_kernel, name))
    from sglang.srt.models.qwen3_next import Qwen3GatedDeltaNet

    Qwen3GatedDeltaNet.forward = lambda self, hidden_states, *args, **kwargs: hidden_states


def stateless_linear_attention() -> None:
    """Lets Qwen3.5 answer. Its linear attention layers keep only their gate and output projection, and do not mix tokens."""
    import sgl_kernel

    no_linear_attention()
    torch.ops.sgl_kernel.fused_sigmoid_mul_cpu = lambda x, gate: x.mul_(gate.reshape(x.shape).sigmoid())
    for name in ("fused_qk_gemma_rmsnorm", "fused_qk_gemma_rmsnorm_with_gate", "fused_qkvzba_split_reshape_cat_contiguous"):
        setattr(torch.ops.sgl_kernel, f"{name}_cpu", getattr(sgl_kernel, name))
    from sglang.srt.models import qwen2_moe, qwen3_5
    from sglang.srt.models.registry import ModelRegistry

    ModelRegistry.models |= {kind.__name__: kind for kind in qwen3_5.EntryClass}  # The registry could not import them.

    def forward(layer: Any, hidden_states: torch.Tensor, forward_batch: Any) -> Any:
        values, gates = layer.in_proj_qkvz(hidden_states)[0][:, -2 * layer.value_dim:].chunk(2, -1)
        return layer.out_proj(values * torch.nn.functional.silu(gates))[0]

    qwen3_5.Qwen3_5GatedDeltaNet.forward = forward
    qwen2_moe.fused_gate_sigmoid_mul_add = lambda x, gate, shared, routed: routed.add_((x @ gate.view(-1, 1)).sigmoid() * shared)
    qwen3_5._is_cpu = False  # Full attention then uses torch's operators.


def dense_attention() -> None:
    """Lets a model with sparse attention attend to all tokens, as it does while there are fewer than its indexer chooses."""
    from sglang.srt.arg_groups import model_hook
    from sglang.srt.layers.attention.dsa.dsa_indexer import Indexer
    from sglang.srt.layers.rotary_embedding import factory

    factory.get_rope_cpu = lambda *args: factory.get_rope(*args[:-1])  # The one for CPUs has only DeepSeek's scaling.
    model_hook._dsa_kv_cache_dtype_default = model_hook._dsa_split_backend_resolution = lambda view: {}  # They ask for a GPU.
    Indexer.forward = lambda self, *args, **kwargs: None


def no_speculation_kernels() -> None:
    """Lets a server with a draft model start. It cannot answer requests, because drafting and verifying need sgl_kernel."""
    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend
    from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool
    from sglang.srt.speculative.draft_utils import DraftBackendFactory

    no_linear_attention()  # The warm-up imports those backends to look for them.
    torch.cuda.synchronize = lambda *args: None  # The draft model calls it on every platform.
    MHATokenToKVPool._init_kv_copy_and_warmup = lambda self: None
    DraftBackendFactory.create_draft_extend_backend = lambda self: TorchNativeAttnBackend(self.draft_model_runner)


def draft_copies() -> None:
    """Reports when a draft renews its copy of the policy's head. It has such a copy only on some GPUs."""
    from sglang.srt.speculative.eagle_worker_v2 import EAGLEWorkerV2

    refresh = EAGLEWorkerV2.refresh_weight_copies

    def refresh_and_report(worker: Any) -> None:
        refresh(worker)
        print("probe: the draft's copies are renewed", flush=True)

    EAGLEWorkerV2.refresh_weight_copies = refresh_and_report


def unpinned_memory() -> None:
    """Lets the LoRA layers run without a GPU, which torch needs to pin memory."""
    def unpinned(make: Any) -> Any:
        return lambda *args, pin_memory=False, **kwargs: make(*args, **kwargs)

    torch.Tensor.pin_memory = lambda self: self
    torch.tensor, torch.zeros = unpinned(torch.tensor), unpinned(torch.zeros)


def routed_experts() -> None:
    """SGLang captures experts on a CPU too, but registers their buffer with CUDA."""
    from sglang.srt.mem_cache.pool_host import common

    common._cuda_host_register = lambda *args: None


def hold_commits() -> None:
    hold.register()


OPTIONS = {option.__name__: option for option in (absorbed_mla, attention_sinks, triton_fp8, local_experts, padded_batches,
                                                  stateless_linear_attention, dense_attention, draft_copies,
                                                  no_linear_attention, no_speculation_kernels, hold_commits,
                                                  unpinned_memory, routed_experts, report.weights_as_on_a_gpu)}


def rank_name(runner: Any) -> str:
    if not hasattr(runner, "tp_rank"):  # Newer releases keep the ranks in a context of the process.
        from sglang.srt.runtime_context import get_parallel

        runner = get_parallel()
    return f"dp{runner.dp_rank or 0}/pp{runner.pp_rank}/tp{runner.tp_rank}"


def register() -> None:
    from sglang.srt.model_executor.model_runner import ModelRunner

    for option in os.environ["PROBE_OPTIONS"].split():
        OPTIONS[option]()
    runners: dict[str, Any] = {}
    load_model = ModelRunner.load_model

    @functools.wraps(load_model)
    def load_and_listen(runner: Any, *args: Any, **kwargs: Any) -> None:
        load_model(runner, *args, **kwargs)
        if not runners:
            report.listen(rank_name(runner), lambda: {name: each.model for name, each in runners.items()})
        runners["draft" if runner.is_draft_worker else "target"] = runner

    ModelRunner.load_model = load_and_listen
