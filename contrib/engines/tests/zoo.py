#!/usr/bin/env python3
"""Tiny random checkpoints of real model families: `zoo.py DIR [FAMILY...]` writes three versions of each into DIR.

The tensors' names and shapes come from transformers' configuration and model classes, and the engines' loaders must accept them.
No released checkpoint was read. The dtypes of Qwen3.5 and gpt-oss agree with published listings of their headers. Elsewhere, a tensor
is bf16 unless `first_version` or zoo_formats.py says how it is released. All sizes divide for tensor parallel size 2.
"""

from __future__ import annotations

import json
import os
import re
import sys
import zlib
from pathlib import Path
from typing import Any

import torch
import zoo_vision
from safetensors.torch import save_file

VOCAB, BLOCK = 1024, 128
CHANGED_SHARE = 0.03
Tensors = dict[str, torch.Tensor]

LAYERS = int(os.environ.get("ZOO_LAYERS", "2"))
"""An even number. From four on, every family has layers that the plugin does not record."""
COMMON = {"vocab_size": VOCAB, "hidden_size": 256, "intermediate_size": 512, "num_hidden_layers": LAYERS, "num_attention_heads": 4,
          "num_key_value_heads": 2, "max_position_embeddings": 512, "hidden_act": "silu", "rms_norm_eps": 1e-6,
          "rope_theta": 10000.0, "attention_bias": False, "tie_word_embeddings": False, "torch_dtype": "bfloat16",
          "bos_token_id": 1, "eos_token_id": 2}
QWEN_EXPERTS = {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 128, "norm_topk_prob": True,
                "decoder_sparse_step": 1, "mlp_only_layers": []}
DEEPSEEK_EXPERTS = {"n_routed_experts": 4, "n_shared_experts": 1, "num_experts_per_tok": 2, "moe_intermediate_size": 128,
                    "norm_topk_prob": True, "first_k_dense_replace": 1, "n_group": 1, "topk_group": 1}
QWEN3_MOE = COMMON | QWEN_EXPERTS | {"architectures": ["Qwen3MoeForCausalLM"], "model_type": "qwen3_moe", "head_dim": 64}
QWEN3_NEXT = COMMON | QWEN_EXPERTS | {
    "architectures": ["Qwen3NextForCausalLM"], "model_type": "qwen3_next", "head_dim": 64, "partial_rotary_factor": 0.25,
    "full_attention_interval": 2, "linear_conv_kernel_dim": 4, "linear_key_head_dim": 128, "linear_value_head_dim": 128,
    "linear_num_key_heads": 2, "linear_num_value_heads": 4, "shared_expert_intermediate_size": 128}
DEEPSEEK_V3 = COMMON | DEEPSEEK_EXPERTS | {
    "architectures": ["DeepseekV3ForCausalLM"], "model_type": "deepseek_v3", "num_key_value_heads": 4, "q_lora_rank": 128,
    "kv_lora_rank": 512, "qk_nope_head_dim": 128, "qk_rope_head_dim": 64, "v_head_dim": 128, "moe_layer_freq": 1,
    "routed_scaling_factor": 2.5, "scoring_func": "sigmoid", "topk_method": "noaux_tc", "num_nextn_predict_layers": 0}
YARN = {"rope_scaling": {"type": "yarn", "factor": 4.0, "original_max_position_embeddings": 128, "beta_fast": 32.0,
                         "beta_slow": 1.0, "mscale": 1.0, "mscale_all_dim": 1.0}}
INDEXER = {"index_head_dim": 128, "index_n_heads": 32, "index_topk": 2048}
"""The indexer of sparse attention chooses the tokens that a query attends to."""
VISION = {"qwen3.5": zoo_vision.qwen(COMMON["hidden_size"]), "kimi-k2.5": zoo_vision.kimi(COMMON["hidden_size"])}


def with_vision(family: str, text_config: dict[str, Any]) -> dict[str, Any]:
    return VISION[family].config | {"text_config": text_config, "tie_word_embeddings": False, "torch_dtype": "bfloat16"}


FAMILIES: dict[str, dict[str, Any]] = {
    "qwen3": COMMON | {"architectures": ["Qwen3ForCausalLM"], "model_type": "qwen3", "head_dim": 64},
    "qwen3-moe": QWEN3_MOE,
    "glm4-moe": COMMON | DEEPSEEK_EXPERTS | {
        "architectures": ["Glm4MoeForCausalLM"], "model_type": "glm4_moe", "head_dim": 64, "attention_bias": True,
        "partial_rotary_factor": 0.5, "use_qk_norm": True, "routed_scaling_factor": 2.5, "num_nextn_predict_layers": 1},
    "deepseek-v3": DEEPSEEK_V3 | YARN,
    "qwen3-next": QWEN3_NEXT,
    "gpt-oss": COMMON | {
        "architectures": ["GptOssForCausalLM"], "model_type": "gpt_oss", "head_dim": 64, "attention_bias": True,
        "intermediate_size": 384, "num_local_experts": 4, "num_experts_per_tok": 2, "experts_per_token": 2, "swiglu_limit": 7.0,
        "sliding_window": 128, "layer_types": ["sliding_attention", "full_attention"] * (LAYERS // 2), "initial_context_length": 128,
        "rope_scaling": {"rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 128, "beta_fast": 32.0,
                         "beta_slow": 1.0, "truncate": False}},
    "qwen3-moe-fp8": QWEN3_MOE | {
        "head_dim": 128, "moe_intermediate_size": 256,
        "quantization_config": {"quant_method": "fp8", "fmt": "e4m3", "activation_scheme": "dynamic",
                                "weight_block_size": [BLOCK, BLOCK],
                                "modules_to_not_convert": ["lm_head", *(f"model.layers.{n}.mlp.gate" for n in range(LAYERS))]}},
    "deepseek-v3.2": DEEPSEEK_V3 | YARN | INDEXER | {"architectures": ["DeepseekV32ForCausalLM"], "model_type": "deepseek_v32"},
    "glm5": DEEPSEEK_V3 | INDEXER | {
        "architectures": ["GlmMoeDsaForCausalLM"], "model_type": "glm_moe_dsa", "qk_nope_head_dim": 192, "v_head_dim": 256,
        "rope_interleave": True, "indexer_rope_interleave": True, "rope_parameters": {"rope_type": "default", "rope_theta": 10000.0}},
    # FlashInfer's int4 experts need rows of at least 128 bytes.
    "kimi-k2.5": with_vision("kimi-k2.5", DEEPSEEK_V3 | YARN | {"model_type": "kimi_k2", "moe_intermediate_size": 256}),
    "qwen3.5": with_vision("qwen3.5", {key: value for key, value in QWEN3_NEXT.items() if key != "architectures"} | {
        "model_type": "qwen3_5_moe_text", "attn_output_gate": True,
        "layer_types": ["linear_attention", "full_attention"] * (LAYERS // 2),
        "rope_parameters": {"rope_type": "default", "rope_theta": 10000.0, "partial_rotary_factor": 0.25, "mrope_interleaved": True,
                            "mrope_section": [3, 3, 2]}}),
}
"""The config.json of each family."""


def checkpoint_shapes(config: dict[str, Any]) -> dict[str, tuple[int, ...]]:
    """Returns the name and shape of every tensor of the checkpoint, apart from the scales of a quantised one."""
    from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText

    if config["model_type"] == "kimi_k25":
        text = config["text_config"] | {"model_type": "deepseek_v3"}
        return ({f"language_model.{name}": shape for name, shape in checkpoint_shapes(text).items()}
                | zoo_vision.kimi_tower_shapes(text["hidden_size"]))
    if config["model_type"] == "qwen3_5_moe":  # It is released as transformers holds it.
        with torch.device("meta"):
            model = AutoModelForImageTextToText.from_config(AutoConfig.for_model(**json.loads(json.dumps(config))))
        return {name: tuple(tensor.shape) for name, tensor in model.state_dict().items()}
    # transformers does not build MTP layers. Each is one more decoder layer, with the few tensors that are added below.
    layers, mtp_layers = config["num_hidden_layers"], config.get("num_nextn_predict_layers", 0)
    settings = json.loads(json.dumps(config)) | {"num_hidden_layers": layers + mtp_layers}
    settings.pop("quantization_config", None)
    with torch.device("meta"):
        model = AutoModelForCausalLM.from_config(AutoConfig.for_model(**settings))
    shapes: dict[str, tuple[int, ...]] = {}
    for name, tensor in model.state_dict().items():
        prefix, fused, kind = name.partition(".experts.")
        if not fused or config["model_type"] == "gpt_oss":  # gpt-oss is released with one tensor for all experts.
            shapes[name] = tuple(tensor.shape)
            continue
        experts, rows, columns = tensor.shape
        parts = {"gate_up_proj": ("gate_proj", "up_proj"), "down_proj": ("down_proj",)}[kind]
        shapes |= {f"{prefix}.experts.{e}.{part}.weight": (rows // len(parts), columns) for e in range(experts) for part in parts}
    hidden = config["hidden_size"]
    for layer in range(layers, layers + mtp_layers):
        shapes |= {f"model.layers.{layer}.{name}.weight": shape for name, shape in {
            "embed_tokens": (VOCAB, hidden), "enorm": (hidden,), "hnorm": (hidden,), "eh_proj": (hidden, 2 * hidden),
            "shared_head.norm": (hidden,), "shared_head.head": (VOCAB, hidden)}.items()}
    return shapes


def generator(name: str, version: int) -> torch.Generator:
    return torch.Generator().manual_seed(zlib.crc32(f"{name} {version}".encode()))


def first_version(config: dict[str, Any]) -> Tensors:
    tensors: Tensors = {}
    for name, shape in checkpoint_shapes(config).items():
        noise = torch.randn(shape, generator=generator(name, 0))
        # Gemma-style norms store their weight minus one. In these text models, only the gated norm of linear attention does not.
        gemma_style = config["model_type"] in ("qwen3_next", "qwen3_5_moe") and "linear_attn" not in name and "visual" not in name
        if name.endswith("e_score_correction_bias"):
            tensors[name] = noise * 0.06
        elif config["model_type"] == "qwen3_5_moe" and name.endswith(("A_log", "linear_attn.norm.weight")):
            tensors[name] = noise * 0.1 + 1
        elif re.search(r"norm\d?\.weight$", name):
            tensors[name] = (noise * 0.1 + (0 if gemma_style else 1)).bfloat16()
        elif "quantization_config" in config and name.endswith("_proj.weight"):
            blocks = noise.reshape(shape[0] // BLOCK, BLOCK, shape[1] // BLOCK, BLOCK) * 0.06
            scale = blocks.abs().amax((1, 3), keepdim=True) / torch.finfo(torch.float8_e4m3fn).max
            tensors[name] = (blocks / scale).reshape(shape).to(torch.float8_e4m3fn)
            tensors[name + "_scale_inv"] = scale[:, 0, :, 0].contiguous()
        else:
            tensors[name] = (noise * 0.06).bfloat16()
    return tensors


def next_version(tensors: Tensors, version: int) -> Tensors:
    """Changes a few per cent of the elements of every tensor, and at least one, by 15 to 45 per cent of their value."""
    changed: Tensors = {}
    for name, old in tensors.items():
        rng, values = generator(name, version), old.float().flatten().clone()
        places = torch.randperm(len(values), generator=rng)[:max(1, round(len(values) * CHANGED_SHARE))]
        step = (0.15 + 0.3 * torch.rand(len(places), generator=rng)) * (torch.randint(2, (len(places),), generator=rng) * 2 - 1)
        values[places] *= 1 + step
        limit = torch.finfo(old.dtype).max
        changed[name] = values.clamp(-limit, limit).reshape(old.shape).to(old.dtype)
        assert not torch.equal(changed[name].float(), old.float()), f"{name} did not change in version {version}"
    return changed


def add_activation_scales(config: dict[str, Any], tensors: Tensors, version: int) -> None:
    """Turns the weights in nvfp4 that `godwit project` writes into a checkpoint whose activations are in nvfp4 too."""
    config["quantization_config"]["quant_algo"] = "NVFP4"
    tensors |= {name.replace("weight_scale_2", "input_scale"): torch.tensor(0.02 if version else 0.01)
                for name in tensors if name.endswith("weight_scale_2")}


def write_tokenizer(directory: Path, vision: zoo_vision.Vision | None = None, vocabulary: int = VOCAB) -> None:
    """Writes a word-level tokenizer in which the word `t17` is token 17, and the image processor of a model that has one."""
    from tokenizers import Tokenizer, models, pre_tokenizers

    words = ["<unk>", "<s>", "</s>", *(f"t{i}" for i in range(3, vocabulary))]
    content, image_tokens = "{{ message.content }}", list(vision.tokens if vision else ())
    words[zoo_vision.FIRST_TOKEN:zoo_vision.FIRST_TOKEN + len(image_tokens)] = image_tokens
    if vision:
        # transformers reads Qwen3.5's vocabulary as single characters, and vLLM does not start if a chat has no token at all.
        words[zoo_vision.FIRST_TOKEN - 1] = "t"
        content = ("{% for part in message['content'] %}{% if part['type'] == 'text' %}{{ part['text'] }}{% else %}"
                   + vision.placeholder + "{% endif %} {% endfor %}t")
        (directory / "preprocessor_config.json").write_text(json.dumps(vision.processor))
    tokenizer = Tokenizer(models.WordLevel({word: i for i, word in enumerate(words)}, unk_token="<unk>"))
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.add_special_tokens(image_tokens)
    tokenizer.save(str(directory / "tokenizer.json"))
    (directory / "tokenizer_config.json").write_text(json.dumps({
        "tokenizer_class": "PreTrainedTokenizerFast", "unk_token": "<unk>", "bos_token": "<s>", "eos_token": "</s>",
        "chat_template": "{% for message in messages %}" + content + " {% endfor %}"}))


def versions(family: str, directory: Path) -> list[Path]:
    """Writes DIRECTORY/FAMILY/v0, v1 and v2 and returns them. Every call writes the same bytes."""
    config = FAMILIES[family]
    paths = [Path(directory) / family / f"v{version}" for version in range(3)]
    tensors = first_version(config)
    for version, path in enumerate(paths):
        if version:
            tensors = next_version(tensors, version)
        path.mkdir(parents=True, exist_ok=True)
        (path / "config.json").write_text(json.dumps(config, indent=1))
        save_file(tensors, str(path / "model.safetensors"), metadata={"format": "pt"})
        write_tokenizer(path, VISION.get(family))
    return paths


def adapter(family: str, directory: Path, ending: str | tuple[str, ...] = "_proj.weight") -> None:
    """Writes a random LoRA adapter for the projections outside the experts, in the files and with the names that PEFT saves."""
    rank, tensors = 8, {}
    for name, shape in checkpoint_shapes(FAMILIES[family]).items():
        if name.endswith(ending) and "experts." not in name:
            for part, size in (("lora_A", (rank, shape[1])), ("lora_B", (shape[0], rank))):
                key = f"base_model.model.{name.removesuffix('.weight')}.{part}.weight"
                tensors[key] = torch.randn(size, generator=generator(key, 0)) * 0.06
    directory.mkdir(parents=True, exist_ok=True)
    save_file(tensors, str(directory / "adapter_model.safetensors"), metadata={"format": "pt"})
    (directory / "adapter_config.json").write_text(json.dumps({
        "peft_type": "LORA", "task_type": "CAUSAL_LM", "r": rank, "lora_alpha": 2 * rank, "bias": "none",
        "target_modules": sorted({key.split(".")[-3] for key in tensors})}))


def main(arguments: list[str]) -> int:
    if not arguments or arguments[0].startswith("-") or set(arguments[1:]) - set(FAMILIES):
        print(f"usage: zoo.py DIR [FAMILY...]\nThe families are {', '.join(FAMILIES)}.", file=sys.stderr)
        return 2
    for family in arguments[1:] or FAMILIES:
        print(*versions(family, Path(arguments[0])))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
