"""TRL's LoRA jobs choose their run by the rules of proto/ADAPTERS.md, "Several jobs". The island's engine is a mock."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace
from unittest import mock

import requests
import torch
from test_callback import arguments, load, lora
from test_hooks import check, main, raises
from test_last_step import PROMPTS
from tokenizers import Tokenizer, models
from transformers import AutoModelForCausalLM, PreTrainedTokenizerFast, Qwen3Config
from trl import GRPOConfig, GRPOTrainer
from trl.generation.vllm_generation import VLLMClient, VLLMGeneration

from godwit import Publisher
from godwit_trainers._shared_run import choose_run, name_of_job
from godwit_trainers.pool import Pool
from godwit_trainers.trl import WeightTransfer
from harness import User, free_port
from harness.mock_process import install_mock


@contextmanager
def without_run(has_engine):
    with User() as user:
        config = Qwen3Config(vocab_size=64, hidden_size=32, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2,
                             num_key_value_heads=1, head_dim=16)
        AutoModelForCausalLM.from_config(config).bfloat16().save_pretrained(user.home / "base")
        install_mock(user, "vllm")
        host = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1", "--pool", port := free_port(),
                         "--pool-root", user.home, "--cluster", f"127.0.0.1:{free_port()}")
        if has_engine:
            user.run("up", "--join", host["token"], "--name", "east")
            user.start(user.home / "serve.log", "serve", "--name", "east", "--gate", f"127.0.0.1:{free_port()}", "vllm",
                       "--enable-lora", "--skip-tokenizer-init")
        with mock.patch.dict(os.environ, GODWIT_RUN=host["run"], GODWIT=str(user.godwit)):
            fleet = SimpleNamespace(root=user.home, url=f"http://127.0.0.1:{port}", user=user)
            fleet.trainer, fleet.status = SimpleNamespace(fleet=fleet), lambda: user.json("seed", "status", code=None)
            yield fleet


def train(fleet, run, steps, resumes_from=None, merges=False, **options):
    """Returns the adapter's name, and the adapter that has answered at each step. The tokens are made up."""
    def generate(generation, prompts, **_):
        reply = requests.post(f"{fleet.url}/v1/completions", json={"model": generation.vllm_client.model, "prompt": [1]})
        reply.raise_for_status()
        labels.append(reply.headers.get("Policy-Adapter", "").rpartition(".")[0])
        return prompts, [[1 + i, 2] for i in range(len(prompts))], [[[-1.0]] * 2 for _ in prompts], None, None

    def connect(client, **_):
        vars(client).update(session=requests.Session(), base_url=fleet.url, model="tiny")

    tokenizer = PreTrainedTokenizerFast(tokenizer_object=Tokenizer(models.WordLevel({"end": 63}, "end")), eos_token="end")
    config = arguments(fleet.trainer, GRPOConfig, use_vllm=True, vllm_mode="server", num_generations=2, max_steps=steps,
                       vllm_importance_sampling_correction=False)
    transfer, labels = WeightTransfer(run, checkpoint=fleet.root / "base", pool=fleet.url, **options), []
    with (mock.patch.multiple(VLLMClient, __init__=connect, get_server_info=mock.DEFAULT),
          mock.patch.object(VLLMGeneration, "generate", generate),
          mock.patch("trl.generation.vllm_generation.select_adapter_sync", lambda *_, **__: not merges), transfer.replacing_nccl()):
        trainer = GRPOTrainer(load(fleet.trainer), lambda completion_ids, **_: [float(ids[0]) for ids in completion_ids], config,
                              PROMPTS, processing_class=tokenizer, peft_config=lora())
    trainer.train(resumes_from and str(fleet.root / "out" / resumes_from))
    return transfer.adapter, labels


def jobs_start_together(fleet):
    """They have different run names, and find first no run, and then one that has left their base."""
    def start(run):
        choice = choose_run(run, options, set)
        chosen.wait()
        with Publisher(choice.run, **options):
            chosen.wait()

    options, chosen = {"checkpoint": fleet.root / "base"}, threading.Barrier(3, timeout=600)
    for runs in 1, 2:
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(start, ("a", "b", "c")))
        log = (fleet.root / ".local/state/godwit/trainer/godwitd.log").read_text()
        check(fleet.status()["version"] == 0 and "policy_taken_over" not in log, f"run {runs} has been replaced: {log}")
        model = load(fleet.trainer, torch.bfloat16)
        model.model.norm.weight.data += 1
        with Publisher("full", **options) as publisher:
            publisher.publish(model.state_dict())
    check(choose_run("full", options, set).run == "full", "a job would replace the run whose name it has given")


def merged_weights(fleet):
    """TRL's choice comes after the job has begun the run, which must then get the job's name."""
    check(train(fleet, "merging", 1, merges=True) == (None, [""]), "the job has used an adapter")
    check((status := fleet.status())["run_name"] == "merging" and status["version"] == 2, f"the status is {status}")
    name, _ = train(fleet, "adapting", 1)
    with raises(RuntimeError, f"merged weights.* would end the adapters {name}"):
        train(fleet, "merging", 1, merges=True)
    check(Pool(fleet.url).adapters() == {name: 1}, "the adapter is gone")


def another_host(fleet):
    """Its adapters go through the pool. It resumes in a second start, with the name that it has chosen."""
    cluster = (fleet.root / ".local/state/godwit/trainer/cluster").read_text()
    with mock.patch.dict(os.environ, GODWIT_RUN="/nowhere", GODWIT_CLUSTER=cluster):
        for steps, checkpoint, wanted in (4, None, range(4)), (3, "checkpoint-2", [2]):
            _, labels = train(fleet, "far", steps, checkpoint, adapter="math")
            check(labels == [f"math@{step}" for step in wanted], f"the rollouts have come from {labels}")
            check(Pool(fleet.url).adapters() == {"math": steps}, "the last step is not the newest version")
    check(not any((fleet.root / "out/.vllm_lora").iterdir()), "the job has left its saves behind")


def names():
    for name in "my adapter", "math-v2":
        with raises(ValueError, "cannot be an adapter's name"):
            WeightTransfer(adapter=name)
    made = [name_of_job(run, output) for run in (None, "job") for output in ("/", "/a/out", "/b/out", "/a/.数学 v1", "/" + "n" * 99)]
    check(len(set(made)) == len(made) and name_of_job("job", "/b/../a/out/") == name_of_job("job", "/a/out"), f"{made}")
    for name in made:
        WeightTransfer(adapter=name)
        check(name[-8].isalpha(), f"the daemon would take {name} for a name with a date")


def test():
    torch.set_num_threads(1)
    names()
    for case in jobs_start_together, merged_weights, another_host:
        with without_run(has_engine=case is not jobs_start_together) as fleet:
            case(fleet)
        print(f"ok: {case.__name__}", flush=True)


if __name__ == "__main__":
    main(test)
