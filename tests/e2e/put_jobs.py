#!/usr/bin/python3
"""Jobs crash, freeze, restart and run ahead, and an island gets only whole steps.

Arguments name the cases to run.
"""

from __future__ import annotations

import ast
import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from itertools import count, product, zip_longest

import numpy as np
from harness import TOP, Host, check, main
from harness.client import fetch, samples
from harness.host import hosts_of
from harness.publishing import PORT, Island, Weights, from_afar, trainer_host

from godwit import Publisher

# Each process connects to the test, evaluates its orders, and answers each in a line. It may be a launcher or a rank.
PROGRAM = """
import logging, os, socket, subprocess, sys, godwit, numpy

class Warnings(logging.Handler):
    def emit(self, record):
        warnings.append(record.getMessage())

class ReportingPublisher(godwit.Publisher):
    is_reporting = False

    def _answer(self, *arguments):
        if self.is_reporting:
            self.is_reporting = False
            say("asked")
        super()._answer(*arguments)

def say(answer):
    print(repr(answer), file=link, flush=True)

def greet():
    global link
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(sys.argv[1])
    link = connection.makefile("rw")
    connection.close()
    say(os.getpid())

def fork():
    if not os.fork():
        link.close()
        greet()

def spawn(variables):
    subprocess.Popen(sys.orig_argv, env=os.environ | variables, start_new_session="TORCHELASTIC_RUN_ID" in variables)

def connect(options):
    global publisher
    publisher = ReportingPublisher(ranks=2, timeout=600, **options)

def put(value, before_end, number):
    publisher.is_reporting = True
    with publisher.version(number, wait=False) as version:
        version.put("ab"[publisher.rank], numpy.full(4, value, "f4"))
        if before_end:
            say("has put")
            if link.readline().strip() == "abort":
                raise InterruptedError

def wait():
    publisher.is_reporting = True
    publisher.wait()
    return " ".join(warnings)

warnings = []
logging.getLogger("godwit").addHandler(Warnings())
greet()
while order := link.readline():
    try:
        say(eval(order))
    except godwit.GodwitError as error:
        say(f"refused: {error}")
    except InterruptedError:
        say("aborted")
os._exit(0)
"""
TAKEOVER_S = 10  # as GW_TAKEOVER_MS in the daemon
SILENCE_S = 60  # This is far below the ranks' timeout, so a case fails if the daemon waits for that.
SPECS = {"a": ("F32", (4,)), "b": ("F32", (4,))}
MONITOR_PORT = PORT + 1
FAILURES = "godwit_publish_failures_total"


class Process:
    """The process that connects to the test next."""

    def __init__(self, cases: Cases, parent: Process | None) -> None:
        self.cases, self.parent = cases, parent
        with cases.listener.accept()[0] as connection:
            connection.settimeout(SILENCE_S)
            self.link = connection.makefile("rw")
        self.pid = self.hear()
        self.handle = os.pidfd_open(self.pid)
        cases.processes.append(self)

    def send(self, order: str) -> Process:
        print(order, file=self.link, flush=True)
        return self

    def hear(self):
        return ast.literal_eval(self.link.readline())

    def expect(self, expected: str | None = None) -> Process:
        answer = self.hear()
        check(answer == expected, f"process {self.pid} says {answer!r} instead of {expected!r}")
        return self

    def signal(self, number: int) -> Process:
        signal.pidfd_send_signal(self.handle, number)
        return self

    # A launcher's orders

    def fork(self) -> Process:
        self.send("fork()").expect()
        return Process(self.cases, self).expect()

    def spawn(self, **variables: str) -> Process:
        self.send(f"spawn({variables})").expect()
        return Process(self.cases, self)

    # A rank's orders

    def connect(self, rank: int, is_remote: bool = False, **options: str) -> Process:
        route = {name: str(value) for name, value in from_afar(self.cases.host).items() if is_remote}
        return self.send(f"connect({route | options | {'rank': rank}})").expect()

    def begin(self, value: int, before_end: bool = False, number: int | None = None) -> Process:
        self.send(f"put({value}, {before_end}, {number})").expect("asked")
        return self

    def delivered(self) -> Process:
        return self.expect()

    def put(self, value: int, number: int | None = None) -> Process:
        return self.begin(value, number=number).delivered()

    def start_waiting(self) -> Process:
        return self.send("wait()").expect("asked")

    def warnings(self) -> str:
        answer = self.start_waiting().hear()
        check(not answer.startswith("refused"), f"process {self.pid} was {answer}")
        return answer

    def refused(self, *words: str) -> None:
        answer = str(self.hear())
        check(all(word in answer for word in ("refused", *words)), f"process {self.pid} says {answer!r}")

    def end(self, order: str) -> None:
        self.send(order).reap()

    def kill(self) -> None:
        self.signal(signal.SIGKILL).reap()

    def reap(self) -> None:
        assert self.parent
        self.parent.send(f"os.waitpid({self.pid}, 0) and None").expect()
        settle()


def settle() -> None:
    """The daemon reads what the ranks have sent, and the ends of their connections, during these round trips."""
    for _ in range(2):
        Publisher().close()


def crash(*processes: Process) -> None:
    for process in processes:
        process.kill()


def weights(value: int) -> Weights:
    tensors = Weights(SPECS)
    tensors.update(dict.fromkeys(SPECS, np.full(4, value, "f4")))
    return tensors


class Cases:
    def __init__(self, host: Host) -> None:
        self.host, self.number, self.values = host, 0, count(1)
        self.processes: list[Process] = []
        address = str(host.sockets / "test")
        self.listener = socket.create_server(address, family=socket.AF_UNIX)
        self.listener.settimeout(SILENCE_S)
        self.root = subprocess.Popen(
            [sys.executable, "-Bc", PROGRAM, address],
            env=os.environ | {"PYTHONPATH": str(TOP / "contrib/python"), "OPENBLAS_NUM_THREADS": "1"},
        )
        self.shell = Process(self, None)
        self.island = Island(host)

    def kill_all(self, but: Process | None = None) -> None:
        for process in reversed(self.processes):
            if process is not but:
                with suppress(ProcessLookupError):
                    process.signal(signal.SIGKILL)
                os.close(process.handle)
        self.processes = [but] if but else []

    def serves(self, value: int) -> None:
        """Every version is compared, so a mixed one cannot pass unseen."""
        self.number += 1
        self.island.equals(self.number, weights(value))
        newest = self.host.json("seed", "status")["version"]
        check(newest == self.number, f"the newest version is {newest} instead of {self.number}")

    def step(self, *ranks: Process) -> str:
        """The ranks begin in the given order. Returns their warnings."""
        value = next(self.values)
        for rank in ranks:
            rank.begin(value)
        return self.finish(value, *ranks)

    def finish(self, value: int, *ranks: Process) -> str:
        for rank in ranks:
            rank.delivered()
        warnings = "".join(rank.warnings() for rank in ranks)
        self.serves(value)
        return warnings

    def script(self, name: str = "") -> Process:
        return self.shell.fork().send(f"os.environ.update(GODWIT_JOB={name!r})").expect()

    def job(self, is_remote: bool = False) -> tuple[Process, Process, Process]:
        """Returns a script and its two ranks, which have connected."""
        script = self.shell.fork()
        return script, script.fork().connect(0), script.fork().connect(1, is_remote)

    def restart_with_rank_1_ahead(self, first: Process, second: Process) -> None:
        value = next(self.values)
        second.connect(1, is_remote=True).begin(value)
        time.sleep(1)
        self.finish(value, first.connect(0).begin(value), second)
        self.step(second, first)

    def publish_directory(self, value: int, ok: tuple[int, ...] | None = (0,)) -> subprocess.CompletedProcess[str]:
        directory = weights(value).save(self.host.fleet.root / f"directory-{value}")
        return self.host.command("seed", "publish", directory, ok=ok, timeout=SILENCE_S)

    def trainer_health(self):
        """The command must exit with 0, because all troubles of these cases are only notes."""
        return hosts_of(self.host.json("health"))["trainer"]

    def case_script_is_run_again(self) -> None:
        """A name that does not change must not hide the restart."""
        for (start, is_waiting), name in product([(Process.fork, False), (Process.fork, True), (Process.spawn, False)], ["", "same"]):
            script = self.script(name)
            first, second = start(script), start(script)
            first.connect(0).put(next(self.values))
            if is_waiting:
                first.start_waiting()
            crash(second, first, script)
            script = self.script(name)
            first, second = start(script), start(script)
            self.restart_with_rank_1_ahead(first, second)
            crash(second, first, script)

    def case_torchrun_restarts_three_workers(self) -> None:
        """Its first worker does not publish, and a restart changes none of the variables."""
        def launch(agent: Process) -> list[Process]:
            return [agent.spawn(TORCHELASTIC_RUN_ID="none", RANK=str(rank), WORLD_SIZE="3") for rank in range(3)]

        for name in "", "text":
            workers = launch(agent := self.script(name))
            workers[1].connect(0).put(next(self.values))
            crash(*workers)
            self.restart_with_rank_1_ahead(*launch(agent)[1:])

    def case_ray_restarts_with_rank_1_ahead(self) -> None:
        """The new rank 0 has imported the package before rank 1 begins, but makes its publisher only afterwards."""
        raylet = self.script().send("print('raylet', end='', flush=True, file=open('/proc/self/comm', 'w'))").expect()
        raylet.spawn(RAY_RAYLET_PID=str(raylet.pid)).connect(1).kill()
        self.restart_with_rank_1_ahead(*(raylet.spawn(RAY_RAYLET_PID=str(raylet.pid)) for _ in range(2)))

    def case_new_rank_meets_waiting_rank_0(self) -> None:
        """One shell starts all ranks, and the old rank 1 has never connected."""
        script = self.script()
        old = script.spawn().connect(0).put(next(self.values)).start_waiting()
        time.sleep(0.1)  # Processes' ages are only known to a tick of the kernel's clock.
        script.spawn().connect(1).begin(next(self.values)).refused("not started together", "GODWIT_JOB")
        old.refused("GODWIT_JOB")

    def case_late_rank_puts_its_job_in_doubt(self) -> None:
        """Each rank has its own launcher, and the third was already running when the other two came together."""
        first, second, third = (self.script().fork() for _ in range(3))
        time.sleep(0.1)  # Processes' ages are only known to a tick of the kernel's clock.
        self.step(first.connect(0), second.connect(1))
        third.connect(0)
        first.put(value := next(self.values))
        second.begin(value).refused("may have exchanged ranks", "GODWIT_JOB")

    def case_two_torchruns_have_one_run_id(self) -> None:
        """Each has one rank that is ahead, and only their agents tell them apart."""
        (first, second), (third, fourth) = (
            [agent.spawn(TORCHELASTIC_RUN_ID="none", RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2") for rank in range(2)]
            for agent in (self.script(), self.script()))
        values = next(self.values), next(self.values)
        first.connect(0).begin(values[0])
        fourth.connect(1).begin(values[1])
        self.finish(values[0], first, second.connect(1).begin(values[0]))
        self.finish(values[1], third.connect(0).begin(values[1]), fourth)

    def case_two_scripts_start_at_once(self) -> None:
        """Each rank finds its own rank 0. The later job then keeps the run."""
        (_, first, second), (_, third, fourth) = self.job(), self.job(is_remote=True)
        values = next(self.values), next(self.values)
        first.put(values[0])
        fourth.begin(values[1])
        second.put(values[0]).warnings()
        self.serves(values[0])
        self.finish(values[1], third.begin(values[1]), fourth)
        for rank in first, second:
            rank.begin(next(self.values)).refused("a later job has taken over")
        self.step(third, fourth)

    def process_for_each_step(self, end: str) -> None:
        """Each rank has a parent of its own, and rank 0 stays one step ahead."""
        parents = self.script(end), self.script(end)
        values = [next(self.values) for _ in range(3)]
        parents[0].fork().connect(0).put(values[0], self.number + 1).end(end)
        for value, following in zip_longest(values, values[1:]):
            ahead = following and parents[0].fork().connect(0).begin(following, number=self.number + 2)
            parents[1].fork().connect(1, is_remote=True).put(value, self.number + 1).end(end)
            self.serves(value)
            if ahead:
                ahead.delivered().end(end)

    def case_forked_steps_end_abruptly(self) -> None:
        self.process_for_each_step("os._exit(0)")

    def case_forked_steps_exit_normally(self) -> None:
        self.process_for_each_step("sys.exit(0)")

    def case_one_parent_forks_all_ranks(self) -> None:
        script = self.script("in turn")
        for end in "os._exit(0)", "os._exit(0)", "sys.exit(0)":
            value = next(self.values)
            for rank in range(2):
                script.fork().connect(rank).put(value).end(end)
            self.serves(value)

    def case_forked_steps_use_the_publishers_of_their_parents(self) -> None:
        """Every child begins the same turn of the same job, and rank 0 is one step ahead."""
        script = self.script("inherited")
        first, second = script.fork().connect(0), script.fork().connect(1)
        values = next(self.values), next(self.values)
        first.fork().put(values[0], self.number + 1).end("os._exit(0)")
        ahead = first.fork().begin(values[1], number=self.number + 2)
        second.fork().put(values[0], self.number + 1).end("os._exit(0)")
        self.serves(values[0])
        ahead.delivered().end("os._exit(0)")
        second.fork().put(values[1], self.number + 1).end("os._exit(0)")
        self.serves(values[1])

    def case_forked_step_learns_of_its_failure(self) -> None:
        """Rank 0 aborts a step and begins the next, which has the same turn."""
        _, first, second = self.job()
        self.step(first, second)
        failed, value = next(self.values), next(self.values)
        aborting = first.fork().begin(failed, before_end=True).expect("has put")
        aborting.send("abort").expect("aborted").end("os._exit(0)")
        first.fork().put(value).end("os._exit(0)")
        second.fork().begin(failed).refused()
        second.fork().put(value).end("os._exit(0)")
        self.serves(value)

    def case_variable_names_ranks_whose_launchers_disagree(self) -> None:
        """One rank is a worker of torchrun, and the other was started by hand."""
        agent = self.shell.fork()
        first = agent.spawn(GODWIT_JOB="mixed", TORCHELASTIC_RUN_ID="none", RANK="0", WORLD_SIZE="2")
        second = agent.spawn(GODWIT_JOB="mixed")
        self.step(first.connect(0), second.connect(1))

    def case_retry_within_one_srun_step_is_refused(self) -> None:
        script = self.shell.fork()
        step = {"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "0", "SLURM_STEP_NUM_TASKS": "2"}
        value = next(self.values)
        script.spawn(SLURM_PROCID="0", **step).connect(0).put(value).kill()
        time.sleep(1)  # Processes' ages are only known to a tick of the kernel's clock.
        second = script.spawn(SLURM_PROCID="1", **step).connect(1)
        second.begin(value).refused("GODWIT_JOB")

    def case_stuck_rank_wakes_in_second_version(self) -> None:
        for has_published in True, False:
            script, first, stuck = self.job(is_remote=True)
            if has_published:
                self.step(first, stuck)
            crash(first, script)
            script, first, second = self.job()
            self.step(first, second)
            value = next(self.values)
            first.put(value)
            stuck.begin(next(self.values))
            settle()
            second.put(value).warnings()
            self.serves(value)
            stuck.signal(signal.SIGKILL)
            crash(second, first, script)

    def case_frozen_rank_waits_in_first_version(self) -> None:
        """The next job has a barrier, so both of its ranks connect before either begins."""
        for is_rank_0_ahead in True, False:
            script, first, frozen = self.job(is_remote=True)
            frozen.begin(next(self.values))
            settle()
            frozen.signal(signal.SIGSTOP)
            crash(first, script)
            script, first, second = self.job()
            for _ in range(2):
                self.step(*(first, second) if is_rank_0_ahead else (second, first))
            frozen.signal(signal.SIGKILL)
            crash(second, first, script)

    def case_frozen_rank_0_waits_in_first_version(self) -> None:
        script, frozen, second = self.job()
        frozen.put(next(self.values)).start_waiting().signal(signal.SIGSTOP)
        crash(second, script)
        _, first, second = self.job()
        self.step(second, first)

    def case_directory_follows_dead_job(self) -> None:
        script, first, second = self.job(is_remote=True)
        self.step(first, second)
        first.put(next(self.values))
        crash(first, second, script)
        self.publish_directory(value := next(self.values))
        self.serves(value)

    def case_directory_follows_frozen_job(self) -> None:
        _, first, second = self.job()
        self.step(first, second)
        value = next(self.values)
        first.put(value)
        second.begin(value, before_end=True).expect("has put")
        for rank in first, second:
            rank.signal(signal.SIGSTOP)
        time.sleep(TAKEOVER_S + 1)
        self.publish_directory(value := next(self.values))
        self.serves(value)
        first.signal(signal.SIGCONT).start_waiting().refused()

    def case_directory_leaves_slow_job_alone(self) -> None:
        _, first, second = self.job()
        self.step(first, second)
        value = next(self.values)
        first.put(value)
        second.begin(value, before_end=True).expect("has put")
        time.sleep(TAKEOVER_S + 1)
        said = self.publish_directory(next(self.values), ok=None)
        check(said.returncode and "is being published" in said.stderr, f"the directory was not refused: {said.stderr}")
        self.finish(value, second.send(""))

    def case_missing_rank_has_ended(self) -> None:
        for has_ended_first in True, False:
            script, first, second = self.job()
            self.step(first, second)
            if has_ended_first:
                second.kill()
                first.begin(next(self.values))
                if (answer := first.hear()) is None:
                    answer = first.start_waiting().hear()
            else:
                first.put(next(self.values)).start_waiting()
                second.kill()
                answer = first.hear()
            check("refused" in answer and "rank 1" in answer, f"rank 0 says {answer!r}")
            crash(first, script)
        self.step(*self.job()[1:])

    def case_rank_0_has_ended(self) -> None:
        _, first, second = self.job()
        self.step(first, second)
        first.kill()
        second.begin(next(self.values)).refused("rank 0")

    def case_ranks_in_turn_need_a_name(self) -> None:
        """Rank 0 has gone before rank 1 connects, so only a name can show that they are of one job."""
        for variable, options in ("", {}), ("first", {}), ("", {"job": "second"}):
            script, value = self.script(variable), next(self.values)
            script.fork().connect(0, **options).put(value).end("os._exit(0)")
            second = script.fork().connect(1, **options).begin(value)
            if variable or options:
                self.finish(value, second)
            else:
                second.refused("GODWIT_JOB")
            crash(second, script)

    def case_shell_becomes_the_next_rank(self) -> None:
        """This is what the daemon sees of `bash -c 'rank0 && rank1'`, and of `(sleep 4; exec rank1) & rank0`."""
        for is_parent in True, False:
            shell = (script := self.script()).spawn()
            (shell if is_parent else script).spawn().connect(0).put(next(self.values)).end("sys.exit(0)")
            shell.connect(1).begin(next(self.values)).refused("GODWIT_JOB")
            crash(shell, script)

    def case_ordinary_job_is_not_warned(self) -> None:
        _, first, second = self.job(is_remote=True)
        for ranks in (first, second), (second, first):
            check("GODWIT_JOB" not in (warnings := self.step(*ranks)), warnings)

    def case_diverged_adapter_is_reported(self) -> None:
        factors = Weights({"lm_head.lora_A.weight": ("F32", (2, 4)), "lm_head.lora_B.weight": ("F32", (4, 2))})
        directory = self.host.fleet.root / "adapter"

        def publish(value: float, ok: tuple[int, ...] | None) -> subprocess.CompletedProcess[str]:
            factors.update({name: np.full(bits.shape, value, "f4") for name, bits in factors.items()})
            (factors.save(directory) / "model.safetensors").rename(directory / "adapter_model.safetensors")
            (directory / "config.json").unlink()
            (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 2}))
            return self.host.command("seed", "publish", directory, "--adapter", "lora", ok=ok)

        def failures() -> float:
            metrics = samples(fetch(f"{self.host.address}:{MONITOR_PORT}", "/metrics").body)
            return sum(value for name, value in metrics.items() if name.startswith(FAILURES))

        before, said = failures(), publish(np.nan, ok=None)
        check(said.returncode and "NaN" in said.stderr, f"the adapter was not refused: {said.stderr}")
        check(failures() == before + 1, f"{FAILURES} went from {before} to {failures()}")
        trainer = self.trainer_health()
        check((trainer["trouble"] or {}).get("code") == "non_finite_refused", f"health shows {trainer}")
        check("adapter lora" in trainer["last_error"], f"health does not name the adapter: {trainer}")
        publish(1, ok=(0,))
        trainer = self.trainer_health()
        check("adapter" not in trainer["last_error"], f"the trouble outlasts a good adapter: {trainer}")

    def case_takeover_outlasts_the_daemon(self) -> None:
        """It comes last, because the island may be slow to follow the restarted daemon."""
        _, first, second = self.job()
        self.step(first, second)
        script, third, fourth = self.job()
        self.step(third, fourth)
        crash(third, fourth, script)
        self.host.restart()
        first.begin(next(self.values)).refused("a later job has taken over")


def test() -> None:
    with trainer_host(non_finite="refuse") as host:
        host.set("monitor", listen=f"{host.address}:{MONITOR_PORT}")
        host.restart()
        Publisher(checkpoint=weights(0).save(host.fleet.root / "v0")).close()
        cases = Cases(host)
        try:
            for name in sys.argv[1:] or [name for name in vars(Cases) if name.startswith("case_")]:
                getattr(cases, name)()
                cases.kill_all(but=cases.shell)
                settle()
                print(f"{name} passes", flush=True)
        finally:
            cases.kill_all()
            cases.root.wait()


if __name__ == "__main__":
    main(test)
