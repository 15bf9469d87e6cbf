#!/usr/bin/env python3
"""Trains a public model for a few AdamW steps: `real_steps.py DIR` writes the bf16 checkpoints DIR/v0, DIR/v1 and so on.

The model is downloaded from Hugging Face unless it is in the local cache. The training text is the project's licence.
"""

from __future__ import annotations

import copy
import sys
from pathlib import Path

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
STEPS, LEARNING_RATE = 3, 1e-6
BATCH, LENGTH = 2, 64
TEXT = Path(__file__).resolve().parents[3] / "LICENSE"


def checkpoints(directory: Path) -> list[Path]:
    return [directory / f"v{step}" for step in range(STEPS + 1)]


def train(directory: Path) -> None:
    """The optimizer updates fp32 master weights, and each checkpoint is their rounding to bf16, as in an RL trainer."""
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer

    torch.manual_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    model = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32).train()
    tokens = tokenizer(" ".join(TEXT.read_text().split()), return_tensors="pt").input_ids[0]
    batches = tokens[:STEPS * BATCH * LENGTH].view(STEPS, BATCH, LENGTH)
    optimizer = torch.optim.AdamW(model.parameters(), lr=LEARNING_RATE, weight_decay=0.0)
    for step, path in enumerate(checkpoints(directory)):
        if step:
            loss = model(batches[step - 1], labels=batches[step - 1]).loss
            loss.backward()
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
            optimizer.zero_grad()
            print(f"step {step}: the loss is {loss.item():.3f}", flush=True)
        copy.deepcopy(model).to(torch.bfloat16).save_pretrained(path)
        tokenizer.save_pretrained(path)


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        print(__doc__, file=sys.stderr)
        sys.exit(2)
    train(Path(sys.argv[1]))
