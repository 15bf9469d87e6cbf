"""What the test did and saw during a run, by which failures.py judges the pool. All times are those of time.monotonic()."""

from __future__ import annotations

import contextlib
import math
import time
from dataclasses import dataclass, field

POOL = "trainer"  # the name of its host


@dataclass
class Act:
    """A fault on a host, or a call of the trainer to the pool."""

    what: str
    host: str
    began: float
    ended: float = math.inf


@dataclass
class Sighting:
    """The answer of a gate or the pool to /v1/admit. The status is 0 if there was none."""

    asked: float
    answered: float
    status: int
    run: str | None
    version: int


@dataclass
class Request:
    """A request to a gate or the pool. `error` is None after a success, and otherwise all that the client was told."""

    number: int
    host: str
    path: str
    accept: str
    wants_adapter: bool
    is_stream: bool
    is_held: bool
    is_resumable: bool
    sent: float
    received: float
    status: int
    headers: dict
    error: str | None


@dataclass
class Evidence:
    islands: dict = field(default_factory=dict)  # The island of each serving host.
    acts: list = field(default_factory=list)
    sightings: dict = field(default_factory=dict)  # A list for each host.
    requests: list = field(default_factory=list)
    attempts: dict = field(default_factory=dict)  # For each request's number: when an engine got it, and on which host.
    versions: list = field(default_factory=list)  # When the trainer began and finished publishing which run and version.

    @contextlib.contextmanager
    def during(self, what, host):
        self.acts.append(act := Act(what, host, time.monotonic()))
        try:
            yield
        finally:
            act.ended = time.monotonic()

    def read_engine_log(self, host, file):
        """model.py writes it."""
        for at, what in map(str.split, file.read_text().splitlines() if file.exists() else []):
            if what.isdigit():
                self.attempts.setdefault(int(what), []).append((float(at), host))
            else:
                self.acts.append(Act(what, host, float(at), float(at)))
