#!/usr/bin/python3
"""Several jobs publish adapters in one run (proto/ADAPTERS.md, "Several jobs"), and a second mesh serves their teacher."""

from __future__ import annotations

import json
import re
import shlex
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
from exports import write_shard
from harness import BUILD, TOP, Asked, Fleet, User, ask, environment_for, free_port, in_order, main, series
from harness.mock_process import install_mock
from harness.serving import says

MOST, HOUR_S = 48, 3600
RNG = np.random.default_rng(3)


class Story:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.trainer, self.clock = fleet, fleet.trainer, fleet.trainer.dir / "faults"
        self.clock.write_bytes(bytes(32))
        self.trainer.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={self.clock}"]
        fleet.add_pool()
        fleet.start_trainer()
        fleet.publish()

    def adapter(self, name: str) -> Path:
        write_shard((directory := self.fleet.root / name) / "adapter_model.safetensors", {
            f"base_model.model.model.layers.0.lora_{factor}.weight": RNG.integers(0, 0x4000, shape, "u2")
            for factor, shape in (("A", (4, 1024)), ("B", (512, 4)))})
        (directory / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4}')
        return directory

    def publish(self, name: str, *options: object, status: int = 0) -> str:
        return self.trainer.command("seed", "publish", self.adapter(name), "--adapter", name, *options, ok=(status,)).stderr

    def get(self, path: str) -> dict:
        return Asked(self.fleet.port, path=path, method="GET").reply().json()

    def listed(self) -> dict[str, int]:
        listed = {adapter["name"]: adapter["version"] for adapter in self.trainer.json("seed", "status", ok=(0, 4))["adapters"]}
        self.fleet.wait("the pool lists the same adapters", 60,
                        lambda: {adapter["name"]: adapter["version"] for adapter in self.get("/adapters")["adapters"]} == listed)
        return listed

    def publications_wait_for_each_other(self) -> None:
        assert not self.listed()
        self.publish("named.20270109")
        self.publish("live.c0000000")
        self.publish("ended.c000000a")
        with ThreadPoolExecutor(12) as threads:
            list(threads.map(self.publish, (f"job.c{n:07x}" for n in range(MOST - 3))))
        assert len(self.listed()) == MOST

    def a_resume_ends_no_pause(self) -> None:
        assert ask(self.fleet.port, b"{}", path="/pause?mode=keep").status == 200
        for step in 5, 3:
            self.publish("live.c0000000", "--version", step, "--rewind")
        assert self.listed()["live.c0000000"] == 3 and self.get("/is_paused")["is_paused"]
        assert ask(self.fleet.port, b"{}", path="/resume").status == 200

    def an_unload_of_nothing_is_not_logged(self) -> None:
        assert ask(self.fleet.port, b'{"lora_name": "trl-policy-v1"}', path="/v1/unload_lora_adapter").status == 404
        assert "request_refused" not in self.trainer.process.text()

    def only_a_job_that_has_ended_gives_way(self) -> None:
        before = self.listed()
        assert "at most 48 adapters" in self.publish("new.c000000b", status=1) and self.listed() == before
        with self.clock.open("r+b") as file:
            file.write(struct.pack("q", (HOUR_S + 60) * 10**9))
        assert "base version 9" in self.publish("bad.c000000c", "--bases", 9, status=6) and self.listed() == before
        self.publish("new.c000000b")
        assert before.keys() ^ self.listed().keys() == {"ended.c000000a", "new.c000000b"}
        assert self.trainer.await_log("adapter_displaced", "ended.c000000a")


def a_second_mesh_serves_the_teacher() -> None:
    """It runs the manual's commands. A publisher that was made before keeps its daemon."""
    section = (TOP / "contrib/docs/trainers.md").read_text().partition("## Serve a teacher")[2].partition("\n## ")[0]
    policy, teacher = series("lr1e-6/bf16", 2)
    with User() as user:
        install_mock(user, "vllm")
        run = user.json("up", "--publish", "my-model", "--advertise", "127.0.0.1")["run"]
        script = f"import godwit; p = godwit.Publisher(checkpoint='{policy}'); print(flush=True); input(); print(p.daemon)"
        with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                              env=user.env | environment_for(BUILD / ".libs/libgodwit.so.0")) as job:
            job.stdout.readline()
            given = {"HOST": "127.0.0.1", "8001": str(port := free_port()), "/models/teacher": teacher}
            for line in re.findall(r"\w+\$ +godwit (.*)", section):
                words = [given.get(word, word) for word in shlex.split(line, comments=True)]
                if words[0] == "serve":
                    user.start(log := user.home / "serve.log", *words)
                    says(log, "serving teacher")
                elif token := re.search(r"--join (\S+)", user.run(*words)):
                    given.setdefault("TOKEN-FILE", token[1])
            assert job.communicate("\n")[0].strip() == run
        reply = ask(port, json.dumps({"model": "teacher", "prompt": "Hi", "max_tokens": 2}).encode(), path="/v1/completions")
        assert reply.status == 200 and reply.headers["policy-run"] == user.json("seed", "status", "--name", "teacher")["run"], reply
        assert user.json("seed", "status", "--policy", "my-model")["run"] != reply.headers["policy-run"]


def test() -> None:
    with Fleet() as fleet:
        s = Story(fleet)
        in_order(s.publications_wait_for_each_other, s.a_resume_ends_no_pause, s.an_unload_of_nothing_is_not_logged,
                 s.only_a_job_that_has_ended_gives_way)
    a_second_mesh_serves_the_teacher()


main(test)
