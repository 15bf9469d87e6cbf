#!/usr/bin/env python3
"""transformers' models under tensor parallelism 1, 2, 4 and 8, with their weights in memory that a daemon patches over several
versions: all tokens, all log probabilities and every rank's parameters equal, bit for bit, those of ranks that load that version's
folder afresh. `make check-engines`; needs PyTorch and transformers."""

from __future__ import annotations

import ctypes as c
import os
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
TOP = HERE.parents[2]
os.environ.update(HF_HUB_OFFLINE="1", TQDM_DISABLE="1")
sys.path[:0] = [str(HERE), str(HERE.parent), str(TOP / "contrib/python")]
import numpy as np  # noqa: E402
import sharded  # noqa: E402
import small  # noqa: E402
import torch  # noqa: E402
from godwit import Engine  # noqa: E402
from served import BUILD, godwit, island, standalone_host, until  # noqa: E402
from torch import nn  # noqa: E402
from transformers import AutoModelForCausalLM  # noqa: E402

from godwit_engines.plan.loading import Watched  # noqa: E402
from godwit_engines.plan.placement import Placement, declare, named_weights  # noqa: E402
from godwit_engines.base.reachable import own_modules, tensors_of  # noqa: E402
from godwit_engines.trace.recorder import Reason, Recorder  # noqa: E402
from godwit_engines.base.turns import Follower, Rank  # noqa: E402

PROMPTS, TOKENS = torch.tensor([p[:5] for p in small.prompts(4)]), 6


def to_gpu(model: nn.Module) -> None:
    """Into memory of the driver that stands in for CUDA's (tests/apply/libcuda.cc), where torch's CPU can compute with it."""
    cuda, context, address = c.CDLL(str(BUILD / "tests/apply/.libs/libcuda.so.1")), c.c_void_p(), c.c_uint64()
    device = 10  # its first
    assert not cuda.cuInit(0) and not cuda.cuDevicePrimaryCtxRetain(c.byref(context), device)
    assert not cuda.cuCtxPushCurrent_v2(context)
    for t in {id(t): t for _, t in named_weights(model)}.values():
        assert not cuda.cuMemAlloc_v2(c.byref(address), c.c_size_t(t.nbytes))
        there = torch.frombuffer((c.c_uint8 * t.nbytes).from_address(address.value), dtype=torch.uint8)
        t.data = there.view(t.dtype).view(t.shape).copy_(t)


class Attached:
    """Ranks whose weights the daemon writes; turns' Control of an engine that computes only between two polls."""

    def __init__(self, folder: Path, ranks: list[sharded.Rank], socket: Path, unsafe: dict[str, str] | None = None,
                 gpu: bool = False, kernels: bool = False) -> None:
        instance, weights = os.urandom(16), sharded.checkpoint(folder)
        self.turns: list[Rank] = []
        self.unused: list[set[str]] = []
        for r in ranks:
            engine = Engine(str(socket), name="transformers", rank=r.rank, ranks=len(ranks), instance=instance)
            if gpu:
                to_gpu(r.model)
            r.placement = placement = Placement(engine, named_weights(r.model), in_place=gpu)  # type: ignore[attr-defined]
            recorder = Recorder()
            placement.watch(recorder)
            with recorder:
                r.load_weights((n, recorder.source(n, w)) for n, w in weights.items())
                if kernels:
                    r.loaded()
            tensors = {name: list(tensors_of(module).values()) for name, module in own_modules(r.model).items()}
            assert not placement.settle(r.model, recorder, tensors)
            self.unused.append(set(declare(engine, placement.plan(recorder.found(), unsafe or {}, weights)).opaque))
            self.turns.append(Rank(engine, partial(load_into, r)))
        ranks[0].group.run(lambda rank: self.turns[rank].attach(60))

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        return [t.turn(stopped, wait) for t in self.turns]

    def pause(self) -> None: ...

    def version(self, version: int) -> None: ...

    def resume(self) -> None: ...


def computed(ranks: list[sharded.Rank]) -> tuple[torch.Tensor, torch.Tensor]:
    first, *others = ranks[0].group.run(lambda r: ranks[r].generate(PROMPTS, TOKENS))
    assert all(torch.equal(a, b) for o in others for a, b in zip(first, o)), "the ranks disagree"
    return first


def bits(rank: sharded.Rank) -> dict[str, torch.Tensor]:
    return {n: p.detach().contiguous().view(torch.int16) for n, p in named_weights(rank.model)}


def as_fresh(ranks: list[sharded.Rank], fresh: list[sharded.Rank], what: str) -> None:
    for r, f in zip(ranks, fresh):
        now, wanted = bits(r), bits(f)
        assert now.keys() == wanted.keys()
        wrong = [n for n in now if not torch.equal(now[n], wanted[n])]
        assert not wrong, f"{what}, rank {r.rank}: {wrong}"
    for ours, theirs in zip(computed(ranks), computed(fresh)):
        assert torch.equal(ours, theirs), what


def load_into(rank: sharded.Rank, folder: str) -> None:
    rank.load_weights(sharded.checkpoint(Path(folder)).items())


def load(folder: Path, count: int, spread: bool, kernels: bool = False) -> list[sharded.Rank]:
    ranks = sharded.ranks(folder, count, spread)
    for r in ranks:
        r.load_weights(sharded.checkpoint(folder).items())
        if kernels:
            r.loaded()
    return ranks


@torch.inference_mode()
def as_transformers(folder: Path, ranks: list[sharded.Rank]) -> None:
    """That the ranks are the model at all: one has its bits, several add up in another order."""
    model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.bfloat16, attn_implementation="eager").eval()
    tokens, chances = computed(ranks)
    theirs = model(tokens[:, :-1], use_cache=False).logits.float().log_softmax(-1)
    assert torch.equal(chances, theirs) if len(ranks) == 1 else torch.allclose(chances, theirs, atol=0.15), \
        (chances - theirs).abs().max()


def story(name: str, folders: list[Path], count: int, spread: bool = False, gpu: bool = False, kernels: bool = False) -> None:
    start = time.monotonic()
    fresh = [load(f, count, spread, kernels) for f in folders]
    as_transformers(folders[0], fresh[0])
    assert not torch.equal(computed(fresh[0])[1], computed(fresh[1])[1])
    with standalone_host(folders[0], gpu=gpu) as host:
        ranks = sharded.ranks(folders[0], count, spread)
        attached = Attached(folders[0], ranks, host.sockets / "godwitd.sock", gpu=gpu, kernels=kernels)
        assert not set.intersection(*attached.unused), attached.unused
        follower = Follower(attached)
        follower.poll()
        as_fresh(ranks, fresh[0], "version 0")
        for v, (old, new) in enumerate([*zip(range(len(folders)), range(1, len(folders))), (len(folders) - 1, 0)], 1):
            patch = host.dir / f"{v}.gwp"
            godwit("diff", folders[old], folders[new], "-o", patch)
            asking = host.apply_in_background(patch, v - 1, v)
            while asking.poll() is None or follower.served != v:
                assert asking.poll() in (None, 0), host.apply(patch, v - 1, v)
                follower.poll()
                time.sleep(0.002)
            as_fresh(ranks, fresh[new], f"version {v}")
    print(f"  {name}, {count} ranks: {len(folders) + 1} versions, {time.monotonic() - start:.1f} s", flush=True)


def by_folder(folders: list[Path], count: int) -> None:
    """A tensor that cannot be patched in place changes: all ranks load the version's folder, into the same memory."""
    fresh = [load(f, count, False) for f in folders]
    with island(folders[0]) as (fleet, current, socket):
        ranks = sharded.ranks(folders[0], count)
        follower = Follower(Attached(current.resolve(), ranks, socket, {"model.norm.weight": "for a test"}))
        for v, folder in enumerate(folders):
            if v:
                fleet.publish(folder)
            until(f"version {v}", lambda v=v: follower.poll() is None and follower.served == v)
            as_fresh(ranks, fresh[v], f"version {v}")
    print(f"  by folder, {count} ranks: {len(folders)} versions", flush=True)


def unseen(pack: Callable[[nn.Linear, torch.Tensor], None]) -> None:
    """What a kernel of the engine's own has made of the weights, past torch, is found by what hangs on the module."""
    model = nn.ModuleDict({"a": nn.Linear(64, 64, bias=False), "b": nn.Linear(64, 64, bias=False)})
    weights = {f"{n}.weight": torch.randn(64, 64) for n in model}
    watched = Watched(Engine("/nowhere"), model)
    with watched.recorder:
        for name, w in watched.sources(weights.items()):
            model.get_parameter(name).data.copy_(w)
        watched.loaded()
        layer = model["a"]
        assert isinstance(layer, nn.Linear)
        pack(layer, torch.from_numpy(np.array(weights["a.weight"].numpy())))
    assert [p.reason for p in watched.plan(weights)] == [Reason.OPERATION, None]


def main() -> None:
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory(prefix="gw-sharded-") as at:
        work = Path(at)
        qwen = small.versions(work, small.dense(work / "qwen3"), 3)
        llama = small.versions(work, small.dense(work / "llama", family="llama", tied=True), 2)
        experts = small.versions(work, small.dense(work / "experts", experts=8), 3)
        for count in (1, 2, 4, 8):
            story("qwen3", qwen, count)
            story("llama, tied", llama, count)
            story("llama, tied, in other orders", llama, count, kernels=True)
            story("qwen3, experts in parts", experts, count)
            if count > 1:
                story("qwen3, experts spread", experts, count, spread=True)
        by_folder(qwen, 2)
        unseen(lambda layer, packed: setattr(layer, "weight", nn.Parameter(packed, False)))
        unseen(lambda layer, packed: setattr(layer, "call", partial(torch.matmul, packed)))
        unseen(lambda layer, packed: delattr(layer, "weight"))
        little = small.versions(work, small.dense(work / "little", tied=True, layers=1, inner=128), 2)
        story("qwen3, tied, on a GPU", little, 2, gpu=True)


if __name__ == "__main__":
    main()
