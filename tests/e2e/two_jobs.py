#!/usr/bin/python3
"""A job that takes over a policy in use is reported, and the earlier job is refused. Restarts are not."""

from __future__ import annotations

import json
import logging
import os
import shutil
from pathlib import Path
from unittest import TestCase, mock

import numpy as np
from harness import Asked, Fleet, ask, body_of, in_order, main, run, write
from harness.publishing import Weights, refused

from godwit import Publisher

WARNING = "two jobs use the policy"


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.island = self.add_gated("island", "eu", "sglang")
        self.add_pool(root=str(self.root))
        self.start_trainer()
        self.publish()
        self.start_island(self.island)

    def begin_job(self, name: str, version: int = 0) -> str:
        done = run([self.tools.godwit, "seed", "publish", str(self.root / "v0"), "--run-name", name, "--version", str(version),
                    "--rewind", "--run", str(self.trainer.sockets)])
        assert not done.returncode, done
        return done.stderr

    def update(self, job: str, *versions: int, status: int = 200, **more: object) -> str:
        for version in versions:
            shutil.rmtree(path := self.root / job / f"step_{version}", ignore_errors=True)
            reply = ask(self.port, json.dumps({"model_path": str(write(path, version)), **more}).encode(),
                        path="/update_weights_from_disk")
            assert reply.status == status, (job, version, reply)
        return reply.body.decode()

    def publisher(self, name: str | None, **options: object) -> Publisher:
        return Publisher(name, checkpoint=self.root / "v0", daemon=self.trainer.sockets, **options)

    def step(self, publisher: Publisher) -> None:
        publisher.publish({"version": np.array([next(self.ids)])}, partial=True)

    def health_says(self, words: str) -> None:
        self.wait(f"health says {words}", 60, lambda: (found := self.pool_trouble()) and found[0] == "taken_over"
                  and words in found[1])

    def restarts_are_no_takeover(self) -> None:
        for name, start, directory, versions in (("a", 0, "a", (1, 2)), ("a", 0, "a", (3,)), ("b", 0, "a", (2, 3, 4)),
                                                 ("c", 4, "a", (5,)), ("d", 0, "d", (1,)), ("e", 0, "d", (1, 2))):
            self.begin_job(name, start)
            self.update(directory, *versions)
        self.update("d", 1, rewind=True)
        self.update("d", 3)
        for name in "f", "f", "g":
            with self.publisher(name, rewind=True) as publisher:
                self.step(publisher)
        assert not self.trainer.log_has("policy_taken_over")

    def the_replaced_jobs_update_is_refused(self) -> None:
        self.begin_job("one")
        self.update("one", 1)
        assert "this ends the run 'one'" in self.begin_job("two")
        self.trainer.kill()
        self.trainer.start()
        self.update("two", 1)
        assert "another job has taken over the policy with the run 'two'" in self.update("one", 2, 3, status=400)
        self.health_says("was refused")
        assert WARNING in self.update("two", 2)
        assert "--version 0 --rewind" in self.update("one", 2, status=400)
        self.begin_job("one")
        assert WARNING not in self.update("one", 2)

    def doubtful_updates_are_refused(self) -> None:
        """A job is replaced before its first update, and later resumes under a new name."""
        self.begin_job("early")
        assert "this ends the run 'early'" in self.begin_job("late")
        self.update("early", 1)
        self.update("late", 2)
        assert "has taken over" in self.update("early", 3, status=400)
        self.begin_job("renamed")
        assert "has taken over" in self.update("late", 3, status=400)
        self.update("late", 3, rewind=True)
        self.begin_job("again")
        assert "has resumed" in self.update("late", 4, rewind=True)
        self.health_says("has resumed")

    def the_same_script_runs_twice(self) -> None:
        engine = self.scripted[self.island]
        engine.tell("holds 1")
        rollout = Asked(self.port, body_of("hold=3", 9, False))
        self.wait("the rollout runs", 60, lambda: "held" in engine.lines())
        assert WARNING in self.begin_job("one")
        self.health_says("generating rollouts")
        engine.tell("holds 0")
        rollout.reply()
        self.update("one", 3, status=400)
        self.update("one", 1)
        self.update("one", 3, status=400)
        self.update("one", 2, 3)

    def commands_take_the_policy_in_turns(self) -> None:
        assert WARNING not in self.begin_job("two") and WARNING in self.begin_job("one", 4)

    def trainers_are_told(self) -> None:
        first = self.publisher(None, rewind=True)
        with TestCase().assertLogs("godwit", logging.WARNING) as logs:
            second = self.publisher("second")
        assert WARNING in logs.output[0], logs.output
        self.health_says("still connected")
        with refused("'second'"):
            self.step(first)
        third = self.publisher("second")
        self.step(third)
        for _ in range(2):
            with refused("a later job has taken over the run"):
                self.step(second)
            self.step(third)

    def adapter(self, job: str, step: int) -> Path:
        factors = Weights({"lm_head.lora_A.weight": ("F32", (2, 4)), "lm_head.lora_B.weight": ("F32", (4, 2))})
        factors.update({name: np.full(bits.shape, next(self.ids), "f4") for name, bits in factors.items()})
        directory = self.root / job / f"lora-v{step}"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        (factors.save(directory) / "model.safetensors").rename(directory / "adapter_model.safetensors")
        (directory / "config.json").unlink()
        (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 2}))
        return directory

    def load(self, directory: str, step: int, status: int = 200, **more: str) -> None:
        body = {"lora_name": f"lora-v{step}", "lora_path": str(self.adapter(directory, step)), **more}
        reply = ask(self.port, json.dumps(body).encode(), path="/v1/load_lora_adapter")
        assert reply.status == status and (status == 200 or b"taken over this adapter" in reply.body), (directory, step, reply)

    def one_job_owns_an_adapter(self) -> None:
        self.begin_job("lora")
        self.load("left", 1)
        self.load("right", 1)
        self.load("left", 2, 400)
        self.load("right", 2)
        self.load("left", 1)  # The job was started again.
        self.load("right", 3, 400)
        self.load("shared", 1, job="one")
        self.load("shared", 1, job="two")
        self.trainer.restart()
        for job, status in ("one", 6), ("two", 0):
            with mock.patch.dict(os.environ, GODWIT_JOB=job):
                self.trainer.command("seed", "publish", self.adapter("shared", 2), "--adapter", "lora-v2", ok=(status,))

    def starting_over_drops_the_adapters(self) -> None:
        before = self.trainer.json("seed", "status")
        self.begin_job("lora")
        after = self.trainer.json("seed", "status")
        assert before["adapters"] and not after["adapters"] and after["run"] != before["run"], after


def test() -> None:
    with Story() as s:
        in_order(s.restarts_are_no_takeover, s.doubtful_updates_are_refused, s.the_replaced_jobs_update_is_refused,
                 s.the_same_script_runs_twice, s.commands_take_the_policy_in_turns, s.trainers_are_told,
                 s.one_job_owns_an_adapter, s.starting_over_drops_the_adapters)


if __name__ == "__main__":
    main(test)
