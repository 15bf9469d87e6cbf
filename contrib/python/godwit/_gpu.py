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
from .staging import Staging

FREE_SHARE = 0.1
"""So much of the GPU must stay free beside the cache, for libraries such as NCCL that do not allocate through PyTorch."""


class _Gpu(c.Structure):
    _fields_ = [("size", c.c_size_t), ("ordinal", c.c_int), ("stream", c.c_void_p), ("cache", c.c_uint64), ("cache_bytes", c.c_uint64)]


def pointers_to(parts: Sequence[c.Structure]) -> c.Array[c.c_void_p]:
    return (c.c_void_p * len(parts))(*map(c.addressof, parts))


class Gpu:
    """It belongs to one publisher, and is the first GPU on which that has seen a tensor."""

    def __init__(self, lib: c.CDLL, handle: c.c_void_p, staging: Staging) -> None:
        self._lib, self._handle, self._staging = lib, handle, staging
        lib.godwit_publisher_wanted_cache.restype = c.c_uint64
        self.ordinal: int | None = None
        """It is -1 if the kernels cannot be used."""
        self._stream = c.c_void_p()  # It is never destroyed, because PyTorch's block refers to it.
        self._cache_bytes, self._sized_in, self._freed = 0, 0, 0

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
        self._staging.pause()
        if self._lib.godwit_publisher_open_gpu(self._handle, ordinal):
            logging.getLogger("godwit").warning("godwit: the host compares the weights, which is slower: %s", self._error())
            return -1
        # Other allocators give a free block to any stream. A torch.cuda.Stream comes from a pool of 32, and whoever shared it could
        # split the block, which PyTorch would then be unable to give back.
        if torch.cuda.get_allocator_backend() == "native":
            with torch.cuda.device(ordinal):
                torch.cuda.check_error(torch.cuda.cudart().cudaStreamCreate(c.addressof(self._stream)))
        return ordinal

    def _error(self) -> str:
        return str(self._lib.godwit_publisher_error(self._handle).decode(errors="replace"))

    def _room_for_cache(self, cuda: Any) -> int:
        """A block that PyTorch still has costs nothing. A new one must not displace the trainer's own."""
        wanted = int(self._lib.godwit_publisher_wanted_cache(self._handle))
        freed = cuda.memory_stats_as_nested_dict(self.ordinal)["reserved_bytes"]["all"]["freed"]
        kept, self._freed = self._cache_bytes if freed == self._freed else 0, freed
        if wanted <= kept:
            return kept
        free, total = cuda.mem_get_info(self.ordinal)
        return max(kept, min(wanted, int(free - FREE_SHARE * total)))

    def _borrow_cache(self, cuda: Any, turn: int) -> int:
        """Returns its address, or 0. Unlike torch.empty, this never fills the block, even with deterministic algorithms."""
        if self._stream and turn != self._sized_in:
            self._cache_bytes, self._sized_in = self._room_for_cache(cuda), turn
        try:
            return int(cuda.caching_allocator_alloc(self._cache_bytes, self.ordinal, self._stream.value)) if self._cache_bytes else 0
        except cuda.OutOfMemoryError:
            self._cache_bytes = 0
            return 0

    def current_stream(self) -> int:
        return int(sys.modules["torch"].cuda.current_stream(self.ordinal).cuda_stream)

    def put(self, parts: c.Array[c.c_void_p], stream: int, turn: int) -> None:
        """`stream` has written the parts, and `turn` counts the publisher's versions."""
        cuda = sys.modules["torch"].cuda
        cache = self._borrow_cache(cuda, turn)
        try:
            gpu = _Gpu(c.sizeof(_Gpu), self.ordinal, stream, cache, self._cache_bytes)
            code = self._lib.godwit_publisher_put_from_gpu(self._handle, c.byref(gpu), parts, c.c_size_t(len(parts)))
        finally:
            if cache:
                cuda.caching_allocator_delete(cache)
        if code:
            raise GodwitError(code, self._error())
