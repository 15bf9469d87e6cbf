#!/usr/bin/env python3
"""Real engines under `godwit serve` die at each stage of the plugin's work, and then serve and follow versions without it.

Each reply's log probabilities must equal those of a stock engine that has loaded the version in its stamp. `make check-engines`
runs this; its arguments choose engines.
"""

from __future__ import annotations

import json
import os
import resource
import select
import signal
import socket
import sys
import tempfile
import threading
import tomllib
from contextlib import suppress
from pathlib import Path
from unittest import mock

import start_faults
import zoo
from engines import ENGINES, PROMPTS, Setup, write_distribution
from served import BUILD, OFFLINE, PATHS, end_on_signals, island, until
from test_three_commands import gate_after
from harness import Asked, User

sys.path[:0] = map(str, PATHS)
from godwit_engines.plan import hosts
from godwit_engines.follow.session import Session

FAULTS = {"vllm": [("load raise", "warm-up abort"), ("declaration abort", "")], "sglang": [("self-test raise", "probing abort")]}
"""For each run of `godwit serve`, the faults at its first version and at the next, for which it tries a watched start again."""
QUESTION = {"model": "my-model", "prompt": PROMPTS[0], "temperature": 0, "max_tokens": 4, "logprobs": 2, "ignore_eos": True}
PYTHON = f"""#!{sys.executable} -S
import json, os, socket, sys
if "-m" not in sys.argv:
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as test:
    test.connect(sys.argv[0] + ".sock")
    test.send(json.dumps([["python", *sys.argv[sys.argv.index("-m"):]], dict(os.environ), "/proc/%d/fd/2" % os.getpid()]).encode())
    test.recv(1)
sys.exit(1)
"""
"""Has the fork server run the engine, which saves most of each start, and lives for as long as that does."""


def run_engines(listener, fork_server):
    while True:
        with listener.accept()[0] as connection:
            engine = fork_server.start(*json.loads(connection.recv(1 << 20)))
            while engine.poll() is None and not select.select([connection], [], [], 0.05)[0]:
                pass
            with suppress(ProcessLookupError):
                os.killpg(engine.pid, signal.SIGKILL)


def environment(kind, work):
    project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
    write_distribution(work, project["name"], project["version"], project["entry-points"])
    write_distribution(work, "start-faults", "0", start_faults.ENTRY_POINTS)
    (work / "python").write_text(PYTHON)
    (work / "python").chmod(0o755)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(f"{work}/python.sock")
    listener.listen()
    threading.Thread(target=run_engines, args=(listener, kind.fork_servers[kind.name]), daemon=True).start()
    return OFFLINE | kind.base_environment(work) | {"GODWIT_PYTHON": f"{work}/python", "START_FAULT": f"{work}/fault"}


def fresh(kind, checkpoint):
    with kind(checkpoint, Setup(("--served-model-name", "my-model")), env={"PROBE_STOCK": ""}) as stock:
        return stock.ask("/v1/completions", **QUESTION)["choices"][0]["logprobs"]


def survive(kind, env, faults, checkpoints, wanted):
    command = kind.command(Path("MODEL"), Setup(), None)
    with User(BUILD / "tools/godwit", env) as user:
        trainer = user.json("up", "--publish", "my-model", "--advertise", "127.0.0.1")
        user.run("up", "--join", trainer["token"], "--region", "us")
        log = user.home / "serve.log"
        serve = user.start(log, "serve", kind.name, *command[command.index("MODEL") + 1:])
        for version, fault in enumerate(faults):
            Path(env["START_FAULT"]).write_text(fault)
            user.run("seed", "publish", checkpoints[version])
            gate = gate_after(version + 1, serve, log)
            reply = Asked(gate, json.dumps(QUESTION).encode(), f"exact={version}, wait=60s", timeout=300).reply()
            assert reply.status == 200 and reply.stamp() == (version, version), reply
            *_, before, last = log.read_text(errors="replace").split(f"godwit: starting {kind.name}")
            if fault:
                stage, way = fault.split()
                assert f"start_faults: reached {stage}" in before and "start_faults: reached" not in last, before + last
                assert reply.json()["choices"][0]["logprobs"] == wanted[version]
                health = until("the notice", lambda: "Each version needs" in (text := user.health(code=None)) and text)
                assert way == "abort" or f"a fault was planted in the {stage}" in " ".join(health.split()), health + before
            else:
                assert "tensors are patched in place" in last, last
            print(f"  ok: {kind.title} serves version {version} with {fault or 'no fault'}", flush=True)


def other_directory(checkpoints):
    """Only the daemon's own directories have known versions. Here the variable is set only for another worker."""
    with island(checkpoints[0]) as (_, _, path):
        session = Session(hosts.Setup("toy", "1", "", {"socket": str(path)}, str(checkpoints[1]), "",
                                      lambda value: [None, "an error"] if value is None else [value], 0))
        session.finish(None)
        status = until("the stop", lambda: (now := session.turn(True, 0.01))["state"] in ("serving", "stopped") and now)
        assert status["text"].startswith("The engine cannot load version 0"), status
        session.close()


def stale_base_version(checkpoints):
    """The option stays the same when the engine is restarted on another version."""
    with island(checkpoints[0]) as (_, current, path), mock.patch.dict(os.environ, GODWIT_UNWATCHED="an error"):
        session = Session(hosts.Setup("toy", "1", "", {"socket": str(path), "base_version": 1}, str(current), "", lambda x: [x], 0))
        session.finish(None)
        assert session.attach(60) == 0
        session.close()


def main():
    end_on_signals()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for kind in (ENGINES[name] for name in sys.argv[1:] or ENGINES):
        with tempfile.TemporaryDirectory(prefix="gw-unwatched-") as work:
            checkpoints = zoo.versions("qwen3", Path(work))[:2]
            other_directory(checkpoints)
            stale_base_version(checkpoints)
            wanted = [fresh(kind, checkpoint) for checkpoint in checkpoints]
            assert wanted[0] != wanted[1]
            env = environment(kind, Path(work))
            for faults in FAULTS[kind.name]:
                survive(kind, env, faults, checkpoints, wanted)


if __name__ == "__main__":
    main()
