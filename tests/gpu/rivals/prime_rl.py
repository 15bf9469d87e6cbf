"""prime-rl's method: uncompressed offsets and new values, checked with a linear sum before the pause.

The sender makes two passes over the masters, each with the quantisation and the comparison fused in. The first counts changes and
sums the new bits, and the second writes the changes. The receiver gathers the old values while the engine serves, and predicts its
sums from them. The pause is an indexed store.

Two simplifications favour prime-rl. The previous bits are always on the GPU, as they are if there was room to upload them during the
optimiser's step. The update of its pinned copy of the weights is left out, although `host_bytes` counts that copy.

A patch holds every page's new sum (int64) and number of changes (int32). Each group's offsets (uint16) and values follow.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import numpy as np
import torch
from shares import Share

from . import prime_rl_kernels as kernels
from .common import THREADS, Patch, Sent, Staging, on_device, wait_for, wait_for_stream, warm_up_share
from .quantise import WIDTHS
from .tiles import WARPS, Row, Tiles, round_up

FORMATS = ("bf16", "fp8-block128")
TILES_PER_PAGE = kernels.TILES_PER_PAGE.value


class Group(NamedTuple):
    """The tensors of a share that one launch handles."""

    tiles: Tiles
    width: int
    pages: slice
    is_scales: bool  # Their source is the scales that the first pass has computed, instead of the masters.


class Layout:
    """Divides a share into groups and pages. With `addresses`, the groups' targets are those instead of offsets."""

    def __init__(self, share: Share, addresses: Sequence[int] | None = None) -> None:
        if share.form not in FORMATS:
            raise ValueError(f"prime-rl has no format {share.form}; its formats are {', '.join(FORMATS)}")
        offsets = [stored.offset for stored in share.stored]
        targets = dict(zip(offsets, offsets if addresses is None else addresses, strict=True))
        scales = [Row(stored.offset // 4, stored.offset, stored.nbytes // 4) for stored in share.stored
                  if stored.offset < share.scales_nbytes]
        self.groups: list[Group] = []
        self.pages = 0
        for dtype, rows in [*share.rows.items(), ("F32", scales)]:
            if rows:
                tiles = Tiles([row._replace(target=targets[row.target]) for row in rows], share.device)
                # Empty pages keep each group's part of an array aligned. Triton would compile a kernel again for another alignment.
                pages = round_up(-(-tiles.count // TILES_PER_PAGE), 4)
                self.groups.append(Group(tiles, WIDTHS[dtype], slice(self.pages, self.pages + pages), rows is scales))
                self.pages += pages
        self.sums, self.counts = slice(0, 8 * self.pages), slice(8 * self.pages, 12 * self.pages)

    def sections(self, totals: Sequence[int]) -> tuple[list[tuple[slice, slice]], int]:
        """Returns where each group's offsets and values lie in a patch with these numbers of changes, and the patch's size."""
        sizes = [round_up(total * width) for group, total in zip(self.groups, totals, strict=True) for width in (2, group.width)]
        bounds = list(itertools.accumulate(sizes, initial=self.counts.stop))
        slices = list(itertools.starmap(slice, itertools.pairwise(bounds)))
        return list(zip(slices[0::2], slices[1::2], strict=True)), bounds[-1]

    def per_tile(self, dtype: torch.dtype, device: torch.device) -> torch.Tensor:
        return torch.zeros(self.pages, TILES_PER_PAGE, dtype=dtype, device=device)


class Sender:
    def __init__(self, shares: list[Share]) -> None:
        self._shares = [*shares, warm_up_share(shares[0])]
        self._layouts = [Layout(share) for share in self._shares]
        self._device, largest = shares[0].device, max(share.nbytes for share in self._shares)
        self.host_bytes = max(share.nbytes for share in shares) * 11 // 10  # The pinned copy, and a tenth more for the log of patches.
        self._snapshot = on_device(largest, self._device).zero_()
        self._scales = on_device(max(16, *(share.scales_nbytes for share in self._shares)), self._device)
        self._staging = Staging(4 * max(share.elements for share in shares), self._device)  # Some ranks change more than others.
        self.send(-1, torch.ones(self._shares[-1].elements, dtype=torch.float32, device=self._device))

    def rewind(self, rank: int, previous: torch.Tensor) -> None:
        nbytes = self._shares[rank].nbytes
        self._snapshot[:nbytes].copy_(previous[:nbytes])

    def send(self, rank: int, flat_masters: torch.Tensor) -> Sent:
        """Returns the changes from the bits of the last `rewind`. The time ends when the patch is in pinned memory."""
        self._shares[rank].check_masters(flat_masters)
        layout = self._layouts[rank]
        inputs = [(group.tiles.table, group.tiles.owners, self._scales.view(torch.float32) if group.is_scales else flat_masters,
                   self._snapshot, self._scales) for group in layout.groups]
        wait_for(self._device)
        began = time.perf_counter()

        counts, sums = layout.per_tile(torch.int32, self._device), layout.per_tile(torch.int64, self._device)
        for group, given in zip(layout.groups, inputs, strict=True):
            kernels.count_kernel[(group.tiles.count,)](*given, counts[group.pages], sums[group.pages], group.width, num_warps=WARPS)
        ends = [counts[group.pages].flatten().cumsum(0) for group in layout.groups]
        totals = torch.stack([running[-1] for running in ends]).tolist()

        sections, nbytes = layout.sections(totals)
        patch = on_device(nbytes, self._device).zero_()
        patch[layout.sums].view(torch.int64).copy_(sums.sum(1))
        patch[layout.counts].view(torch.int32).copy_(counts.sum(1))
        for group, given, running, (offsets, values) in zip(layout.groups, inputs, ends, sections, strict=True):
            kernels.emit_kernel[(group.tiles.count,)](*given, counts[group.pages], running, patch[offsets], patch[values], group.width,
                                                      num_warps=WARPS)
        downloaded = self._staging.take(nbytes).copy_(patch, non_blocking=True)
        wait_for(self._device)
        blocked_s = time.perf_counter() - began
        return Sent(downloaded.numpy().tobytes(), blocked_s, sum(totals))


class Prepared(NamedTuple):
    """One rank's patch on the device."""

    sums: torch.Tensor
    stores: list[tuple[torch.Tensor, torch.Tensor, int]]  # The addresses, the values and their width.
    wrong_pages: torch.Tensor
    nbytes: int


class Receiver:
    """`device_bytes` is the most device memory that a prepared update has needed."""

    def __init__(self, shares: list[Share], addresses: Sequence[Sequence[int]]) -> None:
        self._device = shares[0].device
        self._backend = torch.get_device_module(self._device)
        self._stream = self._backend.Stream(self._device)
        self._layouts = [Layout(share, places) for share, places in zip(shares, addresses, strict=True)]
        self._staging = Staging(sum(share.elements for share in shares), self._device)
        self._sums = [self._resident_sums(layout) for layout in self._layouts]
        self._prepared: list[Prepared] = []
        self.device_bytes = 0
        # Patches without changes compile the kernels.
        self.prepare([sums.cpu().numpy().tobytes() + bytes(4 * len(sums)) for sums in self._sums])
        self.commit()

    def _resident_sums(self, layout: Layout) -> torch.Tensor:
        sums = layout.per_tile(torch.int64, self._device)
        for tiles, width, pages, _ in layout.groups:
            kernels.resident_sum_kernel[(tiles.count,)](tiles.table, tiles.owners, sums[pages], width, num_warps=WARPS)
        return sums.sum(1)

    def prepare(self, patches: Sequence[Patch]) -> None:
        """Takes one patch for each rank, and changes no weight. It raises ValueError if one is damaged or has another parent."""
        self._prepared = []
        sources = [np.frombuffer(patch, np.uint8) for patch in patches]
        sizes = [len(source) for source in sources]
        staged = self._staging.take(sum(sizes)).split(sizes)
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(np.copyto, [part.numpy() for part in staged], sources))
        with self._backend.stream(self._stream):
            try:
                prepared = list(itertools.starmap(self._predict, zip(self._layouts, self._sums, staged, strict=True)))
                wrong_pages = torch.stack([part.wrong_pages for part in prepared]).tolist()
            finally:
                wait_for_stream(self._device)
        if any(wrong_pages):
            raise ValueError(f"the patches are damaged or were made from other weights; the wrong pages by rank are {wrong_pages}")
        self._prepared = prepared
        self.device_bytes = max(self.device_bytes, sum(part.nbytes for part in prepared))

    def _predict(self, layout: Layout, old_sums: torch.Tensor, staged: torch.Tensor) -> Prepared:
        host_counts = staged.numpy()[layout.counts].view(np.uint32)
        totals = [int(host_counts[group.pages].sum()) for group in layout.groups]
        sections, nbytes = layout.sections(totals)
        if nbytes != len(staged):
            raise ValueError(f"a patch has {len(staged)} bytes, but its pages describe {nbytes}")
        patch = on_device(nbytes, self._device).copy_(staged, non_blocking=True)
        counts, sums = patch[layout.counts].view(torch.int32), old_sums.clone()
        faults, stores = torch.empty_like(counts), []
        for (tiles, width, pages, _), total, (offsets, values) in zip(layout.groups, totals, sections, strict=True):
            addresses = torch.empty(total, dtype=torch.int64, device=self._device)
            kernels.predict_kernel[(pages.stop - pages.start,)](
                tiles.table, tiles.owners, tiles.count, counts[pages], counts[pages].cumsum(0), patch[offsets], patch[values],
                addresses, sums[pages], faults[pages], width)
            stores.append((addresses, patch[values], width))
        wrong = (sums != patch[layout.sums].view(torch.int64)) | (faults != 0)
        return Prepared(sums, stores, wrong.sum(), nbytes + 8 * sum(totals))

    def commit(self) -> None:
        """Stores the prepared values on the current stream, and waits for the device."""
        if not self._prepared:
            raise RuntimeError("there is no update to commit; prepare one first")
        for part in self._prepared:
            for addresses, values, width in part.stores:
                kernels.store_kernel[(-(-len(addresses) // kernels.BATCH.value),)](addresses, values, len(addresses), width)
        wait_for(self._device)
        self._sums, self._prepared = [part.sums for part in self._prepared], []
