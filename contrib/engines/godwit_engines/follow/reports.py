"""Every notice of a worker that follows versions. `godwit health` shows them, and `godwit serve` acts on them."""

from __future__ import annotations

import logging
import math
import textwrap
import time
from collections.abc import Iterator
from contextlib import contextmanager

import godwit

from ..base.notices import Notices
from ..trace.groups import Untrusted, is_out_of_memory

__all__ = ["ASLEEP", "Reports"]

log = logging.getLogger("godwit")

ASLEEP = ("The engine was told to release its weights, so they are no longer known. Restart it to make it follow versions again, "
          "and do not put it to sleep.")
_UNDRIVEN_S = 20
"""A worker that no scheduler has taken over, and that is not asked for a turn for this long, reports that nothing drives it."""


class Reports:
    def __init__(self, socket: str) -> None:
        self.why_stopped = ""
        self._why_left = self._no_memory = self._undriven = ""
        self._last_turn = time.monotonic()
        self._notices = Notices(socket, self._renew)

    def close(self) -> None:
        self._notices.close()

    # --- The engine serves. ---

    def fallback(self, text: str, lacks_hook: bool) -> None:
        self._notices.set(godwit.Notice.HOOK_MISSING if lacks_hook else godwit.Notice.FALLBACK, text)

    def cost(self, text: str) -> None:
        self._notices.set(godwit.Notice.COST, text)

    # --- It serves, but takes no versions. ---

    def left(self, why: str) -> None:
        self._why_left, self._no_memory, self._undriven = why, "", ""
        self._renew()

    def no_memory(self, why: str) -> None:
        """An empty reason withdraws the notice."""
        self._no_memory = why and (f"The engine keeps its version, because it has too little free memory to prepare the next ({why}). "
                                   "Restart it with less of the GPU for its KV cache.")

    def expect_turns(self, complaint: str) -> None:
        self._undriven, self._last_turn = complaint, time.monotonic()

    @contextmanager
    def busy(self) -> Iterator[None]:
        """A worker that is in a turn, however long, is not waiting for one."""
        self._last_turn = math.inf
        try:
            yield
        finally:
            self._last_turn = time.monotonic()

    def _renew(self) -> None:
        undriven = self._undriven if time.monotonic() - self._last_turn > _UNDRIVEN_S else ""
        self._notices.set(godwit.Notice.NOT_FOLLOWING, self._why_left or ("" if self.why_stopped else undriven))
        self._notices.set(godwit.Notice.NO_MEMORY, "" if self.why_stopped else self._no_memory)

    # --- It has stopped until it is restarted. ---

    def stopped(self, text: str, code: godwit.Notice = godwit.Notice.STOPPED) -> None:
        """The first reason stays, since any other follows from it."""
        if not self.why_stopped:
            self.why_stopped = text
            self._notices.set(code, text)

    def incomplete(self, text: str) -> None:
        self.stopped(text, godwit.Notice.INCOMPLETE)

    def unlike_twin(self, why: str, is_remembered: bool) -> None:
        remedy = "Restart the engine once" if is_remembered else "Set GODWIT_CACHE to a writable directory and restart the engine"
        self.stopped(f"{remedy}, so that Godwit records every layer as it loads, because {why[:340]}.")

    def self_test_raised(self, error: BaseException) -> None:
        """`godwit serve` may see this before the engine ends, and then knows no other cause."""
        self.stopped(f"The self-test has ended the engine ({textwrap.shorten(_describe(error), 200)}). Restart the engine.")

    def cannot_load(self, version: object, error: BaseException) -> None:
        if not isinstance(error, Untrusted):
            log.error("godwit: the engine's loader has failed", exc_info=error)
        self.stopped(f"The engine cannot load version {version}: {_describe(error)[:340]}. Restart it from the daemon's CURRENT "
                     "checkpoint" + (", with less of the GPU for its KV cache." if is_out_of_memory(error) else "."),
                     godwit.Notice.CANNOT_LOAD)

    def lost_worker(self, error: BaseException) -> None:
        """There is no notice, because it would hide that of the worker which has the cause."""
        self.why_stopped = self.why_stopped or f"The engine has lost a worker ({_describe(error)})."

    def fault(self, error: BaseException) -> None:
        has_remedy = isinstance(error, godwit.GodwitError) and error.code == godwit.DEVICE_FAILED
        self.stopped(str(error) if has_remedy else f"The engine cannot follow versions ({_describe(error)[:340]}). Restart it.")


def _describe(error: BaseException) -> str:
    return str(error) if isinstance(error, Untrusted) else f"{type(error).__name__}: {error}"
