#!/usr/bin/python3
"""Weights in GPU memory, over the driver of tests/apply: however an engine holds them, versions follow, kills leave the old or
the new one whole, and what cannot be opened by the daemon is read and written by the engine side. SEED=N replays the kills."""

from __future__ import annotations

import ctypes
import os
import random
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

sys.dont_write_bytecode = True
from sanitizer import preload_runtime

preload_runtime(Path(os.environ.get("top_builddir", "."), ".libs/libgodwit.so"))  # WITH_GPU must not inherit the preloading.
from harness import BUILD, SERIES, DemoEngine, Host, digest, godwit, pack, standalone_host, tell, until

SEED = int(os.environ.get("SEED", str(random.randrange(1 << 32))))
KILLS = int(os.environ.get("KILLS", "4"))
KINDS = ("gpu", "mapped", "private")
PATCHES: dict[tuple[int, int], Path] = {}
DIGESTS: dict[int, str] = {}


def patch(old: int, new: int) -> Path:
    if (old, new) not in PATCHES:
        PATCHES[old, new] = WORK / f"p{old}-{new}"
        godwit("diff", SERIES / f"v{old}", SERIES / f"v{new}", "-o", PATCHES[old, new])
    return PATCHES[old, new]


def computes(engine: DemoEngine, version: int) -> None:
    """Two ranks, always."""
    if version not in DIGESTS:
        DIGESTS[version] = digest(SERIES / f"v{version}", 2)
    got = engine.ask("gen 1")
    assert got.get("version") == version and got["digest"] == DIGESTS[version], (version, got)


def versions_follow(kind: str) -> None:
    with standalone_host(gpu=True) as host:
        engine = host.start_engine(SERIES / "v0", 2, memory=kind).ready()
        host.apply(patch(0, 1), 0, 1)
        computes(engine, 1)
        host.apply(patch(1, 2), 1, 2, "--stage-only")
        host.apply(patch(2, 3), 2, 3)
        computes(engine, 3)
        s = host.engine_status()
        print(f"    pause {s['last_pause_ms']:.2f} ms, apply {s['last_apply_ms']:.2f} ms, {s['last_records']} places")
        godwit("scrub", "--run", host.sockets)
        host.apply(patch(3, 0), 3, 0)
        computes(engine, 0)
        assert engine.process.stop(60) == 0
        until("detach", lambda: host.engine_status()["state"] == "detached")
        # Nothing of the engine's is held any more: the next one finds the daemon as the first did.
        computes(host.start_engine(SERIES / "v1", 2, memory=kind).ready(), 1)
        assert host.process.stop(60) == 0, host.process.text()


def kills(kind: str, rng: random.Random) -> None:
    """The daemon dies while lists are made, handed over and written: the engine side puts GPU memory right by itself."""
    with standalone_host(gpu=True) as host:
        engine = host.start_engine(SERIES / "v0", 2, memory=kind).ready()
        version = moved = 0
        for n in range(KILLS):
            to = (version + 1) % 4
            pauses = engine.process.text().count(": pause")
            patch(version, to)
            asking = host.apply_in_background(patch(version, to), version, to)
            until("a pause", lambda: engine.process.text().count(": pause") > pauses)
            time.sleep(rng.random() * 0.12)
            host.process.kill()
            asking.wait(60)
            got = int(engine.ask("gen 1")["version"])
            assert got in (version, to), (n, got)
            moved += got == to
            computes(engine, got)
            version = got
            host.start()
            host.serving(version)
        print(f"    {KILLS} daemons killed in a pause, {moved} with the new version decided")


def engine_ends(kind: str) -> None:
    with standalone_host(gpu=True) as host:
        for _ in range(3):
            engine = host.start_engine(SERIES / "v0", 2, memory=kind).ready()
            asking = host.apply_in_background(patch(0, 1), 0, 1)
            until("a pause", lambda: ": pause" in engine.process.text())
            engine.process.kill()
            asking.wait(60)
            until("detach", lambda: host.engine_status()["state"] == "detached")
        computes(host.start_engine(SERIES / "v1", 2, memory=kind).ready(), 1)


def without_a_gpu() -> None:
    """A daemon that cannot open the memory says so, and the engine side reads and writes instead."""
    with standalone_host() as host:
        engine = host.start_engine(SERIES / "v0", 2, memory="gpu").ready()
        host.apply(patch(0, 1), 0, 1)
        computes(engine, 1)


def damage_is_found(kind: str) -> None:
    with standalone_host(gpu=True) as host:
        engine = host.start_engine(SERIES / "v0", 2, memory=kind).ready()
        files = [f for f in Path(f"/proc/{engine.process.pid}/fd").iterdir() if "memfd:device" in os.readlink(f)]
        largest = max(files, key=lambda f: f.stat().st_size)
        fd = os.open(largest, os.O_RDWR)
        at = largest.stat().st_size // 2
        os.pwrite(fd, bytes([os.pread(fd, 1, at)[0] ^ 1]), at)
        os.close(fd)
        assert "tensor model." in godwit("scrub", "--run", host.sockets, ok=(4, 6)).stderr
        assert engine.ask("gen 1", may_fail=True) == {"error": "poisoned"}


def death_is_no_damage() -> None:
    """The engine reads its own memory for the scrub, and dies while the daemon waits for its answer."""
    with standalone_host(gpu=True) as host:
        engine = host.start_engine(SERIES / "v0", 2, memory="private").ready()
        for _ in range(KILLS):
            engine.process.send(signal.SIGSTOP)
            threading.Timer(0.2, engine.process.send, [signal.SIGKILL]).start()
            host.call("scrub", ok=range(1, 9))
            until("detach", lambda: host.engine_status()["state"] == "detached")
            engine.process.kill()
            engine = host.start_engine(SERIES / "v0", 2, memory="private").ready()
        assert not host.log_has("event=engine_poisoned") and not host.log_has("event=scrub_failed"), host.process.text()


def refusal(host: Host, apply: int, segments: list[tuple[list[object], list[int]]]) -> str:
    """Why an engine is refused that says it has a tensor in these segments."""
    hello = [192, 1, "liar", "", "", "", 1, 1, WORK.name.encode().ljust(16)[:16], 0, 1, apply, bytes(16), 0,
             False, 0, bytes(32), 0, False, "", False, False, False, ""]
    rest: list[list[object]] = [[194, [["t", 12, (8).to_bytes(8, "little")]]], [195, [[0, 0, 0, 16, 2, 1, 8, 0, 0, 8]]],
                                [197, len({s[0][0] for s in segments}), 1, 1, 0]]
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as s:
        s.settimeout(30)
        s.connect(str(host.sockets / "godwitd.sock"))
        socket.send_fds(s, [pack(hello)], [])
        for segment, fds in segments:
            socket.send_fds(s, [pack([193, *segment])], fds)
        for frame in rest:
            socket.send_fds(s, [pack(frame)], [])
        while (answer := s.recv(1 << 17)) and b"\xcc\xd9" in answer[:8]:
            pass  # eng_reader, whose descriptors are dropped: nobody will answer there
        return answer.decode(errors="replace")


def handle(size: int) -> bytes:
    """Of GPU memory of this process."""
    cuda = ctypes.CDLL(str(BUILD / "tests/apply/.libs/libcuda.so.1"))
    context, address, raw = ctypes.c_void_p(), ctypes.c_uint64(), ctypes.create_string_buffer(64)
    assert not cuda.cuInit(0) and not cuda.cuDevicePrimaryCtxRetain(ctypes.byref(context), 10)
    assert not cuda.cuCtxPushCurrent_v2(context) and not cuda.cuMemAlloc_v2(ctypes.byref(address), ctypes.c_size_t(size))
    assert not cuda.cuIpcGetMemHandle(raw, address)
    return raw.raw


def lies_are_refused() -> None:
    gpu, other, real = bytes([10]) * 16, bytes([99]) * 16, handle(8192)
    memory = os.memfd_create("x")
    os.ftruncate(memory, 8192)  # on the first GPU, as the driver of these tests has it
    with standalone_host(gpu=True) as host:
        cases: list[tuple[str, int, list[tuple[list[object], list[int]]]]] = [
            ("segment 0: CUDA: opening another process's memory failed", 1, [([0, 2, 4096, gpu, 0, 8192, b"x" * 64], [])]),
            ("not among the 2 visible", 1, [([0, 2, 4096, other, 0, 8192, b"x" * 64], [])]),
            ("handle of the wrong size (0 bytes)", 1, [([0, 2, 4096, gpu, 0, 8192], [])]),
            ("extends beyond its allocation", 1, [([0, 3, 4096, gpu, 4097, 8192], [memory])]),
            ("wrong number of file descriptors (0)", 1, [([0, 3, 4096, gpu, 0, 8192], [])]),
            ("smaller than the 12288 bytes", 1, [([0, 3, 4096, gpu, 0, 12288], [memory])]),
            ("not on the device that was declared", 1, [([0, 3, 4096, bytes([11]) * 16, 0, 8192], [memory])]),
            ("it overlaps segment 0", 1, [([0, 2, 4096, gpu, 0, 8192, real], []), ([1, 2, 4096, gpu, 4000, 8192, real], [])]),
            ("in an allocation of 8192", 1, [([0, 3, 4096, gpu, 0, 8192], [memory]), ([0, 3, 4096, gpu, 0, 8192], [memory])]),
            ("all on one GPU", 1, [([0, 4, 4096, gpu], [])]),
            ("closed by the other side", 2, [([0, 4, 4096, gpu], [])]),
        ]
        for text, apply, segments in cases:
            got = refusal(host, apply, segments)
            assert text in got, (text, got)
        host.start_engine(SERIES / "v0", 2, memory="gpu").ready()
    os.close(memory)


def main() -> None:
    rng = random.Random(SEED)
    print(f"SEED={SEED}")
    stories: list[tuple[str, Callable[[], None]]] = []
    for kind in KINDS:
        stories += [(f"{kind}: versions follow", lambda kind=kind: versions_follow(kind)),
                    (f"{kind}: daemon kills", lambda kind=kind: kills(kind, rng)),
                    (f"{kind}: the engine ends", lambda kind=kind: engine_ends(kind)),
                    (f"{kind}: damage is found", lambda kind=kind: damage_is_found(kind))]
    stories += [("a daemon without a GPU", without_a_gpu), ("lies are refused", lies_are_refused),
                ("an engine's death is no damage", death_is_no_damage)]
    tell(stories)


if __name__ == "__main__":
    import tempfile

    with tempfile.TemporaryDirectory(prefix="gw-e2e-") as work:
        WORK = Path(work)
        main()
