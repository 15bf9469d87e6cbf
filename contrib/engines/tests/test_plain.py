#!/usr/bin/python3
"""What the adapters have that needs no engine: boxes of elements against a table of indices, the turns between daemon and engine,
and which engines are refused. Needs numpy alone."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from math import prod
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent), str(HERE.parents[1] / "python")]
import numpy as np  # noqa: E402
from godwit import LOAD_FIRST, UNKNOWN, Event, GodwitError, Kind  # noqa: E402
from numpy.lib.stride_tricks import as_strided  # noqa: E402

from godwit_engines.base.geometry import Copy, Unclear, compose, overlap, windows  # noqa: E402
from godwit_engines.base.turns import Follower, Rank  # noqa: E402
from godwit_engines.base.versions import SGLANG, VLLM, Refused, check  # noqa: E402


def composed(rng: random.Random) -> bool | None:
    """A permuted box copied to memory, of which a strided box is read: composition finds the same elements, or says that it
    cannot. None: no such box."""
    shape, order = [rng.randint(1, 4) for _ in range(3)], rng.sample(range(3), 3)
    first = rng.choice([0, 3])
    source = np.arange(prod(shape) * 2 + 3)
    view = source[first:first + prod(shape)].reshape(shape).transpose(order)
    middle = np.ascontiguousarray(view)
    written = Copy.of(8, view.shape, first * 8, view.strides, 0, middle.strides)
    again, strides = [rng.randint(1, 3) for _ in range(2)], [rng.choice([1, 2, 3, 4, 6, 8]) for _ in range(2)]
    start = rng.choice([0, 1, 2, 5])
    if start + sum((n - 1) * s for n, s in zip(again, strides)) >= middle.size:
        return None
    wanted = as_strided(middle.reshape(-1)[start:], again, [s * 8 for s in strides])
    c = compose(written, Copy.of(8, again, start * 8, [s * 8 for s in strides], 0, [again[1] * 8, 8]))
    if c is None:
        return False
    got, n = np.full(prod(again), -1), [a.n for a in c.axes]
    as_strided(got[c.target // 8:], n, [a.target for a in c.axes])[...] = as_strided(
        source[c.source // 8:], n, [a.source for a in c.axes])
    assert np.array_equal(got, wanted.reshape(-1)), (written, c)
    return True


def boxes() -> None:
    rng = random.Random(3)
    done = [c for c in (composed(rng) for _ in range(2000)) if c is not None]
    assert sum(done) > len(done) // 3, (sum(done), len(done))
    left = Copy.of(2, (4, 3), 0, (6, 2), 0, (16, 2))
    right = Copy.of(2, (4, 3), 0, (6, 2), 6, (16, 2))
    assert not overlap(left, right) and overlap(left, Copy.of(2, (4, 3), 0, (6, 2), 4, (16, 2)))
    try:
        windows(Copy.of(2, (40, 40, 40), 0, (8000, 200, 4), 0, (2, 82, 3362)), (40, 40, 100), 2)
        raise AssertionError("thousands of windows")
    except Unclear:
        pass
    print(f"  {sum(done)} of {len(done)} boxes composed")


class Daemon:
    """What libgodwit would tell one rank, and what that answers."""

    def __init__(self) -> None:
        self.run, self.version, self.told, self.said = bytes(16), 0, [], []  # type: bytes, int, list[Event], list[str]

    def tell(self, kind: Kind, version: int = 0, text: str = "") -> None:
        self.told.append(Event(kind, version, bytes(16), 0, text))

    def events(self, wait: float) -> Iterator[Event]:
        while self.told:
            yield self.told.pop(0)

    def attach(self, timeout: float | None) -> int:
        if self.told:
            raise GodwitError(LOAD_FIRST, "load /v0")
        return self.version

    def paused(self) -> None:
        self.said.append("paused")
        self.version = UNKNOWN

    def resumed(self) -> None:
        self.said.append("resumed")

    def reloaded(self, error: int) -> None:
        self.said.append(f"reloaded {error}")


class Engine:
    """Two ranks, and a log of what is done with them. `then`: what the daemons do at each look while it is stopped."""

    def __init__(self, then: list[Any]) -> None:
        self.daemons, self.log, self.then = [Daemon(), Daemon()], [], then  # type: list[Daemon], list[str], list[Any]
        self.ranks = [Rank(d, lambda folder: self.log.append(f"load {folder}")) for d in self.daemons]  # type: ignore[arg-type]
        for d, r in zip(self.daemons, self.ranks):
            d.tell(Kind.RELOAD, 0, "/v0")
            assert r.attach() == 0 and d.said == ["reloaded 0"]

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        if stopped and self.then:
            self.then.pop(0)(self)
        return [r.turn(stopped, wait) for r in self.ranks]

    def resume_one(self, rank: int, version: int, run: bytes = bytes(16)) -> None:
        self.daemons[rank].run, self.daemons[rank].version = run, version
        self.daemons[rank].tell(Kind.RESUME, version)

    def pause(self) -> None:
        self.log.append("pause")

    def version(self, version: int) -> None:
        self.log.append(f"version {version}")

    def resume(self) -> None:
        self.log.append("resume")


def turns() -> None:
    """One rank hears of the pause first, one of its end; the engine goes on when both have the version."""
    engine = Engine([lambda e: e.daemons[1].tell(Kind.PAUSE), lambda e: e.resume_one(1, 1), lambda e: None,
                     lambda e: e.resume_one(0, 1)])
    follower = Follower(engine)
    assert follower.poll() is None and engine.log == ["load /v0", "load /v0", "version 0"]
    engine.daemons[0].tell(Kind.PAUSE)
    turn = follower.poll()
    assert turn is not None and turn.version == 1 and turn.changed
    assert engine.log[3:] == ["pause", "version 1", "resume"] and not engine.then
    assert all(d.said[1:] == ["paused", "resumed"] for d in engine.daemons)

    def poisoned(e: Engine) -> None:
        e.daemons[0].tell(Kind.POISONED, text="a bit")

    engine.log.clear()
    engine.then = [poisoned, lambda e: None, lambda e: [e.resume_one(r, 2) for r in (0, 1)]]
    engine.daemons[1].tell(Kind.PAUSE)
    turn = follower.poll()
    assert turn is not None and turn.version == 2 and follower.text == "a bit" and engine.log == ["pause", "version 2", "resume"]

    engine.log.clear()
    engine.then = [lambda e: None, lambda e: [e.resume_one(r, 3) for r in (0, 1)]]
    for d in engine.daemons:
        d.tell(Kind.RELOAD, 3, "/v3")
    turn = follower.poll()
    assert turn is not None and engine.log == ["pause", "load /v3", "load /v3", "version 3", "resume"], engine.log
    assert all(d.said[-2:] == ["reloaded 0", "resumed"] for d in engine.daemons)

    # The same number of another run: other weights, whose caches are others.
    engine.log.clear()
    engine.then = [lambda e: None, lambda e: e.resume_one(0, 3, b"another run's id"), lambda e: e.resume_one(1, 3, b"another run's id")]
    for d in engine.daemons:
        d.tell(Kind.PAUSE)
    turn = follower.poll()
    assert turn is not None and turn.changed and engine.log == ["pause", "version 3", "resume"] and not engine.then, engine.log
    print("  turns")


def broadcasts() -> None:
    """SGLang gives one scale to all experts, for example."""
    for shape, sizes, strides in ((), [4], [0]), ((3,), [4, 3], [0, 4]), ((2, 3), [2, 4, 3], [12, 0, 4]), ((3,), [3, 4], [4, 0]):
        copy = Copy.of(4, sizes, 0, strides, 0, [4 * prod(sizes[i + 1:]) for i in range(len(sizes))])
        places = {w.base + r * w.row_pitch + c * w.col_pitch: (w.row0 + r) * w.tensor_cols + w.col0 + c
                  for w in windows(copy, shape, 4) for r in range(w.rows) for c in range(w.cols)}
        wanted = as_strided(np.arange(prod(shape), dtype=np.int32), sizes, strides).ravel().tolist()
        assert places == {4 * at: element for at, element in enumerate(wanted)}, (shape, places)
    print("  broadcasts")


def refused() -> None:
    for engine, known, good, bad in (("vllm", VLLM, "0.36.0+cpu", "0.33.0"), ("sglang", SGLANG, "1.0.1", "0.5.24"),
                                     ("vllm", VLLM, "0.32.0", "0.32.0rc1"), ("sglang", SGLANG, "0.5.23.post1", "main")):
        assert "make check-engines" in check(engine, good, known)
        assert "untested" in check(engine, bad, known, f"{engine}=={bad}")
        for vouched in ("", f"{engine}==9"):
            try:
                check(engine, bad, known, vouched)
                raise AssertionError(f"{engine} {bad} was taken")
            except Refused as e:
                assert bad in str(e) and "godwit_engines.disk" in str(e)
    print("  engines that are not known")


if __name__ == "__main__":
    boxes()
    broadcasts()
    turns()
    refused()
