#!/usr/bin/env python3
"""A real engine survives a step of four minutes during an update, with default limits: `test_long_step.py [vllm|sglang]...`.

Before that, it is started on a model that it cannot load, and `health` must show its own error. `health` must have no
complaint about a slow first request, nor `doctor` about an engine that loads. The console must show no poll that succeeds."""

from __future__ import annotations

import json
import re
import shutil
import sys
import tempfile
import time
import tomllib
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import zoo
from engines import ENGINES, Setup, write_distribution
from served import BUILD, OFFLINE, PATHS, end_on_signals, free_port, until
from test_pool import Pool
from harness import User

STEP_S = 240
COMPILATION_S = 30
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def advice(user):
    return {check["code"] for check in user.json("doctor", code=None)["checks"] if check["area"] == "engines" and check["code"]}


def slow_first_request(user, pool, hold, trainer):
    hold.touch()
    request = pool.complete(40)
    until("the step has begun", hold.with_suffix(".reached").exists, 600)
    end = time.monotonic() + COMPILATION_S
    while time.monotonic() < end:
        assert "restart" not in (said := user.health(*trainer)), said
        time.sleep(1)
    hold.unlink()
    assert request.reply().status == 200
    hold.with_suffix(".reached").unlink()


def quiet_console(kind, pool, log):
    """The user's request is for a path that the gate polls too."""
    time.sleep(2)  # The last request's lines arrive.
    start = len(log.read_bytes())
    time.sleep(10)
    assert pool.ask("/v1/models").json()["data"][0]["id"] == "tiny"
    until("the user's request is logged", lambda: b"GET /v1/models" in log.read_bytes()[start:], 60)
    lines = [line for line in log.read_bytes()[start:].splitlines() if b" HTTP/1.1" in line or b"Prefill batch" in line]
    assert len(lines) == 1 and b'"POST /v1/completions' in log.read_bytes(), lines
    assert kind.name != "sglang" or b"Prefill batch" in log.read_bytes()
    engine = re.findall(r"(?:Uvicorn running|Starting vLLM .*server.*) on (http://\S+)", log.read_text(errors="replace"))[-1]
    with suppress(urllib.error.HTTPError):
        DIRECT.open(urllib.request.Request(f"{engine}/failing", headers={"User-Agent": "godwit-poll"}), timeout=60)
    until("a poll that fails is logged", lambda: b'"GET /failing HTTP/1.1" 404' in log.read_bytes(), 60)


def check(kind, work, versions):
    pool, words = Pool(free_port(), kind.name), kind.command(Path("MODEL"), Setup(), None)
    hold, options = work / f"hold-{kind.name}", work / f"{kind.name}.yaml"
    options.write_text("served-model-name: tiny\n")
    command = ("serve", "--gate", free_port(), kind.name, "--config", options, *words[words.index("MODEL") + 1:])
    env = OFFLINE | kind.base_environment(work) | {"GODWIT_PYTHON": sys.executable, "PROBE_LONG_STEP": str(hold)}
    with User(BUILD / "tools/godwit", env) as user:
        log, trainer = user.home / "serve.log", ("--run", user.home / ".local/state/godwit/trainer/run")
        user.run("up", "--join", user.json("up", "--publish", "policy", "--pool", pool.port, "--pool-root", work)["token"])
        try:
            broken = shutil.copytree(versions[0], user.home / "broken")
            config = json.loads((broken / "config.json").read_text())
            (broken / "config.json").write_text(json.dumps(config | {"hidden_act": "relu"}))
            user.run("seed", "publish", broken, "--run-name", "broken")
            assert user.start(log, *command).wait(1800) == 1
            for said in user.run("health", *trainer, code=4), user.run("wait", "--version", 0, "--timeout", 0, *trainer, code=5):
                assert "ValueError: Unsupported activation: relu" in said, said
            print(f"ok: `health` and `wait` show why {kind.title} has died", flush=True)

            user.run("seed", "publish", versions[0], "--run-name", "sound")
            log = user.home / "sound.log"
            serve = user.start(log, *command)
            until("the engine has begun to load", lambda: "engine_starting" in advice(user), 600)

            def is_ready():
                assert (codes := advice(user)) <= {"engine_starting"}, codes
                return serve.poll() is not None or pool.send("/health").reply().status == 200

            until("the pool is ready", is_ready, 1800)
            slow_first_request(user, pool, hold, trainer)
            quiet_console(kind, pool, log)
            first, started = pool.scores(0), len(log.read_bytes())
            hold.touch()
            request = pool.complete(40)
            until("the step has begun", hold.with_suffix(".reached").exists, 600)
            update = pool.send("/update_weights_from_disk", {"model_path": str(versions[1]), "weight_version": "1"})
            time.sleep(STEP_S)
            hold.unlink()
            reply = request.reply()
            assert reply.status == 200 and reply.json()["usage"]["completion_tokens"] == 40 and reply.stamp()[0] == 0, reply
            assert update.reply().status == 200 and pool.scores(1) != first
            pool.ask("/update_weights", {"weight_dir": str(versions[0])})
            assert pool.scores(2) == first
            assert f"starting {kind.name} again".encode() not in log.read_bytes()[started:]
        except Exception:
            print(log.read_text(errors="replace")[-8000:], user.run("health", *trainer, code=None))
            raise
    print(f"ok: {kind.title} has survived a step of {STEP_S} s during an update, and kept its request", flush=True)


def main():
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-long-step-") as directory, ThreadPoolExecutor() as threads:
        work, project = Path(directory), tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
        write_distribution(work, project["name"], project["version"], project["entry-points"])
        write_distribution(work, "long-step", "0", {group: {"long_step": "probe.long_step:register"}
                                                    for group in ("vllm.general_plugins", "sglang.srt.plugins")})
        versions = zoo.versions("qwen3", work)
        for run in [threads.submit(check, ENGINES[name], work, versions) for name in sys.argv[1:] or ENGINES]:
            run.result()


if __name__ == "__main__":
    main()
