#!/usr/bin/python3
"""Long operations draw a bar on a terminal, and nothing elsewhere. Each one is held up until its bar has been seen."""

import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import sys
import termios

from harness import POLICY, TOP, Process, check, main, run
from harness.publishing import Weights, trainer_host

ERASE = "\r\033[K"
PACE = r" +\d+ %, [\d.]+ [kM]?B/s, (\d+ min )?\d+ s left"
SLOW_STEP = """
import logging, sys, time, godwit
logging.getLogger("godwit.waits").disabled = True
with godwit.Publisher(daemon=sys.argv[1]) as publisher, publisher.version() as version:
    time.sleep(1.1)
    for name, spec in version.tensors.items():
        version.put(name, memoryview(bytearray(spec.shape[0])))
"""


class Terminal:
    """A command whose stderr is a pseudo-terminal."""

    def __init__(self, fleet, argv, columns=80):
        self.fleet, self.columns, self.text = fleet, columns, ""
        self.fd, side = pty.openpty()
        fcntl.ioctl(side, termios.TIOCSWINSZ, struct.pack("4H", 24, columns, 0, 0))
        os.set_blocking(self.fd, False)
        self.process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=side, text=True)
        fleet.at_end.callback(self.process.kill)
        os.close(side)

    def shows(self, pattern):
        try:
            while more := os.read(self.fd, 65536):
                self.text += more.decode()
        except OSError:
            pass
        return re.search(pattern, self.text)

    def end(self):
        self.fleet.wait("the command ends", 60, lambda: self.shows("") and self.process.poll() is not None)
        self.shows("")
        os.close(self.fd)
        for line in re.findall("\r([^\r]*)\033", self.text):
            check(len(line) < self.columns, f"{line!r} does not fit {self.columns} columns")
        check("\r" not in self.process.stdout.read(), "a bar went to stdout")
        return self.process.returncode


def limit(trainer, rate):
    trainer.set("limits", rate=rate)
    trainer.write_conf()
    trainer.call("config", "reload")


def fetching(trainer, island, version, what):
    """The island's progress shows in its status, and in `godwit wait` on both hosts."""
    fleet = trainer.fleet
    wait = [fleet.tools.godwit, "wait", "--version", str(version), "--run"]
    wide, narrow = Terminal(fleet, [*wait, island.sockets]), Terminal(fleet, [*wait, trainer.sockets], 50)
    fleet.wait("a bar with a gauge", 60, lambda: wide.shows(rf"\risland: fetching {what} \[[# ]+\]{PACE}"))
    fleet.wait("a bar without one", 60, lambda: narrow.shows(rf"\risland: fetching[a-z ]*{PACE}"))
    (progress,) = fleet.wait("a time left", 60, lambda: [p for p in island.must_status()["progress"] if p["left_s"]])
    size = sum(o["bytes"] for o in island.objects(POLICY) if o["to"] == version)
    check(progress["activity"] == f"fetching_{what}" and progress["policy"] == POLICY, f"{progress}")
    check(0 < progress["done_bytes"] < progress["total_bytes"] == size, f"{progress} for {size} bytes")
    check(progress["left_s"] == -((progress["done_bytes"] - size) // progress["bytes_per_s"]), f"{progress}")
    text = island.call("status")
    check(re.search(rf"(?m)^fetching {what} \(policy {POLICY}\): .*B of .*B, .*B/s", text), text)
    piped = run([*wait, str(island.sockets), "--timeout", "500ms"])
    check(piped.returncode == 5 and "\033" not in piped.stderr, f"drew into a pipe: {piped.stderr!r}")
    for terminal in (wide, narrow):
        terminal.process.terminate()
        terminal.end()
    limit(trainer, "0")
    fleet.wait("the island has it", 60, lambda: island.holds(POLICY, version) and not island.must_status()["progress"])


def publishing(trainer, folder):
    """A signer that does not answer holds a publication in its last phase for a while, and then fails it."""
    fleet, signer = trainer.fleet, Process("signer", trainer.fleet.logs / "signer.log")
    socket = fleet.root / "signer"
    fleet.at_end.callback(signer.kill)
    signer.start([fleet.tools.godwit, "sign", "--key", str(fleet.release_key), "--socket", str(socket), "--policy", POLICY])
    fleet.wait("the signer listens", 60, socket.exists)
    trainer.set("publish", release_key=str(socket))
    trainer.restart()
    signer.send(signal.SIGSTOP)

    def draws(argv, pattern):
        terminal = Terminal(fleet, argv)
        check(terminal.end(), "a version was published without a signature")
        return terminal.shows(pattern)

    storing = r"storing \[#+\] 100 %[^\r]*" + re.escape(ERASE)
    publish = [fleet.tools.godwit, "seed", "publish", folder, "--run", trainer.sockets]
    fleet.wait("seed publish draws", 60, lambda: draws(publish, rf"\r{storing}godwit seed publish: "))
    step = [sys.executable, "-c", SLOW_STEP, trainer.sockets]
    fleet.wait("a slow step draws", 60, lambda: draws(step, rf"(?s)^\rgodwit: reading weights \[.*\rgodwit: {storing}Trace"))
    signer.send(signal.SIGCONT)
    piped = run([str(word) for word in step])
    check(not piped.returncode and not piped.stderr, f"drew into a pipe: {piped.stderr!r}")
    check(not trainer.must_status()["progress"], "an idle publisher reports progress")


def test():
    os.environ["PYTHONPATH"] = str(TOP / "contrib/python")
    weights = Weights({f"w{i}": ("U8", (4 << 20,)) for i in range(6)})
    with trainer_host() as trainer:
        fleet = trainer.fleet
        island = fleet.add_host("island", "eu", "island", POLICY)
        island.join(trainer)
        for version, what in enumerate(("anchor", "patches")):
            limit(trainer, "500K")
            trainer.publish(POLICY, weights.step(1).save(fleet.root / f"v{version}"))
            fetching(trainer, island, version, what)
        publishing(trainer, weights.step().save(fleet.root / "v2"))


main(test)
