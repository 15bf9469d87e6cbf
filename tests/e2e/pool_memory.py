#!/usr/bin/python3
"""A pool whose memory is short makes new requests wait, and fails none."""

import http.client
import json
import random
from concurrent.futures import ThreadPoolExecutor

from harness import Asked, Fleet, ask, body_of, finish_reason, in_order, main
from pool_continue import COMPLETIONS, TOKENS, Case, read

MIB = 1 << 20
BUDGET = 16 * MIB


class Story(Fleet):
    def __init__(self):
        super().__init__(policies=["p"])
        self.add_pool(body_budget=str(BUDGET))
        for name in "ab":
            self.add_gated(name, body_budget="3M", body_max="3M")
        self.clients = ThreadPoolExecutor(300)
        self.start_pool()

    def call(self, path, body=b""):
        assert ask(self.port, body, path=path).status == 200

    def send(self, body):
        return self.clients.submit(lambda: Asked(self.port, body, timeout=120).reply())

    def until_waiting(self, count):
        self.wait(f"{count} requests wait", 60, lambda: self.metric("waiting") == count)

    def requests_that_wait_in_a_pause_are_no_shortage(self):
        self.call("/pause")
        replies = [self.send(body_of("x" * MIB)) for _ in range(10)]
        self.until_waiting(10)
        self.advance()  # The host has then reported its state again.
        assert not self.pool_trouble()
        self.call("/resume")
        assert {reply.result().status for reply in replies} == {200}

    def requests_wait_for_memory_and_health_names_the_setting(self):
        def in_chunks():
            client = http.client.HTTPConnection("127.0.0.1", self.port, 120)
            client.request("POST", COMPLETIONS, iter([body_of("x" * MIB)]))
            return client.getresponse()

        self.call("/pause")
        replies = [self.send(body_of("x" * 2 * MIB)) for _ in range(24)]
        self.until_waiting(24)
        replies += self.clients.submit(in_chunks), self.send(body_of(""))
        leaving = Asked(self.port, body_of(""))
        self.until_waiting(27)
        leaving.leave()
        self.call("/tokenize", body_of("x" * MIB))
        self.until_waiting(26)
        code, text = self.wait("health reports the shortage", 60, self.pool_trouble, every=0.3)
        assert code == "pool_memory" and "pool.body_budget" in text, (code, text)
        self.call("/resume")
        assert {reply.result().status for reply in replies} == {200}

    def an_abort_ends_requests_whose_bodies_have_not_been_read(self):
        def send(name):
            return self.send(json.dumps({"prompt": "x" * 2 * MIB, "request_id": name}).encode())

        for abort, other_is_aborted in (b'{"request_ids": ["meant"]}', False), (b"{}", True):
            self.call("/pause")
            others = [send("other") for _ in range(8)]
            self.until_waiting(8)
            meant = send("meant")
            self.until_waiting(9)
            self.call("/abort_requests", abort)
            later = send("meant")
            self.call("/resume")
            assert finish_reason(meant.result()) == "abort" and finish_reason(later.result()) == "length"
            assert {finish_reason(reply.result()) == "abort" for reply in others} == {other_is_aborted}

    def replies_that_exceed_the_budget_take_turns(self):
        for reply in [self.send(body_of(f"bytes={size * MIB}")) for size in (6, 6, 6, 6, 6, 6, 20)]:
            assert reply.result().whole and len(reply.result().json()["filler"]) in (6 * MIB, 20 * MIB)

    def streams_with_more_bytes_than_the_budget_are_all_continued(self):
        ids = [*b"model=1 hold=12 ", *random.Random(1).choices(range(100, 110), k=45_000)]
        kinds = [Case(TOKENS, {"token_ids": ids, "stream": True, "sampling_params": {"max_tokens": 30, "logprobs": 0}}),
                 Case(COMPLETIONS, {"prompt": ids, "stream": True, "max_tokens": 30, "logprobs": 0})]
        expected, count = [read(case.send(self.port).reply(), False) for case in kinds], BUDGET // (4 * len(ids)) // 2 + 1
        for engine in self.scripted.values():
            engine.tell("holds 1")
        replies = [self.clients.submit(lambda case=case: case.send(self.port).reply()) for case in kinds * count]
        # On a slow machine, the pool moves streams whose first tokens it has not seen yet, and both engines then report them.
        self.wait("all streams run", 60, lambda: sum(e.lines().count("held") for e in self.scripted.values()) >= len(replies)
                  and not self.metric("waiting"))
        self.kill_island(self.islands[0])
        self.scripted[self.islands[1]].tell("holds 0")
        assert [read(reply.result(), False) for reply in replies] == expected * count
        assert self.metric("continued_total") and not self.metric("lost_total")

    def held_streams_beyond_the_budget_can_still_start_again(self):
        self.trainer.set("pool", body_budget="1M")
        self.trainer.restart()
        self.start_island(self.islands[0])
        self.wait_ready(2)
        case = Case(COMPLETIONS, {"prompt": "hold=800", "stream": True, "max_tokens": 4000, "presence_penalty": 0.5}, is_held=True)
        for engine in self.scripted.values():
            engine.tell("holds 1")
        self.call("/pause")
        replies = [self.clients.submit(lambda: case.send(self.port).reply()) for _ in range(10)]
        self.until_waiting(len(replies))
        self.call("/resume")
        assert self.wait("health reports the shortage", 60, self.pool_trouble, every=0.3)[0] == "pool_memory"
        self.kill_island(self.islands[0])
        self.scripted[self.islands[1]].tell("holds 0")
        assert all(reply.result().whole and len(reply.result().versions()) == 4000 for reply in replies)
        assert self.metric("reruns_total")

    def a_burst_of_large_prompts_reaches_one_small_gate(self):
        self.trainer.set("pool", body_budget="1G")
        self.trainer.restart()
        self.wait_ready(1)
        self.call("/pause")
        body = body_of("x" * 2 * MIB)
        replies = [self.send(body) for _ in range(256)]
        self.until_waiting(len(replies))
        self.call("/resume")
        assert {reply.result().status for reply in replies} == {200}


def story():
    with Story() as s:
        in_order(s.requests_that_wait_in_a_pause_are_no_shortage, s.requests_wait_for_memory_and_health_names_the_setting,
                 s.an_abort_ends_requests_whose_bodies_have_not_been_read, s.replies_that_exceed_the_budget_take_turns,
                 s.streams_with_more_bytes_than_the_budget_are_all_continued, s.held_streams_beyond_the_budget_can_still_start_again,
                 s.a_burst_of_large_prompts_reaches_one_small_gate)


if __name__ == "__main__":
    main(story)
