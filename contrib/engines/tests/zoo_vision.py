"""What the zoo's models with a vision tower need beside a text model: the tower's settings, image tokens and a processor."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

WIDTH, INNER, HEADS, POSITIONS = 128, 256, 2, 8
"""The tower has one block of these sizes, and position embeddings for a square of POSITIONS patches on each side."""
FIRST_TOKEN = 1010
"""The image tokens are numbered from here, above those of the tests' prompts."""
NORMALISATION = {"image_mean": [0.5] * 3, "image_std": [0.5] * 3}


@dataclass(frozen=True)
class Vision:
    config: dict[str, Any]
    """The entries of config.json, apart from the text model's."""
    tokens: tuple[str, ...]
    placeholder: str
    """What the chat template writes for an image."""
    processor: dict[str, Any]
    """The contents of preprocessor_config.json."""


def qwen(text_width: int) -> Vision:
    names = ("vision_start", "image", "vision_end", "video")
    tokens = ("<|vision_start|>", "<|image_pad|>", "<|vision_end|>", "<|video_pad|>")
    return Vision({f"{name}_token_id": FIRST_TOKEN + i for i, name in enumerate(names)} | {
        "architectures": ["Qwen3_5MoeForConditionalGeneration"], "model_type": "qwen3_5_moe",
        "vision_config": {"model_type": "qwen3_5_moe", "depth": 1, "hidden_size": WIDTH, "intermediate_size": INNER,
                          "hidden_act": "gelu_pytorch_tanh", "in_channels": 3, "num_position_embeddings": POSITIONS**2,
                          "out_hidden_size": text_width, "patch_size": 16, "spatial_merge_size": 2, "temporal_patch_size": 2,
                          "num_heads": HEADS, "deepstack_visual_indexes": []},
    }, tokens, "".join(tokens[:3]), NORMALISATION | {
        "processor_class": "Qwen3VLProcessor", "image_processor_type": "Qwen2VLImageProcessorFast", "patch_size": 16,
        "temporal_patch_size": 2, "merge_size": 2, "size": {"shortest_edge": 64 * 64, "longest_edge": 128 * 128}})


def kimi(text_width: int) -> Vision:
    """The released config.json names the tower's sizes in ways that the engines ignore, because its sizes are their defaults."""
    sizes = {"hidden_size": WIDTH, "intermediate_size": INNER, "num_attention_heads": HEADS, "num_hidden_layers": 1}
    grid = {"pos_emb_height": POSITIONS, "pos_emb_width": POSITIONS, "pos_emb_time": 4}
    tokens = ("<|media_begin|>", "<|media_content|>", "<|media_pad|>", "<|media_end|>")
    return Vision({
        "architectures": ["KimiK25ForConditionalGeneration"], "model_type": "kimi_k25", "use_unified_vision_chunk": True,
        "media_placeholder_token_id": FIRST_TOKEN + 2, "image_token_id": FIRST_TOKEN + 2, "projection_hidden_size": WIDTH,
        "vision_config": sizes | grid | {f"vt_{key}": size for key, size in sizes.items()} | {
            f"init_{key}": size for key, size in grid.items()} | {
            "patch_size": 14, "merge_kernel_size": [2, 2], "mm_hidden_size": WIDTH, "text_hidden_size": text_width},
    }, tokens, "".join(tokens), {"media_proc_cfg": NORMALISATION | {
        "patch_size": 14, "merge_kernel_size": 2, "temporal_merge_kernel_size": 4, "in_patch_limit": 64,
        "in_patch_limit_each_frame": 16, "in_patch_limit_video": None, "patch_limit_on_one_side": 16, "fixed_output_tokens": None}})


def kimi_tower_shapes(text_width: int) -> dict[str, tuple[int, ...]]:
    """Returns the tensors by their released names, which differ from those of transformers."""
    block = {"norm0": (WIDTH,), "norm1": (WIDTH,), "wqkv": (3 * WIDTH, WIDTH), "wo": (WIDTH, WIDTH), "mlp.fc0": (INNER, WIDTH),
             "mlp.fc1": (WIDTH, INNER)}
    layers = {f"vision_tower.encoder.blocks.0.{name}": shape for name, shape in block.items()} | {
        "vision_tower.encoder.final_layernorm": (WIDTH,), "vision_tower.patch_embed.proj": (WIDTH, 3, 14, 14),
        "mm_projector.pre_norm": (WIDTH,), "mm_projector.proj.0": (4 * WIDTH, 4 * WIDTH),
        "mm_projector.proj.2": (text_width, 4 * WIDTH)}
    return {"vision_tower.patch_embed.pos_emb.weight": (POSITIONS, POSITIONS, WIDTH),
            **{f"{name}.weight": shape for name, shape in layers.items()},
            **{f"{name}.bias": shape[:1] for name, shape in layers.items()}}
