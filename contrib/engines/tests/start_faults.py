"""An engine plugin for test_unwatched.py. The file that START_FAULT names has a stage of the start and a way to die there.

The fault stays in every start. Each stage that a start reaches is named in the engine's log.
"""

from __future__ import annotations

import functools
import os
import pkgutil
from pathlib import Path

ENTRY_POINTS = {group: {"start_faults": "start_faults:register"} for group in ("vllm.general_plugins", "sglang.srt.plugins")}
STAGES = {"load": "trace.recorder.Recorder.source", "warm-up": "trace.origins.Watch._note", "probing": "plan.probing.Prober.__init__",
          "self-test": "verify.selftest.SelfTest.loader", "declaration": "follow.session.declare",
          "pools": "follow.session.spare_pools", "cache-keys": "follow.cache_keys._traits"}


@functools.cache
def reach(stage):
    print(f"start_faults: reached {stage}", flush=True)
    planted, _, way = Path(os.environ["START_FAULT"]).read_text().partition(" ")
    if planted == stage and way == "abort":
        os.abort()
    if planted == stage:
        raise RuntimeError(f"a fault was planted in the {stage}")


def plant(stage, owner, name):
    original = getattr(owner, name)
    setattr(owner, name, lambda *args, **kwargs: reach(stage) or original(*args, **kwargs))


@functools.cache  # A forked process may load its plugins again.
def register():
    for stage, place in STAGES.items():
        owner, _, name = place.rpartition(".")
        plant(stage, pkgutil.resolve_name(f"godwit_engines.{owner}"), name)
