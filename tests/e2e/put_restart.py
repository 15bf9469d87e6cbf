#!/usr/bin/python3
"""A restarted job stays out of its predecessor's first version, and healthy jobs that look like one are published.

Arguments name the cases to run.
"""

from __future__ import annotations

import os
import subprocess
import sys

import numpy as np
from harness import TOP, Host, check, main
from harness.publishing import Island, Weights, from_afar, trainer_host

from godwit import Publisher

# A worker forks a child for each order. The child connects, and begins when it has read another line.
WORKER = """
import os, signal, sys, godwit, numpy

class ReportingPublisher(godwit.Publisher):
    def _answer(self, *arguments):
        print("asked")
        super()._answer(*arguments)

def await_steps(count):
    # The library's thread signals an eventfd after each step.
    def writes():
        return int(dict(line.split(": ") for line in open("/proc/self/io"))["syscw"])
    before = writes()
    while writes() < before + count:
        publisher._call("wait", 20)

def die_waiting():
    # The library tells the daemon in a ping, but only once it has the answer to the one before.
    assert publisher._call("wait", 1) == publisher._call("wait", 1) == 0
    await_steps(1)
    for _ in range(2):
        godwit.Publisher().close()
    await_steps(4)
    os.kill(os.getpid(), signal.SIGKILL)

read = open(0, "rb", buffering=0).readline
for order in iter(read, b""):
    options, variables = eval(order)
    if os.fork():
        os.wait()
        print("gone")
        continue
    os.environ.update(variables)
    publisher = ReportingPublisher(ranks=2, timeout=60, **options)
    print("connected")
    value, number, then = eval(read() or os._exit(0))
    try:
        with publisher.version(number, wait=False) as version:
            version.put("ab"[publisher.rank], numpy.full(4, value, "f4"))
        exec(then)
    except godwit.GodwitError as error:
        print(error)
    os._exit(0)
"""
STALE, FRESH, NEXT = 1, 2, 3


class Worker:
    """It leads a session, as torchrun's workers do."""

    def __init__(self, host: Host, rank: int, **variables: str) -> None:
        self.options = {"rank": rank} | {name: str(value) for name, value in from_afar(host).items() if rank}
        variables |= {"PYTHONPATH": str(TOP / "contrib/python"), "GODWIT_RUN": str(host.sockets)}
        self.process = subprocess.Popen([sys.executable, "-Buc", WORKER], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        text=True, env=os.environ | variables, start_new_session=True)

    def expect(self, words: str) -> Worker:
        assert self.process.stdout
        line = self.process.stdout.readline()
        check(words in line, f"rank {self.options['rank']} says {line!r} instead of {words!r}")
        return self

    def send_hello(self, variables: dict[str, str], **options: object) -> Worker:
        print((self.options | options, variables), file=self.process.stdin, flush=True)
        return self.expect("asked")

    def connect(self, **variables: str) -> Worker:
        return self.send_hello(variables).expect("connected")

    def begin(self, value: int, number: int | None = None, then: str = "") -> Worker:
        print((value, number, then), file=self.process.stdin, flush=True)
        return self.expect("asked")

    def crash(self) -> Worker:
        print("os._exit(1)", file=self.process.stdin, flush=True)
        return self.end()

    def end(self) -> Worker:
        self.expect("gone")
        for _ in range(2):  # The daemon reads the last ping and the end of the connection during these round trips.
            Publisher().close()
        return self


def srun(rank: int, restarts: int = 0, tasks: int = 2, step: int = 0) -> dict[str, str]:
    values = {"JOB_ID": 7, "STEP_ID": step, "RESTART_COUNT": restarts, "PROCID": rank, "STEP_NUM_TASKS": tasks}
    return {f"SLURM_{name}": str(value) for name, value in values.items()}


class Cases:
    def __init__(self, host: Host) -> None:
        self.host, self.number = host, 1
        self.workers = [Worker(host, 0), Worker(host, 1)]
        self.first, self.second = self.workers
        self.island = Island(host)

    def torchrun(self, rank: int) -> Worker:
        """The nodes disagree about the restart count, and a restart changes no variable. Both happen with torchrun."""
        self.workers.append(Worker(self.host, rank, TORCHELASTIC_RUN_ID="none", TORCHELASTIC_RESTART_COUNT=str(rank),
                                   RANK=str(rank), WORLD_SIZE="2"))
        return self.workers[-1]

    def publishes(self, value: int, *ending: Worker) -> None:
        for worker in ending:
            worker.end()
        self.island.equals(self.number, dict.fromkeys("ab", np.full(4, value, "f4")))
        self.number += 1

    def named(self) -> dict[str, str]:
        """Both starts of a case get this name, so it does not tell them apart."""
        return {"GODWIT_JOB": f"case-{self.number}"}

    def case_restart_after_waiting(self) -> None:
        name = self.named()
        self.first.connect(**name).begin(STALE, self.number, "die_waiting()").end()
        self.second.connect(**name).begin(FRESH, self.number)
        self.publishes(FRESH, self.second, self.first.connect(**name).begin(FRESH, self.number))

    def case_connected_rank_outlives_waiting_one(self) -> None:
        name = self.named()
        self.second.connect(**name)
        self.first.connect(**name).begin(FRESH, then="die_waiting()").end()
        self.publishes(FRESH, self.second.begin(FRESH))

    def case_in_turn_after_limited_wait(self) -> None:
        name = self.named()
        self.first.connect(**name).begin(FRESH, then="publisher._call('wait', 300)").end()
        self.publishes(FRESH, self.second.connect(**name).begin(FRESH))

    def case_torchrun_restart(self) -> None:
        self.torchrun(0).connect().begin(STALE, self.number, "publisher._call('wait', 20)").end()  # /proc counts in 10 ms.
        second, first = self.torchrun(1), self.torchrun(0)
        self.publishes(FRESH, second.connect().begin(FRESH, self.number), first.connect().begin(FRESH, self.number))

    def case_torchrun_child_for_each_step(self) -> None:
        first, second = self.torchrun(0), self.torchrun(1)
        second.connect()
        self.publishes(STALE, first.connect().begin(STALE, self.number), second.begin(STALE, self.number))
        first.connect().begin(FRESH, self.number).end().connect().begin(NEXT, self.number + 1)
        self.publishes(FRESH, second.connect().begin(FRESH, self.number))
        self.publishes(NEXT, first, second.connect().begin(NEXT, self.number))

    def case_srun_restart(self) -> None:
        for change in {"restarts": 1}, {"step": 1}:
            self.first.connect(**srun(0)).begin(STALE).end()
            self.second.connect(**srun(1, **change)).begin(FRESH)
            self.publishes(FRESH, self.first.connect(**srun(0, **change)).begin(FRESH), self.second)

    def case_srun_for_each_rank(self) -> None:
        name = self.named()
        self.first.connect(**srun(0, tasks=1), **name).begin(FRESH).end()
        self.publishes(FRESH, self.second.connect(**srun(0, tasks=1, step=1), **name).begin(FRESH))

    def case_numbered_steps_overlap(self) -> None:
        name = self.named()
        self.first.connect(**name).begin(FRESH, self.number).end().connect(**name)
        self.second.connect(**name).begin(FRESH, self.number)
        self.first.begin(NEXT, self.number + 1)
        self.publishes(FRESH, self.second)
        self.publishes(NEXT, self.first, self.second.connect(**name).begin(NEXT, self.number))

    def case_numbered_rank_misses_a_step(self) -> None:
        name = self.named()
        self.first.connect(**name).begin(STALE, self.number).end().connect(**name).begin(NEXT, self.number + 1)
        self.number += 1
        self.publishes(NEXT, self.second.connect(**name).begin(NEXT, self.number), self.first)

    def case_number_is_repeated(self) -> None:
        name = self.named()
        self.first.connect(**name).begin(STALE, self.number).end().connect(**name).begin(FRESH, self.number).end()
        self.publishes(FRESH, self.second.connect(**name).begin(FRESH, self.number))

    def case_restart_after_failure(self) -> None:
        name = self.named()
        self.first.connect(**name).begin(STALE, self.number, "sys.exit(1)").end()
        self.second.connect(**name).begin(FRESH, self.number)
        self.publishes(FRESH, self.second, self.first.connect(**name).begin(FRESH, self.number))

    def case_unnumbered_steps_overlap(self) -> None:
        """The late rank could be at either step."""
        name = self.named()
        self.first.connect(**name).begin(STALE, then="sys.exit(0)").end()
        self.first.connect(**name).begin(NEXT).end()
        self.second.connect(**name).begin(STALE).expect("number the versions").end()
        check(Publisher().newest == self.number - 1, "a version was published")

    def case_restart_with_a_checkpoint(self) -> None:
        """The new rank 0 is not welcomed while the old version is open, because its checkpoint rewinds the run."""
        self.first.connect(GODWIT_JOB="old").begin(STALE).end()
        self.first.send_hello({"GODWIT_JOB": "new"}, checkpoint=str(self.host.fleet.root / "v0"), rewind=True,
                              first_version=self.number - 1)
        self.second.connect(GODWIT_JOB="new").begin(FRESH)
        self.publishes(FRESH, self.first.expect("connected").begin(FRESH), self.second)


def test() -> None:
    with trainer_host() as host:
        Publisher(checkpoint=Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(host.fleet.root / "v0")).close()
        cases = Cases(host)
        for name in sys.argv[1:] or [name for name in vars(Cases) if name.startswith("case_")]:
            getattr(cases, name)()
            print(f"{name} passes")
        for worker in cases.workers:
            worker.process.communicate()


if __name__ == "__main__":
    main(test)
