#!/usr/bin/env python3
"""The toy engine across two daemons, in the situations that take too long with the real engines of test_hosts.py.

Its four ranks are threads that stop and go on together. Whenever they may compute, each must compute what a fresh load of the
version that they have agreed on does. `make check-engines` runs this; it needs PyTorch.
"""

from __future__ import annotations

import os
import random
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from served import PATHS, end_on_signals, until

sys.path[:0] = map(str, PATHS)
import torch  # noqa: E402
import toy  # noqa: E402
from harness import POLICY, Fleet
from safetensors.torch import load_file  # noqa: E402
from test_updates import BY_LOADER, IN_PLACE, TENSOR_BYTES, shares, trouble  # noqa: E402

from godwit_engines.verify import choice  # noqa: E402
from godwit_engines.plan import hosts, remainders  # noqa: E402
from godwit_engines.follow import session  # noqa: E402
from godwit_engines.plan.loading import Watched  # noqa: E402
from godwit_engines.plan.models import Model  # noqa: E402
from godwit_engines.base.turns import Follower  # noqa: E402

RANKS = 4
THREAD = threading.local()


class Exchanging(toy.Plain):
    """Its scale is the largest weight of all ranks, which the loader finds by a collective call."""

    def load(self, tensor):
        super().load(tensor)
        self.whole = None if hasattr(THREAD, "gather") else float(tensor.abs().amax())  # A fresh load has no other ranks.

    def process(self):
        own = self.weight.float().abs().amax()
        self.scale = own * 0 + (self.whole or max(THREAD.gather(float(own))))

    def matrix(self):
        return self.weight.float() / self.scale


class Rank:
    def __init__(self, engine, rank):
        self.engine, self.rank, self.session = engine, rank, None

    def gather(self, value):
        self.engine.values[self.rank] = value
        self.engine.barrier.wait()
        values = list(self.engine.values)
        self.engine.barrier.wait()
        return values

    def run(self, directory, options, unsupported):
        THREAD.gather, net = self.gather, toy.Net(self.engine.kinds, self.rank, RANKS)
        self.session = session.Session(session.Setup("toy", "1", "", options, str(directory), unsupported, self.gather, self.rank,
                                                     unsupported=unsupported))
        watched = Watched(self.session.engine, net)
        with watched.recorder:
            net.load(watched.sources(load_file(directory / "model.safetensors").items()))
        watched.processed()
        for name, root in watched.recorder.roots.items():
            root.exchanged = name == "Exchanging"  # The recorder sees only torch's collectives.
        self.session.models.append(Model(watched, self.session.checkpoint, net.load, net.load))
        self.session.finish(net)
        follower = Follower(self)
        while True:
            follower.poll()
            self.engine.computed[self.rank].append((follower.served, net()))
            time.sleep(0.01)

    def turn(self, stopped, wait):
        self.engine.turns += 1
        return self.gather(self.session.turn(stopped, wait))

    def pause(self): ...

    def version(self, version): ...

    def resume(self): ...


class Engine:
    """`places` has the directory and the options of each rank."""

    def __init__(self, kinds, versions, places, unsupported=""):
        self.kinds, self.versions, self.turns = kinds, versions, 0
        self.barrier, self.values = threading.Barrier(RANKS), [None] * RANKS
        self.ranks, self.computed = [Rank(self, rank) for rank in range(RANKS)], [[] for _ in range(RANKS)]
        self.pool = ThreadPoolExecutor(RANKS)
        self.running = [self.pool.submit(rank.run, *place, unsupported) for rank, place in zip(self.ranks, places)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.barrier.abort()
        self.pool.shutdown()
        for rank in self.ranks:
            rank.session.close()
        for rank, computed in enumerate(self.computed):
            wanted = [toy.fresh(directory, self.kinds, rank, RANKS) for directory in self.versions]
            assert all(torch.equal(output, wanted[version]) for version, output in computed), f"rank {rank} computed wrongly"

    def wait(self, what, condition):
        def check():
            for each in self.running:
                if each.done():
                    each.result()
            return condition()
        try:
            until(what, check, 120)
        except AssertionError:
            print(*(rank.session.status() for rank in self.ranks), sep="\n")
            raise

    def serves(self, version):
        self.wait(f"version {version}", lambda: all(computed and computed[-1][0] == version for computed in self.computed))

    def stays_stopped(self):
        steps, turns = sum(map(len, self.computed)), self.turns
        self.wait("more turns", lambda: self.turns > turns + 100 * RANKS)
        assert sum(map(len, self.computed)) <= steps + RANKS, "the engine computes"


@contextmanager
def two_hosts(work, kinds, islands=("both", "both")):
    versions = [toy.checkpoint(work / f"v{n}", kinds, n) for n in range(4)]
    with Fleet(regions=["here"]) as fleet:
        pair = [fleet.add_host(f"host{n}", "here", island, POLICY) for n, island in enumerate(islands)]
        fleet.start_mesh()
        fleet.join(pair[0])
        fleet.publish(versions[0])
        try:
            yield fleet, pair, versions
        except AssertionError:
            print(*(host.process.log.read_text() for host in fleet.there), sep="\n")
            raise


def place(directory, host, **more):
    return directory, {"socket": str(host.sockets / "godwitd.sock"), **more}


def from_memory(work, layout, islands=("both", "both")):
    """The hosts start with different versions, and one of them without its daemon."""
    kinds = [*IN_PLACE, *BY_LOADER, Exchanging]
    with two_hosts(work, kinds, islands) as (fleet, pair, versions):
        fleet.join(pair[1])
        for host in pair:
            fleet.current(host)
        with Engine(kinds, versions, [place(versions[0], pair[n]) for n in layout]) as engine:
            engine.serves(0)
            fleet.publish(versions[1])
            engine.serves(1)
            for number, host in enumerate(pair):
                fleet.wait_served(1)
                assert shares(host) == (len(IN_PLACE), len(BY_LOADER) + 1, 0)
                size = engine.ranks[layout.index(number)].session._updates.remainders.size
                assert size == len(kinds) * TENSOR_BYTES * (RANKS - layout.count(number)) // RANKS
        for host in pair:
            host.kill()
        with Engine(kinds, versions, [place(versions[n], pair[n]) for n in layout]) as engine:
            engine.stays_stopped()
            pair[0].start()
            engine.stays_stopped()
            assert not any(engine.computed)
            pair[1].start()
            engine.serves(1)

            pair[1].kill()
            fleet.publish(versions[2])
            engine.wait("the other host goes on", lambda: engine.ranks[layout.index(0)].session.engine.version == 2)
            engine.stays_stopped()
            pair[1].start()
            engine.serves(2)
            fleet.publish(versions[3])
            engine.serves(3)


def one_host_too_old(work):
    """The second daemon has never known the version that the engine loads there, so that host alone takes a whole checkpoint."""
    kinds = [toy.Plain, toy.PlusOne, Exchanging]
    with two_hosts(work, kinds) as (fleet, pair, versions):
        fleet.current(pair[0])
        fleet.publish(versions[1])
        fleet.trainer.publish(POLICY, versions[2], anchor=True)
        fleet.join(pair[1])
        until("the second host has the anchor", lambda: fleet.current(pair[1]).resolve().name.startswith("2-"))
        with mock.patch.object(Model, "write", autospec=True, side_effect=Model.write) as write, \
                Engine(kinds, versions, [place(versions[0], pair[n], base_version=0) for n in (0, 0, 1, 1)]) as engine:
            engine.serves(2)
            assert {call.args[0] for call in write.mock_calls} == {rank.session.models[0] for rank in engine.ranks[2:]}, (
                pair[1].process.log.read_text())
            fleet.publish(versions[3])
            engine.serves(3)


def too_little_memory(work):
    """The hosts then reload one after the other, and the engine waits for both."""
    kinds = [toy.Plain, toy.PlusOne]
    with two_hosts(work, kinds) as (fleet, pair, versions), mock.patch.object(choice, "host_memory", lambda: TENSOR_BYTES):
        fleet.join(pair[1])
        with Engine(kinds, versions, [place(fleet.current(pair[n]), pair[n], base_version=0) for n in (0, 0, 1, 1)]) as engine:
            for version in range(3):
                if version:
                    fleet.publish(versions[version])
                engine.serves(version)
            assert all("its parts on other hosts" in trouble(host, "engine_fallback") for host in pair)


def no_reload_with_exchanges(work):
    kinds = [toy.Plain, Exchanging]
    with two_hosts(work, kinds) as (fleet, pair, versions):
        fleet.join(pair[1])
        with Engine(kinds, versions, [place(fleet.current(pair[n]), pair[n]) for n in (0, 0, 1, 1)], "a setting") as engine:
            engine.serves(0)
            fleet.publish(versions[1])
            engine.wait("the stop", lambda: any("exchanges values" in rank.session.status()["text"] for rank in engine.ranks))
            engine.stays_stopped()


def reload_with_exchanges(work):
    """On one host the workers reload in the same turn, whichever of them hears of it first."""
    kinds = [toy.Plain, Exchanging]
    with two_hosts(work, kinds) as (fleet, pair, versions):
        fleet.join(pair[1])
        with Engine(kinds, versions, [place(fleet.current(pair[0]), pair[0])] * RANKS, "a setting") as engine:
            for version in range(3):
                if version:
                    fleet.publish(versions[version])
                engine.serves(version)
            assert "is reloaded from disk" in trouble(pair[0], "engine_fallback")


def same_daemon(work):
    for name in "ab":
        (work / name).mkdir()
    (work / "link").symlink_to("a")
    (work / "a/socket").touch()
    (work / "c").mkdir()
    os.link(work / "a/socket", work / "c/mounted")
    names = [hosts._names_of_daemon(str(work / path)) for path in ("a/socket", "b/socket", "link/socket", "c/mounted", "d/socket")]
    with mock.patch("socket.gethostname", lambda: "a container"):
        names.append(hosts._names_of_daemon(str(work / "b/socket")))
    with mock.patch.object(Path, "read_text", lambda _: "another machine"):
        names.append(hosts._names_of_daemon(str(work / "a/socket")))
    assert hosts._group_by_daemon(names) == [0, 1, 0, 0, 4, 1, 6]


def gaps(work):
    """The remainder has exactly the elements that no window has, each once."""
    rng = random.Random(1)
    for _ in range(500):
        held, covered = [], torch.zeros(12, 8, dtype=torch.int32)
        for _ in range(rng.randint(1, 5)):
            (top, bottom), (left, right) = sorted(rng.sample(range(13), 2)), sorted(rng.sample(range(9), 2))
            if rng.random() < 0.3:  # whole rows, seen with another length
                left, right = 0, 8
                held.append(remainders._Rectangle(2 * (bottom - top), 4, 2 * top, 0, 4))
            else:
                held.append(remainders._Rectangle(bottom - top, right - left, top, left, 8))
            covered[top:bottom, left:right] = 1
        for gap in remainders._uncovered(tuple(held), covered.numel()):
            covered.view(-1, gap.tensor_cols)[gap.row0:gap.row0 + gap.rows, gap.col0:gap.col0 + gap.cols] += 1
        assert bool((covered == 1).all()), held


def main():
    end_on_signals()
    torch.set_num_threads(1)
    stories = [(same_daemon,), (gaps,), (from_memory, [0, 0, 1, 1]), (from_memory, [1, 0, 1, 1], ("one", "another")),
               (one_host_too_old,), (too_little_memory,), (no_reload_with_exchanges,), (reload_with_exchanges,)]
    for story, *arguments in stories:
        if story.__name__ in (sys.argv[1:] or [story.__name__]):
            with tempfile.TemporaryDirectory(prefix="gw-hosts-") as work, mock.patch.dict(os.environ, GODWIT_CACHE=f"{work}/cache"):
                story(Path(work), *arguments)
            print("ok:", story.__name__, *arguments, flush=True)


if __name__ == "__main__":
    main()
