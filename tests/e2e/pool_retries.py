#!/usr/bin/python3
"""A request runs again on another island if its own fails, but only so often, and never if it has side effects."""

from __future__ import annotations

from harness import Asked, Fleet, Reply, ask, body_of, error_of, freeze, in_order, main

ISLANDS = 4


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.add_pool()
        self.islands = [self.add_gated(f"island-{i}") for i in range(ISLANDS)]
        self.start_pool()

    def attempts(self, words: str, path: str = "/v1/chat/completions", stream: bool = False) -> tuple[Reply, int]:
        """The reply, and how many engines have begun the request, each at most once."""
        number = next(self.ids)
        reply = ask(self.port, body_of(f"id={number} {words}", 5, stream), path=path)
        hosts = [h for n, h in self.taken() if n == number]
        assert len(set(hosts)) == len(hosts), hosts
        return reply, len(hosts)

    # The steps, in order.

    def a_request_that_breaks_every_engine_runs_three_times(self) -> None:
        for stream in False, True:
            reply, attempts = self.attempts("die=0", stream=stream)
            assert error_of(reply) and attempts == 3, (reply, attempts)

    def a_stored_response_runs_once(self) -> None:
        reply, attempts = self.attempts("die=0", "/v1/responses")
        assert (reply.status, attempts) == (502, 1), (reply, attempts)

    def only_an_engines_own_errors_are_tried_elsewhere(self) -> None:
        for status, expected in (400, [200, 200, 200, 400]), (500, [200] * ISLANDS):
            self.scripted[self.islands[0]].tell("route /v1/chat/completions 200")
            for _ in range(3 * ISLANDS):  # After errors in a row, the islands would not simply take turns.
                assert self.attempts("")[0].status == 200
            self.scripted[self.islands[0]].tell(f"route /v1/chat/completions {status}")
            before = self.metric("reruns_total")
            assert sorted(self.attempts("")[0].status for _ in range(ISLANDS)) == expected
            assert self.metric("reruns_total") - before == (status == 500)
        self.scripted[self.islands[0]].tell("route /v1/chat/completions 200")

    def an_island_that_was_already_dead_costs_no_retry(self) -> None:
        """Some of the requests go to all three before the pool learns of each one's end."""
        *dead, survivor = self.islands
        survivor.drain()
        self.wait_ready(len(dead))
        for daemon in [h.daemon() for h in dead]:
            freeze(daemon)
        requests = [Asked(self.port, body_of("", 5)) for _ in range(24)]
        self.wait("the pool has the requests", 30, lambda: self.metric("in_flight") + self.metric("waiting") == len(requests))
        for count, h in enumerate(dead, 1):
            self.kill_island(h)
            self.wait("the tunnel has ended", 30, lambda count=count: self.metric("islands") <= ISLANDS - count)
        survivor.drain("--undo")
        assert {request.reply().status for request in requests} == {200}
        for h in dead:
            self.start_island(h)

    def a_setting_turns_it_off(self) -> None:
        self.trainer.stop()
        self.trainer.set("pool", retries="0")
        self.trainer.start()
        self.wait_ready(ISLANDS)
        reply, attempts = self.attempts("die=0")
        assert (reply.status, attempts) == (502, 1), (reply, attempts)
        assert self.attempts("")[0].status == 200


def test() -> None:
    with Story() as s:
        in_order(s.a_request_that_breaks_every_engine_runs_three_times, s.a_stored_response_runs_once,
                 s.only_an_engines_own_errors_are_tried_elsewhere, s.an_island_that_was_already_dead_costs_no_retry,
                 s.a_setting_turns_it_off)


main(test)
