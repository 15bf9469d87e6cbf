#!/usr/bin/python3
"""A script that ends without waiting for its last version waits at its exit, and fails if that version is refused."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
from common import TOP, main
from putting import Weights, check, trainer_host

from godwit import Publisher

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

def in_child(method):
    child = multiprocessing.get_context(method).Process(target=step)
    child.start()
    child.join()
    sys.exit(child.exitcode)

if __name__ == "__main__":
    log = open(sys.argv[2], "w")
    log.write("not flushed")
    exec(sys.argv[3])
"""
REFUSAL = "no rank sent b"


def test() -> None:
    with trainer_host() as host:
        script, log = host.lab.root / "train.py", host.lab.root / "train.log"
        script.write_text(SCRIPT)
        Publisher(checkpoint=Weights({"a": ("F32", (4,)), "b": ("F32", (4,))}).save(host.lab.root / "v0")).close()

        def ends(code: str, names: str, status: int, reports: int) -> None:
            done = subprocess.run([sys.executable, "-B", script, names, log, code], capture_output=True, text=True, timeout=120,
                                  env=os.environ | {"PYTHONPATH": str(TOP / "contrib/python")})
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
        ends("log.flush(); interrupted()", "a", -signal.SIGINT, 0)
    print("a script whose last version is refused reports that, and exits with 1")


if __name__ == "__main__":
    main(test)
