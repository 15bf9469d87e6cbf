"""TRL's AsyncGRPOTrainer: the five methods of its weight transfer (WeightTransferProtocol).

    trainer.weight_transfer = WeightTransfer("my-run", checkpoint=folder, gates=["http://gate:8100"])

Releases that have the argument take it as weight_transfer=. TRL calls it on the main process alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from godwit import Published, Publisher

from .common import Tensors, publish_gathered, wait_served


class WeightTransfer:
    """gates: those that must serve a version before training goes on; TRL counts staleness as if all did.
    partial: for releases that leave frozen tensors out. Other options are Publisher's."""

    def __init__(self, run: str | None = None, *, gates: Sequence[str] = (), partial: bool = False, timeout: float = 600,
                 **options: Any) -> None:
        self._run, self._gates, self._partial, self._timeout, self._options = run, gates, partial, timeout, options
        self._publisher: Publisher | None = None
        self.published: Published | None = None

    def _open(self) -> Publisher:
        if not self._publisher:
            self._publisher = Publisher(self._run, timeout=self._timeout, **self._options)
        return self._publisher

    def init_weight_transfer(self) -> None:
        self._open()

    def pause(self) -> None:
        """Each island pauses by itself, for the milliseconds of its commit."""

    def send_weights(self, iterator: Tensors) -> None:
        publish_gathered(self._open(), iterator, partial=self._partial)

    def resume(self) -> None:
        self.published = self._open().wait()
        wait_served(self._gates, self.published, self._timeout)

    def destroy(self) -> None:
        publisher, self._publisher = self._publisher, None
        if publisher:
            publisher.close()
