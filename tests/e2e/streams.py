#!/usr/bin/python3
"""`godwit serve` starts an engine on the newest version while that arrives, and the host writes no checkpoint for it."""

import fcntl
import json
import os
import re
import shutil
import signal
import sys
from pathlib import Path

import numpy as np
from exports import write_shard
from harness import TOP, Host, User, check, free_port, main, until
from harness.processes import descendants
from harness.serving import begin, get, says, serving, set_rate

LAYERS, SHAPE = 24, (512, 512)
MODEL_BYTES = LAYERS * 2 * SHAPE[0] * SHAPE[1]


class Job:
    def __init__(self, user):
        self.user, self.rng, self.token = user, np.random.default_rng(1), begin(user)
        user.env["PYTHONPATH"] += f":{TOP}/contrib/engines"
        self.weights = {f"model.layers.{i}.mlp.weight": self.rng.integers(0, 0x4000, SHAPE, "u2") for i in range(LAYERS)}
        self.config, self.newest = {"model_type": "tiny"}, -1
        self.base = shutil.copytree(self.step(), user.home / "base")

    def step(self, *options):
        for bits in self.weights.values():
            bits.flat[self.rng.integers(0, bits.size, 300)] ^= 1
        directory = self.user.home / "step"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        write_shard(directory / "model.safetensors", self.weights)
        (directory / "config.json").write_text(json.dumps(self.config))
        self.newest = self.user.json("seed", "publish", directory, *options)["version"]
        return directory

    def steps(self, count):
        for _ in range(count):
            self.step()


class Island:
    def __init__(self, job, name, *options):
        self.job, self.user, self.name, self.starts = job, job.user, name, 0
        self.user.run("up", "--join", job.token, "--region", name, "--name", name, *options)
        self.log, self.state = self.user.home / f"{name}.log", self.user.home / f".local/state/godwit/{name}/state"
        self.log.unlink(missing_ok=True)
        self.current = self.state / "checkpoints/tiny/CURRENT"

    def serve(self, *options):
        self.process = self.user.start(self.log, "serve", "--name", self.name, "vllm", *options)
        return self

    def serves(self):
        """The daemon has then verified the engine's weights against the signed fingerprints."""
        self.starts += 1
        self.gate = serving(self.log, self.starts)
        self.follows()
        return get(f"{self.gate}/v1/models")

    def follows(self):
        until("it serves the newest version",
              lambda: self.user.json("status", "--name", self.name, code=None)["engine"]["served"] == self.job.newest)

    def events(self, event):
        return re.findall(rf".* event={event}\n", (self.state.parent / "godwitd.log").read_text())

    def loaded(self):
        """Returns the version of the directory that the engine was started on, and whether that was a stream's."""
        directory = Path(get(f"{self.gate}/v1/models")["words"][1]).resolve()
        number = re.match(r"(\d+)-", directory.name)
        return int(number[1]) if number else 0, directory.parent.name == ".stream"

    def crash(self):
        os.kill(get(f"{self.gate}/v1/models")["pid"], signal.SIGKILL)

    def remove(self):
        self.process.terminate()
        self.process.wait()
        self.user.run("down", "--name", self.name)


def streamed(job, name, *options):
    """At full speed, so small an anchor could be unpacked before `godwit serve` has come."""
    set_rate(job.user, "1M")
    island = Island(job, name).serve(*options)
    says(island.log, "godwit: starting vllm")
    set_rate(job.user, "0")
    return island


def empty_host(job):
    set_rate(job.user, "2M")
    island = Island(job, "empty").serve()
    says(island.log, "mock: loaded model-00001")
    check(not island.events("stream_complete"), "the engine got its first shard only when all had arrived")
    set_rate(job.user, "0")
    island.serves()
    check(island.loaded() == (job.newest, True) and not island.current.exists(), f"{island.loaded()}")
    stored = sum(file.stat().st_size for file in island.state.rglob("*") if file.is_file())
    check(stored < 1.1 * MODEL_BYTES, f"the host has written {stored} bytes")

    job.steps(3)
    island.follows()
    island.crash()
    island.serves()
    check(island.loaded() == (job.newest, True) and not island.current.exists(), f"after a crash: {island.loaded()}")

    # A new daemon finds an engine without a directory. The head is about to drop the anchor, which is then unpacked.
    os.kill(Host(job.user, "empty").daemon(), signal.SIGKILL)
    island.serves()
    job.step()
    island.follows()
    check(not island.current.exists(), "a restart of the daemon has unpacked the anchor")
    job.step("--anchor")
    until("the host has a directory", island.current.exists)
    island.follows()
    island.remove()


def host_with_base(job):
    job.steps(3)
    island = Island(job, "based", "--base", job.base).serve()
    island.serves()
    check(island.loaded() == (job.newest, True) and "anchor" not in island.events("stream_opened")[0], "it has fetched an anchor")
    check(island.current.resolve() == job.base, "the host has written a directory")
    island.remove()


def own_loader(job):
    """A loader for files gets the host's directory, if there is one."""
    island = Island(job, "based", "--base", job.base).serve("--load-format", "runai_streamer")
    words = island.serves()["words"]
    check(words.count("--load-format") == 1 and words[words.index("--load-format") + 1] == "godwit", words)
    check('"load_format":"runai_streamer"' in " ".join(words) and island.loaded() == (0, False), words)
    island.remove()


def halted_start(job, name, *options):
    (job.user.home / "slow-load").touch()
    island = Island(job, name)
    island.serve(*options)
    says(island.log, "mock: half way")
    return island


def interruptions(job):
    order = job.user.home / "slow-load"
    set_rate(job.user, "4M")
    island = halted_start(job, "unlucky")
    os.kill(Host(job.user, "unlucky").daemon(), signal.SIGKILL)
    says(island.log, "the stream of its weights has ended: the daemon has stopped")
    os.kill(Host(job.user, "trainer").daemon(), signal.SIGKILL)
    until("the trainer is back", lambda: "tiny" in job.user.run("status", "--name", "trainer", code=None))
    set_rate(job.user, "0")
    order.unlink()
    check(island.serves()["unwatched"] is None and island.loaded()[1], "the next start is not a usual one")
    island.remove()


def killed_without_room(job):
    """The next start would get a directory, but the disk has filled while the anchor was arriving."""
    set_rate(job.user, "1M")
    island = halted_start(job, "full")
    host = Host(job.user, "full")
    host.conf.write_text(f"{host.conf.read_text()}\n[limits]\nspace = {int(1.4 * MODEL_BYTES)}\n")
    host.call("config", "reload")
    engine, = (pid for pid in descendants(island.process.pid) if b"vllm.entrypoints" in Path(f"/proc/{pid}/cmdline").read_bytes())
    os.kill(engine, signal.SIGKILL)
    says(island.log, "godwit: starting vllm again")
    set_rate(job.user, "0")
    (job.user.home / "slow-load").unlink()
    check(island.serves()["unwatched"] is None and island.loaded()[1] and not island.current.exists(), "it has not streamed again")
    check("no room for a checkpoint" in island.log.read_text(), "the test has left room for a directory")
    island.remove()


def slow_stream_and_hang(job):
    """An engine that waits for a shard looks like one that hangs. And one that hangs is noticed although patches keep arriving."""
    def has_restarted():
        job.step()
        return "it has completed no work" in island.log.read_text()

    job.user.env |= (limits := {"VLLM_ENGINE_READY_TIMEOUT_S": "3", "VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS": "3"})
    set_rate(job.user, "1M")
    (order := job.user.home / "slow-load").touch()
    island = Island(job, "hanging")
    Host(job.user, "hanging").configure(limits={"stall": "1s"})
    says(island.serve().log, "mock: half way")
    check("has to be restarted" not in island.log.read_text(), "a slow stream was taken for a hang")
    until("the hang is noticed", has_restarted)
    set_rate(job.user, "0")
    order.unlink()
    island.follows()
    island.remove()
    for name in limits:
        del job.user.env[name]


def restart_gets_a_new_stream(job):
    """The version changes its files while the engine loads, so the next start must not get the same stream again."""
    set_rate(job.user, "4M")
    island = halted_start(job, "overtaken")
    set_rate(job.user, "0")
    job.config |= {"rope_theta": 7}
    job.step("--as-is", "--anchor")
    (job.user.home / "slow-load").unlink()
    island.follows()
    island.remove()


def engine_that_reads_files(job):
    """It fails on the stream's directory. That costs a directory, and not the plugin's watch."""
    island = streamed(job, "reader", "--reads-files")
    check(island.serves()["unwatched"] is None and not island.loaded()[1], "the next start is not from a directory")
    island.remove()


def engine_that_reloads(job):
    island = streamed(job, "reloads", "--opaque", "model.layers.0.mlp.weight")
    island.serves()
    job.step()
    island.follows()
    check(island.current.resolve().name.startswith(f"{job.newest}-"), "it has not reloaded")
    island.remove()


def other_files(job):
    """The first stream is described before the patch that changes a file has arrived."""
    job.config |= {"rope_theta": 5}
    job.weights["model.norm.weight"] = job.rng.integers(0, 0x4000, (256, 1024), "u2")
    job.step("--as-is")
    set_rate(job.user, "300K")
    island = Island(job, "changed", "--base", job.base).serve()
    says(island.log, "the version has another config.json")
    set_rate(job.user, "0")
    check(island.serves()["config"] == job.config and island.loaded() == (job.newest, True), "it has the old files")
    island.remove()


def other_files_later(job):
    """The host has no directory in which `godwit serve` could find the new file."""
    island = streamed(job, "later")
    island.serves()
    job.config |= {"rope_theta": 6}
    job.step("--as-is")
    says(island.log, "the new version has another config.json")
    check(island.serves()["config"] == job.config, "it has the old files")
    island.remove()


def other_engines(job):
    """One of them still holds the directory of the same version, and later one has a gate but no `godwit serve`."""
    island = streamed(job, "two")
    first = island.serves()["words"][1]
    fcntl.flock(lock := os.open(first, os.O_RDONLY), fcntl.LOCK_SH)
    island.crash()
    check(island.serves()["words"][1] != first and island.loaded()[1] and os.path.exists(first), "it has not got a new stream")
    os.close(lock)
    listen, engine = (f"127.0.0.1:{free_port()},127.0.0.1:{free_port()}" for _ in range(2))
    Host(job.user, "two").configure(gate={"listen": listen, "engine": engine})
    until("the host has a directory", island.current.exists)
    island.remove()


def test():
    with User() as user:
        job = Job(user)
        job.steps(5)
        for story in (empty_host, host_with_base, own_loader, interruptions, killed_without_room, slow_stream_and_hang,
                      engine_that_reads_files, engine_that_reloads, other_files, other_files_later, restart_gets_a_new_stream,
                      other_engines):
            if story.__name__ in (sys.argv[1:] or [story.__name__]):
                story(job)
                print(f"ok: {story.__name__}", flush=True)


if __name__ == "__main__":
    main(test)
