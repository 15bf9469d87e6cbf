#!/usr/bin/env python3
"""The second device keeps the rules that its users rely on. `make check-second-device` runs this with each engine's torch."""

import copy
import ctypes
import sys
import tempfile
from pathlib import Path
from unittest import TestCase

import numpy as np
import torch
import torch.distributed as dist
from torch.distributed.fsdp import CPUOffloadPolicy, OffloadPolicy, fully_shard
from torch.distributed.tensor import init_device_mesh

sys.path.insert(0, str(Path(__file__).parents[1]))
import second_device
from harness import BUILD

DEVICE = second_device.install()
raises = TestCase().assertRaisesRegex


def refuses_to_mix():
    host, there = torch.arange(4.0), torch.arange(4.0, device=DEVICE)
    for mixed in (lambda: host + there, lambda: there.mul_(host), lambda: torch.cat([there, host]), lambda: host[there.long()],
                  lambda: torch.stack([there[0], host[0]]), lambda: host[0].add_(there[0]), lambda: torch.maximum(there, host),
                  lambda: there.index_select(0, host.long()), lambda: torch.equal(there, host)):
        with raises(RuntimeError, "same device"):
            mixed()
    assert (there * host[2])[torch.tensor([3, 1])].tolist() == [6, 2]
    for exported in there.numpy, lambda: np.asarray(there):
        with raises(TypeError, "can't convert"):
            exported()


def computes_as_the_host():
    def compute(x):
        out = x.new_empty(0)
        torch.add(x, x.T, out=out)
        out[1:, ::2] *= 3
        out[out > 100] = -1
        return [out, out.amax(0), out.sort(1).indices, out.to(torch.float8_e4m3fn).view(torch.uint8), x @ x, out.nonzero(),
                torch.view_as_complex(x.view(-1, 2)).conj() + 1, torch.conv1d(x[None], x[..., None]), copy.deepcopy(x)]

    x = torch.arange(36.0).view(6, 6)
    for got, wanted in zip(compute(x.to(DEVICE)), compute(x), strict=True):
        assert got.device == DEVICE and torch.equal(got.cpu(), wanted)


def copies_end_when_the_host_waits():
    def wait_for_event():
        event = torch.Event(DEVICE)
        event.record()
        later = there.to("cpu", non_blocking=True)
        event.synchronize()
        assert later.isnan().all()

    for wait in (second_device.synchronize, torch.accelerator.synchronize, lambda: torch.accelerator.current_stream().synchronize(),
                 torch.ones(1, device=DEVICE).cpu, torch.ones(1, device=DEVICE).item, lambda: torch.ones(1).to(DEVICE),
                 wait_for_event):
        there = torch.arange(4.0, device=DEVICE)
        host = there.to("cpu", non_blocking=True)
        there.add_(1)
        torch.Stream(DEVICE).wait_stream(torch.Stream(DEVICE))
        assert host.is_pinned() and np.isnan(host.numpy()).all() and second_device.unfinished_copies()
        wait()
        assert host.tolist() == [0, 1, 2, 3]
    assert there.to("cpu", non_blocking=True).to(DEVICE, non_blocking=True).tolist() == [1, 2, 3, 4]
    assert not second_device.unfinished_copies() and not torch.ones(1).is_pinned()


def train(rank, directory):
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{directory}/group", rank=rank, world_size=2)
    for offload in OffloadPolicy(), CPUOffloadPolicy():
        torch.manual_seed(0)
        plain, x = torch.nn.Sequential(torch.nn.Linear(6, 5), torch.nn.LayerNorm(5), torch.nn.Linear(5, 2)), torch.randn(3, 6)
        sharded = fully_shard(copy.deepcopy(plain), mesh=init_device_mesh(DEVICE.type, (2,)), offload_policy=offload)
        for model, inputs in (plain, x), (sharded, x.to(DEVICE)):
            model(inputs).square().sum().backward()
            torch.optim.SGD(model.parameters(), lr=0.1).step()
        for got, wanted in zip(sharded.parameters(), plain.parameters(), strict=True):
            assert got.to_local().is_cpu == isinstance(offload, CPUOffloadPolicy)
            torch.testing.assert_close(got.to(DEVICE).full_tensor().cpu(), wanted)
    sent, received = torch.full((2,), rank, device=DEVICE), torch.empty(2, dtype=torch.int64, device=DEVICE)
    for transfer in dist.batch_isend_irecv([dist.P2POp(dist.isend, sent, 1 - rank), dist.P2POp(dist.irecv, received, 1 - rank)]):
        transfer.wait()
    ranks = [None, None]
    dist.all_gather_object(ranks, received.tolist())
    assert ranks == [[1, 1], [0, 0]]
    dist.barrier()
    dist.destroy_process_group()


def trains_with_fsdp():
    with tempfile.TemporaryDirectory() as directory:
        torch.multiprocessing.start_processes(train, (directory,), 2, start_method="fork")


def allocates_from_the_driver():
    path = BUILD / "tests/apply/.libs/libcuda.so.1"
    second_device.use_driver(path)
    for count in 3, 1 << 20:
        there, ordinal = torch.ones(count, device=DEVICE) * 2, ctypes.c_int(-1)
        device_ordinal_attribute = 9
        assert not ctypes.CDLL(str(path)).cuPointerGetAttribute(ctypes.byref(ordinal), device_ordinal_attribute,
                                                                ctypes.c_uint64(there.data_ptr()))
        assert ordinal.value == 0 and there.sum().item() == 2 * count


if __name__ == "__main__":
    torch.set_num_threads(1)
    for story in refuses_to_mix, computes_as_the_host, copies_end_when_the_host_waits, trains_with_fsdp, allocates_from_the_driver:
        story()
        print(f"ok: torch {torch.__version__} {story.__name__}", flush=True)
