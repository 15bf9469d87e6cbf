"""All islands stop, a power failure takes the trainer's next patch, and the islands start again before the trainer does."""

from __future__ import annotations

import subprocess

import watch
from clients import NATIVE, fault_of
from faults import until
from harness import Failed
from harness.unsynced import HANGS


def lose_next_version(fleet, trainer) -> bool:
    """Returns False if the version was synced before it was announced, as in a run with adapters. Then nothing is lost."""
    trainer.train(3)
    words = "seed", "publish", trainer.prepare("directories"), "--version", len(trainer.history) - 1
    fleet.syncs.set(HANGS)
    with subprocess.Popen([trainer.machine.godwit, *map(str, words)], env=trainer.machine.env) as command:
        until("a patch waits for its sync", lambda: fleet.syncs.was_met() or command.poll() is not None)
        command.kill()  # It would publish the version again.
    is_unsynced = fleet.syncs.was_met()
    fleet.lose_power(0, lambda: True)
    return is_unsynced


def start_after_loss(fleet, trainer, clients, islands) -> None:
    """It runs when all other checks are over, and a scaler's may have ended the islands already. A mirror may restore the
    version, which the record then lacks."""
    def rollout():
        exchange = clients.ask(fleet.trainer, NATIVE[fleet.kind], 1)
        return exchange if exchange and (exchange.run, exchange.reply.stamp()[0]) >= trainer.record.newest else None

    for host in islands:
        if host.is_present:
            host.leave()
    is_lost = lose_next_version(fleet, trainer)
    status = trainer.insist("seed status", lambda _: trainer.statuses())[0]
    print(f"after the power failure, the newest version is {status['version']}: {status['last_error']}")
    if is_lost and status["version"] != trainer.record.newest[1] and "mirror" not in fleet.options:
        raise Failed(f"the power failure has not taken the version: {status}")
    for host in islands:
        if "released daemon" not in host.plan.options:  # It would wait for the lost version until the next one is published.
            host.start()
    exchange = until("the pool routes to an engine that has started after the loss", rollout)
    is_recorded = exchange.reply.stamp()[0] == trainer.record.newest[1]
    if is_recorded and (fault := fault_of(exchange, trainer.record, fleet.options, fleet.evidence)):
        raise Failed(f"after the loss, a reply looked successful, but {fault}: {exchange}")
    watch.await_content(fleet)
