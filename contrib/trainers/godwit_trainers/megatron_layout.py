"""Describes as DTensors what each rank of a megatron-core job holds, so that Ranks can publish it from where it is."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import torch
import torch.distributed as dist
from megatron.core import parallel_state as mpu
from torch.distributed.tensor import DeviceMesh, DTensor, Replicate, Shard

from . import shares
from .ranks import together


def finish_parameter_gather(model: Sequence[Any]) -> None:
    """With overlap_param_gather, a step updates only each replica's slice, and the next forward pass would gather the rest."""
    for chunk in model:
        if getattr(chunk, "remove_forward_pre_hook_handles", None):
            if chunk.ddp_config.reuse_grad_buf_for_mxfp8_param_ag:  # The optimizer would have to fill that buffer first.
                raise ValueError("overlap_param_gather cannot be combined with reuse_grad_buf_for_mxfp8_param_ag; turn one off")
            chunk.start_param_sync(force_sync=True)


def _check(model: Sequence[Any]) -> None:
    is_fsdp = getattr(getattr(model[0], "ddp_config", None), "use_megatron_fsdp", False)  # It hides its DTensors after a step.
    for name, parameter in (pair for chunk in model for pair in chunk.named_parameters()):
        if isinstance(parameter, DTensor) or is_fsdp:
            raise ValueError(f"{name} is sharded by FSDP; give the framework's gathered weights to Ranks.publish instead")
        if ".adapter." in name or ".lora_" in name:
            raise ValueError(f"{name} belongs to an adapter; give the framework's merged weights to Ranks.publish instead")


def _mesh(device: str, place: tuple[int, ...], replicas: int, shards: int) -> DeviceMesh:
    """The ranks whose `place` differs from this one's only in its last two numbers, which are the replica and the shard.
    The mesh has process groups of its own, because slime and Miles wrap Megatron's in a class that DTensor cannot use."""
    places: list[Any] = [None] * dist.get_world_size()
    dist.all_gather_object(places, place)
    if len(set(places)) < len(places):
        raise ValueError("the job has a kind of parallelism other than tensor, pipeline, expert, context and data parallelism")
    ranks = torch.tensor(sorted(range(len(places)), key=places.__getitem__), device="cpu").view(-1, replicas, shards)
    return DeviceMesh(device, ranks, mesh_dim_names=("part", "replica", "shard"))["replica", "shard"]


class Layout:
    """Every rank of the job makes one. `model` is the list of this rank's chunks, one for each virtual pipeline stage."""

    def __init__(self, model: Sequence[Any]) -> None:
        together(lambda: _check(model))
        device, self.stage = next(model[0].parameters()).device.type, mpu.get_pipeline_model_parallel_rank()
        replicas = mpu.get_data_parallel_group(with_context_parallel=True)
        self._dense = _mesh(device, (self.stage, dist.get_rank(replicas), mpu.get_tensor_model_parallel_rank()),
                            dist.get_world_size(replicas), mpu.get_tensor_model_parallel_world_size())
        replicas = mpu.get_expert_data_parallel_group()
        place = self.stage, mpu.get_expert_model_parallel_rank(), dist.get_rank(replicas), mpu.get_expert_tensor_parallel_rank()
        self._experts = _mesh(device, place, dist.get_world_size(replicas), mpu.get_expert_tensor_parallel_world_size())

    def distribute(self, tensor: torch.Tensor, is_expert: bool, dim: int | None = None) -> DTensor:
        """`tensor` is this rank's shard along `dim`, or else the whole tensor. Nothing is exchanged."""
        mesh = self._experts if is_expert else self._dense
        return DTensor.from_local(tensor.detach(), mesh, [Replicate(), Replicate() if dim is None else Shard(dim)])

    def stream(self, tensors: Iterable[tuple[str, DTensor]]) -> Iterator[tuple[str, DTensor]]:
        """Ranks.publish puts each tensor before the next is converted, so the device holds a copy of only a few at a time."""
        names: set[str] = set()
        for name, tensor in tensors:
            if name in names:
                raise ValueError(f"two of the model's parameters were converted to {name}")
            names.add(name)
            yield name, tensor

    def collect(self, tensors: Iterable[tuple[str, DTensor]]) -> dict[str, DTensor]:
        """Runs a conversion to its end before a version begins, so that an error on one pipeline stage is raised on all ranks."""
        collected: dict[str, DTensor] = {}

        def convert() -> None:
            for name, tensor in self.stream(tensors):  # The device has no room for all gathered matrices at once.
                shards = tensor.device_mesh.size(1) if tensor.placements[1].is_replicate() and tensor.ndim == 2 else 1
                is_large = shards > 1 and tensor.numel() >= shards * shares.PIECE_ELEMENTS
                collected[name] = tensor.redistribute(placements=[Replicate(), Shard(0)]) if is_large else tensor

        with torch.no_grad():
            together(convert)
        return collected
