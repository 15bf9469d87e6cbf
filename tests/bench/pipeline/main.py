#!/usr/bin/python3
"""The whole way from a trainer to an engine, through two real daemons on loopback with the default configuration.

The trainer goes back and forth between two bf16 versions in the page cache, which differ in 0.5 %. A step's cost includes
everything until both hosts are idle. The ledger gives the phases, and /proc is sampled for their costs. The engine must end with
the weights of a fresh load. At 4 GB, TMPDIR needs 35 GB on a disk, because Linux counts no written bytes on tmpfs.

    SIZES="0.4 4"   The models, in GB.
    WAYS            Some of directory, watcher, slime and publisher (ways.py).
    STEPS=4         The steady steps of each way, of which the median is shown.
    SHARE_FROM=1    From this size on, the ways take turns in one mesh, and recurring work is charged to the one whose turn it is.
    PARTS=steps     Leaves out border.py and small_host.py.
    OLD             Another build directory to measure.
"""
import os
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2] / "e2e"))
from harness import BUILD, KEEP, Tools, check, main, short_temp_dir

import baselines
import border
import course
import report
import small_host
from model import GB, Model
from ways import WAYS


def setting(name: str, default: str) -> list[str]:
    return (os.environ.get(name) or default).replace(",", " ").split()


def measure(tools: Tools, size: float, ways: list[str], steps: int) -> report.Size:
    with tempfile.TemporaryDirectory(prefix="godwit-", dir=short_temp_dir()) as root:
        model = Model(tools, Path(root), size)
        measured = report.Size(model.bytes, baselines.measure(model))
        report.baselines(measured)
        for group in [ways] if size >= float(setting("SHARE_FROM", "1")[0]) * GB else [[way] for way in ways]:
            report.outcome(measured, course.run(model, group, steps, KEEP))
        if setting("PARTS", "all") == ["steps"]:
            return measured
        border.measure(model, measured, KEEP)
        if not os.environ.get("OLD"):
            small_host.measure(model, measured, steps)
    return measured


def bench() -> None:
    ways, steps = setting("WAYS", " ".join(WAYS)), int(setting("STEPS", "4")[0])
    check(set(ways) <= set(WAYS) and len(set(ways)) == len(ways), f"WAYS must name some of {', '.join(WAYS)}, each once")
    check(steps > 0, "STEPS must be at least 1")
    tools = Tools(Path(os.environ.get("OLD") or BUILD))
    sizes = [measure(tools, gb * GB, ways, steps) for gb in sorted(map(float, setting("SIZES", "0.4 4")))]
    if len(sizes) > 1:
        report.growth(sizes[0], sizes[-1])
    report.budget(sizes[-1])


if __name__ == "__main__":
    main(bench)
