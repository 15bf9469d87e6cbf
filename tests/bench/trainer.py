"""What a step costs each of four trainer ranks, for each hook and format.

The model has the layers of Qwen2.5-1.5B, in host memory. `blocked` is the processor time of all threads of the busiest rank until
the hook returns, over that of copying a quarter of the model. It includes most of the encoding, but not the daemon or waiting.
`cpu` lasts until the version is published, and `share` counts the bytes that the rank puts. The bits must equal `godwit project`'s.

The variables HOOKS, FORMATS, MASTERS (float32), LAYERS (4), ROUNDS (5) and REMOTE (0) choose the cases.
"""
import asyncio
import logging
import multiprocessing
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from unittest import mock

import torch
import torch.distributed as dist
from safetensors.torch import load_file, save_file
from torch.distributed.tensor import DTensor, Shard, init_device_mesh
from transformers import Qwen2Config, Qwen2ForCausalLM

sys.path[:0] = [str(Path(__file__).parents[2] / part) for part in ("tests/e2e", "contrib/trainers", "contrib/trainers/tests")]
from harness import BUILD, check, main
from harness.publishing import from_afar, trainer_host
from forked_ranks import join_group  # noqa: E402

import godwit  # noqa: E402

RANKS, ROUNDS = 4, int(os.environ.get("ROUNDS", 5))
FORMATS = os.environ.get("FORMATS", "bf16 fp8-block128 nvfp4").split()
MASTERS = getattr(torch, os.environ.get("MASTERS", "float32"))
# These are the layers of Qwen2.5-1.5B. With four ranks, blocks of 128 rows straddle the shards of four of its seven matrices.
CONFIG = Qwen2Config(vocab_size=16384, hidden_size=1536, intermediate_size=8960, num_attention_heads=12, num_key_value_heads=2,
                     num_hidden_layers=int(os.environ.get("LAYERS", 4)), tie_word_embeddings=False)
STEP = 1.5e-7  # Steps of this size change about 0.5 % of the weights in bf16.


def skeleton():
    with torch.device("meta"):
        return Qwen2ForCausalLM(CONFIG)


def sharded(tensors):
    """The parameters are sharded as FSDP2 does it, without a copy."""
    model, mesh = skeleton(), init_device_mesh("cpu", (RANKS,))
    model.load_state_dict({name: DTensor.from_local(t.chunk(RANKS)[dist.get_rank()], mesh, [Shard(0)])
                           for name, t in tensors.items()}, assign=True)
    return model


def fsdp_hook(versions, options):
    from godwit_trainers import fsdp

    publisher, models = fsdp.publisher(**options), [sharded(tensors) for tensors in versions]
    return lambda step: fsdp.publish(publisher, models[step % 2])


def trl_hook(versions, options):
    """The trainer's own weight sync runs. Its constructor is left out, which needs a vLLM server."""
    from accelerate import Accelerator
    from trl.trainer.async_grpo_trainer import AsyncGRPOTrainer

    from godwit_trainers.trl import WeightTransfer

    transfer, trainers = WeightTransfer(**options), [AsyncGRPOTrainer.__new__(AsyncGRPOTrainer) for _ in versions]
    for trainer, tensors in zip(trainers, versions, strict=True):
        vars(trainer).update(model=sharded(tensors), accelerator=Accelerator(cpu=True), weight_transfer=None, model_version=0,
                             rollout_worker=None, processing_class=None, _lora_sync=False, _metrics={"train": defaultdict(list)})
        transfer.attach(trainer)
    return lambda step: trainers[step % 2]._sync_weight()


def verl_hook(versions, options):
    """verl gathers whole tensors for every backend but its own. That is not Godwit's cost, so they are whole from the start."""
    from verl.checkpoint_engine import CheckpointEngineRegistry

    import godwit_trainers.verl  # noqa: F401

    engine = CheckpointEngineRegistry.new("godwit", is_master=not dist.get_rank(), bucket_size=0, **options)
    return lambda step: asyncio.run(engine.send_weights((pair for pair in versions[step % 2].items()), step))


def vllm_hook(versions, options):
    """vLLM's own factory and weight source run. The calls that would go to the pool go nowhere."""
    from vllm.distributed.weight_transfer.base import ModuleSource
    from vllm.distributed.weight_transfer.factory import WeightTransferTrainerFactory

    from godwit_trainers.vllm_backend import GodwitTrainerInitInfo

    models, source = [sharded(tensors) for tensors in versions], ModuleSource(sharded(versions[0]))
    info = GodwitTrainerInitInfo(options.pop("run"), options.pop("checkpoint"), options=options, rank=dist.get_rank())
    engine = WeightTransferTrainerFactory.trainer_init(info, client=mock.Mock(), source=source)

    def publish(step):
        source._module = models[step % 2]
        engine.send_weights()

    return publish


HOOKS = {"fsdp": (fsdp_hook, "torch.distributed.checkpoint.state_dict"), "trl": (trl_hook, "trl.trainer.async_grpo_trainer"),
         "verl": (verl_hook, "verl.checkpoint_engine"), "vllm": (vllm_hook, "vllm.distributed.weight_transfer.factory")}


def processor_time(work, *arguments):
    dist.barrier()
    began = time.process_time()
    work(*arguments)
    return time.process_time() - began


def measure(publish, share, spare):
    """The first step counts the bytes, and makes the plans that later steps reuse."""
    with mock.patch.object(godwit.Version, "put", side_effect=godwit.Version.put, autospec=True) as puts:
        publish(1)
    handed = sum(call.args[2].nbytes for call in puts.call_args_list)
    publisher, rounds = puts.call_args.args[0]._publisher, []
    publisher.wait()
    for step in range(2, 2 + ROUNDS):
        began = time.process_time()
        blocked = processor_time(publish, step)
        publisher.wait()  # The work that goes on after the call must not count towards the copy.
        rounds.append((blocked, time.process_time() - began, processor_time(torch._foreach_copy_, spare, share)))
    return handed, *map(statistics.median, zip(*rounds, strict=True))


def run_rank(rank, root, hooks, versions, remote):
    os.environ.update(GLOO_SOCKET_IFNAME="lo", RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE=str(RANKS),
                      LOCAL_WORLD_SIZE=str(RANKS), MASTER_ADDR="127.0.0.1", OMP_NUM_THREADS="1")
    if remote and rank:  # The hooks take a rank without the daemon's sockets for one on another host.
        del os.environ["GODWIT_RUN"]
    join_group(root, rank, RANKS)
    share = [t.chunk(RANKS)[rank] for t in versions[0].values()]
    spare, even = [t.clone() for t in share], sum(t.nbytes for t in share)
    for to in FORMATS:
        for hook in hooks:
            options = {"run": f"{hook}-{to}", "checkpoint": str(root / f"{to}-0"), "progress": False}
            publish = HOOKS[hook][0](versions, options | remote)
            results = [None] * RANKS
            dist.all_gather_object(results, measure(publish, share, spare))
            if rank:
                continue
            with godwit.Publisher() as p:
                last = load_file(root / f"{to}-{(1 + ROUNDS) % 2}/model.safetensors")
                check(p.publish(last, 1 + ROUNDS).already, "the hook has published other bits than `godwit project` gives")
            handed, blocked, whole, copy = zip(*results, strict=True)
            print(f"RESULT trainer.share {max(handed) / even:.2f} of_even hook={hook} format={to}")
            print(f"RESULT trainer.cpu {max(whole) / statistics.mean(copy):.2f} of_copy hook={hook} format={to}")
            print(f"RESULT trainer.blocked {max(blocked) / statistics.mean(copy):.2f} of_copy hook={hook} format={to} "
                  f"parameters_per_second={even / MASTERS.itemsize / max(blocked):.3g} "
                  f"copy_gb_per_second={even / statistics.mean(copy) / 1e9:.1f}", flush=True)
    dist.barrier()


def bench():
    torch.set_num_threads(1)
    torch.manual_seed(0)
    logging.getLogger("godwit").setLevel(logging.ERROR)
    hooks = os.environ.get("HOOKS", " ".join(HOOKS)).split()
    for hook in hooks:  # The ranks inherit the imports.
        __import__(HOOKS[hook][1])
    first = {name: torch.randn(p.shape) * 0.02 for name, p in skeleton().named_parameters()}
    second = {name: (t + STEP * torch.randn(t.shape).sign()).to(MASTERS) for name, t in first.items()}
    versions = [first := {name: t.to(MASTERS) for name, t in first.items()}, second]
    with trainer_host() as host:
        root = host.fleet.root
        CONFIG.save_pretrained(root / "masters")
        for i, tensors in enumerate(versions):
            save_file(tensors, root / "masters/model.safetensors")
            for to in FORMATS:
                subprocess.run([BUILD / "tools/godwit", "project", root / "masters", "-o", root / f"{to}-{i}", "--to", to],
                               check=True, stdout=subprocess.DEVNULL)
        address, secret = from_afar(host).values()
        remote = {"remote": address, "secret": str(secret)} if int(os.environ.get("REMOTE", 0)) else {}
        ranks = [multiprocessing.get_context("fork").Process(target=run_rank, args=(rank, root, hooks, versions, remote), daemon=True)
                 for rank in range(RANKS)]
        for rank in ranks:
            rank.start()
        host.fleet.wait("the ranks have ended", 3600, lambda: any(r.exitcode for r in ranks) or not any(r.is_alive() for r in ranks))
        check(not any(rank.exitcode for rank in ranks), "a rank has failed")


if __name__ == "__main__":
    main(bench)
