"""A scaler that starts and stops the rented islands as the pool's /demand says. No request may fail because of that."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from harness import Asked, Failed
from clients import NATIVE, Clients
from faults import ENGINE_REQUESTS, POOL_PORT, PlannedFleet, ServingHost, until
from plan import CLUSTER
from trainer import Trainer

if TYPE_CHECKING:
    from chaos import Threads


class Scaler:
    """Its methods run in threads that have entered the network of the trainer's host."""

    def __init__(self, fleet: PlannedFleet) -> None:
        self.fleet, self.hosts = fleet, [host for host in fleet.islands if host.plan.is_rented]
        self.is_running, self.starts, self.stops = True, 0, 0
        self.demand: dict[str, Any] = {"islands": 0, "ready": [], "held": []}

    def keep_polling(self) -> None:
        while self.is_running:
            with contextlib.suppress(ConnectionError, TimeoutError):
                reply = Asked(POOL_PORT, path=f"/demand?cluster={CLUSTER}&max={len(self.hosts)}", method="GET").reply()
                if reply.status == 200 and reply.whole:
                    self.demand = reply.json()
                if reply.status not in (0, 200, 503) or self.demand["islands"] > len(self.hosts):
                    raise Failed(f"the scaler has got {reply}")
            time.sleep(0.25)

    def keep_following(self) -> None:
        """It stops first the islands that are not ready, and never one that is held."""
        while self.is_running:
            demand, running = self.demand, [host for host in self.hosts if host.is_present]
            spare = [host for host in reversed(running) if host.name not in demand["held"]]
            if len(running) < demand["islands"]:
                host = next(host for host in self.hosts if not host.is_present)
                print(f"the scaler starts {host.name}: {demand}")
                (host.start if host.logs else host.join)()
                self.starts += 1
            elif len(running) > demand["islands"] and spare:
                self.stop(min(spare, key=lambda host: host.name in demand["ready"]))
            time.sleep(0.25)

    def stop(self, host: ServingHost) -> None:
        print(f"the scaler stops {host.name}: {self.demand}")
        with self.fleet.evidence.during("scale down", host.name):
            host.leave()
        self.stops += 1

    def report_step(self, waited_s: float) -> None:
        reply = Asked(POOL_PORT, json.dumps({"step_seconds": 1, "waited_seconds": waited_s}).encode(), path="/report_step").reply()
        if reply.status != 200:
            raise Failed(f"the report of a step has got {reply}")
        time.sleep(1)

    def has(self, count: int) -> bool:
        return self.starts - self.stops == len(self.demand["ready"]) == self.demand["islands"] == count

    def go_to_zero_and_back(self, trainer: Trainer, clients: Clients, threads: Threads) -> None:
        """The other clients have ended. The fleet shrinks to nothing, grows under load, and shrinks while requests run."""
        def keep_asking(number: int, goes_on: Callable[[], bool]) -> None:
            path = (NATIVE[self.fleet.kind], "/v1/chat/completions", "/v1/responses")[number % 3]
            while goes_on():
                exchange = clients.ask(self.fleet.trainer, path, 30, is_stream=number % 2 == 0)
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
        asking = [threads.start(keep_asking, i, lambda i=i: i < load, on=self.fleet.trainer) for i in range(load)]
        until("the busy fleet has all islands", lambda: self.has(len(self.hosts)) or self.report_step(1))
        load = ENGINE_REQUESTS - 1
        until("the fleet has shrunk to one island", lambda: self.has(1) or self.report_step(0))
        load = 0
        threads.wait(asking)
