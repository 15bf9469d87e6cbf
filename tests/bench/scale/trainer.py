"""The part `patch`, which measures the trainer's daemon and the daemon that receives from it."""
import logging
import mmap
import os
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

import budget
import godwit
import phases
from blocks import Block, Tensors, write_checkpoint
from harness import POLICY, Fleet
from harness.publishing import PORT, from_afar, secret
from model import PATIENCE
from processes import Group, forked, thread_times, thread_times_since, wait_until_idle
from results import GB, result
from scripted_ranks import ScriptedRanks
from serving import use_defaults
from zero_model import ZeroModel, block_steps

MAPPED_WRITERS = 8  # We assume that no more threads than these gain from copying into one file's mapping.
MADV_POPULATE_WRITE = 23
logging.getLogger("godwit").setLevel(logging.ERROR)  # Ranks would warn of the tensors that do not change.


def start_trainer(fleet: Fleet) -> None:
    use_defaults(host := fleet.trainer)
    host.set("limits", workers=str(budget.CORES))
    host.set("publish", listen=f"{host.address}:{PORT}", secret=str(secret(fleet.root / "secret")))
    fleet.start_first(host)


@contextmanager
def begun(tensors: Tensors) -> Iterator[Fleet]:
    """A trainer's host has published the tensors from a directory."""
    with Fleet() as fleet:
        start_trainer(fleet)
        fleet.trainer.command("seed", "publish", write_checkpoint(fleet.root / "base", tensors), "--version", 0, timeout=PATIENCE)
        yield fleet


def idle_rank(fleet: Fleet, number: int) -> AbstractContextManager[Group]:
    """It holds nothing, and so shows what the number of tensors costs every rank."""
    def serve(_: int, pipe: Connection) -> None:
        publisher = godwit.Publisher(rank=number, ranks=number + 1, timeout=PATIENCE, progress=False, **from_afar(fleet.trainer))
        pipe.send(None)
        while True:
            (version,), start = pipe.recv(), time.process_time()
            with publisher.version(version, background=True):
                pass
            pipe.send(time.process_time() - start)

    return forked(1, serve)


def bytes_written(pid: int) -> int:
    """It counts calls of write, but not what is copied through a mapping."""
    return int(dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())["wchar"])


def copying_seconds(path: Path, size: int) -> float:
    """Linux lets one thread at a time write to a file."""
    piece, copying = os.urandom(1 << 20), 0.0
    with open(path, "w+b", 0) as file:
        file.truncate(size)
        for at in range(0, size, len(piece)):
            os.pread(file.fileno(), len(piece), at)  # That allocates the pages, which a daemon's threads do all at once.
            start = time.thread_time()
            file.write(piece)
            copying += time.thread_time() - start
    return copying


def mapped_copying_seconds(path: Path, size: int) -> float:
    """It makes the calls of src/io/os/files/mapped_writer.c, for pages that a read has allocated."""
    piece, copying = os.urandom(1 << 20), 0.0
    with open(path, "w+b", 0) as file:
        os.posix_fallocate(file.fileno(), 0, size + len(piece))
        with mmap.mmap(file.fileno(), 0) as mapping:
            for at in range(0, size, len(piece)):
                os.pread(file.fileno(), len(piece), at)
                start = time.thread_time()
                mapping.madvise(MADV_POPULATE_WRITE, at, len(piece))
                mapping[at:at + len(piece)] = piece
                mapping.madvise(mmap.MADV_DONTNEED, at, len(piece))
                copying += time.thread_time() - start
    return copying


def patch(block: Block, name: str, share: float) -> budget.Seconds:
    """A first step changes nothing, and makes the daemon load its tables. The host that receives has no engine."""
    count = max(1, round(share * block.target.blocks))
    model, rank_count = ZeroModel(block, count), min(count, block.target.ranks)
    with Fleet() as fleet:
        start_trainer(fleet)
        fleet.trainer.stop()
        model.store_as_published(fleet.trainer)
        fleet.trainer.start()
        host = fleet.add_host("island", fleet.trainer.region, "island")
        use_defaults(host)
        host.set("serve", relay=POLICY)
        host.join(fleet.trainer)
        with idle_rank(fleet, rank_count) as idle:
            ranks = ScriptedRanks(fleet.trainer, model, rank_count)
            for version, step in (1, None), (2, block_steps(block)[1]):
                wait_until_idle(fleet.trainer.process.pid, host.process.pid)
                before, trainer_before = thread_times(host.process.pid), thread_times(fleet.trainer.process.pid)
                idle.pipes[0].send((version,))
                written_before, received_before = bytes_written(fleet.trainer.process.pid), bytes_written(host.process.pid)
                intake = ranks.publish(version, step)
                written = bytes_written(fleet.trainer.process.pid) - written_before
                observing = dict(thread_times_since(fleet.trainer.process.pid, trainer_before)).get("gw-fs-observer", 0)
                (every_rank,) = idle.answers()
                fleet.wait("the island has the step", PATIENCE, partial(host.holds, POLICY, version), 0.5)
        threads, received = thread_times_since(host.process.pid, before), bytes_written(host.process.pid) - received_before
        entry = fleet.trainer.json("ledger", "--version", 2, ok=(0, 4, 8))["versions"][0]
        for daemon in fleet.hosts:  # The trainer's would go on to derive an anchor.
            daemon.kill()
        scratch, written = fleet.root / "written", min(written, entry["patch_bytes"])
        copying = copying_seconds(scratch, written)
        mapped = mapped_copying_seconds(scratch, entry["patch_bytes"] - written)
        received = min(received, entry["patch_bytes"])
        storing = copying_seconds(scratch, received)
        storing += mapped_copying_seconds(scratch, entry["patch_bytes"] - received) / MAPPED_WRITERS
    own = [phase for phase in phases.recorded(entry, phases.TRAINER) if phase["name"] != "advancing"]
    cpu, serial = (sum(phase[key] for phase in own) / 1e3 - observing for key in ("cpu_ms", "serial_ms"))
    lanes = sum(seconds for thread, seconds in threads if thread.startswith("gw-lane"))
    others = [seconds for thread, seconds in threads if not thread.startswith("gw-lane")]
    result("patch.publishing", cpu, "core_s", model=name, gb=entry["patch_bytes"] / GB, tensors=count * len(model.block),
           idle_rank=every_rank, intake_s=intake.serial + intake.span, copying_s=copying, mapped_s=mapped,
           **{f"serial_{phase['name']}": phase["serial_ms"] / 1e3 for phase in own})
    result("patch.receiving", lanes + sum(others), "core_s", model=name, lanes=lanes, busiest_other_thread=max(others),
           writing_s=storing)
    # The pool hashes in the round in which it writes. It also hashes the tensor table in that round.
    stored = next(phase for phase in own if phase["name"] == "storing")
    beside_writing = (stored["serial_ms"] + (stored["cpu_ms"] - stored["serial_ms"]) / budget.CORES) / 1e3
    writing = max(beside_writing, copying + mapped / MAPPED_WRITERS)
    # The daemon takes each batch of bodies while the next ones travel, and the budget counts their whole way as `collecting`.
    beside_collecting = min(intake.serial + intake.span - observing, count * block.patch_bytes / budget.TRAINER_BYTES_PER_S)
    publishing = every_rank + serial + (cpu - serial) / budget.CORES - beside_writing - beside_collecting
    seconds = {"publishing": publishing, "writing": writing,
               "durable": entry["patch_bytes"] / budget.DISK_BYTES_PER_S,  # The trainer's answer follows the head by this time.
               "receiving": max(lanes / budget.LANE_THREADS, *others, storing)}
    return {item: value * block.target.blocks / count for item, value in seconds.items()}
