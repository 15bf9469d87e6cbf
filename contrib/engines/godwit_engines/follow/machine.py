"""Decides when one worker may compute, and what it does about each message of the daemon (proto/ATTACH.md).

The machine is pure: it has no tensor, socket, clock or thread. `step` takes an event and returns the next action (events.py), which
driver.py performs. Each task is a generator that yields its actions and receives their results. tests/test_machine.py plays the
daemon and the engine against it.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Any, NamedTuple

import godwit

from .events import Action, Attach, Background, Do, Done, Event, Exchange, Failed, Leave, Listen, Side, Started, Turn, Work

__all__ = ["Machine", "State"]

Task = Generator[Action, Any, None]


class State(IntEnum):
    """The engine may compute while all of its workers are ALONE or have LEFT, or all are SERVING the same version."""

    STARTING = auto()  # The routes have not been chosen yet.
    ALONE = auto()  # No daemon has ever listened, so the engine serves what it has loaded.
    DETACHED = auto()  # The engine has to stop, so that a daemon can verify it for the first time.
    SERVING = auto()  # The weights, and all that is derived from them, are of one verified version.
    ASKED = auto()  # They still are, but the engine has to stop.
    PAUSED = auto()  # The engine has stopped, and the weights may be anything.
    POISONED = auto()  # The daemon does not vouch for the weights, and may write them without asking.
    EXCHANGING = auto()  # This host has a new version, except for what the workers of all hosts must load together.
    LEFT = auto()  # The engine goes on without the daemon, for good.
    STOPPED = auto()  # The engine must not compute until it is restarted.


_TRANSITIONS: dict[State, set[State]] = {
    State.STARTING: {State.ALONE, State.DETACHED, State.LEFT},
    State.ALONE: {State.DETACHED, State.LEFT},
    State.DETACHED: {State.PAUSED, State.LEFT},
    State.SERVING: {State.ASKED, State.PAUSED, State.POISONED, State.EXCHANGING, State.LEFT},
    State.ASKED: {State.PAUSED, State.POISONED, State.LEFT},
    State.PAUSED: {State.POISONED, State.EXCHANGING, State.SERVING},
    State.POISONED: {State.PAUSED},
    State.EXCHANGING: {State.PAUSED, State.POISONED, State.SERVING},
    State.LEFT: set(),
    State.STOPPED: set(),
}
"""Besides, every state may become STOPPED."""
_MAY_COMPUTE = {State.ALONE, State.SERVING, State.LEFT}
_ENDED = {State.LEFT, State.STOPPED}
_WITHOUT_DAEMON = {State.STARTING, State.ALONE, *_ENDED}
_MAY_PREPARE = {State.SERVING, State.EXCHANGING}

_LEADS_TO_WRITES = {Do.ATTACH, Do.SAY_PAUSED, Do.SAY_LOADED, Do.SAY_RESUMED, Do.LOAD, Do.UPDATE, Do.EXCHANGE}
_PREPARES = {Do.BEGIN_PREPARATION, Do.PREPARE, Do.REPORT_PROGRESS, Do.START_THREAD}
_NEEDS_NO_DAEMON = {Do.PROBE, Do.SLEEP, Do.GATHER, Do.DETACH, Do.REPORT_FAILURE}
_LEAVES_PROCESS_USABLE = {Do.CHECK_TWINS, Do.LOAD, Do.UPDATE, Do.EXCHANGE}
"""After one of these fails the engine only stops. Any other failure, such as a sticky CUDA error, also ends its process."""
_COMMIT_WAITS = 8
"""A commit has two messages for each connection, and three if it is undone. One turn waits for at most this many."""


class _Phase(IntEnum):
    """Where one connection is in the protocol."""

    NEW = auto()
    SERVING = auto()
    ASKED = auto()
    PAUSED = auto()
    POISONED = auto()
    RELOAD = auto()
    LOADED = auto()
    RESUMING = auto()  # The daemon is done, and hears that the engine has resumed once the derived tensors have followed.


_PHASE_AFTER = {godwit.Kind.PAUSE: _Phase.ASKED, godwit.Kind.RESUME: _Phase.RESUMING, godwit.Kind.RELOAD: _Phase.RELOAD,
                godwit.Kind.POISONED: _Phase.POISONED}


@dataclass
class _Link:
    side: Side
    phase: _Phase = _Phase.NEW
    is_attached: bool = False
    """Whether a daemon has ever verified it. From then on, libgodwit attaches again by itself."""
    wanted: str = ""
    """The directory of the last reload that the daemon has asked for."""
    loaded: str = ""
    """A directory that has been loaded, and for which this connection has not answered yet."""


class _Need(IntEnum):
    """What a worker of a stopped engine needs before it can serve."""

    NOTHING = auto()
    DAEMON = auto()
    LOAD = auto()
    UPDATE = auto()
    EXCHANGE = auto()
    OTHER = auto()  # It has no daemon yet, or has left it.


class _Vote(NamedTuple):
    need: _Need
    directory: str
    version: tuple[bytes, int] | None
    doubts_twins: bool


class _Failure(Exception):
    """Its arguments are the action and its error."""


class Machine:
    """One task runs at a time. Other threads may read the public attributes and properties meanwhile."""

    def __init__(self) -> None:
        self.state = State.STARTING
        self.has_served = self.in_background = False
        self.fault: BaseException | None = None
        """The error that is to end the process. The driver raises it in the engine's own thread, at the end of a turn."""
        self._links = [_Link(side) for side in Side]
        self._started, self._doubts_twins, self._work = Started(), False, Work.NONE
        self._version: tuple[bytes, int] | None = None
        """The run and the version of the last update."""
        self._task: Task | None = None
        self._action: Action | None = None
        self._is_stopped = False
        """Whether the running task is a stopped turn."""

    @property
    def label(self) -> str:
        """The state, as turns.Follower and the adapters know it."""
        return "alone" if self.state is State.LEFT else self.state.name.lower()

    @property
    def has_ended(self) -> bool:
        return self.state in _ENDED

    @property
    def wants_stop(self) -> bool:
        return self.state not in _MAY_COMPUTE

    @property
    def wants_turn(self) -> bool:
        """A version is to be prepared, which needs turns between the engine's steps."""
        return self._work is not Work.NONE and not self.in_background and self.state in _MAY_PREPARE

    def step(self, event: Event) -> Action | None:
        assert isinstance(event, Done | Failed) == (self._task is not None), "a task ends before the next begins"
        task = self._task = self._task or self._or_stop(self._task_for(event))
        try:
            match event:
                case Done(value):
                    self._action = task.send(value)
                case Failed(error):
                    self._action = task.throw(_Failure(self._action, error))
                case _:
                    self._action = next(task)
        except StopIteration:
            self._task, self._action, self._is_stopped = None, None, False
        self._check_invariants()
        return self._action

    def _check_invariants(self) -> None:
        state, phases, do = self.state, {link.phase for link in self._links}, self._action and self._action.do
        if do in _LEADS_TO_WRITES:
            assert self._is_stopped and self.wants_stop, "weights change only while the engine is stopped, and keep it so"
        if do is Do.LOAD:
            assert not self._doubts_twins, "nothing is written through an unverified map"
        if do in _PREPARES:
            assert state in _MAY_PREPARE, "a version is prepared only against the weights of the one before"
        if state in _WITHOUT_DAEMON:
            assert do is None or do in _NEEDS_NO_DAEMON
        if state in _ENDED:
            assert not self.in_background
            return
        assert self.fault is None
        assert (state is State.POISONED) == (_Phase.POISONED in phases)
        if state in (State.STARTING, State.ALONE, State.DETACHED):
            assert phases == {_Phase.NEW}
        if state in _MAY_PREPARE:
            assert phases == {_Phase.SERVING} and self._version and not self._doubts_twins
            assert all(link.is_attached and not link.loaded for link in self._links)
        if state is State.ASKED:
            assert phases.isdisjoint({_Phase.PAUSED, _Phase.LOADED}), "the daemon has not been allowed to write"
        if state is State.EXCHANGING:
            assert self._started.exchange is Exchange.ACROSS_HOSTS

    def _enter(self, state: State) -> None:
        assert state in (self.state, State.STOPPED, *_TRANSITIONS[self.state]), f"{self.state} cannot become {state}"
        self.state = state
        self.has_served |= state is State.SERVING
        if self.has_ended:
            self.in_background = False

    # --- tasks ---

    def _task_for(self, event: Event) -> Task:
        match event:
            case Started():
                self._start(event)
            case Turn():
                yield from self._turn(event)
            case Listen():
                yield from self._listen()
            case Background():
                yield from self._prepare_in_background()
            case Leave():
                yield from self._leave()

    def _or_stop(self, task: Task) -> Task:
        """Any failure stops the worker for good. The daemon gets no answer, since it must not hear of this engine again."""
        try:
            yield from task
        except _Failure as failure:
            action, error = failure.args
            is_first = self.state is not State.STOPPED
            self._enter(State.STOPPED)
            if action.do not in _LEAVES_PROCESS_USABLE:
                self.fault = self.fault or error
            for last in (Action(Do.REPORT_FAILURE, (action, error)), Action(Do.DETACH)) if is_first else ():
                yield from self._or_stop(_only(last))

    def _start(self, started: Started) -> None:
        self._started, self._doubts_twins = started, started.has_twins
        if not started.may_serve:
            self._enter(State.STOPPED)
        elif not self.has_ended:
            self._enter(State.ALONE if started.may_serve_alone else State.DETACHED)

    def _leave(self) -> Task:
        """The engine goes on only if its weights are whole. Hosts that have loaded different directories never had such."""
        is_whole = State.LEFT in (self.state, *_TRANSITIONS[self.state])
        if self.state is State.DETACHED:
            is_whole = self._started.may_serve_alone
        self._enter(State.LEFT if is_whole else State.STOPPED)
        yield Action(Do.DETACH)

    def _turn(self, turn: Turn) -> Task:
        """A worker that fails goes on to vote, because the others wait for that."""
        self._is_stopped = turn.is_stopped
        yield from self._or_stop(self._wait_and_listen(turn.wait_s))
        if turn.is_stopped:
            yield from self._or_stop(self._take_version())
        if turn.is_stopped and self._started.exchange is Exchange.ACROSS_HOSTS:
            yield from self._exchange_across_hosts()
        if self.wants_turn:
            yield from self._prepare(turn.any_in_background)

    # --- the daemon's messages ---

    def _wait_and_listen(self, wait_s: float) -> Task:
        """It sees a commit through for as long as the daemon speaks, since each further turn is a call between all workers."""
        owes_answer = any(link.phase in (_Phase.ASKED, _Phase.RELOAD) for link in self._links) and not self.has_ended
        if wait_s and not owes_answer and self._vote().need not in (_Need.NOTHING, _Need.UPDATE):
            yield Action(Do.SLEEP if self.state in _WITHOUT_DAEMON else Do.WAIT, wait_s)
        for _ in range(_COMMIT_WAITS):
            yield from self._listen()
            is_in_commit = any(link.phase is _Phase.PAUSED for link in self._links) and not self.has_ended
            if not (wait_s and is_in_commit and (yield Action(Do.WAIT, wait_s))):
                return

    def _listen(self) -> Task:
        if self.state is State.ALONE and (yield Action(Do.PROBE)):
            self._enter(State.DETACHED)
        if self.state in _WITHOUT_DAEMON:
            return
        self._follow_links()
        for link in self._links:
            if link.is_attached:
                yield from self._read(link)
            elif self._is_stopped and link.phase is not _Phase.RELOAD:
                yield from self._attach(link)

    def _attach(self, link: _Link) -> Task:
        result = yield Action(Do.ATTACH, link.side)
        if result is Attach.VERIFIED:
            link.phase, link.is_attached = _Phase.RESUMING, True
        if result is not Attach.NOT_YET and link.side is Side.WEIGHTS:
            yield from self._check_twins(is_recognised=result is not Attach.UNRECOGNISED)
        if result in (Attach.VERIFIED, Attach.LOAD_FIRST):
            yield from self._read(link)

    def _check_twins(self, is_recognised: bool) -> Task:
        """What is written through a wrong map matches its fingerprint, although the engine computes something else."""
        if self._doubts_twins:
            yield Action(Do.CHECK_TWINS, is_recognised)
            self._doubts_twins = False

    def _read(self, link: _Link) -> Task:
        """As it reads, libgodwit lets the daemon write a poisoned rank without a pause. That must wait until the engine stops."""
        while self._is_stopped or self.state is not State.POISONED:
            if self._is_stopped and link.phase is _Phase.ASKED:
                link.phase = _Phase.PAUSED
                yield Action(Do.SAY_PAUSED, link.side)
            if (message := (yield Action(Do.READ, link.side))) is None:
                return
            if message.kind is godwit.Kind.PREPARE:
                self._work = Work.BEGIN
            if message.kind is godwit.Kind.RELOAD:
                link.wanted = message.text
            link.phase = _PHASE_AFTER.get(message.kind, link.phase)
            self._follow_links()

    def _follow_links(self) -> None:
        """Only an update leads back to SERVING, even if the daemon has taken its request back."""
        phases = {link.phase for link in self._links}
        if _Phase.POISONED in phases:
            self._enter(State.POISONED)
        elif phases == {_Phase.SERVING}:
            pass
        elif self._is_stopped or self.state is State.EXCHANGING:
            self._enter(State.PAUSED)
        elif self.state is State.SERVING:
            self._enter(State.ASKED)

    # --- while the engine is stopped ---

    def _vote(self) -> _Vote:
        directory = next((link.wanted for link in self._links if link.phase is _Phase.RELOAD and link.loaded != link.wanted), "")
        if self.state in _WITHOUT_DAEMON:
            need = _Need.OTHER
        elif directory:
            need = _Need.LOAD
        elif any(link.phase not in (_Phase.SERVING, _Phase.RESUMING) for link in self._links):
            need = _Need.DAEMON
        else:
            need = {State.SERVING: _Need.NOTHING, State.EXCHANGING: _Need.EXCHANGE}.get(self.state, _Need.UPDATE)
        return _Vote(need, directory, self._version, self._doubts_twins)

    def _take_version(self) -> Task:
        """Workers that exchange values on one host decide together. All others go by their own connections alone."""
        votes: list[_Vote] = [self._vote()]
        if self._started.exchange is Exchange.ON_ONE_HOST:
            votes = yield Action(Do.GATHER, votes[0])
        needs = {vote.need for vote in votes}
        if _Need.OTHER in needs:
            return
        if _Need.LOAD in needs and any(vote.doubts_twins for vote in votes):
            yield from self._check_twins(is_recognised=False)  # The next turn's vote shows whether all have passed.
        elif _Need.LOAD in needs:
            yield from self._load(next(vote.directory for vote in votes if vote.directory))
        elif _Need.UPDATE in needs and _Need.DAEMON not in needs:
            yield from self._update()
        for link in self._links:
            if link.phase is _Phase.RELOAD and link.loaded == link.wanted:
                link.phase, link.loaded = _Phase.LOADED, ""
                yield Action(Do.SAY_LOADED, link.side)

    def _load(self, directory: str) -> Task:
        """The load is for both connections, and for all workers that exchange values. It does not wait until all have been told,
        because the daemon may have died meanwhile, and one that has been told attaches to no other before it has loaded."""
        if self.state is not State.POISONED:
            self._enter(State.PAUSED)
        yield Action(Do.LOAD, directory)
        for link in self._links:
            link.loaded = directory

    def _update(self) -> Task:
        self._enter(State.PAUSED)
        exchanges_later = self._started.exchange is Exchange.ACROSS_HOSTS
        self._version = yield Action(Do.UPDATE, not exchanges_later)
        for link in self._links:
            if link.phase is _Phase.RESUMING:
                yield Action(Do.SAY_RESUMED, link.side)
            link.phase, link.loaded = _Phase.SERVING, ""
        self._enter(State.EXCHANGING if exchanges_later else State.SERVING)

    def _exchange_across_hosts(self) -> Task:
        """A host must not keep its daemon waiting for another host, whose daemon may be waiting for this one to commit. So what the
        loader exchanges is loaded after the daemons' commits, when all workers hold the same version."""
        votes: list[_Vote] = yield Action(Do.GATHER, self._vote())
        needs = {vote.need for vote in votes}
        if needs - {_Need.NOTHING} == {_Need.EXCHANGE} and len({vote.version for vote in votes}) == 1:
            self._enter(State.EXCHANGING)
            yield Action(Do.EXCHANGE)
            self._enter(State.SERVING)

    # --- preparing a staged version ---

    def _prepare(self, any_in_background: bool) -> Task:
        """While any worker is in the background the others wait, so that all do the rest between the same steps."""
        if self._work is Work.BEGIN:
            yield Action(Do.BEGIN_PREPARATION)
            self._work = Work.BETWEEN_STEPS
        elif any_in_background:
            yield Action(Do.REPORT_PROGRESS)
            return
        if self._work is Work.BETWEEN_STEPS:
            self._work = yield Action(Do.PREPARE)
        if self._work is Work.BETWEEN_STEPS:
            yield Action(Do.RING)
        elif self._work is Work.IN_BACKGROUND:
            self.in_background = True
            yield Action(Do.START_THREAD)

    def _prepare_in_background(self) -> Task:
        """The daemon is answered between two batches, since the listener cannot run meanwhile."""
        while self._work is Work.IN_BACKGROUND and self.state in _MAY_PREPARE:
            self._work = yield Action(Do.PREPARE)
            yield from self._listen()
        self.in_background = False


def _only(action: Action) -> Task:
    yield action
