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

from common import TOP, main
from procs import Process, run
from putting import POLICY, Weights, check, trainer_host

ERASE = "\r\033[K"
PACE = r" +\d+ %, [\d.]+ [kM]?B/s, (\d+ min )?\d+ s left"
SLOW_STEP = """
import sys, time, godwit
with godwit.Publisher(daemon=sys.argv[1]) as publisher, publisher.version() as version:
    time.sleep(1.1)
    for name, spec in version.tensors.items():
        version.put(name, memoryview(bytearray(spec.shape[0])))
"""


class Terminal:
    """A command whose stderr is a pseudo-terminal."""

    def __init__(self, lab, argv, columns=80):
        self.lab, self.columns, self.text = lab, columns, ""
        self.fd, side = pty.openpty()
        fcntl.ioctl(side, termios.TIOCSWINSZ, struct.pack("4H", 24, columns, 0, 0))
        os.set_blocking(self.fd, False)
        self.process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=side, text=True)
        lab.at_end.callback(self.process.kill)
        os.close(side)

    def shows(self, pattern):
        try:
            while more := os.read(self.fd, 65536):
                self.text += more.decode()
        except OSError:
            pass
        return re.search(pattern, self.text)

    def end(self):
        self.lab.wait("the command ends", 60, lambda: self.shows("") and self.process.poll() is not None)
        self.shows("")
        os.close(self.fd)
        for line in re.findall("\r([^\r]*)\033", self.text):
            check(len(line) < self.columns, f"{line!r} does not fit {self.columns} columns")
        check("\r" not in self.process.stdout.read(), "a bar went to stdout")
        return self.process.returncode


def limit(trainer, rate):
    trainer.set("limits", rate=rate)
    trainer.write_conf()
    trainer.lab.tools.call("config", "reload", "--run", str(trainer.sockets))


def fetching(trainer, island, version, what):
    """The island's progress shows in its status, and in `godwit wait` on both hosts."""
    lab = trainer.lab
    wait = [lab.tools.godwit, "wait", "--version", str(version), "--run"]
    wide, narrow = Terminal(lab, [*wait, island.sockets]), Terminal(lab, [*wait, trainer.sockets], 50)
    lab.wait("a bar with a gauge", 60, lambda: wide.shows(rf"\risland: fetching {what} \[[# ]+\]{PACE}"))
    lab.wait("a bar without one", 60, lambda: narrow.shows(rf"\risland: fetching[a-z ]*{PACE}"))
    (progress,) = lab.wait("a time left", 60, lambda: [p for p in island.must_status()["progress"] if p["left_s"]])
    size = sum(o["bytes"] for o in island.objects(POLICY) if o["to"] == version)
    check(progress["activity"] == f"fetching_{what}" and progress["policy"] == POLICY, f"{progress}")
    check(0 < progress["done_bytes"] < progress["total_bytes"] == size, f"{progress} for {size} bytes")
    check(progress["left_s"] == -((progress["done_bytes"] - size) // progress["bytes_per_s"]), f"{progress}")
    text = lab.tools.call("status", "--run", str(island.sockets))
    check(re.search(rf"(?m)^fetching {what} \(policy {POLICY}\): .*B of .*B, .*B/s", text), text)
    piped = run([*wait, str(island.sockets), "--timeout", "500ms"])
    check(piped.returncode == 5 and "\033" not in piped.stderr, f"drew into a pipe: {piped.stderr!r}")
    for terminal in (wide, narrow):
        terminal.process.terminate()
        terminal.end()
    limit(trainer, "0")
    lab.wait("the island has it", 60, lambda: island.holds(POLICY, version) and not island.must_status()["progress"])


def publishing(trainer, folder):
    """A signer that does not answer holds a publication in its last phase for a while, and then fails it."""
    lab, signer = trainer.lab, Process("signer", trainer.lab.logs / "signer.log")
    socket = lab.root / "signer"
    lab.at_end.callback(signer.kill)
    signer.start([lab.tools.godwit, "sign", "--key", str(lab.release_key), "--socket", str(socket), "--policy", POLICY])
    lab.wait("the signer listens", 60, socket.exists)
    trainer.set("publish", release_key=str(socket))
    trainer.stop()
    trainer.start()
    signer.send(signal.SIGSTOP)

    def draws(argv, pattern):
        terminal = Terminal(lab, argv)
        check(terminal.end(), "a version was published without a signature")
        return terminal.shows(pattern)

    storing = r"storing \[#+\] 100 %[^\r]*" + re.escape(ERASE)
    publish = [lab.tools.godwit, "seed", "publish", folder, "--run", trainer.sockets]
    lab.wait("seed publish draws", 60, lambda: draws(publish, rf"\r{storing}godwit seed publish: "))
    step = [sys.executable, "-c", SLOW_STEP, trainer.sockets]
    lab.wait("a slow step draws", 60, lambda: draws(step, rf"(?s)^\rgodwit: reading weights \[.*\rgodwit: {storing}Trace"))
    signer.send(signal.SIGCONT)
    piped = run([str(word) for word in step])
    check(not piped.returncode and not piped.stderr, f"drew into a pipe: {piped.stderr!r}")
    check(not trainer.must_status()["progress"], "an idle publisher reports progress")


def test():
    os.environ["PYTHONPATH"] = str(TOP / "contrib/python")
    weights = Weights({f"w{i}": ("U8", (4 << 20,)) for i in range(6)})
    with trainer_host() as trainer:
        lab = trainer.lab
        island = lab.add_host("island", "eu", "island", POLICY)
        lab.join(island, trainer)
        for version, what in enumerate(("anchor", "patches")):
            limit(trainer, "500K")
            trainer.publish(POLICY, weights.step(1).save(lab.root / f"v{version}"))
            fetching(trainer, island, version, what)
        publishing(trainer, weights.step().save(lab.root / "v2"))


main(test)
