"""Lets an engine run forward passes and capture graphs. Kernels do nothing but note their names, and inductor is left out."""

from __future__ import annotations

import contextlib
import importlib
import sys
from collections import defaultdict
from types import FunctionType

import torch
from torch._dynamo import convert_frame
from torch._dynamo.eval_frame import skip_code
from torch.autograd import profiler_legacy
from triton.runtime import interpreter, jit

from . import device, libraries
from .results import RESULTS, WRAPPERS

ATEN = torch.library.Library("aten", "IMPL")
COMPILED = []
"""A line for each function that dynamo has traced, followed by the code of its graph."""
CAPTURED = []
"""The operators and kernels of all CUDA graphs, with the shapes of their arguments."""


def launch(name, args, kwargs):
    name = name.replace(".default", "").split(".")[-1]
    if torch.compiler.is_compiling():
        return RESULTS[name](*args, **kwargs)
    with torch._C._DisableTorchDispatch(), torch._C._profiler._RecordFunctionFast(f"kernel {name}"):
        if name not in RESULTS:
            print(f"the kernel {name} returns nothing")
            return None
        return RESULTS[name](*args, **kwargs)


class Graph:
    """The profiler sees the operators without changing how they are dispatched."""

    capturing = None

    def __init__(self, *args, **kwargs):
        pass

    def capture_begin(self, *args, **kwargs):
        Graph.capturing = self
        torch.autograd._enable_profiler_legacy(profiler_legacy.profile(record_shapes=True).config())

    def capture_end(self):
        Graph.capturing = None
        CAPTURED.extend([f"{event.name()} {event.shapes()}" for thread in torch.autograd._disable_profiler_legacy()
                         for event in thread if event.kind() == "push"])

    def replay(self):
        pass

    reset = pool = replay


@contextlib.contextmanager
def capture(cuda_graph, *args, **kwargs):
    cuda_graph.capture_begin()
    try:
        yield
    finally:
        cuda_graph.capture_end()


def compile_graph(_, graph, inputs, **options):
    COMPILED.extend(graph.code.splitlines())
    return graph.forward


def compile_frame(code, *args, original=convert_frame._compile, **kwargs):
    COMPILED.append(f"compiling {code.co_name}{' during capture' if Graph.capturing else ''}")
    return original(code, *args, **kwargs)


def replace_wrappers():
    """Also where an engine has imported them under another name."""
    for name in (("triton_kernels.matmul_ogs", "vllm.vllm_flash_attn") if "mock_gpu.for_vllm" in sys.modules else
                 ("sglang.kernels.ops.gemm.nvfp4_gemm_swiglu_nvfp4_quant", "sglang.kernels.ops.gemm.cutedsl_dual_gemm")):
        importlib.import_module(name)
    owners = ("flashinfer", "vllm.vllm_flash_attn", "triton_kernels", "sglang.kernels.ops.gemm")
    for module in [module for name, module in sys.modules.items() if name.startswith((*owners, "vllm", "sglang"))]:
        for name, value in list(vars(module).items()):
            if type(value) is FunctionType and value.__name__ in WRAPPERS and value.__module__.startswith(owners):
                setattr(module, name, libraries.Missing(value.__name__))


def also_inside_operators(mode, func, types, args=(), kwargs=None, outside=device.Redirection.__torch_function__):
    """torch would leave the mode for as long as a custom operator runs."""
    if torch.compiler.is_compiling():
        return func(*args, **(kwargs or {}))
    if isinstance(func, (torch._ops.OpOverloadPacket, torch._ops.OpOverload)) and str(func).startswith(("vllm.", "sglang.")):
        with mode:
            return torch.overrides.redispatch_function(func, types, args, kwargs or {})
    if func is torch.zeros and args and isinstance(args[0], int) and args[0] > 2 * device.FILLED_MAX:
        func = torch.empty  # A workspace of this size is mapped anew, and filling it would take longer than a forward pass.
    return outside(mode, func, types, args, kwargs)


def install():
    device.Redirection.__torch_function__ = also_inside_operators
    torch.cuda.get_device_properties().max_threads_per_block = 1024
    torch.Event = torch.cpu.device = device.Idle
    ATEN.impl("mm.dtype", lambda a, b, dtype: a.to(dtype) @ b.to(dtype), "CPU")
    if torch.__version__ >= "2.15":
        torch.accelerator.is_available = lambda: False  # Otherwise compiled code asks the driver for its stream.
    libraries.COMPILED += ("sgl_fa3", "flash_mla")
    replace_wrappers()
    importlib.import_module("flashinfer.jit.cute_dsl_core")._get_cute_dsl_version()  # It is slow, and cached.
    skip_code(also_inside_operators.__code__)
    type(importlib.import_module("cutlass.cute").compile).__call__ = lambda *args, **kwargs: libraries.Missing("cute")
    torch._TorchCompileInductorWrapper.__call__, convert_frame._compile = compile_graph, compile_frame
    libraries.Missing.__call__ = lambda kernel, *args, **kwargs: launch(kernel.__name__, args, kwargs)
    jit.KernelInterface.__getitem__ = interpreter.InterpretedFunction.__getitem__ = lambda kernel, grid: (
        lambda *args, **kwargs: launch(triton_name(kernel), args, kwargs))
    torch.cuda.CUDAGraph, torch.cuda.graph, torch.cuda.graph_pool_handle = Graph, capture, lambda: (0, 1)
    torch.cuda.is_current_stream_capturing = lambda: bool(Graph.capturing)
    torch.cuda.memory_stats = torch.accelerator.memory_stats = lambda *args: defaultdict(int)
    torch.Tensor.record_stream = lambda tensor, stream: None
    torch.Tensor.is_pinned = lambda tensor: True
    device.Idle.record_event = lambda *args: device.Idle()
    device.Idle.query = lambda event: True


def triton_name(kernel):
    return getattr(kernel, "__name__", None) or triton_name(kernel.fn)
