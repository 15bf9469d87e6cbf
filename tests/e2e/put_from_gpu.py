#!/usr/bin/python3
"""Ranks put from the memory of a GPU, and an island serves the bytes that `godwit project` makes of the masters.

The GPU is the test driver's. The host faults at its memory, and it counts launches and bytes. The arguments name stories.
"""

from __future__ import annotations

import ctypes as c
import itertools
import logging
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import TestCase

import numpy as np
from harness import BUILD, Host, check, main
from harness.publishing import Island, Weights, from_afar, refused, together, trainer_host
from harness.stories import expect, in_order
from put_projected import arrays, put_share

import godwit
from godwit._version import _Part
from godwit.tensors import View
from gpu_trainer import Counts, Driver, GpuPublisher

import project_ref as ref
import rules
from projecting import load, masters, project, save, stepped

FAULTS = tempfile.TemporaryDirectory()
os.environ["FAKE_CUDA_FAULTS"] = FAULTS.name
DRIVER = Driver(BUILD / "tests/apply/.libs/libcuda.so.1")
CACHE_BYTES = 1 << 20
ON_GPU = ("bf16", "fp8-block128", "mxfp8", "nvfp4")
SHAPES = {"m.gate_proj.weight": (130, 256), "m.up_proj.weight": (130, 256), "m.norm.weight": (37,), "m.down_proj.weight": (150, 384)}
GATE, UP, DOWN = (f"m.{name}_proj.weight" for name in ("gate", "up", "down"))
SPARSE = 2e-5  # Such a step changes less than 1 % of the weights in bf16.


def trained(shapes: dict[str, tuple[int, ...]] = SHAPES) -> ref.Tensors:
    rng = np.random.default_rng(2)
    return {name: ref.Tensor("F32", rng.standard_normal(shape, "f4")) for name, shape in shapes.items()}


def publish(p: GpuPublisher, tensors: dict[str, Any], peaks: dict[str, float] | None = None, **options: Any) -> godwit.Published:
    with p.version(wait=False, **options) as version, p.one_call():
        for name, array in tensors.items():
            version.put(name, array, peak=(peaks or {}).get(name))
    return p.wait()


def peaks_of(w: ref.Tensors) -> dict[str, float]:
    return {name: max(abs(ref.floats(w[other])).max() for other in ref.fused(name, w)) for name in w if name.endswith(".weight")}


class Run:
    """`given` has the masters as they were last put, and `served` is the directory that `godwit project` has made of them."""

    def __init__(self, host: Host, to: str, w: ref.Tensors, **options: Any) -> None:
        self.host, self.to, self.w, self.given, self.seeds = host, to, w, dict(w), itertools.count()
        self.served, self.keeps_scales = project(save(host.fleet.root, w), to), options.get("keep_scales", False)
        self.p = GpuPublisher(DRIVER, CACHE_BYTES, checkpoint=self.served, **options)
        self.island = Island(host)

    def train(self, size: float = SPARSE, dtype: str = "F32", is_partial: bool = False) -> ref.Tensors:
        """A partial step has only the tensors of SHAPES."""
        self.w = stepped(self.w, next(self.seeds), size)
        w = {name: t for name, t in self.w.items() if name in SHAPES or not is_partial}
        return ref.project(w, "bf16") if dtype == "BF16" else w

    def check(self, done: godwit.Published, w: ref.Tensors) -> None:
        self.given |= w
        self.served = project(save(self.host.fleet.root, self.given), self.to, *["--keep-scales", self.served] * self.keeps_scales)
        self.island.equals(done.version, arrays(load(self.served)))

    def put(self, w: ref.Tensors, has_peaks: bool = False) -> Counts:
        self.check(publish(self.p, arrays(w), peaks_of(w) if has_peaks else None, partial=len(w) < len(self.w)), w)
        return self.p.counts

    def step(self, size: float = SPARSE) -> Counts:
        return self.put(self.train(size))

    def warm_up(self) -> None:
        """The first version may be compared with the daemon's base, the second makes the copies, and the third fills the cache."""
        for _ in range(3):
            self.step()

    @property
    def served_bytes(self) -> int:
        return sum(t.array.nbytes for name, t in load(self.served).items() if name.startswith("m."))

    def is_steady(self, counts: Counts, launches: int = 1) -> None:
        """Only the changes and the descriptions of the tensors cross the bus."""
        check(counts.launches == launches and max(counts.to_host, counts.to_device) < self.served_bytes / 8,
              f"{self.to}: {counts} for {self.served_bytes} served bytes")

    def has_read_the_host(self, counts: Counts, launches: int = 1, share: float = 0.9) -> None:
        check(counts.launches == launches and counts.to_device > share * self.served_bytes,
              f"{self.to}: {counts} for {self.served_bytes} served bytes")


@contextmanager
def running(to: str, w: ref.Tensors | None = None, is_remote: bool = False, **options: Any) -> Iterator[Run]:
    with trainer_host() as host:
        run = Run(host, to, w or trained(), **options, **from_afar(host) if is_remote else {})
        with run.p:
            yield run
    expect("ranges that are still pinned", DRIVER.lib.fake_cuda_pinned_ranges(), 0)


def changed(w: ref.Tensors, name: str, where: Any, value: Any) -> ref.Tensors:
    array = w[name].array.copy()
    array[where] = value
    return w | {name: ref.Tensor("F32", array)}


# --- formats ---

def formats_of_the_gpu() -> None:
    """Whole versions have ties, subnormal numbers and zeros too, which the GPU may leave to the host."""
    for to, keeps_scales in [*itertools.product(ON_GPU[1:], (False, True)), ("bf16", False)]:
        with running(to, trained() | masters("F32"), is_remote=keeps_scales and to != "mxfp8", keep_scales=keeps_scales) as run:
            run.step(0.02)  # A small first step would flip all the ties, as another quantiser's rule does, and be refused.
            run.warm_up()
            run.put(run.train(0.02, "BF16"))
            for dtype, has_peaks in ("BF16", True), ("F32", False):
                run.put(run.train(0.002, dtype), has_peaks)
                run.put(run.train(dtype=dtype, is_partial=True), has_peaks)  # Its parts may get other places in the cache.
                run.is_steady(run.put(run.train(dtype=dtype, is_partial=True), has_peaks), 1 + (to == "nvfp4" and not has_peaks))


def no_false_warning() -> None:
    """If the rule were judged by the one small band that the GPU leaves to the host, ordinary steps would seem to refute it."""
    with running("fp8-block128", trained(SHAPES | {"m.narrow.weight": (2, 100)})) as run:
        for _ in range(12):
            publish(run.p, arrays(run.train(0.02)))
            check(b"reproduce" not in (note := run.p._call("note")), f"it notes {note}")


def formats_of_the_host() -> None:
    for to in "int4-g32", "fp8-channel", "fp8-tensor":
        with running(to, trained() | masters("F32")) as run:
            for dtype in "F32", "F32", "F32", "BF16":
                check(run.put(run.train(0.02, dtype)).to_host > run.served_bytes, f"{to}: the masters have not gone to the host")


def other_dtypes() -> None:
    """They are compared as they are. The last tensor has two bands."""
    shapes = {"F8_E4M3": (33, 131), "U8": (1,), "BOOL": (0, 3), "F16": (129, 65), "I32": (), "F32": (3, 50, 41), "F64": (2051,),
              "F4": (70, 67), "I8": (2100, 1030)}
    weights = Weights({dtype: (dtype, shape) for dtype, shape in shapes.items()})
    with trainer_host() as host, GpuPublisher(DRIVER, 3 << 20, checkpoint=weights.save(host.fleet.root / "v0")) as p:
        island = Island(host)
        for _ in range(4):
            island.equals(publish(p, weights.step(0.001)).version, weights)
        check(p.counts.launches == 1 and max(p.counts[2:]) < 20_000, f"{p.counts}")


def masters_in_fp16() -> None:
    """The host widens them, and also rounds masters to a checkpoint in fp16."""
    for to in "bf16", "nvfp4":
        with running(to) as run:
            run.warm_up()
            for _ in range(2):
                run.put({name: ref.Tensor("F16", t.array.astype("f2")) for name, t in run.train(0.02).items()})
            run.step()
    w = trained()
    with trainer_host() as host:
        base = save(host.fleet.root, {name: ref.Tensor("F16", t.array.astype("f2")) for name, t in w.items()})
        with GpuPublisher(DRIVER, CACHE_BYTES, checkpoint=base) as p:
            island = Island(host)
            for seed in range(3):
                w = stepped(w, seed, 0.001)
                island.equals(publish(p, arrays(w)).version, {name: t.array.astype("f2") for name, t in w.items()})


def stacked_experts() -> None:
    """The checkpoint has them apart."""
    def stacked(w: ref.Tensors) -> dict[str, Any]:
        gate, up, down = (np.stack([w[f"m.experts.{i}.{part}_proj.weight"].array for i in range(3)]) for part in parts)
        return {"m.experts.gate_up_proj": np.concatenate([gate, up], 1), "m.experts.down_proj": down}

    parts = "gate", "up", "down"
    shapes = {f"m.experts.{i}.{part}_proj.weight": (72, 256) for i in range(3) for part in parts}
    for to in "bf16", "fp8-block128", "nvfp4":
        with running(to, trained(shapes)) as run:
            for _ in range(4):
                run.check(publish(run.p, stacked(w := run.train())), w)
            run.is_steady(run.p.counts, 1 + (to == "nvfp4"))


def transposed_experts() -> None:
    """The host transposes them, for Qwen3-VL and for gpt-oss, between parts that stay on the GPU."""
    vl, oss = "vl.experts.down_proj", "oss.experts.down_proj"
    w = trained({"a.norm.weight": (5000,), "stack.weight": (3, 64, 40), "z.norm.weight": (9,)})
    stored = rules.gpt_oss(oss, w["stack.weight"].array)[0]

    def given() -> dict[str, Any]:
        return {vl if name == "stack.weight" else name: t.array for name, t in w.items()} | {oss: w["stack.weight"].array}

    def served() -> ref.Tensors:
        return {vl if t.array.ndim == 3 else name: ref.bf16(t.array.swapaxes(1, 2).copy() if t.array.ndim == 3 else t.array)
                for name, t in w.items()}

    with trainer_host() as host, GpuPublisher(DRIVER, CACHE_BYTES, checkpoint=save(host.fleet.root, served() | stored)) as p:
        island = Island(host)
        for seed in range(4):
            w = stepped(w, seed, 0.02)
            island.equals(number := publish(p, given()).version, island.bits | arrays(served()))
            with godwit.Publisher() as on_host:
                check(on_host.publish(given(), number).already, "the host gives other bits")


def slices_on_two_ranks() -> None:
    """One rank is remote. The squares of `put_share` are put one by one."""
    for to in ON_GPU:
        with running(to, keep_scales=to != "bf16") as run:
            ranks = [GpuPublisher(DRIVER, CACHE_BYTES, rank=rank, ranks=2, keep_scales=run.keeps_scales, **place)
                     for rank, place in enumerate(({}, from_afar(run.host)))]
            for size in 0.02, 0.02, 0.02, SPARSE:
                w, before = run.train(size), DRIVER.counts()
                run.check(together(ranks, lambda r, mine, w=w, to=to: put_share(mine, r, w, to))[0], w)
            check((counts := DRIVER.counts().since(before)).to_host < run.served_bytes / 8, f"{to}: {counts}")
            for rank in ranks:
                rank.close()


def further_precisions() -> None:
    formats, w = {"fp8": "fp8-block128", "nvfp4": "nvfp4"}, ref.project(trained(), "bf16")
    with trainer_host([*formats], precisions="bf16,fp8,nvfp4") as host:
        with GpuPublisher(DRIVER, CACHE_BYTES, checkpoint=save(host.fleet.root, w)) as p:
            islands, w = {"bf16": Island(host)}, trained()
            for seed in range(5):
                done = publish(p, arrays(w := stepped(w, seed, SPARSE)))
                islands |= {to: Island(host, policy=f"{host.fleet.policy}.{name}") for name, to in formats.items() if not seed}
                for to, island in islands.items():
                    island.equals(done.version, arrays(load(project(save(host.fleet.root, w), to))))
            check(p.counts.launches == 4 and max(p.counts[2:]) < 30_000, f"{p.counts}")
            p.cache_bytes = 100_001  # The first precision takes all of it.
            done = publish(p, arrays(w := stepped(w, 5, SPARSE)))
            islands["nvfp4"].equals(done.version, arrays(load(project(save(host.fleet.root, w), "nvfp4"))))


# --- what happens between versions ---

def interruptions() -> None:
    for to in "bf16", "fp8-block128", "nvfp4":
        with running(to, is_remote=to == "nvfp4", keep_scales=to != "bf16") as run:
            launches = 1 + (to == "nvfp4")
            run.warm_up()
            # An aborted version leaves its bits in the cache.
            with TestCase().assertRaises(KeyError), run.p.version() as version:
                with run.p.one_call():
                    version.put_all(arrays(stepped(run.w, 99, 0.001)))
                raise KeyError
            run.has_read_the_host(run.step(), launches + 1)
            run.is_steady(run.step(), launches)
            with godwit.Publisher(keep_scales=run.keeps_scales) as other:
                w = stepped(run.w, 98, 0.2)
                run.check(other.publish(arrays(w)), w)
            run.warm_up()
            run.is_steady(run.step(), launches)
            # The same publisher takes tensors from the host.
            with run.p.version(wait=False) as version:
                for name, array in arrays(w := run.train()).items():
                    godwit.Publisher._do(run.p, "put", c.byref(version._part(name, None, None, run.p._viewer.view(array))))
            run.check(run.p.wait(), w)
            run.has_read_the_host(run.step(), launches)
            check(publish(run.p, arrays(run.w), number=run.p.newest).already, "the same masters gave other bits")
            run.put({DOWN: run.train(0.02)[DOWN]})
            run.warm_up()
            run.host.restart()
            run.warm_up()
            run.is_steady(run.step(), launches)


def caches() -> None:
    for to in "bf16", "mxfp8":
        with running(to) as run:
            p = run.p
            run.warm_up()
            with TestCase().assertRaises(KeyError), p.version():
                wanted = p._call("wanted_cache")
                raise KeyError
            check(run.served_bytes <= wanted < 1.05 * run.served_bytes, f"it wants {wanted} bytes for {run.served_bytes}")
            p.cache_bytes = wanted
            run.is_steady(run.step())
            DRIVER.write(p.cache, bytes(wanted))
            run.has_read_the_host(run.step(), launches=2)
            DRIVER.write(p.cache + wanted // 2, b"\x7f")
            run.has_read_the_host(run.step(), launches=2, share=0.2)
            run.is_steady(run.step())
            old, p.cache = p.cache, DRIVER.allocate(wanted)
            DRIVER.free(old)
            run.has_read_the_host(run.step())
            run.is_steady(run.step())
            old, p.cache_bytes = p.cache, wanted * 2 // 3
            for _ in range(2):
                run.has_read_the_host(counts := run.step(), share=0.3)
                check(counts.to_device < 0.6 * wanted, f"a small cache is not used: {counts}")
            p.cache = p.cache_bytes = 0
            for _ in range(2):
                run.has_read_the_host(run.step())
            p.cache, p.cache_bytes = old, wanted  # It has the bits of an older version.
            run.has_read_the_host(run.step())
            run.is_steady(run.step())


def dense_steps() -> None:
    """The first has more entries than the buffer has room for. The trainer is told once."""
    with running("bf16", trained(SHAPES | {"m.large.weight": (1200, 1024)})) as run:
        run.p.cache, run.p.cache_bytes = DRIVER.allocate(3 << 20), 3 << 20
        run.warm_up()
        with TestCase().assertLogs("godwit", logging.WARNING) as logs:
            launches = [run.step(size).launches for size in (0.0025, 0.0025, 1)]
            expect("the notes after three dense steps", len(logs.output), 1)
            for size in SPARSE, 1, 1, 1:
                run.step(size)
        expect("the launches", launches[:2], [2, 1])
        check(len(logs.output) == 1 and "stochastic rounding" in logs.output[0], f"it has logged {logs.output}")


# --- masters that the GPU leaves to the host ---

def refusals() -> None:
    """The errors are those of the host, and the next version succeeds."""
    for to in ON_GPU[1:]:
        with running(to) as run:
            run.warm_up()
            for value, peaks in (np.nan, None), (np.inf, None), (-np.inf, peaks_of(run.w)):
                with refused(DOWN, "NaN or infinity"):
                    publish(run.p, arrays(changed(run.w, DOWN, (-1, -1), value)), peaks)
            if to == "nvfp4":
                for row in 0, -1:
                    with refused(DOWN, "is below the largest"):
                        publish(run.p, arrays(changed(run.w, DOWN, (row, -1), 9)), peaks_of(run.w))
                with refused(GATE, "did not put"):
                    publish(run.p, {GATE: run.w[GATE].array}, partial=True)
                with refused(GATE, "twice"), run.p.version() as version, run.p.one_call():
                    version.put_all([(GATE, run.w[GATE].array)] * 2)
                run.check(run.p.publish(arrays(w := run.train(0.02))), w)  # Fused weights come in separate calls.
            with refused(UP, "does not match"):
                publish(run.p, arrays(run.w) | {UP: run.w[UP].array[1:]})
            run.step()
            run.is_steady(run.step(), 1 + (to == "nvfp4"))


def dequantised(stored: ref.Tensors, to: str) -> Any:
    values = stored[GATE].array
    if to == "nvfp4":
        codes = np.stack([values & 15, values >> 4], 2).reshape(len(values), -1)
        numbers, scales = np.append(ref.E2M1, -ref.E2M1)[codes], ref.divisors(stored[f"{GATE}_scale"], stored[f"{GATE}_scale_2"].array)
    else:
        numbers = ref.E4M3[values & 127] * np.where(values & 128, ref.F(-1), 1)
        scales = ref.divisors(stored[f"{GATE}_scale" + "_inv" * ("block" in to)], None)
    return ref.F(numbers * scales.repeat(ref.GROUPS[to][0], 0).repeat(ref.GROUPS[to][1], 1)[:len(values)])


def untrained_groups() -> None:
    """A group that still has the checkpoint's values keeps its bits, which quantising would not restore."""
    for to in ON_GPU[1:]:
        w, (rows, columns) = trained(), ref.GROUPS[to]
        stored = {name: ref.Tensor(t.dtype, np.array(t.array)) for name, t in ref.project(w, to).items()}
        if rows == 1:  # Its codes become small. One such block among so few would make the checkpoint foreign.
            stored[GATE].array[0, :columns // (1 + (to == "nvfp4"))] &= 0x33 if to == "nvfp4" else 0xbf
        group = np.s_[:rows, :columns]
        exact = dequantised(stored, to)[group]
        with trainer_host() as host, GpuPublisher(DRIVER, CACHE_BYTES, checkpoint=save(host.fleet.root, stored)) as p:
            island = Island(host)
            for form in exact, exact, exact, ref.floats(ref.bf16(exact)), exact.astype("f2"):
                island.equals(publish(p, arrays(changed(w, GATE, group, form))).version, arrays(stored))
                counts = p.counts
                publish(p, arrays(w))
            check(w[GATE].array.nbytes <= counts.to_host < 1.4 * w[GATE].array.nbytes, f"{to}: {counts}")
            with godwit.Publisher() as on_host:
                for value in 0, -0.0, 1.234e-41:
                    tensors = arrays(changed(w, GATE, group, value))
                    check(on_host.publish(tensors, publish(p, tensors).version).already, f"{to}: {value} gives other bits")


# --- faults ---

def damage(needle: bytes) -> int:
    """Flips a bit wherever a cache line of this process that is pinned for the GPU begins with these bytes. Returns how often."""
    flipped, span = 0, ""
    for line in Path("/proc/self/smaps").read_text().splitlines():
        span = line.split()[0] if line[0] in "0123456789abcdef" else span
        if line.startswith("VmFlags") and " wf" in line and " wr" in line:
            for at in range(*(int(address, 16) for address in span.split("-")), 64):
                if c.string_at(at, len(needle)) == needle:
                    c.memset(at, needle[0] ^ 0x40, 1)
                    flipped += 1
    return flipped


def damaged_copies() -> None:
    """A version may fail, but is never published with other bits."""
    with running("bf16") as run:
        for cache_bytes in CACHE_BYTES, 0:
            run.p.cache_bytes = cache_bytes
            run.warm_up()
            expect("the damaged copies", damage(load(run.served)[DOWN].array.tobytes()[:64]), 1)
            try:
                run.step()
            except godwit.GodwitError as error:
                check("damaged" in str(error), f"the cause is not named: {error}")
            run.warm_up()
            check(run.step().to_host < run.served_bytes / 8, f"the GPU has not resumed: {run.p.counts}")
        # The damage to DOWN is found with its changes, and that to UP only by the encoder. One failure replaces both.
        run.p.cache_bytes = CACHE_BYTES
        run.warm_up()
        for name in DOWN, UP:
            expect("the damaged copies", damage(load(run.served)[name].array.tobytes()[:64]), 1)
        w = changed(run.w, DOWN, (0, 0), 7)
        with refused("damaged"):
            run.put(w)
        run.put(w)


def no_memory() -> None:
    """Every allocation and every pinning fails in turn. That costs only time."""
    with running("nvfp4", is_remote=True) as run:
        DRIVER.lib.fake_cuda_leave_free(c.c_size_t(0))
        with run.p.version() as version:
            check(run.p._call("open_gpu", 0) < 0 and b"CUDA" in run.p._call("error"), "a full GPU was opened")
            DRIVER.lib.fake_cuda_leave_free(c.c_size_t(1 << 28))
            version.put_all(arrays(run.w))
        run.p.before_call = lambda: DRIVER.lib.fake_cuda_leave_free(c.c_size_t(0))
        for _ in range(3):
            run.step()
            DRIVER.lib.fake_cuda_leave_free(c.c_size_t(1 << 28))
        for nth in itertools.count(1):
            with GpuPublisher(DRIVER, CACHE_BYTES, **from_afar(run.host)) as p:
                expect("opening the GPU", p._call("open_gpu", 0), 0)
                left = [nth]
                p.before_call = lambda left=left: DRIVER.lib.fake_cuda_fail_allocation(left[0])
                for _ in range(2):
                    run.check(publish(p, arrays(w := run.train())), w)
                    left[0] = DRIVER.lib.fake_cuda_fail_allocation(0)
            if left[0]:
                break
        check(nth > 4, f"only {nth} allocations were made")


def mistakes() -> None:
    with running("bf16") as run:
        run.warm_up()
        array = run.w[DOWN].array
        for members, words in (({}, f"{DOWN} is not in the memory of GPU 0"), ({"ordinal": 1}, "already uses GPU 0"),
                               ({"size": 8}, "its size"), ({"cache": run.p.cache + 8}, "multiple of 16"), ({"cache": 0}, "cache")):
            with refused(words), run.p.version() as version:
                run.p.call_with([version._describe(DOWN, None, run.p._viewer.view(array))], **members)
        on_gpu = DRIVER.allocate(array.nbytes)
        for members, words in ({"cache": array.ctypes.data // 16 * 16}, "cache"), ({"cache_bytes": CACHE_BYTES + 16}, "cache"):
            with refused(words, "GPU 0"), run.p.version() as version:
                run.p.call_with([version._describe(DOWN, None, View("F32", array.shape, on_gpu, array.nbytes, None))], **members)
        with refused(DOWN, "GPU 0"), run.p.version() as version:
            run.p.call_with([version._describe(DOWN, None, View("F32", array.shape, on_gpu + 8, array.nbytes, None))])
        with GpuPublisher(DRIVER, CACHE_BYTES) as p, refused("CUDA"), p.version():
            p.call_with([], ordinal=7)
        run.is_steady(run.step())


def in_child(work: Callable[[], object]) -> None:
    if not (child := os.fork()):
        try:
            work()
        except BaseException:
            logging.exception("the child has failed")
            os._exit(1)
        os._exit(0)
    expect("the child's status", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 0)


def children_of_fork() -> None:
    """They have zeros in the pinned pages. One closes the publisher, and one goes on with it from the host."""
    def go_on() -> None:
        run.p.__class__ = godwit.Publisher
        for _ in range(3):
            run.p.publish(arrays(w))
        run.p.close()

    with running("bf16") as run:
        run.warm_up()
        in_child(run.p.close)
        with run.p.version(wait=False) as version:
            with run.p.one_call():
                version.put_all(arrays(w := run.train()))
            in_child(run.p.close)
        run.check(run.p.wait(), w)
        run.is_steady(run.step())
        w = run.train(0.02)
        in_child(go_on)
        run.island.equals(version.number + 4, arrays(ref.project(w, "bf16")))
        run.warm_up()


def a_sticky_fault() -> None:
    """The version fails with the cause, and weights on the host can still be published. It ends this process's use of the GPU."""
    with running("nvfp4") as run:
        run.warm_up()
        (Path(FAULTS.name) / f"{os.getpid()}.gw_kernel_find").touch()
        with refused("GPU 0 has failed", "CUDA_ERROR_ILLEGAL_ADDRESS"):
            run.step()
        with refused("GPU 0 has failed"), run.p.version():
            run.p.call_with([])
        run.p.__class__ = godwit.Publisher
        run.check(run.p.publish(arrays(w := run.train())), w)


# --- callers that quantise ---

class Scaling(c.Structure):
    _fields_ = [("size", c.c_size_t), ("global_scale", c.c_float), ("kept", c.c_void_p), ("kept_pitch", c.c_uint64)]


def quantised_by_the_caller() -> None:
    """With godwit_publisher_scaling and GODWIT_QUANTISED, from the host's memory and from the GPU's."""
    def put(version: godwit.Version, do: Callable[..., int], spoil: Callable[[bytes], bytes] = bytes) -> None:
        array, scaling, rows = w[DOWN].array, Scaling(c.sizeof(Scaling)), []
        part: _Part = version._describe(DOWN, None, View("NVFP4", array.shape, 0, 0, None))
        part.peak = c.pointer(c.c_float(abs(array).max()))
        run.p._do("scaling", c.byref(part), c.byref(scaling))
        check(scaling.global_scale and scaling.kept, "the library gives no scaling")
        for row in array:
            out = c.create_string_buffer(len(row) // 2 + len(row) // 16)
            assert not run.p._lib.godwit_quantise_nvfp4(row.tobytes(), c.c_uint64(len(row)), c.byref(scaling), out)
            scaling.kept += scaling.kept_pitch
            rows.append((out.raw[:len(row) // 2], out.raw[len(row) // 2:]))
        bits = spoil(array[len(array) // 2].tobytes() + b"".join(itertools.chain(*zip(*rows, strict=True))))
        part.bits, part.bytes = c.cast(bits, c.c_void_p), len(bits)
        do(run.p, "put", c.byref(part))

    with running("nvfp4", keep_scales=True) as run:
        run.step()
        for do in godwit.Publisher._do, GpuPublisher._do:
            w = {DOWN: run.train(0.02)[DOWN]}
            for spoil, words in (lambda b: bytes(4) + b[4:], "row 75 is not what"), (lambda b: b[:-1], "does not match"):
                with refused(DOWN, words), run.p.version(partial=True) as version:
                    put(version, do, spoil)
            with run.p.version(partial=True, wait=False) as version:
                put(version, do)
            run.check(run.p.wait(), w)


STORIES = (formats_of_the_gpu, no_false_warning, formats_of_the_host, other_dtypes, masters_in_fp16, stacked_experts,
           transposed_experts, slices_on_two_ranks, further_precisions, interruptions, caches, dense_steps, refusals, untrained_groups,
           damaged_copies, no_memory, mistakes, children_of_fork, quantised_by_the_caller, a_sticky_fault)


def test() -> None:
    in_order(*[story for story in STORIES if story.__name__ in sys.argv[1:]] or STORIES)


if __name__ == "__main__":
    main(test)
