"""Wraps SGLang's functions through its own registry of hooks. Each wrapper gets the original before that one's arguments."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from ..base.hooks import Hook

__all__ = ["register", "wrap_now"]


def register(wrappers: Mapping[Hook, Callable[..., Any]]) -> None:
    """For the entry point. SGLang applies them when it has loaded all plugins."""
    for row, wrapper in wrappers.items():
        HookRegistry.register(row.path, wrapper, HookType.AROUND)


def wrap_now(wrappers: Mapping[Hook, Callable[..., Any]]) -> None:
    """The registry silently skips a function that it has already wrapped for another plugin, so that one is wrapped directly."""
    originals = {row: row.get() for row in wrappers}
    register(wrappers)
    HookRegistry.apply_hooks()
    for row, wrapper in wrappers.items():
        if row.get() is originals[row]:
            row.wrap(wrapper)
