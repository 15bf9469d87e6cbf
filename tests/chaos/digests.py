"""What the engine's tokens are made of. The engine and the judge of its replies both use this."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import xxhash

START_UP_FILES = ("config.json", "chat_template.jinja", "config.draft.json")
ADAPTER_FILE = "adapter_model.safetensors"


def of_weights(tensors: Mapping[str, Any]) -> str:
    return "".join(xxhash.xxh3_64_hexdigest(tensors[name]) for name in sorted(tensors))


def of_start_up_files(directory: Path) -> str:
    files = [directory / name for name in START_UP_FILES]
    return xxhash.xxh3_64_hexdigest(b"".join(file.read_bytes() for file in files if file.exists()))


def of_adapter(directory: Path) -> str:
    return xxhash.xxh3_64_hexdigest((directory / ADAPTER_FILE).read_bytes())


def token(model: str, adapter: str, position: int) -> int:
    """`model` is the digest of the weights followed by that of the start-up files. With a kept cache, the same digest of the
    model that has computed that cache follows. The position counts the prompt."""
    return xxhash.xxh3_64_intdigest(f"{model} {adapter} {position}".encode()) % 2**31


def repetition(prompt):
    """Base64 of a 32-bit number for each character, which is how SGLang sends routed experts."""
    return base64.b64encode(prompt.encode("utf-32-le")).decode()
