"""Judges `godwit health`: it names work that does not advance, is content when nothing needs a person, and shows
the fleet as the pool has it."""

from __future__ import annotations

import time

import waits
from faults import STALL_S, until
from plan import CLUSTER, SLOW_ENGINE
from procs import Failed

COMPARED = "state", "precision", "version", "reason"
SILENCE_S = 4 * STALL_S
"""For this long a host may be behind without advancing while `health` is content."""


def reloads_slowly(fleet, row, at):
    """A reload may take ten minutes (proto/TIMEOUTS.md). Here only the test may delay it, and `health` must note the reload."""
    return row["served"] is None and (row["trouble"] or {}).get("code") in ("reloads", "engine_fallback") and any(
        (act.what, act.host) == (SLOW_ENGINE, row["name"]) and at < act.ended for act in fleet.evidence.acts)


def is_busy(fleet, row, at):
    """So may a step take five minutes. `godwit serve` ends an engine that is frozen for longer than its own limit."""
    return (row["trouble"] or {}).get("code") == "engine_busy" and any(
        act.host == row["name"] and act.what in (SLOW_ENGINE, "frozen engine", "stuck engine") and at < act.ended
        for act in fleet.evidence.acts)


def keep_watching(fleet, record, clients):
    """Runs as long as the clients do."""
    seen = {}  # For each host that is behind: how far it had come, and since when.
    while clients.is_running:
        newest, asked_at, report = record.newest, time.monotonic(), fleet.health()
        waits.check_report(report)
        hosts = report.hosts if report.is_content else {}
        behind = {host.name: (report.run, row["served"], row["staged"], row["rx_bytes"]) for host in fleet.islands
                  if host.is_present and (row := hosts.get(host.name)) and (report.run, row["served"]) != newest
                  and not fleet.evidence.may_be_held(host.plan.island, report.run, row["served"], asked_at, asked_at)
                  and not reloads_slowly(fleet, row, asked_at) and not is_busy(fleet, row, asked_at)}
        seen = {name: seen[name] if name in seen and seen[name][0] == at else (at, time.monotonic()) for name, at in behind.items()}
        for name, (at, since) in seen.items():
            if asked_at - since > SILENCE_S:
                raise Failed(f"{name} has stayed at {at} instead of {newest} for {SILENCE_S} s, and `health` was content: "
                             f"{hosts[name]}")
        time.sleep(2)


def await_content(fleet):
    """A host that has vanished needs a person, who follows the advice. One that has left in order, or was rented, does not."""
    gone = [host for host in fleet.islands if not (host.is_present or host.plan.is_rented or host.is_forgotten)]
    # One that has left, come back and vanished at once may never have been heard of again.
    stopped = {act.host for act in fleet.evidence.acts if act.what == "stop"}
    lost = [host.name for host in gone if not host.has_left and host.name not in stopped]
    unheard = [host.name for host in gone if host.name not in lost and (fleet.may_lose_messages or not host.has_left)]
    until(f"`health` reports that {lost} are down", lambda: all(fleet.health().troubles.get(name) == "down" for name in lost))

    def is_content():
        report = fleet.health()
        for name in (name for name in lost + unheard if report.troubles.get(name) == "down"):
            fleet.trainer.machine.run("mesh", "forget", name, code=None)
        return report.is_content or time.sleep(0.5)

    until("`health` is content", is_content)
    for host in gone:
        host.is_forgotten = True


def await_same_fleet(fleet, scaler):
    """Every host shows the islands that run as serving or held, and those of a scaler exactly as /demand lists them."""
    def differences(asker):
        view = fleet.health(asker).fleet
        rows = {row["name"]: row for row in view.get("islands", ()) if row["in_pool"]}
        shown = {name: [row[key] for key in COMPARED] for name, row in rows.items() if name.startswith(f"{CLUSTER}-")}
        listed = {row["island"]: [row[key] for key in COMPARED] for row in scaler.demand.get("fleet", ())}
        for row in shown.values():  # The view tells apart what /demand calls starting.
            row[0] = "starting" if row[0] in ("down", "drained", "restarting", "disconnected", "stopped") else row[0]
        if shown != listed:
            yield f"{asker.name} shows {shown}, and the pool has {listed}"
        for host in (host for host in fleet.islands if host.is_present and not host.plan.is_rented):
            row = rows.get(host.plan.island, {})
            precisions = {other.plan.stamped_precision for other in fleet.islands if other.plan.island == host.plan.island}
            serves = row.get("state") == "held" or (row.get("state"), row.get("lag")) == ("serving", 0)
            if not serves or row["precision"] not in precisions:
                yield f"{asker.name} shows {host.name} as {row}"

    def agree():
        wrong[:] = [text for asker in askers if asker.is_present for text in differences(asker)]
        return not wrong or time.sleep(0.5)

    askers, wrong = fleet.hosts, []
    try:
        until("`health` shows the pool's fleet", agree)
    except Failed as error:
        raise Failed("\n".join([str(error), *wrong])) from None
