"""When a job ends, the newest version has the weights that its trainer ends with. The arguments name cases."""

import asyncio
import os
import sys
from argparse import Namespace
from collections import defaultdict
from unittest import mock

os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", TORCHDYNAMO_DISABLE="1")

import pyarrow
import torch
from accelerate import Accelerator
from datasets import Dataset
from test_callback import DATA, arguments, load, saved_bits, serves
from test_hooks import check, main, trainer_host, without_connecting
from tokenizers import Tokenizer, models
from transformers import AutoModelForCausalLM, PreTrainedTokenizerFast, Qwen3Config, Trainer, TrainerCallback, TrainerControl
from transformers.trainer_callback import CallbackHandler
from trl import GRPOConfig, GRPOTrainer
from trl.generation.vllm_generation import VLLMClient, VLLMGeneration
from trl.trainer.async_grpo_trainer import AsyncGRPOTrainer, StepIntervalCallback

from godwit import Publisher
from godwit_trainers import slime
from godwit_trainers.callback import PublishCallback
from godwit_trainers.pool import Pool
from godwit_trainers.trl import WeightTransfer

PROMPTS = Dataset(pyarrow.table({"prompt": ["end"] * 8}), fingerprint="prompts")
KEEPS_THE_FIRST = {"load_best_model_at_end": True, "eval_strategy": "steps", "eval_steps": 1, "save_steps": 1,
                   "metric_for_best_model": "rank"}


class PrefersEarlierSteps(TrainerCallback):
    def on_evaluate(self, args, state, control, metrics, **_):
        metrics["eval_rank"] = -state.global_step


class FinalEvaluation(TrainerCallback):
    def on_train_end(self, *_, **__):
        with Publisher() as publisher:
            self.version = publisher.newest


def serves_model(host, version, model):
    serves(host, version, saved_bits(model, host.fleet.root / "saved"))


def grpo(host):
    """The real GRPOTrainer, with made-up rollouts."""
    def generate(generation, prompts, **_):
        return prompts, [[1 + i, 2] for i in range(len(prompts))], [[[-1.0]] * 2 for _ in prompts], None, None

    def reward(completion_ids, **_):
        return [float(ids[0]) for ids in completion_ids]

    tokenizer = PreTrainedTokenizerFast(tokenizer_object=Tokenizer(models.WordLevel({"end": 63}, "end")), eos_token="end")
    constructor = Trainer.__init__
    # Without `step`, the weights before the first step are version 1. An evaluation has already sent the last step.
    for run, has_step, more, last in (("steps", True, {}, 3), ("counted", False, {}, 4),
                                      ("evaluated", False, {"eval_strategy": "steps", "eval_steps": 3}, 4),
                                      ("best", True, KEEPS_THE_FIRST, 4)):
        config = arguments(host, GRPOConfig, max_steps=3, num_generations=2, use_vllm=True, vllm_mode="server",
                           vllm_importance_sampling_correction=False, **more)
        step = (lambda: trainer.state.global_step) if has_step else None  # noqa: B023
        with (WeightTransfer(run, checkpoint=host.fleet.root / "base", step=step).replacing_nccl(),
              mock.patch.object(VLLMClient, "__init__", without_connecting),
              mock.patch.object(VLLMGeneration, "generate", generate)):
            trainer = GRPOTrainer(load(host), reward, config, PROMPTS, PROMPTS, tokenizer,
                                  callbacks=[PrefersEarlierSteps(), evaluation := FinalEvaluation()])
        check(Trainer.__init__ is constructor, "the hook has outlasted its block")
        trainer.vllm_generation.vllm_client = mock.MagicMock()
        trainer.train()
        check(evaluation.version == last, f"{run}: a callback evaluates version {evaluation.version}")
        serves_model(host, last, trainer.model)


def async_grpo(host):
    """AsyncGRPOTrainer's own callback syncs every second step. Its constructor is left out, which needs a vLLM server."""
    for steps, versions in (3, 3), (4, 3):
        trainer, state = AsyncGRPOTrainer.__new__(AsyncGRPOTrainer), Namespace(global_step=0)
        vars(trainer).update(model=load(host), accelerator=Accelerator(cpu=True), weight_transfer=None, model_version=0,
                             rollout_worker=None, processing_class=None, _lora_sync=False, _metrics={"train": defaultdict(list)})
        trainer.callback_handler = events = CallbackHandler([StepIntervalCallback(trainer._sync_weight, 2)], None, None, None, None)
        with mock.patch("godwit_trainers.trl.Pool") as pool:
            WeightTransfer(f"run-{steps}", checkpoint=host.fleet.root / "base", pool="unused", wait=False).attach(trainer)
        trainer._sync_weight()
        for state.global_step in range(1, steps + 1):  # noqa: B020
            trainer.model.model.norm.weight.data += 1
            events.on_step_end(None, state, TrainerControl())
        events.on_train_end(None, state, TrainerControl())
        trainer.weight_transfer.destroy()
        check(pool().pause.mock_calls == [mock.call(ends_with_job=True)] * versions, f"{pool().pause.mock_calls}")
        serves_model(host, versions, trainer.model)


def callback(host):
    """The best checkpoint follows the last step as a further version, unless it is that step."""
    for steps, last in (3, 4), (1, 1):
        model = load(host)
        Trainer(model, arguments(host, max_steps=steps, **KEEPS_THE_FIRST), train_dataset=DATA, eval_dataset=DATA,
                callbacks=[PrefersEarlierSteps(), PublishCallback()]).train()
        serves_model(host, last, model)


def verl(host):
    """With wait=False, the driver waits for the pool before it validates. A job's first step ends an earlier job's pause."""
    import hydra
    from verl.trainer.ppo.v1.trainer_separate_async import PPOTrainerSeparateAsync

    from godwit_trainers.verl import GodwitCheckpointEngine, verl_pool

    with hydra.initialize_config_module("verl.trainer.config", version_base=None):
        config = hydra.compose("ppo_trainer", [
            f"actor_rollout_ref.model.path={host.fleet.root}/base", "actor_rollout_ref.rollout.name=godwit",
            "actor_rollout_ref.rollout.checkpoint_engine.backend=godwit",
            "+actor_rollout_ref.rollout.checkpoint_engine.engine_kwargs.godwit="
            f"{{pool:unused,wait:False,checkpoint:'{host.fleet.root}/base'}}"])
    with mock.patch("ray.remote"), mock.patch.object(verl_pool, "_report_waits"), mock.patch.object(Pool, "_post") as post:
        asyncio.run(verl_pool.PoolReplica(0, config.actor_rollout_ref.rollout, config.actor_rollout_ref.model).init_standalone())
        PPOTrainerSeparateAsync.on_validate_begin(Namespace(global_steps=7, current_mode=None))
        hook = GodwitCheckpointEngine(0, True, pool="unused", checkpoint=host.fleet.root / "base")
        for step in 1, 2:
            asyncio.run(hook.send_weights(iter(load(host).state_dict().items()), step))
    calls = [call.args[1].get("new_version", call.args[0]) for call in post.mock_calls]
    check(calls == ["7", "1", "/resume", "2"], f"the pool has got {calls}")


def slime_interval(_host):
    """Its train_async.py updates every few rollouts. The actor is a mock."""
    def install(**settings):
        class Actor:
            def train_actor(self, rollout_id, data):
                return "trained"

        module = Namespace(MegatronTrainRayActor=Actor, create_weight_updater=lambda: None)
        with mock.patch.dict(sys.modules, {"slime.backends.megatron_utils.actor": module,
                                           "godwit_trainers._slime_updater": mock.Mock()}):
            slime.install(Namespace(update_weight_transport="nccl", colocate=False, offload_train=False,
                                    rollout_external_engine_addrs=["127.0.0.1:1"], **settings))
        module.create_weight_updater()
        return Actor()

    def fail():
        raise RuntimeError("the pool is down")

    updates = []
    counting = Namespace(update_weights=lambda: updates.append(rollout))
    for updater, interval, wanted in ((counting, 1, []), (counting, 2, []), (counting, 3, [3]),
                                      (Namespace(update_weights=fail), 3, [])):  # The job must still get to save its step.
        actor = install(num_rollout=4, update_weights_interval=interval)
        actor.weight_updater, updates[:] = updater, []
        for rollout in range(4):
            check(actor.train_actor(rollout, None) == "trained", "the step's result is lost")
        check(updates == wanted, f"with the interval {interval}, the hook adds the updates {updates}")


def test():
    torch.set_num_threads(1)
    config = Qwen3Config(vocab_size=64, hidden_size=32, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2,
                         num_key_value_heads=1, head_dim=16)
    for name in sys.argv[1:] or ("grpo", "async_grpo", "callback", "verl", "slime_interval"):
        with trainer_host() as host:
            AutoModelForCausalLM.from_config(config).bfloat16().save_pretrained(host.fleet.root / "base")
            globals()[name](host)
        print(f"{name}: the last step is published")


if __name__ == "__main__":
    main(test)
