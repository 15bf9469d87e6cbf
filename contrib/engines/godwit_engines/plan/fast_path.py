"""Finds what a version changes in a group's results without running the engine's loader, whose Python code goes over each tensor.

A group qualifies if it consists of small tensors (plan/replay.py) and of matrices that are recoded in a known way
(plan/recoding.py). The loader runs on one group of each form: on sample values to learn from, and then on a made-up step, whose
results must be predicted bit for bit. Every group must also reproduce what the loader made of it at the start. Zeros would hide a
factor that differs between layers, so a group with a small tensor of zeros must predict a step too. Any other group stays with the
loader.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import sys
from collections.abc import Iterable, Iterator, Sequence
from math import prod
from typing import NamedTuple

import numpy as np
import torch

from ..base.geometry import Unclear
from ..trace.groups import Group, Load, loaded, remade
from .host_copies import HostCopies, Slice
from .probing import in_any_layer
from ..base.reachable import bytes_of, digest, key_of, name_of, tensors_of
from .recoding import Changes, Member, Read, Recoding, Stack, records_of
from .recoding_dequantised import DequantisedFp8
from .recoding_fp8 import BlockFp8
from .recoding_mxfp4 import Biases, ExpandedFp4, ShuffledFp4
from .recoding_nvfp4 import BlockScales
from .replay import Array, Replay
from .replay_batch import ReplayBatch, SmallTensors
from ..base.unloaded import SMALL_BYTES

__all__ = ["FastPath", "find_fast_paths"]

log = logging.getLogger("godwit")

_VARIANTS_MAX = 3
"""Groups of one form may take different branches of the loader. So many are learnt."""
_CHANGES_MIN = 1 << 20
"""A changed byte takes at least ten on its way. Beyond this many and a sixteenth of a stack, the loader is better."""


def _recodings(values: Array, stacks: dict[str, Stack], live: dict[str, torch.Tensor]) -> Iterator[Recoding]:
    """The stacks are named after the parameters that they are loaded into."""
    latent = [next((t for name, t in live.items() if name.endswith(ends)), None) for ends in (("W_UK_T", "w_kc"), ("W_UV", "w_vc"))]
    for name, stack in ((name, stack) for name, stack in stacks.items() if name in live):
        scales = next((each for each in (f"{name}_scale_inv", f"{name}_scale") if each in stacks), "")
        expanded = next((live[each] for each in (name, f"{name.removesuffix('weight')}_block_fp8_bf16_weight")
                         if each in live and live[each].dtype == torch.bfloat16), None)
        if stack.dtype == torch.float8_e4m3fn and name.endswith("weight_scale"):
            yield BlockScales(values, stack, live[name], name.endswith("w13_weight_scale"))
        elif stack.dtype == torch.float8_e4m3fn and scales and expanded is not None:
            yield DequantisedFp8(stack, stacks[scales], [expanded, *(live[each] for each in (name, scales)
                                                                     if each in live and live[each] is not expanded)])
        elif stack.dtype == torch.float8_e4m3fn and scales in live:
            yield BlockFp8(stack, stacks[scales], [live[name], live[scales], *(t for t in latent if t is not None)])
        elif stack.dtype in (torch.uint8, torch.int8) and live[name].dim() == 3 and "_scale" not in name:
            yield ExpandedFp4([stack, stacks[scales]], [live[name]]) if scales else ShuffledFp4([stack], [live[name]])
        elif stack.dtype == torch.bfloat16 and name.endswith("bias"):
            yield Biases([stack], [live[name]])


class _Contents:
    """How a group's host copies are laid out. That of a twin is its original's."""

    def __init__(self, pieces: list[Slice]) -> None:
        has_fp8, origin = any(piece.root.dtype == torch.float8_e4m3fn for piece in pieces), pieces[0].offset

        def is_small(piece: Slice) -> bool:
            shape, dtype, parameter = piece.root.found.shape, piece.root.dtype, piece.root.place[0]
            if piece.root.size > SMALL_BYTES or not dtype.is_floating_point:
                return False
            # Other matrices in bf16 are biases or the scales of int4, which are large in a real model.
            is_few = parameter.endswith("scale_inv") or (shape[:-1] == (1,) and "bias" not in parameter)
            return len(shape) < 2 or (not has_fp8 and (dtype == torch.float32 or (dtype == torch.bfloat16 and is_few)))

        small = list(itertools.takewhile(is_small, pieces))
        self.small_count, self.size = len(small), pieces[-1].offset + pieces[-1].nbytes - origin
        self.small_span = slice(0, max((piece.offset + piece.nbytes - origin for piece in small), default=0))
        self.small_starts = np.array([piece.offset - origin for piece in small if piece.nbytes], np.intp)
        self.stacks: dict[str, Stack] = {}
        weights = {piece.root.place[0] for piece in pieces if piece.root.dtype == torch.float8_e4m3fn}
        for (name, dtype), (first, *rest) in itertools.groupby(pieces[len(small):], lambda p: (p.root.place[0], p.root.dtype)):
            start, shape = first.offset - origin, first.data.shape
            # Scales that are applied on the way arrive in the parameter of their weights.
            name = in_any_layer(name) + "_scale" * (name in weights and dtype != torch.float8_e4m3fn)
            if name in self.stacks:
                raise Unclear(f"{name} is made of several kinds of tensors")
            if len(shape) < 2:
                raise Unclear(f"{first.root.found.name} is neither small nor a part of a matrix")
            self.stacks[name] = Stack(slice(start, start + sum(piece.nbytes for piece in (first, *rest))), dtype,
                                      prod(shape[2:] or shape[1:]))
        self.form = hashlib.sha256(repr([(in_any_layer(p.root.found.name), p.offset - origin, p.root.dtype, p.root.found.shape, p.axis,
                                          p.length) for p in pieces]).encode()).hexdigest()


class _MadeUpStep(NamedTuple):
    values: Array
    results: list[tuple[torch.Tensor, bytes]]
    """Each result that the engine has, with a digest of what the loader makes of these values."""


class FastPath:
    def __init__(self, group: Group, copies: HostCopies, original: FastPath | None = None) -> None:
        """`original` is that of the group from which this one was carried over."""
        self._group, self._copies, self._start = group, copies, copies.span(group.names)[0]
        self._values, self._live = copies.memory(group.names), self._tensors()
        self._contents: _Contents = original._contents if original else _Contents(copies.pieces(group.names))
        assert self._contents.size == len(self._values)
        self._small_span, stacks = self._contents.small_span, self._contents.stacks
        self._recodings = list(_recodings(self._values, stacks, self._live))
        self.matrix_bytes = sum(stack.span.stop - stack.span.start for stack in stacks.values())
        if sum(len(each.stacks) for each in self._recodings) != len(stacks) or len(self._live) != len(group.results):
            raise Unclear("its matrices are not recoded in a known way, or it spans several layers")
        storages = list(map(key_of, self._live.values()))
        self.form = sys.intern(repr((
            self._contents.form,
            [(type(module), type(getattr(module, "quant_method", None))) for module, _ in group.modules.values()],
            [(name, t.dtype, t.shape, t.stride(), t.storage_offset(), t.device, storages.index(key_of(t)))
             for name, t in self._live.items()],
            [each.form for each in self._recodings])))
        self.small = SmallTensors(self._start, self._values[self._small_span], Replay(), {}, [])
        self.was_learnt = False
        """It was learnt from this group, and not from another of its form."""

    def _tensors(self) -> dict[str, torch.Tensor]:
        return {in_any_layer(name_of(name, path)): t.detach() for name, (module, _) in self._group.modules.items()
                for path, t in tensors_of(module).items() if (name, path) in self._group.results}

    # --- in a step ---

    def _read_staged(self, span: slice) -> Array:
        size = span.stop - span.start
        return self._copies.changes(self._start + span.start, size, min(size, max(_CHANGES_MIN, size // 16)))

    @staticmethod
    def changes(paths: Sequence[FastPath], read: Read | None = None) -> list[list[Changes]]:
        """Returns those of each path's matrices. The paths have one replay, and thus the same rules. Several threads may do this."""
        out: list[list[Changes]] = [[] for _ in paths]
        for number, first in enumerate(paths[0]._recodings):
            batch = [Member(path._recodings[number], path._values, read or path._read_staged) for path in paths]
            for changes, more in zip(out, first.changes_of_batch(batch), strict=True):
                changes += more
        return out

    def note_written(self, as_recoded: bool) -> None:
        """The host copies have changed, either to the version that `changes` saw last or to another."""
        self.small.may_be_stale = not as_recoded
        for each in self._recodings:
            each.state = each.staged_state if as_recoded else None

    def has_moved(self) -> bool:
        return list(map(key_of, self._tensors().values())) != list(map(key_of, self._live.values()))

    # --- at the start ---

    def _replayed(self, values: Array) -> ReplayBatch[FastPath]:
        batch = ReplayBatch({self: self.small}, values[None, self._small_span])
        batch.run()
        if not batch.alike:
            raise Unclear("the loader would take another branch")
        return batch

    def adopt(self, other: FastPath) -> bool:
        """Takes what was learnt from a group of the same form, and returns whether it gives the results that the engine has."""
        self.small.replay, self.small.outputs = other.small.replay, other.small.outputs
        self.small.results = [bytes_of(self._live[name].untyped_storage()) for name in self.small.outputs]
        for mine, theirs in zip(self._recodings, other._recodings, strict=True):
            mine.rule = theirs.rule
        try:
            batch = self._replayed(self._values)
            return np.array_equal(batch.old, batch.new) and all(each.matches(self._values, each.results) for each in self._recodings)
        except Unclear:
            return False

    def confirm(self, load: Load) -> bool:
        """Returns whether what was adopted also holds for other values than zeros."""
        if np.bitwise_or.reduceat(self.small.values, self._contents.small_starts).all():
            return True
        try:
            return self._predicts(self._load_a_step(load))
        except Unclear:
            return False
        finally:
            self._restore(load)

    def learn(self, load: Load) -> None:
        """The record comes last, because without recoded matrices it is made with the right values, which saves a load."""
        is_restored = False
        try:
            step = self._load_a_step(load)
            self._record(load)
            is_restored = not self._recodings
        finally:
            if not is_restored:
                self._restore(load)
        if not self.adopt(self) or not self._predicts(step):
            raise Unclear("the loader's results differ from the predicted ones")
        self.was_learnt = True

    def _restore(self, load: Load) -> None:
        """A loader that keeps values must end with the right ones."""
        with loaded([self._group], self._copies.tensor, load):
            pass

    def _pieces(self) -> dict[str, Slice]:
        return {piece.root.found.name: piece for piece in self._copies.pieces(self._group.names)}

    def _given(self, values: Array) -> dict[str, torch.Tensor]:
        memory = torch.from_numpy(values)
        return {name: self._copies.tensor(name, piece.within(memory, self._start)) for name, piece in self._pieces().items()}

    def _record(self, load: Load) -> None:
        values, replay = self._values.copy(), Replay()
        for each in self._recodings:
            each.sample(values)
        given = self._given(values)
        for name, piece in self._pieces().items():
            offset = piece.offset - self._start
            replay.add_input(piece.of(given[name]), offset if offset < self._small_span.stop else None)
        with loaded([self._group], given.pop, replay.recording()(load)):
            made, names = self._tensors(), {key_of(t): name for name, t in self._live.items()}
        for each in self._recodings:
            results = [made[name] for result in each.results for name, t in self._live.items() if t is result]
            if not each.learn(values, results):
                raise Unclear("the loader recodes its matrices in another way")
            for key in set(map(key_of, each.results)):
                del names[key]
        outputs = {name: out for name in names.values() if (out := replay.add_output(made[name])) is not None}
        self.small.replay, self.small.outputs = replay, outputs
        for name in set(names.values()) - outputs.keys():  # The recorder may take a default, such as a scale of 1, for a result.
            if made[name].numel() > 1 or digest(made[name]) != digest(self._live[name]):
                raise Unclear(f"{name} was not seen to come from the small tensors")

    def _load_a_step(self, load: Load) -> _MadeUpStep:
        values = self._values.copy()
        small = self._copies.pieces(self._group.names)[:self._contents.small_count]
        for (_, dtype), stack in itertools.groupby(small, Slice.stack):
            pieces = list(stack)
            start, end = pieces[0].offset - self._start, pieces[-1].offset + pieces[-1].nbytes - self._start
            tensor = torch.from_numpy(values[start:end]).view(dtype)
            numbers = tensor.double().numpy()  # Equal values stay equal, since a loader may compare them.
            tensor.copy_(torch.from_numpy((numbers + (numbers == 0)) * (0.2 + numbers.view(np.uint64) % 997 / 4000)))
        for each in self._recodings:
            each.alter(values)
        with remade([self._group], self._given(values).pop, load) as pairs:
            return _MadeUpStep(values, [(old, digest(new)) for old, new in pairs])

    def _predicts(self, step: _MadeUpStep) -> bool:
        def read(span: slice) -> Array:
            at = np.flatnonzero(step.values[span] != self._values[span])
            return records_of(at, self._values[span][at], step.values[span][at])

        predicted: dict[int, torch.Tensor] = {}
        _, counts, *columns = self._replayed(step.values).differences({self})
        parts = (np.split(column, np.cumsum(counts))[:-1] for column in columns)
        for result, at, old, new in (*self.changes([self], read)[0], *zip(self.small.results, *parts, strict=True)):
            if (key := key_of(result)) not in predicted:
                predicted[key] = bytes_of(result.untyped_storage()).to("cpu", copy=True)
            if not np.array_equal(predicted[key].numpy()[at], old):
                return False
            predicted[key].numpy()[at] = new
        return predicted.keys() <= {key_of(old) for old, _ in step.results} and all(wanted == digest(
            predicted[key_of(old)].view(old.dtype).as_strided(old.shape, old.stride(), old.storage_offset())
            if key_of(old) in predicted else old) for old, wanted in step.results)


def find_fast_paths(groups: Iterable[Group], copies: HostCopies, load: Load) -> dict[Group, FastPath]:
    found: dict[Group, FastPath] = {}
    tried = dict[str, list[FastPath]]()
    for group in groups:
        try:
            path = FastPath(group, copies, found.get(group.original) if group.original else None)
            earlier = tried.setdefault(path.form, [])
            if not any(other.was_learnt and path.adopt(other) and path.confirm(load) for other in earlier):
                if len(earlier) == _VARIANTS_MAX:
                    continue
                earlier.append(path)
                path.learn(load)
            found[group] = path
        except Exception as error:  # The loader may refuse the values, and a wrong guess may not even fit the shapes.
            log.debug("godwit: each change of %s runs the loader: %r", group.names[0], error, exc_info=not isinstance(error, Unclear))
    return found
