"""Checkpoint tensors that cannot be patched in place, and how the engine's own loader takes them from memory.

A group is a set of such tensors together with the tensors and modules that they are processed with. To load it, its modules are
put back into their unloaded state with new memory, and the loader runs on the group's tensors alone. The results, or the bytes in
which they differ (follow/preparation.py), then go into the memory that the engine computes with, so every address stays valid, as
CUDA graphs need.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import prod
from typing import Any

import torch
from torch import nn

from ..base.reachable import Path, Tensors, bytes_of, contents, holders, key_of, may_be_weights, name_of, put, tensors_of
from ..base.unloaded import SMALL_BYTES, Unloaded

__all__ = ["Group", "Load", "Only", "Pairs", "Tensors", "Untrusted", "batches", "copy_result", "is_out_of_memory", "load_groups",
           "loaded", "remade"]

Load = Callable[[list[tuple[str, torch.Tensor]], nn.Module], None]
"""Gives tensors to a model's `load_weights`, and runs the engine's code for after loading on the modules of an `Only`."""

Pairs = list[tuple[torch.Tensor, torch.Tensor]]
"""Tensors that the engine computes with, each with the one that the loader has made to replace it."""

_BATCH_BYTES = 256 << 20
"""Groups are loaded together up to this size, which bounds the extra memory on the device."""
_ZEROS_ON_DEVICE = 32 << 20
"""Unused tensors of up to so many elements are made on the model's device, which saves copying them there."""
_NO_MEMORY = re.compile(r"out of memory|can(no|')t allocate memory|of free device memory|ALLOC_FAILED", re.IGNORECASE)


class Untrusted(Exception):
    """The engine's weights may not be what a fresh load makes. The text names the tensor or the check."""


def is_out_of_memory(error: BaseException | None) -> bool:
    """Torch's allocator for the host raises a plain RuntimeError, as does vLLM when it refuses a reload that does not fit."""
    if error is None:
        return False
    return (isinstance(error, (MemoryError, torch.OutOfMemoryError)) or is_out_of_memory(error.__cause__)
            or (isinstance(error, (RuntimeError, OSError)) and _NO_MEMORY.search(str(error)) is not None))


@dataclass(eq=False)
class Group:
    names: list[str] = field(default_factory=list)
    """Of the checkpoint tensors."""
    unused: dict[str, tuple[tuple[int, ...], torch.dtype]] = field(default_factory=dict)
    """Shapes and dtypes of tensors beside those, on whose values no result depends. The loader may wait for them."""
    size: int = 0
    modules: dict[str, tuple[nn.Module, Unloaded]] = field(default_factory=dict)
    fresh: set[int] = field(default_factory=set)
    """The storages of the unloaded modules that the loader writes."""
    results: set[tuple[str, Path]] = field(default_factory=set)
    """The tensors, by module, that the loader has to make again."""
    kept: set[tuple[str, Path]] = field(default_factory=set)
    """The tensors, by module, that the daemon patches in place. The loader gets zeros for them, so its results are not used."""
    captured: bool = False
    """A library holds the weights in objects of its own. The modules then stay as the loader leaves them."""
    exchanged: bool = False
    """The workers load it together, so each has to load it at every update, even if its own slices have not changed."""
    why: str = ""
    original: Group | None = None
    """The group of a recorded layer from which this one was carried over."""


class Only(nn.Module):
    """Stands in for a model, so that code which goes over all of its modules meets only some."""

    def __init__(self, modules: dict[str, nn.Module]) -> None:
        super().__init__()
        self._chosen = modules
        if hook := getattr(modules.get(""), "process_weights_after_loading", None):
            self.process_weights_after_loading = hook

    def named_modules(self, *args: Any, **kwargs: Any) -> Iterator[tuple[str, nn.Module]]:
        yield from self._chosen.items()

    def children(self) -> Iterator[nn.Module]:
        """For code that walks the tree for hooks: the chosen modules' hooks, the deepest first, without those of other children."""
        return (Only({"": self._chosen[name]}) for name in sorted(filter(None, self._chosen), key=lambda name: -name.count(".")))


def batches(groups: Iterable[Group], limit: int = _BATCH_BYTES) -> Iterator[list[Group]]:
    batch: list[Group] = []
    total = 0
    for group in groups:
        size = group.size + sum(_fp8_in_place(group).values())  # A few bytes of scales may need the decoy of a whole weight.
        if batch and total + size > limit:
            yield batch
            batch, total = [], 0
        batch.append(group)
        total += size
    if batch:
        yield batch


def _fp8_in_place(group: Group) -> dict[int, int]:
    """The loader gets decoys for the weights in fp8 that it has so far left as they were, and which are patched in place.

    Both engines requantise fused weights as soon as their scales differ, which must not happen to the weights that they serve.
    The loader also needs a weight in the shape that it had before loading. Returns their sizes, by storage."""
    return {key: size for _, unloaded in group.modules.values() for key, size in unloaded.fp8_matrices().items()
            if not group.captured and key not in group.fresh}


def _as_decoy(memory: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns the memory as rows, and what each of them holds in a decoy: all positive numbers of fp8."""
    rows = memory[:len(memory) // 127 * 127].view(-1, 127)
    return rows, torch.arange(127, dtype=torch.uint8, device=memory.device)


def _check_decoy(decoy: torch.Tensor, made: Tensors, groups: Sequence[Group]) -> None:
    """It also takes the decoy out of `made`, since it is no result."""
    places = [(name, path) for name, tensors in made.items() for path, t in tensors.items() if key_of(t) == key_of(decoy)]
    rows, codes = _as_decoy(decoy)
    if not places or not (torch.equal(rows.amin(0), codes) and torch.equal(rows.amax(0), codes)):
        where = name_of(*places[0]) if places else f"a weight beside {min(name for group in groups for name in group.modules)}"
        raise Untrusted(f"with these scales the loader requantises {where}, which it did not do at the start")
    for name, path in places:
        del made[name][path]


@contextmanager
def loaded(groups: Sequence[Group], tensor: Callable[[str], torch.Tensor], load: Load) -> Iterator[Tensors]:
    """Runs the loader on groups of one model, into new memory, and yields the tensors that their modules have then.

    `tensor` gives a checkpoint tensor that the loader may keep or overwrite. Afterwards the modules are as they were, except those
    of captured groups."""
    modules = {name: module for group in groups for name, (module, _) in group.modules.items()}
    serving = {name: [(holder, contents(holder)) for holder in holders(module)] for name, module in modules.items()}
    undo: dict[Group, list[tuple[torch.Tensor, torch.Tensor]]] = {group: [] for group in groups}
    storages: dict[int, torch.Tensor] = {}
    beside = {group: set(_fp8_in_place(group)) for group in groups}
    device = next((p.device for module in modules.values() for p in module.parameters(recurse=False) if not p.is_meta), "cpu")
    try:
        for group in groups:
            for _, unloaded in group.modules.values():
                unloaded.restore(group.fresh | beside[group], storages, undo[group])
        decoys = [storages[key] for keys in beside.values() for key in keys]
        for rows, codes in map(_as_decoy, decoys):
            rows.copy_(codes)
        storages.clear()
        with torch.no_grad():
            unused = {name: kind for group in groups for name, kind in group.unused.items()}
            zeros = {(shape, dtype): torch.zeros(shape, dtype=dtype, device=device if prod(shape) <= _ZEROS_ON_DEVICE else "cpu")
                     for shape, dtype in set(unused.values())}
            load([*((name, tensor(name)) for group in groups for name in group.names),
                  *((name, zeros[kind].detach()) for name, kind in unused.items())], Only(modules))
        made = {name: {path: t.detach() for path, t in tensors_of(module).items()} for name, module in modules.items()}
        for decoy in decoys:
            _check_decoy(decoy, made, groups)
        yield made
        undo = {group: parameters for group, parameters in undo.items() if not group.captured}
    finally:
        for group, parameters in undo.items():
            for parameter, data in reversed(parameters):
                parameter.data = data
            for holder, state in (pair for name in group.modules for pair in serving[name]):
                put(holder, state)


@contextmanager
def remade(groups: Sequence[Group], tensor: Callable[[str], torch.Tensor], load: Load) -> Iterator[Pairs]:
    """As `loaded`, but yields only the results that have to go into the memory that the engine computes with."""
    modules = {name: module for group in groups for name, (module, _) in group.modules.items()}
    live = {name: {path: t.detach() for path, t in tensors_of(module).items()} for name, module in modules.items()}
    serving = {name: [(holder, contents(holder)) for holder in holders(module)] for name, module in modules.items()}
    with loaded(groups, tensor, load) as made:
        for group in groups:
            for name in () if group.captured else group.modules:
                for holder, state in serving[name]:
                    _check_numbers(name, state, contents(holder))
        yield [pair for group in groups for pair in _results(group, live, made)]


def load_groups(groups: Sequence[Group], tensor: Callable[[str], torch.Tensor], load: Load) -> int:
    """Loads groups into the memory that the engine computes with, and returns the bytes of the results."""
    with remade(groups, tensor, load) as pairs:
        for old, new in pairs:
            copy_result(old, new)
    return sum(old.nbytes for old, _ in pairs)


def _results(group: Group, live: Tensors, made: Tensors) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """Small tensors count even if they were not seen to be made of weights: a scale may have gone through a Python number."""
    done = set()
    for name, path, old in ((module, *item) for module in group.modules for item in live[module].items()):
        if (name, path) in group.kept:
            continue
        new, result = made[name].get(path), (name, path) in group.results
        if new is None or (new.dtype, new.shape) != (old.dtype, old.shape) or new.is_meta or not key_of(old):
            if result and not group.captured:
                raise Untrusted(f"the loader did not recreate {name_of(name, path)}")
        elif key_of(old) != key_of(new) and (result or (old.nbytes <= SMALL_BYTES and may_be_weights(old))):
            view = (key_of(old), old.storage_offset(), old.shape, old.stride())
            if view not in done:
                done.add(view)
                yield old, new


@torch.inference_mode()
def copy_result(old: torch.Tensor, new: torch.Tensor) -> None:
    if 0 in old.stride() and old.untyped_storage().nbytes() == new.untyped_storage().nbytes():  # copy_ refuses expanded views
        old, new = bytes_of(old.untyped_storage()), bytes_of(new.untyped_storage())
    old.copy_(new)


def _check_numbers(module: str, state: dict[Any, Any], after: dict[Any, Any]) -> None:
    """A Python number made of weights, such as a KV-cache scale, is built into compiled and captured graphs."""
    for name, value in after.items():
        timing = str(name).endswith("_time")  # vLLM notes on each layer how long quantising took
        if isinstance(value, float) and isinstance(state.get(name), float) and repr(state[name]) != repr(value) and not timing:
            raise Untrusted(f"{module}.{name} changes from {state[name]} to {value}, but the engine's captured "
                            "graphs keep the old value")
