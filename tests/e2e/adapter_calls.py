#!/usr/bin/python3
"""Trainers wait for adapters, and load them through the pool as TRL, prime-rl and AReaL do (proto/ADAPTERS.md)."""

from __future__ import annotations

import json
import os
import shutil
import zlib
from pathlib import Path
from unittest import mock

import numpy as np
from exports import write_shard
from harness import POLICY, Asked, Fleet, Host, Reply, ask, body_of, hosts_of, in_order, main

WEIGHTS, MOST = "adapter_model.safetensors", 48
RNG = np.random.default_rng(2)


class Story:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.trainer, self.root = fleet, fleet.trainer, fleet.root / "out"
        self.root.mkdir()
        fleet.add_pool(root=str(self.root), update_share="50", update_timeout="60s")
        self.east, self.west = (fleet.add_gated(name, wait="0") for name in ("east", "west"))
        fleet.start_trainer()
        fleet.publish()
        fleet.start_island(self.east)
        self.west.join(self.trainer)
        fleet.start_scripted(self.west)
        fleet.wait_ready(2)

    def adapter(self, name: str, rank: int = 4) -> Path:
        shapes = {"A": (rank, 1024), "B": (512, rank)}
        write_shard((directory := self.root / name) / WEIGHTS,
                    {f"base_model.model.model.layers.0.lora_{f}.weight": RNG.integers(0, 0x4000, shapes[f], "u2") for f in "AB"})
        (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": rank}))
        return directory

    def call(self, path: str, status: int = 200, **body: object) -> str:
        reply = Asked(self.fleet.port, json.dumps(body).encode(), path=path, timeout=120).reply()
        assert reply.status == status, (path, body, reply)
        return reply.body.decode()

    def load(self, name: str, directory: Path, status: int = 200, path: str = "/v1/load_lora_adapter", **more: object) -> str:
        return self.call(path, status, lora_name=name, lora_path=str(directory), **more)

    def send(self, name: str, accept: str = "", port: int = 0) -> Asked:
        return Asked(port or self.fleet.port, body_of("lora=1", model=name), accept, timeout=120)

    def computed_with(self, reply: Reply, directory: Path) -> Host:
        assert reply.status == 200, reply
        host, = (host for host in self.fleet.gates if host.name == reply.headers["policy-island"])
        line = f"uses {reply.headers['policy-adapter']} {zlib.adler32((directory / WEIGHTS).read_bytes())}"
        assert line in self.fleet.scripted[host].lines(), f"{reply.headers} is not from {directory}"
        return host

    def serves(self, name: str, directory: Path, times: int = 4) -> set[Host]:
        return {self.computed_with(self.send(name).reply(), directory) for _ in range(times)}

    def all_serve(self, name: str, directory: Path) -> None:
        self.fleet.wait(f"both islands serve {name}", 60, lambda: len(self.serves(name, directory)) == 2)

    def listed(self) -> list[str]:
        return [adapter["name"] for adapter in self.trainer.json("seed", "status", ok=(0, 4))["adapters"]]

    def publish(self, directory: Path, name: str, *options: object) -> None:
        self.trainer.call("seed", "publish", directory, "--adapter", name, *options)

    def wait(self, name: str, version: int, *options: object, code: int = 0) -> str:
        done = self.trainer.command("wait", "--adapter", name, "--version", version, *options, ok=(code,))
        return done.stdout + done.stderr

    def requests_wait_for_a_version(self) -> None:
        """The first ones come before any head lists the name."""
        for version in range(2):
            early = [self.send(f"math@{version}", "wait=60s", port) for port in (self.fleet.port, self.fleet.gates[self.east])]
            self.publish(self.adapter("math"), "math")
            for request in early:
                reply = request.reply()
                assert reply.status == 200 and reply.headers["policy-adapter"].startswith(f"math@{version}."), reply
        assert "2 of 2 islands serve version 1 of the adapter math" in self.wait("math", 1, "--timeout", 60)
        assert "0 of 2 islands serve version 2 of the adapter math" in self.wait("math", 2, "--timeout", 0, code=5)
        for port in self.fleet.port, self.fleet.gates[self.east]:
            for name, accept, retryable in ("math@2", "wait=100ms", True), ("math@0", "wait=600s", False):
                self.fleet.wait(f"{name} is refused", 60, lambda n=name, a=accept, p=port: self.send(n, a, p).reply().status == 409)
                error = self.send(name, accept, port).reply().error()
                assert (error["type"], error["retryable"]) == ("AdapterNotReady", retryable) and "math@1." in error["message"], error
            assert self.send("nobody@1", "wait=100ms", port).reply().status == 404

    def an_engines_own_name_is_not_waited_for(self) -> None:
        body = {"lora_name": "theirs@3", "lora_path": str(self.adapter("theirs"))}
        assert ask(self.fleet.scripted[self.east].port, json.dumps(body).encode(), path="/v1/load_lora_adapter").status == 200
        request = Asked(self.fleet.gates[self.east], body_of("lora=1", model="theirs@3"), "wait=60s", timeout=50)
        assert request.reply().status == 200

    def a_lagging_island_gets_no_requests_after_a_wait(self) -> None:
        """Until somebody has waited, it may go on with the version that it has."""
        waits = (lambda n: self.wait("math", n, "--fraction", 0.5, "--timeout", 60),
                 lambda n: self.call("/v1/load_lora_adapter", lora_name="math", adapter_version=n),
                 lambda _: (self.trainer.restart(), self.fleet.wait_ready(2)))
        for version, wait in enumerate(waits, 2):
            self.all_serve("math", self.root / "math")
            self.fleet.scripted[self.west].tell("route /v1/load_lora_adapter 500")
            self.publish(self.adapter("math"), "math")
            assert "west" in {self.send("math").reply().headers["policy-island"] for _ in range(8)}
            wait(version)
            assert self.serves("math", self.root / "math", 8) == {self.east}
            self.fleet.scripted[self.west].tell("route /v1/load_lora_adapter 200")
        self.call("/v1/load_lora_adapter", 400, lora_name="math", adapter_version=9)

    def a_restarted_engine_is_waited_for(self) -> None:
        self.west.drain()
        self.fleet.scripted[self.east].stop()
        self.fleet.wait_ready(0)
        request = self.send("math")
        self.fleet.start_scripted(self.east)
        assert self.computed_with(request.reply(), self.root / "math") is self.east
        self.west.drain("--undo")
        self.fleet.wait_ready(2)

    def trl_names_each_step(self) -> None:
        """It unloads each name before it loads it, and a second job begins at 1 again."""
        for steps in 1, 2:
            for step in range(1, steps + 1):
                name = f"trl-policy-v{step}"
                self.call("/v1/unload_lora_adapter", 200 if (steps, step) == (2, 1) else 404, lora_name=name)
                self.load(name, directory := self.adapter(f".vllm_lora/{name}"), load_inplace=False)
                self.serves(name, directory)
        self.call("/v1/unload_lora_adapter", lora_name="trl-policy-v1")
        assert self.listed() == ["math", "trl-policy-v2"]

    def an_unload_lets_earlier_requests_pass(self) -> None:
        """Here they wait for a version. During a pause the call must not wait for them."""
        request = self.send("trl-policy-v2", "min=1, wait=1s")
        self.fleet.wait("the request waits", 60, lambda: self.fleet.metric("waiting"))
        self.call("/v1/unload_lora_adapter", lora_name="trl-policy-v2")
        assert self.fleet.metric("waiting") == 0 and request.reply().status == 409
        self.call("/pause?mode=keep")
        request = self.send("math")
        self.fleet.wait("the request is held", 60, lambda: self.fleet.metric("waiting"))
        self.call("/unload_lora_adapter", lora_name="math")
        request.leave()
        self.call("/resume")

    def prime_rl_keeps_one_name(self) -> None:
        """It repeats a call that takes long, and goes back when it resumes."""
        for step in 7, 8, 7:
            directory = self.adapter(f"broadcasts/step_{step}")
            for _ in range(2):
                assert json.loads(self.load("r4-a32.0", directory, path="/load_lora_adapter"))["adapter_version"] == step
            self.serves("r4-a32.0", directory)
        self.load("r4-a32.0", directory := self.adapter("elsewhere"), load_inplace=True)
        self.serves("r4-a32.0", directory)
        for name in "Qwen/Qwen3-0.6B", "/models/" + "n" * 40:  # Since its pull request 3358, the adapter has the model's name.
            self.load(name, directory := self.adapter("shadow"), path="/load_lora_adapter")
            self.serves(name, directory, 8)
            escaped = body_of("lora=1", model=name).replace(b"/", b"\\/")
            self.computed_with(Asked(self.fleet.port, escaped).reply(), directory)
            assert "policy-adapter" not in self.send("Other/Qwen3-0.6B").reply().headers
            self.call("/v1/unload_lora_adapter", lora_name=name)

    def names_are_listed_and_tokenise(self) -> None:
        """The engine has only labels, and refuses other names on every route."""
        def cards(port: int) -> dict[str, str]:
            return {card["id"]: card.get("root") for card in ask(port, path="/v1/models", method="GET").json()["data"]}

        gate, name = self.fleet.gates[self.east], "team/math-lora"
        for version in 3, 4:
            self.load(name, directory := self.adapter("team"), adapter_version=version)
            self.all_serve(name, directory)
            short, _, number = cards(self.fleet.port)[name].partition("@")
            assert number == str(version) and cards(gate)[short] == f"{short}@{version}"
            assert not any("@" in each for each in cards(gate)) and "r4-a32.0" in cards(self.fleet.port)
            for port in self.fleet.port, gate:
                for model, status in (name, 200), ("r4-a32.0", 200), ("fake", 200), ("nobody", 404):
                    assert (reply := ask(port, body_of("lora=1", model=model), path="/tokenize")).status == status, reply
        self.call("/v1/unload_lora_adapter", lora_name=name)
        assert not {name, short} & cards(self.fleet.port).keys()

    def areal_never_unloads(self) -> None:
        for step in range(MOST - 2):  # This is quicker than the call, which waits for the islands.
            self.publish(self.adapter("earlier"), f"lora-v{step}")
        for step in range(MOST - 2, MOST + 2):
            self.load(f"lora-v{step}", directory := self.adapter(f"weight_update_v{step}"))
            shutil.rmtree(self.root / f"weight_update_v{step - 1}", ignore_errors=True)
        self.serves(f"lora-v{MOST + 1}", directory)
        assert self.listed() == ["r4-a32.0", *(f"lora-v{step}" for step in range(3, MOST + 2))]
        for step in 9, 10:  # Shortened names of steps must have one stem too.
            self.load(f"team/{'n' * 40}-v{step}", self.adapter("long"))
        assert self.listed()[-2].replace("-v9", "-v10") == self.listed()[-1], self.listed()
        self.trainer.call("seed", "publish", self.fleet.folders[0], "--run-name", "next")
        self.trainer.call("wait", "--version", 0, "--timeout", 60)

    def bad_calls_are_refused(self) -> None:
        outside = shutil.copytree(self.adapter("good"), self.fleet.root / "outside")
        (self.root / "link").symlink_to(outside)
        for directory in outside, self.root / "link", self.root / "missing":
            assert "pool.root" in self.load("x", directory, 403)
        for name in "", "a b", "x@1", "n" * 600, ".x":
            assert "name" in self.load(name, self.root / "good", 400)
        assert "no island knows an adapter of that name" in self.wait("mtah", 0, "--timeout", "300ms", code=5)
        assert "lora_path" in self.call("/v1/load_lora_adapter", 400, lora_name="x")
        assert "not a LoRA adapter" in self.load("x", shutil.copytree(self.fleet.folders[0], self.root / "model"), 400)
        assert not self.listed()

    def a_refusal_has_the_engines_reason(self) -> None:
        words = "LoRA rank 24 is greater than max_lora_rank 16; start the engine with --max-lora-rank 32"
        assert words in (said := self.load("wide", directory := self.adapter("wide", 24), 400)), said
        assert words in self.wait("wide", 0, code=1)
        assert words in hosts_of(self.trainer.health(POLICY))["east"]["last_error"]
        for port in self.fleet.port, self.fleet.gates[self.east]:
            assert words in self.send("wide", "wait=600s", port).reply().error()["message"]
        self.load("narrow", self.adapter("narrow"))
        assert sum(line.startswith("refused wide") for line in self.fleet.scripted[self.east].lines()) == 1
        assert self.east.await_log("adapter_declined", "rank 24") and self.east.process.text().count("adapter=wide@0") == 1

        self.fleet.scripted[self.east].stop()
        self.fleet.wait_ready(1)
        with mock.patch.dict(os.environ, MAX_LORA_RANK="32"):
            self.fleet.start_scripted(self.east)
        self.fleet.wait_ready(2)
        self.load("wide", directory)
        assert self.serves("wide", directory) == {self.east}
        self.call("/v1/unload_lora_adapter", lora_name="wide")

    def the_base_leaves_the_range(self) -> None:
        words = "the base model has left the adapter's range"
        self.publish(self.adapter("open"), "open", "--bases", "0-")
        self.fleet.publish()
        self.fleet.wait("health says why", 60, lambda: "adapter narrow version 0: outdated on 2 host" in
                        (said := self.trainer.call("health", ok=(0, 4))) and words in said)
        assert words in self.wait("narrow", 0, code=1) and words in self.east.call("status")
        self.fleet.wait("the pool says why", 60, lambda: b"which the base model has left" in self.send("narrow").reply().body)
        self.serves("open", self.root / "open")
        status, directory = self.trainer.json("seed", "status", ok=(0, 4)), self.adapter("bound")
        assert "rewound or replaced" in self.load("bound", directory, 400, base_run="0" * 32)
        assert "base_version must" in self.load("bound", directory, 400, base_version="x")
        assert "has left" in self.load("bound", directory, 400, base_version=status["version"] - 1, base_run=status["run"])
        self.load("bound", self.adapter("bound-next"), base_version=status["version"], base_run=status["run"])
        assert "from version 0 on" in (said := self.east.call("status")) and str(2**63 - 1) not in said, said


def test() -> None:
    with Fleet() as fleet:
        s = Story(fleet)
        in_order(s.requests_wait_for_a_version, s.an_engines_own_name_is_not_waited_for,
                 s.a_lagging_island_gets_no_requests_after_a_wait, s.a_restarted_engine_is_waited_for, s.trl_names_each_step,
                 s.an_unload_lets_earlier_requests_pass, s.prime_rl_keeps_one_name, s.names_are_listed_and_tokenise,
                 s.areal_never_unloads, s.bad_calls_are_refused, s.a_refusal_has_the_engines_reason, s.the_base_leaves_the_range)


main(test)
