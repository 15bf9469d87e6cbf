#!/usr/bin/python3
"""The budget of a step at the real size. It needs root, 12 GB of memory and 10 GB of disk.

It measures the processor time of the real daemons, library and plugin, and counts what they ask of a GPU. budget.py turns those
into seconds, with the assumptions in tests/bench/README. Each part's module says what it runs.

    PARTS              `scale` stands for masters, patch, gpu, plugin, exact and host. The others are `behind`, `cliffs`, and `ranks`
                       (../pipeline/ranks.py), which also runs if CASES or MODEL is set.
    FORMATS, LAYOUTS   Some of nvfp4, bf16, fp8, qwen-bf16 and qwen-fp8, and some of blackwell, hopper, experts and plain.
    SHARE=1            The part of the model that `patch` and `gpu` run. A small one overstates what a step pays only once.
    STEPS=3            The steps whose median counts. `gpu` takes SERIAL_STEPS=1, and 0 leaves out `patch` and `gpu`.
    MODELS, WAYS, OLD  For `host`: shapes from ../pipeline/experts.py, ways of publishing, and a revision or build as the rival.
    MEASURE            A revision or build to measure instead. For `gpu`, its kernels and emulator must have the same interfaces.
    PREPARED           A file with the output of bench_prepare.py, which `plugin` then does not run.
"""
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path[1:1] = [str(Path(__file__).resolve().parents[2] / directory) for directory in ("e2e", "bench/pipeline")]
from harness import BUILD, check, main, short_temp_dir

# The Python package has to be that of the build which is measured.
sys.path.insert(0, re.findall(r"(?m)^abs_top_srcdir = (.*)", (BUILD / "Makefile").read_text())[0] + "/contrib/python")
import godwit  # noqa: F401

import behind
import budget
import host_memory
import island
import plugin
import rank
import trainer
from blocks import TARGETS, Block, Target
from experts import SHAPES
from main import setting
from results import GB, result
from old_build import old_build

PARTS = ("masters", "patch", "gpu", "plugin", "exact", "host")
LAYOUTS = ("blackwell", "hopper", "experts", "plain")


def chosen(variable: str, allowed: tuple[str, ...], default: str = "") -> list[str]:
    names = setting(variable, default or " ".join(allowed))
    check(set(names) <= set(allowed), f"{variable} must name some of {', '.join(allowed)}")
    return names


def measure(root: Path, parts: set[str]) -> None:
    def measure_part(target: Target, form: str, layouts: list[str]) -> dict[str, budget.Seconds]:
        block, found = Block(target, root / form), {}
        shared = {"patch_gb": target.blocks * block.patch_bytes / GB}
        result("model", target.blocks * block.bytes / GB, "GB", model=form, changed=block.changed, **shared)
        if "masters" in parts:
            shared |= rank.masters(block, form, steps) | {"collecting": shared["patch_gb"] * GB / budget.TRAINER_BYTES_PER_S}
        shared |= trainer.patch(block, form, share) if "patch" in parts else {}
        for layout in layouts:
            name = form if len(target.layouts) == 1 else f"{form}-{layout}"
            found[name] = shared | (island.gpu(block, layout, name, share, serial_steps) if "gpu" in parts else {})
            if "exact" in parts and not target.latent:  # The emulator would take too long for so many changes.
                behind.exact(block, layout, name)
            if "behind" in parts and not target.latent:
                behind.against_each_in_turn(block, layout, name)
        return found

    steps, serial_steps, share = int(setting("STEPS", "3")[0]), int(setting("SERIAL_STEPS", "1")[0]), float(setting("SHARE", "1")[0])
    check(steps > 0 and serial_steps >= 0 and 0 < share <= 1, "STEPS must be at least 1, SERIAL_STEPS at least 0, and SHARE at most 1")
    models, ways = chosen("MODELS", tuple(SHAPES), "real"), chosen("WAYS", tuple(host_memory.WAYS), "directory")
    formats, layouts = chosen("FORMATS", tuple(TARGETS)), chosen("LAYOUTS", LAYOUTS)
    parts = parts if serial_steps else parts - {"patch", "gpu"}
    columns: dict[str, budget.Seconds] = {}
    prepared = plugin.measure(formats) if "plugin" in parts else {}
    if "cliffs" in parts:
        rank.cliffs(root, steps)
    for form in formats if parts - {"host", "cliffs"} else ():
        target = TARGETS[form]
        own = measure_part(target, form, [layout for layout in target.layouts if layout in layouts])
        rest = measure_part(target.unquantised, f"{form}-rest", ["plain"])[f"{form}-rest"] if target.unquantised else {}
        columns |= {name: budget.added(column, rest) | prepared.get(name, {}) for name, column in own.items()}
    for model in models if "host" in parts else ():
        host_memory.measure(root, model, ways, steps)
    if any(column.keys() & budget.ITEMS for column in columns.values()):
        budget.print_table(columns)


def run_script(path: Path, **variables: str) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "GODWIT_LIBRARY"} | variables
    check(not subprocess.run([sys.executable, path], env=environment).returncode, f"{path.name} has failed")


def bench() -> None:
    if other := os.environ.get("MEASURE"):
        return run_script(Path(__file__), MEASURE="",
                          top_builddir=str(old_build(other).resolve()))
    has_cases = os.environ.get("CASES") or os.environ.get("MODEL")
    named = chosen("PARTS", (*PARTS, "scale", "behind", "cliffs", "ranks"), "ranks scale" if has_cases else "scale")
    parts = {*named, *(PARTS if "scale" in named else ())} - {"scale", "ranks"}
    if "ranks" in named:
        run_script(Path(__file__).resolve().parents[1] / "pipeline/ranks.py")
        parts |= {"masters", "patch"} if "head" in setting("CASES", "head") else set()
    with tempfile.TemporaryDirectory(prefix="godwit-", dir=short_temp_dir()) as root:
        measure(Path(root), parts)
    if "host" in parts and (old := os.environ.get("OLD") or "none") != "none":
        print(f"\nIn host memory, with {old}:", flush=True)
        run_script(Path(__file__), MEASURE=old, OLD="none", PARTS="host")


if __name__ == "__main__":
    main(bench)
