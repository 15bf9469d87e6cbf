"""A rank of prime-rl's trainer, which publishes each step from memory.

prime-rl's own marker files tell its orchestrator of each version. The ranks never wait for the fleet here: they wait for the
orchestrator before the next version, and prime-rl does that outside of collective calls.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from prime_rl.trainer.lora import policy_state_dict
from prime_rl.transports.weights.sender.base import WeightSender
from prime_rl.utils import weights

from ._replacing import Replacement, find
from .common import gathered
from .ranks import Ranks, together


def _checkpoint_tensors(model: Any, state: dict[str, torch.Tensor]) -> Iterator[tuple[str, torch.Tensor]]:
    """prime-rl's own layouts, such as that of its experts, can be converted only in whole layers, so each of those is gathered."""
    state = {weights.resolve_fqn(model, key): tensor for key, tensor in state.items()}
    if not (hasattr(model, "is_prime_state_dict") and model.is_prime_state_dict(state)):
        yield from state.items()
        return
    for names in weights.group_by_layer(state).values():
        yield from model.convert_to_hf({name: gathered(state[name]) for name in names}).items()


class Sender(WeightSender):
    def __init__(self, output_dir: Path, timeout: int) -> None:
        super().__init__(output_dir, timeout)
        self._ranks, self._is_first = Ranks(), True

    def _broadcast(self, model: Any, step: int, step_dir: Path) -> None:
        """A job's first version rewinds the run if that has gone further. Frozen n-gram tables keep the checkpoint's bits."""
        state = policy_state_dict(model)
        sent = weights.drop_frozen_ngram_tables(model, state)
        self._ranks.publish(_checkpoint_tensors(model, sent), step, partial=len(sent) < len(state), rewind=self._is_first,
                            background=True)
        together(self._ranks.wait)
        self._is_first = False


def install() -> None:
    Replacement("prime-rl", "prime_rl.transports.weights.sender", "setup_weight_sender",
                lambda _original, output_dir, config, *_, **__: Sender(output_dir, config.timeout))


if __name__ == "__main__":
    install()
    find("prime-rl", "prime_rl.trainer.rl.train", "main")()
