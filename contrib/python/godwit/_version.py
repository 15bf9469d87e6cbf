"""A version that a Publisher has begun, into which a rank puts its tensors."""

from __future__ import annotations

import ctypes as c
import itertools
import math
import operator
import os
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from . import staging
from ._conversion import Conversions, Pairs, unwrapped
from ._draft import PREFIX, is_draft
from ._gpu import pointers_to
from ._offloading import finish_copies, readable
from ._replay import Replay, signature_of
from .errors import GodwitError
from .tensors import Shape, View, boxes, is_distributed, local_slices, view_in_place

if TYPE_CHECKING:
    from .publisher import Published, Publisher

_NO_SUCH_TENSOR = -3
_TIED = "lm_head.weight"  # a checkpoint that lacks it has it in its embeddings
_EMBEDDINGS = ("embed_tokens.weight", "wte.weight", "word_embeddings.weight", "backbone.embeddings.weight", "shared.weight")
_DRAFT_EMBEDDING = f"{PREFIX}embed_tokens.weight"  # If a checkpoint lacks it, the engines give the draft the policy's.
_TIE_ROWS = 64  # that are compared: training moves every row of a head that has come loose
_BATCH_BYTES = 256 << 20  # of tensors on a GPU that would have been freed if they did not wait for a launch


def _is_of_peft(name: str) -> bool:
    return name.startswith("base_model.") or ".base_layer." in name or ".lora_" in name


class Spec(NamedTuple):
    """A tensor as the checkpoint has it."""

    dtype: str
    shape: Shape


class Slicing(NamedTuple):
    """What the checkpoint makes of master weights, and where they may be cut. See godwit_slicing in godwit.h."""

    dtype: str | None
    rows: int
    columns: int
    key: int
    fused: int


class _Part(c.Structure):
    _fields_ = [("size", c.c_size_t), ("name", c.c_char_p), ("dtype", c.c_char_p), ("dims", c.c_uint),
                ("shape", c.POINTER(c.c_uint64)), ("start", c.POINTER(c.c_uint64)), ("bits", c.c_void_p),
                ("bytes", c.c_uint64), ("peak", c.POINTER(c.c_float))]


class _Slicing(c.Structure):
    _fields_ = [("size", c.c_size_t), ("dtype", c.c_char_p), ("rows", c.c_uint64), ("columns", c.c_uint64),
                ("key", c.c_uint32), ("fused", c.c_uint32), ("axis", c.c_uint32), ("slices", c.c_uint32),
                ("matrix_rows", c.c_uint64)]


class _Contents:
    """The checkpoint's tensors. A mixture of experts has so many that listing them at every step would take a second."""

    def __init__(self, publisher: Publisher) -> None:
        rows = itertools.takewhile(bool, (publisher._call("tensor", i) for i in itertools.count()))
        self.tensors = {t.name.decode(): Spec(t.dtype.decode(), tuple(t.shape[:t.dims])) for t in (r.contents for r in rows)}
        embeddings = [name for name in self.tensors if name.endswith(_EMBEDDINGS) and not is_draft(name)]
        has_head = any(name.startswith((_TIED, f"language_model.{_TIED}", "embed_out.weight")) for name in self.tensors)
        self.conversions = Conversions(self.tensors, os.fsdecode(publisher._call("checkpoint")))
        if embeddings and not has_head:
            self.conversions.ties[_TIED] = min(embeddings, key=len)
        self.slicings: dict[tuple[str, int], tuple[Slicing | None, tuple[int, int]]] = {}
        self.parts: dict[str, tuple[object, _Part]] = {}  # The last part of each tensor, after the form that it describes.
        self.replay: Replay | None = None


class Version:
    """A version that is being put. `tensors` are those of the checkpoint; `published` is set where the block waited."""

    def __init__(self, publisher: Publisher) -> None:
        self._publisher, self._turn = publisher, publisher._begun
        self.number: int = publisher._call("result").contents.version
        self.published: Published | None = None
        contents = publisher._contents = publisher._contents or _Contents(publisher)
        self.tensors, self._ties, self._slicings = contents.tensors, contents.conversions.ties, contents.slicings
        self._contents, self._parts, self._conversions = contents, contents.parts, contents.conversions
        self._batch: list[tuple[_Part, Any]] | None = None  # Within `batching`, the parts on the GPU, with their tensors.
        self._batch_bytes, self._batch_stream = 0, 0
        self.checkpoint = self._conversions.checkpoint
        """The directory in which this rank looks for the run's first checkpoint."""
        self._tie_samples: dict[object, bytes] = {}
        finish_copies()  # A framework's iterator may compute with offloaded weights before this class sees any.

    def spec(self, name: str) -> Spec | None:
        """As the checkpoint has it; of a tied head that it lacks, as it has the embeddings."""
        return self.tensors.get(self._ties.get(name, name))

    def _cuts(self, name: str, dims: int) -> tuple[Slicing | None, tuple[int, int]]:
        if (name, dims) not in self._slicings:
            s, stored = _Slicing(c.sizeof(_Slicing)), self._ties.get(name, name)
            failed = self._publisher._call("slicing", stored.encode(), dims, c.byref(s))
            slicing = None if failed else Slicing(s.dtype and s.dtype.decode(), s.rows, s.columns, s.key, s.fused)
            self._slicings[name, dims] = slicing, (s.axis, s.slices)
        return self._slicings[name, dims]

    def slicing(self, name: str, dims: int) -> Slicing | None:
        """For a tensor with that many dimensions, under any name that put() takes. None means that nothing is known."""
        return self._cuts(name, dims)[0]

    def tiling(self, name: str, dims: int) -> tuple[int, int]:
        """An axis, and how many equal slices along it cut no tile. With 0 slices, whole experts cut none.
        A rank encodes the tiles that it puts whole, and leaves the others to the daemon."""
        return self._cuts(name, dims)[1]

    def is_quantised(self, name: str) -> bool:
        """Whether masters of that name become values and scales."""
        scales = f"{name}_scale", f"{name}_scale_inv", f"{name}_scales", f"{name.removesuffix('.weight')}.scale"
        return any(scale in self.tensors for scale in scales)

    def _takes_masters(self, name: str, dtype: str) -> bool:
        """Whether values of that dtype have to be quantised. uint16 stands for bf16."""
        stored = self.tensors[name].dtype if name in self.tensors else None
        return self.is_quantised(name) and dtype in ("F32", "BF16", "F16", "U16") and stored not in ("F32", "BF16", "F16")

    def put(self, name: str, tensor: Any, start: Sequence[int] | None = None, *, peak: float | None = None) -> None:
        """A tensor; or a slice of it, with where it starts in each dimension; of a DTensor what this rank holds.

        Unsigned integers stand for the bits of any dtype of their width. F4 is counted in bytes here, as PyTorch does.
        The tensor may be changed as soon as this returns.
        Masters are converted, and experts may be stacked or apart (proto/FOLDERS.md); uint16 is bf16 there.
        Slices for nvfp4 need `peak`, the largest magnitude in the whole weight and those fused with it (proto/PROJECT.md).
        """
        if is_distributed(readable(tensor)):
            for local, at in local_slices(tensor):
                self._put(name, local, at if start is None else [a + b for a, b in zip(at, start, strict=True)], peak)
        else:
            self._put(name, tensor, start, peak)

    def put_all(self, tensors: Iterable[tuple[str, Any]] | Mapping[str, Any]) -> None:
        """Unlike put(), it also takes tensors that transformers has renamed or converted while it loaded the checkpoint."""
        pairs = tensors.items() if isinstance(tensors, Mapping) else tensors
        if not isinstance(pairs, Collection):  # A stream may reuse its buffers.
            for name, tensor in self.converted(pairs):
                self.put(name, tensor)
            return
        self._check_open()
        pairs = list(pairs)  # A mapping may load its tensors whenever it is read.
        given = [tensor for _, tensor in pairs]
        signature, replay = signature_of([name for name, _ in pairs], given), self._contents.replay
        with self.batching():
            if not replay or replay.signature != signature:
                replay = self._put_or_note(pairs, given, signature)
            if replay:
                if replay.parts:
                    self._put_on_gpu(replay.pointers, self._publisher._gpu.current_stream())
                for name, position in replay.others:
                    self.put(name, given[position])

    def _put_or_note(self, pairs: Pairs, given: list[Any], signature: list[list[Any]] | None) -> Replay | None:
        """Puts the tensors that a conversion has made, or that are not on a GPU. Returns what is left to put, which later versions
        can repeat if it is all."""
        positions, parts, others = {id(tensor): i for i, tensor in enumerate(given)} if signature else {}, [], []
        is_all = True
        for name, tensor in self.converted(pairs):
            if id(tensor) not in positions:
                self.put(name, tensor)
                is_all = False
            elif self._needs_only_a_part(name) and tensor.is_contiguous() and self._publisher._gpu.takes(tensor):
                parts.append(self._describe(name, None, view_in_place(tensor)))
            else:
                others.append((name, positions[id(tensor)]))
        replay = Replay.of(signature, parts, others) if signature else None
        self._contents.replay = replay if is_all else None
        return replay

    def _needs_only_a_part(self, name: str) -> bool:
        """Whether `_put` has no rule for the name."""
        if name not in self.tensors and (name != unwrapped(name) or name.endswith(_EMBEDDINGS) or _is_of_peft(name)):
            return False
        return name not in self._ties and name not in self._ties.values() and "scale" not in name and not name.endswith("_shape")

    @contextmanager
    def batching(self) -> Iterator[None]:
        """Tensors on a GPU that are put in this block are compared in few launches, and must not change before it ends."""
        is_outermost, self._batch = self._batch is None, self._batch or []
        try:
            yield
            self._finish_batch()
        finally:
            if is_outermost:
                self._batch, self._batch_bytes = None, 0

    def _finish_batch(self) -> None:
        if self._batch:
            batch, self._batch, self._batch_bytes = self._batch, [], 0
            self._put_on_gpu(pointers_to([part for part, _ in batch]), self._batch_stream)

    def _put_on_gpu(self, parts: c.Array[c.c_void_p], stream: int) -> None:
        self._check_open()
        self._publisher._staging.wait()
        with self._explaining_names():
            self._publisher._gpu.put(parts, stream, self._turn)

    def _add_to_batch(self, part: _Part, tensor: Any) -> None:
        """A launch waits for one stream, which must be the one that was current when its tensors were put."""
        stream = self._publisher._gpu.current_stream()
        if self._batch is None:
            return self._put_on_gpu(pointers_to([part]), stream)
        if stream != self._batch_stream:
            self._finish_batch()
            self._batch_stream = stream
        self._batch.append((part, tensor))
        self._batch_bytes += part.bytes
        if self._batch_bytes >= _BATCH_BYTES:
            self._finish_batch()

    def _check_open(self) -> None:
        if self._turn != self._publisher._begun:
            raise ValueError(f"version {self.number} has already ended")
        if not self._publisher._free.alive:
            raise ValueError("the publisher is closed")

    @contextmanager
    def _explaining_names(self) -> Iterator[None]:
        try:
            yield
        except GodwitError as error:
            if error.code == _NO_SUCH_TENSOR and "transformers" in sys.modules:
                tried = self._conversions.tried or " For a model of transformers, give its whole state_dict() to put_all()."
                error.args = (f"{error}.{tried}",)
            raise

    def converted(self, tensors: Pairs) -> Pairs:
        """Yields the tensors of a model of transformers as put() takes them. With DTensors, this may be a collective call."""
        current = self._without_left_overs((name, readable(tensor)) for name, tensor in tensors
                                           if name != _DRAFT_EMBEDDING or name in self.tensors)
        return self._conversions.convert(list(current) if isinstance(tensors, Collection) else current, self._is_known)

    def _without_left_overs(self, tensors: Pairs) -> Pairs:
        """compressed-tensors leaves the old scales beside the weights that it dequantises, in any order."""
        has_master: dict[str, bool] = {}
        held: dict[str, list[tuple[str, Any]]] = {}
        for name, tensor in tensors:
            module, _, leaf = name.rpartition(".")
            if leaf not in ("weight_scale", "weight_shape", "weight_global_scale"):
                if leaf in ("weight", "weight_packed"):
                    is_float = str(getattr(tensor, "dtype", "")).endswith(("float16", "float32", "uint16"))
                    has_master[module] = is_float and (slicing := self.slicing(name, 2)) is not None and not slicing.dtype
                    yield from (pair for pair in held.pop(module, ()) if not has_master[module])
                yield name, tensor
            elif module not in has_master and (hasattr(tensor, "clone") or isinstance(tensor, np.ndarray)):
                # It is copied because a stream may reuse its buffer.
                held.setdefault(module, []).append((name, tensor.clone() if hasattr(tensor, "clone") else np.array(tensor)))
            elif not has_master.get(module):
                yield name, tensor
        yield from itertools.chain.from_iterable(held.values())

    def _is_known(self, name: str, tensor: Any) -> bool:
        return name in self.tensors or bool(self.slicing(name, getattr(tensor, "ndim", 0)))

    def put_flat(self, name: str, elements: Any, first: int) -> None:
        """Elements from `first` on in C order, as flat parameters and distributed optimizers hold them."""
        name = name if name in self.tensors else unwrapped(name)
        if self._takes_masters(name, self._publisher._viewer.view(readable(elements)[:0]).dtype):
            raise ValueError(f"{name} is quantised in groups, which a flat range would split; pass it as slices instead")
        spec, at = self.tensors[name], 0
        shape = (*spec.shape[:-1], spec.shape[-1] // 2) if spec.dtype == "F4" else spec.shape
        if not 0 <= first <= math.prod(shape) - len(elements):
            raise ValueError(f"elements {first} to {first + len(elements) - 1} are outside {name}, which has shape "
                             f"{shape}")
        for start, size in boxes(shape, first, first + len(elements)):
            self._put(name, elements[at:at + math.prod(size)].reshape(size), start)
            at += math.prod(size)

    def _check_tie(self, stored: str, tensor: Any, start: Sequence[int] | None) -> None:
        samples = [rows := tensor[::max(1, len(tensor) // _TIE_ROWS)]]
        if self.tensors[stored].dtype == "BF16" and hasattr(rows, "bfloat16") and rows.is_floating_point():
            samples.append(rows.detach().bfloat16())  # If the two have different dtypes, what is served has to agree.
        for sample in map(self._publisher._viewer.view, samples):
            bits = c.string_at(sample.address, sample.nbytes)
            if self._tie_samples.setdefault((stored, sample.dtype, len(tensor), tuple(start or (0, 0))), bits) != bits:
                tied = " or ".join(name for name, to in self._ties.items() if to == stored)
                raise ValueError(f"{tied} differs from {stored}, but the two are tied in the checkpoint")

    def _require(self, name: str) -> None:
        """A part without rows and columns makes the daemon refuse even a partial version in which no rank puts the tensor."""
        zeros = (c.c_uint64 * len(self.tensors[name].shape))()
        part = _Part(c.sizeof(_Part), name.encode(), self.tensors[name].dtype.encode(), len(zeros), zeros, zeros, c.addressof(zeros))
        self._publisher._staging.wait()
        self._publisher._do("put", c.byref(part))

    def _put(self, name: str, tensor: Any, start: Sequence[int] | None, peak: float | None = None) -> None:
        self._check_open()
        if getattr(tensor, "is_meta", False):
            raise ValueError(f"{name} is on the meta device and has no values; load or gather it first")
        stored = name = unwrapped(name) if name not in self.tensors and unwrapped(name) in self.tensors else name
        if name not in self.tensors:
            stored = self._ties.get(unwrapped(name)) or self._ties.get(
                _TIED if name.endswith(_EMBEDDINGS) and not is_draft(name) else name, name)
        elif name.endswith(".weight_shape") and self.tensors[name].dtype in ("I32", "I64") and hasattr(tensor, "tolist"):
            tensor = np.array(tensor.tolist(), f"int{self.tensors[name].dtype[1:]}")  # Quantisers differ in this dtype.
        elif "scale" in name and start is None and {self.tensors[name].shape, tuple(getattr(tensor, "shape", [0]))} == {(), (1,)}:
            tensor = tensor.reshape(self.tensors[name].shape)
        if stored in self._ties.values():
            self._check_tie(stored, tensor, start)
            if unwrapped(name) in self._ties:
                return self._require(stored)
        if name not in self.tensors and _is_of_peft(name):
            raise GodwitError(_NO_SUCH_TENSOR, f"the checkpoint has no tensor {name}, which belongs to a PEFT model; use "
                              "godwit_trainers.callback.PublishCallback, put the state of a merged model, or save the adapter "
                              "and run `godwit seed publish DIRECTORY --adapter NAME`")
        if self._publisher._gpu.takes(tensor) and (tensor.is_contiguous() or tensor.nbytes <= _BATCH_BYTES):
            tensor = tensor.detach().contiguous()
            return self._add_to_batch(self._part(name, start, peak, view_in_place(tensor)), tensor)
        with self._explaining_names():
            if staging.needs_staging(tensor):
                self._stage(name, tensor.detach(), start, peak)
            else:
                view = self._publisher._viewer.view(tensor)
                self._publisher._staging.wait()
                self._publisher._do("put", c.byref(self._part(name, start, peak, view)))

    def _stage(self, name: str, tensor: Any, start: Sequence[int] | None, peak: float | None) -> None:
        """Rounds on the tensor's device, and cuts what exceeds a buffer wherever the format allows it."""
        torch, slicing, view = sys.modules["torch"], self.slicing(name, tensor.ndim), self._publisher._viewer.view
        rounds = slicing and slicing.dtype == "BF16" and tensor.dtype in (torch.float32, torch.float16) and not tensor.is_cpu
        pieces = [(tensor, start)]
        if (slicing and slicing.dtype != "F4" and tensor.numel() > staging.BUFFER_BYTES // 4
                and len(start or tensor.shape) == tensor.ndim and not (slicing.fused and tensor.ndim == 2 and peak is None)):
            step, (first, *rest) = slicing.rows if tensor.ndim == 2 else 1, start or (0,) * tensor.ndim
            rows = step * max(1, staging.BUFFER_BYTES // 4 // (step * tensor.shape[1:].numel()))
            pieces = [(tensor[row:row + rows], (first + row, *rest)) for row in range(0, len(tensor), rows)]
        for piece, at in pieces:
            self._publisher._staging.add(piece.to(torch.bfloat16) if rounds else piece,
                                         lambda copy, at=at: self._part(name, at, peak, view(copy)))  # type: ignore[misc]

    def _part(self, name: str, start: Sequence[int] | None, peak: float | None, view: View) -> _Part:
        form = view.dtype, view.shape, None if start is None else tuple(map(operator.index, start))
        known, part = self._parts.get(name, (None, None))
        if part is None or known != form:
            part = self._describe(name, start, view)
            self._parts[name] = form, part
        part.bits, part.peak = view.address, None if peak is None else c.pointer(c.c_float(peak))
        return part

    def _describe(self, name: str, start: Sequence[int] | None, view: View) -> _Part:
        spec = self.tensors.get(name)
        dtype = spec.dtype if spec and view.dtype.startswith("U") else view.dtype
        if view.dtype == "U16" and self._takes_masters(name, view.dtype):
            dtype = "BF16"
        if start is not None and len(start) != len(view.shape):
            raise ValueError(f"{name}: start {tuple(start)} must have one entry for each dimension of the shape "
                             f"{view.shape}")

        def counted(numbers: Sequence[int]) -> Any:
            return (c.c_uint64 * len(numbers))(*numbers[:-1], *(n * (2 if dtype == "F4" else 1) for n in numbers[-1:]))

        part = _Part(c.sizeof(_Part), name.encode(), dtype.encode(), len(view.shape), counted(view.shape),
                     None if start is None else counted(start), view.address, view.nbytes)
        if spec and spec.dtype == "F4" and spec.shape[-1] % 2 and start is None:  # its rows do not begin at a byte
            part.dims, part.shape = len(spec.shape), (c.c_uint64 * len(spec.shape))(*spec.shape)
        return part
