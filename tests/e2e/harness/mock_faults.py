"""What tests do to the mock engine: they hold its requests, watch them, replace its answers, and crash it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any

from .commands import Json
from .mock_engine import Call, Generation, MockEngine, encode

# A crash ends the whole process, vLLM's core, whose server then sends errors, or SGLang's scheduler, whose server falls silent.
PROCESS, CORE, SCHEDULER = 900001, 900002, 900003
ERROR = {"error": {"message": "The server had an error", "type": "InternalServerError", "param": None, "code": 500}}


@cache
def pattern(size: int) -> str:
    return "".join(f"{i:015d}," for i in range(size // 16))


class Crashed(Exception):
    """The request has got all the answer that a crashed engine gives."""


class FaultyEngine(MockEngine):
    """A request with "hold" waits after one token for release(). One with "size" gets the text pattern(size)."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        self.answers: dict[str, Json | bytes] = {}  # These routes get this reply.
        self.abort_status, self.key, self.dead, self.is_deadlocked = 200, "", 0, False
        self.running: set[Generation] = set()  # These are being held.
        self.seen: list[tuple[Json, dict[str, str]]] = []
        self.paths: set[str] = set()
        self.left = self.furthest = 0  # They count the clients that have left, and the most bytes that one reply has sent.
        super().__init__(*arguments, **named)

    def release(self) -> None:
        for generation in list(self.running):
            generation.wake.set()

    def die(self, how: int) -> None:
        """0 brings the engine back."""
        self.dead = how
        if how:
            self.release()

    def hold(self, generation: Generation) -> None:
        self.running.add(generation)
        try:
            while not self.dead and not generation.wake.wait(0.1):
                if generation.call.has_client_left():
                    self.left += 1
                    raise ConnectionAbortedError
            dead = self.dead
        finally:
            self.running.discard(generation)
        if dead:
            self.fail(generation.call)

    def fail(self, call: Call) -> None:
        while self.dead == SCHEDULER:
            time.sleep(0.02)
        if self.dead == CORE and call.is_streaming:
            for line in b"data: " + encode(ERROR), b"data: [DONE]", b"":
                call.event(line)
        elif self.dead == CORE:
            call.reply(ERROR, 503 if call.route == "/health" else 500)
        else:
            call.close_connection = True
        raise Crashed

    def answer(self, call: Call) -> None:
        if self.key and call.headers.get_all("Authorization") != [f"Bearer {self.key}"]:
            return call.reply({}, 401)
        self.paths.add(call.path)
        with suppress(Crashed):
            if self.dead:
                self.fail(call)
            elif call.route in self.answers:
                call.reply(self.answers[call.route])
            else:
                super().answer(call)

    def abort(self, call: Call) -> None:
        """It also takes the beginning of an id, which SGLang does only with several tokenizer workers."""
        if rid := call.body.get("rid"):
            call.body["rid"] = next((each.id for each in list(self.generations) if each.id.startswith(rid)), rid)
        return super().abort(call) if self.abort_status == 200 else call.reply({}, self.abort_status)

    def compute(self, generation: Generation) -> Iterator[int]:
        self.seen.append((generation.body, dict(generation.call.headers)))
        if is_slow := generation.body.get("text") == "keepalive":
            generation.call.event(b": keep-alive")
        if self.is_deadlocked or is_slow:
            self.hold(generation)
        yield 1
        if generation.body.get("hold"):
            self.hold(generation)

    def describe(self, generation: Generation, new: list[int], reason: str | None) -> Json:
        return super().describe(generation, new, reason) | ({"text": pattern(size)} if (size := generation.body.get("size")) else {})

    def send(self, call: Call, content: bytes) -> None:
        for at in range(0, len(content), 1 << 16):
            sent = at + call.wfile.write(content[at:at + (1 << 16)])
            self.furthest = max(self.furthest, sent)
