#!/usr/bin/env python3
"""Measures the processor time that vLLM and SGLang take to record and declare the layout of 61 layers of 384 tiny experts.

`make bench-engines` runs it, and tests/bench/README describes the method.
"""

from __future__ import annotations

import argparse
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import Any

import load_timer
import zoo
from bench_moe import write_checkpoint
from engines import ENGINES, Engine, write_distribution
from served import end_on_signals, island
from test_zoo import route_of, wait_until_settled

LAYERS, EXPERTS, AIM = 61, 384, 1.5
CONFIG = zoo.QWEN3_MOE | {"hidden_size": 64, "num_attention_heads": 2, "moe_intermediate_size": 32}


def with_timer(kind: type[Engine]) -> type[Engine]:
    class Timed(kind):  # type: ignore[misc,valid-type]
        def start(self, argv: list[str], env: dict[str, str]) -> Any:
            write_distribution(self.directory, "load-timer", "0", load_timer.ENTRY_POINTS)
            return super().start(argv, env)

    return Timed


def measure(kind: type[Engine], checkpoint: Path) -> tuple[float, dict[str, float]]:
    """Returns the processor seconds of a stock engine's load, and those of each phase with Godwit."""
    with kind(checkpoint) as server:
        stock = load_timer.seconds_in(Path(server.log.name).read_text(errors="replace"), "load")
    with island(checkpoint) as (fleet, current, socket), kind(current, godwit={"socket": str(socket)}) as server:
        status = wait_until_settled(fleet.islands[0], server, 0)
        assert route_of(status) == "in place", f"the daemon has not verified every tensor in place: {status['engines']}"
        log = Path(server.log.name).read_text(errors="replace")
    return stock, {phase: load_timer.seconds_in(log, phase) for phase in ("load", "declare", "attach")}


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
        checkpoint = write_checkpoint(Path(work) / "model", config, tensors)
        for name in [options.engine] if options.engine else ENGINES:
            stock, phases = measure(with_timer(ENGINES[name]), checkpoint)
            total = sum(phases.values())
            print(f"RESULT engine.attach.{name}.{options.experts} {total:.1f} s ratio={total / stock:.2f} aim={AIM} stock={stock:.1f}",
                  *(f"{phase}={seconds:.1f}" for phase, seconds in phases.items()),
                  f"tensors={len(tensors)} {name}={version(name)}", flush=True)


if __name__ == "__main__":
    main()
