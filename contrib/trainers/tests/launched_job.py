"""The job that test_launchers.py gives to a launcher. Its two ranks publish without version numbers or barriers.

A rank reports each stage that it reaches to the test's socket, and goes on only when the test permits that.
Usage: launched_job.py SOCKET torchrun | srun | ray | ray-ranks
"""

import functools
import itertools
import json
import os
import signal
import socket
import sys
from pathlib import Path

import numpy as np

import godwit

RANKS, NAMES, SHAPE = 2, ("a", "b", "c", "d"), (4, 4)
LAUNCHERS_VARIABLES = ("TORCHELASTIC_", "SLURM_", "RAY_JOB", "RAY_RAYLET", "RANK", "WORLD_SIZE")


def weights(job, step):
    return dict.fromkeys(NAMES, np.full(SHAPE, 100 * job + step, "f4"))


class Director:
    def __init__(self, path, rank):
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(path)
        self.lines = connection.makefile("rwb", buffering=0)
        self.report(rank=rank, pid=os.getpid(), parent=os.getppid(), session=os.getsid(0),
                    variables={name: value for name, value in os.environ.items() if name.startswith(LAUNCHERS_VARIABLES)})
        self.job = int(self.lines.readline())

    def report(self, **members):
        self.lines.write(json.dumps(members).encode() + b"\n")

    def reach(self, stage, **members):
        self.report(stage=stage, **members)
        if self.lines.readline() != b"go\n":
            raise RuntimeError("the test makes this rank fail")


def publish_plainly(director, rank):
    with godwit.Publisher(rank=rank, ranks=RANKS) as publisher:
        director.reach("connected")
        for step in itertools.count(1):
            with publisher.version(wait=False) as version:
                first, second = list(weights(director.job, step).items())[rank::RANKS]
                director.reach("begun")
                version.put(*first)
                director.reach("half put")
                version.put(*second)
            director.reach("ended")
            director.reach("answered", version=publisher.wait().version)


def publish_with_ranks(director, rank, directory):
    import torch
    import torch.distributed as dist

    from godwit_trainers.ranks import Ranks

    def tensors(step):
        director.reach("begun")
        for name, values in weights(director.job, step).items():
            if name == NAMES[len(NAMES) // 2]:
                director.reach("half put")
            yield name, torch.from_numpy(values)

    dist.init_process_group("gloo", init_method=f"file://{directory}/group-{director.job}", rank=rank, world_size=RANKS)
    ranks = Ranks()
    director.reach("connected")
    for step in itertools.count(1):
        ranks.publish(tensors(step))
        director.reach("ended")
        director.reach("answered", version=ranks.wait().version)


def work(path, rank, uses_ranks=False):
    publish = functools.partial(publish_with_ranks, directory=Path(path).parent) if uses_ranks else publish_plainly
    if uses_ranks:
        import godwit_trainers.ranks  # noqa: F401  It takes seconds, which must not decide which rank is ahead.
    director = Director(path, rank)
    director.reach("started")
    try:
        publish(director, rank)
    except Exception as error:
        director.report(error=f"{type(error).__name__}: {error}")
        raise


def drive_ray(path, uses_ranks):
    """Like Ray Train, it replaces all actors when one has failed."""
    import ray

    @ray.remote(num_cpus=1)
    class Worker:
        def train(self, rank):
            work(path, rank, uses_ranks)

    ray.init()
    while True:
        actors = [Worker.remote() for _ in range(RANKS)]
        ray.wait([actor.train.remote(rank) for rank, actor in enumerate(actors)])
        for actor in actors:
            ray.kill(actor)


def main(path, launcher):
    if launcher == "srun":
        work(path, int(os.environ["SLURM_PROCID"]))
    elif launcher != "torchrun":
        drive_ray(path, launcher == "ray-ranks")
    elif (rank := int(os.environ["RANK"]) - (int(os.environ["WORLD_SIZE"]) - RANKS)) >= 0:  # The last workers publish.
        work(path, rank)
    else:
        signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
