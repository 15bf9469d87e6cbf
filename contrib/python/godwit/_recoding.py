"""Turns the changes of a loader's input into those of its result, if the loader moves and translates each byte (godwit.h)."""

from __future__ import annotations

import ctypes as c

import numpy as np
import numpy.typing as npt

from .library import open_library

__all__ = ["Recoder"]


class _Recoding(c.Structure):
    _fields_ = [*((name, c.c_uint32) for name in ("rows", "columns", "block_bits", "peak_mask")),
                *((name, c.c_uint64) for name in ("blocks", "matrix_bytes")),
                *((name, c.c_void_p) for name in ("row_at", "column_at", "table_of", "tables", "peaks"))]


class Recoder:
    """The arguments are the fields of `struct godwit_recoding`. Several threads may use one recoder."""

    def __init__(self, row_at: npt.ArrayLike, column_at: npt.ArrayLike, matrix_bytes: int, tables: npt.ArrayLike,
                 block_bits: int = 31, peak_mask: int = 255) -> None:
        self.row_at, self.column_at = (np.ascontiguousarray(offsets, np.int64) for offsets in (row_at, column_at))
        self.tables = np.ascontiguousarray(tables, np.uint8).reshape(-1, 256)
        if not (self.row_at.size and self.column_at.size and 0 <= block_bits < 32):
            raise ValueError("a matrix needs rows and columns, and block_bits must be from 0 to 31")
        self._call = open_library().godwit_recode_changes
        self._fields = _Recoding(self.row_at.size, self.column_at.size, block_bits, peak_mask, 0, matrix_bytes,
                                 self.row_at.ctypes.data, self.column_at.ctypes.data, None, self.tables.ctypes.data)

    def recode(self, changes: npt.NDArray[np.int64], table_of: npt.ArrayLike) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.uint8]]:
        """Takes what `Engine.read_changes` gives, and overwrites it. Returns the result's changes, and two peaks for each block."""
        numbers = np.ascontiguousarray(table_of, np.uint64)
        if changes.dtype != np.int64 or not changes.flags.carray or numbers.max() >= len(self.tables):
            raise ValueError("the changes must be a writable, contiguous array of int64, and each block's table must exist")
        fields, count = _Recoding.from_buffer_copy(self._fields), c.c_uint64(changes.size)
        peaks = np.zeros((numbers.size, 2), np.uint8)
        fields.blocks, fields.table_of, fields.peaks = numbers.size, numbers.ctypes.data, peaks.ctypes.data
        if self._call(c.byref(fields), c.c_void_p(changes.ctypes.data), c.byref(count)):
            raise ValueError("a change lies beyond the last block, or beyond 4 GiB")
        return changes[:count.value], peaks
