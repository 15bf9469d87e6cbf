"""`godwit project` is bit-equal to PyTorch's casts, compressed-tensors and modelopt, on hard cases and on trained weights.
`make check-quantisers`; to be run by a Python that has them."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

os.environ["TORCHDYNAMO_DISABLE"] = "1"  # compiling the references takes longer than running them

import project_ref as ref  # noqa: E402
import torch  # noqa: E402
from compressed_tensors.compressors import BaseCompressor  # noqa: E402
from compressed_tensors.quantization import preset_name_to_scheme  # noqa: E402
from compressed_tensors.quantization.utils import calculate_qparams  # noqa: E402
from modelopt.torch.quantization.qtensor import FP8QTensor, MXFP8QTensor, NVFP4QTensor  # noqa: E402
from modelopt.torch.quantization.utils import reduce_block_amax, reduce_block_padding  # noqa: E402
from projecting import TOP, load, masters, project, save, stepped  # noqa: E402
from safetensors.torch import load_file  # noqa: E402

Tensors = dict[str, torch.Tensor]
PRESETS = {"fp8-block128": ("FP8_BLOCK", "float-quantized"), "fp8-channel": ("FP8_DYNAMIC", "float-quantized"),
           "mxfp4": ("MXFP4A16", "mxfp4-pack-quantized"), "int4-g32": ("W4A16", "pack-quantized"),
           "int4-g128": ("W4A16", "pack-quantized"), "mxfp8": ("MXFP8", "mxfp8-quantized")}


def compressed_tensors(w: torch.Tensor, to: str) -> Tensors:
    scheme, rows, cols = preset_name_to_scheme(PRESETS[to][0], ["Linear"]), ref.GROUPS[to][0], ref.GROUPS[to][1] or w.shape[1]
    groups = torch.nn.functional.pad(w, (0, 0, 0, -len(w) % rows)).unflatten(1, (-1, cols)).unflatten(0, (-1, rows))
    scale, _ = calculate_qparams(groups.amin((1, 3)), groups.amax((1, 3)), scheme.weights)
    if "int4" in to:
        scheme.weights.group_size, scheme.weights.scale_dtype = cols, torch.bfloat16
        scale = calculate_qparams(groups.amin((1, 3)), groups.amax((1, 3)), scheme.weights)[0].bfloat16()
    return dict(BaseCompressor.get_value_from_registry(PRESETS[to][1]).compress({"weight": w, "weight_scale": scale}, scheme))


def modelopt_nvfp4(w: torch.Tensor, fused: list[torch.Tensor]) -> Tensors:
    shared = NVFP4QTensor.get_weights_scaling_factor_2(torch.cat(fused))
    values, scale, _ = NVFP4QTensor.quantize(w, 16, weights_scaling_factor_2=shared)
    return {"weight": values._quantized_data, "weight_scale": scale, "weight_scale_2": shared}


def references(w: torch.Tensor, fused: list[torch.Tensor], to: str) -> Iterator[Tensors]:
    if to == "mxfp8":
        values, scale = MXFP8QTensor.quantize(w)
        yield {"weight": values._quantized_data, "weight_scale": scale}
    elif to == "fp8-tensor":
        scale = FP8QTensor.quantize(torch.cat(fused).float())[1]
        yield {"weight": FP8QTensor.quantize(w.float(), scale)[0]._quantized_data, "weight_scale": scale}
    elif to == "fp8-block32":  # ModelOpt rounds such scales up only for MXFP8, and DeepSeek's peaks are at least 1e-4.
        blocks = {-1: 32, -2: 32}
        peaks = reduce_block_amax(reduce_block_padding(w, blocks), blocks).float().clamp(min=1e-4)
        scale = MXFP8QTensor._compute_e8m0_exponent(peaks).exp2()
        yield {"weight": FP8QTensor.quantize(w.float(), scale, block_sizes=blocks)[0]._quantized_data, "weight_scale": scale}
    elif "fp8" in to:
        yield compressed_tensors(w.float(), to)
        how = {"block_sizes": {-1: 128, -2: 128}} if "block" in to else {"axis": 0}
        values, scale = FP8QTensor.quantize(w.float(), **how)
        if scale.all():  # of a group of zeros modelopt makes NaN
            yield {"weight": values._quantized_data, "weight_scale": scale}
    else:
        yield modelopt_nvfp4(w, fused) if to == "nvfp4" else compressed_tensors(w, to)


def same(got: torch.Tensor, want: torch.Tensor, *what: object) -> None:
    assert (got.dtype, got.shape) == (want.dtype, want.shape), (what, got, want)
    wrong = (got.reshape(-1).view(torch.uint8) != want.reshape(-1).view(torch.uint8)).nonzero()
    assert not len(wrong), (what, len(wrong), wrong[:5])


def compare(source: Path, to: str) -> int:
    plain, weights, count = load(source), load_file(source / "0.safetensors"), 0
    got = {name.removesuffix("_inv"): t for name, t in load_file(project(source, to) / "0.safetensors").items()}
    for name, w in weights.items():
        if ref.is_quantised(name, plain[name], to):
            for want in references(w, [weights[n] for n in ref.fused(name, plain)], to):
                for key, t in want.items():
                    same(got[name.removesuffix("weight") + key], t, to, w.dtype, name, key)
                count += w.numel()
        elif name.endswith(".weight"):
            same(got[name], w.bfloat16(), to, name)
            count += w.numel()
    return count


def main(work: Path) -> None:
    torch.set_num_threads(1)
    print(", ".join(f"{name} {version(name)}" for name in ("torch", "compressed-tensors", "nvidia-modelopt")))
    trained = load(TOP / "tests/data/lr1e-6/bf16/v0")
    wide = stepped({name: ref.Tensor("F32", ref.floats(t)) for name, t in trained.items()}, 1)
    sources = [save(work, masters("BF16") | trained), save(work, masters("F32") | wide)]
    for to in ref.FORMATS:
        print(f"{to}: {sum(compare(source, to) for source in sources)} elements compared, all equal")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(folder))
