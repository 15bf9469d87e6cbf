"""Each hook under its framework, with a real daemon, and an island whose memory must equal the trainer's view. Arguments: cases."""
import asyncio
import importlib
import multiprocessing
import os
import subprocess
import sys
import urllib.error
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Dict, Mapping
from unittest import TestCase, mock

import torch
import torch.distributed as dist
from forked_ranks import join_group
from safetensors.torch import load_file, save_file
from torch import nn

sys.path[:0] = [str(Path(__file__).parents[3] / "tests/e2e"), str(Path(__file__).parents[1])]
from harness import BUILD, GATE, HTTP, Host, MockEngine, check, main, wait_for
from harness.publishing import Island, from_afar, refused, trainer_host

from godwit import Publisher, Version  # noqa: E402
from godwit.tensors import DTYPES, Viewer  # noqa: E402

Tensors = Mapping[str, torch.Tensor]
raises = TestCase().assertRaisesRegex


def bits(tensors: Tensors) -> Dict[str, Any]:
    return {name: t.reshape(-1).view(torch.uint8).numpy() for name, t in tensors.items()}


def served(tensors: Tensors) -> Dict[str, torch.Tensor]:
    return {name: t.bfloat16() for name, t in tensors.items() if name != "lm_head.weight"}


def save(tensors: Tensors, folder: Path) -> str:
    folder.mkdir(parents=True)
    save_file(dict(tensors), folder / "model.safetensors")
    return str(folder)


def network() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(601, 1002), nn.ReLU(), nn.Linear(1002, 601), nn.LayerNorm(601), nn.Linear(601, 1))


def step(model: nn.Module) -> None:
    model(torch.randn(4, 601)).square().mean().backward()
    torch.optim.AdamW(model.parameters(), lr=1e-6).step()


def dtypes(host: Host) -> None:
    """All of PyTorch's, without a copy; and tensors that need one."""
    def fresh() -> Dict[str, torch.Tensor]:
        return {name: torch.randint(2 if name == "bool" else 256, (6, 32), dtype=torch.uint8).view(getattr(torch, name))
                for name in DTYPES}

    p, w = Publisher(checkpoint=save(fresh(), host.fleet.root / "v0")), fresh()
    check(all(Viewer().view(t).address == t.data_ptr() for t in w.values()), "a tensor in host memory is copied")
    p.publish({**w, "bfloat16": nn.Parameter(w["bfloat16"]), "int32": w["int32"].T.contiguous().T})
    Island(host).equals(1, bits(w))
    with raises(ValueError, "int32 is on the meta device"):
        p.publish({**w, "int32": w["int32"].to("meta")})


def draft_model(host: Host) -> None:
    """The draft is stored in F16 and trained in bf16. It holds a copy of the policy's embedding, which its checkpoint lacks."""
    from godwit.add_draft import add_draft
    from godwit_trainers import fsdp
    from godwit_trainers.ranks import Ranks

    policy, draft, root = network(), nn.ModuleDict({"fc": nn.Linear(601, 601), "embed_tokens": nn.Embedding(8, 601)}), host.fleet.root
    draft.register_buffer("d2t", torch.arange(4))
    draft.register_buffer("t2d", torch.arange(8) % 2 == 0)

    def stored(prefix: str) -> Dict[str, torch.Tensor]:
        return {name: t.half() if t.is_floating_point() else t for name, t in draft.state_dict(prefix=prefix).items()
                if "embed" not in name}

    for name, tensors in ("policy", served(policy.state_dict())), ("draft", stored("")):
        Path(save(tensors, root / name), "config.json").write_text("{}")
    add_draft(root / "policy", root / "draft", root / "v0")
    draft.bfloat16()
    ranks, island = Ranks("run", checkpoint=root / "v0", draft=draft), Island(host)
    ways = (lambda: ranks.publish(policy.state_dict()), lambda: ranks.publish(iter(policy.state_dict().items())),
            lambda: ranks.publish(list(policy.state_dict().items())), lambda: fsdp.publish(ranks.publisher, policy, draft=draft))
    for number, publish in enumerate(ways, 1):
        step(policy)
        draft.fc.weight.data *= 1.25
        draft.d2t[number - 1:] += 1
        publish()
        ranks.wait()
        island.equals(number, bits(served(policy.state_dict()) | stored("draft_model.")))


def fsdp_rank(host: Host, rank: int) -> None:
    from torch.distributed.fsdp import fully_shard
    from torch.distributed.tensor import DTensor, distribute_tensor, init_device_mesh
    from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
    from torch.distributed.tensor.placement_types import _StridedShard

    from godwit_trainers import fsdp

    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    join_group(host.fleet.root, rank, 4)
    p = fsdp.publisher("run", checkpoint=host.fleet.root / "v0", timeout=120, **(from_afar(host) if rank >= 2 else {}))
    line, square = init_device_mesh("cpu", (4,)), init_device_mesh("cpu", (2, 2), mesh_dim_names=("dp", "tp"))
    cut = parallelize_module(network(), square["tp"], {"0": ColwiseParallel(), "2": RowwiseParallel()})
    for model, mesh in ((network(), line), (network(), square), (cut, square["dp"]), (network(), None)):
        if mesh is None:  # as fused q, k and v are cut: each rank has a part of all
            strided = [_StridedShard(0, split_factor=3)]
            model[0].weight = nn.Parameter(distribute_tensor(model[0].weight.data, square["tp"], strided))
        else:
            step(fully_shard(model, mesh=mesh))
        number = fsdp.publish(p, model)
        whole = served({name: t.full_tensor() if isinstance(t, DTensor) else t for name, t in model.state_dict().items()})
        if not rank:
            save(whole, host.fleet.root / f"v{number}")
            (host.fleet.root / f"saved{number}").touch()
            wait_for("the island is looked at", 120, (host.fleet.root / f"seen{number}").exists, [])
    dist.barrier()


def fsdp(host: Host) -> None:
    """Four ranks, two of them over TCP: sharded unevenly; replicated and sharded; tensor-parallel and sharded; strided."""
    import godwit_trainers.fsdp  # noqa: F401  once, for all ranks
    import torch._dynamo  # noqa: F401

    save(served(network().state_dict()), host.fleet.root / "v0")
    ranks = [multiprocessing.get_context("fork").Process(target=fsdp_rank, args=(host, r), daemon=True) for r in range(4)]
    for r in ranks:
        r.start()
    island = Island(host)
    for number in (1, 2, 3, 4):
        host.fleet.wait("the ranks have gathered it", 120,
                        lambda: (host.fleet.root / f"saved{number}").exists() or any(r.exitcode for r in ranks))
        island.equals(number, bits(load_file(host.fleet.root / f"v{number}/model.safetensors")))
        (host.fleet.root / f"seen{number}").touch()
    for r in ranks:
        r.join(60)
        check(r.exitcode == 0, f"a rank ended with {r.exitcode}")


def quantisable(seed: int) -> nn.Module:
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(128, 256), nn.Linear(256, 130))


def projected_rank(host: Host, rank: int, first: Dict[str, Path], seen: Any) -> None:
    from torch.distributed.fsdp import fully_shard

    from godwit_trainers import fsdp

    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    join_group(host.fleet.root, rank, 2)
    for to, folder in first.items():
        fsdp.publish(fsdp.publisher(to, checkpoint=folder, project=to, timeout=120), fully_shard(quantisable(1)))
        seen.wait(120)
        seen.wait(120)


def projected(host: Host) -> None:
    """FSDP2 with shards that cut groups, and such as do not."""
    def view(seed: int, to: str) -> Path:
        masters, out = save(quantisable(seed).state_dict(), host.fleet.root / f"masters-{to}-{seed}"), host.fleet.root / f"{to}-{seed}"
        subprocess.run([BUILD / "tools/godwit", "project", masters, "-o", out, "--to", to], check=True, stdout=subprocess.DEVNULL)
        return out

    fork = multiprocessing.get_context("fork")
    first, seen = {to: view(0, to) for to in ("fp8-block128", "nvfp4", "int4-g32")}, fork.Barrier(3)
    for rank in range(2):
        fork.Process(target=projected_rank, args=(host, rank, first, seen), daemon=True).start()
    for to in first:
        seen.wait(120)
        Island(host).equals(1, bits(load_file(view(1, to) / "model.safetensors")))
        seen.wait(120)


def without_connecting(client: Any, **_: Any) -> None:
    """Stands in for the constructor of TRL's client."""
    client.session = mock.MagicMock()


def trl_rank(host: Host, rank: int, seen: Any) -> None:
    from accelerate import Accelerator
    from torch.distributed.fsdp import fully_shard
    from torch.distributed.tensor import DTensor
    from trl.generation.vllm_generation import VLLMClient, VLLMGeneration

    from godwit_trainers import shares
    from godwit_trainers.trl import WeightTransfer

    os.environ.update(GLOO_SOCKET_IFNAME="lo", RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2",
                      MASTER_ADDR="127.0.0.1", OMP_NUM_THREADS="1")
    join_group(host.fleet.root, rank, 2)
    shares.PIECE_ELEMENTS, transfer = 1 << 10, WeightTransfer("run", checkpoint=host.fleet.root / "v0", timeout=120)
    for model in quantisable(1), fully_shard(quantisable(2)):
        with transfer.replacing_nccl(), mock.patch.object(VLLMClient, "__init__", without_connecting):
            generation = VLLMGeneration(model, Accelerator(cpu=True), None, mode="server")
        with raises(RuntimeError, "has not called sync_weights"):
            generation.generate()
        with (mock.patch.object(DTensor, "full_tensor", side_effect=AssertionError("a tensor is gathered")),
              mock.patch.object(Version, "put", side_effect=Version.put, autospec=True) as puts):
            generation.sync_weights()
        share = sum(call.args[2].numel() for call in puts.call_args_list) / sum(p.numel() for p in model.parameters())
        check(0.45 < share < 0.55, f"rank {rank} has put {share:.2f} of the model")
        seen.wait(120)
        seen.wait(120)


def trl_ranks(host: Host) -> None:
    """GRPOTrainer's weight sync on two ranks, of whole tensors and of shards. Its client makes no connection."""
    import trl.generation.vllm_generation  # noqa: F401

    save(served(quantisable(0).state_dict()), host.fleet.root / "v0")
    fork = multiprocessing.get_context("fork")
    seen = fork.Barrier(3)
    for rank in range(2):
        fork.Process(target=trl_rank, args=(host, rank, seen), daemon=True).start()
    for number in 1, 2:
        seen.wait(120)
        Island(host).equals(number, bits(served(quantisable(number).state_dict())))
        seen.wait(120)


def on_ranks(host: Host, count: int, work: Any) -> None:
    """Each rank is ended as Ray ends an actor, without Python's exit handlers."""
    def run(rank: int) -> None:
        os.environ.update(GLOO_SOCKET_IFNAME="lo", RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE=str(count),
                          LOCAL_WORLD_SIZE=str(count), MASTER_ADDR="127.0.0.1", OMP_NUM_THREADS="1")
        join_group(host.fleet.root, rank, count)
        work(rank)
        os.kill(os.getpid(), 9)

    ranks = [multiprocessing.get_context("fork").Process(target=run, args=(rank,), daemon=True) for rank in range(count)]
    for rank in ranks:
        rank.start()
    host.fleet.wait("the ranks have ended", 300, lambda: all(r.exitcode for r in ranks) or any(r.exitcode == 1 for r in ranks))
    check(all(rank.exitcode == -9 for rank in ranks), "a rank has failed")


def trl_async_ranks(host: Host) -> None:
    """With wait=False, the last step stands although the ranks are killed as soon as train() returns."""
    from accelerate import Accelerator
    from torch.distributed.fsdp import fully_shard
    from trl.trainer.async_grpo_trainer import AsyncGRPOTrainer

    from godwit_trainers.trl import WeightTransfer

    def work(rank: int) -> None:
        trainer = AsyncGRPOTrainer.__new__(AsyncGRPOTrainer)
        vars(trainer).update(model=fully_shard(quantisable(1)), accelerator=Accelerator(cpu=True), weight_transfer=None, model_version=0,
                             rollout_worker=None, processing_class=None, _lora_sync=False, _metrics={"train": defaultdict(list)},
                             train=lambda: (trainer._sync_weight(), rank or trainer.weight_transfer.destroy()))
        with mock.patch("godwit_trainers.trl.Pool") as pool:
            WeightTransfer("run", checkpoint=base, pool="unused", wait=False).attach(trainer)
        with mock.patch("godwit_trainers._waits.time") as clock:
            clock.monotonic.side_effect = 0, 600, 600, 607, 610, 610
            for _ in range(2):
                trainer.get_batch_samples(iter(()), 1, "cpu")
        check(pool().report_step.mock_calls == [mock.call(10, 3, adapter=None)] * (not rank),
              f"{pool().report_step.mock_calls}")
        with raises(RuntimeError, "has not called _streaming_iter.*supports TRL 1.20"):
            trainer.training_step()
        trainer.train()

    base = save(served(quantisable(0).state_dict()), host.fleet.root / "v0")
    on_ranks(host, 2, work)
    Island(host).equals(1, bits(served(quantisable(1).state_dict())))


def verl_ranks(host: Host) -> None:
    """verl quantises to FP8 by itself. With wait=False, the last step stands although Ray kills the ranks at once."""
    from verl.utils.fp8_utils import FP8QuantizerHelper

    from godwit_trainers.verl import GodwitCheckpointEngine, verl_pool

    def masters(seed: int) -> Tensors:
        return served(quantisable(seed).state_dict(prefix="mlp."))

    async def train(rank: int) -> None:
        engine = GodwitCheckpointEngine(0, not rank, wait=False, run="run", checkpoint=base)
        rollout = await verl_pool.PoolServer.execute_checkpoint_engine(Namespace(_config=Namespace(quantization="fp8")), "prepare")
        given, _ = engine.build_topology(2, 1, [engine.prepare(), engine.prepare(), rollout])
        engine.init_process_group(**{key: values[rank] for key, values in given.items()})
        helper = FP8QuantizerHelper({"weight_block_size": [128, 128]})
        save({name: t.contiguous() async for name, t in helper.quant_weights_by_name(masters(1).items())}, host.fleet.root / f"own{rank}")
        for number in 0, 1:
            await engine.send_weights(iter(masters(number).items()), number)

    base = host.fleet.root / "v0"
    subprocess.run([BUILD / "tools/godwit", "project", save(masters(0), host.fleet.root / "masters"), "-o", base, "--to", "fp8-block128"],
                   check=True, stdout=subprocess.DEVNULL)
    with mock.patch("verl.utils.kernel.fp8_kernel._DISABLE_TRITON_FP8", True):
        on_ranks(host, 2, lambda rank: asyncio.run(train(rank)))
    Island(host).equals(1, bits(load_file(host.fleet.root / "own0/model.safetensors")))
    check(Publisher().publish(masters(1)).changed, "the test cannot tell verl's quantiser from Godwit's")


def verl_export(host: Host) -> None:
    """From verl 0.10 on, the actor's engine quantises what it exports. That decides the bits only with QAT."""
    from torch.distributed.fsdp import fully_shard
    from verl.utils.qat import dispatch_rollout_weight_quantizer
    from verl.workers.engine.fsdp import transformer_impl

    from godwit_trainers.verl import GodwitCheckpointEngine

    root, fp8 = host.fleet.root, {"quant_method": "fp8", "activation_scheme": "dynamic", "weight_block_size": [128, 128]}
    model = Namespace(hf_config=Namespace(quantization_config=fp8, model_type="tiny"), local_path=None, lora={})
    quantise = dispatch_rollout_weight_quantizer(model_config=model, rollout_config=Namespace())

    def quantiser(weights: Any) -> Any:
        """It negates the weights, because verl's arithmetic is otherwise the same as Godwit's."""
        return quantise((name, -t) for name, t in weights)

    def quantised(seed: int) -> Tensors:
        return {name: t.contiguous() for name, t in quantiser(served(quantisable(seed).state_dict()).items())}

    def projected(seed: int) -> Path:
        subprocess.run([BUILD / "tools/godwit", "project", save(served(quantisable(seed).state_dict()), root / f"masters{seed}"),
                        "-o", root / f"projected{seed}", "--to", "fp8-block128"], check=True, stdout=subprocess.DEVNULL)
        return root / f"projected{seed}"

    async def train(rank: int, run: str, checkpoint: Any) -> None:
        hook, engine = GodwitCheckpointEngine(0, not rank, run=run, checkpoint=checkpoint), object.__new__(transformer_impl.FSDPEngine)
        vars(engine).update(model_config=model, _uses_fsdp2_cpu_offload_policy=False, _is_offload_param=False)
        engine._qat_enabled = run == "qat"
        engine.set_rollout_weight_quantizer(quantiser)
        for number in 0, 1:
            engine.module = quantisable(number).bfloat16()
            if run != "unsharded":  # As with LoRA, the hook then publishes what verl exports.
                fully_shard(engine.module)
            hook.init_process_group()
            await hook.send_weights(engine.get_per_tensor_param()[0], number)
            hook.finalize()
            check("0.weight_scale_inv" in dict(engine.get_per_tensor_param()[0]), "verl's own engines would get unquantised weights")
        if run != "qat":
            del engine._rollout_weight_quantizer
            hook.init_process_group()
            with raises(RuntimeError, "has no _rollout_weight_quantizer.*supports verl"):
                engine.get_per_tensor_param()

    base, own = projected(0), load_file(projected(1) / "model.safetensors")
    with mock.patch.multiple(transformer_impl, get_device_id=lambda: "cpu", load_fsdp_model_to_gpu=mock.DEFAULT,
                             log_gpu_memory_usage=mock.DEFAULT):
        for run, checkpoint, expected in (("qat", save(quantised(0), root / "v0"), quantised(1)), ("sharded", base, own),
                                          ("unsharded", base, own)):
            (root / "group").unlink(missing_ok=True)
            on_ranks(host, 2, lambda rank: asyncio.run(train(rank, run, checkpoint)))  # noqa: B023
            Island(host).equals(1, bits(expected), host.must_status()["policies"][0]["run"])


def verl_scales(host: Host) -> None:
    """The trainer's F32 scales are refused only if the checkpoint's bf16 would round them. Other tensors may be rounded."""
    from godwit_trainers.verl import GodwitCheckpointEngine

    def weights(scale: float) -> Tensors:
        return {"0.weight": torch.ones(128, 128).to(torch.float8_e4m3fn), "0.weight_scale_inv": torch.full((1, 1), scale),
                "0.layer_scale": torch.full((128,), 0.1)}

    def stored(scale: float) -> Tensors:
        return {name: t.bfloat16() if "scale" in name else t for name, t in weights(scale).items()}

    hook = GodwitCheckpointEngine(0, True, run="run", checkpoint=save(stored(1), host.fleet.root / "v0"))
    asyncio.run(hook.send_weights(iter(weights(0.5).items()), 1))
    with raises(ValueError, "0.weight_scale_inv in F32.*BF16 cannot hold"):
        asyncio.run(hook.send_weights(iter(weights(0.1).items()), 2))
    Island(host).equals(1, bits(stored(0.5)))


def miles_protocol(host: Host) -> None:
    """Two pipeline stages of two ranks get the calls of Miles's WeightUpdater. Miles is a mock; test_sources.py has the real one."""
    from godwit_trainers import slime

    def work(rank: int) -> None:
        base = type("Base", (), {"__init__": lambda *_: None})
        sys.modules.update({"miles.backends.megatron_utils.actor": None,
                            "miles.backends.training_utils.weight_update.protocol": Namespace(WeightTransferProtocol=base)})
        from godwit_trainers.miles import Protocol

        with raises(ValueError, "replace --custom-megatron-init-path with.*miles.Protocol"):
            slime.install(Namespace())
        Protocol.add_arguments(parser := ArgumentParser())
        args = parser.parse_args(["--godwit", '{"run": "run"}'])
        with raises(ValueError, "needs the pool's address"):
            Protocol.validate_args(args)
        args.rollout_external_url = "http://127.0.0.1:2"  # Modal's fork has a URL instead of the address.
        with mock.patch.object(slime, "Pool") as pool, mock.patch("godwit_trainers.miles.watch"):
            protocol = Protocol(args)
        check(pool.call_args.args == ("http://127.0.0.1:2",), pool.call_args)
        for config, is_used in (({"quant_method": "mxfp8", "scale_fmt": "ue8m0"}, True),
                                ({"quant_method": "modelopt", "quant_algo": "NVFP4"}, True),
                                ({"quant_method": "modelopt", "quant_algo": "MXFP8"}, False),
                                ({"quant_method": "fp8", "activation_scheme": "static"}, False),
                                ({"quant_method": "compressed-tensors", "format": "nvfp4-pack-quantized"}, False),
                                ({"scale_fmt": "ue8m0"}, False)):  # Miles would choose the scales by the trainer's GPU.
            protocol.iteration_options(iterator := Namespace(quantization_config=config), exporting=False)
            check((iterator.quantization_config is config) == is_used, f"Miles's quantiser and {config}")
        state = Namespace(pp=Namespace(rank=rank // 2), tp=Namespace(rank=0), is_metrics_rank=False)
        protocol.connect(rollout_engines=[], engine_cell_ids=[], parallel_state=state, placement=Namespace(gather_pp=False))
        for number, seed, extra in (1, 1, []), (2, 2, [("odd", torch.ones(1))] * (rank // 2)), (2, 2, []), (1, 3, []):
            check(protocol.begin_sync(number, None) and protocol.is_sender, "Miles would skip the update")
            for name, tensor in [*extra, *quantisable(seed).state_dict().items()]:
                if name.startswith((str(rank // 2), "0.weight", "odd")):  # Both stages have one tensor, as with MTP.
                    protocol.send_bucket([(name, tensor)])
            dist.all_reduce(is_faulty := torch.tensor(len(extra)))
            with refused("odd") if is_faulty else nullcontext():
                protocol.finalize(number)
        protocol.begin_sync(2, None)
        protocol.send_bucket([(name, tensor + (rank == 3)) for name, tensor in quantisable(4).state_dict().items()
                              if name.startswith(str(rank // 2))])
        with raises(ValueError, "ranks 2 and 3 hold different values of 1"):
            protocol.finalize(2)
        check([call.args[0].version for call in pool().wait_served.mock_calls] == [1, 2, 1] * (not rank), "the wrong ranks wait")

    Publisher("run", checkpoint=save(served(quantisable(0).state_dict()), host.fleet.root / "v0")).close()
    on_ranks(host, 4, work)
    Island(host).equals(1, bits(served(quantisable(3).state_dict())))


def empty_pool(host: Host) -> None:
    """GRPOTrainer's generation starts against a pool whose island a scaler has yet to start. TRL and verl report their waits."""
    from accelerate import Accelerator
    from pool_demand import Story
    from trl.generation.vllm_generation import VLLMClient, VLLMGeneration
    from verl.utils.tracking import Tracking

    from godwit_trainers.pool import Pool
    from godwit_trainers.trl import WeightTransfer
    from godwit_trainers.verl import verl_pool

    def train() -> None:
        Pool(url).pause()
        with WeightTransfer(pool=url, daemon=fleet.trainer.sockets, partial=True).replacing_nccl():
            generation = VLLMGeneration(nn.Module(), Accelerator(cpu=True), None, mode="server", server_base_url=url)
        for _ in range(2):
            generation.sync_weights()
            generation.generate()

    with (Story() as fleet, ThreadPoolExecutor(1) as thread, mock.patch.object(VLLMGeneration, "generate"),
          mock.patch.object(VLLMClient, "_get", side_effect=VLLMClient._get, autospec=True) as get):
        url = f"http://127.0.0.1:{fleet.port}"
        fleet.publish()
        fleet.until(1, "?cluster=own&max=1")
        with mock.patch.object(Pool, "report_step") as report:
            training = thread.submit(train)
            fleet.wait("TRL asks for the model", 60, lambda: training.done() or get.called)
            fleet.demand("?cluster=own&max=1")
            fleet.island.join(fleet.trainer)
            fleet.start_scripted(fleet.island)
            training.result()
            verl_pool._report_waits(url, None, None)
            Tracking("project", "run", []).log(data={"timing_s/step": 9, "timing_s/gen": 4}, step=1)
        (step, waited), of_verl = (call.args for call in report.mock_calls)
        check(0 < waited < step and of_verl == (9, 4), f"{report.mock_calls}")
        for pool, is_refused in (Pool(url), False), (Pool(f"{url}/unknown"), True):
            pool.report_step(step, waited)
            fleet.wait("the report is answered", 60, lambda: not pool._reporting)
            check(pool._has_warned == is_refused, f"{pool.url} has answered the report wrongly")


def last_step(host: Host) -> None:
    """A job ends while the hook's thread waits for its last step. Its exit code is its own, even after a refusal."""
    from godwit_trainers.trl import WeightTransfer

    def job(tensors: Tensors) -> None:
        with mock.patch("godwit_trainers.trl.Pool"):
            transfer = WeightTransfer("run", checkpoint=base, pool="unused", wait=False)
        transfer.send_weights(tensors.items())
        transfer.resume()

    state = network().state_dict()
    base = save(served(state), host.fleet.root / "v0")
    for tensors in {}, state:
        process = multiprocessing.get_context("fork").Process(target=job, args=(tensors,), daemon=True)
        process.start()
        process.join(120)
        check(process.exitcode == 0, f"the job ended with {process.exitcode}")
    Island(host).equals(1, bits(served(state)))


def trl_taken_over(host: Host) -> None:
    """A job that is refused resumes the pool, which the job that has taken over needs for its rollouts."""
    from godwit import GodwitError
    from godwit_trainers.trl import WeightTransfer

    state = network().state_dict()
    base = save(served(state), host.fleet.root / "v0")
    with mock.patch("godwit_trainers.trl.Pool") as pool:
        earlier = WeightTransfer("run", checkpoint=base, pool="unused")
    earlier.init_weight_transfer()
    later, stepped = Publisher("run", checkpoint=base, job="later"), {name: tensor + 1 for name, tensor in state.items()}
    later.publish(stepped)
    earlier.pause()
    pool().resume.reset_mock()
    with raises(GodwitError, "job"):
        earlier.send_weights(state.items())
        earlier.resume()
    pool().resume.assert_called_once()
    Island(host).equals(1, bits(served(stepped)))


def trl(host: Host) -> None:
    """The trainer's own weight sync, of a tied model. Its constructor is left out, which is for GPUs and a vLLM server."""
    from accelerate import Accelerator
    from transformers import Qwen2Config, Qwen2ForCausalLM
    from trl.trainer.async_grpo_trainer import AsyncGRPOTrainer

    from godwit_trainers.common import wait_served
    from godwit_trainers.trl import WeightTransfer

    model = Qwen2ForCausalLM(Qwen2Config(vocab_size=99, hidden_size=32, intermediate_size=48, num_hidden_layers=1,
                                         num_attention_heads=2, num_key_value_heads=1, tie_word_embeddings=True))
    model.bfloat16().save_pretrained(host.fleet.root / "v0")
    address = host.fleet.address("eu", 2)
    gates = [f"http://{address}:{GATE}"]
    transfer = WeightTransfer("run", checkpoint=host.fleet.root / "v0", gates=gates, timeout=60)
    trainer = AsyncGRPOTrainer.__new__(AsyncGRPOTrainer)
    vars(trainer).update(model=model.float(), accelerator=Accelerator(cpu=True), weight_transfer=transfer, model_version=0,
                         rollout_worker=None, _lora_sync=False, _metrics={"train": defaultdict(list)})
    transfer.init_weight_transfer()
    MockEngine((address, HTTP))
    island = Island(host, gate=True)
    with ThreadPoolExecutor(1) as pool:
        for number in (1, 2):  # it begins by sending the model as it is
            sync = pool.submit(trainer._sync_weight)
            island.equals(number, bits(served(model.state_dict())))
            sync.result()
            model(torch.arange(9)[None], labels=torch.arange(9)[None]).loss.backward()
            torch.optim.AdamW(model.parameters(), lr=1e-5).step()
    assert transfer.published and transfer.published.changed and transfer.published.version == trainer.model_version
    with raises(TimeoutError, "does not serve"):
        wait_served(gates, transfer.published._replace(version=3), 0.2)
    for status in (401, 403):
        refusal = urllib.error.HTTPError(gates[0], status, "not admitted", {}, None)
        with mock.patch("godwit_trainers.common.urlopen", side_effect=refusal), raises(PermissionError, "gate.allow"):
            wait_served(gates, transfer.published, 60)
    (token := host.fleet.root / "gate-token").write_text("secret\n")
    with mock.patch("godwit_trainers.common.urlopen") as opened:
        wait_served(gates, transfer.published, 60, token)
        wait_served({gates[0]: token}, transfer.published, 60)
    assert [call.args[0].get_header("Authorization") for call in opened.call_args_list] == ["Bearer secret"] * 2
    token.unlink()
    wait_served(gates, transfer.published, 60, token)
    transfer.destroy()

    abandoned = transfer.published.run
    trainer.weight_transfer = transfer = WeightTransfer("run", checkpoint=host.fleet.root / "v0", step=iter((1, 2)).__next__)
    for number in (1, 2):  # A job resumes from step 1.
        trainer._sync_weight()
        assert transfer.published and transfer.published.version == number and transfer.published.run != abandoned
        island.equals(number, bits(served(model.state_dict())), transfer.published.run)
    transfer.destroy()


def verl(host: Host) -> None:
    """Made by verl's registry, and called in the order of its manager; without a Ray cluster."""
    from verl.checkpoint_engine import CheckpointEngineRegistry
    from verl.utils.import_utils import import_external_libs

    import_external_libs("godwit_trainers.verl")
    model = network()
    options = {"bucket_size": 1 << 20, "run": "run", "checkpoint": save(served(model.state_dict()), host.fleet.root / "v0")}
    master, other = (CheckpointEngineRegistry.new("godwit", is_master=first, **options) for first in (True, False))
    rollout, island = CheckpointEngineRegistry.new("godwit", external_rollouts=True, **options), Island(host)
    with raises(RuntimeError, "gives no weights"):
        asyncio.run(anext(CheckpointEngineRegistry.new("godwit", **options).receive_weights(global_steps=0)))
    with raises(RuntimeError, "gives no weights"):  # The actor's workers hold the engines too.
        master.build_topology(2, 2, [master.prepare(), other.prepare()] * 2)

    async def update(tensors: Tensors, global_steps: int) -> Any:
        for engine in (other, master):
            engine.init_process_group(**engine.build_topology(2, 1, [engine.prepare()] * 2 + [rollout.prepare()])[0])
            stream = iter(tensors.items())
            try:
                metrics = await engine.send_weights(stream, global_steps=global_steps)
            finally:
                check(not list(stream), "a rank leaves the others in a collective")
            engine.finalize()
        check(not [pair async for pair in rollout.receive_weights(global_steps=global_steps)], "weights come by verl")
        return metrics["godwit/version"]

    with refused("version 0"):  # The actor does not hold the weights that the run began with.
        asyncio.run(update({name: t + 1 for name, t in model.state_dict().items()}, 0))
    for global_steps, version in ((0, 0), (1, 1), (5, 5), (3, 6)):
        check(asyncio.run(update(model.state_dict(), global_steps)) == version, f"step {global_steps} is not version {version}")
        island.equals(version, bits(served(model.state_dict())))
        step(model)
    with refused("no tensor odd"):
        asyncio.run(update({"odd": torch.ones(1), **model.state_dict()}, 7))
    for first in 2, 0:  # A job resumes, and the next one starts from the beginning.
        master = CheckpointEngineRegistry.new("godwit", is_master=True, **options)
        for global_steps in first, first + 1:
            step(model)
            check(asyncio.run(update(model.state_dict(), global_steps)) == global_steps, f"step {global_steps} has another number")
            island.equals(global_steps, bits(served(model.state_dict())))
    master, reported = CheckpointEngineRegistry.new("godwit", is_master=True, wait=False, **options), []
    for global_steps in 2, 3, 4:  # Only the first step of this job waits.
        step(model)
        reported.append(asyncio.run(master.send_weights(iter(model.state_dict().items()), global_steps)).get("godwit/version"))
        island.equals(global_steps, bits(served(model.state_dict())))
    check(reported == [2, None, 3], f"the metrics describe the versions {reported}")


def packed_scales(host: Host) -> None:
    """On Blackwell, the FP8 quantiser of slime and Miles returns its scales as SGLang packs them for DeepGEMM."""
    from sglang.srt.layers.quantization.fp8_utils import transform_scale_ue8m0

    from godwit_trainers._quantised import as_stored

    deep_gemm = mock.MagicMock(align=lambda n, to: n + -n % to, get_tma_aligned_size=lambda n, size: n + -n % (16 // size))
    scales = {f"{columns}.weight_scale_inv": torch.randint(-30, 5, (3, columns)).float().exp2() for columns in (1, 4, 7)}
    publisher = Publisher(checkpoint=save({name: t * 0 for name, t in scales.items()}, host.fleet.root / "v0"))
    with mock.patch.dict(sys.modules, {f"deep_gemm{part}": deep_gemm for part in ("", ".utils", ".utils.layout")}), publisher.version() as v:
        for name, tensor in scales.items():
            v.put(name, as_stored(name, transform_scale_ue8m0(tensor, 301, use_torch_impl=True), v.spec(name)))
    Island(host).equals(1, bits(scales))


def verl_settings(host: Host) -> None:
    """verl's override_config does not reach the islands."""
    import hydra
    from transformers import Qwen2Config
    from verl.workers.rollout.replica import RolloutReplicaRegistry

    importlib.import_module("godwit_trainers.verl")
    Qwen2Config(architectures=["Qwen2ForCausalLM"]).save_pretrained(base := host.fleet.root / "v0")
    for setting, outcome in ("attention_dropout=0.1", nullcontext()), ("rms_norm_eps=0.1", raises(ValueError, "rms_norm_eps is 0.1")):
        with hydra.initialize_config_module("verl.trainer.config", version_base=None):
            config = hydra.compose("ppo_trainer", [
                f"actor_rollout_ref.model.path={base}", f"+actor_rollout_ref.model.override_config.{setting}",
                "actor_rollout_ref.rollout.name=godwit", "actor_rollout_ref.rollout.checkpoint_engine.backend=godwit",
                f"+actor_rollout_ref.rollout.checkpoint_engine.engine_kwargs.godwit={{pool:unused,checkpoint:'{base}'}}"])
        replica = RolloutReplicaRegistry.get("godwit")(0, config.actor_rollout_ref.rollout, config.actor_rollout_ref.model)
        # The hook on verl's logger would stay in this process, and report the steps of later cases to this pool too.
        with mock.patch("ray.remote"), mock.patch("godwit_trainers.verl_pool._report_waits"), outcome:
            asyncio.run(replica.init_standalone())


def slime(host: Host) -> None:
    """Two jobs make the calls of slime and Miles, which need Megatron and GPUs; with whole versions."""
    import godwit_trainers.slime as hook

    os.environ["GODWIT"] = host.fleet.tools.godwit
    model, runs = network(), set()
    base = save(served(model.state_dict()), host.fleet.root / "v0")
    for job in ("first", "second"):
        importlib.reload(hook)
        folder = host.fleet.root / job
        args = Namespace(hf_checkpoint=base, update_weight_disk_dir=str(folder))
        hook.post_write(args, str(folder), [])
        for number in (1, 2):
            step(model)
            hook.post_write(args, save(served(model.state_dict()), folder / f"weight_v{number:06}"), [])
        runs.add(host.must_status()["policies"][0]["run"])
    check(len(runs) == 2, "two jobs are one run")
    Island(host).equals(2, bits(served(model.state_dict())))
    with raises(RuntimeError, "versions cannot"):
        hook.post_write(args, str(folder / "weight_v000001"), [])


def test() -> None:
    torch.set_num_threads(1)
    cases = ("fsdp", "projected", "trl_ranks", "trl_async_ranks", "verl_ranks", "miles_protocol", "last_step", "dtypes",
             "slime", "trl", "trl_taken_over", "verl", "verl_settings", "verl_scales", "packed_scales",
             "empty_pool", "draft_model")  # who forks comes first
    for name in sys.argv[1:] or cases:
        with trainer_host() as host:
            globals()[name](host)
        print(f"{name}: the island serves the trainer's bits")


if __name__ == "__main__":
    main(test)
