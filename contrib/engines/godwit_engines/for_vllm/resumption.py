"""Resumes chat completions in vLLM (serve/resumption.py), and tells a pool a request's defaults and its tokens' versions."""

from __future__ import annotations

import copy
import datetime
import json
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any

import numpy as np
import vllm

from ..serve import defaults
from ..serve.prompt_clock import PromptDatetime, install_in_transformers, pass_to_threads
from ..serve.resumption import KEY, Intercepted, Resumption, check_tokens
from ..base.versions import parse
from . import hooks

__all__ = ["install_in_core", "install_in_server"]

_CHARACTER_MAX_TOKENS = 4
_STATES: ContextVar[list[Any]] = ContextVar("godwit_states")
"""Collects the output processor's states of the stream that the present task serves."""


def _tokens_of(request: Any) -> Any:
    return request.sampling_params and (request.sampling_params.extra_args or {}).get(KEY)


def _can_resume() -> bool:
    """Before 0.36, vLLM has a model runner that ignores the output tokens of a new request."""
    return (parse(vllm.__version__) or (0, 36)) >= (0, 36) and bool(hooks.RESUMPTION)


@cache
def install_in_core() -> None:
    if not _can_resume():
        return
    from vllm.v1.request import RequestStatus

    preprocess, unblock = hooks.PREPROCESS.get(), hooks.UNBLOCK.get()

    @wraps(preprocess)
    def preprocess_add_request(core: Any, message: Any) -> Any:
        request, wave = preprocess(core, message)
        if tokens := _tokens_of(request):
            model = core.vllm_config.model_config
            check_tokens(tokens, model.get_vocab_size(), min(request.max_tokens, model.max_model_len - request.num_prompt_tokens))
            request.append_output_token_ids(tokens)
        return request, wave

    @wraps(unblock)
    def advance_grammar(scheduler: Any, request: Any) -> Any:
        if request.status == RequestStatus.WAITING_FOR_STRUCTURED_OUTPUT_GRAMMAR and (tokens := _tokens_of(request)):
            if (grammar := request.structured_output_request.grammar) is None:
                return False
            if not isinstance(grammar, Exception) and not scheduler.structured_output_manager.accept_tokens(request, tokens):
                request.structured_output_request.grammar = ValueError(f"the grammar rejects the tokens of {KEY}")
        return unblock(scheduler, request)

    hooks.PREPROCESS.replace(preprocess_add_request)
    hooks.UNBLOCK.replace(advance_grammar)


def _piece(result: Any, **members: Any) -> Any:
    piece = copy.copy(result)
    piece.outputs = [copy.copy(result.outputs[0])]
    vars(piece.outputs[0]).update(members)
    return piece


class _Chat(Resumption):
    whole_step: dict[str, Any] | None = None

    async def generate(self, handler: Any, is_streamed: bool, prompt: Any, params: Any, request_id: str,
                       **more: Any) -> AsyncGenerator[Any, None]:
        parsers = [row.find(handler.parser_cls) for row in hooks.PARSERS]
        self.id = request_id
        self.begin(hooks.PROMPT_PARTS.of(handler)(prompt).token_ids, vllm.__version__, parsers,
                   stream_parsers=parsers if is_streamed else ())
        if self.tokens:
            params.extra_args = (params.extra_args or {}) | {KEY: self.tokens}
        async with aclosing(handler.engine_client.generate(prompt, params, self.id, **more)) as results:
            async for result in results:
                output = result.outputs[0]
                if not is_streamed:
                    self._take_whole(result, output, params.routed_experts_prompt_start)
                elif self.count < len(self.tokens):
                    for start, end, left, right in self.replay():
                        yield _piece(result, token_ids=self.tokens[start:end], text=output.text[left:right],
                                     logprobs=[None] * (end - start), finish_reason=None)
                    output.text = output.text[self.characters:]
                if is_streamed:
                    self.note(list(output.token_ids), len(output.text), result.finished)
                yield result

    def _take_whole(self, result: Any, output: Any, experts_start: int) -> None:
        """vLLM returns no log probabilities and experts for the earlier tokens. The pool has them."""
        self.count = kept = len(self.tokens)
        if kept or output.finish_reason == "abort":
            self.whole_step = self.step(list(output.token_ids[kept:]))
        if kept and output.logprobs is not None:
            output.logprobs = [None] * kept + list(output.logprobs)[min(kept, _CHARACTER_MAX_TOKENS):]
        if kept and output.routed_experts is not None:
            missing = len(result.prompt_token_ids) + kept - 1 - experts_start
            output.routed_experts = np.pad(output.routed_experts, ((missing, 0), (0, 0), (0, 0)))


async def _relay_with_versions(events: AsyncGenerator[str, None]) -> AsyncGenerator[str, None]:
    _STATES.set(states := list[Any]())
    told = 0
    async with aclosing(events):
        async for event in events:
            if len(states) == 1 and len(starts := states[0].weight_version_starts) > told:
                told = len(starts)
                yield f": versions {json.dumps([{'version': version, 'start': start} for version, start in starts])}\n\n"
            yield event


def _report_for_chat(handler: Any, request: Any) -> None:
    defaults.report(defaults.left_to_engine(handler.default_sampling_params, request))


def _report_for_completion(handler: Any, request: Any) -> None:
    defaults.report(defaults.left_to_engine(handler.default_sampling_params, request), request.max_tokens, handler.override_max_tokens)


def _report_for_tokens(handler: Any, request: Any) -> None:
    """On this route vLLM supplies only a missing limit. It is the only one whose streams have routed experts."""
    own = request.sampling_params.max_tokens if request.is_sampling_param_provided("max_tokens") else None
    limits = (handler.default_sampling_params.get("max_tokens"), handler.override_max_tokens) if own is None else (own,)
    has_experts = request.stream and handler.engine_client.vllm_config.aux_output_config.enable_return_routed_experts
    defaults.report({"return_routed_experts": True} if has_experts else {}, *limits)


def _for_pool(create: Callable[..., Any], report_defaults: Callable[[Any, Any], None]) -> Callable[..., Any]:
    """vLLM lists the versions only in a stream's last event, which never comes from an island that is lost."""
    @wraps(create)
    async def handle(handler: Any, request: Any, raw_request: Any = None, *more: Any, **named: Any) -> Any:
        if defaults.route_to_report():
            report_defaults(handler, request)
        reply = await create(handler, request, raw_request, *more, **named)
        if (isinstance(reply, AsyncGenerator) and raw_request is not None and "policy-token-versions" in raw_request.headers
                and hooks.WANTS_VERSIONS.find(request, True)):
            return _relay_with_versions(reply)
        return reply

    return handle


def _install_prompt_clock() -> None:
    """vLLM renders templates in the renderer's threads, and writes the date for gpt-oss itself."""
    install_in_transformers()
    if hooks.PROMPT_CLOCK:
        hooks.RENDER.replace(pass_to_threads(hooks.RENDER.get()))
        hooks.HARMONY_CLOCK.replace(Intercepted(datetime, datetime=PromptDatetime))


@cache
def install_in_server() -> None:
    if not _can_resume():
        return
    from vllm.logprobs import Logprob

    create, new_state = hooks.CREATE_CHAT.get(), hooks.NEW_STATE.get()

    def from_new_request(**arguments: Any) -> Any:
        state = new_state(**arguments)
        if tokens := _tokens_of(arguments["request"]):
            state.detokenizer.update(tokens, False)
            state.sent_tokens_offset = len(tokens)
            if (rows := state.logprobs_processor.logprobs) is not None:  # vLLM completes a character from the rows before it.
                for token in tokens[-_CHARACTER_MAX_TOKENS:]:
                    rows.append({token: Logprob(0.0, 1, "")})
        _STATES.get([]).append(state)
        return state

    @wraps(create)
    async def create_chat_completion(handler: Any, request: Any, raw_request: Any = None) -> Any:
        if (raw_request is None or "policy-resumable" not in raw_request.headers or (request.n or 1) > 1 or request.use_beam_search
                or request.echo or request.prompt_logprobs is not None or request.kv_transfer_params or request.ec_transfer_params):
            return await create(handler, request, raw_request)
        chat, own = _Chat(request.model_extra.pop(KEY, None)), copy.copy(handler)
        own.engine_client = Intercepted(handler.engine_client, generate=lambda *args, **more: chat.generate(
            handler, bool(request.stream), *args, **more))
        with chat.clock.in_use():
            reply = await create(own, request, raw_request)
        if isinstance(reply, AsyncGenerator):
            return chat.relay(reply)
        if chat.whole_step and hooks.CHOICES.is_on(reply):
            setattr(reply, KEY, chat.whole_step)
            if logprobs := reply.choices[0].logprobs:
                del logprobs.content[:len(chat.tokens)]
        return reply

    _install_prompt_clock()
    defaults.install()
    hooks.NEW_STATE.replace(staticmethod(from_new_request))
    hooks.CREATE_CHAT.replace(_for_pool(create_chat_completion, _report_for_chat))
    hooks.CREATE_COMPLETION.replace(_for_pool(hooks.CREATE_COMPLETION.get(), _report_for_completion))
    hooks.SERVE_TOKENS.replace(_for_pool(hooks.SERVE_TOKENS.get(), _report_for_tokens))
