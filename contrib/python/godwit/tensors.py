"""Tensors of numpy, PyTorch and others as bits in host memory. PyTorch is never imported here unless the caller did."""

from __future__ import annotations

import functools
import itertools
import math
import sys
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

Shape = tuple[int, ...]

DTYPES: dict[str, str] = {
    "bool": "BOOL", "uint8": "U8", "int8": "I8", "int16": "I16", "uint16": "U16", "int32": "I32", "uint32": "U32",
    "int64": "I64", "uint64": "U64", "float16": "F16", "bfloat16": "BF16", "float32": "F32", "float64": "F64",
    "complex64": "C64", "float8_e5m2": "F8_E5M2", "float8_e4m3fn": "F8_E4M3", "float8_e8m0fnu": "F8_E8M0",
    "float8_e4m3fnuz": "F8_E4M3FNUZ", "float8_e5m2fnuz": "F8_E5M2FNUZ", "float4_e2m1fn_x2": "F4",
}
"""Names of numpy, ml_dtypes and PyTorch, and those of safetensors."""


@functools.cache
def _dtype_name(dtype: np.dtype[Any]) -> str:
    return DTYPES.get(dtype.name, dtype.name)


class View(NamedTuple):
    """Bits in C order; `owner` keeps them alive."""

    dtype: str
    shape: Shape
    address: int
    nbytes: int
    owner: object


def view_in_place(tensor: Any) -> View:
    """For a contiguous tensor of PyTorch, on any device."""
    name = str(tensor.dtype).removeprefix("torch.")
    return View(DTYPES.get(name, name), tuple(tensor.shape), tensor.data_ptr(), tensor.nbytes, tensor)


class Viewer:
    """What lies in host memory in C order is not copied, all else once. A view lasts until the next."""

    def __init__(self) -> None:
        self._staging: Any = None

    def view(self, tensor: Any) -> View:
        torch = sys.modules.get("torch")
        if torch and isinstance(tensor, torch.Tensor):
            t = tensor.detach()
            if t.device.type != "cpu" or not t.is_contiguous() or t.is_conj() or t.is_neg():
                t = self._stage(torch, t)
            return view_in_place(t)
        a = np.asarray(tensor)
        a = np.asarray(a, a.dtype.newbyteorder("<") if a.dtype.byteorder == ">" else a.dtype, order="C")
        return View(_dtype_name(a.dtype), a.shape, a.ctypes.data, a.nbytes, a)

    def _stage(self, torch: Any, t: Any) -> Any:
        """One buffer for all, as large as the largest: fresh pages would cost more than the copy."""
        with torch.inference_mode():
            if self._staging is None or self._staging.nbytes < t.nbytes or (t.is_cuda and not self._staging.is_pinned()):
                self._staging = None
                self._staging = torch.empty(max(t.nbytes, 8), dtype=torch.uint8, device="cpu", pin_memory=t.is_cuda)
            return self._staging[:t.nbytes].view(t.dtype).view(t.shape).copy_(t)


def is_distributed(tensor: Any) -> bool:
    module = sys.modules.get("torch.distributed.tensor")
    return module is not None and isinstance(tensor, module.DTensor)


@functools.lru_cache(maxsize=1024)
def _ranges(mesh: Any, placements: tuple[Any, ...], shape: Shape, dim: int) -> list[tuple[slice, int]]:
    """Ranges of a dimension in the local tensor, and where each starts in the whole; a strided shard has several. They are
    found by letting PyTorch cut the indices as it cut the tensor, which needs no communication."""
    torch, module = sys.modules["torch"], sys.modules["torch.distributed.tensor"]
    cuts = [module.Replicate() if p.is_replicate() or p.dim % len(shape) != dim else p for p in placements]
    indices = torch.arange(shape[dim]).view([n if d == dim else 1 for d, n in enumerate(shape)])
    mine = module.distribute_tensor(indices, mesh, cuts, src_data_rank=None).to_local().flatten().cpu().numpy()
    edges = [*np.flatnonzero(np.diff(mine, prepend=-2) != 1).tolist(), len(mine)]
    return [(slice(first, end), int(mine[first])) for first, end in itertools.pairwise(edges)]


@functools.lru_cache(maxsize=1024)
def _nested_range(mesh: Any, placements: tuple[Any, ...], shape: Shape, dim: int) -> list[tuple[slice, int]]:
    """FSDP2 divides the shard of tensor parallelism, and calls that a strided shard. With uneven rows, PyTorch would cut a
    tensor with those placements in other places. The result is empty for all other placements."""
    cuts = [i for i, p in enumerate(placements) if not p.is_replicate() and p.dim % len(shape) == dim]
    order, rows, parts = sorted(cuts, key=lambda i: getattr(placements[i], "split_factor", 1)), range(shape[dim]), 1
    for i in order:
        if getattr(placements[i], "split_factor", parts) != parts:
            return []
        size = -(-len(rows) // mesh.size(i))
        rows, parts = rows[size * mesh.get_local_rank(i):][:size], parts * mesh.size(i)
    return [(slice(0, len(rows)), rows.start)] if order == [*cuts[1:], *cuts[:1]] != cuts else []


def local_slices(tensor: Any) -> Iterator[tuple[Any, Shape]]:
    """What this rank holds of a DTensor, and where that starts."""
    if any(p.is_partial() for p in tensor.placements):
        raise ValueError("a DTensor with a Partial placement cannot be published; redistribute it first")
    with sys.modules["torch"].no_grad():  # Detaching the DTensor itself would take as long as comparing a megabyte.
        local = tensor.to_local().detach()
    if not local.numel():
        return
    mesh, placements, shape = tensor.device_mesh, tensor.placements, tuple(tensor.shape)
    nested = (_nested_range(mesh, placements, shape, d) for d in range(len(shape)))
    ranges = [r if r and r[0][0].stop == local.shape[d] else _ranges(mesh, placements, shape, d) for d, r in enumerate(nested)]
    if [r[-1][0].stop if r else 0 for r in ranges] != list(local.shape):
        raise ValueError(f"the local shard has shape {tuple(local.shape)}, which does not match the placements "
                         f"{tensor.placements} for a tensor of shape {tuple(tensor.shape)}; put the local tensor with its start")
    for box in itertools.product(*ranges):
        yield local[tuple(cut for cut, _ in box)], tuple(start for _, start in box)


def boxes(shape: Sequence[int], first: int, end: int) -> Iterator[tuple[Shape, Shape]]:
    """Start and size of the slices that make up elements first … end - 1 of a tensor in C order, in that order."""
    inner = math.prod(shape[1:])
    if not shape and first < end:
        yield (), ()
    while shape and first < end:
        row, at = divmod(first, inner)
        rows = 0 if at else (end - first) // inner
        n = rows * inner or min(inner - at, end - first)
        if rows:
            yield (row, *(0 for _ in shape[1:])), (rows, *shape[1:])
        else:
            yield from (((row, *start), (1, *size)) for start, size in boxes(shape[1:], at, at + n))
        first += n
