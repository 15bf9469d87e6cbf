"""All islands stop, a power failure takes the trainer's next patch, and the islands start again before the trainer does."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import watch
from clients import NATIVE, fault_of
from faults import until
from harness import Failed
from harness.unsynced import HANGS
from trainer import Refused


def lose_next_version(fleet, trainer) -> None:
    """Some versions are synced before they are announced, such as those of a run with adapters. Then nothing is lost."""
    is_over = threading.Event()
    trainer.train(3)
    directory = trainer.prepare("directories")
    fleet.syncs.set(HANGS)
    with ThreadPoolExecutor(1) as executor:
        failure = executor.submit(fleet.lose_power, 0, is_over.is_set)
        try:
            with suppress(Refused):
                trainer.attempt("directories", directory, False, True)
        finally:
            is_over.set()
        failure.result()


def start_after_loss(fleet, trainer, clients) -> None:
    """It runs when all other checks are over. A mirror may restore the version, which the record then lacks."""
    def rollout():
        exchange = clients.ask(fleet.trainer, NATIVE[fleet.kind], 1)
        return exchange if exchange and (exchange.run, exchange.reply.stamp()[0]) >= trainer.record.newest else None

    islands = [host for host in fleet.islands if host.is_present and not host.plan.is_rented]
    for host in islands:
        host.leave()
    lose_next_version(fleet, trainer)
    status = trainer.insist("seed status", lambda _: trainer.statuses())[0]
    print(f"after the power failure, the newest version is {status['version']}: {status['last_error']}")
    for host in islands:
        host.start()
    exchange = until("the pool routes to an engine that has started after the loss", rollout)
    is_recorded = exchange.reply.stamp()[0] == trainer.record.newest[1]
    if is_recorded and (fault := fault_of(exchange, trainer.record, fleet.options, fleet.evidence)):
        raise Failed(f"after the loss, a reply looked successful, but {fault}: {exchange}")
    watch.await_content(fleet)
