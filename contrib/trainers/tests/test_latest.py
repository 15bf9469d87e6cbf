#!/usr/bin/env python3
"""The examples of contrib/docs/trainers.md and train_with_trl.py, from the wheel, with SmolLM2, the pool and a real vLLM.

Commands and code are read from the manual, and only their model, directory, host and port are filled in. `make check-latest` runs
this with the newest releases. After each example, the pool must serve a version that has the trainer's weights, bit for bit.
"""

import argparse
import os
import re
import runpy
import shlex
import subprocess
import sys
import tempfile
import textwrap
from functools import partial
from importlib.metadata import version
from pathlib import Path

CONTRIB = Path(__file__).resolve().parents[2]
MODEL, SCRIPT = "HuggingFaceTB/SmolLM2-135M-Instruct", CONTRIB / "trainers/train_with_trl.py"


def printed(words, port):
    """Returns the manual's first example that has those words."""
    blocks = re.findall(r"(?<=\n\n)(?: {4}.*\n+)+", (CONTRIB / "docs/trainers.md").read_text())
    block = textwrap.dedent(next(block for block in blocks if words in block)).replace("\\\n", "")
    return block.replace("/models/base", MODEL).replace("8000", str(port)).replace("HOST", "127.0.0.1")


def run_examples(port):
    """This part runs in the wheel's environment, in the user's home directory."""
    import requests
    import torch
    import trl
    import turns
    from transformers import AutoModelForCausalLM

    import godwit
    from godwit.hub import resolve

    def confirm(what, model):
        assert not all(map(torch.equal, (p.bfloat16() for p in model.parameters()), base)), f"{what} has trained nothing"
        with godwit.Publisher() as publisher:
            done = publisher.publish(model.state_dict(), publisher.newest)
        reply = requests.post(f"{run.url}/v1/completions", json={"prompt": "Hello", "max_tokens": 1}, timeout=600,
                              headers={"Policy-Version-Accept": f"run={done.run}, exact={done.version}"})
        assert done.already and reply.ok, reply.text
        print(f"ok: {what}: the pool serves the trainer's weights as version {done.version}", flush=True)

    def example(words, **names):
        exec(printed(words, port), names)
        return names

    assert Path(godwit.__file__).is_relative_to(sys.prefix), f"{godwit.__file__} is not the wheel's"
    run = turns.Run(Path(resolve(MODEL)), f"127.0.0.1:{port}", Path(".local/state/godwit/trainer/run").resolve(), Path.cwd())
    base = [parameter.detach().bfloat16() for parameter in run.load().parameters()]
    turns.TRAINING["learning_rate"] = 1e-5  # A step that changes every weight takes much longer to publish.
    confirm("AReaL's client", turns.areal(run, steps=1))

    short = turns.TRAINING | {"max_steps": 1, "per_device_train_batch_size": 4, "max_completion_length": 4}
    given = {"reward": turns.high_tokens, "dataset": turns.CHATS, "POOL": run.url}
    trainer = example("replacing_nccl", **given, GRPOTrainer=trl.GRPOTrainer, GRPOConfig=partial(trl.GRPOConfig, **short))["trainer"]
    confirm("GRPOTrainer", trainer.model)
    turns.replace_flash_attention()
    config = partial(trl.AsyncGRPOConfig, **short | {"max_steps": 2}, max_concurrent_rollouts=4, max_staleness=1, token_budget=128)
    model = example(".attach(", **given, AsyncGRPOTrainer=trl.AsyncGRPOTrainer, AsyncGRPOConfig=config)["trainer"].model
    confirm("AsyncGRPOTrainer", model)

    turns.step(model := run.load(), [1])
    example("GodwitTrainerInitInfo", **given, model=model, rank=0)["engine"].shutdown()
    confirm("vLLM's weight transfer", model)
    config = trl.SFTConfig(max_steps=1, use_cpu=True, bf16=False, save_strategy="no", report_to=[], loss_type="nll")
    example("PublishCallback", model=model, dataset=turns.Dataset.from_dict({"text": ["Hello there."]}),
            SFTTrainer=partial(trl.SFTTrainer, args=config))["trainer"].train()
    confirm("PublishCallback", model)
    model(tokens := torch.tensor([turns.PROMPT]), labels=tokens).loss.backward()
    example("fsdp.publisher", model=model, optimizer=torch.optim.SGD(model.parameters()))["publisher"].close()
    confirm("the fsdp hook", model)

    for steps in 2, 3:  # The second job resumes from the first one's checkpoint.
        sys.argv[1:] = "out", "--pool", run.url, "--steps", str(steps)
        runpy.run_path(str(SCRIPT), run_name="__main__")
        confirm(SCRIPT.name, AutoModelForCausalLM.from_pretrained(f"out/checkpoint-{steps}"))


def main(wheel):
    paths = os.pathsep.join(map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep)))  # Importing served changes it.
    sys.path.append(str(CONTRIB / "engines/tests"))
    from engines import HERE, Setup, Vllm
    from huggingface_hub import constants, snapshot_download
    from served import OFFLINE, end_on_signals, free_port
    from test_three_commands import User, build_wheel, gate_after, install

    end_on_signals()
    print(*(f"{name} {version(name)}" for name in ("trl", "verl", "areal", "transformers", "vllm", "sglang")), sep=", ", flush=True)
    snapshot_download(MODEL, allow_patterns=["*.json", "*.txt", "*.safetensors"])
    env = OFFLINE | Vllm.base_environment() | {"PYTHONPATH": str(HERE / "stubs"), "HF_HOME": constants.HF_HOME}
    with tempfile.TemporaryDirectory(prefix="gw-latest-") as work:
        programs, port = install(wheel or build_wheel(Path(work)), Path(work, "venv")), free_port()
        with User(programs / "godwit", env) as user:
            user.env.pop("GODWIT_LIBRARY", None)
            commands = printed("--pool-root", port).replace("/data/out", str(user.home))
            up, publish, join, _, wait = (shlex.split(line) for line in re.findall(r"\$ +godwit ([^#\n]*)", commands))
            token = re.search(r"--join (\S+)", user.run(*up))[1]
            user.run(*publish)
            user.run(*(word.replace("TOKEN-FILE", token) for word in join))
            _, variable, _, *serve = shlex.split(printed("VLLM_SERVER_DEV_MODE", port))
            user.env.update([variable.split("=")])
            gate_after(1, user.start(log := user.home / "serve.log", *serve, *Vllm.command(Path(), Setup(), None)[3:]), log)
            user.run(*wait)
            subprocess.run([programs / "python", Path(__file__).resolve(), "--examples", str(port)], cwd=user.home, check=True,
                           env=user.env | {"PYTHONPATH": paths})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    parser.add_argument("--examples", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    run_examples(options.examples) if options.examples else main(options.wheel)
