"""The block scales of nvfp4, which a loader moves, and translates by a table.

For Marlin, vLLM multiplies them by the power of two that takes the largest closest to 448. The table holds while that power stays.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import godwit
import numpy as np
import torch

from ..base.geometry import Unclear
from ..base.lock_time import unlocked
from ..base.reachable import bytes_of
from .recoding import Changes, Read, Recoding, Stack, sorted_changes, staged
from .replay import Array

__all__ = ["BlockScales"]

_LARGEST = 0x7E
"""The code of 448 in E4M3."""
_CHUNK_BYTES = 4 << 20


class BlockScales(Recoding):
    """The form and the state are the largest code that has the same power as the scales."""

    def __init__(self, values: Array, stack: Stack, result: torch.Tensor, is_gated: bool) -> None:
        super().__init__([stack], [result])
        self._stack, self._is_gated, self._size = stack, is_gated, self._as_matrices(result, stack).shape[-2:].numel()
        self.form = self.state = self.staged_state = self._ceiling(values)

    @staticmethod
    def _as_matrices(result: torch.Tensor, stack: Stack) -> torch.Tensor:
        """For CuTe DSL, vLLM keeps Blackwell's tiles of one matrix in a view that has an axis for each digit of their offsets."""
        return bytes_of(result.untyped_storage()).view(-1, stack.columns + -stack.columns % 4) if result.dim() > 3 else result

    def _ceiling(self, values: Array) -> int:
        peak = int(unlocked(values[self._stack.span].max))
        if not 15 <= peak <= _LARGEST:
            raise Unclear("a block scale is negative or not a number, or all are tiny")
        return peak + (_LARGEST - peak) % 8

    def _layouts(self, values: Array) -> Iterator[tuple[Array, Array]]:
        stack, width = self._stack, self._as_matrices(self.results[0], self._stack).shape[-1]
        row, column = np.arange(len(stack.of(values)) * self._size // self.results[0].numel()), np.arange(stack.columns)
        yield row // 128 * 128 * width + row % 32 * 16 + row % 128 // 32 * 4, column // 4 * 512 + column % 4  # Blackwell's tiles
        # Marlin transposes, and pads each of two projections. Nemotron's experts have one in the same parameter.
        order = np.arange(width).reshape(-1, 8, 2, 2, 2).transpose(0, 2, 4, 3, 1).ravel()
        for gap in dict.fromkeys(((width - len(row)) // 2 * self._is_gated, 0)):
            yield order[row + gap * (row >= len(row) // 2)], column * width

    def _unpermuted(self, result: torch.Tensor, *offsets: Array) -> torch.Tensor:
        rows, columns = (torch.from_numpy(each).to(result.device) for each in offsets)
        matrices = self._as_matrices(result, self._stack).view(torch.uint8).view(-1, self._size)
        return matrices.index_select(1, (rows[:, None] + columns).flatten()).flatten()

    def sample(self, values: Array) -> None:
        """Only the first matrix gets large scales, which would expose a factor for each expert."""
        codes = values[self._stack.span]
        codes[:] = np.random.default_rng(0).integers(self.form - 15, size=len(codes), dtype=np.uint8)
        codes[:self.form + 1] = range(self.form + 1)

    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[godwit.Recoder]:
        for rows, columns in self._layouts(values):
            if rows.max() + columns.max() < self._size:
                table = self._unpermuted(results[0], rows, columns)[:self.form + 1].cpu().numpy()
                yield godwit.Recoder(rows, columns, self._size, np.resize(table, 256))

    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        table = torch.from_numpy(self.rule.tables[0]).to(results[0].device)
        both = torch.from_numpy(values[self._stack.span]), self._unpermuted(results[0], self.rule.row_at, self.rule.column_at)
        return all(torch.equal(table.index_select(0, codes.to(table.device).int()), made)
                   for codes, made in zip(*(each.split(_CHUNK_BYTES) for each in both), strict=True))

    def alter(self, values: Array) -> None:
        codes = values[self._stack.span]
        codes[::251] //= 2
        np.minimum(codes, self.form - 7, out=codes)[1] = self.form - 7

    def changes(self, values: Array, read: Read) -> Iterator[Changes]:
        stack, least = self._stack, self.form - 7
        records, peaks = unlocked(self.rule.recode, read(stack.span), [0])
        old_peak, new_peak = peaks[0].tolist()
        has_fallen = new_peak < least <= old_peak and all(staged(values, read, stack.part(start, _CHUNK_BYTES)).max() < least
                                                          for start in range(0, len(values[stack.span]), _CHUNK_BYTES))
        if has_fallen or new_peak > self.form or (self.state or self._ceiling(values)) != self.form:
            raise Unclear("the largest block scale has moved to another power of two, or a scale is negative")
        yield sorted_changes(self.results[0], records)
