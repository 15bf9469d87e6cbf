"""Which rank holds which part of a tensor, and how a rank's copy of those parts is damaged."""

from __future__ import annotations

import random
from pathlib import Path

NEEDLE_BYTES, MAPPING_MAX = 32, 1 << 30
# Training never flips this bit. A rank that only compares would miss a change that happened to equal the damage.
DAMAGE = 0x40
Box = list[list[int]]  # The first index and the end in each dimension.


def cut(shape: tuple[int, ...], axis: int, ends: list[int]) -> list[Box]:
    return [[[first, end] if i == axis else [0, size] for i, size in enumerate(shape)] for first, end in zip([0, *ends], ends)]


def halves(shape: tuple[int, ...]) -> list[Box | None]:
    return [*cut(shape, 0, [shape[0] // 2, shape[0]])]


def draw_boxes(rng: random.Random, layout: str, name: str, shape: tuple[int, ...], ranks: int, to: str) -> list[Box | None]:
    """Returns the part of each rank. `to` is the served format, whose groups no slice may split."""
    tile_axis = int("down_proj" in name)  # See "Tiles" in proto/PATCH.md.
    can_align = "_proj" in name and not (tile_axis and to == "fp8-channel")
    if layout == "whole tensors" or ranks == 1 or (layout == "aligned slices" and not can_align):
        boxes = cut(shape, 0, [shape[0]])
    elif layout == "aligned slices":
        boxes = cut(shape, tile_axis, [shape[tile_axis] // 2, shape[tile_axis]])
    else:
        axis, unit = 0 if to == "fp8-channel" else rng.randrange(len(shape)), 1 if to == "bf16" else 128
        places = range(unit, shape[axis], unit)
        boxes = cut(shape, axis, [*sorted(rng.sample(places, min(ranks - 1, len(places)))), shape[axis]])
    return rng.sample([*boxes, *[None] * (ranks - len(boxes))], ranks)


def damage(pid: int, tensors: list[bytes], rng: random.Random) -> int:
    """Picks a few bytes of each tensor, and flips a bit wherever the idle rank has them in writable memory. Returns how often."""
    needles = [bits[at:at + NEEDLE_BYTES] for bits in tensors for at in [rng.randrange(0, len(bits), NEEDLE_BYTES)]]
    flipped = 0
    with open(f"/proc/{pid}/mem", "r+b", 0) as memory:
        for span, mode, *_ in map(str.split, Path(f"/proc/{pid}/maps").read_text().splitlines()):
            first, end = (int(address, 16) for address in span.split("-"))
            if not mode.startswith("rw") or end - first > MAPPING_MAX:  # A sanitizer's shadow is larger.
                continue
            memory.seek(first)
            content = memory.read(end - first)
            for needle in needles:
                at = -1
                while (at := content.find(needle, at + 1)) >= 0:
                    memory.seek(first + at)
                    flipped += memory.write(bytes([needle[0] ^ DAMAGE]))
    return flipped
