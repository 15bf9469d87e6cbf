"""A client of the pool, the one endpoint for all islands."""

from __future__ import annotations

import contextlib
import json
import logging
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

from godwit import Published
from godwit._cluster import find as find_cluster
from godwit_client import bypass_proxies, urlopen

from .waiting import explained

T = TypeVar("T")

_REPORT_S = 10
_UNKNOWN_POOL_S = 15
"""A pool that has never answered is waited for only this long, because its address may be wrong."""


def _is_disconnection(error: BaseException | None) -> bool:
    """HTTP clients wrap the error of the socket in their own."""
    return error is not None and (isinstance(error, ConnectionError) or _is_disconnection(error.__cause__ or error.__context__))


def across_restarts(call: Callable[[], T], seconds: float) -> T:
    """Repeats a call to the pool, for at most that long, while its daemon is being started again."""
    end = None
    while True:
        try:
            return call()
        except Exception as error:
            end = end or time.monotonic() + seconds
            if not _is_disconnection(error) or time.monotonic() > end:
                raise
        time.sleep(0.2)


def default_url(options: Mapping[str, Any]) -> str | None:
    """Returns the URL of the pool of the cluster that a Publisher with these options uses, if there is one."""
    if not options.get("cluster") and (options.get("daemon") or options.get("remote")):
        return None
    found = find_cluster(options.get("cluster"))
    return found.pool if found else None


def read_authorization(token_file: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {Path(token_file).read_text('utf-8-sig').strip()}"}


class Pool:
    """`url` is http://HOST:PORT of pool.listen, and `token_file` holds the token if the pool asks for one.
    The pool that `cluster` or GODWIT_CLUSTER names gets the token from there."""

    def __init__(self, url: str, token_file: str | None = None, timeout: float = 600, cluster: str | None = None) -> None:
        self.url, self._token_file, self._timeout = url.rstrip("/"), token_file, timeout
        bypass_proxies(url)
        self._headers: dict[str, str] = {}
        self._has_answered = self._has_warned = False
        self._reporting: set[str] = set()  # the paths of the reports that are unanswered
        if (found := find_cluster(cluster)) and found.pool == self.url and found.token:
            self._headers["Authorization"] = f"Bearer {found.token}"
        self._read_token()

    def _read_token(self) -> None:
        if self._token_file:
            self._headers |= read_authorization(self._token_file)

    @property
    def headers(self) -> dict[str, str]:
        """With the file's present token, or with the last one where the file cannot be read."""
        with contextlib.suppress(OSError):
            self._read_token()
        return self._headers

    @headers.setter
    def headers(self, headers: dict[str, str]) -> None:
        self._token_file, self._headers = None, headers

    def pause(self, *, ends_with_job: bool = False) -> None:
        """New requests wait from now on, and those that have begun continue.
        With `ends_with_job`, that ends when the trainer that is connected to the daemon has gone."""
        self._post("/pause?mode=keep&clear_cache=false" + "&ends_with_job=true" * ends_with_job, {}, self._timeout)

    def resume(self) -> None:
        self._post("/resume", {}, self._timeout)

    def wait_served(self, done: Published, *, begins_job: bool = False) -> None:
        """Returns when pool.update_share of the islands serve the version. The others get no requests until they do.
        Only pool.update_timeout limits the wait, because the pool's answer then names the islands that are behind.
        `begins_job` then ends a pause, which an earlier job must have left."""
        self.update(done.version)
        if begins_job:
            self.resume()

    def update(self, version: int, directory: Path | None = None, *, rewind: bool = False) -> None:
        """Waits in the same way. The pool first publishes `directory` as that version, which must be below pool.root."""
        if directory:
            self._post("/update_weights_from_disk",
                       {"model_path": str(directory.absolute()), "weight_version": str(version), "rewind": rewind}, None)
        else:
            self._post("/update_weight_version", {"new_version": str(version), "abort_all_requests": False}, None)

    def load_adapter(self, name: str, directory: Path, *, base_version: int | None = None, base_run: str = "",
                     job: str = "", version: int | None = None) -> None:
        """Publishes a PEFT directory below pool.root as that adapter, and waits for it. Its base is the newest version, unless
        one is given. The call then fails if other weights are served, or if a later job than `job` has taken over the adapter.
        `version` is its number, which may go back."""
        base = ({} if base_version is None else {"base_version": base_version}) | ({"base_run": base_run} if base_run else {})
        number = {} if version is None else {"adapter_version": version}
        self._post("/v1/load_lora_adapter", {"lora_name": name, "lora_path": str(directory.absolute()), "job": job, **base, **number},
                   None)

    def _describe(self) -> Any:
        request = urllib.request.Request(f"{self.url}/adapters", headers=self.headers)
        with across_restarts(lambda: urlopen(request, timeout=_REPORT_S), _UNKNOWN_POOL_S) as reply:
            return json.load(reply)

    def policy(self) -> str:
        return str(self._describe()["policy"])

    def adapters(self) -> dict[str, int]:
        """Returns the newest version of each of the run's adapters."""
        return {adapter["name"]: adapter["version"] for adapter in self._describe()["adapters"]}

    def wait_adapter(self, name: str, version: int) -> None:
        """Returns when pool.update_share of the islands serve that version of a published adapter, or a later one. Its name
        selects no earlier version from then on. If the engines refuse it, the error has their reason."""
        self._post("/v1/load_lora_adapter", {"lora_name": name, "adapter_version": version}, None)

    def _report(self, path: str, body: dict[str, Any]) -> None:
        """A report is dropped while the last of its kind is unanswered, and the first failure is logged."""
        def send() -> None:
            try:
                seconds = {name: float(value) for name, value in body.items() if name.endswith("_seconds")}
                urlopen(self._request(path, body | seconds), timeout=_REPORT_S).close()
            except Exception as error:
                if path == "/report_update" and getattr(error, "code", None) == 404:
                    pass  # The URL may be that of one engine, which keeps no step records.
                elif not self._has_warned:
                    logging.getLogger("godwit").warning("godwit: the pool did not take the report of a step's waits: %s", error)
                    self._has_warned = True
            self._reporting.discard(path)

        if path not in self._reporting:
            self._reporting.add(path)
            try:
                threading.Thread(target=send, name="godwit-report", daemon=True).start()
            except RuntimeError:  # The process is exiting, or has too many threads.
                self._reporting.discard(path)

    def report_step(self, step_seconds: float, waited_seconds: float, adapter: str | None = None) -> None:
        """Tells the pool how long the last step took, and how much of that the trainer waited for rollouts. It returns at once
        and never fails. Without `adapter`, the wait goes into the record of the job that has published last."""
        self._report("/report_step", {"step_seconds": step_seconds, "waited_seconds": waited_seconds, "adapter": adapter})

    def report_update(self, version: int, waited_seconds: float, adapter: str | None = None) -> None:
        """Tells the pool for how long the update to that version has held the trainer up. It returns at once and never fails."""
        self._report("/report_update", {"version": version, "waited_seconds": waited_seconds, "adapter": adapter})

    def steps(self) -> list[dict[str, Any]]:
        """Returns the step records of the newest run, oldest first. The newest may not be complete. It does not retry."""
        with urlopen(urllib.request.Request(f"{self.url}/steps", headers=self.headers), timeout=_REPORT_S) as reply:
            return list(json.load(reply)["steps"])

    def _request(self, path: str, body: dict[str, Any]) -> urllib.request.Request:
        return urllib.request.Request(self.url + path, json.dumps(body).encode(), {"Content-Type": "application/json", **self.headers})

    def _post(self, path: str, body: dict[str, Any], timeout: float | None) -> None:
        request = self._request(path, body)
        try:
            with explained(self, f"the answer to {path.partition('?')[0]}"):
                across_restarts(lambda: urlopen(request, timeout=timeout).close(),
                                self._timeout if self._has_answered else min(self._timeout, _UNKNOWN_POOL_S))
            self._has_answered = True
        except urllib.error.HTTPError as e:
            raise RuntimeError(f"{self.url}{path} answered {e.code}: {e.read().decode(errors='replace')}") from e
