"""Ends a job at some stage of a version that has decoy weights, and starts another. One rank may outlive the first job.

Both jobs divide the tensors alike, so a mixture of them would be a complete version, which the trainer's judge would find.
The first job is local, so that no cut link can hide its death.
"""

from __future__ import annotations

import signal
import time
from contextlib import contextmanager

LEAD_S = 0.5  # One rank is so far ahead of the others.
CONNECTED, AHEAD = "its ranks have connected", "a rank waits for rank 0"
PUTTING, ENDED, WAITING = "rank 0 is putting", "rank 0 has ended the version", "rank 0 waits for the outcome"
STAGES = CONNECTED, AHEAD, PUTTING, ENDED, WAITING


class Restart:
    def __init__(self, trainer, has_stale_rank):
        self.trainer, self.random, self.has_stale_rank = trainer, trainer.restart_random, has_stale_rank
        self.is_named, self.is_numbered, self.has_published = (self.random.random() < 0.5 for _ in range(3))
        if has_stale_rank and not self.has_published:  # Only a name could tell this rank from one of the next job.
            self.is_named = True
        self.stage, self.is_rank_0_ahead = self.random.choice(STAGES), self.random.random() < 0.4
        self.old, self.decoy, self.stale = None, {}, 0

    def __str__(self):
        return (f"{'named' if self.is_named else 'nameless'} jobs, {'with' if self.is_numbered else 'without'} numbers; "
                f"in the old job's {'second' if self.has_published else 'first'} version, {self.stage}")

    @contextmanager
    def naming(self):
        """This also covers the jobs that the trainer starts after a failure."""
        self.trainer.end_job()
        self.trainer.names_jobs = self.is_named
        yield
        self.trainer.names_jobs, self.trainer.may_run_released = False, True

    def numbered(self, order):
        return order | {"number": order["number"] if self.is_numbered else None}

    def reach_stage(self, is_first):
        trainer = self.trainer
        trainer.may_run_released = False
        if not is_first:
            self.old.kill()
        self.old = trainer.start_job("local ranks")
        if self.has_published:
            trainer.step("local ranks", is_whole_model=True, then="wait")
            self.old = trainer.ranks
        trainer.ranks, old = None, self.old
        self.decoy = self.numbered(trainer.decoy_order(old))
        self.stale = self.random.randrange(0 if self.stage == CONNECTED else 1, old.count)
        has_barrier = self.has_stale_rank or self.stage in (CONNECTED, AHEAD) or self.random.random() < 0.5
        for rank in range(old.count if has_barrier else 1):
            old.ask(rank, {})
        if self.stage in (PUTTING, ENDED):
            old.ask(0, self.decoy | ({"dies": 0} if self.stage == PUTTING else {"then": "die"}))
            old.expect_death(0)
        elif self.stage != CONNECTED:
            old.tell(self.stale if self.stage == AHEAD else 0, self.decoy)
            time.sleep(LEAD_S)

    def replace_job(self):
        trainer = self.trainer
        trainer.insist("the decoy", self.reach_stage)
        if self.has_stale_rank:
            self.old.processes[self.stale].send_signal(signal.SIGSTOP)
        self.old.kill(but=self.stale if self.has_stale_rank else None)
        trainer.may_run_released = not self.is_named and not self.has_stale_rank
        trainer.start_job(trainer.way, self.old.count).boxes = self.old.boxes

    def start_with_one_ahead(self, ranks, order):
        ahead = 0 if self.is_rank_0_ahead else self.random.randrange(1, ranks.count)
        print(f"rank {ahead} of the new job is ahead")
        # Otherwise the daemon refuses this rank, which could be a late one of the old job's first version.
        if not self.is_named and not self.has_published:
            ranks.ask(0, {})
        ranks.ask(ahead, {})
        ranks.tell(ahead, self.numbered(order))
        time.sleep(LEAD_S)
        for rank in set(range(ranks.count)) - {ahead}:
            ranks.tell(rank, self.numbered(order))

    def wake_stale_rank(self, ranks, order):
        """It comes when the new job's version lacks only the rank that has replaced it."""
        replacement = self.stale % ranks.count
        for rank in range(ranks.count):
            ranks.ask(rank, {})
        for rank in set(range(ranks.count)) - {replacement}:
            ranks.tell(rank, self.numbered(order))
        time.sleep(LEAD_S)
        if self.stage != AHEAD:
            self.old.tell(self.stale, self.numbered(self.decoy | {"number": order["number"]}))
        self.old.processes[self.stale].send_signal(signal.SIGCONT)
        time.sleep(LEAD_S)
        ranks.tell(replacement, self.numbered(order))


def restart_job(trainer):
    restart = Restart(trainer, has_stale_rank=False)
    print(f"a restart of {restart}")
    with restart.naming():
        restart.replace_job()
        trainer.ranks.deliver_next = restart.start_with_one_ahead
        trainer.recover()


def leave_stale_rank(trainer):
    restart = Restart(trainer, has_stale_rank=True)
    print(f"a stale rank of {restart}")
    with restart.naming():
        restart.replace_job()
        # The daemon may publish a whole step of the old job, so the rank must sleep until that version has been ended.
        could_complete_decoy = restart.stage in (ENDED, WAITING) and restart.old.count == 2
        wakes_in_second = restart.random.random() < 0.5 or could_complete_decoy
        print(f"rank {restart.stale} is stopped until the next job's {'second' if wakes_in_second else 'first'} version")
        if wakes_in_second:
            trainer.ranks.deliver_next = restart.start_with_one_ahead
            trainer.recover()
        trainer.ranks.deliver_next = restart.wake_stale_rank
        trainer.recover()
        restart.old.kill()
