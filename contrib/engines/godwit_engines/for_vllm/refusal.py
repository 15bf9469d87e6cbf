"""Stands in for the adapter in a vLLM that lacks what the adapter needs, so that `--load-format godwit` fails with the reason."""

from __future__ import annotations

import logging
from typing import Any, NoReturn

from ..follow.contract import refuse
from . import hooks

__all__ = ["install"]


def _refuse(_kind: type, load_config: Any) -> NoReturn:
    refuse(hooks.ADAPTER, hooks.OPTIONS.find(load_config))


def install() -> None:
    """A vLLM that does not use Godwit still starts."""
    logging.getLogger("godwit.vllm").warning("godwit: %s.", hooks.TABLE.describe([hooks.ADAPTER]))
    if hooks.REGISTER_LOADER and hooks.BASE_LOADER:  # Otherwise vLLM says that it does not know the format.
        hooks.REGISTER_LOADER.get()("godwit")(type("Refusal", (hooks.BASE_LOADER.get(),), {"__new__": _refuse}))
