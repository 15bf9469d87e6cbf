"""The arithmetic of nvfp4 (proto/PROJECT.md) in PyTorch's operations, none of which waits for the device.

Every divisor is a tensor on the device, because CUDA would multiply by the reciprocal of a number that is on the host.
"""

from __future__ import annotations

import sys
from typing import Any, NamedTuple

import numpy as np

GROUP = 16
_LEAST_SCALE, _LARGEST_SCALE = 2.0**-9, 448.0
_KEPT_RANGE = 5.5, 6.5
_LEAST_PEAK = 2.0**-90  # Below it, a scale may underflow to 0, for which the library has a rule of its own.
_E2M1 = 0, 0.5, 1, 1.5, 2, 3, 4, 6
_TESTED_MASTERS = 3  # of each group. A trained master looks dequantised by chance once in 2^12 times.
_BELOW_F16, _BELOW_SIX_BITS, _ULPS = (1 << 13) - 1, (1 << 18) - 1, 16


class Result(NamedTuple):
    """Both tensors are on the device."""

    packed: Any
    """The bits of a part of the dtype GODWIT_QUANTISED."""
    summary: Any
    """The bits of the least and the largest peak of a group, and a number that is 0 if a group may be dequantised."""

    def is_final(self, peak: float) -> bool:
        """Waits for the device, and returns whether the library would accept the masters and make these bits of them."""
        least, largest, off_grid = self.summary.tolist()
        return bool(off_grid and _bits(_LEAST_PEAK) <= least and largest <= _bits(peak))


def _bits(number: float) -> int:
    return int(np.float32(number).view(np.int32))


def _boundaries() -> Any:
    """A quotient is above as many of these as there are codes below its own, from -6 to -0 and from 0 to 6."""
    ties = ((np.array(_E2M1[:-1]) + _E2M1[1:]) / 2).astype(np.float32).view(np.uint32)
    largest_below = ties - np.arange(len(ties), dtype=np.uint32) % 2  # A tie goes to the even code.
    negative = np.array([*largest_below[::-1], 0], np.uint32) + np.uint32(0x80000001)
    return np.concatenate([negative, largest_below]).view(np.float32)


def _distance_from_grid(groups: Any, global_scale: float) -> Any:
    """Is 0 if any group may have come from a checkpoint, whose bits the library would keep (is_dequantised in requantise.c).
    Such a master either has at most the precision of F16, or is the global scale times a number of six significant bits."""
    torch = sys.modules["torch"]
    masters = groups[:, :_TESTED_MASTERS].contiguous()
    beyond_f16 = masters.view(torch.int32) & _BELOW_F16
    beyond_six_bits = (masters * (1 / global_scale)).view(torch.int32).add_(_ULPS).bitwise_and_(_BELOW_SIX_BITS & -2 * _ULPS)
    return torch.minimum(beyond_f16, beyond_six_bits).amax(1).amin()


class Arithmetic:
    """It holds the tables that one device needs."""

    def __init__(self, device: Any) -> None:
        torch = sys.modules["torch"]
        codes = np.array([*range(15, 7, -1), *range(8)], np.uint8)
        self._boundaries = torch.from_numpy(_boundaries()).to(device)
        self._byte_of_pair = torch.from_numpy((codes[:, None] << 4 | codes).ravel()).to(device)

    def quantise(self, masters: Any, global_scale: float, kept: Any = None) -> Result:
        """`masters` is a matrix in fp32. `kept` has the bytes of the old scales, which stay where they fit."""
        torch = sys.modules["torch"]
        masters = masters.contiguous()
        groups = masters.view(-1, GROUP)

        def divisors_of(scales: Any) -> Any:
            return scales.view(torch.float8_e4m3fn).float().mul_(global_scale)

        peaks = torch.linalg.vector_norm(groups, float("inf"), 1)
        summary = torch.stack([*peaks.view(torch.int32).aminmax(), _distance_from_grid(groups, global_scale)])
        scales = peaks / peaks.new_full((1,), 6 * global_scale)
        scales = scales.clamp_(_LEAST_SCALE, _LARGEST_SCALE).to(torch.float8_e4m3fn).view(torch.uint8)
        if kept is not None:
            largest_quotients = peaks / divisors_of(kept)
            scales = torch.where(largest_quotients.clamp(*_KEPT_RANGE) == largest_quotients, kept, scales)
        ranks = torch.bucketize(groups / divisors_of(scales)[:, None], self._boundaries, out_int32=True).view(-1, 2)
        values = self._byte_of_pair.index_select(0, torch.add(ranks[:, 0], ranks[:, 1], alpha=16))
        return Result(torch.cat([masters[len(masters) // 2].view(torch.uint8), values, scales]), summary)


def hard_masters(global_scale: float) -> Any:
    """Returns a row with every tie of a scale and of a code, their neighbours, both zeros, and subnormal numbers."""
    def around(numbers: Any) -> Any:
        bits = np.asarray(numbers, np.float32).view(np.int32)
        return np.concatenate([bits - 1, bits, bits + 1]).view(np.float32)

    codes, unit = np.arange(1, 128), np.float32(global_scale)
    scales = (np.where(codes < 8, codes, (8 + codes % 8) * 2.0**(codes // 8 - 1)) * _LEAST_SCALE).astype(np.float32)
    divisors = scales[:-1, None] * unit
    quotients = np.array([5, 3.5, 2.5, 1.75, 1.25, 0.75, 0.25], np.float32)
    ties = around(divisors * quotients)
    code_groups = np.hstack([np.tile(divisors, (3, 1)) * np.float32([5.97, -5.99]), ties, -ties])
    peaks = np.concatenate([around((scales[:-1] + scales[1:]) / 2 * (6 * unit)), around(divisors * np.float32(_KEPT_RANGE)).ravel(),
                            np.float32([1e-7, 4000.37]) * unit])
    tiny = np.array([0, 1, 2, 0x7fffff, 0x800000], np.uint32)
    tiny = np.tile(np.concatenate([tiny, tiny | 0x80000000]).view(np.float32), (len(peaks), 1))
    scale_groups = np.hstack([peaks[:, None] * np.float32([0.913, -0.377, 0.123, 0.61, -0.05, -1]), tiny])
    return np.concatenate([code_groups, scale_groups]).reshape(1, -1)
