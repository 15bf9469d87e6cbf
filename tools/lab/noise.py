"""Checkpoints that cannot be compressed: what is published of them is as large as they are."""
import json
import os
from pathlib import Path


def checkpoint(folder: Path, size: int) -> Path:
    """One tensor of so many random bytes; the file."""
    head = json.dumps({"w": {"dtype": "BF16", "shape": [size // 2], "data_offsets": [0, size]}}).encode()
    folder.mkdir(exist_ok=True)
    with (folder / "model.safetensors").open("wb") as f:
        f.write(len(head).to_bytes(8, "little") + head)
        for at in range(0, size, 1 << 20):
            f.write(os.urandom(min(1 << 20, size - at)))
    return folder / "model.safetensors"
