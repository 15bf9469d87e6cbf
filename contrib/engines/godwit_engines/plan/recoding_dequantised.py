"""Block fp8 that a loader expands to bf16, as vLLM does with GLM-5.3 Flash's attention, and SGLang with DeepSeek-V4 on Hopper."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import torch

from ..base.geometry import Unclear
from ..base.lock_time import unlocked
from .recoding import Changes, Read, Recoding, Stack, records_of, sorted_changes, staged
from .recoding_fp8 import NUMBERS, read_scales, stored_scales, to_bf16
from .replay import Array

__all__ = ["DequantisedFp8"]

_ELEMENTS_MAX = 4 << 20
"""A changed element takes about a hundred bytes on its way."""
_BAND_ROWS = 1024
_SCALE_MAX = 2.0 ** 100
"""Beyond this and below its inverse, a loader may take another branch, and a GPU may flush products to zero."""


class DequantisedFp8(Recoding):
    """The results are told apart by their dtypes. Beside the expanded weights, there may be the weights in fp8, and the scales in
    fp32 or as an exponent for each row."""

    def __init__(self, weights: Stack, scales: Stack, results: Sequence[torch.Tensor]) -> None:
        super().__init__([weights, scales], results)
        self._weights, self._scales = weights, scales
        self._block = 128 if scales.columns == -(-weights.columns // 128) else 32

    def _read(self, data: Array) -> Array:
        return read_scales(data, self._scales.dtype).reshape(-1, self._scales.columns)

    def sample(self, values: Array) -> None:
        generator, codes, scales = np.random.default_rng(0), values[self._weights.span], values[self._scales.span]
        codes[:] = generator.integers(256, size=len(codes), dtype=np.uint8)
        codes -= (codes & 127) == 127
        exponents = generator.uniform(-13, -3, len(scales) // self._scales.dtype.itemsize)
        scales[:] = stored_scales(np.exp2(exponents).astype(np.float32), self._scales.dtype)

    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[None]:
        if all(result.is_contiguous() and not result.storage_offset() for result in results):
            yield None

    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        def holds(result: torch.Tensor, rows: slice) -> bool:
            if result.dtype == torch.float32:
                return torch.equal(result, scales)
            band = codes[rows].to(result.device)
            row, column = (torch.arange(count, device=result.device) for count in band.shape)
            factors = scales[(row + rows.start) // self._block]
            if result.dtype == torch.bfloat16:
                band = (band.view(torch.float8_e4m3fn).float() * factors[:, column // self._block]).bfloat16().view(torch.uint8)
            elif result.dtype == torch.uint8:
                band = (factors.view(torch.int32) >> 23).byte()
            return torch.equal(result[rows].view(torch.uint8), band)

        codes = torch.from_numpy(self._weights.of(values))
        scales = torch.from_numpy(self._read(values[self._scales.span])).to(results[0].device)
        return all(holds(result, slice(row, row + _BAND_ROWS)) for result in results for row in range(0, len(result), _BAND_ROWS))

    def alter(self, values: Array) -> None:
        values[self._weights.span][::251] &= 0x76
        last = values[self._scales.span][-3 * self._scales.dtype.itemsize:]
        last[:] = stored_scales(read_scales(last, self._scales.dtype) * np.float32(0.7), self._scales.dtype)

    def changes(self, values: Array, read: Read) -> Iterator[Changes]:
        before, after = self._read(values[self._scales.span]), self._read(staged(values, read, self._scales.span))
        records, rescaled = read(self._weights.span), np.flatnonzero(before != after)
        are_usual = all(((each > 1 / _SCALE_MAX) & (each < _SCALE_MAX)).all() for each in (before, after))
        if not are_usual or ((records & 127) == 127).any():
            raise Unclear("a block's scale is out of range, or a weight is not a number")
        for result in self.results:
            if result.dtype == torch.bfloat16:
                yield sorted_changes(result, self._expanded(values, records, rescaled, before, after))
            elif result.dtype == torch.float32:
                yield sorted_changes(result, records_of(rescaled, before.take(rescaled), after.take(rescaled)))
            elif result.dtype == torch.uint8:
                old, new = ((each.view(np.uint32) >> 23).astype(np.uint8).repeat(self._block, 0)[:len(result)]
                            for each in (before, after))
                at = np.flatnonzero(old != new)
                yield sorted_changes(result, records_of(at, old.take(at), new.take(at)))
            else:
                yield sorted_changes(result, records.copy())

    def _expanded(self, values: Array, records: Array, rescaled: Array, before: Array, after: Array) -> Array:
        """Returns the records of the expanded weights."""
        codes, size, changed = self._weights.of(values), self._block, records >> 16
        if len(records) + len(rescaled) * size * size > _ELEMENTS_MAX:
            raise Unclear("so many weights change that the loader needs less memory")
        band, across = np.divmod(rescaled[:, None, None], self._scales.columns)
        row, column = band * size + np.arange(size)[:, None], across * size + np.arange(size)
        whole = (row * codes.shape[1] + column)[(row < codes.shape[0]) & (column < codes.shape[1])]
        at = unlocked(np.sort, np.append(changed, whole))
        at = at[np.diff(at, prepend=-1) > 0]
        old = unlocked(codes.take, at)
        (new := old.copy())[unlocked(at.searchsorted, changed)] = records
        blocks = at // codes.shape[1] // size * self._scales.columns + at % codes.shape[1] // size
        return records_of(at, *((to_bf16(NUMBERS.take(some) * scales.take(blocks)).view(np.uint32) >> 16).astype(np.uint16)
                                for some, scales in ((old, before), (new, after))))
