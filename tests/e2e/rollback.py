#!/usr/bin/python3
"""`godwit rollback`: the islands go back, and a trainer that goes on is served exactly, whichever way it publishes."""

import copy
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

from harness import HTTP, TOP, FaultyEngine, Host, Json, Reply, Request, check, expect, in_order, main
from harness.publishing import Island, Weights, from_afar, refused, together, trainer_host
from exports import NORM, SPECS, UP, await_anchor, delta, ends, seed, sharded
from precisions import ALL, FORMATS, Run

from godwit import Publisher

sys.path.insert(0, str(TOP / "contrib/trainers"))

from godwit_trainers._rollbacks import ACCEPT, follow_rollbacks  # noqa: E402

POOL = 17620


class Job:
    """A run, the trainer's weights at each of its steps, and an island that follows all jobs."""

    def __init__(self, host: Host) -> None:
        self.host, self.root, self.count = host, host.fleet.root, 0
        self.begin()
        self.island = Island(host, gate=True)
        self.engine = FaultyEngine((self.island.host.address, HTTP), "vllm")

    def begin(self) -> None:
        self.count += 1
        self.name, self.steps = f"job-{self.count}", [Weights(SPECS)]
        for bits in self.steps[0].values():
            bits >>= 2  # A run that begins with NaN waits for its anchor.
        self.steps[0].rng = Weights({}, self.count).rng
        self.out = self.root / "out" / self.name
        self.out.mkdir()
        self.base = self.steps[0].save(self.out / "base")
        seed(self.host, "publish", self.base, "--run-name", self.name)

    def train(self) -> Weights:
        self.steps.append(copy.deepcopy(self.steps[-1]).step())
        return self.steps[-1]

    @property
    def step(self) -> int:
        return len(self.steps) - 1

    def serves(self, step: int) -> None:
        status = seed(self.host, "status")
        expect("the newest version", status["version"], step)
        self.island.equals(step, self.steps[step], status["run"])

    def roll_back(self, step: int) -> Json:
        done = self.host.json("rollback", step)
        check(not done["already"] and done["object_bytes"] < done["full_bytes"] / 10, f"it was no patch: {done}")
        self.serves(step)
        expect("the trainer's version", seed(self.host, "status")["rolled_back_from"], self.step if step < self.step else None)
        return done

    def goes_on(self) -> None:
        self.serves(self.step)
        check(not self.host.log_has("policy_taken_over"), "the rollback has counted as a job")
        self.host.fleet.wait("the abandoned version is removed", 60, lambda: not [*self.host.state.glob("publish/*/abandoned-*")])

    def send(self, path: str, body: object, **headers: str) -> Request:
        return Request((self.host.address, POOL), path, body, **headers)

    def call(self, path: str, **body: object) -> Json:
        return succeeded(self.send(path, body).reply()).json()

    def in_background(self, *words: object) -> subprocess.Popen[str]:
        return subprocess.Popen([self.host.fleet.tools.godwit, *map(str, words), "--run", self.host.sockets], text=True,
                                stdout=subprocess.PIPE)

    def await_queue(self, count: int) -> None:
        """The daemon takes its connections in order, so it has read those commands when it answers a later one."""
        def connected() -> int:
            return Path("/proc/net/unix").read_text().count(f"{self.host.sockets}/control.sock") - 1

        self.host.fleet.wait("the commands have reached the daemon", 60, lambda: connected() >= count)
        seed(self.host, "status")


def succeeded(reply: Reply) -> Reply:
    check(reply.status == 200 and reply.whole, f"{reply}")
    return reply


def bad_requests_change_nothing(job: Job) -> None:
    with Publisher() as p:
        p.publish(job.train(), 2)
    before = seed(job.host, "status")["run"]
    for number, status, words in (("1", 1, "not stored"), ("3", 2, "has only reached 2"), ("1x", 2, "expected the number"),
                                  ("math@1", 2, "--adapter NAME --version N --rewind")):
        ends(job.host, status, [words], "rollback", number)
    ends(job.host, 0, ["is the newest already"], "rollback", 2)
    expect("the run", seed(job.host, "status")["run"], before)


def ranks_go_on(job: Job) -> None:
    """Each rank has a copy of its half, and the second is on another host."""
    def publish(names: list[str], **flags: object) -> None:
        told = together(ranks, lambda r, p: p.publish({name: job.steps[-1][name] for name in names if (name == UP) == r}, **flags))
        expect("the ranks' version", [done.version for done in told], [job.step] * 2)

    job.begin()
    ranks = [Publisher(job.name, checkpoint=job.base, rank=r, ranks=2, **(from_afar(job.host) if r else {})) for r in range(2)]
    for _ in range(4):
        publish([*job.train()])
    job.serves(4)
    job.roll_back(1)
    publish([*job.train()])
    job.goes_on()

    job.roll_back(1)
    job.roll_back(0)
    ends(job.host, 0, ["is the newest already"], "rollback", 0)
    await_anchor(job.host)
    seed(job.host, "gc", "--keep", 0)  # The store no longer has the trainer's last version.
    job.host.kill()
    job.host.start()
    job.steps.append(copy.deepcopy(job.steps[-1]))
    job.steps[-1][NORM][0] += 1
    publish([NORM], partial=True)
    job.goes_on()
    Island(job.host).equals(job.step, job.steps[-1])
    job.host.fleet.hosts[-1].stop()
    for p in ranks:
        p.close()


def a_rollback_that_went_too_far_is_corrected(job: Job) -> None:
    job.begin()
    with Publisher() as p:
        for _ in range(3):
            p.publish(job.train())
        job.roll_back(0)
        job.roll_back(2)
        job.roll_back(3)
        expect("the next version", p.publish(job.train()).version, 4)
        job.goes_on()


def forget_unkept_versions(job: Job) -> None:
    """The restart makes the daemon forget that the island has just fetched them."""
    for _ in range(2):
        seed(job.host, "publish", job.train().save(job.out / f"anchor-{job.step}"), "--anchor")
    job.serves(job.step)
    job.host.restart()
    job.host.call("export", "--list")
    seed(job.host, "gc", "--keep", 0)


def kept_versions_are_found_after_a_resume(job: Job) -> None:
    job.begin()
    with Publisher() as p:
        for _ in range(5):
            p.publish(job.train())
        for number in 1, 3, 4:
            job.host.call("keep", number)
        del job.steps[4:]
        job.steps[3].rng = Weights({}, 99).rng
        p.publish(job.steps[3], 3, rewind=True)
        p.publish(job.train())
    await_anchor(job.host)
    forget_unkept_versions(job)
    ends(job.host, 1, ["not stored"], "rollback", 4)  # The kept one has other weights than the run's own.
    job.roll_back(3)
    job.roll_back(1)
    job.host.call("keep", "--release", "all")


def a_number_that_was_used_again_is_not_confused(job: Job) -> None:
    job.begin()
    with Publisher() as p:
        for _ in range(3):
            p.publish(job.train())
        job.host.call("keep", 3)
        job.roll_back(1)
        del job.steps[2:]
        job.steps[1].rng = Weights({}, 99).rng
        for number in 2, 3:
            p.publish(job.train(), number)
    await_anchor(job.host)
    forget_unkept_versions(job)
    ends(job.host, 1, ["not stored"], "rollback", 3)
    job.roll_back(1)
    ends(job.host, 1, ["not stored"], "rollback", 3)  # The newest manifest is now below that number, and tells nothing about it.
    job.host.call("keep", "--release", "all")


def an_open_version_ends_first(job: Job) -> None:
    job.begin()
    with Publisher() as p:
        p.publish(job.train())
        with p.version() as v:
            rollback = job.in_background("rollback", 1)
            job.await_queue(1)
            v.put_all(job.train())
        check("back to version 1" in rollback.communicate()[0], "the rollback has not waited for version 2")
        job.serves(1)
        with p.version() as v:  # The daemon dies in the first version after the rollback.
            job.host.kill()
            job.host.start()
            v.put_all(job.train())
        job.goes_on()


def a_refused_step_leaves_the_rollback(job: Job) -> None:
    job.begin()
    with Publisher() as p:
        for _ in range(2):
            p.publish(job.train())
        job.roll_back(1)
        diverged = copy.deepcopy(job.steps[-1])
        diverged[UP][0, 0] = 0x7FC0
        with refused("NaN"):
            p.publish(diverged)
        job.serves(1)
        p.publish(job.train())
        job.goes_on()


def the_trainer_goes_back_too(job: Job) -> None:
    job.begin()
    for announces in True, False:
        with Publisher() as p:
            while job.step < 4:
                p.publish(job.train())
        run = job.roll_back(1)["run"]
        del job.steps[2:]
        with Publisher(job.name, checkpoint=job.base) as p:
            if announces:
                check(p.publish(job.steps[1], 1, rewind=True).already, "the resume has published something")
            job.steps.append(copy.deepcopy(job.steps[1]))
            job.steps[2][NORM][0] += 1
            done = p.publish({NORM: job.steps[2][NORM]}, None if announces else 2, partial=True)
        expect("the resumed trainer's step", done[:2], (run, 2))
        job.goes_on()


def a_replaced_job_stays_refused(job: Job) -> None:
    job.begin()
    with Publisher() as earlier:
        earlier.publish(job.train())
        with Publisher() as later:
            later.publish(job.train())
            job.roll_back(1)
            with refused("taken over"):
                earlier.publish(job.steps[0])
            later.publish(job.train())
    job.goes_on()


def a_script_goes_on(job: Job) -> None:
    def publish(kind: str) -> None:
        before, now = job.steps[-1], job.train()
        directory = delta(job.out, job.step, before, now) if kind == "delta" else now.save(job.out / f"step-{job.step}")
        seed(job.host, "publish", directory, *["--anchor"] * (kind == "anchor"))

    job.begin()
    publish("directory")
    for kind in "directory", "delta", "anchor":
        publish("delta")
        job.roll_back(job.step - 1)
        publish(kind)
        job.goes_on()
    publish("delta")
    job.roll_back(job.step - 1)
    job.steps.pop()
    job.steps[-1].rng = Weights({}, 99).rng
    shutil.rmtree(job.out / f"weight_v{job.step + 1:06d}")
    publish("delta")  # This script has gone back.
    job.goes_on()


def a_script_meets_rollbacks(job: Job) -> None:
    """Its command does not try again, so it must wait for a rollback instead of being turned away."""
    job.begin()
    with ThreadPoolExecutor(1) as thread:
        rollbacks = [thread.submit(job.host.json, "rollback", 0) for _ in range(20)]
        while not rollbacks[-1].done():
            job.host.call("seed", "publish", delta(job.out, job.step + 1, job.steps[-1], job.train()))
    check(sum(not rollback.result()["already"] for rollback in rollbacks), "no rollback came between two steps")
    job.host.call("seed", "publish", delta(job.out, job.step + 1, job.steps[-1], job.train()))
    job.goes_on()


def other_files_go_back_too(job: Job) -> None:
    job.begin()
    (job.train().save(job.out / "noted") / "README.md").write_text("a bad step")
    seed(job.host, "publish", job.out / "noted")
    job.host.json("rollback", 0)
    job.serves(0)
    joined = Island(job.host)
    joined.equals(0, job.steps[0])
    check(not (job.host.fleet.current(joined.host) / "README.md").exists(), "the abandoned version's file is served")
    joined.host.stop()


def a_watcher_goes_on(job: Job) -> None:
    def write(step: int) -> None:
        directory = job.out / f"weight_v{step:06d}"
        shutil.rmtree(directory, ignore_errors=True)
        if step % 2:
            sharded(directory, job.steps[step])
        else:
            delta(job.out, step, job.steps[step - 1], job.steps[step])

    def published(step: int) -> None:
        job.host.fleet.wait(f"the watcher publishes {step}", 60, lambda: seed(job.host, "status")["version"] == step)

    job.begin()
    watch = ("seed", "watch", job.out, "--preset", "slime")
    watcher = job.in_background(*watch)
    try:
        for step in range(1, 6):
            job.train()
            write(step)
            published(step)
            job.serves(step)
            if step >= 3:
                job.roll_back(2 if step == 3 else step - 1)
        check(watcher.poll() is None, "the watcher has ended")
    finally:
        watcher.terminate()
        watcher.wait()
    job.host.call(*watch, "--once")
    job.serves(4)
    write(5)  # A deterministic trainer has resumed from step 4.
    job.host.call(*watch, "--once")
    job.goes_on()


def update_calls_go_on(job: Job) -> None:
    def pull() -> Request:
        delta(job.out, job.step + 1, job.steps[-1], job.train())
        return job.send("/pull_weights", {"source_dir": str(job.out), "target_version": job.step, "local_checkpoint_dir": "/x"})

    job.begin()
    for _ in range(2):
        pulled = pull()
        job.host.fleet.wait("the delta is published", 60, lambda: seed(job.host, "status")["version"] == job.step)
        job.serves(job.step)
        succeeded(pulled.reply())
    job.call("/pause?mode=keep")
    run = seed(job.host, "status")["run"]
    job.roll_back(1)
    check(succeeded(job.send("/is_paused", None).reply()).json()["is_paused"], "the rollback has ended the trainer's pause")
    job.call("/update_weights_from_disk", model_path="/x", weight_version=2)
    job.call("/update_weights", update_info={"run": run, "version": 2})
    check("rollback" in job.call("/update_weight_version", new_version=2)["message"], "the answer hides the rollback")
    expect("the status of a version that never was", job.send("/update_weight_version", {"new_version": 3}).reply().status, 400)
    job.call("/resume")

    # The island commits nothing until this test lets it, so these wait for version 3 when it is abandoned.
    pulled = pull()
    job.host.fleet.wait("the delta is published", 60, lambda: seed(job.host, "status")["version"] == 3)
    waiting = job.in_background("wait", "--version", 3, "--timeout", 100)
    job.await_queue(1)
    job.roll_back(1)
    succeeded(pulled.reply())
    check("the rollback from version 3 to 1" in waiting.communicate()[0], "`godwit wait` has not followed the rollback")
    expect("the rollouts' version", succeeded(job.send("/v1/completions", {"prompt": [1]}).reply()).stamp(), (1, 1))
    pulled = pull()
    job.host.fleet.wait("the delta is published", 60, lambda: seed(job.host, "status")["version"] == 4)
    job.goes_on()
    succeeded(pulled.reply())


def rollouts_go_on(job: Job) -> None:
    """One request runs during the rollback. The others name the trainer's run and version, as TRL's hook does."""
    def request() -> SimpleNamespace:
        reply = job.send("/v1/completions", {"prompt": [1]}, Policy_Version_Accept=session.headers[ACCEPT]).reply()
        return SimpleNamespace(reply=reply, content=reply.body, headers={name.title(): text for name, text in reply.headers.items()})

    job.begin()
    with Publisher() as p:
        done = p.publish(job.train())
    job.serves(1)
    job.call("/update_weight_version", new_version=1)
    session = SimpleNamespace(headers={ACCEPT: f"run={done.run}, min=1"}, request=request)
    follow_rollbacks(session, 60)
    expect("the version before", succeeded(session.request().reply).stamp(), (1, 1))
    running = job.send("/v1/completions", {"prompt": [1], "hold": True})
    job.host.fleet.wait("the request runs", 60, lambda: job.engine.running)
    seen = len(job.engine.seen)
    job.host.json("rollback", 0)
    job.serves(0)
    job.host.fleet.wait("the request runs again", 60, lambda: len(job.engine.seen) > seen and len(job.engine.running) == 1)
    job.engine.release()
    expect("the version of the running request", succeeded(running.reply()).stamp(), (0, 0))
    expect("the status of a request for the abandoned version", request().reply.status, 409)
    expect("the hook's version", succeeded(session.request().reply).stamp(), (0, 0))
    job.begin()
    job.serves(0)
    expect("the hook's status after a takeover", session.request().reply.status, 409)


def all_precisions_go_back() -> None:
    def roll_back(version: int) -> None:
        own, run.masters = run.masters, history[version]
        host.json("rollback", version)
        run.served(version)
        run.masters = own

    def note() -> None:
        history.append(run.masters)
        run.served(len(history) - 1)

    with trainer_host([*FORMATS, "int4"], precisions=ALL) as host, ThreadPoolExecutor(1) as thread:
        run = Run(host)
        history = [run.masters]
        with Publisher() as p:
            for _ in range(2):
                p.publish(run.step())
                note()
            roll_back(1)
            host.restart()
            p.publish({}, partial=True)
            note()
            with p.version() as v:
                rollback = thread.submit(host.json, "rollback", 1)
                v.put_all(run.step())
            history.append(run.masters)
            rollback.result()
            roll_back(1)
        run.step("BF16")
        run.publish(run.saved())
        note()

        run.declare(f"{ALL},int4")  # It lacks version 5, so the rollback converts the first precision's.
        run.step("BF16")
        run.publish(run.saved())
        run.islands["int4-g128"] = Island(host, policy=f"{run.policy}.int4")
        note()
        roll_back(5)
        with Publisher() as p:
            p.publish({}, partial=True)
        note()

        run.declare(ALL)  # Now it misses the trainer's last version.
        run.step()
        run.publish(run.saved())
        run.declare(f"{ALL},int4")
        roll_back(7)
        with Publisher() as p:
            with refused("must not be partial"):
                p.publish({}, partial=True)
            run.served(p.publish(run.step()).version)


def test() -> None:
    with trainer_host(non_finite="refuse") as host:
        (host.fleet.root / "out").mkdir()
        host.set("pool", listen=f"{host.address}:{POOL}", root=str(host.fleet.root / "out"), allow="127.0.0.0/8")
        host.restart()
        in_order(bad_requests_change_nothing, ranks_go_on, a_rollback_that_went_too_far_is_corrected, an_open_version_ends_first,
                 a_refused_step_leaves_the_rollback, the_trainer_goes_back_too, a_replaced_job_stays_refused, a_script_goes_on,
                 a_script_meets_rollbacks, other_files_go_back_too, a_watcher_goes_on, update_calls_go_on, rollouts_go_on,
                 kept_versions_are_found_after_a_resume, a_number_that_was_used_again_is_not_confused, given=Job(host))
    in_order(all_precisions_go_back)


main(test)
