"""Usage: elastic.py DIR BASE STEPS

The second part of the rehearsal: a model learns while Slurm takes a fleet of vLLM islands from none to three and back to none.
They serve two precisions, and one version is evaluated meanwhile. The pool and the scalers have their default settings.
The training loop is a plain GRPO, because TRL sends a whole batch as one request, which only one island can serve.
"""

from __future__ import annotations

import json
import runpy
import shutil
import sys
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import fmean

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

from godwit import Publisher  # These come from the wheel only if they are imported before the tests' modules.
from godwit_trainers.pool import Pool

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[2] / "engines/tests"))
# isort: off
from served import end_on_signals
from hosts import DIRECT, ENVIRONMENT, JSON, POOL
from harness import User, until
from harness.slurm import Slurm
from report import FIRST, LAST, RISE
# isort: on

EXAMPLE = runpy.run_path(str(HERE.parents[1] / "train_with_trl.py"))
URL, PROMPTS, GROUP, PATIENCE_S = f"http://{POOL[0]}:{POOL[1]}", 4, 8, 1800
# vLLM builds its CPU kernel for int4 only for AVX-512. It leaves FP8 to torch, which runs on any processor.
QUANTISED = "int4-g32" if "avx512f" in Path("/proc/cpuinfo").read_text() else "fp8-channel"
CLUSTERS = {"own": ("bf16", 1), "rented": (QUANTISED, 2)}
ENGINE = ("vllm", "--logprobs-mode", "processed_logprobs", "--max-model-len", 64, "--max-num-seqs", 4,
          "--kv-cache-memory-bytes", 256 << 20)


class Training:
    def __init__(self, base: Path, sockets: str) -> None:
        self.model = AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32)
        self.tokenizer = AutoTokenizer.from_pretrained(base)
        self.optimizer = torch.optim.AdamW(self.model.parameters(), lr=1.5e-5, weight_decay=0)
        self.publisher, self.pool = Publisher("elastic", checkpoint=base, daemon=sockets), Pool(URL)
        self.questions = list(EXAMPLE["questions"]())
        self.steps: list[list[dict]] = []

    def ask(self, question: dict, temperature: float = 1, accept: str = "") -> dict:
        """It raises an error if the request fails, and never repeats it."""
        prompt = self.tokenizer(question["prompt"]).input_ids
        body = {"model": "my-model", "prompt": prompt, "max_tokens": 2, "ignore_eos": True, "temperature": temperature, "logprobs": 0,
                "return_token_ids": True}
        headers = JSON | ({"Policy-Version-Accept": accept} if accept else {})
        request = urllib.request.Request(f"{URL}/v1/completions", json.dumps(body).encode(), headers)
        with DIRECT.open(request, timeout=PATIENCE_S) as reply:
            body = json.load(reply)
        choice, = body["choices"]
        return {"tokens": prompt + choice["token_ids"], "logprobs": choice["logprobs"]["token_logprobs"],
                "reward": EXAMPLE["correct"]([choice["text"]], [question["answer"]])[0],
                "versions": [int(body[f"weight_version_{end}"]) for end in ("start", "end")],
                "island": reply.headers["Policy-Island"], "precision": reply.headers["Policy-Precision"]}

    def learn(self, rollouts: list[dict]) -> None:
        """Truncated importance weights make up for the precision that sampled each token."""
        rounding = EXAMPLE["RoundWeights"]()
        rounding.on_step_begin(model=self.model)
        for first in range(0, len(rollouts), GROUP):
            tokens, sampled, rewards = (torch.tensor([r[key] for r in rollouts[first:first + GROUP]])
                                        for key in ("tokens", "logprobs", "reward"))
            if rewards.std() > 0:
                scores = self.model(tokens[:, :-1], logits_to_keep=2).logits.log_softmax(-1).gather(-1, tokens[:, -2:, None])[..., 0]
                weights = (scores.detach() - sampled).exp().clamp(max=2) * ((rewards - rewards.mean()) / rewards.std())[:, None]
                (-(weights * scores).mean() / PROMPTS).backward()
        rounding.on_pre_optimizer_step()
        torch.nn.utils.clip_grad_norm_(self.model.parameters(), 1)
        self.optimizer.step()
        self.optimizer.zero_grad(set_to_none=False)

    def step(self) -> None:
        began, version = time.monotonic(), len(self.steps)
        questions = [question for question in self.questions[version * PROMPTS:][:PROMPTS] for _ in range(GROUP)]
        with ThreadPoolExecutor(len(questions)) as threads:
            rollouts = list(threads.map(self.ask, questions))
        waited = time.monotonic() - began
        assert all(rollout["versions"] == [version, version] for rollout in rollouts), rollouts
        self.learn(rollouts)
        self.pool.wait_served(self.publisher.publish(dict(self.model.named_parameters()), version + 1))
        self.pool.report_step(time.monotonic() - began, waited)
        self.steps.append(rollouts)
        print(f"elastic: step {version + 1} took {time.monotonic() - began:.0f} s, with a reward of "
              f"{fmean(r['reward'] for r in rollouts):.2f} from {dict(Counter(r['island'] for r in rollouts))};",
              "{islands} wanted, because {reason}".format(**demand()))

    def until(self, what: str, condition) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not condition():
            assert time.monotonic() < deadline, f"it did not happen that {what}"
            self.step()

    def islands(self, first_step: int = -1) -> set[str]:
        return {rollout["island"] for step in self.steps[first_step:] for rollout in step}


def demand() -> dict:
    with DIRECT.open(f"{URL}/demand", timeout=60) as reply:
        return json.load(reply)


def evaluate_meanwhile(user: User, training: Training) -> None:
    version = len(training.steps) + 1
    hold, = user.json("hold", "--version", version, "--precision", CLUSTERS["rented"][0])["holds"]
    training.step()

    def evaluate() -> list[dict]:
        return [training.ask(question, 0, f"exact={version}, wait=60s") for question in training.questions[-16:]]

    with ThreadPoolExecutor(1) as thread:
        first = thread.submit(evaluate)
        training.until("the evaluation ended", lambda: first.done() and len(training.steps) >= version + 3)
    replies = first.result()
    assert replies == evaluate(), "the held version has changed"
    assert all((r["island"], r["versions"]) == (hold["island"], [version, version]) for r in replies), replies
    assert hold["island"] not in training.islands(version + 1)
    user.run("health")
    print(f"ok: version {version} scored {fmean(r['reward'] for r in replies):.2f} on {hold['island']}, with the same log "
          f"probabilities when the trainer had reached version {len(training.steps)}")
    user.run("hold", "--release")
    training.until("the held island caught up", lambda: hold["island"] in training.islands())


def rehearse(user: User, slurm: Slurm, base: Path, steps: int) -> None:
    host = user.json("up", "--publish", "my-model", "--pool", POOL[1], "--precisions", ",".join(p for p, _ in CLUSTERS.values()))
    for order, (name, (precision, most)) in enumerate(CLUSTERS.items()):
        slurm.start_scaler(name, "--pool", URL, "--join", host["token"], "--max", most, "--order", order,
                           *[f"--up=--precision {precision}"] * bool(order), "--", *ENGINE)
    until("the scalers want nothing", lambda: all("wanted: 0" in (slurm.directory / f"{name}.log").read_text() for name in CLUSTERS))
    assert not slurm.run("squeue", "-h")
    training = Training(base, host["run"])
    training.until("three islands served", lambda: len(training.islands()) == 3)
    evaluate_meanwhile(user, training)
    training.until("the job ended", lambda: len(training.steps) >= steps)
    training.publisher.close()

    ended = time.monotonic()
    until("Slurm has no job", lambda: not slurm.run("squeue", "-h"), PATIENCE_S)
    assert demand()["islands"] == 0 and not list(slurm.scratch.iterdir())
    print(f"ok: the last island was gone {time.monotonic() - ended:.0f} s after the last step")
    rollouts = [rollout for step in training.steps for rollout in step]
    assert all(r["precision"] == CLUSTERS[r["island"].split("-")[0]][0] for r in rollouts)
    print(f"ok: none of {len(rollouts)} requests failed: {dict(Counter(r['precision'] for r in rollouts))}")
    first = fmean(r["reward"] for step in training.steps[:FIRST] for r in step)
    for precision, _ in CLUSTERS.values():
        last = fmean(r["reward"] for step in training.steps[-LAST:] for r in step if r["precision"] == precision)
        assert last - first >= RISE, (precision, first, last)
        print(f"ok: the reward rose from {first:.2f} to {last:.2f} in {precision}")


def main(logs: Path, base: Path, steps: int) -> None:
    end_on_signals()
    godwit = Path(sys.executable).with_name("godwit")
    with User(godwit) as user:
        user.env.pop("GODWIT_LIBRARY", None)
        with Slurm(logs / "slurm", {name: most for name, (_, most) in CLUSTERS.items()}, user.env | ENVIRONMENT, godwit) as slurm:
            try:
                rehearse(user, slurm, base, steps)
            finally:
                for log in *user.home.rglob("godwitd.log"), *slurm.scratch.rglob("godwitd.log"):
                    shutil.copy(log, logs / f"elastic-{log.parent.name}-daemon.log")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]))
