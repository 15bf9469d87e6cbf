"""Makes SGLang refuse a LoRA adapter that it would use in part (serve/whole_adapters.py)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..serve.whole_adapters import refusal
from . import hooks

__all__ = ["load_whole"]


def load_whole(original: Callable[..., None], manager: Any, reference: Any) -> None:
    """Wraps LoRAManager.load_lora_weights. SGLang itself matches the names only at the adapter's first request."""
    original(manager, reference)
    if not hooks.LORA_POOL.is_on(manager):  # The adapters of --lora-paths are loaded earlier, and choose the target modules.
        return
    adapter = manager.loras[reference.lora_id]
    names = [*adapter.embedding_layers, *(name for layer in adapter.layers for name in layer.weights)]
    ignored = [name for name in names if not any(target in name for target in manager.target_modules)]
    if ignored:
        del manager.loras[reference.lora_id]
        raise refusal("SGLang", ignored, "tensors")
