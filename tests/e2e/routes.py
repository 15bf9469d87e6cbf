#!/usr/bin/python3
"""Every route is tried, and `health` or `doctor` names the one that does not work. The stories may be given by name."""

from __future__ import annotations

import os
import resource
import shlex
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import BUILD, Host, freeze, hosts_of, main, until, write_script
from machines import Internet, Machine, ip
from rented import POOL_PORT, VERSIONS, in_own_internets, publish_and_ask, start_island

RELAYS = ["10.99.0.1:7401", "10.99.0.2:7402"]


def hosts(machine: Machine) -> dict[str, Any]:
    return hosts_of(machine.json("health", code=None))


def reports(machine: Machine, host: str, code: str, words: str = "") -> bool:
    found = hosts(machine).get(host, {})
    return (found.get("trouble") or {}).get("code") == code and words in (found["last_error"] or "")


def eventually(what: str, holds: Callable[[], bool]) -> None:
    """Prints the time, which decides nothing."""
    began = time.monotonic()
    until(what, lambda: holds() or bool(time.sleep(0.5)))
    print(f"  {what}: after {time.monotonic() - began:.1f} s", flush=True)


def await_health(machine: Machine) -> None:
    eventually("health is content", lambda: bool(machine.json("health", code=None)["healthy"]))


def edit(machine: Machine, name: str, old: str, new: str) -> None:
    file = machine.home / f".config/godwit/{name}.conf"
    assert old in file.read_text(), file.read_text()
    file.write_text(file.read_text().replace(old, new))
    machine.run("down")
    machine.run("up")


def start_trainer(net: Internet, relays: list[str]) -> tuple[Machine, tuple[str, int], Any]:
    trainer, address = net.private()
    made = trainer.json("up", "--publish", "tiny", "--via", ",".join(relays), "--pool", f"{address}:{POOL_PORT}",
                        "--pool-allow", "10.0.0.0/8")  # fmt: skip
    return trainer, (address, POOL_PORT), made


def start_relay(net: Internet, address: str, made: Any) -> Machine:
    host, port = address.split(":")
    relay = net.public(host)
    relay.run("up", "--relay", "--advertise", address, "--join", made["relay_tokens"][address], "--port", port)
    return relay


def name_of(relay: str) -> str:
    return "relay-" + relay.replace(":", "-")


def frozen_relays(net: Internet) -> None:
    """The island advertises a private address, where the trainer's host gets no answer."""
    trainer, pool, made = start_trainer(net, RELAYS)
    island, address = net.private()
    eventually("the missing relay is named", lambda: reports(trainer, "trainer", "relay", RELAYS[0]))
    assert "relay" in island.run("up", "--join", made["token"], "--timeout", 0, code=3)
    relays = {name_of(at): Host(start_relay(net, at, made), "relay").daemon() for at in RELAYS}
    start_island(island, made["token"], "--advertise", address)
    publish_and_ask(trainer, pool, 0)
    eventually("both relays are known", lambda: relays.keys() <= hosts(trainer).keys())
    await_health(trainer)
    assert "reached through the relay" in trainer.run("doctor", "--json", code=None)
    eventually("a relay shows its traffic", lambda: any(hosts(trainer)[name]["tx_bytes"] > 10_000 for name in relays))
    shown = hosts(trainer)
    busy, spare = sorted(relays, key=lambda name: -shown[name]["tx_bytes"])

    def thaw() -> None:
        for pid in relays.values():
            os.kill(pid, signal.SIGCONT)

    net.callback(thaw)
    freeze(relays[busy])
    eventually("the spare relay has taken over", lambda: not publish_and_ask(trainer, pool, 1))
    eventually("the frozen relay is named", lambda: reports(trainer, busy, "relay"))
    freeze(relays[spare])
    eventually("the trainer's host knows why it is cut off", lambda: reports(trainer, "trainer", "relay", "no relay answers"))
    thaw()
    await_health(trainer)
    publish_and_ask(trainer, pool, 2)


def hang_up(listener: socket.socket) -> None:
    while True:
        listener.accept()[0].close()


def missing_and_full_relays(net: Internet) -> None:
    """Another program answers at the island's address, as it may at a private one."""
    trainer, pool, made = start_trainer(net, RELAYS[:1])
    edit(trainer, "trainer", "[host]\n", "[limits]\nstall = 3s\n[host]\n")
    relay, (island, _) = start_relay(net, RELAYS[0], made), net.private()
    net.public("10.99.0.9")
    threading.Thread(target=hang_up, args=(socket.create_server(("10.99.0.9", 7601)),), daemon=True).start()
    edit(relay, "relay", "relay = yes", "relay = no")
    start_island(island, made["token"], "--advertise", "10.99.0.9:7601")
    trainer.run("seed", "publish", VERSIONS[0])
    eventually("the unreachable island is named", lambda: reports(trainer, "trainer", "island_unused", ": island"))
    edit(relay, "relay", "relay = no", "relay = yes")
    eventually("the pool uses the island", lambda: not publish_and_ask(trainer, pool, 1))
    await_health(trainer)

    pid = Host(relay, "relay").daemon()
    files = len(list(Path(f"/proc/{pid}/fd").iterdir())) + 8
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (files * 4 // 3,) * 2)
    net.private()[0].run("up", "--join", made["token"], "--name", "late")
    eventually("the limit is named", lambda: reports(trainer, name_of(RELAYS[0]), "relay", f"{files * 4 // 3} open files"))


def a_relay_that_nobody_needs(net: Internet) -> None:
    trainer = net.public("10.99.0.9")
    made = trainer.json("up", "--publish", "tiny", "--advertise", "10.99.0.9", "--via", RELAYS[0])
    relay = start_relay(net, RELAYS[0], made)
    pid, name = Host(relay, "relay").daemon(), name_of(RELAYS[0])
    eventually("the relay is known", lambda: name in hosts(trainer))
    Host(relay, "relay").end_supervision()
    os.kill(pid, signal.SIGKILL)
    eventually("the dead relay is named", lambda: reports(trainer, name, "relay"))
    time.sleep(2)  # The trainer's host looks every second.
    assert not reports(trainer, "trainer", "relay"), "nobody is cut off"


def run_with(machine: Machine, *wrapper: str) -> None:
    write_script(machine.godwit, shlex.join([*machine.inside, *wrapper, str(BUILD / "tools/godwit")]))


def both_families(net: Internet) -> None:
    """The name has a silent address of each family too. One island has only IPv4, and the other only IPv6."""
    trainer, (four, _), (six, _) = net.public("10.99.0.9"), net.private(), net.private()
    ip("addr add fd99::9/64 dev to2 nodad")
    ip("addr add fd99::2/64 dev out nodad", six.inside)
    ip("-4 addr flush dev out", six.inside)
    names = trainer.home / "hosts"
    names.write_text("".join(f"{a} trainer.test\n" for a in ("fd99::8", "10.99.0.8", "fd99::9", "10.99.0.9")))
    (trainer.home / "host.conf").write_text("multi on\n")
    for machine in trainer, four, six:
        machine.env["RESOLV_HOST_CONF"] = str(trainer.home / "host.conf")
        run_with(machine, "unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /etc/hosts; exec "$@"', str(names))
    token = trainer.json("up", "--publish", "tiny", "--advertise", "trainer.test")["token"]
    trainer.run("seed", "publish", VERSIONS[0])
    for name, island in ("four", four), ("six", six):
        island.run("up", "--join", token, "--name", name, "--region", name, "--timeout", 20)
    eventually("both have fetched", lambda: [hosts(trainer).get(name, {}).get("fetched") for name in ("four", "six")] == [0, 0])


def large_packets(net: Internet) -> None:
    trainer, (island, _) = net.public("10.99.0.9"), net.private()
    token = trainer.json("up", "--publish", "tiny", "--advertise", "10.99.0.9")["token"]
    for device, inside in ("to1", []), ("out", island.inside):  # A bucket drops what is larger than it is.
        subprocess.run([*inside, *f"tc qdisc add dev {device} root tbf rate 1gbit burst 1000 limit 1m".split()], check=True)
    refusal = island.run("up", "--join", token, code=None)
    assert "MTU" in refusal, refusal
    ip("link set out mtu 900", island.inside)
    island.run("up", "--join", token)
    assert "large_packets_lost" not in island.run("doctor", "--json", code=None)
    ip("link set out mtu 1500", island.inside)
    report = island.run("doctor", "--json", code=4)
    assert "large_packets_lost" in report and "the path to 10.99.0.9" in report, report


def provider_variables(net: Internet) -> None:
    """Each command is the child of a container's first process, which alone has the variables."""
    trainer, _ = net.private()
    trainer.env["SSH_CONNECTION"] = "10.99.0.1 1 10.99.0.9 22"
    run_with(trainer, "unshare", "--pid", "--fork", "--mount-proc", "env", "PUBLIC_IPADDR=10.99.0.9",
             "VAST_TCP_PORT_7601=40001", "sh", "-c", 'env -u PUBLIC_IPADDR -u VAST_TCP_PORT_7601 "$@"; exit $?', "-")  # fmt: skip
    assert "reach 10.99.0.9:40001," in trainer.run("up", "--publish", "tiny")
    trainer.run("up", "--advertise", "10.99.0.7:40001")
    assert "reach 10.99.0.7:40001," in trainer.run("up"), "the stale address has come back"


if __name__ == "__main__":
    main(lambda: in_own_internets(frozen_relays, missing_and_full_relays, a_relay_that_nobody_needs, both_families, large_packets,
                                  provider_variables))  # fmt: skip
