"""Judges the tensors that have appeared on a model, or were written, while the engine warmed up.

Only those that were computed from weights matter. A tensor is harmless if

- it was seen to be made of constants;
- every forward pass writes it;
- nothing shows that it comes from weights, and it belongs to a compiled graph or to several layers, as a communicator does; or
- it was not seen to be made or seems never to have been written, and the forward pass does not need its contents.

Only the second of these holds for a tensor that a kernel has made of weights (trace/launches.py).

The others are dropped at each update, so that their layers make them again. A CUDA graph would go on reading the old memory, so
there they are computed again in place, by the operations that were seen. What neither way can keep up to date is in doubt.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import torch
from torch import nn

from ..plan.hosts import Setup
from ..plan.models import Model
from ..trace.origins import Hidden, Origin, Recipe, Watch
from .passes import Passes
from ..base.reachable import Path, bytes_of, digest, is_compiled, key_of, layers_of, may_be_weights, name_of, tensors_in, tensors_of
from ..base.unfilled import checksum
from ..base.unloaded import SMALL_BYTES
from .verdicts import PASSED, Trust, Verdict

__all__ = ["Derived", "UseGraphs"]

UseGraphs = Callable[[bool], None]
"""Makes an engine stop replaying the CUDA graphs that it has captured, or start again."""


@dataclass(eq=False)
class _Suspect:
    model: Model
    module: str
    owner: nn.Module
    layer: nn.Module
    path: Path
    tensor: torch.Tensor
    origin: Origin | None
    is_remote: bool = False
    """It belongs to a compiled graph or to several layers."""
    kernel_weights: set[int] = field(default_factory=set)
    """The keys of the weights, if any, of which a kernel has made it."""
    recipe: Recipe | None = None
    """It gives the tensor's present contents."""

    @property
    def name(self) -> str:
        return name_of(self.module, self.path)

    def memory(self) -> torch.Tensor:
        return bytes_of(self.tensor.untyped_storage())

    def doubt(self) -> None:
        weights = self.kernel_weights | (Recipe(self.origin).weights if self.origin else set())
        self.model.doubt(self.name, self.tensor, self.module, weights)

    def seems_unwritten(self) -> bool:
        """It may also have been given memory that already held the same result."""
        origin = self.origin
        return bool(origin and origin.writes == 1 and origin.unfilled is not None and origin.unfilled == checksum(self.tensor))

    def is_seen_from_weights(self) -> bool:
        return self.origin is not None and self.origin.is_seen_from_weights()


@contextmanager
def _cleared(suspects: Sequence[_Suspect]) -> Iterator[None]:
    saved = [suspect.memory().to("cpu", copy=True) for suspect in suspects]
    try:
        for suspect in suspects:
            suspect.memory().zero_()
        yield
    finally:
        for suspect, data in zip(suspects, saved, strict=True):
            suspect.memory().copy_(data)


class Derived:
    """All workers that compute together call `judge` together."""

    def __init__(self, models: Sequence[Model], setup: Setup, watch: Watch, passes: Passes, trust: Trust) -> None:
        self._models, self._setup, self._watch, self._passes, self._trust = models, setup, watch, passes, trust
        self._weights = {key for model in models for key in model.watched.loaded_from_weights}
        self._was_watched = watch.has_run
        self.without_graphs = PASSED
        """The tensor, if any, for whose sake the engine no longer uses its CUDA graphs."""

    def judge(self, use_graphs: UseGraphs | None) -> Verdict:
        """Returns a tensor that is in doubt. The models know of all of them, and of those that they have to compute again."""
        has_graphs = self._any(self._watch.has_captured or (self._setup.on_gpu and not self._was_watched))
        verdict = self._keep_up_to_date(self._find_derived(), has_graphs, use_graphs)
        for model in self._models if self.without_graphs or not has_graphs else ():  # A graph may use whatever is there.
            model.watched.caches.drop(self._weights)
        return verdict

    def doubt_all(self, verdict: Verdict) -> Verdict:
        """Instead of `judge`, without any forward pass."""
        for suspect in self._suspects().values():
            if self._may_matter(suspect):
                suspect.doubt()
        return verdict

    def _keep_up_to_date(self, derived: list[_Suspect], has_graphs: bool, use_graphs: UseGraphs | None) -> Verdict:
        if not self._any(derived) or (not has_graphs and not self._try_dropping(derived)):
            return PASSED
        for suspect in derived:
            if suspect.recipe:
                suspect.model.keep_up_to_date(suspect.tensor, self._again(suspect.recipe))
        rest = [suspect for suspect in derived if not suspect.recipe]
        if not (names := [name for some in self._setup.gather([suspect.name for suspect in rest]) for name in some]):
            return PASSED
        verdict = Verdict(f"{names[0]} is made during warm-up, may come from weights, and cannot be made again in place", names[0])
        if not has_graphs or not self._any(not use_graphs):
            switch = use_graphs if has_graphs and use_graphs else lambda _: None
            switch(False)
            if not (name := self._try_dropping(rest)):
                self.without_graphs = verdict if has_graphs else PASSED
                return PASSED
            switch(True)
            verdict = Verdict(f"{name} is made during warm-up, may come from weights, and cannot be made again", name)
        for suspect in rest:
            suspect.doubt()
        return verdict

    def _any(self, value: object) -> bool:
        return any(self._setup.gather(bool(value)))

    def _again(self, recipe: Recipe) -> Callable[[], torch.Tensor]:
        places = [model.watched.placement for model in self._models]
        return lambda: recipe.run(lambda key: next((place.memory(key) for place in places if key in place.areas), None))

    def _suspects(self) -> dict[int, _Suspect]:
        """By the key of the storage."""
        suspects: dict[int, _Suspect] = {}
        layers: dict[int, set[tuple[Model, str]]] = {}
        new, compiled = set[int](), set[int]()
        for model in self._models:
            layer_of, modules = layers_of(model.module), model.watched.modules()
            for name, module in modules.items():
                tensors = tensors_of(module)
                reached = set(map(key_of, tensors.values()))
                for attribute, value in model.watched.caches.new_values(name):
                    inside = tensors_in(value)
                    held = [t for t in inside if may_be_weights(t) or self._watch.is_written_unseen(t)]
                    new.update(map(key_of, held))
                    compiled.update(map(key_of, inside) if inside and is_compiled(value) else ())
                    tensors |= {(attribute, number): t for number, t in enumerate(held) if key_of(t) not in reached}
                for path, tensor in tensors.items():
                    if (key := key_of(tensor)) and key not in self._weights and tensor.numel():
                        if key not in suspects or len(path) < len(suspects[key].path):
                            suspects[key] = _Suspect(model, name, module, modules.get(layer_of.get(name, name), module), path, tensor,
                                                     self._watch.origins.get(key))
                        layers.setdefault(key, set()).update([(model, layer_of[name])] if name in layer_of else ())
        by_kernels = self._watch.derived_by_kernels()
        for key, suspect in suspects.items():
            suspect.kernel_weights = set() if key in compiled else by_kernels.get(key, set())
            suspect.is_remote = key in compiled or (key not in by_kernels and (key not in new or len(layers[key]) > 1))
        return {key: suspect for key, suspect in suspects.items()
                if key in new or key in by_kernels or (suspect.origin and suspect.origin.from_weights)}

    def _may_matter(self, suspect: _Suspect) -> bool:
        origin = suspect.origin
        if self._trust(suspect.name):
            return False
        if suspect.kernel_weights or (origin and origin.from_weights and (origin.last or origin.is_seen_from_weights())):
            return True
        return not suspect.is_remote and (not origin or origin.hidden > Hidden.NOTHING or self._may_hold_numbers(suspect))

    def _is_inspected(self, suspect: _Suspect) -> bool:
        """Whether the engine has made Python numbers of the weights of its layer, on which any branch or factor may depend."""
        inspected = self._watch.inspected()
        return bool(inspected) and any(key_of(t) in inspected for inner in suspect.layer.modules() for t in tensors_of(inner).values())

    def _may_hold_numbers(self, suspect: _Suspect) -> bool:
        return self._is_inspected(suspect) and (suspect.tensor.nbytes <= SMALL_BYTES or bool(suspect.memory().any()))

    def _find_recipe(self, suspect: _Suspect) -> None:
        if not (suspect.origin and suspect.origin.last):
            return
        recipe = Recipe(suspect.origin)
        if recipe.has_unknown_input or recipe.weights & self._watch.inspected() or (
                self._is_inspected(suspect) if suspect.origin.from_weights else self._may_hold_numbers(suspect)):
            return
        with suppress(Exception):  # The operations are the engine's, and may also run out of memory.
            if torch.equal(self._again(recipe)(), suspect.memory()):
                suspect.recipe = recipe

    def _find_derived(self) -> list[_Suspect]:
        """Tells the models' caches which tensors are harmless, and returns the others."""
        suspects, left = self._suspects(), list[_Suspect]()
        if self._any(any(map(self._may_matter, suspects.values()))):
            suspects, left = self._not_written_by_each_pass()
            for suspect in left:
                self._find_recipe(suspect)
            seen = [each for each in left if each.recipe and each.origin and each.origin.from_weights]
            unseen = [each for each in left if not each.recipe and (each.is_seen_from_weights() or not each.is_remote)]
            left = seen + self._needed(unseen)
        for model in self._models:
            model.watched.caches.ignore(suspect.tensor for suspect in set(suspects.values()) - set(left))
        return left

    def _not_written_by_each_pass(self) -> tuple[dict[int, _Suspect], list[_Suspect]]:
        def state(suspect: _Suspect) -> tuple[int, bytes]:
            """Weights may share a storage with scratch memory, so for them other contents prove nothing."""
            contents = b"" if suspect.is_seen_from_weights() else digest(suspect.tensor)
            return suspect.origin.overwrites if suspect.origin else 0, contents

        with self._watch.running():
            self._passes.run(1)
        earlier = self._suspects()  # They stay alive, so that no new storage gets the key of one of them.
        before = {key: state(suspect) for key, suspect in earlier.items() if self._may_matter(suspect)}
        with self._watch.running():
            self._passes.run(1)
        now = self._suspects()
        for model in self._models:
            model.watched.caches.ignore_attributes(now.keys() - earlier.keys())
        return now, [now[key] for key in before if key in now and state(now[key]) == before[key]]

    def _needed(self, suspects: list[_Suspect]) -> list[_Suspect]:
        """A kernel may write the same values in every pass, which shows only if they were cleared before."""
        cleared = [suspect for suspect in suspects if not suspect.is_remote]
        if not self._any(cleared):
            return suspects
        self._passes.find_expected()
        has_results = self._passes.have_results()
        wanted = {suspect: digest(suspect.tensor) for suspect in cleared if suspect.is_seen_from_weights()}
        with _cleared(cleared):
            self._passes.run(1)
            written = [suspect for suspect in cleared if suspect.memory().any()
                       and (suspect not in wanted or digest(suspect.tensor) == wanted[suspect])]
        unwritten = [each for each in cleared if each.seems_unwritten()]
        foreign = [each for each in cleared if self._was_watched and has_results and each.model is self._models[0]
                   and not (each.origin and each.origin.writes)]
        harmless: set[_Suspect] = set()
        # The same attribute of all layers is tried together.
        candidates = {*written, *(each for each in (*unwritten, *foreign) if not each.kernel_weights)}
        for path in sorted({path for some in self._setup.gather({repr(each.path) for each in candidates}) for path in some}):
            with _cleared(some := [each for each in candidates if repr(each.path) == path]):
                if self._passes.are_as_expected() or not has_results:
                    harmless.update(some)
        return [suspect for suspect in suspects if suspect not in harmless]

    def _try_dropping(self, suspects: list[_Suspect]) -> str:
        """Drops them for good if a forward pass makes all of them again. Otherwise it returns the name of one."""
        self._passes.find_expected()
        caches = [cache for model in self._models for cache in model.watched.caches.find(self._weights)]
        wanted = [digest(suspect.tensor) for suspect in suspects]
        with _cleared([suspect for suspect in suspects if not suspect.is_remote]):
            for cache in caches:
                cache.swap()
            same = self._passes.are_as_expected() and not self._passes.failure
            missing = [suspect.name for suspect, value in zip(suspects, wanted, strict=True)
                       if (now := tensors_of(suspect.owner).get(suspect.path)) is None or digest(now) != value
                       or (suspect.is_remote and now is suspect.tensor)]
        names = self._setup.gather(missing or [suspect.name for suspect in suspects if not same])
        if name := next((name for some in names for name in some), ""):
            for cache in reversed(caches):  # Several modules may reach one holder.
                cache.swap()
        return name
