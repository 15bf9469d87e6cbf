"""Tells the checkpoint tensors that an engine has ignored by mistake from those that it does not need. It needs no torch.

Both engines skip a tensor whose name they do not know, and serve with whatever its parameter held before. Neither sign of that is
a fault by itself. A healthy engine ignores a draft layer that is switched off, and leaves padding and default scales unloaded.
It is a fault if an ignored tensor belongs where nothing was loaded. Names only say which tensors are neighbours, so that no
model's or format's names need be known.

A module's main weight is the exception, since it has no default and is never a leftover. Either sign is then enough, unless it is
the design of the model that only some of its layers have that module. The scales of a quantised weight have no default either.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import prod

__all__ = ["Evidence", "Gap", "Need", "Stored", "family_of", "find_lacking", "find_needs", "pattern_of"]

Shape = tuple[int, ...]

_PACKED_MAX = 8
"""So many weights share an element in some formats, so a parameter and its tensor may differ by this factor."""
_PADDED_MAX = 2
"""Padding makes a parameter's unloaded part at most this many times as large as the tensors that it lacks."""
_VOCABULARY_PADDING_MAX = 512
_LAYER = re.compile(r"((?:[^.]+\.)*?\d+)\.")
_WEIGHT_OR_BIAS = re.compile(r"weight(_.*)?|bias")
_MAIN_WEIGHT = re.compile(r"(w\d+_)?q?weight(_packed)?")
_WEIGHT_SCALE = re.compile(r"(w\d+_)?(weight_(global_)?scale(_inv|_2)?|scales)")


@dataclass(frozen=True)
class Stored:
    """A checkpoint tensor. The dtype has the name that safetensors gives it."""

    name: str
    shape: Shape
    dtype: str


@dataclass(frozen=True)
class Gap:
    """A parameter of the engine, of which some elements have come from no checkpoint tensor."""

    name: str
    shape: Shape
    elements: int
    families: frozenset[str] = frozenset()
    """Of the tensors that have filled the rest of it."""
    is_arbitrary: bool = False
    """It is a bias or an activation's scale, and the engine computes with other values than the trainer (verify/neutral.py)."""

    @property
    def is_whole(self) -> bool:
        return not self.families


@dataclass
class Evidence:
    """What one worker has seen while it loaded one model."""

    gaps: list[Gap] = field(default_factory=list)
    homes: dict[str, set[str]] = field(default_factory=dict)
    """For each module of the checkpoint, the engine's modules that its tensors were loaded into."""
    filled: set[str] = field(default_factory=set)
    """The engine's modules that hold something of the checkpoint."""
    quantised: set[str] = field(default_factory=set)
    """Those of them that were given quantised weights. Any other may compute its scales itself."""

    def note_source(self, module: str, tensor: str, dtype: str) -> None:
        self.homes.setdefault(_module_of(tensor), set()).add(module)
        if dtype.startswith(("F4", "F8", "I", "U")):
            self.quantised.add(module)


@dataclass(frozen=True)
class Need:
    """Ignored tensors, and the parameter or module that lacks them."""

    tensors: tuple[str, ...]
    place: str


def pattern_of(name: str) -> str:
    """Stands for the same tensor in all layers and experts."""
    return re.sub(r"(?<=\.)\d+(?=\.)", "*", name)


def _module_of(name: str) -> str:
    return name.rpartition(".")[0]


def family_of(name: str, dtype: str) -> str:
    """The tensors that an engine fuses or stacks have one dtype, and their modules have one parent, apart from its number."""
    return f"{dtype} {pattern_of(_module_of(_module_of(name)) + '.')}"


def _layer_of(name: str) -> str:
    """The name up to its first number, or "" for a tensor outside the layers."""
    return found[1] if (found := _LAYER.match(name)) else ""


def _number_of(name: str) -> str:
    return _layer_of(name).rpartition(".")[2]


def _scope_of(name: str) -> str:
    return _layer_of(name) or _module_of(name)


def _prefixes(module: str) -> list[str]:
    parts = module.split(".")
    return [".".join(parts[:count]) for count in range(len(parts) + 1)]


def _rank(shape: Shape) -> int:
    """0 for a scalar, 1 for a vector, and 2 for anything larger."""
    return min(2, sum(size > 1 for size in shape))


def _grouped(tensors: Iterable[Stored], keys: Callable[[str], Iterable[str]]) -> defaultdict[str, list[Stored]]:
    groups = defaultdict(list)
    for tensor in tensors:
        for key in keys(tensor.name):
            groups[key].append(tensor)
    return groups


class _Search:
    def __init__(self, evidence: Evidence, ignored: Sequence[Stored], workers: int, is_copy: Callable[[str], bool]) -> None:
        self._gaps, self._workers, self._is_copy = evidence.gaps, workers, is_copy
        self._in_use = {prefix for module in evidence.filled for prefix in _prefixes(module)}
        scopes = defaultdict[str, set[str]](set)
        for module, homes in evidence.homes.items():
            scopes[_scope_of(f"{module}.")].update(_scope_of(f"{home}.") for home in homes)
        self._by_module = _grouped(ignored, lambda name: evidence.homes.get(_module_of(name), ()))
        self._by_scope = _grouped(ignored, lambda name: scopes.get(_scope_of(name), ()))
        self._strays = [tensor for tensor in ignored if _scope_of(tensor.name) not in scopes]
        """Nothing of their layers or modules was loaded."""
        self._strays_by_number = _grouped(self._strays, lambda name: [_number_of(name)])

    def needs(self) -> Iterator[Need]:
        empty_modules = defaultdict[str, list[Gap]](list)
        for gap in self._gaps:
            empty = next((prefix for prefix in _prefixes(_module_of(gap.name)) if prefix not in self._in_use), None)
            is_in_loaded_layer = bool(_layer_of(gap.name)) and _layer_of(gap.name) in self._in_use
            if tensors := self._filling(gap, self._neighbours(gap, in_empty_module=empty is not None and is_in_loaded_layer)):
                yield Need(tensors, gap.name)
            elif gap.is_whole and not is_in_loaded_layer:
                empty_modules[gap.name if empty is None else empty].append(gap)
        for module, gaps in empty_modules.items():
            if tensors := self._strays_for(gaps):
                yield Need(tensors, module or "the model")

    def _neighbours(self, gap: Gap, in_empty_module: bool) -> Iterator[Stored]:
        """The ignored tensors whose place in the checkpoint is the gap's place in the model."""
        # Unused scales of activations and unloaded default scales are both common, so scalars must be of the very same module.
        yield from (tensor for tensor in self._by_module[_module_of(gap.name)] if not _rank(tensor.shape))
        yield from (tensor for tensor in self._by_scope[_scope_of(gap.name)] if _rank(tensor.shape))
        if in_empty_module and _rank(gap.shape) == 2:  # A part of each layer may be stored under another prefix.
            yield from (tensor for tensor in self._strays_by_number[_number_of(gap.name)] if _rank(tensor.shape))

    def _filling(self, gap: Gap, tensors: Iterable[Stored]) -> tuple[str, ...]:
        """Those that could each be a part of the gap, if together they are enough to fill it. A stack may consist of smaller ranks."""
        parts = [tensor for tensor in tensors if gap.is_whole or family_of(tensor.name, tensor.dtype) in gap.families]
        for rank in range(_rank(gap.shape), -1, -1):
            packing = _PACKED_MAX if rank == 2 and gap.is_whole else 1
            padding = _PADDED_MAX if rank == 2 and not gap.is_whole else 1
            sizes = {tensor.name: prod(tensor.shape) for tensor in parts
                     if _rank(tensor.shape) == rank and prod(tensor.shape) <= gap.elements * self._workers * packing}
            if sum(sizes.values()) * packing * padding >= gap.elements:
                return tuple(sizes)
        return ()

    def _strays_for(self, gaps: Sequence[Gap]) -> tuple[str, ...]:
        """For a module of which nothing was loaded, there are only shapes to go by.

        A checkpoint may lack the vision tower and have an unused draft layer. Some of their shapes agree by chance, but there is no
        draft layer for each of the tower's."""
        layers = defaultdict[str, set[Shape]](set)
        for gap in gaps:
            if _layer_of(gap.name) and _rank(gap.shape):
                layers[_number_of(gap.name)].add(gap.shape)
        if layers:
            partners = [{_layer_of(tensor.name) for tensor in self._strays_by_number[number] if tensor.shape in shapes}
                        for number, shapes in layers.items()]
            found = set().union(*partners) if all(partners) else set()
            return tuple(tensor.name for tensor in self._strays if _layer_of(tensor.name) in found)
        largest = max(gaps, key=lambda gap: gap.elements)
        fitting = [tensor for tensor in self._strays_by_number[""] if self._is_shard(largest.shape, tensor.shape)]
        # A checkpoint may repeat its embedding as a tied head, and a pipeline stage may have a head that it never uses.
        return tuple(tensor.name for tensor in fitting if _rank(tensor.shape) < 2 or not self._is_copy(tensor.name))

    def _is_shard(self, part: Shape, whole: Shape) -> bool:
        """An embedding or a head is split by rows, and padded."""
        if not _rank(part) or len(part) != len(whole) or part[1:] != whole[1:]:
            return False
        padding = _VOCABULARY_PADDING_MAX if _rank(part) == 2 else 0
        return any(0 <= part[0] * ways - whole[0] <= padding * ways for ways in range(1, self._workers + 1))


def _left_out_of_modules(evidence: Evidence, ignored: Iterable[Stored], bits: Callable[[str], memoryview]) -> Iterator[Need]:
    """A module that has taken its weight computes something else without the weight's scale or its bias.

    It has no parameter for them, so there is no gap. Integers are shapes and indices, and zeros are placeholders."""
    for tensor in ignored:
        module, _, kind = tensor.name.rpartition(".")
        if module not in evidence.homes or not _WEIGHT_OR_BIAS.fullmatch(kind):
            continue
        if tensor.dtype.startswith(("F", "BF")) and any(bits(tensor.name)):
            yield Need((tensor.name,), min(evidence.homes[module]))


def _is_main_weight(name: str, shape: Shape) -> bool:
    return bool(_rank(shape) and _MAIN_WEIGHT.fullmatch(name.rpartition(".")[2]))


def _without_a_place(evidence: Evidence, ignored: Iterable[Stored], used: Collection[str]) -> Iterator[Need]:
    """The checkpoint's layers have a module, such as a norm of the queries, that the engine has built in none of them."""
    loaded = {_layer_of(f"{module}."): _layer_of(f"{min(homes)}.") for module, homes in evidence.homes.items()}
    found = [tensor.name for tensor in ignored
             if _is_main_weight(tensor.name, tensor.shape) and _layer_of(tensor.name) and _layer_of(tensor.name) in loaded]
    built = set(map(pattern_of, used)) if found else set()
    return (Need((name,), loaded[_layer_of(name)] or "the model") for name in found if pattern_of(name) not in built)


def _without_repeated_scalars(evidence: Evidence, ignored: Sequence[Stored], used: Collection[str],
                              bits: Callable[[str], memoryview]) -> list[Stored]:
    """An engine that fuses modules may take their common scale from only one of them."""
    fused = defaultdict[str, list[str]](list)
    for module, homes in evidence.homes.items():
        for home in homes:
            fused[home].append(module)

    def is_repeated(name: str) -> bool:
        module, _, kind = name.rpartition(".")
        others = (f"{other}.{kind}" for home in evidence.homes.get(module, ()) for other in fused[home])
        return any(other in used and bits(other) == bits(name) for other in others)

    return [tensor for tensor in ignored if _rank(tensor.shape) or not is_repeated(tensor.name)]


def find_needs(evidence: Evidence, ignored: Mapping[str, Stored], used: Collection[str], bits: Callable[[str], memoryview],
               workers: int, is_draft: bool = False) -> list[Need]:
    """`ignored` are the tensors that no model of any worker has used, and `used` the names of the others. `bits` reads one.

    An MTP layer may be stored with an embedding and a head, for which a draft model has no place, since it takes its target's."""
    tensors = _without_repeated_scalars(evidence, [tensor for tensor in ignored.values() if prod(tensor.shape)], used, bits)
    search = _Search(evidence, tensors, workers, lambda name: any(bits(other) == bits(name) for other in used))
    placeless = () if is_draft else _without_a_place(evidence, tensors, used)
    return [*search.needs(), *_left_out_of_modules(evidence, tensors, bits), *placeless]


def _lacks_default(evidence: Evidence, gap: Gap) -> bool:
    """For a bias or a scale of a module whose weight was loaded."""
    module, _, kind = gap.name.rpartition(".")
    if kind.endswith("bias"):
        return gap.is_arbitrary and module in evidence.filled
    return module in evidence.quantised and (gap.is_arbitrary or (gap.is_whole and bool(_WEIGHT_SCALE.fullmatch(kind))))


def find_lacking(evidence: Evidence) -> tuple[list[str], list[str]]:
    """The parameters that the model computes with, but that nothing was loaded into: those of its layers, and those around them.

    A pipeline stage may have one of the latter that only another stage uses. A tower of which nothing was loaded is left out."""
    layers = {_layer_of(f"{module}.") for module in evidence.filled} - {""}
    stacks = {_module_of(layer) for layer in layers}
    trunks = {_module_of(stack) for stack in stacks}
    filled = Counter(pattern_of(f"{module}.") for module in evidence.filled)
    inside, around, by_pattern = list[str](), list[str](), defaultdict[str, list[Gap]](list)
    for gap in evidence.gaps:
        layer, (module, _, kind) = _layer_of(gap.name), gap.name.rpartition(".")
        if _lacks_default(evidence, gap):
            inside.append(gap.name)
        elif not _is_main_weight(gap.name, gap.shape) and not (module in evidence.quantised and _WEIGHT_SCALE.fullmatch(kind)):
            continue
        elif layer in layers:
            by_pattern[pattern_of(gap.name)].append(gap)
        elif layer and _module_of(layer) in stacks:
            inside.append(gap.name)
        elif not layer and gap.is_whole and layers and (_module_of(module) in trunks or module.endswith("lm_head")):
            around.append(gap.name)
    for gaps in by_pattern.values():
        # Padding is the same in all layers, and a design leaves a module out of several of them.
        worst = max(gap.elements / prod(gap.shape) for gap in gaps)
        emptiest = [gap for gap in gaps if gap.elements / prod(gap.shape) == worst]
        others = filled[pattern_of(f"{_module_of(gaps[0].name)}.")] - sum(_module_of(gap.name) in evidence.filled for gap in emptiest)
        if len(emptiest) == 1 if others else emptiest[0].is_whole:
            inside += [gap.name for gap in emptiest]
    return inside, around
