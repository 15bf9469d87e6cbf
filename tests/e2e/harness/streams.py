"""Lets a mock engine start from a stream, through the plugin's own client."""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from pathlib import Path

from .plugin_modules import plugin_module


def whole_checkpoint(directory: Path, daemon_socket: str) -> Path:
    """Returns a directory with whole shards, which lie in memory. While the file ~/slow-load exists, the load stops half way."""
    if not (directory / ".godwit-stream").exists():
        wait_half_way()
        return directory
    fetch = plugin_module("base.stream").fetch
    whole, shards = Path(tempfile.mkdtemp(prefix="whole-", dir=Path.home())), sorted(directory.glob("*.safetensors"))
    for small in set(directory.glob("[!.]*")) - set(shards):
        shutil.copyfile(small, whole / small.name)
    for number, shard in enumerate(shards):
        if number == len(shards) // 2:
            wait_half_way()
        (whole / shard.name).symlink_to(f"/proc/{os.getpid()}/fd/{fetch(str(shard), daemon_socket)}")
        print(f"mock: loaded {shard.name}", flush=True)
    return whole


def wait_half_way() -> None:
    if (order := Path.home() / "slow-load").exists():
        print("mock: half way", flush=True)
    while order.exists():
        time.sleep(0.05)
