"""Starts a host with `godwit up` and `godwit serve`, or a stock engine, and measures each phase of that."""

from __future__ import annotations

import json
import os
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from harness import Asked, Failed, Host, Process, check, is_gone, tail, wait_for
from meter import processor_time
from processes import thread_times, usage_reader, wait_until_idle

# `godwit serve` runs this in place of Python. It only notes the arguments, with which the benchmark then forks the engine.
LAUNCHER = """#!/bin/sh
[ "$1" = -m ] || exit 0
printf '%s\\n' "$@" >"$0.next" && mv "$0.next" "$0.arguments" && exec sleep 3600
"""
PHASES = ("before", "starting", "loading", "testing", "after")
THREADS = ("loop", "lanes", "workers", "pool")
PATIENCE_S, LIFTED_S, QUIET_S, SAMPLE_S = 300, 4, 2.5, 0.01
Costs = dict[str, float]


class Pace(NamedTuple):
    """A limit on the link. Unless it stays, it is lifted when the engine starts, or after LIFTED_S."""

    bytes_per_s: int
    stays: bool


class Start(NamedTuple):
    phases: dict[str, Costs]
    """The seconds of `wall`, `engine` and the daemon's THREADS, and the bytes `received`, `written` and `read` from the disk.

    Besides PHASES there is `later`, from the first reply until the daemon is idle."""
    waited_share: float
    """Of the daemon's work during the load, so much was done while the engine was blocked."""
    late_share: float
    """So much of the engine's load was left when the last byte arrived."""
    digest: str

    def total(self, *keys: str, phases: tuple[str, ...] = PHASES) -> float:
        return sum(self.phases[phase][key] for phase in phases for key in keys)


def disk_bytes(pid: int) -> Costs:
    io = {name: int(value) for name, value in re.findall(r"(\w+): (\d+)", Path(f"/proc/{pid}/io").read_text())}
    return {"written": io["write_bytes"], "read": io["read_bytes"]}


def evict(directory: Path) -> None:
    """A base is not in the page cache of a new machine."""
    for file in directory.iterdir():
        with file.open("rb") as opened:
            os.fsync(opened)
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Engine:
    """One of the engines that start_engine.py forks. It waits before it loads."""

    def __init__(self, work: Path, **order: Any) -> None:
        self.log = work / "engine.log"
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(PATIENCE_S)
            connection.connect(str(work / "engines.sock"))
            self.channel = connection.makefile("rw")
        self.pid = int(self.go_on(json.dumps(order, default=str)))

    def release(self, line: str = "") -> None:
        print(line, file=self.channel, flush=True)

    def go_on(self, line: str = "") -> str:
        self.release(line)
        if not (word := self.channel.readline().strip()):
            raise Failed(f"the engine has failed:\n{tail(self.log, 40)}")
        return word

    def is_blocked(self) -> bool:
        return Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0] != "R"


@contextmanager
def engines(work: Path, python: Path, tree: Path, build: Path) -> Iterator[None]:
    (work / "python").write_text(LAUNCHER)
    (work / "python").chmod(0o755)
    server = Process("engines", work / "engine.log")
    server.start([str(word) for word in (python, Path(__file__).with_name("start_engine.py"), work / "engines.sock", tree, build)])
    try:
        wait_for("the engines' socket", PATIENCE_S, (work / "engines.sock").exists, [server])
        yield
    finally:
        server.kill()


def load_stock(work: Path, model: Path) -> tuple[float, str]:
    """Returns the processor time of the load, and a digest of the engine's tensors."""
    engine = Engine(work, model=model, cache=work)
    began = processor_time(engine.pid)
    engine.go_on()
    return processor_time(engine.pid) - began, engine.go_on()


class Meter:
    """Divides the totals of a daemon and its engine into phases."""

    def __init__(self, trainer: Host, host: Host, program: Path) -> None:
        self.trainer, self.host, self.program, self.pid = trainer, host, program, 0
        self.phases: dict[str, Costs] = {}
        self.last: Costs = {"received": self.received()}
        self.latest: Costs = {}
        self.idle_share = 0.0

    def follow_daemon(self) -> None:
        """The first `godwit serve` restarts the daemon, to open a gate. What the earlier one has done still counts."""
        with suppress(OSError, StopIteration):  # No daemon runs at this moment.
            if (pid := self.host.daemon()) != self.pid:
                self.usage, self.pid = usage_reader(pid, self.program), pid
                self.last |= {key: self.last.get(key, 0) - value for key, value in self.latest.items()}
                self.latest = {}
            self.latest = self.of_daemon()

    def received(self) -> int:
        """The trainer's host is the only source."""
        return sum(each["tx_bytes"] for each in self.trainer.must_status()["objects"])

    def wait_until_idle(self) -> None:
        """A new host looks around its region for two seconds before it fetches a later anchor."""
        before = None
        while before != (before := self.received()):
            wait_until_idle(self.pid)
            loop_s = self.of_daemon()["loop"]
            time.sleep(QUIET_S)
            self.idle_share = (self.of_daemon()["loop"] - loop_s) / QUIET_S
        wait_until_idle(self.pid)

    def without_idling(self) -> dict[str, Costs]:
        """The loop's timers and its answers to `godwit serve` would otherwise seem to grow with the model."""
        return {name: costs | {"loop": max(0, costs["loop"] - self.idle_share * costs["wall"])} for name, costs in self.phases.items()}

    def of_daemon(self) -> Costs:
        """Threads that come and go, such as those that free memory, hold nobody up. They count as part of the pool."""
        threads: Counter[str] = Counter()
        for (name, _), seconds in thread_times(self.pid).items():
            is_lane, is_worker = name.startswith(("gw-lane", "ZMQbg")), name in ("gw-worker", "gw-pool")
            threads["lanes" if is_lane else "workers" if is_worker else "loop"] += seconds * (name != "gw-unmap")
        usage = self.usage()
        return {"loop": threads["loop"], "lanes": threads["lanes"], "workers": threads["workers"] - usage.tasks,
                "pool": usage.tasks + usage.cpu - threads.total(), **disk_bytes(self.pid)}

    def end_phase(self, name: str, engine: Engine | None = None) -> None:
        now = self.of_daemon() | {"engine": processor_time(engine.pid) if engine else 0, "received": self.received()}
        now["wall"] = time.monotonic()
        now["read"] += disk_bytes(engine.pid)["read"] if engine else 0
        earlier = self.phases.get(name, {})
        self.phases[name] = {key: earlier.get(key, 0) + value - self.last.get(key, 0) for key, value in now.items()}
        self.last = now


@contextmanager
def watching_load(meter: Meter, engine: Engine, shares: Costs) -> Iterator[None]:
    """Finds out what the load overlaps. The daemon's writes show when the last byte arrives, and cost it nothing to watch."""
    samples, is_over = [], threading.Event()

    def sample() -> None:
        with suppress(OSError):  # The engine has failed, which is reported elsewhere.
            while not is_over.wait(SAMPLE_S):
                samples.append((processor_time(meter.pid), engine.is_blocked(), processor_time(engine.pid),
                                disk_bytes(meter.pid)["written"]))

    (thread := threading.Thread(target=sample)).start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    work = [(after[0] - before[0], after[1]) for before, after in zip(samples, samples[1:])]
    shares["waited"] = sum(seconds for seconds, is_blocked in work if is_blocked) / max(sum(seconds for seconds, _ in work), 1e-9)
    arrived = next(each for each in samples if each[3] >= 0.99 * samples[-1][3])
    shares["late"] = (samples[-1][2] - arrived[2]) / (samples[-1][2] - samples[0][2])


def start(meter: Meter, work: Path, options: tuple[object, ...], newest: int, pace: Pace | None) -> Start:
    """The engine's own start lasts until the daemon is idle, as a real one's 95 s would allow, unless the link stays slow."""
    def limit(bytes_per_s: int) -> None:
        meter.trainer.configure(limits={"rate": bytes_per_s})

    def is_launched() -> bool:
        is_over = noted.exists() or serve.poll() is not None
        meter.follow_daemon()
        return is_over

    host, noted, log, shares = meter.host, work / "python.arguments", work / "serve.log", {}
    noted.unlink(missing_ok=True)
    log.unlink(missing_ok=True)
    if pace:
        limit(pace.bytes_per_s)
    meter.last["wall"] = began = time.monotonic()
    host.up(*options)
    meter.follow_daemon()
    serve = host.user.start(log, "serve", "--name", host.name, "vllm", "--tokenizer", "unused")
    if pace and not pace.stays:
        wait_for("the limit's end", PATIENCE_S, lambda: is_launched() or time.monotonic() > began + LIFTED_S, every=SAMPLE_S)
        if is_launched():
            meter.end_phase("before")
        limit(0)
    wait_for("`godwit serve` starts the engine", PATIENCE_S, is_launched, every=SAMPLE_S)
    check(noted.exists(), log.read_text())
    if not meter.phases:
        meter.end_phase("before")
    first_words = noted.read_text().splitlines()
    if not (pace and pace.stays):
        meter.wait_until_idle()
    if (words := noted.read_text().splitlines()) != first_words:  # The first engine was started from a wrong base, and ended.
        meter.end_phase("before")
    option = dict(zip(words, words[1:]))
    engine = Engine(work, model=option["serve"], godwit=json.loads(option["--model-loader-extra-config"]), cache=host.dir / "cache",
                    port=int(option["--port"]), name=option["--served-model-name"])
    meter.end_phase("starting", engine)
    with watching_load(meter, engine, shares):
        engine.go_on()
    meter.end_phase("loading", engine)
    moving_s = float(engine.go_on())
    meter.end_phase("testing", engine)
    meter.phases["testing"]["engine"] -= moving_s
    engine.release()
    body = json.dumps({"model": option["--served-model-name"], "prompt": [4, 5, 6], "max_tokens": 1}).encode()
    gate = int(re.findall(r"the gate at [\d.]+:(\d+)", log.read_text())[0])
    while (reply := Asked(gate, body, f"exact={newest}, wait=5s", timeout=PATIENCE_S).reply()).status != 200:
        check(time.monotonic() < began + PATIENCE_S and not is_gone(engine.pid),
              f"the host does not serve version {newest}: {reply.body!r}\n{tail(engine.log, 40)}")
        time.sleep(10 * SAMPLE_S)
    meter.end_phase("after", engine)
    wait_until_idle(meter.pid)
    meter.end_phase("later", engine)
    serve.kill()
    if pace and pace.stays:
        limit(0)
    digest = engine.go_on()
    return Start(meter.without_idling(), shares["waited"], shares["late"], digest)
