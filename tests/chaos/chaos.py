#!/usr/bin/python3
"""Combines Godwit's features and faults at random, and checks that nothing goes wrong in silence. See README."""

from __future__ import annotations

import argparse
import contextlib
import os
import pickle
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections import defaultdict
from multiprocessing.pool import ThreadPool
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "e2e"))

from harness import BUILD, KEEP, Failed, main, short_temp_dir

# isort: split
import archive
import catching_up
import culprits
import failures
import holds
import lora_jobs
import lost_versions
import numpy as np
import records
import thin_link
import waits
import watch
from clients import Clients, fault_of
from debian import program
from faults import PATIENCE_S, PlannedFleet, until
from machines import ip
from plan import ALL_PAIRS, COSTLY, CULPRITS, FAULTS, HOLDS, KILLED_STARTS, PREEMPTION, SCALER, SESSION_OPTIONS, SLOW_ENGINE
from plan import KEPT_VERSIONS, LAST_ENGINE, LORA_JOBS, LOST_VERSION, covering, draw, pairs_of, plans_with_all_pairs
from scaler import Scaler
from trainer import Trainer, new_weights, save, served_from
from old_build import old_build

NAMESPACES = ["setpriv", "--pdeathsig", "KILL", "unshare", *["--map-root-user"] * bool(os.getuid()),
              "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


class Threads:
    """Runs functions at the same time. The first that fails, or the first process that dies, ends the wait for all."""

    def __init__(self, fleet):
        self.fleet, self.errors = fleet, []

    def start(self, function, *arguments, on=None):
        def run():
            try:
                if on:
                    on.enter()
                function(*arguments)
            except Exception as error:
                self.errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def wait(self, threads):
        for thread in threads:
            while thread.is_alive() and not self.errors:
                thread.join(1)
                self.fleet.check_alive()
        if self.errors:
            raise self.errors[0]


def play(events, apply, began):
    for event in events:
        time.sleep(max(0, began + event.at_s - time.monotonic()))
        print(f"{time.monotonic() - began:5.2f} s  {event.what} ({event.target})")
        apply(event)


def await_newest(hosts, clients, threads):
    """The scaler may stop a host meanwhile."""
    def is_done(host):
        return not (host.is_present or host is clients.fleet.trainer) or clients.serves_newest(host)

    threads.wait([threads.start(until, f"{host.name} serves the newest version", lambda h=host: is_done(h), on=host)
                  for host in hosts])


def save_last_state(fleet):
    for host in fleet.hosts:
        reports = [host.machine.run(command, code=None) for command in ("health", "status", "ledger")]
        sizes = []
        for file in sorted(host.state.rglob("*")):
            with contextlib.suppress(FileNotFoundError):  # The daemon is still running.
                sizes.append(f"{file.lstat().st_size:9} {file}")
        (host.machine.home / "last-state.log").write_text("\n".join(reports + sizes))


def run_plan(plan, root, arguments):
    ip("link set lo up")
    weights = new_weights(np.random.default_rng(plan.seed), plan.options)
    fleet = PlannedFleet(plan, save(root / "base", served_from(weights, plan.options), "{{ messages }}"), arguments.released)
    trainer, threads = Trainer(plan, weights, fleet, arguments.torch_python), Threads(fleet)
    clients, scaler = Clients(fleet, trainer.record), Scaler(fleet, threads)
    seen = records.Seen()
    lora = lora_jobs.Jobs(trainer, plan.seed)
    trainer.two_lora_jobs = lora.train
    past = archive.Archive(trainer, plan.seed)
    trainer.exports, trainer.kept_versions = past.export, past.keep
    owned = [host for host in fleet.islands if not host.plan.is_rented]
    for host in fleet.hosts:
        (root / host.name).symlink_to(host.machine.home)
        (host.machine.home / "godwitd.log").symlink_to(host.log)
    try:
        trainer.new_run()
        scaling = [threads.start(scaler.keep_polling, on=fleet.trainer)] if scaler.hosts else []
        threads.wait([threads.start(host.join) for host in owned if host.name != "late"])
        asking = [threads.start(clients.keep_looking, host, on=host) for host in (fleet.trainer, *fleet.islands)]
        if plan is thin_link.PLAN:
            threads.wait([threads.start(thin_link.publish_over_thin_link, fleet, trainer, clients, on=fleet.trainer)])
        asking.append(threads.start(clients.keep_hurrying, on=fleet.trainer))
        asking += [threads.start(clients.keep_asking, host, f"{plan.seed} {i}", on=host)
                   for i, host in enumerate([fleet.trainer] * 4 + owned)]
        asking += [threads.start(clients.grow_sessions, size, f"{plan.seed} {option}", on=fleet.trainer)
                   for option, size in SESSION_OPTIONS.items() if option in plan.options]
        asking += [threads.start(clients.keep_chatting, is_stream, is_held, on=fleet.trainer)
                   for is_stream, is_held in ((False, False), (True, False), (True, True))]
        if "kept caches" in plan.options:
            asking += [threads.start(clients.keep_sessions, host, on=host) for host in (fleet.trainer, *owned)]
        if plan.precisions:
            asking.append(threads.start(clients.keep_choosing, plan.seed, on=fleet.trainer))
        if HOLDS in plan.options:
            asking.append(threads.start(holds.keep_evaluating, fleet, clients, on=fleet.trainer))
        asking.append(threads.start(watch.keep_watching, fleet, trainer.record, clients))
        asking.append(threads.start(records.keep_looking, seen, clients, fleet, on=fleet.trainer))
        # A host's link, its disk and its processes fail independently. The events of each come one after the other.
        lanes = defaultdict(list)
        for event in plan.schedule:
            kind = event.what if event.what in ("cut link", "long cut", "slow link", "full disk") else "processes"
            lane = PREEMPTION if event.what == PREEMPTION else "training"
            lanes[(event.target, kind) if event.what in (*FAULTS, *KILLED_STARTS, SLOW_ENGINE) else lane].append(event)
        began = time.monotonic()
        crashing = [threads.start(culprits.send_among_faults, fleet, plan, on=fleet.trainer)] if CULPRITS in plan.options else []
        threads.wait([*crashing, threads.start(play, lanes.pop("training", []), trainer.apply, began, on=fleet.trainer),
                      threads.start(play, lanes.pop(PREEMPTION, []), lambda event: scaler.preempt(event.lasts_s), began),
                      *(threads.start(play, events, fleet.apply, began) for events in lanes.values())])
        calm_at = time.monotonic()
        trainer.end_job()
        await_newest(fleet.hosts, clients, threads)
        threads.wait([threads.start(until, "the run has an anchor", lambda: all(status["anchors"] for status in trainer.statuses()),
                                    on=fleet.trainer)])
        threads.wait([threads.start(watch.await_content, fleet), threads.start(waits.await_ended, calm_at, on=fleet.trainer)])
        threads.wait([threads.start(watch.await_same_fleet, fleet, scaler)])
        if LORA_JOBS in plan.options:
            threads.wait([threads.start(lora.train, True, on=fleet.trainer)])
        threads.wait([threads.start(records.await_complete, seen, trainer.record, fleet, on=fleet.trainer)])
        if HOLDS in plan.options:
            with scaler.without_time_limits():  # They would take this hold from its island.
                threads.wait([threads.start(holds.hold_after_faults, fleet, trainer, clients, on=fleet.trainer)])
            await_newest(fleet.hosts, clients, threads)
        if CULPRITS in plan.options:
            culprits.send_after_faults(fleet, plan, clients, threads)
            await_newest(fleet.islands, clients, threads)
        time.sleep(2 * failures.NEWS_S)  # In this calm, no reason for a failure is true.
        clients.is_running = False
        threads.wait(asking)
        if LAST_ENGINE in plan.options:
            waits.stop_last_engine(fleet, trainer, threads)
        threads.wait([threads.start(waits.await_none, fleet, on=fleet.trainer)])
        remaining = [host for host in owned if host.is_present]
        if SCALER in plan.options:
            watched = len(fleet.evidence.requests)
            threads.wait([threads.start(scaler.go_to_zero_and_back, trainer, clients, on=fleet.trainer)])
            del fleet.evidence.requests[watched:]  # All have succeeded, and no sightings could refute reasons planted on them.
            scaler.is_running = False
            threads.wait([*scaling, *(job.thread for job in scaler.jobs)])
        if KEPT_VERSIONS in plan.options:
            threads.wait([threads.start(past.check_kept, on=fleet.trainer)])
    except Exception:
        save_last_state(fleet)
        raise
    for host in fleet.islands:
        fleet.evidence.read_engine_log(host.name, host.machine.home / "engine-events")
    (root / "evidence").write_bytes(pickle.dumps(fleet.evidence))
    for exchange in clients.exchanges:
        if fault := fault_of(exchange, trainer.record, plan.options, fleet.evidence) or holds.fault_of(exchange, fleet.evidence):
            raise Failed(f"a reply looked successful, but {fault}: {exchange}")
    if HOLDS in plan.options:
        holds.check_judge(clients.exchanges, fleet.evidence)
    catching_up.check(clients.exchanges, fleet.evidence)
    judged = failures.check(fleet.evidence)
    recorded = records.check(seen, fleet, trainer.record, clients.exchanges)
    if LOST_VERSION in plan.options:
        try:
            threads.wait([threads.start(lost_versions.start_after_loss, fleet, trainer, clients, remaining, on=fleet.trainer)])
        except Exception:
            save_last_state(fleet)
            raise
    fleet.shut_down()
    fleet.check_alive()
    log = fleet.trainer.log.read_text(errors="replace")
    culprits.check_convictions(fleet, plan, log)
    continued = [exchange for exchange in clients.exchanges if re.search(b"version.parts", exchange.reply.body)]
    print(f"{len(trainer.record.models)} versions, {len(clients.exchanges)} replies, {judged}, {recorded}, "
          f"{sum(bool(exchange.cache_age) for exchange in clients.exchanges)} replies from the cache of an older version, "
          f"{len(continued)} continued ({sum('chat' in exchange.path for exchange in continued)} chats), "
          f"{sum('policy-restarts' in exchange.reply.headers for exchange in clients.exchanges)} started again, "
          f"{sum(exchange.exact is not None for exchange in clients.exchanges)} evaluations, {scaler.starts} islands rented, "
          f"{clients.turns} growing turns, {log.count('event=skip_published')} cumulative patches, "
          f"{log.count('event=anchor_published')} anchors, {[*fleet.culprits.values()]} crashes by requests")


def run_inside(plan, arguments):
    """Ends this process, and with it everything that it has started. The files stay for the caller."""
    tempfile.tempdir = str(arguments.inside)
    try:
        run_plan(plan, arguments.inside, arguments)
    except BaseException as error:
        print(f"FAILED: {error}" if isinstance(error, Failed) else traceback.format_exc())
        os._exit(1)
    os._exit(0)


def run_seed(plan, arguments):
    root, began = Path(tempfile.mkdtemp(prefix=f"gw{plan.seed}-", dir=short_temp_dir())), time.monotonic()
    with (root / "chaos.log").open("w") as log:
        status = subprocess.run([*NAMESPACES, "timeout", str(9 * PATIENCE_S), sys.executable, __file__, *sys.argv[1:],
                                 "--first", str(plan.seed), "--inside", root], stdout=log, stderr=log).returncode
    said = (root / "chaos.log").read_text().rstrip()
    if status:
        print(f"FAILED with status {status}: {plan}\nWhat happened:\n{said}\nThe logs are in {root}.\n")
    else:
        print(f"seed {plan.seed} passed in {time.monotonic() - began:.0f} s: {' '.join(said.splitlines()[-1 if plan.seed else -2:])}")
    if not status and not KEEP:
        shutil.rmtree(root)
    return not status


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=int(os.environ.get("SEED") or 1),
                        help="the first seed (default: $SEED or 1); seed 0 is the run over a thin link")
    parser.add_argument("--seeds", type=int, default=3, help="how many seeds to run, or 0 for a selection that covers every pair")
    parser.add_argument("--jobs", type=int, default=3, help="how many seeds run at once")
    parser.add_argument("--torch-python", help=f"a Python with PyTorch; without it these are never drawn: {', '.join(COSTLY)}")
    parser.add_argument("--released", type=old_build, help="a released commit or its build, needed with --torch-python")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if bool(arguments.torch_python) != bool(arguments.released) or not (arguments.seeds or arguments.released):
        parser.error("give both --torch-python and --released, which --seeds 0 needs, or neither")
    return arguments


def test():
    arguments = parse_arguments()
    without = () if arguments.torch_python else COSTLY
    if arguments.inside:
        run_inside(draw(arguments.first, without) if arguments.first else thin_link.PLAN, arguments)
    if (probe := subprocess.run([*NAMESPACES, "true"], capture_output=True, text=True)).returncode:
        print(f"SKIP: this machine does not allow new namespaces: {probe.stderr}")
        sys.exit(77)
    program("nginx", BUILD)  # It may have to be downloaded, which a seed could not do.
    candidates = plans_with_all_pairs(max(arguments.first, 1))  # Short runs do this too, so that CI notices an unlisted option.
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    plans = [draw(seed, without) if seed else thin_link.PLAN for seed in seeds] or covering(candidates)
    pairs = set().union(*(pairs_of(plan.options) for plan in plans))
    with ThreadPool(arguments.jobs) as pool:  # Unlike an executor, it does not wait for its threads after Ctrl-C.
        results = pool.map(lambda plan: run_seed(plan, arguments), plans, chunksize=1)
    failed = [plan.seed for plan, passed in zip(plans, results) if not passed]
    print(f"{len(plans) - len(failed)} of {len(plans)} seeds passed. They drew {len(pairs)} of {len(ALL_PAIRS)} pairs of options"
          + (f", and were not allowed these: {', '.join(without)}." if without else "."))
    if failed:
        raise Failed(f"the seeds {' '.join(map(str, failed))}")


if __name__ == "__main__":
    main(test)
