"""Runs the engine's loader on a staged version before the pause, so that the commit has only the differing bytes to write.

The loader swaps the tensors of live modules, so it runs in the engine's own thread, between two steps, on one batch of groups at a
time. Its results are compared with the tensors that the engine computes with, and then dropped. libgodwit keeps the differences in
host memory, and checks, writes and undoes them with the rest of the commit.

Groups with a fast path (plan/fast_path.py) need the engine's thread only for its replay, which takes all groups of one form at once.
The work that grows with their changes is done in the background, also in batches of one form, since each call of numpy holds the
interpreter lock for a time.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress

import godwit
import torch

from ..trace.groups import Group, Pairs, batches, copy_result, is_out_of_memory
from ..base.lock_time import locked_seconds, unlocked
from ..plan.fast_path import FastPath
from ..plan.models import Model
from ..base.reachable import bytes_of, is_on_gpu, key_of
from ..plan.recoding import Changes
from ..plan.replay import Array, Replay
from ..plan.replay_batch import staged_batches

__all__ = ["Preparation"]

log = logging.getLogger("godwit")

_BATCH_BYTES = 32 << 20
"""A step of the engine waits for one batch, so they are smaller than in a pause."""
_TURN_S = 0.02
"""Operations are replayed for so long between two steps."""
_THREADS, _BYTES_AHEAD, _RECODING_S = 8, 1 << 30, 0.25
"""Matrices of so many bytes are recoded ahead, which bounds the memory. After that time, the daemon is answered before more begin."""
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


@contextmanager
def _or_by_loader(what: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if isinstance(error, godwit.GodwitError) and error.code == godwit.NOT_STAGED:
            raise
        log.info("godwit: this version of %s needs the loader: %r", what, error)


def _of_one_form(paths: dict[Group, FastPath]) -> list[list[Group]]:
    """Returns batches that are small enough for each thread to have one."""
    forms = defaultdict[Replay, list[Group]](list)
    for group, path in paths.items():
        forms[path.small.replay].append(group)
    return [groups[first:first + most] for groups in forms.values()
            for most in [max(1, _BYTES_AHEAD // _THREADS // paths[groups[0]].matrix_bytes)] for first in range(0, len(groups), most)]


class Preparation:
    """For one staged version. `engine` is the connection for the host copies."""

    def __init__(self, engine: godwit.Engine, models: Sequence[Model]) -> None:
        self._engine, self._models, self._batches = engine, models, self._prepare(models)
        self._changes_left = max(_CHANGES_MIN, sum(model.copies.size for model in models if model.copies) // 4)
        self.out_of_memory = ""
        self.in_background = False
        """Whether the next `step` may run in any thread, while the engine computes."""
        self._locked_s: list[float] = []

    def take_locked_seconds(self) -> float:
        """Returns for how long the recoding threads have held the interpreter lock since the last call."""
        seconds, self._locked_s = sum(self._locked_s), []
        return seconds

    def step(self) -> bool:
        """Prepares one batch, or else answers the daemon. Returns whether there is more to do."""
        self._turn_ends = time.monotonic() + _TURN_S
        try:
            if next(self._batches, False):
                return True
            unlocked(self._engine.prepared, bool(self.out_of_memory))
        except godwit.GodwitError as error:
            if error.code != godwit.NOT_STAGED:  # otherwise the daemon has withdrawn the version, or is gone
                raise
        return False

    def report_progress(self) -> None:
        """The daemon waits for as long as something is read. If it has withdrawn the version, a later step finds that out."""
        with suppress(godwit.GodwitError):
            for copies in (model.copies for model in self._models if model.copies and model.copies.size):
                copies.read_staged(0, 0)

    def _prepare(self, models: Sequence[Model]) -> Iterator[bool]:
        if any(model.fast_paths for model in models) and torch.cuda.is_initialized():
            torch.cuda.empty_cache()  # This may be the only step in the engine's thread.
        for model in models:
            model.unprepared, model.recoded = [], set()
            if model.fast_paths:
                yield from self._take_fast_paths(model)
        yield from self._run_loader(models)
        if not self.in_background and torch.cuda.is_initialized():
            torch.cuda.empty_cache()  # libgodwit allocates from the driver
        yield from self._move(any(model.recoded for model in models))

    def _move(self, to_background: bool) -> Iterator[bool]:
        if self.in_background != to_background:
            self.in_background = to_background
            yield True

    def _take_fast_paths(self, model: Model) -> Iterator[bool]:
        yield from self._move(to_background=True)  # The first read sorts the daemon's list.
        assert model.copies is not None
        paths = {group: model.fast_paths[group] for group in model.groups if group in model.fast_paths and model.can_prepare(group)}
        replays, alike = staged_batches(model.copies, {group: path.small for group, path in paths.items()})
        yield from self._move(not replays)
        for batch in replays:
            with _or_by_loader("some small tensors"):
                batch.run()
                alike += batch.alike
            if time.monotonic() > self._turn_ends:
                yield True
                self.report_progress()
        yield from self._move(to_background=True)
        # A group's changes are added only if its fast path holds for its matrices too, since the loader would add them again.
        done = {group for group in alike if not paths[group].matrix_bytes}
        waiting = _of_one_form({group: paths[group] for group in alike if group not in done})
        while waiting and self._changes_left > 0:
            done.update(self._recode(model, waiting))
            yield True
        for batch in replays:
            chosen = done.intersection(batch.alike)
            done -= chosen
            with _or_by_loader("some small tensors"):
                differences = batch.differences(chosen)
                self._changes_left -= len(differences.offsets)
                self._engine.add_changes_to_many(*differences)
                done |= chosen
        model.recoded = done

    def _recode(self, model: Model, waiting: list[list[Group]]) -> list[Group]:
        """Takes some of these batches, and returns the groups whose matrices it has recoded.

        No thread outlives the call, since the daemon's next message may free the staged list."""
        def in_pool(batch: list[Group]) -> list[list[Changes]]:
            began = locked_seconds()
            try:
                return FastPath.changes([model.fast_paths[group] for group in batch])
            finally:
                self._locked_s.append(locked_seconds() - began)

        def bytes_in(batch: list[Group]) -> int:
            return len(batch) * model.fast_paths[batch[0]].matrix_bytes

        def add_oldest() -> int:
            batch, job = jobs.popleft()
            while not job.done() and wait([job], 1).not_done:
                self.report_progress()
            if job.exception() and len(batch) > 1:  # Only the groups that fail alone are left to the loader.
                waiting.extend([group] for group in batch)
                return bytes_in(batch)
            for number, group in enumerate(batch):
                if self._changes_left <= 0:
                    break
                with _or_by_loader(group.names[0]):
                    for result, *columns in job.result()[number]:
                        self._add(result, *columns)
                    recoded.append(group)
            if time.monotonic() > end:
                self.report_progress()
            return bytes_in(batch)

        jobs, ahead, end = deque[tuple[list[Group], Future[list[list[Changes]]]]](), 0, time.monotonic() + _RECODING_S
        recoded: list[Group] = []
        assert model.copies is not None
        model.copies.read_staged(0, 0)  # The threads need the daemon's list sorted.
        with ThreadPoolExecutor(_THREADS, "godwit-recode") as pool:
            while self._changes_left > 0:
                if waiting and ahead < _BYTES_AHEAD and time.monotonic() < end:
                    ahead += bytes_in(batch := waiting.pop())
                    jobs.append((batch, pool.submit(in_pool, batch)))
                elif jobs:
                    ahead -= add_oldest()
                else:
                    break
            pool.shutdown(cancel_futures=True)
        return recoded

    def _run_loader(self, models: Sequence[Model]) -> Iterator[bool]:
        for model in models:
            for batch in batches(self._changed(model), _BATCH_BYTES):
                yield from self._move(to_background=False)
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
            if group not in model.recoded and model.copies and model.copies.is_staged(group.names):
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
                self._add(memory, *(t.cpu().numpy() for t in (offsets, memory[offsets], after[offsets])))

    def _add(self, result: torch.Tensor, offsets: Array, old: Array, new: Array) -> None:
        self._changes_left -= len(offsets)
        storage = result.untyped_storage()
        unlocked(self._engine.add_changes, storage.data_ptr(), storage.nbytes(), is_on_gpu(result), offsets, old, new)
