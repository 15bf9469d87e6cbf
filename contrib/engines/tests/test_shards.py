#!/usr/bin/env python3
"""A stream's shards give the tensors that safetensors reads from the whole files, and SGLang waits for a rank whose stream is slow.

The files stand in for the daemon here; tests/e2e/streams.py tests that side. `make check-engines` runs this.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from unittest import mock

from served import PATHS, end_on_signals

sys.path[:0] = map(str, PATHS)
import safetensors
import slow_stream
import torch
import zoo
from engines import Sglang, differences, write_distribution
from safetensors.torch import save_file
from zoo_cases import setup

from godwit_engines.trace import shards as _shards
from godwit_engines.base.stream import header_of
from godwit_engines.trace.checkpoint import Checkpoint, bytes_in
from godwit_engines.base.reachable import digest

SAFE_OPEN = safetensors.safe_open


def as_stream(whole: Path, directory: Path) -> Path:
    shutil.copytree(whole, directory)
    for shard in directory.glob("*.safetensors"):
        os.truncate(shard, header_of(shard)[0])
    (directory / ".godwit-stream").touch()
    return directory


def all_of(tensor: torch.Tensor) -> tuple[object, ...]:
    return tensor.dtype, tensor.shape, tensor.stride(), digest(tensor)


def tensors(work: Path) -> None:
    def fetch(path: str, daemon_socket: str) -> int:
        fetched.append(path)
        return os.open(whole, os.O_RDONLY)

    kinds = {**_shards.TORCH_DTYPES, "F4": torch.float4_e2m1fn_x2}
    stored = {name: torch.randint(2 if dtype is torch.bool else 256, (3, 5, 8), dtype=torch.uint8).view(dtype)
              for name, dtype in kinds.items()} | {"scalar": torch.tensor(0.25), "empty": torch.empty(0, 4)}
    (work / "whole").mkdir()
    save_file(stored, whole := work / "whole/model.safetensors", {"format": "pt"})
    stream, fetched = as_stream(whole.parent, work / "stream"), list[str]()
    descriptors = len(os.listdir("/proc/self/fd"))
    _shards.read_shards_from("")
    with mock.patch.object(_shards, "fetch", fetch), SAFE_OPEN(whole, "pt") as stock:
        with safetensors.safe_open(str(stream / whole.name), framework="pt") as shard:
            assert shard.keys() == stock.keys() and not fetched, "listing the names has fetched the shard"
            got = {name: shard.get_tensor(name) for name in stored}
            assert torch.equal(shard.get_slice("I16")[1:], stored["I16"][1:]) and shard.metadata() == stock.metadata()
        assert len(fetched) == 1
        assert all(all_of(got[name]) == all_of(stock.get_tensor(name)) for name in stored), "the tensors do not outlast the shard"
        got["U8"].zero_()
        checkpoint = Checkpoint(str(stream))
        for name, tensor in stored.items():
            assert all_of(checkpoint[name]) == all_of(tensor), f"{name} differs, or a loader's write has reached the shard"
            assert bytes_in(checkpoint, name) == bytes_in(Checkpoint(str(whole.parent)), name), name
        with safetensors.safe_open(str(stream / whole.name), "np") as shard:
            assert (shard.get_tensor("I32") == stored["I32"].numpy()).all()
    del got, checkpoint, stock
    assert len(os.listdir("/proc/self/fd")) == descriptors, "a shard's memory is not freed"


def collecting_loader(work: Path) -> None:
    """Only a loader that keeps its tensors is stopped, although both read more than the memory holds."""
    def tensor() -> torch.Tensor:
        with _shards.Shard(str(stream / whole.name), "pt") as shard:
            return shard.get_tensor("weight")

    (work / "whole").mkdir()
    save_file({"weight": torch.ones(1000)}, whole := work / "whole/model.safetensors")
    stream, kept = as_stream(whole.parent, work / "stream"), []
    with mock.patch.multiple(_shards, fetch=lambda *_: os.open(whole, os.O_RDONLY), host_memory=lambda: 80 * whole.stat().st_size):
        assert all(tensor().sum() == 1000 for _ in range(100))
        with suppress(MemoryError):
            while len(kept) < 100:
                kept.append(tensor())
    assert len(kept) == 20


def slow_rank(work: Path) -> None:
    whole, how = zoo.versions("qwen3", work)[0], setup("--tp-size 2", 2)
    write_distribution(work, "slow-stream", "0", slow_stream.ENTRY_POINTS)
    with Sglang(as_stream(whole, work / "stream"), how, {"socket": f"{work}/absent"},
                env={"PYTHONPATH": str(work), "WHOLE_SHARDS": str(whole)}) as server:
        assert "slow_stream: at SGLang's barrier" in Path(server.log.name).read_text(errors="replace")
        assert not (wrong := differences(server.observe(), Sglang.fresh(whole, how))), wrong[:12]


def main() -> None:
    end_on_signals()
    stories = {story.__name__: story for story in (tensors, collecting_loader, slow_rank)}
    for name in sys.argv[1:] or stories:
        with tempfile.TemporaryDirectory(prefix="gw-shards-") as work:
            stories[name](Path(work))
        print(f"ok: {name}", flush=True)


if __name__ == "__main__":
    main()
