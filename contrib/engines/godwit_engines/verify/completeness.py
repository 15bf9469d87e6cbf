"""Checks, with all workers, that the engine has loaded every weight that it needs. The rules are in verify/ignored.py."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from math import prod

import numpy as np
import torch

from .costs import fit
from ..trace.forms import describe
from .ignored import Evidence, Gap, Need, Stored, family_of, find_lacking, find_needs, pattern_of
from .neutral import is_arbitrary
from .tally import Tally
from ..trace.checkpoint import bytes_in
from ..plan.hosts import Setup
from ..plan.models import Model
from ..base.reachable import key_of, tensors_of
from ..trace.recorder import DTYPES
from .verdicts import Trust, Verdict

__all__ = ["IGNORES", "LACKS", "why_incomplete", "why_incomplete_unwatched"]

log = logging.getLogger("godwit")

IGNORES = "The engine ignores weights that it needs"
LACKS = "The checkpoint lacks weights that the engine needs"
_PATTERNS_LOGGED = 50


def _used_by(model: Model) -> Iterator[str]:
    """A tensor is used if its values have gone anywhere, so that a way which the recorder cannot follow is no alarm."""
    watched, roots = model.watched, model.watched.roots
    yield from (name for name, root in roots.items() if root.storages or root.found.reason or root.key in watched.storages)
    if not roots.keys() <= model.checkpoint.keys():  # The engine renames tensors, and those that seem left out may well be used.
        yield from model.checkpoint.keys() - roots.keys()


def _ignored_by_all(setup: Setup, given: Iterable[str], used: Collection[str]) -> list[str]:
    """The workers exchange a bit for each name, because a large model has hundreds of thousands."""
    names = sorted(given)
    masks = setup.gather(np.packbits([name in used for name in names]).tobytes())
    if len(set(map(len, masks))) > 1:  # Its hosts have loaded different models, which the daemons refuse.
        return []
    anywhere = np.unpackbits(np.bitwise_or.reduce([np.frombuffer(mask, np.uint8) for mask in masks]))
    return [name for name, is_used in zip(names, anywhere, strict=False) if not is_used]


def _modules_filled_otherwise(model: Model, models: Sequence[Model]) -> set[str]:
    """The modules that have given up their first parameters for weights which were not loaded into those.

    A draft model takes its target's embedding, a head is tied after loading, and a layer that is quantised as it is loaded starts
    without memory."""
    watched = model.watched
    first = {name: set[str]() for name in watched.modules()}
    for parameter in watched.first_parameters:
        roots = watched.record[parameter.key].roots
        first.setdefault(parameter.module, set()).update(root.found.name for root in roots)
    found = watched.unexplained_modules() & {parameter.module for parameter in watched.first_parameters if parameter.is_meta}
    for name, module in watched.modules().items():
        keys = [key_of(tensor) for path, tensor in tensors_of(module).items() if path[0] == "_parameters"]
        known = (storage for each in models for key in keys if (storage := each.watched.record.get(key)))
        if any(storage.root or any(root.found.name not in first[name] for root in storage.roots) for storage in known):
            found.add(name)
    return found


def _evidence_of(model: Model, models: Sequence[Model]) -> Evidence:
    watched, evidence = model.watched, Evidence()
    watched.forget_removed()
    present, replaced = watched.modules(), _modules_filled_otherwise(model, models)
    evidence.filled |= replaced
    for parameter in watched.first_parameters:
        storage = watched.record[parameter.key]
        if storage.roots:
            evidence.filled.add(parameter.module)
        for root in storage.roots:
            evidence.note_source(parameter.module, root.found.name, root.found.dtype)
        missing = prod(parameter.shape) - storage.loaded_bytes // parameter.width
        if missing > 0 and parameter.module in present and parameter.module not in replaced:
            families = frozenset(family_of(root.found.name, root.found.dtype) for root in storage.roots)
            evidence.gaps.append(Gap(parameter.name, parameter.shape, missing, families,
                                     is_arbitrary(present[parameter.module], parameter.name, missing, not families)))
    return evidence


def _stored(checkpoint: Mapping[str, torch.Tensor], name: str) -> Stored:
    dtype, shape = describe(checkpoint, name)
    return Stored(name, shape, DTYPES.get(dtype, ""))


def _bits(model: Model, name: str) -> memoryview:
    kept = model.watched.kept.get(name)
    return bytes_in(model.checkpoint, name) if kept is None else memoryview(kept)


def _untrusted(needs: Iterable[Need], trust: Trust) -> dict[str, str]:
    """For each tensor, the first place that lacks it."""
    places: dict[str, str] = {}
    for need in needs:
        for name in need.tensors:
            places.setdefault(name, need.place)
    return {name: place for name, place in places.items() if not trust(name)}


def _notice(places: Mapping[str, str], checkpoint: Mapping[str, torch.Tensor]) -> str:
    sizes = {name: dtype.itemsize * prod(shape) for name in sorted(places) for dtype, shape in [describe(checkpoint, name)]}
    patterns: dict[str, int] = {}
    for name, size in sizes.items():
        patterns[pattern_of(name)] = patterns.get(pattern_of(name), 0) + size
    largest_first = sorted(patterns, key=patterns.__getitem__, reverse=True)
    for pattern in largest_first[:_PATTERNS_LOGGED]:
        log.error("godwit: the engine ignores %s (%d bytes)", pattern, patterns[pattern])
    largest = max(sizes, key=sizes.__getitem__)
    count = f"{len(sizes)} tensor{'s' * (len(sizes) > 1)} with {sum(sizes.values()):,} bytes"
    return fit([f"{IGNORES}, {count}: {', '.join(largest_first)}", f"The largest belongs in {places[largest]}"],
               f"Serve a format whose names this engine knows. {Verdict('', largest).option()}")


def _why_lacking(setup: Setup, target: Evidence, trust: Trust) -> str:
    """Only the target model counts, because a draft model's weights do not change what is generated."""
    found = setup.gather(find_lacking(target))
    lacking = {name for inside, _ in found for name in inside} | set.intersection(*(set(around) for _, around in found))
    if not (names := sorted(name for name in lacking if not trust(name))):
        return ""
    return fit([f"{LACKS}, so these would keep arbitrary values: {', '.join(dict.fromkeys(map(pattern_of, names)))}",
                f"The first is {names[0]}"],
               f"Publish a checkpoint that matches its config.json. {Verdict('', names[0]).option()}")


def _judge(setup: Setup, checkpoint: Mapping[str, torch.Tensor], is_given: Callable[[str], bool] | None, used_here: Collection[str],
           evidence: Sequence[Evidence], bits: Callable[[str], memoryview], trust: Trust) -> str:
    """`is_given` and the first of `evidence` are the target model's. It cannot ignore a tensor that its loader is not given."""
    places = dict[str, str]()
    if names := _ignored_by_all(setup, filter(is_given, checkpoint), used_here):
        ignored = {name: _stored(checkpoint, name) for name in names}
        used = checkpoint.keys() - ignored.keys()
        for each in evidence:
            places |= _untrusted(find_needs(each, ignored, used, bits, len(setup.hosts), is_draft=each is not evidence[0]), trust)
    places = {name: place for theirs in reversed(setup.gather(places)) for name, place in theirs.items()}
    return _notice(places, checkpoint) if places else _why_lacking(setup, evidence[0], trust)


def why_incomplete(setup: Setup, models: Sequence[Model], trust: Trust) -> str:
    """Returns the notice, which is the same for all workers, or "". They call it together, when all models are loaded."""
    if not models:
        return ""
    return _judge(setup, models[0].checkpoint, models[0].watched.is_given, {name for model in models for name in _used_by(model)},
                  [_evidence_of(model, models) for model in models], partial(_bits, models[0]), trust)


def why_incomplete_unwatched(setup: Setup, checkpoint: Mapping[str, torch.Tensor], tallies: Sequence[Tally], trust: Trust) -> str:
    """The same for an unwatched start."""
    if not tallies:
        return ""
    return _judge(setup, checkpoint, tallies[0].is_given, {name for tally in tallies for name in tally.used(checkpoint)},
                  [tally.evidence() for tally in tallies], partial(bytes_in, checkpoint), trust)
