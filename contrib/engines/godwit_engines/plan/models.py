"""One loaded model of a worker, the target or a draft model, and the ways by which it takes a new version."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from typing import Any

import godwit
import torch
from torch.multiprocessing.reductions import StorageWeakRef

from .fast_path import FastPath, find_fast_paths
from ..trace.forms import split
from ..trace.comparing import differing
from ..trace.groups import Group, Load, Pairs, Untrusted, batches, load_groups, loaded, remade
from .host_copies import HostCopies
from ..trace.lineage import Found, Reason
from .loading import Watched
from .placement import Plan
from ..base.reachable import is_on_gpu, key_of, may_be_weights, memory_of, name_of, own_modules, tensors_of
from ..base.unfilled import Filling

__all__ = ["Model", "Reload", "in_order_of_reload"]

Reload = Callable[[Iterable[tuple[str, torch.Tensor]]], None]
"""The engine's own way to load a whole checkpoint into a model that is serving."""


class Model:
    def __init__(self, watched: Watched, checkpoint: Mapping[str, torch.Tensor], load: Load, reload: Reload) -> None:
        self.watched, self.module, self.checkpoint = watched, watched.model, checkpoint
        self._engine_load, self._reload, self._is_ready = load, reload, False
        self._names = set(checkpoint)
        self.plans: dict[str, Plan] = {}
        """By checkpoint tensor. Those of `groups` have the reason why they are not patched in place."""
        self.groups: list[Group] = []
        self.copies: HostCopies | None = None
        self.fast_paths: dict[Group, FastPath] = {}
        self.recoded: set[Group] = set()
        """The groups that took their fast paths in the last preparation."""
        self.stale: set[str] = set()
        """Tensors of which the engine may keep a copy that nothing updates."""
        self.in_pause = ""
        """The reason, if any, why no group can be prepared before the pause."""
        self.unprepared: list[Group] = []
        """The groups that the version which was prepared last changes, but that have to be loaded in its pause."""
        self._computed: list[tuple[StorageWeakRef, Callable[[], torch.Tensor]]] = []
        self.doubted: dict[str, StorageWeakRef] = {}
        self._beneath = functools.cache(watched.beneath)
        self._due: set[Group] = set()
        self._parameters: list[torch.Tensor] = []
        self._unverified: Mapping[str, torch.Tensor] = {}

    def _load(self, weights: list[tuple[str, torch.Tensor]], only: torch.nn.Module) -> None:
        """Probing and the self-test compare whole results, with the parts that the loader leaves unfilled."""
        is_whole = self.watched.whole_modules.issuperset(name for name, _ in only.named_modules())
        with nullcontext() if self._is_ready or is_whole else Filling():
            self._engine_load(weights, only)

    # --- setting up ---

    def keep_up_to_date(self, tensor: torch.Tensor, compute: Callable[[], torch.Tensor]) -> None:
        """After each update, `compute` gives the bytes of the tensor's storage."""
        self._computed.append((StorageWeakRef(tensor.untyped_storage()), compute))
        self.watched.caches.ignore([tensor])

    def doubt(self, name: str, tensor: torch.Tensor, module: str, weights: set[int]) -> None:
        """The tensor may come from these storages, or from any weights of its module or of the nearest above that has some."""
        while not (roots := self._beneath(module)) and module:
            module = module.rpartition(".")[0]
        storages = self.watched.record
        self.stale.update(root.found.name for some in (roots, *(storages[key].roots for key in weights & storages.keys()))
                          for root in some)
        self.doubted[name] = StorageWeakRef(tensor.untyped_storage())
        self.watched.caches.ignore([tensor])

    def from_weights(self) -> set[int]:
        """The keys of the storages that an update has to change."""
        return self.watched.weights() | self.watched.loaded_from_weights | {storage.cdata for storage, _ in self._computed}

    def verified_by_daemon(self) -> set[int]:
        """The keys of the twins' storages that are patched in place. The self-test leaves them to the daemon's fingerprint."""
        areas = self.watched.placement.areas
        return set() if self.stale else {key_of(areas[key].bytes) for key in self.watched.carried & areas.keys()}

    def copies_of_weights(self) -> Iterator[tuple[str, torch.Tensor, list[int]]]:
        """The live storages that a reload has to write, each with a name and with the offsets at which their parts begin."""
        storages = self.watched.record
        keys = {key_of(area.bytes): key for key, area in self.watched.placement.areas.items() if key in storages}
        for memory, offsets in self.watched.first_bytes():
            known = storages[keys.get(key_of(memory), key_of(memory))]
            yield known.name or min(root.found.name for root in known.roots), memory, offsets
        yield from ((name, data, [0]) for name, storage in self.doubted.items() if (data := memory_of(storage)) is not None)

    def share(self, others: Sequence[Model], workers: int) -> None:
        """Gives the daemon the weights that it can patch, and sorts the others into groups for the loader."""
        plans = self.watched.plan(self.checkpoint, [m.watched for m in others], workers, self._load)
        self.plans = {p.found.name: p for p in plans}
        self.groups = self.watched.groups
        on_gpu = any(map(is_on_gpu, self.module.parameters()))
        if self.watched.refusal or (on_gpu and not self.watched.placement.areas):
            self.in_pause = "Godwit's kernels are not in use on this GPU"
        roots = self.watched.roots
        # Unless all of its names are the checkpoint's, the engine renames tensors, and those that it left out may well be used.
        if len(roots) < len(self._names) and roots.keys() <= self._names:
            for name in self._names - roots.keys():
                self.plans[name] = Plan(Found(name, "", (), 0), Reason.UNUSED, "")

    def share_copies(self, copies: godwit.Engine) -> None:
        """Gives the daemon host copies of the groups' tensors, and finds the fast paths from those to the loader's results."""
        roots = self.watched.roots
        self.copies = HostCopies(copies, (root for group in self.groups for root in sorted(
            (roots[name] for name in sorted(group.names)), key=lambda root: (len(root.found.shape) > 1, root.place))), self.checkpoint,
            self.watched.kept)
        self.fast_paths = find_fast_paths(filter(self.can_prepare, self.groups), self.copies, self._load)

    def share_nothing(self, why: str) -> None:
        self.plans = {name: Plan(Found(name, "", (), 0), Reason.OPERATION, why) for name in self.checkpoint}

    def leave_to_disk(self, names: Iterable[str], why: str) -> None:
        """These tensors, and their groups, are then only updated by the engine's own reload."""
        if not (names := set(names)):
            return
        names.update(name for group in self.groups if names.intersection(group.names) for name in group.names)
        self.groups = [group for group in self.groups if not names.intersection(group.names)]
        for name in names & self.plans.keys():
            self.plans[name] = replace(self.plans[name], reason=Reason.OPERATION, text=why)

    def groups_to_test(self) -> list[Group]:
        """A twin's group needs no self-test if its fast path has reproduced all of its results from the host copies."""
        return [group for group in self.groups if not (group.original and group in self.fast_paths)]

    def by_loader(self) -> set[str]:
        return {name for group in self.groups for name in group.names}

    def by_disk(self) -> dict[str, str]:
        """The tensors that need a reload from disk, each with the reason."""
        by_loader = self.by_loader()
        return {name: p.text for name, p in self.plans.items() if p.reason not in (None, Reason.UNUSED) and name not in by_loader}

    def ready(self) -> None:
        """Ends the setting up, and lets go of the checkpoint's files and of all that only the setting up needed."""
        self._unverified = self.checkpoint if self.watched.carried else {}
        self.checkpoint, self._is_ready = {}, True
        no_windows: list[Any] = []
        for plan in self.plans.values():
            plan.windows = plan.widened = no_windows
        self.watched.forget_record()
        self._accept()

    def verify(self, is_recognised: bool) -> str:
        """Ends the doubt about the map that was carried over to twins. Returns why it is wrong, or "".

        If the daemon does not recognise the weights, either they are of no version that it knows, or the map is wrong. Only the
        checkpoint that they were loaded from can tell."""
        checkpoint, self._unverified = self._unverified, {}
        if is_recognised or not checkpoint:
            return ""
        recorded = self.watched.recorder.roots
        founds = sorted((p.found for name, p in self.plans.items() if p.reason is None and name not in recorded), key=lambda f: f.name)
        try:  # One layer at a time, since a streamed checkpoint keeps only a few shards.
            wrong = next(filter(None, (differing(some, checkpoint, self.watched.placement.memory)
                                       for _, some in itertools.groupby(founds, lambda f: split(f.name)[0]))), None)
        except Exception as error:
            return f"the daemon does not recognise the weights, and comparing them with the checkpoint raised {type(error).__name__}"
        return f"{min(wrong)} is not loaded as it is in other layers" if wrong else ""

    def _accept(self, modules: Iterable[str] | None = None) -> None:
        self.watched.caches.accept(modules)
        self._parameters = [p for p in self.module.parameters() if not p.is_inference()]

    # --- updating ---

    def can_prepare(self, group: Group) -> bool:
        """A captured group has no bytes to compare, and workers do not prepare in step with each other."""
        return not (self.in_pause or group.captured or group.exchanged)

    @contextmanager
    def staged(self, groups: Sequence[Group]) -> Iterator[Pairs]:
        """Runs the loader on the staged values of these groups. The model keeps what it computes with, its caches too."""
        copies = self.copies
        assert copies is not None
        values = {name: value for group in groups for name, value in copies.staged(group.names).items()}
        caches = self.watched.caches.find(modules=[name for group in groups for name in group.modules])
        for cache in caches:
            cache.swap()
        try:
            with remade(groups, lambda name: copies.tensor(name, values.pop(name)), self._load) as pairs:
                yield pairs
        finally:
            for cache in reversed(caches):
                cache.swap()

    def updated(self, wrote: godwit.Wrote = godwit.Wrote.UNPREPARED, exchange: bool = True) -> int:
        """A commit is over. What is derived from the weights and was not prepared follows here. Returns the bytes loaded."""
        self.watched.caches.drop()
        torch.autograd.graph.increment_version(self._parameters)  # some caches are keyed by how often a parameter was written
        due, self._due = self._due, set()
        for group, path in self.fast_paths.items() if due or wrote != godwit.Wrote.NOTHING else ():
            path.note_written(not due and wrote == godwit.Wrote.PREPARED and group in self.recoded)
        due.update({godwit.Wrote.PREPARED: self.unprepared, godwit.Wrote.UNPREPARED: self.groups}.get(wrote, ()))
        size = sum(map(self.load, batches(group for group in self.groups if (exchange if group.exchanged else group in due))))
        return size + self.refresh()

    def refresh(self) -> int:
        """Computes what warm-up has derived from the weights again, in the memory that CUDA graphs read. Returns its bytes."""
        with torch.inference_mode():
            return sum(len(data.copy_(compute())) for storage, compute in self._computed if (data := memory_of(storage)) is not None)

    def _source(self, alter: Callable[[torch.Tensor], torch.Tensor]) -> Callable[[str], torch.Tensor]:
        copies = self.copies
        assert copies is not None
        return lambda name: copies.tensor(name, alter(copies.values(name)))

    def rehearse(self, groups: Sequence[Group], alter: Callable[[torch.Tensor], torch.Tensor]) -> None:
        """Runs the loader on other values than those of the host copies, and drops the results, which thus need no filling."""
        with loaded(groups, self._source(alter), self._engine_load):
            pass

    def load(self, groups: Sequence[Group], zeros: bool = False) -> int:
        """Has the engine's loader take these groups from the host copies, or (for a test) zeros. Returns the bytes of the results."""
        size = load_groups(groups, self._source(torch.zeros_like if zeros else torch.detach), self._load)
        if replaced := [name for group in groups if group.captured for name in group.modules]:
            self._accept(replaced)
        return size

    def write(self, checkpoint: Mapping[str, torch.Tensor]) -> None:
        """Takes a whole version the way that patches come, without the engine's reload. `updated` must follow."""
        assert self.copies is not None
        if extra := checkpoint.keys() - self._names:
            raise Untrusted(f"the new version has a tensor that the engine was not started with: {min(extra)}")
        for name, plan in self.plans.items():
            root = self.watched.roots.get(name)
            if root and plan.reason is not Reason.UNUSED and (
                    name not in checkpoint or (checkpoint[name].dtype, checkpoint[name].shape) != (root.dtype, root.found.shape)):
                raise Untrusted(f"in the new version, {name} is missing or has a different dtype or shape")
        for name, plan in self.plans.items():
            if plan.reason is None:
                self.watched.placement.write(plan.found, checkpoint[name])
        self.copies.fill(checkpoint)
        self._due.update(self.groups)

    def reload(self, checkpoint: Mapping[str, torch.Tensor]) -> None:
        """Takes a whole version by the engine's own reload, which has to leave the shared weights where they are."""
        self.watched.caches.drop()
        shared, wanted = self._shared(), self.watched.roots
        names = [*wanted, *(name for name in filter(self.watched.is_given, checkpoint) if name not in self._names)]
        with torch.no_grad(), nullcontext() if self._is_ready else Filling():
            self._reload((name, checkpoint[name]) for name in names)
        if moved := shared - self._shared():
            raise Untrusted(f"the reload moves {min(moved)[0]} to a different address")
        if self.copies:
            self.copies.fill(checkpoint)
        self.fast_paths, self.recoded = {group: path for group, path in self.fast_paths.items() if not path.has_moved()}, set()
        for path in self.fast_paths.values():
            path.note_written(False)
        self._accept()

    def _shared(self) -> set[tuple[str, int]]:
        """The addresses that the daemon writes to, and those on a GPU, which CUDA graphs may read."""
        return {(name_of(name, path), t.data_ptr()) for name, module in own_modules(self.module).items()
                for path, t in tensors_of(module).items()
                if key_of(t) in self.watched.placement.areas or (is_on_gpu(t) and may_be_weights(t))}


def in_order_of_reload(models: Sequence[Model]) -> Sequence[Model]:
    """The target comes last. A draft that has taken over the target's embedding would otherwise load its own over that.

    The self-test cannot see this while the two are equal, as they are when training begins."""
    return models[::-1]
