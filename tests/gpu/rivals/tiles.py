"""Tables that let one kernel launch cover thousands of tensors, with one program for each tile of 128 x 128 elements."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
import triton
import triton.language as tl

SIDE = tl.constexpr(128)
TILE = tl.constexpr(128 * 128)
VECTOR = tl.constexpr(16)
"""The flat buffers pad each tensor to a multiple of this many elements, so that kernels can use vector loads and stores."""
WARPS = 16


class Row(NamedTuple):
    """Describes one tensor to the kernels. A tensor that is not quantised counts as a matrix with SIDE columns."""

    source: int  # The offset of its masters, in elements.
    target: int  # The offset of its stored values, in bytes.
    elements: int
    columns: int = SIDE.value
    scales: int = 0  # The offset of its scales, in bytes.
    global_scale: int = 0  # The offset of its global scale, in bytes.
    fused_set: int = 0  # Weights with the same number share a global scale.


SOURCE, TARGET, ELEMENTS, COLUMNS, SCALES, GLOBAL_SCALE, FUSED_SET, FIRST_TILE, FIELDS = map(tl.constexpr, range(len(Row._fields) + 2))


def round_up(size: int, step: int = VECTOR.value) -> int:
    return -(-size // step) * step


class Tiles:
    """`table` holds each tensor's Row and the number of its first tile. `owners` holds the number of each tile's tensor."""

    def __init__(self, rows: Sequence[Row], device: torch.device) -> None:
        fields = np.array(rows, dtype=np.int64)
        elements, columns = fields[:, ELEMENTS.value], fields[:, COLUMNS.value]
        counts = -(-elements // (columns * SIDE.value)) * -(-columns // SIDE.value)
        self.count = int(counts.sum())
        self.table = torch.from_numpy(np.column_stack([fields, counts.cumsum() - counts])).to(device)
        self.owners = torch.repeat_interleave(torch.from_numpy(counts).to(device), output_size=self.count).int()


@triton.jit
def find_tile(table, owners, tile):
    """Returns the Row of the tile's tensor, the tensor's width, the index of the tile's first element and that element's column."""
    row = table + tl.load(owners + tile) * FIELDS
    columns = tl.load(row + COLUMNS).to(tl.int32) // VECTOR * VECTOR  # The rounding only tells the compiler about the alignment.
    number = (tile - tl.load(row + FIRST_TILE)).to(tl.int32)
    across = (columns + SIDE - 1) // SIDE
    left = number % across * SIDE
    return row, columns, (number // across).to(tl.int64) * SIDE * columns + left, left


@triton.jit
def this_tile(table, owners):
    """Returns this program's Row, the index of its first element, and its elements' indices relative to that one.

    Two masks follow: the elements that the tensor has, and those that it has with its padding."""
    row, columns, first, left = find_tile(table, owners, tl.program_id(0))
    column = tl.arange(0, SIDE)[None, :]
    indices = tl.arange(0, SIDE)[:, None] * columns + column
    remaining = tl.minimum(tl.load(row + ELEMENTS) - first, 1 << 30).to(tl.int32)
    inside = column < columns - left
    return row, first, indices, inside & (indices < remaining), inside & (indices < (remaining + VECTOR - 1) // VECTOR * VECTOR)


@triton.jit
def aligned(field):
    """Loads an offset, and tells the compiler that it is a multiple of VECTOR."""
    return tl.load(field) // VECTOR * VECTOR


@triton.jit
def as_pointer(address, WIDTH: tl.constexpr):
    """Converts an address or a pointer into a pointer to unsigned integers of WIDTH bytes."""
    if WIDTH == 1:
        pointer = address.to(tl.pointer_type(tl.uint8))
    elif WIDTH == 2:
        pointer = address.to(tl.pointer_type(tl.uint16))
    else:
        pointer = address.to(tl.pointer_type(tl.uint32))
    return pointer


@triton.jit
def digest_kernel(table, owners, sums):
    """Sums a tile's bytes, each times an odd hash of its position. A Row's target is an address, and its source a position."""
    row, first, indices, present, _ = this_tile(table, owners)
    values = tl.load(as_pointer(tl.load(row + TARGET) + first, 1) + indices, present, 0)
    hashes = (tl.load(row + SOURCE) + first + indices + 1) * 0x2545F4914F6CDD1D
    hashes = (hashes ^ (hashes >> 29)) * 0x5851F42D4C957F2D
    tl.store(sums + tl.program_id(0), tl.sum(values.to(tl.int64) * ((hashes ^ (hashes >> 32)) | 1)))
