"""A client of the gate's tests: one request a connection, and what came of it, cut or whole."""

from __future__ import annotations

import http.client
import json
import select
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes
    whole: bool
    events: list[str] = field(default_factory=list)

    def json(self) -> Any:
        return json.loads(self.body)

    def error(self) -> dict[str, Any]:
        return dict(self.json()["error"])

    def versions(self) -> list[int]:
        """The engine's true version at each token."""
        if self.events:
            return [json.loads(e[6:])["version"] for e in self.events if e.startswith("data: {\"id")]
        return list(self.json()["versions"])

    def stamp(self) -> tuple[int, int]:
        """What the gate says of them at the end."""
        if not self.events:
            return self.json()["weight_version_start"], self.json()["weight_version_end"]
        line, = [e for e in self.events if e.startswith(": policy-version ")]
        words = dict(w.split("=") for w in line.split()[2:])
        return int(words["start"]), int(words["end"])


def body_of(prompt: str, tokens: int = 1, stream: bool = False, **more: Any) -> bytes:
    doc: dict[str, Any] = {"model": "fake", "prompt": prompt, "max_tokens": tokens, "temperature": 0.7, **more}
    if stream:
        doc["stream"] = True
    return json.dumps(doc, separators=(",", ":")).encode()


class Asked:
    """A request that is on its way."""

    def __init__(self, port: int, body: bytes = b"", accept: str = "", path: str = "/v1/completions", method: str = "POST",
                 timeout: float = 30, more_headers: dict[str, str] | None = None) -> None:
        self.http = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)
        headers = {"Content-Type": "application/json", **(more_headers or {})}
        if accept:
            headers["Policy-Version-Accept"] = accept
        self.http.request(method, path, body or None, headers)

    def reply(self) -> Reply:
        """All of it; status 0 where the connection ended before a reply began."""
        try:
            r = self.http.getresponse()
        except (http.client.HTTPException, ConnectionError):
            return Reply(0, {}, b"", False)
        try:
            body, whole = r.read(), True
        except http.client.IncompleteRead as e:
            body, whole = e.partial, False
        except ConnectionError:
            body, whole = b"", False
        self.http.close()
        headers = {k.lower(): v for k, v in r.getheaders()}
        events = [e for e in body.decode().split("\n") if e] if "event-stream" in headers.get("content-type", "") else []
        return Reply(r.status, headers, body, whole, events)

    def has_reply(self) -> bool:
        return bool(select.select([self.http.sock], [], [], 0)[0])

    def leave(self) -> None:
        self.http.close()


def ask(port: int, body: bytes = b"", accept: str = "", path: str = "/v1/completions", method: str = "POST") -> Reply:
    return Asked(port, body, accept, path, method).reply()


class Request(Asked):
    """A request that is on its way to any address, with any headers."""

    def __init__(self, address: tuple[str, int], path: str, body: object = None, **headers: str) -> None:
        self.http = http.client.HTTPConnection(*address, timeout=120)
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body)
        self.http.request("GET" if body is None else "POST", path, encoded,
                          {name.replace("_", "-"): value for name, value in headers.items()})


def finish_reason(reply: Reply) -> str:
    doc = reply.json()
    return doc["choices"][0]["finish_reason"] if "choices" in doc else doc["meta_info"]["finish_reason"]["type"]


def error_of(r: Reply) -> str:
    """The message of an error reply or of a stream's last event, or an empty string."""
    try:
        return str(json.loads(r.events[-1].removeprefix("data: ") if r.events else r.body)["error"]["message"])
    except (ValueError, KeyError, TypeError):
        return ""


def fetch(address: str, path: str, body: bytes | None = None, **headers: str) -> Reply:
    c = http.client.HTTPConnection(address, timeout=60)
    try:
        c.request("POST" if body else "GET", path, body, headers)
        r = c.getresponse()
        return Reply(r.status, {k.lower(): v for k, v in r.getheaders()}, r.read(), True)
    finally:
        c.close()


def samples(text: bytes) -> dict[str, float]:
    """Returns the values of /metrics by their names and labels."""
    return {k: float(v) for k, v in (line.rsplit(" ", 1) for line in text.decode().splitlines() if line[0] != "#")}


def pack(value: Any) -> bytes:
    """The msgpack that frames are made of (proto/MESSAGES.md), in its longest forms."""
    if isinstance(value, bool):
        return b"\xc3" if value else b"\xc2"
    if isinstance(value, int):
        return b"\xd3" + value.to_bytes(8, "big", signed=True) if value < 0 else b"\xcf" + value.to_bytes(8, "big")
    if isinstance(value, str):
        return b"\xdb" + len(value.encode()).to_bytes(4, "big") + value.encode()
    if isinstance(value, bytes):
        return b"\xc6" + len(value).to_bytes(4, "big") + value
    return b"\xdd" + len(value).to_bytes(4, "big") + b"".join(pack(v) for v in value)
