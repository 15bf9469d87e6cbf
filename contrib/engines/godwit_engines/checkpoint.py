"""A checkpoint directory, read tensor by tensor from memory-mapped files."""

from __future__ import annotations

import json
import mmap
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open

__all__ = ["Checkpoint", "bytes_in"]


class Checkpoint(Mapping[str, torch.Tensor]):
    """The files stay open, so the tensors can still be read after the daemon has replaced the directory by a newer one."""

    def __init__(self, directory: str) -> None:
        index = Path(directory, "model.safetensors.index.json")
        files = ({Path(directory, name) for name in json.loads(index.read_text())["weight_map"].values()} if index.is_file()
                 else Path(directory).glob("*.safetensors"))
        self._files: dict[str, Any] = {}
        self._spans: dict[str, tuple[memoryview, int, int]] = {}
        for path in sorted(files):
            file = safe_open(str(path), "pt")
            with path.open("rb") as opened:  # safe_open has checked the header.
                data = memoryview(mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ))
            start = 8 + int.from_bytes(data[:8], "little")
            header, data = json.loads(bytes(data[8:start])), data[start:]
            header.pop("__metadata__", None)
            self._files.update(dict.fromkeys(sorted(header), file))
            self._spans.update({name: (data, *entry["data_offsets"]) for name, entry in header.items()})

    def __getitem__(self, name: str) -> torch.Tensor:
        tensor: torch.Tensor = self._files[name].get_tensor(name)
        return tensor

    def __contains__(self, name: object) -> bool:
        return name in self._files

    def __iter__(self) -> Iterator[str]:
        return iter(self._files)

    def __len__(self) -> int:
        return len(self._files)


def bytes_in(checkpoint: Mapping[str, torch.Tensor], name: str) -> memoryview:
    """A tensor's bytes. From a directory this is many times faster than making the tensor."""
    if type(checkpoint) is Checkpoint:
        data, begin, end = checkpoint._spans[name]
        return data[begin:end]
    return memoryview(checkpoint[name].detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy())
