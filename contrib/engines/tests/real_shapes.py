"""Released models, cut down to one layer of their real shape with four experts, and the factors that scale them back up.

The sizes of DeepSeek-V3 and gpt-oss-120b are the defaults of transformers' configuration classes. Those of Qwen3-235B-A22B are in
slime's scripts/models/qwen3-235B-A22B.sh. DeepSeek-V3's three dense layers count as layers with experts.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
import zoo

CHANGED_SHARE = 0.02
"""So many master weights move to the next bf16 value in a step."""


@dataclass(frozen=True)
class Real:
    title: str
    family: str
    sizes: dict
    layers: int
    experts: int
    vocabulary: int
    formats: tuple[str, ...] = ("fp8", "nvfp4", "mxfp4", "int4")

    @property
    def config(self) -> dict:
        return zoo.FAMILIES[self.family] | self.sizes | {"num_hidden_layers": 1}

    def factor(self, name: str) -> float:
        """How many tensors of the real model this one stands for."""
        if ".layers." in name:
            return self.layers * (self.experts / 4 if is_routed(name) else 1)
        return self.vocabulary / zoo.VOCAB if "embed_tokens" in name or "lm_head" in name else 1


MODELS = {
    "deepseek-v3-671b": Real("DeepSeek-V3", "deepseek-v3", {
        "hidden_size": 7168, "moe_intermediate_size": 2048, "num_attention_heads": 128, "num_key_value_heads": 128,
        "q_lora_rank": 1536, "first_k_dense_replace": 0}, 61, 256, 129280),
    "qwen3-235b": Real("Qwen3-235B", "qwen3-moe", {
        "hidden_size": 4096, "moe_intermediate_size": 1536, "num_attention_heads": 64, "num_key_value_heads": 4,
        "head_dim": 128}, 94, 128, 151936),
    "gpt-oss-120b": Real("gpt-oss-120b", "gpt-oss", {
        "hidden_size": 2880, "intermediate_size": 2880, "num_attention_heads": 64, "num_key_value_heads": 8,
        "layer_types": ["full_attention"]}, 36, 128, 201088, ("mxfp4",)),
}


def is_routed(name: str) -> bool:
    return ".experts." in name


def next_masters(old: zoo.Tensors, version: int) -> zoo.Tensors:
    """Version 1 changes the routed experts and version 2 all else, so that the cost of each can be scaled by its own count."""
    new = dict(old)
    for name, tensor in old.items():
        if is_routed(name) == (version == 1):
            new[name] = tensor.clone()
            places = torch.randint(tensor.numel(), (int(tensor.numel() * CHANGED_SHARE) + 1,), generator=zoo.generator(name, version))
            new[name].view(-1).view(torch.int16 if tensor.element_size() == 2 else torch.int32)[places] += 1
    return new
