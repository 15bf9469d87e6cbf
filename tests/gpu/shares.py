"""A trainer rank's share of a model in two flat buffers: its fp32 masters, and the bytes that an engine stores for them.

`Share.convert` gives the bits of `godwit project` (proto/PROJECT.md) without using Godwit, so it can serve as a reference.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from functools import cached_property
from typing import NamedTuple

import torch
from rivals.quantise import WIDTHS, convert_kernel, nvfp4_kernel, peak_kernel
from rivals.tiles import SIDE, WARPS, Row, Tiles, digest_kernel, round_up

Shapes = dict[str, tuple[int, ...]]

QUANTISED_DTYPES = {"bf16": "BF16", "fp8-block128": "F8_E4M3", "nvfp4": "U8"}
UNQUANTISED = re.compile("|".join(map(re.escape, """embed wte. wpe. head.weight gate.weight router norm vision visual projector lora_
    eh_proj mtp.fc. indexer.weights_proj .in_proj_a. .in_proj_b. .in_proj_ba.""".split())))
STAYS_F32 = re.compile("e_score_correction_bias|expert_bias|A_log|inv_freq")
FIRST_FUSED = {"k_proj": "q_proj", "v_proj": "q_proj", "up_proj": "gate_proj", "w3": "w1", "kv_a_proj_with_mqa": "q_a_proj",
               "in_proj_z": "in_proj_qkv"}


class Stored(NamedTuple):
    """One tensor of a checkpoint, with its safetensors dtype and its place in the share's flat bytes."""

    name: str
    dtype: str
    shape: tuple[int, ...]
    offset: int
    nbytes: int


def fused_set(name: str) -> str:
    """Returns the name of the first of the weights that engines fuse with this one, which all share an nvfp4 global scale."""
    parent, _, module = name.removesuffix(".weight").rpartition(".")
    return f"{parent}.{FIRST_FUSED[module]}.weight" if module in FIRST_FUSED and name.endswith(".weight") else name


def stored_dtype(name: str, shape: tuple[int, ...], form: str) -> str:
    if form != "bf16" and len(shape) > 2 and ".experts." in name:
        raise ValueError(f"cannot quantise the stacked experts {name}; give each expert tensors of its own")
    if form != "bf16" and len(shape) == 2 and name.endswith(".weight") and not UNQUANTISED.search(name):
        if shape[1] % 32:
            raise ValueError(f"cannot quantise {name}, because its {shape[1]} columns are not a multiple of 32")
        return QUANTISED_DTYPES[form]
    return "F32" if STAYS_F32.search(name) else "BF16"


class Share:
    """The flat bytes begin with all scales, which take `scales_nbytes`, and the values follow. `stored` is in that order.

    Every tensor starts at a multiple of 16 bytes. `rows` describes the masters to the kernels, by the dtype of their values."""

    def __init__(self, shapes: Shapes, form: str, device: torch.device) -> None:
        if form not in QUANTISED_DTYPES:
            raise ValueError(f"unknown format {form}; the formats are {', '.join(QUANTISED_DTYPES)}")
        self.shapes = {name: tuple(shape) for name, shape in shapes.items()}
        self.form, self.device = form, torch.device(device)
        self.elements = self.nbytes = 0
        self.stored: list[Stored] = []
        self.rows: dict[str, list[Row]] = {}
        self._sources: dict[str, int] = {}
        self._fused_sets: dict[str, int] = {}
        dtypes = {name: stored_dtype(name, shape, form) for name, shape in self.shapes.items()}
        scales = {name: self._place_scales(name, dtype) for name, dtype in dtypes.items()}
        self.scales_nbytes = self.nbytes = round_up(self.nbytes, 256)
        for name, dtype in dtypes.items():
            shape, elements = self.shapes[name], math.prod(self.shapes[name])
            target = self._place(name, dtype, (shape[0], shape[1] // 2) if dtype == "U8" else shape)
            self.rows.setdefault(dtype, []).append(Row(self.elements, target, elements, *scales[name]))
            self._sources[name] = self.elements
            self.elements += round_up(elements)

    def _place(self, name: str, dtype: str, shape: tuple[int, ...]) -> int:
        offset, elements, width = self.nbytes, math.prod(shape), WIDTHS.get(dtype, 1)
        self.stored.append(Stored(name, dtype, shape, offset, elements * width))
        self.nbytes += round_up(elements) * width
        return offset

    def _place_scales(self, name: str, dtype: str) -> tuple[int, ...]:
        """Returns the fields of the weight's Row from `columns` on."""
        shape = self.shapes[name]
        if dtype == "F8_E4M3":
            return shape[1], self._place(name + "_scale_inv", "F32", tuple(-(-size // SIDE.value) for size in shape))
        if dtype == "U8":
            return (shape[1], self._place(name + "_scale", "F8_E4M3", (shape[0], shape[1] // 16)),
                    self._place(name + "_scale_2", "F32", ()), self._fused_sets.setdefault(fused_set(name), len(self._fused_sets)))
        return ()

    @cached_property
    def tiles(self) -> dict[str, Tiles]:
        return {dtype: Tiles(rows, self.device) for dtype, rows in self.rows.items()}

    def masters(self, flat: torch.Tensor) -> dict[str, torch.Tensor]:
        """Returns a view of each tensor in a flat buffer of masters."""
        return {name: flat[self._sources[name]:][:math.prod(shape)].view(shape) for name, shape in self.shapes.items()}

    def check_masters(self, flat: torch.Tensor) -> None:
        assert flat.dtype == torch.float32 and flat.is_contiguous() and flat.numel() >= self.elements

    def convert(self, flat_masters: torch.Tensor, out_uint8: torch.Tensor) -> None:
        """Writes the first `nbytes` of `out_uint8`, padding included, on the current stream. Both buffers may be longer."""
        self.check_masters(flat_masters)
        assert out_uint8.dtype == torch.uint8 and out_uint8.is_contiguous() and out_uint8.numel() >= self.nbytes
        out_uint8[:self.scales_nbytes].zero_()
        for dtype, tiles in self.tiles.items():
            grid, inputs = (tiles.count,), (tiles.table, tiles.owners, flat_masters)
            if dtype == "U8":
                peaks = torch.zeros(len(self._fused_sets), dtype=torch.int32, device=self.device)
                peak_kernel[grid](*inputs, peaks, num_warps=WARPS)
                nvfp4_kernel[grid](*inputs, peaks, out_uint8, num_warps=WARPS)
            else:
                convert_kernel[grid](*inputs, out_uint8, WIDTHS[dtype], num_warps=WARPS)


def deal(shapes: Shapes, ranks: int) -> list[Shapes]:
    """Cuts the tensors into consecutive parts of nearly equal size, and keeps fused weights together.

    A part is empty only if there are fewer sets of fused weights than ranks."""
    names = list(shapes)
    last_of_set = {fused_set(name): index for index, name in enumerate(names)}
    cuts, reach, elements = [], 0, 0  # A cut is the number of tensors and of elements before a place where a part may end.
    for index, name in enumerate(names):
        reach, elements = max(reach, last_of_set[fused_set(name)]), elements + math.prod(shapes[name])
        if reach == index:
            cuts.append((index + 1, elements))
    parts, start, dealt, cut = [], 0, 0, 0
    for later_ranks in reversed(range(ranks)):
        goal = dealt + (elements - dealt) / (later_ranks + 1)
        while cut + 1 + later_ranks < len(cuts) and abs(cuts[cut + 1][1] - goal) <= abs(cuts[cut][1] - goal):
            cut += 1
        end, dealt = cuts[cut] if cut < len(cuts) else (start, dealt)
        parts.append({name: shapes[name] for name in names[start:end]})
        start, cut = end, cut + 1
    return parts


def digest_at(spans: Iterable[tuple[int, int, int]], device: torch.device) -> int:
    """Returns the digest of flat bytes that are zero outside the spans, each of which is an offset, an address and a length."""
    tiles = Tiles([Row(*span) for span in spans], device)
    sums = torch.empty(tiles.count, dtype=torch.int64, device=device)
    digest_kernel[(tiles.count,)](tiles.table, tiles.owners, sums, num_warps=WARPS)
    return int(sums.sum()) % 2**64


def digest(flat_uint8: torch.Tensor) -> int:
    """Returns a 64-bit checksum that depends on every byte and its position. It is computed on the tensor's device."""
    assert flat_uint8.dtype == torch.uint8 and flat_uint8.is_contiguous()
    return digest_at([(0, flat_uint8.data_ptr(), flat_uint8.numel())], flat_uint8.device)
