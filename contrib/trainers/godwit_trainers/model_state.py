"""A trainer's model as the tensors of a checkpoint, with PEFT's adapters merged in. The model is left as it is."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import torch
from torch import nn
from torch.distributed.tensor import DTensor

from godwit._conversion import ModelName, unwrapped
from godwit._draft import PREFIX

from .common import Tensors, gathered


def checkpoint_tensors(model: nn.Module, tensors: Tensors | Mapping[str, torch.Tensor]) -> Any:
    """Marks tensors as those of a model, which may be wrapped. If it is one of transformers, they get the checkpoint's names
    and layout when they are published. A mapping or a list stays one."""
    inner = next((module for module in model.modules() if hasattr(type(module), "base_model_prefix")), model)
    cls = next((cls for cls in type(inner).__mro__ if cls.__module__.startswith("transformers.models.")), None)
    if not cls:
        return tensors

    def marked(name: str) -> str:
        result = ModelName(name)
        result.model = cls, inner.config
        return result

    if isinstance(tensors, Mapping):
        return {marked(name): tensor for name, tensor in tensors.items()}
    pairs = ((marked(name), tensor) for name, tensor in tensors)
    return pairs if isinstance(tensors, Iterator) else list(pairs)


def has_plain_shards(model: nn.Module) -> bool:
    """Whether its state can be published as it is, where a framework would gather it."""
    return not hasattr(model, "peft_config") and any(isinstance(p, DTensor) for p in model.parameters())


def whole(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a copy. For a sharded tensor, this is a collective."""
    if hasattr(tensor, "ds_id"):  # DeepSpeed's ZeRO-3
        with sys.modules["deepspeed"].zero.GatheredParameters([tensor]):
            return tensor.detach().clone()
    return gathered(tensor).detach().clone()


def _adapted(module: nn.Module, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yields the outermost layers that PEFT has put around the model's own, each with the beginning of its tensors' names."""
    if hasattr(module, "adapter_layer_names"):
        yield unwrapped(prefix), module
    else:
        for name, child in module.named_children():
            yield from _adapted(child, f"{prefix}{name}.")


def _merge(layer: Any) -> dict[str, torch.Tensor]:
    """Runs PEFT's own merge on copies of the parameters. Merging in place and unmerging would round the base weights."""
    originals = [(module, name, p) for module in layer.modules() for name, p in module._parameters.items() if p is not None]
    merged = [(module, list(module.merged_adapters)) for module in layer.modules() if "merged_adapters" in vars(module)]
    try:
        for module, name, parameter in originals:
            module._parameters[name] = nn.Parameter(whole(parameter), requires_grad=False)
        if hasattr(layer, "unload_and_optionally_merge_module"):
            plain = layer.unload_and_optionally_merge_module(merge=True, safe_merge=False, adapter_names=None)
        else:
            layer.merge()
            plain = layer.get_base_layer()
        return {name: tensor.detach() for name, tensor in plain.state_dict().items()}
    finally:
        for module, name, parameter in originals:
            module._parameters[name] = parameter
        for module, adapters in merged:
            module.merged_adapters[:] = adapters


def _stream(state: dict[str, torch.Tensor], layers: dict[str, Any]) -> Iterator[tuple[str, torch.Tensor]]:
    prefixes = tuple(layers)
    for name, tensor in state.items():
        if not name.startswith(prefixes):
            yield name, whole(tensor) if hasattr(tensor, "ds_id") else tensor.detach()
    for prefix, layer in layers.items():
        with torch.no_grad():
            tensors = _merge(layer)
        yield from ((prefix + name, tensor) for name, tensor in tensors.items())


def _state(model: nn.Module, prefix: str = "") -> dict[str, torch.Tensor]:
    if any(getattr(p, "_fsdp_flattened", False) for p in model.parameters()):
        raise ValueError("the parameters of FSDP's first version cannot be published; set fsdp_config's version to 2")
    return {prefix + unwrapped(name): tensor for name, tensor in model.state_dict(keep_vars=True).items()}


def base_state(model: Any) -> dict[str, torch.Tensor]:
    """The tensors of a PeftModel without its adapters, under the checkpoint's names."""
    layers = dict(_adapted(model.get_base_model()))
    prefixes = tuple(layers)
    state = {name: tensor for name, tensor in _state(model.get_base_model()).items() if not name.startswith(prefixes)}
    for prefix, layer in layers.items():
        state |= _state(layer.original_module if hasattr(layer, "original_module") else layer.get_base_layer(), prefix)
    return state


def base_stream(model: Any) -> Iterator[tuple[str, torch.Tensor]]:
    """The same for publishing, on every rank."""
    return _stream(base_state(model), {})


def merged_state(model: Any) -> dict[str, torch.Tensor] | Iterator[tuple[str, torch.Tensor]]:
    """On every rank. DTensors stay sharded, but an adapted layer is gathered, and so is a parameter of ZeRO-3."""
    is_peft = hasattr(model, "get_base_model")
    base = model.get_base_model() if is_peft else model
    layers = dict(_adapted(base))
    if is_peft and not layers:
        raise ValueError("this PEFT method changes no layer, so it cannot be merged into the weights")
    state = _state(base)
    if layers and getattr(getattr(base, "config", None), "tie_word_embeddings", False):
        ends = base.get_input_embeddings(), base.get_output_embeddings()
        if any(end in layers.values() for end in ends):  # The publisher compares the two only if they are laid out alike.
            state |= {name: whole(tensor) for name, tensor in state.items()
                      if any(tensor is getattr(end, "weight", None) for end in ends) and not name.startswith(tuple(layers))}
    if layers or any(hasattr(tensor, "ds_id") for tensor in state.values()):
        return _stream(state, layers)
    return {name: tensor.detach() for name, tensor in state.items()}


def with_draft(tensors: Tensors | Mapping[str, torch.Tensor], draft: nn.Module | None) -> Any:
    """On every rank. Adds the tensors of a draft model to the policy's. A dictionary or a list stays one."""
    if draft is None:
        return tensors
    own = {PREFIX + name: tensor for name, tensor in dict(merged_state(draft)).items()}
    if isinstance(tensors, dict):
        return tensors | own
    pairs = itertools.chain(tensors.items() if isinstance(tensors, Mapping) else tensors, own.items())
    return list(pairs) if isinstance(tensors, Collection) and not isinstance(tensors, Mapping) else pairs
