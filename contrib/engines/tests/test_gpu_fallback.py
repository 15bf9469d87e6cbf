#!/usr/bin/env python3
"""An engine on a GPU is patched in place if the GPU passes its self-test. Otherwise it follows by another route, and health says why.

The toy engine's parameters lie in memory of the test driver (tests/apply/libcuda.cc). The session, libgodwit and the daemon are real.
"""

from __future__ import annotations

import ctypes
import os
import re
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

import test_updates as updates
import torch
import toy
from served import BUILD, end_on_signals, island

KINDS = [toy.Plain, toy.Widened, toy.PlusOne]
CUDA = ctypes.CDLL(str(BUILD / "tests/apply/.libs/libcuda.so.1"))
ADDRESSES = set()


def allocate(size):
    context, address = ctypes.c_void_p(), ctypes.c_uint64()
    assert not CUDA.cuInit(0) and not CUDA.cuDevicePrimaryCtxRetain(ctypes.byref(context), 10)
    assert not CUDA.cuCtxPushCurrent_v2(context) and not CUDA.cuMemAlloc_v2(ctypes.byref(address), ctypes.c_size_t(size))
    return address


def on_device(like):
    ADDRESSES.add(address := allocate(like.nbytes).value)
    return torch.frombuffer((ctypes.c_uint8 * like.nbytes).from_address(address), dtype=like.dtype).view(like.shape).copy_(like)


@contextmanager
def as_device_memory():
    """Torch takes the driver's memory for the host's, so the plugin has to be told."""
    with ExitStack() as patches:
        for module in ("plan.models", "plan.placement", "follow.preparation", "plan.sorting"):
            patches.enter_context(mock.patch(f"godwit_engines.{module}.is_on_gpu", lambda memory: memory.data_ptr() in ADDRESSES))
        yield


def gpu(*wrong):
    """`wrong`: how the driver goes wrong for each rank."""
    ways = iter(wrong)

    def move(net):
        os.environ["FAKE_CUDA_WRONG"] = next(ways, "")
        for p in net.parameters():
            p.data = on_device(p)
    return move


def follows(work, move, shares, *said, kinds=KINDS, ranks=1):
    """`shares`: how many tensors are patched in place, go through the loader, and are reloaded."""
    work = Path(tempfile.mkdtemp(dir=work))
    versions = [toy.checkpoint(work / f"v{n}", kinds, n % 2) for n in range(3)]
    with island(versions[0]) as (fleet, current, socket), toy.Engine(current, socket, kinds, ranks, to_gpu=move) as engine:
        os.environ["FAKE_CUDA_WRONG"] = ""
        host = fleet.islands[0]
        for number, directory in enumerate(versions):
            if number:
                fleet.publish(directory)
            updates.check(engine, directory, kinds, number)
        assert updates.shares(host) == shares, updates.shares(host)
        notice = updates.trouble(host, "engine_fallback") if said else ""
        assert all(text in notice for text in said), notice
        assert said or not host.must_status()["health"][0]["trouble"]
        log = host.process.log.read_text()  # A host that is joining may also refuse a peer that it does not know yet.
        assert not re.search("event=(engine|rank)_refused", log), f"the daemon, which has no driver, was asked to open the GPU:\n{log}"


def in_place(work):
    follows(work, gpu(), (2, 1, 0), ranks=2)


def a_wrong_kernel(work):
    """The failure is remembered, because a kernel that faults would end the engine at each start."""
    follows(work, gpu("write"), (0, 3, 0), "failed its self-test: writing changes", "through the engine's loader")
    follows(work, gpu(), (0, 3, 0), "failed its self-test: writing changes", "result cached", '"trust": ["gpu"]')


def one_rank_of_two(work):
    """A tensor counts as patched in place if any rank holds a part of it in place (proto/ATTACH.md)."""
    follows(work, gpu("", "decode"), (2, 1, 0), "failed its self-test: decoding tiles", ranks=2)


def kernels_that_do_not_load(work):
    """This is not remembered, so a newer driver is tried."""
    follows(work, gpu("module"), (0, 3, 0), "kernels")  # A build without nvcc says that it has none.
    follows(work, gpu(), (2, 1, 0))


def no_gpu_memory(work):
    left, whole, taken = ctypes.c_size_t(), ctypes.c_size_t(), []

    def fill(net):
        gpu()(net)
        assert not CUDA.cuMemGetInfo_v2(ctypes.byref(left), ctypes.byref(whole))
        taken.append(allocate(left.value - 100000))
    follows(work, fill, (0, 3, 0), "out of memory")
    assert not CUDA.cuMemFree_v2(taken[0])


def a_later_segment_is_refused(work):
    """The transposed copy is not in the driver's memory."""
    follows(work, gpu(), (0, 2, 0), "not in the memory of this GPU", kinds=[toy.Plain, toy.CopiedInLoad])


def copies_in_two_memories(work):
    """A copy on the GPU that no module shows is patched where it lies. One in host memory goes through the loader."""
    class Hidden(toy.Global):
        def process(self):
            if id(self) not in toy.ELSEWHERE:
                toy.ELSEWHERE[id(self)] = on_device(self.weight)
            toy.ELSEWHERE[id(self)].copy_(self.weight)

        def matrix(self):
            return toy.ELSEWHERE[id(self)].float()

    with as_device_memory():
        follows(work, gpu(), (2, 1, 0), kinds=[toy.Plain, Hidden, toy.CopiedInLoad])


def a_reload_moves_a_tensor(work):
    """A CUDA graph would go on reading the old address."""
    kinds = [toy.Plain, toy.Repacked]
    with as_device_memory(), island(toy.checkpoint(work / "v0", kinds, 0)) as (fleet, current, socket), \
            mock.patch.object(toy.Repacked, "process", lambda layer: setattr(layer.weight, "data", on_device(layer.weight))), \
            toy.Engine(current, socket, kinds, unsupported="a setting", to_gpu=gpu()):
        assert "moves layers.Repacked.weight to a different address" in updates.trouble(fleet.islands[0], "engine_stopped")


def too_little_host_memory(work):
    with mock.patch("godwit_engines.verify.choice.host_memory", return_value=4 * updates.TENSOR_BYTES):
        follows(work, gpu("check"), (0, 0, 3), "failed its self-test", "half of the host's memory", "reloaded from disk")


def a_fault(work):
    """It comes last, because the error is sticky. The toy engine computes on the CPU, so it outlives what would end a real one."""
    follows(work, gpu("fault"), (0, 3, 0), "failed its self-test: checking values: the device failed")
    assert any("the device failed" in path.read_text() for path in (work / "cache").iterdir())


def main():
    end_on_signals()
    torch.set_num_threads(1)
    for story in (in_place, a_wrong_kernel, one_rank_of_two, kernels_that_do_not_load, no_gpu_memory, a_later_segment_is_refused,
                  copies_in_two_memories, a_reload_moves_a_tensor, too_little_host_memory, a_fault):
        with tempfile.TemporaryDirectory(prefix="gw-gpu-") as work:
            os.environ["GODWIT_CACHE"] = f"{work}/cache"
            story(Path(work))
        print(f"  ok: {story.__name__.replace('_', ' ')}", flush=True)


if __name__ == "__main__":
    main()
