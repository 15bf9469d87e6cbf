"""Decides whether an updated engine equals a fresh start.

Each engine is examined after one request and again after others. A tensor that differs between the two is scratch memory, and is
ignored, as are 64-bit indices and addresses. The walk also covers the variables of Python modules, which the plugin cannot see. If
any other tensor differs from the fresh start's, a second fresh start decides:

    The tensor is                                     The fresh starts agree   They do not
    a parameter                                       wrong                    undecided
    made by loading, and changed by the update        wrong                    undecided
    made by loading, and not changed by the update    undecided                ignored
    made in warm-up, and changed by the update        undecided                ignored
    made in warm-up, and not changed by the update    listed, but passes       ignored

If the log probabilities differ, every tensor on which the fresh starts agree counts as wrong. On a GPU, where each start tunes its
own kernels, a difference of less than a quarter of the change's effect is only undecided. A stale value passes only if it has no
effect on the requests beyond the kernels' spread, and is in the last row, is also written by requests, is a Python number, or is
held by compiled code alone. The KV cache's scales are left as they are. A parameter whose padding the loader does not fill may be
called wrong.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass, field

Answer = list[tuple[int, float]]
"""The tokens of a prompt and of its greedy continuation, each with its log probability."""
Round = list[Answer]


@dataclass
class Observation:
    """Tensors have their rank in their names. `rounds` has the answers to the same requests, which were sent several times."""

    rounds: list[Round]
    digests: dict[str, str]
    parameters: set[str] = field(default_factory=set)
    scratch: set[str] = field(default_factory=set)
    """The tensors that requests alone change."""
    after_load: dict[str, str] = field(default_factory=dict)


def _distance(a: Round, b: Round) -> float:
    """The mean difference of the log probabilities. Two continuations are compared up to the first token in which they differ."""
    gaps = []
    for one, other in zip(a, b, strict=True):
        for (token, p), (other_token, q) in zip(one, other, strict=False):
            gaps.append(abs(p - q))
            if token != other_token:
                break
    mean = sum(gaps) / len(gaps)
    return mean if math.isfinite(mean) else math.inf


def compare_log_probabilities(before: Observation, after: Observation, fresh: list[Observation]) -> dict[str, float]:
    """The spread is the largest distance between rounds on the same weights, before the update or in the fresh starts."""
    stock = [each for start in fresh for each in start.rounds]
    pairs = (pair for rounds in (before.rounds, stock) for pair in itertools.combinations(rounds, 2))
    return {"effect": min(_distance(a, b) for a in before.rounds for b in stock),
            "difference": min(_distance(a, b) for a in after.rounds for b in stock),
            "spread": max(_distance(a, b) for a, b in pairs)}


def sort_tensors(before: Observation, after: Observation, fresh: list[Observation], answers_differ: bool) -> dict[str, list[str]]:
    """Sorts the names by result. With only one fresh start, "wrong", "undecided" and "unused" call for a second one."""
    first, last = fresh[0], fresh[-1]
    scratch = before.scratch.union(after.scratch, *(start.scratch for start in fresh))
    held = set(after.digests.values())
    results: dict[str, list[str]] = {kind: [] for kind in ("equal", "wrong", "undecided", "unused", "ignored")}
    for name, expected in first.digests.items():
        got, is_parameter = after.digests.get(name), name in first.parameters
        is_repeatable, was_updated = last.digests.get(name) == expected, before.digests.get(name) != got
        is_loaded = last.digests.get(name) == last.after_load.get(name) != "zeros"
        if "unreadable" in (got, expected):
            kind = "undecided" if is_parameter else "ignored"
        elif got == expected:
            kind = "equal"
        elif name in scratch or (got is None and (expected in held or not is_parameter)):
            kind = "ignored"
        elif is_repeatable:
            kind = ("wrong" if is_parameter or answers_differ or (is_loaded and was_updated) else
                    "undecided" if is_loaded or was_updated else "unused")
        else:
            kind = "undecided" if is_parameter or (is_loaded and was_updated) else "ignored"
        results[kind].append(name)
    results["wrong"].sort(key=lambda name: last.digests.get(name) != last.after_load.get(name))
    return results
