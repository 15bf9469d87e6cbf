#!/usr/bin/python3
"""Hosts with one port behind a provider's mapping, and hosts with no port, which work through a proxy and relays."""

from __future__ import annotations

import functools
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable

from harness import BUILD, Host, Request, apart, install_mock, is_gone, main, series, until
from machines import Internet, Machine
from wan.regions import Missing, enter_own_network

VERSIONS = series("lr1e-6/bf16", 3)
RELAYS = ["10.99.0.1:443", "10.99.0.2:443"]
POOL_PORT = 8000


def start_island(island: Machine, token: str, *options: str) -> None:
    install_mock(island, "sglang")
    island.run("up", "--join", token, "--name", "island", "--region", "far", *options)
    island.start(island.home / "serve.log", "serve", "sglang")


def publish_and_ask(trainer: Machine, pool: tuple[str, int], version: int) -> None:
    def is_served() -> bool:
        try:
            return Request(pool, "/generate", {}).reply().headers.get("policy-version") == str(version)
        except OSError:
            return False

    trainer.run("seed", "publish", VERSIONS[version])
    until(f"the pool answers with version {version}", is_served)


def listening_ports(machine: Machine) -> set[str]:
    lines = subprocess.run([*machine.inside, "ss", "-Hltn"], capture_output=True, text=True, check=True).stdout
    return {line.split()[3].rpartition(":")[2] for line in lines.splitlines() if "127.0.0.1" not in line}


def forward(listener: socket.socket, to: tuple[str, int]) -> None:
    def copy(source: socket.socket, sink: socket.socket) -> None:
        try:
            while data := source.recv(1 << 16):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
        except OSError:
            sink.close()

    while True:
        outer = listener.accept()[0]
        inner = socket.create_connection(to)
        for ends in ((outer, inner), (inner, outer)):
            threading.Thread(target=copy, args=ends, daemon=True).start()


def one_mapped_port(net: Internet) -> None:
    (trainer, address), (island, _) = net.private(), net.private()
    net.public("10.99.0.9")
    pool = ("--pool", f"{address}:{POOL_PORT}", "--pool-allow", "10.0.0.0/8")
    for variables, port, inner in (
        ({"PUBLIC_IPADDR": "10.99.0.9", "VAST_TCP_PORT_70000": "40001"}, 40001, 40001),
        ({"RUNPOD_PUBLIC_IP": "10.99.0.9", "RUNPOD_TCP_PORT_7601": "40002"}, 40002, 7601),
    ):
        trainer.env |= variables
        assert f"reach 10.99.0.9:{port}," in trainer.run("up", "--publish", "tiny", *pool)
        assert listening_ports(trainer) == {str(inner), str(POOL_PORT)}
    trainer.env = {name: value for name, value in trainer.env.items() if "_TCP_PORT_" not in name}
    token = trainer.json("up", "--advertise", "10.99.0.9:40003")["token"]
    assert listening_ports(trainer) == {"7601", "40003", str(POOL_PORT)}
    outside = socket.create_server(("10.99.0.9", 40003))
    threading.Thread(target=forward, args=(outside, (address, 7601)), daemon=True).start()
    start_island(island, token)
    for version in range(2):
        publish_and_ask(trainer, (address, POOL_PORT), version)
    assert "reached directly" in island.run("doctor", "--json", code=None)


def is_refused(relay: str, opening: bytes) -> bool:
    """Whether the relay closes the connection after at most its challenge."""
    host, port = relay.split(":")
    with socket.create_connection((host, int(port))) as s, s.makefile("rb") as reply:
        s.sendall(opening)
        try:
            if reply.read(32):
                s.sendall(bytes(32))
            return reply.read() == b""
        except ConnectionResetError:
            return True


def relays_in(report: str) -> set[str]:
    """The relays that the doctor names as routes. It lists them in no fixed order."""
    return {relay for names in re.findall(r'through the relay ([^"]+)', report) for relay in names.split(" or ")}


def no_port(net: Internet) -> None:
    (trainer, address), (island, _) = net.private(has_route=False), net.private()
    relays, pool = [net.public(relay.split(":")[0]) for relay in RELAYS], (address, POOL_PORT)
    made = trainer.json("up", "--publish", "tiny", "--via", ",".join(RELAYS), "--pool", f"{address}:{POOL_PORT}",
                        "--pool-allow", "10.0.0.0/8")  # fmt: skip
    tokens = made["relay_tokens"]
    assert "--relay" in island.run("up", "--join", tokens[RELAYS[0]], code=2)
    assert "--via" in relays[0].run("up", "--relay", "--advertise", RELAYS[0], code=2)

    def start_relay(i: int) -> None:
        # The relays share a network namespace, so each must listen at its own address.
        relays[i].run("up", "--relay", "--advertise", RELAYS[i], "--join", tokens[RELAYS[i]], "--port", 443)
        file = relays[i].home / ".config/godwit/relay.conf"
        file.write_text(file.read_text().replace("0.0.0.0:443", RELAYS[i]))
        relays[i].run("down")

    start_relay(0)
    start_relay(1)
    relays[0].run("up")
    start_island(island, made["token"])
    for version in range(2):
        publish_and_ask(trainer, pool, version)
    report = trainer.run("doctor", "--json", code=None)
    assert RELAYS[0] in relays_in(report) and "reached through the proxy" in report, report
    assert "secret" not in (trainer.home / ".local/state/godwit/trainer/godwitd.log").read_text() + report
    assert not [file for file in relays[0].home.rglob("objects/*") if file.is_file()], "the relay stores weights"
    for opening in (b"GWP1\2\0" + os.urandom(64), b"GWP1\3\0" + os.urandom(64), b"GET / HTTP/1.1\r\n\r\n"):
        assert is_refused(RELAYS[0], opening)

    relays[1].run("up")
    until("the island knows the second relay", lambda: RELAYS[1] in island.run("doctor", "--json", code=None))
    until("the trainer knows both", lambda: relays_in(trainer.run("doctor", "--json", code=None)) == set(RELAYS))
    Host(relays[0], "relay").end_supervision()
    pid = Host(relays[0], "relay").daemon()
    os.kill(pid, signal.SIGKILL)
    until("the first relay is gone", lambda: is_gone(pid))
    report = trainer.run("doctor", "--json", code=None)
    assert "reached through the proxy" in report, f"a silent host hides the route to its region: {report}"
    publish_and_ask(trainer, pool, 2)

    island.env["https_proxy"] = trainer.env["https_proxy"].replace("secret", "wrong")
    trainer.env["https_proxy"] = island.env["https_proxy"]
    assert "login" in trainer.run("up", "--join", made["token"], "--name", "second", "--timeout", 0, code=None)
    trainer.env["no_proxy"] = "10.99.0.0/24"
    assert "login" not in trainer.run("up", "--join", made["token"], "--name", "second", "--timeout", 0, code=None)


def relay_address_answered_by_another(net: Internet) -> None:
    """The trainer's host knows the first relay only by its key, which it must not forget."""
    trainer, _ = net.private()
    first, second = (net.public(relay.split(":")[0]) for relay in RELAYS)
    tokens = trainer.json("up", "--publish", "tiny", "--via", ",".join(RELAYS))["relay_tokens"]
    log = trainer.home / ".local/state/godwit/trainer/godwitd.log"
    for relay, address in (second, RELAYS[1]), (first, RELAYS[0]):
        # The relays share a network namespace, so each one answers at both addresses.
        relay.run("up", "--relay", "--advertise", address, "--join", tokens[address], "--port", 443)
        line = f"address={RELAYS[0]} host=relay-{address.replace(':', '-')} event=rejoined"
        until(f"the trainer logs {line}", lambda line=line: line in log.read_text())
        relay.run("down")


def in_own_internets(*stories: Callable[[Internet], None]) -> None:
    """Runs the stories at the same time, because they mostly wait."""
    def with_internet(story: Callable[[Internet], None]) -> Callable[[], None]:
        @functools.wraps(story)
        def run() -> None:
            with Internet(BUILD / "tools/godwit") as net:
                story(net)

        return run

    try:
        enter_own_network()
    except Missing as e:
        print(f"NOT RUN: {e}")
        sys.exit(77)
    apart(*map(with_internet, stories))


if __name__ == "__main__":
    main(lambda: in_own_internets(one_mapped_port, no_port, relay_address_answered_by_another))
