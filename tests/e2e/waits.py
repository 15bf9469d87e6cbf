#!/usr/bin/python3
"""A trainer never waits in silence: its log, `godwit health`, the page and `godwit wait` say why, and the remedy ends the wait."""

from __future__ import annotations

import json
import logging
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest import mock

import numpy as np
from browser import Browser
from harness import BUILD, TOP, Asked, Fleet, Host, Json, ask, body_of, free_port, hosts_of, in_order, main, write
from harness.publishing import Weights

sys.path[:0] = [str(TOP / "contrib/python"), str(TOP / "contrib/trainers")]

from godwit import Publisher
from godwit_trainers.waiting import explained

DISK, MONOTONIC_CLOCK = 8, 32  # offsets in the file of faults.c
WORKS, HANGS = 0, 2


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__()
        self.a, self.b = self.add_gated("a", health="200ms"), self.add_gated("b", health="200ms")
        self.add_pool(root=str(self.root), update_share="100")
        self.trainer.set("monitor", listen=self.trainer.monitor)
        for host in self.trainer, self.a:
            (host.dir / "faults").write_bytes(bytes(40))
            host.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={host.dir / 'faults'}",
                           "GW_FULL_PATH=slots/.pool."]
        self.start_trainer()
        self.version = 0
        self.trainer.call("seed", "publish", write(self.root / "v0", 0))
        self.join(*self.islands)
        for host in self.islands:
            self.start_scripted(host)
        self.wait_ready(2)
        self.trainers_log: list[str] = []
        handler = logging.Handler()
        handler.emit = lambda record: self.trainers_log.append(record.getMessage())
        logging.getLogger("godwit.waits").addHandler(handler)

    def update(self) -> Asked:
        self.version += 1
        body = {"model_path": str(write(self.root / f"v{self.version}", self.version)), "weight_version": self.version}
        return Asked(self.port, json.dumps(body).encode(), path="/update_weights_from_disk", timeout=120)

    def waits(self) -> list[Json]:
        return ask(self.port, path="/waits", method="GET").json()["waits"]

    def await_wait(self, waiter: str, outlook: str, reason: str) -> Json:
        return self.wait(f"the pool lists {waiter} as {outlook} for the reason {reason}", 60, lambda: next(
            (w for w in self.waits() if (w["waiter"], w["outlook"], w["reason"]) == (waiter, outlook, reason)), None), every=0.2)

    def await_calm(self) -> None:
        self.wait("nothing waits", 60, lambda: not self.waits() and self.trainer.json("health", ok=(0, 4, 8))["healthy"], every=0.2)

    def set_fault(self, host: Host, offset: int, value: int) -> None:
        with (host.dir / "faults").open("r+b") as file:
            file.seek(offset)
            file.write(value.to_bytes(8, "little"))

    def start_engine_without_server(self) -> None:
        self.scripted.pop(self.a).stop()
        self.start_scripted(self.a, port=free_port())  # It attaches, and nothing listens where its gate asks.
        self.wait("the engine has attached", 60, lambda: "its HTTP server has yet to answer" in (
            hosts_of(self.trainer.json("health", ok=(0, 4, 8)))["a"]["last_error"] or ""), every=0.2)

    # The steps, in order.

    def the_last_engine_that_is_not_held_goes(self) -> None:
        held = self.trainer.json("hold")["holds"][0]["island"]
        self.free = next(host for host in self.islands if host.island != held)
        self.scripted.pop(self.free).stop()
        lines = self.trainers_log
        update, request = self.update(), Asked(self.port, body_of(""), timeout=120)
        with explained(SimpleNamespace(url=f"http://127.0.0.1:{self.port}", headers={})):
            self.wait("the trainer's log has the remedy", 60, lambda: any(
                "an update call has waited" in line and "`godwit hold --release`" in line for line in lines))
        print(*lines, sep="\n")
        wait = self.await_wait("update", "stuck", "no_engine")
        assert wait["version"] == 1 and f"{self.free.island} has no engine, and the island {held} is held" in wait["text"], wait
        self.await_wait("requests", "stuck", "no_engine")
        for asker in self.trainer, self.free:
            said = " ".join(asker.call("health", ok=(4,)).split())
            assert "for version 1, because" in said and "to do: start an engine with `godwit serve`, or end the hold" in said, said
            assert hosts_of(asker.json("health", ok=(4,)))["trainer"]["trouble"]["code"] == "no_island"
            done = asker.command("wait", "--version", 1, "--timeout", "1500ms", ok=(5,))
            assert "has no engine" in done.stderr and "godwit serve" in done.stderr, done.stderr
        print(self.trainer.call("health", ok=(4,)))
        assert "`godwit hold --release`" in ask(self.port, body_of(""), "wait=0s").error()["message"]
        assert self.trainer.log_has("pool_wait_stuck", "godwit serve")
        browser = Browser(self.root)
        self.at_end.callback(browser.close)
        browser.open(self.trainer.monitor)
        browser.wait("#waits", "An update call has waited")
        assert "godwit hold --release" in browser.texts("#waits code")
        browser.look("waiting", 1)
        self.trainer.call("hold", "--release")
        assert update.reply().status == 200 and request.reply().status == 200
        self.start_scripted(self.free)
        self.await_calm()

    def a_command_that_waits_is_a_trouble_too(self) -> None:
        for host in self.islands:
            host.call("drain")
        said: list[str] = []
        command = threading.Thread(target=lambda: said.append(self.trainer.command("wait", "--version", 1, "--timeout", 120).stderr))
        command.start()
        assert "`godwit drain --undo`" in self.await_wait("command", "stuck", "drained")["text"]
        self.wait("the command has waited long enough to say why", 60, lambda: self.waits()[0]["seconds"] > 8, every=0.2)
        self.trainer.call("health", ok=(4,))
        for host in self.islands:
            host.call("drain", "--undo")
        command.join()
        assert "godwit: waiting for version 1, because the islands" in said[0] and "are drained" in said[0], said
        self.await_calm()

    def requests_wait_for_a_pause(self) -> None:
        assert ask(self.port, b"{}", path="/pause?mode=keep").status == 200
        request = Asked(self.port, body_of(""), timeout=120)
        assert "POST /resume" in self.await_wait("requests", "under_way", "paused")["text"]
        assert ask(self.port, b"{}", path="/resume").status == 200 and request.reply().status == 200

    def an_engine_that_is_starting_is_no_trouble(self) -> None:
        self.start_engine_without_server()
        self.a.await_log("engine_starting")
        said = self.trainer.call("health")
        print(said)
        assert "1 serving the newest version" in said and "none in trouble" in said
        said = self.b.command("wait", "--version", 1, "--timeout", "1s", ok=(5,)).stderr
        assert "the island a is starting its engine" in said, said
        self.scripted.pop(self.a).stop()
        self.start_scripted(self.a)
        self.wait_ready(2)

    def requests_at_a_silent_engine_are_listed(self) -> None:
        for engine in self.scripted.values():
            engine.tell("holds 1")
        request = Asked(self.port, body_of("id=7 hold=1", 3), timeout=120)
        host = self.wait("an engine has the request", 60, lambda: next(
            (host for host, engine in self.scripted.items() if any(line.startswith("took 7") for line in engine.lines())), None))
        self.set_fault(self.trainer, DISK, HANGS)
        pause = Asked(self.port, b"{}", path="/pause?mode=wait", timeout=120)
        unknown = subprocess.Popen([self.tools.godwit, "wait", "--adapter", "none", "--version", "1", "--timeout", "120",
                                    "--run", self.trainer.sockets])
        self.at_end.callback(unknown.kill)
        self.scripted[host].tell("route /health 503")
        self.await_wait("command", "under_way", "unpublished")
        for waiter in "requests", "pause":
            text = self.await_wait(waiter, "stuck", "troubled")["text"]
            assert f"the island {host.island} has the trouble engine_silent" in text and "read the engine's log" in text, text
        before_saving = self.await_wait("pause", "stuck", "troubled")["seconds"]
        for engine in self.scripted.values():
            engine.tell("route /health 200")
            engine.tell("holds 0")
        assert self.await_wait("pause", "under_way", "disk")["seconds"] >= before_saving + 3, "the disk was blamed for the request"
        self.set_fault(self.trainer, DISK, WORKS)
        assert request.reply().status == 200 and pause.reply().status == 200
        assert ask(self.port, b"{}", path="/resume").status == 200
        unknown.kill()
        unknown.wait()

    def a_host_that_has_only_joined_is_not_waited_for(self) -> None:
        joined = self.add_host("c", "eu", "c", self.policy)
        self.join(joined)
        self.wait("the pool's host leaves it out", 60,
                  lambda: self.trainer.json("wait", "--version", 1, "--timeout", 30)["not_in_pool"])
        joined.stop()

    def a_wait_for_an_abandoned_version_fails_at_once(self) -> None:
        assert self.update().reply().status == 200
        self.trainer.call("rollback", 1)
        for asker in self.trainer, self.a:
            asker.call("wait", "--version", 1)
            self.wait("the host has heard of the rollback", 60,
                      lambda asker=asker: asker.json("health", ok=(0, 4, 8))["head"]["version"] == 1)
            done = asker.command("wait", "--version", 2, ok=(5,))
            assert "a rollback to version 1 has abandoned version 2" in done.stderr, done.stderr
            assert "has not been published" in asker.command("wait", "--version", 3, "--timeout", 0, ok=(5,)).stderr

    def a_trainer_that_has_gone_back_too_is_waited_for(self) -> None:
        assert self.update().reply().status == 200
        self.trainer.call("rollback", 1)
        self.wait("the host reports the rollback", 60, lambda: self.trainer.json("health", ok=(0, 4, 8))["head"]["version"] == 1)
        assert "has abandoned version 3" in self.trainer.command("wait", "--version", 3, ok=(5,)).stderr
        assert "has not been published" in self.trainer.command("wait", "--version", 2, "--timeout", "1s", ok=(5,)).stderr
        for version in 2, 3:
            shutil.rmtree(self.root / f"v{version}")
        self.version = 1
        assert self.update().reply().status == 200
        self.trainer.call("wait", "--version", 2)

    def an_update_of_a_replaced_run_fails_at_once(self) -> None:
        for host in self.islands:
            host.call("drain")
        update = self.update()
        self.await_wait("update", "stuck", "drained")
        self.trainer.call("seed", "publish", write(self.root / "next", 0), "--run-name", "next")
        reply = update.reply()
        assert reply.status == 400 and "its run has been replaced" in reply.json()["message"], reply
        self.await_calm()

    def an_island_says_that_the_trainers_host_has_gone(self) -> None:
        self.a.call("drain", "--undo")
        self.trainer.call("wait", "--version", 0)
        self.start_engine_without_server()
        self.trainer.stop()
        for asker in self.islands:
            self.wait("`godwit wait` says so", 60, lambda asker=asker: "start the trainer's host" in asker.command(
                "wait", "--version", 9, "--timeout", 0, ok=(5,)).stderr, every=0.2)
        assert self.a.json("wait", "--version", 0, "--timeout", 0, ok=(5,))["serving"] == 0
        assert "1 starting" in self.a.call("health", ok=(4,))

    def a_start_that_takes_too_long_is_a_trouble(self) -> None:
        self.set_fault(self.a, MONOTONIC_CLOCK, 600 * 10**9)
        self.wait("the engine is silent", 60, lambda: "engine_silent" in self.a.call("health", ok=(4,)), every=0.2)
        self.trainer.start()

    def a_rank_says_which_other_it_waits_for(self) -> None:
        base = Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(self.root / "ranks")
        ranks = [Publisher("ranks", checkpoint=base, daemon=self.trainer.sockets, rank=rank, ranks=2, job="one") for rank in range(2)]
        with ThreadPoolExecutor(1) as executor, ranks[1]:
            first = executor.submit(ranks[0].publish, {"a": np.ones(4, "f4")})
            try:
                self.wait("rank 0 names rank 1", 60, lambda: any(
                    "rank 0 has waited" in line and "rank 1 has not begun; if this lasts" in line for line in self.trainers_log))
            finally:
                ranks[1].publish({"b": np.ones(4, "f4")})
            assert first.result().version == 1
        ranks[0].close()

    def a_rank_says_that_its_daemon_is_silent(self) -> None:
        with (Publisher("ranks", daemon=self.trainer.sockets) as publisher, ThreadPoolExecutor(1) as executor,
              mock.patch("godwit.publisher._QUIET_S", 0.2)):
            self.trainer.process.send(signal.SIGSTOP)
            try:
                done = executor.submit(publisher.publish, {name: np.zeros(4, "f4") for name in "ab"})
                self.wait("the rank names its daemon", 60, lambda: any("not down or frozen" in line for line in self.trainers_log))
                said = self.b.command("wait", "--version", 0, "--timeout", "500ms", ok=(5,)).stderr  # Its round is cut short.
                assert "there is no island" not in said, said
                said = self.trainer.command("wait", "--version", 0, "--timeout", "200ms", ok=(5,)).stderr
                assert "because this host's daemon does not answer" in said, said
            finally:
                self.trainer.process.send(signal.SIGCONT)
            assert done.result().version == 2


def test() -> None:
    with Story() as s:
        in_order(s.the_last_engine_that_is_not_held_goes, s.a_command_that_waits_is_a_trouble_too, s.requests_wait_for_a_pause,
                 s.an_engine_that_is_starting_is_no_trouble, s.requests_at_a_silent_engine_are_listed,
                 s.a_host_that_has_only_joined_is_not_waited_for,
                 s.a_wait_for_an_abandoned_version_fails_at_once, s.a_trainer_that_has_gone_back_too_is_waited_for,
                 s.an_update_of_a_replaced_run_fails_at_once, s.an_island_says_that_the_trainers_host_has_gone,
                 s.a_start_that_takes_too_long_is_a_trouble, s.a_rank_says_which_other_it_waits_for,
                 s.a_rank_says_that_its_daemon_is_silent)


if __name__ == "__main__":
    main(test)
