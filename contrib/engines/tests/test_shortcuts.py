#!/usr/bin/env python3
"""What makes the start of a model with many experts fast must not hide an expert or a layer that differs from the others.

`make check-engines` runs this. It needs PyTorch, but no daemon.
"""

from __future__ import annotations

import gc
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from served import PATHS

sys.path[:0] = map(str, PATHS)

import godwit
import torch
from mock_gpu.operators import kernel
from safetensors.torch import save_file
from torch import nn
from torch.testing._internal.two_tensor import TwoTensor
from torch.utils._python_dispatch import TorchDispatchMode

from godwit_engines.trace import comparing
from godwit_engines.trace.checkpoint import Checkpoint
from godwit_engines.plan.host_copies import host_memory
from godwit_engines.plan.loading import Watched
from godwit_engines.trace.recorder import Reason, Recorder

LAYERS, EXPERTS, ROWS, COLS = 3, 7, 4, 8
SLOTS = [5, 0, 1, 2, 8, 9, 3]
"""Where each expert lies in its stack. The distances are not regular."""
WEIGHTS = {f"{layer}.{expert}": torch.randn(ROWS, 2 * COLS).bfloat16() for layer in range(LAYERS) for expert in range(EXPERTS)}


def copy_right_half(place, tensor):
    place.copy_(tensor.unsqueeze(0).unbind()[0].narrow(1, COLS, COLS))


def reasons(checkpoint, after=lambda net: None, odd=copy_right_half, dtype=torch.bfloat16):
    """Returns the plans of the tensors that are not patched in place. `odd` loads the expert 1.4."""
    net = nn.ModuleList(nn.ParameterDict({"stack": nn.Parameter(torch.zeros(10, ROWS, COLS, dtype=dtype), False)})
                        for _ in range(LAYERS))
    with godwit.Engine("/nowhere") as engine:
        watched = Watched(engine, net)
        with watched.recorder:
            for name, tensor in watched.sources(WEIGHTS.items()):
                layer, expert = map(int, name.split("."))
                (odd if name == "1.4" else copy_right_half)(net[layer].stack.data[SLOTS[expert]], tensor)
            after(net)
        return {plan.found.name: plan for plan in watched.plan(checkpoint) if plan.reason}


def one_changed_bit(checkpoint):
    """A kernel changes one bit of one expert, wherever that lies in its batch."""
    for dtype in torch.bfloat16, torch.float32:
        assert not reasons(checkpoint, dtype=dtype)
        for batch_bytes in 1, 3 * ROWS * COLS * 2, 1 << 20:
            for expert, slot in enumerate(SLOTS):
                flip = kernel(lambda net, slot=slot: net[2].stack.data[slot].view(torch.uint8)[-1, -2].bitwise_xor_(1))
                with mock.patch.object(comparing, "_BATCH_BYTES", batch_bytes):
                    plans = reasons(checkpoint, flip, dtype=dtype)
                assert {name for name, plan in plans.items() if plan.reason is Reason.VALUES} == {f"2.{expert}"}, plans
                assert all(name.startswith("2.") for name in plans)


def few_transfers(checkpoint):
    with mock.patch.object(comparing, "_in_checkpoint", wraps=comparing._in_checkpoint) as transfer:
        reasons(checkpoint)
    assert transfer.call_count == LAYERS, "the experts of a layer are one transfer"


def another_checkpoint(_):
    for other in WEIGHTS["1.4"][:2], WEIGHTS["1.3"]:
        assert reasons(WEIGHTS | {"1.4": other})["1.4"].reason is Reason.VALUES


def one_expert_of_another_form(checkpoint):
    """Its views have the others' shapes. It would be taken for changed if it were given their map."""
    for odd in (lambda place, tensor: place.copy_(tensor[:, :COLS]), lambda place, tensor: place.copy_(tensor[:, ::2]),
                lambda place, tensor: place.view(COLS, ROWS).t().copy_(tensor[:, COLS:])):
        assert not reasons(checkpoint, odd=odd)
    assert reasons(checkpoint, odd=lambda place, tensor: place.copy_(tensor[:, COLS:]._neg_view()))["1.4"].reason is Reason.OPERATION


def a_view_for_a_kernel(_):
    """A tensor of which the loader only takes a view may have gone to a kernel, and so does not count as unused."""
    for view in (lambda t: t.narrow(0, 0, 1), lambda t: t.data, lambda t: t.t(), lambda t: t.chunk(2), lambda t: t[0]):
        with Recorder() as recorder:
            view(sources(recorder)[0])
        recorder.written_from_elsewhere("packed")
        assert [found.reason for found in recorder.found()[:2]] == [Reason.OPERATION, Reason.UNUSED]


def sources(recorder):
    with torch._C._DisableTorchDispatch():
        return [recorder.source(name, torch.ones(2, 2, dtype=torch.int64)) for name in "abc"]


def a_view_that_depends_on_values(_):
    with Recorder() as recorder:
        a, b, _ = sources(recorder)
        a.narrow(0, 0, b[0, 0])
    assert recorder.found()[1].reason is Reason.VALUES


def a_subclass_with_its_own_dispatch(_):
    pair = TwoTensor(torch.zeros(2, 3), torch.ones(2, 3))
    methods = torch.Tensor.narrow, torch.Tensor.copy_, torch.Tensor.data
    with Recorder():
        row = pair.narrow(0, 1, 1).t()
        assert methods == (torch.Tensor.narrow, torch.Tensor.copy_, torch.Tensor.data), "vLLM has tables of these"
    assert isinstance(row, TwoTensor) and torch.equal(row.b, torch.ones(3, 1))


def an_engine_that_counts_copies(_):
    class Counter(TorchDispatchMode):
        copies = 0

        def __torch_dispatch__(self, func, types, args=(), kwargs=None):
            self.copies += func is torch.ops.aten.copy_.default
            return func(*args, **(kwargs or {}))

    weight = torch.zeros(2, 2, dtype=torch.int64)
    with Recorder() as recorder, Counter() as counter:
        recorder.target("weight", weight)
        weight.copy_(sources(recorder)[0])
    assert counter.copies == 1 and len(recorder.found()[0].copies) == 1


def threads_of_the_reader_and_of_the_loader(_):
    net, modes = nn.Linear(2, 2, bias=False), []

    def read():
        with ThreadPoolExecutor(1) as pool:
            modes.append(pool.submit(torch._C._len_torch_dispatch_stack).result())
            yield "weight", torch.ones(2, 2)

    with godwit.Engine("/nowhere") as engine:
        watched = Watched(engine, net)
        with watched.recorder, ThreadPoolExecutor(1) as pool:
            for _, tensor in watched.sources(read()):
                pool.submit(net.weight.data.copy_, tensor)
    assert modes == [0] and watched.recorder.found()[0].copies


def garbage_and_real_copies(checkpoint):
    """Only a collection tells whether a copy or a view that no module shows is still in use."""
    def cycle(tensor):
        garbage = [tensor]
        garbage.append(garbage)

    gc.disable()
    for make in (lambda net: net[1].stack.data.clone()), (lambda net: net[1].stack.data[:]):
        kept = []
        assert not reasons(checkpoint, lambda net, make=make: cycle(make(net)))
        plans = reasons(checkpoint, lambda net, make=make, kept=kept: kept.append(make(net)))
        assert set(plans) == {f"1.{expert}" for expert in range(EXPERTS)}, plans
    gc.enable()


def everything_is_put_back(checkpoint):
    def state():
        return dict(vars(torch.Tensor)), dict(vars(threading.Thread)), gc.get_threshold()

    before = state()
    try:
        reasons(checkpoint, lambda net: 1 / 0)
    except ZeroDivisionError:
        assert state() == before
    else:
        raise AssertionError("the loader's error was lost")


def limits_of_control_groups(_):
    v1, v2 = "memory.limit_in_bytes", "memory.max"
    for groups, files in (("0::/a/b", {f"a/b/{v2}": "max", f"a/{v2}": "4096"}),
                          ("5:cpu:/c\n4:memory:/a/b\n0::/", {f"memory/a/b/{v1}": "4096", f"memory/{v1}": str(2**63 - 4096)}),
                          ("4:memory:/docker/unseen", {f"memory/{v1}": "4096"})):
        with tempfile.TemporaryDirectory(prefix="gw-cgroups-") as root:
            for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{name}": text for name, text in files.items()}}.items():
                Path(root, name).parent.mkdir(parents=True, exist_ok=True)
                Path(root, name).write_text(f"{text}\n")
            assert host_memory(Path(root)) == 4096, groups


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="gw-shortcuts-") as work:
        save_file(WEIGHTS, Path(work, "model.safetensors"), {"format": "pt"})
        for story in (one_changed_bit, few_transfers, another_checkpoint, one_expert_of_another_form, a_view_for_a_kernel,
                      a_view_that_depends_on_values, a_subclass_with_its_own_dispatch, an_engine_that_counts_copies,
                      threads_of_the_reader_and_of_the_loader, garbage_and_real_copies, everything_is_put_back,
                      limits_of_control_groups):
            story(Checkpoint(work))
            print(f"  ok: {story.__name__.replace('_', ' ')}", flush=True)
