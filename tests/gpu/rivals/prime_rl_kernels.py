"""The kernels of prime-rl's method.

A page is four consecutive tiles, and an element's offset counts through them in order. A page's sum is the sum of
(offset + 1) x bits over its elements, in 64 bits.
"""

import triton
import triton.language as tl

from .quantise import encode, load_masters
from .tiles import ELEMENTS, SIDE, TARGET, TILE, aligned, as_pointer, find_tile, this_tile

TILES_PER_PAGE = tl.constexpr(4)
BATCH = tl.constexpr(512)
"""The changes that a program of the receiver handles at a time."""


@triton.jit
def page_offsets():
    return tl.program_id(0) % TILES_PER_PAGE * TILE + tl.arange(0, SIDE)[:, None] * SIDE + tl.arange(0, SIDE)[None, :]


@triton.jit
def store_sum(sums, bits):
    tl.store(sums + tl.program_id(0), tl.sum((page_offsets() + 1).to(tl.uint64) * bits.to(tl.uint64)).to(tl.int64))


@triton.jit
def compare(table, owners, masters, snapshot, scales, WIDTH: tl.constexpr):
    """Returns the new bits of this program's tile, and 1 for each element that differs from the snapshot."""
    row, first, indices, present, padded = this_tile(table, owners)
    old = tl.load(as_pointer(snapshot + aligned(row + TARGET), WIDTH) + first + indices, padded, 0)
    new = encode(load_masters(masters, row, first, indices, present, padded), scales, row, WIDTH)
    return new, (present & (new != old.to(tl.uint32))).to(tl.int32)


@triton.jit
def count_kernel(table, owners, masters, snapshot, scales, counts, sums, WIDTH: tl.constexpr):
    new, changed = compare(table, owners, masters, snapshot, scales, WIDTH)
    tl.store(counts + tl.program_id(0), tl.sum(changed))
    store_sum(sums, new)


@triton.jit
def emit_kernel(table, owners, masters, snapshot, scales, counts, ends, offsets, values, WIDTH: tl.constexpr):
    """Writes a tile's changes. `ends` is the running total of `counts`."""
    count = tl.load(counts + tl.program_id(0))
    if count > 0:
        new, changed = compare(table, owners, masters, snapshot, scales, WIDTH)
        in_row = tl.sum(changed, 1)
        places = (tl.cumsum(in_row, 0) - in_row)[:, None] + tl.cumsum(changed, 1) - 1
        start = tl.load(ends + tl.program_id(0)) - count
        tl.store(as_pointer(offsets, 2) + start + places, page_offsets(), changed != 0)
        tl.store(as_pointer(values, WIDTH) + start + places, new, changed != 0)


@triton.jit
def resident_sum_kernel(table, owners, sums, WIDTH: tl.constexpr):
    """Sums a tile of the engine's weights. Here and below, a Row's target is an address."""
    row, first, indices, present, _ = this_tile(table, owners)
    store_sum(sums, tl.load(as_pointer(tl.load(row + TARGET), WIDTH) + first + indices, present, 0))


@triton.jit(do_not_specialize=["tiles"])
def predict_kernel(table, owners, tiles: tl.int64, counts, ends, offsets, values, addresses, sums, faults, WIDTH: tl.constexpr):
    """Finds the addresses of a page's changes, and adds their effect to its sum. It counts invalid and unordered offsets."""
    page = tl.program_id(0)
    end = tl.load(ends + page)
    start = end - tl.load(counts + page)
    done = start
    difference = tl.zeros((BATCH,), tl.int64)
    invalid = tl.zeros((BATCH,), tl.int32)
    while done < end:
        places = done + tl.arange(0, BATCH)
        active = places < end
        offset = tl.load(as_pointer(offsets, 2) + places, active, 0).to(tl.int32)
        before = tl.load(as_pointer(offsets, 2) + places - 1, active & (places > start), 0).to(tl.int32)
        tile = page * TILES_PER_PAGE + offset // TILE
        row, columns, first, left = find_tile(table, owners, tl.minimum(tile, tiles - 1))
        element = first + offset % TILE // SIDE * columns + offset % SIDE
        inside = (tile < tiles) & (offset % SIDE < columns - left) & (element < tl.load(row + ELEMENTS))
        valid = active & inside & ((places == start) | (before < offset))
        address = tl.load(row + TARGET) + element * WIDTH
        tl.store(addresses + places, address, valid)
        old = tl.load(as_pointer(address, WIDTH), valid, 0).to(tl.int64)
        new = tl.load(as_pointer(values, WIDTH) + places, valid, 0).to(tl.int64)
        difference += (offset + 1) * (new - old)
        invalid += (active != valid).to(tl.int32)
        done += BATCH
    tl.store(sums + page, tl.load(sums + page) + tl.sum(difference))
    tl.store(faults + page, tl.sum(invalid))


@triton.jit(do_not_specialize=["count"])
def store_kernel(addresses, values, count: tl.int64, WIDTH: tl.constexpr):
    places = tl.program_id(0).to(tl.int64) * BATCH + tl.arange(0, BATCH)
    active = places < count
    tl.store(as_pointer(tl.load(addresses + places, active, 0), WIDTH), tl.load(as_pointer(values, WIDTH) + places, active, 0), active)
