"""Puts a model's tensors as in the last version, if they are still the same ones.

Renaming and describing thousands of tensors takes longer than the GPU needs to compare them.
"""

from __future__ import annotations

import ctypes as c
import operator
import sys
from collections.abc import Sequence
from typing import Any, NamedTuple

from ._gpu import pointers_to

_LAYOUT = operator.attrgetter("shape", "dtype")


def signature_of(names: list[str], tensors: list[Any]) -> list[list[Any]] | None:
    """All that decides what becomes of the tensors. It is None unless they are plain tensors on a GPU."""
    torch = sys.modules.get("torch")
    if torch is None or not {torch.Tensor, torch.nn.Parameter}.issuperset(map(type, tensors)):
        return None
    if not all(map(operator.attrgetter("is_cuda"), tensors)):
        return None
    return [names, list(map(type, names)), list(map(_LAYOUT, tensors)),
            *(list(map(method, tensors)) for method in (torch.Tensor.data_ptr, torch.Tensor.is_contiguous, torch.Tensor.is_neg,
                                                        torch.Tensor.is_conj))]


class Replay(NamedTuple):
    signature: list[list[Any]]
    parts: Sequence[c.Structure]
    pointers: c.Array[c.c_void_p]
    others: list[tuple[str, int]]
    """Tensors that need more than a part, such as tied ones: the names under which they are put, and their positions."""

    @classmethod
    def of(cls, signature: list[list[Any]], parts: Sequence[c.Structure], others: list[tuple[str, int]]) -> Replay:
        return cls(signature, parts, pointers_to(parts), others)
