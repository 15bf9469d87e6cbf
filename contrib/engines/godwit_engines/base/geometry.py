"""Strided copies, and how they become windows of godwit.h. Plain integers: no torch here.

A loader copies views of checkpoint tensors into views of parameters, sometimes through memory of its own. Each such copy is
a `Copy`: a box of elements, with a pitch in the source and one in the target for each of its axes. Everything is in bytes.
What is not exactly such a box is refused with `Unclear`, and its tensor is then patched by reloading.
"""

from __future__ import annotations

import functools
import itertools
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from math import prod
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .arrangement import Arrangement

__all__ = ["Axis", "Copy", "Unclear", "Window", "compose", "overlap", "same_place", "windows", "windows_in_one_view"]

RUNS_MAX = 1 << 22
"""Contiguous runs that an overlap is decided by, before it is refused instead."""
WINDOWS_MAX = 1024
"""Windows that one copy may become; the daemon takes 4096 of a tensor over all ranks."""


class Unclear(Exception):
    """Not a map that can be declared; the text says why."""


@dataclass(unsafe_hash=True)
class Axis:
    """One axis of a copy: elements, and the bytes from one to the next."""

    n: int
    source: int
    target: int


@dataclass(unsafe_hash=True)  # A frozen one takes four times as long to make.
class Copy:
    """A box of elements of `width` bytes from one storage to another."""

    width: int
    source: int
    target: int
    axes: tuple[Axis, ...]

    @staticmethod
    def of(width: int, shape: Sequence[int], source: int, source_strides: Sequence[int], target: int,
           target_strides: Sequence[int]) -> Copy:
        """From two views of one shape; offsets and strides count bytes."""
        axes = tuple(Axis(*a) for a in zip(shape, source_strides, target_strides, strict=True))
        return Copy(width, source, target, axes).merged()

    @property
    def elements(self) -> int:
        return _measures(self.axes)[0]

    def merged(self) -> Copy:
        """The same without axes of one element, sorted by source pitch, with axes that follow each other made one."""
        axes = sorted((a for a in self.axes if a.n != 1), key=lambda a: (-a.source, -a.target))
        out: list[Axis] = []
        for a in axes:
            if out and out[-1].source == a.n * a.source and out[-1].target == a.n * a.target:
                out[-1] = Axis(out[-1].n * a.n, a.source, a.target)
            else:
                out.append(a)
        return Copy(self.width, self.source, self.target, tuple(out))

    def of_width(self, width: int) -> Copy:
        """The same bytes as elements of another width: a tensor's storage may be viewed in another dtype."""
        if width == self.width:
            return self
        if width < self.width:
            if self.width % width:
                raise Unclear(f"its {width}-byte elements do not fit the loader's {self.width}-byte copies")
            return replace(self, width=width, axes=(*self.axes, Axis(self.width // width, width, width))).merged()
        times, rest = divmod(width, self.width)
        for i, a in enumerate(self.axes):
            if rest == 0 and a.source == a.target == self.width and a.n % times == 0 and self.source % width == 0:
                axes = (*self.axes[:i], Axis(a.n // times, width, width), *self.axes[i + 1:])
                return replace(self, width=width, axes=axes).merged()
        raise Unclear("the loader copies only part of each of the tensor's elements")

    def boxes(self, keep: Sequence[int]) -> Iterator[Copy]:
        """One copy for each position on the axes that are not kept."""
        kept = tuple(self.axes[i] for i in keep)
        others = [a for i, a in enumerate(self.axes) if i not in keep]
        for at in itertools.product(*(range(a.n) for a in others)):
            yield replace(self, source=self.source + sum(i * a.source for i, a in zip(at, others, strict=True)),
                          target=self.target + sum(i * a.target for i, a in zip(at, others, strict=True)), axes=kept)

    def target_runs(self) -> tuple[int, list[int]]:
        """Length of the contiguous runs of bytes that it writes, and where each begins, sorted."""
        length = self.width
        rest: list[Axis] = []
        for a in sorted(self.axes, key=lambda a: a.target):
            if not rest and a.target == length:
                length *= a.n
            else:
                rest.append(a)
        if prod(a.n for a in rest) > RUNS_MAX:
            raise Unclear("the loader copies it in too many separate runs to analyse")
        return length, sorted(self.target + sum(at) for at in itertools.product(
            *(range(0, a.n * a.target, a.target) if a.target else [0] * a.n for a in rest)))

    def target_end(self) -> int:
        return self.target + _measures(self.axes)[1] + self.width


@functools.lru_cache(1024)
def _measures(axes: tuple[Axis, ...]) -> tuple[int, int]:
    """The number of elements, and the bytes from the first to the last in the target."""
    return prod(a.n for a in axes), sum((a.n - 1) * a.target for a in axes)


def same_place(a: Copy, b: Copy) -> bool:
    """Whether two copies write exactly the same bytes."""
    return a.elements * a.width == b.elements * b.width and a.target_runs() == b.target_runs()


def overlap(a: Copy, b: Copy) -> bool:
    """Whether two copies write a byte that is the same."""
    if a.elements == 0 or b.elements == 0 or a.target >= b.target_end() or b.target >= a.target_end():
        return False
    return _runs_overlap((a.width, a.axes), (b.width, b.axes), b.target - a.target)


@functools.lru_cache(8)
def _runs_from_zero(width: int, axes: tuple[Axis, ...]) -> tuple[int, list[int]]:
    return Copy(width, 0, 0, axes).target_runs()


@functools.lru_cache(1 << 14)
def _runs_overlap(a: tuple[int, tuple[Axis, ...]], b: tuple[int, tuple[Axis, ...]], distance: int) -> bool:
    """The answer is the same for each expert of a model, and takes long where their rows are interleaved."""
    (m, starts), (n, others) = _runs_from_zero(*a), _runs_from_zero(*b)
    if len(starts) > len(others):
        m, starts, n, others, distance = n, others, m, starts, -distance
    for start in starts:
        i = bisect_right(others, start - distance - n)  # The first run that ends after this one has begun.
        if i < len(others) and others[i] + distance < start + m:
            return True
    return False


def _digits(value: int, axes: Sequence[Axis]) -> list[int] | None:
    """A distance in the written storage as steps along the axes (sorted, the widest first); None if it is no such sum."""
    out = []
    for a in axes:
        step = value // a.target
        out.append(step)
        value -= step * a.target
    return out if value == 0 else None


def compose(written: Copy, read: Copy) -> Copy | None:
    """`written` filled a storage that `read` then copied from: the copy from the first source to the last target.
    None where the storage's part that was read is not all of that writing, in one box."""
    read = read.of_width(written.width)
    axes = sorted(written.axes, key=lambda a: -a.target)
    below = written.width
    for a in reversed(axes):  # only boxes whose axes nest: then a position has one reading
        if a.target < below:
            return None
        below = a.n * a.target
    start = _digits(read.source - written.target, axes) if read.source >= written.target else None
    if start is None:
        return None
    out: list[Axis] = []
    reach = list(start)
    todo = list(read.axes)
    while todo:
        r = todo.pop()
        steps = _digits(r.source, axes)
        if steps is None:
            return None
        moving = [k for k, s in enumerate(steps) if s]
        # An axis that runs over the end of an inner one into the next outer one is cut there.
        if len(moving) == 1:
            k = moving[0]
            whole, rest = divmod(axes[k].n, steps[k])
            over = reach[k] + (r.n - 1) * steps[k] >= axes[k].n
            if over and start[k] == 0 and rest == 0 and 1 < whole < r.n and r.n % whole == 0:
                todo += [Axis(r.n // whole, r.source * whole, r.target * whole), Axis(whole, r.source, r.target)]
                continue
        for k in moving:
            reach[k] += (r.n - 1) * steps[k]
        out.append(Axis(r.n, sum(s * a.source for s, a in zip(steps, axes, strict=True)), r.target))
    if any(at >= a.n for at, a in zip(reach, axes, strict=True)):
        return None
    source = written.source + sum(s * a.source for s, a in zip(start, axes, strict=True))
    return Copy(written.width, source, read.target, tuple(out)).merged()


Digits = tuple[tuple[int, int], ...]
"""Radix and stride, the lowest first; the highest has radix 0."""


@dataclass(unsafe_hash=True, slots=True)
class Window:
    """As godwit.h's: base and pitches in bytes, the rest in elements of the checkpoint tensor."""

    base: int
    row_pitch: int
    col_pitch: int
    rows: int
    cols: int
    row0: int
    col0: int
    tensor_cols: int
    layout: tuple[Digits, Digits] | Arrangement | None = None
    """Of rows and columns, in elements, where pitches do not say it."""

    def shifted(self, by: int) -> Window:
        return Window(self.base + by, self.row_pitch, self.col_pitch, self.rows, self.cols, self.row0, self.col0, self.tensor_cols,
                      self.layout)


def _digits_of(axes: Sequence[Axis], width: int) -> Digits:
    """Of axes that follow each other in the source, the one with the smallest pitch first."""
    return tuple((0 if i == len(axes) - 1 else a.n, a.target // width) for i, a in enumerate(axes))


def _by_layout(copy: Copy, shape: Sequence[int], width: int) -> Window | None:
    """One window for a box of any number of axes, if they nest in the source and in the target."""
    if any(a.source == 0 for a in copy.axes):  # A layout has one place for each element, and a broadcast gives it several.
        return None
    below = width
    for a in sorted(copy.axes, key=lambda a: a.target):
        if a.target < below or a.target % width:
            return None
        below = a.target * (a.n - 1) + below
    axes = sorted(copy.axes, key=lambda a: a.source)
    cols = rows = 0
    span = width
    while cols < len(axes) and axes[cols].source == span != shape[-1] * width:
        span *= axes[cols].n
        cols += 1
    pitch = step = axes[cols].source if cols < len(axes) else prod(shape) * width
    while cols + rows < len(axes) and axes[cols + rows].source == step:
        step *= axes[cols + rows].n
        rows += 1
    if cols + rows < len(axes) or prod(shape) * width % pitch:
        return None
    row0, col0 = divmod(copy.source // width, pitch // width)
    if col0 * width + span > pitch:
        return None
    return Window(copy.target, 0, 0, step // pitch, span // width, row0, col0, pitch // width,
                  (_digits_of(axes[cols:], width), _digits_of(axes[:cols], width)))


def windows(copy: Copy, shape: Sequence[int], width: int) -> list[Window]:
    """What to declare for a copy out of a checkpoint tensor in C order."""
    elements = prod(shape)
    copy = copy.of_width(width).merged()
    if copy.elements == 0:
        return []
    if any(a.target == 0 for a in copy.axes):
        raise Unclear("the loader copies several of the tensor's elements to one address")
    if copy.source % width or any(a.source % width for a in copy.axes):
        raise Unclear("a copy by the loader begins inside an element")
    inner = next((i for i, a in enumerate(copy.axes) if a.source == width), None)
    col = copy.axes[inner] if inner is not None else Axis(1, width, width)
    best: int | None = None
    for i, a in enumerate(copy.axes):
        if i == inner or a.source == 0 or elements % (a.source // width):
            continue
        if col.n * width <= a.source and (best is None or a.n > copy.axes[best].n):
            best = i
    keep = [i for i in (best, inner) if i is not None]
    if len(copy.axes) > len(keep) and (one := _by_layout(copy, shape, width)) is not None:
        return [one]
    if prod(a.n for i, a in enumerate(copy.axes) if i not in keep) > WINDOWS_MAX:
        raise Unclear(f"mapping it needs more than {WINDOWS_MAX} windows")
    out = []
    for box in copy.boxes(keep):
        first = box.source // width
        if best is not None:
            rows, pitch, cols = copy.axes[best].n, copy.axes[best].target, copy.axes[best].source // width
        else:  # one run: seen in the tensor's own rows where it is whole ones
            last = shape[-1] if len(shape) else 1
            whole = col.n % last == 0 and first % last == 0
            rows, cols = (col.n // last, last) if whole else (1, elements)
            pitch = last * col.target if whole else 0
        n = col.n if best is not None else col.n // rows
        row0, col0 = divmod(first, cols)
        if col0 + n > cols or row0 + rows > elements // cols:
            raise Unclear("a copy by the loader crosses the end of a row")
        out.append(Window(box.target, pitch or n * col.target, col.target, rows, n, row0, col0, cols))
    return out


def windows_in_one_view(copies: Sequence[tuple[Copy, int]], shape: Sequence[int]) -> list[list[Window]]:
    """The windows of all copies of one tensor, each given with the width of its elements.

    The daemon needs them as rectangles of one matrix. A copy of every other block of rows, as latent attention makes, is one
    rectangle only where each pair of blocks counts as a row, so the others have to be seen that way too."""
    found = [windows(copy, shape, width) for copy, width in copies]
    lengths = sorted({w.tensor_cols for some in found for w in some}, reverse=True)
    for cols in (None, *lengths) if len(lengths) > 1 else ():
        if cols is not None:
            found = [windows(copy, (prod(shape) // cols, cols), width) for copy, width in copies]
        fixed = {w.tensor_cols for some, (_, width) in zip(found, copies, strict=True) for w in some
                 if width != min(n for _, n in copies) or not _is_run(w, width)}
        length = min(fixed or lengths)
        if len(fixed) <= 1 and all(w.tensor_cols == length or w.row0 * w.tensor_cols % length == w.rows * w.cols % length == 0
                                   for some in found for w in some):
            return found
    if len(lengths) > 1:
        raise Unclear("the loader slices it along more than one axis")
    return found


def _is_run(w: Window, width: int) -> bool:
    """Whole rows without gaps, which the daemon can cut into rows of another length."""
    return not w.layout and w.cols == w.tensor_cols and w.col_pitch == width and (w.rows == 1 or w.row_pitch == w.cols * width)
