#!/usr/bin/python3
"""The pool's table of islands with real daemons: who gets work, who is waited for, and what scalers are told."""

from __future__ import annotations

import json
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import Asked, Fleet, ask, body_of, error_of, in_order, main, write
from harness.paths import BUILD
from harness.publishing import Weights

TOKENS = 9


class Story(Fleet):
    """The test plays the scaler of the cluster "c"."""

    def __init__(self):
        super().__init__(policies=["p"])
        self.first, self.second, self.third, self.fourth = (self.add_gated(f"c-{n}", health="200ms") for n in (1, 2, 3, 4))
        self.faults = self.first.dir / "faults"
        self.faults.write_bytes(bytes(32))
        self.first.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={self.faults}"]
        self.add_pool(wait="1s", root=str(self.root), update_share="100")
        self.jobs, self.shown = {}, None
        self.start_trainer()
        self.publish()
        for host in self.first, self.second:
            self.start_island(host)
        self.wait_ready(2)

    def demand(self, limit=3):
        jobs = [{"island": name, "state": "running", "node": f"n{name[2:]}", **more} for name, more in self.jobs.items()]
        reply = ask(self.port, json.dumps({"jobs": jobs}).encode(), path=f"/demand?cluster=c&max={limit}")
        assert reply.status in (200, 503), reply
        return reply.json() if reply.status == 200 else None

    def until(self, what, condition, limit=3):
        def holds():
            answer = self.demand(limit)
            shown = answer and (answer["total"], answer["start"], [(row["island"], row["state"]) for row in answer["fleet"]])
            if shown != self.shown:
                print("   ", shown)
            self.shown = shown
            return answer if answer and condition(answer) else None

        return self.wait(what, 90, holds, every=0.2)

    def restart_engine(self, host):
        self.scripted.pop(host).stop()
        self.wait("the engine is missed", 60, lambda: not self.is_open(host))
        self.start_scripted(host)

    def bad_reports_are_refused(self):
        good = {"island": "c-1", "state": "running"}
        faults = {"state": "RUNNING"}, {"island": "x" * 64}, {"seconds_left": "soon"}, {"node": 7}
        for body in {}, {"jobs": {}}, {"jobs": [1]}, *({"jobs": [good | fault]} for fault in faults):
            assert ask(self.port, json.dumps(body).encode(), path="/demand?cluster=c&max=1").status == 400, body
        assert ask(self.port, b'{"jobs": []}', path="/demand").status == 400

    def a_restarted_engine_gets_no_work_before_it_has_caught_up(self):
        def keep_asking():
            while not is_done.is_set():
                replies.append(ask(self.port, body_of("")))

        for _ in range(3):
            self.advance()
        replies, is_done = [], threading.Event()
        threads = [threading.Thread(target=keep_asking) for _ in range(4)]
        for thread in threads:
            thread.start()
        try:
            for _ in range(3):
                self.restart_engine(self.first)
                self.wait_open(self.first)
                self.wait_ready(2)
        finally:
            is_done.set()
        for thread in threads:
            thread.join()
        assert {(reply.status, reply.stamp()[0]) for reply in replies} == {(200, self.version)}

    def wait_counts_the_islands_that_an_update_counts(self):
        self.join(self.third)
        self.wait("the pool knows the new island", 60, lambda: self.metric("islands") == 3)
        self.version += 1
        update = {"model_path": str(write(self.root / f"v{self.version}", self.version))}
        assert "2 of 2" in ask(self.port, json.dumps(update).encode(), path="/update_weights_from_disk").json()["message"]
        said = self.trainer.call("wait", "--version", self.version, "--timeout", 60)
        assert "2 of 2" in said and "left out 1 island" in said, said
        self.publish()
        assert self.trainer.json("wait", "--version", self.version, "--timeout", 60)["not_in_pool"] == 1
        # As after an update call, the island that was left out cannot come in below this version.
        floor = bytes.fromhex(self.published[-1]["run"]) + self.version.to_bytes(8, "little")
        self.wait("the pool has saved that", 60, lambda: floor in (self.trainer.state / "slots/pool").read_bytes())

    def an_island_that_never_serves_is_named_and_replaced(self):
        for host in self.first, self.second:
            self.kill_island(host)
        self.wait_ready(0)
        self.jobs = {"c-3": {}}
        self.demand()
        waiting = Asked(self.port, body_of(""), f"min={self.version}", timeout=90)
        answer = self.until("a replacement is asked for", lambda answer: answer["avoid"] and answer["start"])
        assert (answer["avoid"], answer["stop"]) == (["n3"], []), answer
        assert [(row["island"], row["state"]) for row in answer["fleet"]] == [("c-3", "stuck")], answer
        code, text = self.wait("health says so", 60, self.pool_trouble)
        assert code == "demand_unmet" and "c-3 on n3" in text, (code, text)
        self.trainer.restart()
        self.until("the pool remembers the node", lambda answer: answer["avoid"] == ["n3"] and answer["total"])
        waiting = Asked(self.port, body_of(""), f"min={self.version}", timeout=90)
        self.jobs["c-1"] = {}
        self.demand()
        self.start_island(self.first)
        assert waiting.reply().stamp() == (self.version, self.version)
        self.until("the stuck island is to be stopped", lambda answer: answer["stop"] == ["c-3"], limit=1)
        del self.jobs["c-3"]
        self.third.kill()

    def an_island_is_stopped_only_when_that_loses_no_request(self):
        engine = self.scripted[self.first]
        engine.tell("holds 1")
        stream = Asked(self.port, body_of("hold=3", TOKENS, True, n=2), timeout=90)
        engine.heard("held")
        answer = self.until("it is leaving", lambda answer: answer["fleet"][0]["state"] == "leaving", limit=0)
        assert not answer["stop"], answer
        self.until("it is needed again", lambda answer: answer["fleet"][0]["state"] == "serving")
        engine.tell("holds 0")
        assert not error_of(stream.reply())

    def a_stream_waits_for_the_successor_of_the_last_island(self):
        engine = self.scripted[self.first]
        engine.tell("holds 1")
        stream = Asked(self.port, body_of("model=1 hold=3", TOKENS, True), timeout=90)
        # The engine's word is not enough: a stream whose tokens have not reached the pool would start again.
        self.wait("it has begun", 60, stream.has_reply)
        self.kill_island(self.first)
        for _ in range(2):  # Each takes longer than pool.wait.
            assert ask(self.port, body_of(""), "wait=1s").status == 503
        self.jobs = {"c-2": {}}
        self.demand()
        self.start_island(self.second)
        reply = stream.reply()
        assert reply.whole and not error_of(reply) and b"policy-version-parts" in reply.body, reply

    def a_hold_is_placed_again_on_a_new_island(self):
        held = self.version
        self.demand()
        assert ask(self.port, b"{}", path="/hold").status == 200
        self.jobs["c-1"] = {}
        self.demand()
        self.start_island(self.first)
        for anchor in False, True, False:
            self.version += 1
            self.trainer.publish(self.policy, write(self.root / f"v{self.version}", self.version), anchor=anchor)
        self.wait("training has moved on", 60, lambda: self.first.served() == self.version)
        self.kill_island(self.second)
        del self.jobs["c-2"]
        # The trainer's own demand may be for two, so the pool may ask for an island before it has missed this one.
        self.until("an island is asked for in its place",
                   lambda answer: answer["start"] and "lacks 1 island" in self.trainer.call("hold", "--list"))
        evaluation = Asked(self.port, body_of(""), f"exact={held}", timeout=90)
        self.jobs["c-4"] = {}
        self.demand()
        self.join(self.fourth)
        # A real engine starts long after the order has come. This one could still find the later anchor's checkpoint.
        self.wait("it has a checkpoint that leads there", 60, lambda: any(
            self.fourth.log_has("event=checkpoint_ready", f"version={version} ") for version in range(held + 1)))
        self.start_scripted(self.fourth)
        reply = evaluation.reply()
        assert reply.status == 200 and (reply.headers["policy-island"], reply.versions()) == ("c-4", [held]), reply
        self.trainer.call("hold", "--release")

    def a_probe_starts_no_island_but_wait_does(self):
        listing = ask(self.port, path="/v1/models", method="GET")
        assert listing.status == 200
        self.until("the fleet is to end", lambda answer: not answer["total"] and answer["stop"] == ["c-1", "c-4"])
        for host in self.first, self.fourth:
            self.kill_island(host)
        self.jobs = {}
        self.trainer.restart()
        self.until("the fleet is at zero", lambda answer: not answer["total"])
        for _ in range(3):
            assert ask(self.port, path="/v1/models", method="GET").body == listing.body
            self.trainer.call("wait", "--version", self.version + 1, "--timeout", 1, ok=(5,))
        assert not self.demand()["start"]
        with ThreadPoolExecutor(1) as thread:
            of_other_engines = Asked(self.port, path="/", method="GET", timeout=90)
            waiting = thread.submit(self.trainer.call, "wait", "--version", self.version, "--timeout", 100)
            self.until("an island is asked for", lambda answer: answer["start"])
            self.jobs = {"c-1": {}}
            self.start_island(self.first)
        assert "1 of 1" in waiting.result() and of_other_engines.reply().status == 403

    def fill_disk(self, is_full):
        with self.faults.open("r+b") as file:
            file.write(struct.pack("qq", 0, is_full))

    def the_only_island_is_replaced_when_its_disk_is_full(self):
        self.fill_disk(True)
        self.version += 1
        update = {"model_path": str(write(self.root / f"v{self.version}", self.version))}
        waiting = Asked(self.port, json.dumps(update).encode(), path="/update_weights_from_disk", timeout=150)
        answer = self.until("a replacement is asked for", lambda answer: answer["start"] and answer["fleet"][0]["state"] == "stuck")
        assert "does not reach the newest version" in answer["fleet"][0]["reason"] and not answer["stop"], answer
        self.jobs["c-3"] = {}
        self.demand()
        self.start_island(self.third)
        self.until("the stuck island is to be stopped", lambda answer: answer["stop"] == ["c-1"])
        assert "1 of 1" in waiting.reply().json()["message"]


def a_first_download_is_given_its_time():
    """It takes about 25 s, and an island that showed no progress would be stuck after 15."""
    with Fleet(policies=["p"]) as f:
        island, states = f.add_gated("c-1"), set()
        f.add_pool(wait="1s")
        f.trainer.set("limits", rate="160K")
        f.start_trainer()
        f.publish(Weights({"w": ("U8", (4 << 20,))}).step(1).save(f.root / "v0"))
        f.join(island)

        def has_arrived():
            reply = ask(f.port, b'{"jobs": [{"island": "c-1", "state": "running"}]}', path="/demand?cluster=c&max=1")
            states.update(row["state"] for row in (reply.json()["fleet"] if reply.status == 200 else ()))
            return (island.state / "checkpoints/p/CURRENT").exists()

        f.wait("the island has the anchor", 120, has_arrived, every=0.2)
        assert states == {"starting"}, states


def test():
    with ThreadPoolExecutor(1) as executor, Story() as s:
        download = executor.submit(a_first_download_is_given_its_time)
        in_order(s.bad_reports_are_refused, s.a_restarted_engine_gets_no_work_before_it_has_caught_up,
                 s.wait_counts_the_islands_that_an_update_counts, s.an_island_that_never_serves_is_named_and_replaced,
                 s.an_island_is_stopped_only_when_that_loses_no_request, s.a_stream_waits_for_the_successor_of_the_last_island,
                 s.a_hold_is_placed_again_on_a_new_island, s.a_probe_starts_no_island_but_wait_does,
                 s.the_only_island_is_replaced_when_its_disk_is_full)
        download.result()


main(test)
