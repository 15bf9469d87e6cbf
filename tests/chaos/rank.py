"""One of the ranks of a trainer. It reads orders from standard input, one JSON object a line, and answers each with a line.

Usage: rank.py RANK RANKS PUBLISHER-OPTIONS [RENDEZVOUS-FILE]
With the file it publishes through godwit_trainers, which needs PyTorch. With the option `driver`, it puts from that emulated GPU.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import socket
import sys
import time
from pathlib import Path

import godwit
import numpy as np
from godwit.demo.model import list_tensors

RANK, RANKS, OPTIONS = int(sys.argv[1]), int(sys.argv[2]), json.loads(sys.argv[3])
CACHE_BYTES = 1 << 20  # It holds only some of a rank's share in bf16.


def cut_connections():
    for descriptor in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if os.readlink(f"/proc/self/fd/{descriptor}").startswith("socket:"):
                with socket.socket(fileno=os.dup(int(descriptor))) as connection:
                    if connection.family != socket.AF_UNIX:
                        connection.shutdown(socket.SHUT_RDWR)


class Slices:
    """Each rank holds the parts that the order gives it."""

    def __init__(self):
        options, self.on_gpu = dict(OPTIONS, rank=RANK, ranks=RANKS), "driver" in OPTIONS
        if self.on_gpu:
            from gpu_trainer import Driver, GpuPublisher  # The released package lacks what it imports.

            self.publisher = GpuPublisher(Driver(options.pop("driver")), CACHE_BYTES, **options)
        else:
            self.publisher = godwit.Publisher(**options)

    @contextlib.contextmanager
    def putting(self):
        """Now and then, the trainer has used the cache for something else."""
        if not self.on_gpu:
            yield
            return
        if random.random() < 0.2:
            self.publisher.driver.write(self.publisher.cache + random.randrange(CACHE_BYTES // 2), random.randbytes(CACHE_BYTES // 4))
        with self.publisher.one_call():
            yield
        print(self.publisher.counts, file=sys.stderr, flush=True)

    def hand_over(self, tensors, order, **flags):
        with self.publisher.version(order["number"], wait=False, **flags) as version, self.putting():
            for i, (name, bits) in enumerate(tensors.items()):
                if order["dies"] == RANK and i == len(tensors) // 2:
                    os.kill(os.getpid(), signal.SIGKILL)
                if box := order["boxes"][name][RANK]:
                    part = bits[tuple(slice(*span) for span in box)]
                    peak = order["peaks"].get(name) if part.size < bits.size else None
                    version.put(name, np.ascontiguousarray(part), [first for first, _ in box], peak=peak)


class Replicas:
    """Each rank holds every tensor, and the hook divides the work."""

    def __init__(self):
        import torch.distributed as dist
        from godwit_trainers.ranks import Ranks

        if not dist.is_initialized():
            os.environ["GLOO_SOCKET_IFNAME"] = "lo"  # The machine's name may mean nothing in this network namespace.
            dist.init_process_group("gloo", f"file://{sys.argv[4]}", rank=RANK, world_size=RANKS)
        self.publisher = Ranks(**OPTIONS)

    def hand_over(self, tensors, order, **flags):
        import torch

        self.publisher.publish({name: torch.from_numpy(bits.view("i2")).view(torch.bfloat16) for name, bits in tensors.items()},
                               order["number"], **flags)


def read(directory, names):
    """`names` has pairs of the name under which the trainer holds a tensor, and its name in the directory."""
    stored, tensors = {tensor.name: tensor for tensor in list_tensors(Path(directory))}, {}
    for held, name in names:
        memory = np.empty(stored[name].size, np.uint8)
        stored[name].read_into(memory)
        tensors[held] = stored[name].elements(memory)
    return tensors


trainer = None
for line in sys.stdin:
    order = json.loads(line)
    try:
        trainer = trainer or (Replicas if len(sys.argv) > 4 else Slices)()
        if not order:  # It was only to connect.
            print("{}", flush=True)
            continue
        tensors = read(order["directory"], order["names"][RANK])
        trainer.hand_over(tensors, order, partial=order["partial"], rewind=order["rewind"], **order["flags"])
        if order["then"] == "die":
            os.kill(os.getpid(), signal.SIGKILL)
        if order["then"] == "reset":
            cut_connections()
        if order["then"] != "wait":  # The next step of training overwrites the weights.
            for bits in tensors.values():
                bits[...] = 0
            time.sleep(0.02)
        if order["then"] == "exit":
            break
        trainer.publisher.wait()
        del tensors
        print("{}", flush=True)
    except (godwit.GodwitError, RuntimeError, ValueError) as error:
        print(json.dumps({"error": str(error), "has_publisher": bool(trainer)}), flush=True)
