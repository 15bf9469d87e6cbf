#!/usr/bin/python3
"""How long a patch takes to all hosts of three regions, real daemons over real borders, beside other ways to give out the same
bytes, in the same network and run (tools/lab/wan).

    swarm.py [WAY …]        or WAYS="…"; all of them by default

    godwit                  as it comes
    curve                   with network.direct_lanes = no
    aria2, nginx, rsync     tools/lab/wan/rivals.py

SIZES="200KB 20MB 500MB", HOSTS=12 in REGIONS=3, the first of them the publisher's, borders of MBIT=100 each way, ROUND_TRIP_MS=100.
BORDER_CONNECTIONS sets network.border_connections. The bytes are published as anchors, so that nothing else is made of them; these
travel as transitions do, but without credit in advance.
Where there is memory for it all files lie in /dev/shm, since one disk for all hosts is none of theirs. WARM=no: see warm().
Godwit sends the last size again while a host is killed halfway, unless KILL=no. Traffic is counted at the regions' interfaces.
"""
import mmap
import os
import shutil
import statistics
import sys
import time
from pathlib import Path
from typing import Dict, List, NamedTuple, Optional

TOP = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(TOP / "tests/e2e"))
sys.dont_write_bytecode = True
from harness import Failed, Host, end_on_signals
from noise import checkpoint  # noqa: E402
from wan import rivals  # noqa: E402
from wan.lab import WanFleet  # noqa: E402
from wan.regions import Missing, enter_own_network  # noqa: E402

SIZES = os.environ.get("SIZES", "200KB 20MB 500MB").split()
HOSTS, REGIONS = int(os.environ.get("HOSTS", "12")), int(os.environ.get("REGIONS", "3"))
MBIT, ROUND_TRIP_MS = float(os.environ.get("MBIT", "100")), float(os.environ.get("ROUND_TRIP_MS", "100"))
WARM = os.environ.get("WARM", "yes") == "yes"
POLICY = "p"
MIB = 1 << 20
DAEMONS = ["godwit", "curve"]
UNITS = {"KB": 10**3, "MB": 10**6, "GB": 10**9}


class Figures(NamedTuple):
    """Of one size and way."""

    first: float
    median: float
    last: float
    border: float     # bytes that entered the region that took most, over the size
    source: float     # that left the publisher's region
    cpu_per_GB: float  # seconds of processor time, of all processes on all hosts, for each GB that a host received


def bytes_of(size: str) -> int:
    return int(size[:-2]) * UNITS[size[-2:]]


def fluid_s(size: int) -> float:
    """No schedule is faster, if data flowed like water and headers weighed nothing: each region but the publisher's must take it in
    once over its border, and the publisher's must let it out once (tests/sim/scale.c). Inside a region nothing is capped here."""
    return size * 8 / (MBIT * 1e6)


def warm(size: int) -> mmap.mmap:
    """Leaves that much memory free which has been in use, as that of a host that has run for a while has.

    A virtual machine may give large free blocks back to its hypervisor, and wait for each page when it next stores to it: here for
    all hosts' files, on the few processors that they share. One page of each MiB is kept, as long as the result is."""
    memory = mmap.mmap(-1, size + MIB, mmap.MAP_PRIVATE | mmap.MAP_POPULATE)
    for at in range(0, size, MIB):
        memory.madvise(mmap.MADV_DONTNEED, at + mmap.PAGESIZE, MIB - mmap.PAGESIZE)
    return memory


class Bench:
    def __init__(self, fleet: WanFleet) -> None:
        self.fleet, self.version = fleet, -1
        regions = fleet.regions
        self.trainer = fleet.trainer
        for i in range(1, HOSTS):
            fleet.add_host(f"{regions[i % REGIONS]}-{i // REGIONS}", regions[i % REGIONS])
        self.takers: List[Host] = []
        self.first = checkpoint(fleet.root / "first", 200_000)

    def start(self, way: str) -> None:
        fleet, self.version, self.takers = self.fleet, -1, self.fleet.hosts[1:]
        for h in fleet.hosts:
            h.set("limits", eager_max="")  # as it comes
            h.set("network", border_connections=os.environ.get("BORDER_CONNECTIONS", ""), direct_lanes="no" if way == "curve" else "")
        fleet.start_first(self.trainer)
        fleet.join(*self.takers)
        self.godwit(self.first, 60)  # versions follow one another: links stand by now
        time.sleep(5)  # who has just joined is still getting to know the others

    def clear(self) -> None:
        """The daemons and all that they hold make room for the next way."""
        for h in self.fleet.hosts:
            h.kill()
            shutil.rmtree(h.dir)
            shutil.rmtree(h.sockets)
            h.make()

    def cpu_s(self) -> float:
        """Of all daemons that run, so far."""
        ticks = 0
        for p in (h.process.popen for h in self.fleet.hosts if h.process.popen):
            fields = Path(f"/proc/{p.pid}/stat").read_text().rsplit(")", 1)[1].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")

    def whole_ns(self, h: Host) -> Optional[int]:
        """Since when that host has all of the newest version."""
        return next((o["whole_ns"] or None for o in h.objects(POLICY) if o["to"] == self.version), None)

    def kill_half_way(self, victim: Host, size: int) -> None:
        """As soon as its region has half of what comes."""
        before = self.fleet.far.crossed()[victim.region].into
        self.fleet.wait(f"half of it is in {victim.region}", 600,
                        lambda: self.fleet.far.crossed()[victim.region].into - before > size / 2, every=0.1)
        victim.kill()
        self.takers.remove(victim)

    def godwit(self, file: Path, seconds: float, victim: Optional[Host] = None) -> rivals.Outcome:
        self.version += 1
        self.trainer.publish(POLICY, file.parent, anchor=self.version > 0, as_is=True)
        cpu, began = self.cpu_s(), self.fleet.wait("it is published", 10, lambda: self.whole_ns(self.trainer), every=0.01)
        took = {}
        if victim:
            self.kill_half_way(victim, file.stat().st_size)
        for h in self.takers:  # one at a time: asking costs time that they need
            took[h.name] = (self.fleet.wait(f"{h.name} has {file}", seconds, lambda: self.whole_ns(h), every=1) - began) / 1e9
        return rivals.Outcome(took, self.cpu_s() - cpu)

    def with_a_host_killed(self, size: str) -> None:
        f = self.measure("killed", checkpoint(self.fleet.root / "again", bytes_of(size)), bytes_of(size))
        shutil.rmtree(self.fleet.root / "again")
        print(f"RESULT swarm.killed.{size} {f.border:.3f} of_patch last={f.last:.3f}", flush=True)

    def print_payload(self, size: str) -> None:
        """Of the newest version, as the daemons count it: without headers and control."""
        into = {r: 0 for r in self.fleet.regions}
        for h in self.takers:
            into[h.region] += sum(o["border_rx_bytes"] for o in h.objects(POLICY) if o["to"] == self.version)
        print(f"RESULT swarm.payload.{size} {max(into.values()) / bytes_of(size):.3f} of_patch", flush=True)

    def measure(self, way: str, file: Path, size: int) -> Figures:
        """way "killed" is godwit with a host killed while it fetches; that one is left out of the times."""
        seconds = 60 + 3 * HOSTS * fluid_s(size)
        with warm(min((HOSTS + 2) * size, available_bytes() // 2) if WARM else 0):
            before = self.fleet.far.crossed()
            if way not in rivals.WAYS:
                out = self.godwit(file, seconds, self.takers[0] if way == "killed" else None)
            else:
                out = rivals.distribute(self.fleet, way, file, seconds)
        if self.fleet.far.lost():
            raise Failed(f"the laboratory has lost {self.fleet.far.lost()} packets by itself: this machine is too slow for MBIT={MBIT:g}")
        after, took = self.fleet.far.crossed(), sorted(out.took_s.values())
        into = [after[r].into - before[r].into for r in self.fleet.regions[1:]]
        source = self.fleet.regions[0]
        return Figures(took[0], statistics.median(took), took[-1], max(into) / size, (after[source].out - before[source].out) / size,
                       out.cpu_s / (len(took) * size / 1e9))


def print_results(size: str, found: Dict[str, Figures]) -> None:
    """The first way is what the line is about, the others stand beside it."""
    fluid = fluid_s(bytes_of(size))
    (_, ours), *others = found.items()
    for name, unit in (("first", "s"), ("median", "s"), ("last", "s"), ("border", "of_patch"), ("source", "of_patch"),
                       ("cpu_per_GB", "s")):
        value = getattr(ours, name)
        bound = f" fluid={fluid:.3f} ratio={value / fluid:.2f}" if name in ("first", "median", "last") else ""
        print(f"RESULT swarm.{name}.{size} {value:.3f} {unit}{bound}",
              *(f"{way}={getattr(f, name):.3f}" for way, f in others), flush=True)


def print_table(all_found: Dict[str, Dict[str, Figures]]) -> None:
    """Each time with its ratio to the fluid bound."""
    print(f"\n{'':15} {'first':>17} {'median':>17} {'last':>17} {'into region':>12} {'out of source':>14} {'CPU s/GB':>9}")
    for size, found in all_found.items():
        for way, f in found.items():
            times = " ".join(f"{t:8.2f}s {t / fluid_s(bytes_of(size)):6.2f}x" for t in (f.first, f.median, f.last))
            print(f"{size:7} {way:7} {times} {f.border:11.3f}x {f.source:13.3f}x {f.cpu_per_GB:9.2f}")


def run(ways: List[str]) -> None:
    regions = [f"r{i}" for i in range(REGIONS)]
    all_found: Dict[str, Dict[str, Figures]] = {size: {} for size in SIZES}
    with WanFleet(regions=regions, policies=[POLICY], mbit=MBIT, round_trip_ms=ROUND_TRIP_MS) as fleet:
        bench = Bench(fleet)
        files = {size: checkpoint(fleet.root / size, bytes_of(size)) for size in SIZES}
        for way in ways:
            if way in DAEMONS:
                bench.start(way)
            for size, file in files.items():
                all_found[size][way] = bench.measure(way, file, bytes_of(size))
                print(f"{size} by {way}: {all_found[size][way]}", file=sys.stderr)
                if way == "godwit":
                    bench.print_payload(size)
            if way == "godwit" and HOSTS > 2 and os.environ.get("KILL") != "no":
                bench.with_a_host_killed(SIZES[-1])
            bench.clear()
    for size, found in all_found.items():
        print_results(size, found)
    print_table(all_found)


def available_bytes() -> int:
    return next(int(line.split()[1]) << 10 for line in open("/proc/meminfo") if line.startswith("MemAvailable"))


def place_files() -> None:
    if "TMPDIR" not in os.environ and available_bytes() > 3 * HOSTS * sum(map(bytes_of, SIZES)) and os.access("/dev/shm", os.W_OK):
        os.environ["TMPDIR"] = "/dev/shm"


def main() -> None:
    end_on_signals()
    place_files()
    ways = sys.argv[1:] or os.environ.get("WAYS", "").split() or [*DAEMONS, "aria2", "nginx", "rsync"]
    if set(ways) - {*DAEMONS, *rivals.WAYS}:
        sys.exit(__doc__)
    for way in [w for w in ways if w in rivals.WAYS and rivals.missing(w)]:
        print(f"RESULT swarm.missing.{way} 1 way not_installed={','.join(rivals.missing(way))}")
        ways.remove(way)
    try:
        enter_own_network()
        run(ways)
    except Missing as e:
        print(f"no networks can be made here: {e}")
        sys.exit(77)
    except Failed as e:
        sys.exit(f"swarm.py: {e}")


main()
