"""What happens during the rehearsal: two jobs of the trainer, the faults, and a second client of the pool."""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from hosts import HOME, Fleet, Island

CRASH_STEP = 13
"""The example saves every tenth step, so the second job repeats three."""
OBSERVE = Path(__file__).with_name("observe.py")


class Job:
    """A process of observe.py. A thread collects its events, so that it never waits for the story."""

    def __init__(self, command: Sequence[object], env: Mapping[str, str], log: Path) -> None:
        self.events: list[dict] = []
        self.log, self.step, self.part = log, 0, ""
        with log.open("wb") as errors:
            self.process = subprocess.Popen(list(map(str, command)), env=env, cwd=log.parent, stdout=subprocess.PIPE, stderr=errors)
        self.reader = threading.Thread(target=self.read)
        self.reader.start()

    def read(self) -> None:
        for line in self.process.stdout:
            self.events.append(event := json.loads(line))
            if event["event"] in ("begin", "end"):
                self.part = event["part"] if event["event"] == "begin" else ""
            elif event["event"] == "step":
                self.step = event["step"]
                print(f"{self.log.stem}: step {self.step} has a reward of {event['reward']:.2f}")

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """It gives up when the job has ended, or has reported nothing for 15 minutes."""
        began = time.time()
        while not condition():
            assert self.process.poll() is None or condition(), f"the job ended before {what}; see {self.log}"
            assert time.time() < max([began, *(e["time"] for e in self.events[-1:])]) + 900, f"the job hangs; see {self.log}"
            time.sleep(0.05)

    def finish(self) -> None:
        self.until("its end", lambda: self.process.poll() is not None)
        assert self.process.returncode == 0, f"the job has failed; see {self.log}"


@contextmanager
def running(*arguments) -> Iterator[Job]:
    job = Job(*arguments)
    try:
        yield job
    finally:
        job.process.kill()
        job.process.wait()
        job.reader.join()


class Story:
    def __init__(self, fleet: Fleet, python: Path, work: Path, base: Path, steps: int) -> None:
        self.fleet, self.python, self.work, self.base, self.steps = fleet, python, work, base, steps
        self.jobs: list[list[dict]] = []
        self.faults: list[tuple[float, str]] = []
        self.probes: list[dict] = []
        self.quiet, self.ended = threading.Lock(), threading.Event()

    def note(self, fault: str) -> None:
        self.faults.append((time.time(), fault))
        print(fault)

    def probe(self) -> None:
        """Stands for an evaluation, which also asks during updates and while the trainer is down."""
        self.fleet.regions.enter(HOME)
        while not self.ended.wait(3):
            with self.quiet:
                began = time.time()
                reply = self.fleet.ask(prompt="Words: sun tree moon. First word:", max_tokens=1)
                self.probes.append(reply | {"time": began, "seconds": time.time() - began})

    @contextmanager
    def job(self) -> Iterator[Job]:
        name, trainer = f"job-{len(self.jobs) + 1}", self.fleet.trainer
        command = [*trainer.inside, self.python, OBSERVE, "job", self.work / name, self.work / "out", "--steps", self.steps]
        with running(command, trainer.env, self.fleet.logs / f"{name}.log") as job:
            self.jobs.append(job.events)
            yield job

    def strike(self, job: Job, island: Island, fault: Callable[[], None], text: str) -> None:
        """The fault comes while the island computes the trainer's rollouts, and the job must then finish that step."""
        with self.quiet:
            job.until(f"{island.name} got rollouts", lambda: job.part == "rollouts" and island.gate().get("running"))
        step = job.step
        self.note(text)
        fault()
        job.until("the next step", lambda: job.step > step)

    def tell(self) -> None:
        fleet, prober = self.fleet, threading.Thread(target=self.probe)
        fleet.join("direct", "--advertise", f"{fleet.regions.address('direct', 1)}:7601")
        fleet.join("relayed", HF_HOME=fleet.trainer.env["HF_HOME"])
        try:
            with self.job() as job:
                job.until("an island served", lambda: any(event["event"] == "reply" for event in job.events))
                prober.start()
                job.until("the crash", lambda: job.step >= CRASH_STEP and job.part == "copying")
                self.note("the trainer crashes")
            with self.job() as job:
                job.until("it had caught up", lambda: job.step >= CRASH_STEP)
                direct, relayed = fleet.islands["direct"], fleet.islands["relayed"]
                self.strike(job, direct, direct.preempt, "an island is preempted")
                self.note("an island joins")
                fleet.join("late", "--base", shutil.copytree(self.base, self.work / "own-base"))
                job.until("the new island served", lambda: fleet.islands["late"].serving is not None)
                self.strike(job, relayed, relayed.kill, "an island is killed")
                job.finish()
        finally:
            self.ended.set()
            if prober.ident:
                prober.join()
