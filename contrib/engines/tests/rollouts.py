"""The stories `rollouts` and `images` of test_pool.py: chat completions and routed experts across handovers.

There is one engine. It aborts its requests as a preempted island does, and then gets them back from the pool.
"""

from __future__ import annotations

import base64
import functools
import io
import json
import random
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import replies
import zoo
from engines import PROBE_ENTRY_POINTS, Engine, Setup, write_distribution
from PIL import Image
from served import BUILD, OFFLINE, free_port, until
from tokenizers import Tokenizer, decoders, models, pre_tokenizers
from harness import Request, User

sys.path.insert(0, str(Path(__file__).parents[1]))
from godwit_engines.serve.resumption import Resumption

Json = dict[str, Any]
BOTH = ("--reasoning-parser", "qwen3", "--enable-return-routed-experts")
SETUPS = {
    # On a CPU, Dynamo traces into vLLM's capture of routed experts, and fails there.
    "vllm": Setup((*BOTH, "--max-model-len", "512", "--max-num-seqs", "8", "--enable-prefix-caching", "--enable-auto-tool-choice",
                   "--tool-call-parser", "hermes", "--enable-scale-out", "--enforce-eager"), stand_ins=("routed_experts",)),
    "sglang": Setup((*BOTH, "--max-total-tokens", "8192", "--max-running-requests", "8", "--tool-call-parser", "qwen"),
                    stand_ins=("routed_experts",)),
}
IMAGE_SETUPS = {"vllm": Setup(("--no-enable-prefix-caching",), images=True),
                "sglang": Setup(("--disable-radix-cache", "--incremental-streaming-output"), stand_ins=("stateless_linear_attention",),
                                images=True)}
MARKERS = ["<unk>", "<s>", "</s>", "<think>", "</think>", "<tool_call>", "</tool_call>"]
END_OF_THOUGHT = MARKERS.index("</think>")
NO_MARKERS = {str(token): -100 for token in range(len(MARKERS))}
"""A random model may write a marker anywhere, and the engines' parsers remove markers from the text."""
NOTE = {"text": "Pfuhlschnepfen fliegen 11.000 km von Alaska nach Neuseeland, ohne Rast. 斑尾塍鹬 ist ihr Name in China."}
TOOL = {"type": "function", "function": {"name": "note", "strict": True, "parameters": {
    "type": "object", "properties": {"text": {"const": NOTE["text"]}}, "required": ["text"], "additionalProperties": False}}}
CHAT = "/v1/chat/completions"


def write_tokenizer(directory: Path) -> Tokenizer:
    """A token is a marker, a byte or a word, so a random model often stops within a character."""
    words = [*MARKERS, *sorted(pre_tokenizers.ByteLevel.alphabet())]
    words += [f"Ġw{i}" for i in range(len(words), zoo.VOCAB)]
    tokenizer = Tokenizer(models.BPE({word: i for i, word in enumerate(words)}, []))
    tokenizer.pre_tokenizer, tokenizer.decoder = pre_tokenizers.ByteLevel(add_prefix_space=False), decoders.ByteLevel()
    tokenizer.add_special_tokens(MARKERS[:3])
    tokenizer.add_tokens(MARKERS[3:])
    tokenizer.save(str(directory / "tokenizer.json"))
    config = json.loads((directory / "tokenizer_config.json").read_text())
    config["chat_template"] = ("{% for message in messages %}{{ message.content }}{% if message.content == 'dated' %}"
                               "{{ strftime_now('%d %b %Y %H:%M:%S.%f') }}{% endif %}{% endfor %}<think>")
    (directory / "tokenizer_config.json").write_text(json.dumps(config))
    return tokenizer


class MissedError(Exception):
    """A handover came before a generation had tokens, or after its end."""


def repeated(check: Callable[..., None]) -> Callable[..., None]:
    """The engine does not wait for the test, so a check whose handover has missed runs again."""
    @functools.wraps(check)
    def run(*arguments: Any, **named: Any) -> None:
        for _ in range(8):
            try:
                return check(*arguments, **named)
            except MissedError as error:
                print(f"  {check.__name__} runs again, because {error}", flush=True)
        raise AssertionError(f"{check.__name__} has never seen its generations continue")

    return run


def need_continued(*turns: Turn) -> None:
    if not all(turn.parts and not turn.restarts for turn in turns):
        raise MissedError(f"its turns had these numbers of parts and restarts: {[(len(turn.parts), turn.restarts) for turn in turns]}")


class Turn:
    """What a client makes of a reply."""

    def __init__(self, path: str, body: Json, **headers: str) -> None:
        self.path, self.body, self.request_headers = path, body, headers
        self.objects: list[Json] = []
        self.parts: list[Json] = []
        self.told_versions: list[Json] = []

    def run(self, address: tuple[str, int]) -> Turn:
        request = Request(address, self.path, self.body, Content_Type="application/json", **self.request_headers)
        request.http.sock.settimeout(900)
        reply = request.http.getresponse()
        assert reply.status == 200, reply.read()
        self.restarts = int(reply.getheader("Policy-Restarts", 0))
        for line in (line.decode() for line in reply) if self.body.get("stream") else ["data: " + reply.read().decode()]:
            assert not line.startswith(": resume") or "Policy_Resumable" in self.request_headers, line
            if line.startswith("data: {"):
                self.objects.append(json.loads(line[6:]))
                assert "error" not in self.objects[-1], line
                self.parts = self.objects[-1].get("weight_version_parts", self.parts)
            elif line.startswith(": policy-version-parts "):
                self.parts = json.loads(line.split(maxsplit=2)[2])
            elif line.startswith(": versions "):
                self.told_versions = json.loads(line.split(maxsplit=2)[2])
        return self

    def all(self, *names: str) -> list[Any]:
        """The values of the members with these names, at any depth, that are not null."""
        def walk(value: Any) -> Iterator[Any]:
            for name, member in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
                yield from [member] if name in names and member is not None else walk(member)

        return list(walk(list(self.objects)))

    def text(self, *names: str) -> str:
        return "".join(value for value in self.all(*names) if isinstance(value, str))

    def tokens(self) -> list[int]:
        return [int(token) for ids in self.all("token_ids", "output_ids") for token in np.ravel(ids)]

    def prompt(self) -> list[int]:
        return self.all("prompt_token_ids", "input_ids")[0]

    def scores(self) -> list[float]:
        return [row["logprob"] for logprobs in self.all("logprobs") for row in logprobs["content"]]

    def experts(self) -> np.ndarray:
        data = base64.b64decode(self.all("routed_experts")[0], validate=True)
        if data.startswith(b"\x93NUMPY"):
            return np.load(io.BytesIO(data))
        return np.frombuffer(data, np.int32).reshape(-1, zoo.QWEN3_MOE["num_hidden_layers"], zoo.QWEN3_MOE["num_experts_per_tok"])


class Story:
    def __init__(self, engine: str, user: User, checkpoints: list[Path], has_images: bool) -> None:
        self.is_vllm, self.user, self.checkpoints, self.version = engine == "vllm", user, checkpoints, 0
        self.pool, self.direct, self.threads = ("127.0.0.1", free_port()), ("127.0.0.1", free_port()), ThreadPoolExecutor(8)
        for checkpoint in () if has_images else checkpoints:
            self.tokenizer = write_tokenizer(checkpoint)

    def chat(self, prompt: str, stream: bool, headers: Json | None = None, **more: Any) -> Turn:
        ids = ({"return_token_ids": True, "return_weight_versions": True} if self.is_vllm
               else {"return_input_ids_in_sglext": True, "return_output_ids_in_sglext": True})
        usage = {"stream_options": {"include_usage": True}} if stream else {}
        return Turn(CHAT, {"model": "tiny", "messages": [{"role": "user", "content": prompt}], "stream": stream, "temperature": 1,
                           "top_p": 1, "logprobs": True, "top_logprobs": 2, **ids, **usage, **more}, **headers or {})

    def call(self, stream: bool, **more: Any) -> Turn:
        bias = NO_MARKERS | {str(END_OF_THOUGHT): 4.5} | {str(self.tokenizer.encode(space).ids[0]): -50 for space in " \n\t\r"}
        return self.chat("call", stream, max_tokens=300, tools=[TOOL], tool_choice={"type": "function", "function": {"name": "note"}},
                         logit_bias=bias, **more)

    def native(self, prompt: list[int], tokens: int, **more: Any) -> Turn:
        sampling = {"temperature": 0, "ignore_eos": True, "logit_bias": NO_MARKERS}
        if self.is_vllm:
            return Turn("/v1/completions", {"model": "tiny", "prompt": prompt, "max_tokens": tokens, "return_token_ids": True,
                                            **sampling, **more})
        return Turn("/generate", {"input_ids": prompt, "return_routed_experts": True, **more,
                                  "sampling_params": sampling | {"max_new_tokens": tokens}})

    def at(self, host: str) -> tuple[str, Path]:
        return "--run", (self.user.home / f".local/state/godwit/{host}/run").resolve()

    def update(self) -> None:
        self.version += 1
        self.user.run("seed", "publish", self.checkpoints[self.version % len(self.checkpoints)], *self.at("trainer"))
        until("the new version", lambda: self.user.json("status", *self.at("island"))["engine"]["served"] == self.version, 600)

    def hand_over(self, meanwhile: Callable[[], None] = lambda: None) -> None:
        self.user.run("drain", *self.at("island"), "--hand-over", "--timeout", "0", code=None)
        meanwhile()
        self.user.run("drain", *self.at("island"), "--undo")

    def check_whole(self, turn: Turn) -> None:
        tokens, usage = turn.tokens(), turn.all("usage")[-1]
        assert len(turn.parts) > 1 and not turn.restarts and sum(part["tokens"] for part in turn.parts) == len(tokens), turn.parts
        assert (usage["prompt_tokens"], usage["completion_tokens"]) == (len(turn.prompt()), len(tokens)), usage
        assert len(turn.scores()) == len(tokens) and all(-999 < score for score in turn.scores()), turn.scores()
        assert len({doc["id"] for doc in turn.objects}) == len(turn.all("role")) == len(turn.all("finish_reason")) == 1
        assert not turn.all("godwit_resume")
        end = tokens.index(END_OF_THOUGHT) if END_OF_THOUGHT in tokens else len(tokens)
        thought, wanted = turn.text("reasoning", "reasoning_content"), self.tokenizer.decode(tokens[:end])
        assert thought.replace("\ufffd", "").strip() == wanted.replace("\ufffd", "").strip(), (thought, wanted)
        for spans in turn.all("weight_versions"):
            assert ([int(span["version"]) for span in spans for _ in range(span["start"], span["end"])] ==
                    [part["start"] for part in turn.parts for _ in range(part["tokens"])]), (spans, turn.parts)

    def prefill(self, turn: Turn) -> list[float]:
        tokens, n = turn.prompt() + turn.tokens(), len(turn.tokens())
        if not self.is_vllm:
            rows = self.native(tokens, 1, return_logprob=True, logprob_start_len=0).run(self.pool).all("input_token_logprobs")[0]
            return [row[0] for row in rows[-n:]]
        rows = self.native(tokens, 1, prompt_logprobs=0).run(self.pool).all("prompt_logprobs")[0]
        return [row[str(token)]["logprob"] for row, token in zip(rows[-n:], tokens[-n:], strict=True)]

    @repeated
    def check_chats(self) -> None:
        """A grammar forces the call, so it is right only if the grammar and the parsers go on where they were."""
        calls = [self.call(stream) for stream in (True, False)]
        thoughts = [self.chat("think", stream, max_tokens=200, stop=[" w300 w301"], logit_bias=NO_MARKERS) for stream in (True, False)]
        held = self.chat("two", True, {"Policy_Hold_Stream": "true"}, n=2, max_tokens=60, logit_bias=NO_MARKERS)
        runs = [self.threads.submit(turn.run, self.pool) for turn in (held, *reversed(calls), *reversed(thoughts))]

        def is_in_call() -> bool:
            return "</think>" in [row["token"] for logprobs in calls[0].all("logprobs") for row in logprobs["content"]][:-60]

        for has_come in lambda: len(thoughts[0].objects) > 8, is_in_call:
            until("the streams go on", lambda has_come=has_come: has_come() or any(run.done() for run in runs[1:]), 600)
            self.hand_over()
        for run in runs:
            run.result()
        need_continued(*calls, *thoughts)
        if not held.restarts:
            raise MissedError("the held stream did not start again")
        for turn in calls + thoughts:
            self.check_whole(turn)
        for turn in calls:
            assert json.loads(turn.text("arguments")) == NOTE and turn.all("name") == ["note"], turn.all("tool_calls")
        for turn in thoughts:
            errors = np.abs(np.subtract(turn.scores(), self.prefill(turn)))
            assert len(errors) == 200 and errors.mean() < 0.05, errors
        assert not held.parts and len(held.tokens()) == 120 and len(held.all("role")) == 2, held.objects
        print(f"  ok: chats of {[[part['tokens'] for part in turn.parts] for turn in calls + thoughts]} tokens, and a held stream",
              flush=True)

    @repeated
    def check_plain_stream(self) -> None:
        """Without log probabilities and token ids, many steps have no event. The version changes at the handover."""
        call = self.call(True, logprobs=False, top_logprobs=None, return_token_ids=False)
        clock = self.chat("clock", True, max_tokens=300, logit_bias=NO_MARKERS)
        runs = [self.threads.submit(turn.run, self.pool) for turn in (call, clock)]
        until("the streams go on", lambda: len(clock.scores()) > 80 or any(run.done() for run in runs), 600)
        self.hand_over(self.update)
        need_continued(*[run.result() for run in runs])
        for turn in call, clock:
            last = turn.objects[-1]
            assert len(turn.parts) == 2, turn.parts
            assert (last["weight_version_start"], last["weight_version_end"]) == (self.version - 1, self.version)
        self.check_whole(clock)
        assert json.loads(call.text("arguments")) == NOTE and call.all("name") == ["note"], call.all("tool_calls")
        print(f"  ok: a plain stream of {[part['tokens'] for part in call.parts]} tokens has both versions", flush=True)

    @repeated
    def check_like_uninterrupted(self, **more: Any) -> None:
        """A prefill rounds otherwise, so the two may part at a close choice, but their log probabilities agree until then."""
        whole, turn = (self.chat("same", True, temperature=0, max_tokens=150, ignore_eos=True, **more) for _ in range(2))
        whole.run(self.direct)
        run = self.threads.submit(turn.run, self.pool)
        until("the stream goes on", lambda: len(turn.scores()) > 10 or run.done(), 600)
        self.hand_over()
        need_continued(run.result())
        seam, ours, theirs = turn.parts[0]["tokens"], turn.tokens(), whole.tokens()
        assert len(ours) == len(theirs), turn.all("finish_reason")
        common = next((i for i in range(len(ours)) if ours[i] != theirs[i]), len(ours))
        # Without a parser, SGLang drops the log probability of a token that has no text.
        errors = np.abs([a - b for a, b in zip(turn.scores(), whole.scores(), strict=False)])[seam:min(common, seam + 10)]
        assert common > seam and errors.mean() < 0.02, (seam, common, errors)
        print(f"  ok: with {', '.join(more)}, {common - seam} tokens after the handover equal an uninterrupted chat's", flush=True)

    @repeated
    def check_dated_prompt(self, stream: bool) -> None:
        """The template prints microseconds, so no two renderings agree by themselves."""
        turn, beside = (self.chat(prompt, is_streamed, max_tokens=300, ignore_eos=True, logit_bias=NO_MARKERS)
                        for prompt, is_streamed in (("dated", stream), ("dated", True)))
        runs = [self.threads.submit(each.run, self.pool) for each in (turn, beside)]
        until("the stream goes on", lambda: len(beside.scores()) > 10 or any(run.done() for run in runs), 600)
        self.hand_over()
        need_continued(*[run.result() for run in runs])
        self.check_whole(turn)
        assert turn.prompt() != beside.prompt()
        print(f"  ok: a chat whose template prints the time is continued, with stream={stream}", flush=True)

    def check_repeated_ids(self) -> None:
        """SGLang notices a closed connection only after seconds."""
        def send(rid: str, stream: bool) -> Request:
            return Request(self.pool, "/generate", self.native([70, 71], 400, rid=rid, stream=stream).body,
                           Content_Type="application/json")

        def await_running(count: int) -> None:
            until(f"the engine runs {count} requests",
                  lambda: Request(self.direct, "/v1/loads").reply().json()["loads"][0]["num_running_reqs"] == count, 600)

        for stream in False, True:
            await_running(0)
            first = send("again", stream)
            await_running(1)
            twin = send("again", False).reply()
            assert twin.status == 400 and b"Duplicate request ID" in twin.body, twin
            first.leave()
            turn = self.native([70, 71], 400, rid="again", stream=stream).run(self.pool)
            assert turn.all("finish_reason")[-1]["type"] == "length", turn.objects[-1]
        print("  ok: a request that its client has left can be sent again at once", flush=True)

    def first_step(self, streamed: Turn, stream: bool) -> Json:
        """Returns the first step of a streamed request. That of a whole reply needs only the prompt, and not the parsers."""
        lines = Request(self.direct, CHAT, streamed.body, Content_Type="application/json", **streamed.request_headers).reply().events
        step = next(json.loads(line.split(maxsplit=2)[2]) for line in lines if '"needs"' in line)
        if not stream:
            (whole := Resumption(None)).begin(streamed.run(self.direct).prompt())
            step["needs"] = whole.step([])["needs"]
        return step

    def check_bad_steps(self) -> None:
        """Any client of an engine can send steps, so they must not end it."""
        first = self.chat("bad", True, {"Policy_Resumable": "true"}, max_tokens=4, ignore_eos=True)
        step = self.first_step(first, stream=False)
        for steps in "x", [{}], [step | {"token_ids": [zoo.VOCAB + 5]}], [step | {"token_ids": [9] * 4}]:
            reply = Request(self.direct, CHAT, first.body | {"stream": False, "stream_options": None, "godwit_resume": steps},
                            Content_Type="application/json", **first.request_headers).reply()
            assert reply.status >= 400, reply
        print("  ok: bad steps are refused", flush=True)

    def check_seam_before_a_partial_character(self) -> None:
        first = self.chat("seam", True, {"Policy_Resumable": "true"}, max_tokens=100, logit_bias={"300": 100})
        step = self.first_step(first, stream=True)
        rest = self.chat("seam", True, first.request_headers, max_tokens=len(step["token_ids"]) + 4, godwit_resume=[step],
                         logit_bias={str(self.tokenizer.encode("斑").ids[0]): 100}).run(self.direct)
        assert step["characters"] and len(rest.scores()) == 4, rest.objects
        assert not rest.text("reasoning", "reasoning_content", "content").strip("\ufffd"), rest.objects
        print("  ok: a partial character after the seam does not repeat the last word", flush=True)

    def check_experts(self) -> None:
        seen = []
        for _ in range(2):
            pooled, direct = (self.native([*range(20, 60)], 20).run(address).experts() for address in (self.pool, self.direct))
            assert len(pooled) == 59 and np.array_equal(pooled, direct) and len(np.unique(pooled)) > 2
            seen.append(pooled)
            self.update()
        assert not np.array_equal(*seen)
        print("  ok: the experts equal those of a direct call, before and after an update", flush=True)

    @repeated
    def check_continued_experts(self, make: Callable[[], Turn], prompt: list[int], tokens: int, skipped: int = 0) -> None:
        """Each part must have the rows of a direct call under its own version."""
        began = time.monotonic()
        old = make().run(self.direct)
        duration, turn = time.monotonic() - began, make()
        run = self.threads.submit(turn.run, self.pool)
        time.sleep(duration / 3)  # An unstreamed reply does not show how far it is.
        self.hand_over(self.update)
        need_continued(run.result())
        experts, (first, second) = turn.experts(), turn.parts
        assert second["start"] == first["end"] + 1 and turn.tokens()[:first["tokens"]] == old.tokens()[:first["tokens"]]
        new = self.native(prompt + turn.tokens()[:first["tokens"]], second["tokens"]).run(self.direct).experts()[skipped:]
        seam = len(prompt) + first["tokens"] - 1 - skipped
        assert len(experts) == len(prompt) + tokens - 1 - skipped and not np.array_equal(experts[:seam], new[:seam])
        assert np.array_equal(experts[:seam], old.experts()[:seam]) and np.array_equal(experts[seam:], new[seam:])
        if turn.path == CHAT:
            self.check_whole(turn)
        print(f"  ok: {turn.path} has the experts of both versions, {seam} and {len(experts) - seam} rows", flush=True)

    def check_split_character(self) -> None:
        lead, rest = self.tokenizer.encode("é").ids
        first = self.chat("split", True, {"Policy_Resumable": "true"}, max_tokens=100, logit_bias={"300": 100})
        for stream in True, False:
            step = self.first_step(first, stream)
            turn = self.chat("split", stream, first.request_headers, max_tokens=2, logit_bias={str(rest): 100},
                             godwit_resume=[step | {"token_ids": [lead], "characters": 0}]).run(self.direct)
            rows = [bytes(row["bytes"]) for logprobs in turn.all("logprobs") for row in logprobs["content"]]
            # vLLM gives all bytes of a character to its last token.
            assert rows == ["é".encode()[0 if self.is_vllm else 1:]], turn.objects
        print("  ok: a character that a handover splits has its bytes", flush=True)

    @repeated
    def check_versions(self) -> None:
        """Streams cross an update, and then a handover with another one. The last has routed experts, so it starts again."""
        def streams() -> list[Turn]:
            if not self.is_vllm:
                return [self.native([70, 71], 480, stream=True, return_routed_experts=wanted) for wanted in (False, True)]
            return [self.native([70, 71], 480, stream=True, return_weight_versions=True),
                    self.chat("versions", True, max_tokens=480, ignore_eos=True),
                    Turn("/inference/v1/generate", {"token_ids": [70, 71], "stream": True,
                                                    "sampling_params": {"max_tokens": 480, "ignore_eos": True}})]

        def await_events() -> None:
            seen = [(turn, len(turn.objects)) for turn in pooled + direct]
            until("the streams go on",
                  lambda: all(len(turn.objects) > n + 5 for turn, n in seen) or any(run.done() for run in runs), 600)

        (*pooled, held), direct = streams(), streams() * self.is_vllm
        for turn in direct:
            turn.request_headers = {"Policy_Token_Versions": "true"}
        runs = [self.threads.submit(turn.run, self.direct if turn in direct else self.pool) for turn in (*pooled, held, *direct)]
        await_events()
        self.update()
        await_events()
        self.hand_over(self.update)
        for run in runs:
            run.result()
        need_continued(*pooled)
        if not held.restarts:
            raise MissedError("the stream with routed experts did not start again")
        assert held.all("weight_versions") == [[{"version": str(self.version), "start": 0, "end": 480}]] and not held.parts, held.parts
        for turn in pooled:
            (spans,) = turn.all("weight_versions")
            assert [int(span["version"]) - self.version for span in spans] == [-2, -1, 0] and not turn.told_versions, spans
            assert [i for span in spans for i in range(span["start"], span["end"])] == [*range(480)], spans
            assert spans[-1]["start"] == turn.parts[0]["tokens"], (spans, turn.parts)
        for turn in direct:  # A pool that loses its island has only these comments.
            (spans,) = turn.all("weight_versions")
            assert turn.told_versions == [{"version": span["version"], "start": span["start"]} for span in spans]
        print("  ok: every token has its version across an update and a handover", flush=True)

    @repeated
    def check_meta_info(self) -> None:
        """Every token is a stop token that SGLang ignores, so the first of them comes before the handover."""
        stops = {"stop_token_ids": [*range(zoo.VOCAB)]}
        chat = self.chat("meta", False, max_tokens=200, ignore_eos=True, logit_bias=NO_MARKERS, return_meta_info=True,
                         return_routed_experts=True, return_prompt_token_ids=True, **stops)
        native = self.native([70, 71], 200, stream=True, return_prompt_token_ids=True, return_routed_experts=False)
        native.body["sampling_params"] |= stops
        whole = Turn(CHAT, chat.body).run(self.direct).all("meta_info")[0]
        runs = [self.threads.submit(turn.run, self.pool) for turn in (chat, native)]
        until("the stream goes on", lambda: len(native.objects) > 20 or any(run.done() for run in runs), 600)
        self.hand_over(self.update)
        need_continued(*[run.result() for run in runs])
        (meta,) = chat.all("meta_info")
        assert meta.keys() == whole.keys() and whole["finish_reason"]["ignored_stop"] == {"position": 1}, (meta.keys(), whole)
        for name in "finish_reason", "prompt_tokens", "completion_tokens", "reasoning_tokens", "output_token_logprobs_length":
            assert meta[name] == whole[name], (name, meta[name], whole[name])
        assert [tuple(row[:2]) for row in meta["output_token_logprobs"]] == list(zip(chat.scores(), chat.tokens(), strict=True))
        assert all(chat.scores()) and [len(row) for row in meta["output_top_logprobs"]] == [2] * 200
        assert len(chat.experts()) == len(chat.prompt()) + 199 and chat.all("weight_versions") == [meta["weight_versions"]] * 2
        assert [span["end"] for span in meta["weight_versions"]] == [chat.parts[0]["tokens"], 200]
        assert native.all("finish_reason") == [whole["finish_reason"]] and native.all("prompt_token_ids")[-1] == [70, 71]
        print(f"  ok: a chat of {[part['tokens'] for part in chat.parts]} tokens has its whole meta_info", flush=True)

    def run(self) -> None:
        replies.compare("vllm" if self.is_vllm else "sglang", "tiny", self.direct, self.pool)
        self.check_split_character()
        self.check_versions()
        if not self.is_vllm:
            self.check_meta_info()
            self.check_repeated_ids()
        for stream in True, False:
            self.check_dated_prompt(stream)
        self.check_bad_steps()
        self.check_seam_before_a_partial_character()
        self.check_chats()
        self.check_plain_stream()
        self.check_like_uninterrupted(frequency_penalty=2, presence_penalty=2)
        self.check_experts()
        prompt, start = [*range(70, 80)], {"routed_experts_prompt_start": 9} if self.is_vllm else {"routed_experts_start_len": -1}
        self.check_continued_experts(lambda: self.native(prompt, 150, **start), prompt, 150, skipped=9)
        self.check_continued_experts(lambda: self.chat("experts", False, temperature=0, max_tokens=150, ignore_eos=True,
                                                       logit_bias=NO_MARKERS, return_routed_experts=True),
                                     self.tokenizer.encode("experts<think>").ids, 150)


@contextmanager
def started(kind: type[Engine], work: Path, family: str, setup: Setup) -> Iterator[Story]:
    (probe := work / f"{kind.name}-{family}").mkdir()
    write_distribution(probe, "probe", "0", PROBE_ENTRY_POINTS)
    env = OFFLINE | kind.base_environment(work, probe) | {
        "GODWIT_PYTHON": sys.executable, "PROBE_OPTIONS": " ".join(setup.stand_ins), "PROBE_SOCKETS": str(probe), "PROBE_STOCK": ""}
    words = kind.command(Path("MODEL"), setup, None)
    with User(BUILD / "tools/godwit", env) as user:
        story, log = Story(kind.name, user, zoo.versions(family, probe), setup.images), user.home / "serve.log"
        token = user.json("up", "--publish", "tiny", "--pool", story.pool[1])["token"]
        user.run("seed", "publish", story.checkpoints[0])
        user.run("up", "--join", token, "--name", "island")
        serve = user.start(log, "serve", "--name", "island", "--gate", free_port(), kind.name, "--port", story.direct[1],
                           *words[words.index("MODEL") + 1:])
        try:
            until("the pool is ready", lambda: serve.poll() is not None or Request(story.pool, "/health").reply().status == 200, 900)
            assert serve.poll() is None
            yield story
        except Exception:
            print(log.read_text(errors="replace")[-6000:])
            raise


def check(kind: type[Engine], work: Path) -> None:
    with started(kind, work, "qwen3-moe", SETUPS[kind.name]) as story:
        story.run()
    print(f"ok: {kind.title}'s rollouts behind the pool", flush=True)


def check_images(kind: type[Engine], work: Path) -> None:
    Image.frombytes("RGB", (96, 64), random.Random(1).randbytes(96 * 64 * 3)).save(file := io.BytesIO(), "PNG")
    image = {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{base64.b64encode(file.getvalue()).decode()}"}}
    with started(kind, work, "qwen3.5", IMAGE_SETUPS[kind.name]) as story:
        story.check_like_uninterrupted(messages=[{"role": "user", "content": [image, {"type": "text", "text": "t5 t6"}]}])
    print(f"ok: {kind.title} continues a chat about an image", flush=True)
