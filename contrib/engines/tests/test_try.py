#!/usr/bin/env python3
"""`godwit try`, from an installed wheel, with real engines. `make check-try` runs it.

The case `real` must pass on a model from Hugging Face, and `stale` must fail and name a planted tensor. Any case of zoo_cases.py
that can answer requests may be named too, and must pass.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from engines import ENGINES, HERE, PROBE_ENTRY_POINTS, Engine, Setup, write_distribution
from served import BUILD, OFFLINE, PATHS, end_on_signals
from zoo_cases import CASES

REAL_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
STALE_ENTRY_POINTS = {"vllm.general_plugins": {"stale": "probe.stale:in_vllm"},
                      "sglang.srt.plugins": {"stale": "probe.stale:in_sglang"}}


def tiny_model(family: str, work: Path) -> Path:
    import zoo

    return work / family / "v0" if (work / family).exists() else zoo.versions(family, work)[0]


def run_case(kind: type[Engine], case: str, programs: Path | None, work: Path) -> None:
    """`programs` is the wheel's directory of commands, or None for the source tree."""
    place = work / f"{kind.name}-{case}"
    place.mkdir()
    setup = CASES[case].setups[kind.name] if case in CASES else Setup()
    model = REAL_MODEL if case == "real" else tiny_model(CASES[case].family if case in CASES else "qwen3", work)
    env = os.environ | OFFLINE | kind.base_environment(place) | {"GODWIT_CACHE": str(place), "GODWIT_PYTHON": sys.executable}
    if programs:
        del env["GODWIT_LIBRARY"]
        env["PYTHONPATH"] = kind.python_path(HERE, place)
    else:
        project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
        write_distribution(place, project["name"], project["version"], project["entry-points"])
    if case == "real":
        env["HF_HUB_OFFLINE"] = os.environ.get("HF_HUB_OFFLINE", "0")
    else:
        write_distribution(place, "probe", "0", PROBE_ENTRY_POINTS)
        cores = sorted(os.sched_getaffinity(0))
        env |= {"PROBE_OPTIONS": " ".join(setup.stand_ins), "PROBE_STOCK": "", "PROBE_SOCKETS": str(place),
                "SGLANG_CPU_OMP_THREADS_BIND": "|".join(str(cores[rank % len(cores)]) for rank in range(setup.ranks))}
    if case == "stale":
        write_distribution(place, "stale", "0", STALE_ENTRY_POINTS)

    for_cpu = kind.command(Path("MODEL"), setup, None)
    with tempfile.TemporaryDirectory(dir="/tmp") as temporary:
        code = subprocess.call([(programs or BUILD / "tools") / "godwit", "try", kind.name, model,
                                *for_cpu[for_cpu.index("MODEL") + 1:]], env=env | {"TMPDIR": temporary}, cwd=place)
        assert not os.listdir(temporary), os.listdir(temporary)
    report = json.loads((place / "godwit-try-report.json").read_text())
    assert code == (6 if case == "stale" else 0), json.dumps(report, indent=1)
    scores, tensors = report["log_probabilities"], report["tensors"]
    assert report["passed"] == (not code) and scores["effect"] > scores["spread"] == 0 and len(report["workers"]) == setup.ranks
    assert report["daemon"]["served"] == 4 and tensors["equal"] > 10 * setup.ranks
    _, step, catch_up = report["updates"]
    assert catch_up["elements"] > 1.3 * step["elements"] and step["pause_ms"] > 0 < catch_up["pause_ms"], report["updates"]
    assert step["elements"] > 0.009 * report["daemon"]["bytes_in_place"] / 2, step
    assert not report["daemon"]["bytes_by_loader"] or (step["preparation_ms"] > 0 and "loader" in report["daemon"]["notice"]), step
    if case == "stale":
        assert tensors["wrong"] == ["the global probe.stale.GAINS.mlp (rank 0)"] and tensors["wrong"][0] in report["result"], tensors
    else:
        assert scores["difference"] == 0
    print(f"ok: {kind.title}, {case}\n", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    parser.add_argument("--source", action="store_true", help="use the source tree and the build directory instead of a wheel")
    parser.add_argument("--engine", choices=ENGINES, action="append", help="run only this engine")
    parser.add_argument("cases", nargs="*", default=["real", "stale"])
    options = parser.parse_args()
    if unknown := set(options.cases) - {"real", "stale", *CASES}:
        parser.error(f"there is no case {min(unknown)}")
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-try-") as work:
        programs = None
        if not options.source:
            from test_three_commands import build_wheel, install

            programs = install(options.wheel or build_wheel(Path(work)), Path(work, "venv"))
        for name in options.engine or ENGINES:
            for case in options.cases:
                run_case(ENGINES[name], case, programs, Path(work))


if __name__ == "__main__":
    main()
