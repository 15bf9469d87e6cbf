"""Gives the library tensors that are on an NVIDIA GPU, and lends it memory there for the previous version.

That memory is a block of PyTorch's allocator which is free except during a call. It belongs to a stream of its own, so no other
tensor gets it, and it keeps its contents. PyTorch gives it back to the driver before it would run out of memory, and in
`empty_cache()`. The library notices what has become of the contents, and then reads its copy on the host.
"""

from __future__ import annotations

import ctypes as c
import logging
import sys
from collections.abc import Sequence
from typing import Any

from .errors import GodwitError

FREE_SHARE = 0.1
"""So much of the GPU must stay free beside the cache, for libraries such as NCCL that do not allocate through PyTorch."""


class _Gpu(c.Structure):
    _fields_ = [("size", c.c_size_t), ("ordinal", c.c_int), ("stream", c.c_void_p), ("cache", c.c_uint64), ("cache_bytes", c.c_uint64)]


def pointers_to(parts: Sequence[c.Structure]) -> c.Array[c.c_void_p]:
    return (c.c_void_p * len(parts))(*map(c.addressof, parts))


class Gpu:
    """It belongs to one publisher, and is the first GPU on which that has seen a tensor."""

    def __init__(self, lib: c.CDLL, handle: c.c_void_p) -> None:
        self._lib, self._handle = lib, handle
        lib.godwit_publisher_wanted_cache.restype = c.c_uint64
        self.ordinal: int | None = None
        """It is -1 if the kernels cannot be used."""
        self._stream: Any = None
        self._cache_bytes, self._sized_in, self._frees = 0, 0, 0

    def takes(self, tensor: Any) -> bool:
        """The host would have to widen fp16, so that goes through the staging buffers, as all other tensors do."""
        torch = sys.modules.get("torch")
        if torch is None or type(tensor) not in (torch.Tensor, torch.nn.Parameter) or not tensor.is_cuda:
            return False
        if tensor.is_conj() or tensor.is_neg() or tensor.dtype == torch.float16:
            return False
        if self.ordinal is None:
            self.ordinal = self._open(torch, tensor.get_device())
        return bool(tensor.get_device() == self.ordinal)

    def _open(self, torch: Any, ordinal: int) -> int:
        if torch.version.hip:
            return -1
        if self._lib.godwit_publisher_open_gpu(self._handle, ordinal):
            logging.getLogger("godwit").warning("godwit: the host compares the weights, which is slower: %s", self._error())
            return -1
        self._stream = torch.cuda.Stream(ordinal)
        return ordinal

    def _error(self) -> str:
        return str(self._lib.godwit_publisher_error(self._handle).decode(errors="replace"))

    def _room_for_cache(self, cuda: Any) -> int:
        """A block that PyTorch still has costs nothing. A new one must not displace the trainer's own."""
        wanted = int(self._lib.godwit_publisher_wanted_cache(self._handle))
        frees, earlier_frees = cuda.memory_stats_as_nested_dict(self.ordinal).get("num_device_free", 0), self._frees
        self._frees = frees
        if wanted <= self._cache_bytes and frees == earlier_frees:
            return self._cache_bytes
        free, total = cuda.mem_get_info(self.ordinal)
        return max(0, min(wanted, int(free - FREE_SHARE * total)))

    def put(self, parts: c.Array[c.c_void_p], turn: int) -> None:
        """`turn` counts the publisher's versions."""
        torch, cache = sys.modules["torch"], None
        if turn != self._sized_in:
            self._cache_bytes, self._sized_in = self._room_for_cache(torch.cuda), turn
        if self._cache_bytes:
            try:
                with torch.cuda.stream(self._stream):
                    cache = torch.empty(self._cache_bytes, dtype=torch.uint8, device=self._stream.device)
                self._stream.synchronize()  # PyTorch has few streams, so others may have work on this block.
            except torch.cuda.OutOfMemoryError:
                self._cache_bytes = 0
        gpu = _Gpu(c.sizeof(_Gpu), self.ordinal, torch.cuda.current_stream(self.ordinal).cuda_stream,
                   0 if cache is None else cache.data_ptr(), self._cache_bytes)
        code = self._lib.godwit_publisher_put_from_gpu(self._handle, c.byref(gpu), parts, c.c_size_t(len(parts)))
        del cache  # A traceback would keep it.
        if code:
            raise GodwitError(code, self._error())
