#!/usr/bin/env python3
"""What a real engine under `godwit serve` keeps to itself and tells its pool: `test_serve.py [vllm|sglang]...`.

Its port refuses other users, and a generation that is continued ends at the limit that only the engine knows. It needs root, in
order to be another user.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import zoo
from engines import ENGINES, Engine, Setup, write_distribution
from served import BUILD, OFFLINE, PATHS, end_on_signals, free_port
from test_handover import FORK, PATIENCE, Generation, configure, send, until
from harness import Request, User

LIMIT, STRANGER = 200, 65533
DEFAULTS = {"vllm": ("--enable-scale-out", "--override-generation-config", json.dumps({"max_new_tokens": LIMIT, "top_k": 50})),
            "sglang": ("--preferred-sampling-params", json.dumps({"max_new_tokens": LIMIT, "top_k": 50}))}
CONTROL = {"vllm": "/resume", "sglang": "/freeze_gc"}  # Neither needs a key.


class Unlimited(Generation):
    """It leaves the limit to the engine. vLLM's completion route has a limit of its own, which the engine's lowers."""

    def body(self) -> dict:
        body = super().body()
        for name in "max_tokens", "max_new_tokens":
            body.get("sampling_params", {}).pop(name, None)
        return body


def status_as(uid: int, port: int, path: str, *options: str) -> int:
    return int(subprocess.run(["curl", "--noproxy", "*", "-so", "/dev/null", "-w", "%{http_code}", *options,
                               f"http://127.0.0.1:{port}{path}"], user=uid, capture_output=True, check=True).stdout)


def check_port(kind: type[Engine], port: int) -> None:
    post = ("-H", "Content-Type: application/json", "-d", "{}")
    assert status_as(0, port, CONTROL[kind.name], *post) == status_as(STRANGER, port, "/health") == 200
    for more in (), ("-H", "X-Forwarded-For: 192.0.2.1"):
        assert status_as(STRANGER, port, CONTROL[kind.name], *post, *more) == status_as(STRANGER, port, "/v1/models", *more) == 403


def check_limit(kind: type[Engine], user: User, pool: tuple[str, int]) -> None:
    routes = ["/v1/completions", "/inference/v1/generate"] if kind.name == "vllm" else ["/generate"]
    batch = [Unlimited(route, [5, 60, 700], False, is_streamed) for route in routes for is_streamed in (False, True)]
    sockets = user.home / ".local/state/godwit/island/run"
    with ThreadPoolExecutor(len(batch)) as threads:
        runs = [threads.submit(generation.run, pool) for generation in batch]
        until("the streams have begun",
              lambda: any(run.done() for run in runs) or all(len(one.tokens) > 5 for one in batch if one.is_streamed))
        user.run("drain", "--run", sockets, "--hand-over", "--timeout", "0", code=None)
        user.run("drain", "--run", sockets, "--undo")
    for run, generation in zip(runs, batch, strict=True):
        run.result()
        assert len(generation.tokens) == LIMIT and generation.ends == ["length"], generation
    assert all(len(one.parts) == 2 for one in batch if one.is_streamed), [one.parts for one in batch]
    print(f"  ok: parts of {[[part['tokens'] for part in one.parts] for one in batch]} tokens", flush=True)


def check_reports(kind: type[Engine], port: int) -> None:
    def report(path: str, **body: object) -> object:
        request = Request(("127.0.0.1", port), path, body, Content_Type="application/json", Policy_Report_Defaults="true")
        request.http.sock.settimeout(PATIENCE)
        reply = request.reply()
        assert reply.status == 200, reply
        return json.loads(reply.headers["policy-defaults"])

    if kind.name == "vllm":
        assert report("/v1/completions", prompt=[5], max_tokens=2) == {"limit": 2, "sampling": {"top_k": 50}}
        assert report("/v1/completions", prompt=[5], max_tokens=2, top_k=3, stream=True) == {"limit": 2, "sampling": {}}
        return
    assert report("/generate", text="t5", sampling_params={"max_new_tokens": 2}) == {"limit": 2, "sampling": {"top_k": 50}}
    # The context ends before the default limit, and SGLang would refuse a continuation that asked for the rest of that.
    length = send(("127.0.0.1", port), "/server_info").reply().json()["max_req_input_len"] - 2
    for prompt in {"input_ids": [5] * length}, {"text": " ".join(["t5"] * length)}:
        assert report("/generate", **prompt, stream=True, sampling_params={"top_k": 3}) == {"limit": "none", "sampling": {}}


def check(kind: type[Engine], work: Path) -> None:
    env = OFFLINE | kind.base_environment(work) | {"GODWIT_PYTHON": sys.executable, "VLLM_SERVER_DEV_MODE": "1"}
    with User(BUILD / "tools/godwit", env) as user:
        pool, port, log = ("127.0.0.1", free_port()), free_port(), user.home / "serve.log"
        token = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1", "--pool", pool[1])["token"]
        configure(user, "trainer", "pool", f"wait = {PATIENCE}s")
        user.run("up", "--name", "trainer")
        user.run("seed", "publish", zoo.versions("qwen3", work)[0])
        user.run("up", "--join", token, "--name", "island")
        words = kind.command(Path("MODEL"), Setup(DEFAULTS[kind.name]), None)
        serve = user.start(log, "serve", "--name", "island", "--gate", free_port(), kind.name, "--host", "127.0.0.1", "--port", port,
                           *words[words.index("MODEL") + 1:], *["--enforce-eager"] * (kind.name == "vllm"))
        until("the engine serves", lambda: serve.poll() is not None or "godwit: serving" in log.read_text(errors="replace"))
        output = log.read_text(errors="replace")
        assert serve.poll() is None and "Failed to apply hooks" not in output and "can read this user's keys" not in output
        check_port(kind, port)
        check_limit(kind, user, pool)
        check_reports(kind, port)
    print(f"ok: {kind.title} refuses other users, and its continued generations keep its limit", flush=True)


def main() -> None:
    if os.geteuid():
        sys.exit("This test calls the engine as another user, so it must run as root.")
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-serve-") as work:
        project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
        write_distribution(Path(work), project["name"], project["version"], project["entry-points"])
        Path(work, "sitecustomize.py").write_text(FORK)
        for name in sys.argv[1:] or ENGINES:
            check(ENGINES[name], Path(work))


if __name__ == "__main__":
    main()
