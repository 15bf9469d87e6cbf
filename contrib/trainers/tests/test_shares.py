"""Four ranks publish one model in every format, from shards and from whole tensors. The arguments name cases.

The daemon answers `already` if a version is put again with the same bits. So each version is put again from the output of
`godwit project`, which is compared with the reference quantisers elsewhere.
"""
import itertools
import multiprocessing
import os
import subprocess
import sys
import threading
from collections import Counter
from pathlib import Path
from unittest import TestCase, mock

import torch
import torch.distributed as dist
import transformers
from forked_ranks import join_group
from safetensors.torch import load_file, save_file
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor import DTensor, Replicate, Shard, distribute_tensor, init_device_mesh
from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module
from torch.distributed.tensor.placement_types import _StridedShard
from torch.utils._pytree import tree_map_only

sys.path[:0] = [str(Path(__file__).parents[3] / "tests/e2e"), str(Path(__file__).parents[1])]
import rules  # noqa: E402
from harness import BUILD, check, main
from harness.publishing import Island, from_afar, refused, trainer_host
from put_owners import held_bytes

import godwit  # noqa: E402
from godwit_trainers import _ownership, fsdp, ranks, shares, straddling  # noqa: E402

FORMATS = ("bf16", "fp8-block128", "fp8-channel", "nvfp4", "mxfp4", "int4-g32")
UNFUSED = "fp8-tensor-unfused"
"""Each weight has its own scale, as in the checkpoints of slime and Miles."""
FURTHER_FORMATS = ("mxfp8", "fp8-block32", "fp8-tensor", UNFUSED)
LAYER = {"self_attn.q_proj.weight": (300, 384), "self_attn.q_proj.bias": (300,), "self_attn.k_proj.weight": (66, 384),
         "self_attn.v_proj.weight": (2, 384), "self_attn.o_proj.weight": (384, 640), "mlp.gate.weight": (6, 384),
         "mlp.experts.gate_up_proj": (6, 512, 384), "mlp.experts.down_proj": (6, 384, 256)}
SHAPES = {"model.embed_tokens.weight": (999, 384),
          **{f"model.layers.{i}.{name}": shape for i in range(2) for name, shape in LAYER.items()}}
raises = TestCase().assertRaisesRegex


def masters(seed):
    """Rows differ in magnitude, so that a scale made from only some of its group is wrong."""
    generator = torch.Generator().manual_seed(seed)
    return {name: torch.randn(shape, generator=generator) * torch.rand(*shape[:-1], 1, generator=generator)
            for name, shape in SHAPES.items()}


def projected(root, to, seed):
    source, out = root / f"masters-{seed}", root / f"{to}-{seed}"
    if not source.exists():
        source.mkdir()
        save_file(masters(seed), source / "model.safetensors")
        (source / "config.json").write_text('{"model_type": "qwen3_moe"}')
    if to == UNFUSED and not (reference := root / "unfused").exists():
        reference.mkdir()
        tensors, weights = load_file(projected(root, "fp8-tensor", 0) / "model.safetensors"), masters(0)
        for name in [name for name in weights if name.endswith("gate_up_proj")]:
            for (expert, stacked), (half, kind) in itertools.product(enumerate(weights[name]), enumerate(("gate", "up"))):
                weights[name.replace("gate_up_proj", f"{expert}.{kind}_proj.weight")] = stacked.chunk(2)[half]
        for name, weight in weights.items():
            if (scale := f"{name}_scale") in tensors:
                tensors[scale] = (weight.abs().max() / 448).reshape(tensors[scale].shape)
                tensors[name] = (weight / tensors[scale]).clamp(-448, 448).to(torch.float8_e4m3fn)
        save_file(tensors, reference / "model.safetensors")
    if not out.exists():
        options = ("--like", reference) if to == UNFUSED else ("--to", to)
        subprocess.run([BUILD / "tools/godwit", "project", source, "-o", out, *options], check=True, stdout=subprocess.DEVNULL,
                       stderr=subprocess.DEVNULL)
    return out


def confirm(root, to, seed, number, what):
    with godwit.Publisher() as p:
        try:
            check(p.publish(load_file(projected(root, to, seed) / "model.safetensors"), number).already, "it is a new version")
        except godwit.GodwitError as e:
            raise AssertionError(f"{what} gives other bits in {to}: {e}") from e


def apart(tensors):
    for name, tensor in tensors.items():
        stem = name.rpartition(".")[0]
        if name.endswith("gate_up_proj"):
            for i, expert in enumerate(tensor):
                yield from zip((f"{stem}.{i}.gate_proj.weight", f"{stem}.{i}.up_proj.weight"), expert.chunk(2), strict=True)
        elif name.endswith("down_proj"):
            yield from ((f"{stem}.{i}.down_proj.weight", expert) for i, expert in enumerate(tensor))
        else:
            yield name, tensor


def fleeting(tensors):
    """Each tensor is destroyed as soon as the next is asked for."""
    for name, tensor in tensors:
        yield name, (copy := tensor.clone())
        copy.fill_(7)


def layouts():
    line, square = init_device_mesh("cpu", (4,)), init_device_mesh("cpu", (2, 2))
    stages = init_device_mesh("cpu", (2, 2), mesh_dim_names=("stage", "shard"))

    def cut(mesh, placements):
        return lambda tensors: {name: distribute_tensor(t, mesh, placements(t), src_data_rank=None) for name, t in tensors.items()}

    def pipeline(tensors):
        mine = {name: t for name, t in tensors.items() if (".layers.1." in name) == bool(stages.get_local_rank(0))}
        return cut(stages["shard"], lambda t: [Shard(0)])(mine)

    return {
        "shards of the first dimension": cut(line, lambda t: [Shard(0)]),
        "whole tensors": lambda tensors: fleeting(tensors.items()),
        "whole tensors with experts apart": lambda tensors: fleeting(apart(tensors)),
        "replicated shards": lambda tensors: fleeting(cut(square, lambda t: [Replicate(), Shard(0)])(tensors).items()),
        "shards of the last dimension": cut(line, lambda t: [Shard(t.ndim - 1)]),
        "shards of two dimensions": cut(square, lambda t: [Shard(0), Shard(min(1, t.ndim - 1))]),
        "strided shards": cut(square, lambda t: [_StridedShard(0, split_factor=2) if len(t) % 4 == 0 else Shard(0), Shard(0)]),
        "pipeline stages": pipeline,
    }


def on_four_ranks(host, work):
    def run(rank):
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"
        join_group(host.fleet.root, rank, 4)
        shares.PIECE_ELEMENTS, _ownership.RANGE_ELEMENTS_MIN, straddling.ROUND_BYTES = 1 << 13, 200_000, 2 << 20
        with mock.patch.object(ranks, "_place", lambda: rank // 2):  # Two ranks seem to be on another host.
            work(rank)
        dist.barrier()

    processes = [multiprocessing.get_context("fork").Process(target=run, args=(rank,), daemon=True) for rank in range(4)]
    for process in processes:
        process.start()
    host.fleet.wait("the ranks have ended", 900, lambda: any(p.exitcode for p in processes)
                    or not any(p.is_alive() for p in processes))
    codes = [process.exitcode for process in processes]
    for process in processes:
        process.kill()
    check(codes == [0] * 4, f"the ranks ended with {codes}")


def all_ranks(host, to):
    afar = from_afar(host)
    return ranks.Ranks(to, checkpoint=projected(host.fleet.root, to, 0), remote=afar["daemon"], secret=afar["secret"], timeout=120)


def head_node(host):
    """No rank is on the daemon's host."""
    def work(rank):
        os.environ["GODWIT_RUN"], afar, to = "/nowhere", from_afar(host), FORMATS[0]
        for number in 1, 2:
            together = all_ranks(host, to) if number == 1 else ranks.Ranks()
            check(together.publisher.is_remote and together.publish(masters(number)) == number, "the version has another number")
            together.close()
            os.environ["GODWIT_CLUSTER"] = f"godwit-cluster-1/{afar['daemon']}//{afar['secret'].read_bytes().hex()}//end"
            if not rank:
                confirm(host.fleet.root, to, number, number, "a head node")

    projected(host.fleet.root, FORMATS[0], 0)
    on_four_ranks(host, work)


def job_names(host):
    """The ranks of a job have one name, and those of the next job have another. fsdp's ranks may still connect in turn."""
    def work(rank):
        with mock.patch.object(godwit.Publisher, "__init__", side_effect=godwit.Publisher.__init__, autospec=True) as made:
            all_ranks(host, "bf16").close()
            for turn in range(4):
                if turn == rank:
                    fsdp.publisher().close()
                dist.barrier()
        for call in made.call_args_list:
            names.put(call.kwargs["job"])

    names = multiprocessing.SimpleQueue()
    projected(host.fleet.root, "bf16", 0)
    for _ in range(2):
        (host.fleet.root / "group").unlink(missing_ok=True)
        on_four_ranks(host, work)
    counts = Counter(names.get() for _ in range(16))
    check(all(counts) and [*counts.values()] == [4] * 4, f"the ranks have the names {counts}")


def formats(host):
    """No element is put twice or gathered, and the shares of whole tensors are even."""
    def work(rank):
        ways, put = layouts(), godwit.Version.put
        for to in *FORMATS, *FURTHER_FORMATS:
            together = all_ranks(host, to)
            for number, (way, lay_out) in enumerate(ways.items(), 1):
                with (mock.patch.object(godwit.Version, "put", side_effect=put, autospec=True) as puts,
                      mock.patch.object(DTensor, "redistribute", side_effect=AssertionError("a tensor is gathered"))):
                    check(together.publish(lay_out(masters(1 + number % 2))) == number, "the version has another number")
                together.wait()
                counts = [None] * 4
                dist.all_gather_object(counts, sum(call.args[2].numel() for call in puts.call_args_list))
                check(sum(counts) == sum(torch.Size(shape).numel() for shape in SHAPES.values()), f"{way} in {to}: {counts}")
                check("whole" not in way or max(counts) <= 1.1 * sum(counts) / 4, f"{way} in {to} are divided unevenly: {counts}")
                if not rank:
                    confirm(host.fleet.root, to, 1 + number % 2, number, way)
            together.close()
            if not rank:
                print(f"- {to}: {len(ways)} layouts", flush=True)

    for to in *FORMATS, *FURTHER_FORMATS:
        projected(host.fleet.root, to, 0)
    on_four_ranks(host, work)


def precisions(host):
    """One set of pieces suits all formats at once."""
    def work(rank):
        together = all_ranks(host, "bf16")
        for number, (way, lay_out) in enumerate(layouts().items(), 1):
            together.publish(lay_out(masters(1 + number % 2)), background=True)
            together.wait()
            if not rank:
                published.send(number)
                check(published.recv(), f"{way} give other bits")

    def compare():
        islands = {}
        while number := compared.recv():
            is_equal = False
            try:
                islands = islands or {to: Island(host, policy=f"{host.fleet.policy}.{to}") for to in FORMATS[1:]}
                for to, island in islands.items():
                    expected = load_file(projected(host.fleet.root, to, 1 + number % 2) / "model.safetensors")
                    island.equals(number, {name: t.reshape(-1).view(torch.uint8).numpy() for name, t in expected.items()})
                is_equal = True
            finally:
                compared.send(is_equal)

    host.set("publish", precisions=",".join(FORMATS))
    host.restart()
    projected(host.fleet.root, "bf16", 0)
    published, compared = multiprocessing.Pipe()
    threading.Thread(target=compare, daemon=True).start()
    on_four_ranks(host, work)
    published.send(0)


def peaks_on_device(host):
    def work(rank):
        together, shares._is_on_device = all_ranks(host, "nvfp4"), lambda tensor: True
        for number, (way, lay_out) in enumerate(list(layouts().items())[:4], 1):
            with mock.patch.object(godwit.Version, "put", side_effect=godwit.Version.put, autospec=True) as puts:
                together.publish(lay_out(masters(1 + number % 2)))
            together.wait()
            check(all(call.kwargs["peak"] for call in puts.call_args_list if "experts" in call.args[1]), f"{way}: a peak is missing")
            if not rank:
                confirm(host.fleet.root, "nvfp4", 1 + number % 2, number, way)
        (broken := masters(1))["model.layers.0.mlp.experts.down_proj"][0, 5, 5] = torch.nan
        with refused("down_proj", "NaN"):
            together.publish(broken)
            together.wait()

    projected(host.fleet.root, "nvfp4", 0)
    on_four_ranks(host, work)


def without_secret(host):
    """The ranks of another host only take part in gathering."""
    def work(rank):
        together = ranks.Ranks("run", checkpoint=base, timeout=120)
        check((together.publisher is None) == (rank >= 2), "the wrong ranks publish")
        check(together.publish(layouts()["shards of the first dimension"](masters(1))) == 1, "the version has another number")
        check((together.wait() is None) == (rank >= 2), "the wrong ranks have a result")
        if not rank:
            confirm(host.fleet.root, "nvfp4", 1, 1, "gathering")

    base = projected(host.fleet.root, "nvfp4", 0)
    on_four_ranks(host, work)


def failures(host):
    """An error reaches every rank, leaves none in a collective call, and does not spoil the next version."""
    def work(rank):
        together, sharded, broken = all_ranks(host, "nvfp4"), layouts()["shards of the last dimension"], masters(1)
        broken["model.layers.0.self_attn.k_proj.weight"][0, -1] = torch.nan
        with refused("k_proj", "NaN"):
            together.publish(sharded(broken))
            together.wait()
        together.publish(sharded(masters(2)), 5)
        together.wait()
        with raises((godwit.GodwitError, RuntimeError), "version 3"):
            together.publish(sharded(masters(1)), 3)
        with raises((ValueError, godwit.GodwitError), "q_proj.weight shares a scale"):  # A slow rank hears it from the daemon first.
            together.publish({name: t for name, t in masters(1).items() if "q_proj" in name}, partial=True)
        together.publish(sharded(masters(1)), 3, rewind=True)
        together.wait()
        if not rank:
            confirm(host.fleet.root, "nvfp4", 1, 3, "a version after errors")

    projected(host.fleet.root, "nvfp4", 0)
    on_four_ranks(host, work)


def disagreements(host):
    """In a partial version, the daemon cannot know that a tensor is missing. It is published, or all ranks get an error."""
    def work(rank):
        head, norm = "model.embed_tokens.weight", "model.layers.1.self_attn.q_proj.bias"
        stages, sharded = layouts()["pipeline stages"], layouts()["shards of the last dimension"]

        def turned(tensors):
            return dict(reversed(tensors.items())) if rank % 2 else tensors

        def without(name, tensors, on):
            return {n: t for n, t in tensors.items() if n != name or rank not in on}

        def broken():
            yield from masters(1).items()
            if rank == 3:
                raise KeyError("the source is broken")

        for to, is_remote in ("bf16", True), ("nvfp4", True), ("fp8-block128", False):
            together = all_ranks(host, to) if is_remote else ranks.Ranks(to, checkpoint=projected(host.fleet.root, to, 0))
            for number, lay_out in enumerate((dict, sharded), 1):
                together.publish(turned(lay_out(masters(number))), partial=True)
                together.wait()
                if not rank:
                    confirm(host.fleet.root, to, number, number, "another order")
            narrow = masters(1) | ({norm: torch.ones(5)} if rank == 2 else {})
            for words, tensors in ((f"rank 1 has {norm} .* rank 0 has not", without(norm, masters(1), [0])),
                                   (f"rank 0 has {norm} .* rank 3 has not", without(norm, sharded(masters(1)), [3])),
                                   (f"rank 3 has {norm} .* rank 2 has not", without(norm, stages(masters(1)), [2])),
                                   ("rank 0 has .*300.* rank 2 has not", narrow),
                                   (f"rank 0 has {head} .* where rank 1 has", iter(turned(masters(1)).items())),
                                   ("rank 0 has .* rank 3 has not", iter(masters(1).items() if rank < 3 else ()))):
                with raises((ValueError, godwit.GodwitError), words if isinstance(tensors, dict) else f"{words}|aborted"):
                    together.publish(tensors, partial=True)
                    together.wait()
            with raises((KeyError, godwit.GodwitError, RuntimeError), "is broken|another rank"):
                together.publish(broken(), partial=True)
                together.wait()
            check(together.publish(fleeting(masters(1).items()), partial=True) == 3, "a version was published despite an error")
            together.close()
            if not rank:
                confirm(host.fleet.root, to, 1, 3, "a version after errors")
            dist.barrier()
        with raises(ValueError, "rank 1 has bias"):
            fsdp.publish(fsdp.publisher(), torch.nn.Linear(2, 2, bias=rank == 1))

    for to in FORMATS:
        projected(host.fleet.root, to, 0)
    on_four_ranks(host, work)


def uneven_rows(host):
    """FSDP2 over tensor parallelism, where neither divides the rows."""
    def model():
        torch.manual_seed(1)
        return torch.nn.Sequential(*(torch.nn.Linear(8, rows) for rows in range(1, 16)))

    def work(rank):
        mesh, sharded = init_device_mesh("cpu", (2, 2), mesh_dim_names=("data", "tensor")), model()
        fully_shard(parallelize_module(sharded, mesh["tensor"], {"*": ColwiseParallel()}), mesh=mesh["data"])
        with fsdp.publisher("uneven", checkpoint=base, timeout=120) as publisher:
            fsdp.publish(publisher, sharded)
            check(not publisher.wait().changed, "rows are misplaced")

    (base := host.fleet.root / "uneven").mkdir()
    save_file(model().state_dict(), base / "model.safetensors")
    on_four_ranks(host, work)


def converted(host):
    """Of a sharded Kimi-K2.5, only the vision tower's attention is gathered, which transformers has split and permuted."""
    def work(rank):
        fully_shard(model, mesh=init_device_mesh("cpu", (4,)))
        with (fsdp.publisher("kimi", checkpoint=base, timeout=120) as publisher,
              mock.patch.object(DTensor, "full_tensor", side_effect=DTensor.full_tensor, autospec=True) as gather):
            fsdp.publish(publisher, model)
            check(not publisher.wait().changed and gather.call_count == 6, f"{gather.call_count} gathers: {publisher.wait()}")
            with raises(ValueError, "whole layer"):
                publisher.publish({name: t for name, t in model.state_dict().items() if ".attn.q_proj" in name}, partial=True)
        with fsdp.publisher("kimi", timeout=120) as publisher:
            layer = {f"module.{name}": t for name, t in model.state_dict().items() if "vision_tower.layers.0" in name}
            check(not publisher.publish(layer, partial=True).changed, "a whole layer gives a patch")

    sizes = {"hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 1, "num_attention_heads": 2}
    text = {**sizes, "vocab_size": 64, "moe_intermediate_size": 32, "n_routed_experts": 16, "first_k_dense_replace": 0}
    config = transformers.AutoConfig.for_model("kimi_k25", text_config=text, vision_config=sizes, projection_hidden_size=64)
    model = transformers.AutoModelForImageTextToText.from_config(config)
    model.save_pretrained(base := host.fleet.root / "kimi")
    on_four_ranks(host, work)


def transposed_stacks(host):
    """The groups of gpt-oss run along the second dimension of its masters."""
    def work(rank):
        together = ranks.Ranks("stack", checkpoint=base, remote=afar["daemon"], secret=afar["secret"])
        line = init_device_mesh("cpu", (4,))
        for placement in Shard(0), Shard(1), Shard(2), Replicate():
            together.publish({name: distribute_tensor(torch.tensor(values), line, [placement], src_data_rank=None)})
            check(not together.wait().changed, f"{placement} gives a patch")

    name, afar = "l.experts.down_proj", from_afar(host)
    stored, values = rules.gpt_oss(name, torch.randn(6, 192, 70).numpy())
    base = rules.save(host.fleet.root, stored)
    on_four_ranks(host, work)


def transposed_experts(host):
    """Qwen3-VL stores the transposes of its experts, which therefore stay whole."""
    def work(rank):
        together = ranks.Ranks("experts", checkpoint=base, remote=afar["daemon"], secret=afar["secret"])
        together.publish(layouts()["shards of the first dimension"]({name: values}))
        check(not together.wait().changed, "the same weights give a patch")

    name, afar, values = "l.mlp.experts.down_proj", from_afar(host), torch.randn(4, 512, 256).bfloat16()
    (base := host.fleet.root / "experts").mkdir()
    save_file({name: values.mT.contiguous()}, base / "model.safetensors")
    on_four_ranks(host, work)


class OnDevice(torch.Tensor):
    """A tensor that only PyTorch can read, like one on a GPU. It counts the bytes that are copied to the host."""

    copied = 0
    is_meta = False  # It has values, although the meta device stands in for its own.

    def __new__(cls, values):
        return torch.Tensor._make_wrapper_subclass(cls, values.shape, values.stride(), dtype=values.dtype, device="meta")

    def __init__(self, values):
        self.values = values

    @classmethod
    def __torch_dispatch__(cls, function, types, args=(), kwargs=None):
        result = function(*tree_map_only(cls, lambda t: t.values, args), **{k: v for k, v in (kwargs or {}).items() if k != "device"})
        if function is torch.ops.aten.copy_.default and not isinstance(args[0], cls):
            cls.copied += args[1].nbytes
            return result
        return tree_map_only(torch.Tensor, cls, result)


def device(host):
    """Tensors go through the two buffers in pieces, and those served in bf16 are rounded before they are copied."""
    with mock.patch("godwit.staging.BUFFER_BYTES", 300_000):
        for to in FORMATS:
            with godwit.Publisher(to, checkpoint=projected(host.fleet.root, to, 0)) as p:
                OnDevice.copied, tensors = 0, masters(1)
                p.publish({name: OnDevice(t) for name, t in tensors.items()})
                check(to != "bf16" or 2 <= OnDevice.copied / sum(t.numel() for t in tensors.values()) < 2.05,
                      f"{OnDevice.copied} bytes were copied")
                confirm(host.fleet.root, to, 1, 1, "a device")
                with refused("no tensor odd"):
                    p.publish({name: OnDevice(t) for name, t in {"odd": torch.ones(1), **tensors}.items()})
                p.publish((name, OnDevice(t) if i % 3 else t) for i, (name, t) in enumerate(fleeting(apart(masters(2)))))
                confirm(host.fleet.root, to, 2, 2, "a device and the host in turn")
    embeddings = masters(1)["model.embed_tokens.weight"]
    with godwit.Publisher() as p:
        p.publish({"model.embed_tokens.weight": embeddings.bfloat16(), "lm_head.weight": embeddings}, partial=True)
        with raises(ValueError, "tied"):
            p.publish({"model.embed_tokens.weight": embeddings.bfloat16(), "lm_head.weight": embeddings + 1}, partial=True)
    with godwit.Publisher() as p, refused("PEFT", "PublishCallback"):
        p.publish({"base_model.model.model.embed_tokens.weight": torch.ones(1)})


def tiles(host):
    """Replicas divide a tensor along the axis of its tiles, and leave one that is a single slice whole."""
    shapes = {"q_proj.weight": (2048, 300), "o_proj.weight": (300, 2048), "k_proj.weight": (2047, 300)}
    tensors = {name: torch.ones(shape, dtype=torch.bfloat16) for name, shape in shapes.items()}
    (start := host.fleet.root / "tiles").mkdir()
    save_file(tensors, start / "model.safetensors")
    with godwit.Publisher(checkpoint=start) as p, p.version() as version, mock.patch.object(shares, "PIECE_ELEMENTS", 1):
        with mock.patch.object(version, "put", side_effect=version.put) as put:
            for rank in range(3):
                shares.put_share(version, tensors.items(), shares.Replicas(rank, 3))
    pieces = {name: sorted(tuple(call.args[1].shape) for call in put.call_args_list if call.args[0] == name) for name in shapes}
    check(pieces == {"q_proj.weight": [(640, 300), (640, 300), (768, 300)], "o_proj.weight": [(300, 640), (300, 640), (300, 768)],
                     "k_proj.weight": [(2047, 300)]}, f"tiles are cut: {pieces}")


def whole_tiles(host):
    """The shards of FSDP cut nearly every tile of these matrices, but the daemon gets none, unless they are too large to move."""
    def work(rank):
        sharded, shares.PIECE_ELEMENTS = layouts()["shards of the first dimension"], 1 << 20
        for to, is_moved in ("bf16", True), ("fp8-block128", True), ("nvfp4", True), ("mxfp4", False):
            _ownership.RANGE_ELEMENTS_MAX *= is_moved
            _ownership._ranges.cache_clear()
            together = all_ranks(host, to)
            for number in 1, 2:
                tensors = sharded(masters(number))
                together.publish(tensors if number == 1 else fleeting(tensors.items()))
                together.wait()
            if not rank:
                check(bool(held_bytes(host)) != is_moved, f"the daemon holds {held_bytes(host)} bytes of {to}")
                confirm(host.fleet.root, to, 2, 2, "moving tiles")
            if to == "bf16":
                tensors = masters(1)
                with raises(ValueError, "same order"):
                    together.publish(pair for pair in sharded(tensors).items() if rank != 2 or "gate" not in pair[0])
                with raises((ValueError, godwit.GodwitError), "tied"):
                    together.publish(sharded(tensors | {"lm_head.weight": tensors["model.embed_tokens.weight"] + 1}))
                    together.wait()
            together.close()

    with_large_matrices(host, work, FORMATS)


def other_values(host):
    """One element of a tensor differs on one rank, or the trainer has rounded a tensor that the checkpoint keeps in fp32."""
    def work(rank):
        together, replicated = all_ranks(host, "bf16"), layouts()["replicated shards"]
        for name in "model.embed_tokens.weight", "model.layers.1.self_attn.q_proj.bias":
            own = masters(1)
            own[name].view(-1)[-1] += rank == 3
            for tensors, pair in (own, "0 and 3"), (fleeting(own.items()), "0 and 3"), (replicated(own), "1 and 3"):
                with raises(ValueError, f"ranks {pair} hold different values of {name},"):
                    together.publish(tensors)
        check(together.publish(masters(1)) == 1, "a version was published despite an error")
        together.close()
        dist.barrier()

        torch.manual_seed(0)
        model = torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.BatchNorm1d(8)).bfloat16()
        model[1].running_mean += rank
        for run in "exact", "all in fp32":
            with fsdp.publisher(run, checkpoint=host.fleet.root / run) as publisher:
                fsdp.publish(publisher, model)
            dist.barrier()
        with fsdp.publisher("precise", checkpoint=host.fleet.root / "precise") as publisher:
            with raises(ValueError, "0.bias is torch.bfloat16 in the trainer"):
                fsdp.publish(publisher, model)
            model[0].bias.data = model[0].bias.data.float() + rank
            with raises(ValueError, "different values of 0.bias"):
                fsdp.publish(publisher, model)
            model[0].bias.data.fill_(0.1)
            check(fsdp.publish(publisher, model) == 1, "a version was published despite an error")

    torch.manual_seed(1)
    wide = torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.BatchNorm1d(8)).state_dict()
    narrow = {name: t.bfloat16() if t.is_floating_point() else t for name, t in wide.items()}
    for run, tensors in {"all in fp32": wide, "exact": narrow | {"0.bias": narrow["0.bias"].float()},
                         "precise": narrow | {"0.bias": wide["0.bias"]}}.items():
        (host.fleet.root / run).mkdir()
        save_file(tensors, host.fleet.root / run / "model.safetensors")
    projected(host.fleet.root, "bf16", 0)
    on_four_ranks(host, work)


def broken_streams(host):
    """One rank's stream fails after any number of tensors, while the layouts are new and when they are known."""
    def broken(tensors, count):
        yield from list(tensors.items())[:count]
        raise KeyError("the source is broken")

    def work(rank):
        for to, way, straddling.ROUND_BYTES in (("bf16", "shards of the first dimension", 1 << 28),
                                                ("bf16", "shards of two dimensions", 1), ("nvfp4", "shards of two dimensions", 1)):
            together, tensors = all_ranks(host, to), layouts()[way](masters(1))
            for count in *range(len(tensors) + 1), 0, 2:
                is_broken = rank == count % 4
                with raises(KeyError if is_broken else (RuntimeError, godwit.GodwitError), "is broken|another rank"):
                    together.publish(broken(tensors, count) if is_broken else iter(tensors.items()))
                    together.wait()
            number = together.publish(iter(tensors.items()))
            together.wait()
            if not rank:
                confirm(host.fleet.root, to, 1, number, "after broken streams")
            together.close()
        gathering = ranks.Ranks()  # Only two of the ranks reach the daemon.
        with raises((KeyError, RuntimeError), "is broken|another rank"):
            gathering.publish(broken(tensors, 1) if rank == 3 else iter(tensors.items()))

    with_large_matrices(host, work, ("bf16", "nvfp4"))


def with_large_matrices(host, work, formats):
    shapes = {"embed_tokens": (1001, 640), "layers.0.mlp.gate_proj": (1026, 512), "layers.0.mlp.up_proj": (1026, 512),
              "layers.0.mlp.down_proj": (510, 2048)}
    with mock.patch.dict(SHAPES, {f"model.{name}.weight": shape for name, shape in shapes.items()}, clear=True):
        for to in formats:
            projected(host.fleet.root, to, 0)
        on_four_ranks(host, work)


def test():
    torch.set_num_threads(1)
    for name in sys.argv[1:] or ("formats", "without_secret", "failures", "disagreements", "device", "tiles", "uneven_rows",
                                 "converted", "transposed_stacks", "head_node", "whole_tiles", "peaks_on_device",
                                 "transposed_experts", "precisions",
                                 "broken_streams", "job_names", "other_values"):
        with trainer_host(FORMATS[1:] if name == "precisions" else ()) as host:
            globals()[name](host)
        print(f"{name}: the version has the bits of `godwit project`")


if __name__ == "__main__":
    main(test)
