"""A trainer that publishes in every way, and the record of what it has been told."""

from __future__ import annotations

import contextlib
import json
import random
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import digests
import numpy as np
from client import Asked
from common import BUILD, TOP
from exports import delta, sharded, write_shard
from hosts import PATIENCE_S, POOL_PORT, RANKS_PORT, python_for, until
from hung_mount import hung
from plan import RANK_WAYS
from procs import Failed
from trust_ref import read_manifest

EMBEDDINGS, HEAD, NORM = "model.embed_tokens.weight", "lm_head.weight", "model.norm.weight"
SHAPES = {EMBEDDINGS: (512, 256), NORM: (256,)} | {f"model.layers.{i}.mlp.up_proj.weight": (1280, 256) for i in range(5)}
ADAPTER, ADAPTER_KIND = "math", 3
NAN = 0x7FC0
SANITIZER_STATUS = 86


class Refused(Exception):
    """The trainer was told that a call has failed. It then repeats the call."""


@dataclass(frozen=True)
class Adapter:
    run: str
    first_base: int
    last_base: float
    digest: str


@dataclass
class Record:
    """Times are those of time.monotonic()."""

    models: dict = field(default_factory=dict)  # The digest of each pair of a run and a version.
    adapters: dict = field(default_factory=dict)  # Each Adapter by its number, which no two runs share.
    confirmed: list = field(default_factory=list)  # When the pool said that it serves which run and version.
    pauses: list = field(default_factory=list)  # When the pool said that it is paused, and when it was told to resume.
    newest: tuple = ()


def no_crash(what, status):
    if status < 0 or status == SANITIZER_STATUS:
        raise Failed(f"{what} has crashed with status {status}")
    return status


def new_weights(rng):
    return {name: ((0.02 * rng.standard_normal(shape, np.float32)).view("u4") >> 16).astype("u2") for name, shape in SHAPES.items()}


def save(directory, weights, template):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    (directory / "config.json").write_text('{"model_type": "llama", "tie_word_embeddings": true}')
    (directory / "chat_template.jinja").write_text(template)
    return sharded(directory, weights)


class Ranks:
    """The two processes of a job that publishes from memory."""

    def __init__(self, trainer, way):
        fleet, directory = trainer.fleet, trainer.new_directory()
        directory.mkdir()
        python = python_for(directory, TOP, BUILD, *([trainer.torch_python] if way == "trainer hook" else []))
        self.processes, self.have_ended = [], False
        for rank in 0, 1:
            is_remote = rank and way == "remote ranks"
            options = {"run": trainer.run_name, "timeout": 10} | (
                {"daemon": f"{fleet.trainer.address}:{RANKS_PORT}", "secret": str(fleet.secret)} if is_remote else {})
            command = ["nsenter", "--net=/proc/1/ns/net"] if is_remote else fleet.trainer.machine.inside
            command = [*command, python, "-m", "rank", str(rank), json.dumps(options)]
            self.processes.append(subprocess.Popen(
                command + [directory / "rendezvous"] * (way == "trainer hook"), env=fleet.trainer.machine.env, text=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=(directory / f"rank-{rank}.log").open("w")))

    def order(self, **order):
        """A script that ends with the status 0 has been told that its last step is published."""
        for process in self.processes:
            print(json.dumps(order), file=process.stdin, flush=True)
        lines = [process.stdout.readline() for process in self.processes]
        if order["then"] == "exit":
            statuses = self.end()
            if any(lines) or any(statuses):
                raise Refused(f"{lines} {statuses}")
        elif not all(lines):
            raise Failed(f"a rank has died; the statuses are {self.end()}")
        elif errors := [answer for answer in map(json.loads, lines) if answer]:
            if not all(error["has_publisher"] for error in errors):  # If one rank makes a new publisher, all must.
                self.end()
            raise Refused([error["error"] for error in errors])

    def end(self):
        self.have_ended = True
        for process in self.processes:
            process.stdin.close()
        return [no_crash("a rank", process.wait(PATIENCE_S)) for process in self.processes]


class Trainer:
    """Its methods are the plan's TRAINER_EVENTS. They run in a thread that has entered the network of the trainer's host."""

    def __init__(self, seed, weights, fleet, torch_python):
        self.fleet, self.machine, self.torch_python = fleet, fleet.trainer.machine, torch_python
        self.random, self.rng = random.Random(seed), np.random.default_rng(seed)
        self.record, self.count, self.way, self.ranks, self.watcher = Record(), 0, "directories", None, None
        self.history, self.template, self.run_name = [weights], "{{ messages }}", ""
        self.base_weights, self.manifests, self.density = weights, {}, 0.005

    def apply(self, event):
        if event.target != self.way:
            self.end_job()
            self.way = event.target
        getattr(self, event.what.replace(" ", "_"))()

    def new_directory(self):
        self.count += 1
        return self.fleet.output / str(self.count)

    # --- events ---

    def step(self, way=None, is_whole_model=False):
        self.train(len(SHAPES) if is_whole_model else self.random.randint(3, len(SHAPES)))
        self.publish(way or self.way)

    def train(self, tensors):
        names = self.random.sample(sorted(SHAPES), tensors)
        self.history.append(self.history[-1] | {name: self.trained(self.history[-1][name]) for name in names})

    def trained(self, bits):
        return bits ^ (self.rng.random(bits.shape, np.float32) < max(self.density, 4 / bits.size))

    def burst(self):
        """Small steps that add up to a cumulative patch, and large ones that call for an anchor. Neither is waited for."""
        usual, self.density = self.density, 0.09
        for _ in range(15):
            self.step(is_whole_model=True)
        self.density = usual
        for _ in range(2):
            self.history.append({name: bits ^ self.rng.integers(0, 8, bits.shape, "u2") for name, bits in self.history[-1].items()})
            self.publish(self.way)
        self.step()

    def anchor(self):
        self.step("anchor")

    def rewind(self):
        del self.history[self.random.randint(1, len(self.history)):]
        self.publish(self.way, rewind=True)

    def new_run(self):
        self.end_job()
        self.history, self.run_name = [self.base_weights], f"run-{self.count}"
        self.publish("new run")

    def new_model(self):
        """It has another chat template, and perhaps other weights."""
        self.template += " and more"
        self.base_weights = self.random.choice((self.base_weights, new_weights(self.rng)))
        self.new_run()

    def refused_step(self):
        """The step diverges. The daemon must refuse it, and the trainer goes on from the step before."""
        diverged = self.history[-1] | {NORM: np.full(SHAPES[NORM], NAN, "u2")}
        self.history.append(diverged)
        try:
            self.attempt(self.way.replace("watcher", "directories"), save(self.new_directory(), diverged, self.template), False, True)
        except Refused:
            self.history.pop()
        else:
            raise Failed(f"the trainer ({self.way}) was told that a version with NaN is published")

    def hung_mount(self):
        """The mount under an update call hangs. Only that call may wait, and `health` must name the cause."""
        def update():
            with contextlib.suppress(Refused):
                self.call("/update_weights_from_disk", model_path=str(directory), weight_version=str(len(self.history) - 1))

        def is_named():
            if not calls or calls[-1].done():  # The daemon may have been killed.
                calls.append(executor.submit(update))
            return self.fleet.health().troubles.get("trainer") == "file_system" or time.sleep(0.5)

        self.train(3)
        directory, calls = save(self.new_directory(), self.history[-1], self.template), []
        with ThreadPoolExecutor(1) as executor, hung(directory):  # Its thread is in this thread's network.
            until("`health` names the hung mount", is_named)
            self.insist("a call beside the hung one", lambda _: self.call("/resume"))
        self.publish("directories")

    def adapter(self):
        directory, (run, base), number = self.new_directory(), self.record.newest, len(self.record.adapters) + 1
        write_shard(directory / digests.ADAPTER_FILE, {
            f"base_model.model.model.layers.0.mlp.up_proj.lora_{factor}.weight": self.rng.integers(0, 0x4000, shape, "u2")
            for factor, shape in (("A", (4, 256)), ("B", (1280, 4)))})
        (directory / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4}')
        last = self.random.choice(("", base + 1))
        self.record.adapters[number] = Adapter(run, base, last or float("inf"), digests.of_adapter(directory))
        self.insist("an adapter", lambda _: self.seed("publish", directory, "--adapter", ADAPTER, "--version", number,
                                                      "--bases", f"{base}-{last}"))

    def pause(self):
        mode = self.random.choice(("wait", "abort", "keep"))
        self.insist("a pause", lambda _: self.call(f"/pause?mode={mode}"))
        began = time.monotonic()
        self.step()
        self.insist("an update", lambda _: self.call("/update_weight_version", new_version=str(self.record.newest[1])))
        self.record.confirmed.append((time.monotonic(), *self.record.newest))
        time.sleep(self.random.uniform(0, 1.5))
        self.record.pauses.append((began, time.monotonic()))
        self.insist("the end of a pause", lambda _: self.call("/resume"))

    # --- publishing ---

    def insist(self, what, attempt):
        """Repeats a call until it succeeds. The attempt is told whether it is the first."""
        end = None
        while True:
            try:
                return attempt(end is None)
            except Refused as refusal:
                print(f"{what} failed: {refusal}")
                end = end or time.monotonic() + PATIENCE_S
                if time.monotonic() > end:
                    raise Failed(f"{what} keeps failing: {refusal}") from None
            time.sleep(0.5)

    def publish(self, way, rewind=False):
        number, directory = len(self.history) - 1, save(self.new_directory(), self.history[-1], self.template)
        self.insist(f"version {number} ({way})", lambda is_first: self.attempt(way, directory, rewind, is_first))
        told_at, status = time.monotonic(), self.insist("seed status", lambda _: self.seed("status"))
        if status["version"] != number:
            raise Failed(f"the trainer ({way}) was told that version {number} is published, but the newest is {status['version']}")
        self.verify(directory, status["run"], number, way)
        self.record.newest = status["run"], number
        self.record.models[self.record.newest] = digests.of_weights(self.history[-1]) + digests.of_start_up_files(directory)
        if way == "pool calls":
            self.record.confirmed.append((told_at, *self.record.newest))
        print(f"published version {number} of {status['run'][:8]} ({way}{', rewinding' * rewind}"
              f"{', before its anchor' * (not status['anchors'])})")

    def verify(self, directory, run, number, way):
        """Compares the trainer's weights with every manifest that is signed for their version."""
        for file in (self.fleet.trainer.directory / "state").glob("objects/*/manifest"):
            with contextlib.suppress(FileNotFoundError):
                self.manifests[file] = self.manifests.get(file) or read_manifest(file.read_bytes())
        signed = {"{:016x}{:016x}".format(*manifest["after"]) for manifest in self.manifests.values()
                  if manifest["kind"] != ADAPTER_KIND and (manifest["run"].hex(), manifest["to"]) == (run, number)}
        if signed != {own := self.machine.json("fingerprint", directory)["fingerprint"]}:
            raise Failed(f"version {number} ({way}) is signed with the fingerprints {signed}, but the trainer's is {own}")

    def attempt(self, way, directory, rewind, is_first):
        number = len(self.history) - 1
        if way in RANK_WAYS:
            self.through_ranks(way, directory, rewind, is_first)
        elif way == "pool calls" and (rewind or self.random.random() < 0.5):
            self.call("/update_weights_from_disk", model_path=str(directory), weight_version=str(number), rewind=rewind)
        elif way == "pool calls":
            self.call("/pull_weights", source_dir=str(self.delta().parent), target_version=number, local_checkpoint_dir="/unused")
        elif way == "watcher" and not rewind:
            self.through_watcher(directory)
        elif way == "deltas" and not rewind:
            self.seed("publish", self.delta())
        else:
            self.seed("publish", directory, "--version", number, *["--rewind"] * rewind,
                      *{"new run": ["--run-name", self.run_name], "anchor": ["--anchor"], "watcher": ["--export"]}.get(way, []))

    def delta(self):
        encoding, checksum = self.random.choice(("xor", "overwrite")), self.random.choice(("xxh3-128", "adler32"))
        return delta(self.new_directory(), len(self.history) - 1, *self.history[-2:], encoding, checksum)

    def seed(self, *words):
        """`seed status` exits with 4 if the last publication has failed."""
        done = subprocess.run([self.machine.godwit, "seed", *map(str, words), "--json"], env=self.machine.env, capture_output=True,
                              text=True, timeout=PATIENCE_S)
        if no_crash(f"seed {words[0]}: {done.stderr}", done.returncode) not in ((0, 4) if words == ("status",) else (0,)):
            raise Refused(done.stderr.strip())
        return json.loads(done.stdout)

    def call(self, path, **body):
        try:
            reply = Asked(POOL_PORT, json.dumps(body).encode(), path=path, timeout=PATIENCE_S).reply()
        except ConnectionError as error:
            raise Refused(error) from None
        if reply.status != 200:
            raise Refused(f"{path}: {reply.status} {reply.body.decode()}")

    def through_watcher(self, directory):
        """If the watcher does not publish the directory soon, it is written again."""
        if not self.watcher:
            self.watched = self.new_directory()
            self.watched.mkdir()
            self.watcher = self.machine.start(self.watched.with_suffix(".log"), "seed", "watch", self.watched, "--preset", "hf")
        number = len(self.history) - 1
        save(self.watched / f"checkpoint-{number}", self.history[-1], self.template)
        for _ in range(50):
            time.sleep(0.1)
            if self.seed("status")["version"] == number:
                return
        raise Refused("the watcher has not published it")

    def through_ranks(self, way, directory, rewind, is_first):
        """The first attempt may name the tensors in ways that Godwit may also refuse: each rank in its own order, and the
        embeddings only as the head that is tied to them."""
        options = self.fleet.options
        is_partial = "partial" in options and not rewind
        names = [name for name in SHAPES if not is_partial or self.history[-1][name] is not self.history[-2][name]]
        held = [(name, name) for name in names] + [(HEAD, EMBEDDINGS)] * (EMBEDDINGS in names)
        if is_first and is_partial and self.random.random() < 0.5:
            held = [pair for pair in held if pair[0] != EMBEDDINGS]
        other = self.random.sample(held, len(held)) if is_first and self.random.random() < 0.5 else held
        then = self.random.choice(("train", "exit")) if "wait=False" in options else "wait"
        print(f"rank 0 holds {[name for name, _ in held]}, rank 1 in {'the same' if other == held else 'another'} order; then {then}")
        if not self.ranks or self.ranks.have_ended:
            self.ranks = Ranks(self, way)
        self.ranks.order(directory=str(directory), names=[held, other], number=len(self.history) - 1, partial=is_partial,
                         rewind=rewind, then=then)

    def end_job(self):
        if self.ranks:
            self.ranks.end()
        if self.watcher:
            if self.watcher.poll() is not None:
                raise Failed(f"the watcher has ended with status {self.watcher.returncode}")
            self.watcher.terminate()
            if (status := self.watcher.wait()) != -signal.SIGTERM:
                no_crash("the watcher", status)
        self.ranks = self.watcher = None
