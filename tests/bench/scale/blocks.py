"""The models of the budget. Each repeats one block of three matrices: an expert, or a slice of a dense layer."""
import json
import math
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from harness import GODWIT
from harness.publishing import example
from model import must_run


class Tensor(NamedTuple):
    dtype: str
    bits: Any


Tensors = dict[str, Tensor]


class Target(NamedTuple):
    """`update` is the standard deviation of a step, relative to that of the weights."""

    format: str
    layers: int
    blocks_in_layer: int
    hidden: int
    inner: int
    update: float
    ranks: int
    layouts: tuple[str, ...]
    unquantised: "Target | None" = None
    """The rest of the same checkpoint, which is measured apart and added."""
    latent: int = 0
    """If it is not 0, the block stands for attention, and has a matrix with so many rows that is not split."""
    gpus: int = 8
    """The size of the engine's tensor parallelism."""

    @property
    def blocks(self) -> int:
        return self.layers * self.blocks_in_layer

    @property
    def keep(self) -> str:
        """The tensors that a trainer does not have."""
        return "*.input_scale" if self.format == "nvfp4" else ""

    def prefix(self, block: int) -> str:
        layer, number = divmod(block, self.blocks_in_layer)
        return f"model.layers.{layer}.{'self_attn.slices' if self.latent else 'mlp.experts'}.{number}."

    def shapes(self) -> dict[str, tuple[int, int]]:
        inward, outward = (self.inner, self.hidden), (self.hidden, self.inner)
        if self.latent:
            return {"q_b": inward, "kv_a": (self.latent, self.hidden), "o": outward}
        return {"gate": inward, "up": inward, "down": outward}

    def repeated(self, tensors: Tensors, count: int) -> Tensors:
        return {self.prefix(block) + name: tensor for block in range(count) for name, tensor in tensors.items()}


KIMI_UPDATE = 2.4e-4
# Attention, shared experts, routers, the dense layer and the embeddings have 11.7 G weights, of which 9 % are on every GPU.
KIMI_IN_BF16 = Target("bf16", 61, 21, 2048, 2048, KIMI_UPDATE, 256, ("plain",), latent=416)
TARGETS = {"nvfp4": Target("nvfp4", 61, 384, 7168, 2048, KIMI_UPDATE, 256, ("blackwell", "hopper"), KIMI_IN_BF16),
           "bf16": Target("bf16", 64, 32, 5120, 1024, 2.6e-6, 64, ("plain",)),
           "fp8": Target("fp8-block128", 64, 32, 5120, 1024, 2.2e-5, 64, ("plain",)),
           "qwen-bf16": Target("bf16", 48, 128, 2048, 768, 5.7e-6, 8, ("plain",), gpus=1),
           "qwen-fp8": Target("fp8-block128", 48, 128, 2048, 768, 8e-5, 8, ("experts",), gpus=1)}


def write_checkpoint(directory: Path, tensors: Mapping[str, Tensor]) -> Path:
    header, end = {}, 0
    for name, (dtype, bits) in tensors.items():
        header[name] = {"dtype": dtype, "shape": bits.shape, "data_offsets": [end, end := end + bits.nbytes]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    directory.mkdir(parents=True)
    (directory / "config.json").write_text("{}")
    with open(directory / "model.safetensors", "wb", 1 << 20) as file:
        file.write(struct.pack("<Q", len(text)) + text)
        file.writelines(tensor.bits.data for tensor in tensors.values())
    return directory


class Block:
    """Three versions of a block's master weights in fp32, and what `godwit project` makes of each. Every weight moves in a step."""

    def __init__(self, target: Target, root: Path) -> None:
        self.target, self.root, rng = target, root, np.random.default_rng(0)
        first = {f"{name}_proj.weight": 0.02 * rng.standard_normal(shape, "f4") for name, shape in target.shapes().items()}
        step = {name: target.update * np.roll(values, 1, 0) for name, values in first.items()}
        self.masters = [{name: Tensor("F32", first[name] + version * step[name]) for name in first} for version in range(3)]
        self.served = [self.project(version) for version in range(3)]
        self.bytes: int = sum(tensor.bits.nbytes for tensor in self.served[0].values())
        must_run(GODWIT, "diff", root / "v0", root / "v1", "-o", root / "step")
        self.patch_bytes = (root / "step").stat().st_size
        self.changed = float(np.mean([np.mean(self.served[0][name].bits != self.served[1][name].bits) for name in first]))

    def project(self, version: int) -> Tensors:
        masters = write_checkpoint(self.root / f"masters{version}", self.target.repeated(self.masters[version], 1))
        must_run(GODWIT, "project", masters, "--to", self.target.format, "-o", self.root / f"v{version}")
        (masters / "model.safetensors").unlink()
        return {name.removeprefix(self.target.prefix(0)): Tensor(dtype, np.ndarray(shape, f"u{len(bits) // math.prod(shape)}", bits))
                for name, dtype, shape, bits in example.checkpoint(self.root / f"v{version}")} | self.input_scales()

    def input_scales(self) -> Tensors:
        """Released checkpoints in NVFP4 have these, and training leaves them alone."""
        names = self.masters[0] if self.target.format == "nvfp4" else ()
        return {name.replace("weight", "input_scale"): Tensor("F32", np.array(1, "f4").view("u4")) for name in names}
