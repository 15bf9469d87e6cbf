"""The hooks, with weights on a device that refuses to mix with the host, or offloaded from it. The arguments name cases.

An offloaded tensor holds NaN until somebody waits for its copy, as tests/e2e/second_device describes.
"""

import asyncio
import functools
import sys
from argparse import Namespace
from contextlib import ExitStack, contextmanager, nullcontext
from unittest import mock

import test_hooks
import test_shares
import torch
import torch.distributed as dist
from safetensors.torch import load_file
from test_hooks import bits, on_ranks, save, without_connecting
from torch import nn
from torch.distributed.fsdp import CPUOffloadPolicy, fully_shard
from torch.distributed.tensor import init_device_mesh

import second_device  # isort: skip  The modules above have put the harness on the path.
from harness import check, main  # isort: skip
from harness.publishing import Island, trainer_host  # isort: skip

import godwit
from godwit_trainers import fsdp, ranks

DEVICE = second_device.install()
FORMATS = test_shares.FORMATS


def on_device(tensor):
    return tensor.to(DEVICE)


def offloaded(tensor):
    return tensor.to(DEVICE).to("cpu", non_blocking=True)


@contextmanager
def collectives_like_nccl():
    """Gloo also takes the host's tensors."""
    def refusing_the_host(function):
        def call(tensors, *args, **kwargs):
            given = [operation.tensor for operation in tensors] if isinstance(tensors, list) else [tensors]
            check(not any(tensor.is_cpu for tensor in given), f"{function.__name__} has got a tensor on the host")
            return function(tensors, *args, **kwargs)
        return call

    with mock.patch.multiple(dist, get_backend_config=lambda group=None: f"{DEVICE.type}:gloo",
                             all_reduce=refusing_the_host(dist.all_reduce),
                             batch_isend_irecv=refusing_the_host(dist.batch_isend_irecv)):
        yield


def shares(host, place, cases):
    """Runs cases of test_shares.py with meshes on the device. An iterator's tensors are moved one by one."""
    def publish(self, tensors, *args, **kwargs):
        is_mapping = isinstance(tensors, dict)
        moved = ((name, place(tensor)) for name, tensor in (tensors.items() if is_mapping else tensors))
        return original(self, dict(moved) if is_mapping else moved, *args, **kwargs)

    def mesh_on_device(_host, *args, **kwargs):
        return init_device_mesh(DEVICE.type, *args, **kwargs)

    original = ranks.Ranks.publish
    with (mock.patch.object(ranks.Ranks, "publish", publish), collectives_like_nccl(),
          mock.patch.object(test_shares, "init_device_mesh", mesh_on_device)):
        cases(host)


def plain_publisher(host):
    """Each way into a version waits for a copy that began before the version or within it."""
    def values():
        return test_shares.masters(1)

    def put_each(version):
        for name, tensor in values().items():
            version.put(name, offloaded(tensor))

    def put_flat(version):
        for name, tensor in values().items():
            version.put_flat(name, offloaded(tensor.flatten().repeat_interleave(2))[::2], 0)

    def compute(publisher):
        tensors = {name: offloaded(tensor) for name, tensor in values().items()}
        publisher.publish((name, tensor * 1) for name, tensor in tensors.items())

    def through(publisher, put):
        with publisher.version() as version:
            put(version)

    ways = {"a mapping": lambda p: p.publish({name: offloaded(t) for name, t in values().items()}),
            "an iterator": lambda p: p.publish((name, offloaded(t)) for name, t in values().items()),
            "NumPy's views": lambda p: p.publish({name: offloaded(t).numpy() for name, t in values().items()}),
            "an iterator that computes": compute,
            "put": lambda p: through(p, put_each),
            "the device": lambda p: p.publish({name: on_device(t) for name, t in values().items()}),
            "put_flat": lambda p: through(p, put_flat)}
    for to in "bf16", "nvfp4":
        with godwit.Publisher(to, checkpoint=test_shares.projected(host.fleet.root, to, 0)) as publisher:
            for way, publish in ways.items():
                if to == "bf16" or way != "put_flat":  # It takes no masters of quantised weights.
                    publish(publisher)
                    test_shares.confirm(host.fleet.root, to, 1, publisher.wait().version, way)


def needless_waits(host):
    """Other tensors than pinned ones cost one wait for each version. Only the GPUs that the process uses are waited for."""
    tensors = test_shares.masters(1)
    with godwit.Publisher(checkpoint=test_shares.projected(host.fleet.root, "bf16", 0)) as publisher:
        for place in on_device, torch.clone:
            with mock.patch.object(torch.second, "synchronize") as synchronize:
                publisher.publish({name: place(t) for name, t in tensors.items()})
            check(synchronize.call_count == 1, f"{place.__name__}: {synchronize.call_count} waits")
        for is_initialized, waited_for in (False, []), (True, [1, 3]):
            with (mock.patch.multiple(torch.cuda, is_initialized=mock.Mock(return_value=is_initialized), device_count=lambda: 4,
                                      synchronize=(synchronize := mock.Mock())),
                  mock.patch.object(torch._C, "_cuda_hasPrimaryContext", lambda index: index % 2, create=True)):
                publisher.publish(tensors)
            check(synchronize.mock_calls == [*map(mock.call, waited_for)], f"CUDA is waited for with {synchronize.mock_calls}")


def policy(seed):
    """Two shards cut the groups of every format, and the last matrix is large enough for its tiles to move."""
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(128, 130), nn.Linear(256, 256), nn.Linear(512, 2050))


def sharded(model):
    return fully_shard(model, mesh=init_device_mesh(DEVICE.type, (dist.get_world_size(),)))


def with_offload_policy(model):
    return fully_shard(model, mesh=init_device_mesh(DEVICE.type, (dist.get_world_size(),)), offload_policy=CPUOffloadPolicy())


def with_param_offload(model):
    """This is what verl does after each step."""
    from verl.utils.fsdp_utils import offload_fsdp2_model_to_cpu

    offload_fsdp2_model_to_cpu(sharded(model), empty_cache=False)
    check(second_device.unfinished_copies(), "verl waits for its copies, so this case shows nothing")
    return model


PLACES = sharded, with_offload_policy, with_param_offload


def by_fsdp(rank, options, place):
    with fsdp.publisher(**options) as publisher:
        fsdp.publish(publisher, place(policy(1)))


def by_callback(rank, options, place):
    from godwit_trainers.callback import PublishCallback

    callback, model = PublishCallback(**options), place(policy(0))
    callback.on_train_begin(None, Namespace(global_step=0), None, model=model)
    callback.on_step_end(None, Namespace(global_step=1), None, model=place(policy(1)))
    callback.on_train_end(None, Namespace(global_step=1), None, model=model)


def by_trl(rank, options, place):
    from accelerate import Accelerator
    from trl.generation.vllm_generation import VLLMClient, VLLMGeneration

    from godwit_trainers.trl import WeightTransfer

    with WeightTransfer(**options).replacing_nccl(), mock.patch.object(VLLMClient, "__init__", without_connecting):
        generation = VLLMGeneration(nn.Module(), Accelerator(cpu=True), None, mode="server")
    generation.vllm_client, generation.model = mock.MagicMock(), place(policy(1))
    generation.sync_weights()


def by_verl(rank, options, place):
    from verl.workers.engine.fsdp import transformer_impl

    from godwit_trainers.verl import GodwitCheckpointEngine

    export = transformer_impl.FSDPEngine.get_per_tensor_param
    with mock.patch.multiple(transformer_impl, get_device_id=lambda: DEVICE, log_gpu_memory_usage=mock.DEFAULT), ExitStack() as stack:
        stack.callback(setattr, transformer_impl.FSDPEngine, "get_per_tensor_param", export)  # Each hook wraps it.
        hook, engine = GodwitCheckpointEngine(0, not rank, **options), object.__new__(transformer_impl.FSDPEngine)
        vars(engine).update(model_config=Namespace(hf_config=Namespace(model_type="tiny"), lora={}), module=place(policy(1)),
                            _uses_fsdp2_cpu_offload_policy=place is with_offload_policy, _is_offload_param=place is with_param_offload,
                            _qat_enabled=False)
        asyncio.run(hook.send_weights(engine.get_per_tensor_param()[0], 1))


def by_vllm(rank, options, place):
    from vllm.distributed.weight_transfer import ModuleSource, WeightTransferTrainerFactory

    from godwit_trainers.vllm_backend import GodwitTrainerInitInfo

    engine = WeightTransferTrainerFactory.trainer_init(GodwitTrainerInitInfo(rank=rank, **options), client=mock.Mock(),
                                                       source=ModuleSource(place(policy(1))))
    engine.send_weights()
    engine.shutdown()


def hook(host, publish, *modules):
    """Two ranks publish a sharded model from each place, and an island gets the bits of `godwit project`."""
    def projected(to, seed):
        source, out = root / f"masters-{seed}", root / f"{to}-{seed}"
        if not source.exists():
            save(policy(seed).state_dict(), source)
        host.fleet.tools.call("project", source, "-o", out, "--to", to)
        return out

    def work(rank):
        for to, (base, _) in checkpoints.items():
            for place in PLACES:
                with nullcontext() if to == "bf16" else collectives_like_nccl():  # Those may happen to wait for the copies.
                    publish(rank, {"run": f"{to}-{place.__name__}", "checkpoint": str(base)}, place)
                dist.barrier()
                if not rank:
                    with godwit.Publisher() as publisher:
                        check(publisher.publish(load_file(checkpoints[to][1] / "model.safetensors"), 1).already, "a step is missing")
                dist.barrier()

    for module in "verl.utils.fsdp_utils", *modules:  # once, for all ranks
        __import__(module)
    root = host.fleet.root
    checkpoints = {to: (projected(to, 0), projected(to, 1)) for to in ("bf16", "fp8-block128", "nvfp4")}
    on_ranks(host, 2, work)
    Island(host).equals(1, bits(load_file(checkpoints["nvfp4"][1] / "model.safetensors")))


def merged_adapter(host):
    """PEFT's merge computes on the host with the offloaded weights."""
    from peft import LoraConfig, get_peft_model

    from godwit_trainers.model_state import merged_state, whole

    def adapted():
        return get_peft_model(policy(1), LoraConfig(target_modules=["0", "1"], init_lora_weights=False))

    together = ranks.Ranks(checkpoint=save(test_hooks.served(policy(0).state_dict()), host.fleet.root / "v0"))
    together.publish(merged_state(adapted().to(DEVICE).to("cpu", non_blocking=True)))
    Island(host).equals(1, bits(test_hooks.served(adapted().merge_and_unload().state_dict())))
    check(whole(offloaded(torch.ones(3))).tolist() == [1] * 3, "an adapter is saved before its copy has ended")


def own_quantiser(host):
    """The trainer's quantiser, and the checks of its scales, read tensors before the publisher does."""
    from godwit_trainers._quantised import OwnQuantiser

    def quantise(masters):
        return [(f"{name}{leaf}", t) for name, master in masters for leaf, t in
                (("", master.to(torch.float8_e4m3fn)), ("_scale_inv", master[:1, :1].bfloat16()))]

    def stored(value):
        return dict(quantise([("0.weight", torch.full((128, 128), value))]))

    def applied():
        yield from quantiser.apply([("0.weight", offloaded(torch.full((128, 128), 2.0)))], quantise)

    together, checked = ranks.Ranks(checkpoint=save(stored(1.0), host.fleet.root / "v0")), stored(4.0)
    quantiser, island = OwnQuantiser(together), Island(host)
    island.equals(together.publish(applied()), bits(stored(2.0)))
    stream = ((name, offloaded(t.float() if "scale" in name else t)) for name, t in checked.items())
    island.equals(together.publish(quantiser.checked(stream)), bits(checked))


CASES = {"plain_publisher": plain_publisher, "needless_waits": needless_waits,
         **{f"{case.__name__}_{place.__name__}": functools.partial(shares, place=place, cases=case) for place in (on_device, offloaded)
            for case in (test_shares.formats, test_shares.whole_tiles, test_shares.without_secret, test_shares.failures,
                         test_shares.transposed_stacks)},
         "fsdp": lambda host: hook(host, by_fsdp),
         "callback": lambda host: hook(host, by_callback, "godwit_trainers.callback"),
         "trl": lambda host: hook(host, by_trl, "trl.generation.vllm_generation"),
         "verl": lambda host: hook(host, by_verl, "verl.workers.engine.fsdp.transformer_impl", "godwit_trainers.verl"),
         "vllm": lambda host: hook(host, by_vllm, "godwit_trainers.vllm_backend"),
         "merged_adapter": merged_adapter, "own_quantiser": own_quantiser}


def test():
    torch.set_num_threads(1)
    for name in sys.argv[1:] or CASES:
        with trainer_host() as host:
            CASES[name](host)
        print(f"{name}: the version has the trainer's bits")


if __name__ == "__main__":
    main(test)
