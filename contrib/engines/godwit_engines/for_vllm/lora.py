"""Takes vLLM's LoRA layers out of a model while Godwit works on it, and makes vLLM refuse an adapter that it would use in part.

vLLM wraps layers for LoRA after it has loaded them, and gives the experts another method, which cannot process weights. Without
those the model is the one whose loading was watched. The adapters' own weights stay in the wrappers, and no version changes them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from torch import nn

from ..serve.whole_adapters import refusal
from . import hooks

__all__ = ["Wrappers", "refuse_partial_adapters"]


class Wrappers:
    """Made after vLLM has set up LoRA in these models."""

    def __init__(self, models: Iterable[nn.Module] = ()) -> None:
        self._others: dict[tuple[nn.Module, str], object] = {}
        for parent in (module for model in models for module in model.modules()):
            for name, child in parent._modules.items():
                inner = (hooks.PLAIN_METHOD if name == hooks.QUANT_METHOD.attribute else hooks.BASE_LAYER).find(child)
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


def _ignored(manager: Any, adapter: Any) -> list[str]:
    """Looks up weights as LoRAModelManager does when it packs and activates an adapter."""
    from vllm.model_executor.models.utils import get_pp_missing_layer_names

    weights_of = hooks.LAYER_WEIGHTS.of(manager)
    names = [*manager.modules, *(name for packed in manager.packed_modules.values() for name in packed)]
    # PEFT saves the factors of stacked experts as `experts` and `experts.base_layer`, and vLLM reads them only as a pair.
    names += [f"{name}.base_layer" for name in manager.modules if weights_of(adapter, name)]
    used = {id(weights_of(adapter, name)) for name in names}
    # Another pipeline stage checks these. An adapter may name them from the language model on, or without `model.`.
    elsewhere = tuple(f"{start}{stage.split('.', parts)[-1]}" for stage in get_pp_missing_layer_names(manager.model)
                      for parts in range(stage.count(".")) for start in ("", "model."))
    return [name for name, weights in adapter.loras.items() if id(weights) not in used and not f"{name}.".startswith(elsewhere)]


def _load_whole(original: Callable[..., Any], loader: Any, request: Any) -> Any:
    adapter, manager = original(loader, request), hooks.ADAPTER_MANAGER.of(loader)
    ignored = _ignored(manager, adapter)
    if not ignored:
        return adapter
    disabled = hooks.UNADAPTED.read(manager, ())  # Before 0.36, they are always adapted.
    raise refusal("vLLM", ignored, "embeddings" if all(name.rpartition(".")[2] in disabled for name in ignored) else "modules")


@cache
def refuse_partial_adapters() -> None:
    """Call this in each worker of an engine that has LoRA enabled."""
    hooks.LOAD_ADAPTER.wrap(_load_whole)
