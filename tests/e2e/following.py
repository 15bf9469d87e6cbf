#!/usr/bin/python3
"""Engines that are not wholly patched in place, or do not follow versions: what the daemon does with them, and what it says.

The engines are threads of this process and use the Python binding as the adapters do, with two ranks for each worker."""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

from harness import (BUILD, GATE, HTTP, POLICY, TOP, Fleet, Host, Json, MockEngine, fetch, hosts_of, main, preload_runtime, series,
                     together)

sys.path.insert(0, str(TOP / "contrib/python"))
os.environ.setdefault("GODWIT_LIBRARY", str(BUILD / ".libs/libgodwit.so"))
preload_runtime(os.environ["GODWIT_LIBRARY"])

import godwit

VERSIONS = series("lr1e-6/bf16", 4)
QUERY, KEY = (f"model.layers.0.self_attn.{name}_proj.weight" for name in "qk")
NORM = "model.layers.0.input_layernorm.weight"  # the same in all versions
WAIT_S = 90


def read(folder: Path) -> dict[str, tuple[str, list[int], bytes]]:
    data = (folder / "model.safetensors").read_bytes()
    start = 8 + int.from_bytes(data[:8], "little")
    rows = json.loads(data[8:start])
    rows.pop("__metadata__", None)
    return {n: (r["dtype"], r["shape"], data[start + r["data_offsets"][0]:start + r["data_offsets"][1]]) for n, r in rows.items()}


SIZES = {name: len(bits) for name, (_, _, bits) in read(VERSIONS[0]).items()}


class Gpu:
    """Memory of the driver in tests/apply, which libgodwit finds once it is loaded here."""

    def __init__(self) -> None:
        self.cuda = ctypes.CDLL(str(BUILD / "tests/apply/.libs/libcuda.so.1"))
        context, device = ctypes.c_void_p(), ctypes.c_int()
        assert not self.cuda.cuInit(0) and not self.cuda.cuDeviceGet(ctypes.byref(device), 0)
        assert not self.cuda.cuDevicePrimaryCtxRetain(ctypes.byref(context), device)
        assert not self.cuda.cuCtxPushCurrent_v2(context)

    def hold(self, bits: bytes) -> int:
        address = ctypes.c_uint64()
        assert not self.cuda.cuMemAlloc_v2(ctypes.byref(address), ctypes.c_size_t(len(bits)))
        assert not self.cuda.cuMemcpyHtoD_v2(address, bits, ctypes.c_size_t(len(bits)))
        return address.value

    def read(self, address: int, size: int) -> bytes:
        out = ctypes.create_string_buffer(size)
        assert not self.cuda.cuMemcpyDtoH_v2(out, ctypes.c_uint64(address), ctypes.c_size_t(size))
        return out.raw


class Worker:
    """Holds `copied` tensors on its loader rank, does not map `opaque` and `unused` ones, and maps the rest in place."""

    def __init__(self, host: Host, folder: Path, *, copied: Collection[str] = (), opaque: Collection[str] = (),
                 unused: Collection[str] = (), version: int = godwit.UNKNOWN, gpu: Gpu | None = None,
                 failing_reloads: int = 0, on_both: Collection[str] = ()) -> None:
        instance = os.urandom(16)
        self.ranks = [godwit.Engine(str(host.sockets / "godwitd.sock"), rank=r, ranks=2, instance=instance, version=version,
                                    loader_copies=r == 1) for r in range(2)]
        self.gpu, self.addresses, self.segments = gpu, {}, {}
        self.loaded = {name: bits for name, (_, _, bits) in read(folder).items() if name not in unused}
        for name, (dtype, shape, bits) in read(folder).items():
            rank = self.ranks[name in copied]
            if name in opaque or name in unused:
                rank.opaque(name, godwit.Opaque.UNUSED if name in unused else godwit.Opaque.VALUES_CHANGE)
            elif gpu and name not in copied:
                self.addresses[name] = gpu.hold(bits)
                rank.place(name, dtype, shape, rank.device_segment(self.addresses[name], len(bits)), 0)
            else:
                self.segments[name] = rank.segment(len(bits))
                rank.place(name, dtype, shape, self.segments[name], 0)
            if name in on_both:
                second = self.ranks[1].segment(len(bits))
                memoryview(second.bytes)[:] = bits
                self.ranks[1].place(name, dtype, shape, second, 0)
        self.load(folder)
        self.told: tuple[list[int], list[int]] = ([], [])
        self.reloads = self.told[0]
        self.failing_reloads = failing_reloads
        self.pauses = self.answers = self.runs = True
        self.detaches_on_resume = self.has_long_step = False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()
        host.fleet.at_end.callback(self.end)

    def load(self, folder: Path) -> None:
        for name, (_, _, bits) in read(folder).items():
            if name in self.segments:
                memoryview(self.segments[name].bytes)[:] = bits
            if name in self.loaded:
                self.loaded[name] = bits

    def holds(self, folder: Path) -> bool:
        now = self.loaded | {name: s.bytes.tobytes() for name, s in self.segments.items()}
        now |= {name: self.gpu.read(address, SIZES[name]) for name, address in self.addresses.items() if self.gpu}
        wanted = read(folder)
        return all(bits == wanted[name][2] for name, bits in now.items())

    def handle(self, rank: godwit.Engine, event: godwit.Event) -> None:
        while event.kind is godwit.Kind.PAUSE and self.has_long_step and self.runs:
            time.sleep(0.05)
        if event.kind is godwit.Kind.PAUSE and self.pauses:
            rank.paused()
        elif event.kind is godwit.Kind.RESUME and self.detaches_on_resume:
            self.ranks[1].detach()  # The other rank never answers, so the daemon stays in the commit.
        elif event.kind is godwit.Kind.RESUME:
            rank.resumed()
        elif event.kind is godwit.Kind.RELOAD:
            told = self.told[self.ranks.index(rank)]  # Either rank may hear of a reload first.
            told.append(event.version)
            fails = len(told) <= self.failing_reloads
            if not fails:
                self.load(Path(event.text))
            rank.reloaded(-1 if fails else 0)

    def run(self) -> None:
        attached: list[godwit.Engine] = []
        while self.runs:
            time.sleep(0.005)
            for rank in self.ranks if self.answers else ():
                try:
                    if rank not in attached:
                        rank.attach(timeout=0)
                        attached.append(rank)
                except godwit.GodwitError as e:
                    if e.code != godwit.LOAD_FIRST:
                        continue
                for event in rank.events():
                    self.handle(rank, event)
                    if rank not in attached:  # What follows the reload is for attach() to read.
                        break

    def end(self) -> None:
        self.runs = False
        self.thread.join()
        for rank in self.ranks:
            rank.close()


class Story:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.host, self.second, self.third, self.twin = self.fleet.islands
        self.twin.island = self.third.island
        self.host.open_gate()
        self.host.set("monitor", listen=self.host.monitor)
        self.host.before = ["env", f"LD_LIBRARY_PATH={BUILD}/tests/apply/.libs"]
        self.fleet.start_mesh()
        self.newest = self.fleet.publish(VERSIONS[0])["version"]
        for h in self.fleet.islands:
            self.fleet.current(h)

    def publish(self) -> None:
        self.newest = self.fleet.publish(VERSIONS[(self.newest + 1) % 4])["version"]

    def served(self, h: Host, worker: Worker) -> None:
        self.fleet.wait(f"{h.name} serves version {self.newest}", WAIT_S, lambda: h.served() == self.newest)
        assert worker.holds(self.fleet.folders[self.newest]), f"{h.name} does not hold version {self.newest}"

    def leave(self, h: Host, worker: Worker) -> None:
        worker.end()
        self.fleet.wait("the engine is gone", WAIT_S, lambda: h.must_status()["engine"]["state"] == "detached")

    def says(self, h: Host, *verb: str, ok: tuple[int, ...] = (0, 4)) -> str:
        return h.call(*verb, ok=ok)

    def record(self, h: Host) -> Json:
        """What the trainer's host hears of it."""
        return hosts_of(self.fleet.trainer.health(POLICY))[h.name]

    def code(self, h: Host) -> str | None:
        return (h.must_status()["health"][0]["trouble"] or {}).get("code")

    def wait_code(self, h: Host, code: str | None) -> None:
        self.fleet.wait(f"the trouble of {h.name} is {code}", WAIT_S, lambda: self.code(h) == code, every=0.2)

    def shares(self, in_place: int, by_loader: int, unverified: int, verdict: str, *words: str, unused: int = 0) -> None:
        h, samples = self.host, self.host.scrape()
        wanted = {"in_place": in_place, "by_loader": by_loader, "unverified": unverified}
        for doc in (self.record(h), h.must_status()["engine"], json.loads(self.says(h, "engine", "status", "--json"))):
            assert {k: doc[f"bytes_{k}"] for k in wanted} == wanted, doc
            assert doc.get("bytes_unused") == (unused or None), doc
            assert doc["ranks"] == doc.get("ranks_wanted", 1) == 1, doc
        assert {k: samples[f'godwit_engine_weight_bytes{{handling="{k}"}}'] for k in wanted} == wanted
        assert self.says(h, "scrub").splitlines()[0] == verdict
        for verb in (["scrub"], ["status"], ["engine", "status"], ["health"]):
            text = self.says(h, *verb)
            assert all(w in " ".join(text.split()) for w in words) and ("not used" in text) == bool(unused), text

    # --- what happens ---

    def never_attached(self) -> None:
        """The first engine of a host was started without the plugin, so nothing has ever told the gate about one."""
        front = MockEngine((self.host.address, HTTP))
        self.wait_code(self.host, "engine_not_following")
        assert "--load-format godwit" in self.says(self.host, "health", ok=(4,))
        front.end()

    def shares_of_bytes(self) -> None:
        h, total, front = self.host, sum(SIZES.values()), MockEngine((self.host.address, HTTP))
        worker = Worker(h, VERSIONS[0], unused=[KEY])  # Its loader rank has no segment.
        self.served(h, worker)
        self.shares(total - SIZES[KEY], 0, 0, "proven", "100 % of the bytes are verified in place; another ",
                    "of the checkpoint are not used", unused=SIZES[KEY])
        self.leave(h, worker)
        worker = Worker(h, VERSIONS[0], on_both=[QUERY])  # An engine on several hosts keeps other hosts' parts on that rank.
        self.served(h, worker)
        self.shares(total, 0, 0, "proven", "100 % of the bytes are verified in place")
        self.leave(h, worker)
        worker = Worker(h, VERSIONS[0], opaque=[NORM])
        self.served(h, worker)
        self.shares(total - SIZES[NORM], 0, SIZES[NORM], "partly proven", "99.9 % of the", "under 0.1 % are not verified")
        self.leave(h, worker)
        worker = Worker(h, VERSIONS[0], opaque=SIZES, version=0)
        self.served(h, worker)
        self.shares(0, 0, total, "nothing could be checked", "100 % of the bytes are not verified")
        assert not worker.reloads
        self.leave(h, worker)
        for gpu in (None, Gpu()):
            worker = Worker(h, self.fleet.folders[self.newest], copied=[QUERY], gpu=gpu)
            self.served(h, worker)
            self.publish()
            self.served(h, worker)
            self.shares(total - SIZES[QUERY], SIZES[QUERY], 0, "partly proven", "92.1 % of the", "7.8 % are loaded by the engine")
            assert not worker.reloads
            self.leave(h, worker)
        front.end()

    def notices(self) -> None:
        h, socket = self.second, str(self.second.sockets / "godwitd.sock")
        for kind, status in ((godwit.Notice.FALLBACK, 0), (godwit.Notice.NOT_FOLLOWING, 4), (godwit.Notice.STOPPED, 4)):
            code, sent = f"engine_{kind.name.lower()}", f"{kind.name}\x1b " + "é" * 300
            text = sent.replace("\x1b", "?").encode()[:511].decode(errors="ignore")
            for verb in (["status"], ["status", "--json"], ["engine", "status"], ["engine", "status", "--json"], ["health"]):
                godwit.notice(socket, kind, sent)
                self.wait_code(h, code)
                said = self.says(h, *verb)
                assert code in said and text in said, said
            godwit.notice(socket, kind, sent)
            self.says(h, "status", ok=(status,))
            record = self.record(h)
            assert record["notice"] == text, record
            assert (record["trouble"]["code"], record["trouble"]["unhealthy"]) == (code, status == 4), record
            h.await_log(f"{kind.name}?")
            assert h.process.log.read_text().count(f"{kind.name}?") == 1, "a repeated notice is logged once"
        self.wait_code(h, "no_engine")
        try:
            godwit.notice(str(self.fleet.root / "nobody.sock"), godwit.Notice.STOPPED, "lost")
        except godwit.GodwitError:
            return
        raise AssertionError("a notice without a daemon must fail")

    def no_guessed_version(self) -> None:
        """Each engine holds the files of version 1 and claims nothing, and what it maps does not tell the version."""
        h = self.host
        for opaque, failing in ((set(SIZES), 0), (set(SIZES) - {NORM}, 0), (set(SIZES), 1)):
            worker = Worker(h, VERSIONS[1], opaque=opaque, failing_reloads=failing)
            self.served(h, worker)
            assert worker.reloads == [self.newest] * (1 + failing), worker.reloads
            self.leave(h, worker)
        worker = Worker(h, self.fleet.folders[self.newest], opaque=set(SIZES) - {NORM}, version=self.newest)
        self.served(h, worker)
        worker.segments[NORM].bytes[0] ^= 1
        self.says(h, "scrub", ok=tuple(range(1, 9)))
        self.fleet.wait("the poisoned engine reloads", WAIT_S, lambda: worker.reloads)
        self.served(h, worker)
        self.leave(h, worker)

    def straight_to_the_newest(self) -> None:
        h = self.second
        for _ in range(5):
            self.publish()
        self.fleet.wait("all versions are there", WAIT_S, lambda: h.must_status()["policies"][0]["fetched"] == self.newest)
        worker = Worker(h, VERSIONS[0], opaque=[QUERY], version=0)
        self.served(h, worker)
        assert worker.reloads == [self.newest], worker.reloads
        # Two hosts of one island may choose different versions while more keep coming; neither may wait for the other for ever.
        pair = {o: Worker(o, VERSIONS[0], opaque=[QUERY], version=0) for o in (self.third, self.twin)}
        self.fleet.wait("reloads go on while versions arrive", WAIT_S,
                        lambda: self.publish() or all(len(w.reloads) >= 3 for w in (worker, *pair.values())), every=0.001)
        for o, w in {h: worker, **pair}.items():
            self.served(o, w)
        for o, w in {h: worker, **pair}.items():
            self.leave(o, w)

    def not_following(self) -> None:
        """Three hosts at once, since each has to be waited for. The first has had an engine with the plugin before."""
        front = MockEngine((self.host.address, HTTP))
        self.served(self.host, earlier := Worker(self.host, VERSIONS[0]))
        self.leave(self.host, earlier)
        silent, busy = (Worker(h, self.fleet.current(h).resolve()) for h in (self.second, self.third))
        self.served(self.second, silent)
        self.served(self.third, busy)
        silent.answers = busy.pauses = False
        self.publish()
        self.wait_code(self.host, "engine_not_following")
        assert "--load-format godwit" in self.record(self.host)["notice"]
        for h in self.second, self.third:
            self.wait_code(h, "engine_busy")
            assert "does not answer" in self.record(h)["last_error"]

        def retried() -> bool:
            assert self.code(self.second) == self.code(self.third) == "engine_busy"
            return all(h.log_has("version not applied", f"version={self.newest}") for h in (self.second, self.third))

        self.fleet.wait("the daemons give up once", WAIT_S, retried, every=0.2)
        for _ in range(10):
            time.sleep(0.3)
            retried()
        silent.answers = busy.pauses = True
        for h, worker in ((self.second, silent), (self.third, busy)):
            self.fleet.wait(f"{h.name} follows again", WAIT_S, lambda h=h: h.served() == self.newest)
            self.served(h, worker)
            self.wait_code(h, None)
        front.end()

    def long_step(self) -> None:
        """The daemons disconnect both engines after a minute. The second one then dies."""
        h, front = self.host, MockEngine((self.host.address, HTTP))
        self.served(h, worker := Worker(h, VERSIONS[0]))
        doomed = self.fleet.at_end.enter_context(subprocess.Popen([sys.executable, __file__, "--worker", self.second.sockets]))
        self.fleet.at_end.callback(doomed.kill)
        self.fleet.wait("the second engine serves", WAIT_S, lambda: self.second.served() == self.newest)
        self.wait_code(h, None)
        worker.has_long_step, detached_at = True, {}
        self.publish()

        def status_of(host: Host) -> Json:
            status = host.must_status()
            assert not (status["health"][0]["trouble"] or {}).get("unhealthy"), status["health"]
            return status

        def has_been_detached_for_long() -> bool:
            """After 15 s, a server that answers without an attached engine would be told to install the plugin."""
            for host in h, self.second:
                if status_of(host)["engine"]["state"] == "detached":
                    detached_at.setdefault(host, time.monotonic())
            return len(detached_at) == 2 and time.monotonic() > detached_at[h] + 18

        self.fleet.wait("the engines are disconnected", 2 * WAIT_S, has_been_detached_for_long, every=0.5)
        assert self.code(h) == self.code(self.second) == "engine_busy" and "long step" in self.says(h, "health", ok=(0,))
        doomed.kill()
        self.wait_code(self.second, "engine_gone")
        worker.has_long_step = False
        self.fleet.wait("the first engine is back", WAIT_S, lambda: status_of(h)["engine"]["served"] == self.newest)
        self.wait_code(h, None)
        front.end()

    def detach_closes_the_gate(self) -> None:
        h, front = self.host, MockEngine((self.host.address, HTTP))
        worker = Worker(h, self.fleet.current(h).resolve(), copied=[QUERY])
        self.served(h, worker)
        self.wait_code(h, None)
        assert fetch(f"{h.address}:{GATE}", "/readyz").status == 200
        worker.detaches_on_resume = True
        self.publish()
        self.fleet.wait("the gate refuses", WAIT_S, lambda: fetch(f"{h.address}:{GATE}", "/readyz").status == 503)
        assert h.must_status()["engine"]["state"] == "resuming", "the gate must not wait for the end of the commit"
        worker.answers = False
        assert worker.holds(self.fleet.folders[self.newest]) and worker.ranks[1].version == godwit.UNKNOWN
        front.end()


def play(*steps: Callable[[Story], None]) -> None:
    with Fleet({"us": 4}) as fleet:
        story = Story(fleet)
        for step in steps:
            step(story)
            print(f"- {step.__name__.replace('_', ' ')}")


def engines_that_answer() -> None:
    play(Story.never_attached, Story.shares_of_bytes, Story.notices, Story.no_guessed_version, Story.straight_to_the_newest)


def engines_that_do_not_answer() -> None:
    """A daemon waits a minute before it gives up on one."""
    play(Story.not_following, Story.detach_closes_the_gate)


def engines_in_a_long_step() -> None:
    play(Story.long_step)


if __name__ == "__main__" and sys.argv[1:2] == ["--worker"]:
    own = Worker(SimpleNamespace(sockets=Path(sys.argv[2]), fleet=SimpleNamespace(at_end=ExitStack())), VERSIONS[0])
    own.has_long_step = True
    own.thread.join()
elif __name__ == "__main__":
    main(lambda: together(engines_that_answer, engines_that_do_not_answer, engines_in_a_long_step))
