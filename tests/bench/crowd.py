#!/usr/bin/python3
"""What a crowd of strangers costs a host and the one it gives an object to: CONNECTIONS=5000, half at each of its sockets, that send
frames of the full size and never shake hands (crowd.c). Transfers without and with the crowd take turns, ROUNDS=3 of each.

    crowd.py        BYTES=300M of model; PAUSE_MS=1000 until a connection that was dropped is there again

carry.hosts is the transfer over loopback without the crowd. Its processor time is that of both daemons, beside that of b2sum.
CONNECTIONS=0, as in `make bench-carry`, measures only that.
"""

from __future__ import annotations

import os
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))
sys.dont_write_bytecode = True
from harness import BUILD, BULK, CONTROL, POLICY, Failed, Fleet, Host, Json, Process, main, run

BYTES, ROUNDS = os.environ.get("BYTES", "300M"), int(os.environ.get("ROUNDS", "3"))
CONNECTIONS, PAUSE_MS = int(os.environ.get("CONNECTIONS", "5000")), os.environ.get("PAUSE_MS", "1000")
FRAMES = {CONTROL: 256 << 10, BULK: 132 << 10}  # what the sockets take (src/io/zmq/net.c)


def proc(h: Host, name: str) -> Path:
    return Path(f"/proc/{h.process.pid}/{name}")


def peak_mib(h: Host) -> float:
    """Of its resident memory since the last call."""
    line = next(x for x in proc(h, "status").read_text().splitlines() if x.startswith("VmHWM:"))
    proc(h, "clear_refs").write_text("5")
    return int(line.split()[1]) / 1024


def cpu_s(h: Host) -> float:
    fields = proc(h, "stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def begun(h: Host, version: int) -> Json | None:
    """What the host says of the object, once it has a piece of it."""
    return next((o for o in h.objects(POLICY) if o["to"] == version and o["have"]), None)


def transfer(fleet: Fleet, a: Host, b: Host, version: int, size: int) -> tuple[float, float]:
    """GB/s from the first pieces that b was seen to have to its last, and processor seconds of both for each GB.

    Each question starts a process, on the processors that the hosts need. So b is asked seldom, and says itself when it had all."""
    b.start()
    fleet.wait("the first piece", 60, lambda: begun(b, version), every=0.02)
    from_ns, used = time.time_ns(), cpu_s(a) + cpu_s(b)  # before the question: its time counts against the hosts
    first = begun(b, version)
    if not first or 2 * first["have"] > first["pieces"]:
        raise Failed("half of the object was there before the clock started: give more BYTES")
    to_ns = fleet.wait("the last piece", 600, lambda: (begun(b, version) or first)["whole_ns"] or None, every=0.5)
    gb = 1e-9 * size * (1 - first["have"] / first["pieces"])
    return gb / (1e-9 * (to_ns - from_ns)), (cpu_s(a) + cpu_s(b) - used) / gb


def test() -> None:
    rates: dict[bool, list[float]] = {False: [], True: []}
    peaks: dict[bool, list[float]] = {False: [], True: []}
    said, costs = "", []
    with Fleet(policies=[POLICY]) as fleet:
        a, b = fleet.trainer, fleet.add_host("relay", "eu")
        fleet.start_trainer()
        b.join(a)
        fleet.synthesise("model", "--bytes", BYTES, "--steps", "1", "--density", "0.01")
        for version in range((2 if CONNECTIONS else 1) * ROUNDS + 1):
            crowded = CONNECTIONS > 0 and version % 2 == 0
            b.stop()
            size = a.publish(POLICY, fleet.root / "model" / f"v{version % 2}", anchor=True, as_is=True)["object_bytes"]
            crowd = Process("crowd", fleet.logs / f"crowd-{version}.log")
            peak_mib(a)
            if crowded and version:
                crowd.start([str(BUILD / "tests/bench/crowd"), *(x for port, frame in FRAMES.items() for x in (
                    f"{a.address}:{port}", str(CONNECTIONS // 2), str(frame), PAUSE_MS))])
            rate, cost = transfer(fleet, a, b, version, size)
            if crowded and version:
                crowd.stop(15)
                said = crowd.log.read_text().strip()
            if version:  # the first warms up
                rates[crowded].append(rate)
                peaks[crowded].append(peak_mib(a))
                if not crowded:
                    costs.append(cost)
        files, before = list((fleet.root / "model/v0").glob("*.safetensors")), sum(os.times()[2:4])
        run(["b2sum", *map(str, files)]).check_returncode()
        hashing = (sum(os.times()[2:4]) - before) / sum(file.stat().st_size for file in files) * 1e9
    print(f"RESULT carry.hosts {statistics.median(rates[False]):.3f} GB/s cpu_s_per_gb={statistics.median(costs):.2f}",
          f"b2sum_cpu_s_per_gb={hashing:.2f}")
    if not CONNECTIONS:
        return
    quiet, loud = (statistics.median(rates[x]) for x in (False, True))
    print(f"RESULT crowd.rate {loud:.3f} GB/s quiet={quiet:.3f} ratio={loud / quiet:.2f} {said}")
    quiet, loud = (max(peaks[x]) for x in (False, True))
    print(f"RESULT crowd.memory {loud - quiet:.0f} MiB with={loud:.0f} without={quiet:.0f}")


if __name__ == "__main__":
    main(test)
