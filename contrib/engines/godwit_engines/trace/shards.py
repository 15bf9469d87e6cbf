"""Puts a stream's shards (base/stream.py) behind safetensors' `safe_open`, so that the engine's own loader reads them unchanged."""

from __future__ import annotations

import io
import mmap
import os
import sys
import weakref
from typing import Any

import torch

from ..base.memory import host_memory
from ..base.stream import fetch, header_of, is_streamed
from .recorder import DTYPES

__all__ = ["TORCH_DTYPES", "Shard", "read_shards_from"]

TORCH_DTYPES = {name: dtype for dtype, name in DTYPES.items()}

_USUAL_SHARDS, _MEMORY_SHARE = 16, 4
"""A worker may hold so many shards, or more if they take at most this part of the memory."""

_held: weakref.WeakSet[mmap.mmap] = weakref.WeakSet()
_safe_open: Any = None
_daemon_socket = ""


def _hold(memory: mmap.mmap) -> mmap.mmap:
    """Some loaders collect all tensors first. The kernel can drop a file's pages, but not a shard's, so they need a directory."""
    _held.add(memory)
    if len(_held) > _USUAL_SHARDS and sum(map(len, _held)) > host_memory() // _MEMORY_SHARE:
        raise MemoryError("this model's loader keeps more of a stream than the host has memory for; the next start reads a directory")
    return memory


class Shard:
    """Stands in for `safe_open`. Loaders list the names of shards that they then skip, so only reading a tensor fetches one."""

    def __init__(self, path: str, framework: str, *arguments: Any, **options: Any) -> None:
        self._path, self._arguments, self._options = path, (framework, *arguments), options
        self._is_plain = framework == "pt" and not arguments and options in ({}, {"device": "cpu"})
        self._start, self.entries = header_of(path)
        self.entries.pop("__metadata__", None)
        self._whole: io.FileIO | None = None
        self._memory: mmap.mmap | None = None
        self._reader: Any = None

    def __enter__(self) -> Shard:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """The memory is freed once no tensor lies in it. The shard is fetched again if it is read after all."""
        if self._whole:
            self._whole.close()
        self._whole = self._memory = self._reader = None

    def keys(self) -> list[str]:
        return sorted(self.entries)

    def _descriptor(self) -> int:
        self._whole = self._whole or io.FileIO(fetch(self._path, _daemon_socket))
        return self._whole.fileno()

    def _mapped(self) -> mmap.mmap:
        """The mapping is private, since a loader may write into the tensors that it gets."""
        if self._memory is None:
            self._memory = _hold(mmap.mmap(self._descriptor(), 0, access=mmap.ACCESS_COPY))
        return self._memory

    def bytes_of(self, name: str) -> memoryview:
        begin, end = self.entries[name]["data_offsets"]
        return memoryview(self._mapped())[self._start + begin:self._start + end]

    def get_tensor(self, name: str) -> Any:
        """safetensors takes several times as long for this. It is left the rare cases, such as packed dtypes and empty tensors."""
        if self._is_plain and (entry := self.entries.get(name)) and (dtype := TORCH_DTYPES.get(entry["dtype"])):
            begin, end = entry["data_offsets"]
            if begin < end:
                flat = torch.frombuffer(self._mapped(), dtype=dtype, count=(end - begin) // dtype.itemsize, offset=self._start + begin)
                return flat.view(entry["shape"])
        return self.__getattr__("get_tensor")(name)

    def __getattr__(self, name: str) -> Any:
        if self._reader is None:
            self._reader = _safe_open(f"/proc/self/fd/{self._descriptor()}", *self._arguments, **self._options)
        return getattr(self._reader, name)


def _open(filename: Any, *arguments: Any, **options: Any) -> Any:
    opener = Shard if is_streamed(os.path.dirname(filename)) else _safe_open
    return opener(filename, *arguments, **options)


def read_shards_from(daemon_socket: str) -> None:
    """From now on `safe_open` reads streamed shards, also in the modules that have imported it already."""
    global _daemon_socket, _safe_open
    import safetensors

    _daemon_socket, _safe_open = daemon_socket, _safe_open or safetensors.safe_open
    for module in list(sys.modules.values()):
        if type(module) is type(sys) and vars(module).get("safe_open") is _safe_open:
            vars(module)["safe_open"] = _open
