#!/usr/bin/python3
"""What the pool and the gates promise holds across aborts, lost islands, restarts and full engines."""

from __future__ import annotations

import json
import os
import select
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from harness import BUILD, Asked, Fleet, Reply, ask, body_of, error_of, in_order, main, write

COMPLETIONS, CHAT, MESSAGES, RESPONSES = "/v1/completions", "/v1/chat/completions", "/v1/messages", "/v1/responses"
TOKENS = 9
WORKS, FULL, HANGS = range(3)  # states of the disk in faults.c


def is_pending(request: Asked) -> bool:
    return not select.select([request.http.sock], [], [], 0)[0]


def outcome(reply: Reply) -> str:
    """What a client makes of the reply, unless it counts the tokens and finds it cut."""
    if error_of(reply):
        assert not reply.whole if reply.events else reply.status >= 500, reply
        return "error"
    assert reply.status == 200 and reply.whole, reply
    if b'"abort"' in reply.body:
        return "abort"
    return "whole" if len(reply.versions()) == TOKENS else "cut"


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.first, self.second = (self.add_gated(name, "eu", "sglang") for name in ("first", "second"))
        self.engine_options = ["--keeps-kv-cache"]
        self.first.set("host", stop_wait="1s")
        self.add_pool(update_share="50", root=str(self.root))
        self.start_pool()

    def call(self, path: str, status: int = 200, port: int = 0, **body: object) -> Reply:
        reply = ask(port or self.port, json.dumps(body).encode(), path=path)
        assert reply.status == status, (path, reply)
        return reply

    def is_paused(self) -> bool:
        return bool(ask(self.port, path="/is_paused", method="GET").json()["is_paused"])

    def restart(self, ready: int = 2) -> None:
        self.trainer.kill()
        self.trainer.start()
        self.wait("both islands are back", 60, lambda: self.metric("islands") == 2)
        self.wait_ready(ready)

    @contextmanager
    def only_first(self) -> Iterator[None]:
        self.second.drain()
        self.wait_ready(1)
        yield
        self.second.drain("--undo")
        self.wait_ready(2)

    def hold(self, *cases: tuple[int, str, bool]) -> list[Asked]:
        """Each case is a port, a route and whether to stream. The first island stops in the middle of them."""
        engine = self.scripted[self.first]
        engine.tell("holds 1")
        before = engine.lines().count("held")
        with self.only_first():
            asked = [Asked(port, body_of("hold=3", TOKENS, stream), path=path) for port, path, stream in cases]
            self.wait("all requests are held", 60, lambda: engine.lines().count("held") == before + len(cases))
        return asked

    def hand_over(self, expected: dict[tuple[int, str, bool], str]) -> None:
        asked = self.hold(*expected)
        self.first.stop()
        found = dict(zip(expected, (outcome(request.reply()) for request in asked)))
        assert found == expected, found
        self.scripted.pop(self.first).stop()
        self.start_island(self.first)
        self.wait_ready(2)

    def through_the_pool(self) -> dict[tuple[int, str, bool], str]:
        return {(self.port, CHAT, False): "whole", (self.port, MESSAGES, False): "whole", (self.port, "/api/chat", False): "whole",
                (self.port, MESSAGES, True): "error", (self.port, RESPONSES, False): "error"}

    # The steps, in order.

    def a_handover_cuts_no_reply_in_silence(self) -> None:
        gate = self.gates[self.first]
        self.hand_over(self.through_the_pool() | {(gate, path, stream): "abort" if path == CHAT else "error"
                                                  for path in (CHAT, MESSAGES, RESPONSES) for stream in (False, True)})

    def an_abort_shows_on_every_route(self) -> None:
        gate = self.gates[self.first]
        cases = [(port, path, stream) for port in (self.port, gate) for path in (COMPLETIONS, MESSAGES) for stream in (False, True)]
        for port, call in (gate, "/abort_request"), (self.port, "/abort_request"), (self.port, "/pause_generation"):
            asked = self.hold(*cases)
            self.call(call, port=port, abort_all=True)
            for (_, path, _), reply in zip(cases, map(Asked.reply, asked)):
                assert outcome(reply) == ("abort" if path == COMPLETIONS else "error"), (call, path, reply)
                assert len(reply.versions()) == 3 if path == COMPLETIONS else b"RequestAborted" in reply.body, reply
        self.call("/continue_generation")

    def an_abort_that_is_refused_or_means_others_ends_nothing(self) -> None:
        gate, engine = self.gates[self.first], self.scripted[self.first]
        for status, body in (401, {"abort_all": True}), (202, {"rid": "another"}):
            engine.tell(f"route /abort_request {status}")
            engine.tell("pause")
            number = next(self.ids)
            asked = Asked(gate, body_of(f"id={number}", TOKENS), path=MESSAGES)
            engine.heard(f"took {number} ")
            self.call("/abort_request", status, gate, **body)
            engine.tell("resume")
            assert outcome(asked.reply()) == "whole"
        engine.tell("route /abort_request 200")

    def a_pause_waits_for_the_requests_of_a_lost_island(self) -> None:
        asked = self.hold((self.port, CHAT, False), (self.port, MESSAGES, False))
        self.second.drain()
        self.wait_ready(1)
        pause = Asked(self.port, path="/pause?mode=wait")
        self.wait("the pause", 60, self.is_paused)
        late = Asked(self.port, body_of("", TOKENS))
        self.kill_island(self.first)
        self.wait("all wait for an island", 60, lambda: self.metric("waiting") == 3)
        self.call("/pause?mode=keep")  # This is saved after the first call, whose answer would have come by now.
        assert is_pending(pause)
        self.second.drain("--undo")
        assert pause.reply().status == 200 and not any(map(is_pending, asked)) and is_pending(late)
        self.call("/resume")
        assert [outcome(request.reply()) for request in (*asked, late)] == ["whole"] * 3
        self.start_island(self.first)
        self.wait_ready(2)

    def so_does_a_pool_that_is_stopping(self) -> None:
        asked, = self.hold((self.port, CHAT, False))
        self.second.drain()
        self.wait_ready(1)
        self.kill_island(self.first)
        self.wait("it waits for an island", 60, lambda: self.metric("waiting") == 1)
        with ThreadPoolExecutor() as threads:
            stopped = threads.submit(self.trainer.stop)
            self.wait("the pool waits", 60, lambda: self.trainer.log_has("stop_waits"))
            self.second.drain("--undo")
            assert outcome(asked.reply()) == "whole"
            stopped.result()
        self.trainer.start()
        self.start_island(self.first)
        self.wait_ready(2)

    def promises_survive_a_restart(self) -> None:
        self.scripted[self.first].tell("holds 1")
        lagging = Asked(self.gates[self.first], body_of("hold=3", TOKENS), "exact=0", timeout=300)
        self.scripted[self.first].heard("held")
        write(self.root / "pulls/weight_v000001", 1)
        self.call("/pull_weights", source_dir="pulls", target_version=1, local_checkpoint_dir="/local")
        self.call("/pause?mode=keep")
        self.restart(ready=1)
        held = Asked(self.port, body_of(""))
        self.wait("the request waits", 60, lambda: self.metric("waiting") == 1)
        assert self.is_paused() and is_pending(lagging)
        self.call("/update_weights_from_disk", model_path="/local", weight_version="1")
        self.call("/resume")
        assert {reply.stamp() for reply in [held.reply(), *(ask(self.port, body_of("")) for _ in range(8))]} == {(1, 1)}
        lagging.leave()
        self.restart()
        assert not self.is_paused()

    def a_rewind_ends_them(self) -> None:
        self.call("/pause?mode=keep")
        self.trainer.call("seed", "publish", str(write(self.root / "again", 0)), "--version", "0", "--rewind", "--policy", self.policy)
        self.restart()
        assert ask(self.port, body_of("")).stamp() == (0, 0)
        self.call("/pause?mode=keep")
        self.restart()
        assert self.is_paused()

    def an_island_that_is_never_used_is_named(self) -> None:
        """A request at its gate keeps the first island from committing, while the pool confirms version after version."""
        self.trainer.set("limits", stall="2s")
        self.trainer.write_conf()
        self.trainer.call("config", "reload")
        self.call("/resume")
        engine = self.scripted[self.first]
        engine.tell("holds 1")
        before = engine.lines().count("held")
        lagging = Asked(self.gates[self.first], body_of("hold=3", TOKENS), "exact=0", timeout=300)
        self.wait("it is held", 60, lambda: engine.lines().count("held") > before)

        def is_named() -> bool:
            self.version += 1
            self.call("/update_weights_from_disk", model_path=str(write(self.root / f"v{self.version}", self.version)))
            assert ask(self.port, body_of("")).headers["policy-island"] == "second"
            code, text = self.pool_trouble() or ("", "")
            return code == "island_unused" and text.startswith("first ")

        self.wait("the island is named", 60, is_named, every=0.5)
        lagging.leave()
        self.wait_ready(2)
        self.wait("health is content", 60, lambda: not self.pool_trouble(), every=0.3)
        self.call("/pause?mode=keep")

    def a_promise_that_cannot_be_saved_fails(self) -> None:
        def disk(state: int) -> None:
            with faults.open("r+b") as file:
                os.pwrite(file.fileno(), bytes([state]), 8)

        faults = self.root / "faults"
        faults.write_bytes(bytes(32))
        self.trainer.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={faults}",
                               "GW_FULL_PATH=slots/.pool."]
        self.trainer.set("pool", hang_timeout="4s")
        self.restart()
        disk(FULL)
        self.call("/pause?mode=keep")  # The pool is paused already, so this needs no disk.
        for _ in range(2):  # The second changes nothing, but a restart would still bring the pause back.
            assert "slots/" in self.call("/resume", 500).json()["message"]
        for mode in "keep", "wait", "abort":
            self.call(f"/pause?mode={mode}", 500)
            assert not self.is_paused()
        running, = self.hold((self.port, CHAT, False))
        waiting = Asked(self.port, path="/pause?mode=wait")
        self.wait("the pause", 60, self.is_paused)
        self.call("/pause?mode=keep", 500)
        assert self.is_paused()  # Only the last call that wants the pause takes it back.
        running.leave()
        assert waiting.reply().status == 500 and not self.is_paused()
        disk(WORKS)
        self.call("/resume")
        self.trainer.set("pool", update_timeout="1s")
        self.restart()
        assert not self.is_paused()
        disk(HANGS)
        self.call("/resume")
        self.call("/pause?mode=keep", 504)
        assert not self.is_paused()
        self.call("/resume", 504)  # The write of the pause may yet succeed.
        disk(WORKS)
        self.wait("the disk has caught up", 60, lambda: ask(self.port, path="/resume").status == 200)
        self.trainer.before = []
        self.restart()
        assert not self.is_paused()

    def a_full_engine_is_not_ejected_but_one_that_hangs_is(self) -> None:
        engine = self.scripted[self.first]
        engine.tell("slots 2")
        for hangs in False, True:
            engine.tell(f"route /generate {0 if hangs else 200}")
            with self.only_first():
                asked = [Asked(self.port, body_of(f"late={0 if hangs else 8000}"), path="/generate") for _ in range(2)]
                self.wait("they are sent", 60, lambda: self.metric("in_flight") == 2)
            assert {request.reply().headers["policy-island"] for request in asked} == {"second" if hangs else "first"}
            assert self.trainer.await_log("island_ejected") if hangs else not self.trainer.log_has("island_ejected")


def test() -> None:
    with Story() as s:
        s.first.set("gate", drain="10m")
        in_order(s.a_handover_cuts_no_reply_in_silence, s.an_abort_shows_on_every_route,
                 s.an_abort_that_is_refused_or_means_others_ends_nothing, s.a_pause_waits_for_the_requests_of_a_lost_island,
                 s.so_does_a_pool_that_is_stopping, s.promises_survive_a_restart, s.a_rewind_ends_them,
                 s.an_island_that_is_never_used_is_named, s.a_promise_that_cannot_be_saved_fails,
                 s.a_full_engine_is_not_ejected_but_one_that_hangs_is)


if __name__ == "__main__":
    main(test)
