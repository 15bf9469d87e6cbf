"""Makes vLLM follow versions by itself, from the process that schedules (its EngineCore).

A thread waits until a worker says that the daemon wants a stop. It then pauses and resumes the scheduler by vLLM's own calls, as
vllm_control does over HTTP. Those calls run in the core's loop, between two steps, like any that a client sends.
"""

from __future__ import annotations

import itertools
import logging
import os
import signal
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cache, partial
from typing import Any

import torch.distributed

from ..base import lifeline
from . import adapter as vllm_adapter, draft, hooks, resumption
from ..serve.polls import hide_polls
from ..base.notices import wait_for_input
from ..base.turns import Follower, Turn

__all__ = ["install"]

log = logging.getLogger("godwit.vllm")

_CALL = object()
"""The type of a request, in the core's input queue, that is a function to call."""
_HARMLESS = ("get_", "is_", "list_", "checkpoint_state", "reset_mm_cache", "godwit_")
"""How the names of the calls begin that are answered during Godwit's stop. vLLM's server needs some of them to start.

Any other call waits until the stop is over, since it may let the scheduler run, compute with the weights or read them."""
_TEARDOWN_S = 20
"""The time that a failed vLLM gets to end by itself, beyond what it allows its workers."""


def _gather(group: Any, value: Any) -> list[Any]:
    values: list[Any] = [None] * group.size()
    torch.distributed.all_gather_object(values, value, group=group)
    return values


def _other_cores(core: Any) -> tuple[Callable[[Any], list[Any]], Any]:
    """Returns a function that gathers a value from all cores that stop together, and their store if there are several.

    The cores of a MoE model compute together. Those of a dense model know nothing of each other, but if one server spreads
    requests over several hosts, its gate's label must hold for all of them, even for one whose daemon has died."""
    if (group := hooks.DP_GROUP.find(core)) is not None:
        return partial(_gather, group), core.dp_store
    count = core.vllm_config.load_config.model_loader_extra_config.get(vllm_adapter.ALL_REPLICAS)
    if not count:
        return lambda value: [value], None
    from vllm.distributed.utils import StatelessProcessGroup

    p = core.vllm_config.parallel_config
    group = StatelessProcessGroup.create(p.data_parallel_master_ip, p.data_parallel_rpc_port + 1, p.data_parallel_index, count,
                                         data_expiration_seconds=600, store_timeout=3600)
    lifeline.connect(group.all_gather_obj, p.data_parallel_index, range(count), p.data_parallel_master_ip)
    return group.all_gather_obj, group.store


def _exit_after_failure(executor: Any) -> None:
    """vLLM shuts its executor down when a worker dies, but that does not interrupt a wait for a worker on a lost host."""
    while not hooks.HAS_FAILED.find(executor):
        time.sleep(1)
    time.sleep(hooks.SHUTDOWN_S.get() + _TEARDOWN_S)
    log.error("godwit: vLLM has lost a worker and has not shut down, so it is ended")
    os._exit(1)


class _Core:
    """One EngineCore, as the Follower drives it."""

    def __init__(self, core: Any) -> None:
        self._core, self._handle = core, hooks.HANDLE_REQUEST.of(core)
        hooks.HANDLE_REQUEST.set(core, self._handle_request)
        self._client_call = hooks.CALL.get()
        self._gather, self._store = _other_cores(core)
        self._held: list[tuple[Any, Any]] | None = None
        self._early_updates: list[tuple[Any, Any]] = []
        self._was_paused, self._pause_state = False, None
        self._pausing: Future[Any] | None = None
        self._ranks: list[dict[str, Any]] = []
        self._bell = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._bell.bind(f"\0godwit-{os.urandom(16).hex()}")
        core.collective_rpc(vllm_adapter.take_over, args=(self._bell.getsockname(),))

    # --- in the core's loop ---

    def _handle_request(self, kind: Any, request: Any) -> None:
        if kind is _CALL:
            function, result = request
            try:
                result.set_result(function())
            except Exception as error:
                result.set_exception(error)
            return
        method, arguments = request[2:4] if kind is self._client_call else ("", ())
        name = arguments[0] if method == "collective_rpc" and arguments else method
        if self._held is not None and method and not str(name).startswith(_HARMLESS):
            self._held.append((kind, request))
            return
        if name == hooks.UPDATE_CALL.attribute and self._is_early(arguments):
            self._early_updates.append((kind, request))
            return
        # Sleep at level 0 only pauses. The other levels release the weights, and a checkpoint of the process may.
        sleeps = method == hooks.CORE_SLEEP.attribute and (not arguments or arguments[0])
        if (sleeps or method == hooks.CORE_CHECKPOINT.attribute) and self._core.vllm_config.model_config.enable_sleep_mode:
            self._core.collective_rpc(vllm_adapter.leave)
        self._handle(kind, request)

    def _is_early(self, arguments: Any) -> bool:
        """Whether an update call of the backend godwit names a version that is still to come. A later run has a greater ID."""
        info = (arguments[3] or {}).get("update_info") if len(arguments) > 3 else None
        if not (isinstance(info, dict) and isinstance(info.get("run"), str) and isinstance(info.get("version"), int)):
            return False
        own = self._turn(False, 0)[0]
        return bool(own["state"] != "alone" and (own["run"], own["version"]) < (info["run"], info["version"]))

    def _any_in_background(self) -> bool:
        return any(rank["in_background"] for rank in self._ranks)

    def _turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        ranks = list(self._core.collective_rpc(vllm_adapter.turn, args=(stopped, wait, self._any_in_background())))
        return [rank for core in self._gather(ranks) for rank in core] if stopped else ranks

    def _pause(self) -> None:
        self._held = self._held or []
        self._was_paused, self._pause_state = self._core.is_scheduler_paused(), self._core.scheduler.pause_state
        # vLLM's pause would wait until a decode server, which may be paused too, has fetched the KV cache of finished requests.
        self._core.scheduler.has_requests = lambda: False
        self._pausing = self._core.pause_scheduler("keep", False)

    def _pause_if_wanted(self, key: str) -> bool:
        """If the thread had to ask for the pause, the core would first take another step."""
        self._ranks = self._turn(False, 0)
        if Follower.may_compute(self._ranks):
            return False
        if self._store is not None:
            self._store.add(key, 1)
        self._pause()
        return True

    def _label(self, version: int) -> None:
        core = self._core
        core.scheduler.godwit_version = f"{self._ranks[0]['run']}:{version}"
        if self._ranks[0]["recompute"]:
            with suppress(RuntimeError):  # It has preempted the requests, but blocks that are in transfer stay in the cache.
                core.reset_prefix_cache(True, False)
        core.scheduler.godwit_is_committing = True
        # In this order: the second way is open to all.
        if not any(core.reset_prefix_cache(running, True) for running in (False, True)):
            raise RuntimeError("vLLM did not clear its prefix cache")
        core.scheduler.godwit_is_committing = False
        if core.vllm_config.model_config.is_multimodal_model:
            core.reset_encoder_cache()
        if hooks.SET_VERSION:
            hooks.SET_VERSION.of(core)(str(version))

    def _resume(self) -> None:
        del self._core.scheduler.has_requests
        if self._was_paused:  # by a client, who will resume it
            self._core.scheduler.set_pause_state(self._pause_state)
        else:
            self._core.resume_scheduler()
        held, self._held, self._early_updates = self._early_updates + (self._held or []), None, []
        for kind, request in held:
            self._handle_request(kind, request)

    # --- in the thread ---

    def _call(self, function: Callable[[], Any]) -> Any:
        result: Future[Any] = Future()
        self._core.input_queue.put_nowait((_CALL, (function, result)))
        return result.result()

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        self._ranks = self._call(lambda: self._turn(stopped, wait))
        return self._ranks

    def pause(self) -> None:
        if self._held is None:
            self._call(self._pause)
        if isinstance(self._pausing, Future):
            self._pausing.result()

    def version(self, version: int) -> None:
        self._call(lambda: self._label(version))

    def resume(self) -> None:
        self._call(self._resume)

    def _wait_for_stop(self, number: int) -> None:
        """Workers ring when the daemon wants one, and are also asked regularly. Other cores say so in vLLM's store."""
        store, key, parallel = self._store, f"godwit/stop/{number}", self._core.vllm_config.parallel_config
        # A worker spins for a second after every call, so only those that may be on other hosts are asked every second.
        is_local = hooks.NODES.read(parallel) == 1 and parallel.distributed_executor_backend in ("mp", "uni")
        seconds = 10 if is_local else 1
        while not self._call(partial(self._pause_if_wanted, key)):
            for _ in range(2 if seconds == 1 and self._any_in_background() else 50 * seconds):
                if store is not None and store.add(key, 0):
                    return
                if any(rank["wants_turn"] for rank in self._ranks) and not self._any_in_background():
                    break  # A worker on another host cannot ring.
                if wait_for_input([self._bell], 0.02):
                    self._bell.recv(1)
                    break

    def start(self) -> None:
        """A worker whose self-test has failed must not compute at all, so the scheduler does not wait for the thread."""
        if any(rank["state"] == "stopped" for rank in self._turn(False, 0)):
            self._pause()
        threading.Thread(target=self._follow, name="godwit-follower", daemon=True).start()

    def _settle(self, turn: Turn) -> None:
        status = self._ranks[0] | {"stopped_ms": turn.stopped_ms}
        self._call(lambda: self._core.collective_rpc(vllm_adapter.settle, args=(status,)))
        log.info("godwit: version %d, stopped for %.1f ms", turn.version, turn.stopped_ms)

    def _follow(self) -> None:
        follower = Follower(self)
        try:
            for number in itertools.count():
                self._wait_for_stop(number)
                self._settle(follower.stop())
                follower.turns.clear()
        except Exception:
            log.exception("godwit: vLLM can no longer follow versions, and is shutting down")
            os.kill(os.getpid(), signal.SIGTERM)


def _configure(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """The replicas of a dense model know nothing of each other. They are told here that they are one engine."""
    config = original(*args, **kwargs)
    transfer = hooks.TRANSFER_CONFIG.read(config)
    if transfer and transfer.backend == "godwit" and config.load_config.load_format == "auto":
        config.load_config.load_format = "godwit"
    if config.load_config.load_format == "godwit":
        from . import abort

        p = config.parallel_config
        spread = p.data_parallel_size_local < p.data_parallel_size and not (
            p.data_parallel_hybrid_lb or p.data_parallel_external_lb or config.model_config.is_moe)
        if spread and not p.data_parallel_size_local:
            raise ValueError("--load-format godwit needs a replica on the server's own host; set --data-parallel-size-local "
                             "to 1 or more")
        config.load_config.model_loader_extra_config = {
            **(config.load_config.model_loader_extra_config or {}), "instance": os.urandom(16).hex(),
            "replicas": max(1, p.data_parallel_size_local), vllm_adapter.ALL_REPLICAS: p.data_parallel_size * spread}
        hide_polls()
        abort.install()
        resumption.install_in_server()
    return config


def _warm_up(original: Callable[..., Any], core: Any, vllm_config: Any, *args: Any, **kwargs: Any) -> Any:
    if vllm_config.load_config.load_format != "godwit":
        return original(core, vllm_config, *args, **kwargs)
    # A fault-tolerant core stays to report its failure, and a plain EngineCore runs in the user's own process.
    if hooks.WATCHDOG and isinstance(core, hooks.CORE_PROCESS.get()) and not hooks.FAULT_TOLERANT.read(vllm_config.parallel_config):
        threading.Thread(target=_exit_after_failure, args=(core.model_executor,), name="godwit-watchdog", daemon=True).start()
    core.collective_rpc(vllm_adapter.before_warm_up)
    core.collective_rpc(vllm_adapter.share_caches)
    result = original(core, vllm_config, *args, **kwargs)
    core.collective_rpc(vllm_adapter.finish)
    return result


def _take_input(original: Callable[[Any], None], core: Any) -> None:
    if core.godwit is None and core.vllm_config.load_config.load_format == "godwit":
        core.godwit = _Core(core)
        core.godwit.start()
    original(core)


@cache
def install() -> None:
    """Once a process."""
    hooks.CORE_PROCESS.get().godwit = None
    resumption.install_in_core()
    draft.install()
    hooks.CONFIGURE.wrap(_configure)
    hooks.WARM_UP.wrap(_warm_up)
    hooks.TAKE_INPUT.wrap(_take_input)
