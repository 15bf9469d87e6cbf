#!/usr/bin/python3
"""A job that takes over a policy in use is reported, and the earlier job is refused. Restarts are not."""

from __future__ import annotations

import json
import logging
import os
import pty
import shlex
import shutil
import subprocess
from pathlib import Path
from unittest import TestCase, mock

import numpy as np
from harness import Asked, Fleet, ask, body_of, in_order, main, run, write
from harness.publishing import Weights, refused

from godwit import Publisher

WARNING = "two jobs use the policy"
TAKEN = "a later job has taken over the run"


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
        self.update("d", 2, 3)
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
        assert TAKEN in self.update("one", 2, 3, status=400)
        self.health_says("was refused")
        assert WARNING in self.update("two", 2)
        assert "--version STEP --rewind" in self.update("one", 2, status=400)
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
        assert TAKEN in self.update("late", 3, status=400)
        self.begin_job("renamed")
        self.update("late", 3)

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

    def only_a_rewind_takes_a_run_back(self) -> None:
        assert WARNING not in self.begin_job("two")
        step = self.trainer.command("seed", "publish", self.root / "v0", "--run-name", "one", "--version", 4, ok=(6,))
        assert TAKEN in step.stderr and WARNING in self.begin_job("one", 4)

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
            with refused(TAKEN):
                self.step(second)
            self.step(third)

    def a_script_is_launched_twice(self) -> None:
        """The run is at its first version already, so the second start changes nothing in it."""
        with self.publisher("twice", rewind=True) as first, self.publisher("twice", rewind=True) as second:
            with refused(TAKEN):
                self.step(first)
            self.step(second)

    def three_jobs_do_not_take_turns(self) -> None:
        self.begin_job("three")
        for version, job in enumerate("xyz", 1):
            self.update(job, version)
        for job in "xy":
            assert TAKEN in self.update(job, 4, status=400, rewind=True)
        self.update("z", 4)
        self.update("z", 1, rewind=True)  # Another job with the same directory looks like this.
        assert TAKEN in self.update("z", 5, status=400, rewind=True)

    def ranks_and_directories_replace_each_other(self) -> None:
        self.begin_job("kinds")
        with self.publisher("kinds") as publisher:
            self.step(publisher)
            self.update("pool", 2)
            with refused(TAKEN):
                self.step(publisher)
        with self.publisher("kinds") as publisher:
            self.step(publisher)
            self.trainer.restart()
            assert TAKEN in self.update("pool", 4, status=400)
            self.step(publisher)

    def command(self, job: str, version: int, status: int = 0) -> str:
        directory = write(self.root / f"command-{next(self.ids)}", version)
        with mock.patch.dict(os.environ, GODWIT_JOB=job):
            return self.trainer.command("seed", "publish", directory, ok=(status,)).stderr

    def a_named_command_is_a_job(self) -> None:
        self.begin_job("commands")
        with self.publisher("commands", job="ranks") as publisher:
            for version, job in enumerate(("", "ranks"), 1):  # The first is an operator's.
                self.step(publisher)
                self.command(job, version)
            self.step(publisher)
            self.command("first", 3)
            with refused(TAKEN):
                self.step(publisher)
        self.command("second", 4)
        assert TAKEN in self.command("first", 5, 6)

    def scripts_do_not_take_turns(self) -> None:
        """This process is one script. Each of the others has a new shell, as if it called the command through a wrapper."""
        def words(directory: str, *more: object) -> list[str]:
            step = write(self.root / directory / f"script-{(number := next(self.ids))}", number)
            return list(map(str, (self.tools.godwit, "seed", "publish", step, "--run", self.trainer.sockets, *more)))

        def publish(directory: str, *more: object, through: tuple[str, ...] = (), status: int = 0) -> None:
            done = run([*through, *words(directory, *more)])
            assert done.returncode == status and (not status or TAKEN in done.stderr), done

        shell = ("sh", "-c", '"$@"; exit', "sh")
        self.begin_job("scripts")
        for directory in "best", "last", "best":
            publish(directory)
        typed = words("older")
        child, terminal = pty.fork()
        if not child:
            os.execv(typed[0], typed)
        assert not os.waitpid(child, 0)[1]
        os.close(terminal)
        publish("older", "--version", 9, "--rewind", through=shell)
        publish("best")
        for _ in range(2):  # The script itself uses a wrapper now and then.
            publish("best", through=shell)
            publish("best")
        assert not run(["sh", "-c", f"{shlex.join(words('best'))} && {shlex.join(words('best'))}; exit"]).returncode
        publish("best", status=6)
        publish("best", through=shell)
        publish("other", through=shell)
        publish("best", through=shell, status=6)
        publish("best", "--version", 2, "--rewind")
        publish("last")

    def a_watcher_is_a_job(self) -> None:
        def complete(version: int) -> None:
            write(self.root / "writing", version).rename(watched / f"checkpoint-{version}")

        self.begin_job("watched")
        (watched := self.root / "watched").mkdir()
        watch = [self.tools.godwit, "seed", "watch", watched, "--preset", "hf", "--renamed", "--run", self.trainer.sockets]
        with self.publisher("watched") as publisher, subprocess.Popen(watch, stderr=subprocess.PIPE, text=True) as watcher:
            try:
                self.step(publisher)
                complete(2)
                self.wait("the watcher has published", 60, lambda: self.trainer.json("seed", "status")["version"] == 2)
                with refused(TAKEN):
                    self.step(publisher)
                self.update("after", 3)
                complete(4)
                assert TAKEN in watcher.communicate(timeout=60)[1] and watcher.returncode == 6
            finally:
                watcher.kill()
        assert not run([*watch, "--once"]).returncode and self.trainer.json("seed", "status")["version"] == 4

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

    def unload(self, name: str, status: int = 200) -> None:
        reply = ask(self.port, json.dumps({"lora_name": name}).encode(), path="/v1/unload_lora_adapter")
        assert reply.status == status, (name, reply)

    def a_replaced_job_cannot_unload(self) -> None:
        """TRL unloads each name before it loads it, and the previous one afterwards."""
        self.begin_job("unloading")
        self.load("left", 1)
        self.unload("lora-v1")
        self.load("right", 1)
        self.load("right", 2)
        self.unload("lora-v2", 400)
        self.unload("lora-v1")
        self.unload("lora", 404)  # A job that keeps one name unloads it at each step, so that is never taken for a takeover.

    def later_steps_are_saved(self) -> None:
        self.begin_job("saved")
        for step in 1, 2, 3:
            self.load("left", step)
        self.trainer.restart()
        self.load("right", 1)
        self.load("left", 3)  # The job was started again.

    def two_jobs_share_a_directory(self) -> None:
        self.load("left", 1)
        self.load("left", 4, 400)
        self.load("left", 2)

    def adapters_without_steps_or_names(self) -> None:
        def publish(directory: str, status: int = 0) -> None:
            self.trainer.command("seed", "publish", self.adapter(directory, 1), "--adapter", "plain", ok=(status,))

        self.load("left", 1, lora_name="plain")
        publish("right")
        self.load("left", 1, 400, lora_name="plain")
        publish("other")
        publish("right", 6)
        self.trainer.command("seed", "withdraw", "plain")
        publish("right")

    def starting_over_drops_the_adapters(self) -> None:
        before = self.trainer.json("seed", "status")
        self.begin_job("lora")
        after = self.trainer.json("seed", "status")
        assert before["adapters"] and not after["adapters"] and after["run"] != before["run"], after


def test() -> None:
    with Story() as s:
        in_order(s.restarts_are_no_takeover, s.doubtful_updates_are_refused, s.the_replaced_jobs_update_is_refused,
                 s.the_same_script_runs_twice, s.only_a_rewind_takes_a_run_back, s.trainers_are_told,
                 s.three_jobs_do_not_take_turns, s.ranks_and_directories_replace_each_other, s.a_named_command_is_a_job,
                 s.a_watcher_is_a_job, s.one_job_owns_an_adapter, s.a_replaced_job_cannot_unload, s.later_steps_are_saved,
                 s.two_jobs_share_a_directory, s.adapters_without_steps_or_names, s.starting_over_drops_the_adapters,
                 s.a_script_is_launched_twice, s.scripts_do_not_take_turns)


if __name__ == "__main__":
    main(test)
