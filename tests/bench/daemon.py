#!/usr/bin/python3
"""How long a daemon takes to start with VERSIONS=10000 in its store, median of ROUNDS=5; and what it takes when idle among MEMBERS=10000,
for SECONDS=60. ONLY=start or idle. A start lasts from exec until `godwit status` answers. works_s is the time until the next
version is published or served, and tidy_s the time until the surplus is deleted."""
import os
import re
import statistics
import sys
import time
from pathlib import Path
from typing import Callable, Tuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))

from harness import BUILD, BULK, CONTROL, POLICY, Failed, Fleet, Host, Process, main, series
from history import History, begin, newcomer, stored, wait_tidy  # noqa: E402

VERSIONS, MEMBERS = int(os.environ.get("VERSIONS", "10000")), int(os.environ.get("MEMBERS", "10000"))
ROUNDS, SECONDS = int(os.environ.get("ROUNDS", "5")), int(os.environ.get("SECONDS", "60"))


def proc(h: Host) -> Path:
    return Path(f"/proc/{h.process.pid}")


def processor_s(h: Host) -> float:
    fields = (proc(h) / "stat").read_text().split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def mib(h: Host, field: str) -> float:
    return int(re.findall(rf"{field}:\s*(\d+)", (proc(h) / "status").read_text())[0]) / 1024


def timed_start(h: Host, works: Callable[[], None]) -> Tuple[float, float]:
    """Seconds from exec until `godwit status` has its answer, and until the host has done its job."""
    began = time.monotonic()
    h.start()
    answers = time.monotonic() - began
    works()
    return answers, time.monotonic() - began


def starts(history: History, h: Host, works: Callable[[], None]) -> None:
    rounds = []
    for _ in range(ROUNDS):
        h.kill()
        history.fill(h)
        objects = stored(h)
        os.sync()
        rounds.append(timed_start(h, works))
    began = time.monotonic()
    wait_tidy(h)
    answers, working = zip(*rounds)
    print(f"RESULT daemon.start.{h.name} {statistics.median(answers):.2f} s worst={max(answers):.2f} works_s={statistics.median(working):.2f} "
          f"objects={objects} tidy_s={time.monotonic() - began:.0f} left={stored(h)} peak_MiB={mib(h, 'VmHWM'):.0f}")


def start() -> None:
    with Fleet() as fleet:
        history = begin(fleet, VERSIONS)

        def serves_next() -> None:
            history.step()
            fleet.wait_served(history.newest, every=0.02)

        starts(history, fleet.trainer, history.step)
        starts(history, newcomer(history), serves_next)
        fleet.prove(history.newest)


def alive(h: Host) -> int:
    return sum(m["state"] == "alive" for m in h.json("mesh", "members")["members"])


def surround(h: Host) -> Process:
    """With the other members of a large mesh."""
    fleet, others = h.fleet, Process("members", h.fleet.logs / "members.log")
    h.stop()
    fleet.at_end.callback(others.kill)
    fleet.others.append(others)
    others.start([str(BUILD / "tests/bench/members"), str(MEMBERS - 1), str(fleet.block), str(fleet.mesh / "admission.key"),
                  str(h.state / "members"), h.curve, f"{h.address}:{CONTROL}", f"{h.address}:{BULK}"])
    fleet.wait("the members listen", 120, lambda: "listening" in others.log.read_text())
    h.start()
    fleet.wait(f"{MEMBERS} members are alive", 300, lambda: alive(h) == MEMBERS, every=10)
    time.sleep(15)  # they go on telling until the daemon's next comparison
    return others


def idle() -> None:
    with Fleet(regions=["region-0"]) as fleet:
        h = fleet.trainer
        h.island, h.serves = "island", POLICY
        h.set("limits", workers="8")  # the most that any machine has by default
        fleet.islands = fleet.there = [h]
        fleet.start_first(h)
        for folder in series("lr1e-6/bf16", 4):
            fleet.publish(folder)
        fleet.start_engine(h)
        others = surround(h)
        fleet.wait_served(3)
        logged, used, resident = others.log.stat().st_size, processor_s(h), 0.0
        for _ in range(SECONDS):
            time.sleep(1)
            resident = max(resident, mib(h, "VmRSS"))
        used, heard = processor_s(h) - used, others.log.read_text()[logged:]
        probes = re.findall(r"ping (\S+)", heard)
        if alive(h) != MEMBERS:
            raise Failed(f"only {alive(h)} members are still held alive")
        print(f"RESULT daemon.idle.processor {100 * used / SECONDS:.2f} % alive={MEMBERS} links={len(set(probes))} probes={len(probes)} "
              f"heads={heard.count('head')} seconds={SECONDS}")
        print(f"RESULT daemon.idle.resident {resident:.1f} MiB private={mib(h, 'RssAnon'):.1f} peak={mib(h, 'VmHWM'):.1f}")
        h.stop()
        answers, working = timed_start(h, lambda: fleet.wait_served(3, every=0.02))
        print(f"RESULT daemon.start.members {answers:.2f} s works_s={working:.2f} remembered={alive(h) - 1}")


def bench() -> None:
    for part in (start, idle):
        if os.environ.get("ONLY", part.__name__) == part.__name__:
            part()


if __name__ == "__main__":
    main(bench)
