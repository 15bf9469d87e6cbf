"""The fixed forward pass of the self-test, and whether the engine still computes what it did."""

from __future__ import annotations

import itertools
import logging
import traceback
from collections.abc import Callable

import torch

from ..trace.groups import is_out_of_memory

__all__ = ["Passes"]

log = logging.getLogger("godwit")

_PASSES = 4
"""The forward pass is run so many times, to see by how much its results differ when the weights do not."""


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


class Passes:
    """Workers that compute together have to make the same calls."""

    def __init__(self, forward: Callable[[], torch.Tensor | None]) -> None:
        self._forward = forward
        self._expected: list[torch.Tensor] = []
        self._trace = ""
        self.failure = ""
        """The reason, if any, why the passes show nothing."""
        self.ran_out = False
        """Memory has run out since this was last reset."""

    def run(self, count: int = _PASSES) -> list[torch.Tensor]:
        """A stage of a pipeline may have no results. What the engine has not compiled for such a pass runs eagerly."""
        try:
            with torch.compiler.set_stance("eager_on_recompile"):
                return [out.detach().cpu().double().clone() for _ in range(count) if (out := self._forward()) is not None]
        except Exception as error:  # The engine's dummy run is not part of its interface, and may raise anything.
            self.ran_out |= is_out_of_memory(error)
            self._trace = traceback.format_exc()
            self.failure = f"the self-test cannot run a forward pass ({type(error).__name__})"
            return []

    def find_expected(self) -> None:
        self.failure = self._trace = ""
        self._expected = self.run()
        # Sums in another order differ in their last bits. A pass that differs by far more depends on more than the weights.
        if not all((out - self._expected[0]).norm() <= out.norm() / 8 and out.isfinite().all() for out in self._expected):
            self.failure = "the engine's dummy forward pass does not give a repeatable result"
        elif not all(out.any() for out in self._expected):
            self.failure = "the engine's dummy forward pass gives only zeros"
        if self.failure:
            log.warning("godwit: the self-test compares tensors only, since %s\n%s", self.failure, self._trace)

    def have_results(self) -> bool:
        return bool(self._expected) and not self.failure

    def are_as_expected(self) -> bool:
        return _agree(self._expected, self.run())
