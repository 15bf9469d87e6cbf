#!/usr/bin/env python3
"""verl's client gets routed experts, with and without an image, through the pool from a real vLLM island.

The model is a tiny Qwen3.5, which is a mixture of experts with a vision tower. verl's own processor makes the prompts. The
reference is a direct call of the engine's chat route, where vLLM makes the prompt.
"""

from __future__ import annotations

import asyncio
import base64
import io
import random
from contextlib import ExitStack
from typing import Any
from unittest import TestCase, mock

# isort: off
from test_pool import Island, start
import hydra
import numpy as np
import zoo
from engines import Setup
from PIL import Image
from served import end_on_signals
from turns import TOKENS, LocalRay
from harness import User
from verl.experimental.agent_loop.agent_loop import AgentLoopMetrics, AgentLoopOutput
from verl.utils import hf_processor
from verl.utils.import_utils import import_external_libs
from verl.workers.rollout.llm_server import FullyAsyncLLMServerClient, LLMServerManager

# isort: on

SETUP = Setup(("--enable-return-routed-experts", "--enable-prefix-caching", "--enable-scale-out"), stand_ins=("routed_experts",))


def ask_directly(island: Island, image: Any) -> tuple[list[int], list[int], list[float], np.ndarray]:
    content: list[Any] = [{"type": "text", "text": "t5 t6"}]
    if image:
        image.save(file := io.BytesIO(), "BMP")
        url = f"data:image/bmp;base64,{base64.b64encode(file.getvalue()).decode()}"
        content.insert(0, {"type": "image_url", "image_url": {"url": url}})
    reply = island.ask("/v1/chat/completions", messages=[{"role": "user", "content": content}], temperature=0, max_tokens=TOKENS,
                       ignore_eos=True, logprobs=True, return_token_ids=True)
    choice = reply["choices"][0]
    return (reply["prompt_token_ids"], choice["token_ids"], [row["logprob"] for row in choice["logprobs"]["content"]],
            np.load(io.BytesIO(base64.b64decode(choice["routed_experts"]))))


def check(client: Any, island: Island, processor: Any) -> None:
    def generate(prompt: list[int], images: Any) -> Any:
        return asyncio.run(client.generate("id", prompt_ids=prompt, image_data=images, sampling_params={
            "temperature": 0, "top_p": 1.0, "top_k": -1, "repetition_penalty": 1.0, "logprobs": True}))

    seen = []
    for seed in None, 1, 2:
        image = seed and Image.frombytes("RGB", (96, 64), random.Random(seed).randbytes(96 * 64 * 3))
        prompt, tokens, scores, experts = ask_directly(island, image)
        if image:  # verl's prompts have a token for each patch.
            patches = int(processor.image_processor(images=[image])["image_grid_thw"][0].prod()) // 4
            assert prompt.count(processor.image_token_id) == patches > 1
        reply = generate(prompt, image and [image])
        assert (reply.token_ids, reply.log_probs) == (tokens, scores) and np.array_equal(reply.routed_experts, experts), reply
        sample = AgentLoopOutput(prompt_ids=prompt, response_ids=tokens, response_mask=[1] * TOKENS, metrics=AgentLoopMetrics(),
                                 routed_experts=reply.routed_experts, extra_fields={}).as_dict()["routed_experts"]
        assert len(sample) == len(prompt) + TOKENS and np.array_equal(sample[:-1], experts) and experts.any()
        seen.append(scores)
    assert seen[1] != seen[2], "the image has no effect"
    with TestCase().assertRaisesRegex(RuntimeError, "same settings for the image processor"):
        generate(prompt, [image.resize((128, 128))])


def test() -> None:
    with User() as user, ExitStack() as stack:
        model = zoo.versions("qwen3.5", user.home)[0]
        run, (island,) = start(user, stack, model, hosts=("east",), setup=SETUP)
        import_external_libs("godwit_trainers.verl")
        with hydra.initialize_config_module("verl.trainer.config", version_base=None):
            config = hydra.compose("ppo_trainer", [
                "trainer.v1.trainer_mode=separate_async", "actor_rollout_ref.hybrid_engine=False",
                f"actor_rollout_ref.model.path={model}",
                f"+actor_rollout_ref.rollout.checkpoint_engine.engine_kwargs.godwit.pool={run.url}",
                f"+actor_rollout_ref.rollout.checkpoint_engine.engine_kwargs.godwit.checkpoint={model}",
                *(f"actor_rollout_ref.rollout.{setting}" for setting in (
                    "name=godwit", "nnodes=1", "n_gpus_per_node=1", "tensor_model_parallel_size=1", "checkpoint_engine.backend=godwit",
                    "ignore_eos=True", f"response_length={TOKENS}", "enable_rollout_routing_replay=True"))])
        ray = LocalRay()
        with mock.patch("ray.remote", ray.remote), mock.patch("ray.get", ray.get):
            check(LLMServerManager.create(config=config).get_client(FullyAsyncLLMServerClient), island, hf_processor(str(model)))
    print("ok: verl's tokens, log probabilities and experts equal those of a direct call, with and without an image")


if __name__ == "__main__":
    end_on_signals()
    test()
