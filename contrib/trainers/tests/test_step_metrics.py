"""Each hook's step records reach TensorBoard and Weights & Biases through the framework's real logging code.

The arguments name cases. `slime=DIR`, `miles=DIR` and `vime=DIR` take the sources of those trainers, which are not on PyPI.
The daemons and the pool are real, and the island's engine is a mock. Weights & Biases runs offline, and the test has a network
without a route, for which it needs root or user namespaces.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tools/lab"))
from wan.regions import enter_own_network

if __name__ == "__main__":
    enter_own_network()  # before torch starts any thread
os.environ.update(WANDB_MODE="offline", WANDB_ERROR_REPORTING="false", WANDB_SILENT="true", WANDB_CONSOLE="off")

import asyncio
import importlib
import importlib.util
import itertools
import multiprocessing
import threading
import time
from argparse import Namespace
from collections import defaultdict
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from types import ModuleType
from unittest import TestCase, mock

import torch
import wandb
from logged import from_tensorboard, from_wandb
from peft import get_peft_model
from test_callback import DATA, arguments, load, lora
from test_hooks import check, main
from test_last_step import PROMPTS
from tokenizers import Tokenizer, models
from transformers import AutoModelForCausalLM, PreTrainedTokenizerFast, Qwen3Config, Trainer, TrainerCallback
from transformers.integrations import TensorBoardCallback

from godwit import Publisher
from godwit_trainers import _step_records
from godwit_trainers._step_axis import StepAxis
from godwit_trainers._step_records import PolledRecords
from godwit_trainers.callback import PublishCallback
from godwit_trainers.pool import Pool
from godwit_trainers.trl import WeightTransfer
from harness import User, ask, free_port, wait_for
from harness.mock_process import install_mock
from harness.serving import serving

STEPS = 4
SLOW_STEP, SLOW_S = 3, 2
BOTH = {"report_to": ["tensorboard", "wandb"], "max_steps": STEPS, "save_strategy": "no"}


@contextmanager
def served():
    """Yields a mesh of `godwit up` whose pool serves a tiny model as version 0. `trainer` is for the helpers of test_callback.py."""
    with User() as user:
        config = Qwen3Config(vocab_size=64, hidden_size=32, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2,
                             num_key_value_heads=1, head_dim=16)
        AutoModelForCausalLM.from_config(config).bfloat16().save_pretrained(user.home / "base")
        install_mock(user, "vllm")
        host = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1", "--pool", port := free_port())
        user.run("up", "--join", host["token"], "--name", "east")
        os.chdir(user.home)
        os.environ.update(GODWIT_RUN=host["run"], GODWIT=str(user.godwit), WANDB_DIR=str(user.home), HOME=str(user.home),
                          TENSORBOARD_DIR=str(user.home / "board"))
        Publisher("run", checkpoint=user.home / "base").close()
        fleet = Namespace(root=user.home, port=port, url=f"http://127.0.0.1:{port}")
        fleet.trainer = Namespace(fleet=fleet)
        user.start(user.home / "serve.log", "serve", "--name", "east", "vllm", "--enable-lora", "--skip-tokenizer-init")
        serving(user.home / "serve.log", 1)
        Pool(fleet.url).update(0)
        wait_for("the first record", 60, lambda: [record["complete"] for record in Pool(fleet.url).steps()] == [True])
        yield fleet


def roll_out(fleet):
    reply = ask(fleet.port, b'{"model": "tiny", "prompt": [1], "max_tokens": 2}')
    check(reply.status == 200, f"a rollout has failed: {reply}")


def train_step(fleet, model):
    roll_out(fleet)
    with torch.no_grad():
        model.model.norm.weight += 1
    time.sleep(0.1)


def update(fleet, model, version):
    """It stands for the ranks of a framework whose logger is in another process."""
    with Publisher() as publisher:
        Pool(fleet.url).wait_served(publisher.publish(model.state_dict(), version))


def equals_the_daemon(fleet, points, steps, prefix="godwit/", adapters=False):
    """Each record of the job is logged once, in order, with all of its figures, at these steps if they are given."""
    records = [record for record in Pool(fleet.url).steps()[1:] if bool(record["adapter"]) == adapters]
    logged_at = [step for step, _ in points[f"{prefix}version"]]
    check(len(records) == len(logged_at) >= STEPS and logged_at == sorted(set(logged_at)), f"{records} were logged at {logged_at}")
    check(steps is None or logged_at == list(steps), f"the records were logged at the steps {logged_at}")
    for name in "version", "patch_bytes", "encode_s", "served_s", "pause_s", "staleness_max", "rollouts":
        wanted = [(step, record[name]) for step, record in zip(logged_at, records, strict=True) if record[name] is not None]
        got = points[prefix + name]
        check(len(got) == len(wanted) and all(s == t and abs(a - b) < 1e-3 for (s, a), (t, b) in zip(got, wanted, strict=True)),
              f"{name} is {got}, but the daemon has {wanted}")
    check(all(record["complete"] and record["patch_bytes"] > 0 for record in records), f"{records}")


def trainer_has_logged(fleet, steps, **more):
    wandb.finish()
    for points in from_tensorboard(fleet.root), from_wandb(fleet.root, "train/global_step"):
        equals_the_daemon(fleet, points, steps, "train/godwit/", **more)
    return points


# --- transformers and TRL ---

def callback(fleet):
    """Its own metrics are logged as before, and neither its history nor the user's callbacks see a record."""
    class WantsTheLoss(TrainerCallback):
        def on_log(self, *_, logs, **__):
            seen.append("loss" in logs or "train_loss" in logs)

    seen, config = [], arguments(fleet.trainer, logging_strategy="steps", logging_steps=2, **BOTH)
    trainer = Trainer(load(fleet.trainer), config, train_dataset=DATA, callbacks=[PublishCallback(), WantsTheLoss()])
    before = list(trainer.callback_handler.callbacks)
    trainer.train()
    points = trainer_has_logged(fleet, range(1, STEPS + 1))
    check([step for step, _ in points["train/loss"]] == [2, 4] and seen == [True] * 3, f"{points['train/loss']}, {seen}")
    check(len(trainer.state.log_history) == 3 and trainer.callback_handler.callbacks == before, "the trainer has changed")


def callback_with_adapter(fleet):
    Trainer(get_peft_model(load(fleet.trainer), lora()), arguments(fleet.trainer, **BOTH), train_dataset=DATA,
            callbacks=[PublishCallback(adapter="math")]).train()
    trainer_has_logged(fleet, range(STEPS + 1), adapters=True)


def broken_logger_and_no_records(fleet):
    """No record comes. Training ends well, and the last step is logged with what the trainer knows."""
    class Broken(TensorBoardCallback):
        def on_log(self, *_, logs, **__):
            if "godwit/version" in logs:
                raise OSError("the disk is full")

    with mock.patch.object(Publisher, "step_records", lambda _: []), TestCase().assertLogs("godwit.steps") as said:
        Trainer(load(fleet.trainer), arguments(fleet.trainer, **BOTH | {"report_to": ["tensorboard"]}), train_dataset=DATA,
                callbacks=[Broken(), PublishCallback()]).train()
    check(sum("the disk is full" in line for line in said.output) == 1, f"{said.output}")
    check(from_tensorboard(fleet.root)["train/godwit/version"] == [(STEPS, STEPS)], "the last step is not logged")


def grpo_trainer(fleet, **more):
    """The real GRPOTrainer. Each of its batches sends one request to the pool, but its tokens are made up."""
    from trl import GRPOConfig, GRPOTrainer
    from trl.generation.vllm_generation import VLLMClient, VLLMGeneration

    def generate(generation, prompts, **_):
        roll_out(fleet)
        time.sleep(SLOW_S * (next(steps) == SLOW_STEP))
        return prompts, [[1 + i, 2] for i in range(len(prompts))], [[[-1.0]] * 2 for _ in prompts], None, None

    def reward(completion_ids, **_):
        return [float(ids[0]) for ids in completion_ids]

    steps = itertools.count(1)
    tokenizer = PreTrainedTokenizerFast(tokenizer_object=Tokenizer(models.WordLevel({"end": 63}, "end")), eos_token="end")
    config = arguments(fleet.trainer, GRPOConfig, num_generations=2, use_vllm=True, vllm_mode="server", vllm_server_base_url=fleet.url,
                       vllm_importance_sampling_correction=False, logging_strategy="steps", logging_steps=STEPS, **BOTH)
    with (WeightTransfer("run", checkpoint=fleet.root / "base", pool=fleet.url).replacing_nccl(),
          mock.patch.object(VLLMClient, "get_server_info"), mock.patch.object(VLLMGeneration, "generate", generate),
          mock.patch("trl.generation.vllm_generation.select_adapter_sync", lambda *_, **__: True),
          mock.patch.object(VLLMClient, "__init__", lambda client, **_: vars(client).update(
              session=importlib.import_module("requests").Session(), base_url=fleet.url))):
        return GRPOTrainer(load(fleet.trainer), reward, config, PROMPTS, processing_class=tokenizer, **more)


def has_the_trainers_waits(fleet, points):
    """The pool waits for a report only briefly until it has had one, so the first step is left out."""
    held = [seconds for _, seconds in points["train/godwit/update_wait_s"]][-STEPS:]
    recorded = [record["update_wait_s"] for record in Pool(fleet.url).steps()][-STEPS:]
    check(all(abs(a - b) < 1e-4 for a, b in zip(held, recorded, strict=True)), f"the trainer has waited {held}, not {recorded}")


def grpo(fleet):
    """Step 0 publishes version 1. Each synchronous step has one rollout, which is not stale, and the hook reports its wait."""
    grpo_trainer(fleet).train()
    points = trainer_has_logged(fleet, range(STEPS + 1))
    for name, value in ("rollouts", 1), ("staleness_max", 0):
        check(points[f"train/godwit/{name}"][-STEPS:] == [(step, value) for step in range(1, STEPS + 1)], f"{name}: {points}")
    waits = points["train/godwit/rollout_wait_s"][-STEPS:]
    check([step for step, seconds in waits if seconds > 0] == list(range(1, STEPS + 1)), f"the waits are {waits}")
    check(dict(waits)[SLOW_STEP] >= SLOW_S, f"the long wait is not in the record of its step: {waits}")
    held, encoded = (dict(points[f"train/godwit/{name}"]) for name in ("update_wait_s", "encode_s"))
    check(all(held[step] > encoded[step] for step in held), f"the trainer has waited {held}, and encoding has taken {encoded}")
    has_the_trainers_waits(fleet, points)
    check(len(points["train/reward"]) == 1, "TRL has flushed its own metrics early")


def grpo_with_adapter(fleet):
    grpo_trainer(fleet, peft_config=lora()).train()
    has_the_trainers_waits(fleet, trainer_has_logged(fleet, range(STEPS + 1), adapters=True))


def async_grpo(fleet):
    """AsyncGRPOTrainer's own weight sync and callback. Its constructor is left out, which needs a vLLM server."""
    from accelerate import Accelerator
    from transformers import TrainerControl, TrainerState
    from transformers.integrations import WandbCallback
    from transformers.trainer_callback import CallbackHandler
    from trl.trainer.async_grpo_trainer import AsyncGRPOTrainer, StepIntervalCallback

    trainer, state, args = AsyncGRPOTrainer.__new__(AsyncGRPOTrainer), TrainerState(), arguments(fleet.trainer)
    vars(trainer).update(model=load(fleet.trainer), accelerator=Accelerator(cpu=True), weight_transfer=None, model_version=0,
                         rollout_worker=None, processing_class=None, _lora_sync=False, _metrics={"train": defaultdict(list)})
    callbacks = [TensorBoardCallback(), WandbCallback(), StepIntervalCallback(trainer._sync_weight, 2)]
    trainer.callback_handler = events = CallbackHandler(callbacks, trainer.model, None, None, None)
    WeightTransfer("run", checkpoint=fleet.root / "base", pool=fleet.url, wait=False).attach(trainer)
    events.on_train_begin(args, state, TrainerControl())
    trainer._sync_weight()
    for state.global_step in range(1, 6):  # noqa: B020
        train_step(fleet, trainer.model)
        events.on_step_end(args, state, TrainerControl())
    events.on_train_end(args, state, TrainerControl())
    trainer.weight_transfer.destroy()
    trainer_has_logged(fleet, [0, 2, 4, 5])


# --- frameworks that number the rows of Weights & Biases ---

def await_poll():
    """A real step lasts longer than a record takes to reach the logger's process."""
    time.sleep(2)


def keeps_its_rows(fleet, steps, record_steps):
    for points in from_tensorboard(fleet.root), from_wandb(fleet.root):
        equals_the_daemon(fleet, points, record_steps)
        check([step for step, _ in points["reward"]] == list(steps), f"the framework's own rows are {points['reward']}")


def verl(fleet):
    from verl.utils.tracking import Tracking

    from godwit_trainers.verl import GodwitCheckpointEngine

    model, engine = load(fleet.trainer), GodwitCheckpointEngine(0, True, pool=fleet.url, external_rollouts=True)
    tracking = Tracking("project", "experiment", ["console", "tensorboard", "wandb"], {"trainer": {}})
    for step in range(1, STEPS + 1):
        train_step(fleet, model)
        await_poll()
        engine.build_topology(1, 0, [engine.prepare()])
        metrics = asyncio.run(engine.send_weights(iter(model.state_dict().items()), step))
        tracking.log(data=metrics | {"reward": 1.0, "timing_s/step": 1.0, "timing_s/update_weights": step / 8,
                                     "timing_s/gen": step / 4}, step=step)
    tracking.finish(exit_code=0)
    keeps_its_rows(fleet, range(1, STEPS + 1), range(1, STEPS + 1))
    for name, share in ("update_wait_s", 1 / 8), ("rollout_wait_s", 1 / 4):
        waits = from_tensorboard(fleet.root)[f"godwit/{name}"]
        check(waits == [(step, step * share) for step in range(1, STEPS + 1)], f"{name} is {waits}")


def verl_without_pool(fleet):
    """The metrics that the checkpoint engine reports itself agree with the records, and also cover the last step."""
    from verl.utils.tracking import Tracking

    from godwit_trainers.verl import GodwitCheckpointEngine

    model, engine = load(fleet.trainer), GodwitCheckpointEngine(0, True, external_rollouts=True)
    tracking, reported = Tracking("project", "experiment", ["tensorboard", "wandb"], {"trainer": {}}), []
    for step in range(1, STEPS + 1):
        train_step(fleet, model)
        await_poll()
        engine.build_topology(1, 0, [engine.prepare()])
        reported.append(asyncio.run(engine.send_weights(iter(model.state_dict().items()), step)))
        tracking.log(data=reported[-1] | {"reward": 1.0}, step=step)
    tracking.finish(exit_code=0)
    sizes = {record["version"]: record["patch_bytes"] for record in Pool(fleet.url).steps()[1:]}
    check(list(sizes.values()) == [metrics["godwit/patch_bytes"] for metrics in reported], f"{sizes} differ from {reported}")
    for points in from_tensorboard(fleet.root), from_wandb(fleet.root):
        check(dict(points["godwit/patch_bytes"]) == sizes, f"the sizes are {points['godwit/patch_bytes']}")
        check([step for step, _ in points["godwit/served_s"]] == list(range(1, STEPS)), f"{points['godwit/served_s']}")


def areal(fleet):
    for name in "swanlab", "trackio":
        sys.modules[name] = mock.MagicMock(__spec__=ModuleSpec(name, None))
    from areal.api.cli_args import BaseExperimentConfig, StatsLoggerConfig, TensorBoardConfig, WandBConfig
    from areal.api.io_struct import FinetuneSpec
    from areal.utils.stats_logger import StatsLogger

    from godwit_trainers import areal as hook

    hook.install(fleet.url)
    config = StatsLoggerConfig("e", "t", str(fleet.root), WandBConfig(mode="offline"), tensorboard=TensorBoardConfig(str(fleet.root)))
    with mock.patch("wandb.login"):
        logger = StatsLogger(BaseExperimentConfig("e", "t", stats_logger=config), FinetuneSpec(2, 2, 1))
    model = load(fleet.trainer, torch.bfloat16)
    for step in range(STEPS):
        train_step(fleet, model)
        await_poll()
        update(fleet, model, step + 1)
        logger.commit(*divmod(step, 2), step, {"reward": 1.0})
    logger.close()
    keeps_its_rows(fleet, range(STEPS), range(STEPS))


def load_alone(name):
    """Imports a module without running its packages' own code, which needs the framework's other dependencies."""
    directory = Path(next(iter(importlib.util.find_spec(name.partition(".")[0]).submodule_search_locations))).parent
    for end in range(1, name.count(".") + 1):
        package = sys.modules.setdefault(parent := ".".join(name.split(".")[:end]), ModuleType(parent))
        package.__path__ = [str(directory.joinpath(*parent.split(".")))]
    return importlib.import_module(name)


def skyrl(fleet):
    """It has one backend at a time, and its rows close their steps, so a record goes to the step after its own."""
    from godwit_trainers._skyrl_metrics import log_step_records

    sys.modules["skyrl.train.config"] = mock.Mock(get_config_as_dict=lambda _: {})
    tracking = load_alone("skyrl.train.utils.tracking").Tracking("project", "experiment", "wandb")
    log_step_records(fleet.url, None)
    model = load(fleet.trainer, torch.bfloat16)
    for step in range(1, STEPS + 1):
        train_step(fleet, model)
        await_poll()
        update(fleet, model, step)
        tracking.log({"reward": 1.0}, step=step, commit=True)
    tracking.finish()
    equals_the_daemon(fleet, points := from_wandb(fleet.root), None)
    check([step for step, _ in points["reward"]] == list(range(1, STEPS + 1)), f"SkyRL's own rows are {points['reward']}")
    check(all(step - version in (0, 1) for step, version in points["godwit/version"]), f"{points['godwit/version']}")


def vllm_backend(fleet):
    from vllm.distributed.weight_transfer import HTTPVLLMWeightSyncClient, ModuleSource

    from godwit_trainers.vllm_backend import GodwitTrainerEngine, GodwitTrainerInitInfo

    wandb.init(project="project")
    model = load(fleet.trainer)
    engine = GodwitTrainerEngine.trainer_init(GodwitTrainerInitInfo(rank=0), client=HTTPVLLMWeightSyncClient(fleet.url),
                                              source=ModuleSource(model))
    for step in range(1, STEPS + 1):
        train_step(fleet, model)
        engine.send_weights()
        wandb.log({"reward": 1.0}, step=step)
    engine.shutdown()
    wandb.finish()
    equals_the_daemon(fleet, points := from_wandb(fleet.root), None)
    check([step for step, _ in points["reward"]] == list(range(1, STEPS + 1)), f"the trainer's own rows are {points['reward']}")


# --- slime and its variants ---

def slime_variant(fleet, package, directory):
    """The framework's own logging module, under an actor that stands in for its Megatron rank. It updates through the disk's hook."""
    from godwit_trainers import slime

    sys.path.insert(0, directory)
    tracking = importlib.import_module("miles.utils.tracking_utils.tracking" if package == "miles" else
                                       f"{package}.observability.logging_utils")
    args = Namespace(use_wandb=False, use_tensorboard=True, tb_project_name="p", tb_experiment_name="e", num_rollout=STEPS,
                     rollout_external_engine_addrs=[fleet.url])
    tracking.init_tracking(args, primary=False)
    wandb.init(project="project")
    args.use_wandb = True
    if package == "miles":
        tracking._manager._backends.append(tracking.WandbBackend())
    model = load(fleet.trainer, torch.bfloat16)

    class Updater:
        weight_version = 0

        def update_weights(self):
            self.weight_version += 1
            with mock.patch.object(slime, "_run"):
                slime.post_write(args, f"weight_v{self.weight_version}", None)
            update(fleet, model, self.weight_version)

    class Actor:
        __module__ = "actor"
        weight_updater = Updater()

        def train_actor(self, rollout_id, data):
            train_step(fleet, model)

        def update_weights(self):
            self.weight_updater.update_weights()

    sys.modules["actor"] = Namespace(init_tracking=tracking.init_tracking, is_megatron_main_rank=lambda: True)
    (actor := Actor()).update_weights()
    for rollout in range(STEPS):
        actor.train_actor(rollout, None)
        actor.update_weights()
    wandb.finish()
    wait_for("TensorBoard's thread", 60, lambda: len(from_tensorboard(fleet.root)["godwit/version"]) == STEPS + 1)
    for points in from_tensorboard(fleet.root), from_wandb(fleet.root, "godwit/step"):
        equals_the_daemon(fleet, points, range(1, STEPS + 2))


# --- the shared code, on made-up records ---

def record(version, complete=True, at=0, **more):
    return {"version": version, "complete": complete, "published_ns": at or version, **more}


def late_and_odd_records(_fleet):
    """Three records arrive together, late. Neither a pool that hangs nor one that talks nonsense holds a step up."""
    def arrive(*records):
        answers[:] = [record(1), *records]
        seen = len(asked)
        wait_for("two more polls", 60, lambda: len(asked) > seen + 1)

    def write(metrics, step):
        rows.append((step, metrics["godwit/version"]))

    answers, asked, rows = [record(1)], [], []
    axis = StepAxis(PolledRecords(lambda: asked.append(1) or list(answers), 0.01))
    for step, records in enumerate(([], [record(2, False)], [record(2, False), record(3)], [*map(record, (2, 3, 4))],
                                    [*map(record, (2, 3, 4, 5))], [record(3, at=9), record(4, False, at=10)]), 2):
        arrive(*records)
        axis.before_row(step, write)
    with mock.patch.object(_step_records, "_LAST_RECORD_S", 0.2):
        axis.finish(write)
    check(rows == [(4, 2), (5, 3), (6, 4), (7, 5), (8, 3), (9, 4)], f"the rows are {rows}")  # The last two follow a rewind.

    answers, asked = [record(1), record(7, at=2, adapter="own")], []
    own = PolledRecords(lambda: asked.append(1) or list(answers), 0.01, job="own")
    wait_for("the first poll", 60, lambda: own.has_answered)
    arrive(record(1, False, at=4, adapter="other"), record(2, at=6, adapter="other"), record(4, at=5, adapter="own"))
    check(own.take() == [record(4, at=5, adapter="own")], "another job's records have got in the way")
    own.close()

    for fetch in threading.Event().wait, lambda: [{"steps": 1}], lambda: 1 / 0:
        axis, rows = StepAxis(PolledRecords(fetch, 0.01)), []
        axis.before_row(1, write)
        with mock.patch.object(_step_records, "_FIRST_RECORD_S", 0.2):
            axis.finish(write)
        check(not rows, f"{rows}")


def run_case(word):
    name, _, directory = word.partition("=")
    directory = directory and os.path.abspath(directory)
    with served() as fleet:
        slime_variant(fleet, name, directory) if directory else globals()[name](fleet)
    wandb.teardown()


def test():
    """Each case has a process of its own, since hooks and loggers change their process for good."""
    torch.set_num_threads(1)
    failed = []
    for word in sys.argv[1:] or ("late_and_odd_records", "callback", "callback_with_adapter", "broken_logger_and_no_records",
                                 "grpo", "grpo_with_adapter", "async_grpo", "verl", "verl_without_pool", "areal", "skyrl",
                                 "vllm_backend"):
        (case := multiprocessing.get_context("fork").Process(target=run_case, args=[word])).start()
        case.join()
        failed += [word] * bool(case.exitcode)
        print(f"{word}: {'FAILED' if case.exitcode else 'ok'}", flush=True)
    check(not failed, f"these cases have failed: {failed}")


if __name__ == "__main__":
    main(test)
