"""Plain PyTorch: FSDP2, tensor and expert parallelism by DTensor, DDP, or one process. Nothing is gathered, but for
weights to quantise whose shards may share a scale. With project=, fewer of them may.

    publisher = fsdp.publisher("my-run", checkpoint=folder)      # on every rank
    optimizer.step()
    fsdp.publish(publisher, model)
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.checkpoint.state_dict import get_model_state_dict
from torch.distributed.tensor import DTensor, Replicate, Shard

from godwit import Publisher, Version

from .common import Tensors, drain, put_served


def publisher(run: str | None = None, **options: Any) -> Publisher:
    """That of this rank of the default group. Ranks on other hosts than the daemon's give `daemon` and `secret`."""
    if dist.is_initialized():
        options.update(rank=dist.get_rank(), ranks=dist.get_world_size())
    return Publisher(run, **options)


def _is_mine(tensor: torch.Tensor) -> bool:
    """Of replicas the first puts: the others would only be compared, and buffers may differ between ranks."""
    if not isinstance(tensor, DTensor):
        return not dist.is_initialized() or dist.get_rank() == 0
    place = tensor.device_mesh.get_coordinate()
    return place is not None and not any(p.is_replicate() and i for p, i in zip(tensor.placements, place))


def _shares_scales(tensor: DTensor, project: str | None) -> bool:
    """Whether its shards may; all ranks give the same answer."""
    by_rows = all(p.is_replicate() or (type(p) is Shard and p.dim == 0) for p in tensor.placements)
    if tensor.ndim == 3:  # Stacked experts share no scale with each other.
        return not by_rows
    return not by_rows or project in (None, "nvfp4") or (project == "fp8-block128" and len(tensor) % (128 * tensor.device_mesh.size()) != 0)


def _share(version: Version, project: str | None, tensors: Tensors) -> Tensors:
    any_scales = any(name.endswith(("weight_scale", "weight_scale_inv")) for name in version.tensors)
    for name, tensor in tensors:
        # A matrix that the checkpoint has under another name may be quantised there.
        quantised = version.is_quantised(name) or (any_scales and tensor.ndim > 1 and not version.spec(name))
        if isinstance(tensor, DTensor) and quantised and _shares_scales(tensor, project):
            tensor = tensor.redistribute(placements=[Replicate()] * tensor.device_mesh.ndim)
        if _is_mine(tensor):
            yield name, tensor


def publish(publisher: Publisher, model: torch.nn.Module, number: int | None = None, *, wait: bool = True, rewind: bool = False,
            rename: Callable[[str], str | None] = lambda name: name) -> int:
    """On every rank; the version's number. rename: a tensor's name in the checkpoint, None where that lacks it.
    rewind: the trainer has resumed from step `number`, as in Publisher.version."""
    state: dict[str, Any] = get_model_state_dict(model)
    with publisher.version(number, wait=wait, rewind=rewind) as version:
        share = _share(version, publisher.project, ((name, tensor) for key, tensor in state.items() if (name := rename(key))))
        try:
            put_served(version, share)
        except Exception:
            drain(share)
            raise
    return version.number
