#!/usr/bin/python3
"""Only what is new crosses a tunnel, and both ends get exactly the bytes that were sent."""

from __future__ import annotations

import base64
import json
import os
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import HTTP, POLICY, FaultyEngine, Fleet, Host, Request, Tools, in_order, main, series

POOL, EVENTS = 17620, 100


def experts_of(text: str) -> str:
    """Every character becomes a 32-bit number, so the replies of a session repeat themselves as its requests do."""
    return base64.b64encode(text.encode("utf-32-le")).decode()


def event(number: int) -> str:
    choice = {"index": 0, "delta": {"content": f" word{number}"}, "logprobs": None, "finish_reason": None}
    return f"data: {json.dumps({'id': 'chatcmpl-7f3a9c2e41d84b06', 'object': 'chat.completion.chunk', 'choices': [choice]})}"


class Echo(FaultyEngine):
    has_arrived = threading.Semaphore(0)

    def complete(self, generation) -> None:
        generation.call.reply({"echo": experts_of(generation.body.get("text", ""))})

    def steps(self, generation):
        for number in range(EVENTS):
            generation.call.event(event(number).encode())
            assert self.has_arrived.acquire(timeout=60)
        return []


class Story:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.random = fleet, random.Random(1)
        self.trainer, self.island = self.fleet.trainer, self.fleet.islands[0]
        self.address = (self.trainer.address, POOL)
        self.trainer.set("pool", listen=f"{self.address[0]}:{POOL}", allow="127.0.0.0/8")
        self.island.open_gate()
        self.island.set("gate", kind="sglang")
        self.fleet.start_mesh()
        self.fleet.publish(series("lr1e-6/bf16", 1)[0])
        self.fleet.start_engine(self.island)
        Echo((self.island.address, HTTP), "sglang")
        self.ask("")

    def text(self, size: int) -> str:
        return base64.b64encode(self.random.randbytes(size * 3 // 4)).decode()

    def ask(self, text: str) -> None:
        reply = Request(self.address, "/generate", {"text": text}).reply()
        assert reply.status == 200 and reply.whole and reply.json()["echo"] == experts_of(text), reply.body[:200]

    def counts(self) -> list[int]:
        lines = Request(self.address, "/metrics").reply().body.decode().splitlines()
        return [int(line.split()[-1]) for line in lines if line.startswith(("godwit_pool_rollout_bytes", "godwit_pool_wire_bytes"))]

    def share(self, work: Callable[[], object]) -> float:
        """The bytes that were sent, over those of the requests and replies."""
        before = self.counts()
        work()
        size, sent = (b - a for a, b in zip(before, self.counts()))
        return sent / size

    def turn(self, prompts: list[str]) -> None:
        prompts[:] = [prompt + self.text(2000) for prompt in prompts]
        with ThreadPoolExecutor(len(prompts)) as threads:
            list(threads.map(self.ask, prompts))

    def restart(self, h: Host, tools: Tools | None = None) -> None:
        h.restart(tools)
        self.ask("")

    def later_turns_send_only_what_is_new_and_a_restart_costs_one_copy(self) -> None:
        prompts = [self.text(300_000) for _ in range(3)]
        for _ in range(2):
            assert 0.1 < self.share(lambda: self.turn(prompts)) < 0.4
            assert self.share(lambda: self.turn(prompts)) < 0.02
            self.restart(self.island)

    def the_sessions_of_a_group_share_one_copy(self) -> None:
        assert self.share(lambda: self.turn([self.text(300_000)] * 8)) < 0.07

    def bodies_of_any_size_arrive(self) -> None:
        for size in *range(0, 3200, 131), 8192, 16384, 49152, 65536:
            self.ask(self.text(size))
        self.ask("x" * 3_000_000)

    def large_replies_reuse_pages_which_an_idle_pool_returns(self) -> None:
        def faults() -> int:
            return int((process / "stat").read_text().rpartition(")")[2].split()[7])

        def resident_pages() -> int:
            return int((process / "statm").read_text().split()[1])

        def faults_for(characters: int) -> int:
            before = faults()
            self.ask((self.text(1000) * (characters // 1000 + 1))[:characters])
            return faults() - before

        process, characters = Path(f"/proc/{self.trainer.process.pid}"), 6_000_000
        pages = len(experts_of("x" * characters)) // os.sysconf("SC_PAGESIZE")
        idle = resident_pages()
        faults_for(characters)
        # Shorter and longer replies alternate, and each is compared in full. The fewest faults count, because a buffer is kept only
        # for seconds, and this process may be slower than that.
        counts = [faults_for(characters + change) for change in (-100_000, 50_000, -1, 0, -300_000)]
        if not os.environ.get("SANITIZE_FLAGS"):  # A sanitizer's allocator never reuses memory at once.
            assert min(counts) < pages // 4, (counts, pages)
            self.fleet.wait("the pool returns the pages", 60, lambda: resident_pages() < idle + pages // 2)

    def replies_that_nobody_reads_leave_both_caches_alike(self) -> None:
        prompt = self.text(1_000_000)
        leaving = Request(self.address, "/generate", {"text": prompt})
        leaving.http.getresponse().close()
        leaving.leave()
        self.ask(prompt)

    def events_are_compressed_and_none_waits_for_the_next(self) -> None:
        def follow() -> None:
            lines = Request(self.address, "/generate", {"stream": True, "echo": True}).http.getresponse()
            for number in range(EVENTS):
                assert lines.readline() + lines.readline() == f"{event(number)}\n\n".encode()
                Echo.has_arrived.release()
            lines.read()

        # Each side also sends its state every second, which is left out here.
        began, before = time.monotonic(), self.counts()
        follow()
        size, sent = (b - a for a, b in zip(before, self.counts()))
        assert sent - 500 * (time.monotonic() - began) < 0.6 * size, (sent, size)

    def health_shows_the_bytes(self) -> None:
        def has_counted() -> bool:
            hosts = (h for r in self.trainer.health(POLICY)["regions"] for i in r["islands"] for h in i["hosts"])
            return any(10**6 < (h["pool"]["wire_bytes"] or 0) < h["pool"]["rollout_bytes"] / 2 for h in hosts if h["pool"])

        self.fleet.wait("health has the pool's bytes", 60, has_counted)
        said = self.trainer.call("health", "--policy", POLICY, ok=(0, 4, 8))
        assert " MB, sent as " in said and "weights across borders: " in said, said

    def a_cache_that_is_too_small_costs_only_copies(self) -> None:
        self.trainer.set("limits", tunnel_memory="1M")
        self.trainer.set("pool", retries="0")
        self.restart(self.trainer)
        prompts = [self.text(300_000) for _ in range(3)]
        assert all(0.05 < self.share(lambda: self.turn(prompts)) < 0.4 for _ in range(2))

        def trouble() -> tuple[str, str] | None:
            self.turn(prompts)
            return self.fleet.pool_trouble()

        code, text = self.fleet.wait("health reports the shortage", 60, trouble, every=0.3)
        assert code == "pool_memory" and "limits.tunnel_memory" in text, (code, text)


def test() -> None:
    with Fleet({"us": 1}) as fleet:
        s = Story(fleet)
        in_order(s.later_turns_send_only_what_is_new_and_a_restart_costs_one_copy, s.the_sessions_of_a_group_share_one_copy,
                 s.bodies_of_any_size_arrive, s.events_are_compressed_and_none_waits_for_the_next, s.health_shows_the_bytes,
                 s.large_replies_reuse_pages_which_an_idle_pool_returns,
                 s.a_cache_that_is_too_small_costs_only_copies, s.replies_that_nobody_reads_leave_both_caches_alike)


if __name__ == "__main__":
    main(test)
