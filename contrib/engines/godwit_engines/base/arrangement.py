"""Where the bits of a matrix lie that an engine has rearranged for its kernels: a layout of proto/MAP.md, found from offsets."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import prod

import godwit
import numpy as np
import torch

from .geometry import Unclear
from .reachable import same_bits

__all__ = ["Arrangement"]

_DIGITS_MAX = 24
"""The daemon takes so many for an axis."""
_CHUNK_UNITS = 1 << 22
"""A matrix is read and written in parts of this size, because each unit needs an index of its own."""
_INTEGERS = {4: torch.uint8, 8: torch.uint8, 16: torch.int16, 32: torch.int32, 64: torch.int64}

Digits = tuple[tuple[int, int], ...]
"""The radix and the stride of each digit of an index, the lowest first. The highest may end inside a padded tile."""


def _offsets(digits: Digits, length: int) -> torch.Tensor:
    """The distance of each index from index 0."""
    offsets = np.zeros(1, np.int64)
    for radix, stride in digits:
        offsets = (np.arange(radix)[:, None] * stride + offsets).ravel()
    return torch.from_numpy(offsets[:length])


def _digits(offsets: torch.Tensor) -> Digits:
    digits, size = [], 1
    while size < len(offsets):
        every = offsets[::size]
        irregular = (every != torch.arange(len(every)) * every[1]).nonzero()
        digits.append((int(irregular[0]) if len(irregular) else len(every), int(every[1])))
        size *= digits[-1][0]
    if len(digits) > _DIGITS_MAX or not torch.equal(_offsets(tuple(digits), len(offsets)), offsets):
        raise Unclear("its rows or columns are not arranged in regular tiles")
    return tuple(digits)


def _axis(digits: Digits, length: int) -> godwit.Axis:
    """A layout has no negative strides, so a digit that runs backwards, as between swapped rows, is reversed by a table."""
    table = None
    if any(stride < 0 for _, stride in digits):
        order = np.arange(prod(radix for radix, _ in digits), dtype=np.uint32).reshape([radix for radix, _ in reversed(digits)])
        table = np.flip(order, [-1 - i for i, (_, stride) in enumerate(digits) if stride < 0]).ravel()[:length]
    return godwit.Axis([(radix if i < len(digits) - 1 else 0, abs(stride)) for i, (radix, stride) in enumerate(digits)], table)


@dataclass(frozen=True)
class Arrangement:
    """The bits move in units, each of which is an element or a part of one. A matrix is given as the bytes of its rows."""

    width: int
    """Of an element, in bytes."""
    unit_bits: int
    shape: tuple[int, int]
    digits: tuple[Digits, Digits]
    """Of the rows and of the columns. The shape and the strides count units."""
    first: int
    """The units from the base to the matrix's first one."""
    size: int
    """The bytes from the base to the end of the last tile."""
    xor: int
    """Each half byte is stored with these bits inverted, which is how unsigned 4-bit integers become signed ones."""

    @staticmethod
    def of(width: int, rows: torch.Tensor, cols: torch.Tensor, xor: int) -> Arrangement:
        """`rows` and `cols` give the distance from the first half byte to the start of each row, and to each half byte of the
        first row. They count half bytes."""
        bits = 4
        while bits < 8 * width and torch.equal(cols[1::2], cols[::2] + 1) and not (cols[::2] % 2).any() and not (rows % 2).any():
            bits, rows, cols = 2 * bits, rows // 2, cols[::2] // 2
        digits, last = (_digits(rows), _digits(cols)), 0
        for stride, radix in sorted((abs(stride), radix) for axis in digits for radix, stride in axis):
            if stride <= last:
                raise Unclear("its tiles overlap")
            last += (radix - 1) * stride
        first = sum((1 - radix) * stride for axis in digits for radix, stride in axis if stride < 0)
        return Arrangement(width, bits, (len(rows), len(cols)), digits, first, -(-(last + 1) * bits // 8), xor)

    def base(self, first: int, storage_bytes: int) -> int:
        """The base, in bytes, of a matrix whose first half byte is that one of its storage."""
        base = 4 * first - self.first * self.unit_bits
        if base < 0 or base % max(8, self.unit_bits) or base // 8 + self.size > storage_bytes:
            raise Unclear("its tiles are not aligned with the storage")
        return base // 8

    def layout(self) -> godwit.Layout:
        rows, cols = map(_axis, self.digits, self.shape)
        return godwit.Layout(self.width, rows, cols, self.unit_bits, parts=8 * self.width // self.unit_bits, parts_axis=1,
                             codec=godwit.Codec.XOR if self.xor else godwit.Codec.SAME,
                             xor_bits=self.xor * ((1 << self.unit_bits) // 15))

    def byte_offsets(self, units: np.ndarray) -> np.ndarray:
        """The bytes from the base to these units, which are numbered row by row."""
        rows, cols = (offsets.numpy() for offsets in map(_offsets, self.digits, self.shape))
        places: np.ndarray = self.first + rows[units // len(cols)] + cols[units % len(cols)]
        return places * self.unit_bits // 8

    def holds(self, memory: torch.Tensor, matrix: torch.Tensor) -> bool:
        return self.hold(memory[None], matrix[None])[0]

    def hold(self, memory: torch.Tensor, matrices: torch.Tensor) -> list[bool]:
        """For each matrix of a stack, whether it lies in its row of `memory`, which has the bytes from its base on."""
        if (whole := self._whole_tiles(memory, matrices)) and same_bits(*whole):
            return [True] * len(matrices)
        units, same = self._units(memory[:, :self.size]), torch.ones(len(matrices), dtype=torch.bool, device=memory.device)
        for index, values in self._chunks(matrices, memory.device):
            same &= units.index_select(1, index).bitwise_xor_(values).view(torch.uint8).amax(1) == 0
        return same.tolist()

    def write(self, memory: torch.Tensor, matrix: torch.Tensor) -> None:
        if prod(self.shape) <= _CHUNK_UNITS and (whole := self._whole_tiles(memory[None], matrix[None])):
            whole[0].copy_(whole[1])
            return
        units = self._units(memory[:self.size])
        for index, values in self._chunks(matrix, memory.device):
            units[index] = values
        if self.unit_bits == 4:
            memory[:self.size] = units[::2] | units[1::2] << 4

    def _whole_tiles(self, memory: torch.Tensor, matrices: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor] | None:
        """Whole tiles need no index for each unit. Returns a view of the memory, and what it should hold."""
        if self.unit_bits == 4 or self.xor or prod(radix for axis in self.digits for radix, _ in axis) != prod(self.shape):
            return None
        radices, strides = zip((len(memory), self.size * 8 // self.unit_bits), *self.digits[0][::-1], *self.digits[1][::-1],
                               strict=True)
        tiles = self._units(memory[:, :self.size]).as_strided(radices, list(map(abs, strides)))
        units = self._units(matrices.to(memory.device).contiguous()).view(radices)
        backwards = [axis for axis, stride in enumerate(strides) if stride < 0]
        return tiles, units.flip(backwards) if backwards else units

    def _units(self, data: torch.Tensor) -> torch.Tensor:
        """It is a view, except for half bytes."""
        flat = data.flatten()
        units = torch.stack((flat & 15, flat >> 4), -1) if self.unit_bits == 4 else flat.view(_INTEGERS[self.unit_bits])
        return units.view(*data.shape[:-1], -1)

    def _chunks(self, matrix: torch.Tensor, device: torch.device) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        kind = torch.int32 if self.size < 1 << 30 else torch.int64
        rows, cols = (offsets.to(device, kind) for offsets in map(_offsets, self.digits, self.shape))
        rows, step = rows + self.first, max(1, _CHUNK_UNITS // len(cols))
        for first in range(0, len(rows), step):
            data = matrix[..., first:first + step, :].to(device) ^ self.xor * 17
            yield (rows[first:first + step, None] + cols).flatten(), self._units(data.flatten(-2))
