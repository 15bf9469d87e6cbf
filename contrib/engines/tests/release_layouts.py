"""Tiny models of the newest families, each with the keys of its released config.json and the names and dtypes of its tensors.

No released checkpoint was read. The configurations follow the copies in github.com/ai-dynamo/aiconfigurator (095f58a5), where
that has one. The listings that the functions name are files in public GitHub repositories, whose authors say that they read them
from the checkpoints' headers. Both engines' loaders must accept every tensor.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import zoo
import zoo_vision

Shape = tuple[int, ...]
Layout = dict[str, tuple[str, Shape]]
"""By name, how a master weight is stored (a key of releases.ENCODINGS), and its shape."""

HIDDEN, INNER, EXPERTS, HEADS, RANK, LAYERS = 512, 256, 4, 4, 128, 4
COMMON = {"vocab_size": zoo.VOCAB, "hidden_size": HIDDEN, "num_hidden_layers": LAYERS, "max_position_embeddings": 512,
          "tie_word_embeddings": False, "dtype": "bfloat16", "bos_token_id": 1, "eos_token_id": 2}
ROUTED = {"n_routed_experts": EXPERTS, "n_shared_experts": 1, "num_experts_per_tok": 2, "moe_intermediate_size": INNER,
          "norm_topk_prob": True}
BLOCK_FP8 = {"quant_method": "fp8", "fmt": "e4m3", "activation_scheme": "dynamic", "weight_block_size": [128, 128]}
TOWER, TOWER_INNER = zoo_vision.WIDTH, zoo_vision.INNER


@dataclass(frozen=True)
class Release:
    config: dict[str, Any]
    layout: Layout
    files: dict[str, Any] = field(default_factory=dict)
    """Further JSON files."""
    vision: zoo_vision.Vision | None = None


def weights(encoding: str, shapes: dict[str, Shape]) -> Layout:
    return {f"{name}.weight": (encoding, shape) for name, shape in shapes.items()}


def with_biases(shapes: dict[str, Shape]) -> Layout:
    return weights("bf16", shapes) | {f"{name}.bias": ("bf16", shape[:1]) for name, shape in shapes.items()}


def under(prefix: str, layout: Layout) -> Layout:
    return {f"{prefix}.{name}": stored for name, stored in layout.items()}


def mlp(encoding: str, names: Iterable[str] = ("gate_proj", "up_proj", "down_proj"), hidden: int = HIDDEN,
        inner: int = INNER) -> Layout:
    *ups, down = names
    return weights(encoding, dict.fromkeys(ups, (inner, hidden)) | {down: (hidden, inner)})


def experts(one: Layout) -> Layout:
    return {f"experts.{number}.{name}": stored for number in range(EXPERTS) for name, stored in one.items()}


def router(encoding: str = "bf16") -> Layout:
    return {"gate.weight": (encoding, (EXPERTS, HIDDEN)), "gate.e_score_correction_bias": ("f32", (EXPERTS,))}


def norms(*names: str, hidden: int = HIDDEN) -> Layout:
    return weights("bf16", dict.fromkeys(names, (hidden,)))


def hyper_connections(encoding: str, hidden: int = HIDDEN) -> Layout:
    return {f"hc_{part}_{name}": stored for part in ("attn", "ffn") for name, stored in {
        "fn": (encoding, (24, 4 * hidden)), "base": ("f32", (24,)), "scale": ("f32", (3,))}.items()}


def latent_attention(encoding: str, expansion: str, nope: int, rope: int, value: int) -> Layout:
    return (weights(encoding, {"q_a_proj": (RANK, HIDDEN), "q_b_proj": (HEADS * (nope + rope), RANK),
                               "kv_a_proj_with_mqa": (512 + rope, HIDDEN), "o_proj": (HIDDEN, HEADS * value)})
            | weights(expansion, {"kv_b_proj": (HEADS * (nope + value), 512)})
            | weights("bf16", {"q_a_layernorm": (RANK,), "kv_a_layernorm": (512,)}))


def delta_attention(small: str) -> Layout:
    """Kimi's linear attention, without its output gate. `small` is the encoding of its convolutions and its norm."""
    width = HEADS * 128
    return (weights("bf16", {**{f"{x}_proj": (width, HIDDEN) for x in "qkv"}, "b_proj": (HEADS, HIDDEN), "f_a_proj": (128, HIDDEN),
                             "f_b_proj": (width, 128), "o_proj": (HIDDEN, width)})
            | weights(small, {**{f"{x}_conv1d": (width, 1, 4) for x in "qkv"}, "o_norm": (128,)}) | {"dt_bias": ("f32", (width,))})


# --- DeepSeek ---

V4_HEADS, V4_GROUPS = 16, 2
V4 = COMMON | ROUTED | {
    "hidden_act": "silu", "attention_bias": False, "rms_norm_eps": 1e-6, "num_attention_heads": V4_HEADS, "num_key_value_heads": 1,
    "head_dim": 512, "qk_rope_head_dim": 64, "q_lora_rank": RANK, "o_lora_rank": RANK, "o_groups": V4_GROUPS, "hc_mult": 4,
    "hc_eps": 1e-6, "hc_sinkhorn_iters": 20, "index_head_dim": 128, "index_n_heads": 32, "index_topk": 512, "sliding_window": 128,
    "swiglu_limit": 10.0, "scoring_func": "sqrtsoftplus", "topk_method": "noaux_tc", "routed_scaling_factor": 1.5,
    "rope_theta": 10000, "compress_rope_theta": 160000, "num_nextn_predict_layers": 1,
    "rope_scaling": {"type": "yarn", "factor": 4, "original_max_position_embeddings": 128, "beta_fast": 32, "beta_slow": 1}}


def _v4_outside(hidden: int) -> Layout:
    return weights("bf16", {"embed": (zoo.VOCAB, hidden), "head": (zoo.VOCAB, hidden), "norm": (hidden,)})


def _v4_layer(fp8: str, hidden: int) -> Layout:
    attention = (weights(fp8, {"wq_a": (RANK, hidden), "wq_b": (V4_HEADS * 512, RANK), "wkv": (512, hidden),
                               "wo_a": (V4_GROUPS * RANK, V4_HEADS * 512 // V4_GROUPS), "wo_b": (hidden, V4_GROUPS * RANK)})
                 | weights("bf16", {"q_norm": (RANK,), "kv_norm": (512,)}) | {"attn_sink": ("f32", (V4_HEADS,))})
    names = "w1", "w3", "w2"
    return (under("attn", attention) | norms("attn_norm", "ffn_norm", hidden=hidden) | hyper_connections("f32", hidden)
            | under("ffn", experts(mlp("deepseek-mxfp4", names, hidden)) | under("shared_experts", mlp(fp8, names, hidden))
                    | {"gate.weight": ("bf16", (EXPERTS, hidden)), "gate.bias": ("f32", (EXPERTS,))}))


def _v4_indexer(fp8: str, hidden: int) -> Layout:
    return weights(fp8, {"wq_b": (32 * 128, RANK)}) | weights("bf16", {"weights_proj": (32, hidden)})


def deepseek_v4() -> Release:
    """The tensors follow a third party's listing of the headers of DeepSeek-V4-Flash. The draft layer lacks its own heads."""
    def compressor(ratio: int, size: int) -> Layout:
        width = size * (2 if ratio == 4 else 1)
        return under("compressor", weights("bf16", {"wkv": (width, HIDDEN), "wgate": (width, HIDDEN), "norm": (size,)})
                     | {"ape": ("f32", (ratio, width))})

    fp8, ratios = "deepseek-fp8-128", [0, 0, 4, 128, 4]
    layout = _v4_outside(HIDDEN) | under("mtp.0", _v4_layer(fp8, HIDDEN)) | {
        "hc_head_fn": ("f32", (4, 4 * HIDDEN)), "hc_head_base": ("f32", (4,)), "hc_head_scale": ("f32", (1,))}
    for number, ratio in enumerate(ratios):
        layer = _v4_layer(fp8, HIDDEN)
        if number < 2:  # A table chooses the experts of the first layers.
            del layer["ffn.gate.bias"]
            layer["ffn.gate.tid2eid"] = "expert-numbers", (zoo.VOCAB, 2)
        if ratio:
            layer |= under("attn", compressor(ratio, 512))
        if ratio == 4:
            layer |= under("attn.indexer", _v4_indexer(fp8, HIDDEN) | compressor(ratio, 128))
        layout |= under(f"layers.{number}", layer)
    return Release(V4 | {"architectures": ["DeepseekV4ForCausalLM"], "model_type": "deepseek_v4", "expert_dtype": "fp4",
                         "num_hidden_layers": len(ratios), "num_hash_layers": 2, "compress_ratios": [*ratios, 0],
                         "quantization_config": BLOCK_FP8 | {"scale_fmt": "ue8m0"}}, layout)


def deepseek_v41(hidden: int = HIDDEN) -> Release:
    """The tensors and the configuration follow two third parties' listings of DeepSeek-V4.1-Flash's headers and config.json."""
    fp8, ratios, sources = "deepseek-fp8-32", [0, 2, 1, 1, 1], [1, 2]
    rows = sum((101, 103, 107))  # Each of the hashes has a prime number of rows.
    block = (with_biases({"attn.wqkv": (3 * TOWER, TOWER), "attn.wo": (TOWER, TOWER)}) | weights(
        "bf16", {"norm1": (TOWER,), "norm2": (TOWER,), "mlp.w1": (2 * TOWER_INNER, TOWER), "mlp.w2": (TOWER, TOWER_INNER)}))
    layout = (_v4_outside(hidden) | under("mtp.0", _v4_layer(fp8, hidden)) | under("vision.blocks.0", block)
              | weights("bf16", {"vision.norm": (TOWER,)})
              | with_biases({"vision.patch_embed.proj": (TOWER, 588), "aligner.w1": (hidden, 9 * TOWER),
                             "aligner.w2": (hidden, hidden)})
              | {f"image_{name}": ("bf16", (hidden,)) for name in ("start", "end", "newline")})
    for number, ratio in enumerate(ratios):
        layer = _v4_layer(fp8, hidden) | {"ffn.gate.bias_vl": ("f32", (EXPERTS,))}
        if number in sources:
            layer |= under("attn.indexer", _v4_indexer(fp8, hidden)) | under("attn", weights("bf16", {
                "compressor.wkv": (512, hidden), "compressor.norm": (512,), "indexer.wk": (128, 512), "indexer.k_norm": (128,),
                **({"compressor.wgate": (512, hidden)} if ratio > 1 else {})}))
        if number == 1:
            layer |= under("engram", {"embed.weight": ("deepseek-table", (rows, 256)), "wkv.weight": (fp8, (5 * hidden, 3 * 256)),
                                      "q_weight": ("bf16", (4, hidden)), "k_weight": ("bf16", (4, hidden))})
        layout |= under(f"layers.{number}", layer)
    text = V4 | {"model_type": "deepseek_v41_text", "hidden_size": hidden, "num_hidden_layers": len(ratios),
                 "compress_ratios": [*ratios, 0], "kv_source_layer_ids": sources, "index_source_layer_ids": sources,
                 "candidate_source_layer_id": 2,
                 "candidate_topk_blocks": 2048, "candidate_block_size": 8, "engram_layer_ids": [1], "engram_num_embeddings": [rows],
                 "engram_max_ngram_size": 4, "engram_n_heads": 1, "engram_head_dim": 256, "engram_vocab_size": 100,
                 "engram_compressed_vocab_size": zoo.VOCAB, "engram_pad_token_id": 2}
    return Release({
        "architectures": ["DeepseekV41ForCausalLM"], "model_type": "deepseek_v41", "dtype": "bfloat16", "bos_token_id": 1,
        "eos_token_id": 2, "image_token_id": zoo_vision.FIRST_TOKEN, "text_config": text,
        "vision_config": {"model_type": "deepseek_v41_vision", "num_hidden_layers": 1, "hidden_size": TOWER, "num_attention_heads": 2,
                          "intermediate_size": TOWER_INNER, "patch_size": 14, "rope_theta": 10000, "downsample_ratio": 3,
                          "max_image_tokens": 64, "min_pixels": 84 * 84, "max_wh_ratio": None},
        "quantization_config": {"quant_method": "fp8", "activation_scheme": "dynamic", "weight_block_size": [32, 32],
                                "scale_fmt": "ue8m0", "expert_dtype": "fp4"}}, layout)


# --- Moonshot ---

def kimi_k3() -> Release:
    """The layers with linear attention and the experts follow a third party's test that repeats Kimi-K3's headers. The other names
    are those of the engines' loaders, and their dtype is the configuration's."""
    latent, layers = HIDDEN // 2, 6
    layout = under("model", norms("norm", "output_attn_res_norm") | weights(
        "bf16", {"embed_tokens": (zoo.VOCAB, HIDDEN), "output_attn_res_proj": (1, HIDDEN)}))
    for number in range(layers):
        attention = (latent_attention("bf16", "bf16", 128, 64, 128) if number == 3
                     else delta_attention("f32") | {"A_log": ("f32", (128,))})  # It has more elements than there are heads.
        routed = (router() | experts(mlp("packed-mxfp4", ("w1", "w3", "w2"), latent))
                  | under("shared_experts", mlp("bf16", inner=2 * INNER))
                  | weights("bf16", {"routed_expert_down_proj": (latent, HIDDEN), "routed_expert_up_proj": (HIDDEN, latent),
                                     "routed_expert_norm": (latent,)}))
        layout |= under(f"model.layers.{number}", (
            under("self_attn", attention | weights("bf16", {"g_proj": (HEADS * 128, HIDDEN)}))
            | (under("block_sparse_moe", routed) if number else under("mlp", mlp("bf16")))
            | norms("input_layernorm", "post_attention_layernorm", "self_attention_res_norm", "mlp_res_norm")
            | weights("bf16", {"self_attention_res_proj": (1, HIDDEN), "mlp_res_proj": (1, HIDDEN)})))
    tower = {name: ("bf16", shape) for name, shape in zoo_vision.kimi_tower_shapes(HIDDEN).items()
             if not name.endswith("bias") and "pre_norm" not in name}
    scheme = {"num_bits": 4, "type": "float", "strategy": "group", "group_size": 32, "symmetric": True, "dynamic": False,
              "scale_dtype": "torch.uint8"}
    text = COMMON | {
        "architectures": ["KimiLinearForCausalLM"], "model_type": "kimi_linear", "hidden_act": "situ", "activation_situ_beta": 4.0,
        "activation_situ_linear_beta": 25.0, "attn_res_block_size": 12, "first_k_dense_replace": 1, "intermediate_size": INNER,
        "kv_lora_rank": 512, "q_lora_rank": RANK, "qk_nope_head_dim": 128, "qk_rope_head_dim": 64, "v_head_dim": 128,
        "num_attention_heads": HEADS, "num_key_value_heads": HEADS, "mla_use_nope": True, "mla_use_output_gate": True,
        "latent_moe_use_norm": True, "routed_expert_hidden_size": latent, "moe_intermediate_size": INNER, "moe_layer_freq": 1,
        "moe_renormalize": True, "moe_router_activation_func": "sigmoid", "num_experts": EXPERTS, "num_experts_per_token": 2,
        "num_shared_experts": 2, "num_expert_group": 1, "topk_group": 1, "topk_method": "noaux_tc", "use_grouped_topk": True,
        "routed_scaling_factor": 1.0, "rms_norm_eps": 1e-5, "num_nextn_predict_layers": 0, "num_hidden_layers": layers,
        "linear_attn_config": {"full_attn_layers": [4], "kda_layers": [1, 2, 3, 5, 6], "gate_lower_bound": -5.0, "head_dim": 128,
                               "num_heads": HEADS, "short_conv_kernel_size": 4, "use_full_rank_gate": True},
        "quantization_config": {
            "quant_method": "compressed-tensors", "format": "mxfp4-pack-quantized", "quantization_status": "compressed",
            "config_groups": {"group_0": {"format": "mxfp4-pack-quantized", "targets": ["Linear"], "weights": scheme,
                                          "input_activations": None, "output_activations": None}},
            "ignore": [f"re:.*{name}.*" for name in ("self_attn", "shared_experts", r"mlp\.(gate|up|gate_up|down)_proj", "lm_head",
                                                     "vision_tower", "mm_projector")]}}
    vision = zoo_vision.kimi(HIDDEN)
    sizes = {key: value for key, value in vision.config["vision_config"].items()
             if key.startswith(("vt_", "init_", "m", "patch", "text"))}
    return Release({
        "architectures": ["KimiK3ForConditionalGeneration"], "model_type": "kimi_k3", "dtype": "bfloat16", "text_config": text,
        "media_placeholder_token_id": vision.config["media_placeholder_token_id"], "tie_word_embeddings": False,
        "vision_config": sizes | {"qkv_hidden_size": TOWER, "attn_bias": False, "linear_bias": False, "patch_embed_proj_bias": False,
                                  "norm_type": "rmsnorm", "mlp_type": "mlp2", "mm_projector_type": "patchmergerv2"}},
        under("language_model", layout | weights("bf16", {"lm_head": (zoo.VOCAB, HIDDEN)})) | tower | norms("mm_projector.post_norm"),
        vision=vision)


# --- Z.ai ---

GLM = COMMON | ROUTED | {
    "hidden_act": "silu", "attention_bias": False, "rms_norm_eps": 1e-5, "intermediate_size": INNER, "first_k_dense_replace": 1,
    "mlp_layer_types": ["dense"] + ["sparse"] * (LAYERS - 1), "num_attention_heads": HEADS, "num_key_value_heads": HEADS,
    "q_lora_rank": RANK, "kv_lora_rank": 512, "qk_head_dim": 256, "v_head_dim": 256, "index_head_dim": 128, "index_n_heads": 32,
    "index_topk": 2048, "indexer_rope_interleave": True, "index_share_for_mtp_iteration": True, "moe_router_dtype": "float32",
    "n_group": 1, "topk_group": 1, "routed_scaling_factor": 2.5, "scoring_func": "sigmoid", "topk_method": "noaux_tc",
    "num_nextn_predict_layers": 1}


def _glm_indexer(encoding: str) -> Layout:
    return under("indexer", weights(encoding, {"wq_b": (32 * 128, RANK), "wk": (128, HIDDEN)})
                 | weights("bf16", {"weights_proj": (32, HIDDEN)}) | with_biases({"k_norm": (128,)}))


def _glm_layers(attentions: list[Layout], more: Layout) -> Layout:
    """The last layer is the draft."""
    layout = norms("norm") | weights("bf16", {"embed_tokens": (zoo.VOCAB, HIDDEN)})
    dense = mlp("fp8-128")
    routed = router() | experts(dense) | under("shared_experts", dense)
    draft = norms("enorm", "hnorm", "shared_head.norm") | weights("bf16", {"eh_proj": (HIDDEN, 2 * HIDDEN)})
    for number, attention in enumerate(attentions):
        layout |= under(f"layers.{number}", (
            under("self_attn", attention) | under("mlp", routed if number else dense)
            | norms("input_layernorm", "post_attention_layernorm") | (draft if number == LAYERS else more)))
    return layout


def _not_converted(layout: Layout) -> list[str]:
    return sorted({name.removesuffix(".weight") for name, (encoding, _) in layout.items() if encoding in ("bf16", "f32")})


def glm53() -> Release:
    """Its configuration lists the tensors that are not quantised, and the layers that use an earlier layer's indexer."""
    kinds = ["full", "shared", "full", "shared"]
    layout = weights("bf16", {"lm_head": (zoo.VOCAB, HIDDEN)}) | under("model", _glm_layers([
        latent_attention("fp8-128", "fp8-128", 192, 64, 256) | (_glm_indexer("fp8-128") if kind == "full" else {})
        for kind in (*kinds, "full")], {}))
    return Release(GLM | {
        "architectures": ["GlmMoeDsaForCausalLM"], "model_type": "glm_moe_dsa", "head_dim": 192, "qk_nope_head_dim": 192,
        "qk_rope_head_dim": 64, "rope_interleave": True, "rope_parameters": {"rope_type": "default", "rope_theta": 8000000},
        "moe_layer_freq": 1, "indexer_types": kinds, "index_topk_freq": 2, "index_skip_topk_offset": 1, "index_topk_pattern": None,
        "quantization_config": BLOCK_FP8 | {"modules_to_not_convert": _not_converted(layout)}}, layout)


def glm53_flash() -> Release:
    """The tensors and the configuration follow a third party's listing of GLM-5.3-Flash's headers and config.json. The names of the
    vision tower's are those of the engines' loaders."""
    linear = delta_attention("bf16") | {"A_log": ("f32", (HEADS,))} | weights("bf16", {"g_a_proj": (128, HIDDEN),
                                                                                    "g_b_proj": (HEADS * 128, 128)})
    sparse = latent_attention("fp8-128", "bf16", 256, 0, 256) | _glm_indexer("bf16") | under("indexer", {
        "index_kpool_compress_gate": ("bf16", (128, HIDDEN)), "index_kpool_compress_ape": ("bf16", (4, 128))})
    block = (with_biases({"attn.qkv": (3 * TOWER, TOWER), "attn.proj": (TOWER, TOWER), "mlp.gate_proj": (TOWER_INNER, TOWER),
                          "mlp.up_proj": (TOWER_INNER, TOWER), "mlp.down_proj": (TOWER, TOWER_INNER)})
             | weights("bf16", {"norm1": (TOWER,), "norm2": (TOWER,), "attn.q_norm": (64,), "attn.k_norm": (64,)}))
    tower = (under("blocks.0", block) | under("merger", mlp("bf16")) | with_biases({
        "patch_embed.proj": (TOWER, 3, 2, 14, 14), "downsample": (HIDDEN, TOWER, 2, 2), "merger.post_projection_norm": (HIDDEN,)})
             | weights("bf16", {"post_layernorm": (TOWER,), "merger.proj": (HIDDEN, HIDDEN)}))
    layout = (weights("bf16", {"lm_head": (zoo.VOCAB, HIDDEN)}) | under("model.visual", tower)
              | under("model.language_model", _glm_layers([linear, linear, sparse, linear, sparse], hyper_connections("bf16"))))
    left = [name.replace("language_model.", "") for name in _not_converted(layout)]
    text = GLM | {
        "model_type": "glm5_next_text", "head_dim": 0, "qk_nope_head_dim": 256, "qk_rope_head_dim": 0, "mla_use_nope": True,
        "mhc": True, "hc_mult": 4, "hc_eps": 1e-6, "hc_sinkhorn_iters": 20, "swiglu_limit": 10.0, "indexer_types": ["full"] * LAYERS,
        "index_kpool": 4, "index_kpool_compress": True, "index_kpool_always_select_tail": True, "pad_token_id": 0,
        "layer_types": ["linear_attention", "linear_attention", "deepseek_sparse_attention", "linear_attention"],
        "linear_attn_config": {"num_heads": HEADS, "head_dim": 128, "short_conv_kernel_size": 4, "gate_lower_bound": -5.0,
                               "kda_layers": [0, 1, 3], "full_attn_layers": [2]}}
    tokens = ("image_start", "image", "image_end", "video_start", "video", "video_end")
    return Release({f"{name}_token_id": zoo_vision.FIRST_TOKEN + i for i, name in enumerate(tokens)} | {
        "architectures": ["Glm5NextForConditionalGeneration"], "model_type": "glm5_next", "text_config": text,
        "tie_word_embeddings": False,
        "vision_config": {"model_type": "glm5_next_vision", "depth": 1, "hidden_size": TOWER, "num_heads": 2, "attention_bias": True,
                          "intermediate_size": TOWER_INNER, "out_hidden_size": HIDDEN, "projection_intermediate_size": INNER,
                          "patch_size": 14, "temporal_patch_size": 2, "spatial_merge_size": 2, "image_size": 448, "in_channels": 3,
                          "hidden_act": "silu", "rms_norm_eps": 1e-5, "swiglu_limit": 10.0},
        "quantization_config": BLOCK_FP8 | {"modules_to_not_convert": left + [
            f"model.layers.{number}.self_attn.fused_qkvbfg_a_proj" for number in (0, 1, 3)]}}, layout)


# --- NVIDIA ---

def nemotron3(encoding: str) -> Release:
    """The tensors follow a third party's test that repeats the headers of Nano and Super in nvfp4. The model in nvfp4 is Nano,
    whose experts need padding. The others are Super, whose experts work in a narrower space, without its draft and KV scales."""
    is_nano, pattern, heads = encoding == "nvfp4", "ME*EM", 16
    inner, latent, width, names = 192 if is_nano else INNER, HIDDEN if is_nano else HIDDEN // 2, 64 * heads, ("up_proj", "down_proj")
    convolved = width + 2 * 8 * 128
    mixers = {
        "M": (weights(encoding, {"in_proj": (width + convolved + heads, HIDDEN), "out_proj": (HIDDEN, width)})
              | with_biases({"conv1d": (convolved, 1, 4)}) | weights("bf16", {"norm": (width,)})
              | dict.fromkeys(("A_log", "D", "dt_bias"), ("bf16", (heads,)))),
        "*": weights("bf16", {"q_proj": (HEADS * 128, HIDDEN), "k_proj": (256, HIDDEN), "v_proj": (256, HIDDEN),
                              "o_proj": (HIDDEN, HEADS * 128)}),
        "E": (router("f32" if is_nano else "bf16") | experts(mlp(encoding, names, latent, inner))
              | under("shared_experts", mlp(encoding, names, inner=2 * inner))
              | ({} if is_nano else weights(encoding, {"fc1_latent_proj": (latent, HIDDEN), "fc2_latent_proj": (HIDDEN, latent)})))}
    layout = norms("backbone.norm_f") | weights("bf16", {"backbone.embeddings": (zoo.VOCAB, HIDDEN), "lm_head": (zoo.VOCAB, HIDDEN)})
    for number, kind in enumerate(pattern):
        layout |= under(f"backbone.layers.{number}", norms("norm") | under("mixer", mixers[kind]))
    left = ["lm_head", *(name for name in _not_converted(layout) if name.endswith(("_proj", "conv1d")))]
    quantisation = {"quant_algo": "NVFP4", "group_size": 16} if is_nano else {"quant_algo": "FP8"}
    return Release(COMMON | ROUTED | {
        "architectures": ["NemotronHForCausalLM"], "model_type": "nemotron_h", "num_hidden_layers": len(pattern),
        "hybrid_override_pattern": pattern, "num_attention_heads": HEADS, "num_key_value_heads": 2, "head_dim": 128,
        "attention_bias": False, "intermediate_size": inner, "moe_intermediate_size": inner, "mlp_hidden_act": "relu2",
        "moe_shared_expert_intermediate_size": 2 * inner, "mlp_bias": False, "n_group": 1, "topk_group": 1,
        "routed_scaling_factor": 2.5, "layer_norm_epsilon": 1e-5, "norm_eps": 1e-5, "mamba_num_heads": heads, "mamba_head_dim": 64,
        "mamba_hidden_act": "silu", "mamba_proj_bias": False, "mamba_ssm_cache_dtype": "float32", "n_groups": 8, "expand": 2,
        "ssm_state_size": 128, "conv_kernel": 4, "chunk_size": 128, "use_bias": False, "use_conv_bias": True,
        **({} if is_nano else {"moe_latent_size": latent})}, layout,
        {} if encoding == "bf16" else {"hf_quant_config.json": {
            "producer": {"name": "modelopt", "version": "0.29.0"},
            "quantization": quantisation | {"kv_cache_quant_algo": "FP8", "exclude_modules": left}}})
