"""A daemon and libgodwit for test_machine.py, after proto/ATTACH.md and src/engine/client.c.

A rank's memory is the number of the version that it holds, or MIXED. The daemon is a generator that does one thing at a time, so it
can die between any two messages, and in the middle of a write.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from godwit import UNKNOWN, Event, Kind

from godwit_engines.follow.events import Attach

MIXED, FOREIGN = "mixed", "a checkpoint that no daemon knows"


@dataclass(eq=False)
class Commit:
    """The commit page, and what each rank's list says that its memory held before."""

    before: object
    to: int
    old: dict
    decision: str = ""


class Library:
    """One rank's engine object. It works only while it is called."""

    def __init__(self, daemon, content, prepares, is_map_wrong):
        self.daemon, self.content, self.prepares, self.is_map_wrong = daemon, content, prepares, is_map_wrong
        self.state, self.held, self.commit = "new", None, None
        self.inbox, self.events, self.said = deque(), deque(), set()
        self.is_linked = self.is_detached = self.is_written = self.guards = self.pause_again = False

    @property
    def version(self):
        return self.held if self.state in ("serving", "pausing", "resuming") and not self.is_detached else UNKNOWN

    @property
    def fingerprint(self):
        """A wrong map hides the right weights from the daemon, and makes what is written through it look right."""
        return MIXED if self.is_map_wrong and not self.is_written else self.content

    @property
    def truth(self):
        return MIXED if self.is_map_wrong and self.is_written else self.content

    def write(self, content):
        self.content, self.is_written = content, True

    # --- the engine's calls ---

    def attach(self):
        self._work()
        while self.events:
            if self.events[0].kind is Kind.RELOAD:
                return Attach.LOAD_FIRST
            if (kind := self.events.popleft().kind) in (Kind.ATTACHED, Kind.RESUME):
                if kind is Kind.RESUME:
                    self.resumed()
                return Attach.VERIFIED
        return Attach.UNRECOGNISED if self._is_held() else Attach.NOT_YET

    def read(self):
        if not self.events:  # A round trip to the daemon takes longer than reading the events that are there.
            self._work()
        return self.events.popleft() if self.events else None

    def paused(self):
        if self.state == "pausing":
            self.state = "paused"
            self.said.add("paused")

    def resumed(self):
        if self.state == "resuming":
            self.state = "serving"
            self.said.add("resumed")
            if self.pause_again:
                self.pause_again = False
                self._on_pause()

    def reloaded(self):
        if self.state == "reloading":
            self.state = "poisoned"

    def prepared(self, commit, answer):
        if commit is self.commit:
            self.said.add(answer)

    def detach(self):
        self.is_detached, self.daemon.is_broken = True, True

    # --- the daemon's messages ---

    def _is_held(self):
        return self.guards and self.state == "poisoned"

    def _work(self):
        assert not self.is_detached
        while self.inbox and not self._is_held():
            name, *arguments = self.inbox.popleft()
            getattr(self, f"_on_{name}")(*arguments)
        if not self.is_linked and self.daemon.is_up and self.state != "reloading":
            self.is_linked = True
            self.daemon.connected.add(self)

    def _push(self, kind, text=""):
        self.events.append(Event(kind, 0, b"", 0, text))

    def _hang_up(self):
        self.daemon.is_broken |= self in self.daemon.connected
        self.daemon.connected.discard(self)
        self.inbox.clear()
        self._on_lost()

    def _on_verified(self, version):
        self._push(Kind.ATTACHED)
        self.held = version
        if self.state == "poisoned":
            self._on_resume(version)
        elif self.state == "new":
            self.state = "serving"

    def _on_poison(self):
        self.state, self.pause_again = "poisoned", False
        self._push(Kind.POISONED)

    def _on_stage(self, commit, prepare):
        self.commit = commit
        if prepare and self.prepares:
            self._push(Kind.PREPARE)
        else:
            self.said.add("staged")

    def _on_unstage(self):
        self.commit = None

    def _on_pause(self):
        if self.state == "poisoned":
            self.said.add("paused")
        elif self.state == "resuming":
            self.pause_again = True
        else:
            assert self.state == "serving"
            self.state = "pausing"
            self._push(Kind.PAUSE)

    def _on_resume(self, version):
        self.state, self.held, self.pause_again = "resuming", version, False
        self._push(Kind.RESUME)

    def _on_reload(self, version):
        if self.state in ("serving", "poisoned"):
            self.state = "reloading"
            self._push(Kind.RELOAD, str(version))
        self._hang_up()

    def _on_lost(self):
        commit, self.commit, self.is_linked, self.pause_again = self.commit, None, False, False
        self._push(Kind.LOST)
        if commit is None:
            return
        commit.decision = commit.decision or "old"
        if commit.decision == "old" and self.state in ("paused", "poisoned"):
            self.content = commit.old[self]
        if self.state in ("pausing", "paused"):
            self._on_resume(commit.to if commit.decision == "new" else commit.before)


class Daemon:
    """`world` has the newest version, and says when a fault occurs. An opaque engine takes every version by a reload."""

    def __init__(self, world, is_up):
        self.world, self.is_up, self.is_broken = world, is_up, False
        self.ranks, self.connected, self._life = [], set(), self._live()

    def tick(self):
        if self.is_up and self.world.fault("the daemon dies", 0.01):
            self.is_up, self.is_broken = False, True
        elif not self.is_up:
            self.is_up = self.world.rng.random() < 0.05
        if self.is_broken:  # To the ranks that are left, losing one of them is like losing the daemon.
            for rank in self.connected:
                rank.inbox.append(("lost",))
            self.connected, self.is_broken, self._life = set(), False, self._live()
        elif self.is_up:
            next(self._life)

    def _live(self):
        while len(self.connected) < len(self.ranks):
            yield
        contents = {rank.fingerprint for rank in self.ranks}
        version = contents.pop()
        if contents or not isinstance(version, int):
            version = yield from self._repair()
        else:
            yield from self._tell("verified", version)
        while True:
            yield
            if self.world.fault("the island serves another version", 0.01):
                version = yield from self._repair()
            elif version != self.world.newest and (self.world.is_opaque or self.world.fault("no patch leads on", 0.1)):
                yield from self._reload()
            elif version != self.world.newest:
                version = yield from self._commit(version)

    def _tell(self, *message):
        for rank in self.ranks:
            rank.said.clear()
        for rank in self.ranks:
            if rank in self.connected:
                rank.inbox.append(message)
            if self.world.fault("the daemon is slow", 0.3):
                yield

    def _hear(self, word, impatience=0.0):
        while not all(word in rank.said for rank in self.ranks):
            if any("no memory" in rank.said for rank in self.ranks) or self.world.fault(f"a rank has not {word} in time", impatience):
                return False
            yield
        return True

    def _repair(self):
        yield from self._tell("poison")
        if self.world.is_opaque or self.world.rng.random() < 0.5:
            yield from self._reload()
        commit = yield from self._stage(None)
        yield from self._tell("pause")
        yield from self._hear("paused")
        yield from self._write(commit)
        return (yield from self._resume(commit, "new"))

    def _reload(self):
        yield from self._tell("reload", self.world.newest)
        self.is_broken = True
        yield

    def _stage(self, version):
        commit = Commit(version, self.world.newest, {rank: rank.content for rank in self.ranks})
        yield from self._tell("stage", commit, version is not None)
        return commit if (yield from self._hear("staged", 0 if version is None else 0.01)) else None

    def _commit(self, version):
        if not (commit := (yield from self._stage(version))):
            yield from self._tell("unstage")
            while any(rank.inbox for rank in self.ranks):  # The real daemon tells late answers by their version.
                yield
            return version
        yield from self._tell("pause")
        if not (yield from self._hear("paused", 0.02)):
            return (yield from self._resume(commit, "old"))
        yield from self._write(commit)
        if self.world.fault("a swap finds other bits", 0.1):
            return (yield from self._repair())
        if not self.world.fault("the island decides for the old version", 0.2):
            return (yield from self._resume(commit, "new"))
        for rank in self.ranks:
            rank.write(commit.old[rank])
            yield
        return (yield from self._resume(commit, "old"))

    def _write(self, commit):
        for rank in self.ranks:
            for content in MIXED, commit.to:
                rank.write(content)
                yield

    def _resume(self, commit, decision):
        commit.decision, version = decision, commit.to if decision == "new" else commit.before
        yield from self._tell("resume", version)
        yield from self._hear("resumed")
        yield from self._tell("unstage")
        return version
