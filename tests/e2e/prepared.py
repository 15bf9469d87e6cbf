#!/usr/bin/python3
"""An engine derives tensors from its loader copies before the pause, and the commit writes and undoes them with the copies.

The engine is this thread. Its "loader" inverts and reverses the bytes of a tensor, one into host memory and one onto the test GPU."""

from __future__ import annotations

import ctypes
import os
import time
from collections.abc import Callable
from unittest import TestCase

import numpy as np
from harness import Fleet, Host, main
from following import KEY, QUERY, VERSIONS, WAIT_S, Gpu, godwit, read


def derive(bits: bytes | np.ndarray) -> np.ndarray:
    return ~np.frombuffer(bits, np.uint8)[::-1]


def refused(code: int | None, call: Callable[..., object], *arguments: object) -> None:
    try:
        call(*arguments)
    except godwit.GodwitError as error:
        assert code in (None, error.code), error
        return
    raise AssertionError(f"{call} was not refused")


class Worker:
    def __init__(self, host: Host) -> None:
        instance, tensors = os.urandom(16), read(VERSIONS[0])
        self.ranks = [godwit.Engine(str(host.sockets / "godwitd.sock"), rank=r, ranks=2, instance=instance, in_process=True,
                                    loader_copies=r == 1) for r in range(2)]
        self.weights, self.copies = self.ranks
        refused(None, self.weights.prepare_commits)
        self.copies.prepare_commits()
        self.places = {}
        segments = [rank.segment(sum(len(bits) for _, _, bits in tensors.values())) for rank in self.ranks]
        self.segment, offset = segments[1], 0
        for name, (dtype, shape, bits) in tensors.items():
            copied = name in (QUERY, KEY)
            self.ranks[copied].place(name, dtype, shape, segments[copied], offset)
            memoryview(segments[copied].bytes)[offset:offset + len(bits)] = bits
            self.places[name] = offset, len(bits)
            offset += len(bits)
        self.gpu = Gpu()
        self.in_host, self.on_gpu = derive(tensors[QUERY][2]), self.gpu.hold(derive(tensors[KEY][2]).tobytes())
        self.seen: list[tuple[godwit.Engine, godwit.Kind]] = []
        waiting, end = set(self.ranks), time.monotonic() + WAIT_S
        while waiting:
            for rank in list(waiting):
                try:
                    rank.attach(0.01)
                    waiting.remove(rank)
                except godwit.GodwitError:
                    assert time.monotonic() < end, "the engine could not attach"

    def results(self) -> dict[str, bytes]:
        return {QUERY: self.in_host.tobytes(), KEY: self.gpu.read(self.on_gpu, self.places[KEY][1])}

    def has_results_of(self, version: int) -> bool:
        return all(bits == derive(read(VERSIONS[version])[name][2]).tobytes() for name, bits in self.results().items())

    def run_until(self, what: str, done: Callable[[], object]) -> None:
        end = time.monotonic() + WAIT_S
        self.seen.clear()
        while not done():
            assert time.monotonic() < end, f"timed out waiting for {what}"
            for rank in self.ranks:
                for event in rank.events(0.002):
                    self.seen.append((rank, event.kind))
                    if event.kind is godwit.Kind.PAUSE:
                        rank.paused()
                    elif event.kind is godwit.Kind.RESUME:
                        rank.resumed()
                if done():
                    return

    def wait_for_staging(self) -> None:
        self.run_until("the event to prepare", lambda: (self.copies, godwit.Kind.PREPARE) in self.seen)
        assert not any(kind is godwit.Kind.PAUSE for _, kind in self.seen), "the daemon did not wait for the preparation"

    def finish_commit(self) -> tuple[godwit.Wrote, int, int]:
        self.run_until("the end of the pause", lambda: all((rank, godwit.Kind.RESUME) in self.seen for rank in self.ranks))
        return self.copies.take_written()

    def add_changes(self, version: int) -> int:
        areas, changes = [], []
        for name, address in ((QUERY, self.in_host.ctypes.data), (KEY, self.on_gpu)):
            offset, size = self.places[name]
            staged, part = np.empty(size, np.uint8), np.empty(size - 2, np.uint8)
            assert self.copies.read_staged(self.segment, offset, size, staged) == self.copies.read_staged(self.segment, offset, size)
            self.copies.read_staged(self.segment, offset + 1, size - 2, part)
            assert staged.tobytes() == read(VERSIONS[version])[name][2] and np.array_equal(part, staged[1:-1])
            old, new = np.frombuffer(self.results()[name], np.uint8), derive(staged)
            at = np.flatnonzero(old != new)
            for i in (size - 1 - at[::len(at) // 100 + 1]) | 1:  # These reads begin inside a changed element.
                assert self.copies.read_staged(self.segment, offset + int(i), 1, part[:1]) == 1 and part[0] == staged[i]
                assert self.copies.read_staged(self.segment, offset + int(i), 0) == 0
            assert len(at), f"{name} is the same in both versions"
            refused(None, self.copies.read_changes, self.segment, offset, size, len(at) - 1)
            for too_many in len(self.segment.bytes), 2**64 - 1:
                refused(None, self.copies.read_changes, self.segment, 1, too_many, len(self.segment.bytes))
            recoder = godwit.Recoder([0], np.arange(size)[::-1], size, 255 - np.arange(256))
            recoded, _ = recoder.recode(self.copies.read_changes(self.segment, offset, size, size), [0])
            assert np.array_equal(np.sort(recoded), at << 16 | old[at].astype(int) << 8 | new[at])
            areas.append((address, size, name == KEY))
            changes.append((at, old[at], new[at]))
        counts, columns = np.array([len(at) for at, _, _ in changes]), list(map(np.concatenate, zip(*changes, strict=True)))
        for wrong in counts + 1, [counts.sum()], [counts.sum() + 1, -1]:  # None of these may add anything.
            with TestCase().assertRaises(ValueError):
                self.copies.add_changes_to_many(areas, wrong, *columns)
        if version % 2:
            self.copies.add_changes_to_many(areas, counts, *columns)
        else:
            for area, some in zip(areas, changes, strict=True):
                self.copies.add_changes(*area, *some)
        return int(counts.sum())


def recode_blocks() -> None:
    """Two matrices of two rows and three columns are transposed. Their four blocks use a table of zeros, or one that adds 1."""
    recoder = godwit.Recoder([0, 1], [0, 2, 4], 100, [np.zeros(256), np.roll(np.arange(256), -1)], block_bits=1, peak_mask=127)
    changes, peaks = recoder.recode(np.array([0x00_85_02, 0x04_03_04, 0x05_07_08, 0x0B_09_01]), [1, 0, 0, 1])
    assert changes.tolist() == [0x00_86_03, 0x03_04_05, 105 << 16 | 0x0A_02] and peaks.tolist() == [[5, 4], [7, 8], [0, 0], [9, 1]]
    for change, table in (12 << 16, 1), (1 << 48, 1), (-1, 1), (0, 2), (0.0, 1):
        with TestCase().assertRaises(ValueError):
            recoder.recode(np.array([change]), [table] * 4)


def test() -> None:
    recode_blocks()
    with Fleet({"us": 1}, regions=["us"]) as fleet:
        host = fleet.islands[0]
        fleet.start_mesh()
        fleet.publish(VERSIONS[0])
        fleet.current(host)
        w = Worker(host)
        refused(godwit.NOT_STAGED, w.copies.prepared)
        refused(godwit.NOT_STAGED, w.copies.read_changes, w.segment, 0, 1, 1)

        fleet.publish(VERSIONS[1])
        w.wait_for_staging()
        refused(None, w.copies.read_staged, w.segment, 1, len(w.segment.bytes))
        w.add_changes(1)
        w.copies.prepared(out_of_memory=True)
        w.wait_for_staging()
        assert host.must_status()["engine"]["served"] == 0 and w.has_results_of(0)
        print("- a version that there is no memory for is staged again")

        changes = w.add_changes(1)
        w.copies.prepared()
        wrote, staged_bytes, prepared_bytes = w.finish_commit()
        assert (wrote, prepared_bytes) == (godwit.Wrote.PREPARED, changes) and changes <= staged_bytes <= 2 * changes
        assert w.copies.version == 1 and w.has_results_of(1)
        print("- the commit writes the prepared changes")

        fleet.publish(VERSIONS[2])
        w.wait_for_staging()
        w.add_changes(2)
        w.copies.prepared()
        w.run_until("the write", lambda: w.has_results_of(2))
        host.kill()  # Whether it has decided by now depends on how far the other rank is.
        w.run_until("a version", lambda: godwit.UNKNOWN not in [rank.version for rank in w.ranks])
        outcome = w.copies.take_written()[0]
        version = w.copies.version
        assert w.has_results_of(version) and outcome == {1: godwit.Wrote.NOTHING, 2: godwit.Wrote.PREPARED}[version]
        print(f"- without its daemon, the engine settles on version {version} with its results")

        host.start()
        if version == 2:
            w.run_until("the new daemon", lambda: all((rank, godwit.Kind.ATTACHED) in w.seen for rank in w.ranks))
            fleet.publish(VERSIONS[3])
        w.wait_for_staging()
        w.add_changes(version + 1)
        refused(None, w.copies.add_changes, w.in_host.ctypes.data + 1, 2, False, [0], [0], [1])
        w.copies.prepared()
        assert w.finish_commit()[0] is godwit.Wrote.UNPREPARED and w.has_results_of(version)
        print("- after an error in its changes, a commit is unprepared")

        loaded = {name: derive(read(VERSIONS[version + 1])[name][2]) for name in (QUERY, KEY)}
        w.in_host[:], w.on_gpu = loaded[QUERY], w.gpu.hold(loaded[KEY].tobytes())
        fleet.publish(VERSIONS[0])
        w.wait_for_staging()
        w.add_changes(0)
        w.copies.prepared()
        now, wanted = np.frombuffer(w.results()[KEY], np.uint8), derive(read(VERSIONS[0])[KEY][2])
        at = int(np.flatnonzero(now != wanted)[0])
        stray = bytes([min({0, 1, 2} - {now[at], wanted[at]})])
        assert not w.gpu.cuda.cuMemcpyHtoD_v2(ctypes.c_uint64(w.on_gpu + at), stray, ctypes.c_size_t(1))
        before = w.results()
        assert w.finish_commit()[0] is godwit.Wrote.UNPREPARED and w.results() == before
        print("- so it is if a prepared place changes before the pause, and none of the prepared changes stays")
        for rank in w.ranks:
            rank.close()


if __name__ == "__main__":
    main(test)
