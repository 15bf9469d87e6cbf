"""A checkpoint directory, read tensor by tensor from memory-mapped files."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open

__all__ = ["Checkpoint"]


class Checkpoint(Mapping[str, torch.Tensor]):
    """The files stay open, so the tensors can still be read after the daemon has replaced the directory by a newer one."""

    def __init__(self, directory: str) -> None:
        index = Path(directory, "model.safetensors.index.json")
        files = ({Path(directory, name) for name in json.loads(index.read_text())["weight_map"].values()} if index.is_file()
                 else Path(directory).glob("*.safetensors"))
        self._files: dict[str, Any] = {}
        for path in sorted(files):
            file = safe_open(str(path), "pt")
            self._files.update(dict.fromkeys(file.keys(), file))

    def __getitem__(self, name: str) -> torch.Tensor:
        tensor: torch.Tensor = self._files[name].get_tensor(name)
        return tensor

    def __contains__(self, name: object) -> bool:
        return name in self._files

    def __iter__(self) -> Iterator[str]:
        return iter(self._files)

    def __len__(self) -> int:
        return len(self._files)
