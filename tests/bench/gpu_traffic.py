#!/usr/bin/python3
"""What staging, committing and scrubbing ask of a GPU, counted in the test driver.

A real daemon and eight ranks of libgodwit hold a model with the layout of Qwen3-235B-A22B at TP 8. Its tensors have the
least size at which a patch cuts them into slices, as it does the real ones. q, k and v are fused, the four key-value
heads are replicated, o_proj and down_proj are sharded by columns, and the experts are stacked. The three layers differ
in how the checkpoint and the engine keep the experts, and only the first has attention. The run fails if more than 3
times the staged lists comes to the host, if the waits between rounds of decoding are not the only ones that depend on
the number of experts, or if a commit leaves GPU memory allocated.

    EXPERTS="1 2"    the numbers of experts in a layer that are compared
    BOTH=1           also lets the daemon open the GPU memory, besides the engine's own process doing the work
"""

import ctypes
import json
import os
import struct
import sys
import tempfile
import threading
import time
from collections import namedtuple
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(TOP / "tests/e2e"), str(TOP / "contrib/python")]
sys.dont_write_bytecode = True
from sanitizer import preload_runtime  # noqa: E402

BUILD = Path(os.environ.get("top_builddir", ".")).resolve()
preload_runtime(BUILD / ".libs/libgodwit.so")
os.environ["GODWIT_LIBRARY"] = str(BUILD / ".libs/libgodwit.so")

import godwit as library  # noqa: E402
import numpy as np  # noqa: E402
from harness import WAIT_S, WITH_GPU, godwit, standalone_host, until  # noqa: E402

RANKS, KV_HEADS, HIDDEN, INNER, DENSITY = 8, 4, 1024, 512, 0.01
KEPT_BYTES = 40000  # the fingerprint's keys, in the engine and in the daemon
LAYERS = ("separate", "stacked in the checkpoint", "shuffled in the engine")
Counts = namedtuple("Counts", "waits launches to_host to_device used most_used")
# An array of the engine, and the parts of checkpoint tensors in it, one below the other.
Buffer = namedtuple("Buffer", "parts shuffled", defaults=[False])
# The rows and columns of a tensor that is seen as a matrix whose rows are its last dimension.
Part = namedtuple("Part", "name row0 rows col0 cols")


def shapes(experts):
    out = {"model.embed_tokens.weight": (INNER, HIDDEN), "model.norm.weight": (HIDDEN,)}
    for i, kind in enumerate(LAYERS):
        layer = {"input_layernorm.weight": (HIDDEN,), "mlp.gate.weight": (experts, HIDDEN)}
        if not i:
            layer |= {f"self_attn.{x}_proj.weight": (HIDDEN, INNER) if x == "o" else (INNER, HIDDEN) for x in "qkvo"}
        if kind == LAYERS[1]:
            layer |= {"mlp.experts.gate_up_proj": (experts, 2 * INNER, HIDDEN), "mlp.experts.down_proj": (experts, HIDDEN, INNER)}
        for e in range(0 if kind == LAYERS[1] else experts):
            layer |= {f"mlp.experts.{e}.{x}_proj.weight": (INNER, HIDDEN) for x in ("gate", "up")}
            layer[f"mlp.experts.{e}.down_proj.weight"] = (HIDDEN, INNER)
        out |= {f"model.layers.{i}.{name}": shape for name, shape in layer.items()}
    return out


def buffers(experts, rank):
    def rows(name, first=0, shards=RANKS):
        return Part(name, first + rank * shards // RANKS * (INNER // shards), INNER // shards, 0, HIDDEN)

    def columns(name, count=HIDDEN):
        return Part(name, 0, count, rank * INNER // RANKS, INNER // RANKS)

    yield Buffer([rows("model.embed_tokens.weight")])
    yield Buffer([Part("model.norm.weight", 0, 1, 0, HIDDEN)])
    for i, kind in enumerate(LAYERS):
        at = f"model.layers.{i}"
        if not i:
            yield Buffer([rows(f"{at}.self_attn.{x}_proj.weight", 0, RANKS if x == "q" else KV_HEADS) for x in "qkv"])
            yield Buffer([columns(f"{at}.self_attn.o_proj.weight")])
        yield Buffer([Part(f"{at}.input_layernorm.weight", 0, 1, 0, HIDDEN)])
        yield Buffer([Part(f"{at}.mlp.gate.weight", 0, experts, 0, HIDDEN)])
        at += ".mlp.experts"
        if kind == LAYERS[1]:
            yield Buffer([rows(f"{at}.gate_up_proj", half * INNER) for half in range(2 * experts)])
            yield Buffer([columns(f"{at}.down_proj", experts * HIDDEN)])
        else:
            yield Buffer([rows(f"{at}.{e}.{x}_proj.weight") for e in range(experts) for x in ("gate", "up")], kind == LAYERS[2])
            yield Buffer([columns(f"{at}.{e}.down_proj.weight") for e in range(experts)], kind == LAYERS[2])


def shuffle(rows):
    return (np.arange(rows, dtype=np.uint32) * 5 + 3) % rows


def load(experts, rank, tensors):
    """The bits of a rank's memory."""
    out = []
    for buffer in buffers(experts, rank):
        for p in buffer.parts:
            x = tensors[p.name]
            bits = x.reshape(-1, x.shape[-1])[p.row0:p.row0 + p.rows, p.col0:p.col0 + p.cols]
            out.append((bits[np.argsort(shuffle(p.rows))] if buffer.shuffled else bits).ravel())
    return np.concatenate(out)


def write_series(root, experts):
    rng = np.random.default_rng(0)
    tensors = {name: (rng.normal(0, 0.02, shape).astype("f4").view("u4") >> 16).astype("u2")
               for name, shape in shapes(experts).items()}
    for version in range(5):
        header, at = {}, 0
        for name, x in tensors.items():
            header[name] = {"dtype": "BF16", "shape": x.shape, "data_offsets": [at, at := at + x.nbytes]}
        text = json.dumps(header).encode()
        (root / f"v{version}").mkdir()
        (root / f"v{version}/model.safetensors").write_bytes(
            b"".join([struct.pack("<Q", len(text)), text, *(x.tobytes() for x in tensors.values())]))
        if version:
            godwit("diff", root / f"v{version - 1}", root / f"v{version}", "-o", root / f"p{version}")
        yield tensors
        # The second step undoes the first, so that their lists have the same size.
        rng = np.random.default_rng(max(version, 1))
        tensors = {name: x ^ (rng.random(x.shape, "f4") < DENSITY) for name, x in tensors.items()}


class Rank:
    def __init__(self, cuda, socket, in_process, experts, rank, tensors):
        bits, address, all_shapes = load(experts, rank, tensors), ctypes.c_uint64(), shapes(experts)
        assert not cuda.cuMemAlloc_v2(ctypes.byref(address), ctypes.c_size_t(bits.nbytes))
        self.free = lambda: cuda.cuMemFree_v2(address)
        self.memory = np.ctypeslib.as_array((ctypes.c_uint16 * bits.size).from_address(address.value))
        self.memory[:] = bits
        self.engine = e = library.Engine(socket, rank=rank, ranks=RANKS, instance=b"g" * 16, version=0, in_process=in_process)
        segment, base = e.device_segment(address.value, bits.nbytes), 0
        numbers = {name: e.declare(name, "BF16", shape) for name, shape in all_shapes.items()}
        for buffer in buffers(experts, rank):
            for p in buffer.parts:
                where = {"row_pitch": 2 * p.cols, "col_pitch": 2}
                if buffer.shuffled:
                    axes = library.Axis([(0, p.cols)], shuffle(p.rows)), library.Axis([(0, 1)])
                    where = {"layout": e.layout(library.Layout(2, *axes, 16))}
                e.window(numbers[p.name], segment, base=base, rows=p.rows, cols=p.cols, row0=p.row0, col0=p.col0,
                         tensor_cols=all_shapes[p.name][-1], **where)
                base += 2 * p.rows * p.cols
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()

    def serve(self):
        self.engine.attach(WAIT_S)
        while not self.stop.is_set():
            for event in self.engine.events(0.05):
                if event.kind == library.Kind.PAUSE:
                    self.engine.paused()
                elif event.kind == library.Kind.RESUME:
                    self.engine.resumed()
        self.engine.close()


class Meter:
    def __init__(self, path):
        path.write_bytes(bytes(8 * len(Counts._fields)))
        os.environ["FAKE_CUDA_COUNTS"] = WITH_GPU["FAKE_CUDA_COUNTS"] = str(path)
        self.counters = np.memmap(path, "i8")

    def now(self):
        return Counts(*map(int, self.counters))

    def settle(self):
        """Waits until nothing is counted any more: an engine copies its list after it has answered."""
        last = None
        while last != (last := self.now()):
            time.sleep(0.5)

    def during(self, action, *args):
        before = self.now()
        action(*args)
        self.settle()
        return Counts(*(a - b for a, b in zip(self.now(), before)))


def staged_bytes(daemon):
    lists = [fd for fd in Path(f"/proc/{daemon.popen.pid}/fd").iterdir() if "godwit-list" in os.path.realpath(fd)]
    return sum(fd.stat().st_size for fd in lists)


def measure(cuda, meter, root, in_process, experts, series):
    with standalone_host(root / "v0", gpu=True) as h:
        ranks = [Rank(cuda, str(h.sockets / "godwitd.sock"), in_process, experts, rank, series[0]) for rank in range(RANKS)]
        h.serving(0)
        weights = sum(rank.memory.nbytes for rank in ranks)
        seen = {}

        def stage(version):
            h.apply(root / f"p{version}", version - 1, version, "--stage-only")

        def step(version):
            h.apply(root / f"p{version}", version - 1, version)
            h.serving(version)
            until("GPU memory to be freed", lambda: meter.now().used - weights < RANKS * KEPT_BYTES)
            for rank in ranks:
                assert np.array_equal(rank.memory, load(experts, ranks.index(rank), series[version])), "wrong weights"

        whole = meter.during(step, 1)
        seen["stage"], lists = meter.during(stage, 2), staged_bytes(h.process)
        seen["commit"] = Counts(*(a - b for a, b in zip(whole, seen["stage"])))
        seen["stage_over"], both = meter.during(stage, 3), staged_bytes(h.process)
        step(4)
        seen["scrub"] = meter.during(godwit, "scrub", "--run", h.sockets)
        for rank in ranks:
            rank.stop.set()
            rank.thread.join()
            assert not rank.free()
    model = sum(x.nbytes for x in series[0].values())
    ratios = whole.to_host / lists, seen["stage_over"].to_host / both
    print(f"RESULT gpu.to_host {ratios[0]:.2f} of_staged_lists over_a_staged_version={ratios[1]:.2f} "
          f"of_model={seen['stage'].to_host / model:.3f} in_process={in_process} experts={experts} tensors={len(series[0])} "
          + " ".join(f"{name}_waits_per_rank={counts.waits / RANKS:g}" for name, counts in seen.items()), flush=True)
    assert max(ratios) <= 3, "too many bytes came to the host"
    # A checkpoint's stack of more experts has larger tiles, which take more rounds of two launches and a wait.
    return {name: counts.waits - counts.launches / 2 * name.startswith("stage") for name, counts in seen.items()}


def main():
    with tempfile.TemporaryDirectory(prefix="gw-traffic-") as work:
        meter, waits = Meter(Path(work, "counts")), {}
        cuda, context = ctypes.CDLL(str(BUILD / "tests/apply/.libs/libcuda.so.1")), ctypes.c_void_p()
        assert not cuda.cuDevicePrimaryCtxRetain(ctypes.byref(context), 10) and not cuda.cuCtxPushCurrent_v2(context)
        for experts in map(int, os.environ.get("EXPERTS", "1 2").split()):
            root = Path(work, str(experts))
            root.mkdir()
            series = list(write_series(root, experts))
            for in_process in (True, False) if os.environ.get("BOTH") else (True,):
                got = measure(cuda, meter, root, in_process, experts, series)
                assert waits.setdefault(in_process, got) == got, f"the waits depend on the experts: {waits[in_process]}, {got}"


main()
