#!/usr/bin/env python3
"""From the wheel, TRL trains a LoRA adapter of rank 32 for SmolLM2 through the pool and two real vLLM islands.

The first job has the hook, and the second resumes it without the hook, so that the pool gets TRL's own calls. The third is
asynchronous. No step may publish anything but its adapter, and its rollouts must
come from that adapter: by their label, by the bits on the island, and by their log probabilities.
"""

import argparse
import gc
import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path
from statistics import mean

CONTRIB = Path(__file__).resolve().parents[2]
MODEL, RANK, ISLANDS = "HuggingFaceTB/SmolLM2-135M-Instruct", 32, ("east", "west")
FIRST_STEPS, STEPS = 4, 6
ROUNDING = 0.1  # The islands compute in bf16, which moves a log probability by less than this on average.
TRAINING = {"learning_rate": 1e-3, "lr_scheduler_type": "constant", "num_generations": 4, "per_device_train_batch_size": 16,
            "max_completion_length": 4, "use_cpu": True, "bf16": False, "gradient_checkpointing": False, "report_to": [],
            "disable_tqdm": True, "logging_strategy": "no"}


def begins_with_the(completions):
    """The base model does so after three in ten of the prompts."""
    return [float(text.startswith(" the")) for text in completions]


def godwit_says(*words):
    return json.loads(subprocess.check_output([Path(sys.executable).with_name("godwit"), *words, "--json", "--name", "trainer"]))


def check_only_adapters(model):
    """Returns the size of the largest one."""
    status, size = godwit_says("seed", "status"), sum(p.nbytes for p in model.parameters() if p.requires_grad)
    assert status["version"] == 0, f"a version of the base was published: {status}"
    assert status["adapters"] and all(adapter["bytes"] < 1.1 * size for adapter in status["adapters"]), status
    return max(adapter["bytes"] for adapter in status["adapters"])


class Witness:
    """A reward function, which TRL calls between a step's rollouts and its update."""

    __name__ = "begins_with_the"

    def __init__(self):
        self.trainer = self.earlier = None
        self.replies, self.rewards, self.distances, self.islands = [], [], [], set()

    def watch(self, trainer):
        def note(reply, **_):
            if reply.url.endswith("/v1/completions"):
                self.replies.append(reply)

        self.trainer = trainer
        trainer.vllm_generation.vllm_client.session.hooks["response"] = [note]

    def distance(self, replies, adapter):
        """The mean difference between the islands' log probabilities and those of the trainer's model with that adapter."""
        import torch

        choices, differences = [choice for reply in replies for choice in reply.json()["choices"]][::4], []
        for choice in choices:
            prompt, tokens = choice["prompt_token_ids"], choice["token_ids"]
            with torch.no_grad():
                logits = torch.func.functional_call(self.trainer.model, adapter, (torch.tensor([prompt + tokens]),)).logits
            ours = logits[0, len(prompt) - 1:-1].float().log_softmax(-1)[range(len(tokens)), tokens]
            differences += (ours - torch.tensor(choice["logprobs"]["token_logprobs"])).abs().tolist()
        return mean(differences)

    def __call__(self, completions, **_):
        from safetensors.torch import load_file

        replies, self.replies = self.replies, []
        adapter = {name: p.detach().clone() for name, p in self.trainer.model.named_parameters() if p.requires_grad}
        label, = {reply.headers["Policy-Adapter"] for reply in replies}
        islands = {reply.headers["Policy-Island"] for reply in replies}
        assert label.startswith(tuple(self.trainer.vllm_generation.lora_name + end for end in "@.")), label
        for island in islands:
            served = load_file(Path(".local/state/godwit", island, "state/adapters", label, "adapter_model.safetensors"))
            assert len(served) == len(adapter) and all(len(t) == RANK for name, t in served.items() if "lora_A" in name)
            assert all(served[name.replace(".default", "")].equal(t) for name, t in adapter.items()), f"{island} has other bits"
        near, far = self.distance(replies, adapter), self.distance(replies, self.earlier) if self.earlier else float("inf")
        assert near < max(far, ROUNDING), f"the rollouts are nearer to the previous adapter ({far}) than to this step's ({near})"
        sent = check_only_adapters(self.trainer.model)
        self.distances += [(near, far)] * bool(self.earlier)
        self.earlier = adapter
        self.islands |= islands
        self.rewards.append(mean(rewards := begins_with_the(completions)))
        print(f"step {self.trainer.state.global_step}: {label} of {sent} bytes on {sorted(islands)}, reward {mean(rewards):.2f}, log "
              f"probabilities off by {near:.3f} (with the previous adapter {far:.3f})", flush=True)
        return rewards


def train(url):
    """This part runs in the wheel's environment, in the user's home directory."""
    import peft
    import pyarrow
    import requests
    import torch
    import trl
    import turns

    from godwit_trainers import trl as hook

    def lora():
        return peft.LoraConfig(r=RANK, lora_alpha=2 * RANK, target_modules="all-linear", task_type="CAUSAL_LM")

    assert Path(hook.__file__).is_relative_to(sys.prefix), f"{hook.__file__} is not the wheel's"
    print(f"TRL {trl.__version__}", flush=True)
    torch.set_num_threads(1)
    prompts = ["Yesterday we went to", "She was thinking about", "People often ask about", "He looked at"] * 16
    data, witness = turns.Dataset(pyarrow.table({"prompt": prompts}), fingerprint="prompts"), Witness()
    for has_hook, steps in (True, FIRST_STEPS), (False, STEPS):
        # Only the job without the hook needs its adapters below pool.root.
        config = trl.GRPOConfig("first" if has_hook else "root/second", use_vllm=True, vllm_mode="server", vllm_server_base_url=url,
                                max_steps=steps, save_steps=FIRST_STEPS, **TRAINING)
        with hook.WeightTransfer("job", checkpoint=MODEL, pool=url, daemon="trainer").replacing_nccl() if has_hook else nullcontext():
            trainer = trl.GRPOTrainer(MODEL, witness, config, data, peft_config=lora())
        witness.watch(trainer)
        trainer.train(None if has_hook else f"first/checkpoint-{FIRST_STEPS}")
    before, after = witness.rewards[0], mean(witness.rewards[-2:])
    assert len(witness.rewards) == STEPS and witness.islands == set(ISLANDS), (witness.rewards, witness.islands)
    near, far = map(mean, zip(*witness.distances, strict=True))
    assert far > 2 * near, f"the log probabilities do not tell the steps apart: {witness.distances}"
    assert after > before + 0.25, f"the reward has not risen: {witness.rewards}"
    print(f"ok: GRPOTrainer has sent only adapters, and its reward has risen from {before:.2f} to {after:.2f}", flush=True)

    del trainer, witness
    gc.collect()
    turns.replace_flash_attention()
    config = trl.AsyncGRPOConfig("third", vllm_server_base_url=url, max_steps=1, max_concurrent_rollouts=4, max_staleness=0,
                                 token_budget=256, save_strategy="no", **TRAINING | {"per_device_train_batch_size": 4})
    trainer = trl.AsyncGRPOTrainer(MODEL, turns.high_tokens, config, turns.CHATS, peft_config=lora())
    (transfer := hook.WeightTransfer("job", checkpoint=MODEL, pool=url, daemon="trainer")).attach(trainer)
    trainer.train()
    check_only_adapters(trainer.model)
    name = transfer.adapter
    reply = requests.post(f"{url}/v1/completions", json={"model": name, "prompt": "Hi", "max_tokens": 1})
    served = peft.utils.load_peft_weights(f".local/state/godwit/{reply.headers['Policy-Island']}/state/adapters/"
                                          f"{reply.headers['Policy-Adapter']}")
    assert all(served[key].equal(t) for key, t in peft.get_peft_model_state_dict(trainer.model).items()), "it is not the last step"
    print(f"ok: AsyncGRPOTrainer has sent only adapters, and the pool serves its last step as {name}", flush=True)


def main(wheel):
    paths = os.pathsep.join(map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep)))  # Importing served changes it.
    sys.path.append(str(CONTRIB / "engines/tests"))
    from engines import HERE, Setup, Vllm
    from huggingface_hub import constants, snapshot_download
    from served import OFFLINE, end_on_signals, free_port
    from test_three_commands import User, build_wheel, gate_after, install

    end_on_signals()
    snapshot_download(MODEL, allow_patterns=["*.json", "*.txt", "*.safetensors"])
    env = OFFLINE | Vllm.base_environment() | {"PYTHONPATH": str(HERE / "stubs"), "HF_HOME": constants.HF_HOME,
                                               "VLLM_SERVER_DEV_MODE": "1"}
    setup = Setup(("--enable-lora", "--max-lora-rank", str(RANK), "--logprobs-mode", "processed_logprobs", "--enforce-eager"))
    options = Vllm.command(Path(), setup, None)[3:]
    with tempfile.TemporaryDirectory(prefix="gw-lora-") as work:
        programs, pool = install(wheel or build_wheel(Path(work)), Path(work, "venv")), f"127.0.0.1:{free_port()}"
        with User(programs / "godwit", env) as user:
            user.env.pop("GODWIT_LIBRARY", None)
            (root := user.home / "root").mkdir()
            said = user.run("up", "--publish", "my-model", "--advertise", "127.0.0.1", "--pool", pool, "--pool-root", root)
            subprocess.run([programs / "python", "-c", f"import godwit; godwit.Publisher('job', checkpoint='{MODEL}').close()"],
                           env=user.env, check=True)
            engines = {}
            for name in ISLANDS:
                user.run("up", "--join", re.search(r"--join (\S+)", said)[1], "--name", name)
                log = user.home / f"{name}.log"
                engines[log] = user.start(log, "serve", "--name", name, "--gate", f"127.0.0.1:{free_port()}", "vllm",
                                          "--served-model-name", MODEL, *options)
            for log, engine in engines.items():
                gate_after(1, engine, log)
            subprocess.run([programs / "python", Path(__file__).resolve(), "--train", f"http://{pool}"], cwd=user.home, check=True,
                           env=user.env | {"PYTHONPATH": paths, "TORCHDYNAMO_DISABLE": "1", "PYTHONWARNINGS": "ignore"})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    parser.add_argument("--train", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    train(arguments.train) if arguments.train else main(arguments.wheel)
