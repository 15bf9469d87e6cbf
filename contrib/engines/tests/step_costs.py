"""What a step costs in one of test_gpu_paths.py's cases, in the words of the manual's table, and that table itself."""

from __future__ import annotations

import re
from collections import Counter
from typing import Any

import torch
from served import TOP

MANUAL = TOP / "contrib/docs/engines.md"
QUANTISED = (torch.float8_e4m3fn, torch.uint8, torch.int8, torch.int32)
EXPERTS = re.compile(r"\.experts\.")


def _kind(name: str, root: Any) -> str:
    """Returns "" for a tensor that is neither a quantised weight nor a matrix of its scales."""
    if len(root.found.shape) < 2 or ".engram.embed." in name:
        return ""
    if "scale" in name.rpartition(".")[2]:
        return "scales"
    return "" if root.dtype not in QUANTISED else "experts" if EXPERTS.search(name) else "dense"


def cost_of(model: Any) -> str:
    """Takes the plugin's model. A kind of tensor counts as fast if less than a tenth of its host copies runs the loader."""
    roots = model.watched.roots
    total, copied, slow = Counter[str](), Counter[str](), Counter[str]()
    for name, root in roots.items():
        total[_kind(name, root)] += root.size * (getattr(model.plans[name].reason, "name", "") != "UNUSED")
    runs_loader = []
    for group in model.groups:
        if all(name.endswith(".weight_shape") for name in group.names):  # No step changes these.
            continue
        sizes = Counter[str]()
        for name in group.names:
            sizes[_kind(name, roots[name])] += roots[name].size
        if sizes["experts"] or sizes["dense"]:  # Their scales go with them.
            del sizes["scales"]
        copied += sizes
        if group not in model.fast_paths:
            slow += sizes
            runs_loader.append(sizes)
    if copied["scales"] < (total["experts"] + total["dense"]) / 100:
        del copied["scales"]
    kinds = [kind for kind in ("experts", "dense", "scales") if copied[kind]]
    slow_kinds = {kind for kind in kinds if slow[kind] >= copied[kind] / 10}
    parts = ["some " * (kind != "scales" and copied[kind] < 0.6 * total[kind]) + kind + "‡" * (kind in slow_kinds) for kind in kinds]
    return (", ".join(parts) or "none") + "†" * any(slow_kinds.isdisjoint(+sizes) for sizes in runs_loader)


def promised() -> dict[tuple[str, str], str]:
    """The manual's cells, by a case's title and a platform's."""
    lines = MANUAL.read_text().partition("\n| Models | Format |")[2].partition("\n\n")[0].splitlines()
    platforms, _, *rows = ([cell.strip() for cell in line.strip("| ").split("|")] for line in lines)
    return {(f"{family}, {form}", platform): cell for families, forms, *cells in rows for family in families.split(", ")
            for form in forms.split(", ") for platform, cell in zip(platforms, cells, strict=True)}
