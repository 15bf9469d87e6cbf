#!/usr/bin/env python3
"""The recorder against loaders written as inference engines write them: whatever it finds is applied to a second checkpoint
and compared, byte for byte, with what the loader itself makes of that one."""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1])]
try:
    import torch
except ImportError:
    print("SKIP: this test needs PyTorch (make check-engines)")
    sys.exit(77)

from godwit_engines.base.geometry import Digits, windows  # noqa: E402
from godwit_engines.trace.recorder import Found, Reason, Recorder  # noqa: E402

Weights = dict[str, torch.Tensor]
Loader = Callable[[dict[str, torch.Tensor], Weights], None]
"""Parameters, checkpoint."""


def checkpoint(shapes: dict[str, tuple[int, ...]], seed: int, dtype: torch.dtype = torch.bfloat16) -> Weights:
    rng = torch.Generator().manual_seed(seed)
    return {n: torch.randint(-2**15, 2**15, s, generator=rng, dtype=torch.int16).view(dtype) for n, s in shapes.items()}


def record(load: Loader, parameters: Callable[[], Weights], weights: Weights, lazy: bool) -> tuple[list[Found], Weights]:
    params = parameters()
    before = {n: p.clone() for n, p in params.items()}
    recorder = Recorder(execute=not lazy)
    for name, p in params.items():
        recorder.target(name, p)
    with recorder:
        load(params, {n: recorder.lazy(n, w.shape, w.dtype) if lazy else recorder.source(n, w) for n, w in weights.items()})
    if lazy:
        for n, p in params.items():
            assert torch.equal(p.view(torch.uint8), before[n].view(torch.uint8)), f"{n} was written"
    return recorder.found(), params


def place(coordinate: int, digits: Digits) -> int:
    """As proto/MAP.md says."""
    out = 0
    for radix, stride in digits:
        out += (coordinate % radix if radix else coordinate) * stride
        coordinate //= radix or 1
    return out


def by_windows(found: list[Found], params: Weights, weights: Weights) -> None:
    """What the daemon does: every element of every window to its place, from the numbers that are declared alone."""
    storages = {int(p.untyped_storage()._cdata): torch.empty(0, dtype=torch.uint8).set_(p.untyped_storage())
                for p in params.values()}
    for f in found:
        if f.reason is not None:
            continue
        kind = {1: torch.uint8, 2: torch.int16, 4: torch.int32, 8: torch.int64}[f.width]
        elements = weights[f.name].contiguous().reshape(-1).view(kind)
        for key, copy in f.copies:
            for w in windows(copy, f.shape, f.width):
                memory = storages[key][: storages[key].numel() // f.width * f.width].view(kind)
                matrix = elements.reshape(-1, w.tensor_cols)
                rect = matrix[w.row0:w.row0 + w.rows, w.col0:w.col0 + w.cols]
                assert rect.shape == (w.rows, w.cols)
                if w.layout:
                    at = [torch.tensor([place(i, digits) for i in range(n)]) for n, digits in zip(rect.shape, w.layout)]
                    memory[w.base // f.width + at[0][:, None] + at[1][None, :]] = rect
                    continue
                assert w.base % f.width == w.row_pitch % f.width == w.col_pitch % f.width == 0
                memory.as_strided((w.rows, w.cols), (w.row_pitch // f.width, w.col_pitch // f.width),
                                  w.base // f.width).copy_(rect)


def story(name: str, load: Loader, parameters: Callable[[], Weights], shapes: dict[str, tuple[int, ...]],
          opaque: dict[str, Reason] | None = None, dtype: torch.dtype = torch.bfloat16, lazy: bool = True) -> list[Found]:
    first, second = checkpoint(shapes, 1, dtype), checkpoint(shapes, 2, dtype)
    found, params = record(load, parameters, first, False)
    reasons = {f.name: f.reason for f in found if f.reason is not None}
    assert reasons == (opaque or {}), (name, {f.name: (f.reason, f.text) for f in found})
    if not opaque:
        by_windows(found, params, second)
        wanted = parameters()
        load(wanted, second)
        for n in wanted:
            assert torch.equal(params[n].view(torch.uint8), wanted[n].view(torch.uint8)), (name, n)
    if lazy:
        dry, _ = record(load, parameters, first, True)
        assert [(f.name, f.reason, [c for _, c in f.copies]) for f in dry] == \
            [(f.name, f.reason, [c for _, c in f.copies]) for f in found], name
    print(f"  {name}")
    return found


def zeros(**shapes: tuple[int, ...]) -> Callable[[], Weights]:
    return lambda: {n: torch.zeros(s, dtype=torch.bfloat16) for n, s in shapes.items()}


# --- loaders, as vLLM's layers have them ---

def column(tp: int, rank: int) -> None:
    def load(p: Weights, w: Weights) -> None:
        n = p["w"].shape[0]
        p["w"].data.copy_(w["a"].narrow(0, rank * n, n))
    story(f"columns {rank} of {tp}", load, zeros(w=(32 // tp, 24)), {"a": (32, 24)})


def row(tp: int, rank: int) -> None:
    def load(p: Weights, w: Weights) -> None:
        n = p["w"].shape[1]
        p["w"].data.copy_(w["a"].narrow(1, rank * n, n))
    story(f"rows {rank} of {tp}", load, zeros(w=(12, 32 // tp)), {"a": (12, 32)})


def qkv(tp: int, rank: int, kv: int = 2, heads: int = 8, d: int = 4, hidden: int = 16) -> None:
    """Fused, with key and value heads replicated where there are fewer of them than ranks."""
    q, own = heads // tp, max(1, kv // tp)
    copies = max(1, tp // kv)

    def load(p: Weights, w: Weights) -> None:
        at = 0
        for shard, n, first in (("q", q, rank * q), ("k", own, rank // copies * own), ("v", own, rank // copies * own)):
            p["qkv"].data.narrow(0, at * d, n * d).copy_(w[shard].narrow(0, first * d, n * d))
            at += n
    story(f"qkv {rank} of {tp}", load, zeros(qkv=((q + 2 * own) * d, hidden)),
          {"q": (heads * d, hidden), "k": (kv * d, hidden), "v": (kv * d, hidden)})


def gate_up(tp: int, rank: int) -> None:
    def load(p: Weights, w: Weights) -> None:
        n = 32 // tp
        for i, shard in enumerate(("gate", "up")):
            p["w"].data[i * n:(i + 1) * n] = w[shard].chunk(tp, 0)[rank]
    story(f"gate and up {rank} of {tp}", load, zeros(w=(64 // tp, 8)), {"gate": (32, 8), "up": (32, 8)})


def vocabulary(tp: int, rank: int) -> None:
    def load(p: Weights, w: Weights) -> None:
        per = 64 // tp
        start, end = min(rank * per, 50), min((rank + 1) * per, 50)
        part = w["embed"].narrow(0, start, end - start)
        p["w"][: part.shape[0]].data.copy_(part)
        p["w"][part.shape[0]:].data.fill_(0)
    found = story(f"vocabulary {rank} of {tp}, 50 rows padded to 64", load, zeros(w=(64 // tp, 8)), {"embed": (50, 8)},
                  None if rank * (64 // tp) < 50 else {"embed": Reason.UNUSED})
    assert sum(c.elements for _, c in found[0].copies) == max(0, min(50, (rank + 1) * 64 // tp) - rank * 64 // tp) * 8


def experts() -> None:
    """One by one into a stack; and a stack that comes whole, transposed and interleaved."""
    def single(p: Weights, w: Weights) -> None:
        for e in range(4):
            p["w13"].data[e][:6].copy_(w[f"{e}.gate"])
            p["w13"].data[e].narrow(0, 6, 6).copy_(w[f"{e}.up"])
            p["w2"].data[e].copy_(w[f"{e}.down"].narrow(1, 0, 3))
    story("experts, one by one", single, zeros(w13=(4, 12, 8), w2=(4, 8, 3)),
          {f"{e}.{n}": (8, 6) if n == "down" else (6, 8) for e in range(4) for n in ("gate", "up", "down")})

    def parallel(p: Weights, w: Weights) -> None:  # this rank has experts 2 and 3
        for e in range(4):
            if e >= 2:
                p["w"].data[e - 2].copy_(w[str(e)])
    story("experts, parallel", parallel, zeros(w=(2, 6, 8)), {str(e): (6, 8) for e in range(4)},
          {"0": Reason.UNUSED, "1": Reason.UNUSED})

    def stacked(p: Weights, w: Weights) -> None:
        both = w["gate_up"].transpose(1, 2)
        p["w13"].data[:, :6].copy_(both[:, ::2])
        p["w13"].data[:, 6:].copy_(both[:, 1::2])
        p["w2"].data.copy_(w["down"].permute(0, 2, 1))
    story("experts, a stack", stacked, zeros(w13=(4, 12, 8), w2=(4, 8, 6)), {"gate_up": (4, 8, 12), "down": (4, 6, 8)})

    def swizzled(p: Weights, w: Weights) -> None:  # as scales for some kernels are
        p["w"].data.copy_(w["a"].view(2, 4, 32, 3, 4).permute(0, 3, 2, 1, 4).reshape(256, 12))
    found = story("128 × 4 swizzle", swizzled, zeros(w=(256, 12)), {"a": (256, 12)})
    assert [w.layout for w in windows(found[0].copies[0][1], (256, 12), 2)] == [(((32, 16), (4, 4), (0, 1536)), ((4, 1), (0, 512)))]

    def threads(p: Weights, w: Weights) -> None:
        with ThreadPoolExecutor(4) as pool:
            for e in range(4):
                pool.submit(lambda e: p["w"].data[e].copy_(w[str(e)].narrow(0, 2, 3)), e)
    story("experts, in threads", threads, zeros(w=(4, 3, 8)), {str(e): (6, 8) for e in range(4)})

    def unbound(p: Weights, w: Weights) -> None:
        for e, one in enumerate(w["down"].unbind(0)):
            p["w2"].data[e].copy_(one.t().contiguous().unsqueeze(0).squeeze(0))
    story("experts, unbound and made contiguous", unbound, zeros(w2=(4, 8, 6)), {"down": (4, 6, 8)})


def tied() -> None:
    def parameters() -> Weights:
        one = torch.zeros(10, 4, dtype=torch.bfloat16)
        return {"embed": one, "head": one}

    def load(p: Weights, w: Weights) -> None:
        p["embed"].data.copy_(w["embed"])
    story("tied", load, parameters, {"embed": (10, 4)})

    def twice(p: Weights, w: Weights) -> None:
        p["embed"].data.copy_(w["embed"])
        p["head"].data.copy_(w["head"])
    found = story("tied, both in the file: the last one counts", twice, parameters, {"embed": (10, 4), "head": (10, 4)},
                  {"embed": Reason.UNUSED})
    assert found[1].copies

    def copies(p: Weights, w: Weights) -> None:
        for n in ("a", "b", "c"):
            p[n].data.copy_(w["x"].to(torch.bfloat16).view(-1, 4))
    story("one tensor in three places", copies, zeros(a=(10, 4), b=(10, 4), c=(10, 4)), {"x": (5, 2, 4)})


def through_memory() -> None:
    """Temporary tensors on the way."""
    def cat(p: Weights, w: Weights) -> None:
        p["w"].data.copy_(torch.cat([w["a"], w["b"]], 1))
    story("cat along columns", cat, zeros(w=(6, 10)), {"a": (6, 4), "b": (6, 6)})

    def part(p: Weights, w: Weights) -> None:
        p["w"].data.copy_(torch.cat([w["a"], w["b"]], 0).narrow(0, 7, 3))
    story("a part of a cat", part, zeros(w=(3, 4)), {"a": (6, 4), "b": (6, 4)}, {"a": Reason.UNUSED})

    def stack(p: Weights, w: Weights) -> None:
        p["w"].data.copy_(torch.stack([w["a"], w["b"]], 1).reshape(8, 4))
    story("stack: rows of two in turn", stack, zeros(w=(8, 4)), {"a": (4, 4), "b": (4, 4)})

    def scratch(p: Weights, w: Weights) -> None:
        t = torch.empty(12, 4, dtype=torch.bfloat16)
        t[:6] = w["b"]
        t[6:] = w["a"]
        p["w"].data.copy_(t.view(2, 6, 4).transpose(0, 1).reshape(12, 4))
    story("scratch memory, then a transpose of blocks", scratch, zeros(w=(12, 4)), {"a": (6, 4), "b": (6, 4)})

    def broadcast(p: Weights, w: Weights) -> None:
        p["w"].data.copy_(w["s"].view(1, 4).expand(3, 4))
        p["v"].data[:] = w["s"].clone()
    story("broadcast", broadcast, zeros(w=(3, 4), v=(4,)), {"s": (4,)})

    def chain(p: Weights, w: Weights) -> None:
        x = w["a"].reshape(2, 3, 4).permute(2, 0, 1).contiguous().flatten(1).t().contiguous()
        p["w"].data.copy_(x.split([2, 4], 0)[1])
    story("a chain of views and copies", chain, zeros(w=(4, 4)), {"a": (6, 4)})

    def bytes_of(p: Weights, w: Weights) -> None:
        p["w"].data.view(torch.uint8).copy_(w["a"].view(torch.uint8)[:, 4:12])
    story("as bytes", bytes_of, zeros(w=(5, 4)), {"a": (5, 8)})

    def flat(p: Weights, w: Weights) -> None:
        p["w"].data.view(-1)[3:17].copy_(w["a"].reshape(-1)[5:19])
    story("a run over the ends of rows", flat, zeros(w=(5, 4)), {"a": (8, 4)})

    def scalars(p: Weights, w: Weights) -> None:
        p["w"].data[1].copy_(w["a"])
        p["w"].data[2:3].copy_(w["b"].reshape(1))
    story("scalars", scalars, zeros(w=(3,)), {"a": (), "b": (1,)})


def packed() -> None:
    """By an operation that is not torch's: in tiles for its kernel; or, of another dtype, with sums beside them."""
    library = torch.library.Library("_C", "DEF")
    library.define("convert_weight_packed(Tensor(a!) weight) -> Tensor")

    def pack(w: torch.Tensor) -> torch.Tensor:
        tiles = w.view(w.shape[0] // 8, 8, w.shape[1] // 2, 2).transpose(1, 2).reshape(w.shape)
        return tiles if w.dtype == torch.bfloat16 else torch.cat([tiles, w.sum(1, keepdim=True)], 1)
    library.impl("convert_weight_packed", pack, "CPU")

    def load(p: Weights, w: Weights) -> None:
        for i, name in enumerate(("k", "v")):
            p["kv"].data.narrow(0, 16 * i, 16).copy_(w[name])
        p["packed"].data.copy_(torch.ops._C.convert_weight_packed(p["kv"].data)[:, :12])
    shapes = {"k": (16, 12), "v": (16, 12)}
    found = story("packed for a kernel", load, zeros(kv=(32, 12), packed=(32, 12)), shapes)
    assert all(len(windows(c, (16, 12), 2)) == 1 for f in found for _, c in f.copies)

    def half() -> Weights:
        return {n: torch.zeros(32, 12, dtype=torch.float16) for n in ("kv", "packed")}
    story("opaque: packed with sums", load, half, shapes, {n: Reason.OPERATION for n in shapes}, torch.float16)


def shuffled() -> None:
    """The rows of gate and up in turn, shuffled within groups and cut into blocks, as the MoE kernels for Blackwell want them."""
    shapes = {f"{name}{e}": (16, 8) for e in range(3) for name in ("gate", "up")}

    def fill(p: Weights, w: Weights) -> torch.Tensor:
        for e in range(3):
            p["w"].data[e, :16], p["w"].data[e, 16:] = w[f"gate{e}"], w[f"up{e}"]
        return torch.arange(32).view(2, 16).t().reshape(4, 2, 4).transpose(1, 2).flatten()

    def each_expert(p: Weights, w: Weights) -> None:
        rows = (fill(p, w) + 16) % 32  # up comes first
        scratch = torch.empty(2, 32, 8, dtype=torch.uint8)
        for expert in p["w"].data.view(torch.uint8):
            torch.index_select(expert.view(32, 2, 8).transpose(0, 1), 1, rows, out=scratch)
            expert.view(-1).copy_(scratch.view(-1))

    def whole_stack(p: Weights, w: Weights) -> None:
        rows = fill(p, w)
        p["w"].data.view(3, 2, 32, 4).copy_(p["w"].data.view(3, 32, 2, 4).transpose(1, 2)[:, :, rows, :])

    for load in (each_expert, whole_stack):
        found = story(f"shuffled rows: {load.__name__}", load, zeros(w=(3, 32, 8)), shapes, lazy=False)
        assert all(len(windows(c, (16, 8), 2)) == 1 for f in found for _, c in f.copies)

    def by_values(p: Weights, w: Weights) -> None:
        p["w"].data.copy_(w["a"][w["b"].view(torch.int16).long() * 0 + torch.arange(4)])
    story("opaque: rows that a checkpoint tensor chooses", by_values, zeros(w=(4, 4)), {"a": (4, 4), "b": (4,)},
          dict.fromkeys("ab", Reason.OPERATION), lazy=False)


def not_understood() -> None:
    everything = Reason.OPERATION
    for name, load, why in (
        ("arithmetic", lambda p, w: p["w"].data.copy_(w["a"] * 2), everything),
        ("another dtype on the way", lambda p, w: p["w"].data.copy_(w["a"].float()), everything),
        ("added", lambda p, w: p["w"].data.add_(w["a"]), everything),
        ("indices", lambda p, w: p["w"].data.copy_(w["a"][torch.tensor([1, 0, 2, 3])]), everything),
        ("put by indices", lambda p, w: p["w"].data.index_copy_(0, torch.arange(4), w["a"]), everything),
        ("repeat", lambda p, w: p["w"].data.copy_(w["a"][:2].repeat(2, 1)), everything),
        ("roll", lambda p, w: p["w"].data.copy_(w["a"].roll(1, 0)), everything),
        ("where", lambda p, w: p["w"].data.copy_(torch.where(w["a"] == w["a"], w["a"], p["w"])), everything),
        ("changed in place afterwards", lambda p, w: (p["w"].data.copy_(w["a"]), p["w"].data.mul_(2)), everything),
        ("partly overwritten", lambda p, w: (p["w"].data.copy_(w["a"]), p["w"].data[1:2].fill_(0)), everything),
        ("written into the source", lambda p, w: p["w"].data.copy_(w["a"].mul_(2)), Reason.VALUES),
        ("from elsewhere", lambda p, w: p["w"].data.copy_(torch.ones(4, 4, dtype=torch.bfloat16)), everything),
        ("by numpy", lambda p, w: p["w"].data.copy_(torch.from_numpy(w["a"].view(torch.int16).numpy()).view(torch.bfloat16)),
         everything),
    ):
        story(f"opaque: {name}", load, zeros(w=(4, 4)), {"a": (4, 4)}, {"a": why},  # type: ignore[arg-type]
              lazy=name not in ("by numpy", "where", "another dtype on the way", "written into the source"))

    def looked_at(p: Weights, w: Weights) -> None:
        if bool(w["a"].view(torch.int16).sum() != 12345678):
            p["w"].data.copy_(w["b"])
        p["s"].data.fill_(w["c"].view(torch.int16).item())
    story("opaque: the values decide", looked_at, zeros(w=(4, 4), s=(1,)), {"a": (4, 4), "b": (4, 4), "c": (1,)},
          {"a": Reason.VALUES, "c": Reason.VALUES}, lazy=False)

    def constant(p: Weights, w: Weights) -> None:
        p["w"].data.copy_(w["a"])
        p["w"].data.zero_()
    story("wiped out by a constant", constant, zeros(w=(4, 4)), {"a": (4, 4)}, {"a": Reason.UNUSED})


def main() -> None:
    for tp in (1, 2, 4, 8):
        for rank in range(tp):
            column(tp, rank)
            row(tp, rank)
            qkv(tp, rank)
            gate_up(tp, rank)
            vocabulary(tp, rank)
    experts()
    tied()
    through_memory()
    packed()
    shuffled()
    not_understood()
    print("ok")


if __name__ == "__main__":
    main()
