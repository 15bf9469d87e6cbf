#!/usr/bin/env python3
"""Measures the processor time that vLLM and SGLang take to record and declare the layout of 61 layers of 384 tiny experts, and
that the plugin takes in the pause of each step.

`ratio` compares loading, declaring and attaching with the same load without Godwit. The step changes every tensor in place, and
is the median of three. `make bench-engines` runs this.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import Any

import load_timer
import torch
import zoo
from bench_moe import write_checkpoint
from engines import ENGINES, Engine, write_distribution
from served import end_on_signals, island
from test_zoo import route_of, wait_until_settled

LAYERS, EXPERTS, STEPS = 61, 384, 3
CONFIG = zoo.QWEN3_MOE | {"hidden_size": 64, "num_attention_heads": 2, "moe_intermediate_size": 32}


def with_timer(kind: type[Engine]) -> type[Engine]:
    class Timed(kind):  # type: ignore[misc,valid-type]
        def start(self, argv: list[str], env: dict[str, str]) -> Any:
            write_distribution(self.directory, "load-timer", "0", load_timer.ENTRY_POINTS)
            return super().start(argv, env)

    return Timed


def measure(kind: type[Engine], checkpoints: list[Path]) -> tuple[float, dict[str, float], float, float]:
    """Returns the processor seconds of a stock engine's load, those of each phase with Godwit, those of the plugin in a
    step, and the seconds of that step's pause."""
    with kind(checkpoints[0]) as server:
        stock = load_timer.seconds_in(Path(server.log.name).read_text(errors="replace"), "load")
    with island(checkpoints[0]) as (fleet, current, socket), kind(current, godwit={"socket": str(socket)}) as server:
        status = wait_until_settled(fleet.islands[0], server, 0)
        assert route_of(status) == "in place", f"the daemon has not verified every tensor in place: {status['engines']}"
        log, pauses = Path(server.log.name).read_text(errors="replace"), []
        for number in range(1, STEPS + 1):
            server.generate()  # A forward pass leaves the attributes behind that the plugin has to look at.
            fleet.publish(checkpoints[number % 2])
            pauses.append(wait_until_settled(fleet.islands[0], server, number)["health"][0]["last_pause_ms"] / 1e3)
        updates = load_timer.calls_in(Path(server.log.name).read_text(errors="replace"), "update")[-STEPS:]
    phases = {phase: load_timer.seconds_in(log, phase) for phase in ("load", "declare", "attach")}
    return stock, phases, statistics.median(updates), statistics.median(pauses)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=list(ENGINES), help="measure only this engine")
    parser.add_argument("--layers", type=int, default=LAYERS)
    parser.add_argument("--experts", type=int, default=EXPERTS, help="in each layer")
    options = parser.parse_args()
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-bench-") as work:
        config = CONFIG | {"num_hidden_layers": options.layers, "num_experts": options.experts}
        tensors = zoo.first_version(config)
        checkpoints = [write_checkpoint(Path(work) / "v0", config, tensors)]
        for tensor in tensors.values():
            tensor.view(torch.uint8).view(-1)[0] ^= 1
        checkpoints.append(write_checkpoint(Path(work) / "v1", config, tensors))
        for name in [options.engine] if options.engine else ENGINES:
            stock, phases, update, pause = measure(with_timer(ENGINES[name]), checkpoints)
            total = sum(phases.values())
            print(f"RESULT engine.attach.{name}.{options.experts} {total:.1f} s ratio={total / stock:.2f} stock={stock:.1f}",
                  *(f"{phase}={seconds:.1f}" for phase, seconds in phases.items()),
                  f"tensors={len(tensors)} {name}={version(name)}", flush=True)
            print(f"RESULT engine.step.{name}.{options.experts} {update * 1e3:.2f} ms of_stock={update / stock:.5f}",
                  f"pause={pause * 1e3:.1f} tensors={len(tensors)} {name}={version(name)}", flush=True)


if __name__ == "__main__":
    main()
