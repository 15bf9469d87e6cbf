"""Quantises fp32 masters to nvfp4 on their own device, so that only a seventh of their bytes go to the host.

The library remains the reference. A device is compared with it on hard cases before it is used, and then on one row of each
matrix. Whatever is in doubt goes to the host as masters.
"""

from __future__ import annotations

import ctypes as c
import logging
import sys
from typing import Any

import numpy as np

from ._nvfp4 import GROUP, Arithmetic, hard_masters
from .staging import Staging

QUANTISED = "NVFP4"
"""GODWIT_QUANTISED in godwit.h."""

ELEMENTS_MIN = 1 << 22  # Copying a smaller matrix takes no longer than launching the kernels.
_RETRY_VERSIONS = 8  # Weights that training has not moved would otherwise be copied in both forms at every step.
_TESTED_SCALES = 2.0**-14, 3.1e-5, 7.3

Place = tuple[str, tuple[int, ...]]
"""A tensor's name, and where a slice of it starts. One doubtful expert must not send its whole stack to the host."""


class Scaling(c.Structure):
    _fields_ = [("size", c.c_size_t), ("global_scale", c.c_float), ("kept", c.c_void_p), ("kept_pitch", c.c_uint64)]


def reference(lib: c.CDLL, masters: Any, global_scale: float, kept: Any) -> bytes | None:
    """The library's values and scales for one row, or None if it refuses the masters. The arrays are NumPy's, without gaps."""
    out = c.create_string_buffer(masters.size // 2 + masters.size // GROUP)
    scaling = Scaling(c.sizeof(Scaling), global_scale, None if kept is None else kept.ctypes.data)
    error = lib.godwit_quantise_nvfp4(c.c_void_p(masters.ctypes.data), c.c_uint64(masters.size), c.byref(scaling), out)
    return None if error else out.raw


def has_right_sample(lib: c.CDLL, packed: Any, shape: tuple[int, int], global_scale: float, kept: Any) -> bool:
    """Whether the middle row of a quantised part is what the library makes of its masters."""
    rows, columns = shape
    row, values_at, scales_at = rows // 2, 4 * columns, 4 * columns + rows * columns // 2
    values, scales = packed[values_at:scales_at].reshape(rows, -1), packed[scales_at:].reshape(rows, -1)
    wanted = reference(lib, packed[:values_at].view(np.float32), global_scale, None if kept is None else kept[row])
    return bool(wanted == values[row].tobytes() + scales[row].tobytes())


def _kept_scales(scaling: Scaling, rows: int, columns: int) -> Any:
    if not scaling.kept:
        return None
    memory = (c.c_uint8 * ((rows - 1) * scaling.kept_pitch + columns // GROUP)).from_address(scaling.kept)
    return np.ndarray((rows, columns // GROUP), np.uint8, memory, strides=(scaling.kept_pitch, 1)).copy()


def _to_device(array: Any, device: Any) -> Any:
    return None if array is None else sys.modules["torch"].from_numpy(array).to(device)


class DeviceQuantiser:
    """It belongs to one publisher. `turn` counts that publisher's versions."""

    def __init__(self, lib: c.CDLL, staging: Staging) -> None:
        self._lib, self._staging = lib, staging
        self._arithmetic: dict[Any, Arithmetic | None] = {}  # It is None for a device that has failed.
        self._retry_in: dict[Place, int] = {}
        self._declined: set[Place] = set()  # The library asked for the masters of these when they were last tried.

    def suits(self, masters: Any) -> bool:
        """Whether they are a large matrix, or one expert of a stack, on a device that has passed its test."""
        torch = sys.modules["torch"]
        if type(masters) is not torch.Tensor or masters.is_cpu or masters.dtype != torch.float32:
            return False
        if masters.ndim < 2 or masters.shape[:-2] not in ((), (1,)) or masters.numel() < ELEMENTS_MIN:
            return False
        if masters.device not in self._arithmetic:
            self._test(masters.device)
        return self._arithmetic[masters.device] is not None

    def is_due(self, place: Place, turn: int) -> bool:
        return turn >= self._retry_in.get(place, 0)

    def fetch(self, place: Place, masters: Any, scaling: Scaling, peak: float, turn: int) -> Any:
        """Returns the bits of the quantised part in the staging buffer, or None. Earlier parts are put while the device works."""
        torch, arithmetic = sys.modules["torch"], self._arithmetic[masters.device]
        assert arithmetic
        if not scaling.global_scale:
            # Asking waits for the staging thread. The library declines the first masters of every run, so once is no reason to stop.
            if place in self._declined:
                self._retry_in[place] = turn + _RETRY_VERSIONS
            self._declined.add(place)
            return None
        self._declined.discard(place)
        kept = _kept_scales(scaling, *masters.shape)
        try:
            with torch.inference_mode():
                result = arithmetic.quantise(masters, scaling.global_scale,
                                             None if kept is None else _to_device(kept.ravel(), masters.device))
        except RuntimeError as error:  # The device may lack the memory for two temporary matrices.
            self._give_up(masters.device, str(error))
            return None
        try:
            copy = self._staging.exchange(result.packed)
        finally:  # The buffer must not be used again while the device writes to it.
            is_final = result.is_final(peak)
        if not is_final:
            self._retry_in[place] = turn + _RETRY_VERSIONS
            return None
        if not has_right_sample(self._lib, copy.numpy(), masters.shape, scaling.global_scale, kept):
            self._give_up(masters.device, f"a row of {place[0]} differs from the library's result")
            return None
        return copy

    def _test(self, device: Any) -> None:
        try:
            with sys.modules["torch"].inference_mode():
                arithmetic = self._arithmetic[device] = Arithmetic(device)
                if not all(self._passes(arithmetic, device, float(np.float32(scale))) for scale in _TESTED_SCALES):
                    self._give_up(device, "its arithmetic differs from the library's")
        except (RuntimeError, TypeError) as error:  # Some backends lack float8 or an operator.
            self._give_up(device, str(error))

    def _passes(self, arithmetic: Arithmetic, device: Any, global_scale: float) -> bool:
        masters = hard_masters(global_scale)
        peak, groups = float(abs(masters).max()), masters.size // GROUP
        fresh = np.frombuffer(reference(self._lib, masters, global_scale, None) or b"", np.uint8)[-groups:]
        for kept in None, fresh - 1, fresh + 1:
            result = arithmetic.quantise(_to_device(masters, device), global_scale, _to_device(kept, device))
            if not result.is_final(peak):
                return False
            if result.packed.cpu().numpy()[masters.nbytes:].tobytes() != reference(self._lib, masters, global_scale, kept):
                return False
        for column, value in (slice(7, 8), np.nan), (slice(7, 8), -np.inf), (slice(GROUP), 15 * global_scale):
            doubtful = masters.copy()
            doubtful[0, column] = value
            if arithmetic.quantise(_to_device(doubtful, device), global_scale).is_final(peak):
                return False
        return True

    def _give_up(self, device: Any, reason: str) -> None:
        self._arithmetic[device] = None
        logging.getLogger("godwit").warning("godwit: cannot quantise on %s, so the host does it, which is slower: %s",
                                            device, reason)
