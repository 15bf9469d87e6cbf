"""The kernels of Miles's method.

Each tensor is cut into frames, and the sender cuts these into blocks. A frame with n changed bytes is coded in 4 n bytes: the low,
middle and high bytes of the n gaps, and then the n XOR bytes. A gap is the number of unchanged bytes before a changed one.
"""

import triton
import triton.language as tl

from .tiles import as_pointer

FRAME_BYTES, BLOCK_BYTES = 1 << 20, 1 << 16
BLOCK_WORDS = tl.constexpr(BLOCK_BYTES // 8)
BATCH = tl.constexpr(2048)
"""The changes that a frame's program handles at a time."""


@triton.jit
def xor_block(blocks, old, new):
    """Returns the XOR of this program's 8-byte words, and how many bytes of each differ.

    A row of `blocks` holds a block's offset in the flat bytes, its length, and its position in its frame."""
    row = blocks + 3 * tl.program_id(0)
    words = tl.load(row) // 16 * 2 + tl.arange(0, BLOCK_WORDS)
    present = tl.arange(0, BLOCK_WORDS) < (tl.load(row + 1).to(tl.int32) + 15) // 16 * 2  # The padding never changes.
    xor = tl.load(old + words, present, 0) ^ tl.load(new + words, present, 0)
    # The addition carries into the top bit of each nonzero byte, and the multiplication adds these bits up in the top byte.
    nonzero = ((((xor & 0x7F7F7F7F7F7F7F7F) + 0x7F7F7F7F7F7F7F7F) | xor) >> 7) & 0x0101010101010101
    return xor, ((nonzero * 0x0101010101010101) >> 56).to(tl.int32)


@triton.jit
def count_kernel(blocks, old, new, counts):
    _, changed = xor_block(blocks, old, new)
    tl.store(counts + tl.program_id(0), tl.sum(changed))


@triton.jit
def compact_kernel(blocks, old, new, counts, ends, changes):
    """Writes 256 x position + XOR for each changed byte of a block. `ends` is the running total of `counts`."""
    count = tl.load(counts + tl.program_id(0))
    if count > 0:
        xor, changed = xor_block(blocks, old, new)
        out = changes + (tl.load(ends + tl.program_id(0)) - count)
        places = tl.cumsum(changed, 0) - changed
        positions = tl.load(blocks + 3 * tl.program_id(0) + 2).to(tl.int32) + 8 * tl.arange(0, BLOCK_WORDS)
        for byte in tl.static_range(8):
            value = (xor >> (8 * byte)).to(tl.int32) & 0xFF
            tl.store(out + places, ((positions + byte) << 8) | value, value != 0)
            places += (value != 0).to(tl.int32)


@triton.jit
def planes_kernel(changes, counts, ends, out):
    """Codes a frame. Here, `counts` and `ends` are those of the frames."""
    count = tl.load(counts + tl.program_id(0))
    start = tl.load(ends + tl.program_id(0)) - count
    done = count * 0
    while done < count:
        places = done + tl.arange(0, BATCH)
        active = places < count
        change = tl.load(changes + start + places, active, 0)
        gap = (change >> 8) - (tl.load(changes + start + places - 1, active & (places > 0), -256) >> 8) - 1
        planes = out + 4 * start + places
        for plane in tl.static_range(3):
            tl.store(planes + plane * count, (gap >> (8 * plane)).to(tl.uint8), active)
        tl.store(planes + 3 * count, change.to(tl.uint8), active)
        done += BATCH


@triton.jit
def apply_kernel(frames, payload, faults, WRITE: tl.constexpr):
    """XORs a frame's changes into place, or only checks that they lie inside it.

    A row of `frames` holds a frame's address and length. `payload` begins with the offset and the count of each frame's code."""
    frame = tl.program_id(0)
    index = payload.to(tl.pointer_type(tl.int64)) + 2 * frame
    start = tl.load(index)
    count = tl.load(index + 1).to(tl.int32)
    passed = start * 0
    done = count * 0
    while done < count:
        places = done + tl.arange(0, BATCH)
        active = places < count
        planes = payload + start + places
        steps = active.to(tl.int32)
        for plane in tl.static_range(3):
            steps += tl.load(planes + plane * count, active, 0).to(tl.int32) << (8 * plane)
        if WRITE:
            weights = as_pointer(tl.load(frames + 2 * frame) + passed - 1, 1) + tl.cumsum(steps, 0)
            tl.store(weights, tl.load(weights, active, 0) ^ tl.load(planes + 3 * count, active, 0), active)
        passed += tl.sum(steps.to(tl.int64))
        done += BATCH
    if not WRITE:
        tl.store(faults + frame, (passed > tl.load(frames + 2 * frame + 1)).to(tl.int32))
