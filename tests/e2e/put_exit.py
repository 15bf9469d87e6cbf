#!/usr/bin/python3
"""A script that ends without waiting for its last version waits at its exit, and fails if that version is refused."""

import os
import subprocess
import sys

from common import TOP, main
from putting import Weights, check, trainer_host

from godwit import Publisher

SCRIPT = """
import contextlib, multiprocessing, os, sys, godwit, numpy

def step(names=sys.argv[1]):
    publisher = godwit.Publisher()
    with publisher.version(wait=False) as version:
        version.put_all((name, numpy.ones(4, "f4")) for name in names)
    return publisher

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
    print("a script whose last version is refused reports that, and exits with 1")


if __name__ == "__main__":
    main(test)
