"""HTTP routes of an engine's server."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from typing import Any

__all__ = ["Routes"]

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""The engine runs on this machine, so the environment's proxy is never the way to it."""


class Routes:
    def __init__(self, url: str, timeout: float | None = None, key: str = "") -> None:
        """`key` is sent as a bearer token with each request."""
        self._url, self._timeout = url.rstrip("/"), timeout
        self._headers = {"Content-Type": "application/json", **({"Authorization": f"Bearer {key}"} if key else {})}

    def get(self, route: str) -> Any:
        """What it answers, or an empty dictionary where it has no such route."""
        try:
            with _DIRECT.open(urllib.request.Request(self._url + route, headers=self._headers), timeout=self._timeout) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
        return {}

    def post(self, route: str, **body: Any) -> Any:
        """What it answers; urllib's error for anything but 200."""
        request = urllib.request.Request(self._url + route, json.dumps(body).encode(), self._headers, method="POST")
        with _DIRECT.open(request, timeout=self._timeout) as answer:
            text = answer.read()
        return json.loads(text) if text.startswith(b"{") else {}
