"""Stand-ins, in torch, for the CUDA kernels that the engines call while they load a model.

Each gives the layout of the kernel whose source it names. It also reaches the recorder in the way that the kernel does: vLLM's
are torch operators, and the others write through raw pointers, which torch does not see.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import torch

USED: set[str] = set()
"""The names of the stand-ins that this process has called."""


def kernel(function: Callable[..., Any]) -> Callable[..., Any]:
    """Hides what the function does from the recorder."""
    @functools.wraps(function)
    def hidden(*args: Any, **kwargs: Any) -> Any:
        USED.add(function.__name__)
        with torch._C._DisableTorchDispatch():
            return function(*args, **kwargs)
    return hidden


def round_up(count: int, multiple: int) -> int:
    return -(-count // multiple) * multiple


@kernel
def gptq_marlin_repack(words: torch.Tensor, size_k: int, size_n: int, bits: int, activations_8bit: bool = False) -> torch.Tensor:
    """Follows gptq_marlin_repack.cuh, without activation order.

    A tile has 16 rows and 64 columns. Each of its words belongs to one thread of one warp, and the threads vary slowest.
    """
    assert bits in (4, 8) and not activations_8bit and words.shape == (size_k * bits // 32, size_n) and words.is_contiguous()
    if bits == 8:  # A word holds two pairs of rows before, and one pair of both halves afterwards.
        tiles = words.view(torch.uint8).view(size_k // 16, 2, 2, size_n // 64, 4, 2, 8, 2, 2).permute(0, 3, 6, 2, 7, 4, 5, 8, 1)
        return tiles.reshape(size_k // 16, size_n * 16).view(torch.int32)
    # The rows split into (tile, half, pair, row of the pair), and the columns into (tile, warp, half, column). A byte holds a pair
    # before, and the same row of both halves afterwards.
    low, high = words.view(torch.uint8).view(size_k // 16, 2, size_n // 64, 4, 2, 8, 4).unbind(1)
    tiles = torch.stack((low & 15 | high << 4, low >> 4 | high & 240)).permute(1, 2, 5, 6, 3, 0, 4)
    return tiles.reshape(size_k // 16, size_n * 8).view(torch.int32)


@kernel
def pack_ue8m0(scales: torch.Tensor) -> torch.Tensor:
    """Follows get_mn_major_tma_aligned_packed_ue8m0_tensor in DeepGEMM's smxx_layout.hpp.

    A word holds the exponents of four neighbours in a row. The words are stored by columns, each aligned to 16 bytes.
    """
    assert scales.dtype == torch.float32
    *groups, rows, columns = scales.shape
    exponents = torch.nn.functional.pad(scales.contiguous().view(torch.int32) >> 23, (0, -columns % 4)).to(torch.uint8)
    out = scales.new_zeros(*groups, round_up(columns, 4) // 4, round_up(rows, 4), dtype=torch.int32).mT[..., :rows, :]
    return out.copy_(exponents.view(torch.int32))


def transform_sf_into_required_layout(sf: torch.Tensor, mn: int, k: int, recipe: tuple[int, ...], num_groups: int | None = None,
                                      is_sfa: bool | None = None, disable_ue8m0_cast: bool = False) -> torch.Tensor:
    """Follows the function of this name in DeepGEMM's layout.hpp, for the fp32 scales of weights."""
    rows = recipe[-2]
    assert not is_sfa and sf.dtype == torch.float32 and sf.shape[-2:] == (-(-mn // rows), -(-k // recipe[-1]))
    if torch.cuda.get_device_capability()[0] == 9 or disable_ue8m0_cast:
        assert recipe[-2:] == (128, 128)
        return sf
    return pack_ue8m0(sf if rows == 1 else sf.index_select(-2, torch.arange(mn, device=sf.device) // rows))


@kernel
def block_scale_interleave(scales: torch.Tensor, out: torch.Tensor) -> None:
    """Follows BlockScaleInterleave in FlashInfer's fp4Op.cpp: tiles of 128 rows and 4 columns, with rows 32 apart side by side."""
    rows, columns = scales.shape[-2:]
    padded = torch.nn.functional.pad(scales, (0, -columns % 4, 0, -rows % 128))
    out.copy_(padded.reshape(-1, 4, 32, round_up(columns, 4) // 4, 4).transpose(1, 3).flatten())


_SM90_BITS = [6, 7, 8, 15, 22, 23, 24, 31, 3, 4, 5, 12, 19, 20, 21, 28, 0, 1, 2, 9, 16, 17, 18, 25, 13, 10, 11, 14, 29, 26, 27, 30]
"""Where each bit of a word of eight 4-bit values goes."""


@kernel
def interleave_moe_weights_for_sm90_mixed_gemm(weight: torch.Tensor, out: torch.Tensor, kind: int) -> None:
    """Follows the kernel for fp4 in FlashInfer's moe_gemm_mixed_utils.cu. It takes the bits of each value apart.

    A word gets two bytes that are 4 apart from each of two rows that are 8 apart."""
    assert kind == 1
    # The rows split into (tile, half, row), and the bytes of a row into (pair of groups, group, half, lane).
    tiles = weight.reshape(-1, 2, 8, weight.shape[-1] // 16, 2, 2, 4).permute(0, 4, 2, 3, 6, 5, 1).contiguous()
    table = sum((torch.arange(256)[None] >> bit & 1) << torch.tensor(_SM90_BITS[bit::8])[:, None] for bit in range(8)).int()
    table = table.to(weight.device)
    words = sum(table[byte][tiles.view(-1, 4)[:, byte].int()] for byte in range(4))
    out.view(-1).view(torch.int32).copy_(words)


@kernel
def static_scaled_fp8_quant(out: torch.Tensor, x: torch.Tensor, scale: torch.Tensor, group_shape: Any = None) -> None:
    """Follows SGLang's per_tensor_quant_fp8.cuh for a given scale. Both engines requantise fused fp8 weights in this way."""
    assert scale.numel() == 1
    out.copy_((x.float() * (1 / scale.reshape(()))).clamp(-448, 448))


# vLLM gets the weights of latent attention out of a quantised layer by running the layer on an identity matrix.

def _quantise_groups(x: torch.Tensor, out: torch.Tensor, group: int, least: float, limit: float, ue8m0: bool) -> torch.Tensor:
    groups = x.float().unflatten(-1, (-1, group))
    scales = groups.abs().amax(-1).clamp(min=least) / limit
    scales = scales.clamp(min=1e-10).log2().ceil().exp2() if ue8m0 else scales
    out.copy_((groups / scales[..., None]).clamp(-limit, limit).flatten(-2))
    return scales


@kernel
def per_token_group_fp8_quant(x: torch.Tensor, out: torch.Tensor, scales: torch.Tensor, group: int, least: float, low: float,
                              high: float, ue8m0: bool, *layout: bool) -> None:
    """Follows vLLM's per_token_group_quant.cu. The strides of `scales` give their layout."""
    scales.copy_(_quantise_groups(x, out, group, least, high, ue8m0))


@kernel
def per_token_group_fp8_quant_packed(x: torch.Tensor, out: torch.Tensor, scales: torch.Tensor, group: int, least: float,
                                     low: float, high: float) -> None:
    scales.copy_(pack_ue8m0(_quantise_groups(x, out, group, least, high, True)))


@kernel
def per_token_group_quant(x: torch.Tensor, out: torch.Tensor, scales: torch.Tensor, rows: torch.Tensor, expected_rows: int) -> None:
    """Follows SGLang's per_token_group_quant.cuh, for whole matrices in groups of 32 with packed exponents."""
    assert (rows == x.shape[-2]).all() and scales.dtype == torch.int32 and scales.shape[-1] * 4 * 32 == x.shape[-1]
    scales.copy_(pack_ue8m0(_quantise_groups(x, out, 32, 1e-10, 448, True)))


@kernel
def fp8_gemm_nt(a: tuple[torch.Tensor, torch.Tensor], b: tuple[torch.Tensor, torch.Tensor], out: torch.Tensor, **_: Any) -> None:
    """DeepGEMM's product of a and the transpose of b, each given as values and scales. It sums in another order."""
    def dequantise(values: torch.Tensor, scales: torch.Tensor) -> torch.Tensor:
        if scales.dtype == torch.int32:
            scales = (torch.stack([scales >> shift & 255 for shift in (0, 8, 16, 24)], -1).flatten(-2) - 127.0).float().exp2()
        rows, columns = values.shape
        return values.float() * scales[torch.arange(rows) // (1 if len(scales) == rows else 128)][:, torch.arange(columns) // 128]

    out.copy_(dequantise(*a) @ dequantise(*b).T)


@kernel
def warm_up(*args: Any, **kwargs: Any) -> None:
    """A kernel that an engine runs on zeros while it loads, and whose results it drops."""
