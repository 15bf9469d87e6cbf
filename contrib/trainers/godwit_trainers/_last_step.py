"""Publishes the weights with which a trainer of transformers ends, for hooks that leave it to the trainer when to send them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from transformers import TrainerCallback


def has_loaded_best_model(args: Any, state: Any) -> bool:
    """Whether the trainer has replaced its last step's weights with an earlier checkpoint. They then need a version of their own."""
    if not getattr(args, "load_best_model_at_end", False) or state.best_model_checkpoint is None:
        return False
    return bool(state.best_global_step != state.global_step)


class LastStep(TrainerCallback):
    """TRL sends a step only before the next rollout, or every few steps, so it would never send the last ones.

    Every rank has one. `send` is told whether the weights are those of the best checkpoint."""

    def __init__(self, send: Callable[[bool], None]) -> None:
        self._send = send
        self.has_unsent_step = False

    def add_to(self, trainer: Any) -> None:
        """It comes first, because the other callbacks may send the step, or evaluate what the islands serve."""
        trainer.callback_handler.callbacks.insert(0, self)

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self.has_unsent_step = True

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        is_best = has_loaded_best_model(args, state)
        if self.has_unsent_step or is_best:
            self._send(is_best)
