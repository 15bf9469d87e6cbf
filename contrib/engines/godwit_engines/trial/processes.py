"""The trial's daemon and its engine. A step may take any time, and fails as soon as one of them ends or reports a fault."""

from __future__ import annotations

import json
import os
import random
import re
import socket
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from godwit.demo import DemoError

from .arguments import EXTRA, Arguments
from .verdict import Answer, Observation

T = TypeVar("T")

_POLL_S, _PROGRESS_S, _ROUNDS, _NEW_TOKENS = 0.25, 20, 3, 8
_OTHER_PROMPT, *_PROMPTS = (random.Random(length).sample(range(100, 1000), length) for length in (5, 9, 100))
_EXCEPTION = re.compile(r"(?:^|[])] )([\w.]*(?:Error|Exception): .*)")
"""The last line of a traceback, after any prefix of the log. The first one is usually the cause of the others."""
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def end_of(log: Path, lines: int) -> list[str]:
    with log.open("rb") as stream:
        stream.seek(max(0, log.stat().st_size - (1 << 20)))
        return [line for line in stream.read().decode(errors="replace").splitlines() if line.strip()][-lines:]


class Processes:
    """`directory` takes the logs, and `short` the sockets. `on_progress` is called every so often during a long step."""

    def __init__(self, godwit: str, directory: Path, short: Path, on_progress: Callable[[str], None]) -> None:
        self._godwit, self.directory, self.short, self._on_progress = godwit, directory, short, on_progress
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.status: dict[str, Any] = {}
        """The daemon's last answer to `godwit engine status`."""
        self.engine_answers = False

    def godwit(self, *words: object) -> str:
        done = subprocess.run([self._godwit, *map(str, words)], stdin=subprocess.DEVNULL, capture_output=True, errors="replace")
        if done.returncode:
            raise DemoError(done.stderr.strip())
        return done.stdout

    def start(self, name: str, command: list[str], environment: dict[str, str]) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                                  env={**os.environ, "TMPDIR": str(self.short), **environment})

    def start_daemon(self, model: Path) -> None:
        """A standalone daemon has only Unix sockets, and never writes a checkpoint."""
        places = (Path(self._godwit).parent / place for place in ("godwitd", "../sbin/godwitd", "../src/daemon/godwitd"))
        config = self.directory / "godwit.conf"
        config.write_text("[monitor]\nlisten =\n")
        self.start("daemon", [str(next(filter(Path.is_file, places), "godwitd")), "--config", str(config), "--base", str(model),
                              "--state", str(self.short / "state"), "--run", str(self.short / "run")], {})

    def check(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                lines = end_of(self.directory / f"{name}.log", 10000)
                errors = list(dict.fromkeys(found[1] for line in lines if (found := _EXCEPTION.search(line))))
                causes = "".join(f"\n    {line}" for line in errors[:4] or lines[-3:])
                raise DemoError(f"the {name} has ended with the status {process.returncode}, and its log says:{causes}")
        if "daemon" in self.running:
            with suppress(DemoError):  # It has no socket until it has read the model.
                self.status = json.loads(self.godwit("engine", "status", "--json", "--run", self.short / "run"))
            code = self.status.get("notice_code")
            if code == "engine_stopped" and self.status["notice"].startswith("Restart the engine once"):
                raise DemoError(f"{self.status['notice']} Run this command again, to try the slower route", 8)
            if code == "engine_stopped" or (code == "engine_not_following" and self.engine_answers):
                raise DemoError(f"{code}: {self.status['notice']}")
            if self.status.get("state") == "poisoned" or (self.status.get("last_error") and self.status["state"] != "serving"):
                raise DemoError(f"the daemon does not accept the engine's weights: {self.status['last_error']}", 6)

    def step(self, title: str, work: Callable[[], T]) -> T:
        print(f"{title} ...", flush=True)
        result: Future[T] = Future()

        def run() -> None:
            try:
                result.set_result(work())
            except Exception as error:
                result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        began = shown = time.monotonic()
        while True:
            is_done = wait([result], _POLL_S).done
            self.check()
            if is_done:
                return result.result()
            if time.monotonic() - shown > _PROGRESS_S:
                shown, logs = time.monotonic(), (self.directory / f"{name}.log" for name in list(self.running)[-1:])
                self._on_progress(f"  {shown - began:4.0f} s  {''.join(line for log in logs for line in end_of(log, 1))}")

    def wait_until(self, title: str, is_done: Callable[[], object]) -> None:
        def poll() -> None:
            while not is_done():
                time.sleep(_POLL_S)
        self.step(title, poll)


class Engine:
    """A server on a free loopback port. `settings` go to probe.py in its workers."""

    def __init__(self, processes: Processes, name: str, kind: str, arguments: Arguments, extra: dict[str, Any],
                 settings: dict[str, Any]) -> None:
        self._kind, self._key, self._sockets = kind, os.urandom(16).hex(), processes.short / name
        self._sockets.mkdir()
        while True:  # The port lies below those that the kernel hands out, as does the one that SGLang derives from it.
            with socket.socket() as free, suppress(OSError):
                free.bind(("127.0.0.1", port := random.randrange(18000, 22000)))
                break
        self._url = f"http://127.0.0.1:{port}"
        start = ["vllm.entrypoints.cli.main", "serve"] if kind == "vllm" else ["sglang.launch_server", "--model-path"]
        loader = ["--load-format", "godwit"] if kind == "vllm" and "socket" in extra else []
        processes.start(name, [sys.executable, "-m", *start, settings["model"], *arguments.words, *loader, EXTRA, json.dumps(extra),
                               "--host", "127.0.0.1", "--port", str(port), "--api-key", self._key],
                        {"GODWIT_TRY": json.dumps(settings | {"sockets": str(self._sockets)}), "PYTHONUNBUFFERED": "1"})

    def _request(self, route: str, replica: int = 0, **body: Any) -> Any:
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self._key}", "X-data-parallel-rank": str(replica)}
        request = urllib.request.Request(self._url + route, json.dumps(body).encode() if body else None, headers)
        try:
            with _DIRECT.open(request) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as error:
            raise DemoError(f"the engine answers {route} with {error.code}: {error.read(500).decode(errors='replace')}") from None

    def is_up(self) -> bool:
        with suppress(OSError):
            return bool(self._request("/v1/models"))
        return False

    def ask_workers(self, question: str) -> list[dict[str, Any]]:
        """All workers get the question before the first answer is read, so that they work side by side."""
        connections, answers = [], []
        for path in self._sockets.iterdir():
            connections.append(socket.socket(socket.AF_UNIX))
            connections[-1].connect(str(path))
            connections[-1].sendall(f"{question}\n".encode())
        for connection in connections:
            with connection, connection.makefile("rb") as stream:
                answers.append(json.load(stream))
            if "error" in answers[-1]:
                raise DemoError(f"a worker cannot describe its tensors: {answers[-1]['error']}")
        return sorted(answers, key=lambda answer: answer["rank"])

    def time_lost(self, version: int, update: Callable[[], object]) -> dict[str, float]:
        """Returns what an update to that version takes from serving in the slowest process, as probe.py has timed it."""
        (file := self._sockets.with_suffix(".times")).write_text("")
        update()
        lines: list[Any] = []
        while not any(reached == version for _, reached, _ in lines):
            time.sleep(_POLL_S)
            lines = [json.loads(line) for line in file.read_text().split("\n")[:-1]]
        sums = {key: defaultdict[int, float](float) for key in ("pause_ms", "preparation_ms")}
        for process, reached, ms in lines:
            sums["preparation_ms" if reached is None else "pause_ms"][process] += ms
        return {key: max(each.values(), default=0) for key, each in sums.items()}

    def _complete(self, prompt: list[int], replica: int) -> Answer:
        """Because the prompt's log probabilities are asked for, neither engine takes it from its prefix cache."""
        if self._kind == "sglang":
            reply = self._request("/generate", replica, input_ids=prompt, return_logprob=True, logprob_start_len=0,
                                  sampling_params={"temperature": 0, "max_new_tokens": _NEW_TOKENS, "ignore_eos": True},
                                  routed_dp_rank=replica)["meta_info"]
            return [(token, p) for p, token, _ in reply["input_token_logprobs"][1:] + reply["output_token_logprobs"]]
        reply = self._request("/v1/completions", replica, prompt=prompt, temperature=0, max_tokens=_NEW_TOKENS, ignore_eos=True,
                              echo=True, logprobs=1, return_tokens_as_token_ids=True)["choices"][0]["logprobs"]
        return [(int(token.rpartition(":")[2]), p) for token, p in zip(reply["tokens"], reply["token_logprobs"], strict=True)][1:]

    def observe(self) -> Observation:
        """A tensor counts as scratch if it is different after other requests."""
        def digests(workers: list[dict[str, Any]], key: str) -> dict[str, str]:
            return {f"{name} ({w['rank']})": digest for w in workers for name, digest in w[key].items()}

        replicas = sorted({worker["replica"] for worker in self.ask_workers("state")})
        for replica in replicas:
            self._complete(_OTHER_PROMPT, replica)
        earlier = digests(self.ask_workers("tensors"), "digests")
        rounds = [[self._complete(prompt, replica) for replica in replicas for prompt in _PROMPTS] for _ in range(_ROUNDS)]
        workers = self.ask_workers("tensors")
        now = digests(workers, "digests")
        scratch = {name for name, digest in now.items() if earlier.get(name, digest) != digest}
        return Observation(rounds, now, {f"{name} ({w['rank']})" for w in workers for name in w["parameters"]}, scratch,
                           digests(workers, "after_load"))
