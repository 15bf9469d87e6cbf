"""The ranks of a trainer, publishing together."""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from typing import Any, TypeVar

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor

from godwit import Published, Publisher, Version

from .agreement import agreed, agreed_afterwards
from .common import Tensors, drain, gathered
from ._long_waits import first_rank_may_wait as first_rank_may_wait  # Hooks of users need it too.
from .model_state import with_draft
from ._rendezvous import Rendezvous
from .shares import Replicas, put_share
from .start_files import check_start_files
from .straddling import shard_ranks

T = TypeVar("T")
FileCheck = Callable[[str], None]

_AT_HAND: tuple[type, ...] = (dict, list, tuple, type({}.items()))


def _place() -> tuple[object, ...]:
    """Processes with the same answer reach the same daemon's socket."""
    return socket.gethostname(), os.readlink("/proc/self/ns/mnt"), os.getuid(), os.environ.get("GODWIT_RUN")


def _exchange(mine: T, group: dist.ProcessGroup | None) -> list[T]:
    answers = [mine] * (dist.get_world_size(group) if dist.is_initialized() else 1)
    if len(answers) > 1:
        dist.all_gather_object(answers, mine, group)
    return answers


def together(work: Callable[[], T], group: dist.ProcessGroup | None = None) -> T:
    """Returns rank 0's result. If the work fails on one rank, it fails on all."""
    try:
        result = work()
    except Exception as e:
        _exchange((None, str(e)), group)
        raise
    answers: list[tuple[T, str | None]] = _exchange((result, None), group)
    for rank, (_, error) in enumerate(answers):
        if error is not None:
            raise RuntimeError(f"rank {rank} cannot publish: {error}")
    return answers[0][0]


def is_first_rank(group: dist.ProcessGroup | None = None) -> bool:
    return not dist.is_initialized() or not dist.get_rank(group)


def check_model(options: Mapping[str, Any], model: Any, processor: Any = None, sends_token_ids: bool = False) -> FileCheck | None:
    """Every rank calls it with the options of Ranks, before it makes that. Rank 0 does check_start_files for all.

    Without `checkpoint` it returns the check instead, for Ranks.file_check, since only a version names the run's checkpoint."""
    def check(checkpoint: str) -> None:
        if is_first_rank(options.get("group")):
            check_start_files(checkpoint, getattr(model, "config", None), processor, sends_token_ids=sends_token_ids,
                              generation_config=None if sends_token_ids else getattr(model, "generation_config", None))

    if not options.get("checkpoint"):
        return check
    together(lambda: check(options["checkpoint"]), options.get("group"))
    return None


class Ranks:
    """Every rank of `group` makes one, and then makes the same calls. Without torch.distributed there is one rank.

    With GODWIT_CLUSTER, `cluster`, or `remote` and `secret`, the daemon may be on any host. Otherwise rank 0 runs on the daemon's
    host, and the ranks of other hosts only take part in gathering tensors. The options are Publisher's.
    `draft` is a draft model that is trained with the policy. Each version then has its tensors too.
    """

    def __init__(self, run: str | None = None, group: dist.ProcessGroup | None = None, remote: str | None = None,
                 draft: torch.nn.Module | None = None, **options: Any) -> None:
        if remote and not options.get("secret"):
            raise ValueError("remote needs secret, a file with the bytes of the daemon's publish.secret")
        self._group, self._draft = group, draft
        self._rendezvous: Rendezvous | None = None
        self.publisher: Publisher | None = None
        self.file_check: FileCheck | None = None
        """It gets the run's first checkpoint before a version is put, until it has passed."""
        self.rank: int = dist.get_rank(group) if dist.is_initialized() else 0
        self.count: int = dist.get_world_size(group) if dist.is_initialized() else 1
        places, names = zip(*_exchange((_place(), os.urandom(16).hex()), group), strict=True)
        options["job"] = names[0]  # Unlike a name that the user gives, it differs at each start of the job.
        if remote:
            options["remote" if places[self.rank] == places[0] else "daemon"] = remote
        has_cluster = options.get("cluster")
        if has_cluster is None and not options.get("daemon"):
            has_cluster = os.environ.get("GODWIT_CLUSTER")
        has_address = _exchange(bool(remote or has_cluster), group)
        if has_address[0] and not all(has_address):
            raise ValueError(f"rank {has_address.index(False)} lacks GODWIT_CLUSTER or `remote`, which rank 0 has; give it to all")
        reaches_all = all(has_address)
        self._publishing = [rank for rank, place in enumerate(places) if reaches_all or place == places[0]]
        if len(self._publishing) < self.count and not self.rank:
            logging.getLogger("godwit").warning(
                "godwit: only %d of %d ranks are on the daemon's host and share the work of publishing; set GODWIT_CLUSTER "
                "(`godwit up --cluster`), or give remote and secret, so that all do", len(self._publishing), self.count)

        def connect() -> None:
            if self.rank in self._publishing:
                self.publisher = Publisher(run, rank=self._publishing.index(self.rank), ranks=len(self._publishing), **options)

        together(connect, group)

    def _gathered(self, tensors: Tensors) -> Iterator[tuple[str, torch.Tensor]]:
        for name, tensor in tensors:
            if isinstance(tensor, DTensor) and tensor.device_mesh.size() < self.count:
                raise ValueError(f"only some ranks hold {name}, so all must publish; set GODWIT_CLUSTER, or give remote and secret")
            if isinstance(tensor, DTensor) and self._rendezvous:
                self._rendezvous.meet(shard_ranks(tensor.device_mesh, tensor.placements), [name])
            yield name, gathered(tensor)

    @torch.no_grad()  # Sources of tensors run faster without autograd.
    def publish(self, tensors: Tensors | Mapping[str, torch.Tensor], number: int | None = None, *, partial: bool = False,
                rewind: bool = False, background: bool = False, derive_precisions: bool = False) -> int:
        """Hands a version over and returns its number. Rank 0's number and flags count, and wait() has the outcome.

        The ranks of a DTensor's mesh put its shards. Any other tensor must be the same on all ranks, which divide it.
        If the ranks' tensors differ in names, dtypes, shapes or values, all raise ValueError. An iterator needs one order too.
        With `background`, the ranks encode after this returns, so every rank must call wait() before its process ends.
        `derive_precisions` is that of Publisher.version, and all ranks must give it alike.
        """
        tensors = with_draft(tensors, self._draft)
        stream = tensors.items() if isinstance(tensors, Mapping) else tensors
        group = (self._group or dist.group.WORLD) if self.count > 1 else None
        requests = _exchange((number, partial, rewind, os.urandom(8).hex(), isinstance(tensors, _AT_HAND)), self._group)
        number, partial, rewind, key, _ = requests[0]
        if self._rendezvous:
            self._rendezvous.clear()
        self._rendezvous = Rendezvous(key) if self.count > 1 else None
        if are_at_hand := all(request[-1] for request in requests):
            stream = agreed(stream, group)
        everyone_publishes = len(self._publishing) == self.count
        with ExitStack() as stack:
            version: Version | None = None

            def begin() -> int:
                nonlocal version
                if self.publisher:
                    version = stack.enter_context(
                        self.publisher.version(number, partial=partial, wait=False, rewind=rewind, background=background,
                                               derive_precisions=derive_precisions))
                    if self.file_check:
                        self.file_check(version.checkpoint)
                        self.file_check = None
                return version.number if version else 0

            begun = together(begin, self._group)
            if not are_at_hand:
                stream = stack.enter_context(agreed_afterwards(stream, group, daemon_reports=everyone_publishes))
            if rendezvous := self._rendezvous:
                stack.push(lambda error, *_: rendezvous.leave(error is not None))
            if not everyone_publishes:
                stream = self._gathered(stream)
            if not version or not self.publisher:
                drain(stream)
                return begun
            put_share(version, stream, Replicas(self.publisher.rank, self.publisher.ranks),
                      isinstance(tensors, Mapping) and everyone_publishes, self._rendezvous)
        return begun

    def wait(self) -> Published | None:
        """As Publisher.wait. A rank without a publisher gets None."""
        return self.publisher.wait() if self.publisher else None

    def close(self) -> None:
        if self.publisher:
            self.publisher.close()
