"""Triton kernels with the arithmetic of proto/PROJECT.md, for fp32 masters.

Triton's interpreter does not round to narrow floats as a GPU does, so the roundings use integer arithmetic. Divisions use
`div_rn`, because `/` is approximate on a GPU.
"""

import triton
import triton.language as tl

from .tiles import FIRST_TILE, FUSED_SET, GLOBAL_SCALE, SCALES, SIDE, SOURCE, TARGET, aligned, as_pointer, this_tile

WIDTHS = {"F8_E4M3": 1, "BF16": 2, "F32": 4}
"""The bytes of each dtype that has one stored element for each master. Kernels tell these dtypes apart by their widths."""


@triton.jit
def round_bits(bits, DROPPED: tl.constexpr):
    """Drops the low bits of an integer, rounding to nearest with ties to even."""
    return (bits + ((1 << (DROPPED - 1)) - 1) + ((bits >> DROPPED) & 1)) >> DROPPED


@triton.jit
def small_float(magnitude, MANTISSA: tl.constexpr, BIAS: tl.constexpr, LARGEST: tl.constexpr):
    """Returns the code of the nearest number in a format with MANTISSA bits and that exponent bias, saturating at LARGEST."""
    magnitude = tl.minimum(magnitude, LARGEST)
    bits = magnitude.to(tl.int32, bitcast=True)
    normal = round_bits(bits, 23 - MANTISSA) - ((127 - BIAS) << MANTISSA)
    # The last place of this power of two is the format's least subnormal, so the addition rounds to a multiple of that.
    POWER: tl.constexpr = 24 - BIAS - MANTISSA
    subnormal = (magnitude + (1 << POWER)).to(tl.int32, bitcast=True) - ((127 + POWER) << 23)
    return tl.where(bits < ((128 - BIAS) << 23), subnormal, normal)


@triton.jit
def load_masters(masters, row, first, indices, present, padded):
    return tl.where(present, tl.load(masters + aligned(row + SOURCE) + first + indices, padded, 0.0), 0.0)


@triton.jit
def encode(x, scales, row, WIDTH: tl.constexpr):
    """Returns the stored bits of a tile of masters as uint32. For fp8, it also writes the tile's scale into `scales`."""
    bits = x.to(tl.uint32, bitcast=True)
    if WIDTH == 1:
        scale = tl.div_rn(tl.max(tl.abs(x)), 448.0)
        scale = tl.where(scale == 0, 2.0**-23, scale)
        tl.store(as_pointer(scales + tl.load(row + SCALES), 4) + (tl.program_id(0) - tl.load(row + FIRST_TILE)),
                 scale.to(tl.uint32, bitcast=True))
        bits = small_float(tl.div_rn(tl.abs(x), scale), 3, 7, 448.0).to(tl.uint32) | (bits >> 31 << 7)
    elif WIDTH == 2:
        bits = tl.where((bits & 0x7FFFFFFF) > 0x7F800000, 0x7FC0, round_bits(bits, 16))
    return bits


@triton.jit
def convert_kernel(table, owners, masters, out, WIDTH: tl.constexpr):
    row, first, indices, present, padded = this_tile(table, owners)
    bits = encode(load_masters(masters, row, first, indices, present, padded), out, row, WIDTH)
    tl.store(as_pointer(out + aligned(row + TARGET), WIDTH) + first + indices, bits, padded)


@triton.jit
def peak_kernel(table, owners, masters, peaks):
    """Finds the largest magnitude in each set of fused weights. The bits of magnitudes are ordered like integers."""
    row, first, indices, present, padded = this_tile(table, owners)
    peak = tl.max(tl.abs(load_masters(masters, row, first, indices, present, padded)))
    tl.atomic_max(peaks + tl.load(row + FUSED_SET), peak.to(tl.int32, bitcast=True), sem="relaxed")


@triton.jit
def store_one_per_run(pointer, first, indices, present, values, RUN: tl.constexpr):
    """Stores one byte for every RUN consecutive elements of a tile."""
    places = tl.min(tl.reshape(tl.where(present, indices, -1), (SIDE, SIDE // RUN, RUN)), 2)
    tl.store(pointer + first // RUN + places // RUN, values.to(tl.uint8), places >= 0)


@triton.jit
def nvfp4_kernel(table, owners, masters, peaks, out):
    row, first, indices, present, padded = this_tile(table, owners)
    x = tl.reshape(load_masters(masters, row, first, indices, present, padded), (SIDE, SIDE // 16, 16))
    global_scale = tl.div_rn(tl.load(peaks + tl.load(row + FUSED_SET)).to(tl.float32, bitcast=True), 2688.0)
    global_scale = tl.where(global_scale.to(tl.int32, bitcast=True) < (1 << 23), 1.0, global_scale)
    tl.store(as_pointer(out + tl.load(row + GLOBAL_SCALE), 4), global_scale.to(tl.uint32, bitcast=True), first == 0)

    exact = tl.div_rn(tl.max(tl.abs(x), 2), 6.0 * global_scale)
    scale_codes = small_float(tl.where(exact == 0, 1.0, tl.maximum(exact, 2.0**-9)), 3, 7, 448.0)
    store_one_per_run(out + tl.load(row + SCALES), first, indices, padded, scale_codes, 16)

    normal_scales = ((scale_codes + (120 << 3)) << 20).to(tl.float32, bitcast=True)
    scales = tl.where(scale_codes < 8, scale_codes.to(tl.float32) * 2.0**-9, normal_scales)
    quotients = tl.div_rn(x, (scales * global_scale)[:, :, None])
    codes = small_float(tl.abs(quotients), 1, 1, 6.0) + tl.where(quotients < 0, 8, 0)
    low, high = tl.split(tl.reshape(codes, (SIDE, SIDE // 2, 2)))
    store_one_per_run(out + tl.load(row + TARGET), first, indices, padded, low | (high << 4), 2)
