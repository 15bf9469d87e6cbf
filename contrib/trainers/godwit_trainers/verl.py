"""verl: the checkpoint engine "godwit". Under actor_rollout_ref.rollout.checkpoint_engine:

    backend: godwit
    custom_backend_module: godwit_trainers.verl
    engine_kwargs: {godwit: {run: my-run, checkpoint: /models/base}}

The actor's rank 0 publishes. Rollout workers receive nothing from verl: their engines are attached to their own daemons.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import torch
from verl.checkpoint_engine.base import CheckpointEngine, CheckpointEngineRegistry

from godwit import Publisher

from .common import Tensors, drain, publish_gathered, wait_served


@CheckpointEngineRegistry.register("godwit")
class GodwitCheckpointEngine(CheckpointEngine):
    """gates: those that must serve a version before training goes on. Other options are Publisher's."""

    def __init__(self, bucket_size: int, is_master: bool = False, gates: Sequence[str] = (), partial: bool = False,
                 timeout: float = 600, **options: Any) -> None:
        self._gates, self._partial, self._timeout = gates, partial, timeout
        self._publisher = Publisher(timeout=timeout, **options) if is_master else None

    def prepare(self) -> dict[str, Any]:
        return {}

    @classmethod
    def build_topology(cls, actor_wg_world_size: int, rollout_world_size: int,
                       metadata: list[dict[str, Any]]) -> tuple[dict[str, list[Any]], dict[str, list[Any]]]:
        return {}, {}

    def init_process_group(self, **kwargs: Any) -> None:
        """Actor and rollout workers never talk to each other."""

    def finalize(self) -> None:
        """verl calls it after every step; the publisher stays."""

    async def send_weights(self, weights: Tensors, global_steps: int | None = None) -> dict[str, float]:
        """The version is the step; where that number is used, as after a resume, the next that is free. Returns metrics."""
        if not self._publisher:
            drain(weights)
            return {}
        is_free = global_steps is not None and global_steps > (self._publisher.newest or 0)
        if global_steps == 0 == self._publisher.newest:  # verl sends the untrained model, which the run began with
            drain(weights)
            return {"godwit/version": 0}
        publish_gathered(self._publisher, weights, global_steps if is_free else None, self._partial)
        done = await asyncio.to_thread(self._publisher.wait)
        await asyncio.to_thread(wait_served, self._gates, done, self._timeout)
        return {"godwit/version": done.version, "godwit/patch_bytes": done.patch_bytes,
                "godwit/changed": done.changed / done.elements}

    async def receive_weights(self, global_steps: int | None = None) -> AsyncIterator[tuple[str, torch.Tensor]]:
        nothing: Tensors = ()
        for pair in nothing:
            yield pair
