#!/usr/bin/python3
"""Records what a release stores, as tests/data/states/COMMIT.tar.xz. Run it once for each release; state.py opens the archives.

Usage: record_state.py COMMIT [GODWIT GODWITD]      The programs are built from git unless they are given.

The archive has the state directories of a small mesh, its keys, an unused token, a mirror, patch files, a checkpoint with an
unfinished redo log, and a host directory of `godwit up`. Its keys are made only for it."""

from __future__ import annotations

import json
import shutil
import signal
import socket
import sys
import tarfile
import time
from contextlib import suppress
from pathlib import Path

import numpy as np
from exports import write_shard
from harness import DATA, POLICY, Fleet, Host, Json, User, ask, main, run
from procs import Process, wait_for
from old_build import old_build

ARCHIVES = DATA / "states"
# Each release stores what those before it do. A new release is added here first.
INTRODUCED = {"1af9e97": [], "13b7fc0": ["compact", "home", "pool"], "e799bf64": ["bridges"], "f08f43e9": ["crashes"],
              "758a397b": ["precisions", "holds"], "7a1f253b": ["steps"]}
NEWEST, HELD = 3, 2  # These are versions.


def features_of(commit: str) -> list[str]:
    end = list(INTRODUCED).index(commit) + 1
    return [name for names in list(INTRODUCED.values())[:end] for name in names]


def write_version(directory: Path, version: int) -> Path:
    matrix = (0x3C00 + np.arange(128 * 128, dtype="<u2") % 61).reshape(128, 128)
    matrix[:version, 0] += 0x80
    tensors = {"model.layers.0.mlp.up_proj.weight": matrix, "version": np.array([version], "<i8")}
    write_shard(directory / "model.safetensors", tensors, dtypes=dict(zip(tensors, ("BF16", "I64"), strict=True)))
    (directory / "config.json").write_text("{}")
    return directory


class Mesh(Fleet):
    """Tokens name addresses, so those are the same in every run, and runs for one release take turns."""

    def __init__(self, commit: str) -> None:
        self.commit, self.features = commit, features_of(commit)
        super().__init__()
        turn = self.at_end.enter_context(socket.socket(socket.AF_UNIX))

        def take_turn() -> bool:
            with suppress(OSError):
                turn.bind(f"\0godwit-test-state-{commit}")
            return bool(turn.getsockname())

        wait_for(f"another test has finished with the addresses of {commit}", 600, take_turn)
        self.first, self.second = self.add_gated("first"), self.add_gated("second")
        self.reader, self.revoked, self.newcomer = (self.add_island(name, "eu") for name in ("reader", "revoked", "newcomer"))
        self.trainer.set("publish", mirror=str(self.root / "mirror"))
        if "compact" in self.features:
            self.trainer.set("publish", compact="yes")
        if "pool" in self.features:
            self.add_pool(root=str(self.root), update_share="100")
        if "bridges" in self.features:
            self.first.set("serve", checkpoint=str(self.root / "v0"))
        if "precisions" in self.features:
            self.trainer.set("publish", precisions="bf16,fp8")
            self.second.serves = f"{POLICY}.fp8"

    def address(self, region: str, number: int) -> str:
        return f"127.255.{int(self.commit[:2], 16)}.{number}"

    def processes(self) -> list[Process]:
        return [host.process for host in self.hosts if host.process.popen] + self.others

    def update(self, version: int) -> None:
        """A pool remembers what it has promised in such a call."""
        directory = write_version(self.root / f"v{version}", version)
        if "pool" in self.features:
            reply = ask(self.port, json.dumps({"model_path": str(directory)}).encode(), path="/update_weights_from_disk")
            assert reply.status == 200, reply
        else:
            self.publish(directory)

    def await_version(self, host: Host, version: int) -> None:
        self.wait(f"{host.name} serves version {version}", 60, lambda: host.served() == version)


def admit_members(mesh: Mesh) -> None:
    shutil.rmtree(mesh.mesh)
    mesh.tools.call("mesh", "init", mesh.mesh, "--policy", POLICY + f",{POLICY}.fp8" * ("precisions" in mesh.features))
    for host in mesh.hosts:
        (host.state / "host.key").unlink()
        (host.state / "host.key.pub").unlink()
        host.curve = mesh.tools.json("keygen", "-o", host.state / "host.key")["curve"]
    mesh.start_first(mesh.trainer)
    mesh.join(mesh.first, mesh.second, mesh.reader, mesh.revoked)
    mesh.invite(mesh.newcomer, mesh.trainer)
    mesh.reader.stop()
    mesh.revoked.stop()
    mesh.trainer.call("mesh", "revoke", "revoked", "--dir", mesh.mesh)


def publish_versions(mesh: Mesh) -> None:
    mesh.publish(mesh.root / "v0")
    for host in mesh.gates:
        mesh.start_scripted(host)
        mesh.wait_open(host)
    mesh.trainer.publish(POLICY, mesh.root / "v1", anchor=True)
    options = ["--anchor"]
    if "bridges" in mesh.features:  # A job that resumes gets a bridge.
        mesh.trainer.publish(POLICY, write_version(mesh.root / "abandoned", 9), anchor=True)
        options = ["--rewind"]
    mesh.trainer.call("seed", "publish", write_version(mesh.root / "v2", HELD), "--policy", POLICY, "--version", HELD, *options)
    for host in mesh.gates:
        mesh.await_version(host, HELD)
    if "pool" in mesh.features:
        mesh.wait_ready(2)
    if "holds" in mesh.features:
        mesh.trainer.call("hold", "--precision", "fp8")
    mesh.update(NEWEST)
    mesh.await_version(mesh.first, NEWEST)
    time.sleep(15)  # Bridges, the mirror, the ledger and the step records are written in the background.


def make_patches(mesh: Mesh) -> None:
    old, new, files = mesh.root / "v0", mesh.root / "v1", mesh.root / "files"
    files.mkdir()
    mesh.tools.call("diff", old, new, "-o", files / "plain.patch")
    if "compact" in mesh.features:
        mesh.tools.call("diff", old, new, "-o", files / "compact.patch", "--compact")
    # The command is killed at ever later syncs, until it has left its redo log.
    for sync in range(1, 20):
        shutil.copytree(old, files / "torn", dirs_exist_ok=True)
        run(["strace", "-f", "-o", "/dev/null", "-e", f"inject=fsync,fdatasync:signal=KILL:when={sync}", mesh.tools.godwit,
             "apply", str(files / "plain.patch"), str(files / "torn"), "--in-place"])
        if (files / ".torn.godwit-redo").exists():
            return
    raise AssertionError("no redo log was left")


def make_home(mesh: Mesh) -> str:
    """Returns the home directory under which the host was made."""
    with User(Path(mesh.tools.godwit)) as user:
        user.run("up", "--publish", POLICY, "--advertise", mesh.address("eu", 100))
        for version in 0, 1:
            user.run("seed", "publish", mesh.root / f"v{version}")
        user.run("down")
        shutil.copytree(user.home, mesh.root / "home", symlinks=True, ignore=shutil.ignore_patterns("*.sock", "*.log", "program"))
        return str(user.home)


def record() -> None:
    commit = sys.argv[1]
    with Mesh(commit) as mesh:
        mesh.tools.godwit, mesh.tools.godwitd = sys.argv[2:] or (
            str(old_build(commit) / path) for path in ("tools/godwit", "src/daemon/godwitd"))
        for version in 0, 1:
            write_version(mesh.root / f"v{version}", version)
        make_patches(mesh)
        facts: Json = {"root": str(mesh.root), "home": make_home(mesh) if "home" in mesh.features else ""}
        admit_members(mesh)
        publish_versions(mesh)
        facts["run"] = mesh.trainer.health(POLICY)["run"]
        facts["steps"] = mesh.trainer.json("ledger", "--steps", ok=(0, 8))["steps"] if "steps" in mesh.features else []
        if "crashes" in mesh.features:
            mesh.first.process.send(signal.SIGSEGV)
            wait_for("the daemon has died", 60, lambda: not mesh.first.process.running())
            mesh.first.start()
        for host in mesh.trainer, *mesh.gates:
            host.stop()
        facts["time_ns"] = time.time_ns()
        (mesh.root / "facts.json").write_text(json.dumps(facts, indent=1))
        with tarfile.open(ARCHIVES / f"{commit}.tar.xz", "w:xz") as archive:
            for path in (*(host.state for host in mesh.hosts if host is not mesh.revoked), mesh.newcomer.token,
                         *(mesh.root / name for name in ("facts.json", "mesh", "mirror", "files", "home", "v0", "v1"))):
                if path.exists():
                    archive.add(path, path.relative_to(mesh.root))


if __name__ == "__main__":
    main(record)
