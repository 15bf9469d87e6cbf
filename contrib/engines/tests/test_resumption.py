#!/usr/bin/env python3
"""What the plugins write around a chat's events, in the cases that a real engine cannot be made to show."""

from __future__ import annotations

import asyncio
import json
import sys
from array import array
from collections.abc import AsyncGenerator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock, call, patch

sys.path.insert(0, str(Path(__file__).parents[1]))
from godwit_engines.serve.prompt_clock import PromptDatetime
from godwit_engines.serve.resumption import Resumption
from godwit_engines.for_sglang.resumption import (
    _Chat,
    abort_only_own,
    finish_before_abort,
    handle_chat,
    no_text_within_character,
    restore_output,
)

ERROR, DONE = 'data: {"error": {}}\n\n', "data: [DONE]\n\n"


def relayed(chat: Resumption, events: AsyncGenerator[str, None]) -> list[Any]:
    """A step's comment becomes its start and its tokens."""
    async def collect() -> str:
        return "".join([text async for text in chat.relay(events)])

    return [(step["start"], step.get("token_ids")) if line.startswith(": resume") and (step := json.loads(line[9:])) else line + "\n\n"
            for line in asyncio.run(collect()).split("\n\n")[:-1]]


def first_step(*origin: Any) -> dict[str, Any]:
    (chat := Resumption(None)).begin(*origin)
    return chat.step([7], 1)


def test_a_step_without_an_event_is_reported_before_the_next_event() -> None:
    async def events() -> AsyncGenerator[str, None]:
        chat.note([7], 1, False)
        yield "role\n\n"
        chat.note([8], 1, False)
        yield "text\n\n"
        chat.note([9], 1, True)
        yield "end\n\n"
        yield DONE

    chat = Resumption(None)
    assert relayed(chat, events()) == [(0, None), "role\n\n", (0, [7]), "text\n\n", (1, [8]), "end\n\n", (2, [9]), DONE]


def test_an_error_during_the_replay_is_not_dropped() -> None:
    async def events() -> AsyncGenerator[str, None]:
        next(chat.replay())
        for event in "role\n\n", "old\n\n", ERROR, DONE:
            yield event

    (chat := Resumption([first_step([1])])).begin([1])
    assert relayed(chat, events()) == [(1, None), ERROR, DONE]


def test_only_a_difference_that_matters_starts_afresh() -> None:
    for prompt, release, parser, resumes_whole, resumes_stream in (
            ([1], "1.0.1", "a", True, True), ([2], "1.0.1", "a", False, False), ([1], "1.0.1+cu130", "a", True, True),
            ([1], "1.0.1.post1", "a", True, True), ([1], "1.1.0", "a", True, False), ([1], "1.0.1", "b", True, False)):
        for is_streamed, resumes in (False, resumes_whole), (True, resumes_stream):
            (first := Resumption(None)).begin([1], "1.0.1", "a", stream_parsers=["a"] * is_streamed)
            (chat := Resumption([first.step([7])])).begin(prompt, release, parser, stream_parsers=[parser] * is_streamed)
            assert chat.tokens == [7] * resumes, (prompt, release, parser, is_streamed)


def test_a_resumed_prompt_has_the_time_of_the_first_one() -> None:
    def render(chat: Resumption) -> str:
        with chat.clock.in_use():
            return PromptDatetime.now().isoformat()

    (first := Resumption(None)).begin(prompt := render(first))
    (second := Resumption([first.step([7])])).begin(render(second))
    assert second.tokens == [7] and render(second) == prompt
    assert render(Resumption([{"token_ids": [7], "characters": 1, "clock": "2001-02-03T04:05:06"}])) == "2001-02-03T04:05:06"
    assert PromptDatetime.now().year > 2001 and "clock" not in first_step([1])


def test_the_digest_is_that_of_the_released_plugin() -> None:
    needs = "7e034af0153ebd1e9e311988b7b440d5"
    (chat := Resumption([{"token_ids": [7], "characters": 1, "needs": needs}])).begin([1], "a")
    assert chat.tokens == [7] and first_step([1], "a")["needs"] == needs


def test_sglang_keeps_the_steps_of_a_stream_that_was_aborted_in_its_queue() -> None:
    async def generate_request(*_: Any) -> AsyncGenerator[Any, None]:
        yield {"output_ids": ids, "text": "x" * len(ids),
               "meta_info": {"id": "a", "finish_reason": reason, "completion_tokens": len(ids)}}

    async def events() -> AsyncGenerator[str, None]:
        async for _ in chat.generate(handler, "1", SimpleNamespace(stream=True, input_ids=[1], sampling_params={}), None):
            yield "role\n\n"

    handler = SimpleNamespace(reasoning_parser=None, tool_call_parser=None,
                              tokenizer_manager=SimpleNamespace(incremental_streaming_output=False, generate_request=generate_request))
    for ids, reason, start in ([], {"type": "abort"}, 1), ([5], None, 0):  # noqa: B007 (generate_request reads them)
        chat = _Chat([first_step([1], "1", None, None)])
        assert relayed(chat, events())[0] == (start, None)


def test_sglang_replays_only_when_it_has_all_of_the_earlier_text() -> None:
    async def generate_request(*_: Any) -> AsyncGenerator[Any, None]:
        for count, (ids, text) in enumerate([([7, 8], ""), ([9], "aé")], 2):
            yield {"output_ids": ids, "text": text,
                   "meta_info": {"id": "a", "finish_reason": None, "completion_tokens": count, "output_token_logprobs": ids}}

    async def pieces() -> list[Any]:
        results = chat.generate(handler, "1", SimpleNamespace(stream=True, input_ids=[1], sampling_params={}), None)
        return [(result["output_ids"], result["text"], result["meta_info"]["output_token_logprobs"]) async for result in results]

    handler = SimpleNamespace(reasoning_parser=None, tool_call_parser=None,
                              tokenizer_manager=SimpleNamespace(incremental_streaming_output=True, generate_request=generate_request))
    chat = _Chat([first_step([1], "1", None, None)])
    assert asyncio.run(pieces()) == [([7], "a", []), ([8, 9], "é", [8, 9])]


def test_a_development_build_of_sglang_needs_no_newer_members() -> None:
    async def generate_request(*_: Any) -> AsyncGenerator[Any, None]:
        yield result

    async def original(own: Any, *_: Any) -> list[Any]:
        return [item async for item in own.tokenizer_manager.generate_request(SimpleNamespace(stream=False, input_ids=[1]), None)]

    result = {"meta_info": {"id": "a"}}
    handler = SimpleNamespace(reasoning_parser=None, tool_call_parser="qwen", _generate_stream_content=None, _build_chat_response=None,
                              _convert_to_internal_request=None, tokenizer_manager=SimpleNamespace(generate_request=generate_request))
    request = SimpleNamespace(n=1, return_hidden_states=False, bootstrap_room=None)
    raw_request = SimpleNamespace(headers={"policy-resumable": "true"}, json=AsyncMock(return_value={}))
    with patch("sglang.__version__", "0.5.24.dev1"):
        assert asyncio.run(handle_chat(original, handler, request, raw_request)) == [result]


def test_the_scheduler_survives_a_change_of_a_private_method() -> None:
    seen, sampling = [], SimpleNamespace(ignore_eos=True, custom_params={"godwit_output_in_prompt": 2})
    for method, warnings in ({"_check_token_based_finish": seen.append}, 0), ({"_check_token_based_finish": lambda: 0}, 1):
        with patch("warnings.warn") as warn:
            restore_output(None, SimpleNamespace(sampling_params=sampling, origin_input_ids=[1, 2, 3], output_ids=[], to_finish=None,
                                                 finished=bool, ignored_stop_token_len=None, **method))
        assert warn.call_count == warnings and seen == [[2, 3]]


def test_an_ended_stream_does_not_abort_its_successor() -> None:
    from sglang.srt.managers.tokenizer_manager import TokenizerManager

    old, new = (SimpleNamespace(is_single=True, rid="a") for _ in range(2))
    manager = SimpleNamespace(rid_to_state={"a": SimpleNamespace(obj=new)}, abort_request=Mock())
    for request, named, is_aborted in (old, {}, False), (new, {}, True), (old, {"live_request": lambda: new}, True):
        manager.abort_request.reset_mock()
        with patch.object(asyncio, "sleep", AsyncMock()):
            asyncio.run(abort_only_own(TokenizerManager.create_abort_task, manager, request, **named)())
        assert manager.abort_request.call_args_list == [call("a", exact_match=True)] * is_aborted


def test_an_abort_does_not_hide_the_end_of_a_generation() -> None:
    from sglang.srt.managers.schedule_batch import FINISH_ABORT, Req
    from sglang.srt.sampling.sampling_params import SamplingParams

    for tokens, error, wanted in ([5, 2], None, "stop"), ([2, 5], None, "stop"), ([5, 6], None, "abort"), ([5, 2], "failed", "abort"):
        (sampling := SamplingParams(max_new_tokens=9)).normalize(None)
        request = Req("a", "", array("q", [1]), sampling, eos_token_ids={2}, vocab_size=10)
        request.output_ids.extend(tokens)
        request.to_finish = FINISH_ABORT(error)
        finish_before_abort(Req.update_finish_state, request, len(tokens))
        assert request.finished_reason.to_json()["type"] == wanted and not request.to_finish


def test_sglang_sends_no_text_for_a_token_that_ends_within_a_character() -> None:
    from sglang.srt.managers import incremental_detokenize as sglang

    def texts() -> list[str]:
        state = sglang.DetokenizeState(decode_ids=[], surr_offset=0, read_offset=0, header=None)
        return [state.step(read_text=text, surr_text="", finished_reason=None, trim_matched_stop=None)
                for text in ("中\ufffd", "中文")]

    assert texts() == ["中", "文"]
    with patch.object(sglang, "find_printable_text", no_text_within_character):
        assert texts() == ["", "中文"]


if __name__ == "__main__":
    for name, test in list(globals().items()):
        if name.startswith("test_"):
            test()
            print(f"ok: {name}")
