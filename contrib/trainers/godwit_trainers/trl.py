"""TRL's AsyncGRPOTrainer: the five methods of its weight transfer (WeightTransferProtocol).

    WeightTransfer("my-run", checkpoint=folder, pool="http://127.0.0.1:8000", wait=False).attach(trainer)

If it is only assigned to trainer.weight_transfer, the main process publishes everything, and the model's configuration is
not checked.
For the synchronous GRPOTrainer, see WeightTransfer.replacing_nccl.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

from torch.distributed.tensor import DTensor

from godwit import Published, Publisher

from .common import Tensors, in_background, publish_gathered, result_of, wait_served
from .pool import Pool
from .ranks import Ranks, check_model


class WeightTransfer:
    """gates: those that must serve a version before training goes on; TRL counts staleness as if all did.
    pool, token_file: likewise, as Pool takes them. The pool is also paused during each transfer.
    step: returns the trainer's step, which then is the version's number, also after a resume. Without it transfers are counted.
    partial: for releases that leave frozen tensors out.
    wait: if it is False, an asynchronous trainer goes on while the version is encoded and spread, which needs `pool`.
    Other options are those of Ranks."""

    def __init__(self, run: str | None = None, *, gates: Sequence[str] = (), partial: bool = False, timeout: float = 600,
                 pool: str | None = None, token_file: str | None = None, step: Callable[[], int] | None = None,
                 wait: bool = True, **options: Any) -> None:
        if not wait and not pool:
            raise ValueError("wait=False needs pool, which holds requests back until the version is served")
        self._step, self._wait = step, wait
        self._ranks: Ranks | None = None
        self._update: Future[Published] | None = None
        self._pool = Pool(pool, token_file, timeout) if pool else None
        self._run, self._gates, self._partial, self._timeout, self._options = run, gates, partial, timeout, options
        self._publisher: Publisher | None = None
        self.published: Published | None = None

    def _open(self) -> Publisher:
        if not self._publisher:
            self._publisher = Publisher(self._run, timeout=self._timeout, **self._options)
        return self._publisher

    def _share(self, model: Any, processor: Any, gathered: Callable[[], Tensors],
               held: Callable[[], Tensors]) -> Callable[[], Tensors]:
        """Returns what replaces `gathered`, the one function of a transfer that TRL calls on every rank."""
        check_model(self._options, model, processor, sends_token_ids=True)
        if not self._ranks:
            self.destroy()
            self._ranks = Ranks(self._run, timeout=self._timeout, **self._options)
            self._publisher = self._ranks.publisher

        def tensors() -> Tensors:
            has_shards = not hasattr(model, "peft_config") and any(isinstance(p, DTensor) for p in model.parameters())
            stream = held() if has_shards else gathered()
            if not self._ranks or not self._ranks.rank:
                return stream
            self._ranks.publish(stream)
            return ()

        return tensors

    def attach(self, trainer: Any) -> None:
        """Call it on every rank of an AsyncGRPOTrainer. Each rank then publishes its share."""
        from trl.trainer import async_grpo_trainer

        model = trainer.accelerator.unwrap_model(trainer.model)
        trainer._streaming_iter = self._share(model, trainer.processing_class, trainer._streaming_iter,
                                              lambda: async_grpo_trainer._iter_vllm_named_params(model))
        if trainer.accelerator.is_main_process:
            trainer.weight_transfer = self

    def init_weight_transfer(self) -> None:
        self._open()
        if self._pool:
            self._pool.resume()  # An earlier job may have failed during a transfer.

    def pause(self) -> None:
        """Each island pauses by itself, for the milliseconds of its commit. TRL labels new requests with the next version
        from now on, so the pool holds them back until it is served."""
        self._finish_update()
        if self._pool:
            self._pool.pause()

    def send_weights(self, iterator: Tensors) -> None:
        self._finish_update()
        number = self._step() if self._step else None
        resumes = number is not None and (not self.published or number < self.published.version)
        if self._ranks:
            self._ranks.publish(iterator, number, partial=self._partial, rewind=resumes)
        else:
            publish_gathered(self._open(), iterator, number, self._partial, resumes)

    def _serve(self) -> Published:
        self.published = self._open().wait()
        wait_served(self._gates, self.published, self._timeout)
        if self._pool:
            self._pool.wait_served(self.published)
            self._pool.resume()
        return self.published

    def _serve_or_release(self) -> Published:
        try:
            return self._serve()
        except Exception:
            assert self._pool
            self._pool.resume()  # The trainer would otherwise wait for rollouts, and never reach the step that raises the error.
            raise

    def _finish_update(self) -> None:
        update, self._update = self._update, None
        if update:
            result_of(update)

    def resume(self) -> None:
        if self._wait:
            self._serve()
        else:
            self._update = in_background(self._serve_or_release)

    @contextmanager
    def replacing_nccl(self) -> Iterator[None]:
        """A GRPOTrainer with vllm_mode="server" that is made inside this block sends its weights through this transfer."""
        from trl.generation import vllm_generation

        transfer, stock = self, vllm_generation.VLLMClient

        class Client(stock):  # type: ignore[misc, valid-type]
            def init_communicator(self, device: object = None) -> None:
                transfer.init_weight_transfer()

            def update_named_params(self, metadata: object, named_params: Tensors) -> None:
                transfer.send_weights(named_params)
                done = transfer._serve()
                self.session.headers["Policy-Version-Accept"] = f"run={done.run}, min={done.version}"

            def reset_prefix_cache(self) -> None:
                """Islands never reuse the cache of an earlier version."""

        def connect(generation: Any) -> None:
            def held() -> Tensors:
                return ((generation._fix_param_name_to_vllm(name), p) for name, p in generation.model.named_parameters())

            if generation.mode == "server":
                generation._iter_named_params = self._share(generation.model, generation.processing_class,
                                                            generation._iter_named_params, held)
                generation._weight_metadata = []  # TRL would otherwise gather the model once more to list its tensors.
            stock_connect(generation)

        stock_connect = vllm_generation.VLLMGeneration._init_vllm
        vllm_generation.VLLMClient, vllm_generation.VLLMGeneration._init_vllm = Client, connect
        try:
            yield
        finally:
            vllm_generation.VLLMClient, vllm_generation.VLLMGeneration._init_vllm = stock, stock_connect

    def destroy(self) -> None:
        try:
            self._finish_update()
        finally:
            if not self._ranks and (publisher := self._publisher):  # TRL tells only one of several ranks, which need each other.
                self._publisher = None
                publisher.close()
