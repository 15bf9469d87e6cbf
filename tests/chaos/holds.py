"""Holds islands at a version: briefly among the faults, and again after them, when nothing else can cost an evaluation."""

from __future__ import annotations

import itertools
import json
import math
import time
from dataclasses import replace
from typing import TYPE_CHECKING

from harness import Asked, Failed, Reply
from evidence import POOL, Evidence, Hold
from faults import PATIENCE_S, POLICY, POOL_PORT, STALL_S, PlannedFleet, until
from plan import EXPORTS

if TYPE_CHECKING:
    from clients import Clients, Exchange
    from trainer import Trainer

BRIEF_S, ATTEMPTS = 12, 4
PATHS = "/v1/completions", "/v1/chat/completions"


def call(method: str, **body: object) -> Reply:
    try:
        return Asked(POOL_PORT, json.dumps(body).encode(), path="/hold", method=method, timeout=PATIENCE_S).reply()
    except ConnectionError:
        return Reply(0, {}, b"", False)


def order(fleet: PlannedFleet, run: str, version: int, seconds: int, precision: str | None = None) -> Hold | None:
    """A call that fails after its order has left may have held any island."""
    fleet.evidence.holds.append(hold := Hold(run, version, time.monotonic(), time.monotonic() + seconds))
    reply = call("POST", version=version, seconds=seconds, precision=precision)
    hold.over = time.monotonic() + seconds
    print(f"the hold at version {version} got {reply.status} {reply.body.decode().strip()[:160]}")
    if reply.status == 200:
        hold.islands, hold.granted = [held["island"] for held in reply.json()["holds"]], time.monotonic()
        if not hold.islands or (precision and precision not in map(fleet.evidence.precisions.get, hold.islands)):
            raise Failed(f"the pool has granted a hold of the precision {precision} with the islands {hold.islands}")
        return hold
    if reply.status not in (0, 409, 503, 504):
        raise Failed(f"the pool has refused a valid hold: {reply}")
    if reply.status == 409 and b"stay held" not in reply.body:
        hold.islands = []
    time.sleep(0.5)
    return None


def order_among_faults(trainer: Trainer) -> None:
    """The hold meets the events that follow, and ends by itself. The faults may have left no island to hold."""
    run, version = trainer.record.newest
    version += trainer.random.randint(0, 1)
    for _ in range(ATTEMPTS):
        if order(trainer.fleet, run, version, BRIEF_S, trainer.random.choice((None, *trainer.fleet.precisions))):
            return


def release(fleet: PlannedFleet) -> None:
    for hold in fleet.evidence.holds:
        hold.promised = min(hold.promised, time.monotonic())
    fleet.trainer.call("hold", "--release")
    for hold in fleet.evidence.holds:
        hold.over = min(hold.over, time.monotonic())


def has_reached(hold: Hold) -> bool:
    """It also notes when that was first seen."""
    if hold.reached == math.inf and (reply := call("GET")).status == 200:
        there = {held["island"] for held in reply.json()["holds"] if held["reached"] and held["version"] == hold.version}
        hold.reached = min(hold.reached, time.monotonic() if there.issuperset(hold.islands or ()) else math.inf)
    return hold.reached < math.inf


def keep_evaluating(fleet: PlannedFleet, clients: Clients) -> None:
    for turn in itertools.takewhile(lambda _: clients.is_running, itertools.count()):
        for hold in [hold for hold in fleet.evidence.holds if hold.granted < time.monotonic() < hold.promised]:
            has_reached(hold)
            clients.ask(fleet.trainer, PATHS[turn % 2], 10, turn % 4 < 2, accept=f"exact={hold.version}, wait=1s")
        time.sleep(0.2)


def hold_after_faults(fleet: PlannedFleet, trainer: Trainer, clients: Clients) -> None:
    """The hold outlasts the test's patience, so whatever waited for the held island would fail."""
    def evaluate() -> None:
        exchange = clients.ask(fleet.trainer, PATHS[0], 10, accept=f"exact={version}")
        if not exchange or exchange.reply.headers["policy-island"] not in hold.islands:
            raise Failed(f"{hold.islands} did not answer an evaluation of version {version}: {exchange}")

    def is_shown() -> bool | None:
        report = fleet.health()
        return (report.is_content and all(report.hosts[host.name]["state"] == "held" for host in held)) or time.sleep(0.5)

    release(fleet)
    run, version = trainer.record.newest
    if EXPORTS in fleet.options and fleet.all_can_go_back:
        trainer.step("pool directory")
        fleet.trainer.call("wait", "--policy", POLICY, "--version", trainer.record.newest[1], "--timeout", 100)
    hold = until("an island is held", lambda: order(fleet, run, version, 10 * PATIENCE_S))
    held = [host for host in fleet.islands if host.is_present and host.plan.island in hold.islands]
    until("the island is at the version", lambda: has_reached(hold) or time.sleep(0.2))
    trainer.way = "pool calls"
    trainer.step("pool directory")
    stalls_at = time.monotonic() + STALL_S
    trainer.pause(meanwhile=evaluate)
    fleet.trainer.call("wait", "--policy", POLICY, "--version", trainer.record.newest[1], "--timeout", 100)
    while time.monotonic() < stalls_at:
        evaluate()
    until("`health` is content, and shows the hold", is_shown)
    evaluate()
    release(fleet)


def has_moved(hold: Hold, at: float, evidence: Evidence) -> bool:
    """Its first island is released when another one serves the version, which then answers all further evaluations."""
    later = {request.headers["policy-island"] for request in evidence.requests
             if request.accept.partition(",")[0] == f"exact={hold.version}" and not request.error
             and at <= request.received < hold.over}
    return evidence.may_have_moved(hold, at) and later.isdisjoint(hold.islands)


def fault_of(exchange: Exchange, evidence: Evidence) -> str | None:
    """Says which promise of a hold a successful reply has broken, if any."""
    attempts = sorted(evidence.attempts[exchange.number])
    island, end = evidence.islands[attempts[-1][1]], exchange.reply.stamp()[1]
    holds = [hold for hold in evidence.holds if hold.version == exchange.exact and hold.asked < exchange.received]
    if exchange.host == POOL and holds and all(hold.run != exchange.run for hold in holds) and any(
            hold.reached < min(exchange.sent, evidence.next_run_at(hold)) and exchange.received < hold.promised for hold in holds):
        return "it is an evaluation, and comes from the weights of another run than the one that is held"
    for hold in evidence.holds:
        if hold.run != exchange.run or not evidence.is_binding(hold, exchange.sent, exchange.received):
            continue
        is_evaluation = exchange.exact == hold.version
        if island in hold.islands and not is_evaluation and has_moved(hold, exchange.received, evidence):
            continue
        may_go_back = exchange.sent < hold.reached and any(
            run == hold.run and version > hold.version and began < hold.granted for began, _, run, version in evidence.versions)
        if island in hold.islands and end > hold.version and not may_go_back:
            return f"its island was held at version {hold.version}"
        if exchange.host == POOL and not is_evaluation and hold.reached < exchange.sent and any(
                evidence.islands[host] in hold.islands for _, host in attempts):
            return "the pool sent it to a held island, although it is no evaluation"
        if is_evaluation and not evidence.may_be_held(island, hold.run, hold.version, exchange.sent, exchange.received) and not any(
                act.began < exchange.received and hold.asked < act.ended for act in evidence.absences(hold)):
            return "it is an evaluation, and its island was not held"
    return None


def check_judge(exchanges: list[Exchange], evidence: Evidence) -> None:
    """To test itself, the judge gets the evaluations once more, disguised as rollouts."""
    if not any(fault_of(replace(exchange, accept=""), evidence) for exchange in exchanges if exchange.exact is not None):
        raise Failed("the judge has accepted all rollouts that were planted on held islands")
