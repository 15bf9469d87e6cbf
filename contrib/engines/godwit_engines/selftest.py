"""Tests of every way to update a model that the daemon's fingerprints do not cover. They run before the engine serves.

Each test loads the current version again, and compares all reachable tensors and a fixed forward pass with what they were. That
alone would pass a loader that skips a derived tensor, so a byte of each such tensor is spoilt first: the loader has to repair it.

Workers that compute together must run the same forward passes, so they agree on each test before it and on its result after it.
A test during which any worker runs out of memory has shown nothing, and its result is not remembered.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import logging
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import godwit
import torch
from torch.multiprocessing.reductions import StorageWeakRef

from .groups import Group, Untrusted, batches, is_out_of_memory
from .models import Model
from .placement import DeviceRefused
from .reachable import bytes_of, digest, digests, key_of, name_of, tensors_of

__all__ = ["Damaged", "SelfTest"]

log = logging.getLogger("godwit")

_PASSES = 4
"""The forward pass is run so many times, to see by how much its results differ when the weights do not."""
_NO_MEMORY = "there is too little free memory for the self-test; give less of the GPU to the engine's KV cache"


class Damaged(Exception):
    """A test has changed what the engine computes, so the engine must not serve."""


def _agree(before: list[torch.Tensor], after: list[torch.Tensor]) -> bool:
    """Whether two series of forward passes had the same weights.

    Kernels that add with atomics give slightly different sums each time. The series may therefore be as far apart as twice the
    spread within them. Where each series repeats bit for bit, they must be equal."""
    def distance(pair: tuple[torch.Tensor, ...]) -> float:
        return float((pair[0] - pair[1]).norm())
    if not before or not after:
        return len(before) == len(after)
    spread = max(map(distance, (*itertools.combinations(before, 2), *itertools.combinations(after, 2))), default=0)
    return all(t.isfinite().all() for t in after) and min(map(distance, itertools.product(before, after))) <= 2 * spread


def _other_values(values: torch.Tensor) -> torch.Tensor:
    """Weights that any loader accepts if it accepts these. Short tensors of integers, such as shapes, stay as they are."""
    if values.numel() > 16:
        values = values.reshape(-1).view(torch.uint8).roll(values.element_size()).view(values.dtype).view(values.shape)
    return (values.float() / 2).to(values.dtype) if values.is_floating_point() else values


def _spoil(memory: torch.Tensor, offsets: list[int]) -> None:
    memory[torch.tensor(offsets, device=memory.device)] ^= 1


class SelfTest:
    """`forward` runs the fixed forward pass. `gather` gives the values of all workers that compute together."""

    def __init__(self, models: Sequence[Model], settings: str, forward: Callable[[], torch.Tensor | None],
                 gather: Callable[[Any], list[Any]]) -> None:
        self._models, self._run_forward, self._gather = models, forward, gather
        self._expected: list[torch.Tensor] = []
        self._before: dict[str, bytes] = {}
        self._no_forward, self._ran_out = "", False
        self._in_pause = ""
        self._file = _cache_directory() / f"{_identify(models, settings)}.json"

    # --- the three tests; each gives the reason why the way cannot be used, or nothing ---

    def caches(self) -> str:
        """Tensors that appeared during warm-up must come back, with the same result, after they have been dropped."""
        weights = {key for model in self._models for key in model.watched.weights()}
        found = [(model, cache) for model in self._models for cache in model.watched.caches.find(weights)]
        if not any(self._gather(bool(found))):
            return ""
        self._find_expected(drop=False)
        for _, cache in found:
            cache.swap()
        same = self._computes_the_same() and not self._no_forward
        again = {str(cache) for model in self._models for cache in model.watched.caches.find(weights)}
        on_cpu = all(p.device.type == "cpu" for model in self._models for p in model.module.parameters())
        why = ""
        for model, cache in found:
            if not (same and on_cpu and str(cache) in again):  # on a GPU, captured graphs would go on reading the old tensor
                cache.swap()
                model.watched.caches.accept([cache.module])
                why = f"{cache} is created during warm-up and cannot be recreated"
                model.stale |= {root.found.name for root in model.watched.beneath(cache.module)}
        for model in self._models:
            model.watched.caches.drop(weights)
        return why

    def loader(self) -> str:
        whole = any(self._gather(any(model.watched.refusal for model in self._models)))
        why = self._test("loader for all tensors" if whole else "loader", any(model.groups for model in self._models),
                         self._load_groups)
        for model in self._models:
            model.in_pause = model.in_pause or self._in_pause
        return why

    def reload(self) -> str:
        return self._test("reload", any(model.by_disk() for model in self._models), self._reload)

    # --- libgodwit's test of the GPU, which runs when the first weights are shared ---

    def earlier_refusal(self) -> DeviceRefused | None:
        why = self._recall().get("device")
        return DeviceRefused(godwit.DEVICE_FAILED, f"{why} (result cached in {self._file})") if why else None

    def note_refusal(self, refusal: DeviceRefused) -> None:
        """A kernel that faults takes the engine's CUDA context with it, so the next start must not run it again."""
        if refusal.code == godwit.DEVICE_FAILED and "device" not in self._recall():
            self._remember({"device": str(refusal)})

    # --- what they share ---

    def _test(self, way: str, needed: bool, load: Callable[[], str]) -> str:
        if not any(self._gather(needed)):
            return ""
        known = self._recall()
        remembered = self._gather(known.get(way))
        if None not in remembered:
            self._in_pause = known.get("preparation", "")
            why = next(filter(None, remembered), "")
            return f"{why} (result cached in {self._file})" if why else ""
        self._ran_out = False
        self._find_expected()
        self._before, usable = self._digests(), not self._no_forward
        if any(self._gather(self._ran_out)):
            return _NO_MEMORY
        # Tensors alone are enough only where the loader's results are copied back, and nothing else is replaced.
        replaces = way == "reload" or any(group.captured for model in self._models for group in model.groups)
        if why := next(filter(None, self._gather(self._no_forward if replaces else "")), ""):
            return why
        why = load()
        damage = self._first_change()
        if not self._computes_the_same() and usable and (replaces or not (self._ran_out and self._no_forward)):
            damage = damage or "it changes the result of a forward pass"
        self._drop_caches()
        results = self._gather((why, damage, self._ran_out))
        why, damage, ran_out = (next(filter(None, values), "") for values in zip(*results, strict=True))
        if ran_out and damage:
            raise Damaged("The engine ran out of memory in the middle of the self-test, so its weights may be incomplete. "
                          "Restart the engine with less of the GPU for its KV cache.")
        if ran_out:
            return _NO_MEMORY
        if way == "reload":
            damage = damage or why
        also = {"preparation": self._in_pause} if self._in_pause else {}
        kept = self._remember({way: damage} | also) if damage or not why else True
        if damage:
            remedy = ("Restart the engine; it will then avoid this way of updating weights." if kept else
                      "Set GODWIT_CACHE to a writable directory and restart the engine.")
            raise Damaged(f"{'Reloading' if way == 'reload' else 'Loading parts of'} the current version failed the "
                          f"self-test: {damage}. {remedy}")
        return why

    def _digests(self) -> dict[str, bytes]:
        """A library's handle is a new number after each load, so of such modules only the tensors of weights count."""
        groups = [group for model in self._models for group in model.watched.groups if group.captured]
        handles = {name_of(name, path) for group in groups for name, (module, _) in group.modules.items()
                   for path, t in tensors_of(module).items() if t.dtype == torch.int64 and t.numel() == 1}
        try:
            found = digests(m.module for m in self._models)
        except Exception as error:
            if not is_out_of_memory(error):
                raise
            self._ran_out, found = True, {}
        return {name: value for name, value in found.items() if name.removeprefix("the draft model's ") not in handles}

    def _first_change(self) -> str:
        now = self._digests()
        return next((f"it changes {name}" for name, value in self._before.items() if now.get(name) != value), "")

    def _explain(self, error: Exception) -> str:
        self._ran_out |= is_out_of_memory(error)
        return str(error) if isinstance(error, Untrusted) else f"the loader raised {type(error).__name__}: {str(error)[:120]}"

    def _forward(self) -> list[torch.Tensor]:
        """The results of several passes. A stage of a pipeline may have none."""
        try:
            return [out.detach().cpu().double().clone() for _ in range(_PASSES) if (out := self._run_forward()) is not None]
        except Exception as error:  # the engine's dummy run is not part of its interface, and may be anything
            self._ran_out |= is_out_of_memory(error)
            if not self._no_forward:
                log.warning("godwit: the self-test cannot run a forward pass, and compares tensors only", exc_info=True)
            self._no_forward = f"the self-test cannot run a forward pass ({type(error).__name__})"
            return []

    def _computes_the_same(self) -> bool:
        return _agree(self._expected, self._forward())

    def _find_expected(self, drop: bool = True) -> None:
        self._no_forward = ""
        self._expected = self._forward()
        # Sums in another order differ in their last bits. A pass that differs by far more depends on more than the weights.
        if not all((out - self._expected[0]).norm() <= out.norm() / 8 and out.isfinite().all() for out in self._expected):
            self._no_forward = "the engine's dummy forward pass does not give a repeatable result"
            log.warning("godwit: the self-test compares tensors only, since %s", self._no_forward)
        if drop:
            self._drop_caches()

    def _drop_caches(self) -> None:
        for model in self._models:
            model.watched.caches.drop()

    def _load_groups(self) -> str:
        captured = [(model, [group for group in model.groups if group.captured]) for model in self._models]
        why = self._rehearse()
        if any(self._gather(any(groups for _, groups in captured))):
            why = self._load_zeros(captured) or why
        for model in self._models:
            for batch in batches(model.groups):
                why = self._load_batch(model, batch) or why
        return why

    def _rehearse(self) -> str:
        """A version is prepared while the one before it is served, so the loader must write nothing that the engine computes with."""
        batched = [(model, batch) for model in self._models for batch in batches(filter(model.can_prepare, model.groups))]
        if not any(self._gather(bool(batched))):
            return ""
        try:
            for model, batch in batched:
                model.rehearse(batch, _other_values)
        except Exception as error:
            self._in_pause = self._explain(error)
        changed = self._first_change()
        if not self._computes_the_same() and not self._no_forward:
            changed = changed or "it changes the result of a forward pass"
        self._drop_caches()
        try:
            for model, batch in batched if changed else ():
                self._in_pause = f"the loader cannot run beside the served weights: {changed}"
                model.load(batch)
        except Exception as error:
            return self._explain(error)
        return ""

    def _load_zeros(self, captured: list[tuple[Model, list[Group]]]) -> str:
        """What a library holds cannot be spoilt or read. Other weights must at least give another result."""
        def load(zeros: bool) -> str:
            try:
                for model, groups in captured:
                    for batch in batches(groups):
                        model.load(batch, zeros)
            except Exception as error:
                return self._explain(error)
            return ""
        why = load(zeros=True)
        if self._computes_the_same() and captured[0][1]:
            why = why or f"the forward pass does not use the loader's output for {captured[0][1][0].names[0]}"
        self._drop_caches()
        return load(zeros=False) or why

    def _load_batch(self, model: Model, batch: list[Group]) -> str:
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
            return next((f"loading the same weights again gives different values for {name}" for name, t in sorted(results.items())
                         if digest(t) != wanted[name]), "")
        except Exception as error:
            log.warning("godwit: the engine's loader failed the self-test", exc_info=True)
            return self._explain(error)
        finally:
            for key, data in saved.items():
                memory[key].copy_(data)

    def _reload(self) -> str:
        spoilt, why = [], ""
        try:
            for model in self._models:
                for memory, offsets in model.watched.first_bytes():
                    spoilt.append((StorageWeakRef(memory.untyped_storage()), offsets, memory[offsets]))
                    _spoil(memory, offsets)
            memory = torch.empty(0)
            for model in self._models:
                model.reload(model.checkpoint)
        except Exception as error:
            log.warning("godwit: the reload failed the self-test", exc_info=True)
            why = self._explain(error)
        for ref, offsets, wanted in spoilt:  # this finds copies that no module shows
            storage = torch.UntypedStorage._new_with_weak_ptr(ref.cdata)
            if storage is not None and not torch.equal(bytes_of(storage)[offsets], wanted):
                why = why or "it leaves a stale copy of some weights"
                bytes_of(storage)[offsets] = wanted  # a reload that was refused for want of memory has then done no harm
        return why

    # --- remembering ---

    def _recall(self) -> dict[str, str]:
        try:
            return {str(way): str(why) for way, why in json.loads(self._file.read_text()).items()}
        except (OSError, ValueError, AttributeError):
            return {}

    def _remember(self, results: dict[str, str]) -> bool:
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            draft = self._file.with_suffix(f".{os.getpid()}")
            draft.write_text(json.dumps(self._recall() | results))
            draft.replace(self._file)
        except OSError as error:
            log.warning("godwit: cannot cache the result of the self-test: %s", error)
            return False
        return True


def _cache_directory() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(os.environ.get("GODWIT_CACHE") or Path(base, "godwit"))


def _identify(models: Sequence[Model], settings: str) -> str:
    """A result holds for one build of the engine and of this package, one model, and one set of settings."""
    classes = {type(part) for model in models for module in model.module.modules()
               for part in (module, getattr(module, "quant_method", None))}
    files = {getattr(sys.modules.get(kind.__module__), "__file__", None) for kind in classes}
    out = hashlib.sha256(f"{torch.__version__} {settings} {sorted(kind.__name__ for kind in classes)}".encode())
    for path in sorted({*map(str, Path(__file__).parent.glob("*.py")), *filter(None, files)}):
        out.update(Path(path).read_bytes() if os.path.isfile(path) else b"")
    for model in models:
        out.update(repr(sorted((name, r.found.dtype, r.found.shape) for name, r in model.watched.recorder.roots.items())).encode())
    return out.hexdigest()[:32]
