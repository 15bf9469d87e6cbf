#!/usr/bin/env python3
"""`make rehearsal`: a whole training run from the wheel, across borders and through faults, beside a control run without Godwit.
A second run has an elastic fleet under Slurm (elastic.py).

report.py has the conditions for passing. The preemption and the kill come while an island computes the trainer's rollouts, and the
crash while the trainer hands over a version. Both the first run and its control use one thread for training and one for the engine.

The logs, the record and the picture stay in the directory `rehearsal` of the build. It needs root.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[2] / "engines/tests"))
# isort: off
from served import BUILD, end_on_signals
from hosts import ENVIRONMENT, MODEL, Fleet
from huggingface_hub import snapshot_download
from huggingface_hub.constants import HF_HOME
from faults import OBSERVE, Story, running
from test_three_commands import build_wheel, install
from wan.regions import enter_own_network
# isort: on

RESULTS = BUILD / "rehearsal"


def install_with_trainers(wheel: Path, work: Path) -> Path:
    """dill, by which `datasets` hashes its tables, knows an installed package only by the name of its directory."""
    programs = install(wheel, work / "venv")
    (work / "site-packages").symlink_to(Path(os.environ["TRAINERS_PATH"]).resolve())
    (next(programs.parent.glob("lib/*/site-packages")) / "trainers.pth").write_text(f"{work / 'site-packages'}\n")
    return programs


def through_faults(programs: Path, work: Path, base: Path, steps: int) -> int:
    python = programs / "python"
    record = {"began": time.time(), "model": MODEL, "model_bytes": (base / "model.safetensors").stat().st_size}
    with Fleet(programs / "godwit", RESULTS, HF_HOME) as fleet:
        story = Story(fleet, python, work, base, steps)
        try:
            story.tell()
        finally:
            record |= {"jobs": story.jobs, "faults": story.faults, "probes": story.probes,
                       "served": {name: list(island.history) for name, island in fleet.islands.items()},
                       "borders": {name: crossed._asdict() for name, crossed in fleet.regions.crossed().items()}}
            (RESULTS / "record.json").write_text(json.dumps(record))
    stock = os.environ | ENVIRONMENT | {"VLLM_PLUGINS": "standalone_runner", "VLLM_ENABLE_V1_MULTIPROCESSING": "0"}
    with (running([python, OBSERVE, "control", work / "control", steps], stock, RESULTS / "control.log") as control,
          (RESULTS / "recompute.log").open("wb") as log):
        subprocess.run([python, HERE / "recompute.py", RESULTS], env=stock, stdout=log, stderr=log, check=True)
        control.finish()
    (RESULTS / "record.json").write_text(json.dumps(record | {"control": control.events, "ended": time.time()}))
    return subprocess.run([python, HERE / "report.py", RESULTS], check=False).returncode


def on_an_elastic_fleet(programs: Path, _: Path, base: Path, steps: int) -> int:
    """Slurm has no authentication here, so it gets a network that has only loopback."""
    enter_own_network()
    env = {name: value for name, value in os.environ.items() if name != "GODWIT_LIBRARY"} | ENVIRONMENT
    return subprocess.run([programs / "python", HERE / "elastic.py", RESULTS, base, str(steps)], env=env, check=False).returncode


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    parser.add_argument("--steps", type=int, default=30)
    parser.add_argument("--part", choices=("faults", "elastic"), help="run only this part")
    options = parser.parse_args()
    end_on_signals()
    sys.stdout.reconfigure(line_buffering=True)
    shutil.rmtree(RESULTS, ignore_errors=True)
    RESULTS.mkdir()
    base = Path(snapshot_download(MODEL, allow_patterns=["*.json", "*.txt", "model.safetensors"], ignore_patterns=["*/*"]))
    with tempfile.TemporaryDirectory(prefix="gw-rehearsal-") as scratch:
        work = Path(scratch)
        programs = install_with_trainers(options.wheel or build_wheel(work), work)
        enter_own_network()
        parts = {"faults": through_faults, "elastic": on_an_elastic_fleet}
        return int(any([run(programs, work, base, options.steps) for name, run in parts.items() if options.part in (None, name)]))


if __name__ == "__main__":
    sys.exit(main())
