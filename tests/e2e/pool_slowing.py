#!/usr/bin/python3
"""The pool wants more islands for a trainer that waits for engines which slow down, and not for one that waits for other things."""

from __future__ import annotations

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Asked, Fleet, ask, body_of, main
from harness.mock_engine import MockEngine

ROLLOUTS, TOKEN_S = 48, 0.02


class Batching(MockEngine):
    """It has no queue, and its full batch is `slowing` times slower than one request. It counts its tokens as vLLM does."""

    def __init__(self, slowing):
        self.slowing, self.tokens, self.lock = slowing, 0, threading.Lock()
        super().__init__(kind="vllm", model="fake")

    def compute(self, generation):
        while True:
            time.sleep(TOKEN_S * (1 + (self.slowing - 1) * max(0, len(self.generations) - 1) / (ROLLOUTS - 1)))
            with self.lock:
                self.tokens += 1
            yield 1

    def answer(self, call):
        if call.route != "/metrics":
            return super().answer(call)
        return call.reply(b"vllm:num_requests_running %d\nvllm:num_requests_waiting 0\nvllm:generation_tokens_total %d\n"
                          % (len(self.generations), self.tokens))


class Story(Fleet):
    def __init__(self, slowing):
        super().__init__(policies=["p"])
        self.add_pool(wait="1s")
        self.server = Batching(slowing)
        island = self.add_gated("own-1", kind="vllm", health="500ms")
        island.set("gate", engine=f"127.0.0.1:{self.server.server_port}")
        self.start_trainer()
        self.publish()
        island.join(self.trainer)
        self.start_scripted(island)
        self.wait_ready(1)

    def step(self, episode):
        """The trainer waits for 98 % of it. Returns the pool's answer afterwards."""
        began = time.monotonic()
        with ThreadPoolExecutor(ROLLOUTS) as threads:
            list(threads.map(episode, range(ROLLOUTS)))
        waited = time.monotonic() - began
        time.sleep(waited / 49)
        report = {"step_seconds": waited / 0.98, "waited_seconds": waited}
        assert ask(self.port, json.dumps(report).encode(), path="/report_step").status == 200
        reply = ask(self.port, path="/demand", method="GET")
        return json.loads(reply.body) if reply.status == 200 else {}

    def generate(self, number, tokens):
        assert Asked(self.port, body_of(str(number), tokens), timeout=120).reply().status == 200


def the_fleet_grows_for_engines_that_slow_down():
    with Story(slowing=4) as s:
        def blames_batches():
            """On a busy machine, single requests are slow too, so the pool may need several steps to see the difference."""
            demand = s.step(lambda number: s.generate(number, 50))
            return demand.get("islands", 0) >= 4 and "of the time, while batches made requests" in demand["reason"]

        s.wait("the pool wants several islands because of their batches", 240, blames_batches)


def it_does_not_grow_for_a_slow_environment():
    def episode(number):
        for _ in range(2):
            time.sleep(1 + 2 * number / ROLLOUTS)
            s.generate(number, 1)

    with Story(slowing=4) as s:
        demand = s.wait("the pool has judged a step", 240, lambda: "trainer waited" in (d := s.step(episode)).get("reason", "") and d)
        assert demand["islands"] == 1, demand


def test():
    with ThreadPoolExecutor(2) as threads:
        stories = the_fleet_grows_for_engines_that_slow_down, it_does_not_grow_for_a_slow_environment
        list(threads.map(lambda story: story(), stories))


if __name__ == "__main__":
    main(test)
