#!/usr/bin/python3
"""Times `apply --in-place`, and hosts that start some steps behind, as medians of RUNS=3 with SIZE=0.5 GB in bf16.

PARTS=apply compares processor time with slime's method, which neither syncs nor verifies the base. PARTS=start times a host with
the base from `up` to serving, beside loading and fingerprinting that base. Each step changes other weights. OLD names another build.
"""
import functools
import json
import os
import shutil
import statistics
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2] / "e2e"))
from harness import BUILD, Tools, User, check, main, short_temp_dir

import report
import small_host
from baselines import Slime, on_all_cores, timed
from model import GB, Model, must_run

RUNS = int(os.environ.get("RUNS") or 3)


def time_apply(model: Model, density: float) -> None:
    """Both appliers take a copy of the checkpoint back and forth between the two versions."""
    ours, slime = shutil.copytree(model.folder(0), model.root / "ours"), Slime(model, model.root / "theirs")
    patches, frames = [model.root / f"{v}.patch" for v in (0, 1)], {}
    for slime.version in (0, 1):
        must_run(model.tools.godwit, "diff", model.folder(slime.version + 1), model.folder(slime.version),
                 "-o", patches[slime.version])
        frames[slime.version] = on_all_cores(slime.encode, slime.names), dict(slime.sums)
    godwit, rival = [], []
    for step in range(1, RUNS + 1):
        os.sync()
        godwit.append(timed(functools.partial(must_run, model.tools.godwit, "apply", patches[step % 2], ours, "--in-place")).cpu)
        slime.frames, slime.sums = frames[step % 2]
        rival.append(timed(functools.partial(on_all_cores, slime.apply, slime.names)).cpu)
    report.result("apply.in_place", statistics.median(godwit) / statistics.median(rival), "of_xor_zstd", density=density,
                  core_s_per_GB=statistics.median(godwit) / model.bytes * GB)


def time_start(model: Model) -> None:
    took, ceilings, published = {}, [], 0
    work = Path(shutil.copytree(model.folder(0), model.root / "drifting"))
    with User(Path(model.tools.godwit)) as user:
        token = user.json("up", "--publish", "bench", "--advertise", "127.0.0.1")["token"]
        user.run("seed", "publish", model.folder(0))
        for behind in (4, 64):
            while published < behind:
                published += 1
                small_host.drift(work, published)
                user.run("seed", "publish", work)
            expected = json.loads(must_run(model.tools.engine, "--checkpoint", work, "--digest"))["digest"]
            os.sync()
            times = []
            for run in range(RUNS):
                times.append(small_host.time_to_serving(user, token, model, f"late{behind}-{run}", (behind, expected)))
                user.run("down", "--name", f"late{behind}-{run}")
                ceilings.append(sum(small_host.time_load_and_fingerprint(model, user.home)))
            took[behind] = statistics.median(times)
    report.result("base.up_to_serving", took[4] / statistics.median(ceilings[:RUNS]), "of_load_and_fingerprint", seconds=took[4])
    report.result("base.64_behind", took[64] / took[4], "of_4_behind", seconds=took[64])


def bench() -> None:
    tools, size = Tools(Path(os.environ.get("OLD") or BUILD)), float(os.environ.get("SIZE") or 0.5) * GB
    parts = (os.environ.get("PARTS") or "apply start").split()
    check(set(parts) <= {"apply", "start"} and RUNS > 0, "PARTS must name apply, start or both, and RUNS must be at least 1")
    for density in (0.005, 0.02) if "apply" in parts else (0.005,):
        with tempfile.TemporaryDirectory(prefix="godwit-", dir=short_temp_dir()) as root:
            model = Model(tools, Path(root), size, density)
            if "apply" in parts:
                time_apply(model, density)
            if "start" in parts and density == 0.005:
                time_start(model)


if __name__ == "__main__":
    main(bench)
