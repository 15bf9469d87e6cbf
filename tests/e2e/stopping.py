#!/usr/bin/python3
"""A host that is told to stop lets its requests finish, hands over the rest, and stops at once at a second signal."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable

from harness import Host, Request, User, apart, finish_reason, free_port, freeze, install_mock, is_gone, main, series, until

FOR_EVER = "1h"


def status(address: tuple[str, int], path: str, body: object = None) -> int:
    try:
        return Request(address, path, body).reply().status
    except OSError:
        return 0


def set_stop_wait(host: Host, duration: str) -> None:
    host.configure(host={"stop_wait": duration})
    host.call("config", "reload")


def begin_down(host: Host) -> subprocess.Popen[bytes]:
    return host.user.start(host.user.home / "down.log", "down", "--name", host.name)


class Island(Host):
    serve: subprocess.Popen[bytes] | None = None

    def __init__(self, user: User, name: str, token: str) -> None:
        super().__init__(user, name)
        self.gate, self.engine = ("127.0.0.1", free_port()), ("127.0.0.1", free_port())
        self.output = user.home / f"{name}.log"
        self.up("--join", token)

    def start(self, stop_wait: str, *options: str) -> None:
        set_stop_wait(self, stop_wait)
        if not self.serve or self.serve.poll() is not None:
            self.serve = self.user.start(self.output, "serve", "--name", self.name, "--gate", self.gate[1], "sglang",
                                         "--port", self.engine[1], *options)
        until("the island serves", lambda: status(self.gate, "/generate", {}) == 200)

    def ask_engine(self, path: str = "/") -> dict:
        return Request(self.engine, path).reply().json()

    def release(self) -> None:
        """The reply may be cut off, because an engine that has had notice is stopped as soon as its requests end."""
        Request(self.engine, "/release").reply()

    def hold(self, address: tuple[str, int]) -> Request:
        running, request = self.ask_engine()["running"], Request(address, "/generate", {"hold": True})
        until("the request runs", lambda: self.ask_engine()["running"] > running)
        return request

    def await_drain(self) -> None:
        until("the gate is out of service", lambda: status(self.gate, "/readyz") == 503)
        assert status(self.gate, "/generate", {}) == 503


class Story:
    def __init__(self, user: User) -> None:
        install_mock(user, "sglang")
        self.user, self.trainer, self.pool = user, Host(user, "trainer"), ("127.0.0.1", free_port())
        token = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1", "--pool", self.pool[1])["token"]
        user.run("seed", "publish", series("lr1e-6/bf16", 1)[0])
        self.a, self.b = Island(user, "a", token), Island(user, "b", token)

    def notices(self) -> dict[str, Callable[[], Callable[[], bool]]]:
        """Each gives notice to the island `a`, and returns a function that says whether what it has told has stopped."""
        def to_serve() -> Callable[[], bool]:
            self.a.serve.terminate()
            return lambda: self.a.serve.poll() == 0

        def to_daemon() -> Callable[[], bool]:
            pid = self.a.daemon()
            os.kill(pid, signal.SIGTERM)
            return lambda: is_gone(pid)

        def by_down() -> Callable[[], bool]:
            self.command = begin_down(self.a)
            return lambda: self.command.poll() == 0

        def to_both() -> Callable[[], bool]:
            ends = to_daemon(), to_serve()
            return lambda: all(end() for end in ends)

        return {"serve": to_serve, "daemon": to_daemon, "down": by_down, "both": to_both}

    def hold_through_pool(self) -> Request:
        def reaches_a() -> bool:
            return Request(self.pool, "/generate", {}).reply().headers.get("policy-island") == "a"

        until("the pool uses the island", reaches_a)
        return self.a.hold(self.pool)

    def requests_finish_first(self) -> None:
        for name, notice in self.notices().items():
            self.a.start(FOR_EVER)
            held, has_stopped = [self.a.hold(self.a.gate), self.hold_through_pool()], notice()
            self.a.await_drain()
            assert not has_stopped(), name
            assert name != "daemon" or "is stopping" in self.user.run("up", "--name", "a", code=1)
            self.a.release()
            assert [finish_reason(request.reply()) for request in held] == ["stop", "stop"], name
            until(f"{name} stops", has_stopped)

    def an_idle_host_does_not_wait(self) -> None:
        self.a.start(FOR_EVER)
        until("both stop", self.notices()["both"]())

    def a_second_signal_stops_at_once(self) -> None:
        for name in "serve", "daemon", "down":
            self.a.start(FOR_EVER)
            held, daemon, has_stopped = self.a.hold(self.a.gate), self.a.daemon(), self.notices()[name]()
            self.a.await_drain()
            os.kill(self.command.pid if name == "down" else daemon if name == "daemon" else self.a.serve.pid, signal.SIGINT)
            until(f"{name} stops", has_stopped)
            assert held.reply().status in (0, 502), name

    def the_rest_is_handed_over(self) -> None:
        """A client of the gate sees the engine's own abort, which has text. The pool's request moves to the other island."""
        def by_drain() -> Callable[[], bool]:
            self.user.run("drain", "--timeout", "0.2", "--hand-over", "--run", self.a.sockets.resolve())
            return lambda: bool(self.user.run("drain", "--undo", "--run", self.a.sockets.resolve()))

        self.b.start(FOR_EVER)
        for name, notice in (self.notices() | {"drain": by_drain}).items():
            self.user.run("drain", "--run", self.b.sockets.resolve())
            self.a.start("300ms")
            direct, pooled, has_stopped = self.a.hold(self.a.gate), self.hold_through_pool(), notice()
            reply = direct.reply()
            assert finish_reason(reply) == "abort" and reply.json()["text"], (name, reply)
            self.finishes_on(self.b, pooled)
            until(f"{name} stops", has_stopped)

    def finishes_on(self, island: Island, request: Request) -> None:
        self.user.run("drain", "--undo", "--run", island.sockets.resolve())
        until("the island has the request", lambda: island.ask_engine()["running"] == 1 or request.has_reply())
        island.release()
        reply = request.reply()
        assert reply.status == 200 and (finish_reason(reply), reply.headers["policy-island"]) == ("stop", island.name), reply

    def a_request_outlasts_a_restart_of_the_only_engine(self) -> None:
        """The worker outlives its HTTP server, as one with much memory does. The gate must stay closed meanwhile."""
        self.a.start("300ms", "--lingering-worker")
        worker = self.a.ask_engine()["worker"]
        try:
            pooled, has_stopped = self.hold_through_pool(), self.notices()["serve"]()
            until("the HTTP server has ended", lambda: not status(self.a.engine, "/"))
            time.sleep(0.5)
            assert status(self.a.gate, "/readyz") == 503
        finally:
            os.kill(worker, signal.SIGKILL)
        until("serve stops", has_stopped)
        self.a.start(FOR_EVER)
        self.finishes_on(self.a, pooled)

    def an_engine_that_cannot_abort_loses_no_request(self) -> None:
        """The second has lost its worker, as when every process is signalled, so waiting for its requests is useless."""
        self.b.start(FOR_EVER)
        for stop_wait in "0s", FOR_EVER:
            self.user.run("drain", "--run", self.b.sockets.resolve())
            self.a.start(stop_wait)
            worker = self.a.ask_engine("/status/404")["worker"]
            direct, pooled, has_stopped = self.a.hold(self.a.gate), self.hold_through_pool(), self.notices()["serve"]()
            if stop_wait == FOR_EVER:
                os.kill(worker, signal.SIGTERM)
            reply = direct.reply()
            assert finish_reason(reply) == "abort" and not reply.json()["text"], reply
            self.finishes_on(self.b, pooled)
            until("serve stops", has_stopped)

    def a_reload_is_not_a_loss_of_the_worker(self) -> None:
        """The worker detaches in both cases. The second one dies during its reload, which must still be noticed."""
        for version, dies in zip(series("lr1e-6/bf16", 3)[1:], (False, True), strict=True):
            self.a.start(FOR_EVER, "--opaque", "model.layers.0.self_attn.q_proj.weight")
            worker, held, has_stopped = self.a.ask_engine()["worker"], self.a.hold(self.a.gate), self.notices()["serve"]()
            self.a.await_drain()
            freeze(worker)
            try:
                self.user.run("seed", "publish", version, "--run", self.trainer.sockets.resolve())
                until("the worker is told to reload", lambda: not self.a.engine_status()["ranks"])
                time.sleep(0.5)
                assert not held.has_reply()
            finally:
                os.kill(worker, signal.SIGKILL if dies else signal.SIGCONT)
            if not dies:
                self.a.serving(1)
                self.a.release()
            assert finish_reason(held.reply()) == ("abort" if dies else "stop")
            until("serve stops", has_stopped)

    def a_restart_hands_over_too(self) -> None:
        self.a.output.write_text("")
        self.a.start(FOR_EVER)
        until("serve has seen its engine", lambda: "godwit: serving" in self.a.output.read_text())
        held = self.a.hold(self.a.gate)
        os.kill(self.a.ask_engine()["worker"], signal.SIGTERM)
        assert finish_reason(held.reply()) == "abort"

    def a_pool_lets_its_requests_finish(self) -> None:
        self.user.run("down", "--name", "b")
        self.a.start(FOR_EVER)
        set_stop_wait(self.trainer, FOR_EVER)
        held, down = self.hold_through_pool(), begin_down(self.trainer)
        until("the pool is out of service", lambda: status(self.pool, "/health") == 503)
        assert [status(self.pool, *call) for call in (("/generate", {}), ("/livez",), ("/v1/loads",))] == [503, 200, 200]
        self.a.release()
        assert finish_reason(held.reply()) == "stop" and down.wait(120) == 0

    def a_drain_by_hand_outlasts_the_engine(self) -> None:
        self.a.start(FOR_EVER)
        self.user.run("drain", "--run", self.a.sockets.resolve())
        self.a.serve.send_signal(signal.SIGINT)
        self.a.serve.wait(120)
        assert b"drained" in Request(self.a.gate, "/generate", {}).reply().body
        self.user.run("drain", "--undo", "--run", self.a.sockets.resolve())
        assert b"drained" not in Request(self.a.gate, "/generate", {}).reply().body


def all_ways_of_stopping() -> None:
    with User() as user:
        story = Story(user)
        for part in (story.requests_finish_first, story.an_idle_host_does_not_wait, story.a_second_signal_stops_at_once,
                     story.a_drain_by_hand_outlasts_the_engine, story.a_request_outlasts_a_restart_of_the_only_engine,
                     story.the_rest_is_handed_over,
                     story.an_engine_that_cannot_abort_loses_no_request, story.a_reload_is_not_a_loss_of_the_worker,
                     story.a_restart_hands_over_too, story.a_pool_lets_its_requests_finish):
            if sys.argv[1:] and part.__name__ not in sys.argv:
                continue
            part()
            print(f"- {part.__name__.replace('_', ' ')}")


if __name__ == "__main__":
    main(lambda: apart(all_ways_of_stopping))
