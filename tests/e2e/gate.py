#!/usr/bin/python3
"""The gate between clients and a fake engine (tests/gate), while versions change, clients leave and engines fail. SEED=N
replays the choices; SECONDS=N is how long the load with commits lasts."""

from __future__ import annotations

import os
import random
import select
import socket
import struct
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True
from harness import RUN, Asked, Gate, ScriptedEngine, ask, body_of, tell, until
from load import Load  # noqa: E402

SEED = int(os.environ.get("SEED", str(random.randrange(1 << 32))))
SECONDS = float(os.environ.get("SECONDS", "8"))


class Pair:
    """A gate, its engine, and the daemon's part played by hand."""

    def __init__(self, *options: str, engine: tuple[str, ...] = (), kind: str = "vllm") -> None:
        self.work = tempfile.TemporaryDirectory(prefix="gw-gate-")
        self.version = 1
        self.engine = ScriptedEngine(Path(self.work.name), "--version", "1", "--kind", kind, *engine)
        self.gate = Gate(Path(self.work.name), self.engine.port, "--kind", kind, *options)
        self.port = self.gate.port

    def __enter__(self) -> Pair:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if not kind:
            self.gate.end()
        self.gate.stop()
        self.engine.stop()
        self.work.cleanup()

    def prepare(self, version: int) -> None:
        self.gate.tell(f"prepare {RUN} {version}")

    def ready(self, version: int, seconds: float = 10) -> None:
        self.gate.heard(f"READY {RUN} {version}", 0, seconds)

    def change(self, version: int, pause: float = 0.005) -> None:
        """What the engine does once it may."""
        self.engine.tell("pause")
        self.engine.tell(f"version {version}")
        time.sleep(pause)
        self.engine.tell("resume")
        self.gate.tell(f"serves {RUN} {version}")
        self.version = version

    def commit(self, version: int) -> None:
        self.prepare(version)
        self.ready(version)
        self.change(version)


def under_load() -> None:
    rng = random.Random(SEED)
    with Pair("--drain", "10000", engine=("--slots", "24")) as p:
        load = Load(p.port, p.engine, lambda: p.version, SECONDS, SEED)
        while load.lasts():
            time.sleep(rng.random() * 0.2)
            p.commit(p.version + 1)
        while load.runs():  # some wait for one more
            time.sleep(0.3)
            p.commit(p.version + 1)
        print(f"    {p.version - 1} commits, {load.check()}")


# --- a commit, step by step ---


def bound_and_spanning() -> None:
    with Pair() as p:
        single = Asked(p.port, body_of("id=1 rate=40", 24), "exact=1")
        p.engine.tell("holds 1")
        spans = Asked(p.port, body_of("id=2 hold=3", 100, stream=True))
        p.engine.heard("took 1")
        p.engine.heard("held")
        p.prepare(2)
        late = Asked(p.port, body_of("id=3"), "exact=1")
        assert late.reply().status == 409
        waits = Asked(p.port, body_of("id=4"), "min=2, wait=5s")
        until("it waits", lambda: "waiting=1" in p.gate.tell("view", "view"))
        free = ask(p.port, body_of("id=5"))
        assert free.stamp() == (1, 1) or free.stamp() == (1, 2), free.body
        p.ready(2)
        assert "done 1 tokens=24" in p.engine.lines(), "ready while a bound request runs"
        p.change(2)
        p.engine.tell("holds 0")
        assert single.reply().stamp() == (1, 1)
        r = waits.reply()
        assert r.stamp() == (2, 2) and r.versions() == [2], r.body
        r = spans.reply()
        assert r.stamp() == (1, 2) and sorted(set(r.versions())) == [1, 2] and len(r.versions()) == 100, r.events[-3:]


def drained_no_longer() -> None:
    """Bound requests that do not end in time are ended, and say so."""
    with Pair("--drain", "300") as p:
        stream = Asked(p.port, body_of("id=1 rate=10", 100, stream=True), "exact=1")
        whole = Asked(p.port, body_of("id=2 rate=10", 100), "exact=1")
        p.engine.heard("took 1")
        p.engine.heard("took 2")
        p.prepare(2)
        p.ready(2)
        p.engine.heard("gone 1")
        p.engine.heard("gone 2")
        p.change(2)
        r = stream.reply()
        assert not r.whole and "data: [DONE]" not in r.events and "WeightVersionEnded" in r.events[-1], (r.whole, r.events[-2:])
        r = whole.reply()
        assert r.status == 503 and r.error()["type"] == "WeightVersionEnded", r.body


# --- what goes wrong ---


def clients_leave() -> None:
    with Pair() as p:
        for number, stream in ((1, True), (2, False)):
            asked = Asked(p.port, body_of(f"id={number} rate=20", 400, stream))
            p.engine.heard(f"took {number}")
            asked.leave()
            p.engine.heard(f"gone {number}")
        waits = Asked(p.port, body_of("id=3"), "min=2, wait=20s")
        p.gate.heard("WAKE 2")
        waits.leave()
        p.commit(2)
        assert ask(p.port, body_of("id=4")).status == 200
        assert not [s for s in p.engine.lines() if s.startswith("took 3")], "a request of nobody was sent"


def engines_fail() -> None:
    with Pair("--engine-timeout", "2000") as p:
        for how, status, stream in (("die=3 rate=50", 200, True), ("die=0", 502, False), ("lie=short", 200, False),
                                    ("lie=noise", 502, False), ("lie=both", 502, False), ("lie=silent", 504, False),
                                    ("lie=chunk", 200, True)):
            r = ask(p.port, body_of(how, 9, stream))
            assert r.status == status and r.whole == (status != 200), (how, r)
            assert "data: [DONE]" not in r.events, how
            assert status == 200 or r.error()["type"] == "EngineFailed", (how, r.body)
        for how in ("lie=interim", "lie=old", "stall=1 rate=50"):
            assert ask(p.port, body_of(how, 3, "stall" in how)).versions() == [1, 1, 1], how
        # What follows a reply that is over belongs to nobody.
        for _ in range(3):
            assert b"wrong" not in ask(p.port, body_of("lie=long", 3)).body
            assert ask(p.port, body_of("", 3)).versions() == [1, 1, 1]
        stream = Asked(p.port, body_of("id=9 rate=20", 100, stream=True))
        p.engine.heard("took 9")
        p.engine.stop()
        r = stream.reply()
        assert not r.whole and "data: [DONE]" not in r.events, r.events[-2:]
        assert ask(p.port, body_of("")).status == 502


def sent_once() -> None:
    """A request that the engine has read is not sent again, even on a connection that was kept alive."""
    with socket.create_server(("127.0.0.1", 0)) as server, tempfile.TemporaryDirectory(prefix="gw-gate-") as work:
        server.settimeout(30)
        gate = Gate(Path(work), server.getsockname()[1], "--kind", "vllm", "--health", "0")
        gate.tell(f"serves {RUN} 1")

        def received(kept: socket.socket | None, prompt: str) -> tuple[Asked, socket.socket]:
            asked = Asked(gate.port, body_of(prompt))
            ready = select.select([server, *([kept] if kept else [])], [], [], 30)[0]
            engine = server.accept()[0] if server in ready else ready[0]
            seen = engine.recv(65536) if engine is kept else b""
            if engine is kept and not seen:  # the gate found it too old
                engine = server.accept()[0]
            while not seen.endswith(b"}"):
                seen += engine.recv(65536)
            assert prompt.encode() in seen, seen
            return asked, engine

        def answered(prompt: str) -> socket.socket:
            asked, engine = received(None, prompt)
            engine.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
            assert asked.reply().status == 200
            return engine

        for reset in (0, 1):
            for _ in range(50):  # until the connection is reused, which a slow machine may prevent
                kept = answered("first")
                asked, engine = received(kept, "second")
                engine.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
                engine.close()
                assert server not in select.select([server, asked.http.sock], [], [], 30)[0], "it was sent again"
                assert asked.reply().status == 502
                if engine is kept:
                    break
                kept.close()
            assert engine is kept
        # A connection that the engine closed while it was idle costs no request.
        for _ in range(20):
            answered("third").close()
        gate.end()


def looked_after() -> None:
    """What the gate asks and does to engines by itself."""
    with Pair("--health", "100") as p:
        def status() -> int:
            return ask(p.port, path="/readyz", method="GET").status

        for how in (0, 1, 503):  # silent, noise, ill
            p.engine.tell(f"route /health {how}")
            until("the engine is given up", lambda: status() == 503)
            r = ask(p.port, body_of("id=7"))
            assert r.status == 503 and r.error()["type"] == "EngineUnavailable", r.body
            p.engine.tell("route /health 200")
            until("it is back", lambda: status() == 200)
        assert not [s for s in p.engine.lines() if s.startswith("took")]
        # Paused by somebody, without a commit; then left so by one.
        p.engine.tell("pause")
        until("it is given up", lambda: status() == 503)
        p.engine.tell("resume")
        until("it is back", lambda: status() == 200)
        p.prepare(2)
        p.ready(2)
        p.engine.tell("pause")
        p.gate.tell(f"serves {RUN} 2")
        p.engine.heard("resumed")
        until("it computes", lambda: ask(p.port, body_of("")).status == 200)


def labelled() -> None:
    """SGLang learns the new version's label, and goes on with its requests."""
    with Pair("--health", "1000", kind="sglang") as p:
        p.engine.tell("holds 1")
        spans = Asked(p.port, body_of("id=1 hold=3", 200))
        p.engine.heard("held")
        p.commit(2)
        p.engine.heard("label 2")
        p.engine.tell("holds 0")
        assert spans.reply().versions()[-1] == 2


def prefilled_elsewhere() -> None:
    """A decode server's bounds and constraints cover the version of the prefill."""
    def decode(label: str, accept: str = "") -> Asked:
        return Asked(p.port, body_of("", kv_transfer_params={"do_remote_prefill": True, "godwit_version": label}), accept)

    with Pair() as p:
        ahead = decode(f"{RUN}:2", "wait=30s")
        until("it waits", lambda: "waiting=1" in p.gate.tell("view", "view"))
        p.commit(2)
        assert ahead.reply().stamp() == decode(f"{RUN}:2", "span=single").reply().stamp() == (2, 2)
        assert decode(f"{RUN}:1").reply().stamp() == decode(f"{RUN}:1", "max-lag=1").reply().stamp() == (1, 2)
        for accept in "min=2", "exact=2", "span=single", "max-lag=0":
            assert b"WeightVersionEnded" in decode(f"{RUN}:1", accept).reply().body, accept
        assert decode(f"{'2' * 32}:2", "wait=0s").reply().status == 409 and decode("2").reply().status == 400


def probes_are_held() -> None:
    def probe(accept: str, query: str = "?hold=1") -> Asked:
        return Asked(p.port, accept=accept, path=f"/v1/admit{query}", method="GET")

    with Pair() as p:
        assert probe("min=2, wait=30s", "").reply().status == probe("min=2, wait=10ms").reply().status == 409
        held, left = probe("min=2, wait=30s"), probe("min=2, wait=30s")
        until("both wait", lambda: "waiting=2" in p.gate.tell("view", "view"))
        left.leave()
        until("one waits", lambda: "waiting=1" in p.gate.tell("view", "view"))
        p.commit(2)
        assert held.reply().status == probe("exact=2").reply().status == 200
        p.commit(3)


def large_replies() -> None:
    """100 MB to a client that reads them late, in bounded memory."""
    with Pair() as p:
        slow = Asked(p.port, body_of("bytes=100000000"))
        time.sleep(0.5)
        status = Path(f"/proc/{p.gate.pid}/status").read_text()
        kib = int(status.split("VmHWM:")[1].split()[0])
        assert kib < 32 << 10, f"{kib} KiB resident"
        r = slow.reply()
        assert r.whole and r.stamp() == (1, 1) and len(r.json()["filler"]) == 100000000


def main() -> None:
    print(f"SEED={SEED}")
    tell([("bound and spanning requests", bound_and_spanning), ("drained no longer", drained_no_longer),
          ("clients leave", clients_leave), ("engines fail", engines_fail), ("requests are sent once", sent_once),
          ("engines are looked after", looked_after), ("labels", labelled), ("large replies", large_replies),
          ("a separate prefill", prefilled_elsewhere), ("probes are held", probes_are_held),
          ("commits under load", under_load)])


if __name__ == "__main__":
    main()
