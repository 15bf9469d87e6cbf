"""Block fp8, which a loader requantises for DeepGEMM, and expands to bf16 for latent attention.

For DeepGEMM, each block of 128 by 128 weights is dequantised, and gets a scale that is a power of two. That power depends on the
block's peak, which is its largest magnitude. A weight's new code depends on its own, and on the ratio of the two scales. All ratios
together give only a few thousand tables of codes, so a slightly different scale seldom changes a block's table.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import godwit
import numpy as np
import torch

from ..base.geometry import Unclear
from ..base.lock_time import unlocked
from ..base.reachable import bytes_of
from .recoding import Changes, Member, Read, Recoding, Stack, read_together, records_of, sorted_apart, sorted_changes
from .replay import Array

__all__ = ["NUMBERS", "BlockFp8", "read_scales", "stored_scales", "to_bf16"]

NUMBERS = torch.arange(256, dtype=torch.uint8, device="cpu").view(torch.float8_e4m3fn).float().numpy()
_CODE_OF_256, _CODE_OF_448, _BITS_OF_448 = 0x78, 0x7E, 0x43E00000
_BLOCK_BITS, _BLOCK = 7, 128
_BLOCKS_AT_ONCE = 32
"""So many whole blocks are worked on together. Each may take a megabyte on its way."""
_NEAR = 32
"""Up to so many ulps above 448 times a power of two, the rounding of the GPU's logarithm decides on a block's power."""
_TRIED_ULPS = range(-2, _NEAR + 1)
_FIRST_SCALES = (135 / 128 / 4096, 1 / 4096, 1e-9, 0)
"""In a sample, the first tells fp32 from bf16, and is exact in both. The others are a power of two, one below the least, and 0."""


def to_bf16(numbers: Array) -> Array:
    bits = numbers.view(np.uint32)
    return np.asarray(bits + 0x7FFF + (bits >> 16 & 1) & 0xFFFF0000).view(np.float32)


def read_scales(data: Array, dtype: torch.dtype) -> Array:
    """Takes the bytes of a checkpoint's scales, and returns them in fp32. A scale of one byte is an exponent.

    The least exponent becomes a negative zero, which no step accepts: loaders take it either for zero or for 2^-127."""
    if dtype.itemsize == 1:
        return np.where(data, data.astype(np.uint32) << 23, np.uint32(1 << 31)).view(np.float32)
    if dtype == torch.bfloat16:
        return (data.view(np.uint16).astype(np.uint32) << 16).view(np.float32)
    return data.view(np.float16 if dtype == torch.float16 else np.float32).astype(np.float32)


def stored_scales(scales: Array, dtype: torch.dtype) -> Array:
    """Returns the bytes that a checkpoint would have for scales near these."""
    if dtype.itemsize == 1:
        return np.asarray(scales.view(np.uint32) >> 23).clip(1).astype(np.uint8)
    return torch.from_numpy(scales).to(dtype).view(torch.uint8).numpy()


@functools.cache
def _tables(through_bf16: bool) -> tuple[Array, Array]:
    """Returns the ratios at which any code is rounded differently, and the tables around them. A last table drops all changes."""
    def recode(numbers: Array, ratio_bits: Array) -> Array:
        products = numbers * ratio_bits.view(np.float32)
        products = (to_bf16(products) if through_bf16 else products).clip(-448, 448)
        return torch.from_numpy(products).to(torch.float8_e4m3fn).view(torch.uint8).numpy()

    codes = np.arange(1, _CODE_OF_448 + 1)
    below = np.zeros((len(codes), len(codes)), np.int32)  # For each pair of codes, the largest ratio that keeps one under the other.
    for bit in reversed(range(31)):
        below[recode(NUMBERS[codes, None], below | 1 << bit) < codes] |= 1 << bit
    ratios = np.insert(np.unique(below) + 1, 0, 0)
    return ratios[1:].view(np.float32), np.pad(recode(NUMBERS, ratios[:, None]), ((0, 1), (0, 0)))


def _a_few_at_a_time(chosen: Array) -> list[Array]:
    """Returns the numbers of the chosen blocks, which have to be read whole."""
    if len(blocks := chosen.nonzero()[0]) > max(256, len(chosen) // 8):
        raise Unclear("so many blocks are rounded anew that the loader is faster")
    return [blocks[first:first + _BLOCKS_AT_ONCE] for first in range(0, len(blocks), _BLOCKS_AT_ONCE)]


class _Rule(NamedTuple):
    through: torch.dtype | None
    """The dtype of the dequantised weights, or None if the loader does not requantise them."""
    expands_results: bool
    """Latent attention's matrices come from the requantised weights, and not from the checkpoint's."""
    zero: float
    """This is added to those matrices. A product with the identity matrix loses the sign of a zero."""
    near: dict[int, float]
    """The powers that the loader was seen to choose where a logarithm decides, by the bits of the dequantised peak."""
    ratios: Array
    recoder: godwit.Recoder


class _Blocks(NamedTuple):
    peaks: Array
    scales: Array
    powers: Array
    table_of: Array


class BlockFp8(Recoding):
    """The results are the weights and their scales. Latent attention's matrices for keys and for values may follow."""

    def __init__(self, weights: Stack, scales: Stack, results: Sequence[torch.Tensor]) -> None:
        super().__init__([weights, scales], results)
        self._weights, self._scales = weights, scales
        self._sampled = np.arange(0)
        self._bands = -((weights.span.start - weights.span.stop) // (_BLOCK * weights.columns))
        """A band is a row of blocks."""

    def _blocks(self, peaks: Array, scales: Array, strictly: bool = True) -> _Blocks:
        rule, largest = self.rule, NUMBERS.take(peaks) * scales
        if strictly and not (largest.max() < 448 and scales.view(np.int32).min() >= 0):
            raise Unclear("a block's scale is out of range, or a weight is not a number")
        if rule.through is None:
            return _Blocks(peaks, scales, scales, np.full(len(peaks), rule.ratios.searchsorted(1, "right")))
        largest = np.maximum(to_bf16(largest) if rule.through is torch.bfloat16 else largest, np.float32(1e-4))
        above = largest.view(np.int32) - (_BITS_OF_448 + 1)
        powers = ((above >> 23) + 128 << 23).view(np.float32)
        for block in (above & 0x7FFFFF < _NEAR).nonzero()[0]:
            if not (power := rule.near.get(int(largest.view(np.int32)[block]))) and strictly:
                raise Unclear("a block's scale is near a power of two that the loader was not tried on")
            powers[block] = power or 2 ** np.ceil(np.log2(largest[block] / np.float32(448)))
        return _Blocks(peaks, scales, powers, unlocked(rule.ratios.searchsorted, scales / powers, "right"))

    def _survey(self, values: Array, strictly: bool = True) -> _Blocks:
        codes = self._weights.of(values)
        peaks = [(codes[row:row + _BLOCK] & 127).max(0).reshape(-1, _BLOCK).max(1) for row in range(0, len(codes), _BLOCK)]
        return self._blocks(np.concatenate(peaks), read_scales(values[self._scales.span], self._scales.dtype), strictly)

    def _stored_powers(self, blocks: Array, powers: Array) -> tuple[Array, Array]:
        """Their indices and values. Hopper has a float for each block, and Blackwell an exponent for each row, four to a word."""
        result, bits = self.results[1], powers[blocks].view(np.int32)
        if result.dtype == torch.float32:
            return blocks, bits
        band, column = np.divmod(blocks[:, None], self._scales.columns)
        matrix, row = np.divmod(band * _BLOCK + np.arange(_BLOCK), result.shape[-2])
        at = 4 * (matrix * result.stride(0) + row * result.stride(-2) + column // 4 * result.stride(-1)) + column % 4
        exists = matrix < result.shape[:-2].numel()
        return at[exists], (bits >> 23).astype(np.uint8).repeat(_BLOCK)[exists.ravel()]

    def _expansions(self, blocks: _Blocks) -> Array:
        """Returns each block's table from the checkpoint's codes to bf16."""
        rule = self.rule
        numbers = (NUMBERS.take(rule.recoder.tables[blocks.table_of]) * blocks.powers[:, None] if rule.expands_results
                   else NUMBERS * blocks.scales[:, None])
        return (to_bf16(numbers + rule.zero).view(np.uint32) >> 16).astype(np.int16)

    # --- at the start ---

    def sample(self, values: Array) -> None:
        """As many blocks as fit try the peaks on which a logarithm decides, beginning with those nearest to the real ones.

        With a scale that is narrower than fp32, a peak has too few bits to be near 448 times a power of two without being equal."""
        codes, first = self._weights.of(values), len(_FIRST_SCALES)
        scales = read_scales(values[self._scales.span], self._scales.dtype)
        usual = int(np.median(np.frexp(scales)[1]))
        exponents = sorted(range(-22, 0), key=lambda exponent: abs(exponent - usual + 0.6))
        if self._scales.dtype != torch.float32:
            scales[first:first + len(exponents)] = np.exp2(exponents[:len(scales[first:])])
            exponents.clear()
        del exponents[max(0, len(scales) - first) // len(_TRIED_ULPS):]
        codes[:] = np.random.default_rng(0).integers(256, size=codes.shape, dtype=np.uint8)
        codes -= (codes & 127) > _CODE_OF_448
        scales[:first] = _FIRST_SCALES[:len(scales)]
        self._sampled = first + np.arange(len(exponents) * len(_TRIED_ULPS))
        for block, (exponent, ulps) in enumerate(itertools.product(exponents, _TRIED_ULPS), first):
            row, column = (_BLOCK * index for index in divmod(block, self._scales.columns))
            codes[row:row + _BLOCK, column:column + _BLOCK] &= 0xF7
            codes[row, column] = _CODE_OF_256
            scales.view(np.int32)[block] = _BITS_OF_448 + (exponent - 8 << 23) + ulps
        values[self._scales.span] = stored_scales(scales, self._scales.dtype)

    def _has_scales(self, stored: Array, blocks: Array, powers: Array) -> bool:
        at, bits = self._stored_powers(blocks, powers)
        return np.array_equal(stored.view(bits.dtype)[at], bits)

    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[_Rule]:
        largest = read_scales(values[self._scales.span], self._scales.dtype).view(np.int32) + (8 << 23)
        stored = bytes_of(results[1].untyped_storage()).cpu().numpy()
        lower, near = ((largest >> 23) - 8 << 23).view(np.float32), {}
        for number, block in enumerate(self._sampled, 1):  # The farthest of each series must be rounded up.
            is_lower = number % len(_TRIED_ULPS) and self._has_scales(stored, np.array([block]), lower)
            near[int(largest[block])] = float(lower[block]) * (1 if is_lower else 2)
        for through in (torch.float32, torch.bfloat16, None):
            ratios, tables = _tables(through is torch.bfloat16)
            recoder = godwit.Recoder([0], np.arange(self._weights.columns), self._weights.columns, tables, _BLOCK_BITS, 127)
            for expands_results, zero in ((True, 0.0), (True, -0.0), (False, -0.0)) if results[2:] else ((False, 0.0),):
                yield _Rule(through, expands_results, zero, near, ratios, recoder)

    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        def holds(result: torch.Tensor, tables: Array) -> bool:
            across, device = self._scales.columns, result.device
            starts = torch.arange(0, 256 * across, 256, dtype=torch.int32, device=device)[:, None]
            bands = (t.view(-1, across, _BLOCK).split(_BLOCK) for t in (torch.from_numpy(self._weights.of(values)).to(device), result))
            return all(torch.equal(table.index_select(0, (codes + starts).flatten()), made.flatten())
                       for codes, made, table in zip(*bands, torch.from_numpy(tables).to(device).view(-1, 256 * across), strict=True))

        blocks = self.state = self._survey(values, strictly=False)
        return (self._has_scales(bytes_of(results[1].untyped_storage()).cpu().numpy(), np.arange(len(blocks.peaks)), blocks.powers)
                and holds(results[0].view(torch.uint8), self.rule.recoder.tables[blocks.table_of])
                and (not results[2:] or holds(torch.cat((results[2], results[3].mT), 1).contiguous().view(torch.int16),
                                              self._expansions(blocks))))

    def alter(self, values: Array) -> None:
        values[self._weights.span][::251] &= 0x76
        self._weights.of(values)[:_BLOCK, :_BLOCK] &= 0xBF
        last = values[self._scales.span][-16 * self._scales.dtype.itemsize:]
        last[:] = stored_scales(read_scales(last, self._scales.dtype) * np.float32(0.7), self._scales.dtype)

    # --- in a step, where the weights of a batch count as one matrix, in which each member begins with a whole block ---

    def _whole(self, batch: Sequence[Member], blocks: Array) -> tuple[Array, Array]:
        """Returns the old and the new codes of these rising blocks, with a row for each block. Its ragged edge has zeros."""
        across, band_bytes = self._scales.columns, _BLOCK * self._weights.columns
        before, parts = np.zeros((len(blocks), _BLOCK, _BLOCK), np.uint8), {}
        for codes, block in zip(before, blocks.tolist(), strict=True):
            band, number = divmod(block, across)
            (_, values, read), span = batch[band // self._bands], self._weights.part(band % self._bands * band_bytes, band_bytes)
            rows = values[span].reshape(-1, across, _BLOCK)
            codes[:len(rows)], parts[band] = rows[:, number], (read, span, band * band_bytes)
        records, after = read_together(list(parts.values())), before.copy()
        rows, numbers = np.divmod(records >> 16 + _BLOCK_BITS, across)
        owners = rows // _BLOCK * across + numbers
        inside = np.isin(owners, blocks, kind="table").nonzero()[0]
        after[blocks.searchsorted(owners[inside]), rows[inside] % _BLOCK, (records[inside] >> 16) % _BLOCK] = records[inside]
        return before.reshape(len(blocks), -1), after.reshape(len(blocks), -1)

    def _rounded_anew(self, batch: Sequence[Member], blocks: Array, *tables: Array) -> Array:
        """Returns the records of these blocks, for a result of the weights' shape. It takes their old and their new tables."""
        starts = np.arange(0, 256 * len(blocks), 256)[:, None]
        old, new = (unlocked(lambda table, codes: table.take(codes + starts), *each).ravel()
                    for each in zip(tables, self._whole(batch, blocks), strict=True))
        at = (old != new).nonzero()[0]
        band, across = np.divmod(blocks[at // _BLOCK ** 2], self._scales.columns)
        rows = band * _BLOCK + at // _BLOCK % _BLOCK
        return records_of(rows * self._weights.columns + across * _BLOCK + at % _BLOCK, old[at], new[at])

    def _read_stacks(self, batch: Sequence[Member], stack: Stack, stride: int) -> Array:
        return read_together([(read, stack.span, number * stride) for number, (_, _, read) in enumerate(batch)])

    def changes(self, values: Array, read: Read) -> Iterator[Changes]:
        yield from self.changes_of_batch([Member(self, values, read)])[0]

    def changes_of_batch(self, batch: Sequence[Member]) -> list[list[Changes]]:
        def recode(peaks: Array) -> tuple[_Blocks, Array, Array]:
            new = self._blocks(peaks, scales)
            table_of = np.where(old.table_of == new.table_of, old.table_of, len(tables) - 1)
            records, changed = unlocked(self.rule.recoder.recode, self._read_stacks(batch, self._weights, stride), table_of)
            return new, records, changed

        tables, stride = self.rule.recoder.tables, self._bands * _BLOCK * self._weights.columns
        states = [each.state or self._survey(values) for each, values, _ in batch]
        old = _Blocks(*map(np.concatenate, zip(*states, strict=True)))
        stored = np.concatenate([values[self._scales.span] for _, values, _ in batch])
        records = self._read_stacks(batch, self._scales, len(stored) // len(batch))
        stored[records >> 16] = records
        scales = read_scales(stored, self._scales.dtype)
        new, records, changed = recode(old.peaks)  # The peaks seldom move, since a quantiser takes each of them to 448.
        peaks = np.maximum(old.peaks, changed[:, 1])
        for blocks in _a_few_at_a_time((changed[:, 0] == peaks) & (changed[:, 1] < peaks)):
            peaks[blocks] = (self._whole(batch, blocks)[1] & 127).max(1)
        if (peaks != old.peaks).any():
            new, records, _ = recode(peaks)
        if more := [self._rounded_anew(batch, blocks, tables[old.table_of[blocks]], tables[new.table_of[blocks]])
                    for blocks in _a_few_at_a_time(old.table_of != new.table_of)]:
            records = unlocked(np.concatenate, [records, *more])
        out = [[each] for each in sorted_apart([each.results[0] for each, _, _ in batch], records, stride)]
        is_rescaled = (old.powers != new.powers).reshape(len(batch), -1).any(1).tolist()
        for number, (member, *fields) in enumerate(zip(batch, *(each.reshape(len(batch), -1) for each in new), strict=True)):
            before = states[number]
            after = member.recoding.staged_state = _Blocks(*fields)
            if is_rescaled[number]:
                rescaled = (before.powers != after.powers).nonzero()[0]
                (at, old_bits), (_, new_bits) = (self._stored_powers(rescaled, each.powers) for each in (before, after))
                out[number].append(sorted_changes(member.recoding.results[1], records_of(at, old_bits, new_bits)))
            if self.results[2:]:
                out[number] += self._latent_changes(member, self._expansions(before), self._expansions(after))
        return out

    def _latent_changes(self, member: Member, old: Array, new: Array) -> Iterator[Changes]:
        """Each head has its rows for keys, and then those for values."""
        records, rounded = member.read(self._weights.span), (old != new).any(1)
        row, column = np.divmod(records >> 16, self._weights.columns)
        blocks = row // _BLOCK * self._scales.columns + column // _BLOCK
        records, blocks = records[~rounded[blocks]], blocks[~rounded[blocks]]
        anew = (self._rounded_anew([member], some, old[some], new[some]) for some in _a_few_at_a_time(rounded))
        records = np.concatenate([records_of(records >> 16, old[blocks, records >> 8 & 255], new[blocks, records & 255]), *anew])
        for_keys, for_values = member.recoding.results[2], member.recoding.results[3].mT
        row, column = np.divmod(records >> 17, self._weights.columns)
        head, row = np.divmod(row, for_keys.shape[1] + for_values.shape[1])
        for result, rows in (for_keys, row), (for_values, row - for_keys.shape[1]):
            at = result.storage_offset() + head * result.stride(0) + rows * result.stride(1) + column * result.stride(2)
            yield sorted_changes(result, (at << 17 | records & 0x1FFFF)[(rows >= 0) & (rows < result.shape[1])])
