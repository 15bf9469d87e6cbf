#!/usr/bin/env python3
"""The opening of the README, from an installed wheel: three commands and the training snippet bring real steps into real engines.

The commands and the snippet are read from the README, and get no other arguments. Only the pool's port differs.
Each version must give other log probabilities than the one before, and
the last must give, bit for bit, those of a stock engine that has loaded the trainer's own save. On the way the engine is killed
once. In the end another host joins with an empty disk, and its first replies must be the same. `make check-three-commands` runs it.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import signal
import subprocess
import sysconfig
import tempfile
import textwrap
import venv
from pathlib import Path

from engines import ENGINES, CompiledVllm, Engine, Setup
from served import OFFLINE, TOP, end_on_signals, until
from test_real_model import REQUESTS, scores
from harness import Asked, User, free_port
from harness.serving import set_rate

README = (TOP / "README").read_text()
SETUP = Setup()
SMALL_HOST = """
import os, psutil
os.environ["VLLM_CPU_KVCACHE_SPACE"] = "1"
psutil.virtual_memory = lambda real=psutil.virtual_memory: real()._replace(available=3 << 30)
"""
"""On a CPU, the engines would otherwise take nearly all of the host's memory for their KV caches."""
QUESTIONS = [request | {"model": "my-model"} for request in REQUESTS]
DRIVER = """
import contextlib, copy, sys
import godwit

plain = godwit.Publisher.version

@contextlib.contextmanager
def version(self):
    print("published", self.newest, flush=True)
    input()
    with plain(self) as v:
        yield v

godwit.Publisher.version = version
exec(open(sys.argv[1]).read())
from transformers import AutoTokenizer
model.to(torch.bfloat16).save_pretrained(sys.argv[2])
AutoTokenizer.from_pretrained(name).save_pretrained(sys.argv[2])
print("published", publisher.newest, flush=True)
"""
"""Runs the snippet unchanged, but holds it before each step's publication, and saves the model in the end."""


def build_wheel(work: Path) -> Path:
    venv.create(work / "builder", with_pip=True)
    subprocess.run([work / "builder/bin/pip", "wheel", "--quiet", "--no-deps", "-w", work, TOP / "contrib/python"], check=True)
    return next(work.glob("godwit-*.whl"))


def install(wheel: Path, directory: Path) -> Path:
    """Makes an environment that has the wheel, and sees the engines of this one."""
    venv.create(directory, with_pip=True)
    subprocess.run([directory / "bin/pip", "install", "--quiet", "--no-deps", "--disable-pip-version-check", wheel], check=True,
                   env=os.environ | {"PYTHONPATH": ""})
    (next(directory.glob("lib/*/site-packages")) / "engines.pth").write_text(
        f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    return directory / "bin"


def answers(gate: int, version: int) -> list[dict]:
    replies = [Asked(gate, json.dumps(question).encode(), f"exact={version}, wait=60s", timeout=300).reply() for question in QUESTIONS]
    assert all(reply.status == 200 and reply.stamp() == (version, version) for reply in replies), replies
    return [scores(reply.json()) for reply in replies]


def gate_after(starts: int, serve: subprocess.Popen, log: Path) -> int:
    def ports() -> list[str]:
        return re.findall(r"serving my-model at http://127.0.0.1:(\d+)", log.read_text(errors="replace"))

    until("the engine", lambda: serve.poll() is not None or len(ports()) >= starts, 900)
    assert serve.poll() is None, log.read_text(errors="replace")[-6000:]
    return int(ports()[-1])


def start_hosts(user: User, pool: int) -> tuple[str, list[str]]:
    """Runs the README's two commands `up`, with that port for the pool. Returns the token, and the command that serves."""
    lines = re.findall(r"\w+\$ +godwit (.*)", README.replace("--pool 8000", f"--pool {pool}"))
    up_trainer, up_island, serve = (shlex.split(line, comments=True) for line in lines)
    token = re.search(r"--join (\S+)", user.run(*(word.replace("HOST", "127.0.0.1") for word in up_trainer)))[1]
    user.run(*(word.replace("TOKEN-FILE", token) for word in up_island))
    return token, serve


def first_request(user: User, pool: int) -> None:
    commands = re.search(r"^    godwit wait .*?\n(?=\n)", README, re.S | re.M)[0].replace(":8000/", f":{pool}/")
    env = user.env | {"PATH": f"{user.godwit.parent}:{user.env['PATH']}", "no_proxy": "127.0.0.1"}
    output = subprocess.check_output(["sh", "-ec", commands], env=env, text=True)
    reply = json.loads(output[output.index("{"):])
    assert reply["choices"][0]["text"] and (reply["weight_version_start"], reply["weight_version_end"]) == (3, 3), reply
    print(output, flush=True)


def join_late(user: User, token: str, kind: type[Engine], version: int) -> list[dict]:
    """Returns the first answers of a new host, whose engine must have started on that version without a checkpoint on disk."""
    home, log = user.home / ".local/state/godwit/late", user.home / "late.log"
    set_rate(user, "10M")  # At full speed, the anchor could be unpacked before `godwit serve` has come.
    user.run("up", "--join", token, "--region", "late", "--name", "late")
    first = answers(gate_after(1, user.start(log, "serve", "--name", "late", kind.name), log), version)
    events = (home / "godwitd.log").read_text()
    assert f'version={version} source="an anchor"' in events and "event=commit_done" not in events, events
    assert not (home / "state/checkpoints/my-model/CURRENT").exists() and "has ended" not in log.read_text(errors="replace")
    print(f"{kind.title} has joined with an empty disk, and serves version {version}", flush=True)
    return first


def follow(kind: type[Engine], programs: Path, saved: Path) -> list[dict]:
    """Returns the answers of the last version."""
    snippet = textwrap.dedent(re.search(r"^    import godwit.*?\n(?=\n\S)", README, re.S | re.M)[0])
    (site := saved.with_name("site")).mkdir(exist_ok=True)
    (site / "sitecustomize.py").write_text(SMALL_HOST)
    with User(programs / "godwit", OFFLINE | kind.base_environment() | {"PYTHONPATH": kind.python_path(site)}) as user:
        del user.env["GODWIT_LIBRARY"]
        token, serve_words = start_hosts(user, pool := free_port())
        log = user.home / "serve.log"
        serve = user.start(log, *(word.replace("vllm", kind.name) for word in serve_words))

        (user.home / "snippet.py").write_text(snippet)
        online = user.env | {"HF_HUB_OFFLINE": "0", "HF_HOME": os.environ.get("HF_HOME", str(Path.home() / ".cache/huggingface"))}
        seen: list[list[dict]] = []
        with subprocess.Popen([programs / "python", "-c", DRIVER, "snippet.py", saved], env=online, cwd=user.home, text=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE) as trainer:
            for version in range(4):
                assert trainer.stdout.readline() == f"published {version}\n"
                now = answers(gate_after(1, serve, log), version)
                assert now not in seen, f"version {version} answers as an earlier one"
                seen.append(now)
                print(f"{kind.title} serves version {version}", flush=True)
                if version == 1:
                    os.kill(int(Path(f"/proc/{serve.pid}/task/{serve.pid}/children").read_text().split()[-1]), signal.SIGKILL)
                    assert answers(gate_after(2, serve, log), version) == now
                    print(f"{kind.title} was killed, and serves version {version} again", flush=True)
                if version < 3:
                    print(file=trainer.stdin, flush=True)
        assert trainer.returncode == 0
        first_request(user, pool)
        print(user.run("health"), end="")
        serve.terminate()
        serve.wait()
        assert join_late(user, token, kind, 3) == seen[-1]
        return seen[-1]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    parser.add_argument("--engine", choices=ENGINES, action="append", help="run only this engine")
    options = parser.parse_args()
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-three-") as work:
        programs, saved = install(options.wheel or build_wheel(Path(work)), Path(work, "venv")), Path(work, "saved")
        for kind in ((ENGINES | {"vllm": CompiledVllm})[name] for name in options.engine or ENGINES):
            served = follow(kind, programs, saved)
            with kind(saved, Setup(("--served-model-name", "my-model"))) as stock:
                assert served == [scores(stock.ask("/v1/completions", **question)) for question in QUESTIONS]
            print(f"ok: {kind.title} equals a fresh load of the trainer's own save", flush=True)


if __name__ == "__main__":
    main()
