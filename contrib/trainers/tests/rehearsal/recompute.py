"""Usage: recompute.py DIR

Recomputes the log probabilities of the replies in DIR/record.json with a stock vLLM, from the weights that the trainer held.
Each sample is scored under its stamped version and under that version's neighbours. The errors go to DIR/errors.json.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from pathlib import Path

import numpy as np
import torch
import zstandard
from observe import stock_engine
from transformers import AutoModelForCausalLM
from vllm import LLM, SamplingParams

SAMPLE = 6
"""Different rollouts for each version."""


def samples(record: dict) -> dict[tuple[str, int], list[tuple[list[int], list[float]]]]:
    """Returns tokens and the log probabilities of their last ones, by run and version. A reply may span two versions."""
    found: dict[tuple[str, int], dict] = defaultdict(dict)
    for reply in (event for events in record["jobs"] for event in events if event["event"] == "reply"):
        body = reply["body"]
        assert body["weight_version_start"] == body["weight_version_end"], "the trainer's rollouts span an update"
        for choice in body["choices"]:
            tokens = (*choice["prompt_token_ids"], *choice["token_ids"])
            found[reply["run"], int(body["weight_version_end"])][tokens] = choice["logprobs"]["token_logprobs"]
    # Unlikely tokens differ most from one version to the next.
    return {key: [(list(tokens), scores) for tokens, scores in sorted(all_of.items(), key=lambda item: sum(item[1]))[:SAMPLE]]
            for key, all_of in found.items()}


def errors(llm: LLM, sample: list[tuple[list[int], list[float]]]) -> list[float]:
    outputs = llm.generate([{"prompt_token_ids": tokens} for tokens, _ in sample], SamplingParams(max_tokens=1, prompt_logprobs=0),
                           use_tqdm=False)
    return [abs(output.prompt_logprobs[at][tokens[at]].logprob - scores[at])
            for output, (tokens, scores) in zip(outputs, sample) for at in range(-len(scores), 0)]


def main(directory: Path) -> None:
    record = json.loads((directory / "record.json").read_text())
    shapes = {name: p.shape for name, p in AutoModelForCausalLM.from_pretrained(record["model"]).named_parameters()}
    llm = stock_engine(record["model"], max_model_len=64, enable_prefix_caching=False)
    by_version, results = samples(record), defaultdict(dict)
    for events in record["jobs"]:
        bits = 0
        for version in (event for event in events if event["event"] == "version"):
            bits ^= np.frombuffer(zstandard.decompress(Path(version["weights"]).read_bytes()), np.int16)
            parts = torch.from_numpy(bits).view(torch.bfloat16).split([shape.numel() for shape in shapes.values()])
            weights = [(name, part.view(shape)) for (name, shape), part in zip(shapes.items(), parts)]
            llm.apply_model(lambda model, weights=weights: model.load_weights(weights))
            for name, offset in (("stamped", 0), ("previous", 1), ("next", -1)):
                if (key := (version["run"], version["version"] + offset)) in by_version:
                    results[key][name] = errors(llm, by_version[key])
    (directory / "errors.json").write_text(json.dumps([{"run": run, "version": version, **results[run, version]}
                                                       for run, version in by_version]))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
