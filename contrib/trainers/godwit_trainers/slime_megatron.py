"""slime and Miles, publishing from the memory of their Megatron ranks:

    --custom-megatron-init-path godwit_trainers.slime_megatron.install

The framework's own converter names the tensors. The key `godwit` in the file of --custom-config-path has the options of Ranks.
"""

from __future__ import annotations

import functools
import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any

from megatron.core import parallel_state as mpu
from torch.distributed.tensor import DTensor

from .megatron_layout import Layout, collect
from .pool import Pool
from .ranks import Ranks


class _Updater:
    """Takes the place of the framework's UpdateWeightFromDistributed. It ignores the framework's quantisation."""

    def __init__(self, framework: str, args: Namespace, model: Sequence[Any], *, model_name: str, **_: Any) -> None:
        self._args, self._model, self._model_name = args, model, model_name
        common = import_module(f"{framework}.backends.megatron_utils.update_weight.common")
        self._parameters, self._gather = common.named_params_and_buffers, common.all_gather_param
        self._convert = import_module(f"{framework}.backends.megatron_utils.megatron_to_hf").convert_to_hf
        if framework == "miles":
            self._gather = functools.partial(self._gather, args)
            self.conn_status = import_module("miles.backends.training_utils.conn_status").ConnStatusManager()
        self._layout, self._ranks = Layout(model), Ranks(**getattr(args, "godwit", {}))
        self._pool = Pool(f"http://{args.rollout_external_engine_addrs[0].removeprefix('http://')}")
        self.weight_version, self._has_published = 0, False

    def connect_rollout_engines(self, *_: Any, **__: Any) -> None:
        """The ranks never talk to an engine."""

    def pop_metrics(self) -> dict[str, float]:
        return {}

    def _tensors(self) -> Iterator[tuple[str, DTensor]]:
        for name, parameter in self._parameters(self._args, self._model):
            if name.endswith("embedding.word_embeddings.weight") and mpu.get_pipeline_model_parallel_rank():
                continue  # The stage with the MTP layers has a copy.
            is_expert = ".experts." in name and ".shared_experts." not in name
            for converted, tensor in self._convert(self._args, self._model_name, name, self._gather(name, parameter)):
                yield converted, self._layout.distribute(tensor, is_expert)

    def update_weights(self) -> None:
        """Rank 0 returns when the pool serves the version. A job's first version rewinds the run if that has gone further."""
        self.weight_version += 1
        self._ranks.publish(collect(self._tensors()), self.weight_version, rewind=not self._has_published)
        done = self._ranks.wait()
        self._has_published = True
        if done and not self._ranks.rank:
            self._pool.wait_served(done)


def install(args: Namespace) -> None:
    """The framework calls it on every rank, before it makes its weight updater."""
    framework = "miles" if "miles.backends.megatron_utils.actor" in sys.modules else "slime"
    mode = args.update_weight_transfer_mode if framework == "miles" else args.update_weight_transport
    if mode not in ("broadcast", "nccl"):
        raise ValueError(f"Godwit's hook replaces the default way of updating weights; remove the flags that select {mode}")
    if args.colocate or args.offload_train:
        raise ValueError("Godwit's hook needs the weights and process groups to stay in place, so it cannot be combined with "
                         "--colocate, --offload-train or a critic; publish through the disk instead")
    if len(args.rollout_external_engine_addrs or ()) != 1:
        raise ValueError("Godwit's hook needs the pool's address, and no other, in --rollout-external-engine-addrs")
    actor: Any = import_module(f"{framework}.backends.megatron_utils.actor")
    actor.UpdateWeightFromDistributed = functools.partial(_Updater, framework)
