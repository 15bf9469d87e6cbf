#!/usr/bin/python3
"""How long a step takes over one long, fast border, beside the best plain TCP and aria2 on the same path in the same run.

Each cell is a path with one congestion control, which is locked on the routes. Buffer limits are the machine's. All ways keep their
connections, except aria2, which cannot. They take turns, so that each has been idle for at least GAP_S when its next step begins.
A first transfer of the largest size warms the connections. The times are the median and the slowest of ROUNDS
steps. The daemons make anchors as usual, and a rival's step is repeated if one has crossed the border meanwhile.

PATHS="1000:150:0 400:250:0 2500:250:0 1000:70:0.01" gives Mb/s, the round trip in ms, and the percentage of packets lost.
CONTROLS="cubic reno bbr", SIZES="30 500" in MB, LANES="8 24 64" for plain TCP, ROUNDS=5, GAP_S=20, RIVAL=aria2.
BORDER_CONNECTIONS sets network.border_connections. With PARALLEL=1 all cells run at once, each in its own network, and only
Godwit's steps take turns. That suits paths that are too slow to keep the processors busy.

A last cell, with the first path and the first control, adds a third region that gets everything through the second. It measures
the processor time to receive and relay. For each control, a cell with the first path measures the requests of a pool to an island
across the border, alone and while an anchor of the largest size crosses it. CELLS="border relay pool" chooses among these kinds.
"""

import fcntl
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(TOP / "tests/e2e"))
sys.dont_write_bytecode = True
from harness import BUILD, Failed, Process, ask, body_of, end_on_signals, run
from noise import checkpoint  # noqa: E402
from wan import rivals  # noqa: E402
from wan.lab import WanFleet  # noqa: E402
from wan.regions import Missing, enter_own_network  # noqa: E402

PATHS = [tuple(map(float, path.split(":")))
         for path in os.environ.get("PATHS", "1000:150:0 400:250:0 2500:250:0 1000:70:0.01").split()]
CONTROLS = os.environ.get("CONTROLS", "cubic reno bbr").split()
SIZES = [int(size) * 10**6 for size in os.environ.get("SIZES", "30 500").split()]
LANES = [int(lanes) for lanes in os.environ.get("LANES", "8 24 64").split()]
ROUNDS, GAP_S, RIVAL = int(os.environ.get("ROUNDS", "5")), float(os.environ.get("GAP_S", "20")), os.environ.get("RIVAL", "aria2")
CELLS = os.environ.get("CELLS", "border relay pool").split()
POLICY, PATIENCE_S = "p", 600
TURN = tempfile.TemporaryFile()  # noqa: SIM115


def write_noise(path: Path, size: int) -> None:
    header = json.dumps({f"w{size}": {"dtype": "U8", "shape": [size], "data_offsets": [0, size]}}).encode()
    with path.open("wb") as file:
        file.write(len(header).to_bytes(8, "little") + header)
        for at in range(0, size, 1 << 20):
            file.write(os.urandom(min(1 << 20, size - at)))


def make_noise(fleet: WanFleet, sizes: list[int]) -> dict[int, list[Path]]:
    noise = {size: [fleet.root / f"noise-{size}-{i}" for i in range(2)] for size in sizes}
    for size, files in noise.items():
        for file in files:
            write_noise(file, size)
    return noise


def cpu_s(pid: int, thread: str = "") -> float:
    fields = Path(f"/proc/{pid}{thread}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextmanager
def turn_of_daemons() -> Iterator[None]:
    fcntl.lockf(TURN, fcntl.LOCK_EX)
    try:
        yield
    finally:
        fcntl.lockf(TURN, fcntl.LOCK_UN)


class Godwit:
    """The model has one tensor of noise for each size, and a step replaces one of them."""

    def __init__(self, fleet: WanFleet, noise: dict[int, list[Path]]) -> None:
        self.fleet, self.noise, self.model, self.version = fleet, noise, fleet.root / "model", -1
        self.sender, self.receiver = fleet.hosts[:2]
        self.model.mkdir()
        for size in noise:
            self.replace(size)
        fleet.start_first(self.sender)
        for host in fleet.hosts[1:]:
            host.join(self.sender)
        with turn_of_daemons():
            self.publish()
        self.cpu_s = self.loop_cpu_s = self.received = 0.0

    def replace(self, size: int) -> None:
        self.noise[size].reverse()
        (self.model / f"{size}.safetensors").unlink(missing_ok=True)
        os.link(self.noise[size][0], self.model / f"{size}.safetensors")

    def publish(self) -> float:
        self.version += 1
        self.sender.publish(POLICY, self.model, as_is=True)
        began, *ended = (self.fleet.wait(f"{host.name} has version {self.version}", PATIENCE_S, lambda host=host: next(
            (o["whole_ns"] or None for o in host.objects(POLICY) if o["to"] == self.version), None), every=0.25)
                         for host in self.fleet.hosts)
        return (max(ended) - began) / 1e9

    def step(self, size: int) -> float:
        pid = self.receiver.process.pid
        with turn_of_daemons():
            before = cpu_s(pid), cpu_s(pid, f"/task/{pid}")
            self.replace(size)
            took = self.publish()
            self.cpu_s += cpu_s(pid) - before[0]
            self.loop_cpu_s += cpu_s(pid, f"/task/{pid}") - before[1]
        self.received += size
        return took

    def time_rival(self, step: Callable[[int], float], size: int) -> float:
        while True:
            before, took = self.fetched(), step(size)
            if self.fetched() <= before:
                return took
            time.sleep(GAP_S)

    def fetched(self) -> set[tuple[int, int]]:
        return {(o["to"], o["border_rx_bytes"]) for o in self.receiver.objects(POLICY) if o["border_rx_bytes"]}

    def relayed(self) -> int:
        return sum(o["border_tx_bytes"] for o in self.receiver.objects(POLICY))

    def print_cpu(self, name: str, *more: str) -> None:
        size, began = max(self.noise), os.times()
        run(["b2sum", str(self.noise[size][0])])
        hashing = (os.times().children_user + os.times().children_system - began.children_user - began.children_system) / size
        print(f"RESULT {name} {self.cpu_s / self.received * 1e9:.2f} s/GB over_b2sum={self.cpu_s / self.received / hashing:.2f}",
              f"loop_share={self.loop_cpu_s / self.cpu_s:.2f}", *more, flush=True)


class PlainTcp:
    def __init__(self, fleet: WanFleet, lanes: int) -> None:
        self.ends = []
        for verb, host in zip(("receive", "send"), reversed(fleet.hosts), strict=True):
            process = Process(f"plain_tcp {verb}", fleet.logs / "plain_tcp.log")
            fleet.at_end.callback(process.kill)
            self.ends.append(process.start([*fleet.inside(host.region), str(BUILD / "tests/bench/plain_tcp"), verb,
                                            fleet.hosts[1].address,
                                            str(18000 + lanes), str(lanes)], subprocess.PIPE, subprocess.PIPE))
            self.ends[-1].stdout.readline()

    def step(self, size: int) -> float:
        for end in self.ends:
            end.stdin.write(b"%d\n" % size)
            end.stdin.flush()
        ended, began = (float(end.stdout.readline()) for end in self.ends)
        return ended - began


class Aria2:
    """It fetches from nginx over as many connections as it allows."""

    def __init__(self, fleet: WanFleet, noise: dict[int, list[Path]]) -> None:
        self.fleet, self.noise = fleet, noise

    def step(self, size: int) -> float:
        return max(rivals.distribute(self.fleet, "aria2-http", self.noise[size][0], PATIENCE_S).took_s.values())


def measure_cell(path: tuple[float, ...], control: str) -> None:
    mbit, round_trip_ms, loss_percent = path
    with WanFleet(regions=["us", "eu"], policies=[POLICY], mbit=mbit, round_trip_ms=round_trip_ms, loss_percent=loss_percent) as fleet:
        fleet.far.lock_congestion_control(control)
        for host in fleet.trainer, fleet.add_host("island", "eu"):
            host.set("network", border_connections=os.environ.get("BORDER_CONNECTIONS", ""))
        noise = make_noise(fleet, SIZES)
        godwit = Godwit(fleet, noise)
        ways = {"godwit": godwit} | {f"tcp{lanes}": PlainTcp(fleet, lanes) for lanes in LANES}
        times: dict[tuple[int, str], list[float]] = {}
        ended = {"godwit": time.monotonic()}  # Its first version has warmed its connections.
        for name in ways.keys() - ended.keys():
            ways[name].step(max(SIZES))
            ended[name] = time.monotonic()
        for size in SIZES * ROUNDS:
            for name, way in (ways | ({RIVAL: Aria2(fleet, noise)} if RIVAL else {})).items():
                time.sleep(max(0.0, ended.get(name, -GAP_S) + GAP_S - time.monotonic()))
                times.setdefault((size, name), []).append(way.step(size) if way is godwit else godwit.time_rival(way.step, size))
                if name in ways:
                    ended[name] = time.monotonic()
        if fleet.far.lost():
            raise Failed(f"the laboratory has lost {fleet.far.lost()} packets by itself: this machine is too slow for {mbit:g} Mb/s")
        cell = f"border.{mbit:g}mbit.{round_trip_ms:g}ms.{control}"
        for size in SIZES:
            took = {name: statistics.median(seconds) for (of, name), seconds in times.items() if of == size}
            ours, least = took.pop("godwit"), size * 8 / (mbit * 1e6) + round_trip_ms / 2000
            slowest = max(times[size, "godwit"])
            best = min((seconds for name, seconds in took.items() if name.startswith("tcp")), default=float("nan"))
            print(f"RESULT {cell}.{size // 10**6}MB {ours:.2f} s minimum={least:.2f} over_minimum={ours / least:.2f}",
                  f"tcp={best:.2f} over_tcp={ours / best:.2f} slowest={slowest:.2f} slowest_over_tcp={slowest / best:.2f}",
                  *(f"{name}={seconds:.2f}" for name, seconds in took.items()), flush=True)
        godwit.print_cpu(f"{cell}.receive_cpu")


def measure_relay(path: tuple[float, ...], control: str) -> None:
    mbit, round_trip_ms, loss_percent = path
    with WanFleet(regions=["us", "eu", "ap"], policies=[POLICY], mbit=mbit, round_trip_ms=round_trip_ms,
                  loss_percent=loss_percent) as fleet:
        fleet.far.lock_congestion_control(control)
        for host in fleet.trainer, fleet.add_host("relay", "eu"), fleet.add_host("island", "ap"):
            host.set("cost", **{"us/eu": "20", "eu/ap": "20", "us/ap": "90"})
        size = max(SIZES)
        godwit = Godwit(fleet, make_noise(fleet, [size]))
        before = godwit.relayed()
        for _ in range(ROUNDS):
            godwit.step(size)
        godwit.print_cpu(f"border.{mbit:g}mbit.{round_trip_ms:g}ms.{control}.relay_cpu",
                         f"relayed={(godwit.relayed() - before) / godwit.received:.2f}")


def time_request(port: int) -> float:
    began, reply = time.monotonic(), ask(port, body_of("", 1))
    if reply.status != 200:
        raise Failed(f"the pool answered {reply}")
    return (time.monotonic() - began) * 1000


def measure_pool(path: tuple[float, ...], control: str) -> None:
    mbit, round_trip_ms, loss_percent = path
    with WanFleet(regions=["us", "eu"], policies=[POLICY, "large"], mbit=mbit, round_trip_ms=round_trip_ms,
                  loss_percent=loss_percent) as pooled:
        pooled.far.lock_congestion_control(control)
        pooled.far.enter("eu")
        pooled.add_pool()
        island = pooled.add_gated("island")
        pooled.start_first(pooled.trainer)
        pooled.publish()
        pooled.start_island(island)
        pooled.far.enter("us")
        pooled.wait_ready(1)
        alone, beside = [time_request(pooled.port) for _ in range(20)], []
        pooled.trainer.publish("large", checkpoint(pooled.root / "large", max(SIZES)).parent, anchor=True, as_is=True)
        with ThreadPoolExecutor() as executor:
            arrived = executor.submit(pooled.wait, "the island has the anchor", PATIENCE_S, every=0.5,
                                      condition=lambda: any(o["whole_ns"] for o in island.objects("large")))
            while not arrived.done():
                beside.append(time_request(pooled.port))
            arrived.result()
        print(f"RESULT border.{mbit:g}mbit.{round_trip_ms:g}ms.{control}.pool_request {statistics.median(beside):.0f} ms",
              f"over_alone={statistics.median(beside) / statistics.median(alone):.2f} alone={statistics.median(alone):.0f}",
              f"worst={max(beside):.0f} requests={len(beside)}", flush=True)


def start_cell(measure: Callable[[tuple[float, ...], str], None], path: tuple[float, ...], control: str) -> int:
    """Returns the ID of a new process. Each has only one laboratory, because that takes over its network."""
    if child := os.fork():
        return child
    try:
        enter_own_network()
        measure(path, control)
    except Missing as e:
        print(f"no networks can be made here: {e}")
        sys.exit(77)
    except Failed as e:
        sys.exit(f"border.py: {e}")
    sys.exit(0)


def main() -> None:
    end_on_signals()
    os.environ.setdefault("TMPDIR", "/dev/shm")
    if RIVAL and (lacking := rivals.missing("aria2-http")):
        sys.exit(f"border.py: install {' and '.join(lacking)}, or leave the rival out with RIVAL=")
    cells = [(measure_cell, path, control) for path in PATHS for control in CONTROLS if "border" in CELLS]
    cells += [(measure_pool, PATHS[0], control) for control in CONTROLS if "pool" in CELLS]
    cells += [(measure_relay, PATHS[0], CONTROLS[0])] * ("relay" in CELLS)
    for group in [cells] if os.environ.get("PARALLEL") else [[cell] for cell in cells]:
        children = [start_cell(*cell) for cell in group]
        if status := max((os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children), key=abs):
            sys.exit(status)


main()
