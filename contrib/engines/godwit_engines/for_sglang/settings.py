"""What SGLang's settings mean for Godwit. It needs neither SGLang nor torch. `args` are always the fields of its ServerArgs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ..base.hooks import Hook
from ..serve.conversion import rounding, stored_method
from ..serve.kv_stores import refuse_unless_trusted
from . import hooks

__all__ = ["check_kv_store", "conversion", "not_in_place", "not_in_step", "uses"]

_REQUANTISERS = {"nvfp4_online": "nvfp4", "quark_mxfp4": "mxfp4"}
"""The values of --quantization with which SGLang quantises a checkpoint again, and their formats."""


def _flag(row: Hook) -> str:
    return f"--{row.attribute.replace('_', '-')}"


def _unusual(args: dict[str, Any], usual: Mapping[Hook, Any]) -> str:
    return " and ".join(f"{_flag(row)} {row.of(args)}".removesuffix(" True") for row, value in usual.items()
                        if row.read(args, value) != value)


def check_kv_store(args: dict[str, Any], version: str, has_namespaces: bool, trust: Callable[[str], bool] | None = None) -> None:
    """Raises ValueError. `has_namespaces` says whether this release puts a request's `extra_key` into the keys of its stores.

    The engine may be that of another environment, so the settings are compared with what its `version` must have."""
    for row in hooks.STORES + ([] if has_namespaces else hooks.STORES_WITH_NAMESPACES):
        if row.attribute not in args and row.is_expected_in(hooks.TABLE.release_of(version)):
            raise ValueError(f"Godwit cannot check this SGLang's external KV cache, because its settings lack {row.attribute}.")
        if args.get(row.attribute):
            refuse_unless_trusted(f"The store of {_flag(row)}", row.attribute,
                                  "Use --hicache-storage-backend with SGLang 1.0.1 or later", trust)


def uses(args: dict[str, Any]) -> list[str]:
    """Says which of the table's conditional losses matter."""
    used = {hooks.PIPELINE: hooks.STAGES.of(args) > 1, hooks.LORA: hooks.ENABLE_LORA.of(args)}
    return [loss.only_with for loss, is_used in used.items() if is_used]


def not_in_step(args: dict[str, Any]) -> str:
    """Names the settings under which the ranks cannot be stopped at one step, so that the engine cannot follow."""
    return _unusual(args, {hooks.LOCAL_CONTROL: False, **({} if hooks.PIPELINE else {hooks.STAGES: 1})})


def not_in_place(args: dict[str, Any]) -> str:
    """Names the settings under which weights cannot be patched in place, as far as the table has found them."""
    return _unusual(args, {**hooks.USUAL, **({} if hooks.DEVICE.of(args) == "cuda" else {hooks.DEVICE: "cpu"})})


def conversion(config: Any) -> str:
    """Takes SGLang's ModelConfig."""
    method, stored = config.quantization, stored_method(config.model_path)
    if method in _REQUANTISERS or (method and not stored):
        return str(_REQUANTISERS.get(method, method))
    return "nvfp4" if (method, stored) == ("modelopt_fp4", "fp8") else rounding(config.model_path, config.dtype)
