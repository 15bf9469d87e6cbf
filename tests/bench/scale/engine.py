"""An engine's eight workers on the driver of driver.cc. They hold a model at TP 8, and attach as the plugin does."""
import ctypes
import select
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

import godwit
import numpy as np
from blocks import Block, Tensors
from budget import GPU_BYTES
from harness import Host, check
from processes import Group, Usage, compiled, forked, own_usage_reader, staging_usage_reader, thread_times, wait_until_asleep


class Work(NamedTuple):
    """What threads of a worker have done. Their processor time excludes the emulation."""

    cpu: float
    launches: float
    waits: float
    to_host: float
    to_device: float
    decoder_work: float  # Units that one multiprocessor would do in the time which the launches take.
    surveyed: float  # bytes
    accesses: float


class Reading(NamedTuple):
    """`events` is the thread that takes the library's events, and `background` is all others."""

    events: Work
    background: Work
    worker: Usage
    daemon: Usage


class Launch(NamedTuple):
    """The state at a launch that decodes, once the daemon has done all that it can do without the answer."""

    reader: Work  # of the worker's thread that answers the daemon
    daemon: Usage
    waiters: float | None  # The processor time of the threads that write requests. Releases have none, and overlap nothing.


def is_host_copy(kind: str, dtype: str) -> bool:
    """The plugin keeps these in host memory, because the engine's loader computes other values from them."""
    return dtype == "F32" or (dtype == "F8_E4M3" and kind not in ("blackwell", "experts"))


def is_replicated(name: str) -> bool:
    """Every GPU has all of the projections into the attention's latent vectors, and of the router."""
    return name.startswith("kv_a_proj")


def layout_of(kind: str, name: str, rows: int, cols: int) -> godwit.Layout | None:
    """These are Marlin's layout on Hopper, and shuffled rows with swizzled scales on Blackwell (proto/MAP.md)."""
    axis = godwit.Axis
    if kind in ("plain", "experts"):
        return None
    if kind == "hopper":
        return godwit.Layout(1, axis([(8, 128), (2, 2), (4, 8), (0, 1024)]), axis([(2, 4), (4, 32), (2, 1), (0, 16 * rows)]), 4, 2, 1)
    if name.endswith("weight"):
        return godwit.Layout(1, axis([(4, 8 * cols), (8, cols), (0, 32 * cols)]), axis([(0, 1)]), 8)
    return godwit.Layout(1, axis([(4, 128), (8, 16), (4, 4), (0, 128 * cols)]), axis([(4, 1), (0, 512)]), 8)


def offsets(axis: godwit.Axis, count: int) -> Any:
    rest, total = np.arange(count), 0
    for radix, stride in axis.digits:
        rest, digit = np.divmod(rest, radix or count)
        total += digit * stride
    return total


def laid_out(bits: Any, layout: godwit.Layout | None) -> Any:
    if not layout:
        return np.frombuffer(bits.tobytes(), "u1")
    parts = np.stack([bits & 15, bits >> 4], -1).reshape(len(bits), -1) if layout.parts == 2 else bits
    units = np.empty(parts.size, "u1")
    units[offsets(layout.rows, len(parts))[:, None] + offsets(layout.cols, parts.shape[1])] = parts
    return units[::2] | units[1::2] << 4 if layout.parts == 2 else units


class Worker:
    """Each tensor of a layer's blocks is stacked. Host copies have a connection of their own."""

    def __init__(self, driver: Path, host: Host, rank: int, read_daemon: Callable[[], Usage]) -> None:
        self.cuda, self.rank, self.read_daemon = ctypes.CDLL(str(driver)), rank, read_daemon
        self.cuda.bench_weights.restype = ctypes.c_uint64
        self.socket = str(host.sockets / "godwitd.sock")
        self.connections: list[godwit.Engine] = []
        self.attached: list[godwit.Engine] = []
        self.first_layer: dict[str, tuple[Any, godwit.Layout | None]] = {}
        self.read_own = own_usage_reader()
        self.readings: dict[str, Reading] = {}
        self.daemon, self.launches = host.process.pid, list[Launch]()
        self.on_decoding = ctypes.CFUNCTYPE(None, ctypes.POINTER(ctypes.c_double), ctypes.c_double)(self.note_launch)
        if not rank:
            self.cuda.bench_on_decoding(self.on_decoding)

    def note_launch(self, tally: Any, thread_seconds: float) -> None:
        wait_until_asleep(self.daemon)
        waiters = [seconds for (name, _), seconds in thread_times(self.daemon).items() if name == "gw-waiter"]
        self.launches.append(Launch(Work(thread_seconds - tally[0], *tally[1:len(Work._fields)]), self.read_daemon(),
                                    sum(waiters) if waiters else None))

    def take_launches(self) -> list[Launch]:
        launches, self.launches = self.launches, []
        return launches

    def shard(self, name: str, bits: Any) -> tuple[Any, dict[str, int]]:
        is_split = bits.ndim and not is_replicated(name)
        axis, rank = int(name.startswith(("down", "o_proj"))), self.rank if is_split else 0
        part = np.split(bits, self.gpus, axis)[rank] if is_split else np.atleast_2d(bits)
        rows, cols = part.shape
        return part, {"rows": rows, "cols": cols, "row0": 0 if axis else rank * rows, "col0": rank * cols if axis else 0,
                      "tensor_cols": bits.shape[1] if bits.ndim else 1}

    def declare(self, block: Block, count: int, kind: str) -> None:
        stack, self.gpus = block.target.blocks_in_layer, block.target.gpus
        self.connections = [godwit.Engine(self.socket, rank=2 * self.rank + n, ranks=2 * self.gpus, instance=b"b" * 16,
                                          in_process=not n, loader_copies=bool(n)) for n in range(2)]
        self.connections[1].prepare_commits()
        for name, (dtype, bits) in block.served[0].items():
            (part, window), is_copy = self.shard(name, bits), is_host_copy(kind, dtype)
            engine, layout = self.connections[is_copy], None if is_copy else layout_of(kind, name, *part.shape)
            window |= {"layout": engine.layout(layout)} if layout else {"row_pitch": part[0].nbytes, "col_pitch": part.itemsize}
            for number in range(count):
                if not (place := number if is_copy else number % stack):
                    segment, memory = self.allocate(is_copy, part.nbytes * (count if is_copy else min(count, stack)))
                    self.first_layer.setdefault(name, (memory.reshape(-1, part.nbytes), layout))
                tensor = engine.declare(block.target.prefix(number) + name, dtype, bits.shape)
                engine.window(tensor, segment, base=place * part.nbytes, **window)

    def allocate(self, is_copy: bool, size: int) -> tuple[godwit.Segment | godwit.DeviceSegment, Any]:
        if is_copy:
            segment = self.connections[1].segment(size)
            return segment, segment.bytes
        address = self.cuda.bench_weights(ctypes.c_size_t(size))
        return self.connections[0].device_segment(address, size), np.frombuffer((ctypes.c_uint8 * size).from_address(address), "u1")

    def load(self, tensors: Tensors, blocks: int | None = None) -> None:
        for name, (memory, layout) in self.first_layer.items():
            memory[:blocks] = laid_out(self.shard(name, tensors[name].bits)[0], layout)

    def verify(self, tensors: Tensors) -> None:
        for name, (memory, layout) in self.first_layer.items():
            check(np.all(memory == laid_out(self.shard(name, tensors[name].bits)[0], layout)), f"{name} has wrong bits")

    def configure(self, replays: bool, free_bytes: int = GPU_BYTES) -> None:
        self.cuda.bench_configure(replays, ctypes.c_size_t(GPU_BYTES), ctypes.c_size_t(free_bytes))

    def read(self, moment: str) -> dict[str, Reading]:
        tallies = (ctypes.c_double * len(Work._fields) * 2)()
        self.cuda.bench_tallies(tallies)
        own = time.thread_time()
        events, background = (Work(cpu - tally[0], *tally[1:]) for cpu, tally in zip((own, time.process_time() - own), tallies))
        self.readings[moment] = Reading(events, background, self.read_own(), self.read_daemon())
        return self.readings

    def take_events(self) -> None:
        for engine in self.connections:
            if engine not in self.attached:
                try:
                    engine.attach(0)
                    self.attached.append(engine)
                except godwit.GodwitError as error:
                    check("in time" in str(error), str(error))
                    continue
            for event in engine.events():
                if event.kind == godwit.Kind.PREPARE:
                    engine.prepared()
                elif event.kind in (godwit.Kind.PAUSE, godwit.Kind.RESUME):
                    self.read(event.kind.name.lower())
                    (engine.paused if event.kind == godwit.Kind.PAUSE else engine.resumed)()


@contextmanager
def workers(host: Host, block: Block, count: int, kind: str, weights: Tensors | None) -> Iterator[Group]:
    """Without weights, all are zero. A message to the workers names a method and its arguments."""
    driver = compiled("driver.cc", block.root.parent, "libcuda.so.1")
    read_daemon = staging_usage_reader(host.process.pid, Path(host.fleet.tools.godwitd))

    def serve(rank: int, pipe: Connection) -> None:
        worker = Worker(driver, host, rank, read_daemon)
        worker.declare(block, count, kind)
        worker.configure(not weights)
        if weights:
            worker.load(weights)
        pipe.send(None)
        pipe.recv()  # All begin together, so that none spends time on waiting for the others.
        pipe.send(worker.read("start"))
        while True:
            worker.take_events()
            if pipe in select.select([pipe, *worker.connections], [], [],
                                     None if len(worker.attached) == len(worker.connections) else 2)[0]:
                method, *arguments = pipe.recv()
                pipe.send(getattr(worker, method)(*arguments))

    with forked(block.target.gpus, serve) as group:
        group.ask()
        yield group
