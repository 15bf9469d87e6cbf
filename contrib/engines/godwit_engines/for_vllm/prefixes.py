"""vLLM's prefix cache, kept apart for each version of the weights, so that running requests need not stop for it.

vLLM drops its prefix cache only while no request holds any of it; the way out it offers is to compute the keys and values of all
running requests anew, which takes as long as their prompts do. Here they go on with what they have, and what is cached from then on
is found under another salt: no request that begins with the new weights finds keys and values of older ones, and those are evicted as
the least used. In the process that schedules, and for `--load-format godwit` alone; elsewhere reset_prefix_cache says that it failed.

A request that the gate has given a kept cache (proto/GATE.md) has another salt, which a commit does not change. Any other reset does,
because vLLM may be about to discard the memory of the blocks.

A decode server may be sent keys and values that its prefill server computed with another version. The request goes on with them,
like one that runs across an update, but what it caches serves no other request.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cache
from typing import Any

from ..base.turns import KEPT_CACHE
from . import hooks

__all__ = ["install"]


def _apart(request: Any, scheduler: Any) -> None:
    """Its blocks are named anew. It holds none yet."""
    salt, transfer = scheduler.godwit_salt, request.kv_transfer_params or {}
    request.godwit_version = scheduler.godwit_version
    is_prefilled = transfer.get(hooks.REMOTE_PREFILL.attribute)
    if is_prefilled and transfer.get("godwit_version", "") != scheduler.godwit_version:
        salt = os.urandom(8).hex()
    own = request.__dict__.setdefault("godwit_own_salt", request.cache_salt)
    if KEPT_CACHE in (own or "") and not (is_prefilled or transfer.get(hooks.REMOTE_DECODE.attribute)):
        salt = scheduler.godwit_kept_salt
    request.cache_salt = f"{salt} {own or ''}"
    request.block_hashes.clear()
    request.update_block_hashes()


def _add_request(original: Callable[..., None], scheduler: Any, request: Any) -> None:
    if scheduler.godwit_salt:
        _apart(request, scheduler)
    original(scheduler, request)


def _connector_finished(original: Callable[..., Any], scheduler: Any, request: Any) -> Any:
    """A router passes the parameters of the transfer from the prefill server's reply to the decode server."""
    delayed, transfer = original(scheduler, request)
    if transfer and (version := vars(request).get("godwit_version")):
        transfer = transfer | {"godwit_version": version}
    return delayed, transfer


def _reset(original: Callable[..., Any], scheduler: Any, reset_running_requests: bool = False, reset_connector: bool = False) -> bool:
    from vllm.v1.request import RequestStatus

    if reset_running_requests or scheduler.vllm_config.load_config.load_format != "godwit":
        return bool(original(scheduler, reset_running_requests, reset_connector))
    scheduler.godwit_salt = os.urandom(8).hex()  # of this engine alone: others may share what is cached outside of it
    if not scheduler.godwit_is_committing:
        scheduler.godwit_kept_salt = scheduler.godwit_salt
    for request in scheduler.requests.values():
        if request.num_computed_tokens == 0 and request.status != RequestStatus.WAITING_FOR_REMOTE_KVS:
            _apart(request, scheduler)
    return not reset_connector or scheduler.reset_connector_cache()


@cache
def install() -> None:
    """Once a process."""
    if not hooks.PREFIXES:
        return
    from vllm.v1.core.sched.scheduler import Scheduler

    Scheduler.godwit_salt, Scheduler.godwit_version = "", None  # vllm_core sets the version
    Scheduler.godwit_kept_salt, Scheduler.godwit_is_committing = os.urandom(8).hex(), False
    hooks.ADD_REQUEST.wrap(_add_request)
    hooks.RESET_PREFIXES.wrap(_reset)
    hooks.CONNECTOR_FINISHED.wrap(_connector_finished)
