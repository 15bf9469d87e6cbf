"""A small engine made of torch alone, whose layers each derive something from their weights in another way.

It is driven through a real Session and a real daemon. Its layers do what those of real engines do, on GPUs above all.
"""

from __future__ import annotations

import ctypes
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import numpy as np
import torch
from safetensors.torch import load_file, save_file
from torch import nn
from torch.fx.experimental.proxy_tensor import make_fx

from godwit_engines.plan.loading import Watched
from godwit_engines.plan.models import Model
from godwit_engines.follow.session import Session, Setup
from godwit_engines.turns import Follower

WIDTH = 32
ELSEWHERE: dict[int, torch.Tensor] = {}


def parameter(*shape: int, dtype: torch.dtype = torch.bfloat16) -> nn.Parameter:
    return nn.Parameter(torch.zeros(*shape, dtype=dtype), requires_grad=False)


class Plain(nn.Module):
    """It takes the left half of its checkpoint tensor's columns or the right, by its rank, as a row-parallel layer does."""

    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__()
        self.columns = slice(rank * WIDTH // ranks, (rank + 1) * WIDTH // ranks)
        self.weight = parameter(WIDTH, WIDTH // ranks)

    def load(self, tensor: torch.Tensor) -> None:
        self.weight.data.copy_(tensor[:, self.columns])

    def process(self) -> None:
        pass

    def warm_up(self) -> None:
        pass

    def matrix(self) -> torch.Tensor:
        return self.weight.float()

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x + torch.tanh(self.matrix() @ x[self.columns])


class Widened(Plain):
    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(rank, ranks)
        self.weight = parameter(*self.weight.shape, dtype=torch.float32)


class CopiedInLoad(Plain):
    """As SGLang makes w_kc for latent attention."""

    def load(self, tensor: torch.Tensor) -> None:
        super().load(tensor)
        self.copy = self.weight.t().contiguous().t()

    def matrix(self) -> torch.Tensor:
        return self.copy.float()


class Repacked(Plain):
    def process(self) -> None:
        self.weight = nn.Parameter(self.weight.t().contiguous(), requires_grad=False)

    def matrix(self) -> torch.Tensor:
        return self.weight.t().float()


class PlusOne(Plain):
    """As SGLang's Gemma-style norm does."""

    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(rank, ranks)
        self.register_buffer("shifted", torch.ones_like(self.weight), persistent=False)

    def load(self, tensor: torch.Tensor) -> None:
        super().load(tensor)
        torch.add(self.weight.data, 1.0, out=self.shifted)

    def matrix(self) -> torch.Tensor:
        return self.shifted.float() - 1


class Requantised(Plain):
    """It does its work only once, as vLLM's experts do."""

    done = False

    def process(self) -> None:
        if not self.done:
            self.done, self.scale = True, self.weight.float().abs().amax(1, keepdim=True) / 127
            self.weight = nn.Parameter((self.weight / self.scale).round().to(torch.int8), requires_grad=False)

    def matrix(self) -> torch.Tensor:
        return self.weight * self.scale


class Unseen(Plain):
    """Its copy is made past torch, as by a Triton kernel."""

    def process(self) -> None:
        self.copy = torch.from_numpy(np.flip(self.weight.view(torch.int16).numpy(), 0).copy()).view(torch.bfloat16)

    def matrix(self) -> torch.Tensor:
        return self.copy.flip(0).float()


class UnseenWords(Plain):
    """Its copy is packed into 32-bit words past torch, as DeepGEMM's scales are."""

    def process(self) -> None:
        self.words = torch.zeros(self.weight.nbytes // 4, dtype=torch.int32)
        ctypes.memmove(self.words.data_ptr(), self.weight.data_ptr(), self.weight.nbytes)

    def matrix(self) -> torch.Tensor:
        return self.words.view(torch.bfloat16).view(self.weight.shape).float()


class UnseenUniform(Plain):
    """A kernel gives all of its rows the same scale, which looks like a constant."""

    def process(self) -> None:
        self.scales = torch.empty(WIDTH)
        bits = (ctypes.c_uint16 * self.weight.numel()).from_address(self.weight.data_ptr())
        (ctypes.c_float * WIDTH).from_address(self.scales.data_ptr())[:] = [1 + sum(bits) % 997 / 997] * WIDTH

    def matrix(self) -> torch.Tensor:
        return self.weight.float() * self.scales[:, None]


class Lazy(Plain):
    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(rank, ranks)
        self.ready = False

    def matrix(self) -> torch.Tensor:
        if not self.ready:
            self.ready, self.cache = True, self.weight.float() * 2
        return self.cache / 2


class LazyInPlace(Lazy):
    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(rank, ranks)
        self.cache = torch.zeros(self.weight.shape)

    def matrix(self) -> torch.Tensor:
        if not self.ready:
            self.ready = True
            self.cache.copy_(self.weight)
        return self.cache


class Global(Plain):
    """It keeps its copy outside the model, and a reload replaces the copy."""

    def process(self) -> None:
        ELSEWHERE[id(self)] = self.weight.float() * 2

    def matrix(self) -> torch.Tensor:
        return ELSEWHERE[id(self)] / 2


class GlobalOnce(Global):
    """A reload of the same version changes nothing, and that of another leaves the old copy."""

    done = False

    def process(self) -> None:
        if not self.done:
            self.done = True
            super().process()


class Refilled(Plain):
    """It keeps its result in a helper that the module's state does not show as the loader's, and writes it in place."""

    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(rank, ranks)
        self.helpers = [[[[torch.zeros(self.weight.shape)]]]]

    def process(self) -> None:
        self.helpers[0][0][0][0].copy_(self.weight + 1)

    def matrix(self) -> torch.Tensor:
        return self.helpers[0][0][0][0] - 1


class Fused(Plain):
    """Its weight is a view of a child's plain tensor, which it fills after loading, as vLLM's sparse attention does."""

    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(rank, ranks)
        self.fused = nn.Module()
        self.fused.rows = self.weight.data[:]

    def process(self) -> None:
        self.fused.rows.copy_(self.weight + 1)

    def matrix(self) -> torch.Tensor:
        return self.fused.rows.float() - 1


class Unordered(Plain):
    """Its sums differ in the last bits from one pass to the next while `noise` is set, as those of kernels with atomics do."""

    noise = 0.0

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return super().forward(x) * (1 + Unordered.noise * torch.randn(WIDTH))


class Net(nn.Module):
    def __init__(self, kinds: Iterable[type[Plain]], rank: int = 0, ranks: int = 1) -> None:
        super().__init__()
        self.layers = nn.ModuleDict({kind.__name__: kind(rank, ranks) for kind in kinds})

    def load(self, weights: Iterable[tuple[str, torch.Tensor]], only: nn.Module | None = None) -> None:
        for name, tensor in weights:
            self.layers[name].load(tensor)
            LOADED.append(name)
        for module in (only or self).modules():
            if isinstance(module, Plain):
                module.process()

    def forward(self) -> torch.Tensor:
        if graph := GRAPHS.get(self):
            return graph()
        x = torch.linspace(-1, 1, WIDTH)
        for layer in self.layers.values():
            x = layer(x)
        return x


GRAPHS: dict[Net, Callable[[], torch.Tensor] | None] = {}
"""Like a CUDA graph, each repeats the operations of one pass on the tensors that those had, without running the layers' code."""
LOADED: list[str] = []
"""The tensors that any loader has been given."""


def capture(net: Net) -> Callable[[bool], None]:
    """Returns the switch for the graph."""
    torch.cuda.CUDAGraph.capture_begin(None)
    graph = GRAPHS[net] = make_fx(lambda: net())()  # noqa: PLW0108 (It must not be taken for a module.)
    torch.cuda.CUDAGraph.capture_end(None)
    return lambda use: GRAPHS.update({net: graph if use else None})


def checkpoint(directory: Path, kinds: Iterable[type[Plain]], versions: dict[str, int] | int) -> Path:
    """`versions`: the seed of all tensors, or of each."""
    directory.mkdir()
    (directory / "config.json").write_text("{}")
    seeds = {kind.__name__: versions if isinstance(versions, int) else versions.get(kind.__name__, 0) for kind in kinds}
    save_file({name: torch.randn(WIDTH, WIDTH, generator=torch.Generator().manual_seed(100 * seed + n)).mul(0.2).bfloat16()
               for n, (name, seed) in enumerate(seeds.items())}, directory / "model.safetensors")
    return directory


def fresh(directory: Path, kinds: Iterable[type[Plain]], rank: int = 0, ranks: int = 1) -> torch.Tensor:
    net = Net(kinds, rank, ranks)
    net.load(load_file(directory / "model.safetensors").items())
    for layer in net.layers.values():
        layer.warm_up()
    return net()


class Engine:
    """Ranks that compute independently, in one process. They follow in a thread, and compute when they are asked to."""

    def __init__(self, directory: Path, socket: Path, kinds: list[type[Plain]], ranks: int = 1, warm_up: bool = True,
                 unsupported: str = "", to_gpu: Callable[[Net], None] | None = None, graphs: str = "",
                 trust: list[str] | None = None) -> None:
        """`graphs` is "optional" or "fixed" for an engine that captures one after its warm-up."""
        self.nets, self.sessions = [Net(kinds, rank, ranks) for rank in range(ranks)], []
        options = {"socket": str(socket), "instance": np.random.default_rng().bytes(16).hex(), "trust": trust or []}
        for rank, net in enumerate(self.nets):
            session = Session(Setup("toy", "1", "", options, str(directory), unsupported, lambda value: [value], 0, (rank, ranks),
                                    unsupported, bool(to_gpu)))
            if to_gpu:
                to_gpu(net)
            watched = Watched(session.engine, net)
            watched.placement.in_place = bool(to_gpu)
            with watched.recorder:
                net.load(watched.sources(load_file(directory / "model.safetensors").items()))
            watched.processed()
            session.models.append(Model(watched, session.checkpoint, net.load, net.load))
            with mock.patch.multiple(torch.cuda.CUDAGraph, capture_begin=mock.Mock(), capture_end=mock.Mock()):
                session.watch_warm_up()
                if warm_up:
                    for layer in net.layers.values():
                        layer.warm_up()
                    net()
                switch = capture(net) if graphs else None
                session.finish(net, switch if graphs == "optional" else None)
            self.sessions.append(session)
        self.computing, self.follower, self._ending = threading.Lock(), Follower(self), False
        self.after_turn: Callable[[Session, bool], None] = lambda session, stopped: None
        self._thread = threading.Thread(target=self._follow, daemon=True)

    def __enter__(self) -> Engine:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending = True
        self._thread.join()
        for session in self.sessions:
            session.close()

    def _follow(self) -> None:
        while True:
            self.follower.poll()
            time.sleep(0.005)

    def turn(self, stopped: bool, wait: float) -> list[dict]:
        if self._ending:
            raise SystemExit
        statuses = []
        with nullcontext() if stopped else self.computing:  # A turn comes between two steps.
            for session in self.sessions:
                statuses.append(session.turn(stopped, wait))
                self.after_turn(session, stopped)
        return statuses

    def pause(self) -> None:
        self.computing.acquire()

    def version(self, version: int) -> None:
        pass

    def resume(self) -> None:
        self.computing.release()
