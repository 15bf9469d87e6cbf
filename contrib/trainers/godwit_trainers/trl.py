"""TRL's AsyncGRPOTrainer: the five methods of its weight transfer (WeightTransferProtocol).

    trainer.weight_transfer = WeightTransfer("my-run", checkpoint=folder, pool="http://127.0.0.1:8000")

Releases that have the argument take it as weight_transfer=. TRL calls it on the main process alone.
For the synchronous GRPOTrainer, see WeightTransfer.replacing_nccl.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from godwit import Published, Publisher

from .common import Tensors, publish_gathered, wait_served
from .pool import Pool


class WeightTransfer:
    """gates: those that must serve a version before training goes on; TRL counts staleness as if all did.
    pool, token_file: likewise, as Pool takes them. The pool is also paused during each transfer.
    step: returns the trainer's step, which then is the version's number, also after a resume. Without it transfers are counted.
    partial: for releases that leave frozen tensors out. Other options are Publisher's."""

    def __init__(self, run: str | None = None, *, gates: Sequence[str] = (), partial: bool = False, timeout: float = 600,
                 pool: str | None = None, token_file: str | None = None, step: Callable[[], int] | None = None,
                 **options: Any) -> None:
        self._step = step
        self._pool = Pool(pool, token_file, timeout) if pool else None
        self._run, self._gates, self._partial, self._timeout, self._options = run, gates, partial, timeout, options
        self._publisher: Publisher | None = None
        self.published: Published | None = None

    def _open(self) -> Publisher:
        if not self._publisher:
            self._publisher = Publisher(self._run, timeout=self._timeout, **self._options)
        return self._publisher

    def init_weight_transfer(self) -> None:
        self._open()
        if self._pool:
            self._pool.resume()  # An earlier job may have failed during a transfer.

    def pause(self) -> None:
        """Each island pauses by itself, for the milliseconds of its commit. TRL labels new requests with the next version
        from now on, so the pool holds them back until it is served."""
        if self._pool:
            self._pool.pause()

    def send_weights(self, iterator: Tensors) -> None:
        number = self._step() if self._step else None
        resumes = number is not None and (not self.published or number < self.published.version)
        publish_gathered(self._open(), iterator, number, self._partial, resumes)

    def resume(self) -> None:
        self.published = self._open().wait()
        wait_served(self._gates, self.published, self._timeout)
        if self._pool:
            self._pool.wait_served(self.published)
            self._pool.resume()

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
                transfer.resume()
                assert transfer.published
                self.session.headers["Policy-Version-Accept"] = f"run={transfer.published.run}, min={transfer.published.version}"

            def reset_prefix_cache(self) -> None:
                """Islands never reuse the cache of an earlier version."""

        vllm_generation.VLLMClient = Client
        try:
            yield
        finally:
            vllm_generation.VLLMClient = stock

    def destroy(self) -> None:
        publisher, self._publisher = self._publisher, None
        if publisher:
            publisher.close()
