#!/usr/bin/python3
"""Simulates a worker's state machine between a daemon and an engine, without torch: `test_machine.py [SEED | FIRST LAST]`.

The engine must never compute with a mixture of versions, or under a wrong label. Once faults stop, every pause must end, and the
newest version must be served. Faults that are planted in the machine show that the simulation can tell. One seed prints its trace.
"""

from __future__ import annotations

import sys
import types
from collections import Counter
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent), str(HERE.parents[1] / "python")]
from simulated_engine import World

from godwit_engines.follow import machine
from godwit_engines.follow.events import Do
from godwit_engines.verify.routes import FALLBACKS

SEEDS = range(300)
PLANTED = {
    "the daemon hears of a pause while the engine computes": (
        "if self._is_stopped and link.phase is _Phase.ASKED:", "if link.phase is _Phase.ASKED:", "computes with"),
    "a poisoned rank is read while the engine computes": (
        "while self._is_stopped or self.state is not State.POISONED:", "while True:", "computes with"),
    "one connection's word is enough to resume": ("elif any(link.phase not in", "elif all(link.phase not in", "labels"),
    "the engine serves after its loader has failed": (
        "action, error = failure.args",
        "action, error = failure.args\n            if action.do is Do.UPDATE: return self._enter(State.SERVING)", "computes with"),
    "an anchor is written through a wrong map": ("Do.CHECK_TWINS, is_recognised)", "Do.CHECK_TWINS, True)", "computes with"),
    "a host serves before the exchange": ("State.EXCHANGING if exchanges_later else State.SERVING", "State.SERVING", "computes with"),
    "an engine goes on that leaves with half a version": ("State.LEFT if is_whole else State.STOPPED", "State.LEFT", "computes with"),
    "a worker loads without those that exchange values with it": (
        "elif _Need.LOAD in needs:", "elif self._vote().need is _Need.LOAD:", "collective call"),
    "a reload waits until all workers have been told": (
        "elif _Need.LOAD in needs:", "elif needs == {_Need.LOAD}:", "does not come to serve"),
    "a directory is never loaded twice": (
        'link.phase, link.loaded = _Phase.LOADED, ""', "link.phase = _Phase.LOADED", "does not come to serve"),
    "a failure is not reported": ("(Action(Do.REPORT_FAILURE, (action, error)), Action(Do.DETACH))", "[Action(Do.DETACH)]",
                                  "does not come to serve"),
    "the loader runs in the background": (
        "while self._work is Work.IN_BACKGROUND and", "while self._work is not Work.NONE and", "the wrong thread"),
}
"""Each has the machine's text, what replaces it, and words of the complaint that must follow."""


def simulate(seeds):
    seen = Counter()
    for seed in seeds:
        world = World(seed, machine.Machine)
        try:
            world.live()
        except AssertionError:
            print(*world.trace[-60:], f"seed {seed} fails, and `test_machine.py {seed}` prints its whole trace", sep="\n")
            raise
        finally:
            if len(seeds) == 1:
                print(*world.trace, sep="\n")
        seen += world.seen
    return seen


def find_planted(name, old, new, complaint):
    """The machine's own assertions are compiled out, so only the simulation can notice."""
    source = Path(machine.__file__).read_text()
    assert source.count(old) == 1, f"cannot plant the fault that {name}"
    broken = sys.modules["broken_machine"] = types.ModuleType("broken_machine")
    broken.__package__ = machine.__package__
    exec(compile(source.replace(old, new), name, "exec", optimize=1), vars(broken))
    for seed in SEEDS:
        try:
            World(seed, broken.Machine).live()
        except AssertionError as error:
            if complaint in str(error):
                print(f"  found by seed {seed}: {name} ({error})")
                return
    raise AssertionError(f"the simulation has not noticed that {name}")


def check_page():
    """The page that explains the routes has the table that the code walks."""
    def name(route):
        return route.name.lower().replace("_", " ")

    rows = [f"| {', '.join(map(name, row.routes))} | {row.test.value} | {name(row.next)} |" for row in FALLBACKS]
    assert "\n".join(["| --- | --- | --- |", *rows, "\n"]) in (HERE.parent / "ROUTES.md").read_text(), "\n".join(rows)


def main():
    if numbers := list(map(int, sys.argv[1:])):
        simulate(range(numbers[0], numbers[-1] + 1))
        return
    seen = simulate(SEEDS)
    wanted = {*(("fails", do) for do in Do), *machine.State} - {machine.State.STARTING}
    assert wanted <= seen.keys(), f"no seed has reached {wanted - seen.keys()}"
    print(f"ok: {len(SEEDS)} seeds, with {seen['a new label']} versions served and {seen['the daemon dies']} deaths of a daemon")
    for name, fault in PLANTED.items():
        find_planted(name, *fault)
    check_page()
    assert "torch" not in sys.modules


if __name__ == "__main__":
    main()
