#!/usr/bin/python3
"""Walks src/base/log.def: every event in both forms, the rate limits, and every call in the sources against its row."""
import json
import re
import subprocess
from collections import Counter
from typing import Any, NamedTuple

from tables import BUILD, SRC, STRING, calls, rows, source, value


class Event(NamedTuple):
    name: str
    level: int
    limited: bool
    keys: list[str]
    text: str
    help: str


LEVELS = {"ERR": 3, "WARN": 4, "NOTICE": 5, "INFO": 6, "DEBUG": 7}
EVENTS = {name: Event(name, LEVELS[level], rate == "LIMITED", keys.split(), text, words)
          for name, level, rate, keys, text, words in rows("src/base/log.def", "GW_LOG_EVENT")}
OWN = ["time_ns", "level", "process", "event", "message"]
VERSION = ["policy", "run", "version"]
# Functions that log an event for other files, and where each is defined.
LOGGERS = {"gw_publisher_log": "src/daemon/publish/publisher.c", "gw_objects_log_failure": "src/daemon/state/objects.c"}


def read_text(line: str) -> dict[str, Any]:
    m = re.fullmatch(rf'<(\d)>probe: ([^=]+?)((?: \w+=(?:{STRING}|[^ "]+))*) event=(\w+)', line)
    assert m, line
    pairs = {k: value(v) for k, v in re.findall(rf' (\w+)=({STRING}|[^ "]+)', m[3])}
    return dict(zip(OWN, [0, int(m[1]), "probe", m[4], m[2]])) | pairs


def logged(form: str, level: int, times: int, *values: bytes) -> list[dict[str, Any]]:
    out = subprocess.run([BUILD / "tests/probe/log", form, str(level), str(times), *values], capture_output=True, check=True)
    lines = out.stderr.decode().splitlines()
    assert all(line.isprintable() for line in lines)
    return [json.loads(line) if form == "json" else read_text(line) for line in lines]


def the_table_is_sound() -> None:
    assert len({e.text for e in EVENTS.values()}) == len(EVENTS), "two events have one text"
    for e in EVENTS.values():
        assert e.help.endswith(".") and len(set(e.keys + OWN)) == len(e.keys + OWN), e
        assert "version" not in e.keys or (e.keys[:3] == VERSION and not e.limited), e


def every_event_reads_back(form: str) -> None:
    forged = 'é" x=\\\n<3>\x1b[2J\x9b'
    for given, wanted in [(b"v", "v"), (b"", ""), (forged.encode(), re.escape(forged)), (b"a\xff\xc2", r"a\?\?"),
                          (b"\1" * 9000, r"\x01{30,}\.\.\."), ("€".encode() * 9000, r"€{60,}\.\.\.")]:
        for line, e in zip(logged(form, 7, 1, given), 2 * list(EVENTS.values()), strict=True):
            assert list(line) == OWN + e.keys, line
            assert (line["event"], line["level"], line["message"]) == (e.name, e.level, e.text), line
            assert all(re.fullmatch(wanted, line[k]) for k in e.keys), line


def floods_are_counted(level: int) -> None:
    lines = logged("json", level, 25, b"one", b"two")
    said = Counter(line["event"] for line in lines if line.get("of") not in EVENTS)
    counts = [line for line in lines if "of" in line]
    for e in EVENTS.values():
        asked = 50 if e.level <= level else 0
        through = min(asked, 50 if not e.limited else 20 if "reason" in e.keys else 10)
        assert said[e.name] == 2 * through, e
        assert [int(c["times"]) for c in counts if c["of"] == e.name] == [asked - through] * 2 * (asked > through), e


def keys_of(args: list[str]) -> list[str]:
    if len(args) < 2:
        return []
    return VERSION + keys_of(args[1:]) if args[0].startswith("GW_LOG_VERSION") else [value(args[0])] + keys_of(args[2:])


def calls_have_their_keys(name: str, text: str) -> set[str]:
    """An event that is handed on must fit a gw_log of its file, or the one that logs for that file."""
    for args in calls(text, "GW_LOG"):
        assert keys_of(args[1:]) == EVENTS[args[0]].keys, (name, args)
    if re.match("src/(mesh|swarm|board|node|wire)/", name):
        logs = source(SRC / "src/daemon/core.c")
    else:
        logs = text + "".join(source(SRC / path) for function, path in LOGGERS.items() if function in text)
    for (event,) in calls(text, "GW_LOGGED"):
        assert EVENTS[event].keys in [keys_of(args[1:]) for args in calls(logs, "gw_log")], (name, event)
    return {args[0] for args in calls(text, "GW_LOG|GW_LOGGED")}


def the_sources_keep_to_the_table() -> None:
    used: set[str] = set()
    for path in [*SRC.glob("src/**/*.c"), *SRC.glob("tools/cli/**/*.c")]:
        name, text = str(path.relative_to(SRC)), source(path)
        if "GW_LOG" in text:
            used |= calls_have_their_keys(name, text)
        # main answers a mistaken command line before there is a log. Only tools and trainers draw progress bars.
        # A trainer that exits with a version unsent has no later call in which the library could report that.
        if name.startswith("src/") and not name.startswith(("src/base/log", "src/io/os/process/log_queue.c", "src/daemon/godwitd.c",
                                                            "src/io/os/process/bar.c", "src/lib/publisher_exit.c")):
            assert not re.search(r"\b(stderr|STDERR_FILENO|perror|syslog)\b|struct gw_log_event(\)| \w)", text), name
    assert used == set(EVENTS), f"never logged: {set(EVENTS) - used}"


if __name__ == "__main__":
    the_table_is_sound()
    every_event_reads_back("text")
    every_event_reads_back("json")
    floods_are_counted(7)
    floods_are_counted(4)
    the_sources_keep_to_the_table()
    print(f"{len(EVENTS)} events")
