"""A trainer's ranks on the remote path, each in a forked process: sharded_ranks.py OPTIONS LAYOUT COUNT IDLE V0 V1.

The last IDLE of the COUNT ranks hold nothing. The program prints the ranks' process IDs. For each line of standard input, which
has a version number and a flag for a rewind, it then publishes that version and prints what each rank has measured.
All of this is JSON. The ranks' weights are the mapped files.
"""
import gc
import inspect
import json
import math
import multiprocessing
import os
import re
import signal
import socket
import struct
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import numpy as np
from sanitizer import preload_runtime

import example
from godwit import Publisher
from procs import LIBC, PR_SET_PDEATHSIG

sys.path.append(str(Path(__file__).parents[3] / "contrib/trainers/godwit_trainers"))
import _ownership  # noqa: E402

EXPERT = re.compile(r"\.experts\.(\d+)\.")
TCP_BYTES = struct.Struct("120xQQ")  # These are tcpi_bytes_acked and tcpi_bytes_received in Linux's struct tcp_info.
Part = tuple[str, Any, tuple[int, ...] | None]


def shares(folder: str, layout: str, count: int) -> list[list[Part]]:
    """With `experts`, each expert is whole on one rank. With `rows`, every tensor is cut as FSDP2 cuts it, and then
    moved as the hooks move it."""
    owners = _ownership.Owners()
    parts: list[list[Part]] = [[] for _ in range(count)]
    for name, _, shape, stored in example.checkpoint(Path(folder)):
        bits = np.ndarray(shape, f"u{len(stored) // math.prod(shape)}", stored)
        if layout == "experts":
            parts[int(EXPERT.findall(name)[0]) % count].append((name, bits, None))
        else:
            rows = -(-len(bits) // count)
            held = [[((first, min(first + rows, len(bits))), *((0, n) for n in shape[1:]))] for first in range(0, len(bits), rows)]
            axis = int(name.endswith(("o_proj.weight", "down_proj.weight")))
            moved = owners.assign(_ownership.Holdings(bits.shape, held), axis, shape[axis] // math.gcd(shape[axis], 16), name)
            for rank, box in moved or enumerate(boxes[0] for boxes in held):
                parts[rank].append((name, bits[tuple(slice(*edges) for edges in box)], tuple(first for first, _ in box)))
    return parts


def traffic() -> dict[str, int]:
    """The bytes that this process's TCP connections have carried since they were opened."""
    counts = []
    for fd in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{fd}").startswith("socket:"):
                with socket.socket(fileno=os.dup(int(fd))) as connection:
                    counts.append(TCP_BYTES.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_BYTES.size)))
    return {"sent": sum(count[0] for count in counts), "received": sum(count[1] for count in counts)}


def run_rank(options: dict[str, Any], sides: list[list[Part]], pipe: Connection) -> None:
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    for side in sides:
        for _, bits, _ in side:
            if bits.size > 2048:
                bits[..., ::2048].max()  # A trainer's weights cause no page faults.
    publisher = Publisher(timeout=1800, progress=False, **options)
    background = {"background": True} if "background" in inspect.signature(publisher.version).parameters else {}
    pipe.send(os.getpid())
    while True:
        number, rewind = pipe.recv()
        wall, cpu = time.perf_counter(), time.process_time()
        with publisher.version(number, wait=False, rewind=rewind, **background) as version:
            for part in sides[number % 2]:
                version.put(*part)
        call = {"blocked": time.perf_counter() - wall, "blocked_cpu": time.process_time() - cpu}
        publisher.wait()
        pipe.send(call | traffic())


def main(options: dict[str, Any], layout: str, count: int, idle: int, folders: list[str]) -> None:
    gc.disable()  # A collection would walk the parts of all ranks, which a real rank does not have.
    sides, pipes = [shares(folder, layout, count - idle) + [[]] * idle for folder in folders], []
    gc.freeze()
    gc.enable()
    for rank in range(count):
        ours, theirs = multiprocessing.Pipe()
        arguments = options | {"rank": rank, "ranks": count}, [side[rank] for side in sides], theirs
        multiprocessing.get_context("fork").Process(target=run_rank, args=arguments, daemon=True).start()
        theirs.close()
        pipes.append(ours)
    print(json.dumps([pipe.recv() for pipe in pipes]), flush=True)
    for line in sys.stdin:
        for pipe in pipes:
            pipe.send(json.loads(line))
        print(json.dumps([pipe.recv() for pipe in pipes]), flush=True)


if __name__ == "__main__":
    preload_runtime(os.environ["GODWIT_LIBRARY"])
    main(json.loads(sys.argv[1]), sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), sys.argv[5:])
