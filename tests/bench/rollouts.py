#!/usr/bin/python3
"""Rollouts through the pool, beside the same client on direct connections to a mock engine.

The trainer's host, a relay and an island each have a network namespace, so the relay doubles the distance. Connections stay open,
every body's checksum is verified, and eight token streams run beside each load. WAYS, LOADS and an empty RIVAL select a part.
MBIT, ROUND_TRIP_MS, CONTROL (the congestion control) and SEND_BUFFER change the path, and OLD names another build.

    reply30, reply200, vllm30   A reply has so many MB of random routed experts, in SGLang's or vLLM's format.
    request30                   A request has 30 MB of noise in base64, as for an image.
    ids, chat                   256 sessions start at once with 45,000 tokens each, and grow by 400 a turn.
    experts                     One such session's replies have the routed experts of its whole context.

`border` divides the bytes at the island's border, in both directions, by those of the bodies. Every 10 s, BBR nearly stops a
connection for 200 ms and a round trip, so a single time depends on whether it meets such a pause.
"""

from __future__ import annotations

import base64
import functools
import http.client
import json
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).parents[1] / "e2e"))
sys.dont_write_bytecode = True
from harness import BUILD, install_mock, main, series, until
from machines import Machine
from rollouts_payloads import DIRECT_PORT, LAYERS, TOP_K, VOCABULARY, checksum_of_prompt
from wan.regions import Regions, enter_own_network

WAYS = os.environ.get("WAYS", "pool relay").split()
LOADS = os.environ.get("LOADS", "reply30 reply200 vllm30 request30 ids chat experts").split()
MBIT, ROUND_TRIP_MS = float(os.environ.get("MBIT", "1000")), float(os.environ.get("ROUND_TRIP_MS", "150"))
GODWIT = Path(os.environ.get("OLD") or BUILD) / "tools/godwit"
SESSIONS, FIRST_TOKENS, SYSTEM_TOKENS, TURN_TOKENS, STREAMS, IDLE_S = 256, 45_000, 2000, 400, 8, 3
LATER_TURNS = 5
TOKEN_BYTES = {"sglang": LAYERS * TOP_K * 16 // 3, "vllm": LAYERS * TOP_K * 4 // 3}
POOL, SHORT = ("127.0.0.1", 8000), b'{"input_ids":[1,2,3],"sampling_params":{"max_new_tokens":100}%s}'
Address = tuple[str, int]
Figures = dict[str, float]


def post(client: http.client.HTTPConnection, body: bytes, path: str = "/generate", **mock: object) -> http.client.HTTPResponse:
    client.request("POST", path, body, {"Content-Type": "application/json", "X-Mock": json.dumps(mock)})
    reply = client.getresponse()
    assert reply.status == 200, reply.read()
    return reply


def follow_streams(address: Address, pipe: Connection) -> None:
    """Runs in a process of its own. Until it is told to stop, it notes when each token was sent and how long it took."""
    tokens: list[tuple[float, float]] = []

    def follow(_: int) -> None:
        client = http.client.HTTPConnection(*address, timeout=300)
        while not pipe.poll():
            for line in post(client, SHORT % b',"stream":true', stream=True):
                if line.startswith(b"data: {"):
                    sent = json.loads(line[6:])["meta_info"]["sent_ts"]
                    tokens.append((sent, time.monotonic() - sent))

    with ThreadPoolExecutor(STREAMS) as threads:
        list(threads.map(follow, range(STREAMS)))
    pipe.send(tokens)


class Prompts:
    """The sessions share only a system prompt. Ids are uniformly random, and words follow Zipf's law."""

    def __init__(self, *, is_chat: bool) -> None:
        self.is_chat, self.random = is_chat, np.random.default_rng(1)
        letters = np.frombuffer(b"eeettaaooiinnsshrdlcumwfgypb", "S1")
        words = [b" " + self.random.choice(letters, 2 + min(i // 300, 5)).tobytes() for i in range(VOCABULARY // 10)]
        self.pieces = np.array(words if is_chat else [b"%d," % i for i in range(VOCABULARY)], object)
        system = self.text(SYSTEM_TOKENS)
        self.lists = [system + self.text(FIRST_TOKENS - SYSTEM_TOKENS) for _ in range(SESSIONS)]

    def text(self, tokens: int) -> bytes:
        draws = self.random.random(tokens)
        text = b"".join(self.pieces[(len(self.pieces) ** draws - 1 if self.is_chat else len(self.pieces) * draws).astype(int)])
        return b'{"role":"user","content":"%s"},' % text if self.is_chat else text

    def next_turn(self) -> list[bytes]:
        form = b'{"messages":[%s],"model":"m","max_tokens":77}' if self.is_chat else b'{"input_ids":[%s],"sampling_params":{}}'
        bodies = [form % items[:-1] for items in self.lists]
        self.lists = [items + self.text(TURN_TOKENS) for items in self.lists]
        return bodies


@functools.cache
def all_turns(*, is_chat: bool) -> list[list[bytes]]:
    prompts = Prompts(is_chat=is_chat)
    return [prompts.next_turn() for _ in range(LATER_TURNS + 2)]


class Way:
    """The client's connections to the engine or the pool, which stay open. Each load returns the figures of its parts."""

    def __init__(self, regions: Regions, address: Address) -> None:
        self.regions, self.address, self.seed = regions, address, 0
        self.engine = http.client.HTTPConnection(regions.address("island", 1), DIRECT_PORT, timeout=300)
        self.clients = [http.client.HTTPConnection(*address, timeout=300) for _ in range(SESSIONS)]

    def count_border(self) -> int:
        self.regions.enter(None)
        count = sum(self.regions.crossed()["island"])
        self.regions.enter("trainer")
        return count

    def crossed(self, work: Callable[[], int]) -> tuple[int, int]:
        """Returns the bytes of the bodies, and those at the island's border in both directions."""
        before = self.count_border()
        return work(), self.count_border() - before

    def beside_streams(self, work: Callable[[], int]) -> Figures:
        ours, theirs = multiprocessing.Pipe()
        streams = multiprocessing.get_context("fork").Process(target=follow_streams, args=(self.address, theirs), daemon=True)
        streams.start()
        theirs.close()
        time.sleep(4 * ROUND_TRIP_MS / 1000)
        began = time.monotonic()
        size, border = self.crossed(work)
        ended = time.monotonic()
        ours.send("stop")
        p50, p99 = np.percentile([delay for sent, delay in ours.recv() if began <= sent <= ended], [50, 99])
        streams.join()
        figures = {"s": ended - began, "token_p50_ms": p50 * 1000, "token_p99_ms": p99 * 1000}
        return figures | {"border": border / size} if size else figures

    def idle(self) -> Figures:
        def wait() -> int:
            time.sleep(IDLE_S)
            return 0

        return self.beside_streams(wait)

    @contextmanager
    def experts_reply(self, form: str, tokens: int) -> Iterator[Callable[[], int]]:
        """The reply is made before the clock starts, and checked after it has stopped."""
        checksum, replies = int(post(self.engine, b"", prepare=[form, self.seed, tokens]).read()), []

        def work() -> int:
            replies.append(post(self.clients[0], SHORT % b',"return_routed_experts":true', experts=True).read())
            return len(replies[0])

        yield work
        start = replies[0].index(b'"routed_experts":"') + len(b'"routed_experts":"')
        assert zlib.crc32(memoryview(replies[0])[start : replies[0].index(b'"', start)]) == checksum

    def reply(self, form: str, size: int) -> dict[str, Figures]:
        self.seed += 1
        with self.experts_reply(form, size // TOKEN_BYTES[form]) as work:
            return {"": self.beside_streams(work)}

    def experts(self) -> dict[str, Figures]:
        """Every reply of this session has the experts of its whole context."""
        self.seed += 1
        if self.address == POOL:
            with self.experts_reply("sglang", FIRST_TOKENS) as work:
                work()
        with self.experts_reply("sglang", FIRST_TOKENS + TURN_TOKENS) as work:
            later = self.beside_streams(work)
        if self.address == POOL:
            with self.experts_reply("sglang", FIRST_TOKENS + 2 * TURN_TOKENS) as work:
                size, border = self.crossed(work)
            later |= {"border": border / size, "border_over_new": border / (TURN_TOKENS * TOKEN_BYTES["sglang"])}
        return {".later": later}

    def requests(self, path: str, bodies: list[bytes]) -> Callable[[], int]:
        checksums = [checksum_of_prompt(body) for body in bodies]

        def ask(client: http.client.HTTPConnection, body: bytes, checksum: int) -> int:
            reply = post(client, body, path).read()
            assert json.loads(reply)["meta_info"]["checksum"] == checksum
            return len(body) + len(reply)

        def work() -> int:
            with ThreadPoolExecutor(len(bodies)) as threads:
                return sum(threads.map(ask, self.clients, bodies, checksums))

        return work

    def request(self, size: int) -> dict[str, Figures]:
        image = base64.b64encode(os.urandom(size * 3 // 4))
        return {"": self.beside_streams(self.requests("/generate", [b'{"text":"?","image_data":["%s"]}' % image]))}

    def sessions(self, path: str) -> dict[str, Figures]:
        """The later turn is the one with the median time. Its bytes are counted in a turn without token streams."""
        turns = all_turns(is_chat="chat" in path)
        first, *others = (self.beside_streams(self.requests(path, bodies)) for bodies in turns[:-1])
        others.sort(key=lambda figures: figures["s"])
        size, border = self.crossed(self.requests(path, turns[-1]))
        later = others[len(others) // 2] | {"fastest": others[0]["s"], "slowest": others[-1]["s"], "border": border / size,
                                            "border_mb": border / 1e6}
        return {".first": first, ".later": later}

    def run(self, name: str, direct: dict[str, Figures]) -> dict[str, Figures]:
        loads: dict[str, Callable[[], dict[str, Figures]]] = {
            "reply30": lambda: self.reply("sglang", 30_000_000),
            "reply200": lambda: self.reply("sglang", 200_000_000),
            "vllm30": lambda: self.reply("vllm", 30_000_000),
            "request30": lambda: self.request(30_000_000),
            "ids": lambda: self.sessions("/generate"),
            "chat": lambda: self.sessions("/v1/chat/completions"),
            "experts": self.experts,
        }
        idle, results = self.idle(), {}
        print(f"RESULT rollouts.{name}.idle {idle['token_p99_ms']:.4g} ms token_p50_ms={idle['token_p50_ms']:.4g}", flush=True)
        for load in LOADS:
            for part, figures in loads[load]().items():
                results[load + part] = figures
                ratios = {"over_direct": figures["s"] / direct[load + part]["s"]} if direct else {}
                shown = ratios | figures | {"token_p99_over_idle": figures["token_p99_ms"] / idle["token_p50_ms"]}
                more = " ".join(f"{key}={value:.3g}" for key, value in shown.items() if key != "s")
                print(f"RESULT rollouts.{name}.{load}{part} {figures['s']:.3g} s {more}", flush=True)
        return results


def is_served() -> bool:
    client = http.client.HTTPConnection(*POOL, timeout=60)
    client.request("GET", "/readyz")
    return client.getresponse().status == 200


@contextmanager
def fleet(regions: Regions, *, is_relayed: bool) -> Iterator[None]:
    hop = f"{regions.address('relay', 1)}:443"
    with ExitStack() as stack:
        trainer, relay, island = (stack.enter_context(Machine(GODWIT, regions.inside(name))) for name in regions.names)
        route = ("--via", hop) if is_relayed else ("--advertise", f"{regions.address('trainer', 1)}:7601")
        made = trainer.json("up", "--publish", "model", "--pool", POOL[1], *route)
        if is_relayed:
            relay.run("up", "--relay", "--advertise", hop, "--join", made["relay_tokens"][hop])
        trainer.run("seed", "publish", series("lr1e-6/bf16", 1)[0])
        install_mock(island, "sglang", "rollouts_payloads")
        island.env["PYTHONPATH"] += f":{Path(__file__).resolve().parent}"
        island.env["DIRECT_ADDRESS"] = regions.address("island", 1)
        island.run("up", "--join", made["token"], "--name", "island", "--region", "far")
        island.start(island.home / "serve.log", "serve", "sglang")
        until("the pool has an island", is_served)
        yield


def bench() -> None:
    enter_own_network()
    with tempfile.TemporaryDirectory() as work:
        regions = Regions(["trainer", "relay", "island"], MBIT, ROUND_TRIP_MS, str(BUILD / "tools/lab/wan/delay"), Path(work, "delay"))
        try:
            if control := os.environ.get("CONTROL"):
                regions.lock_congestion_control(control)
            for name in regions.names if "SEND_BUFFER" in os.environ else ():
                setting = f"net.ipv4.tcp_wmem=4096 16384 {os.environ['SEND_BUFFER']}"
                subprocess.run([*regions.inside(name), "sysctl", "-q", setting], check=True)
            regions.enter("trainer")
            direct: dict[str, Figures] = {}
            for way in WAYS:
                with fleet(regions, is_relayed=way == "relay"):
                    if not direct and os.environ.get("RIVAL", "direct"):
                        direct = Way(regions, (regions.address("island", 1), DIRECT_PORT)).run("direct", {})
                    Way(regions, POOL).run(way, direct)
            regions.enter(None)
            assert not regions.lost(), "the laboratory has lost packets by itself: this machine is too slow for that rate"
        finally:
            regions.delay.kill()


main(bench)
