"""study.py GODWIT RUNS OUT: projects the runs of train.py to every format, studies them, and writes the tables and
drawings to OUT/tables.md. tests/bench/STUDY.md has the conclusions."""
from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from study_svg import Plot, drawing

GODWIT, RUNS, OUT = map(Path, sys.argv[1:])
FORMATS = ["bf16", "fp8-block128", "nvfp4", "mxfp4", "int4-g32"]
QUANTISED = ["fp8-block128", "fp8-channel", "nvfp4", "mxfp4", "int4-g32", "int4-g128"]
MAIN, PARAMETERS = "rl-adamw-1e-6", 32e9
STARTS = {"constant": MAIN, "warm-up": f"{MAIN}-warm-up", "from bf16": f"{MAIN}-from-bf16"}
CAPTIONS = {
    "bf16": "One step in bf16. The columns 2, 4 and 8 give one patch across so many steps, in % of the checkpoint.",
    "formats": "The patch in % of that format's checkpoint, for versions 1 / 2 / 4 / 8 steps apart, with fresh scales.",
    "dense": "The patch of the layers' matrices in % of their size, and in parentheses the % of tiles that are stored in full.",
    "seconds": "Size divided by rate, in seconds at 1 / 10 Gb/s, for a step of 32 B parameters that change like these.",
    "scales": "The bytes of a step and the relative RMS error, after 32 versions of kept scales for `rl` and 8 for the others.",
}
Studies = dict[tuple[str, str], Any]


def godwit(*arguments: str | Path) -> Any:
    return json.loads(subprocess.run([GODWIT, *arguments, "--json", "--threads=1"], stdout=subprocess.PIPE, check=True).stdout)


def study(run: str, to: str, *options: str | Path, keep: bool = False, last: int = 9) -> Any:
    """Of the last versions; kept scales come from the first that there is."""
    masters = sorted((RUNS / run).iterdir())[0 if keep else -last:]
    with tempfile.TemporaryDirectory() as work:
        served = [Path(work, m.name) for m in masters]
        for i, master in enumerate(masters):
            made = godwit("project", master, "-o", served[i], "--to", to, *([f"--keep-scales={served[i - 1]}"] if keep and i else []),
                          *(["--error"] if master == masters[-1] else []))
        return godwit("study", *served[-last:], *options) | {"error": made["error"]}


def changed(row: Any) -> float:
    return float(100 * row["changed"] / row["elements"])


def size(row: Any) -> float:
    return float(100 * row["patch_bytes"] / row["raw_bytes"])


def step(said: Any) -> Any:
    return said["distances"][0]


def table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    cells = [[f"{c:.3g}" if isinstance(c, float) else str(c) for c in row] for row in rows]
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---"] * len(head), *cells])


def in_bf16(said: Any) -> list[object]:
    row = step(said)
    return [changed(row), 100 * said["ulps"][0]["changed"] / row["changed"], 8 * row["patch_bytes"] / row["changed"],
            *map(size, said["distances"]), sum(r["dense_tiles"] for r in said["distances"])]


def seconds(studies: Studies, run: str, field: str) -> list[str]:
    bits = (8 * step(studies[run, to])[field] / step(studies[run, "bf16"])["elements"] * PARAMETERS for to in FORMATS)
    return [f"{n / 1e9:.1f} / {n / 1e10:.2f}" for n in bits]


def keeping(studies: Studies, run: str, to: str) -> list[object]:
    """Bytes of the quantised weights alone, with their scales."""
    both = studies.get((run, to)) or study(run, to, "--max-distance=1"), study(run, to, "--max-distance=1", keep=True)
    fresh, kept = (sum(t["patch_bytes"] // t["pairs"] for t in s["tensors"] if "_proj" in t["name"]) for s in both)
    return [run, to, fresh, kept, f"{100 * (1 - kept / fresh):.0f}", *(f"{100 * s['error']:.3f}" for s in both)]


def far_apart(old: Path, new: Path, to: str, swap: bool) -> str:
    """Of the layers' matrices. With the two layers swapped they are unrelated to the old ones."""
    with tempfile.TemporaryDirectory() as work:
        for name, master in ("old", old), ("new", new):
            godwit("project", master / "model.safetensors", "-o", Path(work, name), "--to", to)
        if swap:
            file = Path(work, "new")
            file.write_bytes(re.sub(rb"layers\.([01])", lambda m: b"layers.%d" % (1 - int(m[1])), file.read_bytes()))
        rows = [t for t in godwit("study", Path(work, "old"), Path(work, "new"))["tensors"] if "_proj" in t["name"]]
    total = {key: sum(row[key] for row in rows) for key in ("patch_bytes", "raw_bytes", "tiles", "dense_tiles")}
    return f"{size(total):.0f} ({100 * total['dense_tiles'] / total['tiles']:.0f})"


def dense() -> str:
    run, base = sorted((RUNS / "pretrain-adamw-3e-3").iterdir()), max((RUNS / "base").iterdir())
    pairs = [("3e-3, 1 apart", run[-2], False), ("8 apart", run[-9], False), ("32 apart", base, False), ("unrelated", base, True)]
    return table(["", *FORMATS], ([name, *(far_apart(old, run[-1], to, swap) for to in FORMATS)] for name, old, swap in pairs))


def tables(studies: Studies, runs: list[str]) -> dict[str, str]:
    return {
        "bf16": table(["run", "changed, %", "of them by 1 ulp, %", "bits per change", "patch, % of full", "2 apart", "4", "8",
                       "dense tiles"], ([run, *in_bf16(studies[run, "bf16"])] for run in runs)),
        "formats": table(["run", *FORMATS[1:]], ([run, *(" / ".join(f"{size(row):.2g}" for row in studies[run, to]["distances"])
                                                         for to in FORMATS[1:])] for run in runs)),
        "dense": dense(),
        "seconds": table(["", *FORMATS], [["**full checkpoint**", *seconds(studies, MAIN, "raw_bytes")],
                                          *([run, *seconds(studies, run, "patch_bytes")] for run in runs)]),
        "scales": table(["run", "format", "bytes, fresh", "kept", "saved, %", "error, %, fresh", "kept"],
                        (keeping(studies, run, to) for run in (MAIN, "sft-adamw-2e-5", "pretrain-adamw-3e-4") for to in QUANTISED)),
    }


def plots(studies: Studies, runs: list[str]) -> list[Plot]:
    adamw = [(float(run.split("adamw-")[1]), run) for run in runs if "adamw" in run]
    rows = [row for run in runs for row in studies[run, "bf16"]["distances"]]
    return [
        Plot("Patch of one AdamW step, % of full", "learning rate", [10.0**e for e in range(-7, -1)],
             {to: [(rate, size(step(studies[run, to]))) for rate, run in adamw] for to in FORMATS}),
        Plot("bf16 patch, % of full", "versions apart", [1, 2, 4, 8],
             {run: [(row["distance"], size(row)) for row in studies[run, "bf16"]["distances"]] for run in reversed(runs)}),
        Plot("bf16 changed at the start, AdamW 1e-6, %", "step", [1, 2, 4, 8, 16, 32],
             {name: [(row["step"], changed(row)) for row in study(run, "bf16", "--max-distance=1", last=33)["steps"]]
              for name, run in STARTS.items()}),
        Plot("bf16, all runs and distances, % of full", "changed, %", [0.1, 1, 10, 100],
             {"Godwit": sorted((changed(row), size(row)) for row in rows),
              "int32 index + value": sorted((changed(row), 3 * changed(row)) for row in rows), "full checkpoint": [(0.1, 100), (100, 100)]}),
    ]


def main() -> None:
    runs = [run for run in json.loads((RUNS / "runs.json").read_text()) if run == MAIN or run not in STARTS.values()]
    studies = {(run, to): study(run, to) for run in runs for to in FORMATS}
    study(MAIN, "bf16", "--svg", OUT / "study_run.svg")
    (OUT / "study.svg").write_text(drawing(plots(studies, runs)))
    sections = [f"{CAPTIONS[name]}\n\n{text}" for name, text in tables(studies, runs).items()]
    (OUT / "tables.md").write_text("\n".join([*sections, "![All runs](study.svg)\n", f"![{MAIN}](study_run.svg)\n"]))
    print(f"The tables are in {OUT / 'tables.md'}.")


if __name__ == "__main__":
    main()
