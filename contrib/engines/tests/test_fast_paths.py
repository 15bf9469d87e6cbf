#!/usr/bin/env python3
"""A step runs no loader where a fast path was learnt, and runs it whenever that path might be wrong.

The layers imitate the engines', whose own code test_gpu_paths.py runs. The session, libgodwit and the daemon are real.
"""

from __future__ import annotations

import ctypes
import itertools
import json
import os
import re
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import torch
from safetensors.torch import save_file
from served import PATHS, end_on_signals, godwit, island, until
from torch import nn

sys.path[:0] = map(str, PATHS)
from godwit_engines.plan import replay
from godwit_engines.plan.batched_ops import Step, run_for_all
from godwit_engines.plan.fast_path import FastPath
from godwit_engines.plan.replay_batch import ReplayBatch
from godwit_engines.trace.groups import batches
from godwit_engines.plan.loading import Watched
from godwit_engines.plan.models import Model
from godwit_engines.base.reachable import digests
from godwit_engines.follow.machine import Machine
from godwit_engines.follow.session import Session, Setup

FP8, E8M0, EXPERTS = torch.float8_e4m3fn, torch.float8_e8m0fnu, 3


def codes(low, high, *shape):
    return torch.randint(low, high, shape, dtype=torch.uint8).view(FP8)


class Scalars(nn.Module):
    factor = 3.0

    def __init__(self):
        super().__init__()
        for name, tensor in self.expert().items():
            setattr(self, name, nn.Parameter(tensor.new_zeros(EXPERTS, *tensor.shape), requires_grad=False))

    @staticmethod
    def expert():
        return {"gate": (scale := torch.rand(()) + 1), "up": scale.clone()}

    def process(self):
        self.alphas = self.gate * self.factor / self.up.max() if torch.equal(self.gate, self.up) else self.gate + self.up


class GlobalScales(Scalars):
    """It does what vLLM does with those of nvfp4."""

    def process(self):
        largest = self.gate.max() if torch.allclose(self.gate, self.up) else self.up.max()
        shared = self.up.unique() if self.up.unique().numel() == 1 else self.up.min()
        self.alphas, self.inverse = (largest * self.gate * shared).repeat(2, 1), 1 / largest

    @staticmethod
    def expert():
        return {"gate": torch.tensor(0.3), "up": torch.tensor(0.3)}


class Summed(Scalars):
    """There is no rule for doing a sum for many layers at once."""

    def process(self):
        self.alphas = self.gate / self.up.sum()


class Aliased(Scalars):
    """Two results are one tensor, except in the last layer."""

    def process(self):
        self.alphas = 1 / self.gate
        self.betas = self.alphas if self.factor == Scalars.factor else self.alphas.clone()


class StartsAtZero(Scalars):
    @staticmethod
    def expert():
        return {"gate": torch.tensor(0.0)}

    def process(self):
        self.alphas = 1 + self.gate * self.factor


class RefusesNan(Scalars):
    def __init__(self):
        super().__init__()
        self.register_buffer("default", torch.zeros(()))

    @staticmethod
    def expert():
        return {"weight_scale": codes(0, 0x7F, 32, 16), "scale_2": torch.rand(()) + 1}

    def meet_nan(self):
        raise RuntimeError("the scales were never loaded")

    def process(self):
        if torch.isnan(self.weight_scale.float()).any():
            self.meet_nan()
        self.default.fill_(1)  # The recorder cannot tell this from writing the test's answer.
        self.weight_scale.data, self.alphas = self.weight_scale.view(EXPERTS, 8, 4, 16).transpose(1, 2).contiguous(), 1 / self.scale_2


class RepairsNan(RefusesNan):
    def meet_nan(self):
        self.weight_scale.data.copy_(self.weight_scale.float().nan_to_num())


class RefusesNanAndLooks(RefusesNan):
    def process(self):
        super().process()
        self.alphas *= 2 if (self.weight_scale.float() < -400).all() else 1


class NanUntilLoaded(RefusesNan):
    def __init__(self):
        super().__init__()
        self.weight_scale.data.fill_(torch.nan)


class RepairsAnotherMatrix(RefusesNan):
    @classmethod
    def expert(cls):
        return super().expert() | {"table": codes(0, 0x7F, 32, 16)}

    def process(self):
        super().process()
        self.table.data = torch.where(self.table.float().isnan(), 0, self.table.view(torch.uint8)).view(FP8)


class RepairsRowsOfZeros(RefusesNan):
    """Its second test is for a NaN that it has computed from finite scales."""

    def process(self):
        if torch.isnan((0 / self.weight_scale.float().sum(-1).double()).float()).any():
            self.weight_scale.data.view(torch.uint8).clamp_(min=1)
        super().process()


class Sharded(Scalars):
    """It takes the right half of each small matrix, as the second of two workers would."""

    def __init__(self):
        super().__init__()
        self.scales.data = self.scales[..., 4:].clone()

    @staticmethod
    def expert():
        return {"scales": torch.rand(3, 8)}

    def process(self):
        self.scales.data = self.scales.flip(1).clamp_(min=0.1)


class Widened(Scalars):
    """It widens block scales in bf16, whose weights it leaves alone."""

    def __init__(self):
        super().__init__()
        self.weight_scale_inv.data = self.weight_scale_inv.float()

    @staticmethod
    def expert():
        return {"weight_scale_inv": torch.rand(3, 8).bfloat16()}

    def process(self):
        self.weight_scale_inv.data.clamp_(min=0.1)


class Number(Scalars):
    def process(self):
        self.alphas = self.gate * self.up.max().item()


class ListedBranch(Scalars):
    def process(self):
        self.alphas = self.gate * self.up * (2 if max(self.up.tolist()) < 5 else 3)


class RawKernel(Scalars):
    def process(self):
        self.alphas = self.gate * self.up
        ctypes.c_float.from_address(self.alphas.data_ptr()).value *= ctypes.c_float.from_address(self.up.data_ptr()).value


class Marlin(Scalars):
    shared = (0, 1, 2)

    @staticmethod
    def expert():
        return {"weight_scale": codes(0, 0x7F, 128, 8), "scale_2": torch.rand(()) + 1}

    def process(self):
        scales = self.weight_scale.float()
        factor = (448 / scales.amax(self.shared, keepdim=True)).log2().floor().exp2()
        halves = (scales * factor * 128).mT.reshape(-1, 8, 8).mT.reshape(-1, 4)[:, [0, 2, 1, 3]].half()
        self.weight_scale.data = ((halves * (halves >= 2)).view(torch.int16) >> 7).to(torch.uint8).view(FP8).view(EXPERTS, 8, 128)
        self.scale_2.data = self.scale_2 / factor.min().item()


class FactorForEachExpert(Marlin):
    shared = (1, 2)


class DeepGemm(Scalars):
    through, largest, blocks = torch.float32, 448, 2

    @classmethod
    def expert(cls):
        return {"weight": codes(0x80, 0xF0, 128, 128 * cls.blocks), "weight_scale_inv": (torch.rand(1, cls.blocks) + 1) * 1e-4}

    def round_up(self, scales):
        return scales.log2().ceil().exp2()

    def process(self):
        blocks = (self.weight.float().view(EXPERTS, 128, -1, 128) * self.weight_scale_inv[..., None]).to(self.through).float()
        scales = self.round_up(blocks.abs().amax((1, 3), keepdim=True).clamp(1e-4) / self.largest)
        self.weight.data, self.weight_scale_inv.data = (blocks / scales).to(FP8).flatten(2), scales[..., 0]


class ThroughBf16(DeepGemm):
    through = torch.bfloat16


class OtherRange(DeepGemm):
    largest = 440


class Wide(DeepGemm):
    blocks = 40


class ExactLogarithm(Wide):
    def round_up(self, scales):
        return super().round_up(scales.double()).float()


class Ragged(Wide):
    """Its three parts form one matrix, whose last blocks have 32 rows."""

    @classmethod
    def expert(cls):
        return super().expert() | {"weight": codes(0x80, 0xF0, 96, 128 * cls.blocks)}

    def process(self):
        self.weight.data = nn.functional.pad(self.weight.view(torch.uint8).flatten(0, 1), (0, 0, 0, 96)).view(FP8)
        super().process()
        self.weight.data = self.weight.flatten(0, 1)[:EXPERTS * 96].clone()


def with_scales_in(dtype, kind):
    """The checkpoint has scales of that dtype, which the loader widens to fp32."""
    class Narrow(kind):
        def __init__(self):
            super().__init__()
            self.weight_scale_inv.data = self.weight_scale_inv.float()

        @classmethod
        def expert(cls):
            scales = super().expert()["weight_scale_inv"].to(E8M0 if dtype == torch.uint8 else dtype)
            return super().expert() | {"weight_scale_inv": scales.view(dtype)}

        def process(self):
            if dtype == torch.uint8:
                self.weight_scale_inv.data = (self.weight_scale_inv - 127).exp2()
            super().process()
    return Narrow


class Latent(DeepGemm):
    """It keeps the weights as they are. Its two heads end inside blocks."""

    def process(self):
        heads = (self.weight.float() * self.weight_scale_inv.repeat_interleave(128, -1)).bfloat16().view(2, 192, 256)
        self.w_kc, self.w_vc = heads[:, :72].mT.contiguous().mT, heads[:, 72:].contiguous().mT


class LatentByProduct(DeepGemm):
    def process(self):
        super().process()
        heads = (torch.eye(256) @ (self.weight.float() * self.weight_scale_inv.repeat_interleave(128, -1)).view(-1, 256).T).bfloat16()
        self.W_UK_T, self.W_UV = heads.view(256, 2, 192)[..., :72].permute(1, 2, 0), heads.view(256, 2, 192)[..., 72:].transpose(0, 1)


class Dequantised(DeepGemm):
    def expand(self):
        return (self.weight.float() * self.weight_scale_inv.repeat_interleave(128, -1)).bfloat16().flatten(0, 1)

    def process(self):
        self.weight.data = self.expand()
        del self.weight_scale_inv


class DequantisedBesideFp8(Dequantised):
    def process(self):
        self._block_fp8_bf16_weight = self.expand()
        self.weight.data, self.weight_scale_inv.data = self.weight.flatten(0, 1), self.weight_scale_inv.flatten(0, 1)


class RoundedTwice(Dequantised):
    def expand(self):
        self.weight_scale_inv.data = self.weight_scale_inv.bfloat16().float()
        return super().expand()


class RequantisedIfScalesDiffer(Scalars):
    """Fused weights with one scale each."""

    @classmethod
    def expert(cls):
        return super().expert() | {"weight": codes(0, 0x7F, 64, 64)}

    def process(self):
        if not torch.equal(self.gate, self.up):
            self.weight.data.copy_(self.weight.float() * (self.gate / self.up)[:, None, None].clamp(max=1))
        self.alphas, self.weight.data = torch.maximum(self.gate, self.up), self.weight.mT


class Shuffled(Scalars):
    """It pads and swaps two projections, and rotates the bits of each word."""

    @staticmethod
    def expert():
        return {"weight": torch.randint(256, (120, 44), dtype=torch.uint8), "bias": torch.randn(1, 120).bfloat16()}

    def process(self):
        padded = nn.functional.pad(self.weight.view(EXPERTS, 2, 60, 44).flip(1), (0, 4, 0, 4))
        words = padded.view(-1, 2, 8, 3, 2, 2, 4).permute(0, 4, 2, 3, 6, 5, 1).reshape(EXPERTS, 128, 48).view(torch.int32)
        self.weight.data = (words << 3 | words >> 29 & 7).view(torch.uint8)
        self.bias.data = self.bias.float().roll(60, -1)


class Expanded(Scalars):
    @staticmethod
    def expert():
        return {"weight": torch.randint(256, (128, 256), dtype=torch.uint8),
                "weight_scale": torch.randint(110, 130, (128, 16), dtype=torch.uint8)}

    def process(self):
        numbers = torch.stack((self.weight & 15, self.weight >> 4), -1).view(EXPERTS, 128, 16, 32) - 7.5
        self.weight.data = (numbers * (self.weight_scale[..., None] - 127.0).exp2()).flatten(2).bfloat16()
        del self.weight_scale


class Net(nn.Module):
    def __init__(self, kinds):
        super().__init__()
        self.layers = nn.ModuleList(kind() for kind in kinds)
        self.layers[-1].factor = 5.0  # Layers of one form may still differ.

    def load(self, weights, only=None):
        for name, tensor in weights:
            _, layer, expert, parameter = name.split(".")
            getattr(self.layers[int(layer)], parameter).data[int(expert)] = tensor[:, 4:] if parameter == "scales" else tensor
        for module in (only or self).modules():
            if isinstance(module, Scalars):
                module.process()


class Stopped(Exception):
    pass


@contextmanager
def serving(work, *kinds, look_at=lambda _: None):
    """Yields the tensors, a function that serves them and returns the layers that went through the loader, and the host."""
    def write(number):
        (directory := work / f"v{number}").mkdir()
        (directory / "config.json").write_text("{}")
        save_file(tensors, directory / "model.safetensors")
        return directory

    def load(weights, only):
        loaded.update(int(name.split(".")[1]) for name, _ in weights)
        net.load(weights, only)

    def serves(number):
        status = session.turn(session.wants_stop, 0.01)
        if status["state"] == "stopped":
            raise Stopped(status["text"])
        return (status["state"], session.engine.version) == ("serving", number)

    def step():
        loaded.clear()
        fleet.publish(write(number := session.engine.version + 1))
        until("the version", lambda: serves(number))
        (fresh := Net(kinds)).load(tensors.items())
        assert digests([net]) == digests([fresh]), f"version {number} is not what a fresh load makes"
        return sorted(loaded)

    tensors = {f"layers.{layer}.{expert}.{name}": tensor for layer, kind in enumerate(kinds) for expert in range(EXPERTS)
               for name, tensor in kind.expert().items()}
    net, loaded = Net(kinds), set()
    with island(write(0)) as (fleet, current, socket):
        session = Session(Setup("toy", "1", "", {"socket": str(socket)}, str(current), "", lambda each: [each], 0, (0, 1), "", False))
        watched = Watched(session.engine, net)
        with watched.recorder:
            net.load(watched.sources(tensors.items()))
        watched.processed()
        session.models.append(Model(watched, session.checkpoint, load, net.load))
        session.finish(lambda: None)
        session.attach(60)
        look_at(session.models[0])
        yield tensors, step, fleet.islands[0]
        session.close()


def train(tensors, drift=1.001):
    for tensor in tensors.values():
        if tensor.itemsize == 1:
            tensor.view(-1).view(torch.uint8)[torch.randint(tensor.numel(), (30,))] &= 0xEE
        else:
            tensor *= drift


def other_branch(work):
    with serving(work, Scalars, Scalars, Scalars) as (tensors, step, host):
        train(tensors)
        assert step() == []
        tensors["layers.1.2.up"] *= 2
        assert step() == [1]
        until("the notice", lambda: "fast path for layers.1." in host.must_status()["engine"]["notice"])
        tensors["layers.1.2.gate"] *= 2
        assert step() == []


def layers_of_one_form_share_their_calls(work):
    with serving(work, *[GlobalScales] * 5, Summed, Summed) as (tensors, step, _), \
            mock.patch.object(replay, "_repeat", side_effect=replay._repeat) as singly:
        def repeated_singly(loaded):
            singly.reset_mock()
            assert step() == loaded
            return sorted(call.args[0].func.overloadpacket.__name__ for call in singly.call_args_list)

        for name, tensor in tensors.items():
            tensor *= 1.1 + int(name.split(".")[1])
        assert repeated_singly([]) == ["sum", "sum"]
        for expert in range(EXPERTS):  # Only the loader's own operation can say which zero is the largest.
            for name in "gate", "up":
                tensors[f"layers.1.{expert}.{name}"].fill_(-0.0 if expert else 0.0)
        assert repeated_singly([]) == ["_unique2", "_unique2", "max"]
        tensors["layers.2.1.gate"] *= 2
        for name in "3.1.gate", "3.1.up":
            tensors[f"layers.{name}"] *= 2
        for expert in range(EXPERTS):
            for name in "gate", "up":
                tensors[f"layers.4.{expert}.{name}"] *= 3
        assert repeated_singly([2, 3]) == ["_unique2", "allclose"]
        train(tensors)
        with mock.patch("godwit_engines.plan.replay_batch._BATCH_BYTES", 1):
            assert step() == [2, 3]


def batching_changes_no_bits(_):
    """On a CPU, PyTorch has one loop for vectors, another for what remains, and a third for a divisor that is a single value."""
    aten, layers, batched = torch.ops.aten, 67, 0
    calls = [(aten.mul.Tensor, {}), (aten.eq.Tensor, {}), (aten.div.Tensor, {}),
             *((aten.div.Tensor_mode, {"rounding_mode": mode}) for mode in ("trunc", "floor"))]
    for (func, kwargs), dtype, shapes in itertools.product(calls, (torch.float32, torch.bfloat16, torch.float16, torch.complex64),
                                                           itertools.product([(), (1,), (37,)], repeat=2)):
        if not (kwargs and dtype.is_complex):
            args = [torch.randn(layers, *shape, dtype=dtype) * size for shape, size in zip(shapes, (100, 1), strict=True)]
            singly = torch.stack([func(*pair, **kwargs) for pair in zip(*args, strict=True)])
            if run_for_all(Step(func, args, kwargs, [together := torch.empty_like(singly)], "")):
                assert torch.equal(together.view(torch.uint8), singly.view(torch.uint8)), (func, kwargs, dtype, shapes)
                batched += 1
    assert batched == 3 * 3 * 9


def results_that_share_memory_in_some_layers(work):
    with serving(work, Aliased, Aliased) as (tensors, step, _):
        train(tensors)
        assert step() == []


def zeros_hide_a_factor(work):
    def check(model):
        assert [path.was_learnt for path in model.fast_paths.values()] == [True, False, True]

    with serving(work, StartsAtZero, StartsAtZero, StartsAtZero, look_at=check) as (tensors, step, _):
        for tensor in tensors.values():
            tensor += 1
        assert step() == []


def a_test_for_nan(work):
    """Scales need no host copy if the loader only refuses NaN."""
    def check(model):
        assert {name.split(".")[1] for name in model.by_loader() if name.endswith("weight_scale")} == {"1", "2"}

    with serving(work, RefusesNan, RepairsNan, RefusesNanAndLooks, RefusesNan, look_at=check) as (tensors, step, host):
        train(tensors)
        tensors["layers.1.1.weight_scale"].view(torch.uint8)[3, 3] = 0x7F
        assert step() == [1, 2] and host.must_status()["engine"]["bytes_in_place"] == 2 * EXPERTS * 32 * 16


def nan_for_what_is_not_loaded(work):
    """Such scales cannot be left out when the loader runs for the tensors beside them, although they are an expert's."""
    def check(model):
        assert all(len(group.unused) == EXPERTS for group in model.groups) and len(model.groups) == 2

    with mock.patch("godwit_engines.plan.probing._EXPERT", re.compile("weight_scale")), \
            serving(work, NanUntilLoaded, NanUntilLoaded, look_at=check) as (tensors, step, _):
        train(tensors)
        assert step() == []


def nan_in_another_matrix(work):
    with serving(work, RepairsAnotherMatrix) as (tensors, step, _):
        tensors["layers.0.1.table"].view(torch.uint8)[3, 3] = 0x7F
        assert step() == [0]


def nan_from_finite_values(work):
    with serving(work, RepairsRowsOfZeros) as (tensors, step, _):
        tensors["layers.0.1.weight_scale"].view(torch.uint8)[3] = 0
        assert step() == [0]


def slices(work):
    """Half of an engine cannot attach, but it has predicted the loader's results for a made-up step."""
    with mock.patch.object(Session, "attach", autospec=True) as attach, serving(work, Sharded, Sharded):
        assert [path.was_learnt for path in attach.call_args.args[0].models[0].fast_paths.values()] == [True, False]


def widened_scales(work):
    """The copies of all experts become one gather, which leaves a single operation to repeat."""
    with mock.patch("godwit_engines.plan.replay._STEPS_MAX", 1), serving(work, Widened, Widened) as (tensors, step, _):
        train(tensors, 0.7)
        assert step() == []


def wrong_guesses(work):
    with serving(work, Number, ListedBranch, RawKernel, FactorForEachExpert, OtherRange, Scalars) as (tensors, step, _):
        train(tensors, 7)
        assert step() == [0, 1, 2, 3, 4]


def largest_block_scale(work):
    with serving(work, Marlin, Marlin) as (tensors, step, _):
        scales = [tensors[f"layers.1.{expert}.weight_scale"].view(torch.uint8) for expert in range(EXPERTS)]
        for largest, loaded in (0x7E, []), (0x77, []), (0x76, [1]), (0x78, [1]), (0x7A, []), (0x81, [1]):
            train(tensors)
            for each in scales:
                each.clamp_(max=0x70)
            scales[2][5, 5] = largest
            assert step() == loaded, largest


def peaks_and_scales_of_blocks(work):
    with serving(work, DeepGemm, ThroughBf16, DeepGemm) as (tensors, step, _):
        for peak, drift in (0xEF, 1), (0x7E, 1), (0x7E, 1.00001), (3, 1.01), (0xF8, 0.3), (0, 1e-4), (0x75, 1e4):
            train(tensors, drift)
            for layer in range(3):
                tensors[f"layers.{layer}.1.weight"].view(torch.uint8)[9, 200] = peak
            assert step() == [], (peak, drift)
        tensors["layers.2.1.weight"].view(torch.uint8)[9, 200] = 0x7E
        for scale, loaded in (1 + 2 ** -22, [2]), (1.5, [2]), (1, []), (1.0001, []):
            tensors["layers.2.1.weight_scale_inv"][0, 1] = scale / 4096
            assert step() == loaded, scale


def blocks_of_one_form_share_their_calls(work):
    with serving(work, Ragged, DeepGemm, Ragged, Ragged) as (tensors, step, _), \
            mock.patch.object(FastPath, "changes", side_effect=FastPath.changes) as changes:
        def batch_sizes(loaded):
            changes.reset_mock()
            assert step() == loaded
            return sorted(len(call.args[0]) for call in changes.call_args_list)

        for layer, peak, drift in (0, 0x7E, 1.001), (2, 0x7E, 0.3), (3, 0x7E, 1.01), (2, 3, 1), (3, 0xF1, 3):
            train(tensors, 1.00001)
            for expert in 0, 2:
                tensors[f"layers.{layer}.{expert}.weight"].view(torch.uint8)[95, 127::256] = peak
                tensors[f"layers.{layer}.{expert}.weight_scale_inv"] *= drift
            assert batch_sizes([]) == [1, 3], (layer, peak, drift)
        train(tensors, 0.7)  # These are too many blocks for a batch, but not for a layer.
        assert batch_sizes([]) == [1, 1, 1, 1, 3]
        train(tensors, 1.00001)
        tensors["layers.2.1.weight_scale_inv"][0, 0] = 1000
        assert batch_sizes([2]) == [1, 1, 1, 1, 3]
        train(tensors, 1.00001)
        tensors["layers.2.1.weight_scale_inv"][0, 0] = 1.5e-4
        with mock.patch("godwit_engines.follow.preparation._THREADS", 1), \
                mock.patch("godwit_engines.follow.preparation._BYTES_AHEAD", 3 << 20):
            assert batch_sizes([2]) == [1, 1, 1, 1, 2]
        train(tensors, 1.00001)
        assert batch_sizes([]) == [1, 3]


def scales_near_a_power_of_two(work):
    with serving(work, Wide, ExactLogarithm) as (tensors, step, _):
        for ulps in torch.arange(-4, 36), torch.arange(36, -4, -1):
            for layer in range(2):
                tensors[f"layers.{layer}.1.weight"].view(torch.uint8)[9, ::128] = 0x7E
                tensors[f"layers.{layer}.1.weight_scale_inv"][0] = (1 + ulps * 2 ** -23) / 4096
            assert step() == []


def narrow_scales(work):
    dtypes = torch.bfloat16, torch.float16, E8M0, torch.uint8
    kinds = [with_scales_in(dtype, kind) for dtype in dtypes for kind in (DeepGemm, ThroughBf16)]
    with serving(work, *kinds) as (tensors, step, _):
        scales = [tensors[f"layers.{layer}.1.weight_scale_inv"].view(-1).view(torch.uint8) for layer in range(len(kinds))]
        for peak, change in (0xEF, 1), (0x7E, 3), (0x76, 7), (0x7E, -20):
            for layer, each in enumerate(scales):
                tensors[f"layers.{layer}.1.weight"].view(torch.uint8)[9, ::128] = peak
                each[0] = (int(each[0]) + change) % 256
            assert step() == [], (peak, change)
        scales[4][0], scales[7][1] = 0, 255
        assert step() == [4, 7]


def latent_attention(work):
    with serving(work, Latent, LatentByProduct, Latent) as (tensors, step, _):
        for drift in 1, 1.0003, 0.3:
            train(tensors, drift)
            assert step() == [], drift


def dequantised(work):
    with serving(work, Dequantised, DequantisedBesideFp8, with_scales_in(E8M0, Dequantised), RoundedTwice) as (tensors, step, _):
        for drift in 1, 1.0003, 0.3:
            train(tensors, drift)
            assert step() == [3], drift
        tensors["layers.0.1.weight_scale_inv"][0, 1] = 0
        assert step() == [0]


def scales_of_fused_weights_part(work):
    """The loader would requantise the served weights, so the engine has to stop without having written them."""
    with serving(work, RequantisedIfScalesDiffer) as (tensors, step, host):
        train(tensors)
        assert step() == [] and host.must_status()["engine"]["bytes_in_place"] == EXPERTS * 64 * 64
        tensors["layers.0.1.up"] *= 2
        try:
            step()
        except Stopped as stop:
            assert "requantises layers.0.weight" in str(stop), stop
        else:
            raise AssertionError("the engine has taken the version")


def decoys_count_in_a_batch(work):
    """The scales of all layers together are smaller than the decoy of one."""
    def check(model):
        decoy = EXPERTS * 64 * 64
        assert sum(group.size for group in model.groups) < decoy
        assert [len(list(batches(model.groups, limit))) for limit in (decoy, 4 * decoy)] == [3, 1]

    with serving(work, *[RequantisedIfScalesDiffer] * 3, look_at=check):
        pass


def mxfp4(work):
    with serving(work, Shuffled, Expanded, Shuffled, Expanded) as (tensors, step, _):
        train(tensors, 1.1)
        assert step() == []
        for name in "0.2.weight", "1.2.weight", "1.2.weight_scale":
            tensors[f"layers.{name}"] += 1
        with mock.patch("godwit_engines.plan.recoding_mxfp4._CHUNK_BYTES", 11000):
            assert step() == []


def many_changes(work):
    """The loader takes one version, after which the peaks of the blocks have to be found again."""
    with serving(work, DeepGemm) as (tensors, step, _):
        tensors["layers.0.0.weight"].view(torch.uint8)[:64] = 0x7E
        with mock.patch("godwit_engines.plan.fast_path._CHANGES_MIN", 100):
            assert step() == [0]
        train(tensors)
        assert step() == []


def another_worker(work):
    """Nothing is replayed while another worker is in the background."""
    def prepare(machine, _, original=Machine._prepare):
        yield from original(machine, any_in_background=len(turns) < 5)
        turns.append(run.call_count)

    turns = []
    with serving(work, Scalars) as (tensors, step, _), mock.patch.object(Machine, "_prepare", prepare), \
            mock.patch.object(ReplayBatch, "run", autospec=True, side_effect=ReplayBatch.run) as run:
        train(tensors)
        assert step() == [] and turns[:6] == [0, 0, 0, 0, 0, 1], turns


def time_lost(work):
    def ledger():
        versions = json.loads(godwit("ledger", "--run", host.sockets, "--json").stdout)["versions"]
        return {each["version"]: each["lost_ms"]["max"] - each["pause_ms"]["max"] for each in versions if each["lost_ms"]}

    def hold_the_lock(*arguments, changes=FastPath.changes):
        end = time.thread_time() + 0.2
        while time.thread_time() < end:
            pass
        return changes(*arguments)

    with serving(work, Number, Marlin) as (tensors, step, host):
        train(tensors)
        with mock.patch.object(Number, "process", lambda layer, process=Number.process: (time.sleep(0.3), process(layer))), \
                mock.patch.object(FastPath, "changes", hold_the_lock):
            step()
        stalled = until("the ledger", lambda: ledger().get(1))
        health = host.must_status()["health"][0]
        assert stalled >= 500 and abs(health["last_lost_ms"] - health["last_pause_ms"] - stalled) < 0.01, (stalled, health)


def main():
    end_on_signals()
    torch.set_num_threads(1)
    for story in (other_branch, layers_of_one_form_share_their_calls, batching_changes_no_bits, zeros_hide_a_factor,
                  results_that_share_memory_in_some_layers, a_test_for_nan, nan_for_what_is_not_loaded, nan_in_another_matrix,
                  nan_from_finite_values, slices, widened_scales, wrong_guesses, largest_block_scale, peaks_and_scales_of_blocks,
                  blocks_of_one_form_share_their_calls,
                  scales_near_a_power_of_two, narrow_scales, latent_attention, dequantised, scales_of_fused_weights_part, mxfp4,
                  decoys_count_in_a_batch, many_changes, another_worker, time_lost):
        with tempfile.TemporaryDirectory(prefix="gw-fast-") as work:
            os.environ["GODWIT_CACHE"] = f"{work}/cache"
            torch.manual_seed(0)
            story(Path(work))
        print(f"  ok: {story.__name__.replace('_', ' ')}", flush=True)


if __name__ == "__main__":
    main()
