#!/usr/bin/python3
"""A pause of the pool ends with its job, and the pauses of healthy jobs and of operators stay."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
from harness import TOP, Asked, Fleet, ask, body_of, in_order, main, write
from harness.publishing import godwit

JOB = "import godwit, sys; publisher = godwit.Publisher(); print(flush=True); sys.stdin.read()"


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.add_gated("island", "eu", "sglang")
        self.add_pool(root=str(self.root))
        self.start_pool()
        self.step = self.directories = 0
        os.environ.update(GODWIT_RUN=str(self.trainer.sockets), PYTHONPATH=str(TOP / "contrib/python"))

    def call(self, path: str, **body: object) -> None:
        reply = ask(self.port, json.dumps(body).encode(), path=path)
        assert reply.status == 200, (path, reply)

    def is_paused(self) -> bool:
        return bool(ask(self.port, path="/is_paused", method="GET").json()["is_paused"])

    def directory(self, step: int) -> Path:
        self.directories += 1
        return write(self.root / f"directory-{self.directories}", step)

    def seed(self, step: int, *options: str) -> None:
        self.step = step
        self.trainer.call("seed", "publish", self.directory(step), "--version", step, *options)

    def put_next(self, publisher: godwit.Publisher) -> None:
        self.step += 1
        publisher.publish({"version": np.array([self.step], "<i8")}, self.step, partial=True)

    def start_job(self) -> subprocess.Popen[bytes]:
        job = subprocess.Popen([sys.executable, "-Bc", JOB], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.at_end.enter_context(job)
        assert job.stdout and job.stdout.readline(), "the job has not connected"
        return job

    def end(self, job: subprocess.Popen[bytes], is_killed: bool = True) -> None:
        if is_killed:
            job.kill()
        job.communicate()
        for _ in range(2):  # The daemon reads the end of the connection during these round trips.
            self.trainer.must_status()

    def pause(self, query: str = "") -> Asked:
        """Returns a request that the pause holds."""
        self.call(f"/pause?mode=keep{query}")
        held = Asked(self.port, body_of(""), timeout=120)
        self.wait("the request waits", 60, lambda: self.metric("waiting") == 1)
        return held

    def has_ended(self, held: Asked) -> None:
        assert held.reply().status == 200 and not self.is_paused()

    def stays(self, held: Asked) -> None:
        assert self.is_paused() and self.metric("waiting") == 1
        self.call("/resume")
        self.has_ended(held)

    def the_commands_before_a_job_end_it(self) -> None:
        for step, options in (0, ()), (1, ()), (2, ()), (1, ()), (0, ("--run-name", "other")):  # The first changes nothing.
            held = self.pause()
            self.seed(step, "--rewind", *options)
            self.has_ended(held)

    def the_first_calls_of_a_job_end_it(self) -> None:
        held = self.pause()
        self.call("/pull_weights", source_dir="deltas", target_version=0, local_checkpoint_dir="/unused")
        self.has_ended(held)
        held = self.pause()
        self.call("/init_weight_transfer_engine", init_info={"backend": "godwit"})
        self.has_ended(held)
        held = self.pause()
        godwit.Publisher(checkpoint=self.directory(0), rewind=True).close()
        self.has_ended(held)

    def the_next_trainer_ends_it(self) -> None:
        for is_killed in True, False:
            job = self.start_job()
            held = self.pause()
            self.end(job, is_killed)
            assert self.is_paused()  # An operator may have paused the pool, and then stopped the job.
            with godwit.Publisher() as publisher:
                self.has_ended(held)
                self.put_next(publisher)
        self.trainer.await_log("has ended a pause", "another has connected")

    def the_successor_of_a_frozen_trainer_ends_it(self) -> None:
        job = self.start_job()
        held = self.pause()
        with godwit.Publisher() as publisher:
            assert self.is_paused()
            self.put_next(publisher)
            self.has_ended(held)
        self.end(job)

    def a_pause_of_a_hook_needs_no_next_job(self) -> None:
        job = self.start_job()
        held = self.pause("&ends_with_job=true")
        self.end(job)
        self.has_ended(held)

    def a_healthy_job_keeps_it(self) -> None:
        with godwit.Publisher() as publisher:
            held = self.pause("&ends_with_job=true")
            godwit.Publisher().close()  # Somebody looks at the run.
            self.put_next(publisher)
            self.call("/update_weight_version", new_version=str(self.step))
            self.stays(held)

    def a_job_with_a_publisher_for_each_step_keeps_it(self) -> None:
        self.trainer.must_status()
        held = self.pause()
        for _ in range(2):
            with godwit.Publisher() as publisher:
                self.put_next(publisher)
        self.seed(self.step + 1, "--run-name", "other")
        self.step += 1
        self.call("/update_weights_from_disk", model_path=str(self.directory(self.step)), weight_version=str(self.step))
        self.stays(held)

    def the_owner_is_known_after_a_restart_of_the_daemon(self) -> None:
        with godwit.Publisher() as publisher:
            self.call("/pause?mode=keep&ends_with_job=true")
            self.trainer.restart()
            self.put_next(publisher)
            assert self.is_paused()
            self.trainer.kill()
        self.trainer.start()
        assert self.is_paused()
        godwit.Publisher().close()
        self.wait("the pause has ended", 60, lambda: not self.is_paused())


def test() -> None:
    with Story() as s:
        in_order(s.the_commands_before_a_job_end_it, s.the_first_calls_of_a_job_end_it, s.the_next_trainer_ends_it,
                 s.the_successor_of_a_frozen_trainer_ends_it,
                 s.a_pause_of_a_hook_needs_no_next_job, s.a_healthy_job_keeps_it, s.a_job_with_a_publisher_for_each_step_keeps_it,
                 s.the_owner_is_known_after_a_restart_of_the_daemon)


if __name__ == "__main__":
    main(test)
