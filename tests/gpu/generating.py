"""Keeps an engine generating, and measures what an update takes from it by the times of one stream's tokens."""

from __future__ import annotations

import http.client
import json
import socket
import threading
import time
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

from fleet import JSON, MODEL
from stage import Stage


class Cost(NamedTuple):
    token_s: float
    longest_gap_s: float
    lost_s: float
    """The length of the update, less the time that its tokens take before and after it."""


class Generating:
    """The requests run from `start` to `stop`. One that fails, or ends early, is an error."""

    def __init__(self, stage: Stage, port: int) -> None:
        self._port = port
        self._streams, self._max_tokens, self._sample = (2, 200, 20) if stage.options.rehearse else (16, 8000, 100)
        self._threads: list[threading.Thread] = []
        self._connections: list[socket.socket] = []
        self._times: list[float] = []
        self._errors: list[str] = []
        self._is_stopping = False

    def _request(self, number: int) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", self._port)
        connection.request("POST", "/v1/completions", json.dumps({
            "model": MODEL, "prompt": [5, 6, 7, 8 + number], "max_tokens": self._max_tokens, "ignore_eos": True,
            "stream": not number, "return_token_ids": True}), JSON)
        self._connections.append(connection.sock.dup())
        if self._is_stopping:
            return connection.close()
        with connection.getresponse() as reply:
            assert reply.status == 200, f"the status {reply.status}: {reply.read(500)!r}"
            tokens = 0
            for line in reply:
                if (text := line.removeprefix(b"data: ")).startswith(b"{"):
                    count = sum(len(choice.get("token_ids") or ()) for choice in json.loads(text)["choices"])
                    tokens += count
                    self._times += [time.monotonic()] * (0 if number else count)
        assert tokens == self._max_tokens, f"a reply of {tokens} tokens instead of {self._max_tokens}"

    def _keep_requesting(self, number: int) -> None:
        try:
            while not self._is_stopping:
                self._request(number)
        except Exception as error:
            if not self._is_stopping:
                self._errors.append(repr(error))

    def _next_tokens(self) -> list[float]:
        first = len(self._times)
        while len(self._times) <= first + self._sample:
            assert not self._errors, f"a request has failed: {self._errors[0]}"
            time.sleep(0.01)
        return self._times[first:first + self._sample + 1]

    def start(self) -> None:
        """Returns when all requests are decoding, and a token's usual time is known."""
        self._times, self._is_stopping = [], False
        self._threads = [threading.Thread(target=self._keep_requesting, args=(n,), daemon=True) for n in range(self._streams)]
        for thread in self._threads:
            thread.start()
        self._next_tokens()
        self._before = self._next_tokens()

    def stop(self) -> Cost:
        """Returns the cost of what has happened since `start` returned, when the engine is idle again."""
        self._next_tokens()  # Work that follows an update belongs to it.
        after = self._next_tokens()
        self._is_stopping = True
        for connection in self._connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        while self._connections:
            self._connections.pop().close()
        time.sleep(0.2)  # The engine drops the requests.
        token_s = (self._before[-1] - self._before[0] + after[-1] - after[0]) / (2 * self._sample)
        during = [self._before[-1], *(moment for moment in self._times if self._before[-1] < moment <= after[0])]
        return Cost(token_s, max(b - a for a, b in pairwise(during)), during[-1] - during[0] - token_s * (len(during) - 1))
