"""Runs train_with_trl.py unchanged, and reports what it does as lines of JSON on standard output.

    observe.py job WEIGHTS ARGUMENT…    runs the script, and keeps each version's weights in the directory WEIGHTS
    observe.py control OUTPUT STEPS     trains in the same way without Godwit, with a stock vLLM in the trainer's process
"""

from __future__ import annotations

import json
import logging
import os
import runpy
import sys
import threading
import time
from pathlib import Path

import numpy as np
import requests
import torch
import zstandard
from trl import GRPOTrainer
from trl.generation import vllm_generation

EMITTING = threading.Lock()
EXAMPLE = Path(__file__).resolve().parents[2] / "train_with_trl.py"


def stock_engine(*args, **kwargs):
    """On some CPUs vLLM packs its weights and then ignores those that are loaded later. That is turned off, as on the islands."""
    from vllm import LLM

    from godwit_engines.for_vllm.adapter import _plain_gemm

    _plain_gemm()
    return LLM(*args, **kwargs, enforce_eager=True, kv_cache_memory_bytes=256 << 20)


def emit(event: str, **fields: object) -> None:
    with EMITTING:  # Each reply comes on a thread of its own.
        print(json.dumps({"event": event, "time": time.time(), **fields}), file=EVENTS, flush=True)


def time_calls(owner: type, method: str, part: str) -> None:
    plain = getattr(owner, method)

    def timed(*args, **kwargs):
        emit("begin", part=part)
        began = time.monotonic()
        result = plain(*args, **kwargs)
        emit("end", part=part, seconds=time.monotonic() - began)
        return result

    setattr(owner, method, timed)


def report_rewards() -> None:
    plain = GRPOTrainer.log

    def log(self, logs, *args):
        plain(self, logs, *args)
        if (reward := self.state.log_history[-1].get("reward")) is not None:
            emit("step", step=self.state.global_step, reward=reward)

    GRPOTrainer.log = log


def report_replies() -> None:
    """TRL repeats a request that has failed, so the repetitions are counted too."""
    plain = requests.Session.send

    def send(self, request, **kwargs):
        reply = plain(self, request, **kwargs)
        if request.path_url == "/v1/completions":
            emit("reply", status=reply.status_code, repeated=len(reply.raw.retries.history), body=reply.json(),
                 run=reply.headers.get("Policy-Run"), island=reply.headers.get("Policy-Island"))
        return reply

    requests.Session.send = send


def report_step_records() -> None:
    """The hook gives Python's logger each record as it hands that to the trainer's loggers."""
    class Handler(logging.Handler):
        def emit(self, entry: logging.LogRecord) -> None:
            if entry.levelno == logging.INFO:
                emit("record", record=entry.args)
            print(entry.getMessage(), file=sys.stderr, flush=True)

    logging.getLogger("godwit.steps").addHandler(Handler())
    logging.getLogger("godwit.steps").setLevel(logging.INFO)


class Recorder:
    """Keeps what the trainer holds at each transfer, rounded to bf16 by PyTorch. Each file is the XOR with the one before it."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.previous = directory, 0
        directory.mkdir()

    def keep(self, model: torch.nn.Module, version: int) -> Path:
        bits = torch.cat([p.detach().flatten().bfloat16().cpu() for p in model.parameters()]).view(torch.int16).numpy()
        file = self.directory / f"{version:05}.zst"
        file.write_bytes(zstandard.compress(np.bitwise_xor(bits, self.previous).data, 1))
        self.previous = bits
        return file


def job(weights: str, *arguments: str) -> None:
    from godwit import Publisher
    from godwit_trainers.pool import Pool
    from godwit_trainers.trl import WeightTransfer

    time_calls(WeightTransfer, "send_weights", "copying")
    time_calls(Publisher, "wait", "encoding")
    time_calls(Pool, "wait_served", "delivery")
    time_calls(Recorder, "keep", "recording")
    report_replies()
    report_step_records()
    recorder, published = Recorder(Path(weights)), []
    plain_wait, plain_generate = Pool.wait_served, vllm_generation.VLLMGeneration.generate

    def wait_served(self, done):
        published.append(done)
        plain_wait(self, done)

    def generate(self, *args, **kwargs):
        """TRL calls it once after each transfer. The hook replaces the function that makes the transfer."""
        emit("version", **published[-1]._asdict(), weights=str(recorder.keep(self.model, published[-1].version)))
        return plain_generate(self, *args, **kwargs)

    Pool.wait_served, vllm_generation.VLLMGeneration.generate = wait_served, generate
    sys.argv = [str(EXAMPLE), *arguments]
    runpy.run_path(str(EXAMPLE), run_name="__main__")


def control(output: str, steps: str) -> None:
    example = runpy.run_path(str(EXAMPLE))
    time_calls(vllm_generation.VLLMGeneration, "sync_weights", "copying")
    vllm_generation.LLM = stock_engine
    example["make_trainer"](example["MODEL"], output, int(steps), vllm_mode="colocate", vllm_max_model_length=64).train()


if __name__ == "__main__":
    EVENTS = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    report_rewards()
    time_calls(vllm_generation.VLLMGeneration, "generate", "rollouts")
    {"job": job, "control": control}[sys.argv[1]](*sys.argv[2:])
