#!/usr/bin/python3
"""`godwit study` counts what numpy counts, its sizes are those of `godwit diff`, and table, JSON, CSV and plot agree."""

from __future__ import annotations

import csv
import json
import os
import tempfile
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import numpy as np
from project_ref import F, Tensor
from projecting import TOP, godwit, load, save


def study(work: Path, *versions: str | Path) -> Any:
    said = json.loads(godwit("study", *versions, "--json", "--csv", work / "csv", "--svg", work / "svg"))
    lines = csv.DictReader((work / "csv").read_text().splitlines())
    for line, row in zip(lines, sum(said.values(), []), strict=True):
        by = line.pop("by")
        line["name" if by in ("tensor", "dtype") else by] = line.pop("key")
        assert {k: v for k, v in line.items() if v} == {k: str(v) for k, v in row.items()}, (line, row)
    table, plot = godwit("study", *versions), "".join(ElementTree.parse(work / "svg").getroot().itertext())
    assert table.splitlines()[0].endswith("to version"), "the summary comes first"
    for row in said["tensors"]:
        share = 100 * row["changed"] / max(row["elements"], 1)
        assert any(f" {share:.4f} %" in line and line.endswith(row["name"]) for line in table.splitlines()), row
        assert not share or f"{share:.3g} % {row['name']}" in plot, row
    assert "nan" not in table + (work / "svg").read_text()
    return said


def counted(numbers: Any) -> dict[int, int]:
    return {i: n for i, n in enumerate(np.bincount(numbers)) if n}


def real(work: Path, series: str, dtype: str, sign: int, mantissa: int, bias: int) -> None:
    folders = sorted((TOP / "tests/data" / series).iterdir())
    said, versions = study(work, *folders), [load(folder) for folder in folders]
    pairs = [(row["step"] - 1, row["step"], row) for row in said["steps"]] + [(0, 2, row) for row in said["distances"][1:]]
    assert len(pairs) == {2: 1, 4: 4}[len(folders)]
    for a, b, row in pairs:
        diff = json.loads(godwit("diff", folders[a], folders[b], "-o", work / "patch", "--force", "--json"))
        assert all(row[key] == diff[key] for key in ("elements", "changed", "patch_bytes", "raw_bytes")), row
    assert {row["name"]: row["changed"] for row in said["tensors"]} == {
        name: sum((a[name].array != b[name].array).sum() for a, b in zip(versions, versions[1:])) for name in versions[0]}

    def column(section: str, key: str, field: str) -> dict[Any, int]:
        return {row[key]: row[field] for row in said[section] if row["dtype"] == dtype and row[field]}

    bits = np.array([np.concatenate([t.array.ravel() for _, t in sorted(v.items()) if t.dtype == dtype]) for v in versions], "i4")
    ulps, exponent = abs(np.diff(np.where(bits & sign, sign - 1 - bits, bits), axis=0)), (bits[:-1] & sign - 1) >> mantissa
    assert column("dtypes", "dtype", "changed") == {dtype: np.count_nonzero(ulps)}
    assert column("exponents", "exponent", "elements") == {e - bias: n for e, n in counted(exponent.ravel()).items()}
    assert column("exponents", "exponent", "changed") == {e - bias: n for e, n in counted(exponent[ulps > 0]).items()}
    assert column("ulps", "ulps", "changed") == {2**k: n for k, n in counted(np.log2(ulps[ulps > 0].clip(1, 256)).astype(int)).items()}


def odd(work: Path) -> None:
    rng = np.random.default_rng(1)
    a, b = (save(work, {'<a&"b",]]>': Tensor("U8", rng.integers(0, 256, 70000, "u1")), "grows": Tensor("F32", np.ones(n, F)),
                        f"only{n}": Tensor("F32", np.ones(1, F)), "empty": Tensor("F32", np.ones(0, F))}) for n in (1, 9999))
    said = study(work, a, b, a, b, a, "--max-distance", "3")
    assert [(r["distance"], r["pairs"], r["dense_tiles"] > 0) for r in said["distances"]] == [(1, 4, True), (2, 2, False)], said
    assert study(work, a, a)["steps"][0]["changed"] == 0
    assert "nowhere" in godwit("study", a, b, work / "nowhere", code=1)
    godwit("study", a, code=2)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        os.environ["TMPDIR"] = folder
        real(Path(folder), "lr1e-6/bf16", "BF16", 0x8000, 7, 127)
        real(Path(folder), "lr1e-6/fp8", "F8_E4M3", 0x80, 3, 7)
        odd(Path(folder))
        assert not list(Path(folder).glob("godwit-study-*"))
