"""Performs the actions of a worker's state machine (machine.py), and lets one thread at a time step it.

The engine's own thread takes turns between its steps. The listener answers the daemon while the engine computes, so that a version
is staged without the engine's help. A third thread exists while a version is prepared in the background.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
import time
from collections.abc import Callable
from typing import Any

import godwit

from ..base.lock_time import locked_seconds, unlocked
from ..base.notices import wait_for_input
from .events import Action, Attach, Background, Do, Done, Event, Failed, Leave, Listen, Started, Turn
from .machine import Machine, State
from .reports import Reports
from .updates import Updates, wait_for_device

__all__ = ["Driver"]

log = logging.getLogger("godwit")

_TIMED_OUT, _WRONG_FINGERPRINT = -10, -62
"""Error codes for which the package `godwit` has no name."""
_IDLE_TURN_S = 0.001
"""A turn that takes longer has done some of the staging, or has waited for the thread that does."""


class _Connection:
    def __init__(self, engine: godwit.Engine) -> None:
        self.engine, self.text = engine, ""

    def attach(self) -> Attach:
        try:
            self.engine.attach(0)
        except godwit.GodwitError as error:
            if error.code == godwit.DEVICE_FAILED:
                raise
            if error.code == godwit.LOAD_FIRST:
                return Attach.LOAD_FIRST
            if error.code == godwit.UNRECOGNISED:
                log.warning("godwit: the engine waits for an anchor: %s", error)
            elif error.code != _TIMED_OUT and str(error) != self.text:
                self.text = str(error)
                log.error("godwit: the daemon refused to attach the engine: %s", error)
            return Attach.UNRECOGNISED if error.code in (godwit.UNRECOGNISED, _WRONG_FINGERPRINT) else Attach.NOT_YET
        return Attach.VERIFIED

    def read(self) -> godwit.Event | None:
        message = next(self.engine.events(), None)
        if message and message.kind in (godwit.Kind.POISONED, godwit.Kind.REFUSED):
            self.text = message.text
        return message


class Driver:
    """`gather`, `check_twins` and `ring` perform the actions of those names. `path` is the daemon's socket."""

    def __init__(self, path: str, weights: godwit.Engine, copies: godwit.Engine, updates: Updates, reports: Reports,
                 gather: Callable[[Any], list[Any]], check_twins: Callable[[bool], None], ring: Callable[[], None]) -> None:
        self.machine = Machine()
        self._path, self._updates, self._reports, self._ring = path, updates, reports, ring
        self._weights, self._copies = sides = _Connection(weights), _Connection(copies)
        self._lock, self._may_compute = threading.Lock(), threading.Event()
        self._actions: dict[Do, Callable[[Any], Any]] = {
            Do.PROBE: lambda _: self._probe(),
            Do.WAIT: self._wait,
            Do.SLEEP: time.sleep,
            Do.ATTACH: lambda side: sides[side].attach(),
            Do.READ: lambda side: sides[side].read(),
            Do.SAY_PAUSED: lambda side: sides[side].engine.paused(),
            Do.SAY_LOADED: lambda side: sides[side].engine.reloaded(),
            Do.SAY_RESUMED: lambda side: sides[side].engine.resumed(),
            Do.DETACH: lambda _: self._detach(),
            Do.CHECK_TWINS: check_twins,
            Do.LOAD: updates.load,
            Do.UPDATE: self._update,
            Do.EXCHANGE: lambda _: updates.exchange(),
            Do.GATHER: gather,
            Do.BEGIN_PREPARATION: lambda _: updates.begin_preparation(),
            Do.PREPARE: lambda _: updates.prepare(),
            Do.REPORT_PROGRESS: lambda _: updates.report_progress(),
            Do.START_THREAD: lambda _: _start_thread(self._prepare_in_background, "godwit-prepare"),
            Do.RING: lambda _: ring(),
            Do.REPORT_FAILURE: lambda failure: self._report_failure(*failure),
        }
        assert self._actions.keys() == set(Do)

    def _run(self, event: Event) -> set[Do]:
        """Sees one task through, and returns what it has done."""
        assert self._lock.locked()
        done, interruption = set[Do](), None
        while action := self.machine.step(event):
            done.add(action.do)
            try:
                event = Done(self._actions[action.do](action.argument))
            except Exception as error:
                event = Failed(error)
            except BaseException as error:  # An interrupted action has failed too, and the task must end all the same.
                event, interruption = Failed(error), error
        if interruption:
            raise interruption
        return done

    # --- the engine's thread ---

    def start(self, started: Started) -> None:
        with self._lock:
            self._run(started)
        _start_thread(self._listen, "godwit-listener")

    def status(self) -> dict[str, Any]:
        engine = self._weights.engine
        return {"state": self.machine.label, "run": engine.run.hex(), "version": engine.version,
                "text": self._reports.why_stopped or self._weights.text}

    def turn(self, turn: Turn) -> dict[str, Any]:
        if self.machine.in_background and not turn.is_stopped:  # That thread holds the lock, and answers the daemon.
            return self.status()
        began = time.monotonic()
        with self._lock, self._reports.busy():
            was_serving = self.machine.state is State.SERVING
            if turn.is_stopped and not self.machine.fault:
                wait_for_device()  # The last step may still run.
            done = self._run(turn)
            if self.machine.fault:
                raise self.machine.fault
            lost_s = 0 if turn.is_stopped else time.monotonic() - began
            if done & {Do.PREPARE, Do.REPORT_PROGRESS, Do.START_THREAD}:
                self._copies.engine.stalled(lost_s)
            elif was_serving and lost_s > _IDLE_TURN_S:
                self._updates.staging_s += lost_s
            if not self.machine.wants_stop:
                self._may_compute.set()
            return self.status()

    def attach(self, timeout_s: float) -> None:
        end = time.monotonic() + timeout_s
        while not self.machine.has_served:
            status = self.turn(Turn(True, 0.01))
            if self.machine.state is State.STOPPED or (not self.machine.has_served and time.monotonic() > end):
                raise godwit.GodwitError(_TIMED_OUT, status["text"] or f"no daemon at {self._path} verified the weights in time")

    def leave(self, why: str) -> None:
        with self._lock:
            self._run(Leave())
            self._reports.left(why)

    # --- the other threads ---

    def _listen(self) -> None:
        """It is silent while the engine owes a stop. If a step hangs, the daemon then lets the engine go, and its island goes on."""
        while not self.machine.has_ended:
            if self.machine.wants_stop:
                self._may_compute.clear()
                self._ring()
                self._may_compute.wait(1)
                continue
            began = locked_seconds()
            has_input = wait_for_input([], 0.5) if self.machine.state is State.ALONE else self._wait(0.5)
            with self._lock:
                if not self.machine.wants_stop:
                    unlocked(self._run, Listen())
                    if has_input:
                        self._updates.staging_s += locked_seconds() - began
            if self.machine.wants_turn:
                self._ring()
        self._ring()

    def _prepare_in_background(self) -> None:
        began = time.monotonic()
        with self._lock, self._reports.busy():
            self._updates.recoding_s = 0
            self._run(Background())
            self._copies.engine.stalled(min(locked_seconds() + self._updates.recoding_s, time.monotonic() - began))
        self._ring()

    # --- actions ---

    def _probe(self) -> bool:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as probe:
            error = probe.connect_ex(self._path)
        text = f"cannot reach the daemon at {self._path}: {os.strerror(error)}" if error else ""
        if text and text != self._weights.text:
            log.warning("godwit: %s. The engine keeps serving its current weights until the daemon is reachable.", text)
        self._weights.text = text
        return not error

    def _wait(self, seconds: float) -> bool:
        return wait_for_input([self._weights.engine, self._copies.engine], seconds)

    def _detach(self) -> None:
        self._weights.engine.detach()
        self._copies.engine.detach()

    def _update(self, exchanges: bool) -> tuple[bytes, int]:
        self._updates.update(exchanges)
        return self._weights.engine.run, self._weights.engine.version

    def _report_failure(self, action: Action, error: BaseException) -> None:
        if action.do is Do.LOAD:
            self._reports.cannot_load(os.path.basename(action.argument).partition("-")[0], error)
        elif action.do in (Do.UPDATE, Do.EXCHANGE):
            self._reports.cannot_load(self._weights.engine.version, error)
        elif action.do is Do.GATHER:
            self._reports.lost_worker(error)
        else:
            self._reports.fault(error)


def _start_thread(target: Callable[[], None], name: str) -> None:
    threading.Thread(target=target, name=name, daemon=True).start()
