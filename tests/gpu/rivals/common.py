"""What the methods share: their result, their buffers, and a small model on which they compile their kernels."""

import os
from typing import NamedTuple

import numpy as np
import torch
from shares import Share

Patch = bytes | memoryview | np.ndarray
THREADS = min(8, len(os.sched_getaffinity(0)))


class Sent(NamedTuple):
    patch: Patch
    blocked_s: float  # How long the trainer could not go on.
    changed: int  # Elements for prime-rl, and bytes for Miles.


def wait_for(device: torch.device) -> None:
    """Waits for all streams of the device."""
    torch.get_device_module(device).synchronize(device)


def wait_for_stream(device: torch.device) -> None:
    """Waits only for the current stream, so that the engine's work does not delay a side stream."""
    event = torch.get_device_module(device).Event()
    event.record()
    event.synchronize()


def pinned(nbytes: int, device: torch.device) -> torch.Tensor:
    return torch.empty(nbytes, dtype=torch.uint8, device="cpu", pin_memory=device.type == "cuda")


def on_device(nbytes: int, device: torch.device) -> torch.Tensor:
    return torch.empty(nbytes, dtype=torch.uint8, device=device)


class Staging:
    """Pinned host memory for patches. Pinning is slow, so it starts with room for changes of 4 bytes to 0.8 % of the elements."""

    def __init__(self, elements: int, device: torch.device) -> None:
        self._device, self._buffer = device, torch.empty(0, dtype=torch.uint8)
        self.take(elements // 32)

    def take(self, nbytes: int) -> torch.Tensor:
        """Returns the start of the buffer, which grows if necessary. Its previous contents must no longer be needed."""
        if nbytes > len(self._buffer):
            self._buffer = pinned(1 << nbytes.bit_length(), self._device)  # PyTorch pins powers of two in any case.
        return self._buffer[:nbytes]


def warm_up_share(like: Share) -> Share:
    """Returns a tiny share that needs every kernel of that format."""
    return Share({"a.weight": (128, 128), "norm.weight": (16,), "A_log": (16,)}, like.form, like.device)
