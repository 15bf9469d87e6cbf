#!/usr/bin/python3
"""godwit_client against a real gate, with nothing but Python's own HTTP client."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), *(str(HERE.parents[1] / "tests" / d) for d in ("gate", "e2e"))]
sys.dont_write_bytecode = True
from godwit_client import Accept, Stamp, StampReader, again, pause  # noqa: E402
from harness import RUN, Gate, ScriptedEngine, tell  # noqa: E402


@contextmanager
def serving(*options: str) -> Iterator[tuple[ScriptedEngine, Gate]]:
    """A gate and its engine, at version 1 of which 2 is the next."""
    with tempfile.TemporaryDirectory(prefix="gw-client-") as work:
        engine = ScriptedEngine(Path(work), "--version", "1", "--kind", "vllm")
        gate = Gate(Path(work), engine.port, "--kind", "vllm", "--wait", "0", *options)
        try:
            gate.tell(f"newest {RUN} 2")
            yield engine, gate
        finally:
            gate.stop()
            engine.stop()


def commit(engine: ScriptedEngine, gate: Gate, after: float = 0) -> None:
    """Version 2, as the daemon would."""
    time.sleep(after)
    gate.tell(f"prepare {RUN} 2")
    gate.heard(f"READY {RUN} 2")
    engine.tell("version 2")
    gate.tell(f"serves {RUN} 2")


def complete(port: int, accept: Accept, by_header: bool = False, **more: Any) -> Any:
    """The reply, open."""
    words = {} if by_header else accept.body()
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/completions",
                                     json.dumps({"prompt": "x", "max_tokens": 2, **words, **more}).encode(),
                                     {"Content-Type": "application/json", **(accept.headers() if by_header else {})})
    return urllib.request.urlopen(request, timeout=20)


def words() -> None:
    accept = Accept(run="1f3a", min=3, max=5, max_lag=0, wait=1.5, single=True)
    assert accept.body() == {"weight_version": {"run": "1f3a", "min_version": 3, "max_version": 5, "max_lag": 0,
                                                "wait_ms": 1500, "single": True}}
    assert accept.headers() == dict.fromkeys(["Policy-Version-Accept", "X-Request-Id-Policy-Version-Accept"],
                                             "run=1f3a, min=3, max=5, max-lag=0, wait=1500ms, span=single")
    assert Accept().headers() == {} and Accept().body() == {"weight_version": {}}
    assert Stamp.of({"Content-Type": "x"}) is None
    stamp = Stamp(RUN, 4, 6, 4, 5)
    for good in (Accept(), Accept(run="1F3A", min=4, max=5, max_lag=2)):
        assert good.takes(stamp)
    for bad in (Accept(run="1f3b"), Accept(min=5), Accept(max=4), Accept(exact=4), Accept(max_lag=1), Accept(single=True)):
        assert not bad.takes(stamp)


def pauses() -> None:
    for _ in range(100):
        assert 2 <= (pause(409, {"Retry-After": "2"}, 0) or 0) <= 3
        assert 0.3 <= (pause(409, {"retry-after": "1", "Retry-After-Ms": "300"}, 5) or 0) <= 0.45
        assert 0.5 <= (pause(503, {}, 0) or 0) <= 0.75 and 20 <= (pause(429, {}, 99) or 0) <= 30
        assert (pause(503, {"Retry-After": "soon"}, 0) or 0) >= 0.5
    assert len({pause(409, {"Retry-After": "1"}, 0) for _ in range(20)}) > 1
    assert pause(409, {"x-should-retry": "false", "retry-after": "1"}, 0) is None
    assert pause(400, {}, 0) is None and pause(409, {}, 0) is None and pause(400, {"X-Should-Retry": "true"}, 0)


def stamps() -> None:
    with serving() as (_, gate):
        for by_header in (False, True):
            with complete(gate.port, Accept(exact=1, run="1f3a"), by_header) as reply:
                assert Stamp.of(reply.headers, json.load(reply)) == Stamp(RUN, 1, 2, 1, 1)
        for size in (1, 7, 1 << 16):
            reader = StampReader()
            with complete(gate.port, Accept(), stream=True) as reply:
                while data := reply.read(size):
                    reader.feed(data)
            assert (reader.start, reader.end) == (1, 1)


def refusals() -> None:
    with serving() as (engine, gate):
        threading.Thread(target=commit, args=(engine, gate, 0.5)).start()
        with again(lambda: complete(gate.port, Accept(min=2)), 20) as reply:
            assert Stamp.of(reply.headers, json.load(reply)) == Stamp(RUN, 2, 2, 2, 2)
        for accept, seconds in ((Accept(exact=1), 20.0), (Accept(exact=3), 0.5)):  # past; too late
            try:
                with mock.patch("godwit_client.time", wraps=time) as clock:
                    again(partial(complete, gate.port, accept), seconds)
                raise AssertionError("admitted")
            except urllib.error.HTTPError as error:
                assert error.code == 409 and error.headers["Policy-Version"] == "2"
                assert sum(call.args[0] for call in clock.sleep.call_args_list) <= 0.5
    start = time.monotonic()
    try:
        with mock.patch("godwit_client.time", wraps=time) as clock:
            again(lambda: complete(gate.port, Accept()), 1, (urllib.error.URLError,))  # nobody is there any more
        raise AssertionError("answered")
    except urllib.error.URLError:
        assert time.monotonic() - start > 0.4 and sum(call.args[0] for call in clock.sleep.call_args_list) <= 1


def proxies() -> None:
    """The proxy is a port of our own that refuses connections."""
    with serving() as (_, gate), socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        env |= {"http_proxy": f"http://127.0.0.1:{proxy.getsockname()[1]}", "NO_PROXY": "example.org",
                "PYTHONPATH": os.pathsep.join(str(HERE.parent / name) for name in ("python", "trainers", "engines"))}
        url = f"http://127.0.0.1:{gate.port}"
        request = f"urllib.request.Request('{url}/v1/admit')"
        for code in (f"import godwit_client; urllib.request.urlopen({request})",
                     f"import godwit_trainers; urllib.request.urlopen({request}); assert 'example.org' in os.environ['no_proxy']",
                     f"import godwit_client as c; os.environ['no_proxy'] = ''; c.urlopen({request}, 20)",
                     f"from godwit_engines.serve.routes import Routes; Routes('{url}').post('/v1/completions', prompt='x')",
                     "import godwit_client as c; c.bypass_proxies('http://127.9.9.9:1', 'http://192.0.2.1');"
                     "assert [bool(urllib.request.proxy_bypass(h)) for h in ('127.9.9.9', '192.0.2.1')] == [True, False]"):
            subprocess.run([sys.executable, "-Bc", f"import os, urllib.request; {code}"], env=env, check=True)


if __name__ == "__main__":
    tell([("words", words), ("pauses", pauses), ("stamps", stamps), ("refusals", refusals), ("proxies", proxies)])
