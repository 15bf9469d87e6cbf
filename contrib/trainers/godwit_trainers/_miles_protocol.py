"""The weight transfer protocol that slime.install gives to Miles, which gathers, converts and quantises the weights itself."""

from __future__ import annotations

import zlib
from argparse import Namespace
from contextlib import ExitStack
from typing import Any

import torch.distributed as dist
from miles.backends.training_utils.weight_update.protocol import WeightTransferProtocol

from .agreement import Listing
from .common import Tensors
from .pool import Pool
from ._precision import acceptable
from ._quantised import as_stored, suits, warn_if_changed
from .ranks import Ranks, together
from ._replacing import Replacement, find


def _options_of(args: Namespace, given: dict[str, Any] | None) -> dict[str, Any]:
    """Releases of Miles without typed settings carry the hook's options in their arguments."""
    return getattr(args, "godwit", {}) if given is None else given


class GodwitProtocol(WeightTransferProtocol):
    """All ranks of a pipeline stage get the same buckets, and each puts some of their tensors."""

    use_weight_update_session = False  # Each island pauses by itself.

    def __init__(self, pool: Pool, args: Namespace, miles_quantises: bool, options: dict[str, Any] | None = None) -> None:
        super().__init__(args)
        self._miles_quantises = miles_quantises
        self._pool, self._ranks, self._open_version = pool, Ranks(**_options_of(args, options)), ExitStack()
        self._last: int | None = None
        self._error: Exception | None = None

    @property
    def next_version(self) -> int:
        return (self._last or 0) + 1

    def connect(self, rollout_engines: Any, *args: Any, **kwargs: Any) -> None:
        """Releases pass different arguments before the two that matter here."""
        state, placement = (next(x for x in (*args, *kwargs.values()) if hasattr(x, field)) for field in ("pp", "gather_pp"))
        self.rollout_engines, self.is_sender = rollout_engines, self._ranks.publisher is not None
        stage = 0 if placement.gather_pp else state.pp.rank
        places: list[Any] = [None] * self._ranks.count
        dist.all_gather_object(places, (stage, state.tp.rank) if self.is_sender else None)
        self._senders = tuple(rank for rank, theirs in enumerate(places) if theirs and theirs[0] == stage)
        # Tensor-parallel ranks each compute the gradient of a shared parameter, so their last bits may differ in a healthy job.
        self._replicas = tuple(rank for rank, theirs in enumerate(places) if theirs == (stage, state.tp.rank))

    def begin_sync(self, weight_version: int, *_: Any) -> bool:
        """A job's first version rewinds the run if that has gone further."""
        def begin() -> None:
            if not self._senders:
                raise ValueError("no rank of this pipeline stage reaches the daemon; set GODWIT_CLUSTER for all ranks")
            if self._ranks.publisher:
                self._version = stack.enter_context(self._ranks.publisher.version(
                    weight_version, rewind=self._last is None or weight_version <= self._last, background=True))

        with ExitStack() as stack:
            together(begin)
            self._open_version, self._error = stack.pop_all(), None
        self._listing = Listing(dist.group.WORLD, None, self._senders, self._replicas)
        return True

    def send_bucket(self, bucket: Tensors, *_: Any) -> None:
        """An error waits for finalize, because the other ranks need this one to gather the remaining buckets."""
        try:
            for name, tensor in () if self._error else self._listing.noting(bucket):
                slicing = self._version.slicing(name, tensor.ndim)  # Weights that share a scale have one key.
                if self._senders[zlib.crc32(str(slicing.key if slicing else name).encode()) % len(self._senders)] == self._ranks.rank:
                    self._version.put(name, acceptable(self._version, name, as_stored(name, tensor, self._version.spec(name))))
        except Exception as error:
            self._error = error

    def finalize(self, weight_version: int) -> None:
        """Rank 0 returns when the pool serves the version."""
        with self._open_version:
            if self._error:
                self._listing.give_up()
                raise self._error
            self._listing.compare()  # If another rank has failed, the daemon reports its error.
        last, self._last = self._last, weight_version
        if not self._ranks.rank and self._version.published:
            if last is None and self._miles_quantises:
                warn_if_changed(self._version.published)
            self._pool.wait_served(self._version.published, begins_job=last is None)


def install(module: str, pool: Pool, options: dict[str, Any] | None = None) -> Replacement:
    def init(original: Any, updater: Any, args: Namespace, *given: Any, quantization_config: Any, **named: Any) -> None:
        quantises = suits(quantization_config, _options_of(args, options))
        with Replacement("Miles", module, "get_weight_transfer_protocol", lambda *_: GodwitProtocol(pool, args, quantises, options)):
            original(updater, args, *given, quantization_config=quantization_config if quantises else None, **named)

    find("Miles", module, "get_weight_transfer_protocol")
    return Replacement("Miles", find("Miles", module, "WeightUpdater"), "__init__", init)
