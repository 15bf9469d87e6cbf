"""An engine's own loader, watched, and the way by which each checkpoint tensor can then be updated.

    watched = Watched(engine, model)
    with watched.recorder:
        model.load_weights(watched.sources(checkpoint))
        …                                          # the engine makes of them what its kernels want
    watched.processed()
    …                                              # the engine warms up
    declared = declare(engine, watched.plan(None, dict(checkpoint)))

A tensor is patched in place if every storage that still holds something of it holds plain copies. Otherwise it belongs to one of
`watched.groups`, which the engine's loader can take from memory, or it is left to a reload from disk.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, TypeVar

import godwit
import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from .caches import Caches
from .groups import Group, Load
from .lineage import Reason, Root
from .placement import Declared, DeviceRefused, Placement, Plan, named_weights
from .probing import Prober
from .reachable import Path, bytes_of, digest, key_of, layers_of, may_be_weights, name_of, own_modules, tensors_of
from .recorder import Recorder
from .sorting import Layers, Sorting
from .unfilled import is_uniform, is_untouched
from .unloaded import Unloaded

__all__ = ["OWN_KEYS", "SOCKET", "Watched", "Worker", "connect"]

OWN_KEYS = ("socket", "in_process", "base_version", "plain_gemm", "recompute", "trust", "address", "instance", "replicas")
"""Of the engines' --model-loader-extra-config; the others are theirs. The vLLM plugin sets the last two."""
SOCKET = "/run/godwit/godwitd.sock"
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
            instance: bytes, loader_copies: bool = False, run: bytes = bytes(16)) -> godwit.Engine:
    return godwit.Engine(
        str(options.get("socket", SOCKET)), name=name, name_version=version, quantisation=quantisation,
        rank=rank, ranks=ranks, instance=instance, in_process=bool(options.get("in_process", False)), run=run,
        version=int(str(options.get("base_version", godwit.UNKNOWN))), address=str(options.get("address", "")),
        loader_copies=loader_copies, keeps_kv_cache=not options.get("recompute"))


class _FirstParameter(NamedTuple):
    """A parameter or a persistent buffer as it was before loading."""

    name: str
    module: str
    key: int
    shape: tuple[int, ...]
    width: int
    is_meta: bool


class Watched:
    """One model while it is loaded."""

    def __init__(self, engine: godwit.Engine, model: nn.Module) -> None:
        self.engine, self.model = engine, model
        self.placement = Placement(engine, ())
        self.recorder = Recorder()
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
        self._before: dict[int, StorageWeakRef] | None = {
            key_of(t): StorageWeakRef(t.untyped_storage())
            for module, _ in self._layers.modules.values() for t in tensors_of(module).values() if key_of(t)}
        for tensor in (t for module, _ in self._layers.modules.values() for t in tensors_of(module).values()):
            self.recorder.account_for(tensor)
        self.first_parameters: list[_FirstParameter] = []
        for name, tensor in named_weights(model):
            self.first_parameters.append(_FirstParameter(name, name.rpartition(".")[0], self.recorder.target(name, tensor),
                                                         tuple(tensor.size()), tensor.itemsize, tensor.is_meta))
            self._layers.first_owners.setdefault(key_of(tensor), set()).add(name.rpartition(".")[0])

    def sources(self, weights: Iterable[tuple[str, torch.Tensor]]) -> Iterator[tuple[str, torch.Tensor]]:
        remaining = iter(weights)
        while True:
            with torch._C._DisableTorchDispatch():  # how the engine reads its files is not part of the record
                if (item := next(remaining, None)) is None:
                    self.recorder.end_sources()
                    return
                item = item[0], self.recorder.source(*item)
            yield item

    def loaded(self) -> None:
        """Needs no call: what `load_weights` derives is treated like what is derived after it."""

    def processed(self) -> None:
        """The engine has loaded and processed the weights, and has not computed with them yet."""
        if self._before is None:
            return
        weights, layer_of, known = self.weights(), layers_of(self.model), dict[int, bytes]()
        new: dict[int, list[tuple[str, Path, torch.Tensor]]] = {}
        for name, (module, unloaded) in self._layers.modules.items():
            unloaded.loaded()
            for path, tensor in tensors_of(module).items():
                if not (key := key_of(tensor)) or tensor.is_meta:
                    continue
                self.storages[key] = StorageWeakRef(tensor.untyped_storage())
                packed = tensor.dtype == torch.int32 and tensor.numel() > 1  # as DeepGEMM's scales are
                if key not in self._before and not self.recorder.wrote(tensor) and (may_be_weights(tensor) or packed):
                    new.setdefault(key, []).append((name, path, tensor))
                if key not in weights and path[0] in ("_parameters", "_buffers"):
                    known[id(tensor)] = self.constants[name_of(name, path)] = known.get(id(tensor)) or digest(tensor)
        self.loaded_from_weights = weights & self.storages.keys()
        for key, places in new.items():
            tensor, is_shared = places[0][2], len({layer_of[name] for name, _, _ in places if name in layer_of}) > 1
            # A kernel's result may be uniform too: scales that are rounded to powers of two often are.
            if not (is_shared or is_untouched(tensor) or (self.recorder.accounts_for(tensor) and is_uniform(tensor))):
                self.loaded_from_weights.add(key)
                self._layers.unexplained.update((name, path) for name, path, _ in places)
                self.recorder.written_from_elsewhere(name_of(*places[0][:2]))
        self._before = None
        loaded = {name for key, s in self.recorder.storages.items() if s.roots for name in self._layers.first_owners.get(key, ())}
        above = {".".join(parts[:n]) for name in loaded for parts in [name.split(".")] for n in range(len(parts) + 1)}
        self.caches = Caches({name: module for name, (module, _) in self._layers.modules.items() if name in above})

    def modules(self) -> dict[str, nn.Module]:
        """Until `plan`, those that were loaded."""
        return {name: module for name, (module, _) in self._layers.modules.items()}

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

    def plan(self, methods: Collection[str] | None, checkpoint: Mapping[str, torch.Tensor],
             others: Sequence[Watched] = (), workers: int = 1, load: Load | None = None) -> list[Plan]:
        """Shares the tensors that can be patched in place with the daemon. Those of `groups` get the reason why they cannot.

        `methods` is not used: layers are judged by what they do, not by their names. `others`: the worker's other models.
        `load`: the engine's loader for groups. With it, tensors that it only rearranges are found and patched in place."""
        self.processed()
        self.forget_removed()
        shared = {key for w in others for key in w.weights()}
        sorting = Sorting(self.recorder, self._layers, checkpoint, shared, workers, not self.refusal, Prober(checkpoint, load) if load else None)
        try:
            self.placement.take(sorting.take_tensors())
        except DeviceRefused as refusal:
            self.refusal = DeviceRefused(refusal.code, str(refusal))  # without the frames, which hold tensors
            sorting = Sorting(self.recorder, self._layers, checkpoint, shared, workers, in_place=False)
        self.groups = sorting.groups
        hidden = sorting.left_behind(self.placement.memory)
        plans = self.placement.plan(sorting.found, {})
        for plan in plans:
            if hidden and plan.reason is None and hidden & plan.found.storages():
                plan.reason, plan.text = Reason.OPERATION, "something outside the model holds a view or a copy of it"
        self._layers = Layers({})
        self.model._godwit = _Keep(self.placement)  # type: ignore[assignment]  # lives as long as the weights are used
        return plans

    def weights(self) -> set[int]:
        """The keys of the storages that hold something of the checkpoint."""
        return {key for key, s in self.recorder.storages.items() if len(s.parts) or s.root} | set(self.placement.areas)

    def beneath(self, module: str) -> list[Root]:
        """The checkpoint tensors that were loaded into a module or its children."""
        prefix = f"{module}." if module else ""
        return [root for s in self.recorder.storages.values() if s.name.startswith(prefix) and s.name for root in s.roots]

    def first_bytes(self, names: Collection[str] | None = None) -> Iterator[tuple[torch.Tensor, list[int]]]:
        """The live storages that were made of these checkpoint tensors, each with the offsets at which their parts begin."""
        keys = self.recorder.storages if names is None else {key for name in names for key in self.recorder.roots[name].storages}
        for key in keys:
            known = self.recorder.storages[key]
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
