#!/usr/bin/python3
"""The pool beside requests sent straight to the gates of four islands, in turns, with real daemons and mock engines.

It measures the delay added to streams, and the replies a second from equal, uneven and differently sized engines. Each is the
median of ROUNDS measurements of SECONDS. It then counts the tokens that are computed twice when an island goes, the requests that
fail beside a broken island, and the faults in CYCLES of draining, killing and joining. A wrong stamp fails the run.
"""

from __future__ import annotations

import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))
sys.dont_write_bytecode = True
from harness import BUILD, Asked, Fleet, ScriptedEngine, end_on_signals, error_of, run
from traffic import Traffic

SECONDS, ROUNDS, CYCLES = os.environ.get("SECONDS", "2"), int(os.environ.get("ROUNDS", "3")), int(os.environ.get("CYCLES", "6"))
ISLANDS, ENGINE_MS, SLOTS, UNLIMITED = 4, "50", 16, 16384
GENERATIONS, TOKENS, TOKENS_PER_S = 128, 300, 50
Figures = dict[str, float]


def result(figure: str, value: float, unit: str, **more: float) -> None:
    print(f"RESULT pool.{figure} {value:.5g} {unit}", *(f"{k}={v:.5g}" for k, v in more.items()), flush=True)


def load(*args: str) -> Figures:
    done = run([str(BUILD / "tests/gate/load"), *args, SECONDS])
    assert done.returncode == 0, done.stderr
    figures: Figures = json.loads(done.stdout)
    assert figures["events"] and not figures["failed"] and not figures["lost"], (args, figures)
    return figures


def medians(*ways: list[str]) -> list[Figures]:
    rounds = [[load(*way) for way in ways] for _ in range(ROUNDS)]
    return [{k: statistics.median(r[k] for r in way) for k in way[0]} for way in zip(*rounds)]


class Bench(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.add_pool()
        self.islands = [self.add_gated(f"island-{i}") for i in range(ISLANDS)]
        for h in self.islands:
            h.set("host", stop_wait="1s")
        self.start_pool()
        self.pool, self.direct = f"127.0.0.1:{self.port}", ",".join(f"127.0.0.1:{port}" for port in self.gates.values())

    def streams(self) -> None:
        pool, direct = medians(*(["streams", to, "256", "50"] for to in (self.pool, self.direct)))
        added = {k: (pool[f"{k}_us"] - direct[f"{k}_us"]) / 1000 for k in ("p50", "p99", "first_p50")}
        result("streams256", added["p50"], "ms", p99_ms=added["p99"], first_ms=added["first_p50"],
               direct_ms=direct["p50_us"] / 1000, events=pool["events"])

    def requests(self) -> None:
        pool, direct = (f["per_s"] for f in medians(*(["-l", ENGINE_MS, "short", to, "256"] for to in (self.pool, self.direct))))
        result("requests", pool, "requests/s", direct=direct, ratio=pool / direct)

    def set_engines(self, slots: int, first_slower: int) -> None:
        for engine in self.scripted.values():
            engine.tell(f"slots {slots}")
        self.scripted[self.islands[0]].tell(f"slower {first_slower}")

    def uneven(self) -> None:
        self.set_engines(SLOTS, 3)
        ways = ([*options, "-l", ENGINE_MS, "short", to, str(2 * SLOTS * ISLANDS)]
                for options, to in (([], self.pool), ([], self.direct), (["-r"], self.direct)))
        pool, capacity, round_robin = (f["per_s"] for f in medians(*ways))
        result("uneven", pool, "requests/s", capacity=capacity, ratio=pool / capacity)
        result("uneven.round_robin", round_robin, "requests/s", capacity=capacity, ratio=round_robin / capacity)
        self.set_engines(UNLIMITED, 1)

    def slots(self) -> None:
        """Direct connections are divided as the slots are. These engines report no load, so the pool has only their replies."""
        small, large, *others = self.islands
        for h in others:
            h.drain()
        self.scripted[small].tell("slots 4")
        self.scripted[large].tell("slots 16")
        gates = ",".join(f"127.0.0.1:{self.gates[h]}" for h in [small] + 4 * [large])
        pool, direct = (f["per_s"] for f in medians(*(["-l", ENGINE_MS, "short", to, "20"] for to in (self.pool, gates))))
        result("slots", pool, "requests/s", direct=direct, ratio=pool / direct)

    def generation(self, number: int, stream: bool) -> Asked:
        prompt, sampling = f"id={number} model=1 rate={TOKENS_PER_S}", {"max_tokens": TOKENS, "logprobs": 0}
        body = {"prompt": prompt, "stream": True, **sampling} if stream else {"token_ids": list(prompt.encode()),
                                                                               "sampling_params": sampling}
        return Asked(self.port, json.dumps(body, separators=(",", ":")).encode(),
                     path="/v1/completions" if stream else "/inference/v1/generate")

    def recomputed(self, is_announced: bool) -> None:
        """The engines say how many tokens they have computed for each request."""
        victim, numbers = self.islands[0], {next(self.ids) for _ in range(GENERATIONS)}

        def computed(engine: ScriptedEngine) -> int:
            engine.lines()  # It has then seen the connections that have closed.
            ends = (line.split() for line in engine.lines() if line.startswith(("done ", "gone ")))
            return sum(int(tokens.removeprefix("tokens=")) for _, number, tokens in ends if int(number) in numbers)

        with ThreadPoolExecutor(GENERATIONS) as clients:
            pending = [clients.submit(self.generation(n, not is_announced or n % 2 == 0).reply) for n in numbers]
            time.sleep(TOKENS / TOKENS_PER_S / 2)
            if is_announced:
                victim.stop()
            else:
                victim.kill()
            replies = [reply.result() for reply in pending]
        assert all(r.status == 200 and r.whole and not error_of(r) for r in replies)
        in_flight = computed(self.scripted[victim])
        twice = sum(map(computed, self.scripted.values())) - GENERATIONS * TOKENS
        result(f"recomputed.{'announced' if is_announced else 'killed'}", 100 * twice / in_flight, "%", tokens=twice,
               in_flight=in_flight)
        self.scripted.pop(victim).stop()
        self.start_island(victim)
        self.wait_ready(ISLANDS)

    def broken(self) -> None:
        engine, traffic, reruns = self.scripted[self.islands[0]], Traffic(self, 2), self.metric("reruns_total")
        with traffic.running(32):
            traffic.goes_on()
            engine.tell("route /v1/completions 500")
            self.wait_ready(ISLANDS - 1)
            for _ in range(CYCLES):
                traffic.goes_on()
        result("broken.failed", len(traffic.lost()), "requests", of=len(traffic.requests),
               reruns=self.metric("reruns_total") - reruns)
        engine.tell("route /v1/completions 200")
        self.wait("the island is taken back", 120, lambda: self.metric("ready_islands") == ISLANDS)
        assert not traffic.lost(), traffic.lost()[:2]

    def elastic(self) -> None:
        traffic, victims = Traffic(self, 1), self.islands[:2]
        with traffic.running(32):
            for cycle in range(CYCLES):
                killed, drained = victims[cycle % 2], self.islands[2 + cycle % 2]
                drained.drain()
                traffic.goes_on()
                self.kill_island(killed)
                traffic.goes_on()
                drained.drain("--undo")
                self.start_island(killed)
                self.wait_ready(ISLANDS)
                traffic.goes_on()
        faults = traffic.faults(set(victims))
        for name in ("wrong_stamps", "computed_twice"):
            result(f"elastic.{name}", len(faults[name]), "requests", of=len(traffic.requests), versions=self.version)
        result("elastic.lost", len(traffic.lost()), "requests", kills=CYCLES, unclear=len(faults["unclear"]),
               retries=self.metric("retries_total"))
        assert not any(faults.values()), {k: v[:2] for k, v in faults.items() if v}


def main() -> None:
    end_on_signals()
    with Bench() as bench:
        bench.streams()
        bench.requests()
        bench.uneven()
        bench.recomputed(is_announced=False)
        bench.recomputed(is_announced=True)
        bench.broken()
        bench.elastic()
    with Bench() as bench:
        bench.slots()


if __name__ == "__main__":
    main()
