"""The parts `exact` and `behind`, in which the real kernels apply two versions at once, and the weights are compared afterwards."""
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from typing import NamedTuple

import engine
import godwit
import trainer
from blocks import Block, write_checkpoint
from harness import GODWIT, POLICY, Fleet, Host, standalone_host
from harness.publishing import from_afar
from island import mean_work, wait_for
from model import PATIENCE, must_run
from processes import Group, forked, minus, wait_until_idle
from results import result

BLOCKS = 2


class Cost(NamedTuple):
    """Of the daemon and all workers, without the emulation."""

    cpu: float
    to_host: float
    on_bus: float


def cost_until(host: Host, workers: Group, version: int) -> Cost:
    """Waits for the version, and returns the cost since the previous call, or since the workers began to attach."""
    wait_for(host, version)
    wait_until_idle(host.process.pid, *workers.pids)
    readings = workers.ask("read", "end")
    workers.ask("read", "start")
    means = (mean_work(readings, threads, "start", "end") for threads in ("events", "background"))
    work = engine.Work(*(len(readings) * sum(values) for values in zip(*means)))
    return Cost(work.cpu + readings[0]["end"].daemon.cpu - readings[0]["start"].daemon.cpu, work.to_host,
                work.to_host + work.to_device)


def host_rank(fleet: Fleet, block: Block, count: int) -> AbstractContextManager[Group]:
    """It is asked for a version's number and its masters, which it publishes from host memory."""
    def serve(_: int, pipe: Connection) -> None:
        publisher = godwit.Publisher(keep=block.target.keep, timeout=PATIENCE, progress=False, **from_afar(fleet.trainer))
        pipe.send(None)
        while True:
            number, side = pipe.recv()
            publisher.publish({name: t.bits for name, t in block.target.repeated(block.masters[side], count).items()}, number)
            pipe.send(None)

    return forked(1, serve)


@contextmanager
def mesh(block: Block, count: int) -> Iterator[tuple[Group, Host]]:
    with trainer.begun(block.target.repeated(block.served[0], count)) as fleet, host_rank(fleet, block, count) as rank:
        host = fleet.add_island("island", fleet.trainer.region)
        host.join(fleet.trainer)
        fleet.wait("the island has a checkpoint", PATIENCE, (host.state / "checkpoints" / POLICY / "CURRENT").exists)
        yield rank, host


def attach_two_behind(host: Host, block: Block, count: int, layout: str) -> Cost:
    with engine.workers(host, block, count, layout, block.served[0]) as workers:
        cost = cost_until(host, workers, 2)
        workers.ask("verify", block.served[2])
    return cost


def exact(block: Block, layout: str, name: str) -> None:
    with mesh(block, 1) as (rank, host):
        for version in 1, 2:
            rank.ask(version, version)
            host.fleet.wait("the island has the step", PATIENCE, partial(host.holds, POLICY, version))
        cost = attach_two_behind(host, block, 1, layout)
    if cost.on_bus:
        result("gpu.to_host.two_versions", cost.to_host / block.bytes, "models", model=name)


def against_each_in_turn(block: Block, layout: str, name: str) -> None:
    with mesh(block, BLOCKS) as (rank, host):
        with engine.workers(host, block, BLOCKS, layout, block.served[0]) as workers:
            attaching = cost_until(host, workers, 0)
            rank.ask(1, 1)
            wait_for(host, 1)
            rank.ask(2, 2)
            in_turn = cost_until(host, workers, 2)
        host.fleet.wait("the engine has gone", PATIENCE, lambda: host.served() is None)
        joined = minus(attach_two_behind(host, block, BLOCKS, layout), attaching)
    folders = [write_checkpoint(block.root / layout / str(version), block.target.repeated(tensors, BLOCKS))
               for version, tensors in enumerate(block.served)]
    with standalone_host(folders[0]) as host, engine.workers(host, block, BLOCKS, layout, block.served[0]) as workers:
        cost_until(host, workers, 0)
        for version, options in (1, ["--stage-only"]), (2, []):
            must_run(GODWIT, "diff", folders[version - 1], folders[version], "-o", patch := host.fleet.root / f"to{version}")
            host.apply(patch, version - 1, version, "--timeout", f"{PATIENCE}s", *options)
        over_staged = cost_until(host, workers, 2)
        workers.ask("verify", block.served[2])
    for figure, cost in ("joined", joined), ("over_staged", over_staged):
        result(f"behind.{figure}.cpu", cost.cpu / in_turn.cpu, "of_each_in_turn", model=name, core_s=cost.cpu)
        if in_turn.on_bus:
            result(f"behind.{figure}.bus", cost.on_bus / in_turn.on_bus, "of_each_in_turn", model=name)
