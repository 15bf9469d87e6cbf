"""Chooses new values for the trial's versions, and reads tensors with the last one's. No file is written or copied."""

from __future__ import annotations

import json
import os
import random
import re
from collections import Counter
from collections.abc import Collection
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from godwit.hub import INDEX, weight_files

Changes = dict[str, list[tuple[int, str]]]
"""For each tensor, offsets with the new bytes in hexadecimal, as `godwit diff --overwrite` takes them."""

_FLOATS = {"F64": (8, 52), "F32": (4, 23), "F16": (2, 10), "BF16": (2, 7), "F8_E4M3": (1, 3), "F8_E4M3FNUZ": (1, 3),
           "F8_E5M2": (1, 2), "F8_E5M2FNUZ": (1, 2)}
"""The bytes of an element, and the bits of its mantissa."""
_CODES = {"U8": 1, "I8": 1, "F4": 1, "F8_E8M0": 1, "I32": 4, "U32": 4}
_HOLDS_CODES = re.compile(r"(weight|packed|blocks|scales?|scale_inv|qzeros|zero_point)$")
"""Other tensors of integers are shapes, indices or text."""
_BUILT_IN = re.compile(r"\.(k|v|q|kv|prob)_scale$")
"""The engines make Python numbers of the KV cache's scales, so a version that changes one needs a restart."""
_RUN, _RUNS_PER_SHAPE, _BYTES_PER_RUN = 8, 256, 8 << 20
"""Neighbouring elements change in runs, because each page that is touched has to be read and copied."""


class Stored(NamedTuple):
    file: Path
    start: int
    size: int
    dtype: str


def list_tensors(model: Path) -> dict[str, Stored]:
    index = model / INDEX if (model / INDEX).is_file() else None
    served, tensors = json.loads(index.read_bytes())["weight_map"] if index else None, {}
    for file in (model / name for name in weight_files(os.listdir(model), index)):
        with file.open("rb") as stream:
            header = stream.read(int.from_bytes(stream.read(8), "little"))
        for name, entry in json.loads(header).items():
            if name != "__metadata__" and (served is None or served.get(name) == file.name):
                start, end = entry["data_offsets"]
                tensors[name] = Stored(file, 8 + len(header) + start, end - start, entry["dtype"])
    return tensors


def _other_value(bits: int, dtype: str, is_scale: bool) -> int:
    """A float keeps its sign and moves towards zero, but never reaches it. A scale that is a power of two stays one."""
    if dtype in _CODES:  # The lowest three bits never become ones, so the result is no NaN in any format of 8 bits.
        return bits - 1 if bits & 7 else bits + 1
    width, mantissa = _FLOATS[dtype]
    step = 1 << (mantissa if is_scale and not bits % (1 << mantissa) else mantissa - 2)
    return bits - step if bits % (1 << 8 * width - 1) > step else bits + step


def choose(tensors: dict[str, Stored], leave: Collection[str] = (), steps: int = 1) -> Changes:
    """Every tensor changes, and so does every rank. Equal tensors change alike, because an engine may have tied them."""
    alike, changes = Counter((t.dtype, t.size) for t in tensors.values()), {}
    for name, t in tensors.items():
        width = _FLOATS[t.dtype][0] if t.dtype in _FLOATS else _CODES.get(t.dtype) if _HOLDS_CODES.search(name) else None
        if not width or not t.size or name in leave or _BUILT_IN.search(name):
            continue
        run = min(_RUN * width, t.size)
        count = max(1, t.size // _BYTES_PER_RUN, min(_RUNS_PER_SHAPE // alike[t.dtype, t.size], t.size // run // 8))
        pairs = []
        with t.file.open("rb", buffering=0) as stream:
            places = random.Random(os.pread(stream.fileno(), run, t.start))
            for at in sorted(places.sample(range(0, t.size - run + 1, run), count)):
                old = np.frombuffer(os.pread(stream.fileno(), run, t.start + at), f"<u{width}")
                new = old.tolist()
                for _ in range(steps):
                    new = [_other_value(bits, t.dtype, "scale" in name) for bits in new]
                pairs.append((at, np.array(new, old.dtype).tobytes().hex()))
        changes[name] = pairs
    return changes


def versions(tensors: dict[str, Stored], leave: Collection[str], share: float) -> list[dict[str, list[Any]]]:
    """Four versions. Each differs from the one before in `share` of the weights, and in a few values of every tensor.

    The last two take the scattered changes back, because a fresh start could read those only from a copy of the model."""
    def scattered(name: str, seeds: tuple[int, ...]) -> list[dict[str, int]]:
        dtype = tensors[name].dtype
        packed = 2 * _CODES[dtype] if dtype in _CODES and dtype != "I8" else 1
        may_be_power_of_two = "scale" in name and dtype != "F8_E4M3"
        return [{"one_in": round(1 / share / packed), "seed": seed} for seed in seeds if not may_be_power_of_two]

    return [{name: [*pairs, *scattered(name, seeds)] for name, pairs in choose(tensors, leave, steps).items()}
            for steps, seeds in ((3, (1,)), (2, (1, 2)), (3, (2,)), (1, ()))]


class Changed:
    """Reads through copy-on-write mappings, which are released with the last tensor that was read from them."""

    def __init__(self, model: Path, changes: Changes) -> None:
        self._tensors, self.changes = list_tensors(model), changes
        self._file: Path | None = None
        self._memory: Any = None

    def bytes_of(self, name: str) -> Any:
        t = self._tensors[name]
        if t.file != self._file:
            self._file, self._memory = t.file, np.memmap(t.file, np.uint8, "c")
        data = self._memory[t.start:t.start + t.size]
        for at, text in self.changes[name]:
            data[at:at + len(text) // 2] = list(bytes.fromhex(text))
        return data
