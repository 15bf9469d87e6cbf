"""What the adapter needs of SGLang's internals, all of which it reaches through its table of hooks."""

from __future__ import annotations

import datetime
import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from types import SimpleNamespace
from typing import Any

import torch
from torch import nn

from ..base.reachable import key_of, may_be_weights, tensors_in, tensors_of
from . import RUNNERS, hooks

__all__ = ["disarm_watchdog", "drop_image_embeddings", "forward", "gather", "graph_switch", "group", "not_begun", "replica",
           "replica_rank", "role", "server_args", "tokens_in_flight", "wait_for_slower_ranks", "weight_scope", "why_no_updates",
           "without_memory_statistics"]


def server_args() -> dict[str, Any]:
    return dict(hooks.SETTINGS.of(hooks.CONTEXT.get()())() if hooks.SETTINGS else vars(RUNNERS[0].server_args))


def _stage() -> Any:
    return hooks.TP_GROUP.of(hooks.PARALLEL.get()())


@functools.cache
def group() -> Any:
    """The process group of the ranks that compute together: all of a replica, also with data-parallel attention."""
    if hooks.STAGES.of(server_args()) > 1:  # a group of its own, because the stages pass messages in SGLang's at other times
        return torch.distributed.new_group(backend="gloo", timeout=datetime.timedelta(hours=2))
    return _stage().cpu_group


def gather(value: Any) -> list[Any]:
    values = [value] * group().size()
    if len(values) > 1:
        torch.distributed.all_gather_object(values, value, group=group())
    return values


def wait_for_slower_ranks() -> None:
    """After loading, SGLang ends a rank that has waited 480 s for the others of its stage, but each host's stream arrives at the
    speed of its own link. The same ranks therefore meet here first, where the group's own limit of two hours applies."""
    if _stage().world_size > 1:
        torch.distributed.barrier(group=_stage().cpu_group)


def replica_rank() -> int:
    ranks = hooks.PARALLEL.get()() if hooks.DP_RANK else hooks.RUNNER_RANKS.find(RUNNERS[0], RUNNERS[0])
    return int(hooks.DP_RANK.of(ranks) or 0)


def replica(args: dict[str, Any]) -> tuple[int, int]:
    """Which of the independent replicas of --dp-size this is, and how many there are."""
    if hooks.REPLICAS.of(args) == 1 or hooks.DP_ATTENTION.of(args):
        return 0, 1
    return replica_rank(), int(hooks.REPLICAS.of(args))


def role(scheduler: Any) -> str:
    """Returns "prefill" or "decode" for separate servers, which may change at run time, and otherwise "null"."""
    return str(scheduler.disaggregation_mode.value)


def not_begun(scheduler: Any) -> list[Any]:
    """The queued requests that have no keys and values yet. Those that wait in a decode server have the prefill server's."""
    if role(scheduler) == "decode":
        return []
    if role(scheduler) != "prefill":
        return list(scheduler.waiting_queue)
    bootstrap = scheduler.disagg_prefill_bootstrap_queue
    return [*scheduler.waiting_queue, *hooks.PREFILL_QUEUE.read(bootstrap, ()), *hooks.PREFILL_WAITERS.read(bootstrap, ())]


def disarm_watchdog(scheduler: Any) -> None:
    """SGLang ends a scheduler that has a current batch and makes no step for five minutes. Its next step sets the batch again."""
    if hooks.CURRENT_BATCH:
        hooks.CURRENT_BATCH.set(scheduler, None)


@contextmanager
def tokens_in_flight(scheduler: Any) -> Iterator[None]:
    """The overlap scheduler adds a step's tokens to its requests only after it has launched the next step. In this context they
    have placeholders for them, so that SGLang counts them for the version that has computed them."""
    lengths: dict[Any, int] = {}
    for step in hooks.STEPS_IN_FLIGHT.read(scheduler, ()):
        accepted = hooks.ACCEPTED.find(step.result)
        for number, request in enumerate(step.batch.reqs):
            if not (request.finished() or request.is_retracted or request is step.batch.chunked_req):
                lengths.setdefault(request, len(request.output_ids))
                request.output_ids.extend([0] * (1 if accepted is None else int(accepted[number])))
    try:
        yield
    finally:
        for request, length in lengths.items():
            del request.output_ids[length:]


@contextmanager
def without_memory_statistics() -> Iterator[None]:
    """For a line of its debug log, SGLang's loader measures the free memory twice, and empties torch's cache each time.

    It also empties the cache if a module's tensors have moved. A fast path cannot tell that use of their addresses from a read."""
    with hooks.FREE_MEMORY.replaced(lambda *args, **kwargs: 0.0) if hooks.FREE_MEMORY else nullcontext(), \
            hooks.ADDRESSES.replaced(lambda module: set()) if hooks.ADDRESSES else nullcontext():
        yield


def graph_switch(runner: Any) -> Callable[[bool], None] | None:
    """The runner computes eagerly while it has no runners of graphs. Speculative decoding relies on them."""
    if not hooks.GRAPHS or not all(row.is_on(runner) for row in hooks.GRAPH_RUNNERS) or hooks.SPECULATES.of(server_args()):
        return None
    graphs, eager = {row: row.of(runner) for row in hooks.GRAPH_RUNNERS}, hooks.EAGER_RUNNER.find(runner)

    def switch(use: bool) -> None:
        for row, each in graphs.items():
            row.set(runner, each if use or each is eager else None)

    return switch


def _lora_wrappers(model: nn.Module) -> list[tuple[nn.Module, str, Any]]:
    """Each with its parent and its name there. SGLang puts them around the layers after it has loaded the model."""
    wrapper = hooks.LORA_WRAPPER.get() if hooks.LORA and hooks.LORA_WRAPPER.is_imported else ()
    return [(parent, name, child) for parent in model.modules() for name, child in parent._modules.items()
            if isinstance(child, wrapper)]


@contextmanager
def weight_scope(model: nn.Module) -> Iterator[None]:
    """What SGLang enters around its own updates of a model's weights, with the model as it was loaded: LoRA's wrappers would
    change the names by which the loader finds parameters."""
    updater = next((hooks.UPDATER.find(runner) for runner in RUNNERS if runner.model is model), None)
    wrappers = _lora_wrappers(model)
    for parent, name, wrapper in wrappers:
        parent._modules[name] = wrapper.base_layer
    try:
        with hooks.WEIGHT_SCOPE.find(updater, nullcontext)():
            yield
    finally:
        for parent, name, wrapper in wrappers:
            parent._modules[name] = wrapper


def forward(runner: Any) -> torch.Tensor:
    """SGLang's dummy run, as it uses for tuning kernels. The run returns nothing, so its result is caught on the way."""
    original, results = hooks.MODEL_FORWARD.of(runner.model), []

    def keep(tokens: torch.Tensor, *args: Any, **kwargs: Any) -> Any:
        stage_input = kwargs.get(hooks.STAGE_INPUT.attribute)
        for hidden in () if stage_input is None else stage_input.tensors.values():
            if hidden.is_floating_point():  # a later stage would make zeros of zeros, whatever its weights
                hidden.copy_(torch.linspace(-1, 1, hidden.shape[-1], device=hidden.device))
        results.append(original(torch.full_like(tokens, 3), *args, **kwargs))
        return results[-1]
    count = _stage().world_size
    with torch.no_grad(), hooks.MODEL_FORWARD.replaced(keep, runner.model), hooks.FILL_VALUE.replaced(lambda: 1, runner.attn_backend):
        for state in tensors_in(hooks.LAYER_STATE.find(hooks.STATE_POOL.find(runner.req_to_token_pool))):
            state.zero_()  # each run would begin with the last one's state
        eager, tokens = hooks.EAGER_RUNNER.of(runner), count * (hooks.DRAFT_TOKENS.of(server_args()) or 1)
        hooks.DUMMY_RUN.of(eager)(batch_size=count, buffers=hooks.DUMMY_BUFFERS.of(eager)(tokens))
    last = results[-1]
    output: torch.Tensor = hooks.LOGITS.of(last) if hooks.LOGITS.is_on(last) else last["hidden_states"]
    return output


def drop_image_embeddings() -> None:
    """SGLang finds what its vision tower has made of an image by the image alone, and keeps some for a prefill's later chunks."""
    if hooks.IMAGE_CACHE and hooks.IMAGE_CACHE.is_imported and (cache := hooks.IMAGE_CACHE.get()) is not None:
        cache.clear()
    if hooks.DROP_HELD_ROWS and hooks.DROP_HELD_ROWS.is_imported:
        hooks.DROP_HELD_ROWS.get()()


def _shows_its_cache(module: nn.Module) -> bool:
    """SGLang cannot refresh these caches, but Godwit follows them like any other tensor of a module.

    They are DeepSeek-V4.1's weights in bf16 on Hopper and the parts of its hyper-connections, and Kimi K3's copy of some rows."""
    if (why := hooks.CACHE_ERROR.find(module)) is not None:
        return "SGLANG_OPT_HOPPER_BLOCK_FP8_BF16" in why or "SGLANG_K3_SHARDED_MOE" in why
    return hooks.HC_PARTS.attribute in vars(module)


def why_no_updates(model: nn.Module) -> str:
    """SGLang knows of some caches of its own, outside the model, that no update refreshes."""
    for _, name, wrapper in _lora_wrappers(model):
        base = set(map(key_of, tensors_of(wrapper.base_layer).values()))
        if any(may_be_weights(t) and key_of(t) not in base for t in tensors_in(hooks.LORA_COPIES.find(wrapper))):
            return f"the LoRA backend keeps its own copy of some of the weights or scales of {name}"
    if not hooks.HIDDEN_CACHES:
        return ""
    guard = hooks.HIDDEN_CACHES.get()
    others = SimpleNamespace(modules=lambda: (module for module in model.modules() if not _shows_its_cache(module)))
    return str((guard(others) if inspect.signature(guard).parameters else guard()) or "")
