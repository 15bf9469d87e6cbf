"""The experts of mxfp4, whose bits vLLM shuffles for Hopper's kernels, and which SGLang may expand to bf16; and their biases."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import godwit
import numpy as np
import torch

from ..base.geometry import Unclear
from ..base.lock_time import unlocked
from ..base.reachable import bytes_of
from .recoding import Changes, Read, Recoding, records_of, sorted_changes
from .replay import Array

__all__ = ["Biases", "ExpandedFp4", "ShuffledFp4"]

_BLOCK_BYTES = 16
"""So many bytes of weights share a scale."""
_CHUNK_BYTES, _WORDS_MAX = 32 << 20, 2 << 20
"""The changes of about so many bytes of experts are recoded at once, since each takes over a hundred bytes on its way."""


class _Rule(NamedTuple):
    sources: Array
    """For each place in an expert's result, its byte in the checkpoint's matrix, or -1 in the padding."""
    places: Array
    """The inverse of that."""
    table: Array


def _inverse(sources: Array) -> Array:
    places = np.empty(sources.max() + 2, np.int32)
    places[sources] = np.arange(len(sources), dtype=np.int32)
    return places[:-1]


def _words(result: torch.Tensor) -> torch.Tensor:
    return bytes_of(result.untyped_storage()).view(torch.int32).view(len(result), -1)


class _Experts(Recoding):
    """The first stack has the weights. The result has a matrix for each expert, which is taken as words of 32 bits."""

    def _matrices(self, values: Array, stack: int = 0) -> Array:
        return values[self.stacks[stack].span].reshape(len(self.results[0]), -1)

    def _paddings(self, values: Array, height: int, width: int) -> Iterator[Array]:
        """Yields the sources of a padded matrix. The rows of two projections may alternate or follow each other, in either order."""
        def padded(part: Array, rows: int) -> Array:
            return np.pad(part, ((0, rows - len(part)), (0, width - part.shape[1])), constant_values=-1)

        sources = np.arange(self._matrices(values).shape[1], dtype=np.int32).reshape(-1, self.stacks[0].columns)
        yield padded(sources, height)
        for pair in np.split(sources, 2), [sources[::2], sources[1::2]]:
            for order, axis in (pair[::-1], 0), (pair, 0), (pair, 1):
                yield np.stack([padded(part, height // 2) for part in order], axis).reshape(height, width)

    def sample(self, values: Array) -> None:
        generator = np.random.default_rng(0)
        for codes in (values[stack.span] for stack in self.stacks):
            codes[:] = generator.integers(256, size=len(codes), dtype=np.uint8)

    def alter(self, values: Array) -> None:
        for codes in (values[stack.span] for stack in self.stacks):
            codes[::4099] ^= 0x1B
            codes[:4096] ^= 1

    def changes(self, values: Array, read: Read) -> Iterator[Changes]:
        result, sizes = self.results[0], [self._matrices(values, number).shape[1] for number in range(len(self.stacks))]
        count = max(1, _CHUNK_BYTES // sizes[0])
        for first in range(0, len(result), count):
            spans = [stack.part(first * size, count * size) for stack, size in zip(self.stacks, sizes, strict=True)]
            at, old, new = self._changed_words([values[span] for span in spans], list(map(read, spans)))
            yield sorted_changes(result, records_of(at + first * (result.nbytes // len(result) // 4), old, new))

    def _place(self, at: Array) -> Array:
        expert = at // len(self.rule.places)
        return np.asarray(expert * len(self.rule.sources) + unlocked(self.rule.places.take, at - expert * len(self.rule.places)))

    @abstractmethod
    def _changed_words(self, parts: list[Array], records: list[Array]) -> tuple[Array, Array, Array]:
        """Takes some experts' part of each stack, with its records. Returns the indices of words, and their old and new values."""


class ShuffledFp4(_Experts):
    """Each word has the bits of four bytes. The table gives the bits that a value sets, for each of the four."""

    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[_Rule]:
        def columns_of_bits(words: Array) -> list[bytes]:
            return [column.tobytes() for column in np.unpackbits(words.view(np.uint8), bitorder="little").reshape(-1, 32).T]

        result, codes = results[0], np.append(self._matrices(values)[0], np.uint8(0))
        if result.is_contiguous():  # FlashInfer's layout
            _, height, width = result.shape
            tiles, order = [-1, 2, 8, width // 16, 2, 2, 4], [0, 4, 2, 3, 6, 5, 1]
        else:  # that of triton_kernels
            height, width = 4 * result.shape[2], result.shape[1] // 4
            tiles, order = [-1, 2, 4, 2, width // 32, 4, 2, 4], [0, 2, 4, 3, 7, 5, 6, 1]
        made = columns_of_bits(_words(result)[0, :256].cpu().numpy())
        for sources in (padded.reshape(tiles).transpose(order).ravel() for padded in self._paddings(values, height, width)):
            if sorted(given := columns_of_bits(codes[sources[:4 * 256]])) == sorted(set(made)):
                shifts = np.reshape(list(map(made.index, given)), (4, 1, 8))
                table = ((np.arange(256)[:, None] >> np.arange(8) & 1) << shifts).sum(-1).astype(np.int32)
                yield _Rule(sources, _inverse(sources), table)

    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        sources, table = (torch.from_numpy(each).to(results[0].device) for each in (self.rule.sources, self.rule.table))
        for codes, made in zip(torch.from_numpy(self._matrices(values)), _words(results[0]), strict=True):
            four = torch.nn.functional.pad(codes.to(made.device), (0, 1))[sources].view(-1, 4).int()
            if (sum(table[byte][four[:, byte]] for byte in range(4)) != made).any():
                return False
        return True

    def _changed_words(self, parts: list[Array], records: list[Array]) -> tuple[Array, Array, Array]:
        rule, flips = self.rule, self._place(records[0] >> 16) << 8 | (records[0] >> 8 ^ records[0]) & 255
        unlocked(flips.sort)
        starts = np.diff(flips >> 10, prepend=-1).nonzero()[0]
        at = flips[starts] >> 10
        expert, word = np.divmod(at, len(rule.sources) // 4)
        sources = unlocked(rule.sources.reshape(-1, 4).take, word, 0)
        four = unlocked(parts[0].take, sources + expert[:, None] * len(rule.places)) * (sources >= 0)
        old = np.bitwise_or.reduce([rule.table[byte].take(four[:, byte]) for byte in range(4)])
        return at, old, old ^ np.bitwise_or.reduceat(rule.table.take(flips & 1023), starts)


class ExpandedFp4(_Experts):
    """Each byte becomes a word with two weights. The second stack has the scales, and the table has a row for each scale."""

    def sample(self, values: Array) -> None:
        """It begins with every byte under every scale."""
        super().sample(values)
        values[self.stacks[0].span][:1 << 16] = np.arange(1 << 16) & 255
        values[self.stacks[1].span][:(1 << 16) // _BLOCK_BYTES] = np.arange(0, 1 << 16, _BLOCK_BYTES) >> 8

    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[_Rule]:
        expert, at = np.divmod(np.arange(1 << 16), self._matrices(values).shape[1])
        made = _words(results[0])[:expert[-1] + 1].cpu().numpy()
        for sources in map(np.ravel, self._paddings(values, results[0].shape[1], results[0].shape[2] // 2)):
            places = _inverse(sources)
            yield _Rule(sources, places, made[expert, places[at]].reshape(256, 256))

    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        places, table = (torch.from_numpy(each).to(results[0].device) for each in (self.rule.places, self.rule.table))
        for *given, made in zip(self._matrices(values), self._matrices(values, 1), _words(results[0]), strict=True):
            codes, scales = (torch.from_numpy(each).to(made.device).int() for each in given)
            if not torch.equal(table[scales[:, None], codes.view(-1, _BLOCK_BYTES)].flatten(), made[places]):
                return False
        return True

    def _changed_words(self, parts: list[Array], records: list[Array]) -> tuple[Array, Array, Array]:
        if len(records[0]) + _BLOCK_BYTES * len(records[1]) > _WORDS_MAX:
            raise Unclear("so many weights change that the loader needs less memory")
        changed, rescaled = records[0] >> 16, (records[1][:, None] >> 16) * _BLOCK_BYTES + np.arange(_BLOCK_BYTES)
        at = unlocked(np.sort, np.append(changed, rescaled))
        at = at[np.diff(at, prepend=-1) > 0]
        codes, scales = unlocked(parts[0].take, at), unlocked(parts[1].take, at // _BLOCK_BYTES)
        old = self.rule.table[scales, codes]
        codes[unlocked(at.searchsorted, changed)], scales[unlocked(at.searchsorted, rescaled)] = records[0], records[1][:, None]
        return self._place(at), old, self.rule.table[scales, codes]


class Biases(Recoding):
    """Each expert has a row of bf16, which the loader reorders, and may widen to fp32."""

    def sample(self, values: Array) -> None:
        """The first row has no number twice."""
        rows, generator = self.stacks[0].of(values).view(np.uint16), np.random.default_rng(0)
        normal = np.append(np.arange(0x0080, 0x7F80), np.arange(0x8080, 0xFF80))
        rows[:], rows[0] = generator.choice(normal, rows.shape), generator.choice(normal, rows.shape[1], replace=False)

    def guesses(self, values: Array, results: Sequence[torch.Tensor]) -> Iterator[godwit.Recoder]:
        made, places = _words(results[0])[0].cpu().numpy().view(np.uint16), np.zeros(1 << 16, np.int64)
        places[made] = 2 * np.arange(len(made))
        yield godwit.Recoder([0], (places[self.stacks[0].of(values)[0].view(np.uint16), None] + [0, 1]).ravel(), made.nbytes,
                             np.arange(256))

    def matches(self, values: Array, results: Sequence[torch.Tensor]) -> bool:
        made = _words(results[0]).cpu().numpy().view(np.uint8)
        wanted = np.zeros_like(made)
        wanted[:, self.rule.column_at] = self.stacks[0].of(values)
        return np.array_equal(made, wanted) and np.array_equal(made[:, self.rule.column_at], self.stacks[0].of(values))

    def alter(self, values: Array) -> None:
        numbers = values[self.stacks[0].span].view(np.uint16)
        numbers[::7] ^= 0x8011
        numbers[:4] = 0, 0x8000, 1, 0x8001  # Arithmetic might not keep zeros and subnormal numbers as they are.

    def changes(self, values: Array, read: Read) -> Iterator[Changes]:
        yield sorted_changes(self.results[0], unlocked(self.rule.recode, read(self.stacks[0].span), [0])[0])
