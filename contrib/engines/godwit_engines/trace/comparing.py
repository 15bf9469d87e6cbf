"""Compares a model's memory with the checkpoint, where the loader was seen to put each tensor.

This finds what a kernel has changed unseen, which the daemon could not tell from another version. Every bit is compared, but
tensors of one form in one storage, as experts are, share one transfer to the GPU and one wait for it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from math import gcd, prod
from typing import Any

import numpy as np
import torch

from ..base.arrangement import Arrangement
from .checkpoint import bytes_in
from .lineage import Found
from ..base.reachable import same_bits

__all__ = ["differing"]

_BATCH_BYTES = 16 << 20
_INTEGERS = {1: torch.uint8, 2: torch.int16, 4: torch.int32, 8: torch.int64}

Piece = tuple[int, str, int]
"""Where it begins in the storage, the name of its checkpoint tensor, and where it begins in that. The offsets count bytes."""


def _in_memory(batch: list[Piece], memory: torch.Tensor, kind: torch.dtype, shape: list[int], strides: list[int]) -> torch.Tensor:
    """The pieces as a stack, picked from a view that has one at every multiple of their distances."""
    width = kind.itemsize
    starts = [start // width for start, _, _ in batch]
    step = gcd(*starts) or 1
    every = memory[:len(memory) // width * width].view(kind).as_strided(
        (max(starts) // step + 1, *shape), (step, *(stride // width for stride in strides)))
    return every[-1:] if len(batch) == 1 else every.index_select(0, torch.tensor([at // step for at in starts], device=memory.device))


def _in_checkpoint(batch: list[Piece], checkpoint: Mapping[str, torch.Tensor], width: int, shape: list[int], strides: list[int],
                   device: torch.device) -> torch.Tensor:
    """The pieces as a stack of integers on the device."""
    stack = torch.empty(len(batch), *shape, dtype=_INTEGERS[width], device="cpu",
                        pin_memory=device.type == "cuda" and prod(shape) * width <= _BATCH_BYTES)
    array = stack.numpy()
    for number, (_, name, start) in enumerate(batch):
        array[number] = np.ndarray(shape, array.dtype, bytes_in(checkpoint, name), start, strides)
    return stack.to(device)


def differing(founds: Iterable[Found], checkpoint: Mapping[str, torch.Tensor], memory: Callable[[int], torch.Tensor | None],
              ) -> set[str]:
    """The tensors that do not lie in all the places that were found for them. `memory` gives a storage's bytes by its key."""
    alike: dict[tuple[Any, ...], list[Piece]] = defaultdict(list)
    out = set()
    for f in founds:
        if len(bytes_in(checkpoint, f.name)) != prod(f.shape) * f.width:
            out.add(f.name)
            continue
        for key, c in f.copies:
            c = c.of_width(f.width)
            alike[key, f.width, c.axes, 1].append((c.target, f.name, c.source))
        for key, c in f.widened:
            c = c.of_width(4)
            alike[key, 2, c.axes, 2].append((c.target, f.name, c.source // 2))
        for key, w in f.rearranged:
            alike[key, 1, w.layout, (w.rows, w.cols * f.width, w.tensor_cols * f.width)].append(
                (w.base, f.name, (w.row0 * w.tensor_cols + w.col0) * f.width))
    for (key, width, layout, more), pieces in alike.items():
        if (there := memory(key)) is None:
            continue
        arranged = isinstance(layout, Arrangement)
        shape, strides = (list(more[:2]), [more[2], 1]) if arranged else ([a.n for a in layout], [a.source // more for a in layout])
        most = max(1, _BATCH_BYTES // max(1, layout.size if arranged else prod(shape) * width))
        for batch in (pieces[first:first + most] for first in range(0, len(pieces), most)):
            theirs = _in_checkpoint(batch, checkpoint, width, shape, strides, there.device)
            if arranged:
                same = layout.hold(_in_memory(batch, there, torch.uint8, [layout.size], [1]), theirs)
            else:
                theirs = theirs.int() << 16 if more == 2 else theirs  # bf16 is the upper half of fp32
                ours = _in_memory(batch, there, theirs.dtype, shape, [a.target for a in layout])
                same = [True] * len(batch) if same_bits(ours, theirs) else list(map(torch.equal, ours, theirs))
            out.update(name for (_, name, _), ok in zip(batch, same, strict=True) if not ok)
    return out
