#!/usr/bin/python3
"""What a trainer with many ranks costs its ranks and its daemon. All ranks use the remote path, over loopback.

A step's figures are medians of STEPS=3, beside `godwit diff` and the release OLD (or `none`). Memory and disk are sampled peaks, in
models. Memory excludes the page cache and what the idle daemon held. An engine must end with the right weights. CASES selects:

    experts   Four ranks hold whole experts of MODEL=real (experts.py).
    fsdp      64 ranks hold slices of one layer of Qwen2.5-7B. Each has only 7 MB, so fixed costs weigh more than in a real job.
    disk      Four ranks change 8 % of a small model in each step, until the daemon has derived three anchors.
    head      The budget's parts `masters` and `patch` run.
"""
import math
import os
import shutil
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2] / "e2e"))
from harness import BUILD, Fleet, Tools, check, main, short_temp_dir

import numpy as np
from baselines import timed
from course import Course
from experts import SHAPES, Experts
from exports import seed, write_shard
from footprint import Footprint
from main import setting
from meter import Account, Meter
from model import PATIENCE, Model, must_run, tensors
from results import MB, result
from old_build import old_build
from ways import Directory, Ranks

CASES = ("experts", "fsdp", "disk", "head")  # The budget measures the last one.
SHARDS, ANCHORS, DISK_STEPS_MAX, DISK_DENSITY = 64, 3, 40, 0.08
# This is a layer of Qwen2.5-7B. With 64 shards, about half of its elements are in tiles that straddle shards.
LAYER = {"self_attn.q_proj": (3584, 3584), "self_attn.k_proj": (512, 3584), "self_attn.v_proj": (512, 3584),
         "self_attn.o_proj": (3584, 3584), "mlp.gate_proj": (18944, 3584), "mlp.up_proj": (18944, 3584),
         "mlp.down_proj": (3584, 18944), "input_layernorm": (3584,), "post_attention_layernorm": (3584,)}


class Layer(Model):
    """The values and the changes of a synthetic model in bf16, in the shapes of LAYER."""

    def __init__(self, tools: Tools, root: Path) -> None:
        ends = np.cumsum([math.prod(shape) for shape in LAYER.values()])
        super().__init__(tools, root, 2.02 * ends[-1])
        for version in (0, 1):
            pieces = np.split(np.concatenate(list(tensors(self.folder(version)).values())).view("u2"), ends)
            shutil.rmtree(self.folder(version))
            write_shard(self.folder(version) / "model.safetensors",
                        {f"model.layers.0.{name}.weight": bits.reshape(shape) for (name, shape), bits in zip(LAYER.items(), pieces)})
            (self.folder(version) / "config.json").write_text("{}")
        self.bytes, self.digests = 2 * int(ends[-1]), [self.digest(version) for version in (0, 1)]


@dataclass(frozen=True)
class Step:
    """Seconds and bytes. The ranks' figures are those of the busiest."""

    daemon: float
    rank: float
    blocked: float
    blocked_cpu: float
    patch_bytes: float


@contextmanager
def begun(model: Model) -> Iterator[tuple[Course, Footprint]]:
    """Ranks on other hosts cannot name a checkpoint, so a directory begins the run."""
    with Fleet(build=model.tools.build) as fleet, Meter() as meter:
        course = Course(fleet, meter, model)
        with Footprint(course.trainer.process.pid, course.trainer.state) as footprint:
            course.publish(Directory(model, course.trainer, Account()))
            yield course, footprint
        course.island.verify(model, course.version)


def take_step(course: Course, ranks: Ranks) -> Step:
    course.version += 1
    ranks.prepare(course.version)
    before = ranks.processor_times()
    passage = course.publish(ranks)
    busiest = max(after - earlier for earlier, after in zip(before, ranks.processor_times()))
    return Step(passage.trainer["total"].cpu, busiest, ranks.most("blocked"), ranks.most("blocked_cpu"), passage.object_bytes)


def median_step(course: Course, ranks: Ranks, count: int) -> Step:
    steps = [vars(take_step(course, ranks)).values() for _ in range(count)]
    return Step(*map(statistics.median, zip(*steps)))


def restart(course: Course, count: int, case: str) -> None:
    """New ranks begin with the weights of the newest version, or with those of the step after it."""
    course.version += case == "next_step"
    with closing(Ranks(course.model, course.trainer, Account(), count)) as ranks:
        ranks.prepare(course.version)
        ranks.hand_over(course.version)
        sent, received = (sum(answer[key] for answer in ranks.answers) / course.model.bytes for key in ("sent", "received"))
    course.island.wait_for(course.version)
    result("ranks.restart.sent", sent, "models", received=received, ranks=count, first_put=case)


def rewind(course: Course, ranks: Ranks) -> None:
    """The daemon then derives an anchor, as it otherwise does only after many steps."""
    course.version -= 1
    ranks.hand_over(course.version, rewind=True)
    course.island.wait_for(course.version)
    course.fleet.wait("the run has an anchor", PATIENCE, lambda: seed(course.trainer, "status")["anchors"], 0.5)
    course.idle()
    course.island.verify(course.model, course.version)


def report_memory(model: Model, footprint: Footprint, when: str, case: str) -> None:
    peak, idle = footprint.take_peak().memory, footprint.idle.memory
    result(f"ranks.daemon.memory.{when}", (peak - idle) / model.bytes, "models", case=case, mb=peak / MB, idle_mb=idle / MB)


def steps(model: Model, case: str, count: int, release: Tools | None) -> None:
    layout, size = ("experts", 4) if case == "experts" else ("rows", SHARDS)
    patch = model.root / "step.patch"
    argv = model.tools.godwit, "diff", model.folder(0), model.folder(1), "-o", patch, "--force"
    diff = statistics.median(timed(lambda: must_run(*argv)).cpu for _ in range(3))
    print(f"\n{case}: {size} ranks, {model.bytes / MB:.0f} MB, of which `godwit diff` takes {diff:.3f} core-s")
    with begun(model) as (course, footprint):
        with closing(Ranks(model, course.trainer, Account(), size, layout)) as ranks:
            take_step(course, ranks)
            course.island.verify(model, course.version)
            report_memory(model, footprint, "start", case)
            step = median_step(course, ranks, count)
            report_memory(model, footprint, "steady", case)
            result("ranks.daemon.cpu", step.daemon / diff, "of_diff", case=case, core_s=step.daemon)
            result("ranks.busiest.cpu", step.rank * size / diff, "of_even_share", case=case, core_s=step.rank)
            result("ranks.patch", step.patch_bytes / patch.stat().st_size, "of_diff", case=case, mb=step.patch_bytes / MB)
            result("ranks.blocked", step.blocked, "s", case=case, core_s=step.blocked_cpu)
            if case == "experts":
                rewind(course, ranks)
                report_memory(model, footprint, "deriving", case)
        if case == "experts":
            restart(course, 3, "same_version")
            restart(course, 2, "next_step")
    if release:
        tools, model.tools = model.tools, release
        with begun(model) as (course, _), closing(Ranks(model, course.trainer, Account(), size, layout)) as ranks:
            take_step(course, ranks)
            old = median_step(course, ranks, count)
        model.tools = tools
        result("ranks.blocked.of_release", step.blocked / old.blocked, "of_release", case=case, release_s=old.blocked,
               cpu_ratio=step.blocked_cpu / old.blocked_cpu)


def drift(model: Model, version: int, dtype: str) -> None:
    """Makes the version from the one before it, in the files that the ranks have mapped."""
    rng, old = np.random.default_rng(version), tensors(model.folder(version - 1))
    for name, stored in tensors(model.folder(version)).items():
        bits = old[name].view(dtype)
        if name.endswith(".weight"):
            bits, count = bits.copy(), int(DISK_DENSITY * bits.size)
            bits[rng.integers(0, bits.size, count)] ^= rng.integers(1, 128, count, "u1")
        with open(stored.filename, "r+b") as file:
            file.seek(stored.ctypes.data - stored.base.ctypes.data)
            file.write(bits.data)


def disk(model: Model, name: str, layout: str, dtype: str) -> None:
    with begun(model) as (course, footprint), closing(Ranks(model, course.trainer, Account(), 4, layout)) as ranks:
        def logged(event: str) -> int:
            return course.trainer.process.log.read_text().count(f"event={event}")

        while logged("anchor_published") <= ANCHORS:  # The first is that of the run's beginning.
            check(course.version < DISK_STEPS_MAX, f"{DISK_STEPS_MAX} steps have not brought {ANCHORS} anchors")
            course.version += 1
            drift(model, course.version, dtype)
            course.publish(ranks)
        model.digests[course.version % 2] = model.digest(course.version)
        result("ranks.disk", footprint.take_peak().disk / model.bytes, "models", format=name, steps=course.version,
               anchors=logged("anchor_published"), cumulative_patches=logged("skip_published"))


def bench() -> None:
    cases, count, size = setting("CASES", " ".join(CASES)), int(setting("STEPS", "3")[0]), setting("MODEL", "real")[0]
    check(set(cases) <= set(CASES), f"CASES must name some of {', '.join(CASES)}")
    check(size in SHAPES, f"MODEL must be one of {', '.join(SHAPES)}")
    check(count > 0, "STEPS must be at least 1")
    tools, old = Tools(BUILD), os.environ.get("OLD", "")
    with tempfile.TemporaryDirectory(prefix="godwit-", dir=short_temp_dir()) as top:
        def place() -> Path:
            return Path(tempfile.mkdtemp(dir=top))

        if "experts" in cases:
            steps(Experts(tools, place(), size), "experts", count, None if old == "none" else Tools(old_build(old)))
        if "fsdp" in cases:
            steps(Layer(tools, place()), "fsdp", count, None)
        if "disk" in cases:
            print()
            disk(Model(tools, place(), 16 * MB), "bf16", "rows", "u2")
            disk(Experts(tools, place(), "small"), "nvfp4", "experts", "u1")


if __name__ == "__main__":
    main(bench)
