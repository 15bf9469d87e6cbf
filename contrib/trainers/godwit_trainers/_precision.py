"""Decides whether a tensor may be published with less precision than the checkpoint has.

A model that is stored in fp32 or F16 is often trained in bf16, and the trainer's weights are then served exactly. But if a checkpoint
gives a few tensors more precision than the rest, as it does a router's bias, the model needs that precision. Rounding them changes
the model before any training, unless their stored values are numbers of the narrower dtype anyway.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from pathlib import Path

import torch

from godwit import GodwitError, Version
from godwit._draft import is_draft
from godwit._offloading import readable
from godwit.hub import INDEX, weight_files

_WIDENED = {("F32", torch.bfloat16): torch.float32, ("F32", torch.float16): torch.float32, ("F16", torch.bfloat16): torch.float16}


class _Checkpoint:
    """What is known of one checkpoint's precision. It is found once, since each version asks the same."""

    def __init__(self, version: Version) -> None:
        self.tensors, self._directory = version.tensors, Path(version.checkpoint)
        self._elements = Counter[tuple[bool, str]]()
        for name, spec in self.tensors.items():
            self._elements[is_draft(name), spec.dtype] += math.prod(spec.shape)
        self._places: dict[str, tuple[Path, int, int]] = {}
        self._fitting: set[tuple[str, torch.dtype]] = set()

    def usual_dtype(self, name: str) -> str:
        """That of the model which has the tensor. A draft model may be stored in another dtype than its policy."""
        return max(("BF16", "F16", "F32"), key=lambda dtype: self._elements[is_draft(name), dtype])

    def _find_places(self) -> None:
        index = self._directory / INDEX
        for name in weight_files((path.name for path in self._directory.iterdir()), index if index.exists() else None):
            with (path := self._directory / name).open("rb") as file:
                header = json.loads(file.read(size := int.from_bytes(file.read(8), "little")))
            for key, entry in header.items():
                if key in self.tensors and entry["dtype"] in ("F32", "F16"):
                    begin, end = entry["data_offsets"]
                    self._places[key] = path, 8 + size + begin, end - begin

    def fits(self, name: str, stored: torch.dtype, given: torch.dtype) -> bool:
        """Whether the stored values are numbers of the given dtype."""
        if (name, given) not in self._fitting:
            if name not in self._places:
                self._find_places()
            path, offset, size = self._places[name]
            with path.open("rb") as file:
                file.seek(offset)
                values = torch.frombuffer(bytearray(file.read(size)), dtype=stored)
            if not torch.equal(values.to(given).to(stored), values):
                return False
            self._fitting.add((name, given))
        return True


_last: list[_Checkpoint] = []


def check_precision(version: Version, name: str, tensor: torch.Tensor) -> None:
    """Raises ValueError if the tensor has lost precision that the model needs."""
    spec = version.spec(name)
    if not spec or not (stored := _WIDENED.get((spec.dtype, tensor.dtype))) or not math.prod(spec.shape):
        return
    if not _last or _last[0].tensors is not version.tensors:
        _last[:] = [_Checkpoint(version)]
    if spec.dtype == (checkpoint := _last[0]).usual_dtype(name) or name not in version.tensors:  # A tied head is not published.
        return
    remedy = f"keep it in {stored} in the trainer, or store it as {tensor.dtype} in the checkpoint of a new run"
    try:
        if checkpoint.fits(name, stored, tensor.dtype):
            return
    except (OSError, KeyError, ValueError, GodwitError):
        remedy += "; if its stored values need no more precision, give this rank the option checkpoint, so that it can see that"
    raise ValueError(f"{name} is {tensor.dtype} in the trainer, but the checkpoint stores it as {spec.dtype}, with more precision "
                     f"than its other tensors; {remedy}")


def acceptable(version: Version, name: str, tensor: torch.Tensor) -> torch.Tensor:
    """Widens a tensor that may have less precision than the checkpoint, which Version.put would refuse."""
    spec = version.spec(name)
    if not spec or not (stored := _WIDENED.get((spec.dtype, tensor.dtype))):
        return tensor
    check_precision(version, name, tensor)
    return readable(tensor).detach().to(stored)
