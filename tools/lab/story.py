"""The story of the main job, for the quickstart and for tests: a trainer host and islands in several regions; versions
of a real series go from a checkpoint folder into the memory of engines; one island joins late; a large anchor is carried
once over each border; requests name versions at a gate. Every figure was measured in this run; every engine is compared with the version's own files.
"""
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Dict, List, Optional, Sequence

from harness import BUILD, KEEP, POLICY, Failed, Fleet, Json, run
from loopback import Border, grown
from gated import Gated

MIB = 1 << 20
BLOCK = 128 << 10
BIG = "big"


@dataclass
class Plan:
    regions: Dict[str, int]       # islands there from the start; the trainer host is in the first
    late: str                     # region of the island that joins after all but the last version
    versions: Sequence[Path]      # checkpoint folders, v0 first
    big_bytes: int                # size of the synthetic checkpoint; 0: none


@dataclass
class Carried:
    """A version and what carrying it cost."""
    name: str
    published: Json
    seconds: float                # from the start of `seed publish` until the last host was there
    pause_ms: Optional[float]
    border: Dict[Border, int] = field(default_factory=dict)

    def row(self) -> List[str]:
        p = self.published
        borders = ", ".join(f"{a}>{b} {size(n)}" for (a, b), n in sorted(self.border.items())) or "-"
        return [self.name, size(p["object_bytes"]), "-" if p["anchor"] else f"{p['bits_per_change']:.2f}",
                f"{p['patch_bytes'] / p['full_bytes']:.4f}", str(p["pieces"]), f"{p['took_s']:.2f}", f"{self.seconds:.2f}",
                "-" if self.pause_ms is None else f"{self.pause_ms:.2f}", borders]


HEADER = ["version", "bytes", "bits/change", "size/full", "pieces", "encode s", "last host s", "pause ms", "bulk bytes between regions"]


def size(n: float) -> str:
    for unit in ("B", "kB", "MB"):
        if n < 1000:
            return f"{n:.0f} B" if unit == "B" else f"{n:.1f} {unit}"
        n /= 1000
    return f"{n:.2f} GB"


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    widths = [max(len(r[i]) for r in [header, *rows]) for i in range(len(header))]
    return "\n".join("  ".join(c.ljust(w) for c, w in zip(r, widths)).rstrip() for r in [header, *rows])


class MainJob(Fleet):
    """The steps in their order; Failed where one does not hold."""

    def __init__(self, plan: Plan, build: Path = BUILD, keep: bool = KEEP) -> None:
        super().__init__(plan.regions, list(plan.regions), [POLICY, BIG], build, keep)
        self.plan = plan
        self.carried: List[Carried] = []
        self.late = self.add_island(f"{plan.late}-late", plan.late)
        self.begun = time.monotonic()
        self.islands[-1].open_gate()

    def say(self, text: str) -> None:
        print(f"[{time.monotonic() - self.begun:6.1f} s] {text}", flush=True)

    def carry(self, folder: Path) -> None:
        """Publishes, and measures until the last island serves it."""
        before, start = self.forwarder.settled(), time.monotonic()
        published = self.publish(folder)
        if not self.engines:
            for h in self.there:
                self.start_engine(h)
        version = published["version"]
        self.wait_served(version, every=0.02)
        seconds = time.monotonic() - start
        pause = max(h.must_status()["engine"]["last_pause_ms"] for h in self.there)
        self.take(Carried(f"v{version}", published, seconds, None if published["anchor"] else pause), before)
        self.prove(version)

    def take(self, c: Carried, before: Dict[Border, int]) -> None:
        c.border = grown(self.forwarder.settled(), before)
        self.carried.append(c)
        p = c.published
        kind = "an anchor" if p["anchor"] else f"{p['changed']} of {p['elements']} elements changed"
        self.say(f"{c.name}: {kind}, {size(p['object_bytes'])} for {size(p['full_bytes'])} of weights; "
                 f"on all hosts after {c.seconds:.2f} s")

    def join_late(self) -> None:
        before, start = self.forwarder.settled(), time.monotonic()
        self.join(self.late)
        self.start_engine(self.late)
        newest = self.carried[-1].published["version"]
        self.wait_served(newest, every=0.02)
        seconds = time.monotonic() - start
        crossed = sum(grown(self.forwarder.settled(), before).values())
        self.say(f"{self.late.name} joined with a token and served version {newest} after {seconds:.2f} s; {size(crossed)} "
                 f"was sent between regions for this")

    # --- the large anchor ---

    def publish_big(self) -> None:
        folder = self.root / "synthetic"
        done = run([self.tools.synth, str(folder), "--bytes", str(self.plan.big_bytes), "--steps", "0", "--density", "0.003"])
        if done.returncode:
            raise Failed(f"synth: {done.stderr}")
        before, start = self.forwarder.settled(), time.monotonic()
        published = self.trainer.publish(BIG, folder / "v0")
        if published["pieces"] < 128:
            raise Failed(f"the large anchor has {published['object_bytes']} bytes in only {published['pieces']} pieces")
        for h in self.there:
            self.wait(f"{h.name} holds the large anchor", 120, lambda: h.holds(BIG, 0), every=0.04)
        self.take(Carried("big v0", published, time.monotonic() - start, None), before)
        self.check_borders(self.carried[-1])

    def check_borders(self, c: Carried) -> None:
        """Once per border, and the forwarder and the hosts agree about it."""
        payload = c.published["object_bytes"]
        for region in self.regions:
            told = sum(o["border_rx_bytes"] for h in self.there if h.region == region for o in h.objects(BIG))
            seen = sum(n for (_, to), n in c.border.items() if to == region)
            if region == self.regions[0]:
                if told or seen > payload / 100:
                    raise Failed(f"data came back into the trainer's region {region}: its hosts count {told} bytes, the forwarder {seen}")
                continue
            if told > 1.05 * payload + BLOCK:
                raise Failed(f"{told} bytes entered {region} for an object of {payload}, more than 1.05 times its size plus one block")
            if abs(seen - told) > 0.02 * told:
                raise Failed(f"{region}: its hosts count {told} bytes from other regions, the forwarder {seen}: over 2 % apart")
            self.say(f"{region}: its hosts fetched {size(told)} from other regions ({told / payload:.4f} times the anchor's size); "
                     f"the network carried {size(seen)} ({seen / told - 1:+.2%})")

    # --- the gate ---

    def show_gate(self) -> None:
        """The trainer goes back to an older state, which is a new version."""
        host, newest = self.islands[-1], len(self.plan.versions) - 1
        gated = Gated(self, host, self.engines[host.name], self.say)
        self.at_end.callback(gated.front.end)

        def publish() -> None:
            self.publish(self.plan.versions[0])

        gated.show(newest, publish)
        self.wait_served(newest + 1)
        self.prove_all(newest + 1)

    # --- all of it ---

    def prove_all(self, version: int) -> None:
        self.prove(version)
        self.say(f"v{version}: {len(self.engines)} engines match a fresh load of the checkpoint bit for bit "
                 f"(digest {self.fresh(version)[:16]})")

    def run(self) -> None:
        self.start_mesh()
        self.say(f"{1 + len(self.islands)} hosts in {len(self.regions)} regions; all except the trainer's host joined with a token")
        for folder in self.plan.versions[:-1]:
            self.carry(folder)
        self.join_late()
        self.prove_all(len(self.plan.versions) - 2)
        self.carry(self.plan.versions[-1])
        self.prove_all(len(self.plan.versions) - 1)
        if self.plan.big_bytes:
            self.publish_big()
            self.prove_all(len(self.plan.versions) - 1)
        self.show_gate()

    def report(self) -> str:
        health = self.trainer.call("health", "--policy", POLICY)
        return f"{health}\n{table(HEADER, [c.row() for c in self.carried])}"
