#!/usr/bin/python3
"""Load follows what engines report of their slots, and a full gate fails no request."""

from __future__ import annotations

import os
import resource
from concurrent.futures import ThreadPoolExecutor

from harness import Asked, Fleet, ask, body_of, in_order, main
from harness.mock_faults import FaultyEngine

SLOTS, GATE_REQUESTS = {"vllm": 4, "sglang": 16}, 24


class Reporting(FaultyEngine):
    """It reports the held requests beyond its slots as waiting."""

    reports = slots = 0

    def answer(self, call):
        running, waiting = min(len(self.running), self.slots), max(0, len(self.running) - self.slots)
        if self.kind == "vllm":
            self.answers["/metrics"] = b"vllm:num_requests_running %d\nvllm:num_requests_waiting %d\n" % (running, waiting)
        else:
            self.answers["/v1/loads"] = {"loads": [{"num_running_reqs": running, "num_waiting_reqs": waiting, "decode_moments": None}]}
        self.reports += call.route in self.answers
        super().answer(call)


class Story(Fleet):
    """The scripted engines only hold the weights."""

    def __init__(self, health="500ms", retries="0"):
        super().__init__(policies=["p"])
        self.add_pool(wait="1s", retries=retries)
        self.servers = [Reporting(kind=kind, model="fake") for kind in SLOTS]
        self.start_trainer()
        self.publish()
        for server in self.servers:
            server.slots = SLOTS[server.kind]
            h = self.add_gated(server.kind, kind=server.kind, requests=str(GATE_REQUESTS), body_budget="1M", health=health)
            h.set("gate", engine=f"127.0.0.1:{server.server_port}")
            h.join(self.trainer)
            self.start_scripted(h)
        self.wait_ready(len(SLOTS))

    def held(self):
        return [len(server.running) for server in self.servers]

    def hold(self, count, at_engines):
        requests = [Asked(self.port, body_of(str(i), 2, hold=True), timeout=120) for i in range(count)]
        self.wait("the pool has the requests", 60, lambda: self.metric("waiting") + self.metric("in_flight") == count)
        self.wait("the engines have their part", 60, lambda: sum(self.held()) >= at_engines)
        return requests

    def await_reports(self, count):
        until = self.servers[1].reports + count
        self.wait("the pool has asked for the load", 60, lambda: self.servers[1].reports >= until)

    def finish(self, requests):
        def are_answered():
            for server in self.servers:
                server.release()
            return statuses.done()

        with ThreadPoolExecutor(1) as thread:
            statuses = thread.submit(lambda: {request.reply().status for request in requests})
            self.wait("all are answered", 120, are_answered)
        assert statuses.result() == {200}, statuses.result()

    # The steps, in order.

    def the_pool_learns_the_slots(self):
        requests = self.hold(40, 20)
        self.await_reports(5)
        self.finish(requests)
        requests = self.hold(20, 20)
        assert self.held() == [4, 16], self.held()
        # A window also covers the recent rate of replies. That of the first burst must fade, or it may fill a whole gate.
        self.await_reports(6)
        self.finish(requests)

    def what_engines_cannot_run_waits_at_the_pool(self):
        requests = self.hold(100, 20)
        self.await_reports(5)
        assert all(slots < held < slots + GATE_REQUESTS for slots, held in zip(SLOTS.values(), self.held())), self.held()
        # A request that is being recalled is neither at an engine nor waiting.
        self.wait("the rest waits", 60, lambda: self.held()[0] < GATE_REQUESTS and self.metric("waiting") > 100 - 2 * GATE_REQUESTS)
        self.finish(requests)

    def requests_wait_for_full_gates_without_spinning(self):
        for server in self.servers:
            server.slots = 1000
        requests = self.hold(300, 2 * GATE_REQUESTS)
        self.await_reports(3)
        assert 0 < self.metric("retries_total") < 1000
        self.finish(requests)

    def bodies_wait_for_the_gates_budgets(self):
        with ThreadPoolExecutor(12) as threads:
            replies = threads.map(lambda _: ask(self.port, body_of(os.urandom(400_000).hex())), range(12))
            assert {reply.status for reply in replies} == {200}

    def an_island_that_joins_takes_over_the_queue_of_another(self):
        """Only the youngest requests move, and never one with which the engine keeps a state."""
        small, large = self.servers
        self.islands[1].drain()
        self.wait_ready(1)
        requests = []
        for number in range(8):
            requests.append(Asked(self.port, body_of(str(number), 2, hold=True, **{"session_params": {}} if number == 7 else {})))
            self.wait("the engine has it", 60, lambda: len(small.running) == len(requests))
        self.islands[1].drain("--undo")
        self.wait("the queue moves", 60, lambda: self.held() == [5, 3])
        assert {generation.body["prompt"] for generation in large.running} == {"4", "5", "6"}
        self.finish(requests)

    def a_request_waits_for_file_descriptors(self):
        before, limits = self.metric("retries_total"), resource.prlimit(self.islands[0].daemon(), resource.RLIMIT_NOFILE)
        daemon = self.islands[0].daemon()
        self.islands[1].drain()
        self.wait_ready(1)
        resource.prlimit(daemon, resource.RLIMIT_NOFILE, (3, limits[1]))
        requests = [Asked(self.port, body_of(str(i), 2, hold=True)) for i in range(GATE_REQUESTS)]
        self.wait("the gate gives a request back", 60, lambda: self.metric("retries_total") > before)
        resource.prlimit(daemon, resource.RLIMIT_NOFILE, limits)
        self.finish(requests)


def test():
    with Story() as s:
        in_order(s.the_pool_learns_the_slots, s.what_engines_cannot_run_waits_at_the_pool,
                 s.requests_wait_for_full_gates_without_spinning, s.bodies_wait_for_the_gates_budgets)
    with Story(retries="2") as s:
        in_order(s.an_island_that_joins_takes_over_the_queue_of_another)
    # A health check would also lack a file descriptor, and could take the island out of service before a request arrives.
    with Story(health="0") as s:
        in_order(s.a_request_waits_for_file_descriptors)


main(test)
