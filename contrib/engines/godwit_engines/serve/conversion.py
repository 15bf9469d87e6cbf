"""Names what an engine turns the checkpoint's weights into while it loads them, so that stamps can say what it computes in."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

__all__ = ["rounding", "stored_method"]


def _settings(directory: str) -> dict[str, Any]:
    """The checkpoint's own, since the engines write their options into the copies that they hold."""
    path = Path(directory, "config.json")
    config = json.loads(path.read_bytes()) if path.exists() else {}
    return {key: value for part in (config.get("text_config") or {}, config) for key, value in part.items() if value}


def stored_method(directory: str) -> str:
    settings = _settings(directory)
    if stored := settings.get("quantization_config") or settings.get("compression_config"):
        return str(stored.get("quant_method") or "unnamed")
    return "modelopt" if Path(directory, "hf_quant_config.json").exists() else ""


def rounding(directory: str, dtype: object) -> str:
    """fp32 holds every bf16 weight exactly, and fp16 does not."""
    settings = _settings(directory)
    stored = settings.get("dtype") or settings.get("torch_dtype")
    return "fp16" if str(dtype) == "torch.float16" and stored != "float16" else ""
