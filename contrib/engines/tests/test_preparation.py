#!/usr/bin/env python3
"""The loader runs before the pause, and the commit writes what differs. Whatever goes wrong, the engine computes one whole version.

The engine is toy.py's; the session, libgodwit and the daemon are real. The arguments, if any, choose stories by their names.
"""

from __future__ import annotations

import ctypes
import os
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import small
import test_gpu_fallback as driver
import torch
import toy
from served import end_on_signals, godwit, island, until
from test_updates import check, trouble

from godwit_engines.follow import preparation

KINDS = [toy.Plain, toy.PlusOne, toy.Requantised, toy.Lazy]
BY_LOADER = ["PlusOne", "Requantised"]


@contextmanager
def serving(work, kinds=KINDS, ranks=2, **options):
    """Yields the fleet, the engine at version 0, four versions that differ in 2 % of their elements, and the loader's calls."""
    versions = small.versions(work, toy.checkpoint(work / "v0", kinds, 0), 4)
    loads, load = [], toy.Net.load

    def noting(net, weights, only=None):
        weights = list(weights)
        loads.extend((name, "in the pause" if stopped() else "before") for name, _ in weights)
        load(net, weights, only)

    def stopped():
        return any(session.state != "serving" for session in sessions)

    sessions = []
    with island(versions[0]) as (fleet, current, socket), mock.patch.object(toy.Net, "load", noting), \
            mock.patch.object(preparation, "_BATCH_BYTES", 1), toy.Engine(current, socket, kinds, ranks, **options) as engine:
        check(engine, versions[0], kinds, 0)
        sessions += engine.sessions
        loads.clear()
        yield fleet, engine, versions, loads


def each(when, names=BY_LOADER, ranks=2):
    return sorted((name, when) for name in names * ranks)


def only_differences(work):
    """Between two batches the engine still computes the old version, and no pause loads or hashes anything."""
    with serving(work) as (fleet, engine, versions, loads), mock.patch("godwit_engines.base.reachable._hash") as hashing:
        wanted = [[toy.fresh(version, KINDS, rank, 2) for rank in range(2)] for version in versions]
        between = []

        def compute(session, stopped):
            rank = engine.sessions.index(session)
            if session.wants_turn:
                between.append(torch.equal(engine.nets[rank](), wanted[session.engine.version][rank]))

        engine.after_turn = compute
        for number, version in enumerate(versions[1:], 1):
            loads.clear()
            fleet.publish(version)
            until("the version", lambda number=number: engine.follower.served == number)
            assert sorted(loads) == each("before"), loads
            staged, written = (sum(getattr(s, name) for s in engine.sessions) for name in ("staged_bytes", "pause_bytes"))
            assert 0 < staged < written <= 3 * staged, (staged, written)
            check(engine, version, KINDS, number)
        assert len(between) >= 12 and all(between), between
        assert not hashing.called


def undone(work, **options):
    """The daemon dies when one rank has written its results and the other has not."""
    kinds = options.get("kinds", KINDS)
    with serving(work, **options) as (fleet, engine, versions, loads):
        host, old, killed = fleet.islands[0], [net.layers["PlusOne"].shifted.clone() for net in engine.nets], []

        def kill(session, stopped):
            rank = engine.sessions.index(session)
            if not killed and not torch.equal(engine.nets[rank].layers["PlusOne"].shifted, old[rank]):
                host.kill()
                killed.append(len(engine.follower.turns))

        engine.after_turn = kill
        fleet.publish(versions[1])
        until("the end of the pause", lambda: killed and len(engine.follower.turns) > killed[0])
        assert {when for _, when in loads} == {"before"}, loads
        check(engine, versions[0], kinds, 0)
        loads.clear()
        host.start()
        until("the version", lambda: engine.follower.served == 1)
        assert {when for _, when in loads} == {"before"}, loads
        check(engine, versions[1], kinds, 1)


def undone_on_a_gpu(work):
    """The results lie in the test driver's memory, so Godwit's kernels write them."""
    def move(net):
        driver.gpu()(net)
        shifted = net.layers["PlusOne"].shifted
        memory = (ctypes.c_uint8 * shifted.nbytes).from_address(driver.allocate(shifted.nbytes).value)
        shifted.data = torch.frombuffer(memory, dtype=shifted.dtype).view(shifted.shape).copy_(shifted)

    with mock.patch.object(preparation, "is_on_gpu", return_value=True):
        undone(work, kinds=driver.KINDS, to_gpu=move)


def changed_meanwhile(work):
    """The commit's check finds that the prepared changes no longer fit the memory, and leaves the results to the loader."""
    with serving(work, ranks=1) as (fleet, engine, versions, loads):
        def overwrite(session, stopped):
            if session.state in ("asked", "paused") and not overwritten:
                overwritten.append(engine.nets[0].layers["PlusOne"].shifted.fill_(77))

        overwritten, engine.after_turn = [], overwrite
        fleet.publish(versions[1])
        until("the version", lambda: engine.follower.served == 1)
        assert sorted(loads) == sorted(each("before", ranks=1) + each("in the pause", ranks=1)), loads
        check(engine, versions[1], KINDS, 1)


def out_of_memory(work):
    """The engine keeps serving, and takes the version once it has the memory."""
    with serving(work) as (fleet, engine, versions, _):
        with mock.patch.object(toy.Requantised, "process", side_effect=torch.OutOfMemoryError("CUDA")):
            fleet.publish(versions[1])
            assert "too little free memory" in trouble(fleet.islands[0], "engine_not_following")
            assert engine.follower.served == 0 and not engine.follower.turns[1:]
            with engine.computing:
                computed = engine.nets[0]()
        assert torch.equal(computed, toy.fresh(versions[0], KINDS, 0, 2))
        check(engine, versions[1], KINDS, 1)
        until("health", lambda: not fleet.islands[0].must_status()["health"][0]["trouble"])


def too_many_changes(work):
    """What does not fit into the host memory for changes is loaded in the pause, beside what was prepared."""
    kinds = [*KINDS, toy.UnseenUniform]
    with serving(work, kinds, 1) as (fleet, engine, versions, loads), mock.patch.object(preparation, "_CHANGES_MIN", 1), \
            mock.patch.object(engine.sessions[0].models[0].copies, "size", 1):
        fleet.publish(versions[1])
        until("the version", lambda: engine.follower.served == 1)
        assert [when for _, when in loads] == ["before", "before", "in the pause"], loads
        check(engine, versions[1], kinds, 1)
        until("the notice", lambda: "loaded inside the pause" in fleet.islands[0].must_status()["engine"]["notice"])
        preparation._CHANGES_MIN = 1 << 30
        fleet.publish(versions[2])
        check(engine, versions[2], kinds, 2)
        until("the usual notice", lambda: "pause" not in fleet.islands[0].must_status()["engine"]["notice"])


def writes_served_memory(work):
    """The self-test finds that such a loader must not run before the pause. A second start has that from its cache."""
    for start in range(2):
        (work / str(start)).mkdir()
        with serving(work / str(start), [toy.Plain, toy.Refilled], 1) as (fleet, engine, versions, loads):
            assert "Refilled" in engine.sessions[0].models[0].in_pause
            fleet.publish(versions[1])
            until("the version", lambda: engine.follower.served == 1)
            assert loads == [("Refilled", "in the pause")], loads
            check(engine, versions[1], [toy.Plain, toy.Refilled], 1)


def view_in_another_module(work):
    kinds = [toy.Plain, toy.Fused]
    with serving(work, kinds, 1) as (fleet, engine, versions, loads):
        fleet.publish(versions[1])
        until("the version", lambda: engine.follower.served == 1)
        assert loads == each("before", ["Fused"], 1), loads
        check(engine, versions[1], kinds, 1)


def several_versions_at_once(work):
    """Three versions arrive while the engine is busy with another. Only the last of them is prepared."""
    with serving(work, ranks=1) as (fleet, engine, versions, loads):
        host = fleet.islands[0]
        engine.after_turn = lambda session, stopped: session.state == "asked" and until("the patches", lambda: arrived)
        arrived = False
        fleet.publish(versions[1])
        until("the pause", lambda: engine.sessions[0].state == "asked")
        for version in (versions[2], versions[0], versions[3]):
            fleet.publish(version)
        arrived = until("the patches", lambda: host.holds(host.serves, 4))
        until("the version", lambda: engine.follower.served == 4)
        assert sorted(loads) == each("before"), loads
        check(engine, versions[3], KINDS, 4)


def damaged_copy(work):
    """A poisoned engine computes nothing, so it is cured without preparation. The next version is prepared again."""
    with serving(work, ranks=1) as (fleet, engine, versions, loads):
        fleet.publish(versions[1])
        check(engine, versions[1], KINDS, 1)
        stops = len(engine.follower.turns)
        engine.sessions[0].models[0].copies.values("PlusOne")[0] = 5
        godwit("scrub", "--run", fleet.islands[0].sockets, ok=(6,))
        until("the cure", lambda: len(engine.follower.turns) > stops, 120)
        check(engine, versions[1], KINDS, 1)
        loads.clear()
        fleet.publish(versions[2])
        until("the version", lambda: engine.follower.served == 2)
        assert sorted(loads) == each("before", ranks=1), loads
        check(engine, versions[2], KINDS, 2)


def slow_loader(work):
    """The preparation takes longer than the 30 s for which the daemon waits for a silent engine."""
    with serving(work, ranks=2) as (fleet, engine, versions, loads):
        engine.after_turn = lambda session, stopped: session.wants_turn and len(loads) <= 4 and time.sleep(9)
        fleet.publish(versions[1])
        until("the version", lambda: engine.follower.served == 1, 120)
        assert sorted(loads) == each("before"), loads
        assert "commit_failed" not in fleet.islands[0].process.log.read_text()
        check(engine, versions[1], KINDS, 1)


STORIES = (only_differences, undone, undone_on_a_gpu, changed_meanwhile, out_of_memory, too_many_changes, writes_served_memory,
           view_in_another_module, several_versions_at_once, damaged_copy, slow_loader)


def main():
    end_on_signals()
    torch.set_num_threads(1)
    stories = {story.__name__: story for story in STORIES}
    for name in sys.argv[1:] or stories:
        with tempfile.TemporaryDirectory(prefix="gw-prepare-") as work:
            os.environ["GODWIT_CACHE"] = f"{work}/cache"
            stories[name](Path(work))
        print(f"  ok: {name.replace('_', ' ')}", flush=True)


if __name__ == "__main__":
    main()
