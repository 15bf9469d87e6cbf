"""Runs the engine's loader on a staged version before the pause, so that the commit has only the differing bytes to write.

The loader swaps the tensors of live modules, so it runs in the engine's own thread, between two steps, on one batch of groups at a
time. Its results are compared with the tensors that the engine computes with, and then dropped. libgodwit keeps the differences in
host memory, and checks, writes and undoes them with the rest of the commit.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

import godwit
import torch

from .groups import Group, Pairs, batches, copy_result, is_out_of_memory
from .models import Model
from .reachable import bytes_of, is_on_gpu, key_of

__all__ = ["Preparation"]

log = logging.getLogger("godwit")

_BATCH_BYTES = 32 << 20
"""A step of the engine waits for one batch, so they are smaller than in a pause."""
_CHUNK_BYTES = 8 << 20
"""So many bytes are compared at once. If all differ, their offsets take eight times as much on the device."""
_CHANGES_MIN = 64 << 20
"""A changed byte takes four in host memory. Beyond this many, the changes may take about as much as the host copies."""


def _after(views: Pairs) -> torch.Tensor:
    """The bytes that a live storage is to have, given its views and what the loader has made for each."""
    memory, made = (bytes_of(tensor.untyped_storage()) for tensor in views[0])
    if (memory.device, len(memory)) == (made.device, len(made)) and any(old.nbytes == len(memory) for old, _ in views) and all(
            (key_of(made), old.storage_offset(), old.stride()) == (key_of(new), new.storage_offset(), new.stride())
            for old, new in views):
        return made
    after = memory.clone()
    for old, new in views:
        copy_result(torch.empty(0, dtype=old.dtype, device=old.device).set_(
            after.untyped_storage(), old.storage_offset(), old.shape, old.stride()), new)
    return after


class Preparation:
    """For one staged version. `engine` is the connection for the host copies."""

    def __init__(self, engine: godwit.Engine, models: Sequence[Model]) -> None:
        self._engine, self._batches = engine, self._prepare(models)
        self._changes_left = max(_CHANGES_MIN, sum(model.copies.size for model in models if model.copies) // 4)
        self.out_of_memory = ""

    def step(self) -> bool:
        """Prepares one batch, or else answers the daemon. Returns whether there is more to do."""
        try:
            if next(self._batches, False):
                return True
            if torch.cuda.is_initialized():
                torch.cuda.empty_cache()  # libgodwit allocates from the driver
            self._engine.prepared(bool(self.out_of_memory))
        except godwit.GodwitError as error:
            if error.code != godwit.NOT_STAGED:  # otherwise the daemon has withdrawn the version, or is gone
                raise
        return False

    def _prepare(self, models: Sequence[Model]) -> Iterator[bool]:
        for model in models:
            model.unprepared = []
            for batch in batches(self._changed(model), _BATCH_BYTES):
                try:
                    with model.staged(batch) as pairs:
                        self._add_differences(pairs)
                    del pairs
                except Exception as error:
                    if isinstance(error, godwit.GodwitError) and error.code == godwit.NOT_STAGED:
                        raise
                    if is_out_of_memory(error):  # It would run out in the pause too, with no way back.
                        self.out_of_memory = f"{type(error).__name__}: {str(error)[:200]}"
                        return
                    log.warning("godwit: cannot prepare %s, so it is loaded in the pause", batch[0].names[0], exc_info=True)
                    model.unprepared += batch
                yield True

    def _changed(self, model: Model) -> Iterator[Group]:
        for group in model.groups:
            if model.copies and model.copies.is_staged(group.names):
                if model.can_prepare(group) and self._changes_left > 0:
                    yield group
                else:
                    model.unprepared.append(group)

    def _add_differences(self, pairs: Pairs) -> None:
        storages: dict[int, Pairs] = {}
        for old, new in pairs:
            storages.setdefault(key_of(old), []).append((old, new))
        for views in storages.values():
            memory, after = bytes_of(views[0][0].untyped_storage()), _after(views)
            for start in range(0, len(memory), _CHUNK_BYTES):
                chunk = slice(start, start + _CHUNK_BYTES)
                offsets = (memory[chunk] != after[chunk]).nonzero().view(-1).add_(start)
                self._changes_left -= len(offsets)
                self._engine.add_changes(memory.data_ptr(), len(memory), is_on_gpu(memory),
                                         *(t.cpu().numpy() for t in (offsets, memory[offsets], after[offsets])))
