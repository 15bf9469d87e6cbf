"""Prints the tables of phases, the ratios, the growth between sizes and the budget."""
import statistics
from dataclasses import dataclass, field

from baselines import CORES, Baselines
from course import Outcome, Steps
from meter import Cost
from model import GB
from phases import Passage

MB, MIB, BUDGET_GB = 1e6, 1 << 20, (60, 500)


@dataclass
class Size:
    """All that was measured with one model. `cases` is keyed by way and case."""

    bytes: int
    baselines: Baselines
    cases: dict[tuple[str, str], Passage] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.bytes / GB:.3g}GB"


def result(figure: str, value: float, unit: str, **keys: object) -> None:
    words = (f"{key}={v:.4g}" if isinstance(v, float) else f"{key}={v}" for key, v in keys.items())
    print(f"RESULT pipeline.{figure} {value:.4g} {unit}", *words)


def baselines(size: Size) -> None:
    b = size.baselines
    print(f"\n== A model of {size.bytes / GB:.3g} GB on {CORES} cores ==\n")
    for name, cost, count in (("b2sum", b.b2sum, size.bytes), ("diff", b.diff, b.diff_bytes), ("slime", b.slime, b.slime_bytes),
                              ("fresh_memory", b.fresh_memory, size.bytes), ("reused_memory", b.reused_memory, size.bytes)):
        result(f"baseline.{name}", cost.wall, "s", core_s_per_GB=cost.cpu / size.bytes * GB, bytes=count, size=size)


def table(size: Size, way: str, case: str, passage: Passage) -> None:
    size.cases[way, case] = passage
    print(f"\n{size}, {way}, {case}: serving after {passage.wall:.3f} s")
    print(f"  {'host':8}{'phase':16}{'wall s':>9}{'core-s/GB':>11}{'written MB':>12}{'private MiB':>13}{'shared MiB':>12}")
    for host, phases in (("trainer", passage.trainer), ("island", passage.island)):
        for name, c in phases.items():
            print(f"  {host:8}{name:16}{c.wall:9.3f}{c.cpu / size.bytes * GB:11.3f}{c.written / MB:12.1f}{c.private / MIB:13.0f}"
                  f"{c.shared / MIB:12.0f}")


def first_version(size: Size, way: str, first: Passage) -> None:
    table(size, way, "first", first)
    b2sum = size.baselines.b2sum.cpu
    result(f"{way}.anchor.size", first.object_bytes / size.bytes, "models", size=size)
    result(f"{way}.anchor.trainer_cpu", first.trainer["total"].cpu / b2sum, "of_b2sum", size=size)
    result(f"{way}.anchor.island_cpu", first.island["total"].cpu / b2sum, "of_b2sum", size=size)
    result(f"{way}.anchor.written", first.trainer["total"].written / size.bytes, "models", anchor_bytes=first.object_bytes,
           before_head=first.before_head / size.bytes, island=first.island["total"].written / size.bytes, size=size)


def steps(size: Size, way: str, s: Steps) -> None:
    b, every = size.baselines, [s.restart, *s.steady]
    typical = sorted(s.steady, key=lambda p: p.wall)[(len(s.steady) - 1) // 2]
    table(size, way, "restart", s.restart)
    table(size, way, "steady", typical)
    for host, c in s.average.items():
        result(f"{way}.average.{host}", c.cpu / size.bytes * GB, "core_s_per_GB", written_MB=c.written / MB,
               private_MiB=c.private / MIB, wall_s=statistics.mean(p.wall for p in every), steps=len(every), size=size)
    result(f"{way}.step.cpu", typical.trainer["total"].cpu / b.diff.cpu, "of_diff", size=size)
    result(f"{way}.step.wall", typical.wall / b.slime.wall, "of_slime", seconds=typical.wall, slime=b.slime.wall, size=size)
    before = max(p.before_head for p in s.steady)
    result(f"{way}.step.before_head", before / MB, "MB", of_patch=before / typical.object_bytes, of_model=before / size.bytes,
           after_restart_MB=s.restart.before_head / MB, size=size)


def outcome(size: Size, o: Outcome) -> None:
    names = list(o.steps)
    first_version(size, names[0], o.first)
    for way, s in o.steps.items():
        steps(size, way, s)
    # A cumulative patch is made for the steps of all ways, and is charged to the one during which it falls due.
    run, cpu = "+".join(names), statistics.mean(p.trainer["total"].cpu for s in o.steps.values() for p in s.steady)
    result(f"{run}.average.cpu", cpu / size.baselines.diff.cpu, "of_diff", size=size)
    result(f"{run}.average.written", statistics.mean(s.average["trainer"].written for s in o.steps.values()) / size.bytes,
           "models", size=size)
    table(size, names[-1], "newcomer", o.newcomer)
    print("" if o.wide else "\nThis build's ledger has no phases, so the serial share is not reported.")
    for way, passage in o.wide.items():
        for work, share in passage.serial.items():
            result(f"{way}.serial.{work}", 100 * share, "percent", size=size)


def growth(small: Size, large: Size) -> None:
    print(f"\n== Growth from {small} to {large}, where {large.bytes / small.bytes:.3g} is linear ==\n")
    for (way, case), b in large.cases.items():
        if a := small.cases.get((way, case)):
            hosts = {"trainer": (a.trainer["total"], b.trainer["total"]), "island": (a.island["total"], b.island["total"])}
            result(f"{way}.{case}.growth", b.wall / a.wall, "times", **{f"{h}_cpu": y.cpu / x.cpu for h, (x, y) in hosts.items()},
                   **{f"{h}_memory": (y.private + y.shared) / (x.private + x.shared) for h, (x, y) in hosts.items()},
                   linear=large.bytes / small.bytes)


def budget(size: Size) -> None:
    print(f"\n== Budget: computed, not measured. The costs at {size} are scaled linearly. ==\n")
    print(f"{'':31}{'wall s on':>11}{'trainer':>22}{'island':>22}")
    print(f"{'model':8}{'way':13}{'case':10}{f'{CORES} cores':>11}" + f"{'core-s':>10}{'written GB':>12}" * 2)
    for gb in BUDGET_GB:
        scale = gb * GB / size.bytes
        for (way, case), p in size.cases.items():
            fixed = p.trainer.get("handing over", Cost()).wall
            print(f"{f'{gb} GB':8}{way:13}{case:10}{fixed + (p.wall - fixed) * scale:11.0f}"
                  + "".join(f"{c.cpu * scale:10.0f}{c.written * scale / GB:12.1f}" for c in (p.trainer["total"], p.island["total"])))
