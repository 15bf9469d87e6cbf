"""Gives the library tensors that are on an NVIDIA GPU, and lends it memory there for the previous version.

That memory is a block of PyTorch's allocator which is free except during a call. It belongs to a stream of its own, so no other
tensor gets it, and it keeps its contents. PyTorch gives it back to the driver before it would run out of memory, and in
`empty_cache()`. The library notices what has become of the contents, and then reads its copy on the host.

If the block has been lost, and there is room again when an optimiser begins a step, it is refilled during that step.
"""

from __future__ import annotations

import ctypes as c
import functools
import logging
import os
import sys
import threading
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from typing import Any

from .errors import GodwitError
from .staging import Staging

FREE_SHARE = 0.1
"""So much of the GPU must stay free beside the cache, for libraries such as NCCL that do not allocate through PyTorch."""
PREFETCH_BACKOFF = 16
"""After a prefetch was lost before its use, so many versions go without one, because freeing its memory has waited for it."""


class _Gpu(c.Structure):
    _fields_ = [("size", c.c_size_t), ("ordinal", c.c_int), ("stream", c.c_void_p), ("cache", c.c_uint64), ("cache_bytes", c.c_uint64)]


def pointers_to(parts: Sequence[c.Structure]) -> c.Array[c.c_void_p]:
    return (c.c_void_p * len(parts))(*map(c.addressof, parts))


def _new_stream(ordinal: int) -> c.c_void_p:
    """It does not block the default stream, and is never destroyed, because PyTorch's block refers to it. A torch.cuda.Stream comes
    from a pool of 32, and whoever shared it could split the block, which PyTorch would then be unable to give back."""
    driver, device, context, stream, non_blocking = c.CDLL("libcuda.so.1"), c.c_int(), c.c_void_p(), c.c_void_p(), 1
    if driver.cuDeviceGet(c.byref(device), ordinal) or driver.cuDevicePrimaryCtxRetain(c.byref(context), device):
        return c.c_void_p()
    if not driver.cuCtxPushCurrent_v2(context):
        driver.cuStreamCreate(c.byref(stream), non_blocking)
        driver.cuCtxPopCurrent_v2(c.byref(context))
    return stream


_lenders: set[Gpu] = set()


def _before_step(*_: object) -> None:
    if not sys.modules["torch"].compiler.is_compiling():
        for gpu in _lenders.copy():
            gpu.prefetch()


@functools.cache
def _watch_optimisers() -> None:
    """The hook is never removed, because a step fails if PyTorch's table of hooks changes while it calls them."""
    import_module("torch.optim.optimizer").register_optimizer_step_pre_hook(_before_step)


class Gpu:
    """It belongs to one publisher, and is the first GPU on which that has seen a tensor."""

    def __init__(self, publisher: object, lib: c.CDLL, handle: c.c_void_p, staging: Staging) -> None:
        self._publisher, self._lib, self._handle, self._staging = weakref.ref(publisher), lib, handle, staging
        lib.godwit_publisher_wanted_cache.restype = c.c_uint64
        self.ordinal: int | None = None
        """It is -1 if the kernels cannot be used."""
        self._stream = c.c_void_p()
        self._cache_bytes, self._sized_in, self._freed = 0, 0, 0
        self._lock, self._users, self._process = threading.Lock(), 0, os.getpid()
        self._is_prefetched, self._prefetches_from = False, 0

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """An optimiser may step in another thread than the one that uses the publisher. No prefetch begins meanwhile."""
        if self._process != os.getpid():  # A thread of the parent may have held the lock.
            yield
            return
        with self._lock:
            self._users += 1
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1

    def free_publisher(self) -> None:
        """No prefetch uses the handle meanwhile or afterwards, even if a thread goes on training while the process exits."""
        with self.in_use():
            _lenders.discard(self)
            self._stream = c.c_void_p()
            self._lib.godwit_publisher_free(self._handle)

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
        if torch.cuda.get_allocator_backend() == "native":  # Others give a free block to any stream.
            self._stream = _new_stream(ordinal)
            _lenders.add(self)
            _watch_optimisers()
        return ordinal

    def _error(self) -> str:
        return str(self._lib.godwit_publisher_error(self._handle).decode(errors="replace"))

    def _notice_loss(self, cuda: Any) -> None:
        """The block counts as lost if PyTorch has given any memory back to the driver."""
        freed, self._freed = self._freed, cuda.memory_stats_as_nested_dict(self.ordinal)["reserved_bytes"]["all"]["freed"]
        if freed != self._freed:
            if self._is_prefetched:
                self._prefetches_from = self._sized_in + PREFETCH_BACKOFF
            self._cache_bytes, self._is_prefetched = 0, False

    def _size_cache(self, cuda: Any) -> None:
        """A block that PyTorch still has costs nothing. A new one must not displace the trainer's own."""
        wanted = int(self._lib.godwit_publisher_wanted_cache(self._handle))
        if wanted > self._cache_bytes and not self._is_prefetched:
            free, total = cuda.mem_get_info(self.ordinal)
            self._cache_bytes = max(self._cache_bytes, min(wanted, int(free - FREE_SHARE * total)))

    @contextmanager
    def _lent(self, cuda: Any, stream: int | None) -> Iterator[_Gpu]:
        """Unlike torch.empty, this never fills the block, even with deterministic algorithms. PyTorch waits for the block's stream
        before it gives the memory back, so a prefetch may outlast the loan."""
        cache = 0
        try:
            if self._cache_bytes:
                cache = int(cuda.caching_allocator_alloc(self._cache_bytes, self.ordinal, self._stream.value))
        except cuda.OutOfMemoryError:
            self._cache_bytes = 0
        try:
            yield _Gpu(c.sizeof(_Gpu), self.ordinal, stream, cache, self._cache_bytes)
        finally:
            if cache:
                cuda.caching_allocator_delete(cache)

    def prefetch(self) -> None:
        """A failure shows again in the next version, which reports it."""
        cuda = sys.modules["torch"].cuda
        publisher = self._publisher()  # The garbage collector could otherwise free it, and so the handle, during this call.
        if publisher is None or self._process != os.getpid() or cuda.is_current_stream_capturing():
            return
        with self._lock:
            if self._users or not self._stream:
                return
            self._notice_loss(cuda)
            if not self._cache_bytes and self._sized_in >= self._prefetches_from:
                self._size_cache(cuda)
                with self._lent(cuda, self._stream.value) as gpu:
                    self._is_prefetched = bool(gpu.cache) and not self._lib.godwit_publisher_prefetch(self._handle, c.byref(gpu))

    def current_stream(self) -> int:
        return int(sys.modules["torch"].cuda.current_stream(self.ordinal).cuda_stream)

    def put(self, parts: c.Array[c.c_void_p], stream: int, turn: int) -> None:
        """`stream` has written the parts, and `turn` counts the publisher's versions."""
        cuda = sys.modules["torch"].cuda
        if self._stream and turn != self._sized_in:
            self._notice_loss(cuda)
            self._size_cache(cuda)
            self._sized_in, self._is_prefetched = turn, False
        with self._lent(cuda, stream) as gpu:
            code = self._lib.godwit_publisher_put_from_gpu(self._handle, c.byref(gpu), parts, c.c_size_t(len(parts)))
        if code:
            raise GodwitError(code, self._error())
