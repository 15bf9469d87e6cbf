"""Sends the same requests to a real engine directly and through a pool. The replies may differ only in the pool's stamps."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from typing import Any

import served  # noqa: F401 (it puts the harness on the path)
from harness import Reply, Request

Json = dict[str, Any]
TEXT, IDS, TOKENS = 't5 t6 "é\\ 斑 ]} t7', [5, 60, 700, 81], 5
STAMPS = {"weight_version_start", "weight_version_end"}
UNREPEATABLE = {"id", "request_id", "created", "e2e_latency", "response_sent_to_client_ts", "forward_entry_time",
                "prefill_finished_time", "queue_time"}
STREAMED_TEXT = {"text", "content", "reasoning", "reasoning_content"}


def requests(kind: str) -> Iterator[tuple[str, Json, int]]:
    """Yields a route, a body, and the status that the engine gives it."""
    sampling = {"temperature": 0, "ignore_eos": True}
    common = sampling | {"max_tokens": TOKENS}
    for stream, lax in (False, "no"), (True, 1):
        either = [{}, {"stream": lax, "max_tokens": float(TOKENS), "n": "1", "presence_penalty": "0", "echo": 0},
                  {"stream": str(stream), "return_token_ids": "off"}, {"stop": ["t1", " w3", "\n\n"]}, {"frequency_penalty": 1.5},
                  {"stream_options": {"include_usage": True, "continuous_usage_stats": True}} if stream else {"return_token_ids": 1}]
        completions: list[Json] = [{"prompt": IDS, "logprobs": 2}, {"prompt": [IDS]}, {"prompt": [TEXT], "echo": True}]
        chats: list[Json] = [{"logprobs": True, "top_logprobs": 2}]
        if kind == "vllm":
            either.append({"return_token_ids": "yes", "return_weight_versions": True, "temperature": 1, "seed": 7})
            for more in {}, {"stream": lax, "return_token_ids": True}, {"output_mode": "text"}:
                body = {"token_ids": IDS, "stream": stream, "sampling_params": common | {"logprobs": 1}}
                yield "/inference/v1/generate", body | more, 200
        else:
            chats.append({"return_output_ids_in_sglext": True} if stream else {"return_meta_info": True, "logprobs": True})
            for more in ({"text": TEXT, "return_prompt_token_ids": True},
                         {"input_ids": IDS, "return_logprob": True, "top_logprobs_num": 2, "logprob_start_len": 0}):
                yield "/generate", {"stream": stream, "sampling_params": sampling | {"max_new_tokens": TOKENS}} | more, 200
        for more in either + completions:
            yield "/v1/completions", common | {"prompt": TEXT, "stream": stream} | more, 200
        for more in either + chats:
            yield "/v1/chat/completions", common | {"messages": [{"role": "user", "content": TEXT}], "stream": stream} | more, 200
    for more in {"max_tokens": -1}, {"max_tokens": 1.5}, {"stream": 2}, {"return_token_ids": "maybe"}, {"return_token_ids": []}:
        yield "/v1/completions", common | {"prompt": TEXT} | more, 400


def merge(into: Json, doc: Json, is_cumulative: bool) -> None:
    """An engine puts several tokens into one event when it is busy, so only the sum of the events can be compared."""
    for name, value in doc.items():
        if name == "choices":
            for choice in value:
                merge(into.setdefault(f"choice {choice['index']}", {}), choice, is_cumulative)
        elif isinstance(value, dict):
            into[name] = into.get(name) or {}
            merge(into[name], value, is_cumulative)
        elif value is None or name in UNREPEATABLE:
            into.setdefault(name, None)
        elif into.get(name) and not is_cumulative and (isinstance(value, list) or name in STREAMED_TEXT):
            into[name] += value
        else:
            into[name] = value


def content(reply: Reply, route: str) -> Json:
    merged: Json = {"type": reply.headers["content-type"]}
    for event in reply.events if "event-stream" in merged["type"] else ["data: " + reply.body.decode()]:
        if event.startswith("data: {"):
            merge(merged, json.loads(event.removeprefix("data: ")), route == "/generate")
        elif not event.startswith(": policy-version "):
            merged.setdefault("other events", []).append(event)
    return merged


def compare(kind: str, model: str, direct: tuple[str, int], pool: tuple[str, int], **headers: str) -> None:
    def ask(address: tuple[str, int], route: str, body: Json) -> Reply:
        """Each request gets a cache of its own, because a cached prompt is rounded differently."""
        more = {"cache_salt" if kind == "vllm" else "extra_key": uuid.uuid4().hex} | ({} if route == "/generate" else {"model": model})
        request = Request(address, route, body | more, Content_Type="application/json", **headers)
        request.http.sock.settimeout(900)
        return request.reply()

    cases, differences = list(requests(kind)), []
    for route, body, status in cases:
        theirs, ours = ask(direct, route, body), ask(pool, route, body)
        wanted, got = content(theirs, route), content(ours, route)
        stamps = {str(got.pop(name, None)) for name in STAMPS}
        if not (theirs.status == ours.status == status and ours.whole and got == wanted
                and stamps == {ours.headers["policy-version"]}):
            differences.append(f"{route} {body}\n  direct: {theirs.status} {wanted}\n  pool:   {ours.status} {got} {stamps}")
    assert not differences, "\n".join(differences)
    print(f"  ok: {len(cases)} replies through the pool equal the engine's own", flush=True)
