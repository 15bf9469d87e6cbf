"""The zoo's models in the formats that are served from GPUs. `godwit project` quantises them, as it does for a user."""

from __future__ import annotations

import json
import subprocess
import zlib
from pathlib import Path

import real_shapes
import torch
import zoo
from safetensors.torch import load_file, save_file
from served import BUILD
from zoo import add_activation_scales

FORMATS = {"bf16": "bf16", "fp8": "fp8-block128", "nvfp4": "nvfp4", "nvfp4-a16": "nvfp4", "mxfp4": "mxfp4", "int4": "int4-g32",
           "fp8-ue8m0": "fp8-block128", "fp8-block32": "fp8-block32", "fp8-tensor": "fp8-tensor", "mxfp8": "mxfp8",
           "mxfp8-miles": "mxfp8", "nvfp4-verl": "nvfp4", "fp8-channel": "fp8-channel"}
"""The argument of `godwit project --to` for each format. The functions of FINISH turn its output into some of them."""
LEFT = {
    # SGLang 0.5 has mxfp4 for routed experts only.
    ("qwen3-moe", "mxfp4"): "self_attn", ("qwen3-next", "mxfp4"): "_attn,shared_expert",
    **{(family, "mxfp4"): "self_attn,layers.0.mlp,shared_experts" for family in ("glm4-moe", "deepseek-v3")},
    ("deepseek-v3-671b", "mxfp4"): "self_attn,shared_experts",
    # vLLM would dequantise kv_b_proj by a matrix product for which there is no stand-in.
    ("deepseek-v3", "nvfp4"): "kv_b_proj", ("deepseek-v3", "nvfp4-a16"): "kv_b_proj",
    # SGLang cannot load these layers in these formats.
    ("deepseek-v3", "int4"): "self_attn", ("qwen3-next", "int4"): "_attn",
    ("qwen3-next", "nvfp4"): "_attn,shared_expert", ("qwen3-next", "nvfp4-a16"): "_attn,shared_expert",
    # Kimi is released so. The nvfp4 models leave attention alone, as NVIDIA's GLM-5 does.
    ("kimi-k2.5", "int4"): "self_attn,layers.0.mlp,shared_experts", ("qwen3.5", "nvfp4"): "_attn,shared_expert",
    **{(family, "nvfp4"): "self_attn" for family in ("deepseek-v3.2", "glm5", "kimi-k2.5")},
}
"""The layers that stay bf16, as `godwit project --leave` names them."""
WIDER = {"deepseek-v3": {"moe_intermediate_size": 256}}
"""FlashInfer's int4 experts need rows of at least 128 bytes."""


def write(directory: Path, config: dict, tensors: zoo.Tensors) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "config.json").write_text(json.dumps(config, indent=1))
    save_file(tensors, str(directory / "model.safetensors"), metadata={"format": "pt"})
    return directory


def next_masters(old: zoo.Tensors, version: int) -> zoo.Tensors:
    """Version 1 changes every tensor, and its largest element too, so that a scale of the whole tensor changes.

    Version 2 changes a third of the tensors, so that the loader gets some groups without the others.
    """
    new = zoo.next_version(old, version)
    for name, tensor in new.items():
        tensor.view(-1)[tensor.abs().argmax()] *= 1.5
        if version == 2 and zlib.crc32(name.rpartition(".")[0].replace(".experts.", ".").encode()) % 3:
            new[name] = old[name]
    return new


def gpt_oss_mxfp4(config: dict, tensors: zoo.Tensors) -> tuple[dict, zoo.Tensors]:
    """Stores the experts as the released gpt-oss does. The codes are evenly spaced here, which a loader cannot tell."""
    out = dict(tensors)
    for name in [name for name in tensors if name.endswith(("experts.gate_up_proj", "experts.down_proj"))]:
        blocks = out.pop(name).mT.float().unflatten(-1, (-1, 32))
        exponents = blocks.abs().amax(-1, keepdim=True).log2().ceil()
        codes = ((blocks.abs() / exponents.exp2() * 7).round() + 8 * (blocks < 0)).to(torch.uint8)
        out[f"{name}_blocks"] = (codes[..., ::2] | codes[..., 1::2] << 4).contiguous()
        out[f"{name}_scales"] = (exponents[..., 0] + 125).to(torch.uint8).contiguous()
    left = ["model.layers.*.self_attn", "model.layers.*.mlp.router", "model.embed_tokens", "lm_head"]
    return config | {"quantization_config": {"quant_method": "mxfp4", "modules_to_not_convert": left}}, out


def as_nvidia_releases(config: dict, tensors: zoo.Tensors, version: int) -> None:
    """NVIDIA's GLM-5 also asks for a KV cache in fp8, for which the engines may choose other attention backends."""
    add_activation_scales(config, tensors, version)
    config["quantization_config"]["kv_cache_scheme"] = {"dynamic": False, "num_bits": 8, "type": "float"}


def as_deepseek_releases(config: dict, tensors: zoo.Tensors, version: int) -> None:
    """The block scales are powers of two, the norms are fp32, and config.json does not list the layers that stay bf16."""
    del config["quantization_config"]["modules_to_not_convert"]
    config["quantization_config"]["scale_fmt"] = "ue8m0"
    for name, tensor in list(tensors.items()):
        if name.endswith("_scale_inv"):
            weight = name.removesuffix("_scale_inv")
            rows, columns = tensors[weight].shape
            tensors[name] = tensor.log2().ceil().exp2()
            ratios = (tensor / tensors[name])[torch.arange(rows) // zoo.BLOCK][:, torch.arange(columns) // zoo.BLOCK]
            tensors[weight] = (tensors[weight].float() * ratios).to(torch.float8_e4m3fn)
        elif "norm." in name:
            tensors[name] = tensor.float() * 1.001  # They are not exact in bf16.


def as_moonshot_releases(config: dict, tensors: zoo.Tensors, version: int) -> None:
    """The quantisation is part of the text model's settings and names layers by patterns, and the shapes are int32."""
    config["text_config"]["quantization_config"] = config.pop("quantization_config") | {
        "ignore": ["lm_head", "re:.*self_attn.*", "re:.*shared_experts.*", r"re:.*mlp\.(gate|up|gate_up|down)_proj.*"]}
    tensors |= {name: tensor.int() for name, tensor in tensors.items() if name.endswith("weight_shape")}


def as_qwen_releases(config: dict, tensors: zoo.Tensors, version: int) -> None:
    """The block scales are bf16, as the headers of Qwen3-1.7B-FP8 show (github.com/modular/modular/issues/7142)."""
    tensors |= {name: tensor.bfloat16() for name, tensor in tensors.items() if name.endswith("_scale_inv")}


def as_miles_writes_mxfp8(config: dict, tensors: zoo.Tensors, version: int) -> None:
    """These are the names and settings of Miles's tools/convert_hf_to_mxfp8.py."""
    config["quantization_config"] = {"quant_method": "mxfp8", "activation_scheme": "dynamic", "fmt": "e4m3", "scale_fmt": "ue8m0",
                                     "weight_block_size": [1, 32], "modules_to_not_convert": config["quantization_config"]["ignore"]}
    for name in [name for name in tensors if name.endswith("weight_scale")]:
        tensors[f"{name}_inv"] = tensors.pop(name)


def as_verl_writes_nvfp4(config: dict, tensors: zoo.Tensors, version: int) -> None:
    """verl 0.10 exports the layout of compressed-tensors, whose global scales are inverted, with input scales of 1."""
    numbers = {"num_bits": 4, "type": "float", "symmetric": True, "strategy": "tensor_group", "group_size": 16}
    group = {"targets": ["Linear"], "weights": numbers | {"dynamic": False}, "input_activations": numbers | {"dynamic": "local"}}
    config["quantization_config"] = {"quant_method": "compressed-tensors", "format": "nvfp4-pack-quantized",
                                     "quantization_status": "compressed", "config_groups": {"group_0": group},
                                     "ignore": config["quantization_config"]["ignore"]}
    for module in [name.removesuffix(".weight_scale_2") for name in tensors if name.endswith(".weight_scale_2")]:
        tensors[f"{module}.weight_packed"] = tensors.pop(f"{module}.weight")
        tensors[f"{module}.weight_global_scale"] = 1 / tensors.pop(f"{module}.weight_scale_2").reshape(1)
        tensors[f"{module}.input_global_scale"] = torch.ones(1)


FINISH = {"mxfp8-miles": as_miles_writes_mxfp8, "nvfp4-verl": as_verl_writes_nvfp4,
          "nvfp4": add_activation_scales, "fp8-ue8m0": as_deepseek_releases, "kimi-k2.5/int4": as_moonshot_releases,
          "qwen3/fp8": as_qwen_releases, "qwen3.5/fp8": as_qwen_releases,
          **{f"{family}/nvfp4": as_nvidia_releases for family in ("deepseek-v3.2", "glm5", "kimi-k2.5", "qwen3.5")}}
"""By case, or else by format. Each changes the configuration and the tensors that it is given."""


def versions(family: str, form: str, work: Path) -> list[Path]:
    """Returns three versions of the family in that format, and writes those that are not in `work` yet."""
    real = real_shapes.MODELS.get(family)
    config = real.config if real else zoo.FAMILIES[family] | WIDER.get(family, {})
    step = real_shapes.next_masters if real else next_masters
    masters, paths = ([work / family / name / f"v{version}" for version in range(3)] for name in ("bf16", form))
    for version, (master, path) in enumerate(zip(masters, paths)):
        if not master.exists():
            write(master, config, step(load_file(masters[version - 1] / "model.safetensors"), version) if version
                  else zoo.first_version(config))
            zoo.write_tokenizer(master, zoo.VISION.get(family))
        if path.exists():
            continue
        if (config["model_type"], form) == ("gpt_oss", "mxfp4"):
            write(path, *gpt_oss_mxfp4(config, load_file(master / "model.safetensors")))
            continue
        path.parent.mkdir(exist_ok=True)
        left = LEFT.get((family, form)) or (real and LEFT.get((real.family, form)))
        subprocess.run([BUILD / "tools/godwit", "project", master, "-o", path, "--to", FORMATS[form],
                        *(("--leave", left) if left else ())], check=True,
                       capture_output=True)
        if finish := FINISH.get(f"{family}/{form}", FINISH.get(form)):
            projected = json.loads((path / "config.json").read_text())
            tensors = {name: tensor.clone() for name, tensor in load_file(path / "model.safetensors").items()}
            finish(projected, tensors, 0 if real else version)
            write(path, projected, tensors)
    return paths
