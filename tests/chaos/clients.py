"""Clients that send requests all the time, and the judge of the replies that looked successful to them."""

from __future__ import annotations

import base64
import itertools
import json
import random
import re
import struct
import time
from dataclasses import dataclass

import digests
from harness import Asked, Failed, Reply
from evidence import Request, Sighting, shared_part
from faults import DEFAULT_CACHE_AGE, GATE_PORT, PATIENCE_S, POLICY, POOL_PORT
from plan import LONG_PROMPTS
from trainer import ADAPTER

PROMPT = [1, 2, 3]
NATIVE = {"vllm": "/v1/completions", "sglang": "/generate"}


@dataclass
class Exchange:
    """A request and its successful reply."""

    host: str
    path: str
    length: int
    wants_adapter: bool
    accept: str
    sent: float
    received: float
    reply: Reply
    tokens: list[int]
    max_cache_age: int
    number: int
    precision: str | None  # the one that it has asked for

    @property
    def run(self):
        return shared_part(self.reply.headers["policy-run"])

    @property
    def exact(self):
        return int(found[1]) if (found := re.match(r"exact=(\d+)", self.accept)) else None

    @property
    def cache_age(self):
        return int(self.reply.headers.get("policy-cache-age", 0))

    def __str__(self):
        return (f"request {self.number} to {self.path} at {self.host}, {self.length} tokens, adapter={self.wants_adapter}, "
                f"accept='{self.accept}'\n{self.reply.headers}\n{self.reply.body[-1500:].decode()}")


def body_for(kind, path, length, wants_adapter):
    model = POLICY if not wants_adapter else ADAPTER if kind == "vllm" else f"{POLICY}:{ADAPTER}"
    if path == "/generate":
        return {"input_ids": PROMPT, "sampling_params": {"max_new_tokens": length}} | ({"lora_path": ADAPTER} if wants_adapter else {})
    if path == "/v1/responses":
        return {"model": model, "input": "2+2=", "max_output_tokens": length}
    prompt = {"prompt": PROMPT} if path == "/v1/completions" else {"messages": [{"role": "user", "content": "2+2="}]}
    return {"model": model, **prompt, "max_tokens": length}


def text_of(path, reply):
    """Returns None unless a careful client would take the reply for a success."""
    if reply.status != 200 or not reply.whole:
        return None
    objects = [json.loads(line[6:]) for line in reply.events if line.startswith("data: {")] if reply.events else [reply.json()]
    if not objects or any("error" in o or o.get("type") == "error" for o in objects):
        return None
    if path == "/generate":
        return None if (objects[-1]["meta_info"]["finish_reason"] or {}).get("type") == "abort" else objects[-1]["text"]
    if path == "/v1/responses":
        response = objects[-1].get("response", objects[-1])
        return response["output"][0]["content"][0]["text"] if response.get("status") in ("completed", "incomplete") else None
    choices = [o["choices"][0] for o in objects]
    texts = (choice["text"] if "text" in choice else choice.get("message", choice.get("delta")).get("content", "")
             for choice in choices)
    return None if choices[-1]["finish_reason"] == "abort" else "".join(texts)


def stated_reason(reply):
    """What a failed request has told its client."""
    if errors := re.findall(rb'\{"error": ?\{.*', reply.body):
        return "{type}: {message}".format_map({"type": ""} | json.loads(errors[-1])["error"])
    if reply.whole and re.search(rb'"(abort|failed|cancelled)"', reply.body):
        return "aborted"
    return f"status {reply.status}: {reply.body[-200:]}" if reply.whole else "cut off"


class Clients:
    """Each method runs in a thread that has entered the host's network. The trainer's host stands for the pool."""

    def __init__(self, fleet, record):
        self.fleet, self.record, self.exchanges, self.is_running = fleet, record, [], True
        self.turns, self.numbers = 0, itertools.count()

    def port_of(self, host):
        return POOL_PORT if host is self.fleet.trainer else GATE_PORT

    def send(self, host, path, body, accept="", headers=None, wants_adapter=False):
        """Records the request as evidence. Returns its number, the reply, and the text if it is a success."""
        number, sent = next(self.numbers), time.monotonic()
        headers = (headers or {}) | {"X-Request-Number": str(number)}
        try:
            reply = Asked(self.port_of(host), json.dumps(body).encode(), accept, path, timeout=PATIENCE_S,
                          more_headers=headers).reply()
        except ConnectionError:
            reply = Reply(0, {}, b"", False)
        except TimeoutError:
            raise Failed(f"the request {number} to {path} at {host.name} has got no answer: {accept!r} {headers}") from None
        received, text = time.monotonic(), text_of(path, reply)
        # proto/POOL.md lists the routes that are continued, and SGLang's /v1/completions is not among them.
        is_resumable = body.keys().isdisjoint(("echo", "repeat_prompt")) and (self.fleet.kind, path) != ("sglang", "/v1/completions")
        self.fleet.evidence.requests.append(Request(
            number, host.name, path, accept, wants_adapter, body["stream"], "Policy-Hold-Stream" in headers,
            is_resumable, sent, received, reply.status, reply.headers,
            stated_reason(reply) if text is None else None, headers.get("Policy-Precision")))
        return number, reply, text

    def keep_looking(self, host):
        sightings = self.fleet.evidence.sightings.setdefault(host.name, [])
        while self.is_running:
            asked = time.monotonic()
            try:
                reply = Asked(self.port_of(host), path="/v1/admit", method="GET", timeout=2).reply()
            except (ConnectionError, TimeoutError):
                reply = Reply(0, {}, b"", False)
            sightings.append(Sighting(asked, time.monotonic(), reply.status, shared_part(reply.headers.get("policy-run")),
                                      int(reply.headers.get("policy-version", -1))))
            time.sleep(0.1)

    def ask(self, host, path, length, is_stream=False, wants_adapter=False, accept="", max_cache_age=0, session="",
            is_held=False, is_resumable=True, padding="", precision=None):
        """A `max_cache_age` of None leaves it to the setting, which only the pool's host has."""
        headers = ({"X-Session-Id": session} if session else {}) | ({"Policy-Hold-Stream": "true"} if is_held else {})
        headers |= {"Policy-Precision": precision} if precision else {}
        if max_cache_age is None:
            max_cache_age = DEFAULT_CACHE_AGE * (host is self.fleet.trainer and "kept caches" in self.fleet.options)
        else:
            headers["Policy-Max-Cache-Age"] = str(max_cache_age)
        body, sent = body_for(self.fleet.kind, path, length, wants_adapter) | {"stream": is_stream}, time.monotonic()
        body |= {} if is_resumable else {"echo": True}
        if padding:  # The mock engine makes the same tokens of any text, and repeats the member `user`.
            body |= {"messages": [{"role": "user", "content": padding}], "user": padding}
        number, reply, text = self.send(host, path, body, accept, headers, wants_adapter)
        if text is None:
            return None
        if padding.encode() not in reply.body:
            raise Failed(f"a long chat or its reply has changed on its way: {reply.headers}")
        exchange = Exchange(host.name, path, length, wants_adapter, accept, sent, time.monotonic(), reply, [*map(int, text.split())],
                            max_cache_age, number, precision)
        self.exchanges.append(exchange)
        return exchange

    def newest_adapter(self):
        """Its number, if it fits the newest version."""
        (run, version), number = self.record.newest, len(self.record.adapters)
        adapter = self.record.adapters.get(number)
        return number if adapter and adapter.run == run and version <= adapter.last_base else None

    def keep_asking(self, host, seed):
        rng, native = random.Random(seed), NATIVE[self.fleet.kind]
        paths = [native, native, "/v1/chat/completions", "/v1/responses"]
        keeps = "kept caches" in self.fleet.options
        while self.is_running:
            # A new run may never reach that version, and a request that has seen an engine restart would wait ten minutes for it.
            recent = f"min={max(0, self.record.newest[1] - 1)}, wait=5s" if keeps else ""
            accept = rng.choice(("", "", "", "span=single", recent))
            age = rng.choice((None, 0, 1, 100, 100)) if keeps else 0
            cache = {"max_cache_age": age, "session": f"{age} {accept[:3]}"} if age != 0 else {}
            if not self.ask(host, rng.choice(paths), rng.choice((3, 6, 30)), rng.random() < 0.5,
                            rng.random() < 0.3 and bool(self.newest_adapter()), accept, **cache,
                            is_held=rng.random() < 0.3, is_resumable=rng.random() < 0.8):
                time.sleep(0.25)

    def take_turn(self, prompt, is_stream):
        """The reply repeats the prompt in the form of routed experts, which shows that both have arrived unchanged."""
        path = NATIVE[self.fleet.kind]
        body = {name: value for name, value in body_for(self.fleet.kind, path, 3, False).items() if value is not PROMPT}
        body |= {"text" if path == "/generate" else "prompt": prompt, "repeat_prompt": True, "stream": is_stream}
        _, reply, text = self.send(self.fleet.trainer, path, body)
        if text is not None:
            self.turns += 1
            if b'"%s"' % digests.repetition(prompt).encode() not in reply.body:
                raise Failed(f"a prompt of {len(prompt)} characters or its reply has changed on its way: {reply.headers}")

    def grow_sessions(self, size, seed):
        """Each session takes five turns through the pool."""
        rng = random.Random(seed)
        while self.is_running:
            prompt = ""
            for new in size, 600, 600, 600, 600:
                prompt += base64.b64encode(rng.randbytes(new * 3 // 4)).decode()
                if self.is_running:
                    self.take_turn(prompt, rng.random() < 0.3)
                    time.sleep(0.2 + size / 2e6)

    def keep_sessions(self, host):
        """The sessions that the other clients share get a short turn under nearly every version, so that their caches grow old."""
        while self.is_running:
            for age, accept in (100, ""), (1, ""), (None, ""), (100, "min=0"):
                self.ask(host, NATIVE[self.fleet.kind], 1, accept=accept, max_cache_age=age, session=f"{age} {accept[:3]}")
            time.sleep(0.1)

    def keep_chatting(self, is_stream, is_held):
        """Nearly every handover or loss of an island then meets a chat that the pool can continue."""
        while self.is_running:
            padding = random.randbytes(100).hex() * 350 * (LONG_PROMPTS in self.fleet.options)
            if not self.ask(self.fleet.trainer, "/v1/chat/completions", 40, is_stream, is_held=is_held, padding=padding):
                time.sleep(0.25)

    def keep_hurrying(self):
        """Other requests outwait most faults. These make the pool say that it has no island, or none with their version."""
        for ahead in itertools.takewhile(lambda _: self.is_running, itertools.cycle((None, 0, None, 1))):
            version = "" if ahead is None else f"min={self.record.newest[1] + ahead}, "
            self.ask(self.fleet.trainer, NATIVE[self.fleet.kind], 2, accept=f"{version}wait=1s")
            time.sleep(0.2)

    def keep_choosing(self, seed):
        """These ask for a precision, which may have no island."""
        rng = random.Random(seed)
        while self.is_running:
            self.ask(self.fleet.trainer, rng.choice((NATIVE[self.fleet.kind], "/v1/chat/completions")), 20, rng.random() < 0.5,
                     accept="wait=1s", precision=rng.choice(self.fleet.precisions))
            time.sleep(0.2)

    def serves_newest(self, host):
        adapter = self.newest_adapter()
        exchange = self.ask(host, NATIVE[self.fleet.kind], 1, wants_adapter=bool(adapter))
        return (exchange and (exchange.run, exchange.reply.stamp()[0]) == self.record.newest
                and (not adapter or adapter_number(exchange) == adapter))


def adapter_number(exchange):
    label = exchange.reply.headers.get("policy-adapter")
    return label and int(label.partition("@")[2].partition(".")[0])


def precision_of(exchange, evidence):
    headers = exchange.reply.headers
    return evidence.precisions[headers["policy-island"] if exchange.host == "trainer" else evidence.islands[exchange.host]]


def own_run(exchange, record, evidence):
    """A run has one name, and another ID in each precision. The ID of the precision that the island loads decides which
    weights the tokens must come from."""
    loaded = (precision := precision_of(exchange, evidence)) and precision.rpartition("-from-")[2]
    return next((run for run, its in list(record.precisions.items()) if its == loaded and shared_part(run) == exchange.run), None)


def has_one_precision(exchange, record, evidence):
    if not own_run(exchange, record, evidence):
        return False
    own = precision_of(exchange, evidence)
    members = {name.decode() for name in re.findall(rb'"weight_precision": ?"(.*?)"', exchange.reply.body)}
    return exchange.host != "trainer" or (
        own == exchange.reply.headers.get("policy-precision") == (exchange.precision or own)
        and members == ({own} if own and b'"weight_version_start"' in exchange.reply.body else set()))


def fault_of(exchange, record, options, evidence):
    """Says what is wrong with a successful reply, if anything is."""
    if len(exchange.tokens) != exchange.length:
        return f"it has only {len(exchange.tokens)} tokens"
    if any(line.startswith(": resume") for line in exchange.reply.events):
        return "it shows the steps that were meant for the pool"
    if not exchange.reply.events:
        experts = base64.b64decode(exchange.reply.json()["routed_experts"])
        if [*struct.unpack(f"<{len(experts) // 4}i", experts)] != [0] * (len(PROMPT) - 1) + exchange.tokens:
            return "its routed experts are not those that computed its tokens"
    start, end = exchange.reply.stamp()
    if exchange.reply.events:
        last = json.loads([line for line in exchange.reply.events if line.startswith("data: {")][-1][6:])
        if last.get("weight_version_start") != start or not start <= last["weight_version_end"] <= end:
            return "the versions in its last event are not those of its stamp"
            end = last["weight_version_end"]
    if exchange.accept == "span=single" and start != end:
        return "it spans versions"
    if exchange.accept.startswith("min=") and start < int(exchange.accept.removeprefix("min=").partition(",")[0]):
        return "it is older than its constraint allows"
    if exchange.cache_age > exchange.max_cache_age:
        return "its cache is older than it allowed"
    admitted = start + exchange.cache_age
    if exchange.exact is not None and not start == end == exchange.exact:
        return "it is not of exactly the version that it asked for"
    if not has_one_precision(exchange, record, evidence):
        return "its request, its stamp, its run and its island do not have the same precision"
    adapter = record.adapters.get(adapter_number(exchange))
    if bool(adapter) != exchange.wants_adapter:
        return "its adapter is not the one that was asked for"
    if adapter and not (adapter.run == exchange.run and adapter.first_base <= start and end <= adapter.last_base):
        return "its adapter is not signed for its versions"
    own = own_run(exchange, record, evidence)
    stamped = {version: model for (run, version), model in record.models.items() if run == own and start <= version <= end}
    caches = ["", *stamped.values()] if exchange.max_cache_age else [""]
    models = [model + cache for version, model in stamped.items() if version >= admitted for cache in caches]
    for position, token in enumerate(exchange.tokens, len(PROMPT)):
        if all(token != digests.token(model, adapter.digest if adapter else "", position) for model in models):
            return f"the token at position {position} is not from the weights, cache, adapter and start-up files of its stamp"
    if exchange.host == "trainer":
        if exchange.exact is None and any(at < exchange.sent and run == exchange.run and admitted < version
                                          for at, run, version in record.confirmed):
            return "it is older than a version that the pool had confirmed"
        if adapter and any(at < exchange.sent and adapter_number(exchange) < number for at, number in record.confirmed_adapters):
            return "its adapter is older than one that the pool had confirmed"
        is_evaluation = evidence.may_be_held(exchange.reply.headers["policy-island"], exchange.run, exchange.exact,
                                             exchange.sent, exchange.received)
        if not is_evaluation and any(began < exchange.sent and exchange.received < ended for began, ended in record.pauses):
            return "it was computed while the pool was paused"
    return None
