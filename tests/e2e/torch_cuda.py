"""Makes the tensors of second_device look like those of CUDA to the Python package. Their memory is the test driver's.

`Allocator` follows c10/cuda/CUDACachingAllocator.cpp of PyTorch for the blocks that Godwit borrows. A free block is reused only
on its own stream. Free blocks go back to the driver in `empty_cache`, and before an allocation fails.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from types import SimpleNamespace
from unittest import mock

import second_device
import torch
from gpu_trainer import Driver
from harness.paths import BUILD

LIBRARY = BUILD / "tests/apply/.libs/libcuda.so.1"


@dataclass
class Block:
    size: int
    stream: int
    is_lent: bool = True


class Allocator:
    """The trainer holds `taken` of the GPU's `total` bytes, whatever its tensors really take."""

    def __init__(self, driver: Driver, total: int = 64 << 20) -> None:
        self.driver, self.total, self.taken, self.freed, self.allocations = driver, total, 0, 0, 0
        self.blocks: dict[int, Block] = {}

    def mem_get_info(self, device: int) -> tuple[int, int]:
        return self.total - self.taken - sum(block.size for block in self.blocks.values()), self.total

    def memory_stats_as_nested_dict(self, device: int) -> dict[str, object]:
        return {"reserved_bytes": {"all": {"freed": self.freed}}}

    def empty_cache(self) -> None:
        for address in [address for address, block in self.blocks.items() if not block.is_lent]:
            self.driver.call("cuStreamSynchronize", self.blocks[address].stream)
            self.freed += self.blocks.pop(address).size
            self.driver.free(address)

    def make_room(self, size: int) -> None:
        if size > self.mem_get_info(0)[0]:
            self.empty_cache()
        if size > self.mem_get_info(0)[0]:
            raise torch.cuda.OutOfMemoryError("CUDA out of memory")

    def caching_allocator_alloc(self, size: int, device: int, stream: int) -> int:
        size += -size % 512
        if fitting := [(b.size, at) for at, b in self.blocks.items() if b.stream == stream and not b.is_lent and b.size >= size]:
            self.blocks[address := min(fitting)[1]].is_lent = True
            return address
        self.make_room(size)
        self.allocations += 1
        self.blocks[address := self.driver.allocate(size)] = Block(size, stream)
        return address

    def caching_allocator_delete(self, address: int) -> None:
        assert self.blocks[address].is_lent
        self.blocks[address].is_lent = False

    def installed(self) -> contextlib.AbstractContextManager[object]:
        """torch.cuda must have each function, and the calls must fit its real signature."""
        functions = {name: getattr(self, name) for name in ("mem_get_info", "memory_stats_as_nested_dict", "empty_cache",
                                                            "caching_allocator_alloc", "caching_allocator_delete")}
        functions |= {"is_current_stream_capturing": lambda: False,
                      "get_allocator_backend": lambda: "native", "current_stream": lambda device: SimpleNamespace(cuda_stream=0)}
        return mock.patch.multiple(torch.cuda, **{name: mock.create_autospec(getattr(torch.cuda, name), side_effect=function)
                                      for name, function in functions.items()})


def install() -> Driver:
    """The host can read the memory, because the device computes with the CPU's kernels."""
    driver = Driver(LIBRARY, hides_memory=False)
    second_device.use_driver(LIBRARY)
    torch.Tensor.is_cuda = property(lambda tensor: tensor.device.type == second_device.TYPE)  # type: ignore[assignment]
    return driver
