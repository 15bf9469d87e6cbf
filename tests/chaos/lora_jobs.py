"""Two LoRA jobs train at once, as TRL's hook makes them, and one of them is resumed from an earlier step."""

from __future__ import annotations

import json
import random
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import digests
import numpy as np
from clients import NATIVE, PROMPT, stated_reason, text_of
from evidence import shared_part
from faults import PATIENCE_S, POLICY, POOL_PORT
from harness import Asked, Failed
from trainer import Refused, write_adapter

if TYPE_CHECKING:
    from trainer import Trainer

STEPS, TOKENS = 3, 5


class Job:
    """A job on the daemon's host publishes with the command, and any other through the pool."""

    def __init__(self, trainer: Trainer, name: str, is_local: bool, seed: int) -> None:
        self.trainer, self.name, self.is_local = trainer, name, is_local
        self.rng, self.step, self.starts = np.random.default_rng([seed, is_local]), 0, 0

    def publish(self, directory: object) -> None:
        base, job = self.trainer.record.newest[1], f"{self.name} {self.starts}"
        if self.is_local:
            self.trainer.seed("publish", directory, "--adapter", self.name, "--version", self.step, "--rewind", "--bases", base,
                              job=job)
        self.trainer.call("/v1/load_lora_adapter", lora_name=self.name, adapter_version=self.step, job=job, base_version=base,
                          lora_path=None if self.is_local else str(directory))

    def roll_out(self, selected: str, digest: str) -> None:
        """Whichever island answers, the tokens must be those of this job's last step."""
        kind = self.trainer.fleet.kind
        body: dict[str, Any] = {"model": selected, "prompt": PROMPT, "max_tokens": TOKENS}
        if kind == "sglang":
            body = {"model": POLICY, "lora_path": selected, "input_ids": PROMPT, "sampling_params": {"max_new_tokens": TOKENS}}
        try:
            reply = Asked(POOL_PORT, json.dumps(body).encode(), path=NATIVE[kind], timeout=PATIENCE_S,
                          more_headers={"Policy-Max-Cache-Age": "0"}).reply()
        except ConnectionError as error:
            raise Refused(error) from None
        if (text := text_of(NATIVE[kind], reply)) is None:
            raise Refused(stated_reason(reply))
        right = [[digests.token(model, digest, len(PROMPT) + i) for i in range(TOKENS)]
                 for (run, version), model in self.trainer.record.models.items()
                 if (shared_part(run), version) == self.trainer.record.newest]
        if [*map(int, text.split())] not in right or not reply.headers["policy-adapter"].startswith(f"{self.name}@{self.step}."):
            raise Failed(f"a rollout of {selected} is not from step {self.step} of its job: {reply}")

    def train(self, resumes_after: int | None, is_calm: bool) -> None:
        """Without faults, no call may fail, whatever the other job does."""
        def attempt(_: bool) -> None:
            self.publish(directory)
            for selected in f"{self.name}@{self.step}", self.name:
                self.roll_out(selected, digests.of_adapter(directory))

        for turn in range(STEPS):
            directory = self.trainer.fleet.output / f"{self.name}-{self.starts}" / str(self.step)
            write_adapter(directory, self.rng)
            if is_calm:
                attempt(True)
            else:
                self.trainer.insist(f"step {self.step} of {self.name}", attempt)
            self.step += 1
            if turn == resumes_after:
                self.starts, self.step = self.starts + 1, max(0, self.step - int(self.rng.integers(1, 4)))


class Jobs:
    def __init__(self, trainer: Trainer, seed: int) -> None:
        self.trainer, self.random = trainer, random.Random(f"{seed} lora jobs")
        self.jobs = [Job(trainer, "left.0123abcd", True, seed), Job(trainer, "right.4567cdef", False, seed)]

    def train(self, is_calm: bool = False) -> None:
        """The base stays at its version meanwhile. The threads are in the caller's network."""
        resumed, turn = self.random.choice(self.jobs), self.random.randrange(STEPS - 1)
        with ThreadPoolExecutor(len(self.jobs)) as executor:
            list(executor.map(lambda job: job.train(turn if job is resumed else None, is_calm), self.jobs))
        status = self.trainer.insist("seed status", lambda _: self.trainer.seed("status"))
        listed = {adapter["name"]: adapter["version"] for adapter in status["adapters"]}
        if any(listed.get(job.name) != job.step - 1 for job in self.jobs):
            raise Failed(f"the run lacks the last step of a LoRA job: {listed}")
        print(f"the LoRA jobs have reached {listed}")
