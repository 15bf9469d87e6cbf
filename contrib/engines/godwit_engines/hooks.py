"""Compares the plugin's tables of hooks with the installed engines, and prints each missing row.

It only reads the engines' files, so it needs no GPU and none of their dependencies. An unpacked wheel on PYTHONPATH is enough. The
exit status is 1 if a row is missing, and 2 if there is no such engine.
"""

from __future__ import annotations

import argparse
import sys

from .base.hooks import Table
from .for_sglang import hooks as sglang_hooks
from .for_vllm import hooks as vllm_hooks

_TABLES = {"vllm": vllm_hooks.TABLE, "sglang": sglang_hooks.TABLE}


def _report(table: Table) -> int:
    """Returns the number of missing rows."""
    lost = table.lost()
    rows, missing = [row for loss in table.losses for row in loss.rows], sum(len(loss.missing) for loss in lost)
    found = sum(map(bool, rows))
    print(f"{table.title} {table.sources.version or 'of an unknown release'}: {found} rows found, {missing} missing, "
          f"and {len(rows) - found - missing} for other releases")
    for loss in lost:
        print(f"  {loss.text}, without:")
        for row in loss.missing:
            print(f"    {row.path}\n      {row.purpose}")
    return missing


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m godwit_engines.hooks", description=__doc__)
    parser.add_argument("engine", nargs="?", choices=list(_TABLES), help="default: each one that is installed")
    engine = parser.parse_args().engine
    tables = [table for name, table in _TABLES.items() if engine in (None, name) and table.sources.directory]
    if not tables:
        parser.error(f"{sys.executable} cannot find {engine or 'vllm or sglang'}; use the Python of the engine's environment")
    return int(sum(map(_report, tables)) > 0)


if __name__ == "__main__":
    sys.exit(main())
