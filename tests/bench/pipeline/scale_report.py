"""Prints what scale.py measured: the stages, the aims, the growth, the budget for the real model, and the manual's sizing."""
from collections.abc import Callable
from dataclasses import dataclass

MB, GB = 1e6, 1e9
REAL_BYTES, HOSTS, CORES, GOAL_SECONDS = 580 * GB, 32, 64, 4
RANKS, HEAD_SECONDS = 8 * HOSTS, 1.5
CALL = ("caller", "ranks")
PATCH_STAGES = (("trainer", "encoding"), ("trainer", "storing"))
DAEMONS = ("trainer", "island")


@dataclass
class Stage:
    """Seconds of processor time, and bytes. Memory is the peak of the process."""

    cpu: float = 0
    serial: float = 0
    private: float = 0
    written: float = 0


@dataclass(frozen=True)
class Step:
    """The stages are keyed by process and name."""

    stages: dict[tuple[str, str], Stage]
    wall: float
    patch_bytes: int

    def of(self, *processes: str, background: bool = False) -> list[Stage]:
        return [stage for (process, name), stage in self.stages.items()
                if process in processes and (name == "background") == background]

    def cpu(self) -> float:
        return sum(stage.cpu for stage in self.of(*DAEMONS))

    def serial(self) -> float:
        return sum(stage.serial for stage in self.of(*DAEMONS))

    def private(self, process: str) -> float:
        return max(stage.private for (where, _), stage in self.stages.items() if where == process)


@dataclass(frozen=True)
class Run:
    tensors: int
    bytes: int
    anchor_bytes: int
    step: Step


def result(figure: str, value: float, unit: str, **keys: object) -> None:
    words = (f"{key}={v:.4g}" if isinstance(v, float) else f"{key}={v}" for key, v in keys.items())
    print(f"RESULT scale.{figure} {value:.4g} {unit}", *words, flush=True)


def aim(figure: str, value: float, most: float, unit: str, **keys: object) -> None:
    result(figure, value, unit, aim=most, met="yes" if value <= most else "no", **keys)


def table(title: str, run: Run) -> None:
    step = run.step
    print(f"\n{title}: {run.tensors} tensors, {run.bytes / GB:.3g} GB, a patch of {step.patch_bytes / MB:.3g} MB, "
          f"serving after {step.wall:.3f} s")
    print(f"  {'process':9}{'stage':12}{'core-s':>9}{'serial s':>10}{'private MB':>12}{'written MB':>12}")
    for (process, name), s in step.stages.items():
        print(f"  {process:9}{name:12}{s.cpu:9.3f}{s.serial:10.3f}{s.private / MB:12.0f}{s.written / MB:12.1f}")
    print(f"  {'step of both daemons':21}{step.cpu():9.3f}{step.serial():10.3f}", flush=True)


def aims(model: str, way: str, run: Run, released: Run) -> None:
    new, old = run.step, released.step
    print()
    aim("step.cpu", new.cpu() / old.cpu(), 0.25, "of_release", core_s=new.cpu(), release_core_s=old.cpu(), model=model, way=way)
    new_all, old_all = (s.cpu() + sum(stage.cpu for stage in s.of(*DAEMONS, background=True)) for s in (new, old))
    result("step.cpu_with_background", new_all / old_all, "of_release", core_s=new_all, release_core_s=old_all, model=model, way=way)
    if old.serial():
        aim("step.serial", new.serial() / old.serial(), 0.15, "of_release", s=new.serial(), release_s=old.serial(),
            model=model, way=way)
    aim("island.memory", new.private("island") / run.tensors, 1000, "bytes_per_tensor", release=old.private("island") / run.tensors,
        model=model, way=way)


def growth(way: str, runs: dict[str, Run]) -> None:
    """A cost that grows linearly gives 1, and fixed costs give less."""
    for name in ("many", "real"):
        if (whole := runs.get(name)) and (tenth := runs.get(f"{name}-tenth")):
            result("growth", whole.step.cpu() / tenth.step.cpu() * tenth.bytes / whole.bytes, "of_linear", model=name, way=way)


def at_real_size(runs: dict[str, Run], figure: Callable[[Run], float]) -> float:
    """The model with many tensors has the fixed costs and those of the count. The two with real experts give those of a byte."""
    large, small = runs["real"], runs["real-tenth"]
    return figure(runs["many"]) + max(0, figure(large) - figure(small)) / (large.bytes - small.bytes) * REAL_BYTES


def serial_for_a_byte_of_patch(runs: dict[str, Run], key: tuple[str, str]) -> float:
    small, large = runs["dense"].step, runs["denser"].step
    return max(0, large.stages[key].serial - small.stages[key].serial) / (large.patch_bytes - small.patch_bytes)


def stage_at_real_size(runs: dict[str, Run], key: tuple[str, str]) -> Stage:
    """Dense steps, where they were measured, give the serial part. Their difference is much larger than the fixed costs' noise."""
    serial = at_real_size(runs, lambda run: run.step.stages.get(key, Stage()).serial)
    if "dense" in runs and key in PATCH_STAGES:
        many = runs["many"].step
        more_bytes = at_real_size(runs, lambda run: run.step.patch_bytes) - many.patch_bytes
        serial = many.stages[key].serial + serial_for_a_byte_of_patch(runs, key) * more_bytes
    elif "dense" in runs:
        serial = runs["many"].step.stages[key].serial
    cpu = at_real_size(runs, lambda run: run.step.stages.get(key, Stage()).cpu)
    return Stage(max(cpu, serial) if "dense" in runs else cpu, serial)


def duration(cpu: float, serial: float, cores: int) -> float:
    return min(serial, cpu) + max(0, cpu - serial) / cores


def stage_times(title: str, runs: dict[str, Run], processes: tuple[str, ...]) -> dict[str, dict[str, float]]:
    """The serial part of the bytes is extrapolated from milliseconds, so only the estimate has it."""
    print(f"\n{title}: computed, in seconds without the wire's time")
    print(f"  {'process':9}{'stage':12}{'core-s':>9}{'cores':>7}{'at least':>10}{'estimate':>10}{'spread':>9}")
    least, estimate, spread = {}, {}, {}
    for key, many in runs["many"].step.stages.items():
        if key[0] not in processes or key[1] in ("background", "advancing"):  # The version does not wait for these.
            continue
        s, cores = stage_at_real_size(runs, key), RANKS if key == ("caller", "publisher") else CORES
        name, serial = ".".join(key), many.serial
        if key == CALL:  # A rank does an idle rank's work and the calls for its tensors on one thread, and the rest on eight.
            s.serial = serial = many.serial + many.cpu / RANKS
            cores = HOSTS * CORES
        least[name], estimate[name] = duration(s.cpu, serial, cores), duration(s.cpu, s.serial, cores)
        spread[name] = duration(s.cpu, serial, HOSTS * CORES if key[0] == "trainer" else cores)
        print(f"  {key[0]:9}{key[1]:12}{s.cpu:9.1f}{cores:7}{least[name]:10.2f}{estimate[name]:10.2f}{spread[name]:9.2f}")
    return {"at_least": least, "estimate": estimate, "spread": spread}


def total(figure: str, seconds: dict[str, float], most: float, **keys: object) -> None:
    largest = max(seconds, key=seconds.__getitem__)
    aim(figure, sum(seconds.values()), most, "s", largest=largest, largest_s=seconds[largest], **keys)


def budget(way: str, runs: dict[str, Run]) -> None:
    for figure, seconds in stage_times(f"Budget for 580 GB, {way}", runs, ("caller", *DAEMONS, "engine")).items():
        total(f"budget.{figure}", seconds, GOAL_SECONDS, way=way)


def head(runs: dict[str, Run]) -> None:
    for name, run in runs.items():
        table(f"{name}, ranks", run)
    times = stage_times("From the call to the signed head, for 580 GB on 32 hosts", runs, ("caller", "trainer"))
    ranks_cpu = stage_at_real_size(runs, CALL).cpu
    for key in PATCH_STAGES:
        result("ranks.head.serial", 1e9 * serial_for_a_byte_of_patch(runs, key), "ns_per_byte_of_patch", stage=key[1])
    for figure in ("at_least", "estimate"):
        total(f"ranks.head.{figure}", times[figure], HEAD_SECONDS,
              with_one_core_a_rank=sum(times[figure].values()) + ranks_cpu / RANKS - ranks_cpu / (HOSTS * CORES))


def sizing(runs: dict[str, Run]) -> None:
    def daemon(process: str) -> list[str]:
        cpu = at_real_size(runs, lambda run: sum(stage.cpu for stage in run.step.of(process)))
        return [f"{cpu:.0f} core-s", f"{at_real_size(runs, lambda run: run.step.private(process)) / GB:.1f} GB"]

    cells = [f"{at_real_size(runs, lambda run: run.step.patch_bytes) / GB:.1f} GB",
             f"{at_real_size(runs, lambda run: run.anchor_bytes) / GB:.0f} GB", *daemon("trainer"), *daemon("island")]
    print('\nThe row for NVFP4 under "Sizing" in contrib/docs/operations.md:\n')
    print(f"| {' | '.join(cells)} |")
