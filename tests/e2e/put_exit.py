#!/usr/bin/python3
"""A script that ends without waiting for its last version waits at its exit, and fails if that version is refused.
Neither an abort, nor freeing the publisher, nor os._exit takes an ended version back, and the daemon shows one that is lost."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import numpy as np
from common import TOP, main
from putting import POLICY, Weights, check, from_afar, refused, trainer_host

from godwit import Publisher, at_exit
from mesh import Host

SCRIPT = """
import contextlib, multiprocessing, os, signal, sys, godwit, numpy

def step(names=sys.argv[1], publisher=None):
    publisher = publisher or godwit.Publisher()
    with publisher.version(wait=False) as version:
        version.put_all((name, numpy.ones(4, "f4")) for name in names)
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

def first_rank(then):
    kept = step(publisher=godwit.Publisher(ranks=2))
    log.flush()
    print("ended", flush=True)
    then()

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


def end_version(publisher: Publisher, name: str) -> None:
    with publisher.version(wait=False) as version:
        version.put(name, np.ones(4, "f4"))


def free(publisher: Publisher) -> None:
    """Calls godwit_publisher_free without waiting for the result, as a program in C may."""
    at_exit.forget(publisher._handle.value)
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
    """Rank 0 leaves while the daemon still needs its tiles."""
    def leave(code: str) -> "subprocess.Popen[bytes]":
        rank = subprocess.Popen([sys.executable, "-B", script, "a", log, code], stdout=subprocess.PIPE, env=environment(host))
        check(rank.stdout and rank.stdout.readline() == b"ended\n", f"{code}: the rank has not ended the version")
        return rank

    def seed_error() -> str:
        status = host.lab.tools.json("seed", "status", "--policy", POLICY, "--run", str(host.sockets), ok=(0, 4))
        return status["last_error"] or ""

    def health_note() -> tuple[str, str]:
        record = next(row for row in host.must_status()["health"] if row["policy"] == POLICY)
        return (record["trouble"] or {}).get("code", ""), record["last_error"] or ""

    def loss_is_shown(words: str) -> None:
        host.lab.wait(f"seed status says {words}", 60, lambda: words in seed_error())
        host.lab.wait(f"health says {words}", 60, lambda: (note := health_note())[0] == "version_lost" and words in note[1])

    with leave("first_rank(lambda: os.kill(os.getpid(), signal.SIGKILL))"):
        loss_is_shown("rank 0 disconnected")
    for code in "first_rank(lambda: os._exit(0))", "in_child('fork', lambda: first_rank(lambda: None))":
        with leave(code) as rank, Publisher(rank=1, ranks=2, timeout=60) as second:
            second.publish({"b": np.ones(4, "f4")})
        check(rank.returncode == 0, f"{code} has exited with {rank.returncode}")
    host.lab.wait("health forgets the loss", 60, lambda: health_note()[0] != "version_lost")

    with Publisher() as publisher:
        with suppress(ValueError), publisher.version():
            raise ValueError
        with refused("no tensor c"), publisher.version() as version:  # This round opens only after the one before is over.
            check(not seed_error(), "seed status shows a deliberate abort, or a loss that is over")
            version.put("c", np.ones(4, "f4"))
        loss_is_shown("no tensor c")


def test() -> None:
    with trainer_host() as host:
        script, log = host.lab.root / "train.py", host.lab.root / "train.log"
        script.write_text(SCRIPT)
        Publisher(checkpoint=Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(host.lab.root / "v0")).close()

        def ends(code: str, names: str, status: int, reports: int) -> None:
            done = subprocess.run([sys.executable, "-B", script, names, log, code], capture_output=True, text=True, timeout=120,
                                  env=environment(host))
            check((done.returncode, done.stderr.count(REFUSAL)) == (status, reports), f"{code} with {names}: {done}")
            check("not flushed" in log.read_text(), f"{code}: the script's own file was not written")

        for code in "kept = step()", "step()", "step(); sys.exit(0)", "in_child('fork')", "in_child('spawn')":
            ends(code, "a", 1, 1)
        ends("step().close()", "a", 1, 1)
        ends("with contextlib.suppress(godwit.GodwitError): step().wait()", "a", 0, 0)
        ends("step(); step('ab')", "a", 0, 1)
        ends("kept = step(); os.fork() or sys.exit(0); assert not os.wait()[1]", "a", 1, 1)
        ends("kept = step()", "ab", 0, 0)
        check(Publisher().newest == 2, "a script has ended before its version was published")
        ends("import ctypes; kept = step(); log.flush(); ctypes.CDLL(None).exit(0)", "ab", 0, 0)  # as a program in C would
        host.lab.wait("the version of a program that did not wait is published", 60, lambda: Publisher().newest == 3)
        with ThreadPoolExecutor() as threads, Publisher(rank=1, ranks=2) as late:
            early = threads.submit(ends, "import ctypes; kept = step(publisher=godwit.Publisher(ranks=2)); log.flush(); "
                                   "ctypes.CDLL(None).exit(0)", "a", 0, 0)
            with late.version() as version:
                time.sleep(11)  # A process that has failed waits for only 10 s.
                version.put("b", np.ones(4, "f4"))
            early.result()
        ends("inherited()", "ab", 0, 0)
        check(Publisher().newest == 24, "a child of fork cannot publish with its parent's publisher")
        ended_versions_go_on(host)
        leaving_ranks(host, script, log)
        ends("log.flush(); interrupted()", "a", -signal.SIGINT, 0)
    print("a script whose last version is refused reports that, and exits with 1")


if __name__ == "__main__":
    main(test)
