"""Puts parts from the memory of the test driver (tests/apply/libcuda.cc), as a trainer in C would. It needs no PyTorch."""

from __future__ import annotations

import ctypes as c
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import godwit
from godwit._gpu import _Gpu, pointers_to
from godwit._version import _Part


class Counts(NamedTuple):
    """The first members of `counts` in tests/apply/driver.h."""

    waits: int
    launches: int
    to_host: int
    to_device: int

    def since(self, earlier: Counts) -> Counts:
        return Counts(*(now - then for now, then in zip(self, earlier, strict=True)))


class Driver:
    """libgodwit finds the same library by its name, because it is already loaded."""

    def __init__(self, path: Path | str, hides_memory: bool = True) -> None:
        if hides_memory:
            os.environ["FAKE_CUDA_HIDDEN"] = "1"
        self.lib, self._context = c.CDLL(str(path)), c.c_void_p()
        os.environ.pop("FAKE_CUDA_HIDDEN", None)
        self.lib.fake_cuda_counts.restype = c.POINTER(c.c_uint64)
        assert not self.lib.cuDeviceGet(c.byref(device := c.c_int()), 0)
        assert not self.lib.cuDevicePrimaryCtxRetain(c.byref(self._context), device)

    def call(self, name: str, *arguments: Any) -> int:
        self.lib.cuCtxPushCurrent_v2(self._context)
        result: int = getattr(self.lib, name)(*(c.c_uint64(a) if isinstance(a, int) else a for a in arguments))
        self.lib.cuCtxPopCurrent_v2(c.byref(c.c_void_p()))
        return result

    def allocate(self, size: int) -> int:
        assert not self.call("cuMemAlloc_v2", c.byref(address := c.c_uint64()), size)
        return address.value

    def free(self, address: int) -> None:
        self.call("cuMemFree_v2", address)

    def write(self, address: int, data: bytes) -> None:
        assert not self.call("cuMemcpyHtoD_v2", address, data, len(data))

    def new_stream(self) -> int:
        assert not self.call("cuStreamCreate", c.byref(stream := c.c_uint64()), 1)
        return stream.value

    def counts(self) -> Counts:
        return Counts(*self.lib.fake_cuda_counts()[:len(Counts._fields)])


class GpuPublisher(godwit.Publisher):
    """Whatever it is given goes to the GPU first. `counts` has the driver's work for the last call."""

    def __init__(self, driver: Driver, cache_bytes: int, *arguments: Any, **options: Any) -> None:
        self.driver, self.stream, self.counts = driver, driver.new_stream(), Counts(0, 0, 0, 0)
        self.cache, self.cache_bytes = driver.allocate(cache_bytes), cache_bytes
        self.before_call: Callable[[], object] = lambda: None
        self._parts: list[tuple[_Part, bytes]] | None = None
        super().__init__(*arguments, **options)

    def _do(self, name: str, *arguments: Any) -> int:
        if name != "put":
            return super()._do(name, *arguments)
        part = arguments[0]._obj
        if self._parts is None:
            self._put([(part, c.string_at(part.bits, part.bytes))])
        else:
            self._parts.append((part, c.string_at(part.bits, part.bytes)))
        return 0

    def close(self) -> None:
        super().close()
        if self.cache:
            self.driver.free(self.cache)
        self.cache = self.cache_bytes = 0

    @contextmanager
    def one_call(self) -> Iterator[None]:
        self._parts = []
        try:
            yield
            self._put(self._parts)
        finally:
            self._parts = None

    def call_with(self, parts: Sequence[_Part], **members: int) -> None:
        gpu = _Gpu(**{"size": c.sizeof(_Gpu), "stream": self.stream, "cache": self.cache, "cache_bytes": self.cache_bytes} | members)
        super()._do("put_from_gpu", c.byref(gpu), pointers_to(parts), c.c_size_t(len(parts)))

    def _put(self, given: list[tuple[_Part, bytes]]) -> None:
        """The copies to the GPU run only if the library waits for their stream, and the memory is gone after the call."""
        parts = [_Part.from_buffer_copy(part) for part, _ in given]
        for part, (_, bits) in zip(parts, given, strict=True):
            part.bits = self.driver.allocate(max(1, len(bits)))
            assert not bits or not self.driver.call("cuMemcpyHtoDAsync_v2", part.bits, bits, len(bits), self.stream)
        self.before_call()
        before = self.driver.counts()
        try:
            self.call_with(parts)
        finally:
            self.counts = self.driver.counts().since(before)
            self.driver.call("cuStreamSynchronize", self.stream)
            for part in parts:
                self.driver.free(part.bits)
