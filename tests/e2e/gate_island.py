#!/usr/bin/python3
"""Two hosts of one island, of which one stands still while a version comes: the other's gate goes on to admit requests for the old
version until it is time to commit, and from then on none."""

from __future__ import annotations

import signal
import sys
import time
from pathlib import Path

from common import BUILD, KEEP, main

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "gate"))
from client import Asked, ask, body_of  # noqa: E402
from mesh import Host, Lab  # noqa: E402
from parts import Engine  # noqa: E402
from versions import write  # noqa: E402
from whole import Whole  # noqa: E402

STILL_S = 4.0  # shorter than a host must be silent to be dead


def start_engine(lab: Lab, h: Host) -> None:
    current = h.state / "checkpoints/p/CURRENT"
    lab.wait(f"a checkpoint for {h.name}", 60, current.exists)
    lab.at_end.callback(Engine(lab.logs, "--socket", str(h.sockets / "godwitd.sock"), "--checkpoint", str(current)).stop)
    lab.wait(f"{h.name} serves", 30, lambda: h.served() == 0)


def test() -> None:
    with Lab(BUILD, ["eu"], ["p"], KEEP) as lab:
        slow = lab.add_host("slow", "eu", "island", "p")
        w = Whole(lab)
        lab.join(slow, w.trainer)
        start_engine(lab, slow)
        w.next()
        lab.wait("both serve version 1", 30, lambda: slow.served() == 1)
        slow.process.send(signal.SIGSTOP)
        w.trainer.publish("p", write(lab.root / "v2", 2))
        lab.wait("version 2 is here", 10, lambda: w.host.holds("p", 2))
        asked, end = 0, time.monotonic() + STILL_S
        while time.monotonic() < end:
            r = ask(w.port, body_of("", 2), "exact=1, wait=0s")
            assert r.status == 200 and r.versions() == [1, 1], (asked, r)
            asked += 1
        w.engine.tell("holds 1")
        spans = Asked(w.port, body_of("hold=3", 6))
        w.engine.heard("held")
        slow.process.send(signal.SIGCONT)
        lab.wait("both serve version 2", 30, lambda: w.host.served() == 2 and slow.served() == 2)
        assert ask(w.port, body_of(""), "exact=1").status == 409
        w.engine.tell("holds 0")
        r = spans.reply()
        assert r.stamp() == (1, 2) and sorted(set(r.versions())) == [1, 2], r
        print(f"{asked} requests for version 1 were answered while the island waited")


if __name__ == "__main__":
    main(test)
