#!/usr/bin/python3
"""Two engines on one host, a gate each. They say their addresses, and attach in the other order; versions reach both at once,
under load at both gates, and one goes on while the other is away, which health tells.
SEED=N replays the requests; SECONDS=N."""

from __future__ import annotations

import os
import random
import signal
import sys
import time
from pathlib import Path

from common import BUILD, KEEP, main

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "gate"))
from client import Asked, ask, body_of  # noqa: E402
from demo import Engine as Demo  # noqa: E402
from load import Load  # noqa: E402
from mesh import Lab  # noqa: E402
from parts import Engine, free_port  # noqa: E402
from versions import write  # noqa: E402

SEED = int(os.environ.get("SEED", str(random.randrange(1 << 32))))
SECONDS = float(os.environ.get("SECONDS", "4"))


class Story:
    """Serves version 0 with engines[0] behind gates[0], and so on."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.version = lab, 0
        self.gates, self.https = [free_port(), free_port()], [free_port(), free_port()]
        self.trainer = lab.add_host("trainer", "eu", publishes=["p"])
        self.host = lab.add_host("island", "eu", "island", "p")
        self.host.set("gate", listen=", ".join(f"127.0.0.1:{p}" for p in self.gates),
                      engine=", ".join(f"127.0.0.1:{p}" for p in self.https), kind="vllm", drain="10s")
        self.host.set("serve", engines="1")  # Each gate gets its engine all the same.
        lab.start_forwarder()
        lab.start_first(self.trainer)
        lab.join(self.host, self.trainer)
        self.trainer.publish("p", write(lab.root / "v0", 0))
        self.current = self.host.state / "checkpoints/p/CURRENT"
        lab.wait("a checkpoint to start from", 60, self.current.exists)
        second = self.start_engine(1)
        assert not self.is_open(0), "the gate of an engine that is not there is open"
        self.health_says(0, "no_engine")
        self.engines = [self.start_engine(0), second]

    def is_open(self, i: int) -> bool:
        return ask(self.gates[i], path="/readyz", method="GET").status == 200

    def health_says(self, status: int, code: str | None) -> None:
        self.lab.wait(f"the trouble is {code}", 30, lambda: (self.host.must_status()["health"][0]["trouble"] or {}).get("code") == code)
        self.lab.tools.call("health", "--run", str(self.host.sockets), ok=(status,))

    def start_engine(self, i: int) -> Engine:
        address = f"127.0.0.1:{self.https[i]}"
        engine = Engine(self.lab.logs, "--socket", str(self.host.sockets / "godwitd.sock"), "--checkpoint", str(self.current),
                        "--kind", "vllm", "--address", address, port=self.https[i])
        self.lab.at_end.callback(engine.stop)
        self.lab.wait(f"gate {i} opens", 60, lambda: self.is_open(i))
        return engine

    def next(self) -> None:
        new = self.version + 1
        self.trainer.publish("p", write(self.lab.root / f"v{new}", new))
        self.lab.wait(f"version {new} is served", 30, lambda: self.host.served() == new, every=0.02)
        self.version = new

    def both_under_load(self) -> None:
        loads = [Load(self.gates[i], self.engines[i], lambda: self.version, SECONDS, SEED + i, 12) for i in (0, 1)]
        while any(load.runs() for load in loads):
            self.next()
            time.sleep(0.1)
        for i, load in enumerate(loads):
            print(f"engine {i}: {load.check()}")

    def one_waits_for_the_other(self) -> None:
        """What is bound at one gate holds the commit of both, since they flip together."""
        bound = Asked(self.gates[0], body_of("id=1 rate=50", 40), f"exact={self.version}")
        self.engines[0].heard("took 1 ")
        old = self.version
        self.next()
        assert bound.reply().versions() == [old] * 40
        for gate in self.gates:
            r = ask(gate, body_of("", 2), f"exact={self.version}, wait=20s")
            assert r.status == 200 and r.versions() == [self.version] * 2, r

    def one_dies(self) -> None:
        self.engines[0].stop()
        self.lab.wait("its gate closes", 10, lambda: not self.is_open(0))
        assert self.is_open(1)
        self.health_says(4, "engine_gone")
        self.host.stop()
        self.host.set("serve", engines="4")
        self.host.start()
        self.lab.wait("the other is back", 30, lambda: self.host.served() == self.version and self.is_open(1))
        self.health_says(4, "engine_gone")
        self.next()
        r = ask(self.gates[1], body_of("", 2), f"exact={self.version}, wait=20s")
        assert r.versions() == [self.version] * 2, r
        self.engines[0] = self.start_engine(0)
        r = ask(self.gates[0], body_of("", 2), f"exact={self.version}, wait=20s")
        assert r.status == 200 and r.versions() == [self.version] * 2, r
        self.health_says(0, None)

    def a_reload_hides_nothing(self) -> None:
        """A third engine, without a gate, has to load the next version, and stands still."""
        third = Demo(self.host, self.current, opaque="model.layers.0.weight")
        third.start()
        self.lab.at_end.callback(third.kill)
        self.lab.wait("three serve", 30, lambda: [e["served"] for e in self.host.must_status()["engines"]] == [self.version] * 3)
        third.process.send(signal.SIGSTOP)
        self.next()
        self.health_says(0, "reloads")
        self.engines[1].tell("route /health 503")
        self.health_says(4, "engine_silent")
        self.engines[1].tell("route /health 200")
        self.health_says(0, "reloads")
        wrong = Demo(self.host, self.lab.root / "v0", "wrong")
        wrong.options = ["--version", str(self.version)]
        wrong.start()
        self.lab.wait("weights that are not what they claim are refused", 30, wrong.refused)
        self.health_says(4, "failed")
        third.process.send(signal.SIGCONT)
        self.health_says(0, None)
        third.kill()
        self.health_says(4, "engine_gone")
        for undo in ([], ["--undo"]):
            self.lab.tools.call("drain", *undo, "--run", str(self.host.sockets))
        self.health_says(0, None)


def test() -> None:
    print(f"SEED={SEED}")
    with Lab(BUILD, ["eu"], ["p"], KEEP) as lab:
        s = Story(lab)
        s.both_under_load()
        s.one_waits_for_the_other()
        s.one_dies()
        s.a_reload_hides_nothing()


if __name__ == "__main__":
    main(test)
