"""An engine for test_machine.py. Its workers perform the real state machine's actions, and the real Follower stops and resumes it.

The daemons go on between any two actions. What the engine computes with is checked after each of their moves, and after each action.
"""

from __future__ import annotations

import random
from collections import Counter

from simulated_daemon import FOREIGN, MIXED, Daemon, Library

from godwit_engines.base.turns import Follower
from godwit_engines.follow.events import Background, Do, Done, Exchange, Failed, Leave, Listen, Started, Turn, Work

MOVES_WITH_FAULTS, MOVES_TO_RECOVER = 800, 3000
FAILURE_RATES = dict.fromkeys([Do.READ, Do.WAIT, Do.ATTACH, Do.GATHER], 0.0005)
"""If these frequent actions failed as often as the others, no engine would live long enough to reach the rare states."""
ALWAYS_DONE = {Do.DETACH, Do.REPORT_FAILURE}
"""The driver's work for these is done even if it raises."""


class Ended(Exception):
    """The engine's process has ended."""


class Worker:
    def __init__(self, engine, machine, daemon, content, has_twins):
        self.engine, self.world, self.machine, self.daemon = engine, engine.world, machine, daemon
        self.sides = [Library(daemon, content, False, has_twins and self.world.fault("a twin's map is wrong", 0.2)),
                      Library(daemon, content, self.world.rng.random() < 0.7, False)]
        self.sides[0].guards = has_twins
        daemon.ranks += self.sides
        self.derived = self.exchanged = content
        self.preparing, self.work, self.threads = None, Work.NONE, 0

    def held(self):
        contents = {side.truth for side in self.sides}
        return contents.pop() if len(contents) == 1 else MIXED

    def task(self, event):
        """Yields before each action. An action that involves all workers is yielded itself, and gets what they all have brought."""
        answer = event
        while action := self.machine.step(answer):
            arguments = yield action if self.engine.is_collective(action) else None
            self.world.note(self.engine.workers.index(self), self.machine.state, action)
            fails = self.world.fault(("fails", action.do), FAILURE_RATES.get(action.do, 0.02))
            if fails and action.do not in ALWAYS_DONE and self.world.rng.random() < 0.5:
                answer = Failed(OSError())
                continue
            value = arguments if action.do is Do.GATHER else self.perform(action.do, action.argument, event)
            if fails and action.do in (Do.UPDATE, Do.EXCHANGE):
                self.derived = MIXED
            answer = Failed(OSError()) if fails or isinstance(value, Failed) else Done(value)
            self.engine.check()
        self.world.seen[self.machine.state] += 1
        if self.machine.fault and isinstance(event, Turn):
            raise Ended

    def perform(self, do, argument, event):
        match do:
            case Do.PROBE:
                return self.daemon.is_up
            case Do.WAIT:
                return any(side.inbox or side.events for side in self.sides)
            case Do.ATTACH:
                return self.sides[argument].attach()
            case Do.READ:
                return self.sides[argument].read()
            case Do.SAY_PAUSED:
                self.sides[argument].paused()
            case Do.SAY_LOADED:
                self.sides[argument].reloaded()
            case Do.SAY_RESUMED:
                assert self.derived == self.held(), "the gate opens before the derived tensors have followed"
                self.sides[argument].resumed()
            case Do.DETACH:
                for side in self.sides:
                    side.detach()
            case Do.CHECK_TWINS:
                assert argument or not self.sides[0].is_written, "the twins are compared with a checkpoint that they no longer hold"
                self.sides[0].guards = not argument and self.sides[0].is_map_wrong
                return Failed(ValueError()) if self.sides[0].guards else None
            case Do.LOAD:
                for side in self.sides:
                    side.write(MIXED if self.world.fault("a directory is damaged", 0.1) else int(argument))
            case Do.UPDATE:
                self.derived = self.held()
                self.exchanged = self.derived if argument else self.exchanged
                return b"run", self.sides[0].version
            case Do.EXCHANGE:
                contents = {worker.held() for worker in self.engine.workers}
                self.exchanged = contents.pop() if len(contents) == 1 else MIXED
            case Do.BEGIN_PREPARATION:
                self.preparing, self.work = self.sides[1].commit, Work.BETWEEN_STEPS
            case Do.PREPARE:
                assert self.work is (Work.IN_BACKGROUND if event == Background() else Work.BETWEEN_STEPS), "the wrong thread prepares"
                self.work = self.world.rng.choice([Work.NONE, Work.BETWEEN_STEPS, Work.IN_BACKGROUND])
                if self.work is Work.NONE:
                    self.sides[1].prepared(self.preparing, "no memory" if self.world.fault("memory runs out", 0.1) else "staged")
                return self.work
            case Do.START_THREAD:
                self.threads += 1
            case Do.REPORT_FAILURE:
                self.engine.asks_for_restart = True
        return None

    def status(self):
        return {"state": self.machine.label, "run": "", "version": self.sides[0].version, "text": ""}


class Engine:
    """One process's life, as the Follower's Control."""

    def __init__(self, world):
        self.world, rng = world, world.rng
        self.is_computing = False
        self.asks_for_restart = world.fault("the self-test fails", 0.05)
        self.daemons = [Daemon(world, not world.fault("the daemon starts late", 0.3)) for _ in range(world.hosts)]
        loaded = [rng.choice([FOREIGN, rng.randint(0, world.newest)]) if world.fault("an old start", 0.5) else world.newest
                  for _ in self.daemons]
        has_twins = rng.random() < 0.5
        self.workers = [Worker(self, world.machine(), daemon, content, has_twins) for daemon, content in zip(self.daemons, loaded)
                        for _ in range(world.workers)]
        self.started = Started(not self.asks_for_restart, len(set(loaded)) == 1, world.exchange, has_twins)
        self.follower = Follower(self, clock=lambda: 0)

    def live(self):
        self.run([worker.task(self.started) for worker in self.workers])
        while True:
            self.follower.poll()
            self.is_computing = True
            self.check()
            if self.world.is_calm and self.follower.served == self.world.newest:
                return
            for _ in range(self.world.rng.choice([1, 1, 3, 30])):  # One step.
                self.other_threads()

    def check(self):
        if not self.is_computing:
            return
        parts = {part for worker in self.workers for part in (worker.held(), worker.derived, worker.exchanged)}
        assert len(parts) == 1 and MIXED not in parts, f"the engine computes with {parts}"
        assert self.follower.served in (None, *parts), f"the engine labels {parts} as version {self.follower.served}"
        assert parts != {FOREIGN} or self.follower.served is None

    def is_collective(self, action):
        together = self.world.exchange is Exchange.ON_ONE_HOST
        return action.do in (Do.GATHER, Do.EXCHANGE) or (together and action.do in (Do.LOAD, Do.UPDATE))

    def run(self, tasks):
        """Interleaves the tasks' actions at random."""
        ready, waiting = dict.fromkeys(tasks), {}
        while ready:
            task = self.world.rng.choice(list(ready))
            try:
                if action := task.send(ready.pop(task)):
                    waiting[task] = action
                else:
                    ready[task] = None
            except StopIteration:
                pass
            if len(waiting) == len(self.workers):
                assert len({(do, None if do is Do.GATHER else argument) for do, argument in waiting.values()}) == 1, (
                    "the workers are in different collective calls")
                ready, waiting = dict.fromkeys(tasks, [waiting[task].argument for task in tasks]), {}
            if self.world.rng.random() < 0.3:
                self.tick()
        assert not waiting, "a worker waits for ever in a collective call"

    def tick(self):
        self.world.tick()
        for daemon in self.daemons:
            daemon.tick()
            self.check()

    def other_threads(self):
        self.tick()
        worker = self.world.rng.choice(self.workers)
        if worker.threads:
            worker.threads -= 1
            self.run([worker.task(Background())])
        elif not worker.machine.wants_stop and not worker.machine.has_ended:
            self.run([worker.task(Listen())])
        if self.world.fault("the engine is put to sleep", 0.002):
            self.asks_for_restart = True
            self.run([worker.task(Leave()) for worker in self.workers])
        if self.asks_for_restart and self.world.rng.random() < 0.1:
            raise Ended

    def turn(self, stopped, wait):
        self.other_threads()
        turn = Turn(stopped, wait, any(worker.machine.in_background for worker in self.workers))
        self.run([worker.task(turn) for worker in self.workers if stopped or not worker.machine.in_background])
        return [worker.status() for worker in self.workers]

    def pause(self):
        self.other_threads()
        self.is_computing = False

    def version(self, version):
        self.world.seen["a new label"] += 1

    def resume(self):
        self.is_computing = True
        self.check()


class World:
    """Faults occur and versions are published for a while. Then the engine must come to serve the newest one. It is restarted only
    if it has ended or has said that it needs that, as `godwit serve` does."""

    def __init__(self, seed, machine):
        self.rng = rng = random.Random(seed)
        self.machine, self.moves, self.newest, self.seen, self.trace = machine, 0, 0, Counter(), []
        self.hosts, self.workers, self.is_opaque = rng.choice([1, 1, 2]), rng.choice([1, 2, 2]), rng.random() < 0.2
        self.exchange = rng.choice([Exchange.NONE, Exchange.ON_ONE_HOST if self.hosts == 1 else Exchange.ACROSS_HOSTS])
        self._calm_at = rng.randint(1, MOVES_WITH_FAULTS)

    @property
    def is_calm(self):
        return self.moves >= self._calm_at

    def fault(self, name, probability):
        occurs = not self.is_calm and self.rng.random() < probability
        if occurs:
            self.seen[name] += 1
            self.note(name)
        return occurs

    def note(self, *what):
        self.trace.append((self.moves, *what))

    def tick(self):
        self.moves += 1
        self.newest += self.fault("a version is published", 0.02)
        assert self.moves < self._calm_at + MOVES_TO_RECOVER, "the engine does not come to serve the newest version"

    def live(self):
        while True:
            try:
                return Engine(self).live()
            except Ended:
                self.note("the engine is restarted")
