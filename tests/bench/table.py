#!/usr/bin/python3
"""`make bench`: measures the table that opens contrib/docs/performance.md, and prints it on standard output.

A row takes two numbers from the RESULT lines of one run of a benchmark: Godwit's cost, and that of a rival or a floor. Where
users can take several paths, the one in which Godwit compares worst counts.

ROWS="size pause" selects rows. Each benchmark's output stays in bench-logs/. A row that cannot be measured says why, and
makes the exit status 1.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
VENV = os.environ.get("VENV", "venv-engines")
ENGINE_TESTS = HERE.parents[1] / "contrib/engines/tests"
TIME_LIMIT_S = 1200
# Any other variable might be a benchmark's setting, and a row would then not measure what it says.
INHERITED = ("PATH", "HOME", "TMPDIR", "LANG", "LD_LIBRARY_PATH", "CC", "CXX", "PYTHON3", "top_srcdir", "top_builddir")
HEAD = ["| Row | Cost | Godwit | Other | Kind | Godwit takes |", "| --- | --- | ---: | ---: | --- | --- |"]


class NotMeasured(Exception):
    pass


class Results:
    """The lines `RESULT figure value unit key=value ...` of one run."""

    def __init__(self, output: str) -> None:
        lines = [line.split() for line in output.splitlines() if line.startswith("RESULT ")]
        self.lines = [dict(word.partition("=")[::2] for word in words[4:]) | dict(zip(("figure", "value"), words[1:]))
                      for words in lines]

    def numbers(self, figure: str, key: str = "value", **labels: str) -> list[float]:
        found = [float(line[key]) for line in self.lines
                 if key in line and fnmatchcase(line["figure"], figure) and labels.items() <= line.items()]
        if not found or not all(0 < number < float("inf") for number in found):
            raise NotMeasured(f"`{figure}` has no positive `{key}`")
        return found

    def one(self, figure: str, key: str = "value", **labels: str) -> float:
        first, *others = self.numbers(figure, key, **labels)
        if others:
            raise NotMeasured(f"`{figure}` was printed more than once")
        return first

    def worst(self, figure: str, ours: str, other: str) -> tuple[float, float]:
        """Returns those two keys of the matching line in which Godwit compares worst."""
        return worst_of(zip(self.numbers(figure, ours), self.numbers(figure, other), strict=True))


def worst_of(pairs: Iterable[tuple[float, float]]) -> tuple[float, float]:
    return max(pairs, key=lambda pair: pair[0] / pair[1])


class Other(NamedTuple):
    """What a row compares Godwit with."""

    kind: str
    name: str


def rival(name: str) -> Other:
    """Users could do the same job with it, so Godwit should take less."""
    return Other("rival", name)


def floor(name: str) -> Other:
    """It does only a part of the job, or knows the future. The row shows how much is left to gain at most."""
    return Other("floor", name)


class Row(NamedTuple):
    name: str
    title: str
    unit: str
    other: Other
    read: Callable[[Results], tuple[float, float]]


class Benchmark(NamedTuple):
    name: str
    command: list[str | Path]
    settings: str
    rows: list[Row]
    programs: Sequence[str] = ()
    downloads: Sequence[str] = ()  # These targets are made if they are missing, so that a failure costs only these rows.


def script(name: str) -> list[str | Path]:
    return [sys.executable, "-B", HERE / name]


def in_vllm(name: str, *options: str) -> list[str | Path]:
    return [f"{VENV}/bin/python", ENGINE_TESTS / name, "--engine", "vllm", *options]


BENCHMARKS = [
    Benchmark("codec", [HERE / "codec.sh"], "SERIES=/dev/null BENCH_PARAMS=200M BENCH_DENSITIES=0.0035 BENCH_FP8_DENSITY=", [
        Row("size", "Patch size per changed weight", "bits", rival("Miles's gap-zstd"),
            lambda r: (r.one("codec.bits.godwit", part="whole"), r.one("codec.bits.gap_zstd1", part="whole")))]),
    Benchmark("encode", script("encode.py"), "DTYPES=bf16", [
        Row("encode", "Encoding 1 GB of model", "core-s", floor("indices and values"),
            lambda r: worst_of(r.worst(f"encode.bf16.{way}", "value", "floor") for way in ("directory", "rank")))]),
    Benchmark("swarm", script("swarm.py"), "WAYS='godwit aria2' SIZES=500MB KILL=no", [
        Row("copies", "Traffic into a region", "copies", rival("BitTorrent"),
            lambda r: r.worst("swarm.border.*", "value", "aria2")),
        Row("delivery", "500 MB to the last host", "s", rival("BitTorrent"),
            lambda r: r.worst("swarm.last.*", "value", "aria2"))],
        programs=["aria2c"]),
    Benchmark("border", script("border.py"), "CELLS=border PATHS=1000:150:0 CONTROLS=cubic SIZES=500 ROUNDS=3 GAP_S=10 RIVAL=", [
        Row("border", "500 MB across a long border", "s", floor("plain TCP"),
            lambda r: r.worst("border.*MB", "value", "tcp"))]),
    Benchmark("pipeline", script("pipeline/main.py"), "PARTS=steps SIZES=0.4 SHARE_FROM=0 STEPS=5", [
        Row("step", "A step, from trainer to engine", "s", rival("slime's disk deltas"),
            lambda r: r.worst("pipeline.*.step.wall", "seconds", "slime"))]),
    Benchmark("scale", script("scale/scale.py"), "PARTS=host", [
        Row("staging", "Staging and committing a step", "core-s", floor("a bare loop"),
            lambda r: r.worst("scale.host.island", "core_s", "loop_s"))]),
    Benchmark("moe", in_vllm("bench_moe.py", "--in-place"), "", [
        Row("pause", "vLLM's pause for an update", "ms", rival("a reload"),
            lambda r: r.worst("engine.moe.*.in_place", "value", "reload"))],
        downloads=[f"{VENV}/ready"]),
    Benchmark("start", script("start/start.py"), f"DERIVED=no VENV={shlex.quote(VENV)}", [
        Row("start", "A new host's first rollout", "s", rival("a stock engine"),
            lambda r: r.worst("start.computed.empty.*", "value", "stock"))],
        downloads=[f"{VENV}/ready", "gpu-libraries/ready"]),
    # The load `ids` opens and warms the direct client's connections.
    Benchmark("rollouts", script("rollouts.py"), "WAYS=pool LOADS='ids chat'", [
        Row("turn-bytes", "Traffic of agents' later turns", "MB", rival("direct requests"),
            lambda r: (r.one("rollouts.pool.chat.later", "border_mb"), r.one("rollouts.direct.chat.later", "border_mb"))),
        Row("turn-time", "Time of those turns", "s", rival("direct requests"),
            lambda r: (r.one("rollouts.pool.chat.later"), r.one("rollouts.direct.chat.later")))]),
    Benchmark("fleet", script("fleet.py"), "WAYS='router pool' PARTS='prompts experts' SESSIONS=32", [
        Row("prompts", "Routing 1 GB of new prompts", "core-s", rival("SGLang's router"),
            lambda r: (r.one("fleet.pool.first_turns.all_threads"), r.one("fleet.router.first_turns.all_threads"))),
        Row("experts", "Returning 1 GB of routed experts", "core-s", rival("SGLang's router"),
            lambda r: (r.one("fleet.pool.experts.all_threads"), r.one("fleet.router.experts.all_threads")))],
        downloads=["venv-bench/ready"]),
    Benchmark("demand", ["tests/sim/demand/bench"], "SEEDS=5 DRAWS=0", [
        Row("elastic", "An elastic fleet, simulated", "island-hours", floor("the best schedule"),
            lambda r: r.worst("demand.island_hours", "value", "best"))]),
]


def execute(command: Sequence[str | Path], environment: dict[str, str], log: Path) -> str:
    """Returns the output. The figures of a run that fails are not used, because it may have found wrong weights."""
    with log.open("w") as file:
        child = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True)
    try:
        status = child.wait(TIME_LIMIT_S)
    except subprocess.TimeoutExpired:
        raise NotMeasured(f"it did not end within {TIME_LIMIT_S} s (see {log})") from None
    finally:
        for number in signal.SIGTERM, signal.SIGKILL:
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(child.pid, number)
                child.wait(30)
    output = log.read_text(errors="replace")
    if status:
        lines = output.strip().splitlines() or ["it printed nothing"]
        reason = next((line for line in lines if line.startswith("FAILED")), lines[-1])
        raise NotMeasured(f"{reason[:200]} (status {status}, see {log})")
    return output


def run(benchmark: Benchmark, log: Path) -> Results:
    for program in benchmark.programs:
        if not shutil.which(program):
            raise NotMeasured(f"{program} is not installed")
    for done, target in enumerate(benchmark.downloads):
        if not Path(target).exists():
            kept = (f"--old-file={earlier}" for earlier in benchmark.downloads[:done])
            execute(["make", "--no-print-directory", f"VENV={VENV}", *kept, target], os.environ | {"MAKEFLAGS": ""}, log)
    environment = {name: os.environ[name] for name in INHERITED if name in os.environ} | {"PYTHONUNBUFFERED": "1"}
    return Results(execute(["env", *shlex.split(benchmark.settings), *benchmark.command], environment, log))


def rounded(number: float, digits: int = 3) -> str:
    return f"{float(f'{number:.{digits}g}'):,g}"


def measured_line(row: Row, ours: float, other: float) -> str:
    ratio = ours / other
    share = f"{rounded(100 * ratio, 2)} % of" if ratio < 1 else f"{ratio:.2f} times"
    costs = f"{rounded(ours)} {row.unit} | {rounded(other)} {row.unit}"
    return f"| `{row.name}` | {row.title} | {costs} | {row.other.kind} | {share} {row.other.name} |"


def failed_line(row: Row, reason: Exception) -> str:
    return f"| `{row.name}` | {row.title} | | | {row.other.kind} | Not measured: {str(reason).replace('|', '/')} |"


def print_table(benchmarks: list[Benchmark], names: list[str], logs: Path) -> int:
    """Prints each row as soon as it is known, and returns the exit status."""
    known, status = [row.name for benchmark in benchmarks for row in benchmark.rows], 0
    if unknown := [name for name in names if name not in known]:
        print(f"There is no row {unknown[0]}. ROWS must name some of: {' '.join(known)}", file=sys.stderr)
        return 2
    logs.mkdir(exist_ok=True)
    print(*HEAD, sep="\n", flush=True)
    for benchmark in benchmarks:
        if not (rows := [row for row in benchmark.rows if row.name in (names or known)]):
            continue
        try:
            results = run(benchmark, logs / f"{benchmark.name}.log")
        except (NotMeasured, OSError) as reason:
            print(*(failed_line(row, reason) for row in rows), sep="\n", flush=True)
            status = 1
            continue
        for row in rows:
            try:
                print(measured_line(row, *row.read(results)), flush=True)
            except (NotMeasured, ValueError) as reason:
                print(failed_line(row, reason), flush=True)
                status = 1
    return status


def main() -> int:
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    began, load = time.monotonic(), os.getloadavg()[0]
    status = print_table(BENCHMARKS, os.environ.get("ROWS", "").replace(",", " ").split(), Path("bench-logs"))
    if status != 2:
        models = (line.partition(": ")[2] for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name"))
        print(f"\nThis run took {(time.monotonic() - began) / 60:.1f} minutes on {len(os.sched_getaffinity(0))} cores",
              f"({next(models, os.uname().machine)}), and began at a load of {load:.1f}.")
    return status


if __name__ == "__main__":
    sys.exit(main())
