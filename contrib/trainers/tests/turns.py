"""Each framework's turn in test_pool.py. A turn takes some steps, checks the replies' versions and returns the trained model.

TRL runs its whole training loop. AReaL and verl need GPUs to train, so plain PyTorch takes their steps, and their own code
generates and updates the weights. Each function says what it replaces.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import pkgutil
import shutil
import sys
import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass, field
from importlib.machinery import ModuleSpec
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import TestCase, mock

import pyarrow
import torch
from datasets import Dataset
from torch.nn.attention.bias import causal_lower_right
from transformers import AutoModelForCausalLM
from trl import AsyncGRPOConfig, AsyncGRPOTrainer, GRPOConfig, GRPOTrainer
from trl.trainer import async_grpo_trainer

import godwit
from godwit_trainers.pool import Pool
from godwit_trainers.trl import WeightTransfer

STEPS, TOKENS, PROMPT = 4, 8, [10, 11, 12]
CHATS = Dataset(pyarrow.table({"prompt": [[{"role": "user", "content": f"t{n} t{n + 1} t{n + 2}"}] for n in range(10, 74)]}),
                fingerprint="chats")  # datasets cannot compute one while pyarrow lies outside site-packages.
TRAINING = {"max_steps": STEPS, "learning_rate": 1e-3, "num_generations": 4, "max_completion_length": TOKENS, "temperature": 0.9,
            "per_device_train_batch_size": 8, "use_cpu": True, "bf16": False, "gradient_checkpointing": False,
            "save_strategy": "no", "report_to": [], "disable_tqdm": True, "logging_steps": STEPS}


@dataclass
class Run:
    model: Path
    address: str
    sockets: Path
    directory: Path
    engines: list[str] = field(default_factory=list)
    """The URLs of the islands' own servers."""

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    @property
    def publisher(self) -> dict[str, str]:
        return {"run": "run", "checkpoint": str(self.model), "daemon": str(self.sockets)}

    def newest(self) -> int:
        with godwit.Publisher(daemon=self.sockets) as publisher:
            return publisher.newest

    def load(self) -> Any:
        return AutoModelForCausalLM.from_pretrained(self.model, dtype=torch.float32)

    def save(self, model: Any, directory: Path) -> Path:
        """transformers saves the weights in bf16, and the other files are those of the first version."""
        model.save_pretrained(directory, state_dict={name: tensor.bfloat16() for name, tensor in model.state_dict().items()})
        (directory / "generation_config.json").unlink()
        return Path(shutil.copytree(self.model, directory, ignore=shutil.ignore_patterns("*.safetensors"), dirs_exist_ok=True))


def step(model: Any, completion: list[int]) -> None:
    tokens = torch.tensor([PROMPT + completion])
    model(tokens, labels=tokens).loss.backward()
    torch.optim.AdamW(model.parameters(), lr=TRAINING["learning_rate"]).step()
    model.zero_grad()


# --- AReaL ---

def areal(run: Run, steps: int = STEPS) -> Any:
    """Its client for vLLM generates, pauses, updates from disk and deletes the directory, in the order of its FSDP engine."""
    from areal.api.cli_args import GenerationHyperparameters, InferenceEngineConfig, NameResolveConfig
    from areal.api.io_struct import ModelRequest, WeightUpdateMeta
    from areal.engine.vllm_remote import RemotevLLMEngine
    from areal.utils import name_resolve, names

    name_resolve.reconfigure(NameResolveConfig(nfs_record_root=str(run.directory / "names")))
    model, engine = run.load(), RemotevLLMEngine(InferenceEngineConfig(experiment_name="e", trial_name="t", consumer_batch_size=1))
    with mock.patch.dict(os.environ, AREAL_LLM_SERVER_ADDRS=run.address):
        engine.initialize(train_data_parallel_size=1)
    meta = WeightUpdateMeta.from_disk("e", "t", str(run.directory))

    async def train() -> None:
        for version in range(1, steps + 1):
            sampling = GenerationHyperparameters(max_new_tokens=TOKENS, ignore_eos=True)
            reply = await engine.agenerate(ModelRequest(input_ids=PROMPT, gconfig=sampling))
            assert len(reply.output_logprobs) == TOKENS, reply
            step(model, reply.output_tokens)
            await asyncio.to_thread(engine.pause_generation)
            update = engine.update_weights_from_disk(meta.with_version(version))
            run.save(model, Path(meta.with_version(version).path))
            name_resolve.add(names.update_weights_from_disk("e", "t", engine.get_version()), str(time.time()))
            update.result()
            await asyncio.to_thread(engine.continue_generation)
            engine.set_version(version)
            assert run.newest() == version

    try:
        asyncio.run(train())
    finally:
        engine.destroy()
    return model


class LocalWorkers:
    """Stands in for AReaL's scheduler, whose workers find their addresses by a route to the internet. They are threads here."""

    def __init__(self) -> None:
        self.engines: dict[str, Any] = {}

    def create_workers(self, job: Any) -> None:
        assert not any(task.gpu for task in job.tasks), "the workers would take GPUs"
        self.workers = [SimpleNamespace(id=f"{job.role}/{rank}") for rank in range(job.replicas)]

    def get_workers(self, role: str) -> list[Any]:
        return self.workers

    def delete_workers(self, role: str) -> None:
        pass

    async def create_engine(self, worker_id: str, engine: str, engine_name: str, config: Any) -> None:
        self.engines[engine_name] = pkgutil.resolve_name(engine)(config)

    async def async_call_engine(self, worker_id: str, method: str, engine_name: str, http_timeout: float = 0, **named: Any) -> Any:
        result = await asyncio.to_thread(getattr(self.engines[engine_name], method), **named)
        return await (asyncio.wrap_future(result) if isinstance(result, Future) else result) if is_pending(result) else result


def is_pending(result: object) -> bool:
    return isinstance(result, Future) or inspect.isawaitable(result)


def areal_controller(run: Run) -> Any:
    """Its single controller has two workers, which both tell the pool of each update. Its versions follow the last turn's."""
    for name in "swanlab", "trackio", "wandb", "tensorboardX":  # Its trainer imports them for its logs.
        sys.modules.setdefault(name, mock.MagicMock(__spec__=ModuleSpec(name, None)))
    from areal.api.cli_args import GenerationHyperparameters, InferenceEngineConfig, SchedulingSpec
    from areal.api.io_struct import ModelRequest, WeightUpdateMeta
    from areal.engine.vllm_remote import RemotevLLMEngine
    from areal.trainer.rl_trainer import RolloutControllerV2
    from areal.utils import name_resolve, names

    from godwit_trainers import areal as hook

    with TestCase().assertRaisesRegex(ValueError, "http://HOST:PORT"):
        hook.install(run.address)
    hook.install(run.url)
    with TestCase().assertRaisesRegex(ValueError, "v2"):
        RolloutControllerV2.initialize(None, role="rollout")
    config = InferenceEngineConfig(experiment_name="e", trial_name="c", consumer_batch_size=1, backend="vllm:d2",
                                   scheduling_spec=(SchedulingSpec(gpu=1),))
    model, controller, first = run.load(), RemotevLLMEngine.as_controller(config, LocalWorkers()), run.newest()
    with mock.patch("areal.infra.controller.rollout_controller.gethostip", lambda: "127.0.0.1"):
        controller.initialize(role="rollout", server_args={"model": "it must not be started"})

    async def train() -> None:
        for version in range(first + 1, first + 3):
            sampling = GenerationHyperparameters(max_new_tokens=TOKENS, ignore_eos=True)
            step(model, (await controller.agenerate(ModelRequest(input_ids=PROMPT, gconfig=sampling))).output_tokens)
            meta = WeightUpdateMeta.from_disk("e", "c", str(run.directory)).with_version(version)
            await controller.pause_generation()
            run.save(model, Path(meta.path))
            name_resolve.add(names.update_weights_from_disk("e", "c", controller.get_version()), str(time.time()))
            await controller.update_weights_from_disk(meta)
            await controller.continue_generation()
            controller.set_version(version)
            assert run.newest() == version

    try:
        asyncio.run(train())
    finally:
        controller.destroy()
    return model


# --- verl ---

class LocalRay:
    """Runs Ray's actors on one thread of this process. A real Ray cluster would probe the metadata addresses of clouds."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def handle(self, actor: object) -> Any:
        async def call(name: str, args: tuple, kwargs: dict) -> Any:
            result = getattr(actor, name)(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        def method(name: str) -> Any:
            return SimpleNamespace(remote=lambda *args, **kwargs: Reference(
                asyncio.run_coroutine_threadsafe(call(name, args, kwargs), self.loop)))

        return SimpleNamespace(**{name: method(name) for name in dir(actor) if not name.startswith("_")})

    def remote(self, cls: type) -> Any:
        made = SimpleNamespace(remote=lambda *args, **kwargs: self.handle(cls(*args, **kwargs)), options=lambda **_: made)
        return made

    @staticmethod
    def get(references: list[Reference]) -> list[Any]:
        return [reference.future.result() for reference in references]


@dataclass(frozen=True)
class Reference:
    future: Any

    def __await__(self) -> Any:
        return asyncio.wrap_future(self.future).__await__()


def verl(run: Run) -> Any:
    """Its configuration, server manager, load balancer, client and checkpoint manager, as its separate_async trainer calls them."""
    import hydra
    from verl.checkpoint_engine import CheckpointEngineManager, CheckpointEngineRegistry
    from verl.utils.config import omega_conf_to_dataclass
    from verl.utils.import_utils import import_external_libs
    from verl.workers.rollout.llm_server import FullyAsyncLLMServerClient, LLMServerManager

    import_external_libs("godwit_trainers.verl")
    with hydra.initialize_config_module("verl.trainer.config", version_base=None):
        config = hydra.compose("ppo_trainer", [
            "trainer.v1.trainer_mode=separate_async", "actor_rollout_ref.hybrid_engine=False",
            f"actor_rollout_ref.model.path={run.model}",
            *(f"+actor_rollout_ref.rollout.checkpoint_engine.engine_kwargs.godwit.{key}={value}"
              for key, value in (run.publisher | {"pool": run.url}).items()),
            *(f"actor_rollout_ref.rollout.{setting}" for setting in (
                "name=godwit", "nnodes=1", "n_gpus_per_node=1", "tensor_model_parallel_size=1", "checkpoint_engine.backend=godwit",
                "ignore_eos=True", f"response_length={TOKENS}"))])
    settings, model, ray = omega_conf_to_dataclass(config.actor_rollout_ref.rollout.checkpoint_engine), run.load(), LocalRay()
    engine = ray.handle(CheckpointEngineRegistry.new("godwit", is_master=True, bucket_size=0, **settings.engine_kwargs["godwit"]))
    actor = SimpleNamespace(
        world_size=1, execute_checkpoint_engine=lambda method: [getattr(engine, method[0]).remote()],
        update_weights=lambda global_steps, mode: [engine.send_weights.remote(model.state_dict().items(), global_steps)])
    with mock.patch("ray.remote", ray.remote), mock.patch("ray.get", ray.get):
        servers = LLMServerManager.create(config=config)
        manager = CheckpointEngineManager(settings, actor, servers.get_replicas())
        client, first = servers.get_client(FullyAsyncLLMServerClient), run.newest() + 1
        for number in range(first, first + STEPS):
            step(model, [number])
            assert manager.update_weights(number)["godwit/version"] == number
            reply = asyncio.run(client.generate("id", prompt_ids=PROMPT, sampling_params={
                "temperature": 1.0, "top_p": 1.0, "top_k": -1, "repetition_penalty": 1.0, "logprobs": True}))
            assert len(reply.token_ids) == len(reply.log_probs) == TOKENS and reply.extra_fields["min_global_steps"] == number, reply
        with TestCase().assertRaises(godwit.GodwitError):  # as after a resume from an earlier step
            manager.update_weights(first)
    return model


# --- TRL ---

def high_tokens(completion_ids: list[list[int]], **_: object) -> list[float]:
    return [sum(ids) / max(1, len(ids)) for ids in completion_ids]


def trl_sync(run: Run) -> Any:
    """GRPOTrainer, with nothing replaced. An earlier job has left the pool paused."""
    Pool(run.url).pause()
    config = GRPOConfig(str(run.directory / "sync"), use_vllm=True, vllm_mode="server", vllm_server_base_url=run.url, **TRAINING)
    with WeightTransfer(pool=run.url, **run.publisher).replacing_nccl():
        trainer = GRPOTrainer(str(run.model), high_tokens, config, CHATS)
    replies, first = [], run.newest() + 1
    trainer.vllm_generation.vllm_client.session.hooks["response"].append(lambda reply, **_: replies.append(reply.json()))
    trainer.train()
    stamps = [(reply["weight_version_start"], reply["weight_version_end"]) for reply in replies]
    prompts = TRAINING["per_device_train_batch_size"] // TRAINING["num_generations"]
    assert stamps == [(version, version) for version in range(first, first + STEPS) for _ in range(prompts)], stamps
    return trainer.model


def attention(query: torch.Tensor, key: torch.Tensor, value: torch.Tensor, cu_seqlens_q: torch.Tensor,
              cu_seqlens_k: torch.Tensor, softmax_scale: float, **_: object) -> torch.Tensor:
    """Causal attention over packed sequences, each of which ends with its queries."""
    return torch.cat([torch.nn.functional.scaled_dot_product_attention(
        query[a:b].transpose(0, 1), key[c:d].transpose(0, 1), value[c:d].transpose(0, 1), causal_lower_right(b - a, d - c),
        scale=softmax_scale, enable_gqa=True).transpose(0, 1)
        for (a, b), (c, d) in zip(pairwise(cu_seqlens_q.tolist()), pairwise(cu_seqlens_k.tolist()), strict=True)])


class RecordingLoop(async_grpo_trainer.AsyncRolloutLoop):
    """Runs in TRL's rollout process, and notes TRL's label, the island's stamp and the choice of each reply."""

    async def _post(self, path: str, payload: dict, *more: Any) -> dict:
        reply = await super()._post(path, payload, *more)
        with Path(self.config.output_dir, "replies").open("a") as out:
            print(json.dumps([int(payload["cache_salt"][1:]), reply["weight_version_start"], reply["choices"][0]]), file=out)
        return reply


def recorded(output: Path) -> list[Any]:
    return [json.loads(line) for line in (output / "replies").read_text().splitlines()]


class RecordingTrainer(AsyncGRPOTrainer):
    loop_cls = RecordingLoop


def replace_flash_attention() -> None:
    """AsyncGRPOTrainer's kernel and its look-up of the GPU's speed need a GPU."""
    async_grpo_trainer.get_peak_flops_per_device = lambda *_: None
    async_grpo_trainer._flash_attn = lambda *_: SimpleNamespace(flash_attn_varlen_func=attention)


def trl_async(run: Run) -> Any:
    replace_flash_attention()
    config = AsyncGRPOConfig(str(run.directory / "async"), vllm_server_base_url=run.url, max_concurrent_rollouts=8, max_staleness=1,
                             token_budget=64, **TRAINING)
    trainer = RecordingTrainer(str(run.model), high_tokens, config, CHATS)
    WeightTransfer(pool=run.url, wait=False, **run.publisher).attach(trainer)
    before = run.newest()
    trainer.train()
    replies = [(label, stamp) for label, stamp, _ in recorded(run.directory / "async")]
    assert all(stamp - before >= label for label, stamp in replies), f"a reply is older than TRL believes: {replies}"
    assert len({stamp for _, stamp in replies}) >= 2 and run.newest() == before + STEPS + 1, replies
    print(f"{len(replies)} replies came from versions {sorted({stamp for _, stamp in replies})}")
    return trainer.model


# --- vLLM's weight transfer ---

def vllm_transfer(run: Run) -> Any:
    """vLLM's own factory, source and HTTP client, with nothing replaced and no setting but the address. A job fails during an update,
    and the next one resumes from its first step. Then the same happens with an engine in the place of the pool."""
    import requests
    from vllm.distributed.weight_transfer import HTTPVLLMWeightSyncClient, ModuleSource, WeightTransferTrainerFactory

    from godwit_engines.vllm_plugin import register

    register()  # as vLLM does through the wheel's entry point
    init_info = WeightTransferTrainerFactory._resolve_engine("godwit").init_info_cls(rank=0)

    def job(url: str, first_step: int) -> Any:
        model, client = run.load(), HTTPVLLMWeightSyncClient(url)
        with mock.patch.dict(os.environ, GODWIT_RUN=str(run.sockets)):
            engine = WeightTransferTrainerFactory.trainer_init(init_info, client=client, source=ModuleSource(model))
        for number in range(first_step, STEPS):
            step(model, [number])
            engine.send_weights()
            reply = requests.post(f"{url}/v1/completions", timeout=600,
                                  json={"prompt": PROMPT, "max_tokens": TOKENS, "return_weight_versions": True}).json()
            assert [span["version"] for span in reply["choices"][0]["weight_versions"]] == [str(run.newest())], reply
        with TestCase().assertRaises(requests.HTTPError):
            client.start_weight_update()
            client.update_weights({"run": "0" * 32, "version": 0})
        client.start_weight_update()  # The job fails before it has finished this update.
        engine.shutdown()
        return model

    return [job(url, first_step) for url in (run.url, run.engines[0]) for first_step in (0, 1)][-1]
