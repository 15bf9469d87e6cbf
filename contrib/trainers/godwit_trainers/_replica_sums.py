"""Checksums of the tensors that several ranks hold alike. Each rank publishes a part of such a tensor, so they must be equal.

A checksum is one pass over the tensor on its own device. All of them are fetched together, so no rank waits for each.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import Any

import torch
from torch.distributed.tensor import DTensor

from godwit._offloading import readable

Members = tuple[int, ...]
"""Ranks of the default group, in ascending order."""

_TENSOR_PARALLEL = ("tp", "shard")
"""Along these dimensions of a mesh, each rank computes the gradient of a shared parameter by itself. Kernels that add in no fixed
order make their last bits differ in a healthy job."""


def _checksum(tensor: torch.Tensor) -> torch.Tensor:
    """The sum of its words, which wraps around. In their own dtype, the device needs no wider copy of them."""
    data = readable(tensor).detach().contiguous().view(-1).view(torch.uint8)
    if len(data) % 8:
        data = torch.cat([data, data.new_zeros(-len(data) % 8)])
    return (data.clone() if data.storage_offset() % 8 else data).view(torch.int64).sum()


def _replicas_of(tensor: DTensor) -> Members:
    mesh = tensor.device_mesh
    places = zip(tensor.placements, mesh.mesh_dim_names or [""] * mesh.ndim, mesh.get_coordinate() or (), strict=True)
    index = tuple(slice(None) if p.is_replicate() and name not in _TENSOR_PARALLEL else at for p, name, at in places)
    return tuple(sorted(mesh.mesh[index].flatten().tolist()))


class ReplicaSums:
    """`buffers` names the tensors in which the ranks may differ, because only the first rank publishes them. If it is None, those
    are the vectors and scalars that are not known to be parameters, such as a norm's running mean."""

    def __init__(self, everyone: Members, buffers: Collection[str] | None) -> None:
        self._everyone, self._buffers = everyone, buffers
        self._replicas: dict[Any, Members] = {}
        self._sums: dict[torch.device, list[tuple[Members, str, torch.Tensor]]] = defaultdict(list)

    def _may_differ(self, name: str, tensor: torch.Tensor) -> bool:
        if self._buffers is not None:
            return name in self._buffers
        return tensor.ndim < 2 and not isinstance(tensor, torch.nn.Parameter) and name.rpartition(".")[2] not in ("weight", "bias")

    def add(self, name: str, tensor: torch.Tensor) -> None:
        """The tensor may be changed as soon as this returns."""
        members, local = self._everyone, tensor
        if isinstance(tensor, DTensor):
            if (layout := (tensor.device_mesh, tensor.placements)) not in self._replicas:
                self._replicas[layout] = _replicas_of(tensor)
            if len(members := self._replicas[layout]) > 1:
                local = tensor.to_local()
        if len(members) > 1 and local.numel() and not local.is_meta and not self._may_differ(name, tensor):
            self._sums[local.device].append((members, name, _checksum(local)))

    def lists(self) -> dict[Members, list[str]]:
        """For each set of replicas that this rank belongs to, the names of its tensors with their checksums."""
        lists = defaultdict(list)
        for sums in self._sums.values():
            for (members, name, _), value in zip(sums, torch.stack([each[2] for each in sums]).tolist(), strict=True):
                lists[members].append(f"{name} {value}")
        return {members: sorted(entries) for members, entries in lists.items()}
