"""A checkpoint directory, read tensor by tensor from memory-mapped files."""

from __future__ import annotations

import json
import mmap
from collections import deque
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open

from .shards import TORCH_DTYPES, Shard
from ..base.stream import header_of, is_streamed

__all__ = ["Checkpoint", "bytes_in"]

_OPEN_SHARDS = 8
"""So many shards of a stream stay in memory. A layer's tensors are in a few that follow each other."""


class Checkpoint(Mapping[str, torch.Tensor]):
    """The files stay open, so the tensors can still be read after the daemon has replaced the directory by a newer one.

    If the directory is streamed, reading a tensor may have the daemon make its shard again, so read in the order of the names."""

    def __init__(self, directory: str) -> None:
        index = Path(directory, "model.safetensors.index.json")
        files = ({Path(directory, name) for name in set(json.loads(index.read_text())["weight_map"].values())} if index.is_file()
                 else Path(directory).glob("*.safetensors"))
        self._is_streamed = is_streamed(directory)
        self._files: dict[str, Any] = {}
        self._entries: dict[str, dict[str, Any]] = {}
        self._data: dict[str, memoryview] = {}
        self._open: deque[Shard] = deque()
        for path in sorted(files):
            file: Any = (Shard if self._is_streamed else safe_open)(str(path), "pt")  # safe_open checks the header.
            if self._is_streamed:
                header = file.entries
            else:
                start, header = header_of(path)
                header.pop("__metadata__", None)
                with path.open("rb") as opened:
                    data = memoryview(mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ))
                self._data.update(dict.fromkeys(header, data[start:]))
            self._files.update(dict.fromkeys(sorted(header), file))
            self._entries.update(header)

    def _file_of(self, name: str) -> Any:
        file = self._files[name]
        if self._is_streamed and file not in self._open:
            self._open.append(file)
            if len(self._open) > _OPEN_SHARDS:
                self._open.popleft().close()
        return file

    def __getitem__(self, name: str) -> torch.Tensor:
        tensor: torch.Tensor = self._file_of(name).get_tensor(name)
        return tensor

    def describe(self, name: str) -> tuple[torch.dtype, tuple[int, ...]]:
        """The dtype and shape of a tensor. It is read only if torch packs its dtype, as it does F4."""
        entry = self._entries[name]
        if dtype := TORCH_DTYPES.get(entry["dtype"]):
            return dtype, tuple(entry["shape"])
        tensor = self[name]
        return tensor.dtype, tuple(tensor.shape)

    def __contains__(self, name: object) -> bool:
        return name in self._files

    def __iter__(self) -> Iterator[str]:
        return iter(self._files)

    def __len__(self) -> int:
        return len(self._files)


def bytes_in(checkpoint: Mapping[str, torch.Tensor], name: str) -> memoryview:
    """A tensor's bytes. From a directory this is many times faster than making the tensor."""
    if type(checkpoint) is Checkpoint:
        if checkpoint._is_streamed:
            shard: Shard = checkpoint._file_of(name)
            return shard.bytes_of(name)
        begin, end = checkpoint._entries[name]["data_offsets"]
        return checkpoint._data[name][begin:end]
    return memoryview(checkpoint[name].detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy())
