#!/usr/bin/python3
"""The plugin's packages import only those below them, its modules form no cycle, and its shared packages import no engine
(contrib/engines/README, "Packages")."""

import ast
import graphlib
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(os.environ.get("top_srcdir", Path(__file__).parents[2])) / "contrib/engines/godwit_engines"
SHARED = ["base", "serve", "trace", "plan", "verify", "follow"]
MAY_IMPORT = {
    "base": [],
    "serve": ["base"],
    "trace": ["base"],
    "plan": ["base", "trace"],
    "verify": ["base", "trace", "plan"],
    "follow": ["base", "trace", "plan", "verify"],
    "for_vllm": SHARED,
    "for_sglang": SHARED,
    "trial": [*SHARED, "for_vllm", "for_sglang"],
}
"""The modules at the top are the public ones and the engines' entry points. They may import everything."""
MAY_IMPORT_ENGINE = {"vllm": ("", "trial", "for_vllm"), "sglang": ("", "trial", "for_sglang")}
RUN_DRAFT = ROOT / "base/run_draft.py"
"""What the adapters share about the run's draft model. The other shared modules must treat that like any model."""


def package_of(file: Path) -> str:
    return "" if file.parent == ROOT else file.relative_to(ROOT).parts[0]


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Imports that only type checkers see do not count."""
    for child in ast.iter_child_nodes(node):
        if not (isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING"):
            yield child
            yield from statements(child)


def imported_files(file: Path, node: ast.ImportFrom) -> Iterator[Path]:
    base = file.parents[node.level - 1].joinpath(*(node.module or "").split("."))
    for alias in node.names:
        candidates = base / f"{alias.name}.py", base.with_suffix(".py"), base / "__init__.py"
        yield next((path for path in candidates if path.exists()), base)


def absolute_imports(node: ast.AST) -> list[str]:
    """A string counts if it is spelled like the name of a module within an engine, as import_module and sys.modules take them."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        return [] if node.level else [node.module]
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("import_module", "__import__")):
        return [argument.value for argument in node.args if isinstance(argument, ast.Constant)]
    return re.findall(r"^(?:vllm|sglang)\.[\w.]+$", node.value) if isinstance(node, ast.Constant) and type(node.value) is str else []


def faults() -> Iterator[str]:
    graph: dict[Path, set[Path]] = {}
    for file in sorted(ROOT.rglob("*.py")):
        own, graph[file] = package_of(file), set()
        if own and own not in MAY_IMPORT:
            yield f"{file}: the package {own} has no place in the order"
            continue
        for node in statements(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom) and node.level:
                graph[file].update(imported_files(file, node))
            knows_draft = RUN_DRAFT in graph[file] or "godwit._draft" in absolute_imports(node)
            if knows_draft and isinstance(node, ast.Import | ast.ImportFrom) and own in SHARED and file != RUN_DRAFT:
                yield f"{file}:{node.lineno}: only the adapters may know the run's draft model"
            for package in (name.partition(".")[0] for name in absolute_imports(node)):
                if package == ROOT.name:
                    yield f"{file}:{node.lineno}: imports within the plugin must be relative"
                elif own not in MAY_IMPORT_ENGINE.get(package, [own]):
                    yield f"{file}:{node.lineno}: {own} may not import {package}"
        for other in sorted(graph[file]):
            if not other.is_file():
                yield f"{file} imports {other}, which does not exist"
            elif own and package_of(other) not in (own, *MAY_IMPORT[own]):
                yield f"{file} imports {other}: {own} may not use {package_of(other) or 'a module at the top'}"
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        yield "a cycle of imports: " + ", ".join(str(file.relative_to(ROOT)) for file in error.args[1])


if __name__ == "__main__":
    found = list(faults())
    print(*found, f"{len(found)} faults in the plugin's imports", sep="\n")
    sys.exit(bool(found))
