"""Random checkpoints with the widths of released models. Their tensors' names and shapes come from transformers, through the zoo."""

from __future__ import annotations

import json
import re
import zlib
from pathlib import Path
from typing import Any

import torch
import zoo
from safetensors.torch import load_file, save_file

Config = dict[str, Any]
SPREAD = 0.02
"""The standard deviation of a matrix's weights, as in released models."""
_QWEN = {"vocab_size": 151936, "head_dim": 128}
_SMALL = {"vocab_size": 8192, "hidden_size": 2048, "num_hidden_layers": 4, "num_experts_per_tok": 4}
WIDTHS: dict[str, tuple[str, Config]] = {
    "qwen3-1.7b": ("qwen3", _QWEN | {"hidden_size": 2048, "intermediate_size": 6144, "num_hidden_layers": 28,
                                     "num_attention_heads": 16, "num_key_value_heads": 8}),
    "qwen3-30b-a3b": ("qwen3-moe", _QWEN | {"hidden_size": 2048, "num_hidden_layers": 48, "num_attention_heads": 32,
                                            "num_key_value_heads": 4, "num_experts": 128, "num_experts_per_tok": 8,
                                            "moe_intermediate_size": 768}),
    "qwen3-235b-a22b": ("qwen3-moe", _QWEN | {"hidden_size": 4096, "num_hidden_layers": 94, "num_attention_heads": 64,
                                              "num_key_value_heads": 4, "num_experts": 128, "num_experts_per_tok": 8,
                                              "moe_intermediate_size": 1536}),
    # These have few layers, experts and tokens. They follow Qwen3-1.7B, Qwen3-30B-A3B, DeepSeek's attention and Qwen3-Next.
    "dense": ("qwen3", _SMALL | {"intermediate_size": 6144, "head_dim": 128, "num_attention_heads": 16, "num_key_value_heads": 8}),
    "moe": ("qwen3-moe", _SMALL | {"head_dim": 128, "num_attention_heads": 32, "num_key_value_heads": 4, "num_experts": 16,
                                   "moe_intermediate_size": 768}),
    "mla": ("deepseek-v3", _SMALL | {"intermediate_size": 4096, "num_attention_heads": 16, "num_key_value_heads": 16,
                                     "q_lora_rank": 1536, "n_routed_experts": 16, "moe_intermediate_size": 1024}),
    "hybrid": ("qwen3-next", _SMALL | {"head_dim": 256, "num_attention_heads": 16, "num_key_value_heads": 2,
                                       "linear_num_key_heads": 16, "linear_num_value_heads": 32, "num_experts": 16,
                                       "moe_intermediate_size": 512, "shared_expert_intermediate_size": 512}),
}
"""For each model, its family in the zoo and what differs from that."""


def config_of(model: str, tiny: bool) -> Config:
    family, widths = WIDTHS[model]
    return zoo.FAMILIES[family] | ({} if tiny else widths) | ({} if "rope_scaling" in zoo.FAMILIES[family] else {
        "max_position_embeddings": 8192})


def is_gain(name: str, config: Config) -> bool:
    """Whether the tensor's values lie around 1. Qwen3-Next stores most of its norms' weights minus one."""
    return bool(re.search(r"norm\.weight$", name)) and (config["model_type"] != "qwen3_next" or "linear_attn" in name)


def masters(config: Config, device: torch.device) -> zoo.Tensors:
    """The fp32 weights. They lie anywhere between two values of bf16, as they do during training, so the first step is like any."""
    return {name: torch.empty(shape, device=device).normal_(
        float(is_gain(name, config)), SPREAD, generator=torch.Generator(device).manual_seed(zlib.crc32(name.encode())))
        for name, shape in zoo.checkpoint_shapes(config).items()}


def write_start_files(directory: Path, config: Config) -> None:
    directory.mkdir(parents=True)
    (directory / "config.json").write_text(json.dumps(config, indent=1))
    zoo.write_tokenizer(directory, vocabulary=config["vocab_size"])


def write(directory: Path, config: Config, weights: zoo.Tensors) -> Path:
    """Writes a checkpoint in bf16."""
    write_start_files(directory, config)
    save_file({name: (value if name.endswith("correction_bias") else value.bfloat16()).cpu() for name, value in weights.items()},
              directory / "model.safetensors", metadata={"format": "pt"})
    return directory


def add_activation_scales(directory: Path) -> None:
    config, weights = json.loads((directory / "config.json").read_text()), load_file(directory / "model.safetensors")
    zoo.add_activation_scales(config, weights, 0)
    (directory / "config.json").write_text(json.dumps(config, indent=1))
    save_file(weights, directory / "with-scales", metadata={"format": "pt"})
    (directory / "with-scales").replace(directory / "model.safetensors")
