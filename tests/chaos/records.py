"""Judges the pool's step records and the runs' totals by what the test has published, and by its clients' replies."""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from harness import Asked, Failed, Json
from evidence import POOL, shared_part
from faults import PATIENCE_S, POLICY, POOL_PORT, PlannedFleet, until

if TYPE_CHECKING:
    from clients import Clients, Exchange
    from trainer import Record

OPENING_S = 3
"""A record is opened when its version is announced, which a busy machine may do this long after `published_ns`."""
UNMERGED = 96
TOTALS = "steps", "abandoned_steps", "rollouts", "tokens", "island_hours", "border_bytes"


@dataclass
class Seen:
    """The newest state of each record that has been seen, by its run and its time of publication."""

    records: dict[tuple[str, int], Json] = field(default_factory=dict)
    changed: list[tuple[Json, Json]] = field(default_factory=list)  # after they were complete
    document: Json = field(default_factory=dict)  # the last one
    lost: list[Json] = field(default_factory=list)  # that have gone although their run went on
    totals: Counter[tuple[str, str | None, str]] = field(default_factory=Counter)  # by the run's name, the adapter and the figure
    began: float = field(default_factory=time.monotonic)


def all_of(document: Json) -> list[Json]:
    return sorted(document["steps"] + document["abandoned"], key=lambda step: step["published_ns"])


def read() -> Json | None:
    with contextlib.suppress(ConnectionError):
        reply = Asked(POOL_PORT, path="/steps", method="GET", timeout=PATIENCE_S).reply()
        if reply.status == 200 and reply.whole:
            if fault := fault_of(document := reply.json()):
                raise Failed(f"the step records {fault}: {document}")
            return dict(document)
    return None


def fault_of(document: Json) -> str | None:
    steps = document["steps"]
    runs = [run for run, _ in itertools.groupby(step["run"] for step in steps)]
    if len(runs) != len(set(runs)) or document["run"] in runs[:-1]:
        return "mix runs"
    for adapter in {step["adapter"] for step in steps}:
        for before, step in itertools.pairwise(step for step in steps if step["adapter"] == adapter):
            if step["version"] < before["version"] + (not step["rewind"]):
                return "repeat a version, or go back"
    rewinds = [step for step in all_of(document) if step["rewind"]]
    for step in document["abandoned"]:
        later = [rewind for rewind in rewinds if rewind["published_ns"] > step["published_ns"]]
        if len(all_of(document)) <= UNMERGED and not any(
                rewind["version"] < step["version"] if rewind["adapter"] == step["adapter"] else not rewind["adapter"]
                for rewind in later):
            return "have an abandoned step that no rewind has followed"
    for step in all_of(document):
        if any(isinstance(figure, (int, float)) and figure < 0 for figure in step.values()):
            return "have a negative figure"
        if (step["staleness_mean"] is None) != (not step["rollouts"]) or (step["staleness_mean"] or 0) > (step["staleness_max"] or 0):
            return "have a staleness that does not fit their rollouts"
        if step["served_s"] is not None and step["steps"] == 1 and step["served_s"] < step["encode_s"] - 1e-5:
            return "have a version that was served before it was published"
    return None


def look(seen: Seen) -> list[Json] | None:
    if not (document := read()):
        return None
    steps = all_of(document)
    for step in (step for step in steps if step["steps"] == 1):
        before = seen.records.get(key := (shared_part(step["run"]), step["published_ns"]))
        if before and before["complete"] and before != step:
            seen.changed.append((before, step))
        seen.records[key] = step
    if seen.document and seen.document["run_name"] == document["run_name"] and len(steps) <= UNMERGED:
        present = {step["published_ns"] for step in steps}
        seen.lost += [step for step in all_of(seen.document) if step["published_ns"] not in present]
    seen.document = document
    return list(document["steps"])


def look_at_totals(seen: Seen, fleet: PlannedFleet) -> list[Json]:
    """No fault may lower a total that has been shown, or take a run off the list."""
    machine = fleet.trainer.machine
    done = subprocess.run([machine.godwit, "ledger", "--json", "--last", "1", "--policy", POLICY], env=machine.env,
                          capture_output=True, text=True, timeout=PATIENCE_S)
    if (runs := json.loads(done.stdout or "{}").get("runs")) is None:
        return []
    totals: Counter[tuple[str, str | None, str]] = Counter()
    for run in runs:
        if run["abandoned_steps"] > run["steps"]:
            raise Failed(f"more steps are abandoned than were made: {run}")
        totals.update({(run["run_name"], run["adapter"], name): run.get(name, 0) for name in TOTALS})
    if fallen := {key: before for key, before in seen.totals.items() if key not in totals or totals[key] < before}:
        raise Failed(f"the totals were {fallen}, and have fallen to {runs}")
    seen.totals = totals
    return list(runs)


def keep_looking(seen: Seen, clients: Clients, fleet: PlannedFleet) -> None:
    for turn in itertools.count():
        if not clients.is_running:
            return
        look(seen)
        if turn % 3 == 0:
            look_at_totals(seen, fleet)
        time.sleep(1)


def was_disturbed(fleet: PlannedFleet) -> bool:
    """A daemon that is killed loses its counts, and perhaps its last records, which it then makes again."""
    return any(act.host == fleet.trainer.name for act in fleet.evidence.acts)


def totals_by_records(document: Json) -> dict[str, int]:
    """The run's first version is no step, and neither is one that it has gone back to."""
    first, *later = all_of(document)
    steps = [step for step in later if not step["rewind"] and (step["version"] or not step["adapter"])]
    return {"steps": len(steps), "abandoned_steps": sum(step in document["abandoned"] for step in steps),
            **{name: sum(step[name] or 0 for step in (first, *later)) for name in ("rollouts", "tokens")}}


def await_complete(seen: Seen, record: Record, fleet: PlannedFleet) -> None:
    """Call it when the faults have ended."""
    def is_complete() -> Any:
        steps = look(seen) or []
        newest = [(shared_part(step["run"]), step["version"]) for step in steps if not step["adapter"]][-1:]
        return (newest == [record.newest] and all(step["complete"] for step in all_of(seen.document))) or time.sleep(0.2)

    def has_totals() -> Any:
        runs = [run for run in look_at_totals(seen, fleet) if run["run"] == seen.document["run"] and not run["adapter"]]
        if not runs or len(all_of(seen.document)) > UNMERGED or was_disturbed(fleet):
            return runs or time.sleep(1)
        return totals_by_records(seen.document).items() <= runs[0].items() or time.sleep(1)

    until("the newest version has a step record, and all are complete", is_complete)
    until(f"the run's totals agree with its records, which give {totals_by_records(seen.document)}", has_totals)


def job_of(exchange: Exchange) -> str | None:
    return str(exchange.reply.headers.get("policy-adapter", "")).partition("@")[0] or None


def check_step(before: Json, step: Json, newest: int, exchanges: list[Exchange]) -> int:
    """Returns how many rollouts have certainly ended in that step. Others may have, without a reply that the test has kept."""
    offset_s = time.time() - time.monotonic()
    began, ended = (record["published_ns"] / 1e9 - offset_s for record in (before, step))
    # A record in between may have been merged before the test saw it. So much at least lies between two publications.
    began = max(began, ended - (step["step_s"] - step["served_s"] - (before["encode_s"] or 0)))
    rollouts = [exchange for exchange in exchanges if exchange.host == POOL and exchange.exact is None
                and exchange.run == shared_part(step["run"]) and job_of(exchange) == step["adapter"]]
    certain = [exchange for exchange in rollouts if began + OPENING_S < exchange.sent and exchange.received < ended]
    stalest = max((newest - int(exchange.reply.headers["policy-version"]) for exchange in certain), default=0)
    if step["rollouts"] < len(certain) or (step["staleness_max"] or 0) < stalest:
        raise Failed(f"the clients had {len(certain)} rollouts with a staleness of up to {stalest} in the step of {step}")
    if step["tokens"] is not None and step["tokens"] < (tokens := sum(len(exchange.tokens) for exchange in certain)):
        raise Failed(f"the clients had {tokens} tokens in the step of {step}")
    return len(certain)


def check(seen: Seen, fleet: PlannedFleet, record: Record, exchanges: list[Exchange]) -> str:
    published = {(shared_part(run), version) for run, version in record.models}
    most_behind = max([version for _, version in published] + [*record.adapters])
    last_of_job: dict[str | None, Json] = {}
    newest_at: dict[int, int] = {}  # the model's version when each record was published
    newest = certain = 0
    for (run, _), step in sorted(seen.records.items(), key=lambda item: item[0][1]):
        if not step["adapter"] and not any(run == known and step["version"] <= version + 1 for known, version in published):
            raise Failed(f"the test has published no such version: {step}")
        if (step["staleness_max"] or 0) > most_behind:
            raise Failed(f"no weights were that old: {step}")
        before = last_of_job.get(step["adapter"])
        if before and before["run"] == step["run"] and not was_disturbed(fleet) and None not in (step["step_s"], step["served_s"]):
            certain += check_step(before, step, newest_at[before["published_ns"]], exchanges)
        newest = newest if step["adapter"] else step["version"]
        last_of_job[step["adapter"]], newest_at[step["published_ns"]] = step, newest
    hours = sum(total for (_, _, name), total in seen.totals.items() if name == "island_hours")
    if hours > len(fleet.islands) * (time.monotonic() - seen.began + OPENING_S) / 3600:
        raise Failed(f"the islands have not run for {hours} hours")
    if seen.lost and not was_disturbed(fleet):
        raise Failed(f"a step record has gone without being marked as abandoned: {seen.lost[0]}")
    if seen.changed and not was_disturbed(fleet):
        raise Failed(f"a complete step record has changed: {seen.changed[0]}")
    abandoned = sum(total for (_, adapter, name), total in seen.totals.items() if name == "abandoned_steps" and not adapter)
    return f"{len(seen.records)} step records that cover {certain} rollouts, {abandoned} abandoned steps"
