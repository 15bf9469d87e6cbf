"""Tells the trainer's log what it waits for, and what would end that. The pool supplies the sentences (proto/POOL.md, "Waits").

    with explained(pool, "version 7 to be served"):
        ...  # any call that may wait for the fleet

For a trainer without a hook, `python -m godwit_trainers.waiting URL &` in its launch script writes the same lines to stderr.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple, Protocol

from godwit_client import urlopen

QUIET_S = 5.0
"""A shorter wait is not worth a line."""
ASK_S = 2.0
REPEAT_S = 60.0
_ANSWER_S = 10


class Endpoint(Protocol):
    """A pool, as godwit_trainers.pool.Pool is one."""

    url: str

    @property
    def headers(self) -> Mapping[str, str]: ...


class _Line(NamedTuple):
    key: tuple[object, ...]
    """It stays the same while only the times and counts in the text change."""
    level: int
    text: str


Source = Endpoint | Callable[[], str]

_logged: dict[tuple[object, ...], float] = {}
"""When each line was last logged. All blocks share this, because several threads may wait for the same thing."""
_watched = set[str]()


def _ask_pool(pool: Endpoint, waited: str) -> list[_Line]:
    try:
        with urlopen(urllib.request.Request(f"{pool.url}/waits", headers=dict(pool.headers)), timeout=_ANSWER_S) as reply:
            return [_Line((pool.url, wait["waiter"], wait["version"], wait["reason"], wait["outlook"]),
                          logging.INFO if wait["outlook"] == "routine" else logging.WARNING, wait["text"])
                    for wait in json.load(reply)["waits"]]
    except urllib.error.HTTPError as error:  # The URL may be that of one engine, or of a pool before 0.6.0.
        error.close()
        return [_Line((pool.url, error.code), logging.WARNING, f"{waited}; {pool.url} does not say why ({error})")]
    except Exception as error:
        return [_Line((pool.url, "silent"), logging.WARNING,
                      f"{waited}, and the pool at {pool.url} does not answer ({error}); check that address, and run `godwit up` "
                      "on its host")]


def _ask(source: Source, waited: str) -> list[_Line]:
    if not callable(source):
        return _ask_pool(source, waited)
    reason = source()
    return [_Line((reason,), logging.WARNING, f"{waited}: {reason}")] if reason else []


def _log(lines: list[_Line]) -> None:
    now = time.monotonic()
    for key, then in _logged.copy().items():
        if now - then >= REPEAT_S:
            _logged.pop(key, None)
    for line in lines:
        if _logged.setdefault(line.key, now) == now:
            logging.getLogger("godwit.waits").log(line.level, "godwit: %s", line.text)


@contextmanager
def explained(source: Source, awaited: str = "the fleet") -> Iterator[None]:
    """Gives the logger `godwit.waits` the reason once the block has lasted five seconds, whenever it changes, and every minute.

    `source` is the pool. If nothing waits there, as when rollouts simply take long, nothing is logged. A block that waits for
    something else passes a function instead, which returns its present reason and remedy, or "". Another thread calls it.
    `awaited` completes "the trainer has waited 12 s for". This never delays the block or makes it fail.
    """
    began, has_ended = time.monotonic(), threading.Event()

    def run() -> None:
        pause = QUIET_S
        while not has_ended.wait(pause):
            lines = _ask(source, f"the trainer has waited {time.monotonic() - began:.0f} s for {awaited}")
            if not has_ended.is_set():
                _log(lines)
            pause = ASK_S

    with suppress(RuntimeError):  # The process is exiting, or has too many threads.
        threading.Thread(target=run, name="godwit-waiting", daemon=True).start()
    try:
        yield
    finally:
        has_ended.set()


def watch(pool: Endpoint) -> None:
    """Logs what waits at the pool for as long as this process lives. It is for frameworks whose own clients call the pool from
    processes without a hook. It ends if the URL turns out to be that of one engine, or of a pool before 0.6.0."""
    def run() -> None:
        time.sleep(QUIET_S)
        while not (lines := _ask_pool(pool, "the trainer may be waiting")) or lines[0].key[1] not in (403, 404):
            _log(lines)
            time.sleep(ASK_S)

    if pool.url not in _watched:
        _watched.add(pool.url)
        threading.Thread(target=run, name="godwit-waiting", daemon=True).start()


def _main() -> None:
    import argparse

    from .pool import Pool, default_url

    parser = argparse.ArgumentParser(prog="python -m godwit_trainers.waiting",
                                     description="Prints what waits at the pool and why, until the parent process ends.")
    parser.add_argument("url", nargs="?", help="http://HOST:PORT of the pool (default: that of $GODWIT_CLUSTER)")
    parser.add_argument("--token-file", help="a file with the pool's token")
    arguments, parent = parser.parse_args(), os.getppid()
    url = arguments.url or default_url({})
    if not url or not url.startswith(("http://", "https://")):
        parser.error("give the pool's URL as http://HOST:PORT, or set GODWIT_CLUSTER")
    try:
        pool = Pool(url, arguments.token_file)
    except OSError as error:
        parser.error(str(error))
    with suppress(KeyboardInterrupt):
        while os.getppid() == parent:
            _log(_ask_pool(pool, "the trainer may be waiting"))
            time.sleep(ASK_S)


if __name__ == "__main__":
    _main()
