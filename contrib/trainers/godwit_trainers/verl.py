"""verl: the checkpoint engine "godwit". Under actor_rollout_ref.rollout.checkpoint_engine:

    backend: godwit
    custom_backend_module: godwit_trainers.verl
    engine_kwargs: {godwit: {run: my-run, checkpoint: /models/base, pool: "http://127.0.0.1:8000"}}

The actor's ranks divide the tensors. verl's own engines get no weights from this hook, so rollouts must go to the pool, with
rollout.name=godwit. contrib/docs/trainers.md gives all the settings.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import sys
from collections.abc import AsyncIterator, Collection
from concurrent.futures import Future
from typing import Any

import torch
import torch.distributed as dist
from verl.checkpoint_engine.base import CheckpointEngine, CheckpointEngineRegistry
from verl.workers.rollout.replica import RolloutReplicaRegistry

from godwit import Published, Publisher

from . import verl_pool  # It may be half imported: a Ray worker imports it first, and verl then imports this module.
from .common import Tensors, drain, in_background, result_of, wait_served
from .model_state import checkpoint_tensors, has_plain_shards
from .pool import Pool, default_url
from ._quantised import OwnQuantiser, warn_if_changed
from .ranks import Ranks, first_rank_may_wait, together
from ._replacing import Replacement, find
from ._verl_metrics import log_handed_records, log_records_of_pool
from .waiting import watch

RolloutReplicaRegistry.register("godwit", lambda: verl_pool.PoolReplica)

_NO_WEIGHTS = ("the checkpoint engine godwit gives no weights to an engine that verl has started, whose rollouts would then be "
               "labelled with a step that it does not hold; set rollout.name=godwit to use the pool, or "
               "engine_kwargs.godwit.external_rollouts=True if your agent loop never asks verl's engines")
_ENGINES = {"megatron": "MegatronEngine", "fsdp": "FSDPEngine"}


def _to_fp8(masters: Tensors) -> Tensors:
    """With rollout.quantization=fp8, verl's own engines would do this to the weights that they receive."""
    for name, master in masters:
        values, scales = find("verl", "verl.utils.kernel.fp8_kernel", "scaled_fp8_blockwise")(master.bfloat16(), [128, 128])
        yield from ((name, values), (f"{name}_scale_inv", scales))


@CheckpointEngineRegistry.register("godwit")
class GodwitCheckpointEngine(CheckpointEngine):
    """gates: those that must serve a version before training goes on. pool: likewise. token_file: their token.
    Without gates, the pool is by default that of GODWIT_CLUSTER.
    external_rollouts: the user's word that no rollout comes from an engine that verl has started.
    wait: if it is False, training goes on while any version but the job's first is spread, and each step's metrics
    describe the step before. Other options are those of Ranks."""

    def __init__(self, bucket_size: int, is_master: bool = False, gates: Collection[str] = (), partial: bool = False,
                 timeout: float = 600, pool: str | None = None, token_file: str | None = None, external_rollouts: bool = False,
                 wait: bool = True, **options: Any) -> None:
        pool = pool or (None if gates else default_url(options))
        self._pool = Pool(pool, token_file, timeout, cluster=options.get("cluster")) if pool and is_master else None
        self._pool_options = (pool, token_file, options.get("cluster")) if self._pool else None
        self._external_rollouts, self._has_sent = external_rollouts, False
        self._gates, self._partial, self._timeout, self._token_file = gates, partial, timeout, token_file
        self._is_master, self._wait, self._options = is_master, wait, {"timeout": timeout, **options}
        self._ranks: Ranks | None = None  # Rollout workers make this class too, so the actor's ranks meet at their first step.
        self._update: Future[Published] | None = None
        self._engine: Any = None
        self._export: object = None
        self._is_megatron = self._wants_fp8 = self._is_updating = False
        self._exporters = {
            kind: Replacement("verl", find("verl", module, name), "get_per_tensor_param", functools.partial(self._note_engine, kind))
            for kind, name in _ENGINES.items() if (module := sys.modules.get(f"verl.workers.engine.{kind}.transformer_impl"))}
        if is_master:  # The run begins now, so that the islands load the model while verl does.
            Publisher(**self._options).close()
        if self._pool:
            watch(self._pool)

    def _note_engine(self, kind: str, export: Any, engine: Any, *args: Any, **kwargs: Any) -> Any:
        """send_weights gets only a generator that gathers.

        verl 0.10 quantises it for any quantised rollout. Godwit takes the masters, unless QAT has trained them for verl's grid.
        """
        self._engine, self._is_megatron = engine, kind == "megatron"
        wants_masters = self._is_updating and not self._verl_quantises and hasattr(engine, "set_rollout_weight_quantizer")
        bypassed = wants_masters and find("verl", engine, "_rollout_weight_quantizer")
        if bypassed:
            engine.set_rollout_weight_quantizer(None)
        try:
            result = export(engine, *args, **kwargs)
        finally:
            if bypassed:  # verl's own engines still need it.
                engine.set_rollout_weight_quantizer(bypassed)
        self._export = result[0]
        return result

    @property
    def _verl_quantises(self) -> bool:
        return self._wants_fp8 or getattr(self._engine, "_qat_enabled", False)

    @functools.cached_property
    def _quantiser(self) -> OwnQuantiser:
        assert self._ranks
        return OwnQuantiser(self._ranks)

    @functools.cached_property
    def _local_weights(self) -> Any:
        def check() -> None:
            engine = self._engine
            exports_fp8 = getattr(engine.bridge, "export_weight_dtype", None) == "fp8"
            if getattr(engine, "vanilla_bridge", False) or engine._qat_enabled or self._wants_fp8 or engine.peft_cls or exports_fp8:
                raise ValueError("it uses vanilla_mbridge, QAT, LoRA or an export in FP8")
            if not self._ranks or not self._ranks.publisher:
                raise ValueError("only some ranks reach the daemon")

        try:
            together(check)
            from .megatron import LocalWeights
            weights = LocalWeights(self._engine.bridge, self._engine.module)
            together(torch.no_grad()(lambda: drain(weights.stream())))  # Some bridges fail only when they are given a shard.
            return weights
        except Exception as error:  # All ranks get one.
            logging.getLogger("godwit").warning("godwit: verl gathers the whole model for each version, because: %s", error)
            return None

    def _tensors(self, weights: Tensors) -> Tensors:
        if "megatron" in self._exporters and find("verl", "megatron.core.parallel_state", "is_initialized")() and not self._engine:
            self._exporters["megatron"].check()  # Without the engine, the hook could publish a step that is only half gathered.
        if self._is_megatron and weights is self._export and self._local_weights:  # A subclass may have changed what verl exports.
            weights = self._local_weights.stream()
        elif self._is_megatron:
            from .megatron_layout import finish_parameter_gather
            finish_parameter_gather(self._engine.module)
        elif self._engine:
            model = self._engine.module  # verl takes stacked experts apart, after which transformers could not name them.
            is_plain = weights is self._export and has_plain_shards(model) and not self._verl_quantises
            weights = checkpoint_tensors(model, model.state_dict().items() if is_plain else weights)
        if not self._wants_fp8:  # An engine that the hook does not know may have quantised too.
            return self._quantiser.checked(weights) if self._verl_quantises or not self._engine else weights
        return (made for pair in weights for made in (self._quantiser.apply([pair], _to_fp8) if pair[1].itemsize > 1 else [pair]))

    def prepare(self) -> dict[str, Any]:
        publisher = self._ranks.publisher if self._ranks and self._is_master and not self._pool else None
        return {"external_rollouts": self._external_rollouts, "pool": self._pool_options,
                "step_records": publisher.step_records() if publisher else None}

    @classmethod
    def build_topology(cls, actor_wg_world_size: int, rollout_world_size: int,
                       metadata: list[dict[str, Any]]) -> tuple[dict[str, list[Any]], dict[str, list[Any]]]:
        """An engine that shares the actor's workers never calls receive_weights, so the check is made here too.
        This is the one function that verl calls in its driver, where its loggers are."""
        if not all(worker["external_rollouts"] for worker in metadata[actor_wg_world_size:]):
            raise RuntimeError(_NO_WEIGHTS)
        for worker in metadata:
            if worker.get("pool"):
                log_records_of_pool(*worker["pool"])
            elif worker.get("step_records") is not None:
                log_handed_records(worker["step_records"])
        return {"wants_fp8": [True] * actor_wg_world_size} if any(worker.get("wants_fp8") for worker in metadata) else {}, {}

    def init_process_group(self, wants_fp8: bool = False, **kwargs: Any) -> None:
        """Actor and rollout workers never talk to each other."""
        self._wants_fp8 = wants_fp8 and not self._options.get("keep_scales")
        self._is_updating = True

    def finalize(self) -> None:
        """verl calls it after every step; the publisher stays."""
        self._is_updating = False

    async def send_weights(self, weights: Tensors, global_steps: int | None = None) -> dict[str, float]:
        """The version is the step; a job's first step rewinds the run if that has gone further. Returns metrics.
        A later step whose number is used gets the next free one, or is an error with a pool, where versions label the rollouts."""
        if not self._is_master and not (dist.is_initialized() and dist.get_rank()):
            drain(weights)
            return {}
        self._ranks = self._ranks or Ranks(**self._options)
        with first_rank_may_wait(self._options.get("group")) as meet:
            update, self._update = self._update, None
            done = await asyncio.to_thread(result_of, update) if update else None
            meet()
            done = await self._send(self._ranks, weights, global_steps) or done
        return {"godwit/version": done.version, "godwit/patch_bytes": done.patch_bytes,
                "godwit/changed": done.changed / max(1, done.elements)} if done else {}

    async def _send(self, ranks: Ranks, weights: Tensors, global_steps: int | None) -> Published | None:
        """Rank 0 returns the version if it has waited until that is served."""
        # verl does not say which step is its last, and Ray then kills the ranks, so none may go on before the daemon has its share.
        publish = functools.partial(ranks.publish, self._tensors(weights), background=self._wait)
        if not self._is_master:
            publish()
            if self._wait:
                await asyncio.to_thread(ranks.wait)
            return None
        publisher = ranks.publisher
        assert publisher
        is_free = global_steps is not None and global_steps > (publisher.newest or 0)
        # The daemon confirms that the run began with these weights, unless verl's quantiser may round them in another way.
        is_first = global_steps == 0 == publisher.newest and not self._verl_quantises
        resumes = global_steps is not None and not (self._has_sent or is_free or is_first)
        number = global_steps if is_free or is_first or resumes or self._pool else None
        publish(number, partial=self._partial, rewind=resumes)
        if self._wait or not self._has_sent:
            return await asyncio.to_thread(self._serve, publisher)
        self._update = in_background(lambda: self._serve(publisher))
        return None

    def _serve(self, publisher: Publisher) -> Published:
        done, is_first, self._has_sent = publisher.wait(), not self._has_sent, True
        if self._verl_quantises and is_first:
            warn_if_changed(done)
        wait_served(self._gates, done, self._timeout, self._token_file)
        if self._pool:
            self._pool.wait_served(done, begins_job=is_first)
        return done

    async def receive_weights(self, global_steps: int | None = None) -> AsyncIterator[tuple[str, torch.Tensor]]:
        if not self._external_rollouts:
            raise RuntimeError(_NO_WEIGHTS)
        nothing: Tensors = ()
        for pair in nothing:
            yield pair
