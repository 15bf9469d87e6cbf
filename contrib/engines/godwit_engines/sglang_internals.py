"""What the adapter needs of SGLang's internals, each found by what a release has and not by its number."""

from __future__ import annotations

import importlib
import inspect
import sys
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from unittest import mock

import torch
from sglang.srt import distributed
from torch import nn

from .reachable import tensors_in
from .sglang_plugin import RUNNERS

__all__ = ["drop_image_embeddings", "forward", "gather", "group", "replica", "server_args", "weight_scope", "why_no_updates"]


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


def group() -> Any:
    """The ranks that compute together: all of a replica, also with data-parallel attention."""
    return getattr(_ranks(), "tp_group", None) or distributed.get_tp_group()


def gather(value: Any) -> list[Any]:
    ranks = group()
    values = [value] * ranks.world_size
    if ranks.world_size > 1:
        torch.distributed.all_gather_object(values, value, group=ranks.cpu_group)
    return values


def replica(args: dict[str, Any]) -> tuple[int, int]:
    """Which of the independent replicas of --dp-size this is, and how many there are."""
    if args.get("dp_size", 1) == 1 or args.get("enable_dp_attention"):
        return 0, 1
    return int(getattr(_ranks(), "ps", _ranks()).dp_rank), int(args["dp_size"])


def weight_scope(model: nn.Module) -> AbstractContextManager[Any]:
    """What SGLang enters around its own updates of a model's weights."""
    updater = next((getattr(runner, "weight_updater", None) for runner in RUNNERS if runner.model is model), None)
    scope: AbstractContextManager[Any] = getattr(updater, "weight_scope", nullcontext)()
    return scope


def forward(runner: Any) -> torch.Tensor:
    """SGLang's dummy run, as it uses for tuning kernels. The run returns nothing, so its result is caught on the way."""
    original, results = runner.model.forward, []

    def keep(tokens: torch.Tensor, *args: Any, **kwargs: Any) -> Any:
        results.append(original(torch.full_like(tokens, 3), *args, **kwargs))
        return results[-1]
    count = group().world_size
    with torch.no_grad(), mock.patch.object(runner.model, "forward", keep), \
            mock.patch.object(runner.attn_backend, "get_cuda_graph_seq_len_fill_value", lambda: 1):
        for state in tensors_in(getattr(getattr(runner.req_to_token_pool, "mamba_pool", None), "mamba_cache", None)):
            state.zero_()  # each run would begin with the last one's state
        if eager := getattr(runner, "eager_runner", None):
            tokens = count * (server_args().get("speculative_num_draft_tokens") or 1)
            eager._dummy_run(batch_size=count, buffers=eager._alloc_dummy_decode_buffers(tokens))
        else:
            runner._dummy_run(count)
    logits: torch.Tensor = results[-1].next_token_logits
    return logits


def drop_image_embeddings() -> None:
    """SGLang finds what its vision tower has made of an image by the image alone, and never clears that cache."""
    for name in ("mm_schedule", "mm_utils"):
        if (cache := getattr(sys.modules.get(f"sglang.srt.managers.{name}"), "embedding_cache", None)) is not None:
            cache.clear()


def why_no_updates(model: nn.Module) -> str:
    """SGLang knows of some caches of its own, outside the model, that no update refreshes."""
    guard = _find("model_executor.model_runner_components.weight_updater", "_unsupported_derived_weight_cache_error")
    if guard is None:
        return ""
    return str((guard(model) if inspect.signature(guard).parameters else guard()) or "")
