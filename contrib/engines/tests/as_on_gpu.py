"""An engine plugin for test_gpu_warm_up.py. AS_ON_GPU names the functions that it calls.

Each makes the engine run code that it runs only on a GPU, with stand-ins for the device. What it finds goes to the engine's log.
"""

from __future__ import annotations

import contextlib
import functools
import os
from types import SimpleNamespace
from unittest import mock

import torch

ENTRY_POINTS = {group: {"as_on_gpu": "as_on_gpu:register"} for group in ("vllm.general_plugins", "sglang.srt.plugins")}


def say(text):
    print(f"as_on_gpu: {text}", flush=True)


def around(owner, name):
    """The function gets the original method and the call's arguments."""
    def install(function):
        original = getattr(owner, name)
        setattr(owner, name, functools.wraps(original)(lambda *args, **kwargs: function(original, *args, **kwargs)))
    return install


class Graph:
    """It is captured, which on a CPU just runs the kernels, and is never replayed."""

    def capture_begin(self, *args, **kwargs):
        pass

    def capture_end(self):
        pass


@contextlib.contextmanager
def capturing(graph, **options):
    graph.capture_begin()
    say(f"a graph is captured under {torch._C._len_torch_dispatch_stack()} dispatch modes")
    yield
    graph.capture_end()


def godwit_branches():
    from godwit_engines.follow.session import Session

    torch.cuda.CUDAGraph, torch.cuda.graph = Graph, capturing

    @around(Session, "__init__")
    def begin(original, session, setup):
        setup.on_gpu = True
        original(session, setup)


def cuda_compile_mode():
    """vLLM splits the model, compiles it ahead of time and captures its pieces, as it does by default on CUDA."""
    from vllm.compilation import cuda_graph
    from vllm.config import CompilationMode, CUDAGraphMode
    from vllm.platforms.cpu import CpuPlatform
    from vllm.v1.worker.cpu_worker import CPUWorker

    def configure(_, config, original=CpuPlatform.check_and_update_config):
        original(config)
        compilation = config.compilation_config
        compilation.mode, compilation.backend, compilation.compile_sizes = CompilationMode.VLLM_COMPILE, "inductor", []
        compilation.cudagraph_mode, config.kernel_config.enable_jit_warmup = CUDAGraphMode.PIECEWISE, False

    @around(CPUWorker, "compile_or_warm_up_model")
    def warm_up(original, worker):
        from vllm import forward_context

        times, create = original(worker), forward_context.create_forward_context

        def piecewise(*args, **kwargs):
            context = create(*args, **kwargs)
            context.cudagraph_runtime_mode = CUDAGraphMode.PIECEWISE
            return context

        with mock.patch.object(forward_context, "create_forward_context", piecewise), \
                mock.patch.multiple(cuda_graph, weak_ref_tensors=lambda tensors: tensors, current_stream=lambda: None):
            worker.model_runner._dummy_run(4)
        say(f"the compiled function is {type(worker.model_runner.get_model().model.aot_compiled_fn).__name__}")
        return times

    CpuPlatform.check_and_update_config = classmethod(configure)
    CpuPlatform.get_static_graph_wrapper_cls = classmethod(lambda cls: "vllm.compilation.cuda_graph.CUDAGraphWrapper")
    CpuPlatform.graph_pool_handle = staticmethod(lambda: (0, 0))


def gpu_runner():
    """Counts the experts that the self-test's pass reaches, if the router skips padding as those for GPUs do."""
    from vllm.config import CUDAGraphMode
    from vllm.model_executor.layers.fused_moe.router import base_router, fused_moe_router
    from vllm.v1.worker.gpu import cudagraph_utils, model_runner

    from godwit_engines.for_vllm import adapter as vllm_adapter

    reached = set()

    @around(fused_moe_router.FusedMoERouter, "select_experts")
    def select(original, *args, **kwargs):
        weights, experts = original(*args, **kwargs)
        reached.update(experts[~base_router.get_moe_padding_mask(len(experts))].flatten().tolist())
        return weights, experts

    @around(model_runner.GPUModelRunner, "on_target_weights_replaced")
    def replaced(original, runner):
        say("the draft model follows")
        original(runner)

    @around(vllm_adapter.Session, "finish")
    def finish(original, session, forward, use_graphs):
        runner = vllm_adapter.DRIVER.worker.model_runner
        for name, run in ("vLLM's", lambda: runner._dummy_run(8)), ("Godwit's", forward):
            reached.clear()
            run()
            say(f"{name} dummy run reaches {len(reached)} experts")
        manager = runner.cudagraph_manager
        graph = cudagraph_utils.BatchExecutionDescriptor(CUDAGraphMode.PIECEWISE, 8, None)
        with mock.patch.multiple(manager, _graphs_captured=True, _candidates={(8, 0): [graph]}):
            before = manager.dispatch(1, 8, None, 0).cg_mode.name
            vllm_adapter._graph_switch(runner)(False)
            say(f"the switch leads from {before} to {manager.dispatch(1, 8, None, 0).cg_mode.name}")
        original(session, forward, use_graphs)


def communicator():
    """Gives SGLang's process group its custom all-reduce. The workspace is mapped at first use, each all-reduce writes it, and
    graph capture fills the table of pointers."""
    from sglang.srt.distributed import parallel_state
    from sglang.srt.distributed.device_communicators import custom_all_reduce_v2, symm_workspace
    from sglang.srt.managers.scheduler import Scheduler

    from godwit_engines.for_sglang import internals as sglang_internals

    torch.cuda.synchronize, torch.cuda.is_current_stream_capturing = lambda *args: None, lambda: False
    vars(symm_workspace).update(
        is_symm_workspace_supported=lambda *args: True, is_multicast_supported=lambda *args: False,
        current_arch=lambda: SimpleNamespace(num_sms=132), _allocate_symmetric_memory=lambda size, group, **more: (
            None, [torch.frombuffer(bytearray(size), dtype=torch.uint8) for _ in range(group.size())], 0))

    @around(parallel_state.GroupCoordinator, "__init__")
    def create(original, group, *args, **kwargs):
        original(group, *args, **kwargs)
        if group.world_size > 1:
            # Its constructor compiles kernels. Disabled, it leaves the sums to Gloo.
            group.ca_comm = object.__new__(custom_all_reduce_v2.CustomAllReduceV2)
            vars(group.ca_comm).update(
                disabled=True, device=torch.device("cpu"), _peer_ptr_table=torch.zeros((64, 2), dtype=torch.uint64),
                _pending_graph_inputs=[], _num_registered_rows=0, _lease=symm_workspace.request_symm_workspace(
                    group.cpu_group, torch.device("cpu"), symm_workspace.WorkspaceRequest(owner="test", push_slot_bytes=4096)))

    @around(parallel_state.GroupCoordinator, "all_reduce")
    def all_reduce(original, group, tensor):
        if group.ca_comm:
            group.ca_comm._lease.control.epoch.add_(1)
            data = tensor.detach().reshape(-1).view(torch.uint8)[:4096]
            group.ca_comm._lease.data.push_slots[0][0, :len(data)] = data
        return original(group, tensor)

    @around(Scheduler, "__init__")
    def warm_up(original, scheduler, *args, **kwargs):
        original(scheduler, *args, **kwargs)
        runner, reducer = scheduler.tp_worker.model_runner, sglang_internals._stage().ca_comm
        sglang_internals.forward(runner)
        with capturing(Graph()):
            reducer._pending_graph_inputs.append((sglang_internals.forward(runner).data_ptr(), 0))
        reducer.register_peer_mapped_inputs([[reducer._pending_graph_inputs[0][0]] * 2])
        say(f"warm-up has made {int(reducer._lease.control.epoch)} all-reduces")
        sglang_internals.graph_switch(runner)(False)


@functools.cache  # A forked process may load its plugins again.
def register():
    for name in os.environ["AS_ON_GPU"].split():
        globals()[name]()
