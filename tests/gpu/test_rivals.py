#!/usr/bin/env python3
"""Tests shares.py and the rivals without a GPU: `test_rivals.py [GODWIT]`, where GODWIT is the command (default: the one on PATH).

Triton's interpreter runs the kernels. It accepts code that the compiler refuses, so a second process then compiles each kernel for
sm_90, with the arguments and options of its launches.
"""

from __future__ import annotations

import importlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

os.environ["TRITON_INTERPRET"] = "0" if "--compile" in sys.argv else "1"

import torch
import triton
from rivals import miles, prime_rl
from safetensors import deserialize
from safetensors.torch import save_file
from shares import QUANTISED_DTYPES, Shapes, Share, deal, digest, digest_at
from triton.backends.compiler import GPUTarget
from triton.runtime.interpreter import InterpretedFunction
from triton.runtime.jit import mangle_type

CPU = torch.device("cpu")
SHAPES: Shapes = {
    "model.embed_tokens.weight": (70, 96), "model.layers.0.input_layernorm.weight": (37,),
    "model.layers.0.self_attn.q_proj.weight": (200, 160), "model.layers.0.self_attn.k_proj.weight": (64, 160),
    "model.layers.0.self_attn.q_norm.weight": (1,), "model.layers.0.self_attn.v_proj.weight": (64, 160),
    "model.layers.0.mlp.gate.weight": (4, 256), "model.layers.0.mlp.gate.e_score_correction_bias": (5,),
    **{f"model.layers.0.mlp.experts.{expert}.{part}_proj.weight": (128, 256) for expert in (0, 1) for part in ("gate", "up", "down")}}
"""These have partial tiles, padding, and fused weights that are not consecutive."""
LAUNCHES: set[str] = set()


def record_launches() -> None:
    """Collects in LAUNCHES everything for which Triton would compile a kernel of its own."""
    run = InterpretedFunction.run

    def recording(kernel: Any, *arguments: Any, grid: Any, warmup: bool, **options: Any) -> Any:
        signature, constants, aligned = {}, {}, []
        for index, (name, value) in enumerate(zip(kernel.arg_names, arguments, strict=True)):
            if isinstance(value, torch.Tensor):
                signature[name] = mangle_type(value)
                aligned += [index] * (value.data_ptr() % 16 == 0)
            elif name.isupper():
                signature[name], constants[name] = "constexpr", value
            else:
                assert name in kernel.kwargs["do_not_specialize"], f"{kernel.__name__} would be compiled for some values of {name}"
                signature[name] = "i64"
        LAUNCHES.add(json.dumps([kernel.fn.__module__, kernel.__name__, signature, constants, aligned, options]))
        return run(kernel, *arguments, grid=grid, warmup=warmup, **options)

    InterpretedFunction.run = recording


def compile_launches(launches: list[str]) -> None:
    for module, name, signature, constants, aligned, options in map(json.loads, launches):
        source = triton.compiler.ASTSource(getattr(importlib.import_module(module), name), signature, constants,
                                           {(index,): [["tt.divisibility", 16]] for index in aligned})
        ptx = triton.compile(source, target=GPUTarget("cuda", 90, 32), options=options).asm["ptx"]
        assert ".ftz" not in ptx and "div.full" not in ptx, f"{name} does not compute in IEEE fp32"


def random_masters(share: Share) -> torch.Tensor:
    """The padding is random too, because nothing may depend on it."""
    return torch.randn(share.elements) * 0.02


def converted(share: Share, masters: torch.Tensor) -> torch.Tensor:
    out = torch.full((share.nbytes,), 0xA5, dtype=torch.uint8)
    share.convert(masters, out)
    return out


def refuses(action: Callable[..., Any], *arguments: Any) -> bool:
    try:
        action(*arguments)
    except (ValueError, RuntimeError):
        return True
    return False


def hard_masters(share: Share) -> torch.Tensor:
    """Adds ties, zeros of both signs, subnormals and widely different magnitudes."""
    flat = random_masters(share)
    tensors = share.masters(flat)
    ties, wide, zero, subnormal = (tensors[f"model.layers.0.mlp.experts.{name}_proj.weight"]
                                   for name in ("0.down", "0.gate", "1.up", "1.down"))
    ties.copy_(torch.randint(-24, 25, ties.shape) * 112.0 / 2.0 ** torch.randint(20, (128, 1)))[:, 128:].div_(6).round_()
    ties[:, 0], ties[0, 128] = 2688.0 / 2.0 ** torch.arange(128).remainder(20), 448.0
    wide.mul_(2.0 ** torch.randint(-30, 10, (128, 1)))
    zero[:, :128].mul_(0.0)
    subnormal.mul_(2.0**-122)
    tensors["model.embed_tokens.weight"][0, :6] = torch.tensor([1 + 2.0**-8, 1 + 3 * 2.0**-8, -0.0, 1e-40, 3.4e38, torch.nan])
    return flat


def test_convert(form: str, godwit: str) -> None:
    share = Share(SHAPES, form, CPU)
    masters = hard_masters(share)
    with tempfile.TemporaryDirectory() as directory:
        source, target = Path(directory, "masters"), Path(directory, "projected")
        source.mkdir()
        (source / "config.json").write_text("{}")
        save_file({name: tensor.clone() for name, tensor in share.masters(masters).items()}, source / "model.safetensors")
        subprocess.run([godwit, "project", "--to", form, "-o", target, source], check=True, stdout=subprocess.DEVNULL)
        expected = dict(deserialize((target / "model.safetensors").read_bytes()))
    assert sorted(expected) == sorted(stored.name for stored in share.stored)
    flat = converted(share, masters)
    for name, dtype, shape, offset, nbytes in share.stored:
        assert (dtype, list(shape)) == (expected[name]["dtype"], expected[name]["shape"]), f"{name} has another dtype or shape"
        assert flat[offset:offset + nbytes].numpy().tobytes() == expected[name]["data"], f"{name} has other bits in {form}"
        flat[offset:offset + nbytes] = 0
    assert not flat.any(), "the padding is not zero"


def test_deal() -> None:
    for ranks in range(1, 10):
        parts = deal(SHAPES, ranks)
        assert len(parts) == ranks and all(parts) and [name for part in parts for name in part] == list(SHAPES)
        for part in parts:
            assert sum("self_attn" in name for name in part) in (0, 4)
            assert sum("gate_proj" in name for name in part) == sum("up_proj" in name for name in part)
    assert [len(part) for part in deal({f"{index}.weight": (8, 8) for index in range(12)}, 4)] == [3, 3, 3, 3]


def test_digest() -> None:
    flat = torch.randint(256, (20001,), dtype=torch.uint8)
    assert len({digest(flat), digest(flat.roll(1)), digest(flat.flip(0)), digest(flat[:-1].clone().bitwise_xor_(128))}) == 4


class Pair:
    """A trainer of two ranks, and an engine that has their tensors in reverse order, with gaps between them."""

    def __init__(self, method: ModuleType, form: str, shapes: Shapes) -> None:
        self.shares = [Share(part, form, CPU) for part in deal(shapes, 2)]
        self.masters = [random_masters(share) for share in self.shares]
        self.bits = [converted(share, masters) for share, masters in zip(self.shares, self.masters)]
        self.memory = self.laid_out()
        self.sender, self.receiver = method.Sender(self.shares), method.Receiver(self.shares, self.addresses())

    def starts(self) -> list[list[int]]:
        end, starts = self.size(), []
        for share in self.shares:
            starts.append([end := (end - stored.nbytes - 4) // 4 * 4 for stored in share.stored])
        return starts

    def size(self) -> int:
        return sum(share.nbytes + 8 * len(share.stored) for share in self.shares)

    def addresses(self) -> list[list[int]]:
        return [[self.memory.data_ptr() + start for start in starts] for starts in self.starts()]

    def laid_out(self) -> torch.Tensor:
        """Returns what the engine's memory should hold."""
        memory = torch.full((self.size(),), 0x5A, dtype=torch.uint8)
        for share, bits, starts in zip(self.shares, self.bits, self.starts()):
            for stored, start in zip(share.stored, starts):
                memory[start:start + stored.nbytes] = bits[stored.offset:stored.offset + stored.nbytes]
        return memory

    def train(self, changed_share: float) -> list[bytes]:
        patches = []
        for rank, (share, masters) in enumerate(zip(self.shares, self.masters)):
            masters += random_masters(share) * (torch.rand(share.elements) < changed_share)
            self.sender.rewind(rank, self.bits[rank])
            sent = self.sender.send(rank, masters)
            previous, self.bits[rank] = self.bits[rank], converted(share, masters)
            assert sent.changed <= (previous != self.bits[rank]).sum() <= 4 * sent.changed and sent.blocked_s > 0
            patches.append(sent.patch)
        return patches

    def step(self, changed_share: float) -> None:
        before = self.memory.clone()
        self.receiver.prepare(self.train(changed_share))
        assert torch.equal(self.memory, before), "the weights changed before the pause"
        self.receiver.commit()
        assert torch.equal(self.memory, self.laid_out()), "the engine's bits are not the trainer's"


def test_steps(method: ModuleType, form: str) -> None:
    pair = Pair(method, form, SHAPES)
    compiled = set(LAUNCHES)
    for changed_share in (0.005, 0, 1):
        pair.step(changed_share)
    assert LAUNCHES == compiled, f"a timed step would compile {LAUNCHES - compiled}"
    spans = [(stored.offset, address, stored.nbytes) for stored, address in zip(pair.shares[0].stored, pair.addresses()[0])]
    assert digest_at(spans, CPU) == digest(pair.bits[0])


def test_refusals(method: ModuleType) -> None:
    pair = Pair(method, "bf16", {"a.weight": (3, 100), "b.weight": (3, 100)})
    first, second = pair.train(0.1), pair.train(0.1)
    assert refuses(pair.receiver.prepare, [first[0][:-16], first[1]])
    assert refuses(pair.receiver.prepare, [first[0][:-18] + bytes([first[0][-18] ^ 1]) + first[0][-17:], first[1]])
    assert method is miles or refuses(pair.receiver.prepare, second), "prime-rl's receiver accepted a wrong parent"
    assert refuses(pair.receiver.commit)
    for patches in (first, second):
        pair.receiver.prepare(patches)
        pair.receiver.commit()
    assert torch.equal(pair.memory, pair.laid_out())


def test_frames_and_chunks() -> None:
    """One tensor has two frames, and gaps that need three bytes. The transfers and the compression are in several parts."""
    sizes, miles.CHUNK_BYTES, miles.PIECE_BYTES = (miles.CHUNK_BYTES, miles.PIECE_BYTES), 1 << 18, 48
    Pair(miles, "bf16", {"a.weight": (600, 1000), "b.weight": (16,)}).step(0.00003)
    miles.CHUNK_BYTES, miles.PIECE_BYTES = sizes


def main(arguments: list[str]) -> None:
    if arguments == ["--compile"]:
        return compile_launches(sys.stdin.read().splitlines())
    torch.manual_seed(1)
    record_launches()
    test_deal()
    test_digest()
    for method in (prime_rl, miles):
        for form in method.FORMATS:
            test_steps(method, form)
        test_refusals(method)
    test_frames_and_chunks()
    subprocess.run([sys.executable, __file__, "--compile"], input="\n".join(sorted(LAUNCHES)), text=True, check=True)
    for form in QUANTISED_DTYPES:
        test_convert(form, arguments[0] if arguments else "godwit")
    print(f"The rivals pass, and their {len(LAUNCHES)} kernels compile for sm_90.")


if __name__ == "__main__":
    main(sys.argv[1:])
