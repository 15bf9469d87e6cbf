"""A scaler that starts and stops the rented islands as the pool's /demand says. No request may fail because of that.

It either follows the pool's number, as released scalers do, or lists its jobs and carries out the pool's orders."""

from __future__ import annotations

import contextlib
import itertools
import json
import math
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from harness import Asked, Failed
from clients import NATIVE, Clients
from faults import ENGINE_REQUESTS, POOL_PORT, SCALED_TIMEOUT_S, PlannedFleet, ServingHost, until
from plan import BROKEN_NODE, CLUSTER, HANGING_NODE, LISTED_JOBS, PREEMPTION, TIME_LIMITS
from trainer import Trainer
from watch import await_same_fleet

if TYPE_CHECKING:
    from chaos import Threads

POLL_S, LIFE_S, FAILURE_S, PREEMPTION_PATIENCE_S = 0.25, 40, 1, 10
SOUND_NODES = ("first node", "second node")


@dataclass(eq=False)
class Job:
    """On a faulty node it has no host, and never joins."""

    island: str
    node: str
    host: ServingHost | None
    deadline: float
    state: str = "running"
    outage_s: float = 0  # If it is killed without notice, its node stays away for so long.
    must_end: threading.Event = field(default_factory=threading.Event)
    thread: threading.Thread | None = None

    def describe(self) -> dict[str, Any]:
        seconds_left = max(0.0, self.deadline - time.monotonic()) if self.deadline < math.inf else None
        return {"island": self.island, "state": self.state, "node": self.node.replace(" ", "-"), "seconds_left": seconds_left}

    def stop(self) -> None:
        if self.state == "running":
            self.state = "ending"
            self.must_end.set()


class Scaler:
    """Its methods run in threads that have entered the network of the trainer's host."""

    def __init__(self, fleet: PlannedFleet, threads: Threads) -> None:
        self.fleet, self.threads, self.hosts = fleet, threads, [host for host in fleet.islands if host.plan.is_rented]
        self.is_running, self.starts, self.numbers = True, 0, itertools.count(100)
        self.jobs: list[Job] = []
        self.hung_at = 0.0  # when a job on the hanging node was last seen while no island was ready
        self.has_time_limits = TIME_LIMITS in fleet.options
        self.demand: dict[str, Any] = {"islands": 0, "ready": [], "held": []}
        # Like Slurm, it takes the first node that is free and not excluded.
        self.nodes = [*(node for node in (BROKEN_NODE, HANGING_NODE) if node in fleet.options), *SOUND_NODES]

    def keep_polling(self) -> None:
        path, lists_jobs = f"/demand?cluster={CLUSTER}&max={len(self.hosts)}", LISTED_JOBS in self.fleet.options
        while self.is_running:
            time.sleep(POLL_S)
            for job in self.jobs:
                if job.state == "running" and not self.has_time_limits:
                    job.deadline = math.inf
            ended = [job for job in self.jobs if not job.thread.is_alive()]
            listed = [job.describe() for job in self.jobs if job not in ended or job.state == "failed"]
            with contextlib.suppress(ConnectionError, TimeoutError):
                reply = (Asked(POOL_PORT, json.dumps({"jobs": listed}).encode(), path=path) if lists_jobs else
                         Asked(POOL_PORT, path=path, method="GET")).reply()
                if reply.status not in (0, 200, 503):
                    raise Failed(f"the scaler has got {reply}")
                if reply.status == 200 and reply.whole:
                    self.demand, self.jobs = reply.json(), [job for job in self.jobs if job not in ended]
                    if not self.demand["ready"] and any(job.node == HANGING_NODE for job in self.jobs):
                        self.hung_at = time.monotonic()
                    (self.follow_orders if lists_jobs else self.follow_number)()
        for job in self.jobs:
            job.stop()

    def follow_number(self) -> None:
        """It stops first the islands that are not ready, and never one that is held."""
        demand, running = self.demand, [job for job in self.jobs if job.state == "running"]
        spare = [job for job in running if job.island not in demand["held"]]
        if demand["islands"] > len(self.hosts):
            raise Failed(f"the pool asks for more than the maximum: {demand}")
        if len(running) < demand["islands"] and len(self.jobs) < len(self.hosts):
            self.start([])
        elif len(running) > demand["islands"] and spare:
            min(sorted(spare, key=lambda job: job.island, reverse=True), key=lambda job: job.island in demand["ready"]).stop()

    def follow_orders(self) -> None:
        demand = self.demand
        if demand["start"] + sum(job.state != "failed" for job in self.jobs) > len(self.hosts):
            raise Failed(f"the pool asks for more than the maximum: {demand}, {self.jobs}")
        for job in self.jobs:
            if job.island in demand["stop"]:
                job.stop()
        for _ in range(demand["start"]):
            self.start([node.replace("-", " ") for node in demand["avoid"]])

    def start(self, avoid: list[str]) -> None:
        """Like contrib/slurm/scaler.py, it tries the avoided nodes again if no other is left."""
        free = [node for node in self.nodes if all(job.node != node for job in self.jobs)]
        node = next((node for node in free if node not in avoid), free[-1])
        host = next(host for host in self.hosts if all(job.host is not host for job in self.jobs)) if node in SOUND_NODES else None
        deadline = time.monotonic() + LIFE_S if self.has_time_limits else math.inf
        job = Job(host.name if host else f"{CLUSTER}-{next(self.numbers)}", node, host, deadline)
        print(f"the scaler starts {job.island} on the {node}: {self.demand}")
        job.thread = self.threads.start(self.run, job)
        self.jobs = [*self.jobs, job]

    def run(self, job: Job) -> None:
        if job.node == BROKEN_NODE:
            job.state = "ending" if job.must_end.wait(FAILURE_S) else "failed"
            return
        if job.host:
            (job.host.start if job.host.logs else job.host.join)()
            self.starts += 1
        while not job.must_end.is_set() and (left_s := job.deadline - time.monotonic()) > 0:
            job.must_end.wait(min(left_s, LIFE_S))  # The limit may be lifted meanwhile.
        is_told = job.must_end.is_set()
        job.stop()
        print(f"{job.island} {'is killed' if job.outage_s else 'is stopped' if is_told else 'has reached its time limit'}")
        if job.host and job.outage_s:
            with self.fleet.evidence.during("reboot", job.island):
                job.host.lose()
                time.sleep(job.outage_s)
        elif job.host:
            with self.fleet.evidence.during("scale down", job.island):
                job.host.leave()

    @contextlib.contextmanager
    def without_time_limits(self) -> Iterator[None]:
        """Running jobs lose their limits with the next poll, and those that start meanwhile get none."""
        usual, self.has_time_limits = self.has_time_limits, False
        yield
        self.has_time_limits = usual

    def preempt(self, outage_s: float) -> None:
        """It waits a while for an island to serve, which other faults may prevent."""
        end = time.monotonic() + PREEMPTION_PATIENCE_S
        while not self.demand["ready"] and time.monotonic() < end:
            time.sleep(POLL_S)
        for job in (jobs := self.jobs):
            job.outage_s = outage_s
            job.stop()
        self.threads.wait([job.thread for job in jobs])

    def report_step(self, waited_s: float) -> None:
        reply = Asked(POOL_PORT, json.dumps({"step_seconds": 1, "waited_seconds": waited_s}).encode(), path="/report_step").reply()
        if reply.status != 200:
            raise Failed(f"the report of a step has got {reply}")
        time.sleep(1)

    def has(self, count: int) -> bool:
        return len(self.jobs) == len(self.demand["ready"]) == self.demand["islands"] == count

    def has_hung_since(self, sent: float) -> bool:
        """The pool lets a start take three times as long as the last, which on a busy machine uses up a request's time."""
        return time.monotonic() - sent >= SCALED_TIMEOUT_S and self.hung_at > sent

    def go_to_zero_and_back(self, trainer: Trainer, clients: Clients) -> None:
        """The other clients have ended. The fleet shrinks to nothing, grows under load, and shrinks while requests run."""
        def keep_asking(number: int, goes_on: Callable[[], bool]) -> None:
            path = (NATIVE[self.fleet.kind], "/v1/chat/completions", "/v1/responses")[number % 3]
            while goes_on():
                sent = time.monotonic()
                exchange = clients.ask(self.fleet.trainer, path, 30, is_stream=number % 2 == 0)
                if not exchange and self.has_hung_since(sent):
                    continue
                if not exchange or exchange.run != trainer.record.newest[0]:
                    failed = [request for request in self.fleet.evidence.requests if request.error]
                    raise Failed(f"scaling has cost a request, or given it an old run: {exchange or failed[-1]}")

        for host in self.fleet.islands:
            if host.is_present and host not in self.hosts:
                host.leave()
        self.report_step(0)
        until("the idle fleet has no island", lambda: self.has(0))
        trainer.way = trainer.random.choice(("directories", "pool directory"))
        trainer.random.choice((trainer.step, trainer.rewind, lambda: None))()
        load = ENGINE_REQUESTS * (len(self.hosts) + 1)
        asking = [self.threads.start(keep_asking, i, lambda i=i: i < load, on=self.fleet.trainer) for i in range(load)]
        until("the busy fleet has all islands", lambda: self.has(len(self.hosts)) or self.report_step(1))
        await_same_fleet(self.fleet, self)
        if PREEMPTION in self.fleet.options:
            self.preempt(0)
            until("the preempted islands are replaced", lambda: self.has(len(self.hosts)) or self.report_step(1))
        load = ENGINE_REQUESTS - 1
        with self.without_time_limits():  # On a busy machine, a start takes so long that a successor is always on its way.
            until("the fleet has shrunk to one island", lambda: self.has(1) or self.report_step(0))
        load = 0
        self.threads.wait(asking)
