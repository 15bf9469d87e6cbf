"""Sorts a loaded model's checkpoint tensors into those that are patched in place and the groups that go through the loader."""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import torch
from torch import nn

from ..trace.comparing import differing
from ..base.geometry import Unclear
from ..trace.groups import Group
from ..trace.lineage import NAN_TEST, Found, Reason, Root, roots_of
from .placement import windows_of
from .probing import Prober
from ..base.reachable import Path, bytes_of, is_on_gpu, key_of, name_of, tensors_of
from ..trace.recorder import Recorder
from ..base.unloaded import Unloaded

__all__ = ["TABLE", "Layers", "Sorting"]

TABLE = "the engine keeps it in host memory, and it is too large for a second copy"
_TABLE_BYTES = 1 << 30
_REGISTERS = ("_parameters", "_buffers")
_WINDOWS_MAX = 4096
"""The daemon takes so many windows of one tensor over all workers."""


@dataclass
class Layers:
    """What was noted about a model's modules while it was loaded."""

    modules: dict[str, tuple[nn.Module, Unloaded]]
    first_owners: dict[int, set[str]] = field(default_factory=dict)
    """For each storage, the modules that had it as a parameter or a buffer before loading."""
    removed: set[str] = field(default_factory=set)
    """Modules that the engine has taken out of the model since."""
    unexplained: set[tuple[str, Path]] = field(default_factory=set)
    """Tensors that appeared during loading by a way that torch does not show, such as a Triton kernel."""


def _alive(recorder: Recorder, keys: Iterable[int], expected: Container[int] = ()) -> set[int]:
    """A collection takes seconds, so it is only made if garbage may be what keeps a storage alive."""
    keys = {key for key in keys if recorder.storages[key].get() is not None}
    if any(key not in expected for key in keys):
        gc.collect()
    return {key for key in keys if recorder.storages[key].get() is not None}


class Sorting:
    """`shared`: the storages of the worker's other models. A draft model gives up its own embedding for its target's.

    `in_place`: whether any tensor may be patched in place. `prober` finds those that can be although they are in a group."""

    def __init__(self, recorder: Recorder, layers: Layers, checkpoint: Mapping[str, torch.Tensor],
                 shared: Collection[int], workers: int, in_place: bool = True, prober: Prober | None = None) -> None:
        self._in_place = in_place
        self._recorder, self._layers, self._windows_max = recorder, layers, _WINDOWS_MAX // workers
        self._tensors = {name: tensors_of(module) for name, (module, _) in layers.modules.items()}
        self._given_up = layers.removed | {name for name, tensors in self._tensors.items() for path, t in tensors.items()
                                           if path[0] == "_parameters" and key_of(t) in shared}
        self._owners = self._find_owners()
        self.live = _alive(recorder, (key for key, s in recorder.storages.items() if not s.root and len(s.parts)), self._owners)
        self._on_host = {key for key in self.live if (s := recorder.storages[key].get()) is not None and not is_on_gpu(s)}
        for key in self.live:
            recorder.storages[key].target = True
        self.found = recorder.found()
        self._found = {recorder.roots[f.name]: f for f in self.found}
        for root, f in self._found.items():
            self._judge(root, f, checkpoint)
        changed = differing((f for f in self.found if f.reason is None and 0 not in f.shape), checkpoint, self._memory)
        for f in (f for f in self.found if f.name in changed):
            f.reason, f.text = Reason.VALUES, "its values are changed after loading"
        self._unused: dict[str, list[Root]] = defaultdict(list)
        for root in (root for root, f in self._found.items() if f.reason is Reason.UNUSED and not (root.seen and root.storages)):
            self._unused[root.found.name.rpartition(".")[0]].append(root)
        for module, path in layers.unexplained:
            self._suspect(module, path)
        self.groups = [group for group in self._grow_groups()
                       if self._can_be_loaded(group, checkpoint) and not self._leave_table(group)]
        for group in self.groups:
            if prober and in_place and not group.captured and not group.exchanged:
                self._keep_rearranged(group, prober, checkpoint)
        self.groups = [group for group in self.groups if group.names]
        self.found = list(self._found.values())
        self.patched = {key for f in self.found if f.reason is None for key, _ in (*f.copies, *f.widened, *f.rearranged)}
        for group in self.groups:
            group.kept = {(name, path) for name in group.modules for path, t in self._tensors[name].items()
                          if key_of(t) in self.patched}
            group.results -= group.kept

    def take_tensors(self) -> list[torch.Tensor]:
        """All views of the storages that are patched in place. This object holds no tensor afterwards."""
        keys = self.patched
        tensors, self._tensors = self._tensors, {}
        out = [t for module in tensors.values() for t in module.values() if key_of(t) in keys]
        # A copy that no module reaches can be patched where it lies on a GPU. On a CPU it cannot be moved.
        hidden = [self._recorder.storages[key].get() for key in keys - self._owners.keys()]
        return out + [bytes_of(storage) for storage in hidden if storage is not None and is_on_gpu(storage)]

    def left_behind(self, memory: Callable[[int], torch.Tensor | None]) -> set[int]:
        """The storages of those tensors that are still in use, but are not the memory that the daemon writes."""
        return _alive(self._recorder, (key for key in self.patched if (new := memory(key)) is None or key_of(new) != key))

    # --- one tensor ---

    def _find_owners(self) -> dict[int, set[str]]:
        """A storage belongs to the modules that register it, or else to those that are nearest to it."""
        nearest: dict[int, tuple[int, set[str]]] = {}
        for name, tensors in self._tensors.items():
            for path, tensor in tensors.items():
                distance = 0 if len(path) == 2 and path[0] in _REGISTERS else len(path)
                best, names = nearest.get(key_of(tensor), (distance, set()))
                if distance <= best:
                    nearest[key_of(tensor)] = (distance, names | {name} if distance == best else {name})
        return {key: names for key, (_, names) in nearest.items()}

    def _has_host_copy(self, root: Root) -> bool:
        """Whether the model is on a GPU, and some of the tensor is not."""
        return len(self._on_host) < len(self.live) and not self._on_host.isdisjoint(root.storages)

    def _memory(self, key: int) -> torch.Tensor | None:
        storage = self._recorder.storages[key].get()
        return None if storage is None else bytes_of(storage)

    def _judge(self, root: Root, found: Found, checkpoint: Mapping[str, torch.Tensor]) -> None:
        first = self._given_up and {name for key in root.storages for name in self._layers.first_owners.get(key, ())}
        if first and first <= self._given_up and not root.storages & self.live:
            found.reason, found.text = Reason.UNUSED, ""
        elif root.key in self._owners:
            found.reason, found.text = Reason.OPERATION, ("the model uses the tensor that was passed to the loader, "
                                                          "without copying it")
        elif found.reason is not None or 0 in found.shape:
            return
        elif not self._in_place:
            found.reason, found.text = Reason.OPERATION, "Godwit does not use this GPU"
        elif self.live.isdisjoint(found.storages()):
            found.reason, found.text = Reason.OPERATION, "the memory that it was loaded into has been freed"
        elif self._has_host_copy(root):
            found.reason, found.text = Reason.OPERATION, "the model is on a GPU, and has a copy of it in host memory"
        elif found.name not in checkpoint:
            found.reason, found.text = Reason.OPERATION, "the checkpoint has no tensor of this name"
        else:
            try:
                if len(windows_of(found, self.live)) > self._windows_max:
                    raise Unclear(f"mapping it needs more than {self._windows_max} windows")
            except Unclear as error:
                found.reason, found.text = Reason.OPERATION, str(error)

    def _roots_beneath(self, module: str) -> Iterator[Root]:
        for key, names in self._layers.first_owners.items():
            if any(not module or name == module or name.startswith(f"{module}.") for name in names):
                yield from self._recorder.storages[key].roots

    def _suspect(self, module: str, path: Path) -> None:
        for found in (self._found[root] for root in self._roots_beneath(module)):
            if found.reason is None and module in self._tensors:
                found.reason, found.text = Reason.OPERATION, f"{name_of(module, path)} may be derived from it"

    # --- groups ---

    def _grow_groups(self) -> Iterator[Group]:
        """Tensors, storages and modules are nodes of a graph, and a group is all that can be reached from an opaque tensor."""
        storages = self._recorder.storages
        if not (seeds := [root for root, found in self._found.items() if found.reason and found.reason is not Reason.UNUSED]):
            return iter(())
        edges: dict[Root | int | str, set[Root | int | str]] = defaultdict(set)
        for root, found in self._found.items():
            if found.reason is not Reason.UNUSED:
                edges[root] |= {key for key in (*root.storages, root.key) if key in self._owners or key in self._layers.first_owners}
                for key in edges[root]:
                    edges[key].add(root)
        for key in [node for node in edges if isinstance(node, int)]:
            first = self._layers.first_owners.get(key, set())
            for name in (first | self._owners.get(key, set())) - self._given_up:
                edges[key].add(name)
                # A parameter that was only filled, such as a router's bias beside its experts, stays in place.
                if storages[key].read or name not in first or key not in self.live:
                    edges[name].add(key)
        # A module with its own view of a storage must get the new memory too, or the loader would write served weights through it.
        for name, (_, unloaded) in self._layers.modules.items():
            for key in unloaded.views() & edges.keys() if name not in self._given_up else ():
                edges[key].add(name)
        for name, _ in self._layers.unexplained:
            for root in self._roots_beneath(name) if name in self._tensors else ():
                edges[name].add(root)
                edges[root].add(name)
        groups: list[set[Root | int | str]] = []
        group_of: dict[Root | int | str, set[Root | int | str]] = {}
        for seed in seeds:
            members: set[Root | int | str] = set()
            todo: list[Root | int | str] = [] if seed in group_of else [seed]
            while todo:
                if (node := todo.pop()) not in members:
                    members.add(node)
                    todo += edges[node]
                    if (earlier := group_of.get(node)) and earlier is not members:
                        todo += earlier
                        earlier.clear()
                    group_of[node] = members
            groups.append(members)
        order = {root: number for number, root in enumerate(self._found)}
        return (self._group(members, order) for members in groups if members)

    def _group(self, members: set[Root | int | str], order: dict[Root, int]) -> Group:
        roots = sorted((node for node in members if isinstance(node, Root)), key=order.__getitem__)
        keys = {node for node in members if isinstance(node, int)}
        cause = next(f for f in map(self._found.__getitem__, roots) if f.reason is not None)
        group = Group(names=[root.found.name for root in roots], size=sum(root.size for root in roots), fresh=keys,
                      captured=any(root.captured for root in roots), exchanged=any(root.exchanged for root in roots),
                      why=f"{cause.name}: {cause.text}")
        group.unused = {root.found.name: (root.found.shape, root.dtype) for name in group.names
                        for root in self._unused.get(name.rpartition(".")[0], ())}
        for found in (self._found[root] for root in roots if self._found[root].reason is None):
            found.reason, found.text = Reason.OPERATION, f"the loader processes it together with {cause.name}"
        for name in (name for name in self._tensors if name in members):
            module, unloaded = group.modules[name] = self._layers.modules[name]
            # A default that the loader has filled in, such as a KV-cache scale, has to read "not loaded" again.
            defaults = {key for key in map(key_of, self._tensors[name].values()) if name in self._layers.first_owners.get(key, ())
                        and self._recorder.storages[key].written and not self._recorder.storages[key].roots}
            group.fresh = group.fresh | unloaded.replaced(module) | defaults
            group.results |= {(name, path) for path, t in self._tensors[name].items()
                              if (key_of(t) in keys and t.numel()) or (name, path) in self._layers.unexplained}
        return group

    def _keep_rearranged(self, group: Group, prober: Prober, checkpoint: Mapping[str, torch.Tensor]) -> None:
        """Takes the tensors out of a group whose bits the loader only moves. It gets zeros in their place from then on."""
        roots = [self._recorder.roots[name] for name in group.names]
        candidates = {root.found.name for root in roots
                      if self._found[root].reason is not Reason.VALUES and not self._has_host_copy(root)}
        kept = {}
        for name, windows in prober.rearranged(group, roots, candidates).items():
            root = self._recorder.roots[name]
            kept[root] = Found(name, root.found.dtype, root.found.shape, root.found.width,
                               rearranged=[(self._recorder.target(name, tensor), window) for tensor, window in windows])
        keys = {key for found in kept.values() for key in found.storages()}
        # The recorder's word counts too, because a probe shows only what some values do. A test for NaN has only one answer if the
        # loader refuses the other, which the prober has confirmed for the tested tensors that it keeps.
        seen = {(key, root) for key in self.live & {key for root in roots for key in root.storages}
                for part in self._recorder.storages[key].parts for root in roots_of([part])
                if not (part.why == NAN_TEST and root.tested_for_nan and root in kept)}
        if any((key in keys) != (root in kept) for key, root in seen) or any(
                len(found.rearranged) > self._windows_max for found in kept.values()) or differing(
                kept.values(), checkpoint, self._memory):
            return
        for root, found in kept.items():
            self._found[root] = found
            if found.name not in prober.left_out:
                group.unused[found.name] = (found.shape, root.dtype)
        group.names = [root.found.name for root in roots if root not in kept]

    def _leave_table(self, group: Group) -> bool:
        """A model on a GPU may keep a huge table in host memory, as DeepSeek-V4.1 does in vLLM. A host copy would double that."""
        roots = [self._recorder.roots[name] for name in group.names]
        is_table = any(root.size >= _TABLE_BYTES and self._has_host_copy(root) and self.live & root.storages <= self._on_host
                       for root in roots)
        for found in (self._found[root] for root in roots if is_table):
            found.reason, found.text = Reason.OPERATION, TABLE
        return is_table

    def _can_be_loaded(self, group: Group, checkpoint: Mapping[str, torch.Tensor]) -> bool:
        """The loader's results can only be put where a module shows them."""
        roots = [self._recorder.roots[name] for name in group.names]
        hidden = any(key in self.live and key not in self._owners for root in roots for key in root.storages)
        on_gpu = any(is_on_gpu(t) for name in group.modules for t in self._tensors[name].values())
        return bool(group.modules) and not hidden and not (group.captured and on_gpu) and all(n in checkpoint for n in group.names)
