"""The parts `masters` and `cliffs`, in which a remote rank publishes from a GPU while the driver replays."""
import ctypes
from contextlib import AbstractContextManager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import budget
import godwit
from blocks import TARGETS, Block
from engine import Work
from godwit._gpu import _Gpu, pointers_to
from godwit.tensors import View
from harness import Fleet, check
from harness.publishing import from_afar
from model import PATIENCE
from processes import Group, Usage, compiled, forked, minus, own_usage_reader
from results import result
from trainer import begun

RANK_SHARE, WHOLE_RANK_BYTES = 0.25, 128 << 20  # Multiplying a part of a small share would overstate what a step pays once.
CLIFF_BYTES = 256 << 20
WARM_STEPS = 3  # The first settles the rule, the second fills the cache, and the third sizes the buffers.


class Traffic(NamedTuple):
    """What the rank has asked of its GPU."""

    launches: float
    waits: float
    device_bytes: float
    to_host: float
    to_device: float


class Driver:
    def __init__(self, block: Block) -> None:
        self._lib = ctypes.CDLL(str(compiled("driver.cc", block.root.parent, "libcuda.so.1")))
        self._lib.bench_weights.restype = ctypes.c_uint64
        self._usage = own_usage_reader()

    def replay(self) -> None:
        self._lib.bench_configure(True, ctypes.c_size_t(budget.GPU_BYTES), ctypes.c_size_t(budget.GPU_BYTES))

    def allocate(self, size: int) -> int:
        return int(self._lib.bench_weights(ctypes.c_size_t(size)))

    def read(self) -> tuple[Usage, Traffic]:
        """The usage excludes the emulation on the calling thread. That of the others is the copying of one band."""
        fields = len(Work._fields)
        self._lib.bench_tallies(tallies := (ctypes.c_double * (2 * fields))())
        self._lib.bench_finding_bytes(moved := (ctypes.c_double * 3)())
        own, others = Work(*tallies[:fields]), Work(*tallies[fields:])
        return minus(self._usage(), Usage(own.cpu, 0, 0)), Traffic(
            own.launches, own.waits + others.waits, moved[0], moved[1] + own.to_host + others.to_host, moved[2] + own.to_device)


def rank(fleet: Fleet, block: Block, count: int) -> AbstractContextManager[Group]:
    """It is asked for a version's number and its masters. It answers what it has used for putting them and for the rest."""
    def serve(_: int, pipe: Connection) -> None:
        driver = Driver(block)
        publisher = godwit.Publisher(keep=block.target.keep, timeout=PATIENCE, progress=False, **from_afar(fleet.trainer))
        lib, handle, sides = publisher._lib, publisher._handle, []
        check(not lib.godwit_publisher_open_gpu(handle, 0), publisher._gpu._error())
        driver.replay()
        for masters in block.masters[:2]:
            sides.append({name: View("F32", bits.shape, ctypes.memmove(driver.allocate(bits.nbytes), bits.ctypes.data, bits.nbytes),
                                     bits.nbytes, None) for name, (_, bits) in masters.items()})
        gpu = _Gpu(ctypes.sizeof(_Gpu), 0, None, driver.allocate(2 * count * block.bytes), 2 * count * block.bytes)
        gpu.cache, gpu.cache_bytes = gpu.cache + -gpu.cache % 256, gpu.cache_bytes - 256
        pipe.send(None)
        while True:
            number, side = pipe.recv()
            start = driver.read()
            with publisher.version(number) as version:
                begun_usage = driver.read()[0]  # put_all describes the tensors only once.
                parts = [version._describe(block.target.prefix(i) + name, None, view)
                         for i in range(count) for name, view in sides[side].items()]
                pointers, described = pointers_to(parts), driver.read()[0]
                check(not lib.godwit_publisher_put_from_gpu(handle, ctypes.byref(gpu), pointers, ctypes.c_size_t(len(parts))),
                      publisher._gpu._error())
                put = driver.read()
            pipe.send((minus(minus(put[0], start[0]), minus(described, begun_usage)), minus(driver.read()[0], put[0]),
                       minus(put[1], start[1])))

    return forked(1, serve)


def masters(block: Block, name: str, steps: int, count: int = 0) -> budget.Seconds:
    share = block.target.blocks / block.target.ranks
    count = count or max(1, round(share if share * block.bytes <= WHOLE_RANK_BYTES else RANK_SHARE * share))
    compiled("driver.cc", block.root.parent, "libcuda.so.1")
    with begun(block.target.repeated(block.served[0], count)) as fleet, rank(fleet, block, count) as one:
        answers = [one.ask(version, version % 2)[0] for version in range(1, WARM_STEPS + steps + 1)][WARM_STEPS:]
    *usages, traffic = sorted(answers, key=lambda answer: answer[0].cpu + answer[1].cpu)[(steps - 1) // 2]
    factor = share / count
    putting, encoding = (factor * (usage.serial + usage.parallel(budget.RANK_THREADS)) for usage in usages)
    on_gpu = (budget.gpu_seconds(traffic.launches, traffic.waits, factor * (traffic.to_host + traffic.to_device))
              + factor * traffic.device_bytes / budget.GPU_BYTES_PER_S)
    result("masters.blocked", putting + on_gpu, "s", model=name, host_s=putting, gpu_s=on_gpu, launches=round(traffic.launches),
           waits=round(traffic.waits), without_cache_s=putting + on_gpu + share * block.bytes / budget.BUS_BYTES_PER_S)
    result("masters.leaving_gpu", traffic.to_host / (count * block.bytes), "times_the_served_bytes", model=name)
    result("masters.cpu", factor * sum(usage.cpu for usage in usages), "core_s_of_a_rank", model=name,
           serial=factor * sum(usage.serial for usage in usages), encoding_s=encoding)
    return {"ranks": putting + on_gpu + encoding}


def cliffs(root: Path, steps: int) -> None:
    """Qwen's share is cut into other tensors, or changes more or less. So small a part of it overstates what a step pays once."""
    for form, factors in ("qwen-bf16", (0.16, 1, 8, 130)), ("qwen-fp8", (0.17, 8, 130)):
        usual = TARGETS[form]
        cases = {f"steps-times-{factor:g}": usual._replace(update=usual.update * factor) for factor in factors}
        for name, (hidden, inner) in {"small": (512, 128), "large": (4096, 2048)}.items():
            blocks = usual.blocks_in_layer * usual.hidden * usual.inner // (hidden * inner)
            cases[name] = usual._replace(hidden=hidden, inner=inner, blocks_in_layer=blocks)
        for name, target in cases.items():
            block = Block(target, root / f"{form}-{name}")
            result("cliffs.case", block.changed, "changed", model=block.root.name)
            masters(block, block.root.name, steps, max(1, CLIFF_BYTES // block.bytes))
