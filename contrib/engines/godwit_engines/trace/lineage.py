"""What the recorder knows about memory: which bytes of which storage come from which checkpoint tensor."""

from __future__ import annotations

import enum
import gc
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import torch
from torch.multiprocessing.reductions import StorageWeakRef

from ..base.geometry import Copy, Unclear, Window, overlap, same_place

__all__ = ["NAN_TEST", "Found", "Part", "Parts", "Reason", "Root", "Storage", "View", "rare_collections", "roots_of"]

NAN_TEST = "the loader tests it for NaN"
"""The `why` of a part that depends on nothing but whether its roots have a NaN."""


@contextmanager
def rare_collections() -> Iterator[None]:
    """A record has millions of objects and no garbage. By default Python would walk over all of them again and again."""
    before = gc.get_threshold()
    gc.set_threshold(before[0] and max(before[0], 100_000))
    try:
        yield
    finally:
        gc.set_threshold(*before)


class Reason(enum.Enum):
    """Why a tensor is not mapped."""

    UNUSED = "the loader does not use it"
    VALUES = "the loader changes or inspects its values"
    OPERATION = "the loader applies an operation that Godwit cannot trace"


@dataclass(slots=True)
class Found:
    """What was found of a checkpoint tensor: copies into targets, or the reason why not."""

    name: str
    dtype: str
    shape: tuple[int, ...]
    width: int
    copies: list[tuple[int, Copy]] = field(default_factory=list)
    """(key of the target's storage, copy); the offsets count from the storages' starts."""
    reason: Reason | None = None
    text: str = ""
    widened: list[tuple[int, Copy]] = field(default_factory=list)
    """Copies of a bf16 tensor into fp32 memory. Their source offsets are those that the tensor would have in fp32."""
    rearranged: list[tuple[int, Window]] = field(default_factory=list)
    """Windows that probing has found, each with its storage's key. Their layouts are arrangements."""

    def storages(self) -> set[int]:
        return {key for key, _ in (*self.copies, *self.widened, *self.rearranged)}


View = tuple[int, tuple[int, ...], tuple[int, ...]]
"""The offset, shape and strides of a view, in elements."""


@dataclass(eq=False, slots=True)
class Root:
    """A checkpoint tensor, as the origin of bytes."""

    found: Found
    dtype: torch.dtype
    key: int
    """Of the storage in which the loader was given the tensor."""
    size: int
    """In bytes."""
    storages: set[int] = field(default_factory=set)
    """The keys of all storages that its values have reached, including those that were overwritten or freed since."""
    views: set[View | None] = field(default_factory=set)
    """The views through which the loader read it. None stands for a read in another dtype."""
    seen: bool = False
    """The loader did something with it or with its clone, if only to take a view."""
    written: bool = False
    """The loader wrote into the tensor that it was given."""
    exchanged: bool = False
    """The loader exchanged something of it with other workers, such as the largest magnitude for a scale."""
    captured: bool = False
    """An operation kept its values in something that is not a tensor, such as a oneDNN primitive."""
    place: tuple[str, int] = ("", 0)
    """The first parameter that it was copied or converted into, and its offset there. Those that arrive together keep their order."""
    tested_for_nan: bool = False
    """The loader asked whether any of its values is NaN, as vLLM's does to find out whether a parameter was loaded."""


@dataclass(slots=True)
class Part:
    """Bytes of a storage. They are a copy of `root`, or were computed from the tensors in `of`, or else are constant."""

    copy: Copy
    root: Root | None
    of: tuple[Root, ...] = ()
    why: str = ""
    widened: bool = False


def roots_of(parts: Iterable[Part]) -> tuple[Root, ...]:
    return tuple(dict.fromkeys(root for part in parts for root in ((part.root,) if part.root else part.of)))


class Parts:
    """The parts of one storage, sorted by offset, so that loading n experts into a stack takes n searches and not n² tests."""

    def __init__(self) -> None:
        self._sorted: list[Part] = []
        self._starts: list[int] = []
        self._longest = 0

    def __iter__(self) -> Iterator[Part]:
        return iter(self._sorted)

    def __len__(self) -> int:
        return len(self._sorted)

    def _range(self, start: int, end: int) -> slice:
        return slice(bisect_left(self._starts, start - self._longest + 1), bisect_left(self._starts, end))

    def within(self, box: Copy) -> list[Part]:
        """The parts that may share a byte with the box's target."""
        return [part for part in self._sorted[self._range(box.target, box.target_end())] if _may_overlap(part.copy, box)]

    def put(self, part: Part) -> None:
        """Writes the part over what was there. A constant only removes what it covers."""
        start, end = part.copy.target, part.copy.target_end()
        near = self._range(start, end)
        if old := self._sorted[near]:
            self._sorted[near] = kept = [left for each in old if (left := _what_is_left(each, part.copy))]
            self._starts[near] = [left.copy.target for left in kept]
        if part.root or part.of:
            self._longest = max(self._longest if self._sorted else 0, end - start)
            self._sorted.insert(at := bisect_right(self._starts, start), part)
            self._starts.insert(at, start)


def _covers(box: Copy, other: Copy) -> bool:
    """Whether the box is one run of bytes that holds all of the other. This needs no list of the other's runs."""
    end = box.target_end()
    return box.target <= other.target and other.target_end() <= end and box.elements * box.width == end - box.target


def _may_overlap(a: Copy, b: Copy) -> bool:
    try:
        return _covers(b, a) or overlap(a, b)
    except Unclear:
        return True


def _what_is_left(old: Part, written: Copy) -> Part | None:
    if _covers(written, old.copy):
        return None
    try:
        if not overlap(old.copy, written):
            return old
        if same_place(old.copy, written):
            return None
        why = "the loader partly overwrites it"
    except Unclear as error:
        why = str(error)
    return Part(old.copy, None, roots_of([old]), why)


@dataclass(slots=True)
class Storage:
    """A torch storage. The reference is weak, so it keeps no memory alive, but it keeps the key from being used again."""

    ref: StorageWeakRef
    name: str = ""
    target: bool = False
    root: Root | None = None
    clone_of: Root | None = None
    """A loader may set a clone of a checkpoint tensor aside and never use it."""
    parts: Parts = field(default_factory=Parts)
    roots: set[Root] = field(default_factory=set)
    """All checkpoint tensors whose values were ever in it."""
    read: bool = False
    """An operation has computed or copied something from those values."""
    written: bool = False
    """An operation has written into it, if only a constant."""
    writes: int = 0
    loaded_bytes: int = 0
    """The bytes that checkpoint tensors have brought into it. Work on what it holds already, such as requantising, adds none."""

    def put(self, part: Part) -> None:
        self.parts.put(part)
        roots = (part.root,) if part.root else part.of
        if roots and not (self.read and self.roots.issuperset(roots)):
            self.loaded_bytes += part.copy.elements * part.copy.width
        self.written, self.writes, key = True, self.writes + 1, self.ref.cdata
        for number, root in enumerate(roots):
            if self.name and not root.place[0]:
                root.place = self.name, part.copy.target + number
            self.roots.add(root)
            root.storages.add(key)

    def get(self) -> torch.UntypedStorage | None:
        """The storage, unless it has been freed."""
        storage: torch.UntypedStorage | None = torch.UntypedStorage._new_with_weak_ptr(self.ref.cdata)
        return storage if storage is not None and storage.nbytes() and storage.device.type != "meta" else None
