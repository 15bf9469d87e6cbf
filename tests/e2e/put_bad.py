#!/usr/bin/python3
"""Ranks that err, lie, hang or die, strangers, a full disk, and a daemon that is killed: each is named, nothing of it is published,
and the next version is right. PUT_KILLS: how often the daemon is killed."""
import fcntl
import mmap
import os
import random
import signal
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any, Callable, List

import numpy as np
from harness import BUILD, POLICY, Host, check, main
from harness.publishing import PORT, Island, Specs, Weights, from_afar, refused, secret, together, trainer_host

from godwit import GodwitError, Publisher, Version

SPECS: Specs = {"a": ("BF16", (300, 400)), "b": ("F32", (64,))}
SLOT, SLOTS = 245760, 32


def misfits(host: Host, w: Weights) -> None:
    p = Publisher()
    for words, *part in (("no tensor c", "c", w["a"]), ("I16 [300, 400]", "a", w["a"].view("i2")),
                         ("[400, 300]", "a", w["a"].T), ("480000 bytes", "a", w["a"].astype("u4")),
                         ("at [1, 0]", "a", w["a"], (1, 0)), ("does not match", "a", w["a"][:2], (-1, 0)),
                         ("gather the parameter", "a", w["a"].ravel()[:0])):
        with refused(words), p.version() as v:
            v.put(*part)
    with refused("aborted"), p.version(partial=True) as v, suppress(GodwitError):
        v.put("c", w["a"])
    with refused("no rank sent a, b"), Publisher() as p, p.version(wait=False):
        pass
    with refused(POLICY):
        Publisher(policy="other")
    with refused("rank 2 of 2"):
        Publisher(rank=2, ranks=2)


def two_ranks(host: Host, w: Weights) -> None:
    ranks = [Publisher(rank=0, ranks=2), Publisher(rank=1, ranks=2, **from_afar(host))]

    def both_hear(words: str, second: Callable[[Version], Any], partial: bool = False) -> None:
        def put(rank: int, p: Publisher) -> None:
            with suppress(ZeroDivisionError), refused(words), p.version(partial=partial and rank == 1) as v:
                second(v) if rank else (v.put("a", w["a"][:100], (0, 0)), v.put("b", w["b"]))

        together(ranks, put)

    both_hear("rank 1 sent b twice", lambda v: v.put_all([("b", w["b"])] * 2))
    both_hear("sent different values for b", lambda v: (v.put("a", w["a"][100:], (100, 0)),
                                                        v.put("b", w["b"] ^ (np.arange(64) == 63))))
    both_hear("overlapping slices of a", lambda v: v.put("a", w["a"][99:], (99, 0)))
    both_hear("a slice of a is missing", lambda v: v.put("a", w["a"][101:], (101, 0)))
    both_hear("rank 1 aborted the version: ZeroDivisionError", lambda v: 1 / 0)
    both_hear("rank 1 and rank 0 disagree", lambda v: None, partial=True)
    with refused("two processes", "rank 0"), Publisher(ranks=2).version(), refused("two processes"):
        Publisher(ranks=2).publish(w)


def late_and_dead(host: Host, w: Weights) -> None:
    first, late = (Publisher(rank=r, ranks=2, timeout=0.5) for r in range(2))
    for p in (first, late):  # who comes late hears it too
        with refused("rank 1 has not begun"):
            p.publish(w)
    with refused("rank 1 has not begun"), first.version(partial=True), refused("rank 0 of 2 has not begun"):
        Publisher(rank=1, ranks=2, timeout=0.5).publish({}, partial=True)  # of another step
    for sign, words, timeout in ((signal.SIGKILL, "rank 1 disconnected", 60), (signal.SIGSTOP, "rank 1 has stopped sending", 2)):
        child = os.fork()
        if not child:
            try:
                with Publisher(rank=1, ranks=2).version() as v:
                    v.put("a", ~w["a"])
                    os.kill(os.getpid(), sign)
            finally:
                os._exit(1)
        try:
            with refused(words):
                Publisher(ranks=2, timeout=timeout).publish({"b": w["b"]})
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


def reconnecting(host: Host, w: Weights) -> None:
    """After each error a rank has no connection. A restarted trainer must not get the errors of its predecessor."""
    first, late = (Publisher(rank=r, ranks=2, timeout=20) for r in range(2))
    for step in range(3):
        with suppress(ValueError), first.version():
            raise ValueError(f"step {step}")
    for step in range(3):
        with refused(f"rank 0 aborted the version: ValueError: step {step}"):
            late.publish(w)
    first, early = Publisher(rank=0, ranks=2), Publisher(rank=1, ranks=2, timeout=0.2)
    with suppress(ValueError), first.version():
        raise ValueError("restarted")
    for words in "restarted", "rank 0 of 2 has not begun":
        with refused(words):
            early.publish(w)


def frame(*fields: Any) -> bytes:
    def one(f: Any) -> bytes:
        if isinstance(f, int):
            return bytes([0xc2 + f]) if isinstance(f, bool) else struct.pack(">BQ", 0xcf, f)
        return b"\xa0" if f == "" else bytes([0xc4, len(f)]) + f

    return (bytes([0x90 + len(fields)]) if len(fields) < 16 else struct.pack(">BH", 0xdc, len(fields))) + b"".join(map(one, fields))


class Raw:
    """A rank written from the page alone. It owns no tiles, unless it begins with `owns`."""

    def __init__(self, host: Host, size: int = SLOT * SLOTS, seals: int = fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW,
                 ranks: int = 1, process: int = 1) -> None:
        self.ring = os.memfd_create("ring", os.MFD_ALLOW_SEALING)
        os.ftruncate(self.ring, size)
        fcntl.fcntl(self.ring, fcntl.F_ADD_SEALS, seals)
        self.s = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.s.settimeout(30)
        self.s.connect(str(host.sockets / "publish.sock"))
        hello = frame(224, 1, "", "", 0, ranks, "", 0, "", False, bytes(32), False, 0, 0, 0, process, 1)
        socket.send_fds(self.s, [hello], [self.ring])
        self.welcome = self.s.recv(4096)

    def ask(self, *fields: Any) -> bytes:
        self.s.send(frame(*fields))
        answer, self.fds, _, _ = socket.recv_fds(self.s, 4096, 1)
        return answer

    def begin(self, owns: bool = False) -> "Raw":
        nonce = int.from_bytes(os.urandom(8), "little") | 1  # It serves as the token and as the job's ID.
        self.ask(226, 1, bytes(16), 2**64 - 1, True, 30000, False, False, owns, False, nonce, False, 0, 0, False, False, False, nonce)
        return self

    def batch(self, records: bytes) -> bytes:
        os.pwrite(self.ring, records, 0)
        return self.ask(230, 0, len(records))


def liars(host: Host, w: Weights) -> None:
    check(b"not sealed" in Raw(host, seals=0).welcome and b"shared-memory buffer" in Raw(host, size=SLOT).welcome, "a bad ring is taken")
    check(b"older than 0.5.0; upgrade" in Raw(host, process=0).welcome, "a library before 0.5.0 is taken")
    check(not Raw(host).ask(230, 0, 1), "a batch outside of a version is answered")
    for lie in ((230, SLOTS, 1), (230, SLOTS - 1, SLOT + 1), (232, 1), (228, 2), (224, 1)):
        check(b"rank 0 disconnected" in Raw(host).begin().ask(*lie), f"{lie} is taken")
    part = struct.pack("<BIQQ", 1, 1, 0, 64)
    for records in (struct.pack("<BIQQ", 1, 2, 0, 1), struct.pack("<BIQQ", 1, 1, 2**64 - 1, 2), part + part,
                    part + struct.pack("<BII", 2, 65, 0), part + struct.pack("<BII", 2, 64, 2**32 - 1),
                    part + struct.pack("<B4I", 2, 64, 1, 64, 7), part + struct.pack("<B6I", 2, 64, 2, 5, 5, 7, 7),
                    part + struct.pack("<BI", 3, 64) + bytes(255)):
        check(b"a batch from rank 0" in Raw(host).begin().batch(records), f"{records.hex()} is taken")
    rank = Raw(host).begin()
    base = rank.fds[0]
    harms: List[Callable[[], Any]] = [lambda: os.pwrite(base, b"x", 0), lambda: os.ftruncate(base, 0), lambda: mmap.mmap(base, 0)]
    for harm in harms:
        with suppress(OSError):
            harm()
            check(False, "a rank can change the base")
    host.fleet.tools.refused(1, "is being published", "seed", "publish", str(host.fleet.root / "v0"))
    rank.batch(part + struct.pack("<BII", 2, 63, 0))
    check(b"before it had sent all of b" in rank.ask(232, 1), "half a part is taken")


def lying_owners(host: Host, w: Weights) -> None:
    """The rank claims that b becomes something else, gets its old bits, and then sends no body, or a bad one."""
    def before_bodies() -> Raw:
        rank = Raw(host).begin(owns=True)
        rank.batch(struct.pack("<BI6Q", 4, 1, 0, 64, 1, 2, 3, 4))
        check(len(rank.ask(232, 1)) > 256, "a wrong claim does not bring the old bits")
        rank.ask(231, 0)
        rank.ask(232, 1)
        return rank

    def tile(number: int, size: int) -> bytes:
        return struct.pack("<B7I2Q", 7, 0, number, size, 1, 0, 0, 0, 0, 0)

    check(b"a batch from rank 0" in Raw(host).begin(owns=True).batch(struct.pack("<BIQQBI", 1, 1, 0, 64, 3, 64) + bytes(256)),
          "a rank that owns tiles may send plain bits")
    check(b"the tiles of b do not add up" in before_bodies().ask(232, 1), "a version without its changed tile is taken")
    for records in (tile(1, 6), tile(0, 262), tile(0, 6) + struct.pack("<BI", 8, 7) + bytes(7),
                    *(tile(0, 6) + struct.pack("<BIB", 8, 6, mode) + bytes(5) for mode in range(6))):
        check(b"a batch from rank 0" in before_bodies().batch(records), f"{records.hex()} is taken")


def strangers(host: Host, w: Weights) -> None:
    with refused("secret"):
        Publisher(**{**from_afar(host), "secret": secret(host.fleet.root / "another")})
    host.await_log("event=trainer_refused", "address=")
    with refused("on the daemon's host"):
        Publisher("new", checkpoint=host.fleet.root / "elsewhere", **from_afar(host))
    greeting = b"GWRANK1\0" + os.urandom(32)
    for noise in (os.urandom(40), b"GWRANK1\0" + bytes(32), greeting + struct.pack("<I", 2049), greeting + bytes(20)):
        with socket.create_connection((host.address, PORT), 8) as s:
            s.sendall(noise)
            check(len(s.makefile("rb").read()) == 40, "a stranger is answered")
    with ExitStack() as stack:
        silent = [stack.enter_context(socket.create_connection((host.address, PORT), 8)) for _ in range(300)]
        Publisher(**from_afar(host)).close()
        check(len(silent[0].makefile("rb").read()) == 40, "strangers pile up")


def full_disk(host: Host, w: Weights) -> None:
    faults = host.fleet.root / "faults"
    faults.write_bytes(bytes(32))
    host.stop()
    host.before = ["env", f"LD_PRELOAD={BUILD / 'tests/e2e/.libs/faults.so'}", f"GW_FAULTS={faults}"]
    host.set("publish", base="file")
    host.start()
    with faults.open("r+b") as f:
        for tensors in (w.step(0.5), {}):  # while changes come, and when the patch is written
            with refused("no space"), Publisher().version(partial=True) as v:
                os.pwrite(f.fileno(), b"\1", 8)
                v.put_all(tensors)
            os.pwrite(f.fileno(), b"\0", 8)


def rotten_scratch(host: Host, w: Weights) -> None:
    """A new bit changes on the disk, while the rest of its tensor is waited for."""
    host.restart()  # This process was a rank of other jobs, which the daemon would take for twins of this one.
    first, second = Raw(host, ranks=2).begin(), Publisher(rank=1, ranks=2)
    path = host.state / "publish" / POLICY / "scratch-changes"
    first.batch(struct.pack("<BI4QBI", 1, 0, 0, 200, 0, 400, 3, 80000) + (w["a"][:200] + 1).tobytes())
    first.s.send(frame(232, 1))
    host.fleet.wait("changes are on the disk", 30, lambda: path.stat().st_size > 200_000)
    with path.open("r+b") as f:
        os.pwrite(f.fileno(), bytes([path.read_bytes()[-1] ^ 1]), path.stat().st_size - 1)
    with refused("cannot"), second.version(partial=True) as v:
        v.put("a", w["a"][200:], (200, 0))


def rotten_base(host: Host, w: Weights) -> None:
    """It is a file by now, which its owner can get at."""
    path = f"/proc/self/fd/{Raw(host).begin().fds[0]}"
    os.chmod(path, 0o600)
    with open(path, "r+b") as f:
        f.write(b"rot")
    check(b"the base checkpoint was modified" in Raw(host).begin().ask(232, 0), "a damaged base is used")


def hung_daemon(host: Host, w: Weights) -> None:
    p = Publisher(timeout=0.5)
    host.process.send(signal.SIGSTOP)
    with refused("timed out"):
        p.publish(w)
    host.process.send(signal.SIGCONT)


def kills(host: Host, w: Weights, island: Island, times: int) -> None:
    p = Publisher()
    for _ in range(times):
        p.publish(w.step())
        began = time.monotonic()
        number = p.publish(w.step()).version + 1
        took = time.monotonic() - began
        with ThreadPoolExecutor(1) as pool:
            step = pool.submit(p.publish, w.step())
            time.sleep(random.uniform(0, took))
            host.kill()
            host.start()
        done = step.result()
        check(done.version == number and not done.already, f"version {number} was published as {done}")
        check(p.publish(w, number).already, "other bits were published than were put")
    island.equals(number, w)
    print(f"{times} kills of the daemon, and each step was published once")


def back_pressure(host: Host) -> None:
    """More changes than the ring holds, and more tensors than one message lists. A folder tells what was published."""
    w = Weights({"large": ("I64", (1 << 20,)), **{f"small.{i}": ("U8", (3,)) for i in range(600)}})
    Publisher("large", checkpoint=w.save(host.fleet.root / "large")).close()
    for where in ({}, from_afar(host)):
        w.step()["large"] = w.rng.integers(0, 2**64, 1 << 20, "u8")
        with Publisher(**where) as p:
            with p.version(wait=False, background=True) as v:
                host.process.send(signal.SIGSTOP)
                v.put_all(w)
            host.process.send(signal.SIGCONT)
        check(host.publish(POLICY, w.save(host.fleet.root / "large"))["already"], "other bits were published than were put")
    with refused("closed"), Publisher(timeout=2).version() as v:
        v.put("large", ~w["large"])
        host.stop()
    host.start()
    print("a put does not wait for a slow daemon; one that is stopped in the middle ends in order")


def test() -> None:
    with trainer_host() as host:
        w = Weights(SPECS)
        good = Publisher(checkpoint=w.save(host.fleet.root / "v0"))
        island = Island(host)
        cases = (misfits, two_ranks, late_and_dead, reconnecting, liars, lying_owners, strangers, hung_daemon, rotten_scratch,
                 full_disk, rotten_base)
        for number, case in enumerate(cases, 1):
            case(host, w.step())
            check(good.publish(w.step()).version == number, f"{case.__name__}: something was published")
            island.equals(number, w)
            print(f"{case.__name__}: refused, and the next version is right")
        kills(host, w, island, int(os.environ.get("PUT_KILLS", "8")))
        host.fleet.wait("scratch files are gone", 10, lambda: not list((host.state / "publish" / POLICY).glob("scratch-*")))
        island.host.stop()
        back_pressure(host)


if __name__ == "__main__":
    main(test)
