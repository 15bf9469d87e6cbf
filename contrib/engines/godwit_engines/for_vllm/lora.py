"""Takes vLLM's LoRA layers out of a model while Godwit works on it.

vLLM wraps layers for LoRA after it has loaded them, and gives the experts another method, which cannot process weights. Without
those the model is the one whose loading was watched. The adapters' own weights stay in the wrappers, and no version changes them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from torch import nn

__all__ = ["Wrappers"]


class Wrappers:
    """Made after vLLM has set up LoRA in these models."""

    def __init__(self, models: Iterable[nn.Module] = ()) -> None:
        self._others: dict[tuple[nn.Module, str], object] = {}
        for parent in (module for model in models for module in model.modules()):
            for name, child in parent._modules.items():
                inner = getattr(child, "old_quant_method" if name == "quant_method" else "base_layer", None)
                if inner is not None:
                    self._others[parent, name] = inner

    @contextmanager
    def swapped(self) -> Iterator[None]:
        """Takes the wrappers out for the context. Inside such a context it puts them back."""
        self._swap()
        try:
            yield
        finally:
            self._swap()

    def _swap(self) -> None:
        for (parent, name), other in self._others.items():
            self._others[parent, name] = getattr(parent, name)
            if not isinstance(other, nn.Module):  # torch lets only a module replace a module
                delattr(parent, name)
            setattr(parent, name, other)
