"""Compares a loaded twin with its original, and pairs their storages. Any difference raises Unlike, and no record is carried over."""

from __future__ import annotations

import gc
import itertools
from collections.abc import Collection, Iterator, Mapping

import numpy as np
import numpy.typing as npt
import torch
from torch._subclasses.fake_tensor import FakeTensor
from torch.multiprocessing.reductions import StorageWeakRef

from .forms import Layer, Places, look_of
from .selective import LEDGER_COLUMNS, SelectiveRecorder
from ..base.reachable import bytes_of, digest, key_of, may_be_weights, memory_of, name_of
from ..base.unfilled import checksum, is_untouched
from ..base.unloaded import Unloaded

__all__ = ["Spans", "Unlike", "check_constant", "check_freed", "check_ledger", "check_nothing_hidden", "check_numbers",
           "check_unwritten", "pair_storages", "survey_storages"]

Spans = dict[int, tuple[int, int]]
"""The address and the size of each storage, by its key."""
Checksums = dict[int, tuple[StorageWeakRef, torch.Tensor]]


class Unlike(Exception):
    """A layer that was not recorded may not be what the record of another says. The text says why."""


def pair_storages(twin: Layer, theirs: Places, ours: Places, keys: dict[int, int]) -> None:
    """Adds to `keys`, for each of the original's storages, the one that the twin has in the same places."""
    for relative, path in theirs.keys() ^ ours.keys():
        raise Unlike(f"only some layers of one form have a tensor like {name_of(twin.modules[relative], path)}")
    for (relative, path), tensor in theirs.items():
        own = ours[relative, path]
        if look_of(own) != look_of(tensor) or keys.setdefault(key_of(tensor), key_of(own)) != key_of(own):
            raise Unlike(f"{name_of(twin.modules[relative], path)} does not lie in memory as it does in other layers")
    if len(set(keys.values())) < len(keys):
        raise Unlike(f"tensors of layer {twin.number} share memory that they do not share in other layers")


def _ledger(recorder: SelectiveRecorder, layer: Layer, spans: Spans, keys: Mapping[int, int]) -> npt.NDArray[np.int64]:
    """Its sorted rows, with a storage and an offset for each address. `keys` renames the storages. Other memory is temporary."""
    rows = np.frombuffer(recorder.ledgers[layer], np.int64).reshape(-1, LEDGER_COLUMNS)
    starts, sizes, names = np.array(sorted([(0, 0, 0), *((*span, keys.get(key, key)) for key, span in spans.items())])).T
    at = np.searchsorted(starts, rows[:, 1], "right") - 1
    rows = np.column_stack((rows[:, 0], names[at], rows[:, 1] - starts[at], rows[:, 2:]))[rows[:, 1] < starts[at] + sizes[at]]
    return rows[np.lexsort(rows.T[::-1])]


def check_ledger(recorder: SelectiveRecorder, twin: Layer, original: Layer, spans: Spans, keys: Mapping[int, int]) -> None:
    """The loader must have copied the same parts of the same tensors to the same places. `spans` are those from before loading."""
    near = {key: spans[key] for key in (*keys, *keys.values()) if key in spans}
    theirs, ours = _ledger(recorder, original, near, keys), _ledger(recorder, twin, near, {})
    if not np.array_equal(theirs, ours):
        number = min(row[0] for row in set(map(tuple, theirs.tolist())) ^ set(map(tuple, ours.tolist())) or [(0,)])
        raise Unlike(f"{twin.names[list(original.names)[number]]} is not loaded as it is in other layers")


def check_constant(name: str, theirs: torch.Tensor, ours: torch.Tensor, first: Mapping[int, torch.Tensor]) -> None:
    """What does not come from weights in the original must be equal in the twin, or as it was before loading in both.

    `first` has the bytes with which each storage ended then."""
    def is_unchanged(tensor: torch.Tensor) -> bool:
        end = first.get(key_of(tensor))
        return end is not None and torch.equal(bytes_of(tensor.untyped_storage())[-len(end):], end)

    is_packed = ours.dtype == torch.int32 and ours.numel() > 1
    if (may_be_weights(ours) or is_packed) and not (is_unchanged(theirs) and is_unchanged(ours)) and digest(theirs) != digest(ours):
        raise Unlike(f"{name} is not the constant that it is in other layers")


def check_numbers(module: str, theirs: Unloaded, ours: Unloaded, reads_values: bool) -> None:
    """Loading must have set the same Python numbers. Their values may differ where it was seen to make numbers of weights."""
    for mine, other in itertools.zip_longest(ours.new_numbers(), theirs.new_numbers(), fillvalue=("", "")):
        if mine[0] != other[0] or (mine != other and not reads_values):
            raise Unlike(f"loading does not set {module}.{mine[0] or other[0]} as it does in other layers")


def check_freed(replaced: Collection[StorageWeakRef]) -> None:
    """The original's storages in these places are no longer in use."""
    def are_in_use() -> bool:
        return any((memory := memory_of(reference)) is not None and len(memory) for reference in replaced)

    if are_in_use():  # A collection takes seconds, so it is only made if garbage may be the cause.
        gc.collect()
        if are_in_use():
            raise Unlike("something outside the model holds weights that a layer has replaced")


def _live_tensors() -> Iterator[torch.Tensor]:
    objects = gc.get_objects()
    kinds = {kind for kind in set(map(type, objects)) if issubclass(kind, torch.Tensor) and not issubclass(kind, FakeTensor)}
    return itertools.compress(objects, map(kinds.__contains__, map(type, objects)))


def survey_storages(known: Collection[int]) -> tuple[dict[int, StorageWeakRef], Checksums]:
    """Returns the storages of all tensors in this process, and checksums of those that are not `known` and could take weights."""
    live: dict[int, StorageWeakRef] = {}
    outside: Checksums = {}
    for tensor in _live_tensors():
        if key := key_of(tensor):
            if key not in live:
                live[key] = StorageWeakRef(tensor.untyped_storage())
            if key not in known and key not in outside and may_be_weights(tensor):
                outside[key] = live[key], checksum(tensor)
    return live, outside


def check_unwritten(recorder: SelectiveRecorder, before: Checksums) -> None:
    """Only a recorded layer may have written to those storages, because then the record says what they hold."""
    for key, (reference, old) in before.items():
        if key not in recorder.storages and (memory := memory_of(reference)) is not None and not torch.equal(checksum(memory), old):
            raise Unlike(f"loading has changed {len(memory)} bytes of memory outside the model")


def check_nothing_hidden(recorder: SelectiveRecorder, expected: Collection[int]) -> None:
    """A tensor that has appeared unseen, and that no module shows, may be a copy of a twin's weights."""
    def is_readers(storage: torch.UntypedStorage) -> bool:
        offsets = np.frombuffer(recorder.addresses, np.int64) - storage.data_ptr()
        return not storage.resizable() and bool(((offsets >= 0) & (offsets < storage.nbytes())).any())

    def hidden() -> list[str]:
        return [f"{tensor.dtype} tensor of shape {list(tensor.shape)}" for tensor in _live_tensors()
                if (key := key_of(tensor)) and key not in expected and may_be_weights(tensor) and (key in recorder.unrecorded or not (
                    key in recorder.storages or recorder.accounts_for(tensor) or is_readers(tensor.untyped_storage())
                    or is_untouched(tensor)))]

    if hidden():
        gc.collect()
        for what in hidden():
            raise Unlike(f"loading has left a {what} outside the model")
