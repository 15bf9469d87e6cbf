"""Tiny megatron-core models on CPUs, which hold parameters but cannot compute. Import it before anything of Megatron's.

Transformer Engine needs a GPU. The models are built from Megatron's own layers, and `as_transformer_engine` then arranges their
parameters as its grouped and fused layers do.
"""
import contextlib
import functools
import importlib.machinery
import logging
import sys
import types
import typing
import warnings
from unittest import mock

import torch
import transformers
import typing_extensions
from safetensors.torch import load_file, save_file

warnings.simplefilter("ignore")
typing.override = typing_extensions.override  # Megatron asks for Python 3.12, and needs only this of it.

from megatron.core import parallel_state as mpu
from megatron.core.models.backends import LocalSpecProvider
from megatron.core.models.gpt import gpt_layer_specs
from megatron.core.process_groups_config import ProcessGroupCollection
from megatron.core.transformer.moe.experts import SequentialMLP


def _import_bridge():
    """It imports Transformer Engine for LoRA, and diffusers for image models. The conversion of weights uses neither."""
    engine = types.ModuleType("transformer_engine")
    engine.__spec__, engine.__version__ = importlib.machinery.ModuleSpec(engine.__name__, None), "0.0.0"
    engine.pytorch = mock.MagicMock(Linear=type("Linear", (), {}), TransformerLayer=type("TransformerLayer", (), {}))
    sys.modules.update({"transformer_engine": engine, "transformer_engine.pytorch": engine.pytorch,
                        "megatron.bridge.diffusion.models": types.ModuleType("models")})
    with (mock.patch.object(transformers.AutoConfig, "register"), mock.patch.object(transformers.AutoModel, "register"),
          mock.patch.object(transformers.AutoProcessor, "register")):  # It adds a speech model that transformers has by now.
        from megatron.bridge import AutoBridge
    del sys.modules["transformer_engine"], sys.modules["transformer_engine.pytorch"]
    return AutoBridge


AutoBridge = _import_bridge()
logging.getLogger("megatron").setLevel(logging.ERROR)

LAYERS = 4
_SIZES = {"hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": LAYERS, "num_attention_heads": 4,
          "num_key_value_heads": 2, "vocab_size": 256, "max_position_embeddings": 64, "tie_word_embeddings": False}
_EXPERTS = {"moe_intermediate_size": 256, "num_experts_per_tok": 2}
_SHARED = {**_EXPERTS, "n_routed_experts": 4, "n_shared_experts": 1, "first_k_dense_replace": 1, "n_group": 1, "topk_group": 1}
MODELS = {
    "qwen3-moe": ("qwen3_moe", {**_EXPERTS, "num_experts": 4, "head_dim": 64}),
    "qwen2-tied": ("qwen2", {"tie_word_embeddings": True, "vocab_size": 250}),
    "qwen2-tied-unpadded": ("qwen2", {"tie_word_embeddings": True}),
    "deepseek-mtp": ("deepseek_v3", {**_SHARED, "num_key_value_heads": 4, "q_lora_rank": 128, "kv_lora_rank": 128, "v_head_dim": 64,
                                     "qk_nope_head_dim": 64, "qk_rope_head_dim": 32, "num_nextn_predict_layers": 1,
                                     "vocab_size": 250}),
    "glm-stacked": ("glm4_moe", {**_SHARED, "head_dim": 32, "attention_bias": True, "num_nextn_predict_layers": 0}),
}


def save_masters(model, directory, seed):
    """A checkpoint with transformers' names. Rows differ in magnitude, so a scale made from a part of its group is wrong."""
    kind, options = MODELS[model]
    mtp = options.get("num_nextn_predict_layers", 0)
    config = transformers.AutoConfig.for_model(kind, **_SIZES | options | {"num_hidden_layers": LAYERS + mtp})
    transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16).save_pretrained(
        directory, save_original_format="stacked" not in model)
    config.num_hidden_layers, config.architectures = LAYERS, transformers.AutoConfig.from_pretrained(directory).architectures
    config.save_pretrained(directory)
    shapes = {name: tensor.shape for name, tensor in load_file(directory / "model.safetensors").items()}
    if mtp:
        shapes |= {f"model.layers.{LAYERS}.{name}.weight": shape for name, shape in
                   {"enorm": (128,), "hnorm": (128,), "shared_head.norm": (128,), "eh_proj": (128, 256)}.items()}
    generator = torch.Generator().manual_seed(seed)
    tensors = {name: (torch.randn(shape, generator=generator) * torch.rand(*shape[:-1], 1, generator=generator))
               .to(torch.float32 if "e_score" in name else torch.bfloat16) for name, shape in shapes.items()}
    if mtp:  # DeepSeek-V3 stores these copies, which no trainer loads.
        tensors |= {f"model.layers.{LAYERS}.{name}.weight": torch.ones(config.vocab_size, 128, dtype=torch.bfloat16)
                    for name in ("embed_tokens", "shared_head.head")}
    save_file(tensors, directory / "model.safetensors")


def _module(kind, config, **members):
    """The bridge tells how a module is sharded by the name of its class."""
    module = type(kind, (torch.nn.Module,), {"config": config})()
    for name, member in members.items():
        setattr(module, name, member)
    return module


def as_transformer_engine(chunk):
    def fuse_norm(layer, norm, parent, linear):
        weight = getattr(layer, norm).weight
        weight.tensor_model_parallel = False
        setattr(parent, linear, _module("TELayerNormColumnParallelLinear", chunk.config, layer_norm_weight=weight,
                                        **dict(getattr(parent, linear).named_parameters())))
        delattr(layer, norm)

    for layer in [module for module in chunk.modules() if hasattr(module, "self_attention")]:
        if hasattr(layer.self_attention, "linear_qkv"):
            fuse_norm(layer, "input_layernorm", layer.self_attention, "linear_qkv")
        if not isinstance(getattr(layer.mlp, "experts", None), SequentialMLP):
            fuse_norm(layer, "pre_mlp_layernorm", layer.mlp, "linear_fc1")
            continue
        layer.mlp.experts = _module("TEGroupedMLP", chunk.config, **{
            linear: _module(f"TE{way}ParallelGroupedLinear", chunk.config, **{
                f"weight{i}": getattr(expert, linear).weight for i, expert in enumerate(layer.mlp.experts.local_experts)})
            for linear, way in (("linear_fc1", "Column"), ("linear_fc2", "Row"))})


@contextlib.contextmanager
def without_cuda():
    with (mock.patch("torch.cuda.current_device", lambda: "cpu"), mock.patch("torch.cuda.Stream"),
          mock.patch.object(torch.Tensor, "cuda", lambda tensor: tensor),
          mock.patch.object(LocalSpecProvider, "core_attention", lambda _: torch.nn.Identity)):  # Megatron's own lacks MLA.
        yield


def build(masters, tp=1, pp=1, vpp=None, ep=1, etp=1, cp=1, grouped=True):
    """Returns the bridge and this rank's chunks."""
    mpu.destroy_model_parallel()
    sizes = {"tensor_model_parallel_size": tp, "pipeline_model_parallel_size": pp, "virtual_pipeline_model_parallel_size": vpp,
             "expert_model_parallel_size": ep, "expert_tensor_parallel_size": etp}
    mpu.initialize_model_parallel(**sizes, context_parallel_size=cp, create_gloo_process_groups=False)
    bridge = AutoBridge.from_hf_pretrained(masters)
    provider = bridge.to_megatron_provider(load_weights=False)
    vars(provider).update(
        sizes, use_cpu_initialization=True, perform_initialization=False, params_dtype=torch.bfloat16, pipeline_dtype=torch.bfloat16,
        should_pad_vocab=True, make_vocab_size_divisible_by=128, moe_grouped_gemm=False, moe_permute_fusion=False,
        moe_shared_expert_overlap=False, gradient_accumulation_fusion=False, persist_layer_norm=False, apply_rope_fusion=False,
        transformer_layer_spec=functools.partial(gpt_layer_specs.get_gpt_decoder_block_spec, use_transformer_engine=False,
                                                 normalization="RMSNorm"))
    provider.finalize()
    provider._pg_collection = ProcessGroupCollection.use_mpu_process_groups()
    mtp_spec = gpt_layer_specs.get_gpt_mtp_block_spec
    with without_cuda(), mock.patch.object(gpt_layer_specs, "get_gpt_mtp_block_spec", lambda *args, **options:
                                           mtp_spec(*args, **options | {"use_transformer_engine": False})):
        chunks = [provider.provide(vp_stage=stage) for stage in (range(vpp) if vpp else [None])]
    for chunk in chunks:
        for parameter in chunk.parameters():
            parameter.data = parameter.data.bfloat16()
            vars(parameter).setdefault("tensor_model_parallel", False)  # Megatron's get_model does that.
        if grouped:
            as_transformer_engine(chunk)
    return bridge, chunks
