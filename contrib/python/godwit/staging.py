"""Brings tensors from a device to the host through two buffers. A thread takes one while the other is filled."""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

BUFFER_BYTES = 64 << 20
_ALIGNMENT = 64


def needs_staging(tensor: Any) -> bool:
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(tensor, torch.Tensor) and (
        tensor.device.type != "cpu" or not tensor.is_contiguous() or tensor.is_conj() or tensor.is_neg())


class Staging:
    """`take` is called with the items of each buffer, one call at a time. It runs on another thread."""

    def __init__(self, take: Callable[[list[Any]], None]) -> None:
        self._take = take
        self._buffers: list[Any] = [None, None]  # The first is being filled.
        self._used = 0
        self._items: list[Any] = []
        self._taking: Future[None] | None = None

    def add(self, tensor: Any, describe: Callable[[Any], Any]) -> None:
        """Copies the tensor, and notes the item that `describe` makes of the copy."""
        if self._used + tensor.nbytes > BUFFER_BYTES:
            self._hand_over()
        self._items.append(describe(self._copy(tensor)))

    def _copy(self, tensor: Any) -> Any:
        """A buffer grows if a tensor needs it."""
        torch = sys.modules["torch"]
        buffer, start, end = self._buffers[0], self._used, self._used + tensor.nbytes
        with torch.inference_mode():
            if buffer is None or buffer.nbytes < end or (tensor.is_cuda and not start and not buffer.is_pinned()):
                buffer = self._buffers[0] = None
                buffer = self._buffers[0] = torch.empty(max(end, BUFFER_BYTES), dtype=torch.uint8, device="cpu",
                                                        pin_memory=tensor.is_cuda)
            copy = buffer[start:end].view(tensor.dtype).view(tensor.shape).copy_(tensor)
        self._used = end + -end % _ALIGNMENT
        return copy

    def _hand_over(self) -> None:
        self.wait()
        if self._items:
            thread = ThreadPoolExecutor(1, "godwit-staging")  # It ends with its task, so that a trainer may fork later.
            self._taking = thread.submit(self._take, self._items)
            thread.shutdown(wait=False)
            self._buffers.reverse()
        self._items, self._used = [], 0

    def pause(self) -> None:
        """Returns when the thread is idle. Its error is kept for `wait`."""
        if self._taking:
            wait([self._taking])

    def wait(self) -> None:
        self.pause()
        taking, self._taking = self._taking, None
        if taking:
            taking.result()

    def finish(self) -> None:
        self._hand_over()
        self.wait()

    def discard(self) -> None:
        self.pause()
        self._items, self._used, self._taking = [], 0, None
