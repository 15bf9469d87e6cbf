#!/usr/bin/python3
"""The C library's reference names its whole interface, and its examples compile and work together."""

from __future__ import annotations

import json
import os
import re
import struct
import subprocess
from pathlib import Path

from harness import BUILD, TOP, Host, Process, User, apart, main, run, wait_for

PAGE = (TOP / "contrib/docs/library.md").read_text()
HEADER = re.sub(r"(?s)/\*.*?\*/", "", (TOP / "src/lib/godwit.h").read_text())


def the_page_and_the_header_agree() -> None:
    named = set(re.findall(r"\b(?:godwit|GODWIT)_\w+[^\W_]\b", PAGE))
    for prefix, table in re.findall(r"(?m)^\| `(godwit_\w+_)`….*\n((?:\|.*\n)+)", PAGE):
        named |= {prefix + name for row in table.splitlines() for name in re.findall(r"`(\w+)`", row.split("|")[1])}
    events = re.findall(r"(GODWIT_\w+) = [1-9]", re.findall(r"enum godwit_event_kind {[^}]*", HEADER)[0])
    assert not (missing := {*re.findall(r"(godwit_\w+)\(", HEADER), *events} - named), missing
    assert not (unknown := named - set(re.findall(r"\w+", HEADER))), unknown


def compile_example(source: str, program: Path) -> Path:
    compiler = f"{os.environ.get('CC', 'cc')} {os.environ.get('SANITIZE_FLAGS', '')} -std=c11 -pedantic -Wall -Wextra -Werror"
    subprocess.run([*compiler.split(), f"-I{TOP}/src/lib", "-xc", "-", "-o", program, f"-L{BUILD}/.libs",
                    f"-Wl,-rpath,{BUILD}/.libs", "-lgodwit"], input=source, text=True, check=True)
    return program


def the_engine_follows_the_trainer() -> None:
    with User() as user:
        trainer, engine = (compile_example(source, user.home / name) for source, name in
                           zip(re.findall(r"(?s)```c\n(.*?)```", PAGE), ("trainer", "engine"), strict=True))
        checkpoint = user.home / "checkpoint"
        checkpoint.mkdir()
        header = json.dumps({"bias": {"dtype": "F32", "shape": [4], "data_offsets": [0, 16]}}).encode().ljust(128)
        (checkpoint / "model.safetensors").write_bytes(struct.pack("<Q128s4f", 128, header, 7, 7, 7, 7))
        token = user.json("up", "--publish", "my-model", "--advertise", "127.0.0.1")["token"]
        user.run("up", "--join", token, "--region", "us-east", "--name", "island")
        refused = run([trainer, user.home / "nothing"], env=user.env)
        assert refused.returncode == 1 and "nothing" in refused.stderr, refused
        process = Process("engine", user.home / "engine.log")
        process.start([engine, Host(user, "island").sockets / "godwitd.sock"])
        for version in 3, 6:
            done = run([trainer, checkpoint], env=user.env)
            assert done.returncode == 0, done
            wait_for(f"version {version} is served", 60, lambda v=version: f"version {v} has" in process.text(), [process])
        process.kill()
        for version, value in re.findall(r"version (\d+) has (\S+)", process.text()):
            assert float(value) == (7, 0.5, 1, 1.5, 0.5, 1, 1.5)[int(version)], process.text()


main(lambda: apart(the_page_and_the_header_agree, the_engine_follows_the_trainer))
