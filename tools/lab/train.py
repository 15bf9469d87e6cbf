"""train.py OUT: small real training runs, as fp32 checkpoints OUT/RUN/STEP for study.py. PyTorch on one core, some minutes.

A Llama of 1.8 M parameters is pre-trained on the bytes of Python's standard library. Every run starts from that model with a
fresh optimiser. Reinforcement learning is on-policy GRPO: groups of sampled continuations, rewarded for their share of vowels.
"""
from __future__ import annotations

import copy
import json
import sys
import sysconfig
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import torch
from safetensors.torch import save_file
from torch import Tensor
from transformers import LlamaConfig, LlamaForCausalLM

PRETRAINING_STEPS, STEPS, KEPT = 300, 32, 9
PROMPTS, GROUP, PROMPT, ANSWER = 4, 4, 4, 12
Model = LlamaForCausalLM


def corpus(pattern: str) -> Tensor:
    files = sorted(Path(sysconfig.get_path("stdlib")).glob(pattern))
    return torch.frombuffer(bytearray(b" ".join(b"".join(f.read_bytes() for f in files).split())), dtype=torch.uint8)


CODE, PROSE = corpus("*.py"), corpus("pydoc_data/topics.py")


def windows(text: Tensor, count: int, length: int) -> Tensor:
    return text[torch.randint(len(text) - length, (count, 1)) + torch.arange(length)].long()


def imitate(model: Model, tokens: Tensor) -> float:
    loss = model(tokens, labels=tokens).loss
    loss.backward()
    return float(loss.item())


def pretraining(model: Model) -> float:
    return imitate(model, windows(CODE, 12, 32))


def sft(model: Model) -> float:
    return imitate(model, windows(PROSE, 8, 32))


@torch.no_grad()
def sample(model: Model, prompts: Tensor) -> Tensor:
    tokens, cache = [prompts], None
    for _ in range(ANSWER):
        out = model(tokens[-1], past_key_values=cache, use_cache=True)
        tokens.append(torch.multinomial(out.logits[:, -1].softmax(-1), 1))
        cache = out.past_key_values
    return torch.cat(tokens, 1)


def grpo(model: Model) -> float:
    """With one update for each batch the ratio is 1, and nothing is clipped."""
    tokens = sample(model, windows(CODE, PROMPTS, PROMPT).repeat_interleave(GROUP, 0))
    answers = tokens[:, PROMPT:]
    reward = torch.isin(answers, torch.tensor(list(b"aeiou"))).float().mean(1).view(PROMPTS, GROUP)
    advantage = (reward - reward.mean(1, keepdim=True)) / (reward.std(1, keepdim=True) + 1e-6)
    likelihood = model(tokens[:, :-1]).logits[:, PROMPT - 1:].log_softmax(-1).gather(2, answers[..., None])
    (-advantage.view(-1, 1, 1) * likelihood).mean().backward()
    return float(reward.mean())


class Muon(torch.optim.Optimizer):
    """Jordan et al. 2024, scaled to AdamW's RMS (arXiv 2502.16982). PyTorch's own iterates in bf16, which few CPUs do fast."""

    @torch.no_grad()
    def step(self, closure: None = None) -> None:
        (group,) = self.param_groups
        for p in group["params"]:
            momentum = self.state[p].setdefault("momentum", torch.zeros_like(p)).lerp_(p.grad, 0.05)
            x, tall = p.grad.lerp(momentum, 0.95), p.shape[0] > p.shape[1]
            x = (x.T if tall else x) / (x.norm() + 1e-7)
            for _ in range(5):
                a = x @ x.T
                x = 3.4445 * x + (2.0315 * a @ a - 4.775 * a) @ x
            p.sub_(x.T if tall else x, alpha=group["lr"] * 0.2 * max(p.shape) ** 0.5)


class Run(NamedTuple):
    task: Callable[[Model], float]  # leaves gradients; returns reward or loss
    optimiser: str
    rate: float
    warm_up: int = 1
    rounded: bool = False  # the masters start from a bf16 checkpoint
    kept: int = KEPT


RUNS = {
    "rl-adamw-1e-7": Run(grpo, "adamw", 1e-7),
    "rl-adamw-1e-6": Run(grpo, "adamw", 1e-6, kept=STEPS + 1),
    "rl-adamw-1e-6-warm-up": Run(grpo, "adamw", 1e-6, warm_up=20, kept=STEPS + 1),
    "rl-adamw-1e-6-from-bf16": Run(grpo, "adamw", 1e-6, rounded=True, kept=STEPS + 1),
    "rl-adamw-1e-5": Run(grpo, "adamw", 1e-5),
    "rl-muon-1e-6": Run(grpo, "muon", 1e-6),
    "rl-sgd-1e-3": Run(grpo, "sgd", 1e-3),
    "sft-adamw-2e-5": Run(sft, "adamw", 2e-5),
    "pretrain-adamw-3e-4": Run(pretraining, "adamw", 3e-4),
    "pretrain-adamw-3e-3": Run(pretraining, "adamw", 3e-3, warm_up=20),
}


def optimisers(model: Model, run: Run) -> list[torch.optim.Optimizer]:
    if run.optimiser == "sgd":
        return [torch.optim.SGD(model.parameters(), run.rate)]
    rest = dict(model.named_parameters())
    matrices = [rest.pop(name) for name in list(rest) if run.optimiser == "muon" and "_proj" in name]
    return [torch.optim.AdamW(rest.values(), run.rate, fused=True), *([Muon(matrices, {"lr": run.rate})] if matrices else [])]


def save(model: Model, folder: Path) -> None:
    model.config.save_pretrained(folder)
    save_file(model.state_dict(), folder / "model.safetensors", {"format": "pt"})


def train(model: Model, run: Run, steps: int, folder: Path) -> list[float]:
    torch.manual_seed(1)
    parts, scores = optimisers(model, run), []
    if run.kept > steps:
        save(model, folder / "000")
    for step in range(1, steps + 1):
        model.zero_grad()
        scores.append(run.task(model))
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1)
        for part in parts:
            part.param_groups[0]["lr"] = run.rate * min(1, step / run.warm_up)
            part.step()
        if step > steps - run.kept:
            save(model, folder / f"{step:03}")
    print(f"{folder.name}: {sum(scores[:8]) / 8:.3f} to {sum(scores[-8:]) / 8:.3f}; {time.process_time():.0f} s so far", flush=True)
    return scores


def main(out: Path) -> None:
    torch.set_num_threads(1)
    torch.manual_seed(0)
    base = Model(LlamaConfig(vocab_size=256, hidden_size=256, intermediate_size=768, num_hidden_layers=2, num_attention_heads=4,
                             architectures=["LlamaForCausalLM"], dtype="float32"))
    train(base, Run(pretraining, "adamw", 1e-3, warm_up=20, kept=1), PRETRAINING_STEPS, out / "base")
    scores = {}
    for name, run in RUNS.items():
        model = copy.deepcopy(base)
        if run.rounded:
            model.load_state_dict({key: value.bfloat16() for key, value in base.state_dict().items()})
        scores[name] = train(model, run, STEPS, out / name)
    (out / "runs.json").write_text(json.dumps(scores))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
