"""The probe's entry point in vLLM. PROBE_OPTIONS names the functions of OPTIONS that it calls."""

from __future__ import annotations

import functools
import os
import time
from pathlib import Path
from typing import Any

import torch

from . import report, torch_kernels


def plain_gemm() -> None:
    """Makes a stock engine compute linear layers with torch's kernel, as it does under Godwit."""
    from godwit_engines.for_vllm.adapter import _plain_gemm

    _plain_gemm()


def local_experts() -> None:
    """Gives the CPU's MoE kernel local expert numbers. It ignores the expert map, and crashes under expert parallelism."""
    from vllm.model_executor.layers.fused_moe.experts.cpu_moe import CPUUnquantizedExperts

    apply = CPUUnquantizedExperts.apply

    def apply_locally(experts: Any, **arguments: Any) -> Any:
        ids = arguments["expert_map"][arguments["topk_ids"].long()].to(arguments["topk_ids"].dtype)
        weights = arguments["topk_weights"] * (ids >= 0)
        return apply(experts, **arguments | {"topk_ids": ids.clamp(min=0), "topk_weights": weights})

    CPUUnquantizedExperts.apply = apply_locally


def uneven_collectives() -> None:
    """Adds the two collectives that experts need under data parallelism, which the CPU's communicator does not implement."""
    from vllm.distributed.device_communicators.cpu_communicator import CpuCommunicator

    def all_gatherv(self: Any, inputs: Any, dim: int = 0, sizes: list[int] | None = None) -> Any:
        if isinstance(inputs, list):
            return [all_gatherv(self, each, dim, sizes) for each in inputs]
        parts: list[Any] = [None] * self.world_size
        torch.distributed.all_gather_object(parts, inputs.clone(), group=self.cpu_group)
        return torch.cat(parts, dim)

    def reduce_scatterv(self: Any, tensor: torch.Tensor, dim: int = -1, sizes: list[int] | None = None) -> torch.Tensor:
        total = tensor.clone()
        torch.distributed.all_reduce(total, group=self.cpu_group)
        return total.split(sizes or total.shape[dim] // self.world_size, dim)[self.rank_in_group].contiguous()

    CpuCommunicator.all_gatherv, CpuCommunicator.reduce_scatterv = all_gatherv, reduce_scatterv


def gloo_collectives() -> None:
    """Sums with Gloo, as ranks on different hosts do. Without AVX-512 BF16, the kernel for shared memory truncates its sums."""
    from vllm.distributed.device_communicators.cpu_communicator import CpuCommunicator

    CpuCommunicator._all_group_ranks_share_shm_group_name = lambda self: False


def triton_fp8() -> None:
    """Chooses the Triton kernels for block fp8, as a GPU does, so that their post-load code runs. torch computes for them."""
    from vllm.model_executor.kernels import linear
    from vllm.model_executor.layers.fused_moe.oracle.fp8 import Fp8MoeBackend, backend_to_kernel_cls
    from vllm.model_executor.layers.quantization import fp8
    from vllm.platforms import PlatformEnum

    kernel = getattr(linear, "TritonFp8BlockLinearKernel", None) or linear.TritonFp8BlockScaledMMKernel  # its name until 0.32
    kernel.is_supported = classmethod(lambda cls, compute_capability=None: (True, None))
    linear._POSSIBLE_FP8_BLOCK_KERNELS[PlatformEnum.CPU] = [kernel]
    fp8.select_fp8_moe_backend = lambda *args, **kwargs: (Fp8MoeBackend.TRITON, backend_to_kernel_cls(Fp8MoeBackend.TRITON)[0])
    fp8.Fp8LinearMethod.apply = torch_kernels.block_fp8_linear
    fp8.Fp8MoEMethod.apply = lambda self, layer, x, topk_weights, topk_ids, *args, **kwargs: (
        torch_kernels.block_fp8_experts(layer, x, topk_weights, topk_ids))


def plain_nvfp4() -> None:
    """Leaves weights in nvfp4 as they were loaded, where a GPU would repack them for Marlin. torch computes with them."""
    from vllm.model_executor.kernels.linear import MarlinNvFp4LinearKernel as Kernel
    from vllm.model_executor.layers.fused_moe.oracle.nvfp4 import NvFp4MoeBackend, backend_to_kernel_cls
    from vllm.model_executor.layers.quantization import modelopt

    Kernel.is_supported = classmethod(lambda cls, compute_capability=None: (True, None))
    Kernel.process_weights_after_loading = modelopt.ModelOptNvFp4FusedMoE.process_weights_after_loading = lambda self, layer: None
    Kernel.apply_weights, modelopt.ModelOptNvFp4FusedMoE.apply = torch_kernels.nvfp4_linear, torch_kernels.nvfp4_experts
    modelopt.ModelOptNvFp4FusedMoE.get_fused_moe_quant_config = lambda self, layer: None
    modelopt.select_nvfp4_moe_backend = lambda **_: (NvFp4MoeBackend.MARLIN, backend_to_kernel_cls(NvFp4MoeBackend.MARLIN)[0])


def routed_experts() -> None:
    """Connects the standalone runner to vLLM's capture of routed experts, which only the runner that needs Triton calls."""
    import numpy as np
    from vllm.config import VllmConfig
    from vllm.distributed.aux_output_connector.worker import get_aux_output_connector
    from vllm.v1.worker.cpu.standalone_model_runner import StandaloneCPUModelRunner as Runner

    unsupported = VllmConfig._get_standalone_cpu_model_runner_unsupported_features
    VllmConfig._get_standalone_cpu_model_runner_unsupported_features = lambda config: [
        feature for feature in unsupported(config) if "routed-expert" not in feature]
    initialize, update, sample = Runner.initialize_kv_cache, Runner.update_requests, Runner.sample_tokens

    def initialize_kv_cache(runner: Any, config: Any, *args: Any, **kwargs: Any) -> None:
        initialize(runner, config, *args, **kwargs)
        runner.aux_output_connector = get_aux_output_connector(runner.model, runner.vllm_config)
        runner.aux_output_connector.initialize_output_storage(config)

    def update_requests(runner: Any, step: Any) -> None:
        update(runner, step)
        runner.aux_output_connector.begin_step(step.aux_output_connector_metadata)

    def sample_tokens(runner: Any, grammar: Any) -> Any:
        state = runner.execute_model_state
        pending = state and runner.aux_output_connector.prepare_output(state.input_batch)
        if pending:
            pending.token_starts = pending.token_starts.copy()
        output = sample(runner, grammar)
        if pending:
            sampled = np.array([len(tokens) for tokens in output.sampled_token_ids])
            pending.enqueue_cpu_copy(sampled, np.zeros_like(sampled))
            output.aux_output_connector_output = pending.process_output()
        return output

    Runner.initialize_kv_cache, Runner.update_requests, Runner.sample_tokens = initialize_kv_cache, update_requests, sample_tokens


def long_stops() -> None:
    """Makes Godwit's stops last while the file `hold` exists, and lists in the file `events` what happens during them."""
    from godwit_engines.for_vllm.core import _Core

    directory = Path(os.environ["PROBE_SOCKETS"])
    turn, handle = _Core._turn, _Core._handle_request

    def note(event: str) -> None:
        with (directory / "events").open("a") as events:
            print(event, file=events)

    def turn_slowly(self: Any, stopped: bool, wait: float) -> Any:
        ranks = turn(self, stopped, wait)
        if stopped and (directory / "hold").exists():
            note(f"turn {sum(request.num_computed_tokens for request in self._core.scheduler.requests.values())}")
            time.sleep(wait)
            return [rank | {"state": "paused"} for rank in ranks]
        return ranks

    def handle_and_note(self: Any, kind: Any, request: Any) -> None:
        handle(self, kind, request)
        if getattr(kind, "name", "") == "UTILITY":
            note(f"call {request[2]} {self._core.scheduler.pause_state.name}")

    _Core._turn, _Core._handle_request = turn_slowly, handle_and_note


OPTIONS = {option.__name__: option for option in (local_experts, uneven_collectives, gloo_collectives, triton_fp8, plain_nvfp4,
                                                  long_stops, routed_experts, report.weights_as_on_a_gpu)}


def models(runner: Any) -> dict[str, Any]:
    draft = getattr(getattr(runner, "drafter", None) or getattr(runner, "speculator", None), "model", None)
    return {"target": runner.get_model()} | ({} if draft is None else {"draft": draft})


def register() -> None:
    from vllm.model_executor.models import registry
    from vllm.v1.worker.gpu_worker import Worker

    for option in os.environ["PROBE_OPTIONS"].split():
        OPTIONS[option]()
    registry._run_in_subprocess = lambda inspect: inspect()  # The subprocess only keeps CUDA from being initialised here.
    load_model = Worker.load_model

    @functools.wraps(load_model)
    def load_and_listen(worker: Any, *args: Any, **kwargs: Any) -> None:
        if os.environ["PROBE_STOCK"]:
            plain_gemm()
        load_model(worker, *args, **kwargs)
        replica = getattr(worker.parallel_config, "data_parallel_index", worker.parallel_config.data_parallel_rank)
        report.listen(f"dp{replica}/tp{worker.rank}", lambda: models(worker.model_runner))

    Worker.load_model = load_and_listen
