"""What the pipeline is compared with: b2sum, godwit diff and slime's method.

That method XORs each tensor, compresses it with zstd -1, hashes it with xxh3 and writes a synced file. It then applies the delta
to a mapped copy and verifies the hash, on all cores. Its snapshot for the next step and the syncing of the copy are not counted.
"""
import mmap
import os
import shutil
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import xxhash
import zstandard
from exports import write_shard
from meter import Cost, children
from model import Model, must_run, tensors
from harness import check

T = TypeVar("T")
CHUNK_BYTES, CORES = 2 << 20, len(os.sched_getaffinity(0))


@dataclass(frozen=True)
class Baselines:
    b2sum: Cost
    diff: Cost
    slime: Cost
    diff_bytes: int
    slime_bytes: int
    fresh_memory: Cost
    reused_memory: Cost


def timed(work: Callable[[], object]) -> Cost:
    wall, cpu = time.perf_counter(), time.process_time() + children().cpu
    work()
    return Cost(time.perf_counter() - wall, time.process_time() + children().cpu - cpu)


def best_of_two(work: Callable[[], object]) -> Cost:
    return min(timed(work), timed(work), key=lambda cost: cost.wall)


def on_all_cores(work: Callable[[str], T], names: Iterable[str]) -> dict[str, T]:
    with ThreadPoolExecutor(CORES) as pool:
        return dict(zip(names, pool.map(work, names)))


def writable(bits: Any) -> Any:
    """The same part of a mapped file, mapped again for writing."""
    return np.memmap(bits.filename, np.uint8, "r+", bits.ctypes.data - bits.base.ctypes.data, bits.shape)


class Slime:
    """Goes back and forth as well, and leaves the deltas of both directions for the way `slime`."""

    def __init__(self, model: Model, local: Path) -> None:
        self.model, self.version = model, 0
        self.sides = [tensors(model.folder(v)) for v in (0, 1)]
        self.names = sorted(self.sides[0], key=lambda name: -self.sides[0][name].nbytes)
        shutil.copytree(model.folder(0), local)
        self.local = {name: writable(bits) for name, bits in tensors(local).items()}
        self.sums: dict[str, str] = {}
        self.frames: dict[str, Any] = {}

    def encode(self, name: str) -> Any:
        old, new = self.sides[1 - self.version % 2][name], self.sides[self.version % 2][name]
        self.sums[name] = xxhash.xxh3_128_hexdigest(new.data)
        return np.frombuffer(zstandard.ZstdCompressor(1).compress((old ^ new).data), np.uint8)

    def apply(self, name: str) -> None:
        bits, hasher = self.local[name], xxhash.xxh3_128()
        reader = zstandard.ZstdDecompressor().stream_reader(self.frames[name].data)
        for at in range(0, len(bits), CHUNK_BYTES):
            part = bits[at:at + CHUNK_BYTES]
            part ^= np.frombuffer(reader.read(len(part)), np.uint8)
            hasher.update(part.data)
        check(hasher.hexdigest() == self.sums[name], f"slime's method gave other bits for {name}")

    def step(self) -> None:
        self.version += 1
        path = self.model.delta(self.version)
        self.frames = on_all_cores(self.encode, self.names)
        write_shard(path, self.frames, self.sums)
        with path.open("rb") as file:
            os.fsync(file.fileno())
        on_all_cores(self.apply, self.names)


def touch_memory(size: int) -> None:
    """A virtual machine may hand its free memory back to the host, and must then pay for each page that it uses again."""
    mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()


def copy(model: Model) -> Cost:
    pairs = [(np.array(bits), bits) for bits in tensors(model.folder(0)).values()]
    return best_of_two(lambda: [np.copyto(*pair) for pair in pairs])


def measure(model: Model) -> Baselines:
    patch, local = model.root / "step.patch", model.root / "local"
    os.sync()
    model.warm(0)
    model.warm(1)
    fresh, reused = (timed(lambda: touch_memory(model.bytes)) for _ in range(2))
    b2sum = timed(lambda: must_run("b2sum", *model.folder(0).glob("*.safetensors")))
    diff = best_of_two(lambda: must_run(model.tools.godwit, "diff", model.folder(0), model.folder(1), "-o", patch, "--force"))
    slime = best_of_two(Slime(model, local).step)
    shutil.rmtree(local)
    return Baselines(b2sum, diff, slime, patch.stat().st_size, model.delta(1).stat().st_size, fresh, reused)
