"""The mock engines of fleet.py: one process that answers SGLang's /generate on every port that its arguments name.

A token's id is its position in the output, so a client can tell whether a continued stream is whole. Streams advance in steps, as
an engine's batch does. These lines on standard input control them, and each is answered with the number of tokens sent so far:

    pace RATE ENGINES   the first ENGINES make RATE steps a second, and the others one in five seconds
    kill ENGINES        the first ENGINES close all connections
    finish              all streams end
"""

import asyncio
import random
import re
import sys
import zlib
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "e2e"))
from rollouts_payloads import routed_experts

CONTEXT_TOKENS, TURN_TOKENS, MAX_TOKENS, SLOW_RATE = 45_000, 77, 100_000, 0.2
OBJECT = (b'{"text":" word%d","output_ids":[%d],"meta_info":{"id":"%032x","finish_reason":%b,"prompt_tokens":45000,'
          b'"weight_version":"0","total_retractions":0,"output_token_logprobs":[[-0.%d,%d,null]],"completion_tokens":%d,'
          b'"cached_tokens":44800')
DESCRIPTION = b'{"success":true,"model_path":"mock","served_model_name":"mock","is_generation":true,"weight_version":"0"}'


def shuffled(data, alphabet, seed):
    """Returns different bytes that compress equally well, at little cost."""
    return data.translate(bytes.maketrans(alphabet, bytes(random.Random(seed).sample(alphabet, len(alphabet)))))


class Connection(asyncio.Protocol):
    def __init__(self, engine):
        self.engine, self.received, self.length = engine, bytearray(), None

    def connection_made(self, transport):
        self.transport = transport
        self.engine.connections.add(self)

    def connection_lost(self, _):
        self.engine.connections.discard(self)
        self.engine.streams.discard(self)

    def data_received(self, data):
        self.received += data
        if self.length is None and (end := self.received.find(b"\r\n\r\n")) >= 0:
            length = re.search(rb"(?i)content-length: (\d+)", self.received[:end])
            self.length = end + 4 + (int(length[1]) if length else 0)
        if self.length is not None and len(self.received) >= self.length:
            request, self.received, self.length = self.received, bytearray(), None
            if request.startswith(b"POST /generate"):
                self.generate(request)
            else:
                self.reply(DESCRIPTION)

    def reply(self, *parts):
        head = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n" % sum(map(len, parts))
        self.transport.writelines([head, *parts])

    def generate(self, request):
        start = request.find(b'"input_ids":[') + len(b'"input_ids":[')
        end = request.find(b"]", start)
        members = request[:start] + request[end:]
        numbers = {bytes(name): int(value) for name, value in re.findall(rb'"(\w+)": ?(\d+)', members)}
        self.id, self.earlier, self.tokens = random.getrandbits(128), MAX_TOKENS - numbers[b"max_new_tokens"], 0
        self.rows = numbers.get(b"priority", 0)  # It says how many tokens have routed experts, since every proxy passes it on.
        self.checksum = zlib.crc32(memoryview(request)[start:end][: 4 * CONTEXT_TOKENS])
        if b'"stream":true' not in members:
            self.reply(*self.last_object())
            return
        self.transport.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
        self.engine.streams.add(self)
        self.step()
        self.step()
        if Engine.is_finishing:
            self.finish()

    def next_object(self, finish_reason):
        token = self.earlier + self.tokens
        self.tokens += 1
        Engine.tokens += 1
        return OBJECT % (token, token, self.id, finish_reason, random.getrandbits(52), token, self.tokens)

    def last_object(self):
        parts = [self.next_object(b'{"type":"stop"}'), b',"checksum":%d' % self.checksum]
        if self.rows:
            experts = Engine.experts[: self.rows * len(Engine.experts) // CONTEXT_TOKENS]
            # These letters occur only where all six bits vary, so the text still stands for the numbers of experts.
            parts += b',"routed_experts":"', shuffled(experts, b"RSTVWXZabdefhij", self.id), b'"'
        return [*parts, b"}}"]

    def step(self):
        event = b"data: %b}}\n\n" % self.next_object(b"null")
        self.transport.write(b"%x\r\n%b\r\n" % (len(event), event))

    def finish(self):
        events = b"".join([b"data: ", *self.last_object(), b"\n\ndata: [DONE]\n\n"])
        self.transport.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(events), events))
        self.engine.streams.discard(self)


class Engine:
    tokens, is_finishing, experts = 0, False, b""

    def __init__(self):
        self.connections, self.streams, self.timer, self.loop = set(), set(), None, asyncio.get_running_loop()
        self.pace(SLOW_RATE)

    def pace(self, rate):
        if self.timer:
            self.timer.cancel()
        self.timer = self.loop.call_later(random.random() / rate, self.step, rate)

    def step(self, rate):
        self.timer = self.loop.call_at(max(self.timer.when() + 1 / rate, self.loop.time()), self.step, rate)
        for stream in self.streams:
            stream.step()


async def main():
    loop, engines = asyncio.get_running_loop(), []
    Engine.experts = routed_experts("sglang", 1, CONTEXT_TOKENS)
    for port in sys.argv[1:]:
        engines.append(engine := Engine())
        engine.server = await loop.create_server(lambda engine=engine: Connection(engine), "127.0.0.1", int(port), backlog=2048)
    print("listening", flush=True)
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        for number, engine in enumerate(engines):
            if words[0] == "pace":
                engine.pace(float(words[1]) if number < int(words[2]) else SLOW_RATE)
            elif words[0] == "kill" and number < int(words[1]):
                engine.server.close()
                for connection in engine.connections:
                    connection.transport.abort()
        print("ok", Engine.tokens, flush=True)
        Engine.is_finishing = words[0] == "finish"
        for engine in engines if Engine.is_finishing else []:
            for stream in list(engine.streams):
                stream.finish()
            await asyncio.sleep(0.2)


if __name__ == "__main__":
    asyncio.run(main())
