"""Says what the routes that were chosen take from serving, for the notice that `godwit serve`, `health` and `try` show."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from math import prod

import godwit

from ..trace.groups import Group
from ..plan.hosts import Setup
from ..trace.lineage import Reason
from ..plan.models import Model

__all__ = ["after_update", "fit", "list_costs"]

log = logging.getLogger("godwit")

_NOTICE_BYTES = 511


def fit(sentences: Sequence[str], end: str = "") -> str:
    """Shortens the longest sentences until the daemon takes all of them and `end`. The engine's log gets them whole."""
    for sentence in sentences:
        log.info("godwit: %s.", sentence)
    for limit in range(_NOTICE_BYTES, 0, -1):
        text = " ".join([*(f"{s}." if len(s) <= limit else f"{s[:limit]}..." for s in sentences), end]).strip()
        if len(text.encode(errors="replace")) <= _NOTICE_BYTES:
            break
    return text


def _when_loaded(setup: Setup, model: Model, group: Group) -> str:
    if model.can_prepare(group):
        return "only if their fast path fails" if group in model.fast_paths else "between steps, which takes time from serving"
    if group.exchanged:
        return "inside every pause, because the workers exchange values as they " + (
            f"quantise to {setup.quantisation}" if setup.quantisation else "load")
    return f"inside the pause, because {model.in_pause or 'a library holds them'}"


def _made_into_numbers(model: Model) -> Iterator[str]:
    """The scalars that the loader has read, and whose own modules keep a Python number that it has set."""
    for group in model.groups:
        keeping = {name for name, (_, unloaded) in group.modules.items() if unloaded.has_new_number()}
        for name in group.names if keeping and not group.captured else ():
            plan, parameter = model.plans[name], model.watched.roots[name].place[0]
            is_kept = not parameter or parameter.rpartition(".")[0] in keeping
            if is_kept and plan.reason is Reason.VALUES and prod(plan.found.shape) == 1:
                yield name


def list_costs(setup: Setup, models: Sequence[Model], restarts_for_tables: bool = False) -> list[str]:
    """All workers call it together and get the same sentences, since a daemon keeps one notice for all of them."""
    sizes, largest, total = Counter[str](), dict[str, tuple[int, str]](), 0
    for model in models:
        roots = model.watched.roots
        total += sum(root.size for root in roots.values() if root.storages)
        for group in model.groups:
            when = _when_loaded(setup, model, group)
            each = [roots[name].size for name in group.names]
            sizes[when] += sum(each)
            largest[when] = max(largest.get(when, (0, "")), *zip(each, group.names, strict=True))
    costs = {path: f"The draft model {path} keeps its own weights, which do not follow versions" for path in setup.other_models}
    if setup.lost:
        costs["hooks"] = setup.lost
    if numbers := [name for model in models for name in _made_into_numbers(model)]:
        costs["numbers"] = (f"The engine needs a restart for a version that changes {min(numbers)}"
                            + f" or any of {len(numbers) - 1} more scalars" * (len(numbers) > 1))
    if restarts_for_tables and (tables := [name for model in models for name in model.by_disk()]):
        costs["tables"] = f"The engine needs a restart for a version that changes a table in its host memory, such as {min(tables)}"
    if setup.options.get("recompute"):
        costs["recompute"] = 'With "recompute", running requests wait for a new KV cache after each update'
    for when, size in sizes.items():
        costs[when] = (f"{100 * size / max(total, size, 1):.3g} % of the weights go through the engine's loader {when} "
                       f"(the largest is {largest[when][1]})")
    return list({key: text for each in reversed(setup.gather(costs)) for key, text in each.items()}.values())


def after_update(usual: str, models: Sequence[Model], wrote: godwit.Wrote | None = None) -> str:
    """Adds to the usual notice if the last preparation has left work to the pause or to the loader."""
    if any(model.can_prepare(group) for model in models
           for group in (model.groups if wrote == godwit.Wrote.UNPREPARED else model.unprepared)):
        more = "A part of the last version was loaded inside the pause, because it changed too many bytes or could not be prepared"
    elif slow := [group.names[0] for model in models if wrote == godwit.Wrote.PREPARED for group in model.groups
                  if group in model.fast_paths and model.can_prepare(group) and group not in model.recoded]:
        more = f"The last version did not take the fast path for {slow[0]}" + f" and {len(slow) - 1} more" * (len(slow) > 1)
    else:
        return usual
    return fit([more, usual.removesuffix(".")])
