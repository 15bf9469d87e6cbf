#!/usr/bin/python3
"""Versions that a trainer publishes reach the memory of an engine behind a gate, under load (tests/gate/load.py). What each
token was computed with is read from that memory. SEED=N replays the requests; SECONDS=N."""

import os
import random
import sys
import time
from pathlib import Path

from common import BUILD, KEEP, main

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "gate"))
from client import Asked, ask, body_of  # noqa: E402
from load import Load  # noqa: E402
from mesh import Lab  # noqa: E402
from whole import Whole  # noqa: E402

SEED = int(os.environ.get("SEED", str(random.randrange(1 << 32))))
SECONDS = float(os.environ.get("SECONDS", "6"))


def catches_up(w: Whole) -> None:
    """A request for the newest version waits for it."""
    r = ask(w.port, body_of("", 3, weight_version={"exact_version": w.version, "wait_ms": 30000}))
    assert r.status == 200 and r.versions() == [w.version] * 3, r


def engine_dies(w: Whole) -> None:
    """Its replies are cut, nobody is sent there, and the next one, which starts from an older checkpoint, catches up."""
    stream = Asked(w.port, body_of("id=1 rate=20", 1000, stream=True))
    w.engine.heard("took 1 ")
    time.sleep(0.3)
    w.engine.stop()
    r = stream.reply()
    assert r.status == 502 or (not r.whole and "data: [DONE]" not in r.events), r
    w.lab.wait("the gate closes", 10, lambda: not w.is_open())
    w.engine = w.start_engine()
    old = ask(w.port, body_of("", 3))
    assert old.status == 200 and old.stamp()[0] <= min(old.versions()) and max(old.versions()) <= old.stamp()[1], old
    catches_up(w)


def health_tells_of_an_unwell_engine(w: Whole) -> None:
    """It is attached and holds the newest version, but serves nothing."""
    w.engine.tell("route /health 503")
    w.lab.wait("the gate closes", 30, lambda: not w.is_open())
    assert "engine_silent" in w.lab.tools.call("health", "--run", str(w.host.sockets), ok=(4,))
    assert w.host.health("p")["summary"]["serving_head"] == 0
    w.engine.tell("route /health 200")
    w.lab.wait("the gate opens", 30, w.is_open)
    assert "engine_silent" not in str(w.host.must_status())


def weights_are_damaged(w: Whole) -> None:
    """Nothing of what cannot be proven reaches a client; the host cures itself from an anchor."""
    stream = Asked(w.port, body_of("id=2 rate=20", 1000, stream=True))
    w.engine.heard("took 2 ")
    memory = next(fd for fd in Path(f"/proc/{w.engine.pid}/fd").iterdir() if "godwit-weights" in os.readlink(fd))
    with memory.open("r+b") as f:
        f.seek(4096)
        byte = f.read(1)[0]
        f.seek(4096)
        f.write(bytes([byte ^ 1]))
    w.lab.tools.call("scrub", "--run", str(w.host.sockets), ok=(4, 6))
    r = stream.reply()
    assert not r.whole and "WeightVersionEnded" in r.events[-1], r.events[-2:]
    w.lab.wait("the gate opens again", 60, w.is_open)
    catches_up(w)


def versions_are_loaded(w: Whole) -> None:
    """An engine that cannot be patched in place leaves to load each version: that waits for bound requests, too."""
    w.engine.stop()
    w.lab.wait("the gate closes", 10, lambda: not w.is_open())
    w.engine = w.start_engine("--opaque", "model.layers.0.weight")
    catches_up(w)
    for number in range(3, 9, 2):
        old = w.version
        bound = Asked(w.port, body_of(f"id={number} rate=50", 30), f"exact={old}")
        spans = Asked(w.port, body_of(f"id={number + 1} rate=50", 120, stream=True))
        w.engine.heard(f"took {number} ")
        w.engine.heard(f"took {number + 1} ")
        w.next()
        r = bound.reply()
        assert r.status == 200 and r.versions() == [old] * 30, r
        r = spans.reply()
        assert r.whole and r.stamp() == (old, old + 1) and sorted(set(r.versions())) == [old, old + 1], r


def test() -> None:
    print(f"SEED={SEED}")
    with Lab(BUILD, ["eu"], ["p"], KEEP) as lab:
        w = Whole(lab, drain="10s")
        # A request for a version that is to come is parked until it is there.
        waits = Asked(w.port, body_of("id=1", 3), "min=1, wait=30s")
        w.next()
        r = waits.reply()
        assert r.status == 200 and r.versions() == [1, 1, 1] and r.stamp() == (1, 1), r.body
        w.engine.said.clear()
        load = Load(w.port, w.engine, lambda: w.version, SECONDS, SEED, 24)
        while load.runs():
            w.next()
            time.sleep(0.1)
        print(f"{w.version} versions carried and applied, {load.check()}")
        health_tells_of_an_unwell_engine(w)
        engine_dies(w)
        weights_are_damaged(w)
        versions_are_loaded(w)


if __name__ == "__main__":
    main(test)
