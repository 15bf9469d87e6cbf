#!/usr/bin/python3
"""`make bench-publish`: the pipeline with one rank that publishes with `wait=False, background=True`.

`blocked` is the time that training waits, beside a copy of the model. `whole` lasts until the island has heard of the version,
and `head` is its part after the call. They are medians of ROUNDS=5 steps, for BYTES=4000000000 and DENSITY=0.004. `first` is
the step after a restart of the daemon. `memory` is the peak private memory of daemon and rank, without the previous version.
"""
import os
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[2] / "e2e"))
from harness import BUILD, Fleet, Tools, main, short_temp_dir

import baselines
from course import Course
from meter import Meter
from model import Model
from ways import Background


def bench() -> None:
    with tempfile.TemporaryDirectory(prefix="godwit-", dir=short_temp_dir()) as root:
        model = Model(Tools(BUILD), Path(root), os.environ.get("BYTES", "4000000000"), float(os.environ.get("DENSITY", "0.004")))
        rivals, memcpy = baselines.measure(model), baselines.copy(model).wall
        with Fleet() as fleet, Meter() as meter:
            course = Course(fleet, meter, model)
            with course.way("directory") as way:
                course.publish(way)
            with closing(Background(model, course.trainer, meter.trainer)) as rank:
                steps = course.steps(rank, int(os.environ.get("ROUNDS", "5")))
    blocked, whole = median(rank.blocked[1:]), median(step.island["until heard"].wall for step in steps.steady)
    print(f"RESULT publish.blocked {blocked:.3f} s memcpy={memcpy:.3f} ratio={blocked / memcpy:.2f} bytes={model.bytes}")
    print(f"RESULT publish.head {whole - blocked:.3f} s diff={rivals.diff.wall:.3f}")
    print(f"RESULT publish.whole {whole:.3f} s serving={median(step.wall for step in steps.steady):.3f}",
          f"slime_serving={rivals.slime.wall:.3f} patch_bytes={steps.steady[-1].object_bytes} slime_bytes={rivals.slime_bytes}")
    print(f"RESULT publish.first {steps.restart.island['until heard'].wall:.3f} s")
    print(f"RESULT publish.memory {steps.average['trainer'].private / (1 << 20):.0f} MiB")


if __name__ == "__main__":
    main(bench)
