#!/usr/bin/env python3
"""Keeps as many islands running under Slurm as a Godwit pool asks this cluster for."""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import http.client
import json
import logging
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request
from dataclasses import asdict, dataclass, field
from pathlib import Path

SURPLUS_POLLS = 4  # A pool that has just restarted does not know its load or its held islands yet.
BACKOFF_MAX_POLLS = 64
DRAIN_MAX_S = 600
ABSENT_MAX_S = 3600  # An engine that restarts is back sooner, but an island that is revoked or cut off never is.
log = logging.getLogger("scaler")


class SlurmError(Exception):
    pass


@dataclass
class Demand:
    islands: int
    reason: str
    ready: list[str]
    held: list[str]


@dataclass
class State:
    """What a restarted scaler cannot learn from Slurm."""

    starting: list[str] = field(default_factory=list)
    draining_since: dict[str, float] = field(default_factory=dict)
    absent_since: dict[str, float] = field(default_factory=dict)
    backoff_polls: int = 0
    submit_after: float = 0
    lease_until: float = 0


def slurm(*words: str) -> str:
    # These variables are a user's default filters, and would hide jobs.
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SQUEUE_", "SCANCEL_"))}
    if "SLURM_JOB_ID" in env:  # The islands must not inherit the resources of the scaler's own job.
        env = {name: value for name, value in env.items() if name.startswith("SLURM_CONF") or not name.startswith("SLURM_")}
    try:
        done = subprocess.run(words, env=env, capture_output=True, text=True, timeout=60, check=False)
    except subprocess.TimeoutExpired as error:
        raise SlurmError(f"{words[0]} did not answer") from error
    if done.returncode:
        raise SlurmError(f"{words[0]} failed: {done.stderr.strip()}")
    return done.stdout


def replace_file(path: Path, text: str) -> None:
    draft = path.with_suffix(".new")
    with draft.open("w") as file:
        print(text, file=file, flush=True)
        os.fsync(file.fileno())
    draft.replace(path)


class Scaler:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.directory = options, options.directory
        # Another run of the same user may call its cluster by the same name.
        self.job_name = f"godwit-{options.cluster}-{hashlib.sha256(bytes(self.directory)).hexdigest()[:8]}"
        self.file = self.directory / "state.json"
        self.state = State(**json.loads(self.file.read_text())) if self.file.exists() else State()
        self.recent: list[int] = []
        self.has_reached_pool = False

    def ask_pool(self) -> Demand | None:
        options = self.options
        request = urllib.request.Request(f"{options.pool}/demand?cluster={options.cluster}&max={options.max}&order={options.order}")
        try:
            if options.pool_token:
                request.add_unredirected_header("Authorization", f"Bearer {options.pool_token.read_text().strip()}")
            with urllib.request.urlopen(request, timeout=10) as reply:
                body = json.load(reply)
            demand = Demand(max(0, min(body["islands"], options.max)), body["reason"], body["ready"], body["held"])
        except (OSError, http.client.HTTPException, ValueError, KeyError, TypeError) as error:
            if isinstance(error, urllib.error.HTTPError) and error.code in range(400, 406) and not self.has_reached_pool:
                sys.exit(f"The pool refuses {request.full_url} ({error}). Check --pool, --pool-token and the pool's release.")
            log.warning("cannot ask the pool: %s", error)
            return None
        self.has_reached_pool = True
        return demand

    def list_jobs(self) -> dict[str, str]:
        lines = slurm("squeue", "--me", "--all", "--noheader", f"--name={self.job_name}", "--format=%i %T").splitlines()
        return {job: state for job, state in map(str.split, lines)}

    def island(self, job: str) -> str:
        return f"{self.options.cluster}-{job}"

    def back_off(self, reason: str) -> None:
        state = self.state
        if time.time() >= state.submit_after:
            state.backoff_polls = min(2 * state.backoff_polls or 2, BACKOFF_MAX_POLLS)
            state.submit_after = time.time() + state.backoff_polls * self.options.interval
        log.warning("%s; submitting nothing for %g s", reason, state.backoff_polls * self.options.interval)

    def review(self, jobs: dict[str, str], demand: Demand) -> None:
        state = self.state
        for job in list(state.starting):
            if self.island(job) in demand.ready + demand.held:
                state.starting.remove(job)
                state.backoff_polls = 0
            elif job not in jobs:
                state.starting.remove(job)
                self.back_off(f"job {job} ended before it served, see {self.directory / self.island(job)}.log")
        state.absent_since = {job: state.absent_since.get(job, time.time()) for job in jobs
                              if job not in (*state.starting, *state.draining_since)
                              and self.island(job) not in demand.ready + demand.held}
        for job, since in state.absent_since.items():
            if time.time() > since + ABSENT_MAX_S:
                self.stop(job, jobs[job])
        state.draining_since = {job: since for job, since in state.draining_since.items() if job in jobs}
        for job, since in state.draining_since.items():
            if time.time() > since + DRAIN_MAX_S:
                slurm("scancel", job)

    def submit(self) -> None:
        options = self.options
        try:
            reply = slurm("sbatch", *options.sbatch, "--parsable", f"--job-name={self.job_name}",
                          f"--output={self.directory / self.island('%j')}.log", str(options.script), options.cluster,
                          str(options.join), str(self.directory / "lease"), *options.up, "--", *options.engine)
        except SlurmError as error:
            self.back_off(str(error))
            return
        self.state.starting.append(reply.strip().split(";")[0])
        log.info("submitted job %s", self.state.starting[-1])

    def stop(self, job: str, state: str) -> None:
        if state == "RUNNING":
            slurm("scancel", "--batch", "--signal=TERM", job)  # A plain scancel would end the engine at once.
            self.state.draining_since[job] = time.time()
        else:
            slurm("scancel", f"--state={state}", job)
        if job in self.state.starting:
            self.state.starting.remove(job)
        log.info("stopped job %s, which was %s", job, state.lower())

    def scale(self, demand: Demand) -> None:
        if self.recent[-1:] != [demand.islands]:
            log.info("islands wanted: %d (%s)", demand.islands, demand.reason)
        self.recent = [*self.recent, demand.islands][-SURPLUS_POLLS:]
        jobs = self.list_jobs()
        self.review(jobs, demand)
        active = [job for job in jobs if job not in self.state.draining_since and jobs[job] != "COMPLETING"]
        for _ in range(min(demand.islands - len(active), self.options.max - len(jobs))):
            if time.time() >= self.state.submit_after:
                self.submit()
        if len(self.recent) == SURPLUS_POLLS:
            spare = [job for job in active if self.island(job) not in demand.held]
            spare.sort(key=lambda job: (jobs[job] == "RUNNING", self.island(job) in demand.ready, -int(job)))
            for job in spare[:max(0, len(active) - max(self.recent))]:
                self.stop(job, jobs[job])

    def poll(self) -> None:
        demand = self.ask_pool()
        try:
            if demand:
                self.state.lease_until = time.time() + self.options.grace
                replace_file(self.directory / "lease", f"{self.state.lease_until:.0f}")
                self.scale(demand)
            elif 0 < self.state.lease_until < time.time():
                self.scale(Demand(0, "the pool is gone", [], []))
            else:
                self.recent = []
        finally:
            replace_file(self.file, json.dumps(asdict(self.state)))


def existing_file(text: str) -> Path:
    if not os.path.isfile(text) or not os.access(text, os.R_OK):
        raise argparse.ArgumentTypeError(f"cannot read the file {text}")
    return Path(text).absolute()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--pool", required=True, metavar="URL", type=lambda text: text.rstrip("/"), help="the pool, such as http://head:8000")
    add("--pool-token", type=existing_file, metavar="FILE", help="the pool's bearer token, if it has one")
    add("--join", required=True, type=existing_file, metavar="FILE", help="a join token that lasts, which the nodes can read")
    add("--max", required=True, type=int, metavar="N", help="the most jobs that may exist at once; 0 stops them all")
    add("--cluster", default="slurm", metavar="NAME", help="a name that no other scaler of this pool has (default: slurm)")
    add("--order", type=int, default=0, metavar="K", help="the pool prefers clusters with a lower number (default: 0)")
    add("--sbatch", type=shlex.split, default=[], metavar="OPTIONS", help="for example, --sbatch='--partition=gpu --gpus=8'")
    add("--up", type=shlex.split, default=[], metavar="OPTIONS", help="for `godwit up`; for example, --up='--precision fp8'")
    add("--script", type=existing_file, default=str(Path(__file__).with_name("island.sbatch")), metavar="FILE",
        help="the batch script")
    add("--directory", type=Path, metavar="DIR", help="for state and logs; the nodes must share it (default: ~/godwit-scaler/NAME)")
    add("--interval", type=float, default=15, metavar="S", help="seconds between polls (default: 15)")
    add("--grace", type=int, default=900, metavar="S", help="seconds for which islands outlive the pool or the scaler (default: 900)")
    add("engine", nargs="+", help="after --, the arguments of `godwit serve`, such as: vllm --tensor-parallel-size 8")
    options = parser.parse_args()
    for holds, rule in (
        (re.fullmatch(r"https?://[^\s/]+\S*", options.pool), "--pool must be a URL that begins with http:// or https://"),
        (re.fullmatch(r"[A-Za-z0-9][\w.-]{0,39}", options.cluster, re.ASCII),
         "--cluster takes up to 40 letters, digits, '.', '_' and '-'"),
        (options.max >= 0 and options.order >= 0, "--max and --order must not be negative"),
        (0 < options.interval <= 30, "--interval must be above 0 and at most 30"),
        (options.grace >= SURPLUS_POLLS * options.interval, f"--grace must be at least {SURPLUS_POLLS} times --interval"),
        (not any(word.startswith(("-a", "--array", "-M", "--clusters")) for word in options.sbatch),
         "--sbatch must describe one job on this cluster, so leave out --array and --clusters"),
        (all(map(shutil.which, ("sbatch", "squeue", "scancel"))), "sbatch, squeue and scancel must be on the PATH"),
    ):
        if not holds:
            parser.error(rule)
    options.directory = (options.directory or Path.home() / "godwit-scaler" / options.cluster).resolve()
    return options


def main() -> None:
    options = parse_options()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    options.directory.mkdir(parents=True, exist_ok=True)
    with (options.directory / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"Another scaler uses {options.directory}. Stop it, or give another --cluster.")
        scaler = Scaler(options)
        while True:
            try:
                scaler.poll()
            except (SlurmError, OSError) as error:
                log.warning("%s", error)
            time.sleep(options.interval)


if __name__ == "__main__":
    try:
        main()
    except OSError as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit("The islands stop after --grace, unless a scaler runs again. One with --max 0 stops them now.")
