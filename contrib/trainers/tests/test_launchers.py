"""The real torchrun, srun and Ray restart a job at every stage of its first and of a later version.

Every version must hold one step of one job, and every step of the restarted job must be published.
The arguments name launchers. With --short, the slower rank of the old job has either not begun or is just one stage behind.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import secrets
import select
import shlex
import signal
import socket
import struct
import subprocess
import sys
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[2] / "tests/e2e"))

from harness import WAIT_S, Failed, check, expect, main, tail, until
from harness.publishing import Island, Weights, trainer_host
from harness.slurm import Slurm

from launched_job import NAMES, RANKS, SHAPE, weights  # isort: skip
from wan.regions import enter_own_network  # isort: skip

JOB = [sys.executable, str(HERE / "launched_job.py")]
STAGES = "started", "connected", "begun", "half put", "ended", "answered"
STARTED, CONNECTED, BEGUN, HALF_PUT, ENDED, ANSWERED = range(len(STAGES))
STEP = ANSWERED - CONNECTED  # the number of stages of each version
HEAD_START_S = 0.4  # for a rank that may have to wait for the other. It decides only the order, and never the outcome.
NEW_JOBS_STEPS = 2


class Case(NamedTuple):
    """The old job's ranks are permitted to reach these stages. One of them then fails, and the launcher starts a new job."""

    is_first_version: bool
    stages: tuple[int, int]
    first_new_rank: int

    def __str__(self):
        version = "the first" if self.is_first_version else "a later"
        return (f"in {version} version, rank 0 is on its way to '{STAGES[self.stages[0]]}' "
                f"and rank 1 to '{STAGES[self.stages[1]]}'; rank {self.first_new_rank} of the new job is ahead")


def reachable(rank, stages, uses_ranks):
    """A rank gets no further than this, because it waits for the other."""
    own, other = stages[rank], stages[1 - rank]
    meetings = (CONNECTED, BEGUN, ENDED) if uses_ranks else (BEGUN,) if rank else ()
    for meeting in meetings:
        if other < meeting <= own:
            return meeting - 1
    return ENDED if own == ANSWERED and other < ENDED else own


def cases(uses_ranks, is_short):
    """A job that has shown itself in a case of a first version then serves as the old job of a later version's case."""
    def of(is_first_version):
        start = STARTED if is_first_version else CONNECTED
        for stages in itertools.product(range(start, len(STAGES)), repeat=RANKS):
            if any(stages[rank] > reachable(rank, stages, uses_ranks) + 1 for rank in range(RANKS)):
                continue  # Another case leaves the rank waiting in the same place.
            if is_short and min(stages) != start and max(stages) - min(stages) != 1:
                continue
            # Ranks makes the new job's ranks meet before they connect, so their order matters little.
            orders = [stages[0] % RANKS] if uses_ranks and is_short else range(RANKS)
            yield from (Case(is_first_version, stages, rank) for rank in orders)

    return [case for pair in itertools.zip_longest(of(True), of(False)) for case in pair if case]


class Rank:
    """The test's end of a worker. Stages are counted on across versions."""

    def __init__(self, connection, job):
        connection.settimeout(WAIT_S)
        self.connection, self.lines = connection, connection.makefile("rb", buffering=0)
        self.pid = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
        self.description = json.loads(self.lines.readline())
        self.number, self.permitted, self.reached, self.version = self.description["rank"], STARTED, STARTED - 1, None
        connection.sendall(f"{job}\n".encode())
        self.await_stage(STARTED)

    def permit(self, stage):
        self.connection.sendall(b"go\n" * (stage - self.permitted))
        self.permitted = stage

    def await_stage(self, stage, seconds=WAIT_S):
        while self.reached < stage and select.select([self.connection], [], [], seconds)[0]:
            report = json.loads(self.lines.readline() or '{"error": "it has ended"}')
            check("error" not in report, f"rank {self.number} has failed: {report.get('error')}")
            self.reached, self.version = self.reached + 1, report.get("version")
        return self.reached >= stage

    def must_reach(self, stage):
        check(self.await_stage(stage), f"rank {self.number} is stuck after {self.reached} stages")

    def kill(self):
        with suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)

    def raise_error(self):
        self.connection.sendall(b"fail\n")

    def await_end(self):
        with self.connection, self.lines, suppress(ConnectionResetError):
            self.lines.read()


class Story(ExitStack):
    def __init__(self, host, name):
        super().__init__()
        self.host, self.root, self.uses_ranks = host, host.fleet.root, name == "ray-ranks"
        self.socket = str(self.root / "test.sock")
        self.listener = self.enter_context(socket.create_server(self.socket, family=socket.AF_UNIX))
        self.listener.settimeout(WAIT_S)
        packages = HERE, HERE.parent, HERE.parents[1] / "python"
        self.env = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, packages)), "OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
        host.publish(host.fleet.policy, Weights(dict.fromkeys(NAMES, ("F32", SHAPE))).save(self.root / "v0"))
        self.island = Island(host)
        self.version = self.job = self.steps = 0
        self.ranks = []

    def start(self, *command):
        log = self.enter_context((self.root / "launcher.log").open("a"))
        process = self.enter_context(subprocess.Popen(command, env=self.env, stdout=log, stderr=log, stdin=subprocess.DEVNULL))
        self.callback(process.terminate)
        return process

    def await_job(self):
        """The new job's ranks wait at their first stage. By then the launcher has ended the old ones, or is about to."""
        old, self.job, self.steps = self.ranks, self.job + 1, 0
        self.ranks = sorted((Rank(self.listener.accept()[0], self.job) for _ in range(RANKS)), key=lambda rank: rank.number)
        expect("the ranks", [rank.number for rank in self.ranks], [*range(RANKS)])
        for rank in old:
            rank.await_end()

    def serves_next_step(self):
        """No version escapes this check, because their numbers are consecutive."""
        self.version, self.steps = self.version + 1, self.steps + 1
        self.island.equals(self.version, weights(self.job, self.steps))

    def publish_step(self, first_rank):
        last = ANSWERED + STEP * self.steps
        for rank in self.ranks[first_rank], self.ranks[1 - first_rank]:
            rank.permit(last)
            rank.await_stage(last - 1, HEAD_START_S)
        for rank in self.ranks:
            rank.must_reach(last)
            expect(f"the version of rank {rank.number}'s step {self.steps + 1}", rank.version, self.version + 1)
        self.serves_next_step()

    def go_to(self, stages):
        """The rank that is ahead goes first."""
        done = STEP * self.steps
        for rank in sorted(self.ranks, key=lambda rank: -stages[rank.number]):
            rank.permit(done + stages[rank.number])
            rank.await_stage(rank.permitted, HEAD_START_S)
        for rank in self.ranks:
            rank.must_reach(done + reachable(rank.number, stages, self.uses_ranks))

    def run(self, case, fail):
        if case.is_first_version and self.steps:
            self.ranks[0].kill()
            self.await_job()
        self.go_to(case.stages)
        culprit = min(self.ranks, key=lambda rank: case.stages[rank.number])
        print(f"- {case}; rank {culprit.number} fails by {fail.__name__}")
        jobs = [[rank.description for rank in self.ranks]]
        fail(culprit)
        if min(case.stages) >= ENDED:
            self.serves_next_step()
        self.await_job()
        try:
            for _ in range(NEW_JOBS_STEPS):
                self.publish_step(case.first_new_rank)
        except Failed:
            print("The old and the new job's workers:", *jobs, [rank.description for rank in self.ranks], sep="\n")
            raise


def torchrun(story, workers=RANKS, name=""):
    story.env["GODWIT_JOB"] = name  # Every restart gets the same.
    story.start(sys.executable, "-m", "torch.distributed.run", f"--nproc-per-node={workers}", "--max-restarts=10000",
                "--master-addr=127.0.0.1", "--master-port=29500", "--no-python", *JOB, story.socket, "torchrun")


def srun(story):
    """The batch script runs the step again whenever it fails. Returns a further way to fail, in which Slurm requeues the job."""
    def requeuing(_rank):
        slurm.run("scontrol", "requeue", job)

    slurm = Slurm(story.root / "slurm", {"gpu": RANKS}, story.env)
    with (slurm.directory / "slurm.conf").open("a") as configuration:  # A requeued job waits for that long, by default 120 s.
        configuration.write("AuthInfo=cred_expire=15\n")
    story.enter_context(slurm)
    step = shlex.join(["srun", "--kill-on-bad-exit", *JOB, story.socket, "srun"])
    job = slurm.run("sbatch", "--parsable", "--partition=gpu", f"--nodes={RANKS}", "--requeue", "--open-mode=append",
                    f"--output={story.root}/launcher.log", f"--wrap=until {step}; do :; done").strip()
    return requeuing


def ray(story, job="ray"):
    """Ray starts idle workers in advance, as it does by default, so a new job's process can be older than the old job's version."""
    (home := story.root / "home").mkdir()
    (home / "ray_bootstrap_config.yaml").write_text("{}")  # Without it, Ray asks the metadata addresses of clouds where it runs.
    story.env |= {"HOME": str(home), "RAY_ADDRESS": "127.0.0.2:6379", "RAY_USAGE_STATS_ENABLED": "0", "RAY_AUTH_MODE": "token",
                  "RAY_AUTH_TOKEN": secrets.token_hex(), "RAY_worker_niceness": "0", "PYTHONUNBUFFERED": "1"}
    story.env["PYTHONPATH"] += f"{os.pathsep}{Path(find_spec('ray').origin).absolute().parents[1]}"
    node = story.start(sys.executable, "-m", "ray.scripts.scripts", "start", "--block", "--head", "--node-ip-address=127.0.0.2",
                       f"--num-cpus={2 * RANKS}", f"--object-store-memory={100 << 20}", "--include-dashboard=false",
                       f"--temp-dir={home}/ray")
    until("Ray has started", lambda: "runtime started" in (story.root / "launcher.log").read_text() or node.poll() is not None, 600)
    story.start(*JOB, story.socket, job)


LAUNCHERS = {"torchrun": torchrun, "torchrun-three": lambda story: torchrun(story, 3),
             "torchrun-named": lambda story: torchrun(story, 3, "text"), "srun": srun, "ray": ray,
             "ray-ranks": lambda story: ray(story, "ray-ranks")}


def restart_everywhere(name, is_short):
    with trainer_host() as host, Story(host, name) as story:
        try:
            further_failure = LAUNCHERS[name](story)
            story.await_job()
            # Each case meets every way of failing, unless that takes too long.
            chosen, failures = cases(story.uses_ranks, is_short), (Rank.kill, Rank.raise_error)
            for i, case in enumerate(chosen):
                for fail in [failures[i // 3 % 2]] if is_short else failures:
                    story.run(case, fail)
            for is_first_version in (True, False) if further_failure else ():
                story.run(Case(is_first_version, (ENDED, CONNECTED), 1), further_failure)
        except Exception:
            print(f"--- the launcher's output\n{tail(story.root / 'launcher.log')}")
            print(f"--- the daemon's log\n{tail(host.log)}")  # A launcher may kill one rank before the other's error is read.
            raise
        print(f"{name}: {story.job - 1} restarts, and each of {story.version} versions has one step of one job")


def test():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--short", action="store_true")
    parser.add_argument("launchers", nargs="*", help=", ".join(LAUNCHERS))
    options = parser.parse_args()
    for name in options.launchers or LAUNCHERS:
        restart_everywhere(name, options.short)


if __name__ == "__main__":
    enter_own_network()
    main(test)
