"""An engine's own loader, watched, and the way by which each checkpoint tensor can then be updated.

    watched = Watched(engine, model)
    with watched.recorder:
        model.load_weights(watched.sources(checkpoint))
        …                                          # the engine makes of them what its kernels want
    watched.processed()
    …                                              # the engine warms up
    declared = declare(engine, watched.plan(dict(checkpoint)))

A tensor is patched in place if every storage that still holds something of it holds plain copies. Otherwise it belongs to one of
`watched.groups`, which the engine's loader can take from memory, or it is left to a reload from disk.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Generic, NamedTuple, TypeVar

import godwit
import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from .finishing import Finishing
from ..trace.forms import layers_by_form
from ..trace.likeness import Unlike, check_freed
from ..trace.selective import SelectiveRecorder
from .twins import Twins
from .uniform import check_uniform_tensors
from ..trace.caches import Caches
from ..trace.groups import Group, Load
from ..trace.lineage import Reason, Root, rare_collections
from .placement import Declared, DeviceRefused, Placement, Plan, named_weights
from .probing import Prober
from ..base.reachable import Path, Tensors, bytes_of, digest, key_of, layers_of, may_be_weights, name_of, own_modules, tensors_of
from ..trace.recorder import Recorder
from .sorting import Layers, Sorting
from ..base.unfilled import has_unfilled_part, is_uniform, is_untouched
from ..base.unloaded import Unloaded

__all__ = ["OWN_KEYS", "SOCKET", "Watched", "Worker", "connect"]

OWN_KEYS = ("socket", "in_process", "base_version", "plain_gemm", "recompute", "trust", "address", "instance", "replicas")
"""Of the engines' --model-loader-extra-config; the others are theirs. The vLLM plugin sets the last two."""
SOCKET = "/run/godwit/godwitd.sock"
_MANY_TENSORS = 16
"""For a parameter that is made of so many, the mode that fills new memory doubles the loader's time."""
Session = TypeVar("Session")


@dataclass
class Worker(Generic[Session]):
    """What became of the model that this process serves."""

    engine: godwit.Engine | None = None
    folder: str = ""
    plans: list[list[Plan]] = field(default_factory=list)
    """Of the model, and of a draft model out of the same folder."""
    rank: Session | None = None
    declared: Declared | None = None
    refused: str = ""
    how: str = ""


def connect(options: Mapping[str, object], name: str, version: str, quantisation: str, rank: int, ranks: int,
            instance: bytes, loader_copies: bool = False, run: bytes = bytes(16), converts_to: str = "") -> godwit.Engine:
    return godwit.Engine(
        str(options.get("socket", SOCKET)), name=name, name_version=version, quantisation=quantisation,
        rank=rank, ranks=ranks, instance=instance, in_process=bool(options.get("in_process", False)), run=run,
        version=int(str(options.get("base_version", godwit.UNKNOWN))), address=str(options.get("address", "")),
        loader_copies=loader_copies, keeps_kv_cache=not options.get("recompute"), converts_to=converts_to)


class _FirstParameter(NamedTuple):
    """A parameter or a persistent buffer as it was before loading."""

    name: str
    module: str
    key: int
    shape: tuple[int, ...]
    width: int
    is_meta: bool


class Watched:
    """One model while it is loaded. Given its checkpoint, only one layer of each form is recorded (trace/forms.py)."""

    @rare_collections()
    def __init__(self, engine: godwit.Engine, model: nn.Module, checkpoint: Mapping[str, torch.Tensor] | None = None,
                 is_given: Callable[[str], bool] | None = None) -> None:
        self.engine, self.model, self.is_given = engine, model, is_given
        self.placement = Placement(engine, ())
        self.groups: list[Group] = []
        self.refusal: DeviceRefused | None = None
        """Why nothing is patched in place on the model's GPU. If it is set before `plan`, the GPU is not tried."""
        self.caches = Caches({})
        self.storages: dict[int, StorageWeakRef] = {}
        """All that the model reached when it was loaded."""
        self.loaded_from_weights: set[int] = set()
        """The keys of those that were made of the checkpoint, or may have been."""
        self.constants: dict[str, bytes] = {}
        """The digests that the other parameters and buffers had then."""
        self._layers = Layers({name: (module, Unloaded(module)) for name, module in own_modules(model).items()})
        tensors = self._tensors()
        self._before: dict[int, StorageWeakRef] | None = {
            key_of(t): StorageWeakRef(t.untyped_storage()) for some in tensors.values() for t in some.values() if key_of(t)}
        self.recorder = Recorder()
        self.twins: Twins | None = None
        """The layers that are not recorded."""
        self.unlike = ""
        """The reason, if any, why their record cannot be carried over. The model must then be loaded again, and recorded whole."""
        self.carried: set[int] = set()
        """The keys of their storages that are patched in place."""
        self.whole_modules: set[str] = set()
        """The modules of stacked experts in which the loader has left no memory unfilled. It need not be filled for them again."""
        self.kept: Mapping[str, bytes] = {}
        """The checkpoint tensors that were kept as they passed, so that they need not be read again."""
        # A model that is quantised as it is loaded has no memory yet in which to follow a twin.
        if checkpoint and not any(parameter.is_meta for parameter in model.parameters()):
            layers = layers_by_form(model, self.modules(), tensors, checkpoint, is_given)
            if any(layer.original for layer in layers):
                self.recorder = selective = SelectiveRecorder(layers, self.modules(), tensors)
                self.twins, self.kept = Twins(selective, self._layers.modules, tensors), selective.kept
        self.roots, self.record = self.recorder.roots, self.recorder.storages
        """The checkpoint tensors and the storages that they have reached. From `processed` on, they include those of twins."""
        for tensor in (t for some in tensors.values() for t in some.values()):
            self.recorder.account_for(tensor)
        self.first_parameters: list[_FirstParameter] = []
        for name, tensor in named_weights(model):
            self.first_parameters.append(_FirstParameter(name, name.rpartition(".")[0], self.recorder.target(name, tensor),
                                                         tuple(tensor.size()), tensor.itemsize, tensor.is_meta))
            self._layers.first_owners.setdefault(key_of(tensor), set()).add(name.rpartition(".")[0])

    def sources(self, weights: Iterable[tuple[str, torch.Tensor]]) -> Iterator[tuple[str, torch.Tensor]]:
        remaining, take, unwatched = iter(weights), self.recorder.take, torch._C._DisableTorchDispatch
        while True:
            with unwatched():  # how the engine reads its files is not part of the record
                item = next(remaining, None)
            if item is None:
                self.recorder.end_sources()
                return
            item = item[0], take(*item)
            yield item

    def finishing(self, owner: nn.Module, method: str) -> Finishing:
        """To be called before loading."""
        return Finishing(owner, method, self._layers.modules, self.recorder.storages)

    def loaded(self) -> None:
        """Needs no call: what `load_weights` derives is treated like what is derived after it."""

    @rare_collections()
    def processed(self) -> None:
        """The engine has loaded and processed the weights, and has not computed with them yet."""
        if self._before is None:
            return
        for _, unloaded in self._layers.modules.values():
            unloaded.loaded()
        tensors = self._tensors()
        unexplained = self._find_unexplained(tensors, self._before)
        self._before = None
        if self.twins:
            self._carry_record(self.twins, tensors, unexplained)
        weights, known = self.weights(), dict[int, bytes]()
        for name, some in tensors.items():
            for path, tensor in some.items():
                if (key := key_of(tensor)) and not tensor.is_meta:
                    self.storages[key] = StorageWeakRef(tensor.untyped_storage())
                    if key not in weights and path[0] in ("_parameters", "_buffers") and not self.unlike:
                        known[id(tensor)] = self.constants[name_of(name, path)] = known.get(id(tensor)) or digest(tensor)
        stacks = {name for key, s in self.recorder.storages.items() if len(s.roots) >= _MANY_TENSORS
                  for name in self._layers.first_owners.get(key, ())}
        self.whole_modules = {name for name in stacks & tensors.keys() if not any(map(has_unfilled_part, tensors[name].values()))}
        self.whole_modules |= {twin.modules[name] for twin in (self.twins.all if self.twins else ())
                               for name in self.whole_modules & twin.modules.keys()}
        self.loaded_from_weights = (weights & self.storages.keys()) | unexplained
        loaded = {name for key, s in self.record.items() if s.roots for name in self._layers.first_owners.get(key, ())}
        above = {".".join(parts[:n]) for name in loaded for parts in [name.split(".")] for n in range(len(parts) + 1)}
        self.caches = Caches({name: module for name, (module, _) in self._layers.modules.items() if name in above})

    def _tensors(self) -> Tensors:
        return {name: tensors_of(module) for name, (module, _) in self._layers.modules.items()}

    def _find_unexplained(self, tensors: Tensors, before: Collection[int]) -> set[int]:
        """Returns the keys of the storages that have appeared in recorded modules by a way that torch does not show."""
        layer_of, skipped = layers_of(self.model), self.twins.modules() if self.twins else set()
        new: dict[int, list[tuple[str, Path, torch.Tensor]]] = {}
        for name, some in tensors.items():
            for path, tensor in some.items():
                if (key := key_of(tensor)) and not tensor.is_meta and key not in before and not self.recorder.wrote(tensor):
                    packed = tensor.dtype == torch.int32 and tensor.numel() > 1  # as DeepGEMM's scales are
                    if may_be_weights(tensor) or packed:
                        new.setdefault(key, []).append((name, path, tensor))
        found = set()
        for key, places in new.items():
            tensor, is_shared = places[0][2], len({layer_of[name] for name, _, _ in places if name in layer_of}) > 1
            if any(name in skipped for name, _, _ in places):
                continue
            # A kernel's result may be uniform too: scales that are rounded to powers of two often are.
            if not (is_shared or is_untouched(tensor) or (self.recorder.accounts_for(tensor) and is_uniform(tensor))):
                found.add(key)
                self._layers.unexplained.update((name, path) for name, path, _ in places)
                self.recorder.written_from_elsewhere(name_of(*places[0][:2]))
        return found

    @contextmanager
    def _noting_unlike(self) -> Iterator[None]:
        try:
            yield
        except Unlike as error:
            self.unlike = self.unlike or str(error)

    def _carry_record(self, twins: Twins, tensors: Tensors, unexplained: set[int]) -> None:
        with self._noting_unlike():
            twins.carry_record(self._layers.modules, tensors, unexplained)
            self.roots, self.record = twins.roots, twins.storages
            unexplained |= twins.keys(unexplained)
            self._layers.unexplained |= {(twin.modules[name], path) for twin in twins.all
                                         for name, path in self._layers.unexplained if name in twin.modules}
        if not twins.all:
            self.twins = None

    def _read(self, checkpoint: Mapping[str, torch.Tensor], name: str) -> torch.Tensor:
        """Returns a private copy of a checkpoint tensor."""
        if name not in self.kept:
            return checkpoint[name].clone()
        root = self.roots[name]
        return torch.frombuffer(bytearray(self.kept[name]), dtype=torch.uint8).view(root.dtype).view(root.found.shape)

    def _carry_routes(self, sorting: Sorting, checkpoint: Mapping[str, torch.Tensor], load: Load | None) -> list[torch.Tensor]:
        """Sets `groups`. Returns the views of patched storages that the sorting does not know of."""
        self.groups = list(sorting.groups)
        if not self.twins or self.unlike:
            return []
        tensors = self._tensors()
        with self._noting_unlike():
            self.twins.check_unmoved(sorting.live, tensors)
            in_place = [f for f in sorting.found if f.reason is None]
            check_uniform_tensors(self.twins, in_place, self._layers, tensors, partial(self._read, checkpoint), load)
            self.groups += self.twins.groups(sorting.groups, self._layers.modules, tensors)
            self.carried = self.twins.keys(sorting.patched)
        keys = self.carried | sorting.patched
        return [tensor for some in tensors.values() for tensor in some.values() if key_of(tensor) in keys]

    def modules(self) -> dict[str, nn.Module]:
        """Until `plan`, those that were loaded."""
        return {name: module for name, (module, _) in self._layers.modules.items()}

    def may_need_loader(self) -> bool:
        """Until `plan`, whether the record shows a tensor whose bits are not merely copied."""
        return bool(self._layers.unexplained) or any(
            root.found.reason or root.tested_for_nan for root in self.recorder.roots.values()) or any(
            part.of for s in self.recorder.storages.values() if len(s.parts) and (s.target or s.get() is not None) for part in s.parts)

    def unexplained_modules(self) -> set[str]:
        """Until `plan`, those in which a tensor has appeared by a way that torch does not show."""
        return {name for name, _ in self._layers.unexplained}

    def overrule(self, is_trusted: Callable[[str], bool]) -> None:
        """The user knows that tensors of these names were not made of weights."""
        self._layers.unexplained = {place for place in self._layers.unexplained if not is_trusted(name_of(*place))}

    def forget_removed(self) -> None:
        """Lets go of modules that the engine has taken out of the model, such as a draft model's own embedding."""
        present = {id(module) for module in self.model.modules()}
        for name in [name for name, (module, _) in self._layers.modules.items() if id(module) not in present]:
            del self._layers.modules[name]
            self._layers.removed.add(name)
            self.caches.forget(name)

    def plan(self, checkpoint: Mapping[str, torch.Tensor], others: Sequence[Watched] = (), workers: int = 1,
             load: Load | None = None) -> list[Plan]:
        """Shares the tensors that can be patched in place with the daemon. Those of `groups` get the reason why they cannot.

        `others`: the worker's other models.
        `load`: the engine's loader for groups. With it, tensors that it only rearranges are found and patched in place."""
        self.processed()
        self.forget_removed()
        shared, twins = {key for w in others for key in w.weights()}, self.twins
        skipped = twins.modules() if twins else set()
        layers = replace(self._layers, modules={name: each for name, each in self._layers.modules.items() if name not in skipped},
                         unexplained={place for place in self._layers.unexplained if place[0] not in skipped})
        sorting = Sorting(self.recorder, layers, checkpoint, shared, workers, not self.refusal,
                          Prober(checkpoint, load) if load else None)
        try:
            self.placement.take([*sorting.take_tensors(), *self._carry_routes(sorting, checkpoint, load)])
        except DeviceRefused as refusal:
            self.refusal = DeviceRefused(refusal.code, str(refusal))  # without the frames, which hold tensors
            sorting = Sorting(self.recorder, layers, checkpoint, shared, workers, in_place=False)
            self._carry_routes(sorting, checkpoint, load)
        hidden = sorting.left_behind(self.placement.memory)
        plans = self.placement.plan(sorting.found, {})
        for plan in plans:
            if hidden and plan.reason is None and hidden & plan.found.storages():
                plan.reason, plan.text = Reason.OPERATION, "something outside the model holds a view or a copy of it"
        if twins and not self.unlike:
            with self._noting_unlike():
                moved = {key for key in twins.keys(sorting.patched - hidden) if key_of(self.placement.areas[key].bytes) != key}
                check_freed([self.storages[key] for key in moved])  # On a CPU, they are in shared memory now.
                plans += twins.plans(plans, self.placement)
        self._layers = Layers({})
        self.model._godwit = _Keep(self.placement)  # type: ignore[assignment]  # lives as long as the weights are used
        return plans

    def forget_record(self) -> None:
        """Lets go of all that only the setting up needed."""
        for each in (self.record, self.recorder.storages, self.storages):
            each.clear()
        for root in self.roots.values():
            root.storages.clear()
            root.views.clear()
        if isinstance(self.recorder, SelectiveRecorder):
            self.recorder.forget()
        self.twins = None

    def weights(self) -> set[int]:
        """The keys of the storages that hold something of the checkpoint."""
        return {key for key, s in self.record.items() if len(s.parts) or s.root} | set(self.placement.areas)

    def beneath(self, module: str) -> list[Root]:
        """The checkpoint tensors that were loaded into a module or its children."""
        prefix = f"{module}." if module else ""
        return [root for s in self.record.values() if s.name.startswith(prefix) and s.name for root in s.roots]

    def first_bytes(self, names: Collection[str] | None = None) -> Iterator[tuple[torch.Tensor, list[int]]]:
        """The live storages that were made of these checkpoint tensors, each with the offsets at which their parts begin."""
        keys = self.record if names is None else {key for name in names for key in self.roots[name].storages}
        for key in keys:
            known = self.record[key]
            memory = self.placement.memory(key)
            if memory is None and (storage := known.get()) is not None:
                memory = bytes_of(storage)
            if memory is not None and len(known.parts):
                yield memory, sorted({part.copy.target for part in known.parts})


class _Keep:
    """Holds an object without making it part of the model's state."""

    __slots__ = ("__value",)

    def __init__(self, value: object) -> None:
        self.__value = value
