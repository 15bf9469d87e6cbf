#!/usr/bin/python3
"""A version that a rank has ended stands, however its process ends, and the exit status stays the program's own."""

import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import numpy as np
from harness import POLICY, TOP, Host, check, main
from harness.publishing import Island, Weights, from_afar, refused, trainer_host

from godwit import Publisher

SCRIPT = """
from __future__ import annotations

import contextlib, multiprocessing, os, signal, sys, godwit, numpy

def step(names=sys.argv[1], publisher=None, background=False):
    publisher = publisher or godwit.Publisher()
    with publisher.version(wait=False, background=background) as version:
        version.put_all((name, numpy.full(4, version.number, "f4")) for name in names)
    return publisher

def interrupted():
    publisher = step(publisher=godwit.Publisher(ranks=2))
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    publisher.wait()

def inherited():
    publisher = godwit.Publisher()
    if os.fork():
        sys.exit(os.wait()[1] != 0)
    for _ in range(20):
        step(publisher=publisher).wait()

def rank(number, then, background=False, **where):
    with godwit.Publisher(rank=number, ranks=2, **where) as publisher:
        step(publisher=publisher, background=background)
        log.flush()
        then()

def die():
    os.kill(os.getpid(), signal.SIGKILL)

def task():
    step()

def in_pool():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply(task)

def in_child(method, target=step):
    child = multiprocessing.get_context(method).Process(target=target)
    child.start()
    child.join()
    sys.exit(child.exitcode)

if __name__ == "__main__":
    log = open(sys.argv[2], "w")
    log.write("not flushed")
    exec(sys.argv[3])
"""
REFUSAL = "no rank sent b"


def environment(host: Host) -> dict[str, str]:
    return os.environ | {"PYTHONPATH": str(TOP / "contrib/python"), "GODWIT_RUN": str(host.sockets)}


def end_version(publisher: Publisher, name: str, number: int | None = None) -> None:
    with publisher.version(number, wait=False) as version:
        version.put(name, np.ones(4, "f4"))


def free(publisher: Publisher) -> None:
    """Calls godwit_publisher_free without waiting for the result, as a program in C may."""
    publisher._free()


def ended_versions_go_on(host: Host) -> None:
    """One thread drives both ranks, so the second ends the version only after the first has returned."""
    for where in {}, from_afar(host):
        first, second = Publisher(ranks=2, timeout=60, **where), Publisher(rank=1, ranks=2, timeout=60, **where)
        newest = first.newest
        end_version(first, "a")
        first._call("abort", b"too late")
        check(first._call("wait", 0) == 1, "there is something to wait for after an abort")
        end_version(second, "b")
        check(second.wait().version - 1 == newest, "an abort after the end has cancelled the version")

        end_version(first, "a")
        first._call("abort", b"too late")
        with suppress(ValueError), second.version():
            raise ValueError
        end_version(first, "a")  # The error of the version that was aborted is not reported here.
        free(first)
        end_version(second, "b")
        check(second.wait().version - 2 == newest, "freeing a publisher has cancelled its version")
        second.close()


def leaving_ranks(host: Host, script: Path, log: Path) -> None:
    """One process for each rank, run in turn."""
    def leave(names: str, code: str, status: int) -> None:
        done = subprocess.run([sys.executable, "-B", script, names, log, code], timeout=120,
                              env=environment(host) | {"GODWIT_JOB": "in turn"})
        check(done.returncode == status, f"{code} has exited with {done.returncode}")

    def seed_error() -> str:
        status = host.json("seed", "status", "--policy", POLICY, ok=(0, 4))
        return status["last_error"] or ""

    def health_note() -> tuple[str, str]:
        record = next(row for row in host.must_status()["health"] if row["policy"] == POLICY)
        return (record["trouble"] or {}).get("code", ""), record["last_error"] or ""

    def loss_is_shown(words: str) -> None:
        host.fleet.wait(f"seed status says {words}", 60, lambda: words in seed_error())
        host.fleet.wait(f"health says {words}", 60, lambda: (note := health_note())[0] == "version_lost" and words in note[1])

    island, remote = Island(host), {name: str(value) for name, value in from_afar(host).items()}
    leave("a", f"rank(0, die, True, **{remote})", -signal.SIGKILL)
    loss_is_shown("rank 0 disconnected")
    number = Publisher().newest
    for where in remote, {}:
        for then, status in (("die", -signal.SIGKILL), ("lambda: os._exit(7)", 7), ("lambda: sys.exit(0)", 0),
                             ("lambda: sys.exit(0), True", 0)):
            for rank, name in enumerate("ab"):
                leave(name, f"rank({rank}, {then}, **{where})", status)
            number += 1
            island.equals(number, dict.fromkeys("ab", np.full(4, number, "f4")))
    leave("a", "rank(0, lambda: sys.exit(99))", 99)  # The name may be that of a job which is started again.
    leave("b", "rank(1, die)", 1)
    loss_is_shown("had left or failed")
    leave("ab", "in_pool()", 0)
    island.equals(number + 1, dict.fromkeys("ab", np.full(4, number + 1, "f4")))
    number += 1
    for then, status, is_numbered in ("die", -signal.SIGKILL, True), ("die", -signal.SIGKILL, False), ("lambda: exit(9)", 9, False):
        leave("a", f"rank(0, {then})", status)  # The job is restarted before its rank 1 has begun.
        number += 1
        with Publisher(ranks=2, timeout=60) as first, Publisher(rank=1, ranks=2, timeout=60) as second:
            late = threading.Timer(0.3, end_version, (first, "a", number if is_numbered else None))
            late.start()
            with second.version(number if is_numbered else None) as version:
                version.put_flat("module.b", np.ones(4, "f4"), 0)
            late.join()
        island.equals(number, dict.fromkeys("ab", np.ones(4, "f4")))
    for where in remote, {}:  # Rank 0 exits without closing its publisher.
        leave("a", f"kept = step(publisher=godwit.Publisher(ranks=2, **{where}))", 0)
        with Publisher(rank=1, ranks=2, timeout=20, job="in turn") as second:
            number = second.publish({"b": np.full(4, number + 1, "f4")}).version
        island.equals(number, dict.fromkeys("ab", np.full(4, number, "f4")))
    host.fleet.wait("health forgets the loss", 60, lambda: health_note()[0] != "version_lost")

    with Publisher() as publisher:
        with suppress(ValueError), publisher.version():
            raise ValueError
        with refused("no tensor c"), publisher.version() as version:  # This round opens only after the one before is over.
            check(not seed_error(), "seed status shows a deliberate abort, or a loss that is over")
            version.put("c", np.ones(4, "f4"))
        loss_is_shown("no tensor c")


def test() -> None:
    with trainer_host() as host:
        script, log = host.fleet.root / "train.py", host.fleet.root / "train.log"
        script.write_text(SCRIPT)
        Publisher(checkpoint=Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(host.fleet.root / "v0")).close()

        def ends(code: str, names: str, status: int, reports: int) -> None:
            done = subprocess.run([sys.executable, "-B", script, names, log, code], capture_output=True, text=True, timeout=120,
                                  env=environment(host))
            check((done.returncode, done.stderr.count(REFUSAL)) == (status, reports), f"{code} with {names}: {done}")
            check("not flushed" in log.read_text(), f"{code}: the script's own file was not written")

        for code in "kept = step()", "step()", "step(); sys.exit(0)", "in_child('fork')", "in_child('spawn')":
            ends(code, "a", 0, 1)
        ends("step().close()", "a", 1, 1)
        ends("with contextlib.suppress(godwit.GodwitError): step().wait()", "a", 0, 0)
        ends("step(); step('ab')", "a", 0, 1)
        ends("kept = step(); os.fork() or sys.exit(0); assert not os.wait()[1]", "a", 0, 1)
        ends("before = os._exit; kept = step(); assert os._exit is before", "ab", 0, 0)
        check(Publisher().newest == 2, "a script has ended before its version was published")
        ends("import ctypes; kept = step(); log.flush(); ctypes.CDLL(None).exit(0)", "ab", 0, 0)  # as a program in C would
        host.fleet.wait("the version of a program that did not wait is published", 60, lambda: Publisher().newest == 3)
        ends("kept = step(background=True); sys.exit(3)", "ab", 3, 0)
        ends("inherited()", "ab", 0, 0)
        check(Publisher().newest == 24, "a child of fork cannot publish with its parent's publisher")
        ended_versions_go_on(host)
        leaving_ranks(host, script, log)
        ends("log.flush(); interrupted()", "a", -signal.SIGINT, 0)
    print("a script whose last version is refused reports that, and ended versions outlive their processes")


if __name__ == "__main__":
    main(test)
