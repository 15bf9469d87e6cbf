#!/usr/bin/python3
"""The processor time of encoding a step of a synthetic model, in each way that users publish. encode.c says what is timed.

    DTYPES     Some of bf16, in which 0.35 % of 400 MB change, and nvfp4, in which 0.2 % of 300 MB do.
    OLD        A revision or a build. Its libraries take turns with ours, and the results add `of_old`.
    ROUNDS=3   The turns of each build. Each has five steps, and the medians count.
"""
import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "e2e"))
sys.dont_write_bytecode = True
from harness import BUILD, check, main
from old_build import old_build

MODELS = {"bf16": "--params 200M --density 0.0035",
          "nvfp4": "--layers 1 --experts 12 --hidden 7168 --ffn 2048 --shards 1 --density 0.002"}
SOURCES = "encode clock memfs pair rivals rivals_gap rivals_xor"
STEPS = 5


def output_of(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
    check(not done.returncode, f"{command[0]} has failed: {done.stderr.strip()}")
    return done.stdout


def linked_with(build: Path, program: Path) -> Path:
    variables = dict(re.findall(r"(?m)^(\w+) = (.*)", (build / "Makefile").read_text()))
    output_of(*shlex.split(variables["CC"]), "-O3", "-D_GNU_SOURCE", f"-I{variables['abs_top_srcdir']}/src", f"-I{build}",
              *(file for name in SOURCES.split() for file in Path(variables["abs_top_srcdir"]).glob(f"tests/bench/{name}.c")),
              *(build / f".libs/libgw_{name}.a" for name in ("os", "patch", "weights", "base")),
              *shlex.split(f"{variables['SODIUM_LIBS']} {variables['ZSTD_LIBS']}"), "-lm", "-pthread", "-o", program)
    return program


def measure(programs: list[Path], series: Path) -> list[dict[str, float]]:
    """Returns the figures of each program."""
    rounds = [[dict(map(str.split, output_of(program, series / "v0", series / "v1", STEPS).splitlines())) for program in programs]
              for _ in range(int(os.environ.get("ROUNDS", "3")))]
    return [{name: median(float(run[name]) for run in runs) for name in runs[0]} for runs in zip(*rounds)]


def bench() -> None:
    dtypes = os.environ.get("DTYPES", " ".join(MODELS)).split()
    check(set(dtypes) <= set(MODELS), f"DTYPES must name some of {', '.join(MODELS)}")
    with tempfile.TemporaryDirectory(prefix="godwit-") as root:
        programs = [BUILD / "tests/bench/encode"]
        if named := os.environ.get("OLD"):
            programs.append(linked_with(old_build(named), Path(root) / "old"))
        for dtype in dtypes:
            output_of(BUILD / "tools/lab/synth", series := Path(root) / dtype, "--dtype", dtype, "--steps", 1, *MODELS[dtype].split())
            ours, *olds = measure(programs, series)
            for name in "directory", "rank", "diff", "patch_bytes":
                value = f"{ours[name]:.0f} bytes" if name == "patch_bytes" else f"{ours[name]} core-s/GB floor={ours['floor']}"
                print(f"RESULT encode.{dtype}.{name} {value}", *(f"of_old={ours[name] / old[name]:.3f}" for old in olds), flush=True)


if __name__ == "__main__":
    main(bench)
