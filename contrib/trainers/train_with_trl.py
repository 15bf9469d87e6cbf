#!/usr/bin/env python3
"""Trains a model with TRL's GRPO, on rollouts from the islands behind Godwit's pool. Copy it, and put in your own task.

    trainer$  godwit up --publish my-model --advertise HOST --pool 8000
    trainer$  python train_with_trl.py out
    island$   godwit up --join TOKEN-FILE
    island$   VLLM_SERVER_DEV_MODE=1 godwit serve vllm --logprobs-mode processed_logprobs \\
                  --served-model-name HuggingFaceTB/SmolLM2-135M-Instruct

The script waits up to an hour for the first island. After a crash, run the script again: it resumes from its last checkpoint,
and the islands go back to that step. The task is to name the first of three words, which the model learns in minutes on a CPU.

With --lora, give the islands `--enable-lora --max-lora-rank RANK`. Jobs with different output directories then share them.
"""

import argparse
import random
import re
from pathlib import Path
from typing import Any

import torch
from datasets import Dataset
from transformers import TrainerCallback
from transformers.trainer_utils import get_last_checkpoint
from trl import GRPOConfig, GRPOTrainer

from godwit_trainers.pool import default_url
from godwit_trainers.trl import WeightTransfer

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
WORDS = "bell bird book box cat chair coat cow cup dog door duck fish fox goat hat horse key lamp road rope ship stone wall".split()


def questions() -> Dataset:
    lists = [random.Random(seed).sample(WORDS, 3) for seed in range(4000)]
    return Dataset.from_list([{"prompt": f"Words: {' '.join(words)}. First word:", "answer": words[0]} for words in lists])


def correct(completions: list[str], answer: list[str], **_: object) -> list[float]:
    return [float(bool(re.match(rf" {word}\b", text))) for text, word in zip(completions, answer, strict=True)]


class RoundWeights(TrainerCallback):
    """The trainer must compute with the bf16 weights that are served, or it learns from changes that rounding hides from the
    engines. On a GPU `bf16=True` does that. Most CPUs multiply bf16 slowly, so this rounds the weights and leaves them in fp32."""

    def on_step_begin(self, *_: object, model: torch.nn.Module, **__: object) -> None:
        self.masters = {parameter: parameter.data for parameter in model.parameters()}
        for parameter in self.masters:
            parameter.data = parameter.data.bfloat16().float()

    def on_pre_optimizer_step(self, *_: object, **__: object) -> None:
        for parameter, master in self.masters.items():
            parameter.data = master


def make_trainer(model: str, output: str, steps: int, adapter: Any = None, **rollouts: Any) -> GRPOTrainer:
    has_gpu = torch.cuda.is_available()
    config = GRPOConfig(
        output,
        max_steps=steps,
        learning_rate=3e-4 if adapter else 1.5e-5,
        lr_scheduler_type="constant",
        per_device_train_batch_size=32,
        num_generations=8,
        max_completion_length=2,
        save_steps=10,
        save_total_limit=1,
        logging_steps=1,
        use_cpu=not has_gpu,
        bf16=has_gpu,
        gradient_checkpointing=False,
        report_to=[],
        use_vllm=True,
        **rollouts,
    )
    return GRPOTrainer(model, correct, config, questions(), callbacks=[] if has_gpu else [RoundWeights()], peft_config=adapter)


def lora(rank: int) -> Any:
    from peft import LoraConfig  # Only this option needs PEFT.

    return LoraConfig(r=rank, lora_alpha=2 * rank, target_modules="all-linear", task_type="CAUSAL_LM")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("output", help="the directory for checkpoints")
    parser.add_argument("--model", default=MODEL, help="a name on the Hugging Face Hub, or a directory")
    parser.add_argument("--pool", default=default_url({}) or "http://127.0.0.1:8000", help="by default that of GODWIT_CLUSTER")
    parser.add_argument("--steps", type=int, default=30)
    parser.add_argument("--lora", type=int, metavar="RANK", help="train a LoRA adapter of this rank instead of all weights")
    options = parser.parse_args()

    rollouts = {"vllm_mode": "server", "vllm_server_base_url": options.pool, "vllm_server_timeout": 3600}
    adapter, run = lora(options.lora) if options.lora else None, Path(options.output).resolve().name[:64]
    transfer = WeightTransfer(run, checkpoint=options.model, pool=options.pool, step=lambda: trainer.state.global_step)
    with transfer.replacing_nccl():
        trainer = make_trainer(options.model, options.output, options.steps, adapter, **rollouts)
    trainer.train(get_last_checkpoint(options.output))


if __name__ == "__main__":
    main()
