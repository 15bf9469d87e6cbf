"""What replaces the model's path in the keys of the engines' own caches, so that a start from any version or directory hits them."""

from __future__ import annotations

import copy
import hashlib
from collections.abc import Iterator, Mapping
from math import prod
from pathlib import Path
from typing import Any

from ..trace.forms import describe
from ..base.reachable import contents, holders, own_modules
from .session import Session

__all__ = ["changed", "code_in", "graph_identity", "size_identity"]


def _digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()


def _traits(model: Any) -> Iterator[object]:
    """What a graph may depend on besides the configuration. Some Python numbers are made of weights, such as KV-cache scales."""
    for name, module in own_modules(model).items():
        yield name, type(module).__name__, type(getattr(module, "quant_method", None)).__name__
        yield [(key, p.dtype, p.shape, p.stride()) for key, p in module.named_parameters(recurse=False)]
        yield [value for holder in holders(module) for key, value in contents(holder).items()
               if isinstance(value, (bool, float)) and not str(key).endswith("_time")]


def code_in(directory: str) -> str:
    """A digest of the files that define the model's graph. The daemon may remove the directory once the engine has opened it."""
    return _digest([(path.name, path.read_bytes()) for name in ("*.py", "*quant*.json")
                    for path in sorted(Path(directory).glob(name))])


def changed(config: Any, **values: Any) -> Any:
    config = copy.copy(config)
    vars(config).update(values)
    return config


def graph_identity(session: Session, code: str) -> str:
    """All workers call it together. `code` is what `code_in` has said before loading."""
    return _digest(session.setup.gather(_digest((code, [list(_traits(model.module)) for model in session.models]))))


def size_identity(checkpoint: Mapping[str, Any]) -> str:
    """For what depends on the sizes of the tensors, and not on their values."""
    return _digest([(name, dtype.itemsize * prod(shape))
                    for name in sorted(checkpoint) for dtype, shape in [describe(checkpoint, name)]])
