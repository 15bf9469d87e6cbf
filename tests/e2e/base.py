#!/usr/bin/python3
"""A serving host starts from a base model that it already has. contrib/engines/tests/test_base.py does the same with vLLM and a
cache that huggingface_hub has written."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import socket
from pathlib import Path
from typing import BinaryIO

from harness import POLICY, DemoEngine, Fleet, User, apart, main, series, wait_for
from harness.demo import digest
from harness.serving import begin, get, says, serving

VERSIONS = series("lr1e-6/bf16", 4)
CACHE_VARIABLES = ("HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "XDG_CACHE_HOME")


def new_user() -> User:
    user = User()
    for name in CACHE_VARIABLES:
        user.env.pop(name, None)
    return user


def files_of(model: Path, **config: object) -> dict[str, bytes]:
    files = {file.name: file.read_bytes() for file in model.iterdir()}
    return files | {"config.json": json.dumps(json.loads(files["config.json"]) | config).encode()} if config else files


def put_in_cache(cache: Path, name: str, files: dict[str, bytes], ref: str = "main") -> Path:
    """Lays a revision out as huggingface_hub does, and returns its snapshot."""
    repository, revision = cache / f"models--{name.replace('/', '--')}", hashlib.sha1(repr(files).encode()).hexdigest()
    snapshot = repository / "snapshots" / revision
    for directory in (snapshot, repository / "blobs", repository / "refs"):
        directory.mkdir(parents=True, exist_ok=True)
    (repository / "refs" / ref).write_text(revision)
    for file, content in files.items():
        blob = hashlib.sha256(content).hexdigest()
        (repository / "blobs" / blob).write_bytes(content)
        (snapshot / file).symlink_to(f"../../blobs/{blob}")
    return snapshot


def fingerprint_of_tree(root: Path) -> list[tuple[Path, int, int]]:
    return [(path, path.lstat().st_size, path.lstat().st_mtime_ns) for path in sorted(root.rglob("*"))]


def status(user: User, host: dict) -> dict:
    return user.json("status", "--run", host["run"])


def verdict(user: User, host: dict) -> dict:
    return wait_for("the search for a base ends", 60, lambda: (base := status(user, host)["base"])["state"] != "checking" and base, [])


def anchor_bytes_sent(user: User) -> int:
    objects = user.json("status", "--run", user.home / ".local/state/godwit/trainer/run")["objects"]
    return sum(o["tx_bytes"] for o in objects if o["kind"] == "anchor")


def engine_loading(pipe: Path) -> BinaryIO:
    """Waits until the mock reads the pipe of its --loads-until. It goes on when the result is closed."""
    def connect() -> BinaryIO | None:
        try:
            return open(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK), "wb")
        except OSError:
            return None

    return wait_for("the engine loads", 60, connect, [])


def the_cache_is_searched_without_an_option() -> None:
    with new_user() as user:
        token, log, cache = begin(user), user.home / "serve.log", user.home / ".cache/huggingface/hub"
        # The main branch has moved on since the run began, and a sibling has the same weights.
        base = put_in_cache(cache, "org/model", files_of(VERSIONS[0]), "v1")
        put_in_cache(cache, "org/model", files_of(VERSIONS[3]))
        put_in_cache(cache, "org/sibling", files_of(VERSIONS[0], rope_theta=7))
        put_in_cache(cache, "org/only-a-tokenizer", {"tokenizer.json": b"{}"})
        before = fingerprint_of_tree(cache)
        for version in VERSIONS[:3]:
            user.run("seed", "publish", version)
        host = user.json("up", "--join", token, "--region", "us", "--name", "gpu0")
        assert verdict(user, host) == {"state": "used", "path": str(base.resolve()), "rejection": None}
        user.start(log, "serve", "vllm")
        first = get(f"{serving(log, 1)}/v1/models")
        user.run("wait", "--version", 2, "--timeout", 60)
        assert Path(first["words"][1]).resolve() == base.resolve(), first

        # An engine that is restarted later begins at the base again.
        user.run("seed", "publish", VERSIONS[3])
        user.run("wait", "--version", 3, "--timeout", 60)
        os.kill(first["pid"], signal.SIGKILL)
        serving(log, 2)
        user.run("wait", "--version", 3, "--timeout", 60)
        assert anchor_bytes_sent(user) == 0 and fingerprint_of_tree(cache) == before
        assert all(path.is_symlink() for path in Path(host["state"], "checkpoints/tiny").iterdir())

        # A cache that is cleaned costs an anchor, but only when an engine needs one.
        shutil.rmtree(cache / "models--org--model")
        wait_for("the host notices", 60, lambda: status(user, host)["base"]["state"] == "none", [])
        os.kill(get(f"{serving(log, 2)}/v1/models")["pid"], signal.SIGKILL)
        serving(log, 3)
        user.run("wait", "--version", 3, "--timeout", 60)


def a_base_is_named_or_refused_with_a_reason() -> None:
    with new_user() as user:
        token, log = begin(user), user.home / "serve.log"
        join = ("up", "--join", token, "--region", "us", "--name", "gpu0", "--base")
        (user.home / "empty").mkdir()
        assert "No such file" in user.run(*join, "/nowhere", code=1)
        assert "safetensors" in user.run(*join, "empty", code=1) and not (user.home / ".config/godwit/gpu0.conf").exists()
        assert "serving host" in user.run("up", "--name", "trainer", "--base", VERSIONS[0], code=2)

        # Before the first version, nobody can tell, and the engine loads the directory meanwhile.
        wrong = shutil.copytree(VERSIONS[3], user.home / ("long-" * 40))
        host = user.json(*join, wrong)
        assert host["base"]["state"] == "checking", host
        os.mkfifo(loading := user.home / "loading")  # An engine that has finished loading may be repaired instead.
        user.start(log, "serve", "vllm", "--", "--loads-until", loading)
        with engine_loading(loading):
            (user.home / "loaded").touch()
            (user.home / "loaded").replace(loading)
            user.run("seed", "publish", VERSIONS[0])
            says(log, "has other weights than the published versions")
            says(log, "starting vllm again")
        assert "CURRENT" in get(f"{serving(log, 1)}/v1/models")["words"][1]
        assert "no base is used, because" in user.run("status", "--run", host["run"])

        cache = user.home / "elsewhere/hub"
        user.env["HF_HOME"] = str(cache.parent)
        sibling = put_in_cache(cache, "org/sibling", files_of(VERSIONS[0], rope_theta=7))
        for name, options, reason in (("gpu1", ("--base", sibling), "has the weights of version 0, but another configuration"),
                                      ("gpu2", (), "has the size of the published model, but its configuration")):
            found = verdict(user, user.json("up", "--join", token, "--region", "us", "--name", name, *options))
            assert found["state"] == "none" and reason in found["rejection"] and str(sibling) in found["rejection"], found


def an_engine_that_an_anchor_has_repaired_is_not_restarted_for_its_base() -> None:
    with new_user() as user:
        token, log = begin(user), user.home / "serve.log"
        user.run("up", "--join", token, "--region", "us", "--name", "gpu0", "--base", VERSIONS[3])
        os.mkfifo(loading := user.home / "loading")
        serve = user.start(log, "serve", "vllm", "--", "--loads-until", loading)
        with engine_loading(loading):
            serve.send_signal(signal.SIGSTOP)
        try:
            user.run("seed", "publish", VERSIONS[0])
            user.run("wait", "--version", 0, "--timeout", 60)
        finally:
            serve.send_signal(signal.SIGCONT)
        engine = get(f"{serving(log, 1)}/v1/models")
        assert Path(engine["words"][1]).resolve() == VERSIONS[3].resolve(), engine
        with socket.socket(socket.AF_UNIX) as worker:
            worker.connect(str(user.home / f"engine-{engine['pid']}"))
            worker.sendall(b"gen 0\n")
            assert json.loads(worker.makefile("rb").readline())["digest"] == digest(VERSIONS[0])


def an_engine_reloads_from_a_base_that_is_read_only() -> None:
    """The base lacks a file that the trainer's copy has, and has one that it lacks."""
    with Fleet({"us": 1}) as fleet:
        base = shutil.copytree(VERSIONS[0], fleet.root / "base")
        (host,) = fleet.islands
        versions = [shutil.copytree(version, fleet.root / f"v{i}") for i, version in enumerate(VERSIONS)]
        for version in versions:
            (version / "README.md").write_text("A model.")
        (base / "LICENSE").write_text("Free.")
        for path in (*base.iterdir(), base):
            path.chmod(0o555)
        before = fingerprint_of_tree(base)
        host.set("serve", checkpoint=str(base))
        fleet.start_mesh()
        engine = fleet.engines[host.name] = DemoEngine(host, base, opaque="model.layers.0.self_attn.q_proj.weight")
        fleet.at_end.callback(base.chmod, 0o755)
        fleet.publish(versions[0])
        fleet.wait("the base is known", 60, lambda: host.must_status()["base"]["state"] == "used")
        engine.start()
        fleet.wait_served(0)
        for number in (1, 2, 3):
            fleet.publish(versions[number])
            fleet.wait_served(number)
            fleet.prove(number)
        assert fingerprint_of_tree(base) == before
        assert not any(o["tx_bytes"] for o in fleet.trainer.objects(POLICY) if o["kind"] == "anchor")


if __name__ == "__main__":
    main(lambda: apart(the_cache_is_searched_without_an_option, a_base_is_named_or_refused_with_a_reason,
                       an_engine_that_an_anchor_has_repaired_is_not_restarted_for_its_base,
                       an_engine_reloads_from_a_base_that_is_read_only))
