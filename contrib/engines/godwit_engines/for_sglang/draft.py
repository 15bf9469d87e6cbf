"""Makes SGLang speculate with the run's EAGLE-3 draft model (base/run_draft.py) if its options name no other."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..base import run_draft
from . import hooks

__all__ = ["always_map_tokens", "install", "place_token_map", "refresh_copies"]


def _choose_draft(arguments: Any, original: Callable[[Any], None]) -> None:
    is_wanted = str(hooks.ALGORITHM.of(arguments)).upper() == "EAGLE3" and not hooks.GIVEN_DRAFT.of(arguments)
    if is_wanted and (directory := run_draft.directory_for(arguments.model_path)):
        if hooks.STAGES.of(arguments) > 1:
            raise ValueError("godwit: the run's draft model cannot follow versions in a pipeline, whose last stage would keep its "
                             "first copy of the policy's embedding; leave out --pp-size or --speculative-algorithm")
        hooks.DECLARE.get()(arguments, "godwit", **{hooks.GIVEN_DRAFT.attribute: directory})
    original(arguments)


def install() -> None:
    if hooks.RUN_DRAFT:
        hooks.ADD_STEP.get()(hooks.FIND_MODELS.attribute)(_choose_draft)


def place_token_map(model: Any, device: Any, served: Any = None) -> None:
    """After each load. A draft makes its table of token IDs from `d2t` in host memory, and its worker keeps that table.

    The worker would copy it to the GPU, where no update could find it. `served` is the table that the worker already has."""
    if (made := hooks.TOKEN_MAP.find(model)) is not None:
        hooks.TOKEN_MAP.set(model, made.to(device) if served is None else served.copy_(made))


def always_map_tokens(original: Callable[[Any], None], worker: Any) -> None:
    """Rejection sampling skips a table that changes no ID, but a later version's table may."""
    original(worker)
    hooks.MAPS_TOKENS.set(worker, hooks.WORKER_TOKEN_MAP.of(worker) is not None)


def refresh_copies(scheduler: Any) -> None:
    """Renews the copies of the policy's head that SGLang renews after its own updates, such as DFlash's of the frequent tokens."""
    if hooks.DRAFT_COPIES and (worker := hooks.SPEC_WORKER.of(scheduler)) is not None:
        hooks.REFRESH_COPIES.of(worker)()
