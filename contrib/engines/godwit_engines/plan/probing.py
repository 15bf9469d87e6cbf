"""Finds the tensors of a group whose bits the engine only rearranges, so that they can be patched in place after all.

The recorder cannot follow bits through a kernel such as Marlin's repacking, or through the shifts that unpack 4-bit values. So the
group's loader is run on altered tensors, into scratch memory, and its results are compared with what the engine computes with:

1. Half bytes are marked along the first row and the first column of one matrix, and at the start of all matrices of its kind, such
   as the other experts. Each pass inverts other bits of them, and together the passes spell each mark's number.
2. The arrangement that the marks suggest must predict every byte of every result for random contents.
3. The storages that hold such tensors must not change when all other tensors do.
4. The other results must not change when such tensors are zeros, because that is what the loader gets from now on. Those of
   single experts, which take most of the loader's time, are left out altogether if that does not change the other results either.

A loader may ask whether a matrix has a NaN. Such a matrix qualifies only if the loader then raises an error, so that nothing
which it loads depends on the answer. Its random contents then have no NaN. A mark may be one, so the loader is told in step 1 that
there is none. That step only makes a guess, and in all others the loader runs unaltered.

Of many experts, only a few are probed, and groups of the same form are probed once. All are then compared with the checkpoint,
so this is done only for tensors whose values show where they lie.
"""

from __future__ import annotations

import logging
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from math import prod
from typing import Any, TypeVar

import torch

from ..base.arrangement import Arrangement
from ..trace.checkpoint import bytes_in
from ..base.geometry import Unclear, Window
from ..base.modes import Observer, callers_state
from ..trace.groups import Group, Load, is_out_of_memory, loaded
from .host_copies import Slice
from ..trace.lineage import Root
from .placement import matrix_of
from ..base.reachable import Path, bytes_of, key_of, same_bits, tensors_of

__all__ = ["Maps", "Prober", "in_any_layer"]

log = logging.getLogger("godwit")

T = TypeVar("T")
Result = tuple[str, Path]
"""A storage, named by the first tensor that shows it."""
Maps = dict[str, list[tuple[T, Window]]]
"""By checkpoint tensor, its windows with their storages."""

_LEAST_SHARE = 0.01
"""Tensors of a kind that has less of its group's bytes are not worth the passes.
One that is tested for NaN is, since the recorder may have drawn the larger ones into its group because of that test."""
_CHUNK_BYTES = 64 << 20
_MARKS = 15
"""A half byte can be changed in so many ways."""
_NUMBER = re.compile(r"\.\d+(?=\.|$)")
_EXPERT = re.compile(r"\.experts\.\d+\.")
_MANY_EXPERTS = 8
"""Of so many or more, only four are probed."""
_HEAD_BYTES = 4096


def in_any_layer(name: str) -> str:
    return _NUMBER.sub(".#", name, 1)


def _matrices(piece: Slice) -> list[Window]:
    """A worker's slice of a tensor as rectangles. With three or more dimensions the tensor is a stack of matrices."""
    shape = piece.root.found.shape
    stacked = len(shape) > 2
    if len(shape) < 2 or piece.axis > 1 + stacked:
        return []
    extents = [(piece.start, piece.length) if axis == piece.axis else (0, n) for axis, n in enumerate(shape)]
    (first, count), (row0, rows), (col0, cols) = extents[:3] if stacked else [(0, 1), *extents]
    inner = prod(shape[3:])
    return [Window(0, 0, 0, rows, cols * inner, matrix * shape[stacked] + row0, col0 * inner, shape[1 + stacked] * inner)
            for matrix in range(first, first + count)]


def _differences(a: torch.Tensor, b: torch.Tensor, most: int) -> tuple[torch.Tensor, torch.Tensor]:
    """The half bytes in which two storages differ, and the bits in which they do."""
    found = [torch.empty(0, dtype=torch.int64, device=a.device)]
    kind = torch.uint8 if len(a) % 8 else torch.int64
    for start in range(0, len(a), _CHUNK_BYTES):
        differs = a[start:start + _CHUNK_BYTES].view(kind) != b[start:start + _CHUNK_BYTES].view(kind)
        if (most := most - int(differs.count_nonzero())) < 0:
            raise Unclear("a few changed bits change many")
        found.append((differs.nonzero() * kind.itemsize + torch.arange(start, start + kind.itemsize, device=a.device)).flatten())
    at = torch.cat(found)
    bits = (a[at] ^ b[at]).cpu().long()
    places, halves = torch.stack((2 * at, 2 * at + 1), -1).flatten().cpu(), torch.stack((bits & 15, bits >> 4), -1).flatten()
    return places[halves != 0], halves[halves != 0]


def _altered(tensor: torch.Tensor, generator: torch.Generator, evenly: bool) -> torch.Tensor:
    """Other values that a loader still accepts: scales stay positive and finite, and a list of indices stays one."""
    if tensor.is_floating_point():
        factor = 0.4 if evenly else 0.1 + 0.4 * torch.rand(tensor.shape, generator=generator)
        return ((tensor.float().abs() + 0.01) * factor).to(tensor.dtype)
    return tensor ^ 1 if tensor.dim() > 1 else tensor.flip(-1) if tensor.dim() else tensor


class _HidingNan(Observer):
    def __torch_dispatch__(self, func: Any, types: Any, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        with callers_state(func):
            out = func(*args, **(kwargs or {}))
        return out.zero_() if func is torch.ops.aten.isnan.default and out.dim() > 1 else out


class _Marks:
    """The marks in matrices of one kind: the start of each, and then the rest of the first one's first column and first row."""

    def __init__(self, matrices: list[tuple[str, Window]], given: Mapping[str, torch.Tensor]) -> None:
        self._matrices, self._width = matrices, given[matrices[0][0]].element_size()
        self._data = [matrix_of(given[name], window) for name, window in matrices]
        rows, row_bytes = self._data[0].shape
        self.counts = [len(matrices), rows - 1, 2 * row_bytes - 1]

    def invert(self, bits: torch.Tensor) -> None:
        starts, column, row = bits.split(self.counts)
        for matrix, value in zip(self._data, starts, strict=True):
            matrix[0, 0] ^= value
        self._data[0][1:, 0] ^= column
        self._data[0][0] ^= row[::2] << 4
        self._data[0][0, 1:] ^= row[1::2]

    def windows(self, places: torch.Tensor, memory: torch.Tensor) -> list[tuple[str, Window]]:
        """`places` has the half byte of the storage `memory` at which each mark was found, or -1."""
        if (places < 0).all():
            return []
        if (places < 0).any():
            raise Unclear("the engine keeps only a part of it")
        starts, column, row = places.split(self.counts)
        first = int(starts[0])
        layout = Arrangement.of(self._width, torch.cat((starts[:1], column)) - first, torch.cat((starts[:1], row)) - first,
                                (int(memory[first // 2]) >> first % 2 * 4 ^ int(self._data[0][0, 0])) & 15)
        return [(name, replace(window, base=layout.base(start, len(memory)), layout=layout))
                for (name, window), start in zip(self._matrices, starts.tolist(), strict=True)]


class _Trials:
    """The passes for one group."""

    def __init__(self, group: Group, slices: Mapping[str, Slice], checkpoint: Mapping[str, torch.Tensor], load: Load,
                 live: Mapping[Result, torch.Tensor]) -> None:
        self._group, self._slices, self._checkpoint, self._load, self._live = group, slices, checkpoint, load, live
        self._generator = torch.Generator().manual_seed(0)
        self._given = {name: torch.empty(piece.root.found.shape, dtype=piece.root.dtype) for name, piece in slices.items()}
        self._restore(slices)
        self.left_out: set[str] = set()

    def rebase(self) -> None:
        """For a part of a group: what the loader makes of that part takes the place of the engine's results."""
        self._live = self._run(lambda _, old, new: new)

    def _restore(self, names: Collection[str]) -> None:
        for name in names:
            self._slices[name].of(self._given[name]).copy_(self._slices[name].of(self._checkpoint[name]))

    def _run(self, look: Callable[[Result, torch.Tensor, torch.Tensor], T]) -> dict[Result, T]:
        """Loads the given tensors. `look` gets the bytes of each result, as the engine has them and as they are now."""
        def tensor(name: str) -> torch.Tensor:  # The recorder has seen which of them the loader writes into.
            return self._given[name].clone() if self._slices[name].root.written else self._given[name]

        names = [name for name in self._group.names if name not in self.left_out]
        with loaded([replace(self._group, names=names)], tensor, self._load) as made:
            out = {}
            for (module, path), old in self._live.items():
                new = made[module].get(path)
                if new is None or key_of(new) in (0, key_of(old)) or new.untyped_storage().nbytes() != old.untyped_storage().nbytes():
                    raise Unclear("the loader does not make its results again in new memory")
                out[module, path] = look((module, path), bytes_of(old.untyped_storage()), bytes_of(new.untyped_storage()))
            return out

    def changed(self) -> set[Result]:
        return {result for result, same in self._run(lambda _, old, new: same_bits(old, new)).items() if not same}

    def _refuses_nan(self, name: str) -> bool:
        piece, given = self._slices[name], self._given[name]
        if not given.is_floating_point():
            return False
        piece.of(given)[(0,) * given.dim()] = torch.nan
        try:
            self._run(lambda *_: None)
            return False
        except Exception as error:
            return not isinstance(error, Unclear) and not is_out_of_memory(error)
        finally:
            self._restore([name])

    def find(self, kinds: Sequence[Sequence[str]], is_part: bool = False) -> Maps[Result]:
        """All kinds share their passes, or else those with one dtype and last word of their names, such as all packed weights."""
        if not is_part and self.changed():
            raise Unclear("loading the same tensors again gives other results")
        kinds = [names for names in kinds if not self._slices[names[0]].root.tested_for_nan or self._refuses_nan(names[0])]
        alike: dict[Hashable, list[Sequence[str]]] = defaultdict(list)
        for names in kinds:
            alike[names[0].rpartition(".")[2].rpartition("_")[2], self._given[names[0]].dtype].append(names)
        try:
            maps: Maps[Result] = {}
            for some in (kinds, *alike.values()) if len(alike) > 1 else (kinds,):
                try:
                    maps |= self._verified(self._follow_marks(some))
                except (Unclear, AssertionError, ValueError) as error:  # A loader may refuse the values.
                    log.debug("godwit: cannot map %d kinds of tensors, the first being %s: %s", len(some), some[0][0], error)
                self._restore([name for names in some for name in names])
                if maps and some is kinds:
                    break
            return self._independent(maps)
        finally:
            if not is_part:
                self._restore(self._slices)
                self.changed()  # The loader may keep small values outside its results, and must end with the right ones.

    def _follow_marks(self, kinds: Sequence[Sequence[str]]) -> Maps[Result]:
        marks = [_Marks([(name, window) for name in names for window in _matrices(self._slices[name])], self._given)
                 for names in kinds]
        counts = [sum(some.counts) for some in marks]
        count, weight = sum(counts), 1

        def invert() -> None:
            for some, bits in zip(marks, (torch.arange(count) // weight % _MARKS + 1).to(torch.uint8).split(counts), strict=True):
                some.invert(bits)

        seen: dict[Result, tuple[torch.Tensor, torch.Tensor]] = {}
        hides_nan = any(self._slices[names[0]].root.tested_for_nan for names in kinds)
        while weight < count:
            invert()
            with _HidingNan() if hides_nan else nullcontext():
                differences = self._run(lambda _, old, new: _differences(old, new, count))
            for result, (places, digits) in differences.items():
                before, numbers = seen.get(result, (places, torch.zeros_like(places)))
                if not torch.equal(before, places):
                    raise Unclear("where its bits go depends on their values")
                seen[result] = places, numbers + (digits - 1) * weight
            invert()
            weight *= _MARKS
        maps: Maps[Result] = defaultdict(list)
        for result, (places, numbers) in seen.items():
            if len(numbers.unique()) < len(numbers) or (numbers >= count).any():
                raise Unclear("its bits are not merely moved")
            for some, found in zip(marks, torch.full((count,), -1).index_put_((numbers,), places).split(counts), strict=True):
                for name, window in some.windows(found, bytes_of(self._live[result].untyped_storage())):
                    maps[name].append((result, window))
        return maps

    def _verified(self, maps: Maps[Result]) -> Maps[Result]:
        def predicted(result: Result, old: torch.Tensor, new: torch.Tensor) -> bool:
            """With the real matrices written over the random ones, the result must be the engine's."""
            windows = [(name, w, w.layout) for name in maps for where, w in maps[name]
                       if where == result and isinstance(w.layout, Arrangement)]
            if not all(layout.hold(new[None, w.base:], matrix_of(self._given[name], w)[None])[0] for name, w, layout in windows):
                return False
            for name, w, layout in windows:
                layout.write(new[w.base:], matrix_of(self._checkpoint[name], w))
            return same_bits(old, new)

        for name in maps:
            for window in _matrices(self._slices[name]):
                matrix_of(self._given[name], window).random_(generator=self._generator)
            if self._slices[name].root.tested_for_nan:
                values = self._slices[name].of(self._given[name])
                values.copy_(values.double().nan_to_num(0, torch.inf, -torch.inf))
        if maps and not all(self._run(predicted).values()):
            raise Unclear("random values do not go where the marks went")
        return maps

    def _independent(self, maps: Maps[Result]) -> Maps[Result]:
        """Leaves out the tensors whose storages depend on anything but the tensors that remain."""
        while maps:
            others = self._slices.keys() - maps.keys()
            for evenly in (False, True):  # A loader may insist that some scales are equal.
                for name in others:
                    piece = self._slices[name]
                    piece.of(self._given[name]).copy_(_altered(piece.of(self._checkpoint[name]), self._generator, evenly))
                try:
                    changed = self.changed()
                    break
                except (AssertionError, ValueError):
                    if evenly:
                        raise
            if not changed & {result for windows in maps.values() for result, _ in windows}:
                self._restore(others)
                for name in maps:
                    self._slices[name].of(self._given[name]).copy_(torch.zeros((), dtype=self._given[name].dtype))
                return maps if self._does_without(maps) else {}
            maps = {name: windows for name, windows in maps.items() if not changed & {result for result, _ in windows}}
        return maps

    def _does_without(self, maps: Maps[Result]) -> bool:
        """Whether the other results stay when these tensors are zeros. It first tries to leave those of experts out."""
        mapped = {result for windows in maps.values() for result, _ in windows}
        self.left_out = set(filter(_EXPERT.search, maps))
        with suppress(Exception):  # The loader may miss them.
            if self.left_out and self.changed() <= mapped:
                return True
        self.left_out.clear()
        return self.changed() <= mapped


def _are_distinct(checkpoint: Mapping[str, torch.Tensor], names: Collection[str]) -> bool:
    """Whether a comparison with the checkpoint would show that one of these lies in the place of another, or in a wrong order."""
    heads = {bytes(bytes_in(checkpoint, name)[:_HEAD_BYTES]) for name in names}
    return len(heads) == len(names) and all(head[4:] != head[:-4] for head in heads)


def _from_some_experts(group: Group, slices: Mapping[str, Slice], kinds: Sequence[Sequence[str]],
                       checkpoint: Mapping[str, torch.Tensor], load: Load, live: Mapping[Result, torch.Tensor]) -> Maps[Result]:
    """Probes with a few experts, and places the others in proportion to where the loader first puts them.

    It returns nothing unless that maps all kinds, and the remaining tensors alone give the engine's other results."""
    def expert_of(name: str) -> int:
        return int(name.partition(".experts.")[2].partition(".")[0]) if ".experts." in name and _EXPERT.search(name) else -1

    experts = sorted(set(map(expert_of, slices)) - {-1})
    if len(experts) < _MANY_EXPERTS or any(expert_of(names[0]) < 0 or not _are_distinct(checkpoint, names) for names in kinds):
        return {}
    sample = {-1, *experts[:2], experts[len(experts) // 2], experts[-1]}
    some = {name: piece for name, piece in slices.items() if expert_of(name) in sample}
    mapped = set().union(*kinds)
    maps: Maps[Result] = {}
    with suppress(Exception):  # The loader may miss the other experts.
        trials = _Trials(replace(group, names=[name for name in group.names if name in some]), some, checkpoint, load, live)
        trials.rebase()
        found = trials.find([[name for name in names if name in some] for names in kinds], is_part=True)
        if trials.left_out == mapped & some.keys():
            maps = {name: windows for names in kinds for name, windows in _in_proportion(found, names, slices).items()}
    rest = {name: piece for name, piece in slices.items() if name not in mapped}
    results = {result for windows in maps.values() for result, _ in windows}
    with suppress(Exception):  # This pass also leaves a loader that keeps values with the right ones.
        if maps and _Trials(replace(group, names=[name for name in group.names if name in rest]), rest, checkpoint, load,
                            live).changed() <= results:
            return maps
    return {}


def _in_proportion(found: Maps[Result], names: Sequence[str], slices: Mapping[str, Slice]) -> Maps[Result]:
    """Extends the windows of some tensors of one kind to all. Raises Unclear unless that agrees with those that were found."""
    known = sorted((name for name in names if name in found), key=lambda name: slices[name].root.place)
    (parameter, start), (_, end) = (slices[name].root.place for name in (known[0], known[-1]))
    maps: Maps[Result] = {}
    for name in names:
        where, offset = slices[name].root.place
        steps = [divmod((last.base - first.base) * (offset - start), end - start)
                 for (_, first), (_, last) in zip(found[known[0]], found[known[-1]], strict=True)]
        maps[name] = [(result, first.shifted(step)) for (result, first), (step, _) in zip(found[known[0]], steps, strict=True)]
        if where != parameter or any(rest for _, rest in steps) or maps[name] != found.get(name, maps[name]):
            raise Unclear("the experts are not evenly spaced")
    return maps


@dataclass
class Prober:
    """For one model."""

    checkpoint: Mapping[str, torch.Tensor]
    load: Load

    def __post_init__(self) -> None:
        self._known: dict[tuple[object, ...], Maps[int]] = {}
        self._left_out: dict[tuple[object, ...], set[str]] = {}
        self.left_out: set[str] = set()
        """Those of the last group's rearranged tensors for which the loader needs no zeros."""

    def rearranged(self, group: Group, roots: Sequence[Root], candidates: Collection[str]) -> Maps[torch.Tensor]:
        """Those of the candidates that can be patched in place. Each window comes with a tensor that shows its storage."""
        tensors = {name: tensors_of(module) for name, (module, _) in group.modules.items()}
        first = {key_of(tensors[module][path]): (module, path) for module, path in sorted(group.results, key=repr, reverse=True)}
        live = {(module, path): tensors[module][path].detach() for module, path in sorted(first.values(), key=repr)}
        slices = {root.found.name: Slice.read_of(root) for root in sorted(roots, key=lambda root: root.found.name)}
        forms = {name: (piece.root.dtype, piece.root.found.shape, piece.axis, piece.start, piece.length, name in candidates,
                        piece.root.tested_for_nan) for name, piece in slices.items()}
        form: tuple[object, ...] = (
            *((in_any_layer(name), *form, slices[name].root.place[1]) for name, form in forms.items()),
            *((in_any_layer(name), type(module), type(getattr(module, "quant_method", None)))
              for name, (module, _) in group.modules.items()),
            *((path, t.dtype, t.shape, t.stride(), t.untyped_storage().nbytes()) for (_, path), t in live.items()))
        if (known := self._known.get(form)) and not _are_distinct(self.checkpoint, [n for n in slices if in_any_layer(n) in known]):
            form += (group.names[0],)
        if (known := self._known.get(form)) is None:
            kinds: dict[Hashable, list[str]] = defaultdict(list)
            for name in (name for name, piece in slices.items() if name in candidates and piece.nbytes and _matrices(piece)):
                kinds[re.sub(r"\.\d+\.", ".#.", name), forms[name]].append(name)
            least = _LEAST_SHARE * sum(piece.nbytes for piece in slices.values())
            large = [names for names in kinds.values()
                     if len(names) * slices[names[0]].nbytes >= least or slices[names[0]].root.tested_for_nan]
            try:
                maps = _from_some_experts(group, slices, large, self.checkpoint, self.load, live) if large else {}
                left_out = set(maps)
                if large and not maps:
                    maps = (trials := _Trials(group, slices, self.checkpoint, self.load, live)).find(large)
                    left_out = trials.left_out if maps else set()
                self._left_out[form] = set(map(in_any_layer, left_out))
            except Exception as error:  # The loader is the engine's, and may also run out of memory.
                log.warning("godwit: %s and the tensors beside it stay with the engine's loader, because probing it failed: %s: %s",
                            group.names[0], type(error).__name__, str(error)[:200])
                maps = {}
            known = self._known[form] = {in_any_layer(name): [(list(live).index(result), window) for result, window in windows]
                                         for name, windows in maps.items()}
        storages, left_out = list(live.values()), self._left_out.get(form, set())
        self.left_out = {name for name in slices if in_any_layer(name) in left_out}
        return {name: [(storages[number], window) for number, window in windows]
                for name in slices if (windows := known.get(in_any_layer(name)))}
