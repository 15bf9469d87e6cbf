"""TRL talks to the engines on rank 0, while its other ranks go on to their next collective call."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from ._long_waits import first_rank_may_wait
from ._replacing import Replacement, find
from .pool import Pool
from .ranks import is_first_rank
from .waiting import explained

_BROADCASTERS = ("trl.generation.vllm_generation", "accelerate.data_loader")
"""These modules give rank 0's rollouts to the other ranks."""


@contextmanager
def waiting_for_fleet(pool: Pool | None, awaited: str) -> Iterator[None]:
    """All ranks run a function of TRL in this block, or decorate one with it. Rank 0 may then wait for any time before a barrier, a
    broadcast or the block's end, and logs why."""
    def after_meeting(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        meet()
        return original(*args, **kwargs)

    collectives = [(module, "broadcast_object_list") for module in _BROADCASTERS if module in sys.modules]
    with first_rank_may_wait() as meet, ExitStack() as stack:
        for owner, name in (*collectives, (find("TRL", "accelerate", "Accelerator"), "wait_for_everyone")):
            stack.callback(Replacement("TRL", owner, name, after_meeting).restore)
        if pool and is_first_rank():
            stack.enter_context(explained(pool, awaited))
        yield
