"""Makes one step of the real scheduler last for as long as the file PROBE_LONG_STEP exists.

The process is idle meanwhile, which looks most like a hang. It creates the same name with the suffix `.reached`."""

import functools
import os
import sys
import time
from pathlib import Path


def register():
    if "sglang" in sys.modules:
        from sglang.srt.managers.scheduler import Scheduler
        name, is_wanted = "run_batch", lambda batch: batch.forward_mode.is_decode()
    else:
        from vllm.v1.core.sched.scheduler import Scheduler
        name, is_wanted = "update_from_output", lambda output: output.total_num_scheduled_tokens
    file, step = Path(os.environ["PROBE_LONG_STEP"]), getattr(Scheduler, name)

    @functools.wraps(step)
    def long_step(self, batch, *args, **kwargs):
        while file.exists() and is_wanted(batch):
            file.with_suffix(".reached").touch()
            time.sleep(0.5)
        return step(self, batch, *args, **kwargs)

    setattr(Scheduler, name, long_step)
