"""A weight transfer protocol for Miles, which gathers, converts and quantises the weights itself:

    --update-weight-transfer-mode custom --custom-weight-transfer-protocol-path godwit_trainers.miles.Protocol

`--godwit JSON` gives options of Ranks.
"""

from __future__ import annotations

import json
import time
import zlib
from argparse import ArgumentParser, Namespace
from collections import deque
from contextlib import ExitStack
from typing import Any

import torch.distributed as dist
from miles.backends.training_utils.weight_update.protocol import WeightTransferProtocol

from ._precision import acceptable
from ._quantised import as_stored, suits, warn_if_changed
from ._step_records import PolledRecords, Record, metrics_of
from .agreement import Listing
from .common import Tensors
from .ranks import Ranks, first_rank_may_wait, together
from .slime import pool_of
from .waiting import watch

_MILES_TIMEOUT_S = 600
"""The default of --update-weights-timeout, after which Miles kills the ranks."""
_TIMEOUT_S = 7 * 24 * 3600.0
"""It replaces that default, so that only pool.update_timeout limits a wait for the fleet."""


class Protocol(WeightTransferProtocol):
    """All ranks of a pipeline stage get the same buckets, and each puts some of their tensors."""

    use_weight_update_session = False  # Each island pauses by itself.

    @staticmethod
    def add_arguments(parser: ArgumentParser) -> None:
        parser.add_argument("--godwit", type=json.loads, metavar="JSON", help="Options of godwit_trainers.ranks.Ranks.")

    @classmethod
    def validate_args(cls, args: Namespace) -> None:
        if not isinstance(options := args.godwit or {}, dict):
            raise ValueError("""--godwit must be a JSON object, such as '{"run": "job-1"}'""")
        pool_of(args, options)
        if args.update_weights_timeout == _MILES_TIMEOUT_S:
            args.update_weights_timeout = _TIMEOUT_S

    def __init__(self, args: Namespace) -> None:
        super().__init__(args)
        self._options = args.godwit or {}
        self._pool, self._ranks, self._open_version = pool_of(args, self._options), Ranks(**self._options), ExitStack()
        self._miles_quantises = False
        self._last: int | None = None
        self._error: Exception | None = None
        self._records: PolledRecords | None = None
        self._unlogged: deque[Record] = deque()
        if not self._ranks.rank:
            watch(self._pool)

    def connect(self, rollout_engines: Any, *, parallel_state: Any, placement: Any, **_: Any) -> None:
        self.rollout_engines, self.is_sender = rollout_engines, self._ranks.publisher is not None
        stage = 0 if placement.gather_pp else parallel_state.pp.rank
        place = stage, parallel_state.tp.rank
        places: list[Any] = [None] * self._ranks.count
        dist.all_gather_object(places, place if self.is_sender else None)
        self._senders = tuple(rank for rank, theirs in enumerate(places) if theirs and theirs[0] == stage)
        # Tensor-parallel ranks each compute the gradient of a shared parameter, so their last bits may differ in a healthy job.
        self._replicas = tuple(rank for rank, theirs in enumerate(places) if theirs == place)
        if parallel_state.is_metrics_rank and not self._records:
            self._records = PolledRecords(self._pool.steps)

    def iteration_options(self, iterator: Any, **_: Any) -> dict[str, bool]:
        """Where Miles's quantiser cannot give the checkpoint's format, Godwit takes the master weights instead."""
        self._miles_quantises = suits(iterator.quantization_config, self._options)
        if not self._miles_quantises:
            iterator.quantization_config = None
        return {}

    def begin_sync(self, weight_version: int, *_: Any) -> bool:
        """A job's first version rewinds the run if that has gone further."""
        def begin() -> None:
            if not self._senders:
                raise ValueError("no rank of this pipeline stage reaches the daemon; set GODWIT_CLUSTER for all ranks")
            if self._ranks.publisher:
                self._version = stack.enter_context(self._ranks.publisher.version(
                    weight_version, rewind=self._last is None or weight_version <= self._last, background=True))

        self._began = time.monotonic()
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
        """All ranks return when the pool serves the version."""
        with self._open_version:
            if self._error:
                self._listing.give_up()
                raise self._error
            self._listing.compare()  # If another rank has failed, the daemon reports its error.
        is_first, self._last = self._last is None, weight_version
        with first_rank_may_wait():
            if not self._ranks.rank and (published := self._version.published):
                if is_first and self._miles_quantises:
                    warn_if_changed(published)
                self._pool.wait_served(published, begins_job=is_first)
                self._pool.report_update(weight_version, time.monotonic() - self._began)

    def pop_metrics(self) -> dict[str, float]:
        """Miles adds these to the row of each training step, so each row gets one step record at most."""
        self._unlogged += self._records.take() if self._records else ()
        return metrics_of(self._unlogged.popleft()) if self._unlogged else {}
