"""The stage `ceilings`. Each figure is the best of several runs. Launches and waits include PyTorch's time for a call."""

from __future__ import annotations

from collections.abc import Callable

from stage import Stage, finish

RUNS, LAUNCHES, BYTES, REHEARSAL_BYTES = 5, 2000, 1 << 30, 1 << 20


def run(stage: Stage) -> None:
    device = stage.device()
    import torch

    def seconds(work: Callable[[], object], repeats: int = 1) -> float:
        times = []
        for _ in range(RUNS):
            began = finish(device)
            for _ in range(repeats):
                work()
            times.append((finish(device) - began) / repeats)
        return min(times)

    size = REHEARSAL_BYTES if stage.options.rehearse else BYTES
    pinned = torch.empty(size, dtype=torch.uint8, pin_memory=device.type == "cuda")
    one, other = torch.randint(255, (2, size), dtype=torch.uint8, device=device)
    tiny = one[:1]
    launch_s = seconds(tiny.neg_, LAUNCHES)
    ceilings = {
        "to_device_gb_per_s": size / 1e9 / seconds(lambda: one.copy_(pinned)),
        "to_host_gb_per_s": size / 1e9 / seconds(lambda: pinned.copy_(one)),
        "memory_gb_per_s": 2 * size / 1e9 / seconds(lambda: other.copy_(one), 10),
        "launch_us": 1e6 * launch_s,
        "wait_us": 1e6 * (seconds(lambda: (tiny.neg_(), finish(device)), LAUNCHES) - launch_s),
    }
    stage.report.say(", ".join(f"{name} {value:.1f}" for name, value in ceilings.items()), ceilings=ceilings)
