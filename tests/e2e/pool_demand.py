#!/usr/bin/python3
"""The pool says how many islands it needs, and lets requests wait for those that a scaler starts."""

from __future__ import annotations

import json

from harness import Asked, Fleet, ask, body_of, hosts_of, in_order, main
from harness.mock_faults import FaultyEngine


class Story(Fleet):
    def __init__(self):
        super().__init__(policies=["p"])
        self.add_pool(wait="1s", engine_requests="4")
        self.server = FaultyEngine(kind="vllm", model="fake")
        self.island = self.add_gated("own-1", kind="vllm", health="500ms")
        self.island.set("gate", engine=f"127.0.0.1:{self.server.server_port}")
        self.start_trainer()

    def get(self, path):
        return ask(self.port, path=path, method="GET")

    def demand(self, query=""):
        reply = self.get(f"/demand{query}")
        assert reply.status in (200, 503), reply
        return json.loads(reply.body) if reply.status == 200 else {}

    def until(self, islands, query=""):
        return self.wait(f"{islands} islands are wanted", 240, lambda: (d := self.demand(query)).get("islands") == islands and d)

    def shown(self):
        return hosts_of(self.trainer.health(self.policy))[self.trainer.name].get("demand", {})

    def report(self, **step):
        return ask(self.port, json.dumps(step).encode(), path="/report_step").status

    def bad_input_is_refused(self):
        for query in "cluster=a", "max=3", "cluster=a&max=-1", "cluster=a&max=1x", "cluster=%22&max=1", "cluster=a&max=1&rank=2":
            assert self.get(f"/demand?{query}").status == 400, query
        for step, waited in (0, 0), (1, 2), (1, -1), (1, None), (1e300, 0), ("soon", 0):
            assert self.report(step_seconds=step, waited_seconds=waited) == 400, (step, waited)
        assert self.get("/health").status == 503 and self.metric("wanted_islands") == 0

    def a_wait_before_the_first_version_needs_no_island(self):
        assert "has not been published" in self.trainer.command("wait", "--version", 0, "--timeout", "2s", ok=(5,)).stderr
        assert self.metric("wanted_islands") == 0

    def without_a_scaler_requests_wait_for_pool_wait(self):
        assert ask(self.port, body_of("a")).status == 503

    def requests_and_calls_wait_for_a_wanted_island(self):
        self.until(1)
        assert (self.get("/health").status, self.get("/readyz").status) == (200, 503)
        self.publish()
        waiting = [Asked(self.port, body_of("a"), timeout=120), Asked(self.port, path="/weight_info", method="GET", timeout=120),
                   Asked(self.port, b'{"new_version": "0"}', path="/update_weight_version", timeout=120)]
        assert ask(self.port, body_of("a"), "wait=1s").status == ask(self.port, body_of("a"), "wait=1s").status == 503
        self.island.join(self.trainer)
        self.start_scripted(self.island)
        assert [asked.reply().status for asked in waiting] == [200] * 3

    def load_is_divided_among_clusters(self):
        requests = [Asked(self.port, body_of(str(i), 2, hold=True), timeout=300) for i in range(20)]
        self.wait("the trainer's wait is the reason", 90, lambda: self.report(step_seconds=5, waited_seconds=5) == 200
                  and (d := self.demand())["islands"] == 5 and "waited for 100 % of the time, while requests" in d["reason"], every=1)
        assert self.until(3, "?cluster=own&max=3")["ready"] == ["own-1"]
        assert self.until(4, "?cluster=cloud&max=9&order=1")["ready"] == [], "the first cluster supplies only one"
        self.wait("the metric follows", 60, lambda: self.metric("wanted_islands") == 5)
        self.wait("health follows", 60, lambda: self.shown().get("islands") == 5)
        for asked in requests:
            asked.leave()

    def an_idle_fleet_goes_to_zero(self):
        assert self.until(0)["reason"] == "nothing is running"

    def an_evaluation_needs_only_its_held_island(self):
        self.demand("?cluster=cloud&max=0")
        self.demand("?cluster=own&max=1")
        assert b"left for training" in ask(self.port, b"{}", path="/hold").body
        self.demand("?cluster=own&max=2")
        assert ask(self.port, b"{}", path="/hold").status == 200
        requests = []

        def is_idle_after_another_request():
            requests.append(Asked(self.port, body_of("e", 2, hold=True), f"exact={self.version}", timeout=300))
            return self.metric("waiting") > 2 and self.demand()["reason"] == "nothing is running"

        self.wait("evaluations queue, and nothing else runs", 240, is_idle_after_another_request, every=0.5)
        assert self.demand()["islands"] == 1
        shown = {"islands": 1, "reason": "holds need 1, and nothing else is running"}
        self.wait("health names the hold", 60, lambda: self.shown() == shown)
        for asked in requests:
            asked.leave()
        self.wait("they have left", 60, lambda: not self.metric("waiting") and not self.metric("in_flight"))
        assert ask(self.port, path="/hold", method="DELETE").status == 200

    def a_new_version_needs_islands(self):
        self.until(0)
        self.wait("islands are wanted", 240, lambda: self.demand()["islands"] or not self.publish(), every=1)

    def a_restarted_pool_wants_what_it_wanted(self):
        wanted = self.demand()["islands"]
        self.trainer.stop()
        self.trainer.set("pool", wait="60s")
        self.trainer.start()
        assert self.get("/demand").status == 503
        self.wait("it wants them again", 60, lambda: self.shown().get("islands") == wanted)

    def a_pool_without_its_table_first_finds_its_islands(self):
        self.trainer.stop()
        (self.trainer.state / "slots/fleet").unlink()
        self.trainer.start()
        self.wait("it wants the island that runs", 60, lambda: "1 served in the pool's first 30 s" == self.shown().get("reason"))


def test():
    with Story() as s:
        in_order(s.bad_input_is_refused, s.a_wait_before_the_first_version_needs_no_island,
                 s.without_a_scaler_requests_wait_for_pool_wait, s.requests_and_calls_wait_for_a_wanted_island,
                 s.load_is_divided_among_clusters, s.an_idle_fleet_goes_to_zero, s.an_evaluation_needs_only_its_held_island,
                 s.a_new_version_needs_islands, s.a_restarted_pool_wants_what_it_wanted,
                 s.a_pool_without_its_table_first_finds_its_islands)


if __name__ == "__main__":
    main(test)
