"""What the hooks share."""

from __future__ import annotations

import logging
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor

from godwit import Published, Publisher, Version, at_exit
from godwit._offloading import readable
from godwit_client import urlopen

from ._precision import acceptable
from ._rollbacks import is_rollback_of
from .pool import read_authorization
from .waiting import explained

T = TypeVar("T")
Tensors = Iterable[tuple[str, torch.Tensor]]

_HOLD_S = 10


def put_served(version: Version, tensors: Tensors) -> None:
    """Master weights are rounded to the checkpoint's dtype on their own device, so that half as much leaves it."""
    for name, tensor in version.converted(tensors):
        version.put(name, acceptable(version, name, tensor))


def gathered(tensor: torch.Tensor) -> torch.Tensor:
    """For a DTensor this is a collective. Shards that are offloaded to the host first go back to their mesh's device."""
    readable(tensor)
    return tensor.to(tensor.device_mesh.device_type).full_tensor() if isinstance(tensor, DTensor) else tensor


def collective_device(group: dist.ProcessGroup | None) -> str:
    """Where a few numbers must be for a collective call of the group. NCCL takes none from the host."""
    backends = dist.get_backend_config(group)  # such as "cpu:gloo,cuda:nccl"
    return "cpu" if "cpu:" in backends else backends.partition(":")[0]


def drain(tensors: Iterable[object]) -> None:
    """Each step of a framework's iterator is a collective: a rank that stops early leaves the others hanging."""
    for _ in tensors:
        pass


def publish_gathered(publisher: Publisher, tensors: Tensors, number: int | None = None, partial: bool = False,
                     rewind: bool = False) -> None:
    """Hands a version over, from the one rank that sends what all gather; publisher.wait() has the outcome."""
    stream = iter(tensors)
    try:
        with publisher.version(number, partial=partial, wait=False, rewind=rewind) as version:
            put_served(version, stream)
    except Exception:
        drain(stream)
        raise


def _wait_at_gate(gate: str, done: Published, end: float, token_file: str | None) -> None:
    while True:
        wait_ms = int(1000 * min(max(end - time.monotonic(), 0), _HOLD_S))
        headers = {"Policy-Version-Accept": f"run={done.run}, min={done.version}, wait={wait_ms}ms"}
        with suppress(OSError):  # A gate that lists this host needs no token.
            headers |= read_authorization(token_file) if token_file else {}
        try:
            with urlopen(urllib.request.Request(f"{gate}/v1/admit?hold=1", headers=headers), timeout=2 * _HOLD_S):
                return
        except OSError as e:
            if isinstance(e, urllib.error.HTTPError) and is_rollback_of(e.headers.get("Policy-Run", ""), done.run):
                return
            if isinstance(e, urllib.error.HTTPError) and e.code in (401, 403):  # Waiting would not change that.
                raise PermissionError(f"version {done.version} is published, but {gate} does not admit this host ({e}); pass "
                                      "a readable token_file, or add this host's address to gate.allow there") from e
            if time.monotonic() > end:
                raise TimeoutError(f"version {done.version} is published, but {gate} does not serve it: {e}") from e
            time.sleep(0.1)  # The gate is being restarted, or its host has not heard of the run yet.


def wait_served(gates: Iterable[str], done: Published, seconds: float, token_file: str | None = None) -> None:
    """Until each gate (http://host:port) admits requests for that version or a later one, or serves a rollback that has replaced it.

    If the gates have different tokens, `gates` maps each to its file."""
    def reason() -> str:
        return f"the gate {gate} does not serve it yet; `godwit health` shows what its island lacks"

    end = time.monotonic() + seconds
    for gate in gates:
        with explained(reason, f"version {done.version}"):
            _wait_at_gate(gate, done, end, gates[gate] if isinstance(gates, Mapping) else token_file)


def in_background(work: Callable[[], T]) -> Future[T]:
    """An error is logged at once, because the trainer looks at the result only at its next step. Unless result_of is called,
    the process waits for the work at its exit, but not for ranks that are stuck."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            logging.getLogger("godwit").exception("godwit: the last version was not published or is not served")
            future.set_exception(error)

    threading.Thread(target=run, name="godwit-update", daemon=True).start()
    at_exit.wait_for(future, future.result)
    return future


def result_of(future: Future[T]) -> T:
    """Waits for work of in_background, whose error is the caller's from now on."""
    at_exit.forget(future)
    return future.result()
