#!/usr/bin/python3
"""A gate before an engine that follows a trainer: it waits for versions, and closes while the engine is unwell or damaged."""

import os
import sys
from pathlib import Path

from common import BUILD, KEEP, main

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "gate"))
from client import Asked, ask, body_of  # noqa: E402
from mesh import Lab  # noqa: E402
from whole import Whole  # noqa: E402


def catches_up(w: Whole) -> None:
    """A request for the newest version waits for it."""
    r = ask(w.port, body_of("", 3, weight_version={"exact_version": w.version, "wait_ms": 30000}))
    assert r.status == 200 and r.versions() == [w.version] * 3, r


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
        w.engine.tell("holds 1")
        since, spans = len(w.engine.said), Asked(w.port, body_of("hold=3", 6, stream=True))
        w.engine.heard(f"took {number} ")
        w.engine.heard("held", since)
        w.next()
        w.engine.tell("holds 0")
        r = bound.reply()
        assert r.status == 200 and r.versions() == [old] * 30, r
        r = spans.reply()
        assert r.whole and r.stamp() == (old, old + 1) and sorted(set(r.versions())) == [old, old + 1], r


def test() -> None:
    with Lab(BUILD, ["eu"], ["p"], KEEP) as lab:
        w = Whole(lab, drain="10s")
        # A request for a version that is to come is parked until it is there.
        waits = Asked(w.port, body_of("id=1", 3), "min=1, wait=30s")
        w.next()
        r = waits.reply()
        assert r.status == 200 and r.versions() == [1, 1, 1] and r.stamp() == (1, 1), r.body
        w.engine.said.clear()
        health_tells_of_an_unwell_engine(w)
        weights_are_damaged(w)
        versions_are_loaded(w)


if __name__ == "__main__":
    main(test)
