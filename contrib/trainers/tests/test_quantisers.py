"""Runs that begin with the output of real quantisers, and released layouts as transformers loads them. SLIME and MILES name
checkouts of those trainers. The arguments are words in the names of cases."""

import json
import os
import runpy
import sys
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

os.environ |= {"TQDM_DISABLE": "1", "TRITON_INTERPRET": "1", "USE_HUB_KERNELS": "0"}
TOP = Path(__file__).parents[3]
sys.path[:0] = [str(TOP / "tests/e2e"), str(TOP / "tests/py"), str(TOP / "contrib/trainers")]
import torch
import transformers
from harness import check, main
from harness.publishing import godwit, trainer_host
from check_quantisers import compressed_tensors, modelopt_nvfp4
from fitting import Fitting
from modelopt.torch.quantization.qtensor import FP8QTensor, MXFP4QTensor
from recipe_quantisers import RECIPES, Quantiser
from safetensors.torch import load_file, save_file

from godwit_trainers import fsdp
from godwit_trainers.model_state import checkpoint_tensors

BRIDGE = SimpleNamespace(**runpy.run_path(
    str(Path(find_spec("megatron.bridge").origin).parent / "models/conversion/quantization_utils.py")))
INT4 = {"quant_method": "compressed-tensors", "format": "pack-quantized", "quantization_status": "compressed",
        "config_groups": {"group_0": {"targets": ["Linear"], "weights": {"num_bits": 4, "type": "int", "symmetric": True,
                                                                         "strategy": "group", "group_size": 32}}},
        "ignore": ["re:.*lm_head", "re:.*self_attn.*", "re:.*shared_experts.*", r"re:.*mlp\.(gate|up|gate_up|down)_proj.*",
                   "re:.*vision_tower.*", "re:.*mm_projector.*"]}
SIZES = {"vocab_size": 256, "hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": 2, "num_attention_heads": 2,
         "num_key_value_heads": 2, "num_experts_per_tok": 2, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2}
GROUPED = {**SIZES, "moe_intermediate_size": 128, "n_routed_experts": 4, "first_k_dense_replace": 1, "n_group": 1, "topk_group": 1}
BLOCKS, PACKED, SCALED = ("weight", "weight_scale_inv"), ("weight_packed", "weight_scale", "weight_shape"), ("weight", "scale")


def int4_kernel(w, block, is_symmetric):
    """It stands in for the trainers' CUDA kernel."""
    groups = w.float().unflatten(1, (-1, block[1]))
    scale = (groups.abs().amax(2) * torch.tensor(1 / 7)).clamp(min=1e-5)
    return (groups / scale[..., None]).round().flatten(1).to(w.dtype), scale.to(w.dtype), scale


def trainers_quantisers(trainer, fp8_kernel):
    if not (root := os.environ.get(trainer.upper())):
        print(f"SKIP: the quantisers of {trainer} are not compared, because {trainer.upper()} does not name its source")
        return {}
    sys.path.append(root)
    sys.modules["fake_int4_quant_cuda"] = SimpleNamespace(fake_int4_quant_cuda=int4_kernel)
    int4 = runpy.run_path(f"{root}/{trainer}/backends/megatron_utils/megatron_to_hf/processors/quantizer_compressed_tensors.py")
    triton, tool = runpy.run_path(f"{root}/{trainer}/{fp8_kernel}"), runpy.run_path(f"{root}/tools/convert_hf_to_fp8.py")

    def fp8(w):
        with mock.patch.object(torch, "float8_e4m3fn", torch.float32):  # Triton's interpreter does not round ties as a GPU does.
            values, scales = triton["blockwise_cast_to_fp8_triton"](w.float())
        return dict(zip(BLOCKS, (values.to(torch.float8_e4m3fn), scales)))

    return {f"{trainer} int4": lambda w: dict(zip(PACKED, (*int4["pack_layer"](w, 32)[:2], torch.tensor(w.shape).int()))),
            f"{trainer} fp8": fp8, f"{trainer} fp8 converter": lambda w: dict(zip(BLOCKS, tool["block_fp8"](w, (128, 128))))}


def bridge_fp8(w, dtype, names=BLOCKS, block=128):
    like = torch.empty([n // block for n in w.shape], dtype=dtype)
    return dict(zip(names, BRIDGE.quantize_fp8_e4m3fn_like_scale(w, like, block_size=block)))


def bridge_mxfp4(w):
    like = torch.empty(len(w), w.shape[1] // 32, dtype=torch.float8_e8m0fnu)
    return dict(zip(SCALED, BRIDGE.quantize_mxfp4_e2m1_like_scale(w, like)))


def modelopt(w, cls, names, **options):
    values, scales = cls.quantize(w, **options)
    return dict(zip(names, (values._quantized_data, scales.view(len(w), -1) if cls is MXFP4QTensor else scales)))


def ue8m0(w):
    values, scales = bridge_fp8(w, torch.float8_e8m0fnu).values()
    return dict(zip(BLOCKS, (values, scales.float())))


QUANTISERS = {
    **trainers_quantisers("slime", "backends/megatron_utils/kernels/fp8_kernel.py"),
    **trainers_quantisers("miles", "utils/fp8_kernel.py"),
    "Megatron-Bridge int4": lambda w: dict(zip(PACKED, BRIDGE.quantize_to_int4(w))),
    "Megatron-Bridge fp8": partial(bridge_fp8, dtype=torch.float32),
    "Megatron-Bridge fp8 with bf16 scales": partial(bridge_fp8, dtype=torch.bfloat16),
    "Megatron-Bridge fp8 with E8M0 scales": partial(bridge_fp8, dtype=torch.float8_e8m0fnu, names=SCALED),
    "Megatron-Bridge fp8-block32": partial(bridge_fp8, dtype=torch.float8_e8m0fnu, names=SCALED, block=32),
    "Megatron-Bridge mxfp4": bridge_mxfp4,
    "ModelOpt fp8": partial(modelopt, cls=FP8QTensor, names=BLOCKS, block_sizes={-1: 128, -2: 128}),
    "ModelOpt mxfp4": partial(modelopt, cls=MXFP4QTensor, names=PACKED, block_size=32),
    "ModelOpt nvfp4": lambda w: modelopt_nvfp4(w, [w]),
    **{f"compressed-tensors {to}": partial(compressed_tensors, to=to)
       for to in ("fp8-block128", "fp8-channel", "mxfp4", "int4-g32", "int4-g128")},
}


def quantised(tensors, quantiser):
    """Only the routed experts are quantised, as in Kimi and gpt-oss, or the MLP of a dense Phi."""
    for name, w in tensors.items():
        if ".experts." in name and w.ndim == 3:
            values, scales = (t.view(torch.uint8).unflatten(0, (len(w), -1)) for t in quantiser(w.mT.flatten(0, 1)).values())
            yield from ((f"{name}_blocks", values.unflatten(2, (-1, 16))), (f"{name}_scales", scales))
        elif (".experts." in name or name.startswith("model.layers.0.mlp.fc")) and name.endswith(".weight"):
            yield from ((name.removesuffix("weight") + key, t.contiguous()) for key, t in quantiser(w).items())
        else:
            yield name, w


class Quantisers(Fitting):
    def written(self, tensors, quantiser, config=None):
        (folder := self.place()).mkdir()
        save_file(dict(quantised(tensors, quantiser)), folder / "model.safetensors", {"format": "pt"})
        (folder / "config.json").write_text(json.dumps(config or {}))
        return folder

    def original_masters(self, quantiser):
        w = {f"l.experts.0.{name}_proj.weight": (0.02 * torch.randn(256, 512)).bfloat16() for name in ("gate", "up", "down")}
        base = self.written(w, quantiser)
        with godwit.Publisher(base.name, checkpoint=base) as publisher:
            check(not (changed := publisher.publish(w).changed), f"unchanged weights change {changed} elements")
            publisher.publish(w := {name: (x + 1e-3 * torch.randn(x.shape)).bfloat16() for name, x in w.items()})
            check(publisher.publish(quantised(w, quantiser), publisher.newest).already, "a step gives other bits")

    def by_recipe(self, w, quantiser):
        fused = {name: [x for other, x in w.items() if ("down" in other) == ("down" in name)] for name in w}
        (folder := self.place()).mkdir()
        save_file({name.removesuffix("weight") + key: t.contiguous().clone() for name, x in w.items()
                   for key, t in quantiser.quantise(x, fused[name]).items()}, folder / "model.safetensors", {"format": "pt"})
        return folder

    def recipe(self, quantiser: Quantiser):
        """The weights have outliers, and rows that have died out."""
        for dtype in (torch.bfloat16, torch.float32)[:1 + quantiser.takes_fp32]:
            sizes = torch.cat([torch.zeros(1), 2.0 ** -torch.arange(31), torch.ones(224)])[:, None]
            draw = partial(torch.distributions.StudentT(6).sample, (len(sizes), quantiser.columns))
            w = {f"l.experts.0.{name}_proj.weight": (0.01 * sizes * draw() + 0).to(dtype)  # Adding 0 removes negative zeros.
                 for name in ("gate", "up", "down")}
            base = self.by_recipe(w, quantiser)
            with godwit.Publisher(base.name, checkpoint=base) as publisher:
                for _ in range(2):  # The second version is made by the rule that the first has settled.
                    check(not (changed := publisher.publish(w).changed), f"unchanged weights in {dtype} change {changed} elements")
                publisher.publish(w := {name: (x + 1e-3 * sizes * torch.randn(x.shape)).to(dtype) for name, x in w.items()})
                done = publisher.publish(load_file(self.by_recipe(w, quantiser) / "model.safetensors"))
                check(done.changed <= (0 if quantiser.is_exact else done.elements // 500),
                      f"a step in {dtype} gives other bits in {done.changed} of {done.elements} elements")
                if done.changed:
                    print(f"after a step in {dtype}, {done.changed} of {done.elements} elements differ")

    def released(self, model, quantiser, settings):
        model.save_pretrained(folder := self.place())
        config = json.loads((folder / "config.json").read_text())
        config.get("text_config", config)["quantization_config"] = settings
        return self.written(load_file(folder / "model.safetensors"), quantiser, config)

    def loaded(self, family, sizes, quantiser, settings, **options):
        auto = transformers.AutoModelForImageTextToText if "vision_config" in sizes else transformers.AutoModelForCausalLM
        plain = auto.from_config(transformers.AutoConfig.for_model(family, **sizes), dtype=torch.bfloat16)
        base = self.released(plain, quantiser, settings)
        model = auto.from_pretrained(base, dtype=torch.bfloat16, **options)
        with godwit.Publisher(base.name, checkpoint=base) as publisher:
            check(not (changed := publisher.publish(model.state_dict()).changed), f"the loaded model changes {changed} elements")
            tokens = torch.arange(4, 132).view(2, -1)
            model(input_ids=tokens)  # compressed-tensors dequantises dense layers only now, and leaves them frozen.
            for parameter in model.parameters():
                parameter.requires_grad = parameter.is_floating_point()
            model(input_ids=tokens, labels=tokens).loss.backward()
            torch.optim.Adam(model.parameters(), 1e-3).step()
            fsdp.publish(publisher, model)
            stream = checkpoint_tensors(model, iter(model.state_dict().items()))
            check(not publisher.publish(stream).changed, "a stream gives other bits")
        plain.load_state_dict({name: model.state_dict()[name] for name in plain.state_dict()})
        self.is_newest(trained := self.released(plain, quantiser, settings))
        old, new = (load_file(folder / "model.safetensors") for folder in (base, trained))
        codes = [name for name in old if old[name].dtype != plain.dtype]
        check(any(not old[name].view(torch.uint8).equal(new[name].view(torch.uint8)) for name in codes), "no code has changed")


def cases(story):
    yield from ((name, partial(story.original_masters, quantiser)) for name, quantiser in QUANTISERS.items())
    yield from ((name, partial(story.recipe, quantiser)) for name, quantiser in RECIPES.items())
    fp8 = {"quant_method": "fp8", "activation_scheme": "dynamic", "weight_block_size": [128, 128]}
    dequantised = partial(story.loaded, quantization_config=transformers.FineGrainedFP8Config(dequantize=True))
    yield "DeepSeek", partial(dequantised, "deepseek_v3", GROUPED, ue8m0, fp8 | {"scale_fmt": "ue8m0"})
    yield "GLM", partial(dequantised, "glm4_moe", GROUPED, QUANTISERS["Megatron-Bridge fp8"], fp8)
    yield "Qwen", partial(dequantised, "qwen3_moe", SIZES | {"num_experts": 4, "moe_intermediate_size": 128},
                          partial(bridge_fp8, dtype=torch.bfloat16), fp8)
    yield "gpt-oss", partial(story.loaded, "gpt_oss", SIZES | {"num_local_experts": 4}, bridge_mxfp4, {"quant_method": "mxfp4"},
                             quantization_config=transformers.Mxfp4Config(dequantize=True))
    vision = {"hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 2, "num_attention_heads": 2}
    kimi = {"text_config": {"model_type": "deepseek_v3", **GROUPED}, "vision_config": vision, "projection_hidden_size": 64,
            "tie_word_embeddings": False}
    int4 = QUANTISERS.get("slime int4", stand_in_int4)
    yield "dense int4", partial(story.loaded, "phi", SIZES | {"num_hidden_layers": 1}, int4, INT4)
    yield "Kimi-K2", partial(story.loaded, "deepseek_v3", GROUPED, int4, INT4)
    yield "Kimi-K2.5", partial(story.loaded, "kimi_k25", kimi, int4, INT4)
    yield "Kimi-K2.5 with dequantize", partial(story.loaded, "kimi_k25", kimi, int4, INT4,
                                               quantization_config=transformers.CompressedTensorsConfig(dequantize=True))


def stand_in_int4(w):
    codes, scales, _ = int4_kernel(w, (1, 32), True)
    codes = (codes + 8).byte()
    return dict(zip(PACKED, ((codes[:, ::2] + 16 * codes[:, 1::2]).view(torch.int32), scales, torch.tensor(w.shape).int())))


def test():
    transformers.logging.disable_progress_bar()
    torch.set_num_threads(1)
    failed = []
    with trainer_host() as host:
        for name, case in cases(Quantisers(host)):
            if any(word in name for word in sys.argv[1:] or [""]):
                torch.manual_seed(1)
                try:
                    case()
                    ties = "" if name not in RECIPES or RECIPES[name].is_exact else ", except for ties"
                    print(f"{name}: an empty patch before training, and the quantiser's bits after a step{ties}")
                    if name.startswith(("slime int4", "miles int4", "dense int4", "Kimi")):
                        print(f"SKIP: {name} is compared with this test's stand-in, and not with the trainers' CUDA kernel")
                except Exception as error:
                    print(f"FAILED {name}: {error!r}")
                    failed.append(name)
    check(not failed, f"{failed} with transformers {transformers.__version__}")


main(test)
