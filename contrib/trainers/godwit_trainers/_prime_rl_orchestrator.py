"""prime-rl's orchestrator, which waits until the pool serves each version that the trainer has published."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._replacing import Replacement, find
from .pool import Pool
from .waiting import watch

_COMPONENT = "prime_rl.components.orchestrator"
_POLL_S = 0.05


def install(client: Any) -> None:
    """`client` is prime-rl's configuration of its one endpoint. The imports wait until prime-rl has set up the environment."""
    from prime_rl.transports.weights.base import FINISHED_MARKER, RECEIVER_READY_MARKER, SENDER_READY_MARKER
    from prime_rl.transports.weights.receiver.base import WeightReceiver
    from prime_rl.utils.pathing import marker_exists

    class Receiver(WeightReceiver):
        async def receive(self, step: int) -> None:
            """A trainer that restarts empties the step's directory and offers the step again, so each offer is acknowledged."""
            directory = self.step_dir(step)
            while not marker_exists(directory / FINISHED_MARKER):
                if marker_exists(directory / SENDER_READY_MARKER) and not marker_exists(directory / RECEIVER_READY_MARKER):
                    with suppress(FileNotFoundError):
                        self._ack(step)
                await asyncio.sleep(_POLL_S)
            await asyncio.to_thread(pool.update, step)

        async def initialize(self) -> None:
            await asyncio.to_thread(pool.resume)  # An earlier job may have left it paused.

    pool = Pool(client.base_url.rstrip("/").removesuffix("/v1"))
    if token := os.environ.get(client.api_key_var):
        pool.headers = {"Authorization": f"Bearer {token}"}
    watch(pool)
    Replacement("prime-rl", "prime_rl.transports.weights.receiver", "setup_weight_receiver",
                lambda _original, *given, **named: Receiver(*given, **named))


def _start(original: Callable[..., None], title: str, config: Any, *given: Any, **named: Any) -> None:
    original(title, config, *given, **named)
    install(config.model.client)


if __name__ == "__main__":
    Replacement("prime-rl", _COMPONENT, "start_component", _start)
    find("prime-rl", _COMPONENT, "main")()
