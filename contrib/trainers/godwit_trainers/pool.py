"""A client of the pool, the one endpoint for all islands."""

from __future__ import annotations

import contextlib
import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from godwit import Published
from godwit_client import bypass_proxies, urlopen


class Pool:
    """`url` is http://HOST:PORT of pool.listen, and `token_file` holds the token if the pool asks for one."""

    def __init__(self, url: str, token_file: str | None = None, timeout: float = 600) -> None:
        self.url, self._token_file, self._timeout = url.rstrip("/"), token_file, timeout
        bypass_proxies(url)
        self._headers: dict[str, str] = {}
        self._read_token()

    def _read_token(self) -> None:
        if self._token_file:
            self._headers["Authorization"] = f"Bearer {Path(self._token_file).read_text('utf-8-sig').strip()}"

    @property
    def headers(self) -> dict[str, str]:
        """With the file's present token, or with the last one where the file cannot be read."""
        with contextlib.suppress(OSError):
            self._read_token()
        return self._headers

    @headers.setter
    def headers(self, headers: dict[str, str]) -> None:
        self._token_file, self._headers = None, headers

    def pause(self) -> None:
        """New requests wait from now on, and those that have begun continue."""
        self._post("/pause?mode=keep&clear_cache=false", {}, self._timeout)

    def resume(self) -> None:
        self._post("/resume", {}, self._timeout)

    def wait_served(self, done: Published) -> None:
        """Returns when pool.update_share of the islands serve the version. The others get no requests until they do.
        Only pool.update_timeout limits the wait, because the pool's answer then names the islands that are behind."""
        self._post("/update_weight_version", {"new_version": str(done.version), "abort_all_requests": False}, None)

    def _post(self, path: str, body: dict[str, Any], timeout: float | None) -> None:
        request = urllib.request.Request(self.url + path, json.dumps(body).encode(),
                                         {"Content-Type": "application/json", **self.headers})
        try:
            urlopen(request, timeout=timeout).close()
        except urllib.error.HTTPError as e:
            raise RuntimeError(f"{self.url}{path} answered {e.code}: {e.read().decode(errors='replace')}") from e
