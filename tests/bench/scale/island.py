"""The part `gpu`, in which an island stages and commits a step of a large model while the driver replays."""
import itertools
import re
import statistics
from typing import NamedTuple

import budget
import engine
from blocks import Block
from engine import Launch, Reading, Work
from harness import Host, standalone_host
from model import PATIENCE, must_run
from processes import Usage, minus, wait_until_idle
from results import GB, result
from zero_model import ZeroModel, block_steps, real_steps

HOST_COPY_BYTES = 8 << 30
Readings = list[dict[str, Reading]]


class Step(NamedTuple):
    readings: Readings
    launches: list[Launch]


def mean_work(readings: Readings, threads: str, start: str, end: str) -> Work:
    """The workers have equal shares, so their times differ only by noise."""
    return Work(*map(statistics.mean, zip(*(minus(getattr(r[end], threads), getattr(r[start], threads)) for r in readings))))


def background_seconds(readings: Readings, start: str, end: str) -> float:
    """The time of a worker's background threads, of which only the pools' tasks run side by side."""
    pooled = Usage(*map(statistics.mean, zip(*(minus(r[end].worker, r[start].worker) for r in readings))))
    return mean_work(readings, "background", start, end).cpu - pooled.tasks + pooled.parallel(budget.RANK_THREADS)


def seconds_from_engine(work: Work) -> float:
    """The time for which kernels keep the GPU from the engine. All of it counts, as it does for cooperative kernels."""
    return (work.decoder_work * budget.DECODER_WORK_S + work.surveyed / budget.GPU_BYTES_PER_S
            + work.accesses / budget.GPU_ACCESSES_PER_S)


def device_seconds(work: Work) -> float:
    return budget.gpu_seconds(work.launches, work.waits, work.to_host + work.to_device) + seconds_from_engine(work)


def side_by_side(launches: list[Launch], cores: int, gpus: int) -> list[tuple[float, float]]:
    """For each request but the first and the last: the daemon's work while it was under way, and the time until the next one."""
    pairs = []
    for before, now, after in zip(launches, launches[1:], launches[2:]):
        if before.waiters is None or now.waiters is None or after.waiters is None:
            continue
        daemon, reader = minus(now.daemon, before.daemon), minus(after.reader, now.reader)
        pairs.append((daemon.serial - (now.waiters - before.waiters) + daemon.parallel(cores),
                      (after.waiters - now.waiters) / gpus + reader.cpu + device_seconds(reader)))
    return pairs


def wait_for(host: Host, version: int) -> None:
    host.fleet.wait(f"the engine serves version {version}", PATIENCE,
                    lambda: (status := host.engine_status())["state"] == "serving" and status["served"] == version, 0.3)


def usable_gpu_memory(host: Host) -> int:
    """What the default of serve.gpu_memory comes to on a real GPU."""
    share = re.search(r"With 0, it is a (\d+)\w+ of the GPU", must_run(host.fleet.tools.godwitd, "--print-config"))
    return budget.GPU_BYTES // int(share[1]) if share else 256 << 20


def replay_steps(block: Block, layout: str, count: int, steps: int) -> tuple[list[Step], Step]:
    """Returns the steps whose staging counts, and the one whose commit does."""
    model, path, versions = ZeroModel(block, count), block.root / "step", itertools.count(1)
    list_bytes = sum(tensor.changed * (2 + 2 * tensor.width) * (block.target.gpus if engine.is_replicated(name) else 1)
                     for name, tensor in block_steps(block)[1].tensors.items()
                     if not engine.is_host_copy(layout, model.block[name].dtype)) * block.target.blocks / block.target.gpus

    # Only the emulator decodes bf16, and only the first block, so that block can have real weights.
    has_weights = block.target.format == "bf16"
    patches = real_steps(block) if has_weights else block_steps(block)

    def step(replays: bool = True, free_bytes: int = budget.GPU_BYTES) -> Step:
        model.write_step(path, patches[(version := next(versions)) % 2], count if replays else 1)
        workers.ask("configure", replays, free_bytes)
        workers.ask("read", "start")
        host.command("engine", "apply", path, "--from", version - 1, "--to", version, "--timeout", f"{PATIENCE}s", timeout=PATIENCE)
        wait_until_idle(host.process.pid, *workers.pids)
        path.unlink()
        return Step(workers.ask("read", "end"), workers.ask("take_launches")[0])

    with standalone_host(block.root / "v0", start=False) as host:
        model.store_as_base(host)
        host.conf.write_text(f"[limits]\nworkers = {budget.CORES}\n[serve]\nscrub_every = 0\n")
        host.before = ["sh", "-c", 'exec "$@" --config "$0"', str(host.conf)]
        host.start()
        with engine.workers(host, block, count, layout, None) as workers:
            wait_for(host, 0)
            if has_weights:
                workers.ask("load", block.served[0], 1)
            _, learned = step(replays=False), step(replays=False)
            if block.target.gpus * mean_work(learned.readings, "background", "start", "end").to_host > block.bytes / 2:
                patches = block_steps(block)  # This build decodes on the host, and the driver has only the zeros to give it.
                return [only := step()], only
            step()  # Only an engine's first step has to allocate its buffers.
            staged, usable = [step() for _ in range(steps)], usable_gpu_memory(host)
            if count == block.target.blocks or list_bytes < usable * 7 / 8:
                return staged, staged[-1]
            # The real lists do not fit the GPU, so these must not either. Godwit takes half of what is free.
            return staged, step(free_bytes=max(2 * usable * count // block.target.blocks, 4 << 20))


def gpu(block: Block, layout: str, name: str, share: float, steps: int) -> budget.Seconds:
    copies = sum(bits.nbytes for dtype, bits in block.served[0].values() if engine.is_host_copy(layout, dtype))
    count = max(1, min(round(share * block.target.blocks), HOST_COPY_BYTES // (copies or 1)))
    factor = block.target.blocks / count
    all_staged, (committed, _) = replay_steps(block, layout, count, steps)
    timed = sorted(((minus(max(r["pause"].daemon for r in step.readings), step.readings[0]["start"].daemon), step)
                    for step in all_staged), key=lambda pair: pair[0])
    daemon, (staged, launches) = timed[(len(timed) - 1) // 2]
    requests = (launches[-1].waiters if launches else None) or 0
    pairs = side_by_side(launches, budget.CORES, block.target.gpus)
    paused = minus(min(r["resume"].daemon for r in committed), max(r["pause"].daemon for r in committed))
    staging = mean_work(staged, "background", "start", "pause")
    taking, pause, freeing = (mean_work(committed, "events", *span)
                              for span in (("start", "pause"), ("pause", "resume"), ("resume", "end")))
    helping = mean_work(committed, "background", "pause", "resume")
    whole = Work(*(block.target.gpus * factor * sum(values) for values in zip(staging, taking, pause, helping, freeing)))
    size = block.bytes * block.target.blocks
    if whole.launches:  # Host copies reach the GPU through the plugin instead.
        result("gpu.traffic", (whole.to_host + whole.to_device) / size, "models", model=name, to_host=whole.to_host / size,
               launches=round(whole.launches), waits=round(whole.waits))
        swap = pause._replace(accesses=factor * pause.accesses, to_device=factor * pause.to_device)
        result("gpu.pause", 1e3 * device_seconds(swap), "ms", model=name, launches=round(swap.launches), waits=round(swap.waits),
               accesses=round(swap.accesses))
    result("gpu.cpu", factor * (daemon.cpu + paused.cpu) + whole.cpu, "core_s", model=name, workers=whole.cpu,
           pool_span=factor * daemon.span, taking_list=factor * taking.cpu, freeing_list=factor * freeing.cpu,
           measured_gb=count * block.bytes / GB)
    seconds = {"staging_serial": daemon.serial - requests, "staging_parallel": daemon.parallel(budget.CORES),
               "staging_requests": requests / block.target.gpus, "staging_overlap": -sum(map(min, pairs)),
               "while_arriving": sum(map(max, pairs)) if pairs else daemon.parallel(budget.CORES),
               "staging_few_cores": daemon.parallel(budget.FEW_CORES),
               "overlap_few_cores": -sum(map(min, side_by_side(launches, budget.FEW_CORES, block.target.gpus))),
               "kernels": seconds_from_engine(staging),
               "island_cpu": daemon.cpu + paused.cpu + whole.cpu / factor,
               "staging_worker": background_seconds(staged, "start", "pause"),
               "staging_gpu": device_seconds(staging), "list": sum(work.cpu + device_seconds(work) for work in (taking, freeing)),
               "pause": pause.cpu + background_seconds(committed, "pause", "resume") + device_seconds(pause) + device_seconds(helping)
               + paused.serial + paused.span}
    return {item: factor * value for item, value in seconds.items()} | {"factor": factor}
