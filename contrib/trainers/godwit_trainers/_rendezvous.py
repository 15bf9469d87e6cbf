"""Keeps ranks out of collective calls that another rank will never make.

A rank whose stream of tensors fails cannot know which call the others make next, or on which group. So the ranks first meet in
torch.distributed's store, where each also notes when it has left the version.
"""

from __future__ import annotations

import time
import zlib
from collections import Counter
from collections.abc import Sequence

import torch.distributed as dist

_POLL_MAX_S = 0.005


def job_store() -> dist.Store:
    """Only newer releases of PyTorch have the public method."""
    store: dist.Store = (getattr(dist.group.WORLD, "get_group_store", None) or dist.distributed_c10d._get_default_store)()
    return store


class Rendezvous:
    """The meetings of one version. All ranks give the same `key`, which no other version has."""

    def __init__(self, key: str) -> None:
        self._store = dist.PrefixStore(f"godwit/{key}", job_store())
        self._counts: Counter[tuple[int, ...]] = Counter()
        self._keys = ["left"]

    def meet(self, ranks: tuple[int, ...], names: Sequence[str]) -> None:
        """Returns when all these ranks have come with the same names of tensors. Otherwise it raises on all that come."""
        self._counts[ranks] += 1
        key, listed = f"{ranks[0]}/{hash(ranks)}/{self._counts[ranks]}", "\n".join(names)
        if ranks[0] == dist.get_rank():
            self._keys.append(key)
        self._store.append(key, f"{dist.get_rank()} {zlib.crc32(listed.encode()):x} ")  # A FileStore would merge equal entries.
        start, ways = time.monotonic(), set[str]()
        # A rank may leave right after the meeting, so the arrivals are counted once more when one has left.
        while len(arrivals := self._store.get(key).split()[1::2]) < len(ranks) and not ways:
            if (waited := time.monotonic() - start) > self._store.timeout.total_seconds():
                raise TimeoutError(f"only {len(arrivals)} of {len(ranks)} ranks have reached {list(names[:1])} within "
                                   f"{waited:.0f} s; check whether the others have died or are stuck")
            time.sleep(min(waited / 4, _POLL_MAX_S))
            left = self._store.get("left").decode().split() if self._store.check(["left"]) else []
            ways = {way for rank, way in zip(left[::2], left[1::2], strict=True) if int(rank) in ranks}
        if len(arrivals) < len(ranks) and "finished" not in ways:
            raise RuntimeError("another rank has failed while it read this version's tensors; its own error says why")
        if arrivals != arrivals[:1] * len(ranks):
            raise ValueError(f"the ranks disagree about what the version holds: rank {dist.get_rank()} has {len(names)} sharded "
                             f"tensors to exchange, beginning with {list(names[:1])}. Give all ranks the same tensors in the "
                             "same order")

    def leave(self, has_failed: bool) -> None:
        self._store.append("left", f"{dist.get_rank()} {'failed' if has_failed else 'finished'} ")

    def clear(self) -> None:
        """Frees the store's memory, once all ranks are known to have left."""
        while self._keys:
            self._store.delete_key(self._keys.pop())
