#!/usr/bin/python3
"""Walks src/config/config.def against a running daemon: a reload is all or nothing and names the key, and what is printed
reads back equal."""
import json
import re
import signal
import socket
from contextlib import ExitStack
from typing import NamedTuple

from harness import Fleet, free_port, main, run
from tables import rows

Values = dict[str, str]


class Key(NamedTuple):
    name: str
    reloads: bool
    good: list[str]
    bad: list[str]


def key_of(row: list[str]) -> Key:
    name, kind, reloads = f"{row[0]}.{row[1]}", row[2], row[-2] == "1"
    if len(row) == 7:
        return Key(name, reloads, re.split(", | or ", row[4]), ["or", "410", "", row[4]])
    low, high = int(row[4]), int(row[5])
    if name == "publish.precisions":
        return Key(name, reloads, ["bf16"], ["other", "x" * (high + 1)])
    if kind in ("TEXT", "PATH"):
        return Key(name, reloads, ["other", "127.0.0.9:9", "http://other", "127.0.0.9"], ["x" * (high + 1)])
    if kind == "FLAG":
        return Key(name, reloads, ["yes", "no"], ["2"])
    scale, unit = (10**6, "ms") if kind == "DURATION" else (1, "")
    low, high = low // scale, high // scale
    return Key(name, reloads, [f"{high}{unit}", f"{low}{unit}"], [f"{high + 1}{unit}", f"{low - 1}{unit}", "1x"])


def parse(text: str) -> Values:
    return {f"{section}.{key}": value for section, body in re.findall(r"\[(\w+)\]\n((?:.+\n)*)", text)
            for key, value in re.findall(r"(\w+) = ?(.*)", body)}


class Test:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.tools = fleet, fleet.tools
        self.host = h = fleet.add_host("a", "eu", island="i", serves="p", publishes=["p"])
        secret = fleet.root / "secret"
        secret.touch(0o600)
        secret.write_bytes(bytes(range(32)))
        h.sockets = fleet.root / "not/there/yet"
        h.set("gate", listen=f"{h.address}:18100", engine=f"{h.address}:18000")
        h.set("network", shared=f"{h.address}:17609", shared_any=f"{h.address}:17609")
        h.set("publish", secret=str(secret))
        h.set("cost", us="7", ap="9")
        fleet.start_first(h)
        self.at = ["--run", str(h.sockets)]
        self.base = self.running()

    def running(self) -> Values:
        return parse(self.tools.call("config", "show", "--running", *self.at))

    def write(self, values: Values) -> None:
        self.host.conf.write_text("".join("[{}]\n{} ={}\n".format(*k.split("."), v) for k, v in values.items()))

    def is_good(self, changes: Values) -> bool:
        self.write(self.base | changes)
        return bool(self.tools.json("config", "check", "--other-host", str(self.host.conf), ok=(0, 7))["good"])

    def file(self) -> Values:
        return parse(self.tools.call("config", "show", str(self.host.conf)))

    def refused(self, name: str, value: str, says: str) -> None:
        """The good changes before and after it in the file are not taken either."""
        self.write(self.base | {"publish.head_renew": "7s", "log.form": "json", name: value})
        self.tools.refused(7, says, "config", "reload", *self.at)
        assert self.running() == self.base, name

    def walk(self, key: Key) -> None:
        for value in key.bad:
            self.refused(key.name, value, key.name)
        other = next(v for v in key.good if self.is_good({key.name: v}) and self.file() != self.base)
        if not key.reloads:
            self.refused(key.name, other, f"{key.name} cannot change")
            return
        for values in (self.file(), self.base):
            self.write(values)
            self.tools.call("config", "reload", *self.at)
            assert self.running() == values, key.name

    def printed(self) -> None:
        assert self.file() == self.base
        odd = self.base | {"serve.checkpoint": ";a b#c", "limits.disk": "1025", "gate.wait": "1500ms"}
        self.write(odd)
        self.host.conf.write_text(self.tools.call("config", "show", str(self.host.conf)))
        assert self.file() == odd
        doc = self.tools.json("config", "show", str(self.host.conf))
        assert (doc["gate"]["wait_s"], doc["limits"]["disk"], doc["cost"]) == (1.5, 1025, {"us": 7, "ap": 9})
        self.write({})
        defaults = self.file()
        self.host.conf.write_text(re.sub(r"(?m)^#(?=[a-z])", "", run([self.tools.godwitd, "--print-config"]).stdout))
        assert self.file() == defaults

    def by_signal(self) -> None:
        self.write(self.base | {"log.form": "json", "limits.rate": "fast"})
        self.host.process.send(signal.SIGHUP)
        self.fleet.wait("the refusal", 30, lambda: self.host.log_has("event=config_refused", "limits.rate = fast"))
        assert self.running() == self.base
        self.write(dict(reversed((self.base | {"log.form": "json"}).items())))  # order is no change, not of costs either
        self.host.process.send(signal.SIGHUP)
        line = self.fleet.wait("the reload", 30, lambda: self.host.log_has('"config_reloaded"'))
        assert json.loads(line)["level"] == 5
        self.write(self.base)
        self.tools.call("config", "reload", *self.at)

    def flood(self) -> None:
        """More tools than the daemon takes at once."""
        with ExitStack() as stack:
            for _ in range(100):
                s = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
                s.connect(str(self.host.sockets / "control.sock"))
            assert not s.recv(1)
        self.host.wait_up()

    def names(self) -> None:
        """The daemon listens at host names, and `config check` says where it could not."""
        self.host.stop()
        ports = {key: free_port() for key in ("network.control", "network.bulk", "network.join", "monitor.listen")}
        assert self.is_good({key: f"localhost:{port}" for key, port in ports.items()})
        self.host.process.start([self.tools.godwitd, "--config", str(self.host.conf)])
        self.host.wait_up()
        for port in ports.values():
            socket.create_connection(("localhost", port)).close()
        check = ["config", "check", str(self.host.conf)]
        self.write(self.base | {"monitor.listen": "a..b:7600"})  # no name server is asked about an empty label
        self.tools.refused(7, "monitor.listen = a..b:7600: cannot resolve a..b", *check)

    def mounted_secret(self) -> None:
        """A release key as the kubelet provides it: behind two links, on a read-only tmpfs."""
        if run(["unshare", "--map-root-user", "--mount", "true"]).returncode:
            print("NOT RUN: mounted secrets, because no mount namespace can be made here")
            return
        at = self.fleet.root / "mounted"
        at.mkdir()
        self.write(self.base | {"publish.release_key": f"{at}/key"})
        script = """at=$1; mount $2 $at; mkdir -p $at/..1; install -m $3 $5 $at/..1/key
            ln -sfn ..1 $at/..data; ln -sf ..data/key $at/key; mount -o remount,bind,$4 $at; shift 5; exec "$@" """
        tmpfs, disk = "-t tmpfs tmpfs", f"--bind {at}"
        on_disk = run(["stat", "-fc", "%T", str(at)]).stdout.strip() != "tmpfs"
        for source, mode, access, good in ((tmpfs, "644", "ro", True), (tmpfs, "440", "ro", True), (disk, "440", "ro", True),
                                           (tmpfs, "644", "rw", False), (tmpfs, "440", "rw", False),
                                           (disk, "644", "ro", not on_disk)):
            r = run(["unshare", "--map-root-user", "--mount", "sh", "-ec", script, "-", str(at), source, mode, access,
                     self.base["publish.release_key"], self.tools.godwitd, "--check", "--config", str(self.host.conf)])
            assert r.returncode == (0 if good else 7) and (good or f"(mode {mode})" in r.stderr), (source, mode, access, r)

    def without(self) -> None:
        self.host.conf.unlink()
        self.tools.refused(7, "cannot read", "config", "reload", *self.at)
        self.host.stop()
        self.tools.refused(3, "no daemon", "config", "reload", *self.at)
        state = self.fleet.root / "nor/is/this"
        self.write(self.base)
        for path, says in ((state, "has not joined"), ("/proc/no/state", "host.state: cannot create the directory /proc/no")):
            assert says in run([self.tools.godwitd, "--config", str(self.host.conf), "--state", str(path)]).stderr
        assert state.is_dir()


def test() -> None:
    keys = [key_of(row) for row in rows("src/config/config.def", "GW_CONFIG|GW_CHOICE")]
    with Fleet(policies=["p"], has_trainer=False) as fleet:
        t = Test(fleet)
        t.printed()
        t.by_signal()
        t.flood()
        for key in keys:
            t.walk(key)
        fleet.wait("the count of what the flood would have logged", 60, lambda: t.host.log_has("lines_left_out", "local_peer_refused"))
        t.names()
        t.mounted_secret()
        t.without()
    print(f"{len(keys)} keys, {sum(k.reloads for k in keys)} of them by reload")


main(test)
