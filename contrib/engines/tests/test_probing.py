#!/usr/bin/env python3
"""Layers of packed weights and scales follow versions through a real daemon. Each must take the expected route, and equal a fresh
load. Some only look like rearrangements for the values of the first version. `make check-engines` runs it.
"""

from __future__ import annotations

import ctypes
import os
import re
import sys
import tempfile
from pathlib import Path
from unittest import mock

from served import PATHS, island, until

sys.path[:0] = map(str, PATHS)

import torch
from mock_gpu.operators import gptq_marlin_repack, kernel
from safetensors.torch import load_file, save_file
from test_gpu_fallback import allocate
from torch import nn

from godwit_engines.plan.loading import Watched
from godwit_engines.plan.models import Model
from godwit_engines.follow.session import Session, Setup

EXPERTS, ROWS, BYTES = 3, 128, 96


class Layer(nn.Module):
    """A stack of experts with a scale each. Its subclasses make `packed` and `factor` of them, as a kernel would, past torch."""

    in_place, on_gpu = True, False

    def __init__(self, rank, ranks):
        super().__init__()
        self.columns = slice(rank * BYTES // ranks, (rank + 1) * BYTES // ranks)
        self.weight = nn.Parameter(torch.zeros(EXPERTS, ROWS, BYTES // ranks, dtype=torch.uint8), requires_grad=False)
        self.scale = nn.Parameter(torch.zeros(EXPERTS), requires_grad=False)

    def load(self, name, tensor):
        getattr(self, name).data.copy_(tensor[..., self.columns] if name == "weight" else tensor)

    def process(self):
        self.packed, self.factor = kernel(self.pack)(self.weight.data), kernel(self.derive)(self.weight.data)
        del self.weight
        if self.on_gpu and self.in_place:  # The test driver then runs Godwit's CUDA kernels on it.
            memory = (ctypes.c_uint8 * self.packed.nbytes).from_address(allocate(self.packed.nbytes).value)
            self.packed = kernel(lambda packed: torch.frombuffer(memory, dtype=packed.dtype).copy_(packed.flatten()))(self.packed)

    def pack(self, weight):
        return weight.clone()

    def derive(self, weight):
        return 1 / self.scale


class Marlin(Layer):
    def pack(self, weight):
        return torch.stack([gptq_marlin_repack(w.view(torch.int32).T.contiguous(), 2 * w.shape[1], ROWS, 4) for w in weight])


class SwappedAndPadded(Layer):
    """Neighbouring rows change places, and the last tile of each row is not full."""

    def pack(self, weight):
        swapped = weight.unflatten(1, (-1, 2)).flip(2).flatten(1, 2)
        return nn.functional.pad(swapped, (0, -weight.shape[-1] % 5)).unflatten(2, (-1, 5)).transpose(1, 2).contiguous()


class Signed(Layer):
    def pack(self, weight):
        return ((weight & 15) - 8 & 15) << 4 | (weight >> 4) - 8 & 15


class FilledPadding(Layer):
    """Its scales are the start of a large tensor of ones, as SGLang's are where gpt-oss is padded."""

    def __init__(self, rank, ranks):
        super().__init__(rank, ranks)
        self.scale = nn.Parameter(torch.ones(1 << 15), requires_grad=False)

    def load(self, name, tensor):
        super().load(name, tensor) if name == "weight" else self.scale.data[:EXPERTS].copy_(tensor)


class SplitBits(Layer):
    in_place = False

    def pack(self, weight):
        return weight << 1 | weight >> 7


class Clamped(Layer):
    """It changes one value, which neither the first version nor a mark needs to have."""

    in_place = False

    def pack(self, weight):
        return weight.clamp(max=254)


class Summed(Layer):
    """The weights are moved, but a small result depends on them too."""

    in_place = False

    def derive(self, weight):
        return weight.sum((1, 2)) / self.scale


class UnlessZero(Layer):
    in_place = False

    def derive(self, weight):
        return self.scale * weight.any()


class OrderedByScale(Layer):
    """The scales decide whether the rows are reversed."""

    in_place = False

    def pack(self, weight):
        return weight.flip(1) if len(self.scale.unique()) > 1 else weight.clone()


class ScaleInside(Layer):
    in_place = False

    def pack(self, weight):
        return torch.cat((weight.flatten(), (1 / self.scale).view(torch.uint8)))


class OddExpert(Layer):
    """The second layer has the form of the first, which alone is probed, but one of its experts is packed in another way."""

    def pack(self, weight):
        packed = weight.transpose(1, 2).contiguous()
        if self.number:
            packed[1, -1] = packed[1, -1].flip(0)
        return packed


class WaitsForWeights(Layer):
    """It cannot do without zeros in place of its weights."""

    def load(self, name, tensor):
        super().load(name, tensor)
        setattr(self, f"has_{name}", True)

    def derive(self, weight):
        return self.scale * hasattr(self, "has_weight")


KINDS = [Layer, *Layer.__subclasses__()]


class Net(nn.Module):
    def __init__(self, rank, ranks):
        super().__init__()
        self.layers = nn.ModuleList(nn.ModuleDict({kind.__name__: kind(rank, ranks) for kind in KINDS}) for _ in range(2))
        for number, layer in enumerate(self.layers):
            layer["OddExpert"].number = number

    def load(self, weights, only=None):
        for name, tensor in weights:
            module, _, attribute = name.rpartition(".")
            self.get_submodule(module).load(attribute, tensor)
        for module in (only or self).modules():
            if isinstance(module, Layer):
                module.process()

    def state(self):
        return {f"{name}.{part}": getattr(module, part).tolist() for name, module in self.named_modules()
                if isinstance(module, Layer) for part in ("packed", "factor")}


def checkpoint(directory, version):
    generator, tensors = torch.Generator().manual_seed(version), {}
    for name in (f"layers.{layer}.{kind.__name__}" for layer in range(2) for kind in KINDS):
        tensors[f"{name}.weight"] = torch.randint(256 if version else 200, (EXPERTS, ROWS, BYTES), generator=generator).to(torch.uint8)
        tensors[f"{name}.scale"] = 1 + torch.rand(EXPERTS, generator=generator) * version
    directory.mkdir()
    (directory / "config.json").write_text("{}")
    save_file(tensors, directory / "model.safetensors")
    return directory


def follow(work, ranks, on_gpu):
    Layer.on_gpu = on_gpu
    versions = [checkpoint(work / f"v{n}", n) for n in range(3)]
    with island(versions[0]) as (fleet, current, socket):
        sessions, nets = [], [Net(rank, ranks) for rank in range(ranks)]
        for rank, net in enumerate(nets):
            options = {"socket": str(socket), "instance": "ab" * 16, "in_process": on_gpu}
            session = Session(Setup("toy", "1", "", options, str(current), str(rank), lambda value: [value], 0, (rank, ranks)))
            watched = Watched(session.engine, net)
            watched.placement.in_place = on_gpu
            with watched.recorder:
                net.load(watched.sources(session.checkpoint.items()))
            session.models.append(Model(watched, session.checkpoint, net.load, net.load))
            with mock.patch("godwit_engines.plan.probing._EXPERT", re.compile("Marlin|UnlessZero|WaitsForWeights")):
                session.finish(lambda: None)
            sessions.append(session)
            model = session.models[0]
            found = {name for name, plan in model.plans.items() if plan.reason is None}
            wanted = {f"layers.{layer}.{kind.__name__}.weight" for layer in range(2) for kind in KINDS if kind.in_place}
            wanted.remove("layers.1.OddExpert.weight")
            assert found == wanted and not model.by_disk(), (found ^ wanted, model.by_disk())
            left_out = found - {name for group in model.groups for name in group.unused}
            assert left_out == {"layers.0.Marlin.weight", "layers.1.Marlin.weight"}, left_out

        def check(directory):
            for rank, net in enumerate(nets):
                fresh = Net(rank, ranks)
                fresh.load(load_file(directory / "model.safetensors").items())
                ours, wanted = net.state(), fresh.state()
                assert ours == wanted, [name for name in ours if ours[name] != wanted[name]]

        def serves(number):
            stop = any(session.wants_stop or session.state == "alone" for session in sessions)
            states = [session.turn(stop, 0.01) for session in sessions]
            assert all(status["state"] != "stopped" for status in states), states
            return all((status["state"], status["version"]) == ("serving", number) for status in states)

        for number, directory in enumerate(versions):
            if number:
                fleet.publish(directory)
            until(f"version {number}", lambda number=number: serves(number))
            check(directory)
        for session in sessions:  # This is how a version is taken that has no chain of patches.
            session.close()
            session.models[0].write(load_file(versions[0] / "model.safetensors"))
            session.models[0].updated()
            copies = session.models[0].copies
            name = "layers.0.Layer.scale"
            assert torch.equal(copies.tensor(name), load_file(versions[0] / "model.safetensors")[name])
        check(versions[0])
    print(f"  ok: {len(KINDS)} kinds of layer on {ranks} ranks" + on_gpu * ", with the test driver")


if __name__ == "__main__":
    for count, driver in ((1, False), (2, False), (2, True)):
        with tempfile.TemporaryDirectory(prefix="gw-probing-") as temporary:
            os.environ["GODWIT_CACHE"] = temporary
            follow(Path(temporary), count, driver)
