#!/usr/bin/env python3
"""Several of TRL's LoRA jobs train at once through one pool and a real vLLM, which has only two slots for adapters.

They run the same script, with nothing but their output directories to tell them apart. Every rollout must have the log
probabilities of its own job's adapter. Meanwhile a job is killed and resumed, a second mesh starts, an asynchronous job with
another run name comes and goes, a job with another base is refused, and a job is started twice.
"""

import argparse
import json
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import tomllib
import traceback
import zlib
from pathlib import Path

CONTRIB = Path(__file__).resolve().parents[2]
MODEL, STEPS, SAVED_STEP, PATIENCE_S = Path("qwen3/v0"), 8, 2, 900
ROUNDING = 0.05  # The engine computes in bf16, which moves a rollout's log probabilities by less than this on average.
TRAINING = {"learning_rate": 2e-2, "lr_scheduler_type": "constant", "num_generations": 4, "per_device_train_batch_size": 8,
            "max_completion_length": 8, "use_cpu": True, "bf16": False, "gradient_checkpointing": False, "report_to": [],
            "disable_tqdm": True, "logging_strategy": "no", "save_steps": SAVED_STEP}


# --- the jobs, each in a process of its own ---

def snapshot(model):
    """It has arrays, since a tensor in a pipe can be read only while its sender lives."""
    return {name: p.detach().float().numpy().copy() for name, p in model.named_parameters() if p.requires_grad}


def distance(model, adapter, choice):
    """The mean difference between a rollout's log probabilities and those of the model with that adapter."""
    import torch

    prompt, tokens = choice["prompt_token_ids"], choice["token_ids"]
    adapter = {name: torch.from_numpy(array) for name, array in adapter.items()}
    with torch.no_grad():
        logits = torch.func.functional_call(model, adapter, (torch.tensor([prompt + tokens]),)).logits
    ours = logits[0, len(prompt) - 1:-1].float().log_softmax(-1)[range(len(tokens)), tokens]
    return float((ours - torch.tensor(choice["logprobs"]["token_logprobs"])).abs().mean())


def lora():
    import peft

    return peft.LoraConfig(r=8, lora_alpha=16, target_modules=["q_proj", "v_proj", "o_proj"], task_type="CAUSAL_LM",
                           init_lora_weights=False)


def synchronous_job(url, output, parent, model=MODEL):
    """After each update it waits for the test, as a long queue would make it wait, and then reports the step's rollouts."""
    import trl
    import turns
    from transformers.trainer_utils import get_last_checkpoint

    from godwit_trainers.trl import WeightTransfer

    def generate(*args, **kwargs):
        parent.send((trainer.state.global_step, transfer.adapter, snapshot(trainer.model)))
        parent.recv()
        replies.clear()
        result = original(*args, **kwargs)
        parent.send([(reply.headers["Policy-Adapter"], choice) for reply in replies for choice in reply.json()["choices"]])
        return result

    config = trl.GRPOConfig(output, use_vllm=True, vllm_mode="server", vllm_server_base_url=url, max_steps=STEPS,
                            seed=zlib.crc32(output.encode()) % 1000, **TRAINING)
    transfer = WeightTransfer("grpo", checkpoint=model, pool=url)
    with transfer.replacing_nccl():
        trainer = trl.GRPOTrainer(str(model), turns.high_tokens, config, turns.CHATS, peft_config=lora())
    generation, replies = trainer.vllm_generation, []
    original, generation.generate = generation.generate, generate
    generation.vllm_client.session.hooks["response"] = [lambda reply, **_: replies.append(reply)]
    trainer.train(get_last_checkpoint(output))
    parent.send(snapshot(trainer.model))


def asynchronous_job(url, output, parent):
    """It reports the adapter of each step, and each rollout with the step that had been published when it was sent."""
    import requests
    import trl
    import turns

    from godwit_trainers.trl import WeightTransfer

    def save(*args):
        assert not requests.get(f"{url}/is_paused").json()["is_paused"], "the job has paused the requests of all"
        adapters[trainer.state.global_step] = snapshot(trainer.model)
        original(*args)

    turns.replace_flash_attention()
    adapters, original = {}, turns.async_grpo_trainer.save_lora_adapter
    turns.async_grpo_trainer.save_lora_adapter = save
    config = trl.AsyncGRPOConfig(output, vllm_server_base_url=url, max_steps=3, max_concurrent_rollouts=4, max_staleness=0,
                                 token_budget=256, **TRAINING | {"per_device_train_batch_size": 4})
    trainer = turns.RecordingTrainer(str(MODEL), turns.high_tokens, config, turns.CHATS, peft_config=lora())
    transfer = WeightTransfer("another-name", checkpoint=MODEL, pool=url)
    transfer.attach(trainer)
    trainer.train()
    parent.send((transfer.adapter, adapters, [(label - 1, choice) for label, _, choice in turns.recorded(Path(output))]))


class Job:
    def __init__(self, function, *arguments, **options):
        def run():
            try:
                function(*arguments, parent, **options)
            except Exception as error:
                parent.send(RuntimeError(f"{error}\n{traceback.format_exc()}"))

        self._child, parent = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(target=run)
        self.process.start()
        parent.close()
        self.step = self.name = self.adapter = None

    def receive(self):
        assert self._child.poll(PATIENCE_S), "a job is stuck"
        if isinstance(message := self._child.recv(), Exception):
            raise message
        return message

    def await_update(self, step):
        self.step, self.name, self.adapter = self.receive()
        assert self.step == step, (self.step, step)

    def go_on(self):
        self._child.send(None)

    def must_fail(self, words):
        try:
            message = self.receive()
        except RuntimeError as error:
            assert words in str(error), error
            print(f"ok: {str(error).splitlines()[0]}", flush=True)
        else:
            raise AssertionError(f"the job goes on: {message}")


# --- the test, in the jobs' environment and in the user's home directory ---

class Story:
    def __init__(self, url):
        import peft
        from transformers import AutoModelForCausalLM

        self.url, self.jobs, self.near, self.far = url, [], [], []
        self.model = peft.get_peft_model(AutoModelForCausalLM.from_pretrained(MODEL, dtype="float32"), lora())

    def start(self, function, output, **options):
        self.jobs.append(Job(function, self.url, output, **options))
        return self.jobs[-1]

    @staticmethod
    def godwit(*words):
        """A report exits with 4 once a job has been refused."""
        done = subprocess.run([os.environ["GODWIT"], *map(str, words)], text=True, stdout=subprocess.PIPE)
        assert done.returncode in ((0, 4) if "status" in words else (0,)), done
        return done.stdout

    def status(self):
        return json.loads(self.godwit("seed", "status", "--name", "trainer", "--json"))

    def listed(self):
        return {adapter["name"]: adapter["version"] for adapter in self.status()["adapters"]}

    def judge(self, choice, own, others):
        """`own` has the adapters that may have computed the rollout."""
        near = min(distance(self.model, adapter, choice) for adapter in own)
        far = min(distance(self.model, adapter, choice) for adapter in others)
        assert near < min(far, ROUNDING), f"a rollout is {near} from its job's adapter, and {far} from another"
        self.near.append(near)
        self.far.append(far)

    def take_step(self, *jobs, others=()):
        """All have published their updates, and now generate at the same time."""
        for job in jobs:
            job.go_on()
        for job in jobs:
            rollouts = job.receive()
            assert len(rollouts) == TRAINING["per_device_train_batch_size"], rollouts
            for label, choice in rollouts:
                assert label.startswith(f"{job.name}@{job.step}."), (label, job.name, job.step)
                self.judge(choice, [job.adapter], [*others, *(other.adapter for other in jobs if other is not job)])
        for job in jobs:
            if job.step + 1 < STEPS:
                job.await_update(job.step + 1)

    def evaluate(self, name, step, adapter, others):
        """An evaluator needs only the name."""
        import requests

        self.godwit("wait", "--name", "trainer", "--adapter", name, "--version", step, "--timeout", PATIENCE_S)
        reply = requests.post(f"{self.url}/v1/completions", json={
            "model": name, "prompt": [10, 11, 12], "max_tokens": 8, "ignore_eos": True, "logprobs": 0, "return_token_ids": True})
        assert reply.headers["Policy-Adapter"].startswith(f"{name}@{step}."), reply.headers
        self.judge(reply.json()["choices"][0], [adapter], others)

    def tell(self):
        left, right = (self.start(synchronous_job, f"{team}/out") for team in ("left", "right"))
        for job in left, right:
            job.await_update(0)
        run = self.status()["run"]
        self.take_step(left, right)
        self.godwit("up", "--name", "teacher", "--publish", "teacher", "--advertise", "127.0.0.1")
        for _ in range(2):
            self.take_step(left, right)
        assert self.listed() == {left.name: 3, right.name: 3}, self.listed()
        print(f"ok: {left.name} and {right.name} train at once, also beside a second mesh", flush=True)

        right.process.kill()
        abandoned, name, right = right.adapter, right.name, self.start(synchronous_job, "right/out")
        self.take_step(left, others=[abandoned])
        right.await_update(SAVED_STEP)
        assert self.listed() == {left.name: 4, name: SAVED_STEP}, self.listed()
        self.evaluate(name, SAVED_STEP, right.adapter, [abandoned, left.adapter])
        self.take_step(left, right, others=[abandoned])
        labels = re.findall(rf"adapter (un)?loaded adapter=({re.escape(name)}@3\.\w+)",
                            Path(".local/state/godwit/east/godwitd.log").read_text())
        assert ("un", labels[0][1]) in labels, f"the abandoned step is still loaded: {labels}"
        print(f"ok: the resumed job has {name} back, at step {SAVED_STEP}", flush=True)

        third = self.start(asynchronous_job, "third")
        self.take_step(left, right)
        name, adapters, rollouts = third.receive()
        assert len({step for step, _ in rollouts}) > 1 and list(adapters) == [0, 1, 2, 3], (rollouts, list(adapters))
        for step, choice in rollouts:
            self.judge(choice, [adapters[later] for later in adapters if later >= step], [left.adapter, right.adapter])
        self.evaluate(name, 3, adapters[3], [adapters[2]])
        print(f"ok: the asynchronous job {name} has had {len(rollouts)} rollouts", flush=True)

        self.start(synchronous_job, "fourth", model=MODEL.with_name("v1")).must_fail("would end the adapters")
        self.take_step(left, right)
        twin = self.start(synchronous_job, "right/out")
        twin.await_update(2 * SAVED_STEP)
        self.take_step(left, twin)
        self.evaluate(left.name, STEPS, last := left.receive(), [left.adapter])
        right.go_on()
        right.receive()  # Both have reached step 5, so these rollouts are the twin's, as the error then says.
        right.must_fail("a later job has taken over this adapter")
        self.take_step(twin, others=[last])
        assert self.status()["run"] == run and self.listed() == {left.name: STEPS, twin.name: 6, name: 3}, self.status()
        refusals = [line for log in Path(".local/state/godwit").glob("*/godwitd.log") for line in log.read_text().splitlines()
                    if "request_refused" in line]
        assert not refusals, refusals
        print(f"ok: {len(self.near)} rollouts are at most {max(self.near):.3f} from their own adapter, and at least "
              f"{min(self.far):.3f} from any other", flush=True)


def train(url):
    import torch
    import turns  # noqa: F401  The jobs inherit what it imports.

    torch.set_num_threads(1)
    story = Story(url)
    try:
        story.tell()
    finally:
        for job in story.jobs:
            job.process.kill()


def main(arguments):
    paths = [*map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep))]  # Importing served changes it.
    sys.path.append(str(CONTRIB / "engines/tests"))
    import zoo
    from engines import HERE, Setup, Vllm, write_distribution
    from served import BUILD, OFFLINE, PATHS, end_on_signals, free_port
    from test_three_commands import User, build_wheel, gate_after, install

    end_on_signals()
    setup = Setup(("--enable-lora", "--max-lora-rank", "8", "--logprobs-mode", "processed_logprobs", "--enforce-eager"))
    with tempfile.TemporaryDirectory(prefix="gw-lora-") as work:
        if arguments.source:
            project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
            write_distribution(Path(work), project["name"], project["version"], project["entry-points"])
            godwit, python, own = BUILD / "tools/godwit", sys.executable, [work, *map(str, (*PATHS, CONTRIB / "trainers"))]
        else:
            programs = install(arguments.wheel or build_wheel(Path(work)), Path(work, "venv"))
            godwit, python, own = programs / "godwit", programs / "python", []
            del os.environ["GODWIT_LIBRARY"]
        env = {"PYTHONPATH": os.pathsep.join([str(HERE / "stubs"), *own]), "GODWIT_PYTHON": str(python), "VLLM_SERVER_DEV_MODE": "1"}
        with User(godwit, OFFLINE | Vllm.base_environment() | env) as user:
            zoo.versions("qwen3", user.home)
            pool, log = f"127.0.0.1:{free_port()}", user.home / "east.log"
            said = user.run("up", "--publish", "my-model", "--advertise", "127.0.0.1", "--pool", pool)
            user.run("up", "--join", re.search(r"--join (\S+)", said)[1], "--name", "east")
            engine = user.start(log, "serve", "--name", "east", "--gate", f"127.0.0.1:{free_port()}", "vllm",
                                "--served-model-name", MODEL, *Vllm.command(Path(), setup, None)[3:])
            user.run("seed", "publish", MODEL, "--run-name", "the-fleet")
            gate_after(1, engine, log)
            subprocess.run([python, Path(__file__).resolve(), "--train", f"http://{pool}"], cwd=user.home, check=True,
                           env=user.env | {"PYTHONPATH": os.pathsep.join(paths + own), "GODWIT": str(godwit),
                                           "TORCHDYNAMO_DISABLE": "1", "PYTHONWARNINGS": "ignore"})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    parser.add_argument("--source", action="store_true", help="use the source tree and its build instead of a wheel")
    parser.add_argument("--train", help=argparse.SUPPRESS)
    options = parser.parse_args()
    train(options.train) if options.train else main(options)
