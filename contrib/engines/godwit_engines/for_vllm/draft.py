"""Makes vLLM speculate with the run's EAGLE-3 draft model (base/run_draft.py) if its options name no other."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from ..base import run_draft
from ..follow.contract import refuse
from . import hooks

__all__ = ["install", "keep_own_layers"]


def _choose_draft(original: Callable[..., Any], arguments: Any, *args: Any, **kwargs: Any) -> Any:
    given = hooks.SPECULATION.of(arguments) or {}
    method = hooks.SPEC_METHOD.read(arguments) or given.get("method")
    model = hooks.SPEC_MODEL.read(arguments) or given.get("model")
    if method == "eagle3" and not model and (directory := run_draft.directory_for(arguments.model)):
        if not hooks.RUN_DRAFT:
            refuse(hooks.RUN_DRAFT, hooks.OPTIONS.of(arguments))
        hooks.SPECULATION.set(arguments, given | {"model": directory})
    return original(arguments, *args, **kwargs)


def _list_policy(original: Callable[..., dict[str, Any]], *args: Any, **kwargs: Any) -> dict[str, Any]:
    """vLLM would take the draft's lm_head for the policy's, and then not tie that to the embedding."""
    return dict(run_draft.policy_tensors(original(*args, **kwargs).items()))


@cache
def keep_own_layers() -> None:
    """vLLM drops a draft's embedding or head that equals the policy's. The next version's may not, so the two stay apart.

    With nothing to compare, vLLM shares only the layers that the draft's checkpoint lacks."""
    hooks.SHOULD_SHARE.wrap(lambda original, draft, flag, *layers: original(draft, flag, None, None))


def install() -> None:
    if hooks.STORED_TENSORS:
        hooks.STORED_TENSORS.wrap(_list_policy)
    if hooks.CONFIGURE_DRAFT and hooks.SPECULATION:
        hooks.CONFIGURE_DRAFT.wrap(_choose_draft)
