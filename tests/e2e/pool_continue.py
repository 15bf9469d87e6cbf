#!/usr/bin/python3
"""Generations that lose their island at every kind of token must equal those that are never interrupted."""

from __future__ import annotations

import json
import select
from dataclasses import dataclass, field
from typing import Any

from harness import Asked, Fleet, Host, Reply, ask, error_of, main

COMPLETIONS, TOKENS, GENERATE = "/v1/completions", "/inference/v1/generate", "/generate"
LENGTH, SEAMS, STOP = 80, range(12, 44, 2), " <end"


@dataclass
class Case:
    path: str
    body: dict[str, Any]
    is_held: bool = False

    def send(self, port: int) -> Asked:
        return Asked(port, json.dumps(self.body, separators=(",", ":")).encode(), path=self.path, timeout=90,
                     more_headers={"Policy-Hold-Stream": "true"} if self.is_held else {})


def cases(kind: str, seam: int, stream: bool) -> list[Case]:
    text = f"model=1 hold={seam}"
    ids, common = list(text.encode()), {"stream": stream}
    if kind == "sglang":
        return [Case(GENERATE, {**prompt, **common, "return_logprob": True, "sampling_params": {"max_new_tokens": LENGTH, **stop}})
                for prompt, stop in (({"text": text}, {}), ({"input_ids": ids}, {"stop": [STOP]}))]
    return [Case(TOKENS, {"token_ids": ids, **common, "sampling_params": {"max_tokens": LENGTH, "logprobs": 0}}),
            Case(COMPLETIONS, {"prompt": text, **common, "max_tokens": LENGTH, "logprobs": 0}),
            Case(COMPLETIONS, {"prompt": ids, **common, "max_tokens": LENGTH, "logprobs": 0, "return_token_ids": True,
                               "stop": [STOP]})]


@dataclass
class Generation:
    """What a client makes of a reply. The versions and the parts are left out of comparisons."""

    text: str = ""
    lists: dict[str, list[Any]] = field(default_factory=dict)
    last: dict[str, Any] = field(default_factory=dict)
    versions: list[int] = field(default_factory=list, compare=False)
    parts: list[dict[str, Any]] = field(default_factory=list, compare=False)


def read(reply: Reply, is_cumulative: bool) -> Generation:
    assert reply.status == 200 and reply.whole and not error_of(reply), reply
    objects = [json.loads(e[6:]) for e in reply.events if e.startswith("data: {")] or [reply.json()]
    assert len({o.get("id") or o.get("request_id") or o["meta_info"]["id"] for o in objects}) == 1, objects
    assert not reply.events or reply.events.index("data: [DONE]") == len(reply.events) - 1, reply.events
    g = Generation(parts=objects[-1].get("weight_version_parts", []))
    for line in reply.events:
        if line.startswith(": policy-version-parts "):
            g.parts = json.loads(line.split(" ", 2)[2])
    for before, after in zip(objects, objects[1:]) if is_cumulative else ():
        assert after["text"].startswith(before["text"]) and after["output_ids"][:len(before["output_ids"])] == before["output_ids"]
    for o in objects[-1:] if is_cumulative else objects:
        choice = o["choices"][0] if "choices" in o else o
        members = {**choice, **choice.get("logprobs", {}), **o.get("usage", {}), **o.get("meta_info", {})}
        g.text += members.get("text", "")
        for name in "token_ids", "output_ids", "prompt_token_ids", "tokens", "text_offset":
            g.lists.setdefault(name, []).extend(members.get(name) or [])
        for logprob in (members.get("token_logprobs") or [c["logprob"] for c in members.get("content", [])]
                        or [triple[0] for triple in members.get("output_token_logprobs", [])]):
            version, rest = divmod(round(-1000 * logprob), 1000)
            g.versions.append(version)
            g.lists.setdefault("logprobs", []).append(rest)
        g.last = {name: members.get(name) for name in (
            "finish_reason", "stop_reason", "prompt_tokens", "completion_tokens", "total_tokens", "input_token_logprobs")}
    return g


def check_stamp(reply: Reply, g: Generation) -> None:
    start, end = reply.stamp()
    assert int(reply.headers["policy-version"]) == start <= min(g.versions) and max(g.versions) <= end, reply
    assert g.versions == sorted(g.versions), g
    bounds = [(part["start"], part["end"]) for part in g.parts for _ in range(part["tokens"])]
    assert not g.parts or all(start <= low <= v <= high <= end for (low, high), v in zip(bounds, g.versions, strict=True)), g


class Story(Fleet):
    """Two islands run each kind of engine. The one that is about to go gets all requests."""

    def __init__(self) -> None:
        super().__init__(policies=["p"])
        self.add_pool(body_budget="8M")
        self.pairs = {kind: [self.add_gated(f"{kind}-{i}", "eu", kind) for i in range(2)] for kind in ("vllm", "sglang")}
        for h in self.gates:
            h.set("host", stop_wait="1s")
            h.set("gate", drain="60s")
        self.trainer.set("gate", body_max="1M")
        self.start_pool()

    def hold(self, kind: str, held: list[Case]) -> list[Asked]:
        """Returns when the first island has computed all that it will, and the second serves a newer version."""
        first, second = self.pairs[kind]
        out_of_service = [h for h in self.gates if h is not first]
        self.scripted[first].tell("holds 1")
        for h in out_of_service:
            h.drain()
        self.wait_ready(1)
        asked = [case.send(self.port) for case in held]
        self.wait("all requests are held", 60, lambda: self.scripted[first].lines().count("held") == len(held))
        for case, request in zip(held, asked):
            is_held = case.is_held or "return_routed_experts" in case.body
            assert not case.body["stream"] or is_held or not hold_of(case) or select.select([request.http.sock], [], [], 60)[0]
        second.drain("--undo")
        self.publish()
        assert ask(self.gates[second], b"{}", f"min={self.version}, wait=60s").status == 200
        return asked

    def restore(self, kind: str) -> None:
        first, second = self.pairs[kind]
        for h in self.gates.keys() - {first, second}:
            h.drain("--undo")
        self.start_island(first)
        self.wait_ready(4)
        self.pairs[kind].reverse()

    def announce_end(self, h: Host) -> None:
        h.stop()
        self.scripted.pop(h).stop()

    def interrupt(self, kind: str, is_announced: bool, is_incremental: bool = False) -> None:
        first, second = self.pairs[kind]
        for h in first, second:
            self.scripted[h].tell(f"incremental {is_incremental:d}")
        is_cumulative = kind == "sglang" and not is_incremental
        everything = [case for seam in SEAMS for stream in (True, False) for case in cases(kind, seam, stream)]
        expected = [(case, read(case.send(self.gates[second]).reply(), is_cumulative)) for case in everything]
        expected = [(case, g) for case, g in expected if len(g.versions) > hold_of(case)]
        assert {"stop", "length"} <= {w for _, g in expected for w in ("stop", "length") if w in str(g.last["finish_reason"])}
        asked = self.hold(kind, [case for case, _ in expected])
        (self.announce_end if is_announced else self.kill_island)(first)
        in_flight = kept = 0
        for (case, uninterrupted), request in zip(expected, asked):
            reply = request.reply()
            g = read(reply, is_cumulative)
            assert g == uninterrupted, (case, g, uninterrupted)
            check_stamp(reply, g)
            if case.body["stream"]:
                assert [part["island"] for part in g.parts] == [first.island, second.island], (case, g.parts)
                assert g.versions[0] == self.version - 1 and g.versions[-1] == self.version, g
            if case.body["stream"] != is_announced:
                in_flight += hold_of(case)
                kept += g.parts[0]["tokens"] if g.parts else 0
        print(f"- {kind}, {'an announced end' if is_announced else 'a kill'}: {kept} of {in_flight} tokens were kept")
        assert kept > in_flight / 2  # This model often ends a token within a character or a stop string.
        self.restore(kind)

    def what_cannot_be_continued(self) -> None:
        body = {"prompt": "model=1 hold=20", "max_tokens": LENGTH, "logprobs": 0}
        held = [Case(COMPLETIONS, {**body, "stream": stream, "frequency_penalty": 0.5}) for stream in (True, False)]
        held.append(Case(COMPLETIONS, {**body, "stream": True, "weight_version": {"single": True}}))
        held += [Case(COMPLETIONS, held[i].body, is_held=True) for i in (0, 2)]
        held.append(Case(COMPLETIONS, {**body, "stream": True, "return_routed_experts": True}))  # The pool holds it by itself.
        held.append(Case(COMPLETIONS, {**body, "stream": True, "prompt": "model=1 hold=0"}))
        held.append(Case(COMPLETIONS, {**body, "stream": True}, is_held=True))
        first = self.pairs["vllm"][0]
        asked = self.hold("vllm", held)
        self.kill_island(first)
        streamed, whole, single, *again, continued = (request.reply() for request in asked)
        assert not streamed.whole and "frequency_penalty" in error_of(streamed), streamed
        for reply in whole, *again:
            g = read(reply, False)
            assert g.versions == [self.version] * LENGTH and not g.parts and reply.headers["policy-restarts"] == "1", reply
            check_stamp(reply, g)
        check_stamp(continued, g := read(continued, False))
        assert len(g.parts) == 2 and "policy-restarts" not in continued.headers, continued
        assert not single.whole and "version" in error_of(single), single
        print("- penalties, and a single version that has passed, start again if the reply is held, and fail otherwise")
        self.restore("vllm")

    def too_large_to_hold(self) -> None:
        (request,) = self.hold("vllm", [Case(COMPLETIONS, {"prompt": "bytes=3000000 hold=20", "max_tokens": LENGTH, "stream": False})])
        self.announce_end(self.pairs["vllm"][0])
        reply = request.reply()
        assert reply.versions() == [self.version] * LENGTH and reply.headers["policy-restarts"] == "1", reply.body[:400]
        print("- an aborted reply that is too large to hold starts again")


def hold_of(case: Case) -> int:
    prompt = next(case.body[name] for name in ("prompt", "text", "token_ids", "input_ids") if name in case.body)
    return int((prompt if isinstance(prompt, str) else bytes(prompt).decode()).rpartition("=")[2])


def test() -> None:
    with Story() as story:
        for kind, is_incremental in ("vllm", False), ("sglang", False), ("sglang", True):
            for is_announced in False, True:
                story.interrupt(kind, is_announced, is_incremental)
        story.what_cannot_be_continued()
        story.too_large_to_hold()


if __name__ == "__main__":
    main(test)
