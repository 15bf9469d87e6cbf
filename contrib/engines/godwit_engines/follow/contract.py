"""Turns the rows that an engine's table of hooks lacks into the way in which the engine starts (base/hooks.py)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, NoReturn

import godwit

from ..base.hooks import Loss, Outcome, Table
from ..base.notices import Notices
from ..plan.loading import SOCKET

__all__ = ["Terms", "check_hooks", "refuse"]


@dataclass(frozen=True)
class Terms:
    unsupported: str
    """For Setup.unsupported. It is empty if weights may be patched in place."""
    no_reload: str
    """For Session.refuse_reloads. It is empty if the engine may reload."""
    lost: str
    """For Setup.lost."""


def refuse(loss: Loss, options: Mapping[str, Any] | None) -> NoReturn:
    """Ends the engine's start. `options` are its --model-loader-extra-config."""
    text = f"{loss.table.describe([loss])}. Upgrade Godwit, or use a release of {loss.table.title} that it was tested with."
    Notices(str((options or {}).get("socket", SOCKET))).set(godwit.Notice.HOOK_REQUIRED, text)
    raise RuntimeError(f"godwit: {text}")


def check_hooks(table: Table, options: Mapping[str, Any], uses: Callable[[], Collection[str]]) -> Terms:
    """Raises if the engine must not start. `uses` returns those of the losses' `only_with` that apply to this engine."""
    lost = table.lost()
    for loss in lost:
        if loss.outcome_with(()) is Outcome.REFUSAL:  # The settings that `uses` reads may be among its rows.
            refuse(loss, options)
    used = uses()
    worst = max(lost, key=lambda loss: loss.outcome_with(used), default=None)
    if worst is None or (outcome := worst.outcome_with(used)) is Outcome.FEATURE:
        return Terms("", "", table.describe(lost))
    if outcome is Outcome.REFUSAL:
        refuse(worst, options)
    return Terms(f"this release, which lacks {table.lack([worst])}",
                 "a reload is not safe without that" if outcome is Outcome.RESTART else "",
                 table.describe([loss for loss in lost if loss is not worst]))
