"""An SGLang plugin for test_shards.py. It stands in for the daemon, and gives the last rank its shards late.

A rank fails if it enters SGLang's barrier with a time limit before all ranks have their shards.
"""

from __future__ import annotations

import functools
import os
import time
from pathlib import Path
from typing import Any

import torch

ENTRY_POINTS = {"sglang.srt.plugins": {"slow_stream": "slow_stream:register"}}
DELAY_S = 5


@functools.cache  # A forked process may load its plugins again.
def register() -> None:
    from godwit_engines.trace import shards as _shards

    whole, barrier = Path(os.environ["WHOLE_SHARDS"]), torch.distributed.monitored_barrier
    arrived = Path(os.environ["PROBE_SOCKETS"], "arrived")

    def fetch(path: str, daemon_socket: str) -> int:
        if torch.distributed.get_rank() == torch.distributed.get_world_size() - 1 and not arrived.exists():
            time.sleep(DELAY_S)
            arrived.touch()
        return os.open(whole / Path(path).name, os.O_RDONLY)

    def limited_barrier(*arguments: Any, **options: Any) -> None:
        assert arrived.exists(), "the time limit runs while another rank waits for its stream"
        print("slow_stream: at SGLang's barrier", flush=True)
        barrier(*arguments, **options)

    _shards.fetch, torch.distributed.monitored_barrier = fetch, limited_barrier
