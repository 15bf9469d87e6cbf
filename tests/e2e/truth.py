"""What health and the ledger must say, known without them: from what the test did, from the engines, from the forwarder between the regions
and from the counters of each object. A field for which no truth is stated here is a difference too.
"""
import json
import re
import subprocess
import time
from dataclasses import dataclass, field
from typing import Any, Dict, Iterator, List, Optional, Sequence, Tuple

from harness import POLICY, Fleet, Host, Json, hosts_of

COUNTERS = ("rx_bytes", "tx_bytes", "border_rx_bytes", "border_tx_bytes")
NOTES = ("silent", "no_engine", "draining", "clock")  # no reason for alarm


@dataclass
class Within:
    low: float
    high: float

    def __eq__(self, got: object) -> bool:
        return isinstance(got, (int, float)) and self.low <= got <= self.high


@dataclass
class Like:
    pattern: str

    def __eq__(self, got: object) -> bool:
        return bool(re.fullmatch(self.pattern, str(got)))


def differences(got: Any, true: Any, at: str = "") -> Iterator[str]:
    if isinstance(got, dict) and isinstance(true, dict) and got.keys() == true.keys():
        for key in got:
            yield from differences(got[key], true[key], f"{at}/{got.get('name', '')}.{key}")
    elif isinstance(got, list) and isinstance(true, list) and len(got) == len(true):
        for a, b in zip(got, true):
            yield from differences(a, b, at)
    elif true != got:
        yield f"{at} is {got!r}, in truth {true!r}"


def trouble(code: str) -> Optional[Json]:
    return {"code": code, "unhealthy": code not in NOTES, "what": Like(".{10,}"), "remedy": Like(".{10,}")} if code else None


@dataclass
class Life:
    """Of one daemon, from its start."""
    began: float = field(default_factory=time.monotonic)
    objects: Dict[str, Json] = field(default_factory=dict)
    samples: List[Tuple[float, float, Dict[str, int]]] = field(default_factory=list)  # taken between two instants
    pause_ms: object = 0
    apply_ms: object = 0
    crashes: Optional[Json] = None  # of the daemons before it

    def sample(self, h: Host) -> None:
        before = time.monotonic()
        self.objects.update({o["manifest"]: o for o in h.objects(POLICY)})
        self.samples.append((before, time.monotonic(), {k: sum(o[k] for o in self.objects.values()) for k in COUNTERS}))

    def count(self, key: str) -> Within:
        """While the question was under way."""
        return Within(self.samples[-2][2][key], self.samples[-1][2][key])

    def rate(self, key: str) -> Within:
        asked, answered = self.samples[-2][0], self.samples[-1][1]
        older = max((c[key] for _, t, c in self.samples if t < asked - 11), default=0)
        newer = 0 if self.began > answered - 9 else min(c[key] for t, _, c in self.samples if t > answered - 9)
        return Within((self.count(key).low - newer) / 10 - 1, (self.count(key).high - older) / 10)


class Truth:
    def __init__(self, fleet: Fleet, expiry_s: float) -> None:
        self.fleet, self.expiry_s = fleet, expiry_s
        self.lives = {h.name: Life() for h in self.fleet.hosts}
        self.release = self.fleet.tools.call("--version").split()[1]
        self.run, self.head = "", 0

    def well(self, h: Host, computes: bool) -> Json:
        life, engine = self.lives[h.name], self.fleet.engines.get(h.name)
        return {"name": h.name, "state": "serving" if engine else "seeding" if h.publishes else "idle",
                "served": engine.ask("state")["version"] if engine and computes else None, "staged": None, "fetched": self.head,
                "engine": f"demo {self.release}" if engine else "", "ranks": engine.ranks if engine else 0,
                **{k: life.count(k) for k in COUNTERS}, "rx_bytes_per_s": life.rate("rx_bytes"), "tx_bytes_per_s": life.rate("tx_bytes"),
                "last_apply_ms": life.apply_ms if engine else 0, "last_pause_ms": life.pause_ms if engine else 0, "last_error": "",
                "release": self.release, "clock_ahead_ms": 0, "draining": False, "adapters": [], "notice": None, "trouble": "",
                "last_lost_ms": life.pause_ms if engine else 0, "pool": None, "crashes": life.crashes, "engine_down": False}

    def tensor_bytes(self) -> int:
        """Of a version: its files without their headers."""
        files = (f.read_bytes() for f in self.fleet.folders[0].glob("*.safetensors"))
        return sum(len(data) - 8 - int.from_bytes(data[:8], "little") for data in files)

    def present(self, h: Host, but: Json) -> Json:
        true = {**self.well(h, "served" not in but), **but}
        size = self.tensor_bytes() if true["ranks"] else 0
        in_place = 0 if true["state"] == "poisoned" else size
        true |= {"bytes_in_place": in_place, "bytes_by_loader": 0, "bytes_unverified": size - in_place}
        return {**true, "lag": None if true["served"] is None else self.head - true["served"], "trouble": trouble(true["trouble"])}

    @staticmethod
    def absent(got: Json) -> Json:
        """Whether the mesh has noticed yet is a matter of time."""
        code = "silent" if got["trouble"] == trouble("silent") else "down"
        return {**dict.fromkeys(got), **dict.fromkeys((*COUNTERS, "ranks", "last_apply_ms", "last_pause_ms", "last_lost_ms"), 0),
                "name": got["name"], "engine_down": False,
                "state": Like("unreachable|suspect"), "engine": "", "last_error": "", "trouble": trouble(code)}

    def summary(self, hosts: List[Json]) -> Json:
        """Of rows that are compared themselves."""
        there = [h for h in hosts if h["release"]]
        codes = [h["trouble"]["code"] for h in hosts if h["trouble"]]
        return {"hosts": len(hosts), "answered": len(there), "unreachable": len(hosts) - len(there),
                "engines": sum(h["name"] != "trainer" for h in there), "serving_head": sum(h["served"] == self.head for h in there),
                "stale": codes.count("stale"), "poisoned": codes.count("poisoned"), "stalled": codes.count("not_applied"),
                "troubled": sum(c not in NOTES for c in codes),
                "max_lag": max((h["lag"] for h in there if h["lag"] is not None), default=None),
                "max_pause_ms": max(h["last_pause_ms"] for h in hosts), "max_lost_ms": max(h["last_lost_ms"] for h in hosts),
                **{k: sum(h[k] for h in there) for k in ("rx_bytes_per_s", "tx_bytes_per_s", "border_rx_bytes", "border_tx_bytes")}}

    def region(self, doc: Json, name: str, true: Dict[str, Json], asker: Host) -> Json:
        hosts = [h for h in self.fleet.hosts if h.region == name]
        summary = self.summary([hosts_of(doc)[h.name] for h in hosts])
        flows = next(r["flows"] for r in doc["regions"] if r["name"] == name)  # by source: health.py
        far = name != asker.region and summary["answered"]
        return {"name": name, "summary": summary, "links": Within(bool(far), len(hosts) - (asker in hosts)),
                "rtt_ms": None if not far else Like(r"None|[\d.]+") if summary["unreachable"] else Within(0.001, 2000),
                "flows": flows if sum(f["bytes"] for f in flows) == summary["border_rx_bytes"] else "all border bytes",
                "islands": [{"name": i, "hosts": [true[h.name] for h in hosts if h.island == i]} for i in sorted({h.island for h in hosts})]}

    def island(self, name: str, got: Dict[str, Json]) -> Json:
        """Of rows that are compared themselves. There is no pool, and no host is more than one version behind."""
        members = [h for h in self.fleet.islands if h.island == name]
        hosts = [got[h.name] for h in members]
        codes = [h["trouble"]["code"] for h in hosts if h["trouble"]]
        worst = min(codes, key=lambda code: code in NOTES, default=None)
        version = None if any(h["served"] is None for h in hosts) else min(h["served"] for h in hosts)
        state = ("down" if {"down", "engine_gone"} & set(codes) else "stuck" if {"poisoned", "not_applied"} & set(codes) else
                 "unknown" if "silent" in codes else "drained" if "draining" in codes else "starting" if version is None else "serving")
        return {"name": name, "region": members[0].region, "hosts": len(hosts), "in_pool": False, "state": state, "reason": None,
                "trouble": worst, "unhealthy": bool(codes) and worst not in NOTES, "precision": None, "version": version,
                "other_run": False, "lag": None if version is None else self.head - version, "tokens_per_s": None, "requests": None,
                "queue": None, "lost_ms": max(h["last_lost_ms"] for h in hosts) or None}

    def fleet_of(self, doc: Json) -> Json:
        """fleet_view.py checks the order, the sums and the groups."""
        order = [island["name"] for island in doc["fleet"]["islands"]]
        names = sorted({h.island for h in self.fleet.islands}, key=order.index)
        return {**doc["fleet"], "pool": None, "partial": False, "islands": [self.island(name, hosts_of(doc)) for name in names]}

    def document(self, doc: Json, asker: Host, gone: Sequence[Host], but: Dict[str, Json], asked_ns: int) -> Json:
        got = hosts_of(doc)
        true = {h.name: self.absent(got[h.name]) if h in gone else self.present(h, but.get(h.name, {})) for h in self.fleet.hosts}
        summary, stale = self.summary(list(got.values())), true[asker.name]["state"] == "stale"
        left = self.expiry_s - doc["head"]["age_s"]
        return {"policy": POLICY, "run": self.run, "asked_ns": Within(asked_ns, time.time_ns()), "summary": summary,
                "run_name": None, "further_policies": [], "fleet": self.fleet_of(doc),
                "head": {"version": self.head, "age_s": Within(self.expiry_s, 300) if stale else Within(0, self.expiry_s),
                         "expires_in_s": Within(left - 0.003, left + 0.003), "stale": stale},
                "healthy": not gone and not summary["troubled"], "partial": bool(gone), "exit": 4 if summary["troubled"] else 8 if gone else 0,
                "regions": [self.region(doc, name, true, asker) for name in sorted(self.fleet.regions)]}

    def ask(self, askers: Sequence[Host]) -> List[Json]:
        """All at once."""
        for h in askers:
            self.lives[h.name].sample(h)
        tools = [subprocess.Popen([self.fleet.tools.godwit, "health", "--json", "--run", h.sockets], stdout=subprocess.PIPE) for h in askers]
        docs = [{**json.loads(t.communicate(timeout=60)[0]), "exit": t.returncode} for t in tools]
        for h in askers:
            self.lives[h.name].sample(h)
        return docs
