#!/usr/bin/env python3
"""From one job to the next, with the wheel, the README's three commands and a real vLLM that nobody touches.

A transformers.Trainer trains SmolLM2 for five steps, crashes, resumes from step 3 and finishes. The same script then runs again, and
then on a sibling with another rope_theta and chat template. After each change, a completion and a chat request must equal those of a
stock engine that has loaded the trainer's weights. `make check-next-job` runs it.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from engines import HERE, Setup, Vllm
from huggingface_hub import snapshot_download
from served import OFFLINE, end_on_signals
from test_three_commands import QUESTIONS, SETUP, build_wheel, gate_after, install, start_hosts
from harness import Asked, User, free_port

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
REQUESTS = {"/v1/completions": QUESTIONS[0],
            "/v1/chat/completions": {"model": "my-model", "temperature": 0, "max_tokens": 6, "logprobs": True, "top_logprobs": 4,
                                     "messages": [{"role": "user", "content": "Where do godwits spend the winter?"}]}}
SCRIPT = '''
import os, shutil, sys
import godwit, torch
from godwit.hub import resolve
from safetensors.torch import save_file
from transformers import AutoModelForCausalLM, Trainer, TrainerCallback, TrainingArguments
from transformers.trainer_utils import get_last_checkpoint

name, output = sys.argv[1:]


class Publish(TrainerCallback):
    def on_train_begin(self, args, state, control, model, **_):
        self.publisher = godwit.Publisher("my-run", checkpoint=name, rewind=state.global_step == 0)
        if state.global_step:
            self.publisher.publish(model.state_dict(), state.global_step, rewind=True)

    def on_step_end(self, args, state, control, model, **_):
        self.publisher.publish(model.state_dict(), state.global_step)


class Hold(TrainerCallback):
    """Tells the test of each step, and saves the weights with the model's own files if the test names a directory."""

    def on_step_end(self, args, state, control, model, **_):
        print("step", state.global_step, flush=True)
        if directory := input():
            shutil.copytree(resolve(name), directory, ignore=shutil.ignore_patterns("*.safetensors"))
            weights = {key: t.bfloat16() for key, t in model.state_dict().items() if key != "lm_head.weight"}
            save_file(weights, f"{directory}/model.safetensors", {"format": "pt"})
            self.on_step_end(args, state, control, model)

    on_train_begin = on_step_end


tokens = torch.randint(1000, (6, 16), generator=torch.Generator().manual_seed(os.getpid()))  # Each job has other rollouts.
args = TrainingArguments(output, max_steps=6, save_steps=3, learning_rate=1e-5, lr_scheduler_type="constant", use_cpu=True,
                         per_device_train_batch_size=1, disable_tqdm=True, report_to=[])
Trainer(AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32), args, callbacks=[Publish(), Hold()],
        train_dataset=[{"input_ids": row, "labels": row} for row in tokens]).train(get_last_checkpoint(output))
'''


def content(answer: dict) -> dict:
    choice = answer["choices"][0]
    assert choice["logprobs"], f"the answer lacks log probabilities: {answer}"
    return {key: choice.get(key) for key in ("text", "message", "logprobs")} | {"prompt": answer["usage"]["prompt_tokens"]}


def make_sibling(directory: Path) -> Path:
    """It has the very same weights, so that nothing but its other files can give it away."""
    shutil.copytree(snapshot_download(MODEL, allow_patterns=["*.json", "*.txt", "model.safetensors"],
                                      ignore_patterns=["*/*", "*_results.json", "trainer_state.json"]), directory)
    for name, change in (("config.json", lambda old: {"rope_theta": old["rope_theta"] / 10}),
                         ("tokenizer_config.json", lambda old: {"chat_template": "Be brief.\n" + old["chat_template"]})):
        old = json.loads((directory / name).read_text())
        (directory / name).write_text(json.dumps(old | change(old)))
    return directory


class Story:
    def __init__(self, user: User, programs: Path, work: Path) -> None:
        self.user, self.programs, self.work, self.log = user, programs, work, user.home / "serve.log"
        self.seen: dict[str, tuple[Path, str, list[dict]]] = {}
        _, serve = start_hosts(user, free_port())
        for_cpu = Vllm.command(Path("MODEL"), SETUP, None)
        self.serve = user.start(self.log, *serve, *for_cpu[for_cpu.index("MODEL") + 1:])
        (work / "train.py").write_text(SCRIPT)

    @contextmanager
    def job(self, model: object, output: str) -> Iterator[subprocess.Popen]:
        (self.work / output).mkdir(exist_ok=True)
        env = self.user.env | {"HF_HUB_OFFLINE": "0", "HF_HOME": os.environ.get("HF_HOME", str(Path.home() / ".cache/huggingface")),
                               "PYTHONPATH": os.environ["TRAINERS_PATH"]}
        with subprocess.Popen([self.programs / "python", "train.py", str(model), output], env=env, cwd=self.work, text=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE) as trainer:
            try:
                yield trainer
            finally:
                trainer.kill()

    @staticmethod
    def reach(trainer: subprocess.Popen, step: int) -> None:
        for line in trainer.stdout:
            if line == f"step {step}\n":
                return
            if line.startswith("step "):
                print(file=trainer.stdin, flush=True)
        raise AssertionError(f"the trainer ended before step {step}")

    def observe(self, what: str, trainer: subprocess.Popen, step: int, starts: int, crash: bool = False) -> None:
        """The requests name no version and no run. `starts` is how often the engine must have been started by now."""
        self.reach(trainer, step)
        saved = self.work / f"saved-{len(self.seen)}"
        print(saved, file=trainer.stdin, flush=True)
        self.reach(trainer, step)
        self.user.run("wait", "--version", step, "--timeout", 550)
        gate, run = gate_after(starts, self.serve, self.log), self.user.json("seed", "status")["run"]
        replies = [Asked(gate, json.dumps(request).encode(), path=path, timeout=300).reply() for path, request in REQUESTS.items()]
        assert all((r.status, r.stamp(), r.headers["policy-run"]) == (200, (step, step), run) for r in replies), (what, replies)
        assert self.log.read_text(errors="replace").count("godwit: starting vllm") == starts, f"{what}: a needless restart"
        self.user.run("health")
        self.seen[what] = saved, run, [content(reply.json()) for reply in replies]
        print(f"{what}: version {step} of run {run[:8]} is served", flush=True)
        if crash:
            trainer.send_signal(signal.SIGKILL)
        else:
            print(file=trainer.stdin, flush=True)

    def tell(self) -> None:
        with self.job(MODEL, "first") as trainer:
            self.observe("before the crash", trainer, 5, 1, crash=True)
        with self.job(MODEL, "first") as trainer:
            self.observe("resumed", trainer, 3, 1)
            self.observe("finished", trainer, 6, 1)
            trainer.communicate()
            assert trainer.returncode == 0
        with self.job(MODEL, "second") as trainer:
            self.observe("run again", trainer, 0, 1)
            self.reach(trainer, 1)
        with self.job(make_sibling(self.work / "sibling"), "third") as trainer:
            self.observe("sibling", trainer, 0, 2)
            self.observe("sibling trained", trainer, 1, 2)
        assert len({run for _, run, _ in self.seen.values()}) == 4, "two jobs have the same stamps"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wheel", type=Path, help="use this wheel instead of building one")
    options = parser.parse_args()
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-jobs-") as work:
        programs = install(options.wheel or build_wheel(Path(work)), Path(work, "venv"))
        with User(programs / "godwit", OFFLINE | Vllm.base_environment() | {"PYTHONPATH": str(HERE / "stubs")}) as user:
            del user.env["GODWIT_LIBRARY"]
            story = Story(user, programs, Path(work))
            try:
                story.tell()
            except BaseException:
                print(story.log.read_text(errors="replace")[-6000:], file=sys.stderr)
                raise
        earlier: list[dict] = []
        for what, (saved, _, served) in story.seen.items():
            with Vllm(saved, Setup(("--served-model-name", "my-model"))) as stock:
                fresh = [content(stock.ask(path, **request)) for path, request in REQUESTS.items()]
            assert served == fresh, f"{what}: the island answers {served}, but a fresh load answers {fresh}"
            assert not any(answer in earlier for answer in fresh), f"{what}: the answers are those of an earlier version"
            earlier += fresh
            print(f"ok: {what} equals a fresh load", flush=True)


if __name__ == "__main__":
    main()
