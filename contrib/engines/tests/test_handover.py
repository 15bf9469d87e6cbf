#!/usr/bin/env python3
"""Generations outlive their islands, with real engines behind a pool: `test_handover.py [vllm|sglang]...`.

The first island is killed in the middle of streamed generations, and the second gets SIGTERM during unstreamed ones. Each
time a new version is published before another island may continue them, so the parts of a reply have different versions.
Every reply must be whole, and its log probabilities must be those that a prefill gives under the stamped versions.
"""

from __future__ import annotations

import json
import math
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean

import zoo
from engines import ENGINES, Engine, Setup, write_distribution
from served import BUILD, OFFLINE, PATHS, end_on_signals, free_port
from harness import Request, User

TOKENS, BEGUN, PATIENCE = 240, 12, 1800
ROUTES = {"vllm": ["/v1/completions", "/inference/v1/generate", "/v1/completions"], "sglang": ["/generate"] * 3}
"""One request for each. The last has its prompt as text. An engine runs four at once."""
FORK = """
# With this an engine imports its modules once instead of three times.
import multiprocessing.context, sys
multiprocessing.context._concrete_contexts["spawn"] = multiprocessing.context._concrete_contexts["fork"]
if "sglang.launch_server" in sys.orig_argv:
    import sglang.srt.managers.scheduler  # Plugins are now loaded only once, and Godwit's looks for this module.
"""


@dataclass
class Generation:
    route: str
    prompt: list[int]
    as_text: bool
    is_streamed: bool
    tokens: list[int] = field(default_factory=list)
    scores: list[float] = field(default_factory=list)
    text: str = ""
    parts: list[dict] = field(default_factory=list)
    ends: list[str] = field(default_factory=list)
    usage: dict = field(default_factory=dict)

    def body(self) -> dict:
        prompt = " ".join(f"t{token}" for token in self.prompt) if self.as_text else self.prompt
        sampling, stream = {"temperature": 1, "ignore_eos": True}, {"stream": self.is_streamed}
        if self.route == "/generate":
            return stream | {"text" if self.as_text else "input_ids": prompt, "return_logprob": True,
                             "sampling_params": sampling | {"max_new_tokens": TOKENS}}
        sampling |= {"max_tokens": TOKENS, "logprobs": 0}
        stream |= {"model": "tiny"} | ({"stream_options": {"include_usage": True}} if self.is_streamed else {})
        if self.route == "/v1/completions":
            return stream | sampling | {"prompt": prompt, "return_token_ids": True}
        return stream | {"token_ids": prompt, "sampling_params": sampling}

    def take(self, doc: dict) -> None:
        assert "error" not in doc, doc
        self.parts = doc.get("weight_version_parts", self.parts)
        if meta := doc.get("meta_info"):  # Each of SGLang's events repeats all that came before.
            assert doc["output_ids"][:len(self.tokens)] == self.tokens and doc["text"].startswith(self.text), doc
            assert [row[1] for row in meta["output_token_logprobs"]] == doc["output_ids"], doc
            self.tokens, self.text, self.usage = doc["output_ids"], doc["text"], meta
            self.scores = [row[0] for row in meta["output_token_logprobs"]]
            self.ends += [meta["finish_reason"]["type"]] if meta["finish_reason"] else []
            return
        self.usage = doc.get("usage") or self.usage
        for choice in doc["choices"]:
            scores = choice.get("logprobs") or {}
            self.tokens += choice["token_ids"] or []
            self.scores += scores.get("token_logprobs") or [row["logprob"] for row in scores.get("content") or []]
            self.text += choice.get("text", "")
            self.ends += [choice["finish_reason"]] if choice["finish_reason"] else []

    def run(self, address: tuple[str, int]) -> None:
        reply = send(address, self.route, self.body()).http.getresponse()
        assert reply.status == 200, reply.read()
        if not self.is_streamed:
            self.take(json.load(reply))
            return
        lines = []
        for line in filter(None, (line.decode().strip() for line in reply)):
            lines.append(line)
            if line.startswith("data: {"):
                self.take(json.loads(line.removeprefix("data: ")))
            elif line.startswith(": policy-version-parts "):
                self.parts = json.loads(line.split(maxsplit=2)[2])
        assert lines[-1] == "data: [DONE]" and lines.count(lines[-1]) == 1, lines[-3:]

    def check_whole(self) -> None:
        assert len(self.tokens) == len(self.scores) == TOKENS and self.ends == ["length"], self
        assert (self.usage["prompt_tokens"], self.usage["completion_tokens"]) == (len(self.prompt), TOKENS), self
        if self.route != "/inference/v1/generate":  # The first three tokens are special, and have no text.
            assert self.text.split() == [f"t{token}" for token in self.tokens if token > 2], self


def until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < end, f"waited in vain for this: {what}"
        time.sleep(0.1)


def send(address: tuple[str, int], path: str, body: dict | None = None) -> Request:
    request = Request(address, path, body, Content_Type="application/json")
    request.http.sock.settimeout(PATIENCE)
    return request


def descendants(pid: int) -> list[int]:
    children = [int(word) for file in Path(f"/proc/{pid}/task").glob("*/children") for word in file.read_text().split()]
    return [pid, *(other for child in children for other in descendants(child))]


class Island:
    def __init__(self, user: User, name: str, token: str, kind: type[Engine]) -> None:
        self.user, self.name, self.log, self.gate = user, name, user.home / f"{name}.log", ("127.0.0.1", free_port())
        user.run("up", "--join", token, "--name", name)
        self.sockets = (user.home / f".local/state/godwit/{name}/run").resolve()
        configure(user, name, "host", "stop_wait = 0s")
        words = kind.command(Path("MODEL"), Setup(("--enable-scale-out",) * (kind.name == "vllm")), None)
        self.serve = user.start(self.log, "serve", "--name", name, "--gate", self.gate[1], kind.name, "--port", free_port(),
                                *words[words.index("MODEL") + 1:])

    def has_started(self) -> bool:
        assert self.serve.poll() is None, f"the engine of {self.name} has ended"
        return "godwit: serving" in self.log.read_text(errors="replace")

    def drain(self, *options: str) -> None:
        self.user.run("drain", "--run", self.sockets, *options)

    def kill(self) -> None:
        """Opening the gate has restarted the daemon, so it is a child of `godwit serve`, as the engine is."""
        for pid in descendants(self.serve.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def configure(user: User, name: str, section: str, line: str) -> None:
    file = user.home / f".config/godwit/{name}.conf"
    file.write_text(file.read_text().replace(f"[{section}]\n", f"[{section}]\n{line}\n"))


class Story:
    def __init__(self, kind: type[Engine], user: User, checkpoints: list[Path]) -> None:
        self.kind, self.user, self.checkpoints, self.version = kind, user, checkpoints, 0
        self.pool, self.threads = ("127.0.0.1", free_port()), ThreadPoolExecutor(4)
        token = user.json("up", "--publish", "tiny", "--pool", self.pool[1])["token"]
        configure(user, "trainer", "pool", f"wait = {PATIENCE}s")
        user.run("up", "--name", "trainer")
        user.run("seed", "publish", checkpoints[0])
        self.islands = [Island(user, name, token, kind) for name in ("killed", "told", "last")]
        until("the engines", lambda: all(island.has_started() for island in self.islands))
        for island in self.islands[1:]:
            island.drain()
        self.await_metric("ready_islands", 1)

    def await_metric(self, name: str, value: int) -> None:
        def holds() -> bool:
            return bool(re.search(rf"^godwit_pool_{name}\S* {value}$", send(self.pool, "/metrics").reply().body.decode(), re.M))

        until(f"the pool's {name} is {value}", holds)

    def publish(self, checkpoint: Path, island: Island) -> None:
        self.version += 1
        self.user.run("seed", "publish", checkpoint, "--run", self.user.home / ".local/state/godwit/trainer/run")
        until(f"{island.name} serves version {self.version}",
              lambda: self.user.json("status", "--run", island.sockets)["engine"]["served"] == self.version)

    def batch(self, is_streamed: bool) -> list[Generation]:
        routes = ROUTES[self.kind.name]
        return [Generation(route, [5 + i, 60, 700, 81], i == len(routes) - 1, is_streamed) for i, route in enumerate(routes)]

    def interrupt(self, batch: list[Generation], old: Island, new: Island, end: Callable[[], None]) -> None:
        """A stream that begins last, and bypasses the pool, shows that unstreamed generations are under way."""
        runs = [self.threads.submit(generation.run, self.pool) for generation in batch]
        self.await_metric("in_flight", len(batch))
        watched = batch if batch[0].is_streamed else self.batch(True)[:1]
        if watched is not batch:
            self.threads.submit(watched[0].run, old.gate)
        until("the generations have begun",
              lambda: any(run.done() for run in runs) or all(len(one.tokens) >= BEGUN for one in watched))
        end()
        until("the generations wait at the pool", lambda: any(run.done() for run in runs) or
              send(self.pool, "/v1/loads").reply().json()["loads"][0]["num_waiting_reqs"] == len(batch))
        self.publish(self.checkpoints[self.version + 1], new)
        new.drain("--undo")
        for run, generation in zip(runs, batch, strict=True):
            run.result()
            generation.check_whole()
            first, second = generation.parts
            assert (first["island"], second["island"]) == (old.name, new.name), generation.parts
            assert 0 < first["tokens"] < first["tokens"] + second["tokens"] == TOKENS, generation.parts
            assert first["start"] == first["end"] == self.version - 1 and second["start"] == second["end"] == self.version
        print(f"  ok: {new.name} continued after {[generation.parts[0]['tokens'] for generation in batch]} tokens", flush=True)

    def prefill(self, generation: Generation) -> list[float]:
        """Returns the log probabilities of the generated tokens under the version that is served now."""
        tokens = generation.prompt + generation.tokens
        if self.kind.name == "sglang":
            doc = send(self.pool, "/generate", {"input_ids": tokens, "return_logprob": True, "logprob_start_len": 0,
                                                "sampling_params": {"max_new_tokens": 1}}).reply().json()
            return [row[0] for row in doc["meta_info"]["input_token_logprobs"][-TOKENS:]]
        doc = send(self.pool, "/v1/completions", {"model": "tiny", "prompt": tokens, "max_tokens": 1, "prompt_logprobs": 0})
        rows = doc.reply().json()["choices"][0]["prompt_logprobs"][-TOKENS:]
        return [row[str(token)]["logprob"] for row, token in zip(rows, generation.tokens, strict=True)]

    def compare(self, continued: list[Generation], last: Island) -> None:
        def difference(a: float, b: float) -> float:
            """On some processors only a few scores differ, each in its last bit, and two such counts cannot be compared."""
            assert math.isfinite(a) and math.isfinite(b), (a, b)
            return abs(a - b) if abs(a - b) > abs(a) * 2**-23 else 0

        plain = self.batch(True) + self.batch(False)
        list(self.threads.map(lambda generation: generation.run(self.pool), plain))
        plain.append(self.batch(False)[0])  # A batch of one may take other kernels.
        plain[-1].run(self.pool)
        own = [difference(a, b) for one in plain for a, b in zip(one.scores, self.prefill(one), strict=True)]
        recomputed = []
        for checkpoint in self.checkpoints:
            self.publish(checkpoint, last)
            send(self.pool, "/update_weight_version", {"new_version": str(self.version)}).reply()
            recomputed.append([self.prefill(generation) for generation in continued])
        stamped, other = [], []
        for i, generation in enumerate(continued):
            first, second = generation.parts
            for part, rest, places in (first, second, range(first["tokens"])), (second, first, range(first["tokens"], TOKENS)):
                for errors, version in (stamped, part["start"]), (other, rest["start"]):
                    errors.append([difference(generation.scores[at], recomputed[version][i][at]) for at in places])
        errors = [error for part in stamped for error in part]
        print(f"  mean and largest difference from a prefill: {fmean(errors):.4f} and {max(errors):.4f} under the stamped "
              f"versions, {fmean(own):.4f} and {max(own):.4f} without an interruption; "
              f"every part's mean is at least {min(map(fmean, other)):.4f} under the other version", flush=True)
        print(f"  tokens that differ at all: {sum(map(bool, errors))} of {len(errors)}, and {sum(map(bool, own))} of "
              f"{len(own)} without an interruption", flush=True)
        # Both are samples of rounding errors, so neither is reliably below the other.
        assert max(errors) <= 2 * max(own) and fmean(errors) <= 1.5 * fmean(own)
        assert all(fmean(wrong) > 2 * fmean(right) for wrong, right in zip(other, stamped, strict=True))

    def run(self) -> None:
        (killed, told, last), streamed, whole = self.islands, self.batch(True), self.batch(False)
        self.interrupt(streamed, killed, told, killed.kill)
        self.interrupt(whole, told, last, told.serve.terminate)
        assert told.serve.wait(PATIENCE) == 0
        self.compare(streamed + whole, last)


def check(kind: type[Engine], work: Path) -> None:
    env = OFFLINE | kind.base_environment(work) | {"GODWIT_PYTHON": sys.executable}
    with User(BUILD / "tools/godwit", env) as user:
        try:
            Story(kind, user, zoo.versions("qwen3", work)).run()
        except (AssertionError, OSError, subprocess.SubprocessError):
            for log in sorted(user.home.rglob("*.log")):
                print(f"--- {log}\n{log.read_text(errors='replace')[-3000:]}")
            raise
    print(f"ok: {kind.title}'s generations outlive their islands", flush=True)


def main() -> None:
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-handover-") as work:
        project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
        write_distribution(Path(work), project["name"], project["version"], project["entry-points"])
        Path(work, "sitecustomize.py").write_text(FORK)
        for name in sys.argv[1:] or ENGINES:
            check(ENGINES[name], Path(work))


if __name__ == "__main__":
    main()
