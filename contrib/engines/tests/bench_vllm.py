#!/usr/bin/env python3
"""What a commit costs running requests of vLLM on a CPU: the time from the last token before it to the first one after it, beside
the same engine's step without one, and its pause where all weights are copied into the live ones. `make bench-engines` runs it.
LAYERS=N sets the model's size, COMMITS=N how many of each kind."""

from __future__ import annotations

import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
TOP = HERE.parents[2]
sys.path[:0] = [str(HERE), str(HERE.parent), str(TOP / "contrib/python"), str(TOP / "tests/e2e")]
from harness import BUILD, Host, godwit, standalone_host

os.environ["GODWIT_LIBRARY"] = str(next(BUILD.glob(".libs/libgodwit.so.0")))
import small  # noqa: E402
from serve_vllm import Engine  # noqa: E402

LAYERS, COMMITS, SHARE, EVERY = int(os.environ.get("LAYERS", "16")), int(os.environ.get("COMMITS", "5")), 0.0025, 16


class Run:
    """One long batch of requests, and what happened between which of its tokens."""

    def __init__(self, engine: Engine, host: Host, patches: list[Path]) -> None:
        self.engine, self.host, self.patches, self.version = engine, host, patches, 0
        self.bytes = 0

    def copied(self) -> None:
        control = self.engine.control
        control.pause()
        self.bytes = self.engine.llm.collective_rpc("copy")[0]
        control.version(self.version)
        control.resume()

    def gaps(self) -> dict[str, list[float]]:
        """Milliseconds between two tokens of a request, by what lay between them."""
        out: dict[str, list[float]] = {"step": [], "patched": [], "copied": [], "stopped": []}
        last: dict[str, float] = {}
        between = dict.fromkeys(self.engine.start(small.prompts(4), 500), "start")
        asking, steps, happened = None, 0, ""
        while min(len(out["patched"]), len(out["copied"])) < COMMITS * len(between):
            answers = self.engine.llm.llm_engine.step()
            now, steps = time.monotonic(), steps + 1
            for request in (a.request_id for a in answers):
                if between[request] in out:
                    out[between[request]].append((now - last[request]) * 1e3)
                last[request], between[request] = now, "step"
            if (turn := self.engine.follower.poll()) is not None and turn.changed:
                self.version, happened = turn.version, "patched"
                out["stopped"].append(turn.stopped_ms)
            elif asking is not None and asking.poll() is None:
                happened = "staging"  # the daemon takes a part of the cores
            elif steps % EVERY == 0:
                asking = self.host.apply_in_background(self.patches[self.version % 2], self.version, self.version + 1)
                happened = "staging"
            elif steps % EVERY == EVERY - 3:  # of weights that no patch changes before they are copied back
                self.engine.llm.collective_rpc("image")
                happened = "image"
            elif happened == "image":
                self.copied()
                happened = "copied"
            else:
                happened = "step"
            if happened != "step":
                between = dict.fromkeys(between, happened)
        if asking is not None:
            assert asking.wait(60) == 0
        self.engine.llm.llm_engine.abort_request(list(between))
        return out


def main() -> None:
    import vllm

    with tempfile.TemporaryDirectory(prefix="gw-bench-") as at:
        work = Path(at)
        first = small.dense(work / "v0", hidden=1024, heads=32, kv_heads=8, inner=4096, layers=LAYERS)
        second = small.following(first, work / "v1", 1, SHARE)
        patches = [work / "forth", work / "back"]
        godwit("diff", first, second, "-o", patches[0])
        godwit("diff", second, first, "-o", patches[1])
        with standalone_host(first) as host:
            engine = Engine(str(first), 1, str(host.sockets / "godwitd.sock"), "workers.Copying")
            run = Run(engine, host, patches)
            for figure, recompute in (("engine.pause", False), ("engine.pause_recomputed", True)):
                engine.control.recompute = recompute
                gaps = {k: statistics.median(v) for k, v in run.gaps().items()}
                print(f"RESULT {figure} {gaps['patched']:.1f} ms decode_step={gaps['step']:.1f} "
                      f"over={gaps['patched'] - gaps['step']:.1f} full_copy={gaps['copied']:.1f} stopped={gaps['stopped']:.1f} "
                      f"commits={COMMITS} places={host.engine_status()['last_records']} "
                      f"model_mb={run.bytes / 1e6:.0f} vllm={vllm.__version__}", flush=True)


if __name__ == "__main__":
    main()
