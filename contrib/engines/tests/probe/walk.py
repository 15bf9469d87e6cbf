"""Finds every tensor that is reachable from a model. It shares no code with godwit_engines, whose work it checks."""

from __future__ import annotations

import functools
import hashlib
import logging
import types
from collections import deque
from collections.abc import Iterator
from typing import Any

import torch

STATE = {"kv_cache", "punica_wrapper", "punica_wrapper_mapping"}
"""Attributes that hold KV or state caches, a batch's LoRA indices or scratch memory, which depend on earlier requests."""
LEAVES = (str, bytes, int, float, type(None), type, types.ModuleType, logging.Logger)


def digest(tensor: torch.Tensor) -> str:
    """Describes the dtype, shape and values, whatever the strides are."""
    head = f"{str(tensor.dtype).removeprefix('torch.')}{list(tensor.shape)}"
    if tensor.is_meta or isinstance(tensor, torch.nn.parameter.UninitializedTensorMixin) or not tensor.numel():
        return f"{head} without data"
    dense = tensor.to_dense() if tensor.is_mkldnn else tensor.data
    flat = torch.empty(dense.shape, dtype=dense.dtype).copy_(dense).reshape(-1)
    return f"{head} {hashlib.sha256(flat.view(torch.uint8).numpy()).hexdigest()[:16]}"


def members(value: Any) -> Iterator[tuple[str, Any]]:
    """Yields what the value refers to, each with the suffix that names it."""
    if isinstance(value, dict):
        for index, (key, item) in enumerate(list(value.items())):
            yield f"[{key if isinstance(key, (str, int, torch.dtype, torch.device)) else f'#{index}'}]", item
    elif isinstance(value, (list, tuple, deque, set, frozenset)):
        yield from ((f"[{index}]", item) for index, item in enumerate(list(value)))
    elif isinstance(value, functools.partial):
        yield from ((".func", value.func), (".args", value.args), (".keywords", value.keywords))
    elif isinstance(value, types.MethodType):
        yield ".__self__", value.__self__
    elif isinstance(value, types.FunctionType):
        yield ".__defaults__", value.__defaults__
        for name, cell in zip(value.__code__.co_freevars, value.__closure__ or ()):
            try:
                yield f".<{name}>", cell.cell_contents
            except ValueError:  # The variable has not been assigned.
                continue
    for name, item in attributes(value).items():
        if name not in STATE:
            yield f".{name}", item


def attributes(value: Any) -> dict[str, Any]:
    """Reads the instance's own storage, so that no property or __getattr__ runs."""
    slots = [slot for kind in type(value).__mro__ if "__slots__" in vars(kind) for slot in vars(kind).values()
             if isinstance(slot, types.MemberDescriptorType)]
    found: dict[str, Any] = {}
    for name in ("__dict__", *(slot.__name__ for slot in slots)):
        try:
            item = object.__getattribute__(value, name)
        except AttributeError:
            continue
        found |= item if name == "__dict__" else {name: item}
    if isinstance(value, torch.nn.Module):
        for registry in ("_parameters", "_buffers", "_modules"):
            found |= found.pop(registry)
    return found


def belongs_to_godwit(value: Any) -> bool:
    owner = value.__globals__.get("__name__") if isinstance(value, types.FunctionType) else type(value).__module__
    return str(owner).partition(".")[0] in ("godwit", "godwit_engines")


def tensors(models: dict[str, torch.nn.Module]) -> dict[str, str]:
    """Returns a digest for each path to a tensor. The walk is breadth first and sorted, so that two processes agree on the paths.

    Godwit's own objects are not entered: a stock engine has none, so its forward pass does not read them.
    """
    queue: deque[tuple[str, Any]] = deque()
    seen: dict[int, Any] = {}  # It keeps the objects alive, so that no id is used twice.
    for root, model in models.items():
        for name, module in sorted(model.named_modules(prefix=root), key=lambda pair: pair[0]):
            if id(module) not in seen:
                seen[id(module)] = module
                queue.append((name, module))
    found: dict[str, str] = {}
    while queue:
        path, value = queue.popleft()
        for suffix, item in sorted(members(value), key=lambda pair: pair[0]):
            if issubclass(type(item), torch.Tensor):
                found[path + suffix] = digest(item)
            if id(item) not in seen and not issubclass(type(item), LEAVES) and not belongs_to_godwit(item):
                seen[id(item)] = item
                queue.append((path + suffix, item))
    return found
