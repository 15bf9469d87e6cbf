"""The stage `job`: the README's loop, with a model of Qwen3-1.7B's shape that trains on its own rollouts.

vLLM has its default compilation and CUDA graphs, and generates all the time. After each step, vLLM's own `save_sharded_state`
writes the weights with which it computes, and they are compared with the trainer's. No code of Godwit takes part in that.
"""

from __future__ import annotations

import shutil
import time
from typing import Any

from stage import Stage, finish

STEPS, LEARNING_RATE, ROLLOUTS, ROLLOUT_TOKENS, SHARE_IN_PLACE_MIN = 4, 1e-6, 4, 24, 0.95
ARGUMENTS = "--max-model-len 8192 --max-num-seqs 32 --gpu-memory-utilization 0.1 --kv-cache-memory-bytes 16000000000"
FUSED = {"qkv_proj": ("q_proj", "k_proj", "v_proj"), "gate_up_proj": ("gate_proj", "up_proj")}


def differing_tensors(stage: Stage, engine: Any, weights: dict[str, Any]) -> list[str]:
    import torch
    from safetensors.torch import load_file

    (saved := stage.directory / "saved").mkdir()
    engine.call("save_sharded_state", saved)
    held = {name: tensor for file in saved.iterdir() for name, tensor in load_file(file).items()}
    unseen, wrong = set(weights), []
    for name, tensor in held.items():
        layer = name.split(".")[-2]
        parts = [name.replace(layer, part) for part in FUSED.get(layer, [layer])]
        if unseen.issuperset(parts):
            unseen.difference_update(parts)
            wanted = torch.cat([weights[part] for part in parts]).bfloat16()
            if not torch.equal(tensor.to(wanted.device).view(torch.int16), wanted.view(torch.int16)):
                wrong.append(name)
    shutil.rmtree(saved)
    assert not unseen, f"vLLM has not saved {min(unseen)}"
    return wrong


def rollouts(pool_port: int, version: int) -> list[list[int]]:
    from fleet import MODEL, post

    replies = [post(pool_port, "/v1/completions", model=MODEL, prompt=[5 + n], max_tokens=ROLLOUT_TOKENS, ignore_eos=True,
                    return_token_ids=True) for n in range(ROLLOUTS)]
    assert all(reply["weight_version_start"] == reply["weight_version_end"] == version for reply in replies), replies
    return [reply["choices"][0]["token_ids"] for reply in replies]


def run(stage: Stage) -> None:
    device = stage.device()
    stage.need("vllm")
    import godwit
    import models
    import torch
    from fleet import Mesh, share_in_place
    from generating import Generating
    from transformers import AutoConfig, AutoModelForCausalLM

    config = models.config_of("qwen3-1.7b", tiny=bool(stage.options.rehearse))
    masters = models.masters(config, device)
    checkpoint = models.write(stage.directory / "model", config, masters)
    mesh = Mesh(stage)
    publisher = godwit.Publisher("job", checkpoint=checkpoint, daemon="trainer", progress=False)
    stage.report.say("version 0 is published")
    engine = mesh.serve(ARGUMENTS.split())
    with device:
        model = AutoModelForCausalLM.from_config(AutoConfig.from_pretrained(checkpoint), dtype=torch.float32)
    model.load_state_dict(masters, assign=True)
    optimizer = torch.optim.AdamW(model.parameters(), lr=LEARNING_RATE)
    start_s = engine.wait_for_start(mesh.pool_port)
    stage.report.say(f"vLLM serves after {start_s:.0f} s", start_s=start_s, engine=mesh.engine_status())

    load, steps = Generating(stage, mesh.pool_port), []
    load.start()
    for step in range(1, STEPS + 1):
        tokens = torch.tensor(rollouts(mesh.pool_port, step - 1), device=device)
        model(tokens, labels=tokens).loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        if step == 1:
            assert differing_tensors(stage, engine, model.state_dict()), "the comparison does not notice a missing step"
        began = finish(device)
        with publisher.version() as version:
            version.put_all(model.state_dict())
        mesh.wait_until_served(step)
        served_s, wrong = time.monotonic() - began, differing_tensors(stage, engine, model.state_dict())
        published = version.published
        steps.append({"share_changed": published.changed / published.elements, "patch_bytes": published.patch_bytes,
                      "served_s": served_s, "pause_ms": mesh.engine_status()["last_pause_ms"], "wrong": wrong})
        stage.report.say(f"version {step}: {100 * steps[-1]['share_changed']:.2f} % changed, served after {served_s:.2f} s, "
                         f"paused for {steps[-1]['pause_ms']:.1f} ms; {len(wrong)} tensors differ from the trainer's", steps=steps)
        assert not wrong, f"the engine has other bits than the trainer in {wrong[0]}"
    load.stop()
    rollouts(mesh.pool_port, STEPS)

    status = mesh.engine_status()
    stage.report.say(f"{100 * share_in_place(status):.1f} % of the bytes are patched in place", engine=status,
                     share_in_place=share_in_place(status), has_graphs=engine.has_graphs())
    assert share_in_place(status) >= SHARE_IN_PLACE_MIN and status["notice_code"] != "engine_fallback", status["notice"]
    assert engine.has_graphs() or stage.options.rehearse, "vLLM has captured no CUDA graphs"
