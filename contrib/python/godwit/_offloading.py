"""Waits for copies from a GPU to the host.

`tensor.to("cpu", non_blocking=True)` returns before the host has the values, and trainers offload their parameters in that way.
Nothing tells which stream has the copy, so the whole device is waited for. No device is initialised for this.
"""

from __future__ import annotations

import sys
from typing import Any

from .tensors import is_distributed


def _kinds_in_use() -> list[str]:
    """The types of device that this process has initialised, such as "cuda"."""
    torch = sys.modules.get("torch")
    if torch is None:
        return []
    accelerator = torch.accelerator.current_accelerator() if hasattr(torch, "accelerator") else None  # It is new in PyTorch 2.6.
    kinds = {"cuda", accelerator.type if accelerator else "cuda"} - {"cpu"}
    return [kind for kind in kinds if getattr(getattr(torch, kind, None), "is_initialized", bool)()]


def finish_copies() -> None:
    """Returns when all copies that have been started so far have ended."""
    for kind in _kinds_in_use():
        torch = sys.modules["torch"]
        module = getattr(torch, kind)
        # The current GPU may be an unused one, because each thread has its own. Waiting for it would create a context there.
        if kind == "cuda" and (has_context := getattr(torch._C, "_cuda_hasPrimaryContext", None)):
            for index in filter(has_context, range(module.device_count())):
                module.synchronize(index)
        else:
            module.synchronize()


def readable(tensor: Any) -> Any:
    """Returns the tensor when it has its values. Only a copy into pinned memory can outlast its call."""
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(tensor, torch.Tensor) or tensor.device.type != "cpu" or not _kinds_in_use():
        return tensor
    with torch.no_grad():
        local = tensor.to_local() if is_distributed(tensor) else tensor  # type: ignore[attr-defined]
    if local.is_pinned():
        finish_copies()
    return tensor
