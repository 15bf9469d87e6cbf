"""Checks that ranks were given the same tensors, since each works out its share of them from its own list.

All ranks must list the same plain tensors, and the ranks of a mesh the same DTensors. The first rank of each such set of n ranks
contributes n - 1 times its list's hash to a sum, and the others subtract theirs. The checksums of tensors that
several ranks hold alike are compared in the same way. One reduction of three integers therefore shows whether all agree, however
many tensors and ranks there are. Lists are exchanged only to describe an error.
"""

from __future__ import annotations

import hashlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor

from .common import Tensors, collective_device, drain
from ._replica_sums import Members, ReplicaSums

_MODULUS = 1 << 48
"""The contributions of 32,768 ranks add up within 63 bits."""

_Lists = dict[Members, list[str]]


def _hash(members: Members, entries: list[str]) -> int:
    return int.from_bytes(hashlib.blake2b("\n".join([str(members), *entries]).encode(), digest_size=8).digest(), "little")


def _difference(rank: int, entries: list[str], other_rank: int, others: list[str]) -> str:
    for holder, held, lacker, rest in (rank, entries, other_rank, set(others)), (other_rank, others, rank, set(entries)):
        for entry in held:
            if entry not in rest:
                return f"rank {holder} has {entry}, but rank {lacker} has not"
    entry, other = next(pair for pair in itertools.zip_longest(entries, others, fillvalue="nothing") if pair[0] != pair[1])
    return f"rank {rank} has {entry} where rank {other_rank} has {other}"


def _other_values(rank: int, entries: list[str], other_rank: int, others: list[str]) -> str:
    names = sorted({entry.rpartition(" ")[0] for entry in set(entries) ^ set(others)})
    more = f" and {len(names) - 1} more tensors" if len(names) > 1 else ""
    return f"ranks {rank} and {other_rank} hold different values of {names[0]}{more}"


def _contribution(lists: _Lists) -> int:
    return sum(_hash(m, entries) * (len(m) - 1 if m[0] == dist.get_rank() else -1) for m, entries in lists.items()) % _MODULUS


class Listing:
    """`holders` are the ranks that get the same plain tensors as this one, and `replicas` those of them that must have the same
    values. By default both are all ranks of the group."""

    def __init__(self, group: dist.ProcessGroup, buffers: Collection[str] | None, holders: Members = (),
                 replicas: Members = ()) -> None:
        self._group, self._everyone = group, tuple(sorted(dist.get_process_group_ranks(group)))
        self._holders = holders or self._everyone
        self._lists: _Lists = defaultdict(list)
        self._sums = ReplicaSums(replicas or self._holders, buffers)

    def noting(self, tensors: Tensors) -> Tensors:
        plain = self._lists[self._holders]
        by_mesh: dict[Any, list[str]] = {}
        for name, tensor in tensors:
            entry = f"{name} ({tensor.dtype} {[*tensor.shape]}"
            if not isinstance(tensor, DTensor):
                plain.append(f"{entry})")
                self._sums.add(name, tensor)
            elif (mesh := tensor.device_mesh).get_coordinate() is not None:
                if mesh not in by_mesh:
                    by_mesh[mesh] = self._lists[tuple(sorted(mesh.mesh.flatten().tolist()))]
                by_mesh[mesh].append(f"{entry} as {tensor.placements})")
                self._sums.add(name, tensor)
            yield name, tensor

    def _counters(self, *values: int) -> torch.Tensor:
        return torch.tensor(values, device=collective_device(self._group))

    def give_up(self) -> None:
        """It does not wait, because the other ranks may be stuck in a collective call of the source that has failed here."""
        dist.all_reduce(self._counters(0, 0, 1), group=self._group, async_op=True)

    def compare(self) -> bool:
        """Raises on all ranks if the lists differ. Returns False if a rank has given up."""
        sums = self._sums.lists()
        counters = self._counters(_contribution(self._lists), _contribution(sums), 0)
        dist.all_reduce(counters, group=self._group)
        of_lists, of_sums, failures = counters.tolist()
        if of_lists % _MODULUS and not failures:
            raise ValueError(f"the ranks disagree about what the version holds: {self._describe(self._lists, _difference)}. Give all "
                             "ranks the same tensors in the same order, and pass a tensor that only some hold as a DTensor on "
                             "their mesh")
        if of_sums % _MODULUS and not failures:
            raise ValueError(f"{self._describe(sums, _other_values)}, although it is not sharded between them. Initialise it alike "
                             "on all ranks and reduce its gradient, or pass it as a DTensor if each rank holds a part of it")
        return not failures

    def _from(self, rank: int, value: Any) -> Any:
        values = [value]
        dist.broadcast_object_list(values, rank, self._group)
        return values[0]

    def _describe(self, lists: _Lists, difference: Callable[[int, list[str], int, list[str]], str]) -> str:
        hashes = {members: _hash(members, entries) for members, entries in lists.items()}
        answers: list[Any] = [None] * len(self._everyone)
        dist.all_gather_object(answers, hashes, self._group)
        of_rank = dict(zip(dist.get_process_group_ranks(self._group), answers, strict=True))
        rank, members, other = next((rank, members, other) for rank, theirs in of_rank.items() for members in theirs
                                    for other in members if of_rank.get(other, {}).get(members) != theirs[members])
        if other not in of_rank:
            return f"a mesh of rank {rank} includes rank {other}, which is not in the group that publishes"
        entries = self._from(rank, lists.get(members, []))
        return str(self._from(other, dist.get_rank() == other and difference(rank, entries, other, lists.get(members, []))))


@contextmanager
def agreed_afterwards(tensors: Tensors, group: dist.ProcessGroup | None, daemon_reports: bool = False,
                      buffers: Collection[str] | None = None) -> Iterator[Tensors]:
    """Every rank of `group` reads all of the tensors in this block, at whose end they are compared. None is no group at all.

    `daemon_reports` says that a rank which fails in the block aborts a version, so that the others get its error later.
    `buffers` is as for ReplicaSums.
    """
    if group is None:
        yield tensors
        return
    listing = Listing(group, buffers)
    try:
        yield listing.noting(tensors)
    except Exception:
        listing.give_up()
        raise
    if not listing.compare() and not daemon_reports:
        raise RuntimeError("another rank has failed while it read this version's tensors; its own error says why")


def agreed(tensors: Tensors, group: dist.ProcessGroup | None, buffers: Collection[str] | None = None) -> Tensors:
    """For tensors that are all at hand. It returns them in an order that is the same on all ranks."""
    if group is None:
        return tensors
    ordered = sorted(tensors, key=lambda pair: pair[0])
    with agreed_afterwards(ordered, group, buffers=buffers) as stream:
        drain(stream)
    return ordered
