#!/usr/bin/python3
"""A host of a further precision starts from the bf16 base, and hosts fetch no precision that they do not serve."""

from __future__ import annotations

import os
import shutil
import signal
import time
from pathlib import Path

import numpy as np
from base import new_user, put_in_cache
from harness import BUILD, Host, Json, User, apart, install_mock, is_gone, main, until
from harness.serving import get, says, serving

from project_ref import F, bf16
from projecting import project, save

WRITES, IS_FULL, HANGS = range(3)  # the states of the disk in faults.c
LAYERS, SHAPE = 16, (512, 1024)
CONFIG = '{"model_type": "tiny"}'


class Run:
    """The trainer has published `base` and one step, in bf16, fp8 and nvfp4."""

    def __init__(self, user: User) -> None:
        self.user, self.trainer = user, Host(user, "trainer")
        self.base, self.next = self.model(1), self.model(1, step=True)
        self.converted = project(self.base, "nvfp4")
        self.model_bytes = sum(file.stat().st_size for file in self.converted.iterdir())
        install_mock(user, "vllm")

    def model(self, seed: int, step: bool = False, config: str = CONFIG) -> Path:
        weights = F(np.random.default_rng(seed).standard_normal((LAYERS, *SHAPE), F) * 0.02)
        weights[:, 0, :16] *= F(0.5 if step else 1)
        return save(self.user.home, {f"layers.{i}.up_proj.weight": bf16(w) for i, w in enumerate(weights)}, 2, config)

    def bring_up(self, nvfp4: str = "nvfp4") -> None:
        self.token = self.trainer.up("--publish", "tiny", "--advertise", "127.0.0.1", "--precisions", f"bf16,fp8,{nvfp4}")["token"]

    def begin(self, nvfp4: str = "nvfp4") -> None:
        self.bring_up(nvfp4)
        self.publish(self.base)
        self.publish(self.next)

    def publish(self, model: Path, *options: object) -> None:
        self.user.run("seed", "publish", model, "--run", self.trainer.sockets, *options)

    def join(self, name: str, *options: object, precision: str = "nvfp4", region: str = "us", user: User | None = None) -> Host:
        host = Host(user or self.user, name)
        host.up("--join", self.token, "--region", region, "--precision", precision, *options)
        return host

    def anchor_bytes_sent(self, policy: str = "tiny.nvfp4") -> int:
        return sum(o["tx_bytes"] for o in self.trainer.objects(policy) if o["kind"] == "anchor")


def base_of(host: Host) -> Json:
    return until("the search for a base ends", lambda: (base := host.must_status()["base"])["state"] != "checking" and base)


def copies(host: Host) -> list[Path]:
    """Temporary directories count too."""
    return [path for path in host.state.glob("checkpoints/.converted/*") if path.is_dir()]


def conversions(host: Host) -> int:
    return host.log.read_text().count("base_converting")


def has_own_directory(host: Host) -> bool:
    current = host.state / "checkpoints/tiny.nvfp4/CURRENT"
    return current.exists() and current.resolve().parent == current.parent.resolve()


def crash(host: Host) -> None:
    host.end_supervision()
    os.kill(pid := host.daemon(), signal.SIGKILL)
    until("the daemon is gone", lambda: is_gone(pid))


def faulty_disk(user: User, state: int) -> Path:
    """The user's next daemon meets it at the second shard that it writes."""
    (faults := user.home / "faults").write_bytes(bytes(8) + state.to_bytes(8, "little") + bytes(16))
    user.env |= {"LD_PRELOAD": str(BUILD / "tests/e2e/.libs/faults.so"), "GW_FAULTS": str(faults), "GW_FULL_PATH": ".1.safetensors"}
    return faults


def mend_disk(user: User, faults: Path) -> None:
    del user.env["LD_PRELOAD"]
    with faults.open("r+b") as file:
        file.write(bytes(8) + WRITES.to_bytes(8, "little"))


def a_base_is_converted_once_whatever_is_killed() -> None:
    with new_user() as user:
        run, log = Run(user), user.home / "serve.log"
        run.begin()
        faults = faulty_disk(user, HANGS)
        # In the trainer's region, no offer to build the anchor keeps this replica from fetching it.
        host = run.join("gpu0", "--base", run.base, region="default")
        until("one shard is written", lambda: faults.read_bytes()[24])
        status = host.must_status()
        assert status["base"]["path"] is None and Path(status["base"]["converting"]).resolve() == run.base.resolve(), status
        assert "being converted" in user.run("status", "--run", host.sockets)
        until("the patch has arrived meanwhile", lambda: host.holds("tiny.nvfp4", 1))
        until("the progress is shown", lambda: [p for p in host.must_status()["progress"] if p["activity"] == "converting_base"])
        time.sleep(3)  # A host learns after a second that it is a replica.
        crash(host)
        mend_disk(user, faults)
        host.up()
        copy = Path(base_of(host)["path"])
        assert copies(host) == [copy] and conversions(host) == 2
        assert all((copy / file.name).read_bytes() == file.read_bytes() for file in run.converted.iterdir())

        crash(host)
        host.up()
        assert base_of(host)["path"] == str(copy)
        run.publish(run.base, "--run-name", "second")
        run.publish(run.next, "--run-name", "second")
        user.start(log, "serve", "--name", "gpu0", "vllm")
        assert Path(get(f"{serving(log, 1)}/v1/models")["words"][1]).resolve() == copy.resolve()
        user.run("wait", "--run", run.trainer.sockets, "--version", 1, "--timeout", 60)
        received = sum(o["rx_bytes"] for o in host.must_status()["objects"])
        assert not run.anchor_bytes_sent() and received < 0.1 * run.model_bytes, received

        # The copy is all that the host needs, and it goes when a base that needs no conversion is given.
        shutil.rmtree(run.base)
        crash(host)
        host.up()
        assert base_of(host)["path"] == str(copy) and conversions(host) == 2
        host.up("--base", run.converted)
        until("the copy is removed", lambda: not copies(host))
        assert Path(base_of(host)["path"]).resolve() == run.converted.resolve()


def an_engine_waits_for_the_conversion_of_a_cached_base() -> None:
    with new_user() as user:
        run, log = Run(user), user.home / "serve.log"
        put_in_cache(user.home / ".cache/huggingface/hub", "org/model", {file.name: file.read_bytes() for file in run.base.iterdir()})
        run.bring_up()
        faults = faulty_disk(user, HANGS)
        host = run.join("gpu0")
        user.start(log, "serve", "--name", "gpu0", "vllm")
        says(log, "waiting for the first version")  # It has then restarted the daemon, which a hung disk would prevent.
        run.publish(run.base)
        run.publish(run.next)
        says(log, "converting the base")
        mend_disk(user, faults)
        started_from = Path(get(f"{serving(log, 1)}/v1/models")["words"][1])
        assert [started_from.resolve()] == [copy.resolve() for copy in copies(host)] and not run.anchor_bytes_sent()
        assert "starting vllm again" not in log.read_text()


def other_weights_are_converted_once_and_removed() -> None:
    with new_user() as user:
        run = Run(user)
        run.begin()
        wrong = put_in_cache(user.home / ".cache/huggingface/hub", "org/other",
                             {file.name: file.read_bytes() for file in run.model(2).iterdir()})
        host = run.join("gpu0", "--base", wrong)
        base = base_of(host)
        assert base["state"] == "none" and "has other weights" in base["rejection"] and not copies(host), base
        until("the anchor is unpacked", lambda: has_own_directory(host))
        host.down()
        shutil.rmtree(host.state / "checkpoints/tiny.nvfp4")
        host.up()
        assert "has other weights" in base_of(host)["rejection"] and conversions(host) == 1
        until("the anchor is unpacked again", lambda: has_own_directory(host))
        host.up("--base", run.base)
        until("the right base comes too late", lambda: "has the model in nvfp4 already" in (base_of(host)["rejection"] or ""))


def a_precision_like_a_checkpoint_is_not_attempted() -> None:
    with new_user() as user:
        run = Run(user)
        run.begin(f"nvfp4={project(run.base, 'nvfp4', '--leave', 'layers.0.')}")
        host = run.join("gpu0", "--base", run.base)
        assert "NAME=CHECKPOINT" in base_of(host)["rejection"] and not conversions(host)
        until("the anchor is unpacked", lambda: has_own_directory(host))


def the_copy_needs_room_and_gives_it_back() -> None:
    with new_user() as user:
        run = Run(user)
        run.token = run.trainer.up("--publish", "tiny", "--advertise", "127.0.0.1", "--precisions", "bf16,nvfp4")["token"]
        host = run.join("gpu0", "--base", run.base)
        assert host.must_status()["base"] == {"state": "checking", "path": None, "rejection": None}
        host.configure(limits={"space": run.model_bytes})
        run.publish(run.base)
        assert "raise limits.space" in base_of(host)["rejection"] and not conversions(host)
        host.conf.write_text(host.conf.read_text().replace(f"= {run.model_bytes}", f"= {int(1.5 * run.model_bytes)}"))
        os.kill(host.daemon(), signal.SIGHUP)
        until("the base is converted", lambda: host.must_status()["base"]["state"] == "used")
        disk = host.must_status()["disk"]
        assert 0.45 < disk["allowance_bytes"] / run.model_bytes < 0.55 and not disk["refusal"], disk

        # Another model needs an anchor, which fits only without the copy.
        host.configure(limits={"space": int(2.4 * run.model_bytes)})
        run.publish(run.model(3), "--run-name", "second")
        until("the anchor is unpacked", lambda: has_own_directory(host))
        assert not copies(host) and conversions(host) == 1


def a_conversion_that_fails_leaves_nothing() -> None:
    with new_user() as user:
        run = Run(user)
        run.begin()
        faults = faulty_disk(user, IS_FULL)
        user.env["GW_FULL_PATH"] = ".converted/."
        host = run.join("gpu0", "--base", run.base)
        until("the anchor is unpacked", lambda: has_own_directory(host))
        mend_disk(user, faults)
        assert "cannot convert" in host.log.read_text() and not copies(host)


def replicas_are_chosen_among_the_hosts_of_a_precision() -> None:
    with new_user() as user:
        run = Run(user)
        run.begin()
        others = [run.join(f"fp8-{i}", precision="fp8") for i in range(4)]
        first = run.join("gpu0")
        run.publish(run.model(1), "--anchor")
        for host in first, *others:
            until(f"{host.name} has the newest version", lambda h=host: h.holds("tiny.fp8" if h in others else "tiny.nvfp4", 2))

        def has_anchor(host: Host) -> bool:
            return any(o["kind"] == "anchor" and o["to"] == 2 and o["have"] == o["pieces"] for o in host.objects("tiny.nvfp4"))

        until("the only host of nvfp4 keeps its newest anchor", lambda: has_anchor(first))
        sent = run.anchor_bytes_sent()
        second = run.join("gpu1")
        until("a new host has that anchor", lambda: has_anchor(second))
        assert run.anchor_bytes_sent() == sent
        for host in first, second, *others:
            fetched = {o["policy"] for o in host.must_status()["objects"] if o["have"]}
            assert fetched == {"tiny.fp8" if host in others else "tiny.nvfp4"}, (host.name, fetched)


if __name__ == "__main__":
    main(lambda: apart(a_base_is_converted_once_whatever_is_killed, an_engine_waits_for_the_conversion_of_a_cached_base,
                       other_weights_are_converted_once_and_removed, a_precision_like_a_checkpoint_is_not_attempted,
                       the_copy_needs_room_and_gives_it_back, a_conversion_that_fails_leaves_nothing,
                       replicas_are_chosen_among_the_hosts_of_a_precision))
