"""Names what an engine turns the checkpoint's weights into while it loads them, so that stamps can say what it computes in."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

__all__ = ["of_sglang", "of_vllm"]

_SGLANG_REQUANTISERS = {"nvfp4_online": "nvfp4", "quark_mxfp4": "mxfp4"}
"""The values of --quantization with which SGLang quantises a checkpoint again, and their formats."""


def _settings(directory: str) -> dict[str, Any]:
    """The checkpoint's own, since the engines write their options into the copies that they hold."""
    path = Path(directory, "config.json")
    config = json.loads(path.read_bytes()) if path.exists() else {}
    return {key: value for part in (config.get("text_config") or {}, config) for key, value in part.items() if value}


def _stored_method(directory: str) -> str:
    settings = _settings(directory)
    if stored := settings.get("quantization_config") or settings.get("compression_config"):
        return str(stored.get("quant_method") or "unnamed")
    return "modelopt" if Path(directory, "hf_quant_config.json").exists() else ""


def _rounding(directory: str, dtype: object) -> str:
    """fp32 holds every bf16 weight exactly, and fp16 does not."""
    settings = _settings(directory)
    stored = settings.get("dtype") or settings.get("torch_dtype")
    return "fp16" if str(dtype) == "torch.float16" and stored != "float16" else ""


def of_vllm(config: Any) -> str:
    """Takes vLLM's ModelConfig. Its quantization_config is not the checkpoint's, but what is to be quantised on top of that."""
    if config.quantization and not _stored_method(config.model):
        return str(config.quantization)
    more = getattr(config, "quantization_config", None)
    specs = [getattr(more, "linear", None), getattr(more, "moe", None), *(getattr(more, "targets", None) or {}).values()]
    if any(isinstance(spec, str) or getattr(spec, "weight", None) is not None for spec in specs):
        return "online"
    return _rounding(config.model, config.dtype)


def of_sglang(config: Any) -> str:
    """Takes SGLang's ModelConfig."""
    method, stored = config.quantization, _stored_method(config.model_path)
    if method in _SGLANG_REQUANTISERS or (method and not stored):
        return str(_SGLANG_REQUANTISERS.get(method, method))
    return "nvfp4" if (method, stored) == ("modelopt_fp4", "fp8") else _rounding(config.model_path, config.dtype)
