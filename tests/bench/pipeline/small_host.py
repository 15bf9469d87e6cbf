"""Measures the disk that a serving host takes with and without a base, and the time from `godwit up --base` to serving."""
import json
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import report
from model import DENSITY, PATIENCE, Model, must_run
from harness import User, check, wait_for
from small_disks import peak_of


def drift(folder: Path, step: int) -> None:
    """Changes other weights at each step, so that no version equals the base."""
    for shard in folder.glob("*.safetensors"):
        with shard.open("rb") as file:
            header = 8 + int.from_bytes(file.read(8), "little")
        np.memmap(shard, np.uint16, offset=header)[step::round(1 / DENSITY)] ^= 1


@contextmanager
def engine(model: Model, checkpoint: Path, sockets: Path, listen: Path) -> Iterator[None]:
    argv = [model.tools.engine, "--checkpoint", checkpoint.resolve(), "--socket", sockets / "godwitd.sock", "--listen", listen]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def digest_of(listen: Path) -> str:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(listen))
        connection.sendall(b"gen 0\n")
        return str(json.loads(connection.makefile().readline())["digest"])


def await_version(user: User, host: dict, version: int) -> None:
    wait_for(f"{host['name']} serves version {version}", PATIENCE,
             lambda: user.json("status", "--run", host["run"])["engine"]["served"] == version, [], 0.04)


def follow_without_base(user: User, token: str, model: Model, steps: int) -> int:
    """Publishes the run, and returns the peak of a host whose directory is updated every other step."""
    host = user.json("up", "--join", token, "--region", "us", "--name", "without")
    config, current = Path(host["config"]), Path(host["state"], "checkpoints/bench/CURRENT")
    config.write_text(config.read_text().replace("[serve]", "[serve]\ndisk_every = 2") + f"[limits]\nspace = {2 * model.bytes}\n")
    user.run("up", "--name", "without")
    work = Path(shutil.copytree(model.folder(0), model.root / "drifting"))
    with peak_of(Path(host["state"])) as peak:
        user.run("seed", "publish", model.folder(0))
        wait_for("the first checkpoint", PATIENCE, current.exists, [])
        with engine(model, current, Path(host["run"]), user.home / "without.engine"):
            await_version(user, host, 0)
            for step in range(1, steps + 1):
                drift(work, step)
                user.run("seed", "publish", work)
                await_version(user, host, step)
            wait_for("the directory follows", PATIENCE,
                     lambda: steps < 2 or (current.exists() and not current.resolve().name.startswith("0-")), [])
    user.run("down", "--name", "without")
    shutil.rmtree(host["state"])
    return peak[0]


def time_load_and_fingerprint(model: Model, home: Path) -> tuple[float, float]:
    """An engine has loaded its checkpoint when it connects to the daemon's socket."""
    model.warm(0)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as daemon:
        daemon.bind(str(home / "godwitd.sock"))
        daemon.listen()
        daemon.settimeout(PATIENCE)
        began = time.monotonic()
        with engine(model, model.folder(0), home, home / "alone.engine"), daemon.accept()[0]:
            load = time.monotonic() - began
    (home / "godwitd.sock").unlink()
    began = time.monotonic()
    must_run(model.tools.godwit, "fingerprint", model.folder(0))
    return load, time.monotonic() - began


def time_to_serving(user: User, token: str, model: Model, name: str, newest: tuple[int, str]) -> float:
    """Starts a host with the base. `newest` is the version that it must serve, and the digest of its weights."""
    began = time.monotonic()
    host = user.json("up", "--join", token, "--region", name, "--name", name, "--base", model.folder(0))
    up = time.monotonic() - began
    with engine(model, model.folder(0), Path(host["run"]), user.home / f"{name}.engine"):
        await_version(user, host, newest[0])
        took = time.monotonic() - began
        check(digest_of(user.home / f"{name}.engine") == newest[1], "the host with the base serves wrong weights")
    print(f"up took {up:.2f} s, and version {newest[0]} was served after {took:.2f} s.")
    return took


def measure(model: Model, size: report.Size, steps: int) -> None:
    with User(Path(model.tools.godwit)) as user:
        token = user.json("up", "--publish", "bench", "--advertise", "127.0.0.1")["token"]
        without = follow_without_base(user, token, model, steps)
        expected = json.loads(must_run(model.tools.engine, "--checkpoint", model.root / "drifting", "--digest"))["digest"]
        shutil.rmtree(model.root / "drifting")
        load, fingerprint = time_load_and_fingerprint(model, user.home)
        with peak_of(user.home / ".local/state/godwit/with/state") as peak:
            took = time_to_serving(user, token, model, "with", (steps, expected))
    print(f"Loading the base takes {load:.2f} s, and fingerprinting it {fingerprint:.2f} s.")
    report.result("base.up_to_serving", took / (load + fingerprint), "of_load_and_fingerprint", size=size)
    report.result("disk.with_base", peak[0] / model.bytes, "models", size=size)
    report.result("disk.without_base", without / model.bytes, "models", size=size)
