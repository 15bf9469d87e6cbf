#!/usr/bin/python3
"""A patch leaves before the trainer's disk has it, and the run survives losing it (proto/PUBLISH.md, "Durability").

Arguments name the cases to run.
"""

from __future__ import annotations

import copy
import json
import signal
import sys
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from harness import BUILD, POLICY, Fleet, Host, ask, body_of, check, main, write
from harness.host import hosts_of
from harness.publishing import Island, Weights, from_afar, trainer_host
from harness.unsynced import FAILS, HANGS, SlowSyncs

from godwit import Publisher


class Story:
    """The island serves version 1 when it begins."""

    def __init__(self, host: Host) -> None:
        self.host, self.fleet, self.count = host, host.fleet, 0
        self.background = self.fleet.at_end.enter_context(ThreadPoolExecutor(1))
        self.syncs = SlowSyncs(self.fleet.root / "faults", host.state)
        self.fleet.at_end.callback(self.syncs.set, 0)
        host.before = ["env", *(f"{name}={value}" for name, value in self.syncs.environment(BUILD).items())]
        host.restart()
        self.weights = Weights({"a": ("I16", (512, 1024)), "b": ("I16", (64, 64))})
        self.run = self.publish(0)["run"]
        self.island = Island(host)
        self.weights.step()
        self.publish(1)
        self.island.equals(1, self.weights)

    def command(self, version: int, ok: tuple[int, ...] | None = (0,)) -> Any:
        self.count += 1
        directory = self.weights.save(self.fleet.root / f"step-{self.count}")
        return self.host.command("seed", "publish", directory, "--version", version, "--json", ok=ok)

    def publish(self, version: int) -> Any:
        return json.loads(self.command(version).stdout)

    def announce(self, *call: Any) -> Future[Any]:
        """Returns when version 2 is waiting for its sync."""
        self.weights.step(0.1)
        self.syncs.set(HANGS)
        answer = self.background.submit(*call or (self.command, 2, None))
        self.fleet.wait("the patch waits for the disk", 60, self.syncs.was_met)
        return answer

    def lose_power(self, answer: Future[Any]) -> None:
        check(not answer.done(), "the trainer was answered before its patch was durable")
        self.host.kill()
        check(self.syncs.forget_unsynced() == 1, "the patch was not the only object without a sync")
        self.syncs.set(0)
        self.host.start()
        self.host.await_log("version 2 was announced, but did not reach the disk")

    def goes_on(self, version: int, is_same_run: bool) -> None:
        """A host that joins afterwards gets the same weights, and so does the next daemon."""
        self.weights.step()
        run = self.publish(version)["run"]
        check((run == self.run) == is_same_run, f"the run went from {self.run} to {run}")
        self.island.equals(version, self.weights, run)
        self.host.restart()
        Island(self.host).equals(version, self.weights, run)
        check(not any(host.log_has("_equivocates") for host in self.fleet.hosts), "something was signed twice")


def peer_has_it(s: Story) -> None:
    answer = s.announce()
    s.island.equals(2, s.weights)
    s.lose_power(answer)
    s.host.await_log("event=object_repaired")
    check(s.publish(2)["already"], "the version was published again")
    s.goes_on(3, True)


def trainer_repeats_it(s: Story) -> None:
    s.island.host.stop()
    s.lose_power(s.announce())
    s.fleet.wait("`health` names the loss", 60, lambda: "did not reach the disk" in str(s.host.health(POLICY)))
    s.publish(2)
    s.island = Island(s.host)
    s.goes_on(3, True)


def ranks_send_it_again(s: Story) -> None:
    """They have the preview, but must not take it for the answer."""
    def put() -> Any:
        with Publisher(timeout=60, **from_afar(s.host)) as publisher:
            with publisher.version(2) as version:
                version.put_all(s.weights)

    s.island.host.stop()
    answer = s.announce(put)
    s.lose_power(answer)
    answer.result()
    s.island = Island(s.host)
    s.island.equals(2, s.weights)
    s.goes_on(3, True)


def replace(s: Story, has_island_served_it: bool) -> None:
    """The island is cut off until the trainer, which has lost its step too, publishes other weights as version 2."""
    before = copy.deepcopy(s.weights)
    if not has_island_served_it:
        s.island.host.process.send(signal.SIGSTOP)
    answer = s.announce()
    if has_island_served_it:
        s.island.equals(2, s.weights)
        s.island.host.process.send(signal.SIGSTOP)
    s.lose_power(answer)
    s.weights = before.step()
    done = s.command(2)
    for words in "the disk lost the unconfirmed version 2", "a patch is sent now":
        check(words in done.stdout + done.stderr, f"the trainer was told {done}")
    s.island.host.process.send(signal.SIGCONT)
    s.island.equals(2, s.weights, json.loads(done.stdout)["run"])
    s.goes_on(3, False)


def nobody_has_it(s: Story) -> None:
    replace(s, False)


def unreachable_peer_has_it(s: Story) -> None:
    replace(s, True)


def trainer_resumes_before_it(s: Story) -> None:
    """Its first rollouts need the version that it repeats to be the newest."""
    before = copy.deepcopy(s.weights)
    s.island.host.stop()
    s.lose_power(s.announce())
    adapter = Weights({f"base_model.model.a.lora_{side}.weight": ("F32", (4, 4)) for side in "AB"}).save(s.fleet.root / "adapter")
    (adapter / "model.safetensors").rename(adapter / "adapter_model.safetensors")
    (adapter / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4, "lora_alpha": 4, "target_modules": ["a"]}')
    done = s.host.command("seed", "publish", adapter, "--adapter", "math", ok=None)
    check(done.returncode and "publish that again first" in done.stdout + done.stderr, f"the adapter ended with {done}")
    s.weights = before
    answer = s.publish(1)
    check(answer["run"] != s.run and not answer["already"], f"heads still name the lost version: {answer}")
    s.island = Island(s.host)
    s.island.equals(1, s.weights, answer["run"])
    s.goes_on(2, False)


def trainer_rewinds_past_it(s: Story) -> None:
    before = copy.deepcopy(s.weights)
    s.island.host.stop()
    s.lose_power(s.announce())
    s.weights = before
    done = s.host.command("seed", "publish", before.save(s.fleet.root / "rewound"), "--version", 1, "--rewind")
    check("went back from version 2 to 1" in done.stdout + done.stderr, f"the trainer was told {done}")


def job_restarts_at_its_first_checkpoint(s: Story) -> None:
    """It publishes nothing before its first rollouts."""
    s.island.host.stop()
    first = copy.deepcopy(s.weights.step())
    directory = first.save(s.fleet.root / "first")
    run = s.host.json("seed", "publish", directory, "--version", 1, "--run-name", "next")["run"]
    s.fleet.wait("the run has its anchor", 60, lambda: s.host.json("seed", "status")["anchors"])
    s.lose_power(s.announce())
    with Publisher("next", checkpoint=directory, first_version=1, timeout=60, **from_afar(s.host)):
        status = s.host.json("seed", "status")
    check(status["run"] != run, f"heads still name the lost version: {status}")
    Island(s.host).equals(1, first, status["run"])


def sync_fails(s: Story) -> None:
    s.weights.step()
    s.syncs.set(FAILS)
    for _ in range(2):
        done = s.command(2, None)
        check(done.returncode and "was announced, but cannot be saved" in done.stdout + done.stderr, f"it ended with {done}")
    s.syncs.set(0)
    s.publish(2)
    s.island.equals(2, s.weights)
    s.goes_on(3, True)


def engines_start_after_the_loss() -> None:
    """One has served before and one is new. The pool routes to both, also if a request allows no lag."""
    def serves(version: int) -> None:
        fleet.wait_ready(2)
        fleet.trainer.command("wait", "--version", version, "--timeout", 60)
        for port in fleet.port, *fleet.gates.values():
            reply = ask(port, body_of(""), "max-lag=0")
            check(reply.status == 200 and set(reply.versions()) == {version}, f"version {version} is the newest, but: {reply}")
        hosts = hosts_of(fleet.trainer.health(fleet.policy))
        check(all((hosts[h.name]["state"], hosts[h.name]["lag"]) == ("serving", 0) for h in fleet.gates), f"{hosts}")

    with Fleet(policies=["p"]) as fleet, ThreadPoolExecutor(1) as background:
        trainer, old = fleet.trainer, fleet.add_gated("old")
        syncs = SlowSyncs(fleet.root / "faults", trainer.state)
        fleet.at_end.callback(syncs.set, 0)
        trainer.before = ["env", *(f"{name}={value}" for name, value in syncs.environment(BUILD).items())]
        fleet.add_pool()
        fleet.start_pool()
        fleet.advance()
        fleet.kill_island(old)
        syncs.set(HANGS)
        lost = write(fleet.root / "lost", 3)
        background.submit(trainer.command, "seed", "publish", lost, "--version", 3, ok=None)
        fleet.wait("the patch waits for the disk", 60, syncs.was_met)
        trainer.kill()
        check(syncs.forget_unsynced() == 1, "the patch was not the only object without a sync")
        syncs.set(0)
        trainer.start()
        trainer.await_log("version 3 was announced, but did not reach the disk")
        for host in old, fleet.add_gated("new"):
            fleet.start_island(host)
        serves(1)
        trainer.command("seed", "publish", lost, "--version", 3)
        fleet.wait_served(3)
        serves(3)


def test() -> None:
    if "engines_start_after_the_loss" in (sys.argv[1:] or ["engines_start_after_the_loss"]):
        engines_start_after_the_loss()
    for case in (peer_has_it, trainer_repeats_it, ranks_send_it_again, nobody_has_it, unreachable_peer_has_it,
                 trainer_resumes_before_it, trainer_rewinds_past_it, job_restarts_at_its_first_checkpoint, sync_fails):
        if case.__name__ in (sys.argv[1:] or [case.__name__]):
            print(case.__name__, flush=True)
            with trainer_host() as host:
                case(Story(host))


if __name__ == "__main__":
    main(test)
