"""Tests of the loader route and the reload route, which the daemon's fingerprints do not cover. They run before the engine serves.

Each test loads the current version again, and compares the model's weights and a fixed forward pass with what they were. That
alone would pass a loader that skips a derived tensor, so a byte of each such tensor is spoilt first: the loader has to repair it.

Workers that compute together must run the same forward passes, so they agree on each test before it and on its result after it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any

import godwit
import torch
from torch.multiprocessing.reductions import StorageWeakRef

from ..trace.groups import Group, Untrusted, batches, is_out_of_memory
from ..plan.models import Model, in_order_of_reload
from .passes import Passes
from ..plan.placement import DeviceRefused
from ..base.reachable import bytes_of, digest, key_of, memory_of, name_of, own_modules, tensors_of
from .verdicts import FORWARD, GPU, PASSED, LostWorker, Memory, Trust, Verdict

__all__ = ["SelfTest"]

log = logging.getLogger("godwit")

_NO_MEMORY = Verdict("there is too little free memory for the self-test; give less of the GPU to the engine's KV cache")
_RAN_OUT = Verdict("the engine ran out of memory in the middle of it; give less of the GPU to the engine's KV cache")
_OTHER_RESULT = Verdict("it changes the result of a forward pass", FORWARD)


def _other_values(values: torch.Tensor) -> torch.Tensor:
    """Weights that any loader accepts if it accepts these. Short tensors of integers, such as shapes, stay as they are."""
    if values.numel() > 16:
        values = values.reshape(-1).view(torch.uint8).roll(values.element_size()).view(values.dtype).view(values.shape)
    return (values.float() / 2).to(values.dtype) if values.is_floating_point() else values


def _spoil(memory: torch.Tensor, offsets: list[int]) -> None:
    memory[torch.tensor(offsets, device=memory.device)] ^= 1


class SelfTest:
    """`gather` gives the values of all workers that compute together."""

    def __init__(self, models: Sequence[Model], passes: Passes, gather: Callable[[Any], list[Any]], memory: Memory,
                 trust: Trust) -> None:
        self._models, self._passes, self._gather, self._memory, self._trust = models, passes, gather, memory, trust
        self._before: dict[tuple[int, str], bytes] = {}
        self._marks: list[tuple[str, StorageWeakRef, list[int], torch.Tensor]] = []
        """The bytes of each storage that the reload has to repair, as they were before any damage."""
        self._in_pause = PASSED
        self._is_midway = self._has_forward = False
        self.damage = PASSED
        """A test has changed what the engine computes, so it must not serve. A reload that passes its test repairs that."""
        self.is_remembered = True
        """Whether the next start will know of every failure."""

    def loader(self) -> Verdict:
        whole = any(self._gather(any(model.watched.refusal for model in self._models)))
        verdict = self._test("loader for all tensors" if whole else "loader", any(model.groups for model in self._models),
                             self._load_groups)
        for model in self._models:
            model.in_pause = model.in_pause or self._in_pause.why
        return verdict

    def reload(self) -> Verdict:
        way = " ".join(["reload", *sorted(name for model in self._models for name in model.doubted)])
        return self._test(way, bool(self.damage) or any(model.by_disk() for model in self._models), self._reload)

    def caches(self) -> str:
        """Tensors that appeared during warm-up must come back, with the same result, after they have been dropped."""
        weights = {key for model in self._models for key in model.watched.weights()}
        found, why = [(model, cache) for model in self._models for cache in model.watched.caches.find(weights)], ""
        if not any(self._gather(bool(found))):
            return ""
        self._passes.find_expected()
        for _, cache in found:
            cache.swap()
        same = self._passes.are_as_expected() and not self._passes.failure
        again = {str(cache) for model in self._models for cache in model.watched.caches.find(weights)}
        for model, cache in found:  # On a GPU, captured graphs would go on reading the old tensor.
            if not (same and str(cache) in again and all(p.is_cpu for p in model.module.parameters())):
                cache.swap()
                model.watched.caches.accept([cache.module])
                why = f"{cache} is created during warm-up and cannot be recreated"
                model.stale |= {root.found.name for root in model.watched.beneath(cache.module)}
        for model in self._models:
            model.watched.caches.drop(weights)
        return why

    def earlier_refusal(self) -> DeviceRefused | None:
        """Returns the failure of libgodwit's test of the GPU in an earlier start."""
        earlier = self._memory.recall("device")
        return DeviceRefused(godwit.DEVICE_FAILED, earlier.why) if earlier else None

    def note_refusal(self, refusal: DeviceRefused) -> None:
        """A kernel that faults takes the engine's CUDA context with it, so the next start must not run it again."""
        if refusal.code == godwit.DEVICE_FAILED and not self._memory.recall("device"):
            self._memory.remember({"device": Verdict(str(refusal), GPU)})

    def _first(self, verdict: Verdict) -> Verdict:
        """The first failure of any worker."""
        return next(filter(None, self._gather(verdict)), PASSED)

    def _test(self, way: str, needed: bool, load: Callable[[], Verdict]) -> Verdict:
        """`way` begins with "loader" or "reload", and goes on with whatever else its result depends on."""
        try:
            return self._run(way, load) if any(self._gather(needed)) else PASSED
        except LostWorker:
            raise
        except Exception as error:  # It may be a fault of the GPU, after which this process can do nothing more.
            self._memory.remember({way: Verdict(f"the {way.split()[0]}'s self-test ended the engine with {type(error).__name__}")})
            raise

    def _run(self, way: str, load: Callable[[], Verdict]) -> Verdict:
        remembered, passes = self._gather(self._memory.recall(way)), self._passes
        if any(remembered) or (None not in remembered and not self.damage):
            self._in_pause = self._memory.recall("preparation") or PASSED
            return next(filter(None, remembered), PASSED)
        passes.ran_out = self._is_midway = False
        if not self.damage:
            passes.find_expected()
            self._has_forward = not passes.failure and not self._trust(FORWARD)
            self._drop_caches()
            self._before = self._digests()
            self._marks = [(name, StorageWeakRef(data.untyped_storage()), offsets, data[offsets]) for model in self._models
                           for name, data, offsets in model.copies_of_weights() if not self._trust(name)]
        if any(self._gather(passes.ran_out)):
            return _NO_MEMORY
        # Tensors alone are enough only where the loader's results are copied back, and nothing else is replaced.
        replaces = way.startswith("reload") or any(group.captured for model in self._models for group in model.groups)
        if verdict := self._first(Verdict(passes.failure, FORWARD) if replaces and not self._trust(FORWARD) else PASSED):
            return verdict
        verdict = load()
        damage = self._first_change(strictly=replaces) or (verdict if self._is_midway else PASSED)
        verdict, damage, ran_out = self._first(verdict), self._first(damage), any(self._gather(passes.ran_out))
        if ran_out and not damage:  # That has shown nothing, and is not remembered.
            self.damage = PASSED
            return _NO_MEMORY
        failure = _RAN_OUT if ran_out else damage or verdict
        if failure:
            failure = failure._replace(why=f"the {way.split()[0]} failed the self-test: {failure.why}")
        self.damage = (self.damage or failure) if damage else PASSED
        self.is_remembered &= self._memory.remember(
            {way: failure} | ({"preparation": self._in_pause} if self._in_pause else {})) or not damage
        return failure

    def _digests(self) -> dict[tuple[int, str], bytes]:
        """At first, of the tensors that come from weights or have been constant since loading. Later, of the same names."""
        found: dict[tuple[int, str], bytes] = {}
        try:
            for number, model in enumerate(self._models):
                weights, known = model.from_weights() - model.verified_by_daemon(), dict[int, bytes]()
                captured = {name for group in model.watched.groups if group.captured for name in group.modules}
                for module_name, module in own_modules(model.module).items():
                    for path, t in tensors_of(module).items():
                        name = name_of(module_name, path)
                        # A library's handle is a new number after each load.
                        is_handle = module_name in captured and t.dtype == torch.int64 and t.numel() == 1
                        matters, constant = key_of(t) in weights or (number, name) in self._before, model.watched.constants.get(name)
                        if (matters or constant) and not (t.is_meta or is_handle or self._trust(name)):
                            known[id(t)] = value = known.get(id(t)) or digest(t)
                            if matters or value == constant:
                                found[number, name] = value
        except Exception as error:
            if not is_out_of_memory(error):
                raise
            self._passes.ran_out = True
        return found

    def _first_change(self, strictly: bool = False) -> Verdict:
        """`strictly`: a forward pass that can no longer be run counts as a change even if it has only run out of memory."""
        now = self._digests()
        name = next((name for (number, name), value in self._before.items() if now.get((number, name)) != value), "")
        same = self._passes.are_as_expected() or not self._has_forward or (self._passes.ran_out and not strictly)
        self._drop_caches()
        return Verdict(f"it changes {name}", name) if name else PASSED if same else _OTHER_RESULT

    def _explain(self, error: Exception) -> Verdict:
        self._passes.ran_out |= is_out_of_memory(error)
        return Verdict(str(error) if isinstance(error, Untrusted) else f"it raised {type(error).__name__}: {str(error)[:120]}")

    def _drop_caches(self) -> None:
        for model in self._models:
            model.watched.caches.drop()

    def _load_groups(self) -> Verdict:
        captured = [(model, [group for group in model.groups if group.captured]) for model in self._models]
        verdict = self._rehearse()
        if any(self._gather(any(groups for _, groups in captured))):
            verdict = self._load_zeros(captured) or verdict
        for model in self._models:
            for batch in batches(model.groups_to_test()):
                verdict = self._load_batch(model, batch) or verdict
        return verdict

    def _rehearse(self) -> Verdict:
        """A version is prepared while the one before it is served, so the loader must write nothing that the engine computes with."""
        batched = [(model, batch) for model in self._models
                   for batch in batches(filter(model.can_prepare, model.groups_to_test()))]
        if not any(self._gather(bool(batched))):
            return PASSED
        try:
            for model, batch in batched:
                model.rehearse(batch, _other_values)
        except Exception as error:
            self._in_pause = self._explain(error)
        changed = self._first_change()
        try:
            for model, batch in batched if changed else ():
                self._in_pause = Verdict(f"the loader cannot run beside the served weights: {changed.why}")
                model.load(batch)
        except Exception as error:
            return self._explain(error)
        return PASSED

    def _load_zeros(self, captured: list[tuple[Model, list[Group]]]) -> Verdict:
        """What a library holds cannot be spoilt or read. Other weights must at least give another result."""
        def load(zeros: bool) -> Verdict:
            try:
                for model, groups in captured:
                    for batch in batches(groups):
                        model.load(batch, zeros)
            except Exception as error:
                return self._explain(error)
            return PASSED
        verdict = load(zeros=True)
        if self._passes.are_as_expected() and self._has_forward and captured[0][1]:
            verdict = verdict or Verdict(f"the forward pass does not use its output for {captured[0][1][0].names[0]}", FORWARD)
        self._drop_caches()
        return load(zeros=False) or verdict

    def _load_batch(self, model: Model, batch: list[Group]) -> Verdict:
        """The results are first saved in host memory, so that a failure does no harm."""
        results: dict[str, torch.Tensor] = {}
        for group in batch:
            tensors = {name: tensors_of(module) for name, (module, _) in group.modules.items()}
            results |= {name_of(name, path): t for name, path in group.results if (t := tensors[name].get(path)) is not None}
        memory = {key_of(t): bytes_of(t.untyped_storage()) for t in results.values() if key_of(t)}
        offsets = {key_of(data): at for data, at in model.watched.first_bytes([n for group in batch for n in group.names])}
        saved: dict[int, torch.Tensor] = {}
        try:
            saved = {key: data.to("cpu", copy=True) for key, data in memory.items()}
            wanted = {name: digest(t) for name, t in results.items()}
            if not any(group.captured for group in batch):
                for key, data in memory.items():
                    _spoil(data, offsets.get(key, [0]))
            model.load(batch)
            return next((Verdict(f"loading the same weights again gives different values for {name}", name)
                         for name, t in sorted(results.items()) if digest(t) != wanted[name] and not self._trust(name)), PASSED)
        except Exception as error:
            log.warning("godwit: the engine's loader failed the self-test", exc_info=True)
            return self._explain(error)
        finally:
            for key, data in saved.items():
                memory[key].copy_(data)

    def _reload(self) -> Verdict:
        def spoil(storage: StorageWeakRef, offsets: list[int], wanted: torch.Tensor) -> None:
            if (data := memory_of(storage)) is not None:
                data[offsets] = wanted ^ 1

        verdict = PASSED
        try:
            for _, storage, offsets, wanted in self._marks:
                spoil(storage, offsets, wanted)
            for model in in_order_of_reload(self._models):
                model.reload(model.checkpoint)
                model.refresh()
        except Exception as error:
            log.warning("godwit: the reload failed the self-test", exc_info=True)
            verdict = self._explain(error)
            self._is_midway = not self._passes.ran_out  # vLLM refuses a reload that does not fit before it begins.
        for name, storage, offsets, wanted in self._marks:  # This finds copies that no module shows.
            if (data := memory_of(storage)) is not None and not torch.equal(data[offsets], wanted):
                verdict = verdict or Verdict(f"it leaves a stale copy in {name}", name)
                data[offsets] = wanted  # If that is its only fault, the reload has then done no harm.
        return verdict
