"""Ranks of megatron-core publish tiny models on gloo, and each version must have the bits of Megatron-Bridge's own export.

The arguments name cases. `slime` and `vime` run only if they are named, and need that framework's source on PYTHONPATH.
"""
import asyncio
import gc
import importlib.machinery
import json
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import weakref
from argparse import Namespace
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest import TestCase, mock

import megatron_cpu
import torch
import torch.distributed as dist
from forked_ranks import join_group
from megatron.bridge.models.conversion.param_mapping import AutoMapping
from megatron.core import parallel_state as mpu
from megatron.core.distributed import DistributedDataParallel, DistributedDataParallelConfig
from safetensors.torch import load_file
from torch.distributed.tensor import DTensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

sys.path[:0] = [str(Path(__file__).parents[3] / "tests/e2e"), str(Path(__file__).parents[1])]
from harness import BUILD, check, main
from harness.publishing import from_afar, refused, trainer_host

import godwit
from godwit_trainers import ranks, shares
from godwit_trainers.megatron import LocalWeights
from godwit_trainers.megatron_layout import Layout

KEEP = "layers.*.embed_tokens,shared_head.head"
raises = TestCase().assertRaisesRegex


def checkpoint(host, model, seed, to="bf16"):
    source, out = host.fleet.root / f"{model}-{seed}", host.fleet.root / f"{model}-{seed}-{to}"
    if not source.exists():
        megatron_cpu.save_masters(model, source, seed)
    if to != "bf16" and not out.exists():
        subprocess.run([BUILD / "tools/godwit", "project", source, "-o", out, "--to", to], check=True, capture_output=True)
    return source if to == "bf16" else out


def on_ranks(host, count, work, model, to):
    def run(rank):
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"
        join_group(rendezvous, rank, count)
        shares.PIECE_ELEMENTS = 1 << 13
        torch.use_deterministic_algorithms(True)  # This fills new buffers, in which Traffic might otherwise find old weights.
        with mock.patch.object(ranks, "_place", lambda: rank // 2):  # Each pair of ranks seems to be on a host of its own.
            work(rank)
        dist.barrier()

    rendezvous = tempfile.mkdtemp(dir=host.fleet.root)
    for seed in range(3):
        checkpoint(host, model, seed, to)
    gc.freeze()  # Each rank would otherwise spend seconds on scanning the modules that it has inherited.
    processes = [multiprocessing.get_context("fork").Process(target=run, args=(rank,), daemon=True) for rank in range(count)]
    for process in processes:
        process.start()
    host.fleet.wait("the ranks have ended", 900, lambda: any(p.exitcode for p in processes)
                    or not any(p.is_alive() for p in processes))
    codes = [process.exitcode for process in processes]
    for process in processes:
        process.kill()
    check(codes == [0] * count, f"the ranks ended with {codes}")


def options(host, run, model, to="bf16"):
    afar = from_afar(host)
    return {"run": run, "checkpoint": checkpoint(host, model, 0, to), "remote": afar["daemon"], "secret": afar["secret"],
            "timeout": 300, "keep": KEEP}


def train(host, bridge, chunks, model, seed):
    """Gives the ranks the weights of a checkpoint, which the bridge's export must then equal."""
    source = checkpoint(host, model, seed)
    with megatron_cpu.without_cuda():
        bridge.load_hf_weights(chunks, source)
    exported = {name: tensor for name, tensor in bridge.export_hf_weights(chunks, show_progress=False)}
    for name, tensor in load_file(source / "model.safetensors").items():
        if not re.search(r"\d\.(embed_tokens|shared_head\.head)", name):
            is_vocabulary = "embed_tokens" in name or "lm_head" in name  # The export has Megatron's padding.
            check(torch.equal(exported[name][:len(tensor) if is_vocabulary else None], tensor), f"the export of {name} differs")


def confirm(host, model, seed, number, to="bf16"):
    """The daemon answers `already` only if the version is put again with the same bits."""
    if not dist.get_rank():
        with godwit.Publisher() as p:
            check(p.publish(load_file(checkpoint(host, model, seed, to) / "model.safetensors"), number).already, "it is a new version")
    dist.barrier()


class Traffic(TorchDispatchMode):
    """Records the bytes of every tensor, and so of every object, that this rank gives to torch.distributed."""

    def __init__(self):
        super().__init__()
        self.sent = bytearray()

    def __torch_dispatch__(self, function, types, args=(), kwargs=None):
        if DTensor in types:
            return NotImplemented
        if "c10d" in function.namespace:
            self.sent += b"".join(as_bytes(t) for t in tree_leaves(args) if isinstance(t, torch.Tensor))
        return function(*args, **kwargs or {})

    def carries(self, chunks, words):
        """The names of those parameters of which the beginning of some 64th row was sent."""
        return [name for chunk in chunks for name, parameter in chunk.named_parameters() if words in name and parameter.ndim == 2
                and any(as_bytes(row[:16]) in self.sent for row in parameter[::64])]


def as_bytes(tensor):
    return tensor.detach().contiguous().view(-1).view(torch.uint8).numpy().tobytes()


def publish_in_place(host, model, to, layout):
    bridge, chunks = megatron_cpu.build(checkpoint(host, model, 0), **layout)
    together, weights = ranks.Ranks(**options(host, f"{model}-{to}-{'-'.join(layout)}", model, to)), LocalWeights(bridge, chunks)
    own = {parameter.untyped_storage().data_ptr() for chunk in chunks for parameter in chunk.parameters()}
    for number, seed, rewind in [(1, 1, False), (2, 2, False)] + [(1, 2, True)] * ("vpp" in layout):
        train(host, bridge, chunks, model, seed)
        with Traffic() as traffic, mock.patch.object(godwit.Version, "put", side_effect=godwit.Version.put, autospec=True) as put:
            check(together.publish(weights.tensors(), number, rewind=rewind) == number, "the version has another number")
        together.wait()
        confirm(host, model, seed, number, to)
        puts = [call.args[1:3] for call in put.call_args_list]
        check(not traffic.carries(chunks, ".experts."), f"{traffic.carries(chunks, '.experts.')} left their rank")
        check(all(t.untyped_storage().data_ptr() in own for name, t in puts if ".experts." in name), "an expert was copied")
        if to == "bf16" and layout.get("tp", 1) <= 2:
            check(not traffic.carries(chunks, "layers."), f"{traffic.carries(chunks, 'layers.')} left their rank")
        counts = [None] * dist.get_world_size()
        dist.all_gather_object(counts, sum(tensor.numel() for _, tensor in puts))
        total = sum(tensor.numel() for tensor in load_file(checkpoint(host, model, 0) / "model.safetensors").values())
        check(sum(counts) <= total and max(counts) < 1.6 * total / len(counts), f"the ranks put {counts} of {total} elements")
    if layout.get("ep", 1) > 1:
        with Traffic() as traffic:
            list(bridge.export_hf_weights(chunks, show_progress=False))
        check(traffic.carries(chunks, ".experts."), "the test cannot see that the bridge's own export gathers experts")
    together.close()
    if not dist.get_rank():
        print(f"- {model} in {to} with {layout}", flush=True)


def run_layouts(host, count, cases):
    """Each case has new ranks, because every process group of gloo leaves a thread behind that keeps polling."""
    for case in cases:
        on_ranks(host, count, lambda rank, case=case: publish_in_place(host, *case), *case[:2])


def singly(host):
    run_layouts(host, 4, [("qwen3-moe", "bf16", {"tp": 2}), ("qwen3-moe", "nvfp4", {"ep": 2}), ("qwen3-moe", "bf16", {"pp": 4}),
                          ("qwen3-moe", "fp8-block128", {"tp": 4, "etp": 2}),  # There are fewer key heads than ranks.
                          ("qwen2-tied", "bf16", {"tp": 2, "pp": 2}), ("qwen2-tied-unpadded", "nvfp4", {"tp": 2, "cp": 2}),
                          ("glm-stacked", "bf16", {"tp": 2, "ep": 2, "etp": 2}),
                          ("deepseek-mtp", "fp8-block128", {"tp": 2, "ep": 4, "grouped": False})])


def on_device(host):
    """The parameters are on a device that refuses to mix with the host. It stays in this process, so the case comes last."""
    import second_device

    def work(rank, model, to, layout):
        bridge, chunks = megatron_cpu.build(checkpoint(host, model, 0), **layout)
        train(host, bridge, chunks, model, 1)
        weights = LocalWeights(bridge, [chunk.to(device) for chunk in chunks])
        together = ranks.Ranks(**options(host, to, model, to))
        for number, tensors in enumerate((weights.stream, weights.tensors), 1):
            together.publish(tensors())
            together.wait()
            confirm(host, model, 1, number, to)

    device = second_device.install()
    for case in ("deepseek-mtp", "nvfp4", {"tp": 2, "pp": 2, "ep": 2}), ("qwen3-moe", "fp8-block128", {"tp": 4, "etp": 2}):
        on_ranks(host, 4, lambda rank, case=case: work(rank, *case), *case[:2])


def combined(host):
    run_layouts(host, 8, [("deepseek-mtp", "nvfp4", {"tp": 2, "pp": 2, "vpp": 2, "ep": 2, "etp": 2}),
                          ("qwen3-moe", "bf16", {"tp": 2, "pp": 2, "ep": 2})])


def failures(host):
    """A fault on the last stage is an error on every rank, and does not spoil the next version."""
    class OwnMapping(AutoMapping):
        def megatron_to_hf(self, weight, module):
            raise AssertionError("a mapping that is not supported has run")

    def work(rank):
        bridge, chunks = megatron_cpu.build(checkpoint(host, model, 0), pp=2, ep=2)
        train(host, bridge, chunks, model, 1)
        layer, tasks = chunks[0].decoder.layers[0], bridge.get_conversion_tasks(chunks)
        with mock.patch.dict(layer.mlp._modules, {"adapter": torch.nn.Linear(1, 1)} if rank == 3 else {}):
            with raises(Exception, "belongs to an adapter"):
                LocalWeights(bridge, chunks)
        next(task for task in tasks if "final_layernorm" in task.param_name).mapping.__class__ = OwnMapping
        with mock.patch.object(bridge, "get_conversion_tasks", lambda _: tasks), raises(Exception, "OwnMapping, which is not supp"):
            LocalWeights(bridge, chunks)
        weights = LocalWeights(bridge, chunks)
        with mock.patch.multiple(chunks[0], remove_forward_pre_hook_handles=rank == 3, create=True,
                                 ddp_config=SimpleNamespace(reuse_grad_buf_for_mxfp8_param_ag=True)):
            with raises(Exception, "overlap_param_gather"):
                weights.tensors()
        local = ranks.Ranks("run", checkpoint=checkpoint(host, model, 0, "nvfp4"), timeout=300)
        with raises(ValueError, "give remote and secret"):
            local.publish(weights.tensors())
        local.close()
        together = ranks.Ranks(**options(host, "run", model, "nvfp4"))
        if rank == 3:
            layer.mlp.experts.linear_fc2.weight1.data[0, 0] = torch.nan
        with refused("layers.2.mlp.experts.3.down_proj", "NaN"):
            together.publish(weights.tensors())
            together.wait()
        train(host, bridge, chunks, model, 2)
        with refused("model.layers.3"):
            together.publish({name: tensor for name, tensor in weights.tensors().items() if "layers.3" not in name})
            together.wait()
        check(together.publish(weights.tensors()) == 1, "a version was published despite an error")
        together.wait()
        confirm(host, model, 2, 1, "nvfp4")

    model = "qwen3-moe"
    on_ranks(host, 4, work, model, "nvfp4")


def confirm_quantised(host, model, seed, number, quantise):
    """`quantise` is a framework's own function, which gets the weights that the checkpoint packs."""
    if not dist.get_rank():
        tensors = load_file(checkpoint(host, model, seed, "int4-g32") / "model.safetensors")
        own = dict(quantise({name: master for name, master in load_file(checkpoint(host, model, seed) / "model.safetensors").items()
                             if f"{name}_packed" in tensors}))
        check(not any(own[name].equal(tensors[name]) for name in own if "packed" in name), "the two quantisers cannot be told apart")
        with godwit.Publisher() as p:
            check(p.publish(tensors | {name: t.to(tensors[name].dtype) for name, t in own.items()}, number).already, "it is new")
    dist.barrier()


@contextmanager
def few_copies(chunks):
    """Whenever a tensor is put, the copies of weights that the conversion has made must be those of two parameters at most."""
    def note(layout, tensor, *args):
        if (storage := tensor.untyped_storage()).data_ptr() not in own:
            copies.add(storage)
        peaks.append(sum(copy.nbytes() for copy in copies))
        return distribute(layout, tensor, *args)

    own = {p.untyped_storage().data_ptr(): p.nbytes for chunk in chunks for p in chunk.parameters()}
    copies, peaks, distribute = weakref.WeakSet(), [], Layout.distribute
    with mock.patch.object(Layout, "distribute", note):
        yield
    check(0 < max(peaks) <= 2 * max(own.values()) * mpu.get_tensor_model_parallel_world_size(), f"{max(peaks)} bytes were held")


def quantising_bridge(host):
    """The model's bridge quantises its export with the code of Kimi-K2.5's bridge."""
    from megatron.bridge.models.kimi_vl.kimi_k25_vl_bridge import KimiK25VLBridge

    def quantise(tensors):
        kimi = Namespace(_is_quantized_expert_key=lambda name: "_proj" in name)
        return KimiK25VLBridge.maybe_modify_converted_hf_weight(kimi, None, tensors, {})

    def work(rank):
        bridge, chunks = megatron_cpu.build(checkpoint(host, model, 0), tp=2, etp=2)
        train(host, bridge, chunks, model, 1)
        bridge.hf_pretrained.config.quantization_config = {"quant_method": "compressed-tensors"}
        type(bridge._model_bridge).maybe_modify_converted_hf_weight = lambda _, task, tensors, known: quantise(tensors)
        together = ranks.Ranks(**options(host, "run", model, "int4-g32"))
        with few_copies(chunks):
            together.publish(LocalWeights(bridge, chunks).stream())
        confirm_quantised(host, model, 1, together.wait().version, quantise)

    model = "qwen3-moe"
    on_ranks(host, 2, work, model, "int4-g32")


def verl(host):
    """verl's own update_weights and get_per_tensor_param run, on a worker and an engine that were not initialised."""
    from verl.checkpoint_engine import CheckpointEngineRegistry
    from verl.workers.engine.megatron import transformer_impl
    from verl.workers.engine_workers import ActorRolloutRefWorker

    importlib.import_module("godwit_trainers.verl")

    def work(rank):
        engine = object.__new__(transformer_impl.MegatronEngineWithLMHead)
        engine.bridge, engine.module = megatron_cpu.build(checkpoint(host, model, 0), tp=2, pp=2, ep=2)
        vars(engine).update(peft_cls=None, vanilla_bridge=False, _qat_enabled=False, _hf_export_tasks=None)
        everyone = options(host, "run", model, "nvfp4")
        for steps, given in ((0, 1), everyone), ((2,), {"run": "run"}):  # The second job's other hosts cannot reach the daemon.
            hook = CheckpointEngineRegistry.new("godwit", is_master=not rank, bucket_size=1, **given)
            worker = SimpleNamespace(actor=SimpleNamespace(engine=engine), checkpoint_engine=hook)
            for step in steps:
                train(host, engine.bridge, engine.module, model, step)
                with Traffic() as traffic, mock.patch.object(transformer_impl, "load_megatron_model_to_gpu"):
                    asyncio.run(ActorRolloutRefWorker.update_weights(worker, step, mode="godwit"))
                check(bool(traffic.carries(engine.module, ".experts.")) == (given is not everyone), f"step {step} went the wrong way")
                confirm(host, model, step, step, "nvfp4")

    model = "qwen3-moe"
    on_ranks(host, 4, work, model, "nvfp4")


def verl_variants(host):
    """Replicas hold only their own slices of a step, as with overlap_param_gather. In the second job the model's bridge drops
    unknown names, as Gemma 4's does. In the third, a subclass changes what verl exports."""
    from verl.checkpoint_engine import CheckpointEngineRegistry
    from verl.workers.engine.megatron import transformer_impl

    importlib.import_module("godwit_trainers.verl")

    def only_known(_, task, converted, known):
        return {name: tensor for name, tensor in converted.items() if name in known}

    def work(rank):
        engine = object.__new__(transformer_impl.MegatronEngineWithLMHead)
        engine.bridge, (chunk,) = megatron_cpu.build(checkpoint(host, model, 0))
        config = DistributedDataParallelConfig(use_distributed_optimizer=True, overlap_grad_reduce=True, overlap_param_gather=True)
        with megatron_cpu.without_cuda():
            engine.module = [DistributedDataParallel(chunk.config, config, chunk)]
        vars(engine).update(peft_cls=None, vanilla_bridge=False, _qat_enabled=False, _hf_export_tasks=None)
        drops = mock.patch.object(type(engine.bridge._model_bridge), "maybe_modify_converted_hf_weight", only_known)
        for step, seed, bridge_change in (1, 1, nullcontext()), (2, 2, drops), (3, 0, nullcontext()):
            hook = CheckpointEngineRegistry.new("godwit", is_master=not rank, bucket_size=1, **options(host, "run", model))
            train(host, engine.bridge, [chunk], model, min(step, 2))
            for bucket in (bucket for buffer in engine.module[0].buffers for bucket in buffer.buckets):
                bucket.param_data.view(2, -1)[1 - rank].zero_()
            with mock.patch.object(transformer_impl, "load_megatron_model_to_gpu"), bridge_change:
                weights, _ = engine.get_per_tensor_param()
                if step == 3:
                    weights = iter(load_file(checkpoint(host, model, seed) / "model.safetensors").items())
                asyncio.run(hook.send_weights(weights, step))
            check(step == 3 or bool(hook._local_weights) == (step == 1), f"step {step} went the wrong way")
            confirm(host, model, seed, step)

    model = "glm-stacked"
    on_ranks(host, 2, work, model, "bf16")


def int4_kernel(weight, block, _symmetric):
    """Stands in for the frameworks' CUDA kernel, which returns the rounded values, the scales and the zero points."""
    groups = weight.float().unflatten(1, (-1, block[1]))
    scales = (groups.abs().amax(2, keepdim=True) * (1 / 7)).clamp(min=1e-5)
    return (groups / scales).round().to(weight.dtype), scales.to(weight.dtype), torch.zeros_like(scales)


def slime(host, framework="slime"):
    """The updater is made and called as the framework's actor does it, and uses the framework's real converter and quantiser."""
    from godwit_trainers import slime as hook

    for name in ("torch_memory_saver", "wandb", "wandb.sdk.lib.runid", "polars", "sglang_router", "sglang_router.launch_router"):
        sys.modules[name] = mock.MagicMock(__spec__=importlib.machinery.ModuleSpec(name, None))  # The hook uses none.
    sys.modules["fake_int4_quant_cuda"] = SimpleNamespace(fake_int4_quant_cuda=int4_kernel)
    actor = importlib.import_module(f"{framework}.backends.megatron_utils.actor")
    reloadable = importlib.import_module(f"{framework}.utils.reloadable_process_group")

    def work(rank):
        reloadable._wrap_low_level_call = lambda *_, **__: nullcontext()  # It needs a GPU.
        actor.monkey_patch_torch_dist()
        bridge, chunks = megatron_cpu.build(checkpoint(host, model, 0), tp=2, pp=2, vpp=2, ep=2)
        args = Namespace(**vars(chunks[0].config))
        vars(args).update(num_experts=4, q_lora_rank=None, swiglu=True, colocate=False, offload_train=False, vocab_size=256,
                          update_weight_transport="nccl", rollout_external_engine_addrs=["127.0.0.1:8000"])
        with raises(ValueError, "--colocate"):
            hook.install(Namespace(**vars(args) | {"colocate": True}))
        hook.install(args)
        with raises(RuntimeError, "has not called"):
            object.__new__(actor.MegatronTrainRayActor).weight_updater = "one that uses NCCL"
        make = getattr(actor, "create_weight_updater", None) or actor.UpdateWeightFromDistributed
        quantiser = importlib.import_module(".megatron_to_hf.processors.quantizer_compressed_tensors", actor.__package__)
        quantiser.accelerator = SimpleNamespace(device=lambda: "cpu")
        quantiser.torch = SimpleNamespace(**vars(torch) | {"tensor": lambda data, dtype, device: torch.tensor(data, dtype=dtype)})
        wrapped = [torch.nn.ModuleDict({"module": torch.nn.ModuleDict({"module": chunk})}) for chunk in chunks]
        for wrapper, chunk in zip(wrapped, chunks):
            wrapper.config = chunk.config
        saved = {}
        # The second job rewinds the run. The framework's quantiser fails on its format, but has that of the third.
        for to, seeds in ("fp8-channel", (1, 2)), ("fp8-channel", (2,)), ("int4-g32", (1, 2)):
            args.godwit = options(host, to, model, to)
            config = json.loads((args.godwit["checkpoint"] / "config.json").read_text())["quantization_config"]
            updater = make(args, wrapped, weights_getter=lambda: saved, model_name="qwen3moeconfig", quantization_config=config)
            for number, seed in enumerate(seeds, 1):
                train(host, bridge, chunks, model, seed)
                if number == 1:  # Its actor saves its weights, and then loads the reference.
                    saved.update((name, tensor.detach().clone()) for name, tensor in actor.named_params_and_buffers(args, wrapped))
                    train(host, bridge, chunks, model, 0)
                with Traffic() as traffic, mock.patch.object(hook.Pool, "wait_served") as wait_served, few_copies(chunks):
                    updater.update_weights(**{"resume_generation": True} if framework == "vime" else {})
                check([call.args[0].version for call in wait_served.call_args_list] == [number] * (not rank), "the wrong ranks wait")
                check(not traffic.carries(chunks, ".experts."), "an expert left its rank")
                if to == "int4-g32":
                    confirm_quantised(host, model, seed, number,
                                      lambda masters, c=config: quantiser.quantize_params_compressed_tensors(masters.items(), c))
                else:
                    confirm(host, model, seed, number, to)

    model = "qwen3-moe"
    for seed in range(3):
        checkpoint(host, model, seed, "int4-g32")
    on_ranks(host, 4, work, model, "fp8-channel")


def vime(host):
    slime(host, "vime")


def test():
    torch.set_num_threads(1)
    for name in sys.argv[1:] or ("singly", "combined", "failures", "quantising_bridge", "verl", "verl_variants", "on_device"):
        with trainer_host() as host:
            globals()[name](host)
        print(f"{name}: the versions have the bits of the bridge's export", flush=True)


if __name__ == "__main__":
    main(test)
