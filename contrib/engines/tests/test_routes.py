#!/usr/bin/env python3
"""The routes that vLLM and SGLang serve are those that tests/unit/layers/gate/engine_routes.def lists, by which the gate's table is checked.
Read from their sources: what a server registers depends on how it is started. Needs both: make check-engines."""

from __future__ import annotations

import ast
import importlib.util
import re
import sys
from collections.abc import Iterator
from pathlib import Path

LIST = Path(__file__).resolve().parents[3] / "tests/unit/layers/gate/engine_routes.def"
METHODS = {"get", "post", "put", "delete", "patch", "head", "options"}
SOURCES = {"VLLM": ("vllm", "entrypoints"), "SGLANG": ("sglang", "srt/entrypoints")}
# Servers beside the engine's, and a route that is given by the environment alone.
ELSEWHERE = {"dp_supervisor.py", "preload.py"}


def text_of(node: ast.expr) -> str | None:
    """A path as it is written, or the default of one that the environment can change."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value
    if isinstance(node, ast.Call) and len(node.args) == 2:
        return text_of(node.args[1])
    return None


def routes_of(call: ast.Call) -> Iterator[tuple[str, str]]:
    """(method, path) of app.get(path), router.api_route(path, methods=[…]) and their like."""
    on = call.func
    if not (isinstance(on, ast.Attribute) and isinstance(on.value, ast.Name) and on.value.id.endswith(("app", "router"))):
        return
    path = text_of(call.args[0]) if call.args else None
    if path is None:
        return
    path = re.sub(r"\{[^}]*\}", "x", path)
    if on.attr in METHODS:
        yield on.attr.upper(), path
    elif on.attr in ("websocket", "mount"):
        yield "GET", path
    elif on.attr in ("api_route", "add_api_route"):
        for word in call.keywords:
            if word.arg == "methods" and isinstance(word.value, ast.List):
                yield from ((method, path) for method in map(text_of, word.value.elts) if method)


def served(package: str, folder: str) -> set[tuple[str, str]]:
    spec = importlib.util.find_spec(package)
    assert spec and spec.submodule_search_locations, f"{package} is not installed"
    files = [f for f in (Path(spec.submodule_search_locations[0]) / folder).rglob("*.py") if f.name not in ELSEWHERE]
    return {route for f in files for node in ast.walk(ast.parse(f.read_text())) if isinstance(node, ast.Call)
            for route in routes_of(node)}


def main() -> None:
    rows = re.findall(r'^ENGINE_ROUTE\((\w+), "(\w+)", "([^"]+)", \w+\)$', LIST.read_text(), re.MULTILINE)
    bad = 0
    for kind, where in SOURCES.items():
        listed, found = {(m, p) for k, m, p in rows if k == kind}, served(*where)
        assert len(found) > 50, found
        for what, odd in (("is new", found - listed), ("is gone", listed - found)):
            for method, path in sorted(odd, key=lambda route: route[1]):
                print(f"{kind}: {method} {path} {what}")
                bad += 1
        print(f"{kind}: {len(found)} routes")
    sys.exit(bad != 0)


if __name__ == "__main__":
    main()
