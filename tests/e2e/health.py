#!/usr/bin/python3
"""Health never lies. Hosts are killed, paused, cut off, poisoned, made stale and given full disks; each time every member that runs is asked,
and every field of its answer and its exit status are compared with the truth (truth.py). So is the ledger, also after restarts; and a
version's story is followed through the logs of all hosts.
"""
import json
import signal
import struct
import time
from typing import Any, Dict, List, Optional, Sequence

from harness import BUILD, POLICY, DemoEngine, Failed, Fleet, Host, Json, damage_weights, hosts_of, in_order, main, series
from loopback import Border
from truth import Life, Like, Truth, Within, differences

VERSIONS = series("lr1e-6/bf16", 4)
EXPIRY_S = 2
STEPS = ("heard_ms", "fetched_ms", "staged_ms", "serving_ms")
STALE = {"state": "stale", "trouble": "stale"}


def same(what: str, got: Any, true: Any) -> None:
    wrong = list(differences(got, true, what))
    if wrong:
        raise Failed("\n".join(wrong))


class Story(Fleet):
    """a and b are one island in us, c is one in ap."""

    def __init__(self) -> None:
        super().__init__(regions=["eu", "us", "ap"])
        self.a, self.b, self.c = self.islands = [self.add_host(*place, POLICY) for place in
                                                 (("a", "us", "pair"), ("b", "us", "pair"), ("c", "ap", "solo"))]
        self.trainer.set("publish", head_expiry="1h", head_renew="10m")
        for h in self.hosts:
            (h.dir / "faults").write_bytes(bytes(32))
            h.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={h.dir / 'faults'}"]
            h.set("limits", stall="1500ms")
            h.set("log", form="json")
        self.truth = Truth(self, EXPIRY_S)
        self.sizes: Dict[int, int] = {}
        self.began_ns = 0  # the last publication
        self.first_pause_ms = 0.0  # of c's first commit of version 1
        self.handshakes: Dict[Border, int] = {}  # bytes that crossed each border before there was a piece to send

    def fault(self, h: Host, full: bool = False, ahead_s: int = 0) -> None:
        with (h.dir / "faults").open("r+b") as f:
            f.write(struct.pack("qq", ahead_s * 10**9, full))

    def godwit(self, h: Host, *args: str, status: int = 0) -> str:
        return h.call(*args, ok=(status,))

    def ledger(self, h: Host, *options: str, status: int = 0) -> List[Json]:
        versions: List[Json] = json.loads(self.godwit(h, "ledger", "--json", *options, status=status))["versions"]
        return versions

    def rows(self, version: int, status: int = 0) -> Dict[str, Json]:
        return {r["name"]: r for r in self.ledger(self.a, "--version", str(version), status=status)[0]["hosts"]}

    def events(self, h: Host, version: int) -> Dict[str, Json]:
        """The last line of each event with that version's id."""
        found: Dict[str, Json] = {}
        for line in map(json.loads, h.process.log.read_text().split("\n")[:-1]):
            if (line.get("policy"), line.get("run"), str(line.get("version"))) == (POLICY, self.truth.run, str(version)):
                found[line["event"]] = line
        return found

    def next_version(self) -> None:
        self.began_ns = time.time_ns()
        p = self.publish(VERSIONS[len(self.folders)])
        self.truth.run, self.truth.head = p["run"], p["version"]
        self.sizes[p["version"]] = p["object_bytes"]

    def committed(self, hosts: Sequence[Host]) -> None:
        """The daemon's pause encloses the engine's own, and lies between staging and now."""
        for h in hosts:
            self.wait(f"{h.name} serves the head", 60, lambda: h.served() == self.truth.head)
            same(f"{h.name}'s engine", self.check_answer(self.engines[h.name]), self.truth.head)
            life, felt = self.truth.lives[h.name], self.engines[h.name].ask("state")["last_pause_ms"]
            self.wait(f"{h.name} logs its commit", 60, lambda: "commit_done" in self.events(h, self.truth.head))
            logged = float(self.events(h, self.truth.head)["commit_done"]["pause_ms"])
            life.pause_ms = Within(logged - 0.002, logged + 0.002)
            life.apply_ms = Within(logged, (time.time_ns() - self.began_ns) / 1e6)
            same(f"the pause that {h.name}'s engine felt", felt, Within(0.001, logged + 0.002))

    def all_say(self, sides: Optional[Sequence[Sequence[Host]]] = None, **but: Json) -> None:
        """sides: hosts that run and reach each other. Hosts need time to come into a state; but of one that cannot answer nothing may
        be said even once."""
        askers = {h: [g for g in self.hosts if g not in side] for side in sides or [self.hosts] for h in side}
        end = time.monotonic() + 60
        while True:
            asked_ns, wrong = time.time_ns(), []
            for (h, gone), doc in zip(askers.items(), self.truth.ask(list(askers))):
                for row in (hosts_of(doc)[g.name] for g in gone):
                    same(h.name, row, self.truth.absent(row))
                wrong += list(differences(doc, self.truth.document(doc, h, gone, but, asked_ns), h.name))
            if not wrong:
                return
            if time.monotonic() > end:
                raise Failed("\n".join(wrong))
            time.sleep(0.2)

    # What happens.

    def all_is_well(self) -> None:
        self.start_mesh()
        for h in self.hosts:
            self.wait(f"{h.name} knows all", 30, lambda: len(json.loads(self.godwit(h, "mesh", "members", "--json"))["members"]) == 4)
        self.trainer.set("publish", head_expiry=f"{EXPIRY_S}s", head_renew="400ms")  # at the old pace all that follows would be stale
        self.trainer.write_conf()
        self.godwit(self.trainer, "config", "reload")
        self.handshakes = self.forwarder.settled()
        self.next_version()
        for h in self.islands:
            self.current(h)
        self.all_say(**{name: {"trouble": "no_engine"} for name in "abc"})
        for h in self.islands:
            self.start_engine(h)
        self.wait_served(0)
        self.next_version()
        self.committed(self.islands)
        self.all_say()

    def flows_are_what_the_forwarder_saw(self) -> None:
        wire = {border: n - self.handshakes.get(border, 0) for border, n in self.forwarder.settled().items()}
        doc = self.c.health(POLICY)
        flows = {(f["from"], r["name"]): f["bytes"] for r in doc["regions"] for f in r["flows"]}
        for border in {*wire, *flows}:
            # Hosts connect at random moments, so the handshakes of a pair of them, about 5,200 bytes each way, may come late.
            pairs = sum((one.region, other.region) == border for one in self.hosts for other in self.hosts)
            overhead = max(8000, 5200 * pairs - self.handshakes.get(border, 0))
            same(str(border), flows.get(border, 0), Within(wire.get(border, 0) * 0.99 - overhead, wire.get(border, 0)))

    def ledger_and_logs_tell_one_story(self) -> None:
        self.godwit(self.c, "scrub")
        told = self.ledger(self.trainer)
        same("another's ledger", self.ledger(self.c), told)
        same("versions", [[v[k] for k in ("run", "version", "kind", "patch_bytes", "engines", "failed")] for v in told],
             [[self.truth.run, v, kind, self.sizes[v], 3, 0] for v, kind in ((1, "transition"), (0, "anchor"))])
        published, rows = told[0]["published_ns"], self.rows(1)
        same("published", published, Within(self.began_ns, self.events(self.trainer, 1)["version_published"]["time_ns"]))
        same("the trainer", [rows["trainer"][k] for k in ("outcome", *STEPS)], ["published", None, None, None, None])
        for h in self.islands:
            log, life = self.events(h, 1), self.truth.lives[h.name]
            early = ["early_staging_used"] if "early_staging_used" in log else []  # not if the patch was complete before it began
            same(f"{h.name}'s log", list(log), ["version_heard", "version_fetched", *early, "version_staged", "commit_done", "engine_serves"])
            log.pop("early_staging_used", None)
            at = [0] + [(line["time_ns"] - published) / 1e6 for line in log.values()]
            crossed, took_s = rows[h.name]["border_bytes"], (rows[h.name]["fetched_ms"] - rows[h.name]["heard_ms"]) / 1000
            same(h.name, rows[h.name], {
                "border_bytes_per_s": Within(crossed / (took_s + 2e-6) - 1, crossed / (took_s - 2e-6)) if crossed else None,
                "name": h.name, "region": h.region, "island": h.island, "outcome": "served", "error": "", "pause_ms": life.pause_ms,
                "lost_ms": life.pause_ms,
                **{step: Within(at[i] - 0.002, at[i + 1]) for step, i in zip(STEPS, (0, 1, 2, 4))}, "catch_up_bytes": 0,
                "border_bytes": sum(o["border_rx_bytes"] for o in life.objects.values() if o["to"] == 1),
                "checks": {"passed": 1 + (h is self.c), "failed": 0, "scrubs": int(h is self.c)}})
        same("the last", [v["version"] for v in self.ledger(self.b, "--last", "1")], [1])
        same("one host", [v["hosts"] for v in self.ledger(self.b, "--host", "c")], [[self.rows(v)["c"]] for v in (1, 0)])
        self.godwit(self.a, "ledger", "--version", "9", status=5)
        self.godwit(self.a, "ledger", "--host", "nobody", status=1)

    def phases_follow_each_other(self) -> None:
        told = self.ledger(self.a, "--version", "1")[0]
        handed_ns, phases = told["handed_over_ns"], told["phases"]
        same("handed over", handed_ns, Within(self.began_ns, told["published_ns"]))
        signed_ms = (told["published_ns"] - handed_ns) / 1e6
        last_ms = signed_ms + told["serving_ms"]["max"]
        same("the total", told["total_ms"]["max"], Within(last_ms - 0.005, last_ms + 0.005))
        for h in (self.trainer, *self.islands):
            own = [p for p in phases if p["host"] == h.name]
            same(f"{h.name}'s phases", [p["name"] for p in own], ["fetching", "staging", "committing"] if h in self.islands else
                 ["waiting", "loading", "comparing", "encoding", "storing", "announcing", "advancing"])
            for p, after in zip(own, own[1:]):
                same(f"the end of {p}", p["start_ms"] + p["wall_ms"], Within(after["start_ms"] - 0.005, after["start_ms"] + 0.005))
        storing = phases[4]
        same("the first start", phases[0]["start_ms"], 0.0)
        same("the signature", signed_ms, Within(storing["start_ms"], storing["start_ms"] + storing["wall_ms"]))
        same("storing takes processor time", 0 < storing["cpu_ms"] >= storing["serial_ms"], True)
        text = self.godwit(self.a, "ledger", "--version", "1")
        same("the table", [words in text for words in ("TOTAL-MAX", "handed the version over", "announcing")], [True] * 3)

    def weights_are_damaged(self) -> None:
        """The engine is stopped meanwhile, or it would be cured before anybody has asked."""
        engine, self.first_pause_ms = self.engines["c"], self.rows(1)["c"]["pause_ms"]
        damage_weights(engine.process)
        engine.process.send(signal.SIGSTOP)
        self.godwit(self.c, "scrub", status=6)
        self.all_say(c={"state": "poisoned", "trouble": "poisoned", "served": None, "engine": Like(r"demo .* \(.*\)"),
                        "last_error": Like("poisoned: .*tensor.*")})
        same("the check", [self.rows(1)["c"][k] for k in ("checks", "error")], [{"passed": 2, "failed": 1, "scrubs": 2}, Like(".*tensor.*")])
        same("c's log", "scrub_failed" in self.events(self.c, 1), True)
        engine.process.send(signal.SIGCONT)
        self.committed([self.c])
        same("the engine was told", "poisoned:" in engine.process.log.read_text(), True)
        self.all_say()

    def an_engine_dies_is_refused_and_comes_back(self) -> None:
        engine = self.engines.pop("c")
        engine.kill()
        self.all_say(c={"trouble": "engine_gone"})
        wrong = DemoEngine(self.c, VERSIONS[3], "wrong")
        wrong.options = ["--version", "1"]
        wrong.start()
        self.wait("weights that are not what they claim are refused", 30, wrong.refused)
        self.all_say(c={"trouble": "engine_gone", "last_error": Like(".*tensor.*")})
        self.engines["c"], engine.checkpoint = engine, VERSIONS[1]  # no commit follows, which would wipe the error
        engine.start()
        self.wait_served(1)
        self.godwit(self.b, "drain")
        self.all_say(b={"draining": True, "state": "draining", "trouble": "draining"})
        self.godwit(self.b, "drain", "--undo")

    def a_host_is_killed(self) -> None:
        """The ledger is written with a delay, so it may lack the second commit of this version, which cured the engine."""
        before = self.rows(1)["c"]
        pause_ms = Within(self.first_pause_ms, before["pause_ms"])
        self.wait("the ledger is on the disk", 30, lambda: before["error"].encode() in (self.c.state / "ledger").read_bytes())
        self.c.kill()
        self.all_say([[self.trainer, self.a, self.b]])
        self.truth.lives["c"] = Life(crashes={"crashed": 0, "killed": 1, "age_s": None, "cause": ""})
        self.c.start()
        self.wait_served(1)
        self.all_say()
        same("the ledger after a restart", self.rows(1)["c"],
             {**before, "pause_ms": pause_ms, "lost_ms": pause_ms, "checks": {**before["checks"], "passed": Within(3, 5)}})

    def the_trainer_is_paused_and_all_go_stale(self) -> None:
        self.trainer.process.send(signal.SIGSTOP)
        same("a partial ledger", self.rows(1, status=8)["trainer"]["outcome"], "unknown")
        self.all_say([self.islands], a=STALE, b=STALE, c=STALE)
        self.trainer.process.send(signal.SIGCONT)
        self.all_say()

    def regions_are_cut_off(self) -> None:
        self.forwarder.process.send(signal.SIGSTOP)
        self.all_say([[self.trainer], [self.a, self.b], [self.c]], a=STALE, b=STALE, c=STALE)
        self.forwarder.process.send(signal.SIGCONT)
        self.all_say()

    def a_disk_is_full_and_an_island_stalls(self) -> None:
        self.fault(self.b, full=True)
        self.next_version()
        self.committed([self.c])
        full = {"state": "fetching", "fetched": 1, "trouble": "disk", "last_error": Like(".*no space left")}
        stalled = {"state": "stalled", "staged": 2, "trouble": "not_applied", "last_error": "version 2 is staged; waiting for b"}
        self.all_say(a=stalled, b=full)
        same("why not", {n: [r["outcome"], r["error"]] for n, r in self.rows(2).items()},
             {"trainer": ["published", ""], "a": ["staged", ""], "b": ["failed", Like(".*no space left")], "c": ["served", ""]})
        same("b's log", list(self.events(self.b, 2)), ["version_heard", "version_not_stored"])
        same("status", self.godwit(self.b, "status", status=4), Like("(?s).*no space left\n  to do: .*free some space.*"))
        self.godwit(self.c, "wait", "--version", "2", "--timeout", "0", status=5)
        self.godwit(self.b, "wait", "--version", "2", "--fraction", "0.5", "--timeout", "30")
        print(self.godwit(self.trainer, "health", status=4) + self.godwit(self.trainer, "ledger", "--version", "2"))
        self.fault(self.b)
        self.committed(self.islands)
        self.all_say()

    def a_clock_is_wrong(self) -> None:
        self.fault(self.b, ahead_s=100)
        same("ahead", hosts_of(self.a.health(POLICY))["b"]["clock_ahead_ms"], Within(97000, 100000))
        same("behind", hosts_of(self.b.health(POLICY))["a"]["clock_ahead_ms"], Within(-100000, -97000))

    def play(self) -> None:
        in_order(self.all_is_well, self.flows_are_what_the_forwarder_saw, self.ledger_and_logs_tell_one_story,
                 self.phases_follow_each_other, self.weights_are_damaged, self.an_engine_dies_is_refused_and_comes_back,
                 self.a_host_is_killed, self.the_trainer_is_paused_and_all_go_stale, self.regions_are_cut_off,
                 self.a_disk_is_full_and_an_island_stalls, self.a_clock_is_wrong)
        for h in self.hosts:
            h.stop()


def test() -> None:
    with Story() as fleet:
        fleet.play()


main(test)
