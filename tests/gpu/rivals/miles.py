"""Miles's method, `gpu-delta` with the codec `gap-zstd`: gaps and XOR bytes in frames of 1 MiB, compressed with zstd.

The trainer keeps its previous bits in pinned memory. At each step it uploads them and downloads the new ones, on two streams and in
chunks, and compares on the GPU. The engine hashes and decompresses on the CPU while it serves. The pause uploads the result, checks
its bounds, and XORs it into place. Nothing checks the parent version.

Miles compresses on the GPU with nvCOMP, which is not available here. This sender downloads the uncompressed payload and compresses
it on the CPU at level 1. `blocked_s` leaves out the compression and the hashing, which favours Miles.

Miles also alternates between two pinned copies. Here a chunk is overwritten once it has been uploaded, which puts the same load on
the bus with half the pinning. `host_bytes` counts both copies. On the GPU, this sender keeps a whole share twice, which may be more
than Miles does.

A payload holds every frame's number of changes (int32), and then the frames' codes. A patch holds the payload in compressed pieces.
"""

from __future__ import annotations

import hashlib
import itertools
import struct
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import numpy as np
import torch
import zstandard
from shares import Share

from . import miles_kernels as kernels
from .common import THREADS, Patch, Sent, Staging, on_device, pinned, wait_for, warm_up_share
from .miles_kernels import BLOCK_BYTES, FRAME_BYTES
from .tiles import WARPS, round_up

FORMATS = ("bf16", "fp8-block128", "nvfp4")
CHUNK_BYTES = 1 << 26
"""The size of one transfer of weights over the bus."""
PIECE_BYTES = 1 << 20
PIECE_HEADER = struct.Struct("<II32s")
"""A piece's size before and after compression, and the SHA-256 of its compressed bytes."""


def cut(share: Share, places: Sequence[int], step: int) -> np.ndarray:
    """Cuts the stored tensors, which lie at `places`, into parts. A row holds a part's place, length and position in its frame."""
    sizes = np.array([stored.nbytes for stored in share.stored], dtype=np.int64)
    counts = -(-sizes // step)
    owners = np.repeat(np.arange(len(sizes)), counts)
    starts = (np.arange(len(owners)) - (counts.cumsum() - counts)[owners]) * step
    return np.column_stack([np.array(places, dtype=np.int64)[owners] + starts, np.minimum(sizes[owners] - starts, step),
                            starts % FRAME_BYTES])


def compress(piece: np.ndarray) -> bytes:
    compressed = zstandard.ZstdCompressor(level=1).compress(piece)
    return PIECE_HEADER.pack(len(piece), len(compressed), hashlib.sha256(compressed).digest()) + compressed


class Piece(NamedTuple):
    nbytes: int
    sha256: bytes
    compressed: memoryview

    def decompress_into(self, out: np.ndarray) -> None:
        if hashlib.sha256(self.compressed).digest() != self.sha256:
            raise ValueError("a patch is damaged: one of its pieces does not have its SHA-256")
        np.copyto(out, np.frombuffer(zstandard.ZstdDecompressor().decompress(self.compressed), np.uint8))


def pieces_of(patch: Patch) -> Iterator[Piece]:
    rest = memoryview(patch)
    while len(rest) >= PIECE_HEADER.size:
        nbytes, compressed, sha256 = PIECE_HEADER.unpack_from(rest)
        yield Piece(nbytes, sha256, rest[PIECE_HEADER.size:][:compressed])
        rest = rest[PIECE_HEADER.size + compressed:]


class Sender:
    def __init__(self, shares: list[Share]) -> None:
        self._shares = [*shares, warm_up_share(shares[0])]
        self._device, largest = shares[0].device, max(share.nbytes for share in self._shares)
        self._backend = torch.get_device_module(self._device)
        self._upload, self._download = self._backend.Stream(self._device), self._backend.Stream(self._device)
        self._tables = [self._tables_of(share) for share in self._shares]
        self.host_bytes = 2 * max(share.nbytes for share in shares)
        self._previous = [pinned(min(CHUNK_BYTES, largest - start), self._device) for start in range(0, largest, CHUNK_BYTES)]
        self._old, self._new = on_device(largest, self._device), on_device(largest, self._device)
        self._staging = Staging(4 * max(share.elements for share in shares), self._device)  # Some ranks change more than others.
        self.send(-1, torch.ones(self._shares[-1].elements, dtype=torch.float32, device=self._device))

    def _tables_of(self, share: Share) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns the share's blocks, and the number of each frame's last block."""
        blocks = cut(share, [stored.offset for stored in share.stored], BLOCK_BYTES)
        last_blocks = np.flatnonzero(np.append(blocks[1:, 2], 0) == 0)
        return torch.from_numpy(blocks).to(self._device), torch.from_numpy(last_blocks).to(self._device)

    def _chunks(self, rank: int, flat: torch.Tensor) -> list[tuple[torch.Tensor, torch.Tensor]]:
        """Pairs the chunks of a rank's flat bytes on the device with their places in pinned memory."""
        chunks = flat[:self._shares[rank].nbytes].split(CHUNK_BYTES)
        return [(chunk, host[:len(chunk)]) for chunk, host in zip(chunks, self._previous, strict=False)]

    def rewind(self, rank: int, previous: torch.Tensor) -> None:
        for chunk, host in self._chunks(rank, previous):
            host.copy_(chunk)

    def send(self, rank: int, flat_masters: torch.Tensor) -> Sent:
        """Returns the changes from the bits of the last `rewind`. The time ends when the payload and the new bits are on the host."""
        wait_for(self._device)
        began = time.perf_counter()
        self._shares[rank].convert(flat_masters, self._new)
        self._exchange(rank)
        payload, changed = self._encode(*self._tables[rank])
        downloaded = self._staging.take(len(payload)).copy_(payload, non_blocking=True)
        wait_for(self._device)
        blocked_s = time.perf_counter() - began
        with ThreadPoolExecutor(THREADS) as pool:
            patch = b"".join(pool.map(compress, [piece.numpy() for piece in downloaded.split(PIECE_BYTES)]))
        return Sent(patch, blocked_s, changed)

    def _exchange(self, rank: int) -> None:
        """Starts both transfers. The upload overlaps the conversion, and the current stream waits only for the upload."""
        current = self._backend.current_stream(self._device)
        self._download.wait_stream(current)
        for (old, host), (new, _) in zip(self._chunks(rank, self._old), self._chunks(rank, self._new), strict=True):
            with self._backend.stream(self._upload):
                old.copy_(host, non_blocking=True)
            self._download.wait_stream(self._upload)
            with self._backend.stream(self._download):
                host.copy_(new, non_blocking=True)
        current.wait_stream(self._upload)

    def _encode(self, blocks: torch.Tensor, last_blocks: torch.Tensor) -> tuple[torch.Tensor, int]:
        counts = torch.empty(len(blocks), dtype=torch.int32, device=self._device)
        inputs = (blocks, self._old.view(torch.int64), self._new.view(torch.int64), counts)
        kernels.count_kernel[(len(blocks),)](*inputs, num_warps=WARPS)
        ends = counts.cumsum(0)
        frame_ends = ends[last_blocks]
        frame_counts = frame_ends.diff(prepend=frame_ends.new_zeros(1)).int()
        changed, header = int(ends[-1]), round_up(frame_counts.nbytes)

        changes = torch.empty(changed, dtype=torch.int32, device=self._device)
        kernels.compact_kernel[(len(blocks),)](*inputs, ends, changes, num_warps=WARPS)
        payload = on_device(header + 4 * changed, self._device)
        payload[:header].zero_().view(torch.int32)[:len(frame_counts)].copy_(frame_counts)
        kernels.planes_kernel[(len(frame_counts),)](changes, frame_counts, frame_ends, payload[header:], num_warps=8)
        return payload, changed


class Receiver:
    """`device_bytes` is the most device memory that a prepared update has needed."""

    def __init__(self, shares: list[Share], addresses: Sequence[Sequence[int]]) -> None:
        self._device = shares[0].device
        frames = [cut(share, places, FRAME_BYTES)[:, :2] for share, places in zip(shares, addresses, strict=True)]
        self._frames_by_rank = [len(of_rank) for of_rank in frames]
        self._frames = torch.from_numpy(np.concatenate(frames)).contiguous().to(self._device)
        self._faults = torch.empty(len(self._frames), dtype=torch.int32, device=self._device)
        self._staging = Staging(sum(share.elements for share in shares), self._device)
        self._prepared: tuple[torch.Tensor, torch.Tensor] | None = None
        self.device_bytes = 0
        # Patches without changes compile the kernels.
        self.prepare([compress(np.zeros(round_up(4 * count), np.uint8)) for count in self._frames_by_rank])
        self.commit()

    def prepare(self, patches: Sequence[Patch]) -> None:
        """Takes one patch for each rank, and changes no weight. It raises ValueError if one is damaged."""
        self._prepared = None
        by_rank = [list(pieces_of(patch)) for patch in patches]
        pieces = list(itertools.chain.from_iterable(by_rank))
        bounds = list(itertools.accumulate((piece.nbytes for piece in pieces), initial=self._frames.nbytes))
        staged = self._staging.take(bounds[-1])
        host = staged.numpy()
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(Piece.decompress_into, pieces, [host[start:end] for start, end in itertools.pairwise(bounds)]))

        index, start = [], bounds[0]
        for frames, of_rank in zip(self._frames_by_rank, by_rank, strict=True):
            nbytes, header = sum(piece.nbytes for piece in of_rank), round_up(4 * frames)
            counts = host[start:start + 4 * frames].view(np.uint32).astype(np.int64)
            if nbytes != header + 4 * counts.sum():
                raise ValueError(f"a patch has a payload of {nbytes} bytes, but its frames describe {header + 4 * counts.sum()}")
            index.append(np.column_stack([start + header + 4 * (counts.cumsum() - counts), counts]))
            start += nbytes
        host[:bounds[0]].view(np.int64)[:] = np.concatenate(index).ravel()
        self._prepared = staged, on_device(len(staged), self._device)
        self.device_bytes = max(self.device_bytes, len(staged))

    def commit(self) -> None:
        """Uploads, checks and applies the prepared update on the current stream, and waits for the device."""
        if not self._prepared:
            raise RuntimeError("there is no update to commit; prepare one first")
        (staged, payload), self._prepared = self._prepared, None
        payload.copy_(staged, non_blocking=True)
        launch = kernels.apply_kernel[(len(self._frames),)]
        launch(self._frames, payload, self._faults, False, num_warps=8)
        if self._faults.any():
            raise ValueError("a patch is damaged: its gaps lead outside a frame")
        launch(self._frames, payload, self._faults, True, num_warps=8)
        wait_for(self._device)
