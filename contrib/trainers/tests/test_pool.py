#!/usr/bin/env python3
"""AReaL, verl, TRL and vLLM's weight transfer against the pool and two real vLLM islands. Arguments: families of zoo.py.

The frameworks take turns on one run. The replies' versions must advance with their steps. After each turn, both engines must
equal a stock vLLM that has loaded the trainer's own save, in every tensor and log probability.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[2] / name) for name in ("engines", "engines/tests", "python", "trainers")]
os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", TOKENIZERS_PARALLELISM="false", TORCHDYNAMO_DISABLE="1")

import torch
import zoo
from engines import Setup, Vllm, differences
from served import end_on_signals, free_port, until
from turns import Run, areal, areal_controller, trl_async, trl_sync, verl, vllm_transfer
from harness import User

import godwit

SETUP = Setup(("--logprobs-mode", "processed_logprobs"))


class Island(Vllm):
    """A host of `godwit up` with `godwit serve vllm`."""

    def __init__(self, user: User, token: str, host: str, model: Path, setup: Setup = SETUP) -> None:
        user.run("up", "--join", token, "--name", host)
        self.words = [str(user.godwit), "serve", "--name", host, "--gate", f"127.0.0.1:{free_port()}", "vllm",
                      "--served-model-name", str(model), "--weight-transfer-config", '{"backend": "godwit"}']
        super().__init__(model, setup, godwit={}, forked=False,
                         env={"HOME": str(user.home), "GODWIT_PYTHON": sys.executable, "VLLM_SERVER_DEV_MODE": "1"})

    def command(self, checkpoint: Path, setup: Setup, godwit: object) -> list[str]:
        return self.words + Vllm.command(checkpoint, setup, None)[3:]

    def count(self, words: str) -> int:
        return Path(self.log.name).read_text(errors="replace").count(words)

    def stop(self) -> None:
        self.child.terminate()
        self.child.wait()


def start(user: User, stack: ExitStack, model: Path, address: str = "127.0.0.1", *more: str,
          hosts: tuple[str, ...] = ("east", "west"), setup: Setup = SETUP) -> tuple[Run, list[Island]]:
    run = Run(model, f"{address}:{free_port()}", user.home / ".local/state/godwit/trainer/run", user.home)
    said = user.run("up", "--publish", "policy", "--advertise", "127.0.0.1", "--pool", run.address,
                    "--pool-root", user.home, *more)
    godwit.Publisher(**run.publisher).close()
    islands = []
    for host in hosts:
        islands.append(stack.push(Island(user, re.search(r"--join (\S+)", said)[1], host, model, setup)))
        stack.callback(islands[-1].stop)
        run.engines.append(islands[-1].url)
    for island in islands:
        until("the gate", lambda island=island: island.count("serving policy at") or island.child.poll() is not None, 900)
        assert island.child.poll() is None, "the engine ended before it answered"
    return run, islands


def test(family: str) -> None:
    with User() as user, ExitStack() as stack:
        run, islands = start(user, stack, zoo.versions(family, user.home)[0])
        earlier = islands[0].observe()
        for turn in (areal, areal_controller, verl, trl_sync, trl_async, vllm_transfer):
            before = [island.count('"POST /v1/completions') for island in islands]
            saved = run.save(turn(run), user.home / f"saved-{turn.__name__}")
            answered = [island.count('"POST /v1/completions') - count for island, count in zip(islands, before, strict=True)]
            assert all(answered) or turn not in (trl_sync, trl_async), f"an island got no request: {answered}"
            fresh = Vllm.fresh(saved, SETUP)
            assert differences(earlier, fresh), "training changed nothing"
            user.run("wait", "--version", run.newest(), "--fraction", 1, "--timeout", 120, "--run", run.sockets)
            for island in islands:
                assert not (wrong := differences(island.observe(), fresh)), wrong
            earlier = fresh
            print(f"ok: {family}, {turn.__name__}: the islands answered {answered} requests, and hold the trainer's weights as "
                  f"version {run.newest()}", flush=True)


if __name__ == "__main__":
    end_on_signals()
    torch.set_num_threads(1)
    for name in sys.argv[1:] or ("qwen3", "qwen3-moe"):
        test(name)
