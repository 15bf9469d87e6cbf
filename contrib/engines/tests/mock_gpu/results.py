"""What the kernels of a forward pass return in idle.py. Only the shapes and the dtypes are right."""

from __future__ import annotations

from types import SimpleNamespace

import torch

from . import device


def zeros(*shape, dtype=torch.bfloat16):
    return torch.zeros(shape, dtype=dtype, device=device.DEVICE)


def experts(*args, **named):
    x = named.get("hidden_states", named.get("input"))
    out = named.get("output")
    out = zeros(len(x), x.shape[1] * (2 if x.dtype == torch.uint8 else 1)) if out is None else out
    if named.get("do_finalize", True):
        return out
    return [out, zeros(len(x), named["top_k"]), zeros(len(x) * named["top_k"], dtype=torch.int32)]


def listed_experts(*args, **named):
    return out if isinstance(out := experts(*args, **named), list) else [out]


def attention(query, *args, out=None, kv_lora_rank=0, **named):
    return zeros(*query.shape[:-1], kv_lora_rank or query.shape[-1]) if out is None else out


def flash_attention(q, *args, out=None, return_softmax_lse=False, **named):
    values = args[1] if args else named.get("v_cache", named.get("v"))
    out = zeros(*q.shape[:-1], values.shape[-1]) if out is None else out
    return (out, zeros(q.shape[1], len(q), dtype=torch.float32)) if return_softmax_lse else out


def latent_attention(q, *args, **named):
    return zeros(*q.shape[:-1], 512), zeros(*q.shape[:-1], dtype=torch.float32).mT


def product(a, b, *args, **named):
    return zeros(*a.shape[:-1], b.shape[-1])


def paged_logits(q, cache, weights, lengths, tables, schedule, length, *args, **named):
    return zeros(len(weights), length, dtype=torch.float32)


def like_first(*args, **named):
    return torch.zeros_like((*args, *named.values())[0])


def nothing(*args, **named):
    return None


WRAPPERS = {
    **dict.fromkeys(("trtllm_bf16_moe", "trtllm_bf16_routed_moe", "trtllm_fp8_block_scale_moe", "trtllm_fp8_block_scale_routed_moe"),
                    experts),
    **dict.fromkeys(("trtllm_fp4_block_scale_moe", "trtllm_fp4_block_scale_routed_moe", "trtllm_mxint4_block_scale_moe",
                     "cutlass_fused_moe"), listed_experts),
    **dict.fromkeys(("trtllm_batch_decode_with_kv_cache", "trtllm_batch_context_with_kv_cache",
                     "trtllm_batch_decode_with_kv_cache_mla"), attention),
    **dict.fromkeys(("flash_attn_varlen_func", "flash_attn_with_kvcache"), flash_attention),
    **dict.fromkeys(("mm_fp4", "mm_bf16", "mm_mxfp8"), product),
    **dict.fromkeys(("rmsnorm", "gemma_rmsnorm"), like_first),
    **dict.fromkeys(("fused_add_rmsnorm", "gemma_fused_add_rmsnorm"), nothing),
    "chunk_gated_delta_rule": lambda **named: (torch.zeros_like(named["v"]), named["initial_state"]),
    "fp8_blockscale_gemm_sm90": lambda **named: zeros(len(named["input"]), len(named["weight"])),
    "matmul_ogs": lambda *args, y, **named: y,
    "nvfp4_gemm_swiglu_nvfp4_quant": lambda x, scales, weight, *args, **named: (
        zeros(len(x), len(weight) // 4, dtype=torch.uint8), zeros(128, len(weight) // 32, dtype=torch.float8_e4m3fn)),
    "dual_gemm_swiglu": lambda x, weight, *args, **named: zeros(len(x), len(weight) // 2),
    "gemm_fp8_nt_groupwise": lambda x, weight, *args, **named: zeros(len(x), len(weight)),
    "cute_dsl_fused_moe_bf16": like_first,
    "trtllm_ragged_attention_deepseek": lambda query, key, value, out=None, **named: flash_attention(query, key, value, out=out),
    "get_scheduler_metadata": lambda *args, **named: zeros(1, dtype=torch.int32),
}
"""The libraries' Python functions that would compile, fetch or check something before they launch a kernel."""
RESULTS = WRAPPERS | {
    "get_mla_metadata": lambda *args, **named: (SimpleNamespace(), None),
    "get_mla_decoding_metadata_dense_fp8": lambda lengths, *args: (zeros(132, 8).int(), zeros(len(lengths) + 1).int()),
    "fwd_kvcache_mla_fp8": latent_attention,
    "flash_mla_with_kvcache": latent_attention,
    "grouped_topk": lambda scores, groups, top_groups, top, *args: (scores[:, :top].float().contiguous(), scores[:, :top].int()),
    "fp8_scaled_mm": product,
    "marlin_gemm": lambda *args: zeros(*args[9:11]),
    "moe_wna16_marlin_gemm": lambda x, out, *args: out,
    "get_max_active_clusters": lambda *args: 16,
    "get_paged_mqa_logits_metadata": lambda lengths, block, processors, *args, **named: zeros(processors + 1, 2, dtype=torch.int32),
    "fp8_fp4_paged_mqa_logits": paged_logits,
    "fp8_paged_mqa_logits": paged_logits,
    "fp8_fp4_mqa_logits": lambda q, cache, weights, *args, **named: zeros(len(weights), len(cache[0]), dtype=torch.float32),
}
"""By a kernel's name. Any other kernel returns nothing."""
