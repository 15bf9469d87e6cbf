#!/usr/bin/env python3
"""Only one layer of each form is recorded. A fault that is planted in another layer costs a restart, and never a wrong result.

Each story plants its fault where the layers' forms do not show it. `make check-engines` runs this; it needs PyTorch.
"""

from __future__ import annotations

import ctypes
import os
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from served import PATHS, end_on_signals, island, until

sys.path[:0] = map(str, PATHS)
import torch  # noqa: E402
from safetensors.torch import load_file, save_file  # noqa: E402
from torch import nn  # noqa: E402
from toy import parameter  # noqa: E402

from godwit_engines.verify.completeness import IGNORES  # noqa: E402
from godwit_engines.trace.checkpoint import Checkpoint  # noqa: E402
from godwit_engines.plan.models import Model  # noqa: E402
from godwit_engines.follow.session import Session, Setup  # noqa: E402

LAYERS, EXPERTS, WIDTH, FAULTY = 5, 8, 16, 3
Weights = Iterable[tuple[str, torch.Tensor]]
ELSEWHERE: dict[int, torch.Tensor] = {}
WORKSPACE = torch.zeros(WIDTH)
GIVEN: list[str] = []
WATCHED: set[str] = set()
"""The tensors that were loaded, and the layers that were processed, under a dispatch mode."""


class Plan:
    """What the model's code does besides its usual work. None of it is a part of the model."""

    fault, order = "", "one by one"


class Method:
    def process_weights_after_loading(self, layer: Experts) -> None:
        fault = layer.fault()
        if torch._C._len_torch_dispatch_stack():
            WATCHED.add(f"layer {layer.number}")
        layer.weight = nn.Parameter(layer.weight.transpose(1, 2).contiguous(), requires_grad=False)
        layer.factors, layer.ones, layer.number_of_weights = 1 / layer.scale, torch.ones(WIDTH), 1.0
        if Plan.fault == "odd expert":  # Probing does not give the loader this one.
            layer.weight.data[2:4] = layer.weight.data[2:4].flip(0)
        if fault == "values":
            layer.weight.data.mul_(2)
        elif fault == "values of the bias":
            layer.bias.data.mul_(2)
        elif fault == "values by a kernel":
            ctypes.memset(layer.weight.data_ptr(), 0, 2)
        elif fault == "extra tensor":
            layer.extra = layer.weight.float().sum((0, 2))
        elif fault == "derived constant":
            layer.ones = 1 + layer.weight.float().sum((0, 2))
        elif fault == "derived buffer":
            layer.shift.copy_(layer.weight.float().sum((0, 2)))
        elif fault == "number":
            layer.number_of_weights = 1 + float(layer.weight.float().sum())
        elif fault == "swapped experts":
            layer.weight.data[2:4] = layer.weight.data[2:4].flip(0)
        elif fault == "copy in old memory":
            WORKSPACE.copy_(layer.weight.float().sum((0, 2)))
        elif fault == "hidden copy":
            ELSEWHERE[id(layer)] = layer.weight.float().sum((0, 2))


class Experts(nn.Module):
    def __init__(self, number: int) -> None:
        super().__init__()
        self.number, self.quant_method = number, Method()
        self.weight, self.bias = parameter(EXPERTS, 2 * WIDTH, WIDTH), parameter(2 * WIDTH)
        self.scale = nn.Parameter(torch.ones(EXPERTS), requires_grad=False)
        self.register_buffer("shift", torch.zeros(WIDTH), persistent=False)

    def fault(self) -> str:
        return Plan.fault if self.number == FAULTY else ""

    def load(self, name: str, tensor: torch.Tensor) -> None:
        fault, kind = self.fault(), name.rpartition(".")[2]
        GIVEN.append(name)
        if torch._C._len_torch_dispatch_stack():
            WATCHED.add(name)
        if kind == "bias":
            self.bias.data.copy_(tensor.roll(WIDTH) if fault == "rolled bias" else tensor)
            return
        expert = int(name.split(".")[3])
        if kind == "scale":
            self.scale.data[expert ^ (fault == "order of scales")] = tensor
        elif not (fault == "ignored" and expert == 2):
            half = (kind == "up") ^ (fault == "order of shards")
            self.weight.data[expert ^ (fault == "order of experts")].narrow(0, half * WIDTH, WIDTH).copy_(tensor)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        ranks = torch.arange(1, EXPERTS + 1)[:, None] / EXPERTS
        gate, up = ((x @ self.weight.float() * self.factors[:, None] * ranks).sum(0) + self.bias.float()).chunk(2)
        more = getattr(self, "extra", 0) + ELSEWHERE.get(id(self), 0) + self.shift
        return x + torch.tanh(gate) * up.cos() * self.ones * self.number_of_weights + more


class Net(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layers, self.head = nn.ModuleList(map(Experts, range(LAYERS))), nn.Module()
        self.head.weight = parameter(WIDTH)
        self.register_buffer("summary", torch.zeros(2 * WIDTH), persistent=False)
        for layer in self.layers:
            ELSEWHERE.pop(id(layer), None)

    def _load_one(self, name: str, tensor: torch.Tensor) -> None:
        if name == "head.weight":
            self.head.weight.data.copy_(tensor)
        else:
            self.layers[int(name.split(".")[1])].load(name, tensor)

    def load(self, weights: Weights, only: nn.Module | None = None) -> None:
        with ThreadPoolExecutor(2) as pool:
            for name, tensor in list(weights) if Plan.order == "collected" else weights:
                if Plan.order == "threads":
                    pool.submit(self._load_one, name, tensor)
                else:
                    self._load_one(name, tensor)
        for module in (only or self).modules():
            if isinstance(module, Experts):
                module.quant_method.process_weights_after_loading(module)
        if Plan.fault == "copy outside the layer":
            self.summary.copy_(self.layers[FAULTY].bias)

    def forward(self) -> torch.Tensor:
        x = self.head.weight.float() + self.summary[:WIDTH]
        for layer in self.layers:
            x = layer(x)
        return x


def write(directory: Path, seed: int, equal: str = "") -> Path:
    """The tensors whose names end in `equal` have the same elements throughout. With "upcycled", all experts are copies of one."""
    generator = torch.Generator().manual_seed(seed)
    tensors = {"head.weight": torch.randn(WIDTH, generator=generator).bfloat16()}
    for layer in range(LAYERS):
        tensors[f"layers.{layer}.bias"] = torch.randn(2 * WIDTH, generator=generator).bfloat16()
        for prefix in (f"layers.{layer}.experts.{expert}" for expert in range(EXPERTS)):
            tensors |= {f"{prefix}.{kind}": torch.randn(WIDTH, WIDTH, generator=generator).mul(0.1).bfloat16()
                        for kind in ("gate", "up")}
            tensors[f"{prefix}.scale"] = 1 + torch.rand((), generator=generator)
    for name in (name for name in tensors if name.rpartition(".")[2] in equal.split()):
        tensors[name].fill_(name.endswith("scale"))
    for name in (name for name in tensors if equal == "upcycled" and name.endswith(("gate", "up"))):
        tensors[name] = tensors[f"layers.0.experts.0.{name.rpartition('.')[2]}"].clone()
    directory.mkdir()
    (directory / "config.json").write_text("{}")
    save_file(tensors, directory / "model.safetensors")
    return directory


def read(directory: Path) -> Iterator[tuple[str, torch.Tensor]]:
    tensors = sorted(load_file(directory / "model.safetensors").items())
    if Plan.order == "mixed":
        tensors = [tensors[at] for at in torch.randperm(len(tensors), generator=torch.Generator().manual_seed(0))]
    buffer = torch.empty(1024, dtype=torch.uint8)
    for name, tensor in tensors:
        if Plan.order == "mixed":  # Streamers also use their buffers again.
            tensor = buffer[8:8 + tensor.nbytes].view(tensor.dtype).view(tensor.shape).copy_(tensor)
        yield name, tensor


def fresh(directory: Path) -> torch.Tensor:
    net = Net()
    net.load(read(directory))
    return net()


@contextmanager
def started(directory: Path, socket: Path, prepare: Callable[[Net], None] = lambda net: None) -> Iterator[tuple[Net, Session]]:
    net, session = Net(), Session(Setup("toy", "1", "", {"socket": str(socket)}, str(directory), "", lambda value: [value], 0))
    try:
        prepare(net)
        WATCHED.clear()
        watched = session.watch_load(net)
        with watched.recorder:
            net.load(watched.sources(read(directory.resolve())))
        watched.processed()
        session.models.append(Model(watched, session.checkpoint, net.load, net.load))
        session.watch_warm_up()
        net()
        session.finish(net)
        yield net, session
    finally:
        session.close()


def settle(session: Session, version: int) -> str:
    """Returns the notice if the engine stops instead of serving the version."""
    def status() -> dict[str, Any] | None:
        now = session.turn(session.wants_stop or session.state == "alone", 0.01)
        return now if now["state"] == "stopped" or (now["state"], now["version"]) == ("serving", version) else None

    now = until(f"version {version}", status)
    return now["text"] if now["state"] == "stopped" else ""


def recorded(session: Session) -> set[int]:
    return {int(name.split(".")[1]) for name in session.models[0].watched.recorder.roots if name.startswith("layers.")}


def follows(fleet: Any, net: Net, session: Session, versions: list[Path]) -> str:
    """Whenever the engine serves a version, it computes what a fresh load does. Returns the notice if it stops."""
    for number, directory in enumerate(versions):
        if number:
            fleet.publish(directory)
        if notice := settle(session, number):
            return notice
        assert torch.equal(net(), fresh(directory)), f"version {number} differs from a fresh load"
    return ""


def healthy(work: Path, order: str, layers: set[int], equal: str = "") -> None:
    Plan.order, versions = order, [write(work / "v0", 0, equal), write(work / "v1", 1), write(work / "v2", 2)]
    with island(versions[0]) as (fleet, current, socket), started(current, socket) as (net, session):
        assert recorded(session) == layers, recorded(session)
        model = session.models[0]
        assert len(model.fast_paths) == len(model.groups) == LAYERS and not model.by_disk()
        assert model.by_loader() == {name for name in model.plans if name.endswith("scale")}
        assert not follows(fleet, net, session, versions)
        assert fleet.islands[0].must_status()["engine"]["bytes_unverified"] == 0


def few_experts_probed(work: Path) -> None:
    GIVEN.clear()
    with island(write(work / "v0", 0)) as (_, current, socket), started(current, socket) as (_, session):
        counts = [GIVEN.count(f"layers.0.experts.{expert}.gate") for expert in range(EXPERTS)]
        assert [count > 1 for count in counts] == [expert in (0, 1, 4, 7) for expert in range(EXPERTS)], counts
        assert session.models[0].plans["layers.0.experts.2.gate"].reason is None


def twins_not_read_again(work: Path) -> None:
    """A streamed checkpoint would have to make their shards again."""
    read_again: set[str] = set()

    class Noting(Checkpoint):
        def __getitem__(self, name: str) -> torch.Tensor:
            read_again.add(name)
            return super().__getitem__(name)

    with island(write(work / "v0", 0)) as (_, current, socket), mock.patch("godwit_engines.follow.session.Checkpoint", Noting), \
            started(current, socket) as (_, session):
        assert not settle(session, 0)
        assert {name.partition(".experts")[0].removesuffix(".bias") for name in read_again} == {"head.weight", "layers.0"}


def odd_expert(work: Path, equal: str) -> None:
    Plan.fault, versions = "odd expert", [write(work / "v0", 0, equal), write(work / "v1", 1)]
    with island(versions[0]) as (fleet, current, socket), started(current, socket) as (net, session):
        assert not follows(fleet, net, session, versions)


def unwatched(work: Path, order: str) -> None:
    Plan.order, directory = order, write(work / "v0", 0)
    net, session = Net(), Session(Setup("toy", "1", "", {"socket": f"{work}/none"}, str(directory), "", lambda value: [value], 0))
    WATCHED.clear()
    watched = session.watch_load(net)
    with watched.recorder:
        net.load(watched.sources(read(directory)))
    session.close()
    assert watched.may_need_loader()
    assert WATCHED == {"layer 0", *(name for name in session.checkpoint if name.startswith("layers.0."))}, sorted(WATCHED)


def own_form(work: Path, change: Callable[[Experts], None]) -> None:
    versions = [write(work / f"v{n}", n) for n in range(2)]

    def prepare(net: Net) -> None:
        for layer in net.layers:
            layer.table, layer.window = torch.arange(4), 128
        change(net.layers[FAULTY])

    with island(versions[0]) as (fleet, current, socket), started(current, socket, prepare) as (net, session):
        assert recorded(session) == {0, FAULTY}, recorded(session)
        assert not follows(fleet, net, session, versions)


def planted(work: Path, fault: str, cause: str, equal: str = "", order: str = "one by one", later: str = "") -> None:
    """`later` is a part of the notice with which the second start stops, if even that cannot follow the versions."""
    Plan.fault, Plan.order = fault, order
    versions = [write(work / "v0", 0, equal), write(work / "v1", 1), write(work / "v2", 2)]
    with island(versions[0]) as (fleet, current, socket):
        with started(current, socket) as (net, session):
            assert FAULTY not in recorded(session)
            notice = settle(session, 0)
            assert notice.startswith("Restart the engine once") and cause in notice, notice
            assert torch.equal(net(), fresh(versions[0])), "something was written by the wrong map"
            until("the notice", lambda: fleet.islands[0].must_status()["health"][0].get("notice") == notice)
        with started(current, socket) as (net, session):
            assert recorded(session) == set(range(LAYERS))
            notice = follows(fleet, net, session, versions)
            assert later in notice and bool(later) == bool(notice), notice


def copy_in_old_memory(work: Path) -> None:
    Plan.fault = "copy in old memory"
    with island(write(work / "v0", 0)) as (_, current, socket), started(current, socket) as (_, session):
        assert "memory outside the model" in settle(session, 0)


def unknown_weights(work: Path) -> None:
    """The map is right, so the daemon's anchor may replace weights that it does not know, without a restart."""
    versions = [write(work / f"v{n}", n) for n in range(2)]
    with island(versions[0]) as (fleet, _, socket), started(write(work / "other", 7), socket) as (net, session):
        assert recorded(session) == {0}
        assert not follows(fleet, net, session, versions)


def unknown_weights_and_fault(work: Path) -> None:
    Plan.fault = "values"
    with island(write(work / "v0", 0)) as (_, _, socket), started(write(work / "other", 7), socket) as (net, session):
        assert f"layers.{FAULTY}.experts.0.gate is not loaded as it is" in settle(session, 0)
        assert torch.equal(net(), fresh(work / "other"))


def main() -> None:
    end_on_signals()
    torch.set_num_threads(1)
    misplaced = "is not loaded as it is in other layers"
    stories: dict[str, tuple[Any, ...]] = {
        "twins follow versions": (healthy, "one by one", {0}),
        "twins that are loaded by threads": (healthy, "threads", {0}),
        "tensors in any order, in one buffer": (healthy, "mixed", {0}),
        "a loader that collects its tensors": (healthy, "collected", {0, 1, 2, 3, 4}),
        "twins that begin as zeros": (healthy, "one by one", {0}, "gate up bias scale"),
        "twins whose experts begin as copies": (healthy, "one by one", {0}, "upcycled"),
        "twins load without a dispatch mode": (unwatched, "one by one"),
        "also in threads": (unwatched, "threads"),
        "only a few experts are probed": (few_experts_probed,),
        "twins are not read again": (twins_not_read_again,),
        "an expert that lies elsewhere than those": (odd_expert, ""),
        "the same with equal experts": (odd_expert, "gate up"),
        "another attribute is another form": (own_form, lambda layer: setattr(layer, "window", 64)),
        "another table is another form": (own_form, lambda layer: layer.table.neg_()),
        "another method is another form": (own_form, lambda layer: setattr(layer, "quant_method", type("Other", (Method,), {})())),
        "other aliasing is another form": (own_form, lambda layer: setattr(layer, "alias", layer.bias.data)),
        "values that change after loading": (planted, "values", misplaced),
        "values that a kernel changes": (planted, "values by a kernel", misplaced),
        "zeros whose values change": (planted, "values of the bias", f"layers.{FAULTY}.bias {misplaced}", "bias"),
        "experts in another order": (planted, "order of experts", misplaced),
        "equal experts in another order, in threads": (planted, "order of experts", misplaced, "gate up", "threads"),
        "shards in another order": (planted, "order of shards", misplaced, "", "mixed"),
        "equal scales in another order": (planted, "order of scales", f"scale {misplaced}", "scale"),
        "zeros in another order": (planted, "rolled bias", f"bias {misplaced}", "bias"),
        "copied experts that are swapped after loading": (planted, "swapped experts", misplaced, "upcycled"),
        "a copy in memory that was there before": (copy_in_old_memory,),
        "an extra derived tensor": (planted, "extra tensor", f"layers.{FAULTY}.extra"),
        "a constant that is derived here": (planted, "derived constant", f"layers.{FAULTY}.ones is not the constant"),
        "a buffer that is derived here": (planted, "derived buffer", f"layers.{FAULTY}.shift is not the constant"),
        "a Python number made of weights": (planted, "number", "number_of_weights", "", "one by one", "graphs keep the old value"),
        "a copy that no module shows": (planted, "hidden copy", "outside the model", "", "one by one", "the reload failed"),
        "a copy outside the layer": (planted, "copy outside the layer", "another layer's weights"),
        "weights that are ignored": (planted, "ignored", misplaced, "", "one by one", IGNORES),
        "zeros that are ignored": (planted, "ignored", misplaced, "gate up", "one by one", IGNORES),
        "weights that the daemon does not know": (unknown_weights,),
        "the same with a wrong map": (unknown_weights_and_fault,),
    }
    for name, (story, *arguments) in stories.items():
        if len(sys.argv) > 1 and name not in sys.argv[1:]:
            continue
        with tempfile.TemporaryDirectory(prefix="gw-twins-") as work:
            os.environ["GODWIT_CACHE"], Plan.fault, Plan.order = f"{work}/cache", "", "one by one"
            story(Path(work), *arguments)
        print(f"  ok: {name}", flush=True)


if __name__ == "__main__":
    main()
