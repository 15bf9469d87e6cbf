"""Imports the plugin's inner modules for mock engines, which also run with the plugin of release 0.5.0."""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from types import ModuleType

RELEASED_NAMES = {"base.turns": "turns", "base.stream": "_stream", "serve.resumption": "resumption"}


def plugin_module(name: str) -> ModuleType:
    return import_module(f"godwit_engines.{name if find_spec('godwit_engines.base') else RELEASED_NAMES[name]}")
