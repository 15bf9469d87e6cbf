#!/usr/bin/env python3
"""Of the tensors that appear while an engine warms up, those that come from weights follow each version, and no other is touched.

Both kinds are planted in the toy engine, which runs eagerly or replays a graph. `make check-engines` runs this; it needs PyTorch.
"""

from __future__ import annotations

import ctypes
import os
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import test_updates as updates
import torch
import toy
from served import end_on_signals, island, until
from torch._subclasses.fake_tensor import FakeTensorMode
from toy import WIDTH, Plain

from godwit_engines.verify import derived
from godwit_engines.trace import origins
from godwit_engines.base import unfilled

OPERATORS = torch.library.Library("toy", "DEF")
LAYERS = {}
GROUP = SimpleNamespace()


def kernel(to, source):
    """It copies through raw pointers, as a Triton kernel does."""
    ctypes.memmove(to.data_ptr(), source.data_ptr(), source.nbytes)
    return to


OPERATORS.define("kernel(Tensor to, Tensor source) -> ()")  # A graph can replay this one. It does not say that it writes.
OPERATORS.impl("kernel", lambda to, source: (kernel(to, source), None)[1], "CPU")


def foreign():
    """Memory that torch has not allocated."""
    return torch.frombuffer(bytearray(os.urandom(256)), dtype=torch.uint8)


# --- harmless ---

class Communicating(Plain):
    """Its group is that of all layers, and has a counter, a table of pointers and memory that is mapped at first use."""

    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.group = GROUP
        vars(GROUP).update(calls=0, epoch=torch.zeros(1), table=torch.zeros(4, dtype=torch.uint64), slab=None)

    def warm_up(self):
        self.group.table.copy_(torch.tensor([self.weight.data_ptr()] * 4, dtype=torch.uint64))
        self.group.slab = kernel(torch.zeros(256, dtype=torch.uint8), foreign())

    def forward(self, x):
        self.group.calls += 1
        self.group.epoch += 1
        return super().forward(x)


class AlsoCommunicating(Communicating):
    pass


class Workspaces(Plain):
    spaces = None

    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.register_buffer("passes", torch.zeros(1), persistent=False)

    def forward(self, x):
        if self.spaces is None:
            self.spaces = SimpleNamespace(unused=torch.empty(99), zeros=torch.zeros(99), by_torch=torch.empty(WIDTH),
                                          by_kernel=torch.empty(WIDTH), mapped=foreign(), limit=torch.tensor([7.0]),
                                          table=torch.zeros(4))
            self.spaces.table[1:] = torch.arange(3)
        self.passes += 1
        self.spaces.last = self.last = self.spaces.by_torch.copy_(x) * self.spaces.table[2]
        torch.ops.toy.kernel(self.spaces.by_kernel, torch.ones(WIDTH))
        return super().forward(self.last).clamp(max=self.spaces.limit)


class Compiled(Plain):
    """As torch's compiled function does, it keeps the tensors that it was traced with and real examples of them."""

    def warm_up(self):
        with FakeTensorMode():
            fake = torch.empty(WIDTH)
        self.function = SimpleNamespace(traced=[fake], examples=[self.weight, kernel(torch.empty(64), foreign())])


class Routing(Plain):
    """Its kernel gets the weight and the activations. It writes indices and a workspace of all layers, but only in warm-up."""

    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.group = GROUP
        self.register_buffer("order", torch.arange(WIDTH, dtype=torch.int32), persistent=False)

    def warm_up(self):
        self.indices, self.group.space = torch.empty(8, dtype=torch.int32), torch.zeros(8)
        x = torch.zeros(WIDTH).add_(1)
        addresses = [t.data_ptr() for t in (self.weight, x, self.indices, self.group.space)]
        for address in addresses[2:]:
            ctypes.memmove(address, addresses[1], 32)
        self.check(self.weight, self.order)

    def check(self, weight, order):
        """This kernel only reads."""
        ctypes.string_at(weight.data_ptr(), 1), ctypes.string_at(order.data_ptr(), 1)


class AllocatingLoader(toy.PlusOne):
    """Its loader makes a workspace, and a copy whose padding it does not fill."""

    def process(self):
        self.workspace, self.padded = torch.empty(1 << 15), torch.empty(WIDTH + 8, WIDTH)
        self.padded[:WIDTH] = self.shifted * 2


# --- derived ---

class InOperator(toy.Lazy):
    """vLLM's attention and experts are operators that find their layer by its name."""

    def forward(self, x):
        LAYERS[str(id(self))] = self
        return Plain.forward(self, x) if torch.fx.experimental.proxy_tensor.get_proxy_mode() else torch.ops.toy.layer(x, str(id(self)))


OPERATORS.define("layer(Tensor x, str name) -> Tensor")
OPERATORS.impl("layer", lambda x, name: Plain.forward(LAYERS[name], x), "CPU")


class Absorbed(Plain):
    """Only warm-up makes it, into a padded tensor that a helper holds."""

    def warm_up(self):
        self.impl = SimpleNamespace(absorbed=torch.zeros(WIDTH + 1, WIDTH))
        self.impl.absorbed[1:] = (self.weight.float() @ torch.eye(WIDTH)).t()

    def matrix(self):
        return self.impl.absorbed[1:].t()


class Unreached(Plain):
    """The self-test's forward pass does not use it, as it does not use a vision tower."""

    def warm_up(self):
        self.scales = 1 / self.weight.float().abs().amax(1)


class ByKernel(Plain):
    cache = None

    def matrix(self):
        if self.cache is None:
            self.cache = kernel(torch.empty_like(self.weight), self.weight)
        return self.cache.float()


class ByNumber(Plain):
    scale = None

    def matrix(self):
        if self.scale is None:
            self.scale = torch.tensor([self.weight.max().item()])
        return self.weight.float() * self.scale


class ByList(ByNumber):
    def matrix(self):
        self.scale = torch.tensor([self.weight.float().max()]) if self.scale is None else self.scale
        return super().matrix()


class ByNumPy(ByNumber):
    def matrix(self):
        self.scale = torch.tensor(self.weight.float().numpy() * 2) if self.scale is None else self.scale
        return super().matrix()


class BesideScratch(Plain):
    both = None

    def forward(self, x):
        if self.both is None:
            self.both = torch.cat([self.weight.float() * 2, x[None]])
        self.both[-1] = x
        return x + torch.tanh(self.both[:-1] @ self.both[-1])


class BesideIndexedScratch(BesideScratch):
    def forward(self, x):
        if self.both is not None:
            self.both[torch.tensor([WIDTH])] = x[None]
        return super().forward(x)


class IntoSameBytes(ByKernel):
    """The allocator returns the memory of an earlier copy, so the kernel changes nothing in it."""

    def matrix(self):
        with mock.patch.object(origins, "checksum", lambda _: unfilled.checksum(self.weight.clone())):
            return super().matrix()


class DeclaredAsWritten(toy.Lazy):
    """Marlin's kernel for experts declares its weights so."""

    def matrix(self):
        super().matrix()
        return torch.ops.toy.gemm(self.cache)


OPERATORS.define("gemm(Tensor(a!) weight) -> Tensor")
OPERATORS.impl("gemm", torch.clone, "CPU")


class OnlyInWarmUp(Plain):
    def warm_up(self):
        self.cache = kernel(torch.empty_like(self.weight), self.weight)

    def matrix(self):
        return self.cache.float()


class RenewedByReload(OnlyInWarmUp):
    def process(self):
        if hasattr(self, "cache"):
            kernel(self.cache, self.weight)


class Words(Plain):
    """As DeepGEMM's scales are, its copy is packed into int32."""

    def warm_up(self):
        with torch.device("cpu"):
            self.words = kernel(torch.empty(self.weight.nbytes // 4, dtype=torch.int32), self.weight)

    def matrix(self):
        return self.words.view(torch.bfloat16).view(self.weight.shape).float()


class WordsByOperator(Words):
    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.words = torch.zeros(self.weight.nbytes // 4, dtype=torch.int32)

    def warm_up(self):
        torch.ops.toy.kernel(self.words, self.weight)


class WordsByChain(Words):
    """The first kernel's result is freed."""

    def warm_up(self):
        copy = kernel(torch.empty_like(self.weight), self.weight)
        self.words = kernel(torch.empty(self.weight.nbytes // 4, dtype=torch.int32), copy)


class WordsByChainIntoConstant(WordsByOperator):
    def warm_up(self):
        torch.ops.toy.kernel(self.words, torch.ops.toy.gemm(self.weight))


class WordsAfterKernel(Words):
    def warm_up(self):
        self.words = kernel(torch.zeros_like(self.weight), self.weight).view(torch.int32).clone()


class WordsByDLPack(WordsByOperator):
    def warm_up(self):
        def imported(tensor):
            return np.from_dlpack(tensor).reshape(-1)

        np.copyto(*map(imported, (self.words, self.weight.detach().view(torch.int32))))


class WordsThroughC(Words):
    """tvm_ffi takes tensors through torch's C interface, so Python sees no call."""

    def warm_up(self):
        self.words = torch.zeros(self.weight.nbytes // 4, dtype=torch.int32)
        address = torch._C.TensorBase.data_ptr
        ctypes.memmove(address(self.words), address(self.weight), self.weight.nbytes)


class InGroup(Plain):
    """All layers reach its copy."""

    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.group = GROUP

    def warm_up(self):
        self.group.copy = kernel(torch.empty_like(self.weight), self.weight)

    def matrix(self):
        return self.group.copy.float()


class InChild(Plain):
    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.child = torch.nn.Module()

    def warm_up(self):
        self.child.copy = kernel(torch.empty_like(self.weight), self.weight)

    def matrix(self):
        return self.child.copy.float()


class UnreadSameBytes(Plain):
    def warm_up(self):
        with mock.patch.object(origins, "checksum", lambda _: unfilled.checksum(self.weight.clone())):
            self.copy = kernel(torch.empty_like(self.weight), self.weight)


class UnreadCompiled(Plain):
    def warm_up(self):
        self.scales = torch.compile(lambda weight: weight.float() * 2)(self.weight)


class FalseAlarm(Plain):
    def warm_up(self):
        self.workspace = kernel(torch.empty(64), foreign())


HARMLESS = [Communicating, AlsoCommunicating, Workspaces, Compiled, Routing, AllocatingLoader]
SEEN = [toy.Lazy, toy.LazyInPlace, InOperator, Absorbed, Unreached, DeclaredAsWritten]
UNSEEN = [ByKernel, ByNumber, ByList, ByNumPy, BesideScratch, BesideIndexedScratch, IntoSameBytes]


def follows(work, kinds, shares, *said, look=lambda engine, directory: None, **options):
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(3)]
    with island(versions[0]) as (fleet, current, socket), toy.Engine(current, socket, kinds, **options) as engine:
        for number, directory in enumerate(versions):
            if number:
                fleet.publish(directory)
            until("the version", lambda number=number: engine.follower.served == number)
            look(engine, directory)
            with mock.patch.dict(globals(), GROUP=SimpleNamespace()):  # for the fresh model
                updates.check(engine, directory, kinds, number)
        assert updates.shares(fleet.islands[0]) == shares, updates.shares(fleet.islands[0])
        notice = updates.trouble(fleet.islands[0], "engine_fallback") if said else ""
        assert all(text in notice for text in said), notice
        assert said or not fleet.islands[0].must_status()["health"][0]["trouble"]


def both_kinds(work, graphs):
    kept = []

    def look(engine, directory):
        layers = engine.nets[0].layers
        kept.append((GROUP.calls, GROUP.slab, layers["Workspaces"].spaces, layers["Compiled"].function))
        assert all(now is first for now, first in zip(kept[-1][1:], kept[0][1:], strict=True)), "an update has dropped something"
        assert graphs or len(kept) == 1 or kept[-1][0] > kept[-2][0], "an update has set a counter back"
        weight = toy.load_file(directory / "model.safetensors")["Unreached"]
        assert torch.equal(layers["Unreached"].scales, 1 / weight.float().abs().amax(1))
        assert not graphs or toy.GRAPHS[engine.nets[0]]

    follows(work, HARMLESS + SEEN, (len(HARMLESS + SEEN) - 1, 1, 0), look=look, graphs=graphs)


def dropped(work):
    follows(work, [*HARMLESS, *SEEN, *UNSEEN], (len(HARMLESS + SEEN + UNSEEN) - 1, 1, 0))


def without_graphs(work, kind, name):
    follows(work, [toy.Lazy, kind], (2, 0, 0), "without its CUDA graphs", f'"trust": ["{name}"]', graphs="optional")


def unwatched(work):
    """Without the installed plugin nobody watches vLLM's warm-up, so graphs have to be assumed on a GPU."""
    with mock.patch.object(toy.Session, "watch_warm_up", lambda session: setattr(session.setup, "on_gpu", True)):
        follows(work, [Plain, toy.Lazy], (2, 0, 0), "without its CUDA graphs", graphs="optional")


def by_reload(work):
    follows(work, [Plain, RenewedByReload], (1, 0, 1), "reloaded from disk", "layers.RenewedByReload.cache", graphs="optional")


def by_restart(work, kind, graphs):
    """The engine serves the version that it has loaded, and never one for which the tensor would be stale."""
    kinds = [Plain, kind]
    seeds = (0, {"Plain": 1}, 2)
    versions = [toy.checkpoint(work / f"v{n}", kinds, seed) for n, seed in enumerate(seeds)]
    with island(versions[0]) as (fleet, current, socket):
        with toy.Engine(current, socket, kinds, graphs=graphs) as engine:
            text = updates.trouble(fleet.islands[0], "engine_fallback")
            assert "needs a restart" in text and f'"trust": ["layers.{kind.__name__}.' in text, text
            fleet.publish(versions[1])
            updates.check(engine, versions[1], kinds, 1)
            fleet.publish(versions[2])
            assert "cannot load version 2" in updates.trouble(fleet.islands[0], "engine_stopped")
        with toy.Engine(current, socket, kinds, graphs=graphs) as engine:
            updates.check(engine, versions[2], kinds, 2)


def made_by_kernels(work):
    """Each of these is in doubt, and nothing of the healthy layers beside them."""
    doubted = [InGroup, Words, WordsByOperator, InChild, UnreadSameBytes, UnreadCompiled, WordsByChain, WordsByChainIntoConstant,
               WordsAfterKernel, WordsByDLPack, WordsThroughC]
    kinds = [*HARMLESS, *doubted]
    with island(toy.checkpoint(work / "v0", kinds, 0)) as (fleet, current, socket), toy.Engine(current, socket, kinds) as engine:
        model = engine.sessions[0].models[0]
        with mock.patch.dict(globals(), GROUP=SimpleNamespace()):
            updates.check(engine, work / "v0", kinds, 0)
        assert {name.rpartition(".")[2] for name in model.doubted} == {"copy", "words", "scales"}
        assert len(model.doubted) == len(doubted), model.doubted
        assert model.by_disk().keys() >= {kind.__name__ for kind in doubted}, model.by_disk()
        assert "needs a restart" in updates.trouble(fleet.islands[0], "engine_fallback")


def new_doubt(work):
    """The reload has passed its test, but without a tensor that the next start has."""
    kinds = [Plain, toy.Global, FalseAlarm]
    first = toy.checkpoint(work / "v0", kinds, 0)
    with island(first) as (fleet, current, socket):
        with toy.Engine(current, socket, kinds, warm_up=False):
            assert "reloaded from disk" in updates.trouble(fleet.islands[0], "engine_fallback")
        with toy.Engine(current, socket, kinds):
            until("the new verdict", lambda: "needs a restart" in updates.trouble(fleet.islands[0], "engine_fallback"))


def overruled(work):
    follows(work, [Plain, FalseAlarm], (2, 0, 0), graphs="fixed", trust=["layers.*.workspace"])


def fault_in_the_test(work):
    kinds = [Plain, RenewedByReload]
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(2)]
    with island(versions[0]) as (fleet, current, socket), mock.patch.object(derived, "_cleared", side_effect=RuntimeError("CUDA")):
        try:
            toy.Engine(current, socket, kinds)
            raise AssertionError("the fault was swallowed")
        except RuntimeError:
            assert "has ended the engine" in updates.trouble(fleet.islands[0], "engine_stopped")
        with toy.Engine(current, socket, kinds) as engine:
            fleet.publish(versions[1])
            updates.check(engine, versions[1], kinds, 1)


def main():
    end_on_signals()
    torch.set_num_threads(1)
    for name, (story, *arguments) in {
        "both kinds, eagerly": (both_kinds, ""),
        "both kinds, under a graph": (both_kinds, "fixed"),
        "what cannot be computed again is dropped": (dropped,),
        "a kernel's result under a graph": (without_graphs, ByKernel, "layers.ByKernel.cache"),
        "a Python number under a graph": (without_graphs, ByNumber, "layers.ByNumber.scale"),
        "a warm-up that is not watched": (unwatched,),
        "a tensor that only the reload renews": (by_reload,),
        "a tensor that nothing renews": (by_restart, OnlyInWarmUp, ""),
        "graphs that cannot be turned off": (by_restart, ByKernel, "fixed"),
        "words that a kernel has packed": (by_restart, Words, "fixed"),
        "kernels' results of any dtype and holder": (made_by_kernels,),
        "a doubt that is new": (new_doubt,),
        "a false alarm that is overruled": (overruled,),
        "a fault in the test itself": (fault_in_the_test,),
    }.items():
        with tempfile.TemporaryDirectory(prefix="gw-derived-") as work:
            os.environ["GODWIT_CACHE"] = f"{work}/cache"
            story(Path(work), *arguments)
        print(f"  ok: {name}", flush=True)


if __name__ == "__main__":
    main()
