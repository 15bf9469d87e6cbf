"""Lets verl's FSDP2 engine train on CPUs, through verl's own interface for other hardware, and rewards its rollouts."""

from __future__ import annotations

import sys
from types import SimpleNamespace
from typing import Any

import torch
from verl.plugin.platform.platform_cuda import PlatformCUDA
from verl.plugin.platform.platform_manager import set_platform
from verl.utils.tokenizer import continuous_token_wiring


def nothing(*_: object) -> int:
    return 0


class Cpu(PlatformCUDA):
    """Ray still hands out one of its pretended GPUs to each rank."""

    device_name = "cpu"
    device_module = SimpleNamespace(
        is_available=lambda: False, mem_get_info=lambda *_: (1, 1), get_device_name=lambda: "CPU",
        **dict.fromkeys(("empty_cache", "max_memory_allocated", "max_memory_reserved", "memory_allocated", "memory_reserved",
                         "set_device", "synchronize"), nothing))
    set_device = synchronize = empty_cache = set_allocator_settings = nothing

    def current_device(self) -> Any:
        return "cpu"

    def communication_backend_name(self) -> str:
        return "gloo"


set_platform(Cpu())
sys.modules["trl"] = None  # Where verl finds TRL, it imports a class that TRL no longer has.
del continuous_token_wiring._MODEL_TYPE_TO_FAMILY["qwen3"]  # The tiny model's tokenizer lacks Qwen's special tokens.

from verl.workers.engine import EngineRegistry, FSDPEngineWithLMHead  # noqa: E402

EngineRegistry.register("language_model", "fsdp2", "cpu")(FSDPEngineWithLMHead)

# verl asks for "cpu:gloo,cpu:gloo", which PyTorch refuses.
init_process_group = torch.distributed.init_process_group
torch.distributed.init_process_group = lambda backend, **options: init_process_group("gloo", **options)


def compute_score(solution_str: str, **_: object) -> float:
    return len(solution_str) % 3
