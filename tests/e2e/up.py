#!/usr/bin/python3
"""`godwit up`, `down` and `mesh invite` without a configuration file, and the verbs that find such a host."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import BUILD, GODWIT, TOP, User, apart, environment_for, in_order, is_gone, main, series, wait_for

VERSIONS = series("lr1e-6/bf16", 2)
PUBLISH = ("up", "--publish", "tiny", "--advertise", "127.0.0.1")


def arrives(host: dict) -> None:
    wait_for(f"the checkpoint on {host['name']}", 120, Path(host["state"], "checkpoints/tiny/CURRENT").exists, [])


def three_commands_on_one_machine() -> None:
    with User() as user:
        said = user.run(*PUBLISH)
        trainer = user.json(*PUBLISH)
        token = Path(trainer["token"])
        assert f"godwit up --join {token}" in said and "godwit-join-1" not in said, said
        assert trainer["monitor"] == "127.0.0.1:7600", "the README names another address of the status page"
        assert not trainer["started"] and token.stat().st_mode & 0o77 == 0, trainer
        assert trainer["config"] == str(user.home / ".config/godwit/trainer.conf"), trainer
        island = user.json("up", "--join", token, "--region", "us-east")
        assert (island["policy"], island["region"]) == ("tiny", "us-east") and island["started"], island
        assert Path(island["log"]).read_text().count("event=ready") <= 1, "the daemon was restarted to set its policy"
        assert user.json("up", "--join", token, "--region", "us-east") == island | {"started": False}
        assert "godwit-join" not in Path(f"/proc/{island['pid']}/cmdline").read_text()

        # Publishing goes to the trainer, and everything else to the serving host.
        user.run("seed", "publish", VERSIONS[0])
        arrives(island)
        assert user.json("config", "show")["host"]["name"] == island["name"]
        assert island["config"] in user.run("config", "check")
        assert json.loads(user.health("--json"))["summary"]["hosts"] == 2
        env = user.env | {"PYTHONPATH": str(TOP / "contrib/python")} | environment_for(BUILD / ".libs/libgodwit.so.0")
        subprocess.run([sys.executable, "-c", "import godwit; assert godwit.Publisher().newest == 0"], env=env, check=True)

        assert user.run("down").count("is down") == 2
        assert "several hosts" in user.run("up", "--region", "eu", code=2)
        assert user.run("up").count("is up") == 2
        user.run("down", "--name", island["name"])
        user.run("down")
        user.run("down")
        user.run("status", "--run", trainer["run"], code=3)
        token.unlink()
        assert user.json("up", "--name", "trainer")["started"]
        assert user.json("seed", "publish", VERSIONS[1])["version"] == 1
        assert "needs no token" in user.run("up", "--join", user.home / "deleted.token")


def the_user_takes_over_the_file() -> None:
    with User() as user:
        first = user.json(*PUBLISH)
        file = Path(first["config"])
        assert user.json("config", "show", "--running")["publish"]["non_finite"] == "refuse"
        file.write_bytes((file.read_text() + "# Mine.\n[ Log ]\nLevel: debug").replace("\n", "\r\n").encode())
        own = file.read_bytes()
        assert user.json("up")["pid"] == first["pid"] and file.read_bytes() == own
        assert user.json("config", "show", "--running")["log"]["level"] == "debug"

        moved = user.json(*PUBLISH, "--region", "eu")
        assert moved["started"] and [member["region"] for member in user.json("mesh", "members")["members"]] == ["eu"]
        assert file.read_bytes() == own.replace(b"region = default\r\n", b"region = eu\n")

        # A change that the daemon refuses leaves the file and the host as they were.
        own = file.read_bytes()
        with socket.create_server(("127.0.0.1", 0)) as taken:
            said = user.run(*PUBLISH, "--port", taken.getsockname()[1], code=1)
        assert "runs again" in said and "in use" in said and file.read_bytes() == own, said
        user.run("status")

        file.write_text("[host]\nnmae = x\n")
        assert "trainer.conf:2" in user.run("up", code=7)
        assert "trainer is down" in user.run("down")


def invitations_and_many_hosts() -> None:
    """The second user's home is too deep for a socket's path, and needs quotes in the file."""
    with User() as owner, User(GODWIT, below='a "long" home #1 ' + "x" * 40) as guest:
        owner.run("up", "--publish", "tiny,other", "--advertise", "127.0.0.1")
        assert "invite.token" in owner.run("mesh", "invite")
        owner.run("mesh", "invite", "--region", "ap", "-o", "ap.token")
        token = owner.home / "ap.token"
        assert "--policy" in guest.run("up", "--join", token, "--name", "a", code=2)
        with ThreadPoolExecutor() as pool:
            hosts = list(pool.map(lambda name: guest.json("up", "--join", token, "--name", name, "--policy", "tiny"), "abc"))
        guest.run("up", "--join", "-", "--name", "d", "--policy", "tiny", stdin="\ufeff" + token.read_text() + "\r\n")
        owner.run("seed", "publish", VERSIONS[0], "--policy", "tiny")
        for host in hosts:
            assert host["region"] == "ap", host
            arrives(host)

        # A host that is down keeps its ports.
        guest.run("down", "--name", "a")
        guest.run("up", "--join", token, "--name", "e", "--policy", "tiny")
        guest.run("up", "--name", "a")
        owner.run("mesh", "revoke", "b")
        wait_for("the revocation", 60, lambda: "b" not in [m["name"] for m in owner.json("mesh", "members")["members"]], [])

        guest.run("up", "--publish", "tiny")
        said = guest.run("up", "--join", guest.home / ".local/state/godwit/trainer/join.token", "--name", "a", code=1)
        assert "another mesh" in said, said


def the_manual_moves_the_root_keys_offline() -> None:
    section = (TOP / "contrib/docs/security.md").read_text().split("## Move from")[1].split("\n## ")[0]
    offline, online = re.findall(r"(?:^    .*\n)+", section, re.M)
    with User() as user:
        token = Path(user.json(*PUBLISH)["token"])
        early = user.json("up", "--join", token, "--name", "early")
        keys, env = token.with_name("keys"), user.env | {"PATH": f"{GODWIT.parent}:{user.env['PATH']}"}
        shutil.copytree(keys, user.home / "keys")
        subprocess.run(["sh", "-ec", offline], cwd=user.home, env=env, check=True)
        shutil.copy(user.home / "keys/root.v2", keys)
        subprocess.run(["sh", "-ec", online], cwd=keys, env=env, check=True)
        wait_for("the new root", 60, lambda: user.json("mesh", "members", "--run", early["run"])["root_version"] == 2, [])
        user.run("down", "--all")
        user.run(*PUBLISH)
        user.run("seed", "publish", VERSIONS[0])
        for name in ("early", "late"):
            arrives(user.json("up", "--join", token, "--name", name))


def directories_behind_links() -> None:
    """People move the state to a larger disk, and leave a link."""
    with User() as user:
        disk = user.home / ("disk" + "x" * 100)
        disk.mkdir()
        (user.home / ".local").symlink_to(disk)
        state = Path(user.json(*PUBLISH)["state"])
        user.run("down")
        state.symlink_to(state.rename(disk / "moved"))
        assert user.json("up")["started"] and not user.json("up")["started"]
        user.run("seed", "publish", VERSIONS[0])


def a_pool_beyond_loopback_gets_a_token() -> None:
    with User() as user, socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
        probe.close()
        assert user.json(*PUBLISH, "--pool", port, "--pool-root", ".", "--pool-allow", "127.0.0.0/8")["pool"] == f"127.0.0.1:{port}"
        pool = user.json("config", "show", "--running")["pool"]
        assert (pool["root"], pool["token_file"], pool["allow"]) == (str(user.home.resolve()), "", "127.0.0.0/8"), pool
        # This is loopback too, but in a spelling that is not taken for it.
        said = user.run("up", "--pool", f"0x7f.1:{port}")
        assert len(Path(re.search(r"with the token in (\S+)", said)[1]).read_text().strip()) == 64, said


def mistakes() -> None:
    with User() as user:
        (user.home / "bad.token").write_text("hello")
        for words, code, text in [
            (("up",), 2, "--publish POLICY"),
            (("up", "--publish", "a b"), 2, "not a valid name"),
            (("up", "--publish", "a", "--join", "x"), 2, "separately"),
            (("up", "--publish", "a", "--advertise", "host:70000"), 2, "HOST:PORT"),
            (("up", "--publish", "a", "--advertise", "0.0.0.0"), 2, "can reach"),
            (("up", "--publish", "a", "--name", "../a"), 2, "--name"),
            (("up", "--publish", "a", "--region", "a\n[log]"), 2, "--region"),
            (("up", "--join", "missing"), 1, "missing"),
            (("up", "--join", "bad.token"), 1, "bad.token"),
            (("up", "--join", "godwit-join-1:SECRET"), 2, "takes a file"),
            (("down", "--name", "nobody"), 1, "nobody"),
            (("mesh", "invite", "-o", "x"), 2, "--dir"),
        ]:
            said = user.run(*words, code=code)
            assert text in said and "SECRET" not in said, said
        assert not list(user.home.glob(".config/godwit/*")) and not list(user.home.glob(".local/state/godwit/*/keys"))
        user.run(*PUBLISH)
        assert "for the policy tiny" in user.run("up", "--publish", "other", code=2)
        assert "trainer's host" in user.run("up", "--join", "x", "--name", "trainer", code=2)

        # Deleting a host's directory starts it afresh.
        user.run("down")
        shutil.rmtree(user.home / ".local/state/godwit/trainer")
        assert user.json("up", "--publish", "other")["policy"] == "other"


def in_the_foreground() -> None:
    with User() as user:
        log = user.home / "log"
        process = user.start(log, *PUBLISH, "--foreground")
        wait_for("the daemon's own log", 60, lambda: "event=ready" in log.read_text(), [])
        assert user.json("up", "--region", "eu")["started"]
        wait_for("the log of the next daemon", 60, lambda: log.read_text().count("event=ready") == 2, [])
        user.run("down")
        assert process.wait(60) == 0

        log.write_text("")
        process = user.start(log, "up", "--foreground")
        wait_for("the daemon's own log", 60, lambda: "event=ready" in log.read_text(), [])
        os.kill(user.json("up")["pid"], signal.SIGKILL)
        wait_for("the log of the next daemon", 60, lambda: log.read_text().count("event=ready") == 2, [])
        process.terminate()
        assert process.wait(60) == 0 and "No host" in user.run("down")


def a_signal_just_after_the_fork_leaves_no_daemon() -> None:
    """`down` could not find one that has no socket yet."""
    with User() as user:
        done = subprocess.run(["strace", "-o", user.home / "trace", "--trace=clone", "--inject=clone:signal=TERM:when=1", GODWIT,
                               *PUBLISH], capture_output=True, text=True, timeout=60,
                              env=user.env | {"ASAN_OPTIONS": "detect_leaks=0"})  # The leak check does not work under strace.
        daemon = int(re.search(r"^clone.* = (\d+)", (user.home / "trace").read_text(), re.M)[1])
        assert done.returncode and "interrupted" in done.stderr and is_gone(daemon), done


def all_stories() -> None:
    in_order(three_commands_on_one_machine, the_user_takes_over_the_file, invitations_and_many_hosts, mistakes,
             directories_behind_links, a_pool_beyond_loopback_gets_a_token, the_manual_moves_the_root_keys_offline, in_the_foreground,
             a_signal_just_after_the_fork_leaves_no_daemon)


main(lambda: apart(all_stories))
