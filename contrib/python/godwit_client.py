"""The rollout client's side of Godwit's gate: which policy versions a request accepts, and which one answered.

Needs nothing but Python 3.9, and works with any HTTP client: see contrib/python/README for OpenAI's. What travels is in
proto/GATE.md. Importing it exempts loopback addresses from the environment's HTTP proxy (bypass_proxies).
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import random
import re
import time
import urllib.parse
import urllib.request
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

__all__ = ["Accept", "Stamp", "StampReader", "again", "again_async", "bypass_proxies", "pause", "urlopen", "watch"]

T = TypeVar("T")
_RUN_SHARED_DIGITS = 24
"""A run's IDs in its precisions differ only after these digits, and a request may name any of them."""


@dataclass(frozen=True)
class Accept:
    """The versions that a request accepts. What is not given does not matter."""

    run: str | None = None
    """Its id in hexadecimal, or the first digits (4 and more)."""
    min: int | None = None
    max: int | None = None
    exact: int | None = None
    max_lag: int | None = None
    """At most so many versions behind the newest."""
    wait: float | None = None
    """Seconds that the gate may hold the request until such a version is served."""
    single: bool = False
    """All tokens by one version."""

    def body(self) -> dict[str, dict[str, Any]]:
        """The member for the request's JSON body; OpenAI's client takes it as extra_body."""
        words = {"run": self.run, "min_version": self.min, "max_version": self.max, "exact_version": self.exact,
                 "max_lag": self.max_lag, "wait_ms": None if self.wait is None else round(self.wait * 1000),
                 "single": self.single or None}
        return {"weight_version": {k: v for k, v in words.items() if v is not None}}

    def headers(self) -> dict[str, str]:
        """The same as a header, for bodies that are not one's own: extra_headers. Only its second name passes SGLang's router."""
        words = {"run": self.run, "min": self.min, "max": self.max, "exact": self.exact, "max-lag": self.max_lag,
                 "wait": None if self.wait is None else f"{round(self.wait * 1000)}ms",
                 "span": "single" if self.single else None}
        text = ", ".join(f"{k}={v}" for k, v in words.items() if v is not None)
        return {"Policy-Version-Accept": text, "X-Request-Id-Policy-Version-Accept": text} if text else {}

    def takes(self, stamp: Stamp) -> bool:
        """Whether a reply kept to it. A gate's always does; a router before it may have dropped the header on the way."""
        low = stamp.version if stamp.start is None else stamp.start
        high = low if stamp.end is None else stamp.end
        least, most = (self.min, self.max) if self.exact is None else (self.exact, self.exact)
        return (stamp.run.startswith((self.run or "").lower()[:_RUN_SHARED_DIGITS]) and (least is None or low >= least)
                and (most is None or high <= most) and (not self.single or low == high)
                and (self.max_lag is None or stamp.latest is None or stamp.latest - stamp.version <= self.max_lag))


@dataclass(frozen=True)
class Stamp:
    """What a reply says of its policy: each token was computed by a version from start to end, both included."""

    run: str
    version: int
    """Served when the request was admitted, or when its kept cache was begun."""
    latest: int | None = None
    """The newest that the gate knew then."""
    start: int | None = None
    end: int | None = None
    """None until the end of the reply is read, and where it cannot say."""
    precision: str | None = field(default=None, compare=False)
    """Only a pool with declared precisions names it."""

    @staticmethod
    def of(headers: Mapping[str, str], body: Any = None) -> Stamp | None:
        """From a reply's headers and its body: a dict, or a model of OpenAI's client. None: no gate answered."""
        low = {k.lower(): v for k, v in headers.items()}
        if "policy-run" not in low:
            return None
        extra = body if isinstance(body, Mapping) else getattr(body, "model_extra", None) or {}
        latest = low.get("policy-version-latest")
        return Stamp(low["policy-run"], int(low["policy-version"]), None if latest is None else int(latest),
                     extra.get("weight_version_start"), extra.get("weight_version_end"), low.get("policy-precision"))


@dataclass
class StampReader:
    """Finds the bounds in the bytes of an event stream, however they are cut."""

    start: int | None = None
    end: int | None = None
    _line: bytes = field(default=b"", repr=False)

    _COMMENT = re.compile(rb": policy-version run=[0-9a-f]+ start=(\d+) end=(\d+)")
    _LINE_MAX = 256  # longer lines are no comment of the gate's

    def feed(self, data: bytes) -> None:
        *lines, rest = re.split(rb"[\r\n]", self._line + data)
        for line in lines:
            found = self._COMMENT.fullmatch(line)
            if found:
                self.start, self.end = int(found[1]), int(found[2])
        self._line = rest[:self._LINE_MAX]


def watch(stream: Any) -> StampReader:
    """Reads the bounds of a stream of OpenAI's client, which drops comments: call it before the first event is taken, and
    look at start and end after the last."""
    reader, response = StampReader(), stream.response
    pieces, apieces = response.iter_bytes, response.aiter_bytes

    def iter_bytes(*args: Any) -> Any:
        for piece in pieces(*args):
            reader.feed(piece)
            yield piece

    async def aiter_bytes(*args: Any) -> Any:
        async for piece in apieces(*args):
            reader.feed(piece)
            yield piece

    response.iter_bytes, response.aiter_bytes = iter_bytes, aiter_bytes
    return reader


def pause(status: int, headers: Mapping[str, str], attempt: int) -> float | None:
    """Seconds to wait before a refused request is sent again, or None: it would be refused for ever. attempt: 0 and up.

    Never sooner than the gate says, and by chance up to half as long again: many clients are refused at the same moment,
    and would come back at the same moment.
    """
    low = {k.lower(): v for k, v in headers.items()}
    hint = None
    for name, unit in (("retry-after-ms", 0.001), ("retry-after", 1.0)):
        if hint is None and re.fullmatch(r"\d+(\.\d+)?", low.get(name, "")):
            hint = float(low[name]) * unit
    should = low.get("x-should-retry")
    if should == "false" or (should != "true" and hint is None and status not in (429, 502, 503)):
        return None
    if hint is None:
        hint = min(0.5 * 2 ** min(attempt, 10), 20)
    return max(hint, 0.05) * (1 + random.random() / 2)


def _pause_after(error: Exception, lost: tuple[type[Exception], ...], attempt: int, end: float) -> float:
    """What to wait, or raises the error again. Clients differ in where an error keeps the reply."""
    reply = getattr(error, "response", None)
    if reply is None:
        reply = error
    status = getattr(reply, "status_code", None) or getattr(reply, "code", None)
    seconds = None
    if isinstance(status, int):
        seconds = pause(status, getattr(reply, "headers", None) or {}, attempt)
    elif isinstance(error, lost):
        seconds = pause(503, {}, attempt)
    if seconds is None or time.monotonic() + seconds > end:
        raise error
    return seconds


def again(call: Callable[[], T], seconds: float = 60, lost: tuple[type[Exception], ...] = (ConnectionError,)) -> T:
    """Calls until it succeeds, for at most that long; the last error where it does not. lost: what the client raises where no
    reply came. Turn the client's own retries off (OpenAI(max_retries=0)): they all wait the same time."""
    attempt, end = 0, time.monotonic() + seconds
    while True:
        try:
            return call()
        except Exception as error:
            wait = _pause_after(error, lost, attempt, end)
        time.sleep(wait)
        attempt += 1


async def again_async(call: Callable[[], Awaitable[T]], seconds: float = 60,
                      lost: tuple[type[Exception], ...] = (ConnectionError,)) -> T:
    """The same for coroutines."""
    attempt, end = 0, time.monotonic() + seconds
    while True:
        try:
            return await call()
        except Exception as error:
            wait = _pause_after(error, lost, attempt, end)
        await asyncio.sleep(wait)
        attempt += 1


def _loopback_host(url: str) -> str | None:
    """Returns the URL's host if it is this machine. A connection to 0.0.0.0 goes to loopback too."""
    host = urllib.parse.urlsplit(url).hostname or ""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host if host.rstrip(".").rpartition(".")[2] == "localhost" else None
    address = getattr(address, "ipv4_mapped", None) or address
    return host if address.is_loopback or address.is_unspecified else None


def bypass_proxies(*urls: str) -> None:
    """If the environment names a proxy, adds the usual loopback addresses, and those in `urls`, to no_proxy. A proxy cannot reach
    this machine's loopback, and that variable is the one setting that urllib, requests, httpx and aiohttp all read."""
    proxies = urllib.request.getproxies_environment()
    exempt = [name.strip() for name in proxies.get("no", "").split(",") if name.strip()]
    if proxies.keys() & {"http", "https", "all"} and exempt != ["*"]:
        hosts = ["localhost", "127.0.0.1", "::1", "0.0.0.0", *filter(None, map(_loopback_host, urls))]
        os.environ["no_proxy"] = os.environ["NO_PROXY"] = ",".join(dict.fromkeys(exempt + hosts))


def urlopen(request: urllib.request.Request, timeout: float | None) -> Any:
    """Like urllib's function, but never sends a request for a loopback address to a proxy."""
    if _loopback_host(request.full_url):
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=timeout)
    return urllib.request.urlopen(request, timeout=timeout)


bypass_proxies()
