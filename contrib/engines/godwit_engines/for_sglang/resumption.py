"""Resumes chat completions in SGLang (see serve/resumption.py), and lets a pool continue requests to /generate."""

from __future__ import annotations

import copy
import functools
import warnings
from collections import OrderedDict
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from typing import Any

from starlette.responses import StreamingResponse

from ..serve import defaults
from ..serve.prompt_clock import PromptClock, install_in_transformers
from ..serve.resumption import KEY, Intercepted, Resumption, check_tokens
from ..base.versions import parse
from . import hooks

__all__ = ["abort_only_own", "finish_before_abort", "handle_chat", "no_text_within_character", "report_defaults", "restore_output"]

_SPECIAL_TOKENS_MAX = 64
"""More than a tokenizer adds to a text, and than speculative decoding reserves."""
_LOGPROBS = ("output_token_logprobs", "output_top_logprobs")


def _find_ignored_stop(request: Any, tokens: list[int]) -> None:
    """The position counts from the beginning of `output_ids`, so it is 0 or less for tokens at the end of the prompt."""
    if request.sampling_params.ignore_eos and hooks.IGNORED_STOP:
        try:
            hooks.FIND_STOP.of(request)(tokens)
        except TypeError as error:  # The method is private, and an exception here would end the scheduler.
            warnings.warn(f"godwit: with this SGLang, a continued reply's ignored_stop misses earlier tokens: {error}", stacklevel=1)


def restore_output(scheduler: Any, request: Any) -> None:
    """In the scheduler, when a request is queued. Its grammar has been compiled by then."""
    custom = request.sampling_params.custom_params or {}
    if not custom or request.output_ids or request.to_finish or request.finished():
        return
    if type(count := custom.get("godwit_output_in_prompt")) is int and count > 0:  # The pool continues a request to /generate.
        _find_ignored_stop(request, list(request.origin_input_ids[-count:]))
    if not (tokens := custom.get(KEY)) or not hooks.RESUMPTION:
        return
    try:
        check_tokens(tokens, scheduler.model_config.vocab_size, request.sampling_params.max_new_tokens)
        for token in tokens if request.grammar else ():
            request.grammar.accept_token(token)
    except ValueError as error:
        request.set_finish_with_abort(str(error))
        return
    request.output_ids.extend(tokens)
    _find_ignored_stop(request, tokens)
    request.is_retracted, request.logprob_start_len = True, -1
    hooks.COUNT_REASONING.of(scheduler.batch_result_processor)(request, tokens)
    if request.return_logprob:  # These lists are indexed by the position in the output.
        request.logprob.output_token_logprobs_val.extend([0.0] * len(tokens))
        request.logprob.output_token_logprobs_idx.extend(tokens)
        if request.logprob.top_logprobs_num:
            request.logprob.output_top_logprobs_val.extend([[]] * len(tokens))
            request.logprob.output_top_logprobs_idx.extend([[]] * len(tokens))


def finish_before_abort(original: Callable[..., Any], request: Any, new_accepted_len: int = 1) -> None:
    """Around Req.update_finish_state. SGLang lets an abort hide an end in the same step, and a pool would go on past that end."""
    if (abort := request.to_finish) and new_accepted_len and request.output_ids and hooks.ABORT_MESSAGE.find(abort) == "Aborted":
        request.to_finish = None
        original(request, new_accepted_len)
        request.to_finish = None if request.finished() else abort
    original(request, new_accepted_len)


def no_text_within_character(_text: str) -> str:
    """Replaces find_printable_text. SGLang would send the whole characters of a token that also begins another one. A pool could not
    tell that from a token after which the next engine may begin, and that engine would leave the begun character out."""
    return ""


def _prompt_tokens(manager: Any, request: Any, limit: int) -> int:
    """A text is tokenized only if it may come within `limit` tokens of the end of the context."""
    if not isinstance(request.text, str):
        return len(request.input_ids or ())
    is_short = len(request.text.encode(errors="replace")) + _SPECIAL_TOKENS_MAX + limit < manager.max_req_len
    return 0 if is_short or not manager.tokenizer else len(manager.tokenizer.encode(request.text))


def report_defaults(manager: Any, request: Any, *_: Any, **__: Any) -> None:
    """Before TokenizerManager.generate_request, which for a stream is called only after the reply's head has been sent."""
    if defaults.route_to_report() != "/generate" or not isinstance(own := request.sampling_params or {}, dict):
        return
    from sglang.srt.environ import envs

    supplied = {name: value for name, value in (manager.preferred_sampling_params or {}).items() if name not in own}
    default = supplied.pop("max_new_tokens", manager.sampling_params_class().max_new_tokens)
    asked, cap = own.get("max_new_tokens", default), envs.SGLANG_MAX_NEW_TOKENS_LIMIT.get()
    limit = min((int(n) for n in (asked, cap if cap and cap > 0 else None) if isinstance(n, int | float)), default=None)
    # SGLang shortens its own limit to fit the context, but would refuse a continuation that asks for the rest of it.
    if limit is not None and own.get("max_new_tokens") is None:
        room = manager.max_req_len - manager.num_reserved_tokens - _prompt_tokens(manager, request, limit)
        limit = limit if limit <= room else None
    defaults.report(supplied, limit)


def abort_only_own(original: Callable[..., Any], manager: Any, request: Any, **named: Any) -> Any:
    """Around TokenizerManager.create_abort_task. SGLang aborts a stream's id 2 s after its end, when a continuation may have it.

    With `live_request`, a reply has several generations, and SGLang itself checks which of them has the id."""
    def abort_request(rid: str, **how: Any) -> None:
        state = manager.rid_to_state.get(rid)
        if not state or not request.is_single or state.obj is request or named.get("live_request"):
            manager.abort_request(rid, **how)

    report_defaults(manager, request)  # Of a stream's calls, only this one comes before the head of its reply.
    return original(Intercepted(manager, abort_request=abort_request), request, **named)


class _Chat(Resumption):
    chat_request: Any = None

    async def generate(self, handler: Any, release: str, request: Any, raw_request: Any) -> AsyncGenerator[Any, None]:
        manager = handler.tokenizer_manager
        is_incremental = request.stream and manager.incremental_streaming_output
        parses_tools = not hooks.PARSES_TOOLS.is_on(handler) or hooks.PARSES_TOOLS.of(handler)(self.chat_request)
        self.begin(request.input_ids or request.text, release, handler.reasoning_parser, handler.tool_call_parser,
                   stream_parsers=(handler.reasoning_parser, parses_tools and handler.tool_call_parser) if request.stream else ())
        if self.tokens:
            request.rid = self.id
            request.sampling_params["custom_params"] = (request.sampling_params.get("custom_params") or {}) | {KEY: self.tokens}
        async with aclosing(manager.generate_request(request, raw_request)) as results:
            waiting: Any = None
            async for result in results:
                meta, self.id = result["meta_info"], result["meta_info"]["id"]
                if self.count < len(self.tokens):
                    if waiting and is_incremental:
                        result |= {name: waiting[name] + result[name] for name in ("text", "output_ids")}
                        meta |= {name: waiting["meta_info"][name] + meta[name] for name in _LOGPROBS if name in meta}
                    # Within a character, SGLang holds back the text after the last space, of which the client has a part.
                    if not meta["finish_reason"] and len(result["text"]) < sum(characters for _, characters in self._steps):
                        waiting = result
                        continue
                    for piece in self._split_first(result, request.stream, is_incremental):
                        yield piece
                if is_incremental:
                    self.note(list(result["output_ids"]), len(result["text"]), bool(meta["finish_reason"]))
                elif request.stream:  # The list of ids may have grown since the text was taken.
                    self.note(list(result["output_ids"][self.count:meta["completion_tokens"]]), len(result["text"]) - self.characters,
                              bool(meta["finish_reason"]))
                yield result

    def _split_first(self, result: Any, is_streamed: bool, is_incremental: bool) -> Iterator[Any]:
        """The first result has the earlier output too. This yields it step by step, and leaves what is new."""
        meta, kept = result["meta_info"], len(self.tokens)
        if result["output_ids"][:kept] != self.tokens:
            if is_streamed and (meta["finish_reason"] or {}).get("type") == "abort":
                self.count = kept  # It was still in the queue, so the pool may send the same steps elsewhere.
            else:
                self.tokens = []  # The scheduler has not taken them.
            return
        for start, end, left, right in self.replay() if is_streamed else ():
            so_far = {"finish_reason": None, "completion_tokens": end, "output_token_logprobs_length": end}
            yield {"output_ids": self.tokens[start * is_incremental:end], "text": result["text"][left * is_incremental:right],
                   "meta_info": meta | so_far | {name: [] for name in _LOGPROBS}}
        self.count = kept
        if is_incremental or not is_streamed:
            meta |= {name: meta[name][kept:] for name in _LOGPROBS if name in meta}
        if "output_token_sampling_mask_length" in meta:  # The pool adds the earlier rows.
            meta["output_token_sampling_mask_length"] += kept
        if is_incremental:
            result |= {"output_ids": result["output_ids"][kept:], "text": result["text"][self.characters:]}

    def build_reply(self, build: Callable[..., Any], request: Any, results: list[Any], *more: Any, **named: Any) -> Any:
        is_aborted = results[0]["meta_info"]["finish_reason"]["type"] == "abort"
        reply = build(request, results, *more, **named)
        if (self.tokens or is_aborted) and hooks.METADATA.is_on(reply):
            reply.metadata[KEY] = self.step(list(results[0]["output_ids"][self.count:]))
        return reply


async def _as_one_item(generate: Callable[..., Any], **arguments: Any) -> AsyncGenerator[str, None]:
    if events := [event async for event in generate(**arguments)]:
        yield "".join(events)


def _convert_by_clock(clock: PromptClock, handler: Any, *arguments: Any, **named: Any) -> Any:
    """SGLang renders the prompt in this method, which it calls in another thread."""
    install_in_transformers()
    if "strftime_now" in str(getattr(handler.tokenizer_manager.tokenizer, "chat_template", "")):
        hooks.PROMPT_CACHE.set(handler, OrderedDict())  # The shared cache may have this prompt with another date.
    with clock.in_use():
        return hooks.RENDER.of(type(handler))(handler, *arguments, **named)


async def handle_chat(original: Callable[..., Any], handler: Any, request: Any, raw_request: Any) -> Any:
    """In the server, around OpenAIServingChat.handle_request."""
    from sglang import __version__

    if (raw_request is None or "policy-resumable" not in raw_request.headers or (parse(__version__) or (1, 0, 1)) < (1, 0, 1)
            or request.n > 1 or request.return_hidden_states or request.bootstrap_room is not None
            or any(row.find(request) for row in hooks.UNJOINABLE)):
        return await original(handler, request, raw_request)
    try:
        chat, own = _Chat((await raw_request.json()).get(KEY)), copy.copy(handler)
    except ValueError as error:
        return handler.create_error_response(str(error))
    chat.chat_request = request
    if defaults.route_to_report():
        preferred = handler.tokenizer_manager.preferred_sampling_params or {}
        defaults.report(defaults.left_to_engine(preferred | (handler.default_sampling_params or {}), request))
    own.tokenizer_manager = Intercepted(handler.tokenizer_manager,
                                        generate_request=functools.partial(chat.generate, handler, __version__))
    hooks.RENDER.set(own, functools.partial(_convert_by_clock, chat.clock, own))
    hooks.STREAM_STEP.set(own, functools.partial(_as_one_item, hooks.STREAM_STEP.of(handler)))
    hooks.BUILD_REPLY.set(own, functools.partial(chat.build_reply, hooks.BUILD_REPLY.of(handler)))
    reply = await original(own, request, raw_request)
    if isinstance(reply, StreamingResponse):
        reply.body_iterator = chat.relay(reply.body_iterator)
    return reply
