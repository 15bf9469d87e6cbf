#!/usr/bin/env python3
"""vLLM and SGLang serve a small model behind a gate: their routes answer with stamps, streams end as they should, and what one
version has cached serves no other. Their replies through a pool equal their own. `make check-engines`."""

from __future__ import annotations

import json
import tempfile
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import replies
import zoo
from engines import ENGINES, Setup
from served import Served, end_on_signals

from harness import RUN, Fleet, Gate

ARGUMENTS = {"vllm": ("--enable-prompt-tokens-details", "--enable-prefix-caching", "--enable-scale-out"),
             "sglang": ("--enable-cache-report",)}
PROMPT = " ".join(f"t{i}" for i in range(5, 180))
CHAT = [{"role": "user", "content": PROMPT}]


class Through:
    """A gate before the engine, at version 1."""

    def __init__(self, engine: Served, kind: str, logs: Path) -> None:
        self.gate = Gate(logs, int(engine.url.rsplit(":", 1)[1]), "--kind", kind)
        self.version = 1

    def serves(self, version: int) -> None:
        self.gate.tell(f"serves {RUN} {version}")
        self.version = version

    def open(self, route: str, **body: Any) -> Any:
        request = urllib.request.Request(f"http://127.0.0.1:{self.gate.port}{route}", json.dumps({"model": "m", **body}).encode(),
                                         {"Content-Type": "application/json"})
        return urllib.request.urlopen(request, timeout=120)

    def ask(self, route: str, **body: Any) -> Any:
        with self.open(route, **body) as reply:
            said = json.load(reply)
        assert (said["weight_version_start"], said["weight_version_end"]) == (self.version, self.version), said
        return said

    def cached(self, route: str, **body: Any) -> int:
        """How much of PROMPT the engine did not compute."""
        said = self.ask(route, max_tokens=3, temperature=0, **body)
        return int(said["usage"]["prompt_tokens_details"]["cached_tokens"])


def routes(t: Through) -> None:
    for route, body in (("/v1/completions", {"prompt": PROMPT}), ("/v1/chat/completions", {"messages": CHAT}),
                        ("/v1/messages", {"messages": CHAT}), ("/v1/responses", {"input": PROMPT, "max_output_tokens": 16})):
        t.ask(route, weight_version={"exact_version": 1, "single": True}, **{"max_tokens": 3, **body})
    for route in ("/pause", "/flush_cache", "/update_weights_from_disk", "/collective_rpc"):
        try:
            t.open(route)
            raise AssertionError(f"{route} is open")
        except urllib.error.HTTPError as error:
            assert error.code == 403
    with t.open("/v1/chat/completions", messages=CHAT, max_tokens=3, stream=True) as reply:
        *_, stamp, done, rest = reply.read().decode().split("\n\n")
    assert (stamp, done, rest) == (f": policy-version run={RUN} start=1 end=1", "data: [DONE]", ""), (stamp, done, rest)


def caches(t: Through) -> None:
    """What one version has computed of a prompt is found by its own requests alone, and by a client's with the same name."""
    for version in (2, 3):
        t.serves(version)
        for own in ({}, {"cache_salt": "me", "extra_key": "me"}):
            assert t.cached("/v1/completions", prompt=PROMPT, **own) == 0
            assert t.cached("/v1/completions", prompt=PROMPT, **own) > 100
            assert t.cached("/v1/chat/completions", messages=CHAT, **own) > 100


def behind_pool(kind: str, port: int) -> None:
    """The engine has no plugin, so a scripted one takes the island's weights, and the real one its requests."""
    with Fleet(policies=["p"]) as fleet:
        fleet.add_pool()
        fleet.add_gated("island", kind=kind).set("gate", engine=f"127.0.0.1:{port}")
        fleet.start_pool()
        replies.compare(kind, "m", ("127.0.0.1", port), ("127.0.0.1", fleet.port))


def main() -> None:
    end_on_signals()
    with tempfile.TemporaryDirectory() as work:
        folder = zoo.versions("qwen3", Path(work))[0]
        for kind, server in ENGINES.items():
            # vLLM has the routes that the gate must keep closed only in its development mode.
            setup = Setup(("--served-model-name", "m", *ARGUMENTS[kind]))
            with server(folder, setup, env={"VLLM_SERVER_DEV_MODE": "1"}) as engine:
                t = Through(engine, kind, Path(work))
                try:
                    routes(t)
                    caches(t)
                finally:
                    t.gate.stop()
                behind_pool(kind, int(engine.url.rsplit(":", 1)[1]))
            print(f"ok: {kind}", flush=True)


if __name__ == "__main__":
    main()
