#!/usr/bin/env python3
"""TRL's GRPOTrainer trains all weights for 40 steps with a real vLLM, and the fleet goes back to version 23 while it runs.

Versions 7 and 23 are exported, and must equal the trainer's weights bit for bit. After the rollback the engine must compute what it
computed at version 23, the trainer's next rollouts must come from there, and every later version must be the trainer's own.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

CONTRIB = Path(__file__).resolve().parents[2]
STEPS, EXPORTED, RESTORED, ROLLED_BACK_AT = 40, (7, 23), 23, 33


def godwit(*words):
    return subprocess.check_output([os.environ["TEST_GODWIT"], *map(str, words), "--name", "trainer"], text=True)


def train(url, model):
    """This part runs in the user's home directory, and with the wheel in its environment."""
    import requests
    import torch
    import trl
    import turns
    from safetensors.torch import load_file

    from godwit_trainers.trl import WeightTransfer

    def probe():
        """Returns the version that answers a fixed question, and its log probabilities."""
        reply = requests.post(f"{url}/v1/completions", json={"prompt": turns.PROMPT, "max_tokens": 4, "temperature": 0, "logprobs": 4})
        return int(reply.headers["Policy-Version"]), reply.json()["choices"][0]["logprobs"]

    def own_weights():
        return {name: tensor.detach().bfloat16().clone() for name, tensor in trainer.model.state_dict().items()}

    def check_export(version):
        godwit("export", version, directory := Path(f"export-{version}").resolve())
        exported = {name: tensor for shard in directory.glob("*.safetensors") for name, tensor in load_file(shard).items()}
        assert weights[version].keys() - exported.keys() <= {"lm_head.weight"}, "the export lacks tensors"
        wrong = [name for name, bits in exported.items() if not bits.view(torch.int16).equal(weights[version][name].view(torch.int16))]
        assert not wrong, f"version {version} differs from the trainer's in {wrong}"

    def generate(*args, **kwargs):
        """TRL calls it when the step's weights are served."""
        step = trainer.state.global_step
        weights[step], answers[step] = own_weights(), probe()
        assert answers[step][0] == step, f"step {step} is served as version {answers[step][0]}"
        if step == ROLLED_BACK_AT:
            assert answers[step][1] != answers[RESTORED][1], "training has changed nothing"
            for version in EXPORTED:
                check_export(version)
            done = json.loads(godwit("rollback", RESTORED, "--json"))
            godwit("wait", "--version", RESTORED, "--timeout", 300)
            assert probe() == answers[RESTORED], "the engine does not compute what it did at that version"
            assert done["object_bytes"] < done["full_bytes"] / 2, done
            print(f"ok: versions {EXPORTED} equal the trainer's, and {done['object_bytes']} of {done['full_bytes']} bytes have taken "
                  f"the fleet from {step} back to {RESTORED}", flush=True)
        replies.clear()
        rollouts = original(*args, **kwargs)
        versions = {int(reply.headers["Policy-Version"]) for reply in replies if reply.ok and reply.url.endswith("/v1/completions")}
        assert versions == {RESTORED if step == ROLLED_BACK_AT else step}, f"the rollouts of step {step} are from {versions}"
        return rollouts

    torch.set_num_threads(1)
    weights, answers, replies = {}, {}, []
    config = trl.GRPOConfig("out", use_vllm=True, vllm_mode="server", vllm_server_base_url=url,
                            **turns.TRAINING | {"max_steps": STEPS, "learning_rate": 1e-5, "max_completion_length": 4})
    transfer = WeightTransfer("job", checkpoint=model, pool=url, daemon="trainer", step=lambda: trainer.state.global_step)
    with transfer.replacing_nccl():
        trainer = trl.GRPOTrainer(model, turns.high_tokens, config, turns.CHATS)
    generation = trainer.vllm_generation
    original, generation.generate = generation.generate, generate
    generation.vllm_client.session.hooks["response"] = [lambda reply, **_: replies.append(reply)]
    trainer.train()
    weights[STEPS] = own_weights()
    for version in ROLLED_BACK_AT + 1, STEPS:
        check_export(version)
    assert probe()[0] == STEPS
    godwit("health")
    print(f"ok: the trainer has gone on to step {STEPS}, and the fleet serves its own weights again", flush=True)


def main(wheel):
    paths = [*map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep))]  # Importing served changes it.
    sources = [str(CONTRIB / name) for name in ("engines", "python", "trainers")]
    sys.path += [str(CONTRIB / "engines/tests"), *sources]
    import zoo
    from engines import Setup, Vllm, write_distribution
    from served import OFFLINE, end_on_signals, free_port
    from test_three_commands import User, gate_after, install

    end_on_signals()
    options = Vllm.command(Path(), Setup(("--logprobs-mode", "processed_logprobs", "--enforce-eager")), None)[3:]
    with tempfile.TemporaryDirectory(prefix="gw-back-") as work:
        own = [] if wheel else [*sources, work]
        if not wheel:
            plugin = tomllib.loads((CONTRIB / "engines/pyproject.toml").read_text())["project"]
            write_distribution(Path(work), plugin["name"], plugin["version"], plugin["entry-points"])
        env = OFFLINE | Vllm.base_environment() | {"PYTHONPATH": Vllm.python_path(*own), "VLLM_SERVER_DEV_MODE": "1"}
        python = install(wheel, Path(work, "venv")) / "python" if wheel else Path(sys.executable)
        with User(python.with_name("godwit"), env) if wheel else User(env=env | {"GODWIT_PYTHON": str(python)}) as user:
            if wheel:
                user.env.pop("GODWIT_LIBRARY", None)
            model, pool, log = zoo.versions("qwen3", user.home)[0], f"127.0.0.1:{free_port()}", user.home / "island.log"
            said = user.run("up", "--publish", "my-model", "--advertise", "127.0.0.1", "--pool", pool)
            user.run("seed", "publish", model, "--run-name", "job")
            user.run("up", "--join", re.search(r"--join (\S+)", said)[1], "--name", "island")
            gate_after(1, user.start(log, "serve", "--name", "island", "--gate", f"127.0.0.1:{free_port()}", "vllm",
                                     "--served-model-name", model, *options), log)
            subprocess.run([python, Path(__file__).resolve(), "--train", f"http://{pool}", model], cwd=user.home, check=True,
                           env=user.env | {"PYTHONPATH": os.pathsep.join([*paths, *own]), "TEST_GODWIT": str(user.godwit),
                                           "TORCHDYNAMO_DISABLE": "1", "PYTHONWARNINGS": "ignore"})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of the build directory and the source tree")
    parser.add_argument("--train", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    train(*arguments.train) if arguments.train else main(arguments.wheel)
