"""Turns between an engine's computing and the daemon's writing, without torch.

A `Rank` is a worker's side: it listens to the daemon, and says what it wants. The `Follower` is the engine's: while any rank wants
it stopped it is stopped, and it goes on when all ranks have the same version.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

import godwit

__all__ = ["Control", "Follower", "Rank", "Turn"]

log = logging.getLogger("godwit")

KEPT_CACHE = "godwit-kept-"
"""Marks the gate's name for a prefix cache that is to outlast commits (src/gate/kept_cache.h)."""


class Rank:
    """One worker's engine object. To be used by one thread, and often: between steps, every few milliseconds while stopped.

    reload: loads a checkpoint folder into the memory that the weights are in. It is for versions that change a tensor which cannot
    be patched; without it they wait for an anchor."""

    def __init__(self, engine: godwit.Engine, reload: Callable[[str], None] | None = None) -> None:
        self.engine, self.reload = engine, reload
        self.state = "detached"
        self.must_prepare = False
        self.text = ""

    def attach(self, timeout: float | None = None) -> int:
        """Nothing may compute meanwhile: another version may have to be loaded first."""
        while True:
            try:
                version = self.engine.attach(timeout)
                self.state = "serving"
                return version
            except godwit.GodwitError as e:
                if e.code != godwit.LOAD_FIRST:
                    raise
                self.turn(True)

    def turn(self, stopped: bool, wait: float = 0) -> dict[str, Any]:
        """What there is to know; `stopped`: nothing computes with this rank's weights, nor will before it says "serving"."""
        self._report(stopped)
        for event in self.engine.events(wait):
            if event.kind is godwit.Kind.PAUSE:
                self.state = "asked"
            elif event.kind is godwit.Kind.RESUME:
                # Before the pause was reported it is taken back, and nothing was written.
                self._resume()
            elif event.kind is godwit.Kind.RELOAD:
                self.state, self.text = "reload", event.text
            elif event.kind is godwit.Kind.POISONED:
                self.state, self.text = "poisoned", event.text
            elif event.kind is godwit.Kind.PREPARE:
                self.must_prepare = True
            elif event.kind is godwit.Kind.REFUSED:
                self.text = event.text
            self._report(stopped)
        return {"state": self.state, "run": self.engine.run.hex(), "version": self.engine.version, "text": self.text}

    def _resume(self) -> None:
        self.engine.resumed()
        self.state = "serving"

    def _report(self, stopped: bool) -> None:
        if stopped and self.state == "asked":
            self.engine.paused()
            self.state = "paused"
        elif stopped and self.state == "reload":
            self.state, error = "loaded", 0
            try:
                if self.reload is None:
                    raise NotImplementedError("this engine adapter cannot reload from disk")
                self.reload(self.text)
            except Exception:  # whatever the engine's loader raises: the weights are nothing that is known now
                log.exception("godwit: cannot load %s", self.text)
                error = -1
            self.engine.reloaded(error)


class Control(Protocol):
    """An inference engine, as far as it is driven."""

    def pause(self) -> None:
        """Returns when no worker computes; requests are kept."""

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        """Rank.turn of every worker."""

    def version(self, version: int) -> None:
        """New requests and tokens carry this label; caches of the old weights are dropped. Called while paused."""

    def resume(self) -> None: ...


@dataclass(frozen=True)
class Turn:
    """One stop of the engine."""

    version: int
    stopped_ms: float
    """From the call that stops the engine to the return of the one that lets it go on."""
    changed: bool


class Follower:
    """Lets an engine follow the daemon."""

    def __init__(self, control: Control, clock: Callable[[], float] = time.monotonic) -> None:
        self._control, self._clock = control, clock
        self.served: int | None = None
        self._run = ""
        self.turns: list[Turn] = []
        self.text = ""

    def poll(self) -> Turn | None:
        """One look at the daemon; returns when the engine may compute again. To be called every few milliseconds."""
        ranks = self._control.turn(False, 0)
        if any(r.get("driven") for r in ranks):
            return self._watch(ranks)
        if not self.may_compute(ranks):
            return self.stop()
        if self.served is None and self._agree(ranks):
            self._take(ranks[0])
        return None

    def _watch(self, ranks: list[dict[str, Any]]) -> Turn | None:
        """The engine follows by itself, and there is only its progress to report."""
        if not self._agree(ranks) or (ranks[0]["run"], ranks[0]["version"]) == (self._run, self.served):
            return None
        first, self._run, self.served = self.served is None, ranks[0]["run"], ranks[0]["version"]
        if first:
            return None
        self.turns.append(Turn(ranks[0]["version"], ranks[0]["stopped_ms"], True))
        return self.turns[-1]

    @classmethod
    def may_compute(cls, ranks: list[dict[str, Any]]) -> bool:
        return cls._agree(ranks) or all(r["state"] == "alone" for r in ranks)

    def stop(self) -> Turn:
        """Stops the engine, and lets it go on when all ranks have the same version."""
        start = self._clock()
        self._control.pause()
        while not self._agree(ranks := self._control.turn(True, 0.01)):
            self.text = next((r["text"] for r in ranks if r["state"] in ("poisoned", "stopped")), self.text)
        changed = (ranks[0]["run"], ranks[0]["version"]) != (self._run, self.served)
        if changed:
            self._take(ranks[0])
        self._control.resume()
        turn = Turn(ranks[0]["version"], (self._clock() - start) * 1e3, changed)
        self.turns.append(turn)
        return turn

    def run(self) -> None:
        """For ever, for a process that does nothing else."""
        while True:
            if (turn := self.poll()) is not None:
                print(f"version {turn.version}, stopped for {turn.stopped_ms:.1f} ms", flush=True)
            time.sleep(0.02)

    def _take(self, rank: dict[str, Any]) -> None:
        self._run, self.served = rank["run"], rank["version"]
        self._control.version(rank["version"])

    @staticmethod
    def _agree(ranks: list[dict[str, Any]]) -> bool:
        return all(r["state"] == "serving" for r in ranks) and len({(r["run"], r["version"]) for r in ranks}) == 1
