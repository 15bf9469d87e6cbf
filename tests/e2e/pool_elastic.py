#!/usr/bin/python3
"""Islands join, drain, die and are revoked while a pool sends them requests and versions are published. SEED=N replays the
requests."""

from __future__ import annotations

import contextlib
import os
import random
import select
import socket
import threading
from unittest import mock

from harness import BULK, JOIN, Asked, Fleet, Host, ask, body_of, error_of, free_port, in_order, main, run
from traffic import Traffic
from noise import checkpoint

SEED = int(os.environ.get("SEED", str(random.randrange(1 << 32))))
CLIENTS = 12


class Tap:
    """Stands between other regions and a host's bulk port, and records each direction of each connection."""

    def __init__(self, h: Host) -> None:
        self.target, self.listener = (h.address, BULK), socket.create_server((h.address, 0))
        self.sockets: list[socket.socket] = []
        self.records: list[bytearray] = []
        h.outside["bulk"] = f"{h.address}:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            with contextlib.suppress(ConnectionError):
                pair = self.listener.accept()[0], socket.create_connection(self.target)
                self.sockets += pair
                for source, sink in (pair, pair[::-1]):
                    threading.Thread(target=self.copy, args=(source, sink), daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket) -> None:
        self.records.append(record := bytearray())
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                record += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def size(self) -> int:
        return sum(map(len, self.records))

    def cut(self) -> None:
        for s in list(self.sockets):
            with contextlib.suppress(OSError):
                s.shutdown(socket.SHUT_RDWR)


def hide_behind_nat(h: Host) -> None:
    """A host that listens only on wildcard addresses announces none."""
    h.outside.clear()
    h.set("network", control="0.0.0.0:*", bulk="0.0.0.0:*")


class Story(Fleet):
    def __init__(self) -> None:
        super().__init__(regions=["eu", "us"], policies=["p", "large"])
        self.add_pool()
        self.trainer.set("host", stop_wait="1s")  # It is stopped during an endless stream.
        self.natted, self.near, self.late = self.add_gated("natted", "us"), self.add_gated("near"), self.add_gated("late", "us")
        self.second = self.add_host("second", "us")
        self.traffic, self.removed = Traffic(self, SEED), set[Host]()
        self.trainer.set("limits", rate="1M")
        self.trainer.set("monitor", listen=self.trainer.monitor)
        self.start_forwarder()
        self.tap = Tap(self.trainer)
        hide_behind_nat(self.natted)
        hide_behind_nat(self.second)
        self.start_first(self.trainer)
        self.publish()

    def join_as(self, h: Host, roles: str) -> None:
        self.tools.call("mesh", "invite", "--dir", str(self.mesh), "--region", h.region, "--roles", roles, "-o", str(h.token),
                        "--bootstrap", f"{self.trainer.address}:{JOIN}={self.trainer.curve}")
        h.start(h.token)

    def stream_on(self, h: Host, tokens: int) -> Asked:
        """Asks until a stream runs on that island. Its penalty keeps the pool from continuing it elsewhere."""
        for _ in range(200):
            number = next(self.ids)
            asked = Asked(self.port, body_of(f"id={number} rate=20", tokens, stream=True, presence_penalty=1))
            if self.wait("an engine takes the stream", 60, lambda n=number: dict(self.taken()).get(n), every=0.01) is h:
                assert select.select([asked.http.sock], [], [], 60)[0], "the stream does not begin"
                return asked
            asked.leave()
        raise AssertionError(f"{h.name} gets no request")

    def gets_no_more(self, h: Host) -> None:
        before = self.taken_by(h)
        self.traffic.goes_on()
        assert self.taken_by(h) == before, f"{h.name} got more requests"

    def is_cut(self, stream: Asked) -> None:
        r = stream.reply()
        assert error_of(r) and "data: [DONE]" not in r.events, (r.status, r.body[-300:])

    def check(self) -> None:
        faults = {k: v[:2] for k, v in self.traffic.faults(self.removed).items() if v}
        assert not faults, faults
        assert len(self.traffic.lost()) <= CLIENTS * len(self.removed), self.traffic.lost()

    def shows(self, **counts: int) -> None:
        """The metrics, `status`, and `health` on another host agree."""
        expected = {"paused": False, "rollout_bytes": mock.ANY, "wire_bytes": mock.ANY, "waits": mock.ANY, **counts}

        def in_health() -> list[object]:
            regions = self.second.health(self.policy)["regions"]
            return [h["pool"] for r in regions for i in r["islands"] for h in i["hosts"] if h["name"] == "trainer"]

        self.wait(f"health shows {expected}", 60, lambda: in_health() == [expected], every=0.2)
        assert [h["pool"] for h in self.trainer.must_status()["health"] if h["pool"]] == [expected]
        assert {k: self.trainer.scrape()[f'godwit_pool_{k}{{policy="{self.policy}"}}'] for k in counts} == counts
        line = "{ready_islands} of {islands} islands ready, {in_flight} requests in flight, {waiting} waiting".format(**counts)
        for command in (["status"], ["health", "--policy", self.policy]):
            assert line in self.tools.call(*command, "--run", str(self.trainer.sockets), ok=(0, 4, 8)), command

    # The steps, in order.

    def a_request_waits_for_an_island_behind_nat(self) -> None:
        self.join_as(self.second, "seed")
        waiting = Asked(self.port, body_of("", 3), "wait=60s", timeout=90)
        self.shows(waiting=1, in_flight=0, islands=0, ready_islands=0)
        self.start_island(self.natted)
        r = waiting.reply()
        assert r.status == 200 and r.headers["policy-island"] == "natted" and r.versions() == [0] * 3, r
        stream = self.stream_on(self.natted, 10000)
        self.shows(waiting=0, in_flight=1, islands=1, ready_islands=1)
        stream.leave()

    def requests_are_not_readable_on_the_wire(self) -> None:
        before, prompt = self.tap.size(), f"a confidential prompt {os.urandom(50_000).hex()}"
        assert ask(self.port, body_of(prompt, 20, stream=True)).whole
        assert self.tap.size() - before > len(prompt) / 2, "the request did not pass the tap"
        for text in (b"confidential", b"/v1/completions", b"text_completion"):
            assert not any(text in bytes(record) for record in self.tap.records), text

    def a_broken_tunnel_is_replaced(self) -> None:
        stream = self.stream_on(self.natted, 10000)
        self.tap.cut()
        self.is_cut(stream)
        assert ask(self.port, body_of(""), "wait=30s").status == 200

    def a_restarted_pool_finds_its_islands(self) -> None:
        stream = self.stream_on(self.natted, 10000)
        self.trainer.stop()
        stream.leave()
        self.trainer.start()
        self.wait_ready(1)

    def islands_join_and_drain_without_loss(self) -> None:
        with self.traffic.running(CLIENTS):
            for h in (self.near, self.late):
                self.start_island(h)
                self.wait(f"{h.name} gets requests", 60, lambda h=h: self.taken_by(h) > 0)
            stream = self.stream_on(self.near, 20)
            self.near.drain()
            r = stream.reply()
            assert r.whole and len(r.versions()) == 20, r
            self.gets_no_more(self.near)
            self.near.drain("--undo")
            self.stream_on(self.near, 1).reply()
        self.check()

    def a_killed_island_costs_only_its_own_requests(self) -> None:
        self.removed.add(self.late)
        with self.traffic.running(CLIENTS):
            stream = self.stream_on(self.late, 10000)
            self.kill_island(self.late)
            self.is_cut(stream)
            self.traffic.goes_on()
            self.start_island(self.late)
            self.wait_ready(3)
            self.traffic.goes_on()
        self.check()

    def a_revoked_island_gets_no_more(self) -> None:
        self.removed.add(self.near)
        self.hosts.remove(self.near)  # Its daemon exits when it hears of the revocation.
        self.at_end.callback(self.near.kill)
        with self.traffic.running(CLIENTS):
            stream = self.stream_on(self.near, 10000)
            self.trainer.call("mesh", "revoke", "near", "--dir", str(self.mesh))
            self.is_cut(stream)
            self.traffic.goes_on()  # What was sent before has reached the engine after this.
            self.gets_no_more(self.near)
        assert self.metric("islands") == 2
        self.trainer.await_log("tunnel_down", "near", "no longer a member")  # The pool has ended the tunnel itself.
        self.check()

    def a_pool_behind_nat_reaches_the_island_that_has_an_address(self) -> None:
        port = free_port()
        self.second.stop()
        self.second.set("pool", listen=f"127.0.0.1:{port}", policy=self.policy)
        self.second.start()
        r = ask(port, body_of(""), "wait=30s")
        assert r.status == 200 and r.headers["policy-island"] == "late", r

    def requests_do_not_wait_behind_an_anchor(self) -> None:
        """At the trainer's limits.rate, the anchor takes a minute."""
        def progress() -> float:
            return max((o["have"] / o["pieces"] for o in self.natted.objects("large")), default=0)

        self.trainer.publish("large", checkpoint(self.root / "large", 64 << 20).parent, anchor=True, as_is=True)
        self.wait("the anchor is being fetched", 60, lambda: progress() > 0)
        replies = [ask(self.port, body_of(f"{i} bytes={1 << 19} " + "x" * (1 << 19))) for i in range(20)]
        assert all(r.status == 200 and r.whole and r.headers["policy-island"] == "natted" for r in replies)
        assert progress() < 1, "the anchor was complete before the requests"

    def a_pool_needs_the_role_seed(self) -> None:
        self.late.stop()
        self.late.set("pool", listen=f"127.0.0.1:{free_port()}")
        self.late.write_conf()
        done = run([self.tools.godwitd, "--config", str(self.late.conf)], 20)
        assert done.returncode and "pool.listen" in done.stderr and "role seed" in done.stderr, done


def test() -> None:
    print(f"SEED={SEED}")
    with Story() as s:
        in_order(s.a_request_waits_for_an_island_behind_nat, s.requests_are_not_readable_on_the_wire, s.a_broken_tunnel_is_replaced,
                 s.a_restarted_pool_finds_its_islands, s.islands_join_and_drain_without_loss,
                 s.a_killed_island_costs_only_its_own_requests, s.a_revoked_island_gets_no_more,
                 s.a_pool_behind_nat_reaches_the_island_that_has_an_address,
                 s.a_pool_needs_the_role_seed, s.requests_do_not_wait_behind_an_anchor)
        print(f"{len(s.traffic.requests)} requests over {s.version} versions, {len(s.traffic.lost())} lost with their islands")


if __name__ == "__main__":
    main(test)
