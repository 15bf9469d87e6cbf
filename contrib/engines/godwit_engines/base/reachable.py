"""The tensors that can be reached from a model: parameters, buffers, plain attributes, and whatever helper objects hold."""

from __future__ import annotations

import functools
import hashlib
import logging
import types
from collections.abc import Callable, Hashable, Iterable, Iterator
from math import gcd
from typing import Any

import torch
from torch import nn
from torch._subclasses.fake_tensor import FakeTensor
from torch.multiprocessing.reductions import StorageWeakRef

try:
    from xxhash import xxh3_128 as _hash
except ImportError:  # the package is on PYTHONPATH without its dependencies
    _hash = hashlib.sha256  # type: ignore[assignment,misc,unused-ignore]

__all__ = ["KV_CACHE", "Path", "Tensors", "bytes_of", "contents", "digest", "digests", "holders", "is_compiled", "is_on_gpu",
           "key_of", "layers_of", "may_be_weights", "memory_of", "name_of", "own_modules", "put", "same_bits", "tensors_in",
           "tensors_of"]

Path = tuple[Hashable, ...]
"""The attribute names, keys and indices that lead from a module to a tensor."""
Tensors = dict[str, dict[Path, torch.Tensor]]
"""By module and path."""
Holder = dict[Any, Any] | list[Any]

_storage_id: Callable[[torch.Tensor], int] = torch._C._storage_id
_DEPTH = 6
_LEAVES = (str, bytes, int, float, complex, type(None), torch.dtype, torch.device, torch.Size, type, types.ModuleType,
           logging.Logger)
_LEAF_TYPES = frozenset((*_LEAVES, bool))
"""Most values have exactly one of these types, which is much quicker to ask."""
_ENGINES = ("vllm", "sglang", "transformers")
_METHODS = ("quant_method", "scheme")
"""These attributes hold a layer's own state, even where their classes derive from nn.Module."""
KV_CACHE = "kv_cache"
"""The attribute under which vLLM hangs the KV cache on its attention layers. It is not part of the model's state."""
_NOT_STATE = {*vars(nn.Module()), KV_CACHE} - {"_parameters", "_buffers"}


def key_of(tensor: torch.Tensor) -> int:
    """Identifies the tensor's storage for as long as that lives. It is 0 for a tensor without one."""
    try:
        return _storage_id(tensor)
    except (NotImplementedError, RuntimeError):
        return 0


def bytes_of(storage: torch.UntypedStorage) -> torch.Tensor:
    out: torch.Tensor = torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage)  # type: ignore[call-overload]
    return out


def same_bits(a: torch.Tensor, b: torch.Tensor) -> bool:
    """For integers of one shape and dtype. Comparing them as wide words is several times faster."""
    for kind in (torch.int64, torch.int32):
        n = max(1, kind.itemsize // a.itemsize)
        if a.dim() and all(t.stride(-1) == 1 and gcd(t.shape[-1], t.storage_offset(), *t.stride()[:-1]) % n == 0 for t in (a, b)):
            return torch.equal(a.view(kind), b.view(kind))
    return torch.equal(a, b)


def is_on_gpu(memory: torch.Tensor | torch.UntypedStorage) -> bool:
    return memory.device.type != "cpu"


def memory_of(reference: StorageWeakRef) -> torch.Tensor | None:
    """The bytes of a storage, unless it has been freed."""
    storage = torch.UntypedStorage._new_with_weak_ptr(reference.cdata)
    return None if storage is None else bytes_of(storage)


def may_be_weights(tensor: torch.Tensor) -> bool:
    """Indices, masks, addresses and lock words are the engine's bookkeeping. Any other tensor may have been made of weights."""
    return tensor.numel() > 0 and not tensor.is_meta and tensor.dtype not in (torch.int32, torch.int64, torch.uint64, torch.bool)


def _is_leaf(value: Any) -> bool:
    return isinstance(value, _LEAVES) or (_is_settings(type(value)) and not any(  # type: ignore[arg-type]
        isinstance(member, torch.Tensor) for member in getattr(value, "__dict__", {}).values()))


@functools.cache
def _is_settings(kind: type) -> bool:
    """An engine's configuration is large and shared by all layers. That of a quantisation or of a kernel library has scales."""
    return kind.__name__.endswith("Config") and "Quant" not in kind.__name__ and kind.__module__.startswith(_ENGINES)


def _children(value: Any) -> Iterable[tuple[Hashable, Any]]:
    if isinstance(value, nn.Module):
        methods: list[tuple[Hashable, Any]] = [(name, value._modules[name]) for name in _METHODS
                                               if value._modules.get(name) is not None]
        return [item for item in vars(value).items() if type(item[1]) not in _LEAF_TYPES and item[0] not in _NOT_STATE] + methods
    if isinstance(value, dict):
        return list(value.items())
    if isinstance(value, (list, tuple)):
        return list(enumerate(value))
    if isinstance(value, types.FunctionType):
        cells = [_cell(cell) for cell in value.__closure__ or ()]
        return list(enumerate([*cells, *(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]))
    if isinstance(value, types.MethodType):
        return [("__self__", value.__self__)]
    if isinstance(value, functools.partial):
        return [("func", value.func), ("args", value.args), ("keywords", value.keywords)]
    if not (slots := getattr(type(value), "__slots__", ())):
        return list(getattr(value, "__dict__", {}).items())
    return [*getattr(value, "__dict__", {}).items(), *((name, getattr(value, name, None)) for name in slots if name[:2] != "__")]


def _cell(cell: types.CellType) -> Any:
    try:
        return cell.cell_contents
    except ValueError:
        return None


def _walk(start: Any, depth: int = _DEPTH) -> Iterator[tuple[Path, Any]]:
    """Goes breadth first, so that each object is found by its shortest path. Other modules are not entered."""
    level: list[tuple[Path, Any]] = [((), start)]
    seen = {id(start)}
    yield level[0]
    for _ in range(depth):
        if not level:
            break
        parents, level = level, []
        for path, parent in parents:
            for name, value in _children(parent):
                if type(value) in _LEAF_TYPES or _is_leaf(value) or (isinstance(value, nn.Module) and name not in _METHODS):
                    continue
                if id(value) not in seen:
                    seen.add(id(value))
                    level.append(((*path, name), value))
                elif not isinstance(value, torch.Tensor):
                    continue
                yield (*path, name), value


def _is_tensor(value: Any) -> bool:
    return isinstance(value, torch.Tensor) and not isinstance(value, FakeTensor)


def tensors_of(module: nn.Module) -> dict[Path, torch.Tensor]:
    """The tensors of one module, without those of its children."""
    return {path: value for path, value in _walk(module) if _is_tensor(value)}


def tensors_in(value: Any) -> list[torch.Tensor]:
    return [] if _is_leaf(value) or isinstance(value, nn.Module) else [v for _, v in _walk(value) if _is_tensor(v)]


def is_compiled(value: Any) -> bool:
    """Whether it is the work of a compiler, which traces a model with tensors that have no contents."""
    return not _is_leaf(value) and any(isinstance(v, FakeTensor) for _, v in _walk(value))


def own_modules(model: nn.Module) -> dict[str, nn.Module]:
    """The model's modules by name, without the methods that count as part of a layer."""
    return {name: module for name, module in model.named_modules() if not any(part in _METHODS for part in name.split("."))}


def layers_of(model: nn.Module) -> dict[str, str]:
    """For each module inside a list of layers, the name of its layer."""
    layers: dict[str, str] = {}
    for name, module in model.named_modules():
        if name not in layers and isinstance(module, (nn.ModuleList, nn.ModuleDict, nn.Sequential)):
            for child, layer in module.named_children():
                layers |= {inner: f"{name}.{child}" for inner, _ in layer.named_modules(prefix=f"{name}.{child}".lstrip("."))}
    return layers


def holders(module: nn.Module) -> list[Holder]:
    """The dictionaries and lists in which a module and its helper objects keep their state."""
    out: list[Holder] = []
    for path, value in _walk(module, 3):
        if (len(path) < 3 or path[0] in _METHODS) and not isinstance(value, (types.FunctionType, types.MethodType)):
            holder = value if isinstance(value, (dict, list)) else getattr(value, "__dict__", None)
            if isinstance(holder, (dict, list)):
                out.append(holder)
    return out


def contents(holder: Holder) -> dict[Any, Any]:
    return dict(holder) if isinstance(holder, dict) else dict(enumerate(holder))


def put(holder: Holder, items: dict[Any, Any]) -> None:
    """Makes the holder contain exactly these items."""
    if isinstance(holder, list):
        holder[:] = items.values()
        return
    for name in [name for name in holder if name not in items]:
        del holder[name]
    holder.update(items)


def digest(tensor: torch.Tensor) -> bytes:
    flat = tensor.detach().to_dense().contiguous().reshape(-1).cpu()
    return bytes(_hash(flat.view(torch.uint8).numpy().data if len(flat) else b"").digest())


def digests(models: Iterable[nn.Module]) -> dict[str, bytes]:
    """A digest of every reachable tensor, by a name that can be shown to people."""
    known: dict[int, bytes] = {}
    out = {}
    for number, model in enumerate(models):
        for name, module in own_modules(model).items():
            for path, tensor in tensors_of(module).items():
                if not tensor.is_meta:
                    if id(tensor) not in known:
                        known[id(tensor)] = digest(tensor)
                    out[("the draft model's " if number else "") + name_of(name, path)] = known[id(tensor)]
    return out


def name_of(module: str, path: Path) -> str:
    return ".".join(str(part) for part in (module, *path) if part not in ("", "_parameters", "_buffers"))
