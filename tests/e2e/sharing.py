#!/usr/bin/python3
"""Several meshes on one machine, nodes that share a home directory, and hosts that come late or go away."""

from __future__ import annotations

import copy
import errno
import os
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from harness import BUILD, TOP, Host, User, apart, environment_for, freeze, is_gone, main, series, wait_for

GODWIT, GODWITD = BUILD / "tools/godwit", BUILD / "src/daemon/godwitd"
VERSIONS = series("lr1e-6/bf16", 2)
PUBLISH = ("up", "--publish", "tiny", "--advertise", "127.0.0.1")


def with_env(user, **env):
    other = copy.copy(user)
    other.env = user.env | env
    return other


def on_node(user, name, flock_errno=0):
    return with_env(user, LD_PRELOAD=str(BUILD / "tests/e2e/.libs/other_node.so"), GW_NODE=name, GW_FLOCK_ERRNO=str(flock_errno))


def crash(host):
    os.kill(host["pid"], signal.SIGKILL)
    wait_for("the end of the daemon", 60, lambda: is_gone(host["pid"]))


def newest_for_publisher(user, arguments=""):
    env = user.env | {"PYTHONPATH": str(TOP / "contrib/python")} | environment_for(BUILD / ".libs/libgodwit.so.0")
    done = subprocess.run([sys.executable, "-c", f"import godwit; print(godwit.Publisher({arguments}).newest)"], env=env,
                          capture_output=True, text=True)
    return done.stdout.strip() or done.stderr.splitlines()[-1]


def two_meshes_never_mix():
    with User() as user:
        first = user.json(*PUBLISH)
        user.run("seed", "publish", VERSIONS[0], "--version", 7)
        island = user.json("up", "--join", first["token"])
        assert "give --name second" in user.run(*PUBLISH, "--name", "second")
        second = user.json(*PUBLISH, "--name", "second")

        def names_both(said):
            return all(f"{host['name']} ({host['run']}" in said for host in (first, second))

        for words in [("seed", "publish", VERSIONS[1]), ("seed", "status"), ("wait", "--version", 0), ("health",), ("status",),
                      ("drain",), ("doctor",), ("config", "show"), ("config", "check"), ("config", "reload"), ("mesh", "members"),
                      ("mesh", "invite"), ("mesh", "revoke", island["name"]), ("down",), ("up",), ("up", "--pool", 1)]:
            said = user.run(*words, code=2)
            assert names_both(said) and "--name" in said, (words, said)
        assert names_both(said := newest_for_publisher(user)) and "GODWIT_RUN" in said, said
        assert "another mesh" in user.run("up", "--join", second["token"], code=1)

        # Each way out leads to the mesh that it names.
        chosen = with_env(user, GODWIT_RUN=second["run"])
        assert chosen.json("seed", "publish", VERSIONS[1])["version"] == 0
        assert (newest_for_publisher(chosen), newest_for_publisher(user, f"daemon={first['run']!r}")) == ("0", "7")
        assert "second/invite.token" in chosen.run("mesh", "invite")
        user.run("up", "--join", second["token"], "--name", "gpu")
        assert all(name in user.run("serve", "vllm", code=2) for name in ("gpu", island["name"]))
        user.run("mesh", "revoke", "gpu", "--name", "second")
        user.run("down", "--name", "gpu")

        # A job whose daemon has died does not fall into the other mesh.
        Host(user, "second").end_supervision()
        crash(second)
        assert "not running" in user.run("seed", "publish", VERSIONS[1], code=2) and names_both(newest_for_publisher(user))
        user.run("down", "--name", "second")
        assert newest_for_publisher(user) == "7" and user.json("mesh", "members")["members"]

        # A policy that only one mesh has is unambiguous.
        user.run("up", "--publish", "big", "--name", "third")
        assert newest_for_publisher(user, "policy='tiny'") == "7"
        assert user.json("seed", "publish", VERSIONS[0], "--policy", "big")["version"] == 0

        # So is one mesh, whatever its hosts are called.
        user.run("down", "--all")
        user.run("up", "--name", "second")
        user.run("up", "--join", second["token"], "--name", "last")
        assert user.json("config", "show", "--running")["host"]["name"] == "second"


def one_of_several_daemons_gets_the_state():
    with User() as user:
        host = user.json(*PUBLISH)
        user.run("down")
        for number in 0, errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP:
            with ExitStack() as stack:
                logs = [user.home / f"{number}-{i}.log" for i in range(3)]
                daemons = [subprocess.Popen([GODWITD, "--config", host["config"]], env=on_node(user, f"n{i}", number).env,
                                            stderr=stack.enter_context(log.open("w"))) for i, log in enumerate(logs)]
                for daemon in daemons:
                    stack.callback(daemon.wait)
                    stack.callback(daemon.terminate)
                wait_for("a verdict for each", 60, lambda logs=logs: all("event=ready" in log.read_text() or
                                                                         "start_failed" in log.read_text() for log in logs))
                said = [log.read_text() for log in logs]
                (winner,) = [i for i, text in enumerate(said) if "event=ready" in text]
                assert sum(f"on n{winner})" in text and "--state" in text for text in said) == 2, said
            if not number:
                shutil.rmtree(Path(host["state"], "claim"))  # The next daemons race to create it.


def a_job_moves_to_another_node():
    with User() as user:
        here, there = on_node(user, "here"), on_node(user, "there")
        with ThreadPoolExecutor() as pool:
            hosts = list(pool.map(lambda node: node.json(*PUBLISH), (here, here)))
        assert hosts[0]["pid"] == hosts[1]["pid"], hosts
        here.run("seed", "publish", VERSIONS[0])

        # On its own node, a daemon that has crashed is known to be gone.
        Host(user, "trainer").end_supervision()
        crash(hosts[0])
        assert "claim_waiting" not in here.run(*PUBLISH)
        first = here.json(*PUBLISH)

        # A socket cannot be reached from another node.
        Host(user, "trainer").end_supervision()
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(f"{first['run']}/dead.sock")
        Path(first["run"], "dead.sock").replace(Path(first["run"], "control.sock"))
        try:
            config = Path(first["config"]).read_bytes()
            said = there.run(*PUBLISH, "--region", "eu", code=1)
            assert f"process {first['pid']} on here" in said and "--name" in said, said
            assert Path(first["config"]).read_bytes() == config

            # The first node freezes. It keeps its ports, since both nodes are really one machine.
            freeze(first["pid"])
            with User() as other:
                port = int(other.json(*PUBLISH)["monitor"].rpartition(":")[2])
            Path(first["config"]).write_bytes(config.replace(first["monitor"].encode(), f"127.0.0.1:{port}".encode()))
            Path(first["run"], "godwitd.sock").unlink(missing_ok=True)
            Path(first["run"], "publish.sock").unlink()
            assert "claim_waiting" in there.run(*PUBLISH, "--port", port + 1)
            assert there.json("seed", "publish", VERSIONS[1])["version"] == 1
            os.kill(first["pid"], signal.SIGCONT)
            wait_for("the end of the first daemon", 60, lambda: is_gone(first["pid"]))
        finally:
            if not is_gone(first["pid"]):
                crash(first)
        assert "event=claim_lost" in Path(first["log"]).read_text()
        assert there.json("seed", "publish", VERSIONS[0])["version"] == 2


def nothing_is_signed_without_the_claim():
    with User() as user:
        host = user.json(*PUBLISH)
        user.run("seed", "publish", VERSIONS[0])
        Host(user, "trainer").end_supervision()
        Path(host["state"], "claim").rename(user.home / "taken")
        user.run("seed", "publish", VERSIONS[1], code=3)
        wait_for("the end of the daemon", 60, lambda: is_gone(host["pid"]))
        user.run("up")
        assert user.json("seed", "publish", VERSIONS[1])["version"] == 1


def an_island_waits_for_the_trainer():
    with User() as trainer, User() as island:
        token = trainer.json(*PUBLISH)["token"]
        trainer.run("mesh", "invite", "--ttl", "1s", "-o", "short.token")
        trainer.run("mesh", "invite", "--region", "ap", "-o", "ap.token")
        trainer.run("down")
        assert "no daemon listens" in island.run("up", "--join", token, "--timeout", 0, code=3)
        assert "expired" in island.run("up", "--join", trainer.home / "short.token", code=6)
        assert "region ap" in island.run("up", "--join", trainer.home / "ap.token", "--region", "eu", code=7)

        log = island.home / "log"
        waiting = island.start(log, "up", "--join", token)
        wait_for("the notice", 60, lambda: "waiting for the trainer's host at 127.0.0.1" in log.read_text())
        trainer.run("up")
        assert waiting.wait(60) == 0, log.read_text()
        assert len(island.json("mesh", "members")["members"]) == 2


main(lambda: apart(two_meshes_never_mix, one_of_several_daemons_gets_the_state, a_job_moves_to_another_node,
                   nothing_is_signed_without_the_claim, an_island_waits_for_the_trainer))
