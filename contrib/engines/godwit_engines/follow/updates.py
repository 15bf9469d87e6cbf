"""The work that a new version causes in a worker's models. The state machine (machine.py) decides when each part is done."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Sequence

import godwit
import torch

from ..base.start_files import lock_checkpoints
from ..plan.models import Model, in_order_of_reload
from ..plan.remainders import Remainders
from ..trace.checkpoint import Checkpoint
from ..trace.groups import Untrusted
from ..verify import costs
from .events import Work
from .preparation import Preparation
from .reports import Reports

__all__ = ["Updates", "wait_for_device"]

log = logging.getLogger("godwit")


def wait_for_device() -> None:
    if torch.cuda.is_initialized():
        torch.cuda.synchronize()


class Updates:
    """`copies` is the connection for the host copies. `after_update` renews what the engine derives outside these models."""

    def __init__(self, models: Sequence[Model], copies: godwit.Engine, reports: Reports, after_update: Callable[[], None]) -> None:
        self._models, self._copies, self._reports, self._after_update = models, copies, reports, after_update
        self.remainders: Remainders | None = None
        self.no_reload = ""
        """The reason, if any, why the engine's reload is not safe."""
        self.usual_cost = ""
        self.staged_bytes = self.pause_bytes = 0
        """What the last update changed in the host copies; and what its pause wrote to them and to the loader's results."""
        self.staging_s = 0.0
        """The time that staging has taken from serving. The daemon does not say when it begins, so it counts from the last update."""
        self.recoding_s = 0.0
        """For how long the recoding threads have held the interpreter lock."""
        self._preparation: Preparation | None = None
        self._is_first = True

    @property
    def prepares(self) -> bool:
        return any(model.groups for model in self._models)

    # --- before the pause ---

    def begin_preparation(self) -> None:
        self._preparation = Preparation(self._copies, self._models)

    def prepare(self) -> Work:
        assert self._preparation is not None
        has_more = self._preparation.step()
        self.recoding_s += self._preparation.take_locked_seconds()
        if has_more:
            return Work.IN_BACKGROUND if self._preparation.in_background else Work.BETWEEN_STEPS
        self._reports.no_memory(self._preparation.out_of_memory)
        self._preparation = None
        return Work.NONE

    def report_progress(self) -> None:
        assert self._preparation is not None
        self._preparation.report_progress()

    # --- in the pause ---

    def load(self, directory: str) -> None:
        """Takes a whole version. `update` follows once the daemon has verified it."""
        lock = lock_checkpoints(os.path.join(os.path.dirname(directory), "CURRENT"))
        try:
            if self.no_reload and (not self._models or any(model.by_disk() for model in self._models)):
                raise Untrusted(f"the version needs a reload, which is not safe: {self.no_reload}")
            checkpoint = Checkpoint(directory)
            for model in in_order_of_reload(self._models):
                (model.reload if model.by_disk() else model.write)(checkpoint)
            if self.remainders:
                self.remainders.fill(checkpoint)
        finally:
            lock.close()

    def update(self, exchanges: bool) -> None:
        wrote, self.staged_bytes, prepared = self._copies.take_written() if self.prepares else (godwit.Wrote.NOTHING, 0, 0)
        loaded = self._derive(wrote, exchanges)
        self.pause_bytes = self.staged_bytes + prepared + loaded
        if self.pause_bytes:
            log.info("godwit: the pause wrote %d bytes of host copies and %d prepared bytes, and loaded %d", self.staged_bytes,
                     prepared, loaded)
        self._reports.no_memory("")
        self._reports.cost(costs.after_update(self.usual_cost, self._models, None if self._is_first else wrote))
        self._copies.stalled(self.staging_s)
        self.staging_s, self._is_first = 0, False

    def exchange(self) -> None:
        began = time.monotonic()
        self.pause_bytes += self._derive(godwit.Wrote.NOTHING, True)
        self._copies.stalled(time.monotonic() - began)

    def _derive(self, wrote: godwit.Wrote, exchanges: bool) -> int:
        loaded = sum(model.updated(wrote, exchanges) for model in self._models)
        self._after_update()
        wait_for_device()
        return loaded
