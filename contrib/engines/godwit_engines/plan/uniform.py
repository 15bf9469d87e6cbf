"""Tests the map of a twin's tensors whose elements are all equal, such as a bias of zeros, or that equal each other, as the experts
of an upcycled model do.

Such a tensor matches the daemon's fingerprint in a wrong order or place too, and zeros also survive most changes of their values. So
its modules are loaded once more, into scratch memory, with random values in its place.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from math import prod
from typing import TypeAlias

import numpy as np
import numpy.typing as npt
import torch

from ..trace.likeness import Unlike
from .twins import Twin, Twins
from ..base.arrangement import Arrangement
from ..trace.comparing import differing
from ..base.geometry import Axis
from ..trace.groups import Group, Load, batches, loaded
from ..trace.lineage import Found
from ..base.reachable import Tensors, bytes_of, key_of
from .sorting import Layers

__all__ = ["check_uniform_tensors"]

_SAMPLES = 64
"""A tensor counts as uniform if so many of its elements are equal. A false alarm costs only the test."""
_SHAPE_BYTES = 16
"""Integers of up to this size say what shape a matrix has, and must not be made up."""

Offsets: TypeAlias = npt.NDArray[np.int64]


def _spread(count: int) -> Offsets:
    return np.random.default_rng(0).integers(count, size=_SAMPLES) if count > _SAMPLES else np.arange(_SAMPLES) % count


def _offsets(layout: tuple[Axis, ...] | Arrangement, width: int) -> Offsets:
    """The bytes of some elements, one in each row, counted from where the tensor begins in memory."""
    if isinstance(layout, Arrangement):
        starts, width = layout.byte_offsets(_spread(prod(layout.shape))), max(1, layout.unit_bits // 8)
    elif not layout:  # a scalar
        starts = np.zeros(_SAMPLES, np.int64)
    else:
        sizes = [axis.n for axis in layout]
        starts = np.dot([axis.target for axis in layout], np.unravel_index(_spread(prod(sizes)), sizes))
    return starts[:, None] + np.arange(width)


def _samples(founds: Sequence[Found], live: set[int]) -> Iterator[tuple[int, list[Found], torch.Tensor]]:
    """Yields a storage's key, tensors that lie in it in one way, and the offsets of their samples."""
    alike: dict[tuple[int, tuple[Axis, ...] | Arrangement, int], list[tuple[Found, int]]] = {}
    for f in founds:
        if not prod(f.shape) or (f.dtype.startswith(("I", "U")) and prod(f.shape) * f.width <= _SHAPE_BYTES):
            continue
        ways: list[tuple[int, tuple[Axis, ...] | Arrangement, int, int]] = [
            (key, copy.of_width(width).axes, width, copy.target) for width, copies in ((f.width, f.copies), (4, f.widened))
            for key, copy in copies if key in live]
        ways += [(key, window.layout, 0, window.base) for key, window in f.rearranged if isinstance(window.layout, Arrangement)]
        for key, layout, width, start in [way for way in ways if way[1] or prod(f.shape) == 1][:1]:
            alike.setdefault((key, layout, width), []).append((f, start))
    for (key, layout, width), some in alike.items():
        starts = np.array([start for _, start in some])
        yield key, [f for f, _ in some], torch.from_numpy(starts[:, None, None] + _offsets(layout, width))


def _group_around(suspects: Sequence[Found], twins: Twins, twin: Twin, layers: Layers, tensors: Tensors) -> Group:
    """The modules that hold these tensors, with all that is loaded into them."""
    keys = {name: {key_of(t) for t in tensors[name].values()} | {key for key, _ in layers.modules[name][1].first_bytes()}
            for name in twin.modules.values()}
    weights = {key for some in keys.values() for key in some if key in twins.storages and twins.storages[key].roots}
    roots, count = {twins.roots[f.name] for f in suspects}, 0
    while count < len(roots):
        count, fresh = len(roots), {key for root in roots for key in root.storages} & weights
        modules = {name: layers.modules[name] for name, some in keys.items() if some & fresh}
        roots.update(*(twins.storages[key].roots for name in modules for key in keys[name] & weights))
    for name, (module, unloaded) in modules.items():
        fresh |= unloaded.replaced(module) | {key for key in keys[name] if name in layers.first_owners.get(key, ())}
    return Group(sorted(root.found.name for root in roots), size=sum(root.size for root in roots), modules=modules, fresh=fresh)


def _random(like: torch.Tensor) -> torch.Tensor:
    """Values that also do as scales."""
    generator = torch.Generator().manual_seed(int(np.random.default_rng().integers(1 << 31)))
    if like.is_floating_point():
        return (0.5 + torch.rand(like.shape, generator=generator, device="cpu")).to(like.dtype)
    return like ^ torch.randint(2, like.shape, generator=generator, device="cpu").to(like.dtype)


def check_uniform_tensors(twins: Twins, in_place: Sequence[Found], layers: Layers, tensors: Tensors,
                          read: Callable[[str], torch.Tensor], load: Load | None) -> None:
    """`in_place` are the recorded tensors that are patched in place, and `read` copies a checkpoint tensor. It raises Unlike."""
    memory = {key_of(t): t for some in tensors.values() for t in some.values()}
    suspects: dict[Group, list[Found]] = {}
    for original in dict.fromkeys(twin.original for twin in twins.all):
        names = set(original.names.values())
        samples = list(_samples([f for f in in_place if f.name in names], set(memory)))
        for twin in (twin for twin in twins.all if twin.original is original):
            sampled: list[tuple[Found, bytes, bool]] = []
            for key, founds, offsets in samples:
                data = bytes_of(memory[twin.keys[key]].untyped_storage())
                values = data.index_select(0, offsets.flatten().to(data.device)).cpu().numpy().reshape(offsets.shape)
                sampled += zip(founds, map(np.ndarray.tobytes, values), (values == values[:, :1]).all((1, 2)), strict=True)
            counts = Counter(sample for _, sample, _ in sampled)
            if alike := [twin.found(f) for f, sample, is_uniform in sampled
                         if counts[sample] > 1 or (is_uniform and prod(f.shape) > 1)]:
                suspects[_group_around(alike, twins, twin, layers, tensors)] = alike
    for batch in batches(suspects):
        founds = [f for group in batch for f in suspects[group]]
        if load is None:
            raise Unlike(f"the values of {founds[0].name} do not show where it lies")
        if wrong := _misplaced(batch, founds, tensors, read, load):
            raise Unlike(f"{min(wrong)} is not loaded as it is in other layers")


def _misplaced(batch: Sequence[Group], founds: Sequence[Found], tensors: Tensors, read: Callable[[str], torch.Tensor],
               load: Load) -> set[str]:
    made_up = {f.name: _random(read(f.name)) for f in founds}
    places = {key_of(tensor): (name, path) for group in batch for name in group.modules for path, tensor in tensors[name].items()}
    try:
        with loaded(batch, lambda name: made_up[name].clone() if name in made_up else read(name), load) as made:
            scratch = {key: bytes_of(new.untyped_storage()) for key, (name, path) in places.items()
                       if (new := made[name].get(path)) is not None and key_of(new)}
            wrong = differing(founds, made_up, scratch.get) | {f.name for f in founds if f.storages().isdisjoint(scratch)}
        with loaded(batch, read, load):  # A loader that keeps values must end with the right ones.
            return wrong
    except Exception as error:  # The loader is the engine's, and may refuse the values.
        raise Unlike(f"testing where {founds[0].name} lies raised {type(error).__name__}") from error
