"""What the adapter needs of SGLang's internals, each found by what a release has and not by its number."""

from __future__ import annotations

import datetime
import functools
import importlib
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from sglang.srt import distributed
from torch import nn

from ..base.reachable import key_of, may_be_weights, tensors_in, tensors_of
from . import RUNNERS

__all__ = ["disarm_watchdog", "drop_image_embeddings", "forward", "gather", "graph_switch", "group", "not_begun", "replica", "role",
           "server_args", "tokens_in_flight", "wait_for_slower_ranks", "weight_scope", "why_no_updates",
           "without_memory_statistics"]


def _find(module: str, name: str) -> Any:
    """A function of SGLang's, or None where this release does not have it."""
    try:
        return getattr(importlib.import_module(f"sglang.srt.{module}"), name, None)
    except ModuleNotFoundError:
        return None


def _ranks() -> Any:
    """Whatever knows this process's place among the others."""
    get_parallel = _find("runtime_context", "get_parallel")
    return get_parallel() if get_parallel and hasattr(get_parallel(), "dp_rank") else RUNNERS[0]


def server_args() -> dict[str, Any]:
    get_context = _find("runtime_context", "get_context")
    if get_context and hasattr(get_context(), "resolved_server_args_dict"):
        return dict(get_context().resolved_server_args_dict())
    return dict(vars(RUNNERS[0].server_args))


def _stage() -> Any:
    return getattr(_ranks(), "tp_group", None) or distributed.get_tp_group()


@functools.cache
def group() -> Any:
    """The process group of the ranks that compute together: all of a replica, also with data-parallel attention."""
    if server_args().get("pp_size", 1) > 1:  # a group of its own, because the stages pass messages in SGLang's at other times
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


def replica(args: dict[str, Any]) -> tuple[int, int]:
    """Which of the independent replicas of --dp-size this is, and how many there are."""
    if args.get("dp_size", 1) == 1 or args.get("enable_dp_attention"):
        return 0, 1
    return int(getattr(_ranks(), "ps", _ranks()).dp_rank), int(args["dp_size"])


def role(scheduler: Any) -> str:
    """Returns "prefill" or "decode" for separate servers, which may change at run time, and otherwise "null"."""
    return str(scheduler.disaggregation_mode.value)


def not_begun(scheduler: Any) -> list[Any]:
    """The queued requests that have no keys and values yet. Those that wait in a decode server have the prefill server's."""
    if role(scheduler) == "decode":
        return []
    bootstrap = scheduler.disagg_prefill_bootstrap_queue if role(scheduler) == "prefill" else None
    return [*scheduler.waiting_queue, *getattr(bootstrap, "queue", ()), *getattr(bootstrap, "room_waiters", ())]


def disarm_watchdog(scheduler: Any) -> None:
    """SGLang ends a scheduler that has a current batch and makes no step for five minutes. Its next step sets the batch again."""
    setattr(scheduler, "cur_batch_for_debug" if hasattr(scheduler, "cur_batch_for_debug") else "cur_batch", None)


@contextmanager
def tokens_in_flight(scheduler: Any) -> Iterator[None]:
    """The overlap scheduler adds a step's tokens to its requests only after it has launched the next step. In this context they
    have placeholders for them, so that SGLang counts them for the version that has computed them."""
    lengths: dict[Any, int] = {}
    for step in getattr(scheduler, "inflight_steps", ()):
        accepted = getattr(step.result, "accept_lens", None)
        for number, request in enumerate(step.batch.reqs):
            if not (request.finished() or request.is_retracted or request is step.batch.chunked_req):
                lengths.setdefault(request, len(request.output_ids))
                request.output_ids.extend([0] * (1 if accepted is None else int(accepted[number])))
    try:
        yield
    finally:
        for request, length in lengths.items():
            del request.output_ids[length:]


def without_memory_statistics() -> AbstractContextManager[object]:
    """For a line of its debug log, SGLang's loader measures the free memory twice, and empties torch's cache each time."""
    return mock.patch("sglang.srt.model_loader.loader.get_available_gpu_memory", lambda *args, **kwargs: 0.0, create=True)


def graph_switch(runner: Any) -> Callable[[bool], None] | None:
    """The runner computes eagerly while it has no runners of graphs. Speculative decoding relies on them."""
    graphs = {name: getattr(runner, name, None) for name in ("decode_cuda_graph_runner", "prefill_cuda_graph_runner")}
    if not all(hasattr(runner, name) for name in graphs) or server_args().get("speculative_algorithm"):
        return None
    eager = getattr(runner, "eager_runner", None)
    return lambda use: vars(runner).update({name: each if use or each is eager else None for name, each in graphs.items()})


def _lora_wrappers(model: nn.Module) -> list[tuple[nn.Module, str, Any]]:
    """Each with its parent and its name there. SGLang puts them around the layers after it has loaded the model."""
    wrapper = getattr(sys.modules.get("sglang.srt.lora.layers"), "BaseLayerWithLoRA", ())
    return [(parent, name, child) for parent in model.modules() for name, child in parent._modules.items()
            if isinstance(child, wrapper)]


@contextmanager
def weight_scope(model: nn.Module) -> Iterator[None]:
    """What SGLang enters around its own updates of a model's weights, with the model as it was loaded: LoRA's wrappers would
    change the names by which the loader finds parameters."""
    updater = next((getattr(runner, "weight_updater", None) for runner in RUNNERS if runner.model is model), None)
    wrappers = _lora_wrappers(model)
    for parent, name, wrapper in wrappers:
        parent._modules[name] = wrapper.base_layer
    try:
        with getattr(updater, "weight_scope", nullcontext)():
            yield
    finally:
        for parent, name, wrapper in wrappers:
            parent._modules[name] = wrapper


def forward(runner: Any) -> torch.Tensor:
    """SGLang's dummy run, as it uses for tuning kernels. The run returns nothing, so its result is caught on the way."""
    original, results = runner.model.forward, []

    def keep(tokens: torch.Tensor, *args: Any, **kwargs: Any) -> Any:
        for hidden in getattr(kwargs.get("pp_proxy_tensors"), "tensors", {}).values():
            if hidden.is_floating_point():  # a later stage would make zeros of zeros, whatever its weights
                hidden.copy_(torch.linspace(-1, 1, hidden.shape[-1], device=hidden.device))
        results.append(original(torch.full_like(tokens, 3), *args, **kwargs))
        return results[-1]
    count = _stage().world_size
    with torch.no_grad(), mock.patch.object(runner.model, "forward", keep), \
            mock.patch.object(runner.attn_backend, "get_cuda_graph_seq_len_fill_value", lambda: 1):
        for state in tensors_in(getattr(getattr(runner.req_to_token_pool, "mamba_pool", None), "mamba_cache", None)):
            state.zero_()  # each run would begin with the last one's state
        if eager := getattr(runner, "eager_runner", None):
            tokens = count * (server_args().get("speculative_num_draft_tokens") or 1)
            eager._dummy_run(batch_size=count, buffers=eager._alloc_dummy_decode_buffers(tokens))
        else:
            runner._dummy_run(count)
    last = results[-1]
    output: torch.Tensor = last.next_token_logits if hasattr(last, "next_token_logits") else last["hidden_states"]
    return output


def drop_image_embeddings() -> None:
    """SGLang finds what its vision tower has made of an image by the image alone, and never clears that cache."""
    for name in ("mm_schedule", "mm_utils"):
        if (cache := getattr(sys.modules.get(f"sglang.srt.managers.{name}"), "embedding_cache", None)) is not None:
            cache.clear()


def _shows_its_cache(module: nn.Module) -> bool:
    """SGLang cannot refresh these caches, but Godwit follows them like any other tensor of a module.

    They are DeepSeek-V4.1's weights in bf16 on Hopper and the parts of its hyper-connections, and Kimi K3's copy of some rows."""
    if (why := getattr(module, "_derived_weight_cache_error", None)) is not None:
        return "SGLANG_OPT_HOPPER_BLOCK_FP8_BF16" in why or "SGLANG_K3_SHARDED_MOE" in why
    return "_hc_attn_bf16_parts" in vars(module)


def why_no_updates(model: nn.Module) -> str:
    """SGLang knows of some caches of its own, outside the model, that no update refreshes."""
    for _, name, wrapper in _lora_wrappers(model):
        base = set(map(key_of, tensors_of(wrapper.base_layer).values()))
        if any(may_be_weights(t) and key_of(t) not in base for t in tensors_in(getattr(wrapper, "_quant_info", None))):
            return f"the LoRA backend keeps its own copy of some of the weights or scales of {name}"
    guard = _find("model_executor.model_runner_components.weight_updater", "_unsupported_derived_weight_cache_error")
    if guard is None:
        return ""
    others = SimpleNamespace(modules=lambda: (module for module in model.modules() if not _shows_its_cache(module)))
    return str((guard(others) if inspect.signature(guard).parameters else guard()) or "")
