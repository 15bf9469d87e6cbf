"""A pool with islands that have mock engines, and clients whose replies are checked against what the engines really did."""

from __future__ import annotations

import itertools
import json
import random
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from client import Reply, ask, body_of
from load import ANY, header
from parts import Engine, free_port
from versions import write

from mesh import Host, Lab


class Pooled:
    """The trainer's host runs the pool. Call add() for every island, then begin()."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.policy, self.port, self.version = lab, lab.policies[0], free_port(), -1
        self.trainer = lab.add_host("trainer", lab.regions[0], publishes=lab.policies)
        self.trainer.set("pool", listen=f"127.0.0.1:{self.port}", policy=self.policy)
        self.gates: dict[Host, int] = {}
        self.engine_ports: dict[Host, int] = {}
        self.kinds: dict[Host, str] = {}
        self.engine_options: list[str] = []
        self.engines: dict[Host, Engine] = {}
        self.all_engines: list[tuple[Host, Engine]] = []  # including those that were stopped
        self.ids = itertools.count(1)

    def add(self, name: str, region: str, kind: str = "vllm") -> Host:
        h = self.lab.add_host(name, region, name, self.policy)
        self.gates[h], self.engine_ports[h] = free_port(), free_port()
        h.set("gate", listen=f"127.0.0.1:{self.gates[h]}", engine=f"127.0.0.1:{self.engine_ports[h]}", kind=kind)
        self.kinds[h] = kind
        return h

    def begin(self) -> None:
        self.lab.start_first(self.trainer)
        self.publish()

    def publish(self) -> None:
        self.trainer.publish(self.policy, write(self.lab.root / f"v{self.version + 1}", self.version + 1))
        self.version += 1

    def start(self, h: Host) -> None:
        """The island joins, or comes back."""
        if h.token.exists():
            h.start()
        else:
            self.lab.join(h, self.trainer)
        current = h.state / "checkpoints" / self.policy / "CURRENT"
        self.lab.wait(f"{h.name} has a checkpoint", 60, current.exists)
        self.engines[h] = Engine(self.lab.logs, "--socket", str(h.sockets / "godwitd.sock"), "--checkpoint", str(current),
                                 "--kind", self.kinds[h], *self.engine_options, port=self.engine_ports[h])
        self.all_engines.append((h, self.engines[h]))
        self.lab.at_end.callback(self.engines[h].stop)

    def kill(self, h: Host) -> None:
        """The daemon goes first, so that the engine can still say which requests it took."""
        h.kill()
        self.engines[h].lines()
        self.engines.pop(h).stop()

    def drain(self, h: Host, *options: str) -> None:
        self.lab.tools.call("drain", *options, "--run", str(h.sockets))

    def metric(self, name: str, port: int = 0) -> int:
        lines = ask(port or self.port, path="/metrics", method="GET").body.decode().splitlines()
        value, = (line.split()[-1] for line in lines if line.startswith(f"godwit_pool_{name}"))
        return int(value)

    def trouble(self) -> tuple[str, str] | None:
        """The code and the text of what `health` says is wrong with the pool's host."""
        h, = (h for r in self.trainer.health(self.policy)["regions"] for i in r["islands"] for h in i["hosts"] if h["pool"])
        return (h["trouble"]["code"], h["last_error"]) if h["trouble"] else None

    def wait_ready(self, islands: int, port: int = 0) -> None:
        self.lab.wait(f"{islands} islands are ready", 60, lambda: self.metric("ready_islands", port) == islands)

    def taken(self) -> list[tuple[int, Host]]:
        """Every time that an engine began a request."""
        return [(int(line.split()[1]), h) for h, engine in self.all_engines
                for line in (engine.lines() if engine in self.engines.values() else engine.said) if line.startswith("took ")]

    def taken_by(self, h: Host) -> int:
        return sum(host is h for _, host in self.taken())


@dataclass
class Request:
    number: int
    accept: dict[str, int | bool]
    reply: Reply

    def is_answered(self) -> bool:
        return self.reply.status == 200 and self.reply.whole and not error_of(self.reply)

    def is_refused(self) -> bool:
        return self.reply.status == 409 and bool(self.accept)

    def has_true_stamp(self) -> bool:
        (start, end), tokens = self.reply.stamp(), self.reply.versions()
        low = self.accept.get("exact_version", self.accept.get("min_version", 0))
        high = self.accept.get("exact_version", ANY)
        return (low <= start <= min(tokens) and max(tokens) <= end <= high and (start == end or "single" not in self.accept)
                and int(self.reply.headers["policy-version"]) == start)


def error_of(r: Reply) -> str:
    """The message of an error reply or of a stream's last event, or an empty string."""
    try:
        return str(json.loads(r.events[-1].removeprefix("data: ") if r.events else r.body)["error"]["message"])
    except (ValueError, KeyError, TypeError):
        return ""


class Traffic:
    """Clients send requests with all kinds of constraints while versions are published."""

    def __init__(self, pooled: Pooled, seed: int) -> None:
        self.pooled, self.seed = pooled, seed
        self.requests: list[Request] = []
        self.errors: list[Exception] = []
        self.stopped = threading.Event()

    def request(self, rng: random.Random) -> None:
        newest, number = self.pooled.version, next(self.pooled.ids)
        accept: dict[str, int | bool] = rng.choice([
            {}, {}, {"exact_version": newest, "wait_ms": 500}, {"min_version": newest, "wait_ms": 2000},
            {"single": True, "wait_ms": 2000}])
        body = body_of(f"id={number} rate={rng.choice((100, 400))} late={rng.choice((0, 30))}", rng.randrange(1, 20),
                       rng.random() < 0.5)
        self.requests.append(Request(number, accept, ask(self.pooled.port, body, header(accept))))

    def repeat(self, step: Callable[..., None], pause: float, *args: object) -> None:
        try:
            while not self.stopped.wait(pause):
                step(*args)
        except Exception as e:  # running() raises it
            self.errors.append(e)

    @contextmanager
    def running(self, clients: int) -> Iterator[None]:
        steps = [(self.request, 0, random.Random(f"{self.seed} {len(self.requests)} {i}")) for i in range(clients)]
        threads = [threading.Thread(target=self.repeat, args=s, daemon=True) for s in [*steps, (self.pooled.publish, 0.3)]]
        self.stopped.clear()
        for t in threads:
            t.start()
        try:
            yield
        finally:
            self.stopped.set()
        for t in threads:
            t.join()
        if self.errors:
            raise self.errors[0]

    def goes_on(self) -> None:
        """Waits until more requests have been answered, one of them by a version that is still to be published."""
        since, version = len(self.requests), self.pooled.version

        def enough() -> bool:
            answered = [r for r in self.requests[since:] if r.is_answered()]
            return bool(self.errors) or len(answered) >= 50 and any(r.reply.stamp()[1] > version for r in answered)

        self.pooled.lab.wait("requests are answered with a new version", 60, enough)

    def lost(self) -> list[Request]:
        return [r for r in self.requests if not r.is_answered() and not r.is_refused()]

    def faults(self, removed: set[Host]) -> dict[str, list[Request]]:
        """The requests that break each promise. Only a stream that has begun on an island in `removed` may be lost."""
        taken = self.pooled.taken()
        where = defaultdict(list)
        for number, h in taken:
            where[number].append(h)
        answered = [r for r in self.requests if r.is_answered()]
        return {
            "wrong_stamps": [r for r in answered if not r.has_true_stamp()],
            "wrong_islands": [r for r in answered if r.reply.headers["policy-island"] not in {h.island for h in where[r.number]}],
            "computed_twice": [r for r in self.requests if sum(h not in removed for h in where[r.number]) > 1],
            "refused_but_computed": [r for r in self.requests if r.is_refused() and set(where[r.number]) - removed],
            "lost_without_cause": [r for r in self.lost() if not r.reply.events or not removed & set(where[r.number])],
            "unclear": [r for r in self.lost() if not error_of(r.reply)],
        }
