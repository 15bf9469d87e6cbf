#!/usr/bin/env python3
"""test_ignored.py vllm|sglang [CASE...]: an engine that ignores weights which it needs does not serve, and `godwit health` names them.

The healthy cases have unused tensors too, and must serve without trouble. Each model is loaded by the real engine as in
test_gpu_paths.py. `make check-gpu-paths` runs it.
"""

from __future__ import annotations

import ctypes
import importlib
import json
import os
import re
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

import torch
import zoo_formats
from safetensors.torch import load_file
from served import end_on_signals, godwit, island, restart_with_torch_of, until
from test_costs import take
from test_gpu_paths import become_platform, forked


@dataclass
class Case:
    model: str
    edits: list[Callable] = field(default_factory=list)
    named: str = ""
    """What `health` must name. A case without it is healthy."""
    engines: tuple[str, ...] = ("vllm", "sglang")
    """A case is for one engine if the other one raises an error by itself."""
    options: dict = field(default_factory=dict)
    environment: dict = field(default_factory=dict)


def renamed(pattern, replacement):
    def edit(config, tensors):
        names = [name for name in tensors if re.search(pattern, name)]
        assert names, pattern
        tensors.update({re.sub(pattern, replacement, name): tensors.pop(name) for name in names})
    return edit


def removed(pattern):
    def edit(config, tensors):
        names = [name for name in tensors if re.search(pattern, name)]
        assert names, pattern
        for name in names:
            del tensors[name]
    return edit


def in_each_layer(**added):
    return lambda config, tensors: tensors.update({f"model.layers.{layer}.self_attn.{name.replace('__', '.')}": tensor.clone()
                                                   for layer in range(2) for name, tensor in added.items()})


def configured(**settings):
    return lambda config, tensors: config.update(settings)


def biases(value):
    return lambda config, tensors: tensors.update({name.replace(".weight", ".bias"): tensor.new_full(tensor.shape[:1], value)
                                                   for name, tensor in tensors.items() if name.endswith("o_proj.weight")})


def draft_layer(config, tensors):
    """As Qwen stores it, with the number of a layer that the model has."""
    tensors.update({"mtp.layers.0." + name.partition(".layers.1.")[2]: tensor.clone() for name, tensor in tensors.items()
                    if ".layers.1." in name})
    width = config.get("text_config", config)["hidden_size"]
    tensors.update({"mtp.fc.weight": torch.ones(width, 2 * width).bfloat16(), "mtp.norm.weight": torch.ones(width).bfloat16()})


def deeper_tower(config, tensors):
    """Real towers have many more layers than a draft model."""
    config["vision_config"]["depth"] = 2


M_PERTURB = -6
SGLANG, VLLM = ("sglang",), ("vllm",)
LEFTOVERS = in_each_layer(rotary_emb__inv_freq=torch.rand(32), k_proj__k_scale=torch.tensor(0.5), v_proj__v_scale=torch.tensor(0.25))
CASES = {
    "packed_experts": Case("qwen3-moe/mxfp4", [], "model.layers.*.mlp.experts.*.down_proj.weight_packed", SGLANG),
    "unwatched": Case("qwen3-moe/mxfp4", [], "weight_packed", SGLANG,
                      environment={"GODWIT_UNWATCHED": "The engine ignores weights that it needs, 48 tensors"}),
    "renamed_experts": Case("qwen3-moe/fp8", [renamed(r"(experts\.\d+)\.down_proj", r"\1.out")], "experts.*.out.weight"),
    "half_of_experts": Case("qwen3-moe/bf16", [renamed(r"(experts\.\d+)\.up_proj", r"\1.lift")], "experts.*.lift.weight"),
    "one_of_three": Case("qwen3/bf16", [renamed("k_proj", "key")], "self_attn.key.weight", SGLANG),
    "norms": Case("qwen3-moe/fp8", [renamed("q_norm", "query_norm")], "self_attn.query_norm.weight", SGLANG),
    "scales": Case("qwen3-moe/fp8", [renamed(r"(experts.*)weight_scale_inv", r"\1scales")], "_proj.scales", SGLANG),
    "activation_scales": Case("qwen3-moe/nvfp4", [renamed(r"(experts.*)input_scale", r"\1act_scale")], "_proj.act_scale", SGLANG),
    "prefix": Case("qwen3-next/fp8", [renamed(r"^model\.layers", "mtp.layers")], "mtp.layers.*."),
    "prefix_of_experts": Case("qwen3-next/fp8", [renamed(r"^model(.*\.experts\.)", r"mtp\1")], "mtp.layers.*.mlp.experts"),
    "head": Case("qwen3/fp8", [renamed("lm_head", "output")], "output.weight", SGLANG),
    "biases": Case("qwen3/bf16", [biases(0.5)], "o_proj.bias"),
    "unknown_scale": Case("qwen3/bf16", [in_each_layer(o_proj__weight_scale=torch.tensor(0.5))], "o_proj.weight_scale", SGLANG),
    "no_place": Case("qwen3/bf16", [in_each_layer(sub_norm__weight=torch.rand(64))], "self_attn.sub_norm.weight", SGLANG),
    "lacks_norms": Case("qwen3-moe/fp8", [removed("q_norm")], "model.layers.*.self_attn.q_norm.weight"),
    "lacks_an_expert": Case("qwen3-moe/bf16", [removed(r"layers\.1\.mlp\.experts\.2\.")], "model.layers.1.mlp.experts"),
    "lacks_a_layer": Case("qwen3/fp8", [removed(r"layers\.1\.")], "model.layers.1."),
    "lacks_the_head": Case("qwen3/fp8", [removed("lm_head")], "lm_head.weight"),
    "lacks_scales": Case("qwen3-moe/fp8", [removed(r"experts.*down_proj.weight_scale")], "experts.w2_weight_scale"),
    "lacks_activation_scales": Case("qwen3/nvfp4", [removed("o_proj.input_scale")], "o_proj.input_scale", VLLM),
    "default_activation_scales": Case("qwen3/nvfp4", [removed("o_proj.input_scale"), LEFTOVERS], engines=SGLANG),
    "lacks_the_routers_bias": Case("glm4-moe/bf16", [removed("e_score_correction_bias")], "e_score_correction_bias"),
    "lacks_biases": Case("glm4-moe/fp8", [removed("k_proj.bias")], "qkv_proj.bias", VLLM),
    "default_biases": Case("glm4-moe/bf16", [removed("k_proj.bias")], engines=SGLANG),
    "trusted": Case("qwen3/bf16", [biases(0.5)], options={"trust": ["*.o_proj.bias"]}),
    "zero_biases": Case("qwen3/bf16", [biases(0)]),
    "draft_layer": Case("glm4-moe/nvfp4"),
    "numbered_draft_layer": Case("qwen3-next/fp8", [draft_layer]),
    "tied_head": Case("qwen3/bf16", [configured(tie_word_embeddings=True)], engines=SGLANG),  # vLLM loads it.
    "leftovers": Case("qwen3-moe/mxfp4", [LEFTOVERS], engines=VLLM),
    "leftovers_and_default_scales": Case("qwen3-moe/nvfp4-a16", [LEFTOVERS]),
    "leftovers_and_padding": Case("gpt-oss/mxfp4", [in_each_layer(rotary_emb__inv_freq=torch.rand(32))]),
    "fused_scales": Case("deepseek-v3/nvfp4", engines=SGLANG),
    "unused_tower": Case("qwen3.5/bf16", engines=VLLM, options={"language_model_only": True}),
    "unconfigured_tower": Case("qwen3.5/bf16", [configured(language_model_only=True)], engines=SGLANG),
    "missing_tower": Case("qwen3.5/fp8", [removed("visual"), deeper_tower, draft_layer]),
}


UNWATCHED = ("packed_experts", "half_of_experts", "one_of_three", "scales", "head", "biases", "numbered_draft_layer", "tied_head",
             "leftovers_and_default_scales", "leftovers_and_padding", "fused_scales", "missing_tower", "lacks_norms",
             "lacks_scales", "lacks_the_routers_bias")
CASES |= {f"unwatched_{title}": replace(CASES[title], environment={"GODWIT_UNWATCHED": "an error"}) for title in UNWATCHED}


def write(case, work, directory):
    original = zoo_formats.versions(*case.model.split("/"), work)[0]
    config = json.loads((original / "config.json").read_text())
    tensors = {name: tensor.clone() for name, tensor in load_file(original / "model.safetensors").items()}
    for edit in case.edits:
        edit(config, tensors)
    directory.mkdir()
    for file in original.iterdir():
        (directory / file.name).write_bytes(file.read_bytes())
    return zoo_formats.write(directory, config, tensors)


def run(scratch, name, case, work):
    os.environ.update(case.environment, GODWIT_CACHE=str(scratch))
    ctypes.CDLL(None).mallopt(M_PERTURB, 0x55)  # Uninitialised memory must not be zero by chance.
    options = dict(case.options)
    with island(write(case, work, scratch / "v0")) as (fleet, current, socket):
        host, ours = fleet.islands[0], {"socket": str(socket), "trust": options.pop("trust", [])}
        session = importlib.import_module(f"mock_gpu.for_{name}").load(current.resolve(), ours, scratch, **options)[1]
        session.finish(lambda: None)
        if session.unwatched and not case.named:
            assert session.attach(60) == 0
            session.close()
            return "it serves"
        status = take(session, 0)
        assert status["state"] == ("stopped" if case.named else "serving"), status
        assert case.named or not session.models[0].by_disk(), "an unused tensor needs a reload"
        code = "engine_stopped" if case.named else None
        if not case.named:
            fleet.wait_served(0)
        until("the host's report", lambda: (host.must_status()["health"][0]["trouble"] or {}).get("code") == code)
        health = " ".join(godwit("health", "--run", host.sockets, ok=(4,) if case.named else (0,)).stdout.split())
        if case.named:
            assert host.served() is None and case.named in health and re.search("(ignores|lacks) weights", health), health
        else:
            assert host.must_status()["engine"].get("bytes_unused") and "are not used" in health, health
        session.close()
    return status["text"] or re.search(r"\S+ \S+ of the checkpoint are not used", health)[0]


def main(name, chosen, work):
    os.environ["TORCHDYNAMO_DISABLE"] = "1"
    become_platform(name, "sm100")
    failed = []
    for title in chosen or [title for title, case in CASES.items() if name in case.engines]:
        try:
            print(f"ok: {name}, {title}: {forked(work / f'{title}.log', run, name, CASES[title], work)}", flush=True)
        except AssertionError as error:
            print(*(work / f"{title}.log").read_text().splitlines()[-4:], f"FAILED: {name}, {title}: {error}", sep="\n", flush=True)
            failed.append(title)
    return bool(failed)


if __name__ == "__main__":
    restart_with_torch_of(sys.argv[1])
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-ignored-") as temporary:
        sys.exit(main(sys.argv[1], sys.argv[2:], Path(temporary)))
