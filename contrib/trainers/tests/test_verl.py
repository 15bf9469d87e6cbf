#!/usr/bin/env python3
"""verl's own training loop on a Ray cluster of two nodes, against the pool and two real vLLM islands.

The nodes are network namespaces without a route to anywhere else, and each has one FSDP2 rank, which trains on the CPU. A second
job resumes from an earlier step. After each job, both engines must equal a stock vLLM that has loaded verl's own save. The test
needs root, or user namespaces.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

# isort: off
HERE = Path(__file__).resolve().parent
PATHS = [HERE, HERE.parent, HERE.parents[1] / "python", *map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep))]
sys.path.append(str(HERE.parents[1] / "engines/tests"))
from served import BUILD, end_on_signals, until
from machines import Internet, ip
from wan.regions import enter_own_network

if __name__ == "__main__":
    enter_own_network()  # before torch starts any thread

from test_pool import SETUP, start  # The engines' tests have a module of this name too, so it comes before theirs.
import zoo
from engines import Vllm, differences
from safetensors.torch import load_file, save_file
from turns import Run
# isort: on

HEAD, STEPS = "10.88.1.1", 3
ROLLOUT, ACTOR = "actor_rollout_ref.rollout", "actor_rollout_ref.actor"
RECIPE = f"""trainer.v1.trainer_mode=separate_async actor_rollout_ref.hybrid_engine=False {ROLLOUT}.name=godwit {ROLLOUT}.nnodes=1
    {ROLLOUT}.n_gpus_per_node=1 {ROLLOUT}.tensor_model_parallel_size=1 {ROLLOUT}.checkpoint_engine.backend=godwit"""
TINY_JOB = f"""trainer.nnodes=2 trainer.n_gpus_per_node=1 trainer.device=cpu trainer.logger=[console] trainer.save_freq=1
    trainer.val_before_train=False trainer.v1.separate_async.parameter_sync_step=1 algorithm.adv_estimator=grpo
    data.train_batch_size=4 data.max_prompt_length=16 data.max_response_length=8 data.dataloader_num_workers=0
    reward.num_workers=1 reward.custom_reward_function.path=pkg://verl_cpu
    transfer_queue.backend.SimpleStorage.num_data_storage_units=1 actor_rollout_ref.model.use_remove_padding=False
    +actor_rollout_ref.model.override_config.attn_implementation=eager {ROLLOUT}.agent.num_workers=1 {ROLLOUT}.n=2
    {ROLLOUT}.log_prob_micro_batch_size_per_gpu=4 {ACTOR}.strategy=fsdp2 {ACTOR}.ppo_mini_batch_size=4
    {ACTOR}.ppo_micro_batch_size_per_gpu=4 {ACTOR}.use_torch_compile=False
    {ACTOR}.checkpoint.save_contents=[model,optimizer,extra,hf_model]"""


def start_ray(stack: ExitStack, home: Path, second: list[str], address: str) -> dict[str, str]:
    """Returns the environment of a driver on the first node. Each node pretends to have one GPU."""
    env = os.environ | {
        "HOME": str(home), "PYTHONPATH": os.pathsep.join(map(str, PATHS)), "OMP_NUM_THREADS": "1",
        "GLOO_SOCKET_IFNAME": "to1", "RAY_ADDRESS": f"{HEAD}:6379", "RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex(),
        "RAY_USAGE_STATS_ENABLED": "0", "RAY_enable_worker_prestart": "0", "RAY_prestart_worker_first_driver": "0",
        "RAY_worker_niceness": "0", "VERL_USE_EXTERNAL_MODULES": "verl_cpu,godwit_trainers.verl", "VERL_LOGGING_LEVEL": "WARN"}
    ray = [sys.executable, "-m", "ray.scripts.scripts", "start", "--block", "--num-cpus=8", "--num-gpus=1",
           f"--object-store-memory={200 << 20}"]
    head = [*ray, "--head", f"--node-ip-address={HEAD}", "--include-dashboard=false", f"--temp-dir={home}/ray"]
    other = [*second, "unshare", "--uts", "sh", "-c", 'hostname second && exec "$@"', "sh",
             *ray, f"--address={HEAD}:6379", f"--node-ip-address={address}"]
    for command, interface in ((head, "to1"), (other, "out")):
        log = home / f"ray-{interface}.log"
        node = stack.enter_context(subprocess.Popen(command, env=env | {"GLOO_SOCKET_IFNAME": interface, "PYTHONUNBUFFERED": "1"},
                                                    stdout=stack.enter_context(log.open("w")), stderr=subprocess.STDOUT))
        stack.callback(node.terminate)
        until("Ray", lambda log=log, node=node: "runtime started" in log.read_text() or node.poll() is not None, 600)
        assert node.poll() is None, log.read_text()
    return env


def train(run: Run, env: dict[str, str], last: int, *more: str) -> Path:
    """Returns verl's save of the last step, as a checkpoint in bf16."""
    chats, out = run.directory / "chats.jsonl", run.directory / "verl"
    chats.write_text("".join(json.dumps({"prompt": [{"role": "user", "content": f"t{n} t{n + 1}"}], "data_source": "tiny",
                                         "reward_model": {"ground_truth": ""}}) + "\n" for n in range(10, 74)))
    options = run.publisher | {"pool": run.url}
    subprocess.run([sys.executable, "-m", "verl.trainer.main_ppo", *RECIPE.split(), *TINY_JOB.split(), *more,
                    *(f"+{ROLLOUT}.checkpoint_engine.engine_kwargs.godwit.{key}={value}" for key, value in options.items()),
                    f"actor_rollout_ref.model.path={run.model}", f"data.train_files={chats}", f"data.val_files={chats}",
                    f"trainer.default_local_dir={out}", f"trainer.total_training_steps={last}"],
                   env=env, cwd=run.directory, check=True)
    saved = Path(shutil.copytree(run.model, run.directory / f"saved-{last}"))
    tensors = load_file(out / f"global_step_{last}/actor/huggingface/model.safetensors")
    save_file({name: tensor.bfloat16() for name, tensor in tensors.items()}, saved / "model.safetensors", {"format": "pt"})
    return saved


def test() -> None:
    with Internet(BUILD / "tools/godwit") as net, ExitStack() as stack:
        second, address = net.private()
        ip("route del default", second.inside)  # Ray's questions to the metadata addresses of clouds then fail at once.
        user = net.public(HEAD)
        run, islands = start(user, stack, zoo.versions("qwen3", user.home)[0], HEAD, "--pool-allow", f"{HEAD},{address}")
        env, earlier = start_ray(stack, user.home, second.inside, address), [islands[0].observe()]
        resume = ("trainer.resume_mode=resume_path", f"trainer.resume_from_path={run.directory}/verl/global_step_1")
        for last, settings in ((STEPS, ()), (STEPS - 1, resume)):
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
    test()
