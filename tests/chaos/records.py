"""Judges the pool's step records by what the test has published, and by the replies that its clients have got."""

from __future__ import annotations

import contextlib
import itertools
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from harness import Asked, Failed, Json
from evidence import POOL, shared_part
from faults import PATIENCE_S, POOL_PORT, PlannedFleet, until

if TYPE_CHECKING:
    from clients import Clients, Exchange
    from trainer import Record

OPENING_S = 3
"""A record is opened when its version is announced, which a busy machine may do this long after `published_ns`."""


@dataclass
class Seen:
    """The newest state of each record that has been seen, by its run and its time of publication."""

    records: dict[tuple[str, int], Json] = field(default_factory=dict)
    changed: list[tuple[Json, Json]] = field(default_factory=list)  # after they were complete


def read() -> list[Json] | None:
    with contextlib.suppress(ConnectionError):
        reply = Asked(POOL_PORT, path="/steps", method="GET", timeout=PATIENCE_S).reply()
        if reply.status == 200 and reply.whole:
            if fault := fault_of(document := reply.json()):
                raise Failed(f"the step records {fault}: {document}")
            return list(document["steps"])
    return None


def fault_of(document: Json) -> str | None:
    steps = document["steps"]
    runs = [run for run, _ in itertools.groupby(step["run"] for step in steps)]
    if len(runs) != len(set(runs)) or document["run"] in runs[:-1]:
        return "mix runs"
    for adapter in {step["adapter"] for step in steps}:
        if (versions := [step["version"] for step in steps if step["adapter"] == adapter]) != sorted(set(versions)):
            return "repeat a version, or go back"
    for step in steps:
        if any(isinstance(figure, (int, float)) and figure < 0 for figure in step.values()):
            return "have a negative figure"
        if (step["staleness_mean"] is None) != (not step["rollouts"]) or (step["staleness_mean"] or 0) > (step["staleness_max"] or 0):
            return "have a staleness that does not fit their rollouts"
        if step["served_s"] is not None and step["steps"] == 1 and step["served_s"] < step["encode_s"] - 1e-5:
            return "have a version that was served before it was published"
    return None


def look(seen: Seen) -> list[Json] | None:
    steps = read()
    for step in (step for step in steps or () if step["steps"] == 1):
        before = seen.records.get(key := (shared_part(step["run"]), step["published_ns"]))
        if before and before["complete"] and before != step:
            seen.changed.append((before, step))
        seen.records[key] = step
    return steps


def keep_looking(seen: Seen, clients: Clients) -> None:
    while clients.is_running:
        look(seen)
        time.sleep(1)


def await_complete(seen: Seen, record: Record) -> None:
    """Call it when the faults have ended."""
    def is_complete() -> Any:
        steps = look(seen) or []
        newest = [(shared_part(step["run"]), step["version"]) for step in steps if not step["adapter"]][-1:]
        return (newest == [record.newest] and all(step["complete"] for step in steps)) or time.sleep(0.2)

    until("the newest version has a step record, and all are complete", is_complete)


def check_step(before: Json, step: Json, newest: int, exchanges: list[Exchange]) -> int:
    """Returns how many rollouts have certainly ended in that step. Others may have, without a reply that the test has kept."""
    offset_s = time.time() - time.monotonic()
    began, ended = (record["published_ns"] / 1e9 - offset_s for record in (before, step))
    # A rewind may have dropped a record in between before the test saw it. So much at least lies between two publications.
    began = max(began, ended - (step["step_s"] - step["served_s"] - (before["encode_s"] or 0)))
    rollouts = [exchange for exchange in exchanges if exchange.host == POOL and exchange.exact is None
                and exchange.run == shared_part(step["run"])]
    certain = [exchange for exchange in rollouts if began + OPENING_S < exchange.sent and exchange.received < ended]
    stalest = max((newest - int(exchange.reply.headers["policy-version"]) for exchange in certain), default=0)
    if step["rollouts"] < len(certain) or (step["staleness_max"] or 0) < stalest:
        raise Failed(f"the clients had {len(certain)} rollouts with a staleness of up to {stalest} in the step of {step}")
    return len(certain)


def check(seen: Seen, fleet: PlannedFleet, record: Record, exchanges: list[Exchange]) -> str:
    """A daemon that is killed loses its counts, and perhaps its last records, which it then makes again."""
    published = {(shared_part(run), version) for run, version in record.models}
    was_disturbed = any(act.host == fleet.trainer.name for act in fleet.evidence.acts)
    most_behind = max([version for _, version in published] + [*record.adapters])
    before: Json | None = None
    newest = certain = 0
    for (run, _), step in sorted(seen.records.items(), key=lambda item: item[0][1]):
        if not step["adapter"] and not any(run == known and step["version"] <= version + 1 for known, version in published):
            raise Failed(f"the test has published no such version: {step}")
        if (step["staleness_max"] or 0) > most_behind:
            raise Failed(f"no weights were that old: {step}")
        if before and before["run"] == step["run"] and not was_disturbed and None not in (step["step_s"], step["served_s"]):
            certain += check_step(before, step, newest, exchanges)
        before, newest = step, newest if step["adapter"] else step["version"]
    if seen.changed and not was_disturbed:
        raise Failed(f"a complete step record has changed: {seen.changed[0]}")
    return f"{len(seen.records)} step records that cover {certain} rollouts"
