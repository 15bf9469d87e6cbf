"""Tensors of PyTorch on a GPU are compared there, and get the bits that the library gives them on the host.

The GPU is that of tests/e2e/torch_cuda.py, and tests/e2e/put_from_gpu.py tests the library's part. The arguments name cases.
"""

import gc
import itertools
import os
import sys
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from unittest import TestCase, mock

import test_second_device
import test_shares
import torch
from safetensors.torch import load_file
from test_hooks import bits, save
from test_second_device import on_device
from torch.optim.optimizer import register_optimizer_step_pre_hook

import torch_cuda  # isort: skip  The modules above have put the harness on the path.
from harness import check, main  # isort: skip
from harness.publishing import Island, from_afar, refused, trainer_host  # isort: skip
from harness.stories import expect  # isort: skip

import godwit
from godwit_trainers.shares import Replicas, put_share

DRIVER = torch_cuda.install()
SHAPES = {f"model.layers.0.mlp.{name}_proj.weight": shape
          for name, shape in {"gate": (130, 256), "up": (130, 256), "down": (200, 384)}.items()}
GATE, UP, DOWN = SHAPES
STACKS = {"model.layers.0.mlp.experts.gate_up_proj": (3, 192, 256), "model.layers.0.mlp.experts.down_proj": (3, 256, 96)}
MIXTRAL = {"mlp": "block_sparse_moe", "gate_proj": "w1", "down_proj": "w2", "up_proj": "w3"}
EMBEDDINGS, HEAD = "model.embed_tokens.weight", "lm_head.weight"
BF16_BYTES = 2 * sum(rows * columns for rows, columns in SHAPES.values())
raises, numbers = TestCase().assertRaisesRegex, itertools.count()


def masters(step, shapes=SHAPES):
    """A step changes less than 1 % of them in bf16. Stacked experts differ in magnitude, so that each needs its own global scale."""
    generator = torch.Generator().manual_seed(0)
    return {name: torch.randn(shape, generator=generator) * (1 + 2e-5 * step * torch.randn(shape, generator=generator))
            * (torch.tensor([1, 0.03, 7])[:, None, None] if len(shape) == 3 else 1) for name, shape in shapes.items()}


def moved(tensors):
    return {name: on_device(tensor) for name, tensor in tensors.items()}


def train(held, step, shapes=SHAPES):
    for tensor, values in zip(held.values(), masters(step, shapes).values(), strict=False):
        tensor.detach().copy_(values)


def projected(host, tensors, to, *options):
    source, out = (host.fleet.root / f"{kind}-{next(numbers)}" for kind in ("masters", "served"))
    host.fleet.tools.call("project", save({name: t.detach().cpu().clone() for name, t in tensors.items()}, source), "-o", out,
                          "--to", to, *options)
    return out


def serves(island, number, directory):
    island.equals(number, bits(load_file(directory / "model.safetensors")))


@contextmanager
def counting():
    """The list gets the driver's counts at the end."""
    before, counts = DRIVER.counts(), []
    yield counts
    counts.append(DRIVER.counts().since(before))


class Run:
    """It is remote, so that it has its copies after the first version, and has filled the cache after the second."""

    def __init__(self, host, to="bf16", shapes=SHAPES):
        self.host, self.to, self.shapes, self.steps, self.held = host, to, shapes, itertools.count(1), moved(masters(0, shapes))
        self.publisher = godwit.Publisher(to, checkpoint=projected(host, self.held, to), **from_afar(host))
        self.island = Island(host)

    def step(self, put=None):
        """Returns the driver's counts, with the number of tensors that were described."""
        train(self.held, next(self.steps), self.shapes)
        with (mock.patch.object(godwit.Version, "_describe", side_effect=godwit.Version._describe, autospec=True) as describe,
              counting() as counts, self.publisher.version() as version):
            put(version) if put else version.put_all(self.held)
        self.described = describe.call_count
        serves(self.island, version.number, projected(self.host, masters(version.number, self.shapes), self.to))
        check(not any(block.is_lent for block in ALLOCATOR.blocks.values()), "the cache is held after the call")
        return counts[0]

    def is_steady(self, put=None, launches=1):
        counts = self.step(put)
        check(counts.launches == launches and 0 < counts.to_host < BF16_BYTES / 16 > counts.to_device, f"{self.to}: {counts}")

    def warm_up(self, put=None):
        for _ in range(2):
            self.step(put)
        return self


def formats(host):
    for to in "bf16", "fp8-block128", "mxfp8", "nvfp4":
        with (run := Run(host, to).warm_up()).publisher:
            run.is_steady(launches=1 + (to == "nvfp4"))
            run.step(lambda version, run=run: version.put_all(test_shares.fleeting(run.held.items())))
            run.step(lambda version, run=run: version.put_all({name: t if name == UP else t.cpu() for name, t in run.held.items()}))


def other_tensors(host):
    """fp16 goes through the staging buffers, whose thread may be in the library when the GPU is opened."""
    tensors = {"half": torch.randn(99, 70).half(), "also_half": torch.randn(99, 70).half(), "count": torch.tensor(7),
               "mask": torch.rand(33) < 0.5, "empty": torch.ones(0, 4), "fp8": torch.randn(40, 50).to(torch.float8_e4m3fn),
               "columns": torch.randn(30, 20).bfloat16(), "complex": torch.randn(5, dtype=torch.complex64)}
    base = save(tensors, host.fleet.root / "v0")
    with godwit.Publisher(checkpoint=base) as publisher, mock.patch("godwit.staging.BUFFER_BYTES", 16384):
        island = Island(host)
        for step in range(4):
            tensors = {name: t.float().roll(1).to(t.dtype) if name == "fp8" else t.roll(1) for name, t in tensors.items()}
            held = moved(tensors) | {"columns": on_device(tensors["columns"].T.contiguous()).T,
                                     "complex": on_device(tensors["complex"].conj().resolve_conj()).conj()}
            island.equals(publisher.publish(held if step % 2 else iter(held.items())).version, bits(tensors))


def slices(host):
    """The columns of a quarter are not contiguous, so each is a copy that must last until the launch."""
    def put(version):
        peaks = {name: tensor.abs().max().item() for name, tensor in run.held.items()}
        peaks[GATE] = peaks[UP] = max(peaks[GATE], peaks[UP])
        with version.batching():
            for (name, tensor), rows, columns in itertools.product(run.held.items(), (slice(0, 33), slice(33, None)),
                                                                   (slice(0, 48), slice(48, None))):
                if (piece := tensor[rows, columns]).numel():
                    version.put(f"module._orig_mod.{name}", piece, (rows.start, columns.start), peak=peaks[name])

    with (run := Run(host, "nvfp4")).publisher:
        run.warm_up(put).is_steady(put)


def stacks(host):
    """Through the hooks, which find the peaks with PyTorch."""
    def apart(step, spelling):
        tensors = dict(test_shares.apart(masters(step, STACKS)))
        for old, new in spelling.items():
            tensors = {name.replace(old, new): tensor for name, tensor in tensors.items()}
        return tensors

    for spelling, lasting in ({}, True), (MIXTRAL, False):
        served = projected(host, apart(0, spelling), "nvfp4")
        with godwit.Publisher(f"run-{lasting}", checkpoint=served, keep_scales=True, **from_afar(host)) as publisher:
            island = Island(host)
            for step in 1000, 2000, 2001:
                with counting() as counts, publisher.version() as version:
                    put_share(version, list(moved(masters(step, STACKS)).items()), Replicas(0, 1), lasting)
                serves(island, version.number, served := projected(host, apart(step, spelling), "nvfp4", "--keep-scales", served))
            check(counts[0].launches == (1 if lasting else 6) and counts[0].to_host < 96 * 256, f"{counts}")


def refusals(host):
    with (run := Run(host, "nvfp4").warm_up()).publisher as publisher:
        run.held[DOWN][-1, -1] = torch.nan
        with refused(DOWN, "NaN"):
            publisher.publish(run.held)
        for words, tensors in ("no tensor odd", {"odd": run.held[UP]}), ("does not match", {UP: run.held[UP][1:]}):
            for _ in range(2):
                with refused(words):
                    publisher.publish(tensors, partial=True)
        with suppress(KeyError), publisher.version() as version:
            raise KeyError
        with raises(ValueError, "already ended"), publisher.version():
            version.put_all(run.held)
        run.warm_up().is_steady(launches=2)


def useless_gpu(host):
    """A GPU that fails its self-test is reported once, and the host compares."""
    with (mock.patch.dict(os.environ, FAKE_CUDA_WRONG="find"), TestCase().assertLogs("godwit") as logs,
          (run := Run(host).warm_up()).publisher):
        expect("the launches", run.step().launches, 0)
    check(len(logs.output) == 1 and "self-test" in logs.output[0], f"it has logged {logs.output}")


def replay(host):
    """Tensors are described again only if they are not the last version's."""
    def describes(count, put=None):
        run.is_steady(put)
        expect("the tensors that were described", run.described, count)

    with (run := Run(host).warm_up()).publisher:
        describes(0)
        describes(0, lambda version: version.put_all([(name, torch.nn.Parameter(t)) for name, t in run.held.items()]))
        old, run.held[UP] = run.held[UP], run.held[UP].clone()
        old.fill_(7)
        describes(len(SHAPES))
        describes(0)
        # Two tensors of one shape exchange their names, so the addresses come in the same order.
        with run.publisher.version() as version:
            version.put_all({{GATE: UP, UP: GATE}.get(name, name): t for name, t in run.held.items()})
        serves(run.island, version.number, projected(host, run.held | {GATE: run.held[UP], UP: run.held[GATE]}, "bf16"))
        next(run.steps)
        run.warm_up()
        with refused(UP, "does not match"):
            run.publisher.publish(run.held | {UP: run.held[UP].view(256, 130)})
        with refused(UP, "does not match"):
            run.publisher.publish(run.held | {UP: run.held[UP].view(torch.int32)})
        run.held[UP] = run.held[UP].view(256, 130).T  # It has the same address and shape.
        run.warm_up()
        run.held = {f"module.{name}": tensor for name, tensor in run.held.items()}
        run.warm_up()


def tied_heads(host):
    """The tie is checked in every version."""
    shapes = SHAPES | {EMBEDDINGS: (70, 64)}
    with (run := Run(host, shapes=shapes)).publisher:
        run.held[HEAD] = run.held[EMBEDDINGS]
        run.warm_up().is_steady(launches=2)
        run.held[HEAD] = run.held[EMBEDDINGS].clone()
        expect("the changes", run.publisher.publish(run.held).changed, 0)
        run.held[HEAD] += 1
        with raises(ValueError, "tied"):
            run.publisher.publish(run.held)


def conversions(host):
    """transformers renames and stacks Mixtral's tensors, which can be replayed. It splits Kimi's attention, which cannot."""
    import transformers

    sizes = {"hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 1, "num_attention_heads": 2}
    text = {**sizes, "vocab_size": 64, "moe_intermediate_size": 32, "n_routed_experts": 16, "first_k_dense_replace": 0}
    configs = {"mixtral": {**sizes, "vocab_size": 64, "num_key_value_heads": 2, "num_local_experts": 4},
               "kimi_k25": {"text_config": text, "vision_config": sizes, "projection_hidden_size": 64}}
    for kind, options in configs.items():
        loader = transformers.AutoModelForCausalLM if kind == "mixtral" else transformers.AutoModelForImageTextToText
        model = loader.from_config(transformers.AutoConfig.for_model(kind, **options))
        model.save_pretrained(base := host.fleet.root / kind)
        with godwit.Publisher(kind, checkpoint=base, **from_afar(host)) as publisher:
            island, held = Island(host), moved(model.state_dict())
            for step in range(3):
                for parameter in model.parameters():
                    parameter.detach().view(-1)[step::97] += 1
                for name, tensor in model.state_dict().items():
                    held[name].copy_(tensor)
                with counting() as counts:
                    number = publisher.publish(held).version
                model.save_pretrained(saved := host.fleet.root / f"{kind}-{step}")
                serves(island, number, saved)
            check(1 <= counts[0].launches <= 2 and bool(publisher._contents.replay) == (kind == "mixtral"), f"{kind}: {counts}")


def batching(host):
    def each(version):
        for name, tensor in run.held.items():
            version.put(name, tensor)

    def batched(version):
        with version.batching():
            each(version)

    def with_an_error_inside(version):
        with version.batching():
            each(version)
            with raises(ValueError, "one entry for each"), version.batching():
                version.put(UP, run.held[UP], (0,))

    def on_two_streams(version):
        """The copy runs only if the library waits for its stream."""
        late, stream = on_device(torch.zeros(SHAPES[UP])), DRIVER.new_stream()
        values = run.held[UP].cpu().numpy().tobytes()
        with version.batching():
            with mock.patch.object(torch.cuda, "current_stream", lambda device: SimpleNamespace(cuda_stream=stream)):
                expect("the copy's result", DRIVER.call("cuMemcpyHtoDAsync_v2", late.data_ptr(), values, len(values), stream), 0)
                version.put(UP, late)
            for name in GATE, DOWN:
                version.put(name, run.held[name])

    with (run := Run(host).warm_up()).publisher:
        run.is_steady(each, launches=len(SHAPES))
        run.is_steady(batched)
        run.is_steady(with_an_error_inside)
        with mock.patch("godwit._version._BATCH_BYTES", 200_000):
            run.is_steady(batched, launches=2)
        run.step(on_two_streams)


def lending(host):
    """The cache takes only memory that is free, and gives way to the trainer."""
    def leave_free(size):
        ALLOCATOR.empty_cache()
        ALLOCATOR.taken = int(0.9 * ALLOCATOR.total) - size

    def reads_from_the_host(least, most):
        counts = run.step()
        check(counts.launches == 1 and least * BF16_BYTES <= counts.to_device <= most * BF16_BYTES, f"{counts}")

    with (run := Run(host).warm_up()).publisher:
        for _ in range(2):
            run.is_steady()
        expect("the blocks that were allocated", ALLOCATOR.allocations, 1)
        ALLOCATOR.make_room(ALLOCATOR.total)  # The trainer can have all memory.
        leave_free(-1)
        reads_from_the_host(1, 1.1)
        expect("the blocks", ALLOCATOR.blocks, {})
        leave_free(BF16_BYTES * 2 // 3)
        run.step()
        for _ in range(3):
            reads_from_the_host(0.4, 0.6)
        ALLOCATOR.taken = 0
        run.step()
        run.is_steady()
        ALLOCATOR.taken = ALLOCATOR.mem_get_info(0)[0]  # The block is still there.
        run.is_steady()
        leave_free(2 * BF16_BYTES)
        with mock.patch.object(ALLOCATOR, "make_room", side_effect=torch.cuda.OutOfMemoryError):
            reads_from_the_host(1, 1.1)
        run.step()
        run.is_steady()
    ALLOCATOR.empty_cache()
    with (mock.patch.object(torch.cuda, "get_allocator_backend", lambda: "cudaMallocAsync"),
          (run := Run(host, "mxfp8").warm_up()).publisher):
        reads_from_the_host(0.5, 0.6)
        expect("the blocks of another allocator", ALLOCATOR.blocks, {})


def prefetching(host):
    """The trainer empties PyTorch's cache in every step, first before its optimiser runs, and then after."""
    def reads_host(*steps):
        with counting() as ahead:
            for step in steps:
                step()
        return ahead[0].launches, run.step().to_device > BF16_BYTES / 2

    optimiser = torch.optim.SGD([torch.zeros(1, requires_grad=True)])
    with (run := Run(host).warm_up()).publisher, mock.patch("godwit._gpu.PREFETCH_BACKOFF", 3):
        expect("with a cache that has stayed", reads_host(optimiser.step), (0, False))
        expect("without an optimiser", reads_host(ALLOCATOR.empty_cache), (0, True))
        for _ in range(2):
            ALLOCATOR.empty_cache()
            with counting() as counts:
                optimiser.step()
                optimiser.step()
                DRIVER.call("cuStreamSynchronize", next(iter(ALLOCATOR.blocks.values())).stream)
            check(counts[0].launches == 1 and counts[0].to_device >= BF16_BYTES, f"the prefetch has taken {counts}")
            run.is_steady()
        expect("with a prefetch that is lost", reads_host(ALLOCATOR.empty_cache, optimiser.step, ALLOCATOR.empty_cache), (1, True))
        expect("after that", [reads_host(ALLOCATOR.empty_cache, optimiser.step)[0] for _ in range(3)], [0, 0, 1])
        ALLOCATOR.empty_cache()
        with counting() as counts, run.publisher.version(partial=True):
            optimiser.step()
        expect("launches within a version", counts[0].launches, 0)
        next(run.steps)
        run.step()
        ALLOCATOR.empty_cache()
        optimiser.step()  # It is still under way when the publisher frees its copies.
    ALLOCATOR.empty_cache()
    optimiser.step()
    expect("blocks after the end", ALLOCATOR.blocks, {})


def forgotten_publishers(host):
    """The garbage collector finds a publisher while an optimiser calls its hooks, or the exit of the process frees one."""
    def collect(device):
        gc.collect()
        check(free.alive, "the publisher was freed during its prefetch")
        return {"reserved_bytes": {"all": {"freed": ALLOCATOR.freed}}}

    optimiser = torch.optim.SGD([torch.zeros(1, requires_grad=True)])
    run = Run(host).warm_up()
    run.cycle, free = run, run.publisher._free
    with register_optimizer_step_pre_hook(lambda *_: gc.collect() and None), register_optimizer_step_pre_hook(lambda *_: None):
        gc.disable()
        del run
        with mock.patch.object(torch.cuda, "memory_stats_as_nested_dict", collect):
            optimiser.step()
        gc.enable()
    check(not free.alive, "the hook keeps the publisher")
    run = Run(host, "mxfp8").warm_up()
    run.publisher._free()
    ALLOCATOR.empty_cache()
    optimiser.step()
    expect("blocks after the end", ALLOCATOR.blocks, {})


def shares(host):
    """Four ranks, with every layout of DTensors."""
    with mock.patch.multiple(test_shares, FORMATS=("bf16", "fp8-block128", "nvfp4"), FURTHER_FORMATS=()):
        test_second_device.shares(host, on_device, test_shares.formats)


CASES = (formats, other_tensors, slices, stacks, refusals, useless_gpu, replay, tied_heads, conversions, batching, lending,
         prefetching, forgotten_publishers, shares)
ALLOCATOR = torch_cuda.Allocator(DRIVER)


def test():
    torch.set_num_threads(1)
    for case in [case for case in CASES if case.__name__ in (sys.argv[1:] or [case.__name__])]:
        ALLOCATOR.empty_cache()
        ALLOCATOR.taken = ALLOCATOR.allocations = 0
        with trainer_host() as host, ALLOCATOR.installed():
            case(host)
        print(f"{case.__name__}: the GPU gives the bits of the host")


if __name__ == "__main__":
    main(test)
