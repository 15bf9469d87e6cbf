"""An operator rolls the fleet back between two steps of a job, which goes on with its own weights."""

from __future__ import annotations

import random
import time
from typing import TYPE_CHECKING

from evidence import shared_part
from harness import Failed

if TYPE_CHECKING:
    from trainer import Trainer


def request(trainer: Trainer, number: int) -> bool:
    """Returns False if the version is not stored, as after an eviction or an earlier rollback."""
    from trainer import Refused  # That module imports this one.

    try:
        trainer.godwit("rollback", number)
    except Refused as refusal:
        if "is not stored" not in str(refusal):
            raise
        return False
    return True


def expect(trainer: Trainer, number: int, began: float) -> None:
    """Each precision must serve what it last served under that number."""
    record, told_at = trainer.record, time.monotonic()
    statuses = trainer.insist("seed status", lambda _: trainer.statuses())
    run = shared_part(statuses[0]["run"])
    for to, status in zip(trainer.formats, statuses, strict=True):
        if (shared_part(status["run"]), status["version"]) != (run, number) or run == record.newest[0]:
            raise Failed(f"the rollback to version {number} has succeeded, but the status is {statuses}")
        precision = to if trainer.fleet.precisions else None
        earlier = [digest for (of_run, version), digest in record.models.items()
                   if version == number and record.precisions[of_run] == precision]
        record.models[status["run"], number], record.precisions[status["run"]] = earlier[-1], precision
    record.newest = run, number
    trainer.fleet.evidence.versions.append((began, told_at, run, number))
    print(f"rolled back to version {number} as {run[:8]}")


def roll_back(trainer: Trainer) -> None:
    """If the chosen version is gone, the one before the newest is tried. Only a small disk may have lost that too."""
    trainer.step()
    rng, last = random.Random(trainer.count), len(trainer.history) - 1
    for number in rng.randrange(last), last - 1:
        began = time.monotonic()
        if trainer.insist(f"the rollback to version {number}", lambda _, number=number: request(trainer, number)):
            expect(trainer, number, began)
            time.sleep(rng.choice((0, 2)))  # The next step either meets the rollback on its way, or follows it.
            break
    else:
        if "small disk" not in trainer.fleet.options:
            raise Failed(f"the trainer's host does not store version {last - 1}, although the newest is {last}")
    trainer.step()
