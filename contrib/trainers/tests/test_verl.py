#!/usr/bin/env python3
"""train_with_verl.sh on a Ray cluster of two nodes, against the pool and two real vLLM islands.

The nodes are network namespaces without a route to anywhere else, and each has one FSDP2 rank, which trains on the CPU. A second
job resumes from an earlier step. After each job, both engines must equal a stock vLLM that has loaded verl's own save. The test
needs root, or user namespaces. With --short, it has one island and one job.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

# isort: off
HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1] / "engines/tests"))
from served import BUILD, end_on_signals
from machines import Internet
from wan.regions import enter_own_network

if __name__ == "__main__":
    enter_own_network()  # before torch starts any thread

from test_pool import SETUP, start  # The engines' tests have a module of this name too, so it comes before theirs.
import zoo
from ray_nodes import HEAD, start_ray
from engines import Vllm, differences
from safetensors.torch import load_file, save_file
from turns import Run
# isort: on

STEPS = 3
ROLLOUT, ACTOR = "actor_rollout_ref.rollout", "actor_rollout_ref.actor"
TINY_JOB = f"""trainer.nnodes=2 trainer.n_gpus_per_node=1 trainer.device=cpu trainer.save_freq=1
    trainer.val_before_train=False trainer.logger=[console,file]
    data.train_batch_size=4 data.max_prompt_length=16 data.max_response_length=8 data.dataloader_num_workers=0
    reward.num_workers=1 reward.custom_reward_function.path=pkg://verl_cpu
    transfer_queue.backend.SimpleStorage.num_data_storage_units=1 actor_rollout_ref.model.use_remove_padding=False
    +actor_rollout_ref.model.override_config.attn_implementation=eager {ROLLOUT}.agent.num_workers=1 {ROLLOUT}.n=2
    {ACTOR}.ppo_mini_batch_size=4 {ACTOR}.use_torch_compile=False actor_rollout_ref.model.use_fused_kernels=False
    {ACTOR}.checkpoint.save_contents=[model,optimizer,extra,hf_model]"""


def train(run: Run, env: dict[str, str], last: int, *more: str) -> Path:
    """Returns verl's save of the last step, as a checkpoint in bf16."""
    chats, out = run.directory / "chats.jsonl", run.directory / "run"
    chats.write_text("".join(json.dumps({"prompt": [{"role": "user", "content": f"t{n} t{n + 1}"}], "data_source": "tiny",
                                         "reward_model": {"ground_truth": ""}}) + "\n" for n in range(10, 74)))
    subprocess.run([HERE.parent / "train_with_verl.sh", run.model, chats, chats, out, *TINY_JOB.split(), *more,
                    f"trainer.total_training_steps={last}"], env=env, cwd=run.directory, check=True)
    rows = map(json.loads, (run.directory / "metrics.jsonl").read_text().splitlines())
    records = [(row["step"], row["data"]["godwit/version"]) for row in rows if "godwit/served_s" in row["data"]]
    assert records[-1] == (last, last) and all(step == version for step, version in records), f"verl has logged {records}"
    saved = Path(shutil.copytree(run.model, run.directory / f"saved-{last}"))
    (weights,) = (out / f"global_step_{last}/actor/huggingface").glob("model*.safetensors")
    tensors = load_file(weights)
    save_file({name: tensor.bfloat16() for name, tensor in tensors.items()}, saved / "model.safetensors", {"format": "pt"})
    return saved


def test(count: int) -> None:
    with Internet(BUILD / "tools/godwit") as net, ExitStack() as stack:
        second, address = net.private()
        user = net.public(HEAD)
        run, islands = start(user, stack, zoo.versions("qwen3", user.home)[0], HEAD, "--cluster", HEAD, hosts=("east", "west")[:count])
        env = start_ray(stack, user.home, second.inside, address, {"VERL_FILE_LOGGER_PATH": str(run.directory / "metrics.jsonl")})
        earlier = [islands[0].observe()]
        env |= {"GODWIT_CLUSTER": run.sockets.with_name("cluster").read_text().strip(), "VERL_USE_EXTERNAL_MODULES": "verl_cpu"}
        resume = ("trainer.resume_mode=resume_path", f"trainer.resume_from_path={run.directory}/run/global_step_1")
        for last, settings in ((STEPS, ()), (STEPS - 1, resume))[:count]:
            before = [island.count('"POST /v1/completions') for island in islands]
            fresh = Vllm.fresh(train(run, env, last, f"{ACTOR}.optim.lr=1e-3", *settings), SETUP)
            answered = [island.count('"POST /v1/completions') - count for island, count in zip(islands, before, strict=True)]
            assert all(answered), f"an island got no request: {answered}"
            assert run.newest() == last and all(differences(other, fresh) for other in earlier), "training changed nothing"
            user.run("wait", "--version", last, "--fraction", 1, "--timeout", 120, "--run", run.sockets)
            for island in islands:
                assert not (wrong := differences(island.observe(), fresh)), wrong
            earlier.append(fresh)
            print(f"ok: the islands answered {answered} requests, and hold verl's weights of step {last}", flush=True)


if __name__ == "__main__":
    end_on_signals()
    test(1 if "--short" in sys.argv else 2)
