"""Checks that every wait at the pool ends or is named as a trouble, and stops the last engine while the trainer waits."""

from __future__ import annotations

import signal
import time
from typing import TYPE_CHECKING

from faults import PATIENCE_S, POOL_PORT, PlannedFleet, until
from harness import Asked, Failed

if TYPE_CHECKING:
    from chaos import Threads
    from trainer import Trainer


def listed() -> list[dict]:
    """The calling thread must be in the network of the trainer's host."""
    time.sleep(0.3)
    return Asked(POOL_PORT, b"", path="/waits", method="GET", timeout=PATIENCE_S).reply().json()["waits"]


def check_report(report) -> None:
    """A wait that the pool calls stuck is a trouble in the same report."""
    pool = report.hosts.get("trainer", {}).get("pool") or {}
    if report.is_content and (stuck := [wait["text"] for wait in pool.get("waits", ()) if wait["outlook"] == "stuck"]):
        raise Failed(f"`health` is content, although it says {stuck}")


def await_ended(calm_at: float) -> None:
    """All islands serve again, so whatever waited among the faults must end, and nothing may be stuck."""
    def has_ended() -> bool:
        left[:] = [wait["text"] for wait in listed() if wait["outlook"] == "stuck" or wait["seconds"] >= time.monotonic() - calm_at]
        return not left

    left: list[str] = []
    try:
        until("the waits from among the faults end", has_ended)
    except Failed as error:
        raise Failed("\n".join([str(error), *left])) from None


def await_none(fleet: PlannedFleet) -> None:
    until("nothing waits at the pool, and `health` is content", lambda: not listed() and fleet.health().is_content)


def stop_last_engine(fleet: PlannedFleet, trainer: Trainer, threads: Threads) -> None:
    """Ctrl-C ends every `godwit serve` while an update call is on its way. Starting them again must be all that it takes."""
    def is_named() -> bool:
        stuck = [wait for wait in listed() if (wait["waiter"], wait["outlook"], wait["reason"]) == ("update", "stuck", "no_engine")]
        trouble = fleet.health().hosts["trainer"]["trouble"] or {}
        return bool(stuck) and trouble.get("code") == "no_island" and all(
            "godwit serve" in text for text in (stuck[0]["text"], trouble["remedy"]))

    present = [host for host in fleet.islands if host.is_present]
    for host in present:
        if "released daemon" in host.plan.options:  # It cannot tell the pool that no engine is coming.
            host.leave()
        else:
            host.is_present = False
            host.serve.send_signal(signal.SIGINT)
    for host in present:
        host.serve.wait(PATIENCE_S)
    trainer.end_job()  # Another way of publishing may have taken the run over from its directory.
    update = threads.start(trainer.step, "pool directory", on=fleet.trainer)
    threads.wait([threads.start(until, "the pool and `health` say that the trainer waits for an engine", is_named, on=fleet.trainer)])
    if not update.is_alive():
        raise Failed("the update call has returned, although no engine runs")
    print("the trainer's wait for an engine is a trouble")
    threads.wait([update, *(threads.start(host.start) for host in present)])
