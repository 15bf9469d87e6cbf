"""Groups a model's layers by their form, before it is loaded. The first layer of each form is recorded, and the others are its twins.

A layer is everything whose name has the same first number, in the checkpoint and in the engine's model, so neither's names need be
known. Two layers have one form if they agree in

- the names, dtypes and shapes of their checkpoint tensors;
- the classes of their modules and of those modules' methods;
- the paths, dtypes, shapes, strides and aliasing of the tensors that their modules reach;
- their scalar attributes, and the contents of their small tables of integers.

An attribute that has another value in every layer, such as a prefix or an index, only names the layer and is left out.
"""

from __future__ import annotations

import enum
import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass, field

import torch
from torch import nn

from ..base.reachable import Path, Tensors, digest, key_of
from ..base.unloaded import SMALL_BYTES

__all__ = ["HOOK", "Layer", "Places", "describe", "layers_by_form", "look_of", "modules_with_hooks_over_layers", "split"]

HOOK = "process_weights_after_loading"

Places = dict[tuple[str, Path], torch.Tensor]
"""A layer's tensors, by the module's name in any layer and the path from there."""

_NUMBER = re.compile(r"\.\d+(?=\.|$)")
_SCALARS = (int, float, str, type(None), torch.dtype, enum.Enum)


def split(name: str) -> tuple[str, str]:
    """Returns the number of a name's layer, or "", and the name as it is in any layer."""
    if (found := _NUMBER.search(name)) is None:
        return "", name
    start, end = found.span()
    return name[start + 1:end], f"{name[:start]}.#{name[end:]}"


def describe(checkpoint: Mapping[str, torch.Tensor], name: str) -> tuple[torch.dtype, tuple[int, ...]]:
    """The dtype and shape of a tensor. A directory gives them without reading it."""
    if from_header := getattr(checkpoint, "describe", None):
        return from_header(name)  # type: ignore[no-any-return]
    return checkpoint[name].dtype, tuple(checkpoint[name].shape)


def look_of(tensor: torch.Tensor) -> tuple[object, ...]:
    """All that can be seen of a tensor without reading it."""
    with torch._C.DisableTorchFunction():  # The engines' parameters would answer each question in Python.
        if not key_of(tensor):
            return type(tensor), tensor.dtype, tensor.shape
        return (type(tensor), tensor.dtype, tensor.shape, tensor.stride(), tensor.storage_offset(), tensor.untyped_storage().nbytes(),
                tensor.device)


@dataclass(eq=False)
class Layer:
    number: str
    names: dict[str, str] = field(default_factory=dict)
    """Its checkpoint tensors, by their names in any layer."""
    modules: dict[str, str] = field(default_factory=dict)
    """Its modules, in the same way. A module that several layers share belongs to none."""
    original: Layer | None = None
    """The layer that is recorded in its place."""

    def places(self, tensors: Tensors) -> Places:
        return {(relative, path): tensor for relative, name in self.modules.items() for path, tensor in tensors.get(name, {}).items()}


def _traits(layer: Layer, modules: Mapping[str, nn.Module], tensors: Tensors) -> Iterator[tuple[Hashable, Hashable, bool]]:
    """Yields what is compared, its value, and whether that value may merely name the layer."""
    for relative, name in layer.modules.items():
        for role in ("", "quant_method", "scheme"):
            part = getattr(modules[name], role, None) if role else modules[name]
            yield (relative, role), id(type(part)), False
            for attribute, value in getattr(part, "__dict__", {}).items():
                if isinstance(value, _SCALARS):
                    yield (relative, role, attribute), repr(value), True
    first: dict[int, Hashable] = {}
    for place, tensor in layer.places(tensors).items():
        yield place, (look_of(tensor), first.setdefault(key_of(tensor), place)), False
        if tensor.dtype in (torch.int32, torch.int64) and not isinstance(tensor, nn.Parameter) and tensor.nbytes <= SMALL_BYTES:
            yield (place, "contents"), b"" if tensor.is_meta else digest(tensor), True


def _shared_modules(model: nn.Module) -> set[int]:
    numbers = defaultdict[int, set[str]](set)
    for name, module in model.named_modules(remove_duplicate=False):
        numbers[id(module)].add(split(name)[0])
    return {module for module, some in numbers.items() if len(some - {""}) > 1}


def modules_with_hooks_over_layers(model: nn.Module) -> list[nn.Module]:
    """Returns the inner ones first, as vLLM runs their hooks."""
    return [module for name, module in model.named_modules() if not split(name)[0] and hasattr(type(module), HOOK)
            and any(isinstance(inner, nn.ModuleList) for inner in module.modules())][::-1]


def layers_by_form(model: nn.Module, modules: Mapping[str, nn.Module], tensors: Tensors,
                   checkpoint: Mapping[str, torch.Tensor], is_given: Callable[[str], bool] | None = None) -> list[Layer]:
    """Returns the layers that have checkpoint tensors, in the order of their numbers, in which engines also process them."""
    by_number: dict[str, Layer] = {}
    for name in filter(is_given, checkpoint):
        number, relative = split(name)
        if number:
            (by_number.get(number) or by_number.setdefault(number, Layer(number))).names[relative] = name
    shared = _shared_modules(model)
    for name, module in modules.items():
        number, relative = split(name)
        if number in by_number and id(module) not in shared:
            by_number[number].modules[relative] = name
    layers = sorted(by_number.values(), key=lambda layer: int(layer.number))
    traits = [list(_traits(layer, modules, tensors)) for layer in layers]
    values = defaultdict[Hashable, list[Hashable]](list)
    for what, value, may_name in (trait for some in traits for trait in some):
        if may_name:
            values[what].append(value)
    naming = {what for what, some in values.items() if len(set(some)) == len(some)}
    originals: dict[Hashable, list[tuple[Layer, dict[str, object]]]] = defaultdict(list)
    # A hook of the whole model may treat the first layer in its own way, as DeepSeek-V4's does in vLLM.
    first = int(bool(modules_with_hooks_over_layers(model)))
    for layer, some in zip(layers[first:], traits[first:], strict=True):
        stored: dict[str, object] = {relative: describe(checkpoint, name) for relative, name in layer.names.items()}
        alike = originals[frozenset((what, None if what in naming else value) for what, value, _ in some)]
        layer.original = next((original for original, theirs in alike if theirs == stored), None)
        if layer.original is None:
            alike.append((layer, stored))
    return layers
