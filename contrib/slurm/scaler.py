#!/usr/bin/env python3
"""Runs the islands of a Godwit pool under Slurm. It reports its jobs to the pool, and starts and stops those that the pool says."""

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
from itertools import takewhile
from pathlib import Path
from typing import Any

BACKOFF_MAX_POLLS = 64
DRAIN_MAX_S = 600
CANCEL_POLLS, CANCEL_MIN_S = 4, 30  # An island without requests is cancelled if it has not ended by itself after this time.
COMPLETING_POLLS, COMPLETING_MIN_S = 20, 60  # A job that Slurm cannot end in this time has a node that hangs.
NOTICE_MIN_S, NOTICE_MAX_S = 30, 90  # island.sbatch hands over for a quarter of its time limit, within these bounds.
SIGNAL_EARLY_S = 60  # Slurm may send the signal of --signal so much earlier than it was asked to.
GRACE_MIN_POLLS = 4

# What squeue can show, up to Slurm 26.11. A job in any other state, such as RESIZING or SUSPENDED, has its node. It is reported as
# running, and the pool replaces it if it does not serve.
QUEUED = {"PENDING", "CONFIGURING", "EXPEDITING", "REQUEUED", "REQUEUE_FED"}
HELD_BY_SLURM = {"REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT"}  # These would wait for an administrator.
ENDING = {"COMPLETING", "STAGE_OUT"}
FAILED = {"BOOT_FAIL", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY"}
ENDED = {"CANCELLED", "COMPLETED", "DEADLINE", "PREEMPTED", "REVOKED", "TIMEOUT"}

log = logging.getLogger("scaler")


class SlurmError(Exception):
    pass


@dataclass
class Job:
    """One line of squeue. The times are seconds since the epoch, or None."""

    id: str
    state: str
    node: str | None
    start: int | None
    end: int | None
    is_preempted: bool
    reason: str

    @property
    def is_held_by_slurm(self) -> bool:
        return self.state in HELD_BY_SLURM or (self.state == "PENDING" and bool(re.search("requeued.*held", self.reason)))


@dataclass
class Orders:
    """What the pool has answered."""

    islands: int
    reason: str
    ready: list[str]
    held: list[str]
    start: int = 0
    stop: list[str] = field(default_factory=list)
    avoid: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    fleet: list[dict[str, Any]] = field(default_factory=list)


@dataclass
class State:
    """What a restarted scaler cannot learn from Slurm."""

    starting: list[str] = field(default_factory=list)
    draining_since: dict[str, float] = field(default_factory=dict)
    backoff_polls: int = 0
    submit_after: float = 0
    lease_until: float = 0


def slurm(*words: str, **variables: str) -> str:
    # These variables are a user's default filters, and would hide jobs.
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SQUEUE_", "SCANCEL_"))}
    if "SLURM_JOB_ID" in env:  # The islands must not inherit the resources of the scaler's own job.
        env = {name: value for name, value in env.items() if name.startswith("SLURM_CONF") or not name.startswith("SLURM_")}
    try:
        done = subprocess.run(words, env={**env, **variables}, capture_output=True, text=True, timeout=60, check=False)
    except subprocess.TimeoutExpired as error:
        raise SlurmError(f"{words[0]} did not answer") from error
    if done.returncode:
        raise SlurmError(f"{words[0]} failed: {done.stderr.strip()}")
    return done.stdout


def list_jobs(name: str) -> list[Job]:
    """It includes the jobs that have ended in the last minutes (MinJobAge)."""
    columns = ",".join(f"{column}:|" for column in ("JobID", "State", "NodeList", "StartTime", "EndTime", "PreemptTime", "Reason"))
    jobs = []
    for line in slurm("squeue", "--me", "--all", "--states=all", "--noheader", f"--name={name}", f"--Format={columns}",
                      SLURM_TIME_FORMAT="%s").splitlines():
        job, state, node, start, end, preempted, reason = (word.strip() for word in line.split("|")[:7])
        jobs.append(Job(job, state, node if re.fullmatch(r"[\w.-]+", node) else None, int(start) if start.isdigit() else None,
                        int(end) if end.isdigit() else None, preempted.isdigit(), reason))
    return jobs


def replace_file(path: Path, text: str) -> None:
    draft = path.with_suffix(".new")
    with draft.open("w") as file:
        print(text, file=file, flush=True)
        os.fsync(file.fileno())
    draft.replace(path)


def sbatch_option(options: argparse.Namespace, *names: str, variable: str = "") -> str:
    """Returns the value that sbatch will use. Its command line overrides its environment, and that the batch script's head."""
    lines = takewhile(lambda line: line.lstrip()[:1] in ("", "#"), options.script.read_text(errors="replace").splitlines())
    directives = [word for line in lines if line.startswith("#SBATCH") for word in shlex.split(line[len("#SBATCH"):], comments=True)]
    from_environment = [f"{names[0]}={os.environ[variable]}"] if variable in os.environ else []
    parser = argparse.ArgumentParser(prog="sbatch", add_help=False, allow_abbrev=False)
    parser.add_argument(*names, dest="value", default="")
    return str(parser.parse_known_args([*directives, *from_environment, *options.sbatch])[0].value)


class Submitter:
    """Submits jobs, and keeps the queued ones off the nodes that the pool avoids."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        # Another run of the same user may call its cluster by the same name.
        self.job_name = f"godwit-{options.cluster}-{hashlib.sha256(bytes(options.directory)).hexdigest()[:8]}"
        self.own_exclusion = sbatch_option(options, "--exclude", "-x")
        self.avoid: list[str] = []
        self.can_avoid = True
        self.exclusions: dict[str, str] = {}  # What each queued job has been given.

    def sbatch(self, exclusion: str, *more: str) -> str:
        options = self.options
        return slurm("sbatch", *options.sbatch, *[f"--exclude={exclusion}"] * bool(exclusion), *more, f"--job-name={self.job_name}",
                     f"--output={options.directory / options.cluster}-%j.log", str(options.script), options.cluster,
                     str(options.join), str(options.directory / "lease"), *options.up, "--", *options.engine)

    def exclusion(self, nodes: list[str]) -> str:
        """A later --exclude replaces an earlier one, so this repeats the user's. One with a slash names a file."""
        own = self.own_exclusion
        return ",".join([*(Path(own).read_text() if "/" in own else own).split(), *nodes])

    def could_run_without(self, nodes: list[str]) -> bool:
        try:
            self.sbatch(self.exclusion(nodes), "--test-only")
        except SlurmError:
            return False
        return True

    def follow(self, avoid: list[str], jobs: list[Job], will_submit: bool) -> None:
        """If no other node is left, jobs try the avoided ones again. Their faults may be over, or may have been the jobs' own."""
        pending = [job.id for job in jobs if job.state == "PENDING" and not job.is_held_by_slurm]
        if avoid != self.avoid:
            log.info("nodes to avoid: %s", ", ".join(avoid) or "none")
        if will_submit or (pending and (avoid != self.avoid or not self.exclusions.keys() >= set(pending))):
            could_avoid, self.can_avoid = self.can_avoid, not avoid or self.could_run_without(avoid) or not self.could_run_without([])
            if could_avoid and not self.can_avoid:
                log.warning("every node that can run an island is to be avoided, so jobs try them again")
        self.avoid, exclusion = avoid, self.exclusion(avoid * self.can_avoid)
        for job in pending:
            if self.exclusions.get(job) != exclusion:
                try:
                    slurm("scontrol", "update", f"JobId={job}", f"ExcNodeList={exclusion}")
                except (SlurmError, OSError) as error:
                    log.warning("cannot change the nodes that job %s avoids: %s", job, error)
        self.exclusions = dict.fromkeys(pending, exclusion)

    def submit(self) -> str:
        exclusion = self.exclusion(self.avoid * self.can_avoid)
        job = self.sbatch(exclusion, "--parsable").strip().split(";")[0]
        self.exclusions[job] = exclusion
        return job


class Scaler:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.directory, self.submitter = options, options.directory, Submitter(options)
        self.file = self.directory / "state.json"
        stored = json.loads(self.file.read_text()) if self.file.exists() else {}
        self.state = State(**{name: stored[name] for name in State.__annotations__ if name in stored})
        self.has_reached_pool = False
        self.signal = sbatch_option(options, "--signal", variable="SBATCH_SIGNAL")
        self.wanted: int | None = None
        self.warnings: list[str] = []
        self.completing_since: dict[str, float] = {}
        self.nodes: dict[str, str] = {}  # Slurm forgets the node of a job whose node has failed.
        self.stuck: set[str] = set()

    def island(self, job: str) -> str:
        return f"{self.options.cluster}-{job}"

    def seconds_of(self, polls: int, at_least_s: int) -> float:
        return float(max(polls * self.options.interval, at_least_s))

    # Reporting

    def state_of(self, job: Job) -> str | None:
        """Returns the pool's word for it, or None if it is gone without blame."""
        is_sent_away = job.is_preempted or job.id in self.state.draining_since
        if job.state in ENDED or (job.state in FAILED and is_sent_away):
            return None
        since = self.completing_since.get(job.id)
        if job.state in FAILED or (since and time.time() > since + self.seconds_of(COMPLETING_POLLS, COMPLETING_MIN_S)):
            return "failed"
        if job.state in ENDING or job.is_held_by_slurm or (is_sent_away and job.state not in QUEUED):
            return "ending"
        return "queued" if job.state in QUEUED else "running"

    def seconds_left(self, job: Job) -> float | None:
        """A batch script that is stopped by Slurm's signal has less time than island.sbatch would take."""
        if job.state in QUEUED or job.start is None or job.end is None:
            return None
        notice_s = min(max((job.end - job.start) // 4, NOTICE_MIN_S), NOTICE_MAX_S)
        if signal := re.fullmatch(r"[^@]+(?:@(\d+))?", self.signal):
            notice_s = max(notice_s, int(signal[1] or 60) + SIGNAL_EARLY_S)
        return max(0.0, round(job.end - notice_s - time.time(), 1))

    def describe(self, jobs: list[Job]) -> list[dict[str, Any]]:
        return [{"island": self.island(job.id), "state": state, "node": self.nodes.get(job.id),
                 "seconds_left": self.seconds_left(job) if state == "running" else None}
                for job in jobs if (state := self.state_of(job))]

    def call(self, path: str, body: object = None) -> Any:
        request = urllib.request.Request(self.options.pool + path, None if body is None else json.dumps(body).encode(),
                                         {"Content-Type": "application/json"})
        if self.options.pool_token:
            request.add_unredirected_header("Authorization", f"Bearer {self.options.pool_token.read_text().strip()}")
        with urllib.request.urlopen(request, timeout=10) as reply:
            return json.load(reply)

    def ask_pool(self, jobs: list[Job] | None) -> Orders | None:
        """Without jobs it only shows that the scaler is there."""
        options = self.options
        path = f"/demand?cluster={options.cluster}&max={options.max}&order={options.order}"
        try:
            if jobs is None or not self.has_reached_pool:
                if "fleet" not in (body := self.call("/demand")):
                    sys.exit(f"The pool at {options.pool} is older than 0.5.0. Upgrade Godwit on its host.")
            if jobs is not None:
                body = self.call(path, {"jobs": self.describe(jobs)})
            orders = Orders(**{name: body[name] for name in Orders.__annotations__ if name in body})
        except (OSError, http.client.HTTPException, ValueError, TypeError) as error:
            if isinstance(error, urllib.error.HTTPError) and error.code in range(400, 406) and not self.has_reached_pool:
                sys.exit(f"The pool refuses {options.pool}{path} ({error}). Check --pool, --pool-token and the pool's release.")
            log.warning("cannot ask the pool: %s", error)
            return None
        self.has_reached_pool = True
        return orders

    # Following the jobs

    def note(self, jobs: list[Job]) -> None:
        state, now = self.state, time.time()
        self.nodes = {job.id: node for job in jobs if (node := job.node or (job.state != "PENDING" and self.nodes.get(job.id)))}
        self.completing_since = {job.id: self.completing_since.get(job.id, now) for job in jobs if job.state == "COMPLETING"}
        state.draining_since = {job.id: state.draining_since[job.id] for job in jobs if job.id in state.draining_since}

    def back_off(self, reason: str) -> None:
        state = self.state
        if time.time() >= state.submit_after:
            state.backoff_polls = min(2 * state.backoff_polls or 2, BACKOFF_MAX_POLLS)
            state.submit_after = time.time() + state.backoff_polls * self.options.interval
        log.warning("%s; submitting nothing for %g s", reason, state.backoff_polls * self.options.interval)

    def review_starts(self, jobs: list[Job], orders: Orders) -> None:
        state, present = self.state, {job.id for job in jobs if job.state not in ENDED | FAILED}
        blameless = {job.id for job in jobs if job.is_preempted} | state.draining_since.keys()
        for job in list(state.starting):
            if self.island(job) in orders.ready + orders.held:
                state.starting.remove(job)
                state.backoff_polls = 0
            elif job not in present:
                state.starting.remove(job)
                if job not in blameless:
                    self.back_off(f"job {job} ended before it served, see {self.directory / self.island(job)}.log")

    def is_overdue(self, job: Job) -> bool:
        """Whether it has been told to stop for so long that it will not do so by itself."""
        has_no_requests = job.id in self.state.starting or self.island(job.id) in self.stuck
        patience_s = self.seconds_of(CANCEL_POLLS, CANCEL_MIN_S) if has_no_requests else DRAIN_MAX_S
        return time.time() > self.state.draining_since.get(job.id, time.time()) + patience_s

    # Carrying out orders

    def stop(self, job: Job) -> None:
        """Only a running job can take a signal. A plain scancel would end its engine at once."""
        is_orderly = job.state == "RUNNING" and not self.is_overdue(job)
        try:
            slurm("scancel", *["--batch", "--signal=TERM"] * is_orderly, job.id)
            log.info("%s job %s, which was %s", "stopped" if is_orderly else "cancelled", job.id, job.state.lower())
        except SlurmError as error:  # If its node hangs, the job is cancelled when it is overdue.
            log.warning("cannot stop job %s: %s", job.id, error)
        self.state.draining_since.setdefault(job.id, time.time())

    def stop_jobs(self, jobs: list[Job], islands: list[str]) -> None:
        for job in jobs:
            if job.state in ENDED | FAILED | ENDING:
                continue
            is_told = job.id in self.state.draining_since
            if job.is_held_by_slurm and not is_told:
                self.back_off(f"Slurm holds job {job.id} ({job.reason})")
            if job.is_held_by_slurm or (self.is_overdue(job) or job.state in QUEUED if is_told else self.island(job.id) in islands):
                self.stop(job)

    def start_jobs(self, jobs: list[Job], orders: Orders) -> None:
        room = self.options.max - sum(self.state_of(job) in ("queued", "running", "ending") for job in jobs)
        count = min(orders.start, room) if time.time() >= self.state.submit_after else 0
        self.submitter.follow(sorted(orders.avoid), [job for job in jobs if job.id not in self.state.draining_since], count > 0)
        try:
            for _ in range(count):
                self.state.starting.append(self.submitter.submit())
                log.info("submitted job %s", self.state.starting[-1])
        except SlurmError as error:
            self.back_off(str(error))

    def carry_out(self, jobs: list[Job], orders: Orders) -> None:
        if self.wanted != orders.islands:
            log.info("islands wanted: %d (%s)", orders.islands, orders.reason)
        warnings = {re.sub(r"\d+ s\b", "", warning): warning for warning in orders.warnings}  # A duration alone is no news.
        for key, warning in warnings.items():
            if key not in self.warnings:
                log.warning("the pool warns: %s", warning)
        self.wanted, self.warnings = orders.islands, list(warnings)
        self.stuck = {row["island"] for row in orders.fleet if row["state"] == "stuck"
                      or (row["island"] in self.stuck and row["state"] == "leaving")}
        self.review_starts(jobs, orders)
        self.stop_jobs(jobs, orders.stop)
        self.start_jobs(jobs, orders)

    def poll(self) -> None:
        """The islands keep their lease while Slurm's controller does not answer."""
        jobs = None
        try:
            jobs = list_jobs(self.submitter.job_name)
            self.note(jobs)
        except SlurmError as error:
            log.warning("%s", error)
        try:
            if orders := self.ask_pool(jobs):
                self.state.lease_until = time.time() + self.options.grace
                replace_file(self.directory / "lease", f"{self.state.lease_until:.0f}")
            else:
                self.wanted = None
            if jobs is not None and orders:
                self.carry_out(jobs, orders)
            elif jobs and 0 < self.state.lease_until < time.time():
                self.stop_jobs(jobs, [self.island(job.id) for job in jobs])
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
        (options.grace >= GRACE_MIN_POLLS * options.interval, f"--grace must be at least {GRACE_MIN_POLLS} times --interval"),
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
