#!/usr/bin/python3
"""Ranks put masters, and an island serves the bytes that `godwit project` makes of them: every format, whole and in slices,
with fresh and kept scales."""
from pathlib import Path
from typing import Any, Dict

import numpy as np
from harness import Host, check, main
from harness.publishing import Island, from_afar, refused, together, trainer_host

from godwit import Published, Publisher

import project_ref as ref
from projecting import load, masters, project, save, stepped


def arrays(tensors: ref.Tensors) -> Dict[str, Any]:
    return {name: t.array for name, t in tensors.items()}


def put_share(p: Publisher, rank: int, w: ref.Tensors, to: str) -> Published:
    """Two ranks hold the squares of a chessboard; both hold what is no matrix."""
    with p.version(wait=False) as v:
        for name, a in arrays(w).items():
            if a.ndim != 2:
                v.put(name, a)
                continue
            peak = max(abs(ref.floats(w[n])).max() for n in ref.fused(name, w))
            cols = a.shape[1] if to == "fp8-channel" else 128
            for i, j in np.ndindex(-(-len(a) // 128), -(-a.shape[1] // cols)):
                if (i + j) % 2 == rank:
                    v.put(name, a[128 * i:, cols * j:][:128, :cols], (128 * i, cols * j), peak=peak)
    return p.wait()


def refusals(host: Host, w: ref.Tensors, to: str) -> None:
    p, name, q = Publisher(project=to), "l.q_proj.weight", w["l.q_proj.weight"].array
    with refused(name, "does not match"):
        p.publish({name: q[:128]})
    if to == "bf16":
        with refused("int4-g32"):
            Publisher(project="int3")
        with refused("no weights in the format nvfp4"):
            Publisher(project="nvfp4").publish(arrays(w))
        return
    with refused(name, "pass as peak" if to == "fp8-tensor" else "group that shares one scale"), p.version() as v:
        v.put(name, q[:, 8:], (0, 8))
    with refused(name, "NaN"):
        p.publish(arrays(w) | {name: q * np.float32("nan")})
    with refused(name):
        Publisher(project="int4-g128" if to == "int4-g32" else "int4-g32").publish({name: q})
    if to in ("nvfp4", "fp8-tensor"):
        p.publish(arrays(w), p.newest)  # Otherwise a wrong peak would be refused as a wrong rule.
        peaks(p, name, q, to)


def peaks(p: Publisher, name: str, q: Any, to: str) -> None:
    with refused(name, "twice"):
        p.publish([(name, q)] * 2)
    with refused(name, "did not put"):
        p.publish({name: q}, partial=True)
    for peak, words in (None, "pass as peak"), (1e-9, "is below the largest"), (8, "a different peak"):
        with refused(name, words), p.version() as v:
            v.put(name, q[:1], (0, 0), peak=9)
            v.put(name, q[1:], (1, 0), peak=peak)

    def disagree(rank: int, mine: Publisher) -> None:
        with refused(f"{name}_scale"), mine.version(partial=True) as v:
            v.put(name, q[65 * rank:][:65], (65 * rank, 0), peak=8 + rank)

    together([Publisher(project=to, rank=r, ranks=2) for r in range(2)], disagree)


def run(host: Host, to: str) -> None:
    w = masters("F32")
    if to in ("bf16", "fp8-block128"):
        w["two.bands.weight"] = ref.Tensor("F32", np.random.default_rng(1).standard_normal((2100, 1030), "f4"))
    p = Publisher(to, checkpoint=project(save(host.fleet.root, w), to), project=to)
    island = Island(host)

    def served(done: Published, *options: "str | Path") -> Path:
        want = project(save(host.fleet.root, w), to, *options)
        check(done.changed, f"nothing changed: {done}")
        island.equals(done.version, arrays(load(want)))
        return want

    refusals(host, w, to)
    w = stepped(w, 1, 0.002)
    with p.version(wait=False) as v:
        for name, a in reversed(arrays(w).items()):
            v.put(name, lent := a.copy())
            lent[...] = 0
    served(p.wait())
    w = ref.project(stepped(w, 2, 0.002), "bf16")
    ranks = [Publisher(project=to, rank=r, ranks=2, **(from_afar(host) if r else {})) for r in range(2)]
    old = served(together(ranks, lambda r, mine: put_share(mine, r, w, to))[0])
    w = stepped(w, 3, 0.02)
    ranks = [Publisher(project=to, keep_scales=True, rank=r, ranks=2) for r in range(2)]
    old = served(together(ranks, lambda r, mine: put_share(mine, r, w, to))[0], "--keep-scales", old)
    ranks = [Publisher(project=to, keep_scales=True, rank=r, ranks=2, **from_afar(host)) for r in range(2)]
    for seed in 5, 6:  # The old scales come from the daemon, and then from the ranks' own copies.
        w = stepped(w, seed, 0.02)
        old = served(together(ranks, lambda r, mine: put_share(mine, r, w, to))[0], "--keep-scales", old)
    w, p = stepped(w, 4, 0.02), Publisher(keep_scales=True)
    served(p.publish(arrays(w)), "--keep-scales", old)
    check(p.publish(arrays(w), p.newest).already, "the same masters gave other bits")


def test() -> None:
    for to in ref.FORMATS:
        with trainer_host() as host:
            run(host, to)
        print(f"{to}: from fp32 and bf16, one rank and two, fresh and kept scales")


if __name__ == "__main__":
    main(test)
