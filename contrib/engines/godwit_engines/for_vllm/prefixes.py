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
from functools import wraps
from typing import Any

from ..base.turns import KEPT_CACHE

__all__ = ["install"]


def _apart(request: Any, scheduler: Any) -> None:
    """Its blocks are named anew. It holds none yet."""
    salt, transfer = scheduler.godwit_salt, request.kv_transfer_params or {}
    request.godwit_version = scheduler.godwit_version
    if transfer.get("do_remote_prefill") and transfer.get("godwit_version", "") != scheduler.godwit_version:
        salt = os.urandom(8).hex()
    own = request.__dict__.setdefault("godwit_own_salt", request.cache_salt)
    if KEPT_CACHE in (own or "") and not (transfer.get("do_remote_prefill") or transfer.get("do_remote_decode")):
        salt = scheduler.godwit_kept_salt
    request.cache_salt = f"{salt} {own or ''}"
    request.block_hashes.clear()
    request.update_block_hashes()


def install() -> None:
    """Once a process."""
    from vllm.v1.core.sched.scheduler import Scheduler
    from vllm.v1.request import Request, RequestStatus

    if hasattr(Scheduler, "godwit_salt") or not hasattr(Request, "update_block_hashes"):
        return
    Scheduler.godwit_salt, Scheduler.godwit_version = "", None  # vllm_core sets the version
    Scheduler.godwit_kept_salt, Scheduler.godwit_is_committing = os.urandom(8).hex(), False
    add, reset, finished = Scheduler.add_request, Scheduler.reset_prefix_cache, Scheduler._connector_finished

    @wraps(add)
    def add_request(self: Any, request: Any) -> None:
        if self.godwit_salt:
            _apart(request, self)
        add(self, request)

    @wraps(finished)
    def connector_finished(self: Any, request: Any) -> Any:
        """A router passes the parameters of the transfer from the prefill server's reply to the decode server."""
        delayed, transfer = finished(self, request)
        if transfer and (version := getattr(request, "godwit_version", None)):
            transfer = transfer | {"godwit_version": version}
        return delayed, transfer

    @wraps(reset)
    def reset_prefix_cache(self: Any, reset_running_requests: bool = False, reset_connector: bool = False) -> bool:
        if reset_running_requests or self.vllm_config.load_config.load_format != "godwit":
            return bool(reset(self, reset_running_requests, reset_connector))
        self.godwit_salt = os.urandom(8).hex()  # of this engine alone: others may share what is cached outside of it
        if not self.godwit_is_committing:
            self.godwit_kept_salt = self.godwit_salt
        for request in self.requests.values():
            if request.num_computed_tokens == 0 and request.status != RequestStatus.WAITING_FOR_REMOTE_KVS:
                _apart(request, self)
        return not reset_connector or self.reset_connector_cache()

    Scheduler.add_request, Scheduler.reset_prefix_cache = add_request, reset_prefix_cache
    Scheduler._connector_finished = connector_finished
