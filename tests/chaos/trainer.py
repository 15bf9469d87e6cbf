"""A trainer that publishes in every way, and the record of what it has been told."""

from __future__ import annotations

import contextlib
import json
import random
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import digests
import numpy as np
from harness import BUILD, TOP, Asked, Failed
from harness.unsynced import HANGS
import holds
import project_ref
import restarts
import rollbacks
import shards
from evidence import shared_part
from exports import delta, sharded, write_shard
from faults import PATIENCE_S, POLICY, POOL_PORT, RANKS_PORT, python_for, until
from hung_mount import hung
from plan import DRAFT, FORMATS, GPU_RANKS, LAYOUTS, RANK_WAYS, SLICE_WAYS
from project_ref import Tensor
from trust_ref import read_manifest

EMBEDDINGS, HEAD, NORM = "model.embed_tokens.weight", "lm_head.weight", "model.norm.weight"
SHAPES = {EMBEDDINGS: (512, 256), NORM: (256,)} | {f"model.layers.{i}.mlp.up_proj.weight": (1280, 256) for i in range(5)}
# In bf16 these have 16 tiles each, which are ranges of rows in the first and of columns in the second.
LARGE_SHAPES = {"model.layers.0.self_attn.q_proj.weight": (1024, 512), "model.layers.0.mlp.down_proj.weight": (1024, 2304)}
DRAFT_SHAPES = {"draft_model.fc.weight": (256, 768), "draft_model.midlayer.mlp.up_proj.weight": (512, 256),
                "draft_model.lm_head.weight": (512, 256)}  # The policy's head is tied, and this one must not be.
ADAPTER, ADAPTER_KIND = "math", 3
FORMAT_OF_RULE = {"kimi": "int4-g32", "four-over-six": "nvfp4"}
WITH_GLOBAL_SCALE = {"nvfp4", "four-over-six", "fp8-tensor"}
NAN = 0x7FC0
SANITIZER_STATUS = 86
HELD_ANCHOR_MAX_S = 15
KILLED = "a rank has killed itself"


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

    models: dict = field(default_factory=dict)  # The digest of each pair of a precision's own run and a version.
    precisions: dict = field(default_factory=dict)  # The precision of each such run, if any are declared.
    adapters: dict = field(default_factory=dict)  # Each Adapter by its number, which no two runs share.
    confirmed: list = field(default_factory=list)  # When the pool said that it serves which run and version.
    confirmed_adapters: list = field(default_factory=list)  # The same for the number of an adapter.
    pauses: list = field(default_factory=list)  # When the pool said that it is paused, and when it was told to resume.
    newest: tuple = ()


def no_crash(what, status):
    if status < 0 or status == SANITIZER_STATUS:
        raise Failed(f"{what} has crashed with status {status}")
    return status


def all_have(statuses, number):
    return all((shared_part(status["run"]), status["version"]) == (shared_part(statuses[0]["run"]), number) for status in statuses)


def new_weights(rng, options):
    shapes = SHAPES | (LARGE_SHAPES if "large tensors" in options else {}) | (DRAFT_SHAPES if DRAFT in options else {})
    return {name: ((0.02 * rng.standard_normal(shape, np.float32)).view("u4") >> 16).astype("u2") for name, shape in shapes.items()}


def write_adapter(directory, rng):
    write_shard(directory / digests.ADAPTER_FILE, {
        f"base_model.model.model.layers.0.mlp.up_proj.lora_{factor}.weight": rng.integers(0, 0x4000, shape, "u2")
        for factor, shape in (("A", (4, 256)), ("B", (1280, 4)))})
    (directory / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4}')


def format_of(options):
    return next((to for to in FORMATS if to in options), "bf16")


def served_from(weights, options, old=None):
    """Converts the trainer's weights with the reference in numpy. `old` has the scales to keep."""
    return project_ref.project({name: Tensor("BF16", bits) for name, bits in weights.items()}, format_of(options), old)


def arrays(tensors):
    return {name: np.asarray(tensor.array) for name, tensor in tensors.items()}


def save(directory, tensors, template):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    (directory / "config.json").write_text('{"model_type": "llama", "tie_word_embeddings": true}')
    (directory / "chat_template.jinja").write_text(template)
    if tensors.keys() & DRAFT_SHAPES:
        (directory / "config.draft.json").write_text('{"model_type": "llama", "num_hidden_layers": 1}')
    return sharded(directory, arrays(tensors), dtypes={name: tensor.dtype for name, tensor in tensors.items()})


# A stale rank 0 that opens a version keeps the next job out for 10 s (proto/PUBLISH.md, "A job that has ended").
RANK_TIMEOUT_S = 15


class Ranks:
    """The processes of a job that publishes from memory. Unless a layout was drawn, two ranks hold half of every tensor."""

    def __init__(self, trainer, way, count=None):
        fleet, directory, rng = trainer.fleet, trainer.new_directory(), trainer.random
        directory.mkdir()
        layouts = [layout for layout in LAYOUTS if layout in fleet.options and way in SLICE_WAYS]
        self.is_released = "released ranks" in fleet.options and way in SLICE_WAYS and (not trainer.jobs or rng.random() < 0.5)
        self.is_released &= trainer.may_run_released
        trainer.jobs += way in SLICE_WAYS
        tree = (fleet.released.parent, fleet.released) if self.is_released else (TOP, BUILD)
        python = python_for(directory, *tree, *([trainer.torch_python] if way == "trainer hook" else []))
        self.processes, self.have_ended, self.remote = [], False, [1] * (way == "remote ranks")
        self.deliver_next = None  # If set, it gives the next order to the ranks, in place of giving it to all at once.
        self.boxes = {name: shards.halves(bits.shape) for name, bits in trainer.history[-1].items()}
        if layouts or count:
            strictest = "fp8-channel" if "fp8-channel" in trainer.formats else trainer.formats[-1]
            count = count or rng.randint(2, 4)
            self.remote = rng.sample(range(count), rng.randint(1, count)) if self.remote else []
            self.boxes = {name: shards.draw_boxes(rng, rng.choice(layouts or LAYOUTS), name, bits.shape, count, strictest)
                          for name, bits in trainer.history[-1].items()}
        self.boxes[HEAD], self.count = self.boxes[EMBEDDINGS], count or 2
        print(f"{self.count}{' released' * self.is_released} ranks start, of which {self.remote} are remote")
        for rank in range(self.count):
            is_remote = rank in self.remote
            options = {"run": trainer.run_name, "timeout": RANK_TIMEOUT_S} | (
                {"daemon": f"{fleet.trainer.address}:{RANKS_PORT}", "secret": str(fleet.secret)} if is_remote else {})
            if "head node" in fleet.options and not self.is_released:  # A remote rank must not find the daemon's socket.
                options |= {"cluster": fleet.cluster, "secret": None, "daemon": "/nowhere" if is_remote else None}
            if trainer.names_jobs:
                options |= {"job": str(directory)}
            if trainer.keeps_scales(way):
                options |= {"project": FORMAT_OF_RULE.get(trainer.format, trainer.format), "keep_scales": True}
            if GPU_RANKS in fleet.options and way in SLICE_WAYS and not self.is_released and (not rank or rng.random() < 0.7):
                options |= {"driver": str(BUILD / "tests/apply/.libs/libcuda.so.1")}
            command = ["nsenter", "--net=/proc/1/ns/net"] if is_remote else fleet.trainer.machine.inside
            command = [*command, python, "-m", "rank", str(rank), str(self.count), json.dumps(options)]
            self.processes.append(subprocess.Popen(
                command + [directory / "rendezvous"] * (way == "trainer hook"), env=fleet.trainer.machine.env, text=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=(directory / f"rank-{rank}.log").open("w")))

    def tell(self, rank, order):
        print(json.dumps(order and order | {"boxes": self.boxes}), file=self.processes[rank].stdin, flush=True)

    def ask(self, rank, order):
        """An empty order only makes the rank connect."""
        self.tell(rank, order)
        if (line := self.processes[rank].stdout.readline()) and json.loads(line):
            raise Refused([json.loads(line)["error"]])

    def expect_death(self, rank):
        if (status := self.processes[rank].wait(PATIENCE_S)) != -signal.SIGKILL:
            raise Failed(f"rank {rank} was to kill itself, but has ended with status {status}")

    def kill(self, but=None):
        for rank, process in enumerate(self.processes):
            if rank != but:
                process.kill()
                self.expect_death(rank)

    def order(self, **order):
        deliver, self.deliver_next = self.deliver_next, None
        if deliver:
            deliver(self, order)
        else:
            for rank in range(len(self.processes)):
                self.tell(rank, order)
        lines = [process.stdout.readline() for process in self.processes]
        if order["dies"] is not None and not lines[order["dies"]]:
            self.expect_death(order["dies"])
            del self.processes[order["dies"]], lines[order["dies"]]
            self.end()
            if not all(line and json.loads(line) for line in lines):
                raise Failed(f"a rank has died in the middle of a version, and the others answered {lines}")
            raise Refused(KILLED, lines)
        if order["then"] == "die":
            self.processes = [process for process, line in zip(self.processes, lines, strict=True)
                              if line or process.wait(PATIENCE_S) != -signal.SIGKILL]
        if order["then"] in ("exit", "die"):
            statuses = self.end()
            if any(lines) or any(statuses):
                raise Refused(f"{lines} {statuses}")
        elif not all(lines):
            raise Failed(f"a rank has died; the statuses are {self.end()}")
        elif errors := [answer for answer in map(json.loads, lines) if answer]:
            # If one rank makes a new publisher, all must. Released ranks are not expected to outlast their daemon.
            if not all(error["has_publisher"] for error in errors) or self.is_released:
                self.end()
            raise Refused([error["error"] for error in errors])

    def end(self):
        self.have_ended = True
        for process in self.processes:
            process.stdin.close()
        return [no_crash("a rank", process.wait(PATIENCE_S)) for process in self.processes]


class Trainer:
    """Its methods are the plan's events of training. They run in a thread that has entered the network of the trainer's host.

    `history` has the trainer's weights. `served` has the tensors of the newest version, and `pending` those of the next.
    """

    def __init__(self, plan, weights, fleet, torch_python):
        self.fleet, self.machine, self.torch_python = fleet, fleet.trainer.machine, torch_python
        self.random, self.rng = random.Random(plan.seed), np.random.default_rng(plan.seed)
        self.record, self.count, self.way, self.ranks, self.watcher = Record(), 0, "directories", None, None
        self.history, self.template, self.run_name = [weights], "{{ messages }}", ""
        self.base_weights, self.manifests, self.density = weights, {}, 0.005
        self.format, self.served, self.pending, self.jobs = format_of(plan.options), {}, {}, 0
        self.ended_jobs = 0
        self.hook_exits, self.formats = 0, plan.precisions or (self.format,)
        self.names_jobs, self.may_run_released, self.restart_random = False, True, random.Random(f"{plan.seed} restarts")
        self.is_undisturbed = all(event.target != "trainer" for event in plan.schedule)

    def apply(self, event):
        if event.target != self.way:
            self.end_job()
            self.way = event.target
        getattr(self, event.what.replace(" ", "_"))()

    def new_directory(self):
        """Each job has its own output directory, by which the pool tells it from the one before."""
        self.count += 1
        (output := self.fleet.output / f"job-{self.ended_jobs}").mkdir(exist_ok=True)
        return output / str(self.count)

    # --- events ---

    def step(self, way=None, is_whole_model=False, **order):
        count = len(self.base_weights)
        self.train(count if is_whole_model else self.random.randint(3, count))
        return self.publish(way or self.way, **order)

    def train(self, tensors):
        names = self.random.sample(sorted(self.base_weights), tensors)
        self.history.append(self.history[-1] | {name: self.trained(self.history[-1][name]) for name in names})

    def trained(self, bits):
        """A change in the last bit would seldom show in a quantised weight."""
        changes = self.rng.random(bits.shape, np.float32) < max(self.density, 4 / bits.size)
        return bits ^ changes * np.uint16(1 if self.formats == ("bf16",) else 0x20)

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

    def hold(self):
        holds.order_among_faults(self)

    def rewind(self):
        del self.history[self.random.randint(1, len(self.history)):]
        self.publish(self.way, rewind=True)

    def rollback(self):
        rollbacks.roll_back(self)

    def new_run(self):
        self.end_job()
        self.history, self.run_name = [self.base_weights], f"run-{self.count}"
        self.publish("new run")
        if self.format != "bf16":  # These settle the rule, which the few and large changes of a step could put in doubt.
            tensors = {name: Tensor("BF16", bits) for name, bits in self.base_weights.items()}
            masters = save(self.new_directory(), tensors, self.template)
            self.insist("the untrained masters", lambda _: self.seed("publish", masters, "--version", 0))

    def second_job(self):
        """A job begins its run while the one before still sends updates to the pool."""
        def stale_update(_):
            try:
                self.call("/update_weights_from_disk", model_path=str(directory), weight_version=str(number))
            except Refused as refusal:
                if "taken over" not in str(refusal):
                    raise
            else:
                raise Failed("the pool has taken the replaced job's update into the new run")

        self.end_job()
        self.step("pool directory")
        self.step("pool directory")
        self.train(3)
        directory, number = self.prepare("directories"), len(self.history) - 1
        self.new_run()
        self.step("pool directory")  # Until the new job has published, the update could be that of a resume.
        self.insist("the replaced job's update", stale_update)

    def taken_over(self):
        """A later job publishes while the ranks of this one are alive. They must be refused, and the later job must go on."""
        def stale_step(_):
            try:
                earlier.order(**self.decoy_order(earlier))
            except Refused as refusal:
                if not earlier.have_ended and not all("taken over" in error or "has replaced" in error for error in refusal.args[0]):
                    raise
            else:
                raise Failed("a job has published after a later one had taken over the run")

        self.end_job()
        self.step("local ranks", then="wait")
        earlier, self.ranks, way = self.ranks, None, self.random.choice(("local ranks", "pool directory"))
        self.step(way)
        self.insist("the earlier job's step", stale_step)
        earlier.end()
        self.step(way)
        self.end_job()

    def kept_deltas(self):
        """The job loses a step, and writes another delta against the version before it."""
        self.end_job()
        before = self.served
        self.step("deltas")
        self.history.pop()
        self.served = before
        self.step("resumed delta", rewind=True)

    def new_model(self):
        """It has another chat template, and perhaps other weights."""
        self.template += " and more"
        self.base_weights = self.random.choice((self.base_weights, new_weights(self.rng, self.fleet.options)))
        self.new_run()

    def refused_step(self):
        """The step diverges. The daemon must refuse it, and the trainer goes on from the step before."""
        diverged = self.history[-1] | {NORM: np.full(SHAPES[NORM], NAN, "u2")}
        self.history.append(diverged)
        try:
            self.attempt(self.way.replace("watcher", "directories"), self.prepare(self.way), False, True)
        except Refused:
            self.history.pop()
        else:
            raise Failed(f"the trainer ({self.way}) was told that a version with NaN is published")

    def held_anchor(self):
        """The disk has room for a bridge and a step, but not for the anchor. Some rewinds wait for that, so there is a limit."""
        self.step()
        spare_bytes, is_over = sum(bits.nbytes for bits in arrays(self.served).values()) // 3, threading.Event()
        with ThreadPoolExecutor(1) as executor:
            held = executor.submit(self.fleet.trainer.full_disk, HELD_ANCHOR_MAX_S, spare_bytes, is_over.is_set)
            self.history.pop()
            self.publish(self.way, rewind=True)
            self.step()
            is_over.set()
            held.result()

    def power_failure(self):
        """If the step ends the run, engines may have served it in the old run too."""
        run, began, is_over = self.insist("seed status", lambda _: self.statuses())[0]["run"], time.monotonic(), threading.Event()
        self.fleet.syncs.set(HANGS)
        with ThreadPoolExecutor(1) as executor:
            lost = executor.submit(self.fleet.lose_power, self.random.choice((0, 0.5)), is_over.is_set)
            try:
                self.step()
            finally:
                is_over.set()
            lost.result()
        new_run, number = self.insist("seed status", lambda _: self.statuses())[0]["run"], self.record.newest[1]
        if new_run != run:
            self.record.models[run, number] = self.record.models[new_run, number]
            self.fleet.evidence.versions.insert(-1, (began, time.monotonic(), shared_part(run), number))

    def other_ranks(self):
        """The job restarts with another number of ranks. They may begin by publishing the newest version again."""
        counts = [count for count in range(1, 5) if not self.ranks or count != self.ranks.count]
        self.end_job()
        self.ranks = Ranks(self, self.way, self.random.choice(counts))
        if self.random.random() < 0.5:
            self.publish(self.way, rewind=True)
        self.step()

    def must_fail(self, what, is_expected, **order):
        """Publishes the last of the history until it fails for the right reason, and then goes on from the step before."""
        def attempt(_):
            try:
                self.through_ranks(self.way, None, False, False, then="wait", **order)
            except Refused as refusal:
                if not is_expected(refusal.args[0]):
                    raise
            else:
                raise Failed(f"the trainer ({self.way}) was told that {what} is published")

        self.insist(what, attempt)
        self.history.pop()
        self.recover()

    def recover(self, refusals_allowed=0, then="wait"):
        """Unless a fault of the trainer's host may be the cause, the step fails only so often, and then on all ranks."""
        refusals = self.step(is_whole_model=True, then=then)
        if self.is_undisturbed and (len(refusals) > refusals_allowed or any(len(errors) < ranks for errors, ranks in refusals)):
            raise Failed(f"the step may fail {refusals_allowed} times, and on all ranks: {refusals}")

    def reset_rank(self):
        self.recover(then="reset")

    def leaving_ranks(self):
        self.recover(then="die")

    def restarted_job(self):
        for _ in range(2):
            restarts.restart_job(self)

    def stale_rank(self):
        restarts.leave_stale_rank(self)

    def start_job(self, way, count=None):
        self.ranks = Ranks(self, way, count)
        return self.ranks

    def decoy_order(self, ranks):
        """Returns an order for the next version, with weights that the trainer never has."""
        weights = {name: self.trained(bits) for name, bits in self.history[-1].items()}
        held = [(name, name) for name in weights] + [(HEAD, EMBEDDINGS)]
        return {"directory": str(save(self.new_directory(), served_from(weights, ()), self.template)),
                "names": [held] * ranks.count, "number": len(self.history), "partial": False, "rewind": False, "then": "wait",
                "peaks": self.peaks(weights, weights), "flags": {}, "dies": None}

    def dying_rank(self):
        self.train(len(self.base_weights))
        self.must_fail("a version in which a rank died", lambda reason: reason == KILLED, has_death=True)

    def diverged_rank(self):
        """One element becomes NaN. All ranks must fail, and name its tensor."""
        name = self.random.choice(sorted(self.base_weights.keys() - {EMBEDDINGS}))
        bits = self.history[-1][name].copy()
        bits.flat[self.random.randrange(bits.size)] = NAN
        self.history.append(self.history[-1] | {name: bits})
        self.must_fail(f"a version with NaN in {name}", lambda errors: sum(name in error for error in errors) == self.ranks.count)

    def damaged_rank(self):
        """A rank's old bits are damaged between two steps. The second may fail, but it must not be signed with other bits."""
        self.step(is_whole_model=True, then="wait")
        rank = self.random.choice(self.ranks.remote or range(self.ranks.count))
        has_several = self.fleet.precisions and not self.ranks.is_released
        served = self.served_as(self.random.choice(self.formats) if has_several else self.format)
        weights = [bits.tobytes() for name, bits in arrays(served).items() if name.endswith((".weight", "_packed"))]
        flipped = shards.damage(self.ranks.processes[rank].pid, weights, self.random)
        print(f"flipped {flipped} bits in rank {rank}")
        has_whole = any(self.ranks.boxes[name][rank] == [[0, size] for size in shape] for name, shape in SHAPES.items())
        if not flipped and has_whole and rank in self.ranks.remote and self.is_undisturbed:
            raise Failed(f"the test cannot find the copy that the remote rank {rank} keeps, so it damages nothing")
        self.recover(refusals_allowed=1)

    def hung_mount(self):
        """The mount under an update call hangs. Only that call may wait, and `health` must name the cause."""
        def update():
            with contextlib.suppress(Refused):
                self.call("/update_weights_from_disk", model_path=str(directory), weight_version=str(len(self.history) - 1))

        def is_named():
            if not calls or calls[-1].done():  # The daemon may have been killed.
                calls.append(executor.submit(update))
            return self.fleet.health().troubles.get("trainer") == "file_system" or time.sleep(0.5)

        self.end_job()  # The update takes over the run.
        self.train(3)
        directory, calls = self.prepare("directories"), []
        with ThreadPoolExecutor(1) as executor, hung(directory):  # Its thread is in this thread's network.
            until("`health` names the hung mount", is_named)
            self.insist("a call beside the hung one", lambda _: self.call("/resume"))
            released = time.monotonic()  # From then on, the call that has hung may publish the version.
        self.publish("directories", began=released)
        self.end_job()

    def adapter(self):
        directory, (run, base), number = self.new_directory(), self.record.newest, len(self.record.adapters) + 1
        write_adapter(directory, self.rng)
        last, waits = self.random.choice((("", False), ("", True), (base + 1, False), (base + 1, True), (base, True)))
        self.record.adapters[number] = Adapter(run, base, float("inf") if last == "" else last, digests.of_adapter(directory))

        def attempt(_):
            """The pool's own call publishes for the newest base only."""
            if last != base:
                self.seed("publish", directory, "--adapter", ADAPTER, "--version", number, "--bases", f"{base}-{last}")
            if waits:
                self.call("/v1/load_lora_adapter", lora_name=ADAPTER, adapter_version=number,
                          lora_path=str(directory) if last == base else None)
                self.record.confirmed_adapters.append((time.monotonic(), number))

        with self.fleet.evidence.during(f"adapter {number}", ""):
            self.insist("an adapter", attempt)

    def pause(self, meanwhile=lambda: None):
        mode = self.random.choice(("wait", "abort", "keep"))
        self.insist("a pause", lambda _: self.call(f"/pause?mode={mode}"))
        began, ranks = time.monotonic(), self.ranks
        self.step()
        self.insist("an update", lambda _: self.call("/update_weight_version", new_version=str(self.record.newest[1])))
        self.record.confirmed.append((time.monotonic(), *self.record.newest))
        meanwhile()
        time.sleep(self.random.uniform(0, 1.5))
        if ranks is self.ranks:  # A pause ends when its job is replaced, as after a refused version.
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

    def keeps_scales(self, way):
        return "kept scales" in self.fleet.options and (
            way in ("local ranks", "trainer hook") or (way == "remote ranks" and "released ranks" not in self.fleet.options))

    def names_to_put(self, rewind):
        is_partial = "partial" in self.fleet.options and not rewind
        return [name for name, bits in self.history[-1].items() if not is_partial or bits is not self.history[-2][name]]

    def prepare(self, way, rewind=False):
        """Works out what must be served next, and saves it. Only ranks pass the trainer's own weights to Godwit."""
        weights = {name: self.history[-1][name] for name in self.names_to_put(rewind or way not in RANK_WAYS)}
        self.pending = self.served | served_from(weights, self.fleet.options, self.served if self.keeps_scales(way) else None)
        return save(self.new_directory(), self.pending, self.template)

    def publish(self, way, rewind=False, began=None, **order):
        """Returns the refusals that came before the success, each with the number of ranks that the job then had."""
        def attempt(is_first):
            try:
                self.attempt(way, directory, rewind, is_first and not order, **order)
            except Refused as refusal:
                refusals.append((refusal.args[0], self.ranks and self.ranks.count))
                raise

        number, directory, refusals = len(self.history) - 1, self.prepare(way, rewind), []
        began = began or time.monotonic()
        self.insist(f"version {number} ({way})", attempt)
        self.served = self.pending
        told_at, statuses = time.monotonic(), self.insist("seed status", lambda _: self.statuses())
        if not all_have(statuses, number):
            raise Failed(f"the trainer ({way}) was told that version {number} is published, but the status is {statuses}")
        for to, own in zip(self.formats, statuses, strict=True):
            self.expect(to, directory, own["run"], number, way)
        status = statuses[0]
        self.record.newest = shared_part(status["run"]), number
        self.fleet.evidence.versions.append((began, told_at, *self.record.newest))
        if way == "pool calls":
            self.record.confirmed.append((told_at, *self.record.newest))
        print(f"published version {number} of {status['run'][:8]} ({way}{', rewinding' * rewind}"
              f"{', before its anchor' * (not status['anchors'])})")
        return refusals

    def statuses(self):
        return [self.seed("status"), *(self.seed("status", "--policy", f"{POLICY}.{to}") for to in self.formats[1:])]

    def served_as(self, to):
        return self.served if to == self.format else project_ref.project(self.served, to)

    def expect(self, to, directory, run, number, way):
        """Records what one precision must serve. Only the config.json of a further one is Godwit's work."""
        tensors = self.served_as(to)
        if to != self.format:
            directory = save(self.fleet.base.with_name("expected"), tensors, self.template)
            shutil.copy(self.fleet.base_of(to) / "config.json", directory)
        self.verify(directory, run, number, f"{way}, {to}")
        self.record.models[run, number] = digests.of_weights(arrays(tensors)) + digests.of_start_up_files(directory)
        self.record.precisions[run] = to if self.fleet.precisions else None

    def verify(self, directory, run, number, way):
        """Compares the trainer's weights with every manifest that is signed for their version."""
        for file in self.fleet.trainer.state.glob("objects/*/manifest"):
            with contextlib.suppress(FileNotFoundError):
                self.manifests[file] = self.manifests.get(file) or read_manifest(file.read_bytes())
        signed = {"{:016x}{:016x}".format(*manifest["after"]) for manifest in self.manifests.values()
                  if manifest["kind"] != ADAPTER_KIND and (manifest["run"].hex(), manifest["to"]) == (run, number)}
        if signed != {own := self.machine.json("fingerprint", directory)["fingerprint"]}:
            raise Failed(f"version {number} ({way}) is signed with the fingerprints {signed}, but the trainer's is {own}")

    def attempt(self, way, directory, rewind, is_first, **order):
        number = len(self.history) - 1
        if way in RANK_WAYS:
            self.through_ranks(way, directory, rewind, is_first, **order)
        elif way == "new run" and "head node" in self.fleet.options:
            self.begin_from_afar(directory)
        elif way == "resumed delta" and is_first:  # An anchor may have replaced the delta's base, so a checkpoint is tried next.
            self.seed("publish", self.delta(), "--version", number, "--rewind")
        elif way == "pool directory" or (way == "pool calls" and (rewind or self.random.random() < 0.5)):
            self.call("/update_weights_from_disk", model_path=str(directory), weight_version=str(number), rewind=rewind)
        elif way == "pool calls":
            shutil.rmtree(directory.with_name(f"weight_v{number:06d}"), ignore_errors=True)
            self.delta(directory.parent)  # In any other directory, it would be that of another job.
            self.call("/pull_weights", source_dir=str(directory.parent), target_version=number, local_checkpoint_dir="/unused")
        elif way == "watcher" and not rewind:
            self.through_watcher(directory)
        elif way == "deltas" and not rewind:
            self.seed("publish", self.delta())
        else:
            self.seed("publish", directory, "--version", number, *["--rewind"] * rewind,
                      *{"new run": ["--run-name", self.run_name], "anchor": ["--anchor"], "watcher": ["--export"]}.get(way, []))

    def begin_from_afar(self, checkpoint):
        (directory := self.new_directory()).mkdir()
        done = subprocess.run(["nsenter", "--net=/proc/1/ns/net", python_for(directory, TOP, BUILD), "-c",
                               "from godwit import Publisher\n"
                               f"assert Publisher('{self.run_name}', checkpoint='{checkpoint}', timeout=10).is_remote"],
                              env=self.machine.env | {"GODWIT_CLUSTER": self.fleet.cluster, "GODWIT_RUN": "/nowhere"},
                              capture_output=True, text=True, timeout=PATIENCE_S)
        if no_crash("a remote rank 0", done.returncode):
            raise Refused(done.stderr.strip())

    def delta(self, top=None):
        encoding, checksum = self.random.choice(("xor", "overwrite")), self.random.choice(("xxh3-128", "adler32"))
        return delta(top or self.new_directory(), len(self.history) - 1, arrays(self.served), arrays(self.pending), encoding, checksum)

    def seed(self, *words, job=None):
        return self.godwit("seed", *words, job=job)

    def godwit(self, *words, job=None):
        """`seed status` exits with 4 if the last publication has failed."""
        done = subprocess.run([self.machine.godwit, *map(str, words), "--json"], capture_output=True, text=True,
                              env=self.machine.env | ({"GODWIT_JOB": job} if job else {}), timeout=PATIENCE_S)
        if no_crash(f"{words[:2]}: {done.stderr}", done.returncode) not in ((0, 4) if words[1] == "status" else (0,)):
            raise Refused(done.stderr.strip())
        return json.loads(done.stdout)

    def call(self, path, **body):
        try:
            with self.fleet.evidence.during("update" if body and "lora" not in path else path, ""):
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
        save(self.watched / f"checkpoint-{number}", self.pending, self.template)
        for _ in range(50):
            time.sleep(0.1)
            if all_have(self.statuses(), number):
                return
        raise Refused("the watcher has not published it")

    def peaks(self, weights, names):
        return {name: float(np.nanmax(abs(project_ref.floats(Tensor("BF16", weights[name])))))
                for name in names if WITH_GLOBAL_SCALE.intersection(self.formats) and "_proj" in name and name not in DRAFT_SHAPES}

    def through_ranks(self, way, directory, rewind, is_first, then=None, has_death=False):
        """The first attempt may name the tensors in ways that Godwit may also refuse: each rank in its own order, and the
        embeddings only as the head that is tied to them."""
        if not self.ranks or self.ranks.have_ended:
            self.ranks = Ranks(self, way)
        options, weights, names = self.fleet.options, self.history[-1], self.names_to_put(rewind)
        is_partial, is_current = "partial" in options and not rewind, not self.ranks.is_released
        held = [(name, name) for name in names] + [(HEAD, EMBEDDINGS)] * (EMBEDDINGS in names)
        if is_first and is_partial and is_current and self.random.random() < 0.5:
            held = [pair for pair in held if pair[0] != EMBEDDINGS]
        other = self.random.sample(held, len(held)) if is_first and self.random.random() < 0.5 else held
        may_exit = is_current and (way != "trainer hook" or self.hook_exits < 3)  # Each new rank takes seconds to import PyTorch.
        then = then or (self.random.choice(("train", "exit")[:1 + may_exit]) if "wait=False" in options else "wait")
        self.hook_exits += way == "trainer hook" and then == "exit"
        then = "wait" if then in ("reset", "die") and not is_current else then
        is_background = is_current and then != "die" and (then == "reset" or self.random.random() < 0.5)
        before = self.seed("status") if then in ("exit", "die") else None
        print(f"rank 0 holds {[name for name, _ in held]}, rank 1 in {'the same' if other == held else 'another'} order; then {then}")
        if self.format != "bf16" or not directory:
            directory = save(self.new_directory(), served_from(weights, ()), self.template)
        self.ranks.order(directory=str(directory), names=[held, *[other] * (self.ranks.count - 1)], number=len(self.history) - 1,
                         partial=is_partial, rewind=rewind, then=then, peaks=self.peaks(weights, names),
                         flags={"background": True} if is_background else {},
                         dies=self.random.randrange(self.ranks.count) if has_death else None)
        if before:  # Ranks that have gone are not told the outcome.
            until("the daemon is done with the version", lambda: not any(status["publishing"] for status in self.statuses()))
            after = self.statuses()
            may_be_lost = rewind and after[0]["run"] == before["run"]
            if (error := "".join(status["last_error"] or "" for status in after)) or not all_have(after, len(self.history) - 1):
                raise Refused([error or "the version is lost"] * self.ranks.count)
            if may_be_lost:
                self.through_ranks(way, directory, rewind, False, then="wait")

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
        self.ended_jobs += 1
