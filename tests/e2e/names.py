#!/usr/bin/python3
"""`--name` on every command, Hugging Face names wherever a checkpoint is asked for, and `godwit remove`."""

from __future__ import annotations

import os
import pty
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from base import files_of, fingerprint_of_tree, new_user, put_in_cache
from harness import BUILD, TOP, Host, User, apart, environment_for, main, series, wait_for
from harness.serving import begin, says

VERSIONS = series("lr1e-6/bf16", 3)
PUBLISH = ("up", "--publish", "tiny", "--advertise", "127.0.0.1")
# The tests of contrib/trainers use the real library. This one has no network, and notes what it was asked to download.
HUB_LIBRARY = """
import os, types
constants = types.SimpleNamespace(HF_HUB_OFFLINE="HF_HUB_OFFLINE" in os.environ, HF_HUB_CACHE=os.environ["HF_HUB_CACHE"])
def model_info(name, **_):
    with open("asked", "a") as asked:
        print(name, file=asked)
    raise OSError("no route")
"""


def stop(user: User, *names: str) -> None:
    for name in names:
        user.run("down", "--name", name)
        wait_for(f"the end of the supervisor of {name}", 60, lambda name=name: not Host(user, name).supervisors())


def every_command_takes_a_name() -> None:
    with new_user() as user:
        first, second = user.json(*PUBLISH), user.json(*PUBLISH, "--name", "second")
        user.env["GODWIT_RUN"] = first["run"]
        arguments = {"seed publish": [VERSIONS[0]], "seed watch": ["."], "seed withdraw": ["a"], "engine apply": ["a"],
                     "mesh spread": ["a"], "mesh revoke": ["a"], "mesh admit": ["a"], "rollback": ["1"], "serve": None, "up": None}
        table = (TOP / "tools/cli/commands.def").read_text()
        named = []
        for verb in (name.replace("_", " ") for name in re.findall(r"(?m)^GW_COMMAND\((\w+)", table)):
            options = re.findall(r"(?m)^ +(--[\w-]+)", user.run(*verb.split(), "--help"))
            assert "--name" in options or "--run" not in options, verb
            if "--name" in options and (words := arguments.get(verb, [])) is not None:
                assert "nobody" in user.run(*verb.split(), "--name", "nobody", *words, code=1), verb
                named.append(verb)
        assert {"status", "doctor", "bugreport", "config check", "mesh invite", "supervise", "remove"} <= set(named), named

        assert user.json("seed", "publish", VERSIONS[0], "--name", "second", "--version", 7)["version"] == 7
        assert user.json("seed", "publish", VERSIONS[0], "--name", "trainer")["version"] == 0
        env = user.env | {"PYTHONPATH": str(TOP / "contrib/python")} | environment_for(BUILD / ".libs/libgodwit.so.0")
        subprocess.run([sys.executable, "-c", "import godwit; assert godwit.Publisher(daemon='second').newest == 7"], env=env,
                       cwd=user.home, check=True)
        assert user.json("config", "show", "--running", "--name", "second")["host"]["name"] == "second"
        assert "either" in user.run("status", "--name", "second", "--run", first["run"], code=2)
        assert "either" in user.run("config", "check", "--name", "second", first["config"], code=2)
        look = ("wait", "--name", "second", "--timeout", 0, "--version")
        wait_for("version 7 is known", 60, lambda: "published" not in user.run(*look, 7, code=5))
        assert "has not been published" in user.run(*look, 8, code=5)

        # A host that is down has its files read, and no other daemon answers for it.
        assert "godwit down --name trainer" in user.run("down", "--name", "second")
        user.run("status", "--name", "second", code=3)
        assert second["config"] in user.run("config", "check", "--name", "second")
        assert user.json("config", "show", "--name", "second")["host"]["name"] == "second"
        assert "daemon_down" in [check["code"] for check in user.json("doctor", "--name", "second", code=None)["checks"]]


def a_model_stands_for_a_checkpoint() -> None:
    with new_user() as user:
        cache, asked = user.home / "hub", user.home / "asked"
        (user.home / "site").mkdir()
        (user.home / "site/huggingface_hub.py").write_text(HUB_LIBRARY)
        user.env.pop("HF_HUB_OFFLINE", None)
        user.env |= {"GODWIT_PYTHON": sys.executable, "PYTHONPATH": f"{user.home}/site:{TOP}/contrib/python",
                     "HF_HUB_CACHE": str(cache)}
        snapshot = put_in_cache(cache, "org/model", files_of(VERSIONS[0]))
        put_in_cache(cache, "org/model", files_of(VERSIONS[1]), "next")
        put_in_cache(cache, "plain", files_of(VERSIONS[1]))
        before = fingerprint_of_tree(cache)
        prints = [user.json("fingerprint", version)["fingerprint"] for version in VERSIONS]

        # What looks like a mistyped path never reaches the network.
        (user.home / "ckpt").mkdir()
        for path in "step-1", "ckpt/step-1", "a/b/c", "./a", "/nowhere":
            assert path in user.run("fingerprint", path, code=1)
        assert user.json("fingerprint", "plain")["fingerprint"] == prints[1] and not asked.exists()
        shutil.copytree(VERSIONS[2], user.home / "plain")
        assert user.json("fingerprint", "plain")["fingerprint"] == prints[2]
        assert "no such path" in user.run("fingerprint", "org/missing", code=1) and asked.read_text() == "org/missing\n"

        assert user.json("fingerprint", snapshot.parents[1])["fingerprint"] == prints[0]
        user.run("diff", "org/model", "org/model@next", "-o", "1.gwp")
        user.run("diff", VERSIONS[1], VERSIONS[2], "-o", "2.gwp")
        user.run("fold", "1.gwp", "2.gwp", "--base", "org/model", "-o", "both.gwp")
        assert user.json("apply", "both.gwp", "org/model", "-o", "out")["fingerprint"] == prints[2]
        user.run("study", "org/model", "org/model@next")
        user.run("project", "org/model@next", "--like", "org/model", "--to", "bf16", "-o", "projected")
        assert "org/missing: there is no" in user.run("project", "plain", "--to", "fp8-channel", "--keep-scales", "org/missing",
                                                      "-o", "scaled", code=1)
        assert "needs a path" in user.run("apply", "1.gwp", "org/model", "--in-place", code=1)

        keys = Path(user.json(*PUBLISH)["token"]).with_name("keys")
        user.run("seed", "watch", "ckpt", "--preset", "hf", "--base", "org/model", "--once")
        assert user.json("seed", "publish", "org/model")["already"]
        manifest = user.json("seed", "publish", "org/model@next", "--mirror", "mirror")["manifest"]
        verify = ("verify", "--root", keys / "root.v1", "--manifest", f"mirror/manifests/{manifest}")
        user.run(*verify, "org/model@next")
        user.run(*verify, "org/model", code=6)
        assert fingerprint_of_tree(cache) == before

        # A snapshot that is given by its path can be changed in place. Its blobs, which other snapshots share, stay.
        before = fingerprint_of_tree(snapshot.parents[1] / "blobs")
        assert user.json("apply", "1.gwp", snapshot, "--in-place")["fingerprint"] == prints[1]
        assert fingerprint_of_tree(snapshot.parents[1] / "blobs") == before


def answer_on_a_terminal(user: User, answer: bytes) -> int:
    ours, theirs = pty.openpty()
    try:
        os.write(ours, answer)
        return subprocess.run([user.godwit, "remove"], env=user.env, stdin=theirs, stdout=theirs, stderr=subprocess.DEVNULL,
                              timeout=600, check=False).returncode
    finally:
        os.close(ours)
        os.close(theirs)


def a_bind_mount_is_refused(user: User, source: Path, target: Path) -> None:
    mounted = ["unshare", "--map-root-user", "--mount", "sh", "-ec", 'mount --bind "$1" "$2"; shift 2; exec "$@"', "-", source, target]
    if subprocess.run([*mounted, "true"], capture_output=True, check=False).returncode:
        print("NOT RUN: a bind mount in a host's state, because no mount namespace can be made here")
        return
    before = fingerprint_of_tree(source)
    done = subprocess.run([*mounted, user.godwit, "remove", "--yes"], env=user.env, capture_output=True, text=True, check=False)
    assert done.returncode == 1 and "unmount" in done.stderr and fingerprint_of_tree(source) == before, done


def hosts_and_meshes_are_removed() -> None:
    with new_user() as user:
        hosts, log = user.home / ".local/state/godwit", user.home / "serve.log"
        token, base = begin(user), shutil.copytree(VERSIONS[0], user.home / "base")
        join = ("up", "--join", token, "--name", "gpu0", "--base", base)
        user.run(*join)
        user.run("seed", "publish", VERSIONS[0])
        serve = user.start(log, "serve", "vllm")
        says(log, "serving tiny at")
        assert "several hosts" in user.run("remove", "--yes", code=2)
        assert "godwit down --name gpu0" in user.run("remove", "--name", "gpu0", "--yes", code=1)
        said = user.run("down", "--name", "gpu0")
        assert f"kill {serve.pid}\n" in said and "godwit down --name trainer" in said, said
        assert f"kill {serve.pid}\n" in user.run("remove", "--name", "gpu0", "--yes", code=1)
        serve.send_signal(signal.SIGTERM)
        serve.wait()
        stop(user, "gpu0")

        mine = ["base", "godwitd.log.mine", "notes.removed"]
        (hosts / "gpu0" / mine[0]).mkdir()
        for name in mine[1:]:
            (hosts / "gpu0" / name).write_text("mine")
        (hosts / "gpu0/state/link").symlink_to(base)
        before = fingerprint_of_tree(base)
        said = user.run("remove", "--name", "gpu0", code=2)
        assert re.search(r"\d .?B  \S+/gpu0/state\n", said) and "No root or release key" in said and "--yes" in said, said
        for name in "", ".", "..", "gpu0/", "../godwit/gpu0":
            assert "no host named" in user.run("remove", "--name", name, "--mesh", "--yes", code=1)
        assert "holds other files" in user.run("remove", "--name", "gpu0", "--yes")
        assert sorted(os.listdir(hosts / "gpu0")) == mine and fingerprint_of_tree(base) == before
        (hosts / "gpu0/base").rmdir()
        user.run(*join)

        # The other mesh stays, and so does a mirror.
        other = user.json(*PUBLISH, "--name", "other")
        stop(user, "gpu0", "trainer", "other")
        assert "several meshes" in user.run("remove", "--mesh", "--yes", code=2)
        said = user.run("remove", "--mesh", "--name", "gpu0", "--yes")
        assert all(text in said for text in ("root-1.key", "release-tiny.key", "CANNOT BE RECOVERED")), said
        assert not (hosts / "trainer").exists() and os.listdir(user.home / ".config/godwit") == ["other.conf"]
        mirror, config = Path(other["state"], "mirror"), Path(other["config"])
        mirror.mkdir()
        text = config.read_text()
        config.write_text(text.replace("[publish]\n", f"[publish]\nmirror = {mirror}\n"))
        assert "your own" in user.run("remove", "--yes", code=1) and mirror.exists()
        config.write_text("[host]\nnmae = x\n" + config.read_text())
        assert "other.conf:2" in user.run("remove", "--yes", code=7) and mirror.exists()
        config.write_text(text)
        a_bind_mount_is_refused(user, base, mirror)

        # A link is not followed.
        keys = (hosts / "other/keys").rename(user.home / "keys")
        (hosts / "other/keys").symlink_to(keys)
        said = user.run("remove", code=2)
        assert f"not its target, {keys.resolve()}" in said and "No root or release key" in said, said
        assert answer_on_a_terminal(user, b"no\n") and config.exists()
        assert not answer_on_a_terminal(user, b"yes\n") and not (hosts / "other").exists() and (keys / "root-1.key").exists()
        assert "no host" in user.run("remove", code=1)
        assert user.json("up", "--publish", "new")["policy"] == "new"


def an_interrupted_removal_blocks_nothing() -> None:
    """The home is too deep for a socket's path, so the sockets are elsewhere."""
    with User(BUILD / "tools/godwit", below="x" * 60) as user:
        host = user.json(*PUBLISH)
        directory = Path(host["state"]).parent
        for gone in ["state"], ["state", "keys"]:
            stop(user, "trainer")
            for name in gone:
                shutil.rmtree(directory / f"{name}.removed", ignore_errors=True)
                (directory / name).rename(directory / f"{name}.removed")
            user.run(*PUBLISH)
        stop(user, "trainer")
        assert directory not in Path(host["run"]).parents
        user.run("remove", "--yes")
        assert not directory.exists() and not Path(host["run"]).exists()


if __name__ == "__main__":
    main(lambda: apart(every_command_takes_a_name, a_model_stands_for_a_checkpoint, hosts_and_meshes_are_removed,
                       an_interrupted_removal_blocks_nothing))
