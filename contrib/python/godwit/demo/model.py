"""Reads and generates safetensors checkpoints, and simulates training steps. Nothing here uses libgodwit."""

from __future__ import annotations

import json
import math
import os
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from .. import _NUMPY
from ..hub import INDEX, weight_files
from . import DemoError

Bytes: TypeAlias = npt.NDArray[np.uint8]

_HEADER_MAX = 100_000_000  # The safetensors format sets this limit.
_CHANGED = 0.006  # This share of the weights changes in a step.
_SMALLEST = 0.25  # In a floating-point tensor, the changes fall on this share of the weights, those nearest to zero.


@dataclass(frozen=True)
class Tensor:
    """A tensor of a checkpoint, and where its bytes are."""

    name: str
    dtype: str
    shape: tuple[int, ...]
    file: Path
    offset: int
    size: int

    def read_into(self, memory: Bytes) -> None:
        with self.file.open("rb") as file:
            file.seek(self.offset)
            if file.readinto(memory.data) != self.size:
                raise DemoError(f"{self.file} ends within the tensor {self.name}")

    def elements(self, memory: Bytes) -> npt.NDArray[Any]:
        """Views the tensor's bytes as unsigned integers, in the shape that a Publisher expects."""
        if self.dtype == "F4":
            return memory if self.shape[-1] % 2 else memory.reshape(*self.shape[:-1], self.shape[-1] // 2)
        return memory.view(f"<u{np.dtype(_NUMPY[self.dtype]).itemsize}").reshape(self.shape)


def _read_header(path: Path) -> list[Tensor]:
    tensors = []
    with path.open("rb") as file:
        start, file_size = file.read(8), os.fstat(file.fileno()).st_size
        if start == b"version ":
            raise DemoError(f"{path} is a Git LFS pointer; run `git lfs pull` to download the weights")
        try:
            (length,) = struct.unpack("<Q", start)
            if length > min(_HEADER_MAX, file_size):
                raise ValueError
            for name, row in json.loads(file.read(length)).items():
                if name == "__metadata__":
                    continue
                dtype, shape, (first, end) = row["dtype"], tuple(row["shape"]), row["data_offsets"]
                if dtype not in _NUMPY:
                    raise DemoError(f"{path}: the tensor {name} has the dtype {dtype}, which Godwit does not support")
                bits = 4 if dtype == "F4" else 8 * np.dtype(_NUMPY[dtype]).itemsize
                if not all(type(n) is int and n >= 0 for n in (first, end, *shape)) or math.prod(shape) * bits != 8 * (end - first):
                    raise ValueError
                if 8 + length + end > file_size:
                    raise DemoError(f"{path} is truncated within the tensor {name}; download or copy it again")
                tensors.append(Tensor(name, dtype, shape, path, 8 + length + first, end - first))
        except (struct.error, ValueError, KeyError, TypeError, AttributeError, RecursionError):
            raise DemoError(f"{path} is not a valid safetensors file") from None
    return tensors


def list_tensors(checkpoint: Path) -> list[Tensor]:
    """Lists the tensors of a checkpoint, which is a directory or a single file. It reads only the headers."""
    try:
        if checkpoint.is_file():
            tensors = _read_header(checkpoint)
        else:
            names = os.listdir(checkpoint)
            files = weight_files(names, checkpoint / INDEX if INDEX in names else None)
            tensors = [tensor for file in files for tensor in _read_header(checkpoint / file)]
            if INDEX in names:
                where = json.loads((checkpoint / INDEX).read_bytes())["weight_map"]
                tensors = [tensor for tensor in tensors if where.get(tensor.name) == tensor.file.name]
    except OSError as error:
        raise DemoError(f"cannot read {error.filename or checkpoint}: {error.strerror}") from None
    if not any(tensor.size for tensor in tensors):
        raise DemoError(f"{checkpoint} has no weights; give the directory that holds the model's .safetensors files")
    return tensors


def generate(directory: Path) -> None:
    """Writes a Llama-shaped checkpoint with 17 million random bf16 weights."""
    hidden, inner, vocabulary, layers = 512, 1408, 4096, 4
    shapes: dict[str, tuple[int, ...]] = {"model.embed_tokens": (vocabulary, hidden), "model.norm": (hidden,),
                                          "lm_head": (vocabulary, hidden)}
    for layer in range(layers):
        parts = {**{f"self_attn.{x}_proj": (hidden, hidden) for x in "qkvo"}, "mlp.gate_proj": (inner, hidden),
                 "mlp.up_proj": (inner, hidden), "mlp.down_proj": (hidden, inner), "input_layernorm": (hidden,),
                 "post_attention_layernorm": (hidden,)}
        shapes.update({f"model.layers.{layer}.{name}": shape for name, shape in parts.items()})
    header, end = {}, 0
    for name, shape in shapes.items():
        first, end = end, end + 2 * math.prod(shape)
        header[f"{name}.weight"] = {"dtype": "BF16", "shape": shape, "data_offsets": [first, end]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)

    random = np.random.default_rng(0)
    directory.mkdir()
    with (directory / "model.safetensors").open("wb") as file:
        file.write(struct.pack("<Q", len(text)) + text)
        for shape in shapes.values():
            values = 0.02 * random.standard_normal(shape, np.float32) + (len(shape) == 1)
            file.write((values.astype(np.float32).view(np.uint32) >> 16).astype("<u2").tobytes())


class Trainer:
    """Holds a copy of a checkpoint's weights, and changes them as reinforcement learning does."""

    def __init__(self, tensors: list[Tensor]) -> None:
        self.tensors = tensors
        self.memory = {tensor.name: np.empty(tensor.size, np.uint8) for tensor in tensors}
        self._random = np.random.default_rng(1)
        for tensor in tensors:
            tensor.read_into(self.memory[tensor.name])

    def state_dict(self) -> dict[str, npt.NDArray[Any]]:
        return {tensor.name: tensor.elements(self.memory[tensor.name]) for tensor in self.tensors}

    def step(self) -> None:
        """With a small learning rate, rounding hides most updates. Those that remain mostly move a weight near zero to the
        next value up or down, so that is what happens here. Packed and integer elements have their lowest bit flipped."""
        for tensor in self.tensors:
            bits = tensor.elements(self.memory[tensor.name]).reshape(-1)
            is_float = tensor.dtype.startswith(("BF", "F")) and tensor.dtype not in ("F4", "F8_E8M0")
            count = math.ceil(bits.size * _CHANGED / (_SMALLEST if is_float else 1))
            if not count:
                continue
            chosen = np.sort(self._random.integers(0, bits.size, count))
            one = bits.dtype.type(1)
            if not is_float:
                bits[chosen] ^= one
                continue
            magnitudes = bits[chosen] << one  # This drops the sign bit.
            smallest = np.argpartition(magnitudes, int(count * _SMALLEST))[:math.ceil(count * _SMALLEST)]
            grows = (self._random.random(smallest.size) < 0.5) | (magnitudes[smallest] == 0)
            bits[chosen[smallest[grows]]] += one
            bits[chosen[smallest[~grows]]] -= one
