"""TRL's AsyncGRPOTrainer: the five methods of its weight transfer (WeightTransferProtocol).

    WeightTransfer("my-run", checkpoint=folder, pool="http://127.0.0.1:8000", wait=False).attach(trainer)

If it is only assigned to trainer.weight_transfer, the main process publishes everything, the model's configuration is
not checked, no step records are logged, and the last step is sent only if weight_sync_steps divides it.
For the synchronous GRPOTrainer, see WeightTransfer.replacing_nccl.
With PEFT, a pool, and engines that have LoRA enabled, each step sends only the adapter, and training always waits for it.
Several such jobs can share the pool.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterator
from concurrent import futures
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, TypeVar, cast
from weakref import WeakSet

from godwit import Published, Publisher
from godwit.publisher import find_daemon

from ._rollbacks import ACCEPT, follow_rollbacks
from ._shared_run import RunChoice, check_name, choose_run, name_of_job, refuse_to_end
from ._step_records import PublisherRecords, name_step, never_failing
from ._trl_adapters import AdapterSync, other_adapters, output_of
from ._trl_spreading import spread_batches
from ._trl_waiting import waiting_for_fleet
from ._waits import Waits
from .common import Tensors, in_background, publish_gathered, result_of, wait_served
from .model_state import checkpoint_tensors, has_plain_shards
from .pool import Pool, default_url
from .ranks import Ranks, check_model, first_rank_may_wait, is_first_rank, together
from ._replacing import Replacement, find

if TYPE_CHECKING:
    from ._last_step import LastStep
    from ._trainer_metrics import StepMetrics

T = TypeVar("T")

_GENERATION = "trl.generation.vllm_generation"
_VERSION = "its weights to be served"


def _call(function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    return function(*args, **kwargs)


class WeightTransfer:
    """gates: those that must serve a version before training goes on; TRL counts staleness as if all did.
    pool: likewise. token_file: their token. The pool is also paused during each transfer. Without gates,
    it is by default that of GODWIT_CLUSTER, and the attribute `pool_url` has it.
    step: returns the trainer's step, which then is the version's number, also after a resume. Without it transfers are counted.
    partial: for releases that leave frozen tensors out.
    wait: if it is False, an asynchronous trainer goes on while the version is encoded and spread, which needs `pool`.
    adapter: the name of the adapter, if only that is sent. By default it follows from `run` and the output directory. The
    attribute `adapter` has it. Its versions are the trainer's steps, also without `step`.
    Other options are those of Ranks."""

    def __init__(self, run: str | None = None, *, gates: Collection[str] = (), partial: bool = False, timeout: float = 600,
                 pool: str | None = None, token_file: str | None = None, step: Callable[[], int] | None = None,
                 wait: bool = True, adapter: str | None = None, **options: Any) -> None:
        self.pool_url = pool = pool or (None if gates else default_url(options))
        if not wait and not pool:
            raise ValueError("wait=False needs pool, which holds requests back until the version is served")
        if adapter is not None:
            check_name(adapter)
        self._step, self._wait, self._token_file = step, wait, token_file
        self.adapter = self._given_adapter = adapter
        self._ranks: Ranks | None = None
        self._own_run = self._joined_run = RunChoice(run, bool(options.get("rewind")))
        self._update: Future[Published] | None = None
        self._pool = Pool(pool, token_file, timeout, cluster=options.get("cluster")) if pool else None
        if self._pool and not any(map(options.get, ("daemon", "policy", "remote"))) and not find_daemon():
            options["policy"] = self._pool.policy()  # This host has several meshes, and the pool's is meant.
        self._waits = Waits(self._pool) if self._pool else None
        self._run, self._gates, self._partial, self._timeout, self._options = run, gates, partial, timeout, options
        self._publisher: Publisher | None = None
        self._generations: WeakSet[Any] = WeakSet()
        self._trainers: WeakSet[Any] = WeakSet()
        self._last_steps: WeakSet[LastStep] = WeakSet()
        self._records = PublisherRecords(lambda: self._publisher, self._pool)
        self._metrics: WeakSet[StepMetrics] = WeakSet()
        self._sent: tuple[int, float] | None = None  # the last version, and when its transfer began
        self._sync_began = 0.0  # of the adapter's last transfer
        self._is_sending_best = self._sends_adapters = False
        self.published: Published | None = None

    def _open(self) -> Publisher:
        if not self._publisher:
            self._publisher = Publisher(self._run, timeout=self._timeout, **self._options)
        return self._publisher

    def _on_first_rank(self, work: Callable[[], T]) -> T:
        """All ranks call it, and get the result or the error."""
        group = self._options.get("group")
        return cast("T", together(lambda: work() if is_first_rank(group) else None, group))

    def _other_adapters(self) -> set[str]:
        assert self._pool
        return other_adapters(self._pool, self.adapter)

    def _name_adapter(self, owner: Any) -> None:
        self.adapter = self._given_adapter or self._on_first_rank(lambda: name_of_job(self._run, output_of(owner)))

    def _check_merging(self) -> None:
        """TRL chooses to merge an adapter by itself, and only logs why."""
        self._on_first_rank(lambda: refuse_to_end(self._other_adapters(), "TRL has chosen to send merged weights (see its warning)"))
        self.adapter = None

    def _join_ranks(self, model: Any, processor: Any, shares_run: bool = False) -> Ranks:
        """A job that sends only an adapter shares the run with others."""
        file_check = check_model(self._options, model, processor, sends_token_ids=True)
        if self._ranks and not shares_run and self._joined_run != self._own_run:
            self._ranks.close()
            self._ranks = None
        if not self._ranks:
            self.destroy()
            options = {"timeout": self._timeout} | self._options
            choose = partial(choose_run, self._run, options, self._other_adapters)
            run, rewind = self._joined_run = self._on_first_rank(choose) if shares_run else self._own_run
            self._ranks = Ranks(run, **options | {"rewind": rewind})
            self._publisher = self._ranks.publisher
        self._ranks.file_check = file_check
        return self._ranks

    def _send_last_step_of(self, trainer: Any, sync: Callable[[], None]) -> None:
        """`sync` is the trainer's way to send its weights, which all ranks take."""
        from ._last_step import LastStep  # It imports transformers.

        def send(is_best: bool) -> None:
            self._is_sending_best = is_best
            try:
                sync()
            finally:
                self._is_sending_best = False

        self._log_steps_of(trainer)
        self._last_steps.add(callback := LastStep(send))
        callback.add_to(trainer)

    def _log_steps_of(self, trainer: Any) -> None:
        with never_failing():
            from ._trainer_metrics import StepMetrics  # It imports transformers.

            if is_first_rank(self._options.get("group")):
                self._metrics.add(metrics := StepMetrics(trainer.callback_handler, self._records, self._last_published))
                metrics.add_to_handler()

    def _expect_record(self, version: int, adapter: str | None = None) -> None:
        self._sends_adapters, self._records.job = adapter is not None, name_step(adapter, version)[0]
        if self._waits:
            self._waits.adapter = adapter
        for metrics in self._metrics:
            metrics.expect(version, adapter, self._is_sending_best)

    def _last_published(self) -> Published | None:
        """An error of the last update is left for destroy() to raise."""
        futures.wait([self._update] if self._update else [])
        return None if self._sends_adapters else self.published

    def _note_sending(self) -> None:
        for callback in self._last_steps:
            callback.has_unsent_step = False

    def _let_wait(self, owner: Any, **awaited: str) -> None:
        """All ranks call it. It is given the methods in which rank 0 waits for the fleet, each with what that waits for."""
        for method, what in awaited.items():
            Replacement("TRL", owner, method, waiting_for_fleet(self._pool, what)(_call))

    def attach(self, trainer: Any) -> None:
        """Call it on every rank of an AsyncGRPOTrainer. Each rank then publishes its share."""
        model = trainer.accelerator.unwrap_model(trainer.model)
        find("TRL", trainer, "weight_transfer")
        if getattr(trainer, "_lora_sync", False) is True:
            self._attach_for_adapters(trainer, model)
        else:
            if self._pool and hasattr(model, "peft_config"):
                self._name_adapter(trainer)
                self._check_merging()
            self._attach_for_weights(trainer, model, self._join_ranks(model, trainer.processing_class))
        self._let_wait(trainer, _sync_weight_merged=_VERSION, _sync_weight_lora=_VERSION, get_train_dataloader="an island",
                       get_batch_samples="rollouts")
        if hasattr(trainer, "callback_handler"):
            self._send_last_step_of(trainer, find("TRL", trainer, "_sync_weight"))
        if trainer.accelerator.is_main_process:
            trainer.weight_transfer = self
            if self._waits and hasattr(trainer, "get_batch_samples"):  # transformers calls it once for each optimizer step.
                Replacement("TRL", trainer, "get_batch_samples", self._waits.wait_and_end_step)

    def _make_adapter_sync(self, ranks: Ranks, model: Any, step: Callable[[], int]) -> AdapterSync:
        name = self.adapter
        assert self._pool and name

        def next_version() -> int:
            version = (self._step or step)() + self._is_sending_best  # The best model follows the last step.
            self._expect_record(version, name)
            self._sent = version, self._sync_began
            return version

        return AdapterSync(ranks, model, name, self._pool, self._options, next_version)

    def _attach_for_adapters(self, trainer: Any, model: Any) -> None:
        if not self._pool:
            raise ValueError("TRL sends only the adapter, because the engines have LoRA enabled, and that needs pool")
        self._name_adapter(trainer)
        ranks = self._join_ranks(model, trainer.processing_class, shares_run=True)
        adapters = self._make_adapter_sync(ranks, model, lambda: int(trainer.state.global_step))
        if not ranks.rank:
            adapters.attach_to_trainer(trainer)
        Replacement("TRL", trainer, "_sync_weight_lora", partial(self._sync_adapter, adapters)).check_before("training_step")

    def _sync_adapter(self, adapters: AdapterSync, original: Callable[..., Any], *args: Any) -> Any:
        self._note_sending()
        adapters.prepare()
        self.published, self._sync_began = adapters.base, time.monotonic()
        result = original(*args)
        self._note_release()
        return result

    @contextmanager
    def _resuming_after_errors(self) -> Iterator[None]:
        """A pool that stayed paused would hold back the rollouts of this job, which might then never reach the step that raises
        the error, and those of a job that has taken over the run."""
        try:
            yield
        except Exception:
            if self._pool and is_first_rank(self._options.get("group")):
                with suppress(Exception):  # The first error is the one to report.
                    self._pool.resume()
            raise

    def _attach_for_weights(self, trainer: Any, model: Any, ranks: Ranks) -> None:
        held = find("TRL", "trl.trainer.async_grpo_trainer", "_iter_vllm_named_params")

        def tensors(merged: Callable[[], Tensors]) -> Tensors:
            """This is the one function of a transfer that TRL calls on every rank."""
            self._note_sending()
            stream = merged() if hasattr(model, "peft_config") else checkpoint_tensors(model, held(model))
            if not ranks.rank:
                return stream
            ranks.publish(stream, background=True)
            if self._wait:
                ranks.wait()
            return ()

        def train(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            with first_rank_may_wait():  # It waits for the last step in destroy().
                result = original(*args, **kwargs)
                if ranks.rank:
                    ranks.wait()
            return result

        Replacement("TRL", trainer, "_streaming_iter", tensors).check_before("training_step")
        Replacement("TRL", trainer, "train", train)

    def init_weight_transfer(self) -> None:
        self._open()
        if self._pool:
            self._pool.resume()  # An earlier job may have left it paused.

    def pause(self) -> None:
        """Each island pauses by itself, for the milliseconds of its commit. TRL labels new requests with the next version
        from now on, so the pool holds them back until it is served."""
        self._finish_update()
        if self._pool:
            self._pool.pause(ends_with_job=True)

    def send_weights(self, iterator: Tensors) -> None:
        began = time.monotonic()
        self._finish_update()
        number = self._step() + self._is_sending_best if self._step else None  # The best model follows the last step.
        resumes = number is not None and (not self.published or number < self.published.version)
        with self._resuming_after_errors():
            if self._ranks:
                version = self._ranks.publish(iterator, number, partial=self._partial, rewind=resumes, background=True)
                self._sent = version, began
                self._expect_record(version)
            else:
                publish_gathered(self._open(), iterator, number, self._partial, resumes)

    def _note_release(self) -> None:
        """The trainer goes on."""
        sent, self._sent = self._sent, None
        if sent:
            self._records.note_wait(sent[0], time.monotonic() - sent[1])

    def _serve(self) -> Published:
        with self._resuming_after_errors():
            self.published = self._open().wait()
            wait_served(self._gates, self.published, self._timeout, self._token_file)
            if self._pool:
                self._pool.wait_served(self.published)
                self._pool.resume()
        return self.published

    def _finish_update(self) -> None:
        update, self._update = self._update, None
        if update:
            result_of(update)

    def resume(self) -> None:
        if self._wait:
            self._serve()
        else:
            self._update = in_background(self._serve)
        self._note_release()

    def _sync_weights(self, generation: Any, ranks: Ranks, _original: object) -> None:
        self._note_sending()
        model, gathered = generation.model, find("TRL", generation, "_iter_model_params _iter_named_params")
        tensors = checkpoint_tensors(model, model.state_dict().items() if has_plain_shards(model) else gathered())
        if ranks.rank:
            ranks.publish(tensors, background=True)
            ranks.wait()
        else:
            self.send_weights(tensors)
            done = self._serve()
            self._note_release()
            generation.vllm_client.session.headers[ACCEPT] = f"run={done.run}, min={done.version}"

    def _step_of(self, generation: Any, transfers: Iterator[int]) -> int:
        """The transfers are counted instead if the generation belongs to no trainer."""
        for trainer in self._trainers:
            if getattr(trainer, "vllm_generation", None) is generation:
                return int(trainer.state.global_step)
        return next(transfers)

    def _connect(self, original: Callable[[Any], None], generation: Any) -> None:
        if generation.mode != "server":
            logging.getLogger("godwit").warning('godwit: nothing will be published, because the trainer lacks vllm_mode="server"')
            return original(generation)
        # TRL can choose between the adapter and merged weights only once an engine answers, and engines need a run to start.
        may_send_adapter = bool(self._pool) and hasattr(generation.model, "peft_config") and hasattr(generation, "lora_sync")
        if may_send_adapter:
            self._name_adapter(generation)
        ranks = self._join_ranks(generation.model, generation.processing_class, shares_run=may_send_adapter)
        self._generations.add(generation)
        with waiting_for_fleet(self._pool, "an island"):
            if ranks.rank:
                original(generation)
            else:
                self._connect_client(original, generation)
        send: Callable[..., None]
        if may_send_adapter and generation.lora_sync:  # TRL has just chosen that, on all ranks.
            adapters = self._make_adapter_sync(ranks, generation.model, partial(self._step_of, generation, count()))
            if not ranks.rank:
                adapters.attach_to_generation(generation)
            send = partial(self._sync_adapter, adapters)
        else:
            if may_send_adapter:
                self._check_merging()
                ranks = self._join_ranks(generation.model, generation.processing_class)
            send = partial(self._sync_weights, generation, ranks)
        if self._waits and not ranks.rank:
            send = self._waits.publishing()(send)
        sync = Replacement("TRL", generation, "sync_weights", send)
        sync.check_before("generate", lambda: generation.model.training)  # A script may generate before it trains.
        self._let_wait(generation, sync_weights=_VERSION, generate="rollouts")

    def _connect_client(self, original: Callable[[Any], None], generation: Any) -> None:
        if self._waits:
            Replacement("TRL", generation, "generate", self._waits.wait)
        client = find("TRL", _GENERATION, "VLLMClient")
        # Which of these two prepares for NCCL depends on the releases of TRL and vLLM.
        without_nccl = type("Client", (client,), dict.fromkeys(("init_communicator", "_check_weight_transfer"), lambda *_, **__: None))
        with Replacement("TRL", _GENERATION, "VLLMClient", lambda _, *args, **kwargs: without_nccl(*args, **kwargs)):
            original(generation)
        follow_rollbacks(find("TRL", generation.vllm_client, "session"), self._timeout)
        if self._pool:
            spread_batches(generation.vllm_client)
        self.init_weight_transfer()

    @contextmanager
    def replacing_nccl(self) -> Iterator[None]:
        """A GRPOTrainer with vllm_mode="server" that is made inside this block sends its weights through this transfer,
        and spreads the prompts of each step over the pool's islands.
        TRL names vLLM's NCCL engine directly, so vLLM's registry of weight transfers cannot be used."""
        def init(original: Callable[..., None], trainer: Any, *args: Any, **kwargs: Any) -> None:
            def sync() -> None:  # TRL makes the generation after this constructor has run, and the block may make other trainers too.
                if getattr(trainer, "vllm_generation", None) in self._generations:
                    trainer.vllm_generation.sync_weights()

            original(trainer, *args, **kwargs)
            self._trainers.add(trainer)
            self._send_last_step_of(trainer, sync)

        constructor = Replacement("TRL", find("TRL", "transformers", "Trainer"), "__init__", init)
        try:
            with Replacement("TRL", find("TRL", _GENERATION, "VLLMGeneration"), "_init_vllm", self._connect):
                yield
        finally:
            constructor.restore()

    def destroy(self) -> None:
        try:
            self._finish_update()
        finally:
            if not self._ranks and (publisher := self._publisher):  # TRL tells only one of several ranks, which need each other.
                self._publisher = None
                publisher.close()
