"""What takes the GPU's place with --rehearse: a build's test driver, Triton's interpreter, and the engines' builds for CPUs."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from stage import Stage

TOP = Path(__file__).resolve().parents[2]
TRIED_ON_CPU = ("dense/bf16",)
"""The other cases' checkpoints are only written. `make check-engines` and `make check-gpu-paths` load their like without a GPU."""
STAND_INS = {"fp8-block128": "triton_fp8", "nvfp4": "plain_nvfp4"}
"""What the engines' tests put in the place of a format's kernels; see contrib/engines/tests/probe."""
SANITIZER = '#!/bin/sh\n[ "$1 $3" = "--tool --error-exitcode" ] && shift 4 && exec "$@"\n'
"""It stands in for compute-sanitizer, and runs the program. The test driver's emulator makes the same kinds of checks."""


def use_build(build: Path) -> None:
    if not (build / "tests/apply/libcuda.la").exists():
        sys.exit(f"tools/gpu-run: {build} has no test driver; run `make all tests/apply/libcuda.la` there")
    sys.path[1:1] = [str(TOP / "contrib" / package) for package in ("python", "engines", "trainers")]
    os.environ.update(top_builddir=str(build), GODWIT_LIBRARY=str(build / ".libs/libgodwit.so.0"), GODWIT_PYTHON=sys.executable,
                      PATH=f"{build / 'tools'}:{os.environ['PATH']}", TRITON_INTERPRET="1")


def with_test_driver(stage: Stage) -> dict[str, str]:
    (stage.directory / "compute-sanitizer").write_text(SANITIZER)
    (stage.directory / "compute-sanitizer").chmod(0o755)
    return {"LD_LIBRARY_PATH": str(stage.options.rehearse / "tests/apply/.libs"), "PATH": f"{stage.directory}:{os.environ['PATH']}",
            "FAKE_CUDA_GPUS": os.environ.get("FAKE_CUDA_GPUS", "1")}


def engine_on_cpu(stage: Stage, name: str, form: str = "bf16") -> tuple[dict[str, str], list[str]]:
    """Returns what the engines' tests add to an engine's environment and to its arguments."""
    import tomllib
    from engines import ENGINES, PROBE_ENTRY_POINTS, Setup, write_distribution

    if not (site := stage.directory / "site").exists():
        site.mkdir()
        project = tomllib.loads((TOP / "contrib/engines/pyproject.toml").read_text())["project"]
        write_distribution(site, project["name"], project["version"], project["entry-points"])
        write_distribution(site, "probe", "0", PROBE_ENTRY_POINTS)
    command = ENGINES[name].command(Path("MODEL"), Setup(), None)
    return ENGINES[name].base_environment(site) | {
        "TRITON_INTERPRET": "0", "PROBE_OPTIONS": STAND_INS.get(form, ""), "PROBE_STOCK": "", "PROBE_SOCKETS": str(stage.short),
    }, command[command.index("MODEL") + 1:]
