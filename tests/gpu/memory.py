"""Measures memory from outside the processes that use it."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import psutil
import torch

PERIOD_S = 0.01


def host_bytes(processes: Iterable[psutil.Process]) -> int:
    """Resident memory without mapped files, which the kernel can drop."""
    total = 0
    for process in processes:
        with suppress(FileNotFoundError, ProcessLookupError):  # A compiler's worker has ended.
            total += 1024 * sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())))
    return total


def others_gpu_bytes(device: torch.device) -> int:
    """What is in use on the GPU, apart from this process's tensors."""
    if device.type != "cuda":
        return 0
    free, total = torch.cuda.mem_get_info(device)
    return int(total - free - torch.cuda.memory_reserved(device))


class Peaks:
    """The most memory that those processes have on the host, and that all others have on the GPU, within a `with` statement."""

    def __init__(self, processes: list[psutil.Process], device: torch.device) -> None:
        self._processes, self._device, self._ended = processes, device, threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self.host = self.gpu = 0

    def _watch(self) -> None:
        while True:
            self.host, self.gpu = max(self.host, host_bytes(self._processes)), max(self.gpu, others_gpu_bytes(self._device))
            if self._ended.wait(PERIOD_S):
                return

    def __enter__(self) -> Peaks:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()


class TorchPeak:
    """The most that this process's tensors take on the GPU within a `with` statement, beyond what they took before."""

    def __init__(self, device: torch.device) -> None:
        self._has_gpu, self.bytes = device.type == "cuda", 0

    def __enter__(self) -> TorchPeak:
        if self._has_gpu:
            torch.cuda.reset_peak_memory_stats()
            self._before = torch.cuda.memory_allocated()
        return self

    def __exit__(self, *_: object) -> None:
        if self._has_gpu:
            self.bytes = torch.cuda.max_memory_allocated() - self._before
