#!/usr/bin/python3
"""A rank's children neither hide its death nor disturb its version, and one of them may go on with its publisher."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
from harness import TOP, Host, check, main
from harness.publishing import Island, Weights, from_afar, refused, trainer_host

from godwit import IN_DOUBT, Publisher

# Rank 1. Its workers live until the test closes their standard input.
RANK = """
import multiprocessing, os, signal, subprocess, sys, time, godwit, numpy

def idle():
    os.read(order_pipe, 1)

def fork():
    if not os.fork():
        idle()
        os._exit(0)

def fork_twice():
    in_child(fork)

def loader():
    multiprocessing.get_context("fork").Process(target=idle, daemon=True).start()

def execute():
    subprocess.Popen(["cat"], close_fds=False)

def in_child(work):
    if not (child := os.fork()):
        work()
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

def die():
    os.kill(os.getpid(), signal.SIGKILL)

def step(meanwhile=lambda: None, **options):
    with publisher.version(**options) as version:
        version.put("b", numpy.full(4, version.number, "f4"))
        meanwhile()

def exit_in_child():
    if not os.fork():
        sys.exit()  # This aborts the version, as far as the child is concerned.
    assert not os.wait()[1]

def print_error(call):
    try:
        call()
    except godwit.GodwitError as error:
        print(error.code, error)

order_pipe = os.dup(0)
publisher = godwit.Publisher(rank=1, ranks=2, timeout=30, **eval(sys.argv[1]))
exec(sys.argv[2])
"""
DEATH = "rank 1 disconnected"


class Job:
    """Rank 0 is in this process."""

    def __init__(self, host: Host, island: Island, options: dict[str, str]) -> None:
        self.host, self.island, self.options = host, island, options

    @contextmanager
    def running(self, code: str, status: int = 0) -> Iterator[None]:
        command = [sys.executable, "-Buc", RANK, repr(self.options), code]
        env = os.environ | {"PYTHONPATH": str(TOP / "contrib/python")}
        with (Publisher(ranks=2, timeout=30) as self.first,
              subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env) as self.second):
            yield
            said = self.second.communicate(timeout=60)[0]
            check((self.second.returncode, said) == (status, ""), f"{code}: rank 1 ends with {self.second.returncode} and {said!r}")

    def step(self) -> int:
        with self.first.version() as version:
            version.put("a", np.full(4, version.number, "f4"))
        return version.number

    def publishes(self) -> None:
        number = self.step()
        self.island.equals(number, dict.fromkeys("ab", np.full(4, number, "f4")))

    def says(self, words: str) -> None:
        assert self.second.stdout
        check(words in (line := self.second.stdout.readline()), f"rank 1 says {line!r} instead of {words!r}")

    def workers_do_not_hide_a_death(self) -> None:
        """If they did, rank 0 would be told that rank 1 has stopped sending."""
        for start in "fork", "fork_twice", "loader", "execute":
            for code in f"step(); {start}(); step(die)", f"step(); step(lambda: ({start}(), die()))":
                with self.running(code, -9):
                    self.publishes()
                    with refused(DEATH):
                        self.step()

    def a_parent_does_not_hide_a_death(self) -> None:
        with self.running("step(); in_child(lambda: step(die)); idle()"):
            self.publishes()
            with refused(DEATH):
                self.step()

    def children_do_not_disturb_a_version(self) -> None:
        with self.running("for meanwhile in exit_in_child, lambda: in_child(publisher.close), fork, loader, execute: step(meanwhile)"):
            for _ in range(5):
                self.publishes()

    def a_child_goes_on(self) -> None:
        for code in ("step(); assert not in_child(lambda: (step(), step()))",
                     "assert not in_child(lambda: (step(), step(), step()))",
                     "step(); os.fork() and os._exit(0); step(); step()",
                     "step(); os.fork() and os._exit(0); time.sleep(0.3); step(); step()"):  # The parent's end is seen first.
            with self.running(code):
                for _ in range(3):
                    self.publishes()

    def a_version_stays_with_the_parent(self) -> None:
        """Rank 0 puts its half only after the fork, so the version cannot have an outcome by then."""
        code = "step(wait=False, background=True); in_child(lambda: print_error(publisher.wait)); publisher.wait()"
        with self.running(code):
            with self.first.version() as version:
                self.says(f"{IN_DOUBT} version {version.number} was ended before this process was forked")
                version.put("a", np.full(4, version.number, "f4"))
            self.island.equals(version.number, dict.fromkeys("ab", np.full(4, version.number, "f4")))


def test() -> None:
    with trainer_host() as host:
        Publisher(checkpoint=Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(host.fleet.root / "v0")).close()
        island = Island(host)
        for where, options in ("on another host", from_afar(host)), ("on the daemon's host", {}):
            job = Job(host, island, {name: str(value) for name, value in options.items()})
            for story in (job.workers_do_not_hide_a_death, job.a_parent_does_not_hide_a_death, job.children_do_not_disturb_a_version,
                          job.a_child_goes_on, job.a_version_stays_with_the_parent):
                story()
                print(f"- {story.__name__.replace('_', ' ')}, {where}", flush=True)


if __name__ == "__main__":
    main(test)
