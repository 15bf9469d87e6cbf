"""The cases of test_gpu_paths.py that are stored as their makers release them (release_layouts.py), and their three versions.

They are quantised here and not by `godwit project`, so that they show what the plugin does with a checkpoint from elsewhere.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable
from functools import partial
from pathlib import Path

import release_layouts
import torch
import zoo
import zoo_formats

FP8, E8M0 = torch.float8_e4m3fn, torch.float8_e8m0fnu

RELEASES: dict[str, tuple[str, Callable[[], release_layouts.Release]]] = {
    "deepseek-v4/fp8-mxfp4": ("DeepSeek-V4, fp8 and mxfp4", release_layouts.deepseek_v4),
    "deepseek-v4.1/fp8-mxfp4": ("DeepSeek-V4.1, fp8 and mxfp4", release_layouts.deepseek_v41),
    "kimi-k3/mxfp4": ("Kimi K3, mxfp4", release_layouts.kimi_k3),
    "glm5.3/fp8": ("GLM-5.3, block fp8", release_layouts.glm53),
    "glm5.3-flash/fp8": ("GLM-5.3 Flash, block fp8", release_layouts.glm53_flash),
    "nemotron3/bf16": ("Nemotron 3, bf16", partial(release_layouts.nemotron3, "bf16")),
    "nemotron3/fp8-tensor": ("Nemotron 3, fp8 with one scale", partial(release_layouts.nemotron3, "fp8-tensor")),
    "nemotron3/nvfp4": ("Nemotron 3, nvfp4", partial(release_layouts.nemotron3, "nvfp4")),
}
CASES = {case: title for case, (title, _) in RELEASES.items()}
REAL_CASES = {"deepseek-v4.1-wide/fp8-mxfp4": "DeepSeek-V4.1 at its real width, fp8 and mxfp4"}
"""Only at that width do the engines derive further tensors from its hyper-connections."""
RELEASES |= {case: (title, partial(release_layouts.deepseek_v41, 5120)) for case, title in REAL_CASES.items()}


def _scaled(master: torch.Tensor, block: tuple[int, int], largest: float, to_power: bool) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns the quotients and each block's scale."""
    rows, columns = master.shape
    padded = torch.nn.functional.pad(master, (0, -columns % block[1], 0, -rows % block[0]))
    scales = padded.unflatten(1, (-1, block[1])).unflatten(0, (-1, block[0])).abs().amax((1, 3)) / largest
    scales = scales.log2().ceil().exp2() if to_power else scales
    return master / scales.repeat_interleave(block[0], 0).repeat_interleave(block[1], 1)[:rows, :columns], scales


def _packed_fp4(quotients: torch.Tensor) -> torch.Tensor:
    codes = (torch.bucketize(quotients.abs(), torch.tensor([0.25, 0.75, 1.25, 1.75, 2.5, 3.5, 5])) + 8 * (quotients < 0)).byte()
    return codes[:, ::2] | codes[:, 1::2] << 4


def _block_fp8(master: torch.Tensor) -> zoo.Tensors:
    quotients, scales = _scaled(master, (128, 128), 448, False)
    return {"weight": quotients.to(FP8), "weight_scale_inv": scales}


def _deepseek_fp8(block: tuple[int, int], master: torch.Tensor) -> zoo.Tensors:
    quotients, scales = _scaled(master, block, 448, True)
    return {"weight": quotients.to(FP8), "scale": scales.to(E8M0)}


def _mxfp4(names: tuple[str, str], dtypes: tuple[torch.dtype, torch.dtype], master: torch.Tensor) -> zoo.Tensors:
    quotients, scales = _scaled(master, (1, 32), 6, True)
    return {names[0]: _packed_fp4(quotients).view(dtypes[0]), names[1]: scales.to(E8M0).view(dtypes[1])}


def _tensor_fp8(master: torch.Tensor) -> zoo.Tensors:
    scale = master.abs().max() / 448
    return {"weight": (master / scale).to(FP8), "weight_scale": scale, "input_scale": 20 * scale}


def _nvfp4(master: torch.Tensor) -> zoo.Tensors:
    (quotients, scales), whole = _scaled(master, (1, 16), 6, False), master.abs().max() / (6 * 448)
    return {"weight": _packed_fp4(quotients), "weight_scale": (scales / whole).to(FP8), "weight_scale_2": whole,
            "input_scale": 20 * whole}


ENCODINGS: dict[str, Callable[[torch.Tensor], torch.Tensor | zoo.Tensors]] = {
    "bf16": torch.Tensor.bfloat16, "f32": torch.Tensor.clone,
    "expert-numbers": lambda master: (master.abs() * 1000).long() % release_layouts.EXPERTS,
    "fp8-128": _block_fp8, "fp8-tensor": _tensor_fp8, "nvfp4": _nvfp4,
    "deepseek-fp8-128": partial(_deepseek_fp8, (128, 128)), "deepseek-fp8-32": partial(_deepseek_fp8, (32, 32)),
    "deepseek-table": partial(_deepseek_fp8, (1, 32)),
    "deepseek-mxfp4": partial(_mxfp4, ("weight", "scale"), (torch.int8, E8M0)),
    "packed-mxfp4": partial(_mxfp4, ("weight_packed", "weight_scale"), (torch.uint8, torch.uint8))}
"""Each takes a master in fp32. It returns the tensor, or else several by the last words of their names."""
FROZEN = ("deepseek-table", "expert-numbers")
"""Training leaves these alone."""


def _trained(name: str, master: torch.Tensor, version: int) -> torch.Tensor:
    """As zoo_formats.next_masters, but it changes few elements, since the emulated kernels are slow."""
    if version == 2 and zlib.crc32(name.rpartition(".")[0].encode()) % 3:
        return master
    values = master.flatten().clone()
    values[torch.randint(len(values), (200,), generator=zoo.generator(name, version))] *= 1.3
    values[values.abs().argmax()] *= 2.1
    return values.view(master.shape)


def versions(family: str, form: str, work: Path) -> list[Path]:
    """Returns three versions of any case, and writes those that are not in `work` yet."""
    if f"{family}/{form}" not in RELEASES:
        return zoo_formats.versions(family, form, work)
    paths = [work / family / form / f"v{version}" for version in range(3)]
    if paths[-1].exists():
        return paths
    release = RELEASES[f"{family}/{form}"][1]()
    first = masters = {name: torch.randn(shape, generator=zoo.generator(name, 0)) * 0.06 + name.endswith("norm.weight")
                       for name, (_, shape) in release.layout.items()}
    for version, path in enumerate(paths):
        masters, tensors = {name: _trained(name, master, version) for name, master in masters.items()} if version else masters, {}
        for name, (encoding, _) in release.layout.items():
            stored = ENCODINGS[encoding]((first if encoding in FROZEN else masters)[name])
            if isinstance(stored, dict):
                tensors |= {name.removesuffix("weight") + end: tensor for end, tensor in stored.items()}
            else:
                tensors[name] = stored
        zoo_formats.write(path, release.config, tensors)
        zoo.write_tokenizer(path, release.vision)
        for name, contents in release.files.items():
            (path / name).write_text(json.dumps(contents))
    return paths
