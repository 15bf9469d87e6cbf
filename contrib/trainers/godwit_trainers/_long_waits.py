"""Lets rank 0 wait for the fleet for longer than a collective call may last.

PyTorch ends a job whose collective call outlasts its group's timeout, which is ten minutes with NCCL. A fleet that starts from
zero can take longer, and only pool.update_timeout should limit that. The other ranks therefore wait in torch.distributed's store,
and enter their next collective call only when rank 0 has reached it too. Rank 0 writes a heartbeat meanwhile, so the timeout
still detects a rank that has died.
"""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import torch.distributed as dist

from ._rendezvous import job_store

_BEATS_PER_TIMEOUT = 8
_POLL_MAX_S = 0.005
_POLLS_PER_S = 20_000
"""The most that all ranks together ask of the store, which one thread serves."""


class _Block:
    """Rank 0 alone writes `progress`, and each other rank adds one to `left` when it no longer reads that."""

    def __init__(self, key: str, ranks: int) -> None:
        self._store, self._ranks = dist.PrefixStore(f"godwit/{key}", job_store()), ranks
        self._timeout = self._store.timeout.total_seconds()

    def _sleep(self, began: float) -> None:
        time.sleep(min((time.monotonic() - began) / 4, max(_POLL_MAX_S, self._ranks / _POLLS_PER_S)))


class _FirstRank(_Block):
    def __init__(self, key: str, ranks: int) -> None:
        super().__init__(key, ranks)
        self._progress: dict[str, Any] = {"arrivals": 0, "beats": 0, "error": None}
        self._lock, self._has_left = threading.Lock(), threading.Event()
        self._write()
        self._heart = threading.Thread(target=self._beat, name="godwit-heartbeat", daemon=True)
        self._heart.start()

    def _write(self, **changes: Any) -> None:
        with self._lock:
            self._progress |= changes
            self._store.set("progress", json.dumps(self._progress))

    def _beat(self) -> None:
        while not self._has_left.wait(self._timeout / _BEATS_PER_TIMEOUT):
            self._write(beats=self._progress["beats"] + 1)

    def meet(self) -> None:
        self._write(arrivals=self._progress["arrivals"] + 1)

    def leave(self, error: BaseException | None) -> None:
        """This process may host the store, so it stays until the others have read it. After an error it does not, because they
        may be in a collective call that it will never make."""
        self._has_left.set()
        self._heart.join()
        if error:
            self._write(error=f"{type(error).__name__}: {error}")
            return
        self.meet()
        began = time.monotonic()
        while self._store.add("left", 0) < self._ranks - 1:
            if time.monotonic() - began > self._timeout:
                raise TimeoutError(f"a rank has not caught up with rank 0 within {self._timeout:.0f} s; check whether it has died "
                                   "or is stuck")
            self._sleep(began)
        for key in "progress", "left":
            self._store.delete_key(key)


class _OtherRank(_Block):
    _arrivals = 0

    def meet(self) -> None:
        self._arrivals += 1
        began = heard = time.monotonic()
        last = None
        while (progress := json.loads(self._store.get("progress")))["arrivals"] < self._arrivals:
            if progress["error"]:
                raise RuntimeError(f"rank 0 has failed: {progress['error']}")
            if progress != last:
                last, heard = progress, time.monotonic()
            elif time.monotonic() - heard > self._timeout:
                raise TimeoutError(f"rank 0 has given no sign of life for {self._timeout:.0f} s; check whether it has died")
            self._sleep(began)

    def leave(self, error: BaseException | None) -> None:
        if not error:
            self.meet()
        self._store.add("left", 1)


@contextmanager
def first_rank_may_wait(group: dist.ProcessGroup | None = None) -> Iterator[Callable[[], None]]:
    """All ranks enter this block, in which rank 0 may wait for any time. The others stay at its end until rank 0 has come there,
    and get its error too. Before a collective call inside the block, all ranks call the function that it yields, which holds them
    in the same way. Blocks may be nested."""
    ranks = dist.get_world_size(group) if dist.is_initialized() else 1
    if ranks == 1:
        yield lambda: None
        return
    keys = [os.urandom(8).hex()]  # The store may outlast a restart of the job, so a counter would not do.
    dist.broadcast_object_list(keys, dist.get_global_rank(group or dist.group.WORLD, 0), group)
    block = _OtherRank(keys[0], ranks) if dist.get_rank(group) else _FirstRank(keys[0], ranks)
    try:
        yield block.meet
    except BaseException as error:
        with suppress(RuntimeError):  # The store may have gone with rank 0, and the first error is the one to report.
            block.leave(error)
        raise
    block.leave(None)
