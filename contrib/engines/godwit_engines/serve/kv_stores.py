"""Refuses a store of KV cache outside the engine that could give one version the keys and values of another. It needs no torch.

Godwit keeps the versions' caches apart by a salt in each request. A store that names its entries by their tokens alone ignores the
salt. Clearing it at a commit is not enough: running requests go on storing older values, and other engines switch at other times.
"""

from __future__ import annotations

import json
from collections.abc import Callable

__all__ = ["refuse_unless_trusted"]


def refuse_unless_trusted(store: str, name: str, remedy: str, trust: Callable[[str], bool] | None) -> None:
    """Raises ValueError. `trust` is None where the user has no such option."""
    if trust is not None and trust(name):
        return
    override = f' If it does, add "trust": {json.dumps([name])} to --model-loader-extra-config.' if trust is not None else ""
    raise ValueError(f"{store} is not known to respect a request's cache salt, so it could serve the KV cache of an older "
                     f"version. {remedy}.{override}")
