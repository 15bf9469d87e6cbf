"""Carries the record of one layer over to its twins, by name and offset, without any work in torch for each tensor.

The daemon's fingerprint verifies the result for all that is patched in place, before the daemon may write anything
(follow/machine.py).
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from ..trace.forms import Layer, Places
from ..trace.likeness import (Spans, Unlike, check_constant, check_freed, check_ledger, check_nothing_hidden, check_numbers,
                        check_unwritten, pair_storages, survey_storages)
from ..trace.selective import SelectiveRecorder
from ..trace.groups import Group
from ..trace.lineage import Found, Reason, Root, Storage
from .placement import Placement, Plan, windows_of
from ..base.reachable import Path, Tensors, key_of, name_of
from ..base.unloaded import Unloaded

__all__ = ["Twin", "Twins"]

Modules = Mapping[str, tuple[nn.Module, Unloaded]]


@dataclass(eq=False)
class Twin:
    """Its dictionaries lead from what the original has to what this layer has in the same place."""

    layer: Layer
    original: Layer
    keys: dict[int, int] = field(default_factory=dict)
    roots: dict[Root, Root] = field(default_factory=dict)
    weights: set[int] = field(default_factory=set)
    """The original's storages that hold weights and that its modules reach."""

    @functools.cached_property
    def names(self) -> dict[str, str]:
        return {name: self.layer.names[relative] for relative, name in self.original.names.items()}

    @functools.cached_property
    def modules(self) -> dict[str, str]:
        return {name: self.layer.modules[relative] for relative, name in self.original.modules.items()}

    def text(self, text: str) -> str:
        return text.replace(f".{self.original.number}.", f".{self.layer.number}.", 1)

    def found(self, theirs: Found) -> Found:
        keys = self.keys
        return Found(self.names[theirs.name], theirs.dtype, theirs.shape, theirs.width,
                     theirs.copies and [(keys[key], copy) for key, copy in theirs.copies if key in keys], theirs.reason, theirs.text,
                     theirs.widened and [(keys[key], copy) for key, copy in theirs.widened if key in keys],
                     theirs.rearranged and [(keys[key], window) for key, window in theirs.rearranged])

    def group(self, theirs: Group, modules: Modules, tensors: Tensors) -> Group:
        def places(some: Collection[tuple[str, Path]]) -> set[tuple[str, Path]]:
            if missing := [(self.modules[name], path) for name, path in some if path not in tensors[self.modules[name]]
                           or self.keys.get(key_of(tensors[name][path])) != key_of(tensors[self.modules[name]][path])]:
                raise Unlike(f"{name_of(*missing[0])} does not lie in memory as it does in other layers")
            keys = {key_of(tensors[self.modules[name]][path]) for name, path in some}
            return {(name, path) for name in own for path, t in tensors[name].items() if key_of(t) in keys and t.numel()}

        if not (theirs.modules.keys() <= self.modules.keys() and self.names.keys() >= {*theirs.names, *theirs.unused}):
            raise Unlike(f"the loader processes {theirs.names[0]} together with tensors outside its layer")
        own = {self.modules[name]: modules[self.modules[name]] for name in theirs.modules}
        return replace(theirs, names=list(map(self.names.__getitem__, theirs.names)), modules=own, why=self.text(theirs.why),
                       unused=dict(zip(map(self.names.__getitem__, theirs.unused), theirs.unused.values(), strict=True)),
                       fresh={self.keys[key] for key in theirs.fresh & self.keys.keys()}, results=places(theirs.results),
                       kept=places(theirs.kept), original=theirs)


class Twins:
    """Made before loading, when `tensors` are those of the modules. Its methods raise Unlike."""

    def __init__(self, recorder: SelectiveRecorder, modules: Modules, tensors: Tensors) -> None:
        self._recorder = recorder
        self.all = [Twin(layer, layer.original) for layer in recorder.layers if layer.original]
        for twin in self.all:
            pair_storages(twin.layer, twin.original.places(tensors), twin.layer.places(tensors), twin.keys)
        self._spans: Spans = {key: (tensor.untyped_storage().data_ptr(), tensor.untyped_storage().nbytes())
                              for some in tensors.values() for tensor in some.values() if (key := key_of(tensor))}
        private = {key_of(first) for _, unloaded in modules.values() for _, first in unloaded.first_bytes()}
        self._before, self._outside = survey_storages(self._spans.keys() | private)
        self.roots: dict[str, Root] = {}
        self.storages: dict[int, Storage] = {}
        """The record as it would be if all layers had been recorded, without the twins' temporary storages."""

    def modules(self) -> set[str]:
        return {name for layer in self._recorder.skipped for name in layer.modules.values()}

    # --- when the model has been loaded ---

    def carry_record(self, modules: Modules, tensors: Tensors, unexplained: Collection[int]) -> None:
        """`unexplained` are the recorded layers' storages that have appeared by a way that torch does not show."""
        recorder, before, self._before = self._recorder, self._before, {}
        self.all = [twin for twin in self.all if twin.layer in recorder.skipped]
        self.roots, self.storages = dict(recorder.roots), dict(recorder.storages)
        if not self.all:
            return
        if recorder.missed:
            raise Unlike(recorder.missed)
        reached: dict[int, set[str]] = {}
        for name, some in tensors.items():
            for tensor in some.values():
                reached.setdefault(key_of(tensor), set()).add(name)
        skipped = self.modules()
        for key in recorder.unrecorded.keys() & reached.keys():
            if reached[key].isdisjoint(skipped):
                raise Unlike(f"{min(reached[key]) or 'the model'} keeps something of another layer's weights")
        first = {key: end for _, unloaded in modules.values() for key, end in unloaded.first_bytes()}
        for twin in self.all:
            theirs, ours = twin.original.places(tensors), twin.layer.places(tensors)
            check_ledger(recorder, twin.layer, twin.original, self._spans, twin.keys)
            pair_storages(twin.layer, theirs, ours, twin.keys)
            self._carry_roots(twin)
            self._carry_storages(twin, ours)
            twin.weights = {key for key in map(key_of, theirs.values()) if key in unexplained or self._holds(twin, key)}
            for place, tensor in theirs.items():
                key, own = key_of(tensor), ours[place]
                name = name_of(twin.layer.modules[place[0]], place[1])
                is_others = key in recorder.unrecorded or (key in recorder.storages and recorder.storages[key].roots)
                if key in twin.weights and key == key_of(own):
                    raise Unlike(f"several layers keep their weights in {name}")
                if key not in twin.weights and is_others and reached[key_of(own)] <= set(twin.modules.values()):
                    raise Unlike(f"{name} may be a copy of another layer's weights")
                if key not in twin.weights and not is_others and key != key_of(own):
                    check_constant(name, tensor, own, first)
            for name, own_name in twin.modules.items():
                check_numbers(own_name, modules[name][1], modules[own_name][1], name in self._reading_values)
        check_nothing_hidden(recorder, before.keys() | reached.keys())
        check_unwritten(recorder, {key: old for key, old in self._outside.items() if key not in reached})
        self.roots = {name: self.roots[name] for name in recorder.arrived}

    @functools.cached_property
    def _reading_values(self) -> set[str]:
        """The recorded modules in which, or below which, the loader has made Python numbers of weights."""
        names = {storage.name for storage in self._recorder.storages.values()
                 if any(root.found.reason is Reason.VALUES for root in storage.roots)}
        names |= {name for name, root in self._recorder.roots.items() if root.found.reason is Reason.VALUES}
        return {".".join(parts[:count]) for name in names for parts in [name.split(".")] for count in range(len(parts))}

    def _holds(self, twin: Twin, key: int) -> bool:
        storage = self._recorder.storages.get(key)
        return storage is not None and (storage.root in twin.roots or next(iter(storage.roots), None) in twin.roots)

    def _carry_roots(self, twin: Twin) -> None:
        recorded, names, keys, roots = self._recorder.roots, twin.names, twin.keys, self.roots
        theirs, given = [recorded[name] for name in names if name in recorded], self._recorder.skipped[twin.layer]
        if len(theirs) != len(given) or {names[root.found.name] for root in theirs} != set(given):
            raise Unlike(f"the loader was not given the same tensors of layers {twin.original.number} and {twin.layer.number}")
        parameters = {name: twin.text(name) for name in {root.place[0] for root in theirs}}
        # The experts of a stack share one set, which nothing adds to after loading.
        carried = functools.cache(lambda reached: {keys[key] for key in reached})
        paired = frozenset(keys)
        for root in theirs:
            f = root.found
            found = Found(names[f.name], f.dtype, f.shape, f.width, f.copies, f.reason, f.text, f.widened, f.rearranged)
            # A tensor that has reached only temporary memory counts as used all the same.
            storages = carried(paired & root.storages) or root.storages
            roots[found.name] = twin.roots[root] = Root(
                found, root.dtype, keys.get(root.key, root.key), root.size, storages, root.views, root.seen, root.written,
                root.exchanged, root.captured, (parameters[root.place[0]], root.place[1]))

    def _carry_storages(self, twin: Twin, ours: Places) -> None:
        """The parts are shared, so only their offsets are the twin's."""
        references = {key_of(t): StorageWeakRef(t.untyped_storage()) for t in ours.values() if key_of(t)}
        for key, own in twin.keys.items():
            if self._holds(twin, key):
                theirs, known = self._recorder.storages[key], self._recorder.storages.get(own)
                if own == key or not theirs.roots <= twin.roots.keys():
                    raise Unlike(f"several layers keep their weights in {theirs.name or 'one tensor'}")
                reference = references.get(own) or (known.ref if known else self._recorder.unrecorded.get(own))
                if reference is None:
                    raise Unlike(f"layer {twin.layer.number} shares memory that other layers have to themselves")
                self.storages[own] = replace(theirs, ref=reference, name=known.name if known else "",
                                             root=theirs.root and twin.roots[theirs.root],
                                             roots=set(map(twin.roots.__getitem__, theirs.roots)))

    # --- when the recorded layers have been sorted ---

    def check_unmoved(self, live: Collection[int], tensors: Tensors) -> None:
        """`live` are the recorded storages that still hold weights. The twins must have all of those, and no others."""
        for twin in self.all:
            if not all(name in tensors for pair in twin.modules.items() for name in pair):
                raise Unlike(f"the engine has removed modules of layer {twin.original.number} or {twin.layer.number}")
            theirs, ours = ({key_of(t) for t in layer.places(tensors).values()} for layer in (twin.original, twin.layer))
            if any(key not in theirs and self._holds(twin, key) for key in live):
                raise Unlike(f"weights of layer {twin.original.number} are kept outside it")
            if any((key in theirs) != (twin.keys[key] in ours) for key in twin.weights):
                raise Unlike(f"weights of layer {twin.layer.number} have moved since they were loaded")
        check_freed([self.storages[own].ref for twin in self.all for key, own in twin.keys.items()
                     if key not in live and self._holds(twin, key) and len(self.storages[own].parts)])

    def groups(self, theirs: Sequence[Group], modules: Modules, tensors: Tensors) -> Iterator[Group]:
        for twin in self.all:
            yield from (twin.group(group, modules, tensors) for group in theirs if not twin.names.keys().isdisjoint(group.names))

    def keys(self, theirs: Iterable[int]) -> set[int]:
        theirs = set(theirs)
        return {twin.keys[key] for twin in self.all for key in theirs & twin.weights}

    def plans(self, theirs: Sequence[Plan], placement: Placement) -> Iterator[Plan]:
        by_original = {original: [(plan, windows_of(plan.found, placement.areas) if plan.reason is None else ())
                                  for plan in theirs if plan.found.name in names]
                       for original in {twin.original for twin in self.all} for names in [set(original.names.values())]}
        for twin in self.all:
            areas = {key: placement.areas[own] for key, own in twin.keys.items() if own in placement.areas}
            text_of = functools.cache(twin.text)
            for plan, windows in by_original[twin.original]:
                own = Plan(twin.found(plan.found) if windows else twin.roots[self._recorder.roots[plan.found.name]].found,
                           plan.reason, text_of(plan.text), [], [])
                for key, is_widened, window in windows:
                    area = areas[key]
                    at = area.segment, window.shifted(area.start) if area.start else window
                    (own.widened if is_widened else own.windows).append(at)
                yield own
