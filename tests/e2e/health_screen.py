#!/usr/bin/python3
"""health, ledger and wait before a daemon that is played here, with records written from proto/HEALTH.md alone: ten thousand hosts, texts that
would steer a terminal, and --watch on a pseudo-terminal.
"""
import fcntl
import json
import os
import re
import select
import signal
import socket
import struct
import subprocess
import tempfile
import termios
import threading
import time
import unicodedata
from contextlib import suppress
from typing import Any, List

from harness import BUILD, TOP, Json, Tools, godwit, in_order, main, short_temp_dir, wait_for
from messages_ref import read_table, unpack

RECORDS, _ = read_table((TOP / "proto/messages.def").read_text())
RUN, SERVING, POISONED, SILENT, ENGINE_SILENT = b"r" * 16, 4, 6, 2, 20
SEEDING, SUSPECT, DOWN, CRASHED = 7, 8, 3, 31
ENGINE_GONE, RELOADS, DRAINING, NO_ENGINE, ENGINE_BUSY = 12, 14, 16, 17, 50
QUEUED, STARTING, SERVES, HELD, STUCK = 0, 1, 3, 4, 5
HAS_SERVED, CONNECTED, FAILS = 2, 4, 8
HOSTILE = "\x1b]0;x\x07\x9b2J\r\n\u202e\"\\漢字"
ENTER, LEAVE = "\x1b[?1049h\x1b[?25l\x1b[?7l", "\x1b[m\x1b[?7h\x1b[?25h\x1b[?1049l"
COLOUR = re.compile("\x1b\\[\\d*m")


def pack(v: Any) -> bytes:
    if isinstance(v, int):
        return bytes([0xc2 + v]) if isinstance(v, bool) else struct.pack(">Bq", 0xd3, v)
    if isinstance(v, list):
        return struct.pack(">BH", 0xdc, len(v)) + b"".join(map(pack, v))
    body = v.encode() if isinstance(v, str) else v
    return struct.pack(">BH", 0xda if isinstance(v, str) else 0xc5, len(body)) + bytes(body)


def record(kind: str, values: Json) -> List[Any]:
    return [values.get(f.name, {"TEXT": "", "BYTES": b"", "FLAG": False}.get(f.kind, 0)) for f in RECORDS[kind].fields]


def packed(*items: Any) -> bytes:
    out = b""
    for v in items:
        out += packed(len(v)) + v if isinstance(v, bytes) else bytes([v]) if v < 128 else bytes([v & 127 | 128]) + packed(v >> 7)
    return out


def host(i: int, error: bytes = b"", **more: Any) -> Json:
    """It served version 7 after i + 1 ms."""
    entry = packed(0, 7, 10**18, 2000, 1, 0, 0 if error else 2000 * (i + 1) + 1, 1500, 999, 3, 0, 1, 0, 0, error, 77)
    return {"identity": i.to_bytes(32, "big"), "name": f"host-{i}", "region": f"region-{i % 30}", "island": f"island-{i}", "policy": "p",
            "run": RUN, "state": SERVING, "head": 7, "served": 7, "staged": -1, "fetched": 7, "ranks": 8, "for_engines": True,
            "release": "1", "ledger": packed(0, entry), **more}


class Daemon:
    def __init__(self, run: str) -> None:
        self.run, self.queries, self.tools = run, 0, Tools(BUILD)
        self.frames: List[bytes] = []
        policy = record("policy_state", {"policy": "p", "run": RUN, "newest": 7, "created_ns": time.time_ns()})
        self.policies = [170, [policy], "", "", "", 0, 0, 0, "", b"", ""]
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.socket.bind(f"{run}/control.sock")
        self.socket.listen()
        threading.Thread(target=self.serve, daemon=True).start()

    def has(self, hosts: List[Json]) -> None:
        self.frames = [pack([168, [record("host_status", h) for h in hosts[i:i + 32]], i + 32 < len(hosts)]) for i in range(0, len(hosts), 32)]

    def serve(self) -> None:
        while True:
            with self.socket.accept()[0] as tool, suppress(ConnectionError):
                while (request := tool.recv(4096)) and self.frames:
                    query = unpack(request, 0)[0][0] == 167
                    self.queries += query
                    for frame in self.frames if query else [pack(self.policies)]:
                        tool.send(frame)

    def says(self, status: int, *args: str) -> str:
        return harmless(self.tools.call(*args, "--run", self.run, ok=(status,)))


def harmless(text: str) -> str:
    assert not re.search("[\0-\t\v-\x1f\x7f-\x9f\u202e]", text), repr(text)
    return text


class Terminal:
    def __init__(self, daemon: Daemon, **env: str) -> None:
        self.master, self.slave = os.openpty()
        self.modes, self.seen = termios.tcgetattr(self.slave), b""
        self.resize(50, 200)
        self.tool = subprocess.Popen([daemon.tools.godwit, "health", "--watch", "--every", env.pop("every", "50ms"), "--run", daemon.run],
                                     stdin=self.slave, stdout=self.slave, env={**os.environ, "TERM": "xterm", "NO_COLOR": "", **env},
                                     start_new_session=True, preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0))

    def resize(self, rows: int, columns: int) -> None:
        self.rows, self.columns = rows, columns
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def until(self, end: str) -> str:
        while end.encode() not in self.seen:
            assert select.select([self.master], [], [], 30)[0], f"no {end!r} after {self.seen!r}"
            self.seen += os.read(self.master, 65536)
        text, _, self.seen = self.seen.partition(end.encode())
        return text.decode()

    def frame(self) -> str:
        """It is written over the last: no sequence but these, so none that clears or scrolls the screen."""
        assert self.until("\x1b[H") in ("", ENTER)
        text = self.until("\x1b[J").replace("\x1b[K\r\n", "\n")
        lines = harmless(COLOUR.sub("", text)).split("\n")
        assert len(lines) <= self.rows, text
        assert all(sum(1 + (unicodedata.east_asian_width(c) == "W") for c in line) < self.columns for line in lines), text
        return text

    def shows(self, words: str) -> str:
        return wait_for(words, 30, lambda: text if words in (text := self.frame()) else None, every=0)

    def is_restored(self) -> None:
        self.until(LEAVE)
        wait_for("the terminal's modes", 30, lambda: termios.tcgetattr(self.slave) == self.modes)


def hostile(i: int) -> Json:
    return host(i, HOSTILE.encode() + b"\xff", name=HOSTILE, region=HOSTILE, island=HOSTILE, engine=HOSTILE, last_error=HOSTILE * 9,
                state=POISONED, served=-1, adapters=packed(b"\x1b[2J\xff", 1, 3))


def verdicts(d: Daemon) -> None:
    d.has([host(0), host(1, state=0, trouble=SILENT, served=-1, ledger=b"")])
    assert "PARTIAL: 1 of 2" in d.says(8, "health") and "PARTIAL: 1 of 2" in d.says(8, "ledger")
    d.has([host(0), host(1, run=b"o" * 16)])
    assert "1 serving the newest" in d.says(4, "health"), "version 7 of another run is not the head"
    d.has([host(0), host(1, state=99, trouble=99)])
    assert "other (host-1)" in d.says(4, "health"), "a later release's trouble is one"
    look = ("wait", "--version", "7", "--timeout", "0", "--json")
    d.has([host(0), host(1, trouble=ENGINE_SILENT)])
    assert json.loads(d.says(5, *look))["serving"] == 1
    d.has([host(0), host(1, draining=True), host(2, draining=True, served=6)])
    assert json.loads(d.says(0, *look))["islands"] == 1
    gone = host(1, state=0, trouble=DOWN, served=-1)
    d.has([host(0), gone, host(2, state=0, trouble=DOWN, island="", for_engines=False)])
    assert [json.loads(d.says(0, *look))[key] for key in ("islands", "left_out")] == [1, 1]
    for hosts in ([gone], [host(0), gone | {"trouble": SILENT}], [host(0), gone | {"state": SUSPECT}],
                  [host(0), host(1, state=SEEDING, for_engines=False, run=b"n" * 16)]):
        d.has(hosts)
        d.says(5, *look)
    d.has([host(0, draining=True)])
    d.says(5, *look)
    for trouble, status in (NO_ENGINE, 0), (RELOADS, 5), (ENGINE_BUSY, 5), (ENGINE_GONE, 5):
        d.has([host(0, has_pool=True), host(1, trouble=trouble, served=-1, ranks=0)])  # The pool does not know a host without a gate.
        assert json.loads(d.says(status, *look))["not_in_pool"] == (trouble == NO_ENGINE)
    d.has([])  # The daemon goes away after it was asked.
    assert "timed out: this host's daemon does not answer" in godwit(*look, "--run", d.run, ok=(5,)).stderr
    d.has([host(0), hostile(1)])
    assert "to do:" in d.says(4, "health") and "漢字" in d.says(0, "ledger", "--all")
    assert "漢字" in d.says(0, "wait", "--version", "7", "--fraction", "0.5")


def row(name: str, state: int, precision: str = "bf16", version: int = 7, tokens: int = 1000, reason: str = "", flags: int = 0) -> bytes:
    """An island in the pool's table. Unless it lacks a version, it has 8 requests, of which 2 are in its queue."""
    load = (tokens + 1, 9, 3) if version >= 0 else (0, 0, 0)
    return packed(name.encode(), state, precision.encode(), reason.encode(), flags, version + 1, *load, 77)


def with_pool(hosts: List[Json], rows: List[bytes], is_cut: int = 0) -> List[Json]:
    return [host(99, name="trainer", island="", state=SEEDING, for_engines=False, served=-1, publishes=True, run_name="grpo 漢",
                 has_pool=True, pool_islands=len(hosts), pool_wanted_islands=len(rows), pool_table=packed(is_cut, *rows)), *hosts]


def lines_of(text: str) -> List[str]:
    assert max(map(len, text.split("\n"))) <= 100, text
    return [" ".join(line.split()) for line in text.split("\n")]


def mixed_fleet() -> tuple[List[str], List[Json]]:
    """Returns the names of 64 islands, and the records of their mesh."""
    names = [f"europe-west4-godwit-rollout-{i}" for i in range(64)]
    rows = [row(names[0], HELD, version=9, flags=1), row(names[1], STUCK, "", -1, reason="its host has not connected"),
            row(names[2], SERVES, version=5), *(row(name, QUEUED, "", -1) for name in names[3:8]),
            *(row(name, SERVES, "fp8-from-bf16") for name in names[8:10]), *(row(name, SERVES) for name in names[10:])]
    hosts = [host(i, island=names[i], region=f"region-{i % 3}", last_pause_ns=10**7) for i in (0, 2, *range(8, 64))]
    hosts[-1] |= {"trouble": CRASHED}
    return names, with_pool(hosts, rows)


def sixty_four_islands(d: Daemon) -> None:
    names, hosts = mixed_fleet()
    d.has(hosts)
    lines = lines_of(text := d.says(4, "health"))
    print(text)
    assert lines[:3] == ["run grpo 漢 (72727272) of policy p: the newest version is 7",
                         "64 islands: 56 serving the newest version, 1 an older one, 1 held, 5 queued, 1 stuck",
                         "they generate 58000 tokens a second, and 116 requests are in their queues"], text
    table = lines[next(i for i, line in enumerate(lines) if line.startswith("ISLAND")):]
    assert table[:-1] == ["ISLAND STATE PRECISION VERSION LAG TOKENS/S QUEUE TROUBLE", f"{names[63]} serving bf16 7 0 1000 2 crashed",
                          f"{names[1]} stuck - - - - - -", "(5 islands) queued - - - - - -", f"{names[0]} held bf16 9* - 1000 2 -",
                          f"{names[2]} serving bf16 5 2 1000 2 -", "(53 islands) serving bf16 7 0 53000 106 -",
                          *(f"{name} serving fp8-from-bf16 7 0 1000 2 -" for name in names[8:10]),
                          "no room for REGION, REQUESTS, LOST-MS; use a wider terminal or --json",
                          "* a version of an earlier run, or from before a rewind", f"{names[1]}: its host has not connected",
                          "alike islands share a row; --all lists every island and host"], text
    everything = lines_of(d.says(4, "health", "--all"))
    assert {line.split()[0] for line in everything if line} >= {*names, *(h["name"] for h in hosts)}
    assert any("BORDER-TX" in line for line in everything)


def tables_that_are_missing_cut_or_from_a_later_release(d: Daemon) -> None:
    def states(status: int) -> List[Any]:
        return [(i["name"], i["state"], i["in_pool"], i["reason"]) for i in json.loads(d.says(status, "health", "--json"))["fleet"]["islands"]]

    hosts = [host(0), host(1)]
    d.has(with_pool(hosts, [row("island-0", 99)]))
    assert states(0) == [("island-0", "unknown", True, None), ("island-1", "serving", False, "the pool has no connection to it")]
    d.has(with_pool(hosts, [row("island-0", SERVES, "")], is_cut=1))
    assert states(0) == [("island-0", "serving", True, None), ("island-1", "serving", False, None)] and "too large" in d.says(0, "health")
    d.has([host(0, has_pool=True), host(1, island="island-0")])
    assert states(0) == 2 * [("island-0", "serving", False, None)]
    d.has(with_pool([], [row(HOSTILE, SERVES, HOSTILE, reason=HOSTILE), b"\xff"]))
    assert "1 island: 1 serving" in d.says(0, "health")


def only_a_new_island_is_starting(d: Daemon) -> None:
    """Each case has the table's state and flags, the record of the island's host, and the state that is shown."""
    lost, there = HAS_SERVED, HAS_SERVED | CONNECTED
    no_engine = {"trouble": NO_ENGINE, "served": -1, "ranks": 0}
    silent, drained = {"state": 0, "trouble": SILENT, "served": -1}, {"trouble": DRAINING, "draining": True}
    cases: List[Any] = [
        (STARTING, 0, None, "starting"), (STARTING, CONNECTED, no_engine, "starting"), (STARTING, 0, silent, "starting"),
        (STARTING, there, no_engine, "restarting"), (STARTING, lost, no_engine, "restarting"), (STARTING, there, {"served": -1}, "restarting"),
        (STARTING, lost, None, "down"), (STARTING, lost, silent, "down"), (STARTING, 0, silent | {"trouble": DOWN}, "down"),
        (STARTING, there, {"trouble": ENGINE_GONE}, "down"), (STARTING, there, {"trouble": ENGINE_SILENT}, "down"),
        (STARTING, there | FAILS, {}, "down"), (STARTING, there, silent, "unknown"), (STARTING, lost, {}, "disconnected"),
        (STARTING, there, drained, "drained"), (STUCK, there, drained, "drained"), (STUCK, there, no_engine, "stuck"),
        (SERVES, there, {"trouble": ENGINE_GONE}, "serving"), (SERVES, there, silent, "serving"),
        (SERVES, there, {"trouble": ENGINE_BUSY}, "long_step"), (STARTING, there, {"trouble": ENGINE_BUSY, "served": -1}, "long_step")]
    d.has(with_pool([host(i, **case[2]) for i, case in enumerate(cases) if case[2] is not None],
                    [row(f"island-{i}", case[0], version=7 if case[0] == SERVES else -1, flags=case[1]) for i, case in enumerate(cases)]))
    shown = {i["name"]: i["state"] for i in json.loads(d.says(4, "health", "--json"))["fleet"]["islands"]}
    assert shown == {f"island-{i}": case[3] for i, case in enumerate(cases)}, shown
    assert ("21 islands: 2 serving the newest version, 2 waiting for an engine's long step, 3 starting, 3 restarting, 2 drained, "
            "1 disconnected, 6 down, 1 stuck, 1 not heard from"
            in " ".join(lines_of(d.says(4, "health"))))


def an_engine_that_is_down_serves_no_version(d: Daemon) -> None:
    d.has([host(0, trouble=ENGINE_SILENT)])
    lines = lines_of(d.says(4, "health", "--all"))
    assert {"1 island: 0 serving the newest version, 1 stuck", "island-0 region-0 stuck engine_silent",
            "host-0 island-0 not serving 7 engine_silent"} <= set(lines) and not any("LAG" in line or "SERVED" in line for line in lines), lines


def watching(d: Daemon) -> None:
    t = Terminal(d, every="1h")  # so only a change of size brings a frame
    wide = t.frame()
    assert "REGION" in wide and "no room" not in wide and "\x1b[31mpoisoned" in wide and termios.tcgetattr(t.slave) != t.modes, wide
    for columns in (80, 40, 12):
        t.resize(120, columns)
        narrow = t.frame()
        assert (columns > 40 or re.search(r"no\s+room\s+for\s+REGION", narrow)) and "island-0" in narrow and (columns < 40 or "VERSION" in narrow), narrow
    t.resize(5, 80)
    assert "more lines" in t.frame()
    os.write(t.master, b"\x1a")
    t.is_restored()
    os.waitpid(t.tool.pid, os.WUNTRACED)
    t.tool.send_signal(signal.SIGCONT)
    t.frame()
    os.write(t.master, b"q")
    t.is_restored()
    assert t.tool.wait(30) == 0
    for signo in (signal.SIGINT, signal.SIGTERM):
        t = Terminal(d, NO_COLOR="1")
        assert not COLOUR.search(t.frame())
        d.has([])
        assert "island-0" not in t.shows("daemon"), "what a daemon said before it went is still shown"
        d.has([host(0)])
        t.shows("1 serving the newest")
        t.tool.send_signal(signo)
        t.is_restored()
        assert t.tool.wait(30) == 128 + signo
    with subprocess.Popen([d.tools.godwit, "health", "--watch", "--json", "--every", "0", "--run", d.run], stdout=subprocess.PIPE,
                          stderr=subprocess.DEVNULL) as piped:
        assert piped.stdout and all(json.loads(piped.stdout.readline())["healthy"] for _ in range(2))


def ten_thousand(d: Daemon) -> None:
    d.has([host(i) if i < 9900 else host(i, b"bad", state=POISONED, served=-1) for i in range(10000)])
    before = sum(os.times()[2:4])
    table = d.says(4, "health")
    print(f"{table}the tool took {sum(os.times()[2:4]) - before:.2f} s of processor time")
    assert table.count("\n") < 20 and all(words in table for words in ("9900 serving the newest", "and 96 more", "(100 islands)", "host-9900"))
    assert d.says(4, "health", "--all").count("\nisland-") == 10000
    text = d.says(0, "ledger", "--json")
    [v] = json.loads(text)["versions"]
    assert len(text) < 56000 and [r["outcome"] for r in v["hosts"]] == 16 * ["failed"] and v["hosts_omitted"] == 9984
    assert v["serving_ms"] == {"hosts": 9900, "min": 1, "p50": 4950, "p99": 9801, "max": 9900}, v["serving_ms"]
    assert (v["heard_ms"]["max"], v["staged_ms"], v["pause_ms"]["p50"], v["failed"], v["border_bytes"]) == (-1, None, 1.5, 100, 30000)
    assert sum(r["serving_ms"]["hosts"] for r in v["regions"]) == 9900
    d.queries = 0
    d.says(5, "wait", "--version", "8", "--timeout", "1")
    assert d.queries <= 2, f"{d.queries} queries in a second"
    t = Terminal(d)
    assert "every 5 s" in t.frame()
    t.tool.kill()


def an_outdated_daemon_is_refused(daemon: Daemon) -> None:
    del daemon.policies[-2:]
    done = godwit("health", "--run", daemon.run, ok=None)
    assert done.returncode and "older than 0.5.0; upgrade" in done.stderr, done


def test() -> None:
    with tempfile.TemporaryDirectory(dir=short_temp_dir()) as run:
        daemon = Daemon(run)
        in_order(sixty_four_islands, tables_that_are_missing_cut_or_from_a_later_release, an_engine_that_is_down_serves_no_version,
                 only_a_new_island_is_starting, verdicts, watching, ten_thousand, an_outdated_daemon_is_refused, given=daemon)


if __name__ == "__main__":
    main(test)
