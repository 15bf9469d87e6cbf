"""Gets the daemon's step records (proto/HEALTH.md) for a hook, which gives them to its framework's logger.

Nothing here blocks or fails a step. Only `take_rest`, at the end of a job, waits, and for a limited time.
"""

from __future__ import annotations

import inspect
import logging
import math
import re
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from godwit import Publisher

from .pool import Pool

Record = dict[str, Any]

_LAST_RECORD_S = 20
"""The time for which the end of a job waits for its last record, which is complete only when the fleet serves the version."""
_FIRST_RECORD_S = 3
"""It applies instead if no record has ever come, because the daemon may be of a release that sends none."""
_LOOK_S = 0.05
_UNREAD_MAX = 1024
_NOT_METRICS = ("complete", "published_ns", "rewind", "steps")
_NUMBERED_ADAPTER = re.compile(r"(.+)-v(\d+)")
"""Some trainers give each step's adapter a name of this form, which the daemon records as that version of the stem."""

_log = logging.getLogger("godwit.steps")
_warned = set[str]()


@contextmanager
def never_failing(what: str = "log a step's record") -> Iterator[None]:
    """Turns an error into a warning, which is given only once. It is also a decorator."""
    try:
        yield
    except Exception as error:
        if what not in _warned:
            _warned.add(what)
            _log.warning("godwit: cannot %s, which does not affect training: %s: %s", what, type(error).__name__, error)


def metrics_of(record: Record) -> dict[str, float]:
    """Leaves out what is not known, since loggers take only numbers. Python's logger `godwit.steps` gets the record too."""
    _log.info("godwit: step record %s", record)
    return {f"godwit/{name}": value for name, value in record.items()
            if name not in _NOT_METRICS and isinstance(value, (int, float)) and math.isfinite(value)}


def find_caller(is_wanted: Callable[[Any], bool]) -> Any:
    """Returns the nearest such object whose method is running on this thread, or None. Some frameworks tell a hook nothing else
    that leads to their logger."""
    frame = inspect.currentframe()
    while frame:
        if frame.f_code.co_varnames[:1] == ("self",) and is_wanted(caller := frame.f_locals.get("self")):
            return caller
        frame = frame.f_back
    return None


def name_step(adapter: str | None, version: int) -> tuple[str, int]:
    """Returns the job and the version under which the daemon records a publication. The model's job is the empty text."""
    numbered = _NUMBERED_ADAPTER.fullmatch(adapter or "")
    return (numbered[1], int(numbered[2])) if numbered else (adapter or "", version)


def job_of(record: Record) -> str:
    return record.get("adapter") or ""


class Records:
    """Gives out each complete record of one job once, oldest first. Other jobs may train adapters in the same run.

    `job` is the adapter's name, or empty for the model. `pool` is told of the trainer's waits."""

    def __init__(self, pool: Pool | None = None) -> None:
        self.job, self._pool = "", pool
        self._newest: Record | None = None
        self._waits: deque[tuple[int, str, float]] = deque(maxlen=_UNREAD_MAX)

    def note_wait(self, version: int, seconds: float, figure: str = "update_wait_s") -> None:
        """Replaces that figure of that version. The daemon cannot see whether a trainer waits while its ranks encode in the
        background, nor whether the thread that calls the pool is the trainer's."""
        self._waits.append((version, figure, seconds))
        if self._pool and figure == "update_wait_s":
            self._pool.report_update(version, seconds, self.job)

    def _with_waits(self, record: Record) -> Record:
        return record | {figure: seconds for version, figure, seconds in self._waits if version == record["version"]}

    def _read(self) -> list[Record]:
        raise NotImplementedError

    def take(self) -> list[Record]:
        records = []
        with never_failing("read the step records"):
            records = [self._with_waits(record) for record in self._read() if job_of(record) == self.job]
        self._newest = records[-1] if records else self._newest
        return records

    def take_rest(self, is_last: Callable[[Record], bool]) -> list[Record]:
        """Waits for the job's last record."""
        began, records = time.monotonic(), self.take()
        while not (self._newest and is_last(self._newest)):
            if time.monotonic() > began + (_LAST_RECORD_S if self._newest else _FIRST_RECORD_S):
                break
            time.sleep(_LOOK_S)
            records += self.take()
        return records

    def close(self) -> None:
        """No further record is wanted."""


class PublisherRecords(Records):
    """For a hook whose rank 0 also logs. `publisher` returns None while there is none."""

    def __init__(self, publisher: Callable[[], Publisher | None], pool: Pool | None = None) -> None:
        super().__init__(pool)
        self._publisher = publisher

    def _read(self) -> list[Record]:
        return publisher.step_records() if (publisher := self._publisher()) else []


class HandedRecords(Records):
    """For a hook whose publisher sends records to the process that logs, with each step. The job's last one never comes."""

    def __init__(self) -> None:
        super().__init__()
        self.unread: list[Record] = []

    def _read(self) -> list[Record]:
        records, self.unread = self.unread, []
        return records

    def take_rest(self, is_last: Callable[[Record], bool]) -> list[Record]:
        return self.take()


class PolledRecords(Records):
    """For a hook that logs in a process without a publisher. A thread calls `fetch`, which returns all records of the run."""

    def __init__(self, fetch: Callable[[], list[Record]], every_s: float = 1, pool: Pool | None = None, job: str = "") -> None:
        super().__init__(pool)
        self.job, self._fetch, self._every_s, self._began_ns = job, fetch, every_s, time.time_ns()
        self._after_ns: dict[str, int] | None = None  # for each job
        self._unread: deque[Record] = deque(maxlen=_UNREAD_MAX)
        self._incomplete: list[Record] = []
        self._is_last: Callable[[Record], bool] | None = None
        self._is_ending = threading.Event()
        self.has_answered = False
        self._thread = threading.Thread(target=self._poll, name="godwit-steps", daemon=True)
        with never_failing("read the step records"):
            self._thread.start()

    def _look(self) -> Record | None:
        """Returns the job's newest record. `published_ns` rises from each of its records to the next, also across runs."""
        records = [record for record in self._fetch() if record.get("steps", 1) == 1]  # The daemon merges its oldest records.
        if self._after_ns is None:  # What is complete by now belongs to earlier jobs.
            self._after_ns = defaultdict(int, {job_of(record): record["published_ns"] for record in records if record["complete"]})
        job = self.job
        records = [record for record in records if job_of(record) == job]
        new = deque(record for record in records if record["published_ns"] > self._after_ns[job])
        while new and new[0]["complete"]:
            self._after_ns[job] = new[0]["published_ns"]
            self._unread.append(new.popleft())
        self._incomplete, self.has_answered = list(new), True
        return records[-1] if records else None

    def _poll(self) -> None:
        end = math.inf
        while time.monotonic() < end:
            is_last, is_awaited = self._is_last, False
            with never_failing("read the step records"):
                newest = self._look()
                is_awaited = bool(self._incomplete or (is_last and newest and not is_last(newest)))
            if self._after_ns is None:  # Only the clock can now tell this job's records from those of earlier jobs.
                self._after_ns = defaultdict(lambda: self._began_ns)
            if not is_last:
                self._is_ending.wait(self._every_s)
            elif is_awaited:
                end = min(end, time.monotonic() + _LAST_RECORD_S)
                time.sleep(self._every_s / 10)
            else:
                return

    def _read(self) -> list[Record]:
        return [self._unread.popleft() for _ in range(len(self._unread))]

    def close(self) -> None:
        self._is_last = self._is_last or (lambda _: True)
        self._is_ending.set()

    def take_rest(self, is_last: Callable[[Record], bool]) -> list[Record]:
        """It also ends the thread. Records that are still incomplete are given out as they are."""
        self._is_last = is_last
        self._is_ending.set()
        if self._thread.is_alive():
            self._thread.join(_LAST_RECORD_S if self.has_answered else _FIRST_RECORD_S)
        records = {record["published_ns"]: record for record in (*self._incomplete, *self.take())}
        self._incomplete = []
        return [records[published_ns] for published_ns in sorted(records)]
