#!/usr/bin/python3
"""An admitted member turns on the others (hostile_peer.c, with the keys of a host that joined): noise, lies about pieces,
floods, forgeries, replays, and a release key that it has stolen. Its victims go on fetching and serving, stay small, and name it.
SEED=N repeats the noise, SECONDS=N makes the noise longer."""
import base64
import os
import random
from pathlib import Path
from typing import List, Tuple

from harness import BUILD, BULK, CONTROL, POLICY, Failed, Fleet, Host, Json, Process, main

SEED = int(os.environ.get("SEED", random.SystemRandom().randrange(1 << 32)))
SECONDS = int(os.environ.get("SECONDS", "5"))
LONGEST = "noise" if "SECONDS" in os.environ else ""  # as long as it was told; else until it has been carried
GROWTH_MAX = 96 << 20  # bytes of memory that a victim may take on: its budget for pieces, and what sockets hold

# What they do, and what their victims must say of them. Each is another member: who was named once is muted, or not asked again.
ROUNDS: List[Tuple[str, List[str]]] = [
    ("newer", ["exceeds the limits of this release", "unknown to this release"]),
    ("outdated", ["upgrade Godwit on that host"]),
    ("refuse", ["does not send the"]),
    ("flood", ["repeated or invalid messages"]),
    ("silent,replay,forge", ["does not send the", "failed verification"]),
    ("garbage", ["does not match its digest"]),
    ("noise", []),
    ("mangle", ["cannot decode"]),
]


def memory(h: Host) -> int:
    """Resident bytes of its daemon."""
    for line in Path(f"/proc/{h.process.pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) << 10
    raise Failed(f"{h.name}: no VmRSS")


def stored_head(h: Host) -> bytes:
    """The signed head in its slot "board" (proto/BOARD.md)."""
    slot = next(p for p in (h.state / "slots").iterdir() if p.name.startswith("board")).read_bytes()
    at = slot.index(b"GWBOARD1") + 12
    at += 1 + slot[at] + 88
    n = int.from_bytes(slot[at:at + 4], "little")
    return slot[at + 4:at + 4 + n]


class Story:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.rng = fleet, random.Random(SEED)
        self.trainer = fleet.trainer
        self.victims = [fleet.add_host(f"us-{i}", "us") for i in (1, 2)]
        self.liars = [fleet.add_host(f"{mode.split(',')[0]}-liar", "us") for mode in ["twin", *(mode for mode, _ in ROUNDS)]]
        self.spares = [fleet.add_host(f"spare-{i}-liar", "us") for i in range(4)]
        self.trainer.set("limits", rate="1M")  # long enough on the way to be disturbed
        self.trainer.set("publish", head_renew="1s")

    def begin(self) -> None:
        self.fleet.synthesise("series", "--bytes", "4M", "--steps", "1", "--density", "0.5")
        self.fleet.start_trainer()
        for h in self.victims:
            h.set("monitor", listen=h.monitor)
            h.join(self.trainer)
        self.newest = self.publish(0)
        self.turn(self.liars.pop(0))
        self.head = self.fleet.root / "head"
        self.head.write_bytes(stored_head(self.liar))
        self.before = {h.name: memory(h) for h in self.victims}

    def turn(self, h: Host) -> None:
        """It joins, takes part, and is a liar from then on."""
        h.join(self.trainer)
        for one in (*self.victims, h):
            self.fleet.wait(f"{one.name} holds the newest version", 60, lambda: one.holds(POLICY, self.newest["version"]))
        h.kill()
        self.liar = h

    def publish(self, n: int) -> Json:
        self.newest = self.trainer.publish(POLICY, self.fleet.root / "series" / f"v{n % 2}", anchor=True, as_is=True)
        return self.newest

    def identity(self, h: Host) -> str:
        line = next(n for n in (h.state / "host.key.pub").read_text().splitlines() if n.startswith("ed25519: "))
        return base64.b64decode(line.split()[1]).hex()

    def attack(self, mode: str, p: Json, *more: str) -> Process:
        a = Process(mode, self.fleet.logs / f"{mode}.log")
        argv = [str(BUILD / "tests/e2e/hostile_peer"), "--key", str(self.liar.state / "host.key"), "--source",
                self.liar.address, "--seed", str(self.rng.randrange(1 << 32)), "--seconds", str(SECONDS), "--mode", mode,
                "--object", p["manifest"], "--pieces", str(p["pieces"]), *(more or ("--file", str(self.head)))]
        for h in (self.trainer, *self.victims):
            argv += ["--identity", self.identity(h)]
        for h in self.victims:
            argv += ["--victim", f"{h.curve},{h.address}:{CONTROL},{h.address}:{BULK}"]
        a.start(argv)
        return a

    def said(self, h: Host, since: int, words: str) -> bool:
        lines = h.process.log.read_text(errors="replace")[since:].splitlines()
        return any(words in line and f"host={self.liar.name}" in line for line in lines)

    def round(self, mode: str, says: List[str], retries: int = 2) -> None:
        since = {h.name: len(h.process.log.read_text(errors="replace")) for h in self.victims}
        p = self.publish(self.newest["version"] + 1)
        a = self.attack(mode, p)
        for h in self.victims:
            self.fleet.wait(f"{h.name} holds version {p['version']} although a member is up to '{mode}'", 60,
                            lambda: h.holds(POLICY, p["version"]))

        assert a.popen

        def named() -> bool:
            return all(any(self.said(h, since[h.name], words) for h in self.victims) for words in says)

        try:
            self.fleet.wait(f"the victims say of {self.liar.name}, which is up to '{mode}': {says}", SECONDS + 10, named)
        except Failed:
            # On a busy machine the victims can have the version before the liar is connected, or give up on it for being late.
            # They then avoid it for a minute, so another member has to take its place.
            a.kill()
            if not retries or not self.spares:
                raise
            print(f"- {mode}: the liar was not named; trying with another member and version")
            self.turn(self.spares.pop())
            return self.round(mode, says, retries - 1)
        if mode == LONGEST:
            a.popen.wait(SECONDS + 30)
        a.kill()
        for h in self.victims:
            if mode == "newer" and self.said(h, since[h.name], "cannot decode"):
                raise Failed(f"{h.name} blames a later release")
            grown = memory(h) - self.before[h.name]
            if grown > GROWTH_MAX:
                raise Failed(f"{h.name} took on {grown >> 20} MiB through '{mode}'")
        print(f"- {mode}: carried all the same, and named")

    def twin(self) -> None:
        """Another content is signed for a version that is there: nobody follows either, the trainer's host too, and all say so."""
        p = self.publish(1)
        manifest = self.trainer.state / "objects" / p["manifest"] / "manifest"
        a = self.attack("twin", p, "--file", str(manifest), "--release", str(self.fleet.release_key))
        words = f"version {p['version']} is refused: the publisher signed two different manifests for it"

        def says(h: Host) -> bool:
            status = h.status()
            return status is not None and any(s["waits"] == words for s in status["policies"])

        for h in (self.trainer, *self.victims):
            self.fleet.wait(f"{h.name} says: {words}", 20, lambda: says(h))
        a.kill()
        health = self.trainer.call("health", "--json", ok=(0, 4, 8))
        if health.count(words) != 3:
            raise Failed(f"health must say of three hosts '{words}', but says {health}")
        print("- twin: both contents refused by all")
        self.publish(0)

    def run(self) -> None:
        self.begin()
        self.twin()
        for mode, says in ROUNDS:
            self.turn(self.liars.pop(0))
            self.round(mode, says)
        for sample in ('godwit_verify_failures_total{stage="piece"}', 'godwit_discarded_bytes_total{why="bad"}', "godwit_banned_peers"):
            assert any(h.scrape()[sample] for h in self.victims), f"no victim has counted {sample}"
        print("- memory taken on: " + ", ".join(f"{h.name} {(memory(h) - self.before[h.name]) >> 20} MiB" for h in self.victims))


def test() -> None:
    print(f"SEED={SEED}")
    with Fleet(regions=["eu", "us"]) as fleet:
        Story(fleet).run()


if __name__ == "__main__":
    main(test)
