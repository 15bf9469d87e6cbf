"""Makes an engine refuse a LoRA adapter of which it would leave out a part.

Both engines report such an adapter as loaded, and then compute other weights than the trainer has. Which modules they adapt depends
on the model and on their options, so only the engine can tell. src/gate/adapter_refusal.c knows these errors by their words.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partialmethod
from typing import Any

__all__ = ["guard_vllm", "load_in_sglang"]


def _refusal(engine: str, ignored: list[str], kind: str = "modules") -> ValueError:
    more = f" and {len(ignored) - 1} more" if len(ignored) > 1 else ""
    return ValueError(f"{engine} would ignore the adapter's {kind} {min(ignored)}{more}")


def _ignored_by_vllm(manager: Any, adapter: Any) -> list[str]:
    """Looks up weights as LoRAModelManager does when it packs and activates an adapter."""
    from vllm.model_executor.models.utils import get_pp_missing_layer_names

    names = [*manager.modules, *(name for packed in manager.packed_modules.values() for name in packed)]
    # PEFT saves the factors of stacked experts as `experts` and `experts.base_layer`, and vLLM reads them only as a pair.
    names += [f"{name}.base_layer" for name in manager.modules if manager._get_lora_layer_weights(adapter, name)]
    used = {id(manager._get_lora_layer_weights(adapter, name)) for name in names}
    # Another pipeline stage checks these. An adapter may name them from the language model on, or without `model.`.
    elsewhere = tuple(f"{start}{stage.split('.', parts)[-1]}" for stage in get_pp_missing_layer_names(manager.model)
                      for parts in range(stage.count(".")) for start in ("", "model."))
    return [name for name, weights in adapter.loras.items() if id(weights) not in used and not f"{name}.".startswith(elsewhere)]


def _load_in_vllm(loader: Any, original: Callable[..., Any], request: Any) -> Any:
    adapter = original(loader, request)
    ignored = _ignored_by_vllm(loader._adapter_manager, adapter)
    if not ignored:
        return adapter
    disabled = getattr(loader._adapter_manager, "disabled_embedding_modules", ())  # Before 0.36, they are always adapted.
    raise _refusal("vLLM", ignored, "embeddings" if all(name.rpartition(".")[2] in disabled for name in ignored) else "modules")


def guard_vllm() -> None:
    """Call this in each worker of an engine that has LoRA enabled."""
    from vllm.lora.worker_manager import WorkerLoRAManager

    if not isinstance(vars(WorkerLoRAManager)["_load_adapter"], partialmethod):
        WorkerLoRAManager._load_adapter = partialmethod(_load_in_vllm, WorkerLoRAManager._load_adapter)  # type: ignore[assignment]


def load_in_sglang(original: Callable[..., None], manager: Any, reference: Any) -> None:
    """Wraps LoRAManager.load_lora_weights. SGLang itself matches the names only at the adapter's first request."""
    original(manager, reference)
    if not hasattr(manager, "memory_pool"):  # The adapters of --lora-paths are loaded earlier, and choose the target modules.
        return
    adapter = manager.loras[reference.lora_id]
    names = [*adapter.embedding_layers, *(name for layer in adapter.layers for name in layer.weights)]
    ignored = [name for name in names if not any(target in name for target in manager.target_modules)]
    if ignored:
        del manager.loras[reference.lora_id]
        raise _refusal("SGLang", ignored, "tensors")
