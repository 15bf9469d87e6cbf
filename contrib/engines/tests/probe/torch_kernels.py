"""Slow, plain versions of kernels that need a GPU or AMX. They read the weights where the engine keeps them."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.nn.functional import linear, silu

BLOCK = 128


def dequantise(weight: Tensor, scale: Tensor) -> Tensor:
    return (weight.float() * scale.repeat_interleave(BLOCK, -2).repeat_interleave(BLOCK, -1)).bfloat16()


def block_fp8_linear(method: Any, layer: Any, x: Tensor, bias: Tensor | None = None) -> Tensor:
    return linear(x, dequantise(layer.weight, layer.weight_scale_inv), bias)


def block_fp8_experts(layer: Any, x: Tensor, topk_weights: Tensor, topk_ids: Tensor) -> Tensor:
    w13, w2 = dequantise(layer.w13_weight, layer.w13_weight_scale_inv), dequantise(layer.w2_weight, layer.w2_weight_scale_inv)
    return _experts(w13, w2, x, topk_weights, topk_ids)


def dequantise_nvfp4(packed: Tensor, scale: Tensor, global_scale: Tensor) -> Tensor:
    """There is one global scale, or a row of equal ones for each expert."""
    values = torch.tensor([0, 0.5, 1, 1.5, 2, 3, 4, 6])
    codes = torch.stack([packed & 15, packed >> 4], -1).flatten(-2).long()
    factor = global_scale.reshape(*packed.shape[:-2], -1)[..., :1, None]
    return (torch.cat([values, -values])[codes] * scale.float().repeat_interleave(16, -1) * factor).bfloat16()


def nvfp4_linear(kernel: Any, layer: Any, x: Tensor, bias: Tensor | None = None) -> Tensor:
    return linear(x, dequantise_nvfp4(layer.weight, layer.weight_scale, layer.weight_global_scale), bias)


def nvfp4_experts(method: Any, layer: Any, x: Tensor, topk_weights: Tensor, topk_ids: Tensor, *_: Any, **__: Any) -> Tensor:
    return _experts(dequantise_nvfp4(layer.w13_weight, layer.w13_weight_scale, layer.w13_weight_scale_2),
                    dequantise_nvfp4(layer.w2_weight, layer.w2_weight_scale, layer.w2_weight_scale_2), x, topk_weights, topk_ids)


def _experts(w13: Tensor, w2: Tensor, x: Tensor, topk_weights: Tensor, topk_ids: Tensor) -> Tensor:
    output = torch.zeros(x.shape)
    for expert in range(len(w13)):
        gate, up = linear(x, w13[expert]).chunk(2, -1)
        output += linear(silu(gate) * up, w2[expert]) * (topk_weights * (topk_ids == expert)).sum(-1, keepdim=True)
    return output.to(x.dtype)


def attention_with_sinks(sinks: Tensor, query: Tensor, key: Tensor, value: Tensor, *, attn_mask: Tensor | None, enable_gqa: bool,
                         scale: float, is_causal: bool) -> Tensor:
    """Is scaled_dot_product_attention with one more logit for each head, which takes probability and has no value."""
    key, value = (each.float().repeat_interleave(query.shape[1] // each.shape[1], 1) for each in (key, value))
    logits = query.float() @ key.mT * scale
    if is_causal:
        attn_mask = torch.ones(logits.shape[-2:], dtype=torch.bool).tril()
    if attn_mask is not None:
        logits = logits.masked_fill(~attn_mask, -torch.inf)
    logits = torch.cat([logits, sinks.float().view(1, -1, 1, 1).expand(*logits.shape[:-1], 1)], -1)
    return (logits.softmax(-1)[..., :-1] @ value).to(query.dtype)
