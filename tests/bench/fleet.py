#!/usr/bin/python3
"""A whole fleet behind the pool, behind the pool of release OLD, and behind SGLang's router.

Each of ISLANDS mock engines has SESSIONS sessions of 45,000 random token ids. WAYS and PARTS select, and BUDGET sets
pool.body_budget. Times are those of the routing process's busiest thread, and of all its threads. It needs 12 GB of memory.

    prompts   Every session sends its prompt, 256 at a time, and then again with 200 more tokens.
    experts   Replies carry the routed experts of up to 45,000 tokens, which are 150 MB.
    streams   The sessions stream 32,000 tokens a second in all: first evenly, and then a few of them at 50 a second. A quarter of
              the islands are then killed, and a stream is lost unless it ends with all of its tokens in order.
"""

import asyncio
import os
import random
import re
import resource
import sys
import time
import zlib
from collections import Counter
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))
sys.dont_write_bytecode = True
from fleet_engines import CONTEXT_TOKENS, MAX_TOKENS, TURN_TOKENS, shuffled
from harness import BUILD, Fleet, ask, end_on_signals, free_port
from harness.scripted import Talker
from procs import Process
from old_build import old_build

ISLANDS, SESSIONS = int(os.environ.get("ISLANDS", "64")), int(os.environ.get("SESSIONS", "128"))
WAYS = os.environ.get("WAYS", "released router pool").split()
PARTS = os.environ.get("PARTS", "prompts experts streams").split()
ROUTER = os.environ.get("ROUTER", str(BUILD / "venv-bench/bin/python"))
TOKENS_PER_S, REAL_RATE, SECONDS, UPLOADS = 32_000, 50, 8, 256
IDS = [b"%d" % n for n in random.Random(1).choices(range(150_000), k=CONTEXT_TOKENS + 1000)]
PROMPTS = [b",".join(IDS[: CONTEXT_TOKENS + 200 * turn]) for turn in range(4)]
figures = {}


class Reply(asyncio.Protocol):
    """It keeps only the beginning and the end of a long reply."""

    def __init__(self):
        self.begun, self.ended, self.start, self.end, self.bytes = asyncio.Event(), asyncio.Event(), bytearray(), b"", 0

    def data_received(self, data):
        if not self.bytes:
            self.begun.set()
        self.bytes += len(data)
        self.end = data[-1000:] if len(data) > 1000 else self.end[-1000:] + data
        if len(self.start) < 400_000:
            self.start += data

    def connection_lost(self, _):
        self.begun.set()
        self.ended.set()

    def content(self):
        return re.sub(rb"\r\n[0-9a-fA-F]+\r\n", b"", self.start.partition(b'"routed_experts"')[0])


class Bench(Fleet):
    def __init__(self, way):
        super().__init__(policies=["p"], build=old_build() if way == "released" else BUILD)
        self.way, self.bytes, self.open_streams = way, 0, 0
        ports = [free_port() for _ in range(ISLANDS)]
        self.mocks = Talker("engines", self.logs, [sys.executable, "-B", str(Path(__file__).with_name("fleet_engines.py")),
                                                   *map(str, ports)], "listening")
        self.at_end.callback(self.mocks.stop)
        self.pid = self.start_router(ports) if way == "router" else self.start_godwit(ports)

    def start_godwit(self, ports):
        self.add_pool(**({"body_budget": os.environ["BUDGET"]} if "BUDGET" in os.environ else {}))
        for number, port in enumerate(ports):
            self.add_gated(f"island-{number}", kind="sglang").set("gate", engine=f"127.0.0.1:{port}")
        self.start_pool()
        return self.trainer.process.pid

    def start_router(self, ports):
        """The policy `manual` keeps a session on its engine, and does not look at prompts."""
        self.port, router = free_port(), Process("router", self.logs / "router.log")
        router.start([ROUTER, "-m", "sglang_router.launch_router", "--host", "127.0.0.1", "--port", str(self.port),
                      "--policy", "manual", "--prometheus-host", "127.0.0.1", "--prometheus-port", str(free_port()),
                      "--log-level", "error", "--worker-urls", *(f"http://127.0.0.1:{port}" for port in ports)],
                     env={**os.environ, "HF_HUB_OFFLINE": "1", "HF_ENDPOINT": f"http://127.0.0.1:{free_port()}"})
        self.others.append(router)
        self.at_end.callback(router.kill)

        def is_ready():
            with suppress(OSError):
                return ask(self.port, path="/workers", method="GET").body.count(b'"is_healthy":true') == ISLANDS

        self.wait("the router has its engines", 120, is_ready, every=0.5)
        return router.pid

    # Measuring

    def result(self, name, value, unit, **more):
        figures[self.way, name] = value
        more |= {f"over_{way}": value / figures[way, name] for way in WAYS if self.way == "pool" != way and figures.get((way, name))}
        print(f"RESULT fleet.{self.way}.{name} {value:.4g} {unit}", *(f"{k}={v:.4g}" for k, v in more.items()), flush=True)

    def threads(self):
        seconds = Counter()
        for task in Path(f"/proc/{self.pid}/task").iterdir():
            with suppress(OSError):
                seconds[(task / "comm").read_text().strip(), task.name] = int((task / "schedstat").read_text().split()[0]) / 1e9
        return seconds

    def report_time(self, name, before, amount, unit, **more):
        spent = self.threads() - before
        self.result(name, max(spent.values()) / amount, unit, **more,
                    **{f"thread{i}.{thread}": seconds / amount for i, ((thread, _), seconds) in enumerate(spent.most_common(4))})
        self.result(f"{name}.all_threads", spent.total() / amount, unit)

    def memory(self, field):
        return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())[1]) * 1024 / 1e9

    def border_bytes(self):
        return self.bytes if self.way == "router" else self.metric("wire_bytes_total")

    # Load

    async def turn(self, uploads, session, turn, rows=0, is_streamed=False):
        """Returns whether the reply is whole and right."""
        async with uploads:
            prompt = shuffled(PROMPTS[turn], b"123456789", session)
            checksum = zlib.crc32(memoryview(prompt)[: 4 * CONTEXT_TOKENS])
            start = (b'{"stream":%b,"return_logprob":true,"return_routed_experts":true,"priority":%d,'
                     b'"sampling_params":{"max_new_tokens":%d},"input_ids":['
                     % (b"true" if is_streamed else b"false", rows, MAX_TOKENS))
            transport, reply = await asyncio.get_running_loop().create_connection(Reply, "127.0.0.1", self.port)
            transport.write(b"POST /generate HTTP/1.1\r\nHost: pool\r\nConnection: close\r\nContent-Type: application/json\r\n"
                            b"X-SMG-Routing-Key: %d\r\nContent-Length: %d\r\n\r\n%b%b]}"
                            % (session, len(start) + len(prompt) + 2, start, prompt))
            del prompt
            await (reply.begun if is_streamed else reply.ended).wait()
        self.open_streams += is_streamed
        await reply.ended.wait()
        self.bytes += len(PROMPTS[turn]) + reply.bytes
        content = reply.content()
        tokens = [int(n) for n in re.findall(rb'"output_ids":\[(\d+)\]', content)]
        return (b'"checksum":%d' % checksum in content and tokens == list(range(len(tokens))) and reply.bytes > 3328 * rows
                and (not is_streamed or b"[DONE]" in reply.end))

    async def bodies(self, name, at_once, turns):
        uploads, before, sent, border = asyncio.Semaphore(at_once), self.threads(), self.bytes, self.border_bytes()
        failed = (await asyncio.gather(*(self.turn(uploads, *turn) for turn in turns))).count(False)
        assert not failed, f"{failed} of {len(turns)} requests failed"
        self.report_time(name, before, (self.bytes - sent) / 1e9, "s/GB", GB=(self.bytes - sent) / 1e9)
        self.result(f"{name}.border", (self.border_bytes() - border) / (self.bytes - sent), "share")

    async def tell(self, line):
        return int((await asyncio.to_thread(self.mocks.tell, line)).split()[1])

    async def tokens(self, name, rate, engines):
        await self.tell(f"pace {rate} {engines}")
        await asyncio.sleep(3)
        tokens, before, since = await self.tell("count"), self.threads(), time.monotonic()
        await asyncio.sleep(SECONDS)
        tokens = await self.tell("count") - tokens
        self.report_time(name, before, tokens / 1e6, "us/token", tokens_per_s=tokens / (time.monotonic() - since))

    async def streams(self, sessions):
        uploads = asyncio.Semaphore(UPLOADS)
        replies = asyncio.gather(*(self.turn(uploads, session, 3, TURN_TOKENS, True) for session in sessions))
        while self.open_streams < len(sessions) and not replies.done():
            await asyncio.sleep(0.2)
        await asyncio.sleep(8)
        await self.tokens("slowed_tokens", min(TOKENS_PER_S / len(sessions), REAL_RATE), ISLANDS)
        await self.tokens("tokens", REAL_RATE, TOKENS_PER_S // REAL_RATE // SESSIONS)
        self.result("memory", self.memory("VmRSS"), "GB", prompts=len(sessions) * len(PROMPTS[3]) / 1e9)
        await self.tell("pace 0 0")
        for host in self.islands[: ISLANDS // 4]:
            host.kill()
        await self.tell(f"kill {ISLANDS // 4}")
        await asyncio.sleep(5)
        await self.tell("finish")
        lost = (await replies).count(False)
        self.result("lost", lost, "streams", of=len(sessions))
        assert not lost or self.way != "pool"

    async def measure(self):
        sessions = range(ISLANDS * SESSIONS)
        if "prompts" in PARTS:
            await self.bodies("first_turns", UPLOADS, [(session, 0) for session in sessions])
            await self.bodies("later_turns", UPLOADS, [(session, 1) for session in sessions])
        if "experts" in PARTS:
            count = ISLANDS // 2
            await self.bodies("experts", 4, [(session, 2, CONTEXT_TOKENS * (session + 1) // count) for session in range(count)])
        if "streams" in PARTS:
            await self.streams(sessions)
        self.result("peak_memory", self.memory("VmHWM"), "GB")


def main():
    end_on_signals()
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    assert files > 2.2 * ISLANDS * SESSIONS, "the limit on open files is too low for so many sessions"
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    for way in WAYS:
        with Bench(way) as bench:
            asyncio.run(bench.measure())


if __name__ == "__main__":
    main()
