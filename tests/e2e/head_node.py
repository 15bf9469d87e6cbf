#!/usr/bin/python3
"""`godwit up --cluster` and GODWIT_CLUSTER: the daemon is on a head node, and the ranks are on other nodes."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from base import files_of, new_user, put_in_cache
from harness import BUILD, TOP, User, apart, environment_for, main, series, with_mount
from names import HUB_LIBRARY

VERSIONS = series("lr1e-6/bf16", 3)
# NumPy finds its libraries through /etc.
WITH_SERVICE = """mkdir -p /run/etc/godwit; : >/run/etc/godwit/godwit.conf
cp -R /etc/alternatives /etc/ld.so.cache /run/etc; mount --bind /run/etc /etc"""
PRELUDE = """
import pathlib, example, numpy, godwit_trainers.pool as pool
from godwit import Publisher
def tensors(path):
    return {name: numpy.frombuffer(bits, "u2").reshape(shape) for name, _, shape, bits in example.checkpoint(pathlib.Path(path))}
"""


def train(node: User, script: str, code: int = 0, before: Sequence[str] = ()) -> str:
    env = node.env | environment_for(BUILD / ".libs/libgodwit.so.0") | {"PYTHONPATH": f"{TOP}/contrib/python:{TOP}/contrib/trainers"}
    done = subprocess.run([*before, sys.executable, "-c", PRELUDE + script], env=env, cwd=node.home, text=True,
                          capture_output=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def holds(head: User, version: int, checkpoint: Path) -> bool:
    return head.json("seed", "publish", checkpoint, "--version", version)["already"]


def one_value_finds_the_daemon_and_the_pool() -> None:
    with new_user() as head, new_user() as node:
        assert head.json("up", "--publish", "tiny", "--pool", "0.0.0.0:8000")["cluster"] is None
        said = head.run("up", "--cluster", "127.0.0.2")
        host = head.json("up", "--cluster", "127.0.0.2")
        file = Path(host["cluster"])
        value, secret = file.read_text().strip(), file.with_name("publish.secret")
        assert not host["started"] and str(file) in said and file.stat().st_mode & 0o77 == 0, host
        assert not re.search("[0-9a-f]{64}", said) and secret.read_text().strip() not in Path(host["log"]).read_text()

        node.run("up", "--publish", "tiny")  # This daemon is not the cluster's.
        node.env["GODWIT_CLUSTER"] = value
        train(node, f"Publisher('job', checkpoint='{VERSIONS[0]}').publish(tensors('{VERSIONS[1]}'))\n"
                    "assert pool.default_url({}) == 'http://127.0.0.2:8000'; pool.Pool(pool.default_url({})).pause()\n"
                    "assert Publisher(daemon='trainer').newest is None")
        assert holds(head, 1, VERSIONS[1])
        assert "the weights differ" in train(node, f"Publisher('job', checkpoint='{VERSIONS[2]}')", 1)
        for damaged in value[:-9], value[20:], value.replace("127.0.0.2", "127.0.0.3"), "/nowhere":
            node.env["GODWIT_CLUSTER"] = damaged
            said = train(node, "Publisher()", 1)
            assert "godwit up --cluster" in said and not re.search("[0-9a-f]{24}", said), said

        del node.env["GODWIT_CLUSTER"]
        head.run("up", "--pool", "0.0.0.0:8001")
        (node.home / "copy").write_text(file.read_text(), "utf-8-sig", newline="\r\n")
        train(node, f"assert Publisher(remote='{value.split('/')[1]}', secret='{secret}').newest == 1\n"
                    f"Publisher('job', checkpoint='{VERSIONS[0]}', rewind=True, cluster='copy')\n"
                    "assert pool.default_url({'cluster': 'copy'}) == 'http://127.0.0.2:8001'")
        assert holds(head, 0, VERSIONS[0])
        head.run("down")
        head.run("remove", "--yes")
        assert not file.parent.exists()


def the_nodes_share_no_file_system() -> None:
    """A path below /proc/self/cwd means other files for each process."""
    with new_user() as head, new_user() as node:
        head.env["HF_HUB_CACHE"] = str(head.home / "hub")
        host = head.json("up", "--publish", "tiny", "--cluster", "127.0.0.2", "--pool", 8000)
        assert host["pool"] == "127.0.0.2:8000"
        node.env |= {"GODWIT_CLUSTER": host["cluster"], "HF_HUB_CACHE": "/proc/self/cwd/hub", "HF_HUB_OFFLINE": "1"}
        assert Path(f"/proc/{host['pid']}/cwd").resolve() == Path("/")
        private = shutil.copytree(VERSIONS[0], head.home / "private")
        script = f"Publisher('job', checkpoint='/proc/self/cwd{private}').publish(tensors('{VERSIONS[1]}'))"

        # The daemon reads nothing for a rank that has no such directory, other weights there, or not all of its files.
        assert f"cannot itself read /proc/self/cwd{private}" in train(node, script, 1)
        own = shutil.copytree(VERSIONS[1], f"{node.home}{private}")
        assert "cannot read the same files" in train(node, script, 1)
        shutil.copytree(private, own, dirs_exist_ok=True)
        (private / "chat_template.jinja").write_text("private")
        said = train(node, script, 1)
        head.run(*re.search("`godwit (.*)`", said)[1].replace("MODEL", str(private)).split())

        # The run has begun, and the rank's checkpoint must be a copy of its first, under whatever path.
        assert "cannot verify" in train(node, script, 1)
        shutil.copytree(private, own, dirs_exist_ok=True)
        train(node, script)
        assert holds(head, 1, shutil.copytree(VERSIONS[1], private, dirs_exist_ok=True))
        shutil.copytree(private, own, dirs_exist_ok=True)
        train(node, script.replace("'job'", "'next'"))

        (node.home / "huggingface_hub.py").write_text(HUB_LIBRARY)
        cached = put_in_cache(node.home / "hub", "org/model", files_of(VERSIONS[2]))
        (head.home / "hub").mkdir()
        script = "assert Publisher('named', checkpoint='org/model').newest == 0"
        assert "Hugging Face cache" in train(node, script, 1)
        put_in_cache(head.home / "hub", "org/model", files_of(VERSIONS[2]))
        (cached / "chat_template.jinja").write_text("Only this download has it.")
        train(node, script)
        assert holds(head, 0, VERSIONS[2])


def remedies_fit_the_mesh() -> None:
    """None of them may lead a worker to make a second mesh."""
    def advice(node: User, options: str = "", setup: str = ":") -> str:
        machine = with_mount(f"mount -t tmpfs none /run; {setup}")  # It has no daemon of the system.
        said = train(node, f"Publisher({options})", 1, machine).splitlines()[-1]
        assert "cannot communicate" in said and "--publish" not in said, said
        return said

    with new_user() as head, new_user() as node:
        host = head.json("up", "--publish", "tiny", "--cluster", "127.0.0.2")
        assert "GODWIT_CLUSTER is not set in this process" in (said := advice(node)) and "runtime_env" in said, said
        assert "systemctl start godwitd" in advice(node, setup=WITH_SERVICE)
        assert "socket directory" in (said := advice(node, f"daemon='{node.home}'")) and "GODWIT_CLUSTER" in said, said
        node.env["GODWIT_CLUSTER"] = host["cluster"]
        assert "GODWIT_CLUSTER is set, but" in advice(node, "cluster=''")
        del node.env["GODWIT_CLUSTER"]

        island = node.json("up", "--join", host["token"])["name"]
        assert "GODWIT_CLUSTER is not set" in (said := advice(node)) and "--name" not in said and "no mesh yet" not in said, said
        assert "publishes nothing" in (said := advice(node, f"daemon='{island}'")) and "GODWIT_CLUSTER" in said, said

        head.run("down")
        for options in "", "daemon='trainer'":
            assert "`godwit up --name trainer` starts" in advice(head, options)
        machine = Path(host["log"]).with_name("machine")  # A worker may share its home directory with the head node.
        machine.unlink()
        machine.symlink_to("elsewhere")
        assert "GODWIT_CLUSTER is not set" in (said := advice(head)) and "--name" not in said and "no mesh yet" not in said, said


if __name__ == "__main__":
    main(lambda: apart(one_value_finds_the_daemon_and_the_pool, the_nodes_share_no_file_system, remedies_fit_the_mesh))
