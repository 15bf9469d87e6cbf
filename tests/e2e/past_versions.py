#!/usr/bin/python3
"""Past versions and adapters are exported bit for bit, and kept ones outlast everything that deletes the others."""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
from harness import POLICY, Fleet, Host, in_order, main, run, with_mount, write
from harness.publishing import Weights, flip, godwit, trainer_host
from exports import tensors_in, write_shard
from trust_ref import read_manifest

MIB = 1 << 20
SPECS = {"model.layers.0.weight": ("BF16", (512, 1024)), "model.layers.1.mlp.up_proj.weight": ("BF16", (512, 1024))}
FILES = {"config.json": "{}", "chat_template.jinja": "{{ messages }}", "generation_config.json": '{"top_k": 7}'}


def files_in(directory: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in directory.iterdir()}


def adapter(directory: Path) -> Path:
    rng = np.random.default_rng()
    write_shard(directory / "adapter_model.safetensors", {
        f"base_model.model.model.layers.0.lora_{factor}.weight": rng.integers(0, 0x4000, shape, "u2")
        for factor, shape in (("A", (4, 1024)), ("B", (512, 4)))})
    (directory / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4}')
    return directory


class Story:
    def __init__(self, host: Host) -> None:
        self.host, self.fleet, self.top = host, host.fleet, host.fleet.root
        self.weights, self.trained, self.exports = Weights(SPECS), {}, 0
        self.adapters = {number: adapter(self.top / f"math-{number}") for number in range(1, 5)}
        self.run = ""

    def save(self, name: str) -> Path:
        directory = self.weights.save(self.top / name)
        for file, text in FILES.items():
            (directory / file).write_text(text)
        return directory

    def export(self, version: object, *options: object) -> Path:
        self.exports += 1
        self.host.call("export", version, directory := self.top / f"export-{self.exports}", *options)
        return directory

    def expect(self, version: int, *options: object) -> None:
        directory = self.export(version, *options)
        assert tensors_in(directory) == self.trained[version], f"version {version} differs from the trainer's"
        assert {file: (directory / file).read_text() for file in FILES} == FILES

    def refused(self, status: int, *words: object) -> str:
        before = set(self.top.iterdir())
        error = self.host.command(*words, ok=(status,)).stderr
        assert set(self.top.iterdir()) == before, "a command that failed has left files behind"
        return error

    def listed(self, **wanted: object) -> list[int]:
        rows = self.host.json("export", "--list")["versions"]
        return [row["version"] for row in rows if {"adapter": None, **wanted}.items() <= row.items()]

    def manifests(self) -> dict[Path, Any]:
        return {file.parent: read_manifest(file.read_bytes()) for file in self.host.state.glob("objects/*/manifest")}

    def anchors(self) -> list[int]:
        return sorted(o["to"] for o in self.host.objects(POLICY) if o["kind"] == "anchor" and o["have"])

    def a_job_of_forty_steps_is_exported(self) -> None:
        """Every tenth step changes all weights, so that newer anchors replace those before versions 7 and 23."""
        def listed() -> list[int]:
            return [anchor["to"] for anchor in self.host.json("seed", "status")["anchors"]]

        with godwit.Publisher("job", checkpoint=str(self.save("base"))) as publisher:
            for version in range(41):
                if version:
                    for bits in self.weights.values() if version % 10 == 0 else ():
                        bits ^= self.weights.rng.integers(0, 1024, bits.shape, "u2")
                    publisher.publish(self.weights.step(0.01), version)
                if version % 10 == 0:
                    self.fleet.wait("it has an anchor", 60, lambda version=version: version in listed())
                self.trained[version] = {name: bits.tobytes() for name, bits in self.weights.items()}
        self.run = self.host.json("seed", "status")["run"]
        self.fleet.wait("only the first anchor stays beside the listed ones", 60, lambda: self.anchors() == [0, 30, 40], every=0.5)
        assert self.listed() == list(range(41))
        assert "stored     0 to 40\n" in self.host.call("export", "--list")
        for version in 7, 23, 0, 40:
            self.expect(version)

    def mistakes_are_refused(self) -> None:
        out = self.top / "out"
        error = self.refused(1, "export", 41, out)
        assert "0 to 40" in error and "version 41 is not stored" in error, error
        assert "already exists" in self.refused(1, "export", 7, self.top / "base")
        assert "missing does not exist" in self.refused(1, "export", 7, self.top / "missing" / "out")
        assert "not stored" in self.refused(1, "keep", "math@1")
        for words in (["seven", out], ["7.5", out], ["@7", out], ["math@", out], [7], [7, out, "--run-id", "xyz"],
                      [7, out, "--precision", "fp8"], [7, out, "--list"], [7, ""], [7, out, "--run-name", ""]):
            self.refused(2, "export", *words)
        self.refused(2, "keep", "--release")

    def what_a_killed_export_has_left_is_removed(self) -> None:
        (left := self.top / ".again.tmp-0123456789abcdef/.model.tmp-0123456789abcdef").mkdir(parents=True)
        (left / "model.safetensors").touch()
        self.host.call("export", 7, f"{self.top}/again/")
        assert [path.name for path in self.top.glob("*again*")] == ["again"]
        (running := self.top / ".twice.tmp-0123456789abcdef/model").mkdir(parents=True)
        fcntl.flock(lock := os.open(running.parent, os.O_RDONLY), fcntl.LOCK_EX)
        self.host.call("export", 7, self.top / "twice")
        os.close(lock)
        assert running.exists(), "an export has removed the files of one that is still running"

    def an_interrupted_export_leaves_nothing(self) -> None:
        """An export that has finished before the signal is repeated."""
        (parent := self.top / "interrupted").mkdir()

        def interrupt() -> bool:
            with subprocess.Popen([self.fleet.tools.godwit, "export", "29", parent / "out", "--run", self.host.sockets]) as export:
                while export.poll() is None and not any(parent.iterdir()):
                    pass
                export.terminate()
            if (parent / "out").exists():
                shutil.rmtree(parent / "out")
                return False
            assert export.returncode == -signal.SIGTERM and not list(parent.iterdir()), list(parent.iterdir())
            return True

        self.fleet.wait("a signal comes in time", 120, interrupt)

    def past_adapters_are_exported(self) -> None:
        for number in 1, 2, 3:
            self.host.call("seed", "publish", self.adapters[number], "--adapter", "math", "--version", number)
        assert self.listed(adapter="math") == [1, 2, 3], self.host.call("export", "--list")
        self.host.call("keep", "math@2")
        self.host.call("seed", "publish", self.adapters[4], "--adapter", "math", "--version", 2, "--rewind")
        assert files_in(self.export("math@1")) == files_in(self.adapters[1])
        assert files_in(self.export("math@2")) == files_in(self.adapters[4])
        assert "abandoned" in self.refused(1, "export", "math@3", self.top / "out")
        self.kept_label = next(row["label"] for row in self.host.json("keep", "--list")["versions"] if row["kept"])
        assert self.kept_label.partition("@")[2] in self.host.call("keep", "--list")
        assert files_in(self.export(self.kept_label)) == files_in(self.adapters[2])

    def they_survive_a_restart(self) -> None:
        self.host.restart()
        assert self.listed() == list(range(41)) and self.listed(adapter="math") == [1, 2, 2, 3]
        self.expect(23)

    def a_rewind_keeps_the_ancestors_and_the_abandoned_versions(self) -> None:
        self.host.call("seed", "publish", self.export(20), "--version", 20, "--rewind")
        self.host.call("seed", "publish", self.save("resumed"), "--version", 21)
        self.fleet.wait("the run has its anchor", 60, lambda: self.host.json("seed", "status")["anchors"])
        self.expect(7)
        assert self.run in self.refused(1, "export", 23, self.top / "out")
        self.expect(23, "--run-id", self.run)
        self.expect(21, "--run-id", self.run)
        assert tensors_in(self.export(21)) == self.trained[40]

    def kept_versions_outlast_later_runs_restarts_and_gc(self) -> None:
        self.host.call("keep", 7)
        self.host.call("keep", 23, "--run-id", self.run)
        self.host.kill()
        self.host.start()
        for number in range(2):
            self.host.call("seed", "publish", write(self.top / f"other-{number}", number), "--run-name", f"other-{number}", "--anchor")
        self.host.set("limits", disk="1M")
        self.host.restart()
        self.host.call("seed", "gc", "--keep", 0)
        self.fleet.wait("all else is deleted", 60, lambda: self.listed(run=self.run) == list(range(24)), every=0.5)
        assert self.listed(kept=True) == [7, 23] and self.listed(adapter="math") == [2]
        self.expect(7, "--run-id", self.run)
        self.expect(23, "--run-id", self.run)
        # The rewind has given the run another ID since then, and the ledger knows only that one.
        assert f"run {self.run}, job\n" in self.host.call("export", "--list")
        assert self.listed(run_name="other-1") == [0]
        self.expect(7, "--run-name", "job")
        assert "not stored on this host in that run" in self.refused(1, "export", 7, self.top / "out", "--run-name", "other-1")
        assert files_in(self.export(self.kept_label)) == files_in(self.adapters[2])

    def a_released_version_can_be_deleted(self) -> None:
        assert "no longer kept" in self.host.call("keep", "--release", 23, "--run-id", self.run)
        self.host.call("seed", "gc", "--keep", 0)
        assert self.listed(run=self.run) == list(range(8))
        self.expect(7, "--run-id", self.run)

    def damage_is_never_exported(self) -> None:
        self.fleet.wait("the files are gone", 60, lambda: len(list(self.host.state.glob("objects/*"))) == 10)
        flip(next(path for path, m in self.manifests().items() if (m["run"].hex(), m["to"]) == (self.run, 5)) / "data")
        done = self.host.command("export", 7, self.top / "out", "--run-id", self.run, ok=(1, 6))
        assert "damaged" in done.stderr and not list(self.top.glob("*out*")), done.stderr
        self.host.call("keep", "--release", "all")
        assert self.host.json("keep", "--list")["kept_bytes"] == 0


def a_long_run_survives_a_restart() -> None:
    """It has more patches than a head refers to, and more than a starting daemon reads at once."""
    with trainer_host() as host:
        top, weights = host.fleet.root, Weights({"weight": ("U16", (256, 256))})
        with godwit.Publisher("long", checkpoint=str(weights.save(top / "base"))) as publisher:
            for version in range(1, 601):
                publisher.publish(weights.step(), version)
                if version == 5:
                    fifth = weights["weight"].tobytes()
        host.restart()
        assert [row["version"] for row in host.json("export", "--list")["versions"]] == list(range(601))
        host.call("export", 5, top / "fifth")
        assert tensors_in(top / "fifth") == {"weight": fifth}
        host.restart()
        assert host.json("rollback", 5)["version"] == 5


def a_further_precision_is_exported_and_islands_do_not_keep() -> None:
    with trainer_host(["fp8"], precisions="bf16,fp8") as host:
        top, weights = host.fleet.root, Weights(SPECS)
        for bits in weights.values():
            bits &= 0x3BFF  # Only finite weights can be quantised.
        host.publish(POLICY, weights.save(top / "v0"))
        island = host.fleet.add_host("island", "eu", "island", f"{POLICY}.fp8")
        island.join(host)
        served = tensors_in(host.fleet.current(island))
        host.publish(POLICY, weights.step(0.1).save(top / "v1"))
        host.call("export", 0, top / "fp8", "--precision", "fp8")
        assert tensors_in(top / "fp8") == served != tensors_in(top / "v0")
        assert "quantization_config" in (top / "fp8/config.json").read_text()
        host.call("export", 0, top / "bf16", "--precision", "bf16")
        assert files_in(top / "bf16") == files_in(top / "v0")
        assert "only the host that publishes" in island.command("keep", 0, ok=(2,)).stderr
        assert "on the trainer's host" in island.command("rollback", 0, ok=(2,)).stderr
        host.call("seed", "publish", top / "v1", "--run-name", "named")
        host.fleet.wait("the further precision has the run's name", 60,
                        lambda: "named" in host.call("export", "--list", "--precision", "fp8"), every=0.2)


def a_small_disk_refuses_to_keep_and_names_what_is_kept() -> None:
    with Fleet() as fleet:
        host, weights = fleet.trainer, Weights(SPECS)
        fleet.start_forwarder()
        host.before = with_mount(f"cd {host.state}; mount -t tmpfs -o size=16m none {host.state}; cp -a . {host.state}; cd /")
        fleet.start_first(host)
        disk = Path(f"/proc/{host.process.pid}/root{host.state}")
        host.publish(POLICY, weights.save(fleet.root / "v0"))
        (disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - 4 * MIB))
        assert "could run out of space" in host.command("keep", 0, ok=(1,)).stderr
        (disk / "ballast").unlink()
        host.call("keep", 0)
        with (disk / "ballast").open("wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(disk).free)
        error = host.command("seed", "publish", weights.step(0.3).save(fleet.root / "v1"), ok=(1,)).stderr
        assert "godwit keep --release" in error, error
        host.call("keep", "--release", 0)
        assert host.json("keep", "--list")["kept_bytes"] == 0


def an_export_to_a_full_disk_names_the_directory() -> None:
    with trainer_host() as host:
        host.publish(POLICY, Weights(SPECS).save(host.fleet.root / "v0"))
        (disk := host.fleet.root / "small").mkdir()
        done = run([*with_mount(f"mount -t tmpfs -o size=1m none {disk}"), host.fleet.tools.godwit, "export", "0", disk / "out",
                    "--run", host.sockets])
        assert done.returncode == 1 and f"no space left for {disk}/out;" in done.stderr, done


def test() -> None:
    with trainer_host() as host:
        s = Story(host)
        in_order(s.a_job_of_forty_steps_is_exported, s.mistakes_are_refused, s.what_a_killed_export_has_left_is_removed,
                 s.an_interrupted_export_leaves_nothing, s.past_adapters_are_exported, s.they_survive_a_restart,
                 s.a_rewind_keeps_the_ancestors_and_the_abandoned_versions, s.kept_versions_outlast_later_runs_restarts_and_gc,
                 s.a_released_version_can_be_deleted, s.damage_is_never_exported)
    in_order(a_long_run_survives_a_restart, a_further_precision_is_exported_and_islands_do_not_keep)
    if run([*with_mount("true"), "true"]).returncode:
        print("NOT RUN: a small disk, because no mount namespace can be made here")
    else:
        in_order(a_small_disk_refuses_to_keep_and_names_what_is_kept, an_export_to_a_full_disk_names_the_directory)


if __name__ == "__main__":
    main(test)
