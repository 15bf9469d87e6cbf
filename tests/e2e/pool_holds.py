#!/usr/bin/python3
"""Held islands stay at their version, get only its evaluation, disturb nothing, and catch up afterwards."""

from __future__ import annotations

import json
import signal
from typing import Any

from harness import Asked, Fleet, Host, ask, body_of, hosts_of, in_order, main, write

TOKENS = 9


class Story(Fleet):
    """The island gpu-2 is the first in natural order. Its second host has no gate."""

    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.held, self.free = (self.add_gated(name, "eu", "sglang") for name in ("gpu-2", "gpu-10"))
        self.headless = self.add_host("headless", "eu", "gpu-2", self.policy)
        self.held.set("monitor", listen=self.held.monitor)
        for host in self.held, self.headless:
            host.set("limits", stall="2s")
        self.add_pool(root=str(self.root), update_share="100", body_budget="200K")
        self.trainer.set("gate", body_max="200K")
        self.start_pool()
        self.join(self.headless)
        self.start_engine(self.headless, ranks=1)
        self.wait_served(0)

    def call(self, path: str, status: int = 200, method: str = "POST", **body: object) -> Any:
        reply = ask(self.port, json.dumps(body).encode(), path=path, method=method)
        assert reply.status == status, (path, reply)
        return reply.json()

    def holds(self) -> list[tuple[str, int, bool]]:
        return [(h["island"], h["version"], h["reached"]) for h in self.trainer.json("hold", "--list")["holds"]]

    def update(self) -> None:
        self.version += 1
        directory = self.root / f"v{self.version}"
        self.call("/update_weights_from_disk", model_path=str(directory if directory.exists() else write(directory, self.version)))

    def expect(self, accept: str, host: Host, version: int) -> None:
        for _ in range(4):
            reply = ask(self.port, body_of(""), accept)
            assert (reply.headers.get("policy-island"), reply.status) == (host.island, 200), reply
            assert set(reply.versions()) == {version}, reply

    def catch_up(self) -> None:
        self.wait_served(self.version)
        self.wait_ready(2)
        assert not self.holds()

    def impossible_holds_are_refused(self) -> None:
        self.update()
        for body in {"islands": 0}, {"seconds": 10**9}, {"version": -1}, {"vresion": 1}, {"precision": "fp8"}:
            self.call("/hold", 400, **body)
        self.call("/hold?version=x", 400, "DELETE")
        self.call("/hold", 400, "DELETE", version=7)
        self.call("/hold?version=7", 400)
        assert "only 2 of the 3" in self.call("/hold", 409, islands=3)["message"]
        assert "left for training" in self.trainer.command("hold", "--islands", 2, ok=(5,)).stderr
        assert "has no pool" in self.free.command("hold", ok=(2,)).stderr
        assert not self.holds()

    def an_evaluation_outlasts_pauses_and_updates(self) -> None:
        engine = self.scripted[self.held]
        engine.tell("holds 1")
        self.free.drain()
        self.wait_ready(1)
        rollout = Asked(self.port, body_of("hold=3", TOKENS))
        engine.heard("held")
        self.free.drain("--undo")
        self.wait_ready(2)
        assert "gpu-2 is held at version 1" in self.trainer.call("hold")
        self.expect("", self.free, 1)
        self.expect("exact=1", self.held, 1)
        evaluation = Asked(self.port, body_of("hold=3", TOKENS), "exact=1")
        self.wait("the evaluation runs", 60, lambda: engine.lines().count("held") == 2)
        self.call("/abort_request", abort_all=True)
        assert b'"abort"' in rollout.reply().body
        for mode in "abort", "wait", "retract":
            self.call("/pause_generation", mode=mode)
            self.update()
            self.expect("exact=1", self.held, 1)
            self.call("/continue_generation")
        engine.tell("holds 0")
        assert evaluation.reply().versions() == [1] * TOKENS
        assert self.call("/get_weight_version", method="GET")["weight_version"] == str(self.version)

    def an_evaluation_passes_paused_rollouts_that_fill_the_memory(self) -> None:
        body = body_of("", user="x" * 60_000)
        self.call("/pause_generation", mode="wait")
        rollouts = [Asked(self.port, body) for _ in range(4)]
        self.wait("the rollouts wait", 60, lambda: self.metric("waiting") == len(rollouts))
        evaluations = [Asked(self.port, body, "exact=1") for _ in range(3)]
        assert [asked.reply().versions() for asked in evaluations] == [[1]] * 3
        self.call("/continue_generation")
        assert [asked.reply().versions() for asked in rollouts] == [[self.version]] * 4

    def a_held_island_is_no_fault(self) -> None:
        self.call("/hold", version=1, seconds=600)
        self.wait("limits.stall has passed", 60, lambda: self.call("/hold", method="GET")["holds"][0]["seconds_left"] < 597)
        self.trainer.call("wait", "--policy", self.policy, "--version", self.version, "--timeout", 60)
        hosts = hosts_of(self.trainer.health(self.policy))
        for name in "gpu-2", "headless":
            assert [hosts[name][key] for key in ("state", "served", "trouble", "draining")] == ["held", 1, None, False], hosts[name]
        assert self.held.scrape()["godwit_held"] == 1

    def a_hold_survives_restarts(self) -> None:
        self.kill_island(self.held)
        self.trainer.restart()
        self.wait_ready(1)
        waiting = Asked(self.port, body_of(""), "exact=1", timeout=90)
        self.wait("the evaluation waits", 60, lambda: self.metric("waiting") == 1)
        self.start_island(self.held)
        assert waiting.reply().versions() == [1]
        assert self.holds() == [("gpu-2", 1, True)]
        self.trainer.call("hold", "--release", "--version", 1)
        self.catch_up()

    def an_island_stops_exactly_at_a_coming_version(self) -> None:
        """It hears of all versions at once, and the last one is an anchor."""
        version = self.version + 2
        self.call("/hold", version=version)
        assert self.holds() == [("gpu-2", version, False)] and self.metric("ready_islands") == 2
        self.held.process.send(signal.SIGSTOP)
        for _ in range(4):
            self.publish()
        self.version += 1
        self.trainer.publish(self.policy, write(self.root / "anchor", self.version), anchor=True)
        self.held.process.popen.send_signal(signal.SIGCONT)
        self.wait("it is there", 60, lambda: self.holds() == [("gpu-2", version, True)])
        self.update()
        self.expect(f"exact={version}", self.held, version)

    def go_back_to(self, version: int) -> None:
        assert f"at version {version}" in self.trainer.call("hold", "--version", version)
        evaluation = Asked(self.port, body_of(""), f"exact={version}", timeout=90)
        self.update()
        assert evaluation.reply().versions() == [version]
        self.wait("it is there", 60, lambda: self.holds() == [("gpu-2", version, True)])
        self.wait("its other host is there", 60, lambda: self.headless.served() == version)
        self.expect(f"exact={version}", self.held, version)
        self.expect("", self.free, self.version)
        self.trainer.call("hold", "--release")
        self.catch_up()

    def an_island_goes_back_and_catches_up(self) -> None:
        """The directory is at version 0 at first. It is then too new, so an anchor that is no longer listed replaces it."""
        self.go_back_to(3)
        for _ in range(2):
            self.version += 1
            self.trainer.publish(self.policy, write(self.root / f"anchor-{self.version}", self.version), anchor=True)
        self.catch_up()
        engine, rollouts = self.scripted[self.held], []
        engine.tell("holds 1")
        since = len(engine.lines())
        self.wait("a rollout stays on that island", 60, lambda: rollouts.append(Asked(self.port, body_of("hold=0"), timeout=90))
                  or any(line.startswith("held") for line in engine.lines()[since:]), 0.2)
        self.go_back_to(2)
        assert {(reply.status, reply.headers["policy-island"]) for reply in map(Asked.reply, rollouts)} == {(200, "gpu-10")}
        engine.tell("holds 0")

    def a_hold_waits_for_the_island_of_the_last(self) -> None:
        """A script evaluates one version after the other, and the released island has yet to catch up."""
        self.call("/hold")
        self.update()
        self.held.process.send(signal.SIGSTOP)
        release = Asked(self.port, b"", path="/hold", method="DELETE")
        self.wait("the hold has ended", 60, lambda: not self.holds())
        following = Asked(self.port, b"{}", path="/hold")
        self.holds()  # The pool has read the call by the time that it answers a later one.
        self.held.process.popen.send_signal(signal.SIGCONT)
        assert release.reply().status == 200
        assert (reply := following.reply()).status == 200 and reply.json()["version"] == self.version, reply
        self.trainer.call("hold", "--release")
        self.catch_up()

    def a_version_that_cannot_be_loaded_is_refused(self) -> None:
        self.version += 1
        self.trainer.call("seed", "publish", write(self.root / "gap", self.version + 1), "--version", self.version + 1)
        self.version += 1
        self.catch_up()
        assert "gone on without" in self.call("/hold", 409, version=self.version - 1)["message"]
        self.catch_up()

    def a_hold_is_lost_when_its_version_is_left_out(self) -> None:
        for options in (), ("--anchor",):
            skipped = self.version + 1
            self.call("/hold", version=skipped)
            self.version += 2
            directory = write(self.root / f"v{self.version}", self.version)
            self.trainer.call("seed", "publish", directory, "--version", self.version, *options)
            self.wait("it is lost", 60, lambda: "gone on without" in self.trainer.call("hold", "--list"))
            for restarts in False, True:
                if restarts:
                    self.trainer.restart()
                reply = ask(self.port, body_of(""), f"exact={skipped}")
                assert (reply.status, reply.headers.get("x-should-retry")) == (409, "false"), reply
                assert b"gone on without" in reply.body, reply
            self.catch_up()
            self.trainer.call("hold", "--release")

    def a_hold_ends_without_the_pool(self) -> None:
        for host in self.held, self.headless:
            self.wait("it has the newest patch", 60, lambda host=host: host.holds(self.policy, self.version))
        reply = ask(self.port, json.dumps({"version": self.held.served(), "seconds": 2}).encode(), path="/hold")
        assert reply.status == 200 or b"epeat the call" in reply.body, reply  # It may end before a slow pool answers.
        self.trainer.kill()
        self.wait_served(self.version)
        self.trainer.start()
        self.catch_up()

    def rewind(self) -> None:
        self.version = 0
        self.call("/update_weights_from_disk", model_path=str(self.root / "v0"), weight_version="0", rewind=True)

    def a_coming_version_still_comes_after_a_rewind(self) -> None:
        coming = self.version + 2
        self.call("/hold", version=str(coming), seconds=5400.0)
        self.rewind()
        while self.version <= coming:
            self.update()
        self.wait("it is there", 60, lambda: self.holds() == [("gpu-2", coming, True)])
        self.expect(f"exact={coming}", self.held, coming)

    def a_served_version_outlasts_a_rewind_and_a_restart(self) -> None:
        held = self.holds()[0][1]
        run = ask(self.port, body_of(""), f"exact={held}").headers["policy-run"]
        self.rewind()
        while self.version < held:
            self.update()
        for restarts in False, True:
            if restarts:
                self.held.restart()
                self.trainer.restart()
            reply = ask(self.port, body_of(""), f"exact={held}")
            assert (reply.status, reply.headers.get("policy-run"), reply.headers.get("policy-island")) == (200, run, "gpu-2"), reply
        new_run = ask(self.port, body_of(""), f"min={held}").headers["policy-run"]
        assert new_run != run
        self.expect(f"exact={held}, run={new_run}", self.free, held)
        assert "earlier run" in self.call("/hold", 409)["message"]
        assert hosts_of(self.trainer.health(self.policy))["gpu-2"]["state"] == "held"
        self.trainer.call("wait", "--policy", self.policy, "--version", held, "--timeout", 60)
        self.call("/hold", method="DELETE")
        self.catch_up()

    def a_version_before_a_rewind_is_refused_with_the_cause(self) -> None:
        self.version -= 1
        self.call("/update_weights_from_disk", model_path=str(self.root / f"v{self.version}"), weight_version=str(self.version),
                  rewind=True)
        self.catch_up()
        message = self.call("/hold", 409, version=1)["message"]
        assert "cannot load version 1, because it has passed it" in message and "the island gpu-" in message, message


def test() -> None:
    with Story() as s:
        in_order(s.impossible_holds_are_refused, s.an_evaluation_outlasts_pauses_and_updates,
                 s.an_evaluation_passes_paused_rollouts_that_fill_the_memory, s.a_held_island_is_no_fault,
                 s.a_hold_survives_restarts, s.an_island_goes_back_and_catches_up, s.a_hold_waits_for_the_island_of_the_last,
                 s.a_version_that_cannot_be_loaded_is_refused, s.a_hold_is_lost_when_its_version_is_left_out,
                 s.an_island_stops_exactly_at_a_coming_version, s.a_hold_ends_without_the_pool,
                 s.a_coming_version_still_comes_after_a_rewind, s.a_served_version_outlasts_a_rewind_and_a_restart,
                 s.a_version_before_a_rewind_is_refused_with_the_cause)


if __name__ == "__main__":
    main(test)
