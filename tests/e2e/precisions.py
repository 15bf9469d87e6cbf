#!/usr/bin/python3
"""Every way of publishing covers all precisions, with the bytes of `godwit project`, also after one has fallen behind."""
import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any
from unittest import TestCase

import numpy as np
from exports import delta
from harness import BUILD, Fleet, Host, Process, ask, check, main
from harness.host import hosts_of
from harness.publishing import Island, flip, from_afar, refused, together, trainer_host
from harness.unsynced import HANGS, SlowSyncs
from harness.versions import write
from put_projected import arrays, put_share

from godwit import IN_DOUBT, GodwitError, Publisher

import project_ref as ref
from projecting import load, masters, project, save, stepped

FORMATS = {"fp8": "fp8-block128", "nvfp4": "nvfp4"}
ALL = "bf16,fp8,nvfp4"


class Run:
    def __init__(self, host: Host, formats: dict[str, str] = FORMATS) -> None:
        self.host, self.root, self.policy = host, host.fleet.root, host.fleet.policy
        self.steps, self.masters = 0, masters("BF16")
        self.base = self.saved()
        self.publish(self.base)
        self.islands = {to: Island(host, policy=f"{self.policy}.{name}") for name, to in formats.items()}

    def step(self, dtype: str = "F32") -> dict[str, Any]:
        self.steps += 1
        self.masters = stepped(masters(dtype), self.steps)
        return arrays(self.masters)

    def saved(self) -> Path:
        return save(self.root, self.masters)

    def publish(self, directory: Path, *options: object) -> Any:
        return self.host.json("seed", "publish", directory, *options)

    def declare(self, precisions: str) -> None:
        self.host.set("publish", precisions=precisions)
        self.host.restart()

    def served(self, version: int) -> None:
        first, saved = self.host.json("seed", "status"), self.saved()
        for to, island in self.islands.items():
            own = self.host.json("seed", "status", "--policy", island.host.serves)
            check(own["version"] == first["version"] == version and own["run"][:24] == first["run"][:24], f"{own} and {first}")
            island.equals(version, arrays(load(project(saved, to))), own["run"])

    def lags(self, words: str) -> None:
        trainer = hosts_of(self.host.json("health", ok=(4,)))["trainer"]
        check(trainer["trouble"]["code"] == "precision_behind" and words in trainer["last_error"], f"{trainer}")

    def waits_for(self, version: int) -> None:
        said = self.host.json("wait", "--version", version, "--timeout", 60)
        check(said["serving"] == said["islands"] == len(self.islands), f"{said}")


def directories(run: Run) -> None:
    run.served(0)
    run.step()
    run.publish(run.saved())
    run.host.call("wait", "--version", 1, "--timeout", 0, ok=(5,))
    run.served(1)
    run.waits_for(1)
    check(run.host.json("health")["summary"]["serving_head"] == 2, "health leaves islands out")
    check(run.publish(run.saved())["already"], "a repeat was published")
    old = arrays(ref.project(run.masters, "bf16"))
    run.publish(delta(run.root, 2, old, run.step("BF16")))
    run.served(2)
    for version, *options in (3, "--anchor"), (3, "--rewind"), (1, "--rewind"), (0, "--rewind"), (7, "--run-name", "next"):
        run.step("BF16")
        run.publish(run.saved(), "--version", version, *options)
        run.served(version)
    run.step()
    (watched := run.root / "watched").mkdir()
    (run.saved().rename(watched / "weight_v000008") / ".complete").touch()
    run.host.call("seed", "watch", watched, "--preset", "slime", "--once")
    run.served(8)
    said = run.host.command("seed", "publish", run.base, "--policy", f"{run.policy}.fp8", ok=None)
    check(said.returncode and "covers all its precisions" in said.stderr, said.stderr)


def ranks(run: Run) -> None:
    with refused("covers all its precisions"):
        Publisher(policy=f"{run.policy}.fp8").publish(run.step())
    with Publisher("ranks", checkpoint=run.base) as p:
        run.served(p.publish(run.step()).version)
        check(p.publish(arrays(ref.project(run.masters, "bf16")), 1, rewind=True).already, "a resume from bf16 is no repeat")
        run.served(1)
        with refused(".fp8", "group that shares one scale"), p.version() as v:
            v.put("l.q_proj.weight", run.step()["l.q_proj.weight"][:5], (0, 0))
        with refused("different content"):
            p.publish(run.step(), 1)
        with p.version(derive_precisions=True) as v:
            for name, array in run.step("BF16").items():
                v.put_flat(name, array.reshape(-1)[:1], 0)
                v.put_flat(name, array.reshape(-1)[1:], 1)
        run.served(2)
        run.served(p.publish(run.step(), 1, rewind=True).version)
    both = [Publisher(rank=r, ranks=2, **(from_afar(run.host) if r else {})) for r in range(2)]

    def step() -> None:
        run.step()
        run.served(together(both, lambda r, mine: put_share(mine, r, run.masters, ""))[0].version)

    step()
    rounded = ref.project(run.masters, "bf16")
    with both[0].version(2, wait=False) as v, both[1].version(2, wait=False) as other:
        v.put_all(arrays(rounded))
        other.put_all(arrays(rounded))
    check(all(p.wait().already for p in both), "a resume from bf16 is no repeat")
    step()
    with both[0].version(wait=False) as v:
        v.put_all(run.step())
    with refused("no tensor"):
        both[1].publish({"unknown": np.zeros(1, "f4")})
    with refused("rank 1"):
        both[0].wait()
    step()


def crashes(run: Run) -> None:
    """The daemon is killed before the first precision is recorded, or just after."""
    record = next(run.host.state.rglob(f"slots/publish-{run.policy}"))
    with Publisher(**from_afar(run.host)) as p, ThreadPoolExecutor(1) as thread:
        for is_late in False, True, True:
            before = record.read_bytes()
            with p.version(wait=False, background=True) as v:
                v.put_all(run.step())
            done = thread.submit(p.wait)
            while is_late and record.read_bytes() == before and not done.done():
                pass
            run.host.kill()
            run.host.start()
            run.served(done.result().version)


def lagging(run: Run) -> None:
    run.step()["l.q_proj.weight"][0, 0] = np.nan
    said = run.host.command("seed", "publish", run.saved(), "--version", 20, ok=None)
    check(said.returncode and "version 20 is published, but not as fp8" in said.stderr, said.stderr)
    run.step()
    run.served(run.publish(run.saved())["version"])
    for heal in (lambda: run.publish(run.saved())["version"], lambda: Publisher().publish(run.step()).version,
                 lambda: Publisher().publish({"steps": np.arange(3)}, partial=True).version):
        run.declare("")
        run.step("BF16")
        run.publish(run.saved(), "--version", 21, "--rewind")
        run.declare(ALL)
        run.lags("fp8 lacks version 21")
        run.host.call("wait", "--version", 21, "--timeout", 0, ok=(5,))
        run.served(heal())


def interrupted_beginning(run: Run) -> None:
    """Only the first precision has begun the run. The job's first rollouts may need the others."""
    for name, where in ("local", {}), ("remote", from_afar(run.host)):
        run.declare("")
        run.step("BF16")
        run.publish(checkpoint := run.saved(), "--run-name", name)
        run.declare(ALL)
        run.lags("fp8 lacks version 0")
        with Publisher(name, checkpoint=checkpoint, **where):
            run.served(0)


def restored_version(run: Run) -> None:
    """A peer gives the first precision a lost version back, and the trainer waits for rollouts before it publishes again."""
    host, peer = run.host, Island(run.host)
    syncs = SlowSyncs(run.root / "faults", host.state)
    host.fleet.at_end.callback(syncs.set, 0)
    host.before = ["env", *(f"{name}={value}" for name, value in syncs.environment(BUILD).items())]
    host.restart()
    weights = run.step("BF16")
    syncs.set(HANGS)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(host.command, "seed", "publish", run.saved(), "--version", 1, ok=None)
        try:
            peer.equals(1, weights)
        finally:
            host.kill()
    check(syncs.forget_unsynced() == 1, "the patch was not the only object without a sync")
    syncs.set(0)
    host.start()
    host.await_log("event=object_repaired")
    host.fleet.wait("the last precision has followed", 60,
                    lambda: host.json("seed", "status", "--policy", f"{run.policy}.nvfp4")["version"] == 1)
    run.served(1)
    with Publisher() as p:
        check(p.publish(weights, 1).already, "a late repeat was published")
        run.served(p.publish(run.step()).version)
    peer.host.stop()


def disk_faults(run: Run) -> None:
    """One precision's base takes longer than the ranks' timeout, and then its disk is full."""
    (faults := run.root / "faults").write_bytes(bytes(32))
    run.host.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={faults}",
                       f"GW_FULL_PATH=/publish/{run.policy}.fp8/"]
    run.host.set("publish", base="file")
    run.host.restart()
    with faults.open("r+b") as file, ThreadPoolExecutor(1) as thread:
        os.pwrite(file.fileno(), b"\2", 8)
        try:
            done = thread.submit(Publisher(timeout=6, keep_scales=True).publish, {"steps": np.arange(3)}, partial=True)
            run.host.fleet.wait("the disk hangs", 60, lambda: faults.read_bytes()[24] != 0)
            wait([done], 7)
        finally:
            os.pwrite(file.fileno(), b"\0", 8)
        run.served(done.result().version)
        for derives in False, True:
            tensors = run.step("BF16")
            with TestCase().assertRaises(GodwitError) as raised, Publisher().version(derive_precisions=derives) as v:
                v.put_all(tensors)
                os.pwrite(file.fileno(), b"\1", 8)
            os.pwrite(file.fileno(), b"\0", 8)
            check(raised.exception.code == IN_DOUBT, f"this error says that nothing is published: {raised.exception}")
            run.served(Publisher().publish(tensors, v.number).version)


def watcher_completes_a_version(run: Run) -> None:
    """One precision's disk is full, as in disk_faults, and the trainer writes no further step."""
    fleet, version = run.host.fleet, run.host.json("seed", "status")["version"] + 1
    (watched := run.root / "completed").mkdir()
    run.step("BF16")
    run.saved().rename(watched / f"checkpoint-{version}")
    watcher = Process("watcher", fleet.logs / "watcher.log")
    fleet.at_end.callback(watcher.kill)

    def fp8_has_it() -> bool:
        return run.host.json("seed", "status", "--policy", f"{run.policy}.fp8", ok=(0, 4))["version"] == version

    with (run.root / "faults").open("r+b") as faults:
        os.pwrite(faults.fileno(), b"\1", 8)
        watcher.start([fleet.tools.godwit, "seed", "watch", str(watched), "--preset", "hf", "--run", str(run.host.sockets)])
        fleet.wait("a repeat fails too", 60, lambda: watcher.log.read_text().count("is published, but not as fp8") > 1)
        check(not fp8_has_it(), "the full disk has had no effect")
        os.pwrite(faults.fileno(), b"\0", 8)
    fleet.wait("fp8 has caught up", 60, fp8_has_it)
    run.served(version)
    watcher.kill()


def added_later(run: Run) -> None:
    released = project(run.base, "int4-g32", "--leave", "down_proj")
    with Publisher() as p:
        p.publish(run.step())
        run.declare(f"{ALL},int4={released}")
        run.lags("int4 lacks")
        moved = run.base.rename(run.root / "moved")
        with refused("int4", "put it back"):
            p.publish(run.step())
        moved.rename(run.base)
        run.served(version := p.publish(run.step()).version)
    run.waits_for(version)
    check(run.host.json("health")["healthy"], "a precision without islands is a fault")
    expected = project(run.saved(), "int4-g32", "--like", released)
    Island(run.host, policy=f"{run.policy}.int4").equals(version, arrays(load(expected)))


def without_first_checkpoint(run: Run) -> None:
    """Each precision is added when the checkpoint is unusable in another way, and begins by another way of publishing."""
    released, declared = project(run.base, "int4-g32", "--leave", "down_proj"), ["bf16"]
    other_release = project(run.base, "fp8-channel", "--leave", "down_proj")

    def add(precision: str) -> None:
        declared.append(precision)
        run.declare(",".join(declared))

    def serves(name: str, version: int, *how: Any) -> None:
        policy, expected = f"{run.policy}.{name}", arrays(load(project(run.saved(), *how)))
        own = run.host.json("seed", "status", "--policy", policy)
        check(own["run"][:24] == run.host.json("seed", "status")["run"][:24], f"{name} is in another run: {own}")
        Island(run.host, policy=policy).equals(version, expected, own["run"])
        check(not list(run.host.state.rglob(f"publish/{run.policy}/*/config.json")), "a scratch directory is left")

    run.step("BF16")
    run.publish(run.saved())
    add("fp8")
    (run.base / "config.json").write_text('{"changed": true}')
    run.step()
    serves("fp8", run.publish(run.saved())["version"], "fp8-block128")
    (run.base / "config.json").write_text("{}")
    flip(run.base / "0.safetensors", -2)
    os.utime(run.base / "0.safetensors")
    add("nvfp4")
    serves("nvfp4", Publisher().publish(run.step()).version, "nvfp4")
    run.step("BF16")
    run.publish(run.saved(), "--version", 2, "--rewind")
    shutil.rmtree(run.base)
    add("mxfp4")
    serves("mxfp4", Publisher().publish({"steps": run.masters["steps"].array}, partial=True).version, "mxfp4")
    add(f"fp8-channel={other_release}")
    run.step()
    serves("fp8-channel", run.publish(run.saved())["version"], "fp8-channel", "--like", other_release)
    add(f"int4={released}")
    with Publisher() as p:
        with refused("int4", "put it back", "publish again"):
            p.publish(run.step())
        serves("int4", version := p.publish(run.step()).version, "int4-g32", "--like", released)
    run.host.restart()
    run.step()
    run.publish(run.saved())
    for name, to in FORMATS.items():
        serves(name, version + 1, to)


def update_calls_without_first_checkpoint() -> None:
    """The checkpoint disappears only after the daemon has started with the new precision."""
    with Fleet(policies=["p", "p.fp8"]) as fleet:
        fleet.trainer.publishes = ["p"]
        island = fleet.add_gated("island", kind="sglang")
        fleet.add_pool(root=str(fleet.root))
        fleet.start_trainer()
        fleet.publish()
        fleet.start_island(island)
        fleet.trainer.set("publish", precisions="bf16,fp8")
        fleet.trainer.restart()
        shutil.rmtree(fleet.root / "v0")
        for version in 1, 2:
            directory = write(fleet.root / f"step_{version}", version)
            reply = ask(fleet.port, json.dumps({"model_path": str(directory)}).encode(), path="/update_weights_from_disk")
            check(reply.status == 200, f"{reply}")
            Island(fleet.trainer, policy="p.fp8").equals(version, arrays(load(project(directory, "fp8-block128"))))


def adapters(run: Run) -> None:
    factors = {f"base_model.model.l.q_proj.lora_{name}.weight": ref.bf16(np.ones(shape, "f4"))
               for name, shape in (("A", (4, 256)), ("B", (130, 4)))}
    (directory := run.root / "adapter").mkdir()
    (save(run.root, factors) / "0.safetensors").rename(directory / "adapter_model.safetensors")
    (directory / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4}')
    for command, expected in (("publish", directory, "--version", 5, "--adapter", "a"), [5]), (("withdraw", "a"), []):
        run.host.call("seed", *command)
        for policy in run.host.fleet.policies:
            listed = run.host.json("seed", "status", "--policy", policy)["adapters"]
            check([adapter["version"] for adapter in listed] == expected, f"{policy} has {listed}")


def misnamed_checkpoint(host: Host) -> None:
    plain = save(host.fleet.root, masters("BF16"))
    for number, (name, directory, is_right) in enumerate((("bf16", plain, True), ("bf16", project(plain, "nvfp4"), False),
                                                          ("fp8", project(plain, "fp8-block128"), True), ("fp8", plain, False))):
        host.set("publish", precisions=name)
        host.restart()
        said = host.command("seed", "publish", directory, "--run-name", f"misnamed-{number}", ok=(0 if is_right else 6,))
        check((f"would be labelled {name}" in said.stderr) != is_right, f"{said}")


def test() -> None:
    with trainer_host([*FORMATS, "int4"], precisions=ALL) as host:
        run = Run(host)
        for part in directories, ranks, crashes, lagging, added_later, adapters, disk_faults, watcher_completes_a_version:
            part(run)
            print(f"ok: {part.__name__}", flush=True)
    with trainer_host([*FORMATS], precisions=ALL) as host:
        restored_version(run := Run(host))
        interrupted_beginning(run)
    with trainer_host([*FORMATS, "mxfp4", "fp8-channel", "int4"]) as host:
        without_first_checkpoint(Run(host, {}))
        misnamed_checkpoint(host)
    update_calls_without_first_checkpoint()


if __name__ == "__main__":
    main(test)
