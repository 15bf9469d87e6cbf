"""Keeps health checks out of SGLang's log of batches, as serve/polls.py keeps them out of its access log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from . import hooks

__all__ = ["report_unless_health_check"]


def report_unless_health_check(original: Callable[..., Any], reporter: Any, batch: Any, *args: Any, **kwargs: Any) -> Any:
    """SGLang answers /health by generating a token, and its scheduler would log a line for each such batch."""
    if not (batch is not None and batch.reqs and all(map(hooks.IS_HEALTH_CHECK.get(), batch.reqs))):
        return original(reporter, batch, *args, **kwargs)
    with hooks.LOGS_BATCHES.replaced(False, reporter):
        return original(reporter, batch, *args, **kwargs)
