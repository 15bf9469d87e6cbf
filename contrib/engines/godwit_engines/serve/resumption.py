"""Lets a pool move a chat completion to another engine (proto/POOL.md, "Chat completions").

The engine reports each step of the generation. Given those steps, another engine takes the request as if it had been preempted
after them, so its sampler, grammar and detokenizer go on where the first ones stopped. Its parsers for reasoning and tool calls
are fed the same pieces of text again, and the events that they make of them are dropped, because the client has those.
"""

from __future__ import annotations

import hashlib
import json
from array import array
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import aclosing
from typing import Any

from .prompt_clock import PromptClock
from ..base.versions import parse

__all__ = ["KEY", "Intercepted", "Resumption", "check_tokens"]

KEY = "godwit_resume"
"""Names the steps in a request, a step in a whole reply, and the token ids on their way to the scheduler."""


def check_tokens(tokens: Any, vocabulary: int, max_tokens: int) -> None:
    """The scheduler calls this, because a token that the model does not have would end the engine."""
    if not isinstance(tokens, list) or len(tokens) >= max_tokens or not all(type(t) is int and 0 <= t < vocabulary for t in tokens):
        raise ValueError(f"{KEY} must have fewer than {max_tokens} token ids, each from 0 to {vocabulary - 1}")


def _comment(step: dict[str, Any]) -> str:
    return f": resume {json.dumps(step, separators=(',', ':'))}\n\n"


class Intercepted:
    """Stands for an object, except for the given methods."""

    def __init__(self, target: Any, **methods: Callable[..., Any]) -> None:
        vars(self).update(methods, _target=target)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)


class Resumption:
    """One chat request of a pool. `tokens` is the output that earlier engines have computed."""

    def __init__(self, steps: Any) -> None:
        try:
            self._steps = [(list(array("q", step["token_ids"])), int(step["characters"])) for step in steps or ()]
            self._first: dict[str, Any] = steps[0] if steps else {}
            self.clock = PromptClock(self._first.get("clock"))
        except (TypeError, KeyError, ValueError, OverflowError):
            raise ValueError(f"{KEY} must be a list of the steps that an engine has reported") from None
        self.tokens: list[int] = []
        self.count = self.characters = 0
        self._needs = ""
        self.id = self._earlier = self._latest = self._last = ""
        self._is_replaying = False

    def begin(self, prompt: list[int] | str, *setup: object, stream_parsers: Iterable[object] = ()) -> None:
        """Takes over the earlier tokens and their request's id, unless the request has to start afresh.

        `setup` is the engine's release and then its parsers. A whole reply is parsed only
        once, so it needs only the same prompt. The parsers that a stream uses must make the same events of the earlier steps again."""
        data = prompt.encode(errors="replace") if isinstance(prompt, str) else array("q", prompt).tobytes()
        parsers = [parser for parser in stream_parsers if parser]
        needed = parsers and [parse(str(setup[0])) or setup[0], *parsers]
        self._needs = hashlib.sha256(repr(needed).encode() + data).hexdigest()[:32]
        if self._first.get("needs") == self._needs:
            self.tokens, self.id = [token for tokens, _ in self._steps for token in tokens], str(self._first.get("id"))

    def replay(self) -> Iterator[tuple[int, int, int, int]]:
        """Yields where each earlier step starts and ends in the tokens, and in the text."""
        self._is_replaying = True
        for tokens, characters in self._steps:
            yield self.count, self.count + len(tokens), self.characters, self.characters + characters
            self.count, self.characters = self.count + len(tokens), self.characters + characters
        self._is_replaying = False

    def step(self, tokens: list[int], characters: int = 0) -> dict[str, Any]:
        step: dict[str, Any] = {"start": self.count, "token_ids": tokens, "characters": characters}
        step |= {} if self.count else {"needs": self._needs, "id": self.id} | self.clock.report()
        self.count, self.characters = self.count + len(tokens), self.characters + characters
        return step

    def note(self, tokens: list[int], characters: int, is_last: bool) -> None:
        """Call it before a stream's parsers get a step. The last one is reported only at the end, for its count."""
        self._earlier, self._latest = self._earlier + self._latest, ""
        if is_last:
            self._last = _comment(self.step(tokens, characters) | {"is_last": True})
        elif tokens:
            self._latest = _comment(self.step(tokens, characters))

    async def relay(self, events: AsyncGenerator[str, None]) -> AsyncGenerator[str, None]:
        """`events` has an item with the role, and then at most one for each step. A step's comment follows its events."""
        async with aclosing(events):
            is_first = True
            async for event in events:
                is_new = not self._is_replaying or event.startswith('data: {"error"')
                if is_first:
                    yield _comment({"start": len(self.tokens)}) + (event if is_new else "")
                elif event.startswith("data: [DONE]"):
                    yield self._earlier + self._last + event
                elif is_new:
                    text, self._earlier, self._latest = self._earlier + event + self._latest, "", ""
                    yield text
                is_first = False
