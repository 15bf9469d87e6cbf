"""Plain PyTorch: FSDP2, tensor and expert parallelism by DTensor, DDP, or one process. Nothing is gathered.

    publisher = fsdp.publisher("my-run", checkpoint=folder)      # on every rank
    optimizer.step()
    fsdp.publish(publisher, model)
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

import torch
import torch.distributed as dist
from torch.distributed.checkpoint.state_dict import get_model_state_dict
from torch.distributed.fsdp import FullyShardedDataParallel
from torch.distributed.tensor import DTensor
from torch.nn.parallel import DistributedDataParallel

from godwit import Publisher

from .agreement import agreed
from .common import put_served
from .model_state import checkpoint_tensors, with_draft
from ._precision import check_precision
from .ranks import Ranks
from ._rendezvous import job_store
from .shares import Replicas, put_share
from .start_files import check_start_files

_checked: WeakSet[Publisher] = WeakSet()


def _job_name() -> str | None:
    """All ranks take the name that the first proposes. A collective call would keep them from connecting in turn."""
    if "TORCHELASTIC_RUN_ID" in os.environ:  # Its store may outlast a restart, and the library knows its jobs apart anyway.
        return None
    return bytes(job_store().compare_set("godwit/job", "", os.urandom(16).hex())).decode()


def publisher(run: str | None = None, **options: Any) -> Publisher:
    """That of this rank of the default group. Ranks on other hosts than the daemon's give `daemon` and `secret`,
    or all ranks give `remote` and `secret`, as for Ranks."""
    if options.get("remote"):
        ranks = Ranks(run, **options)
        assert ranks.publisher
        return ranks.publisher
    if dist.is_initialized():
        options.update(rank=dist.get_rank(), ranks=dist.get_world_size(), job=options.get("job") or _job_name())
    return Publisher(run, **options)


def _state(model: torch.nn.Module) -> dict[str, Any]:
    """get_model_state_dict takes as long as publishing a shard, so it is used only for the wrappers that need it."""
    if any(isinstance(module, (FullyShardedDataParallel, DistributedDataParallel)) for module in model.modules()):
        return get_model_state_dict(model)
    return {name.replace("_orig_mod.", ""): tensor for name, tensor in model.state_dict(keep_vars=True).items()
            if not getattr(tensor, "is_meta", False)}


def publish(publisher: Publisher, model: torch.nn.Module, number: int | None = None, *, wait: bool = True, rewind: bool = False,
            rename: Callable[[str], str | None] = lambda name: name, background: bool = False,
            draft: torch.nn.Module | None = None) -> int:
    """On every rank; the version's number. rename: a tensor's name in the checkpoint, None where that lacks it.
    wait, rewind and background are as in Publisher.version. draft: a draft model that is trained with the policy."""
    group = dist.group.WORLD if dist.is_initialized() and publisher.ranks == dist.get_world_size() > 1 else None
    own = _state(model)
    addresses = {buffer.data_ptr() for buffer in model.buffers() if not isinstance(buffer, DTensor)}

    def is_buffer(tensor: torch.Tensor) -> bool:
        return not isinstance(tensor, DTensor) and tensor.data_ptr() in addresses

    renamed = [(name, tensor) for key, tensor in own.items() if (name := rename(key))]
    state = dict(agreed(with_draft(renamed, draft), group, {name for name, tensor in renamed if is_buffer(tensor)}))
    if all(own.get(name) is tensor for name, tensor in renamed):  # Otherwise the caller has mapped the names.
        state = checkpoint_tensors(model, state)
    buffers = [(name, state.pop(name)) for name, tensor in list(state.items()) if is_buffer(tensor)]
    with publisher.version(number, wait=wait, rewind=rewind, background=wait or background) as version:
        put_share(version, state.items(), Replicas(publisher.rank, publisher.ranks), lasting=True)
        for name, tensor in buffers:
            check_precision(version, name, tensor)
        if not publisher.rank and publisher not in _checked:  # No collective call follows, in which the others could hang.
            check_start_files(publisher.checkpoint or version.checkpoint, getattr(getattr(model, "module", model), "config", None))
            _checked.add(publisher)
        put_served(version, () if publisher.rank else buffers)  # Buffers may differ between ranks.
    return version.number
