#!/usr/bin/env python3
"""A compiled function is compiled once, whether it is first called under one of the plugin's dispatch modes or not.

Each kind of custom operator is tried with each of autograd's settings. `make check-engines` runs this; it needs PyTorch.
"""

from __future__ import annotations

import itertools
import sys
from contextlib import nullcontext
from functools import partial
from unittest import mock

import torch
from served import PATHS
from torch.utils._python_dispatch import TorchDispatchMode, _get_current_dispatch_mode_stack

sys.path[:0] = map(str, PATHS)
from godwit_engines.trace.origins import Watch
from godwit_engines.verify.passes import Passes
from godwit_engines.base.reachable import key_of
from godwit_engines.trace.recorder import Recorder
from godwit_engines.base.unfilled import Filling

GRAPHS, STATES = [], []
WEIGHT = torch.ones(2, 2)


def count(graph, inputs):
    GRAPHS.append(graph.code)
    return graph


@torch.compile(backend=count, fullgraph=True)
def helper(x, weight):
    return torch.empty_like(x).copy_(x.t().unsqueeze(0)[0] @ weight.data)


def body(x: torch.Tensor) -> torch.Tensor:
    STATES.append((str(torch._C._dispatch_tls_local_exclude_set()), torch._C._is_torch_function_enabled(),
                   torch._C._len_torch_function_stack()))
    return helper(x + 1, WEIGHT[:])


LIBRARY = torch.library.Library("modes", "FRAGMENT")
for schema, function, key in (("plain(Tensor x)", body, "CPU"), ("writing(Tensor(a!) x)", body, "CPU"),
                              ("composite(Tensor x)", body, "CompositeImplicitAutograd"),
                              ("nested(Tensor x)", lambda x: torch.ops.modes.custom(x + 1), "CPU"),
                              ("without_tensors()", partial(body, WEIGHT), "CompositeExplicitAutograd")):
    LIBRARY.impl(LIBRARY.define(f"{schema} -> Tensor"), function, key)
CALLS = {"direct": body, **{name: getattr(torch.ops.modes, name) for name in ("plain", "writing", "composite", "nested")},
         "without tensors": lambda _: torch.ops.modes.without_tensors(),
         "custom": torch.library.custom_op("modes::custom", body, mutates_args=()),
         "custom and writing": torch.library.custom_op("modes::custom_writing", body, mutates_args=("x",))}
SETTINGS = {"default": nullcontext, "no_grad": torch.no_grad, "inference": torch.inference_mode,
            "autocast": partial(torch.autocast, "cpu"), "a default device": partial(torch.device, "cpu")}
MODES = {"watch": lambda: Watch().running(), "recorder": Recorder, "filling": Filling}


def compiled_once():
    wrong = []
    for mode, setting in itertools.product(MODES, SETTINGS):
        torch.compiler.reset()
        GRAPHS.clear()
        for call, is_new in itertools.product(CALLS, (False, True)):
            with SETTINGS[setting]():
                x = WEIGHT.clone() if is_new else WEIGHT
                with MODES[mode]():
                    CALLS[call](x)
                compiled = len(GRAPHS)
                CALLS[call](x)
            if not compiled or len(GRAPHS) != compiled or STATES[-1] != STATES[-2]:
                wrong.append(f"{mode}, {setting}, {call}: {compiled} graphs and then {len(GRAPHS)}, {STATES[-2:]}")
    assert not wrong, "\n".join(wrong)


def recorder_follows_inductor():
    """Its kernels read and write through raw pointers. vLLM requantises block fp8 in such a function."""
    @torch.compile(fullgraph=True)
    def requantise(weight, scales):
        scales.copy_(weight.amax(1))
        return weight * 2

    recorder, scales = Recorder(), torch.zeros(2)
    source = recorder.source("weight", torch.ones(2, 2))
    with recorder:
        result = requantise(source, scales)
    for tensor in result, scales:
        assert {root.found.name for root in recorder.storages[key_of(tensor)].roots} == {"weight"}
    assert recorder.roots["weight"].seen


def self_test_compiles_nothing():
    torch.compiler.reset()
    GRAPHS.clear()
    other = partial(body, WEIGHT)
    assert len(Passes(other).run(2)) == 2 and not GRAPHS
    other()
    assert len(GRAPHS) == 1
    assert len(Passes(torch.inference_mode()(other)).run(2)) == 2 and len(GRAPHS) == 1


def capture_keeps_the_engines_modes():
    graph, watch = torch.cuda.CUDAGraph, Watch()
    with mock.patch.multiple(graph, capture_begin=mock.Mock(), capture_end=mock.Mock()), TorchDispatchMode() as below, \
            watch.running(), TorchDispatchMode() as above:
        graph.capture_begin(None)
        assert _get_current_dispatch_mode_stack() == [below, above]
        graph.capture_end(None)
        assert _get_current_dispatch_mode_stack() == [below, watch, above]


if __name__ == "__main__":
    for story in capture_keeps_the_engines_modes, self_test_compiles_nothing, compiled_once, recorder_follows_inductor:
        story()
        print(f"  ok: {story.__name__}", flush=True)
