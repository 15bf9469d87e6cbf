"""Masters that are quantised on their device get the bits that the library gives them on the host. The arguments name cases."""

import itertools
import logging
import sys
from contextlib import contextmanager
from unittest import TestCase, mock

import numpy as np
import test_second_device
import test_shares
import torch
from safetensors.torch import load_file
from test_hooks import bits, save
from test_second_device import DEVICE, on_device

import second_device  # isort: skip  The modules above have put the harness on the path.
import project_ref  # isort: skip
import projecting  # isort: skip
from harness import check, main  # isort: skip
from harness.publishing import Island, from_afar, refused, trainer_host  # isort: skip

import godwit
from godwit import _nvfp4, _quantising
from godwit.library import open_library
from godwit_trainers.shares import Replicas, put_share

# The library cuts the last matrix into two bands.
SHAPES = {f"model.layers.0.mlp.{name}_proj.weight": shape
          for name, shape in {"gate": (96, 256), "up": (96, 256), "down": (2101, 1024)}.items()}
GATE, UP, DOWN = SHAPES
STACKS = {"model.layers.0.mlp.experts.gate_up_proj": (3, 192, 256), "model.layers.0.mlp.experts.down_proj": (3, 256, 96)}
GATE_UP = next(iter(STACKS))
MIXTRAL = {"mlp": "block_sparse_moe", "gate_proj": "w1", "down_proj": "w2", "up_proj": "w3"}
E2M1 = torch.tensor([0, 0.5, 1, 1.5, 2, 3, 4, 6, -0.0, -0.5, -1, -1.5, -2, -3, -4, -6])
LOGGER = logging.getLogger("godwit")


def masters(step):
    generator = torch.Generator().manual_seed(0)
    return {name: torch.randn(shape, generator=generator) + 0.02 * step * torch.randn(shape, generator=generator)
            for name, shape in SHAPES.items()}


def peaks_of(tensors):
    gate, up, down = (tensors[name].abs().max().item() for name in SHAPES)
    return {GATE: max(gate, up), UP: max(gate, up), DOWN: down}


def projected(host, step, *options):
    source, out = (host.fleet.root / f"{kind}-{step}" for kind in ("masters", "served"))
    host.fleet.tools.call("project", save(masters(step), source), "-o", out, "--to", "nvfp4", *options)
    return out


def publish(publisher, tensors, number=None, peaks=None, place=on_device, cut=None):
    with publisher.version(number) as version:
        for name, tensor in tensors.items():
            for piece, start in cut(place(tensor)) if cut else [(place(tensor), None)]:
                version.put(name, piece, start, peak=(peaks or peaks_of(tensors))[name])
    check(not second_device.unfinished_copies(), "a copy outlasts its version")
    return version.published


@contextmanager
def counting_dtypes():
    """Yields the dtypes of the parts that reach the library from the staging buffers of a publisher that is made meanwhile."""
    def put_many(lib, handle, parts):
        dtypes.extend(part.dtype.decode() for part in parts)
        original(lib, handle, parts)

    dtypes, original = [], godwit.publisher._put_many
    with mock.patch.object(godwit.publisher, "_put_many", put_many):
        yield dtypes


def expect(dtypes, *wanted):
    check(dtypes == list(wanted), f"the library has got {dtypes}, and not {wanted}")
    dtypes.clear()


def arithmetic(_host):
    """Hard cases, weights of all sizes, and every old scale."""
    lib, rng, tables = open_library(), np.random.default_rng(0), _nvfp4.Arithmetic(DEVICE)
    for scale in map(float, np.float32([2.0**-50, 2.0**50, 1, *10 ** rng.uniform(-9, 3, 12)])):
        spread = rng.standard_normal((4096, 16)) * 2 ** rng.uniform(-14, 10, (4096, 1)) * scale
        magnitudes = rng.integers(0, np.float32(2688 * scale).view("u4"), (4096, 16), "u4").view("f4")
        magnitudes[:, 5] = 2 ** rng.uniform(-14, 10, 4096) * scale
        tiny_too = np.float32(np.copysign(magnitudes, spread)).reshape(1, -1)
        for row in _nvfp4.hard_masters(scale), np.float32(spread).reshape(1, -1), tiny_too:
            fresh = np.frombuffer(_quantising.reference(lib, row, scale, None), "u1")[row.size // 2:]
            for kept in None, fresh - 1, fresh + 1, fresh | 128, rng.integers(0, 256, fresh.size, "u1"):
                result = tables.quantise(_quantising._to_device(row, DEVICE), scale, _quantising._to_device(kept, DEVICE))
                wanted = row.tobytes() + _quantising.reference(lib, row, scale, kept)
                check(result.packed.cpu().numpy().tobytes() == wanted, f"the bits differ under the global scale {scale}")
                check(result.is_final(abs(row).max()) or row is tiny_too, f"the result is not used under the global scale {scale}")


def quarters(tensor):
    """The columns of a quarter are not contiguous."""
    return [(tensor[rows, columns], (rows.start, columns.start))
            for rows in (slice(0, 33), slice(33, None)) for columns in (slice(0, 48), slice(48, None))]


def steps(host, keep_scales, is_remote, cut=None):
    """The device and the host take turns, and an island gets the bits of `godwit project`."""
    served, island = projected(host, 0), None
    with counting_dtypes() as dtypes, godwit.Publisher(checkpoint=served, keep_scales=keep_scales,
                                                       **from_afar(host) if is_remote else {}) as publisher:
        # The first masters of a run settle its rule.
        turns = (on_device, ["F32"]), (on_device, ["NVFP4"]), (torch.clone, []), (on_device, ["NVFP4"])
        for step, (place, dtype) in enumerate(turns, 1):
            served = projected(host, step, *["--keep-scales", served] * keep_scales)
            publish(publisher, masters(step), step, place=place, cut=cut if place is on_device else None)
            expect(dtypes, *dtype * (12 if cut else 3))
            (island := island or Island(host)).equals(step, bits(load_file(served / "model.safetensors")))


@contextmanager
def settled(host, checkpoint=None, first=None):
    with counting_dtypes() as dtypes, godwit.Publisher(checkpoint=checkpoint or projected(host, 0)) as publisher:
        publish(publisher, first or masters(0), place=torch.clone)
        yield publisher, dtypes


def same_on_host(publisher, tensors, **options):
    number = publish(publisher, tensors, **options).version
    check(publish(publisher, tensors, number, place=torch.clone, **options).already, "the host gives other bits")


def dequantised(host):
    """One group that still has the checkpoint's values keeps its bits, which quantising would not restore."""
    stored = load_file(projected(host, 0) / "model.safetensors")
    stored[GATE][3, 8:16] = torch.tensor([0x52, 0x83, 0x1c, 0x34, 0xd1, 0x08, 0x25, 0x4b])  # The largest code is 3.
    codes = E2M1[torch.stack([stored[GATE][3, 8:16] & 15, stored[GATE][3, 8:16] >> 4], 1).flatten().long()]
    scale, global_scale = stored[f"{GATE}_scale"][3, 1].float(), stored[f"{GATE}_scale_2"]
    exact, peaks = codes * (scale * global_scale), peaks_of(masters(0))
    forms = [exact, codes * scale * global_scale, codes * global_scale * scale, exact.bfloat16(), exact.half(),
             (codes * (scale * global_scale).bfloat16()).bfloat16(), exact.nextafter(2 * exact)]
    with (settled(host, save(stored, host.fleet.root / "edited")) as (publisher, dtypes),
          mock.patch.object(_quantising, "_RETRY_VERSIONS", 0)):
        island = Island(host)
        for group in forms:
            tensors = masters(0)
            tensors[GATE][3, 16:32] = group
            same_on_host(publisher, tensors, peaks=peaks)
            expect(dtypes, "F32", "NVFP4", "NVFP4")
            island.equals(publisher.newest, bits(stored))


def doubtful(host):
    """A matrix with a group of zeros or of subnormal numbers goes to the host, and is tried again some versions later."""
    with settled(host) as (publisher, dtypes):
        for name, value in (GATE, 0.0), (UP, 1.234e-41):
            tensors = masters(1)
            tensors[name][5, 32:48] = value
            same_on_host(publisher, tensors)
        expect(dtypes, "F32", "NVFP4", "NVFP4", "F32", "F32", "NVFP4")
        for _ in range(_quantising._RETRY_VERSIONS):
            dtypes.clear()
            publish(publisher, masters(1))
        expect(dtypes, "NVFP4", "NVFP4", "NVFP4")
        for tensors in ({name: t.bfloat16() for name, t in masters(2).items()}, {name: t * 1e-14 for name, t in masters(2).items()}):
            same_on_host(publisher, tensors)
            check("NVFP4" not in dtypes, "masters in bf16, or under a tiny global scale, were quantised on the device")


def declined(host):
    """Asking the library waits for the staging thread, so a matrix that it has declined twice is left alone for some versions."""
    tiny = {name: t * 1e-14 for name, t in masters(1).items()}
    with (settled(host) as (publisher, dtypes),
          mock.patch.object(godwit.Version, "_scaling", side_effect=godwit.Version._scaling, autospec=True) as scaling):
        def questions(tensors):
            scaling.reset_mock()
            dtypes.clear()
            publish(publisher, tensors)
            return scaling.call_count

        asked = [questions(tensors) for tensors in (tiny, masters(1), tiny, tiny)]
        check(asked == [3] * 4, f"matrices that were never declined twice in a row were tried {asked} times")
        asked = [questions(tiny) for _ in range(_quantising._RETRY_VERSIONS - 1)]
        check(not any(asked), f"matrices that were declined twice were tried {asked} times")
        questions(masters(1))
        expect(dtypes, "NVFP4", "NVFP4", "NVFP4")


def other_rules(host):
    """The device has only the first rule of nvfp4, so under any other the masters must go to the host."""
    def four_over_six(step):
        given = {name: project_ref.Tensor("F32", t.numpy()) for name, t in masters(step).items()}
        return projecting.save(host.fleet.root, project_ref.project(given, "four-over-six")) / "0.safetensors"

    def inverted(step):
        tensors = load_file(projected(host, step) / "model.safetensors")
        for name in SHAPES:
            tensors |= {f"{name}_packed": tensors.pop(name), f"{name}_global_scale": 1 / tensors.pop(f"{name}_scale_2")}
        return save(tensors, host.fleet.root / "inverted")

    for run, checkpoint in ("inverted", inverted(0)), ("four over six", four_over_six(0)):
        with counting_dtypes() as dtypes, godwit.Publisher(run, checkpoint=checkpoint) as publisher:
            for step in range(2):
                dtypes.clear()
                done = publish(publisher, masters(step))
                check(set(dtypes) == {"F32"}, f"{run}: the library has got {dtypes}")
    with godwit.Publisher() as publisher:
        check(publisher.publish(load_file(four_over_six(1)), done.version).already, "four over six gives other bits")


def refusals(host):
    """The errors are those of the host."""
    with settled(host) as (publisher, dtypes), mock.patch.object(_quantising, "_RETRY_VERSIONS", 0):
        for value, words in (np.nan, "NaN or infinity"), (np.inf, "NaN or infinity"), (-np.inf, "NaN or infinity"), (9, "the peak"):
            tensors = masters(1)
            tensors[DOWN][-1, -1] = value
            with refused(DOWN, words):
                publish(publisher, tensors, peaks=peaks_of(masters(1)))
        with refused(GATE, "splits a 1 by 16 group"):
            publish(publisher, masters(1), cut=lambda tensor: [(tensor[:, :24], (0, 0))])
        with refused(GATE, "does not match"):
            publish(publisher, masters(1), cut=lambda tensor: [(tensor, (1, 0))])
        dtypes.clear()
        same_on_host(publisher, masters(1))
        expect(dtypes, "NVFP4", "NVFP4", "NVFP4")


def renamed(host):
    with settled(host) as (publisher, dtypes):
        tensors, peaks = ({f"module._orig_mod.{name}": value for name, value in values.items()}
                          for values in (masters(1), peaks_of(masters(1))))
        same_on_host(publisher, tensors, peaks=peaks)
        expect(dtypes, "NVFP4", "NVFP4", "NVFP4")
        Island(host).equals(publisher.newest, bits(load_file(projected(host, 1) / "model.safetensors")))


def stacks(step):
    """The experts differ in magnitude, so that each needs its own global scale."""
    generator, sizes = torch.Generator().manual_seed(0), torch.tensor([1, 0.03, 7])[:, None, None]
    return {name: sizes * (torch.randn(shape, generator=generator) + 0.02 * step * torch.randn(shape, generator=generator))
            for name, shape in STACKS.items()}


def projected_stacks(host, step, spelling, *options):
    def respelled(name):
        for old, new in spelling.items():
            name = name.replace(old, new)
        return name

    source, out = (host.fleet.root / f"{kind}-{step}" for kind in ("masters", "served"))
    tensors = {respelled(name): tensor.clone() for name, tensor in test_shares.apart(stacks(step))}
    host.fleet.tools.call("project", save(tensors, source), "-o", out, "--to", "nvfp4", *options)
    return out


def publish_stacks(publisher, tensors, number=None, place=on_device, edges=()):
    """Without `edges`, at which it cuts the rows of each expert, it goes through the hooks."""
    with publisher.version(number) as version:
        if not edges:
            put_share(version, [(name, place(stack)) for name, stack in tensors.items()], Replicas(0, 1))
        for name, stack in tensors.items():
            for i, (first, end) in itertools.product(range(len(stack)), itertools.pairwise(edges)):
                version.put(name, place(stack)[i:i + 1, first:end, :], (i, first, 0), peak=stack[i].abs().max().item())
    return version.published


def stacked(host, spelling, keep_scales, edges, parts):
    """Stacked experts become so many parts. The device and the host take turns, and an island gets the bits of `godwit project`."""
    served, island = projected_stacks(host, 0, spelling), None
    with counting_dtypes() as dtypes, godwit.Publisher(checkpoint=served, keep_scales=keep_scales, **from_afar(host)) as publisher:
        turns = (on_device, ["F32"]), (on_device, ["NVFP4"]), (torch.clone, []), (on_device, ["NVFP4"])
        for step, (place, dtype) in enumerate(turns, 1):
            served = projected_stacks(host, step, spelling, *["--keep-scales", served] * keep_scales)
            publish_stacks(publisher, stacks(step), step, place, edges)
            expect(dtypes, *dtype * parts)
            (island := island or Island(host)).equals(step, bits(load_file(served / "model.safetensors")))


def doubtful_stacks(host):
    """Only the doubtful matrix of a stack goes to the host, and the errors are those of the host."""
    with counting_dtypes() as dtypes, godwit.Publisher(checkpoint=projected_stacks(host, 0, {})) as publisher:
        publish_stacks(publisher, stacks(0), place=torch.clone)
        (tensors := stacks(1))[GATE_UP][1, 100, 32:48] = 0
        number = publish_stacks(publisher, tensors).version
        expect(dtypes, *["NVFP4"] * 3, "F32", *["NVFP4"] * 5)
        check(publish_stacks(publisher, tensors, number, torch.clone).already, "the host gives other bits")
        stack = on_device(stacks(1)[GATE_UP])
        for words, piece, start in (("several experts", stack[:2], (0, 0, 0)), ("no tensor", stack[:1], (3, 0, 0)),
                                    ("does not match", stack[:1], (0, 1, 0)), ("splits a 1 by 16", stack[:1, :, :24], (0, 0, 0))):
            with refused(words), publisher.version() as version:
                version.put(GATE_UP, piece, start, peak=99)
        for shape in (1, 192, 256), (2, 96, 256), (1, 1, 96, 256), (1, 0, 256):
            with refused("cannot be put as NVFP4"), publisher.version() as version:
                part, scaling = version._scaling(GATE_UP, shape, (0,) * len(shape), 99)
                check(not scaling.global_scale, f"the library gives one scaling for the shape {shape}")
                publisher._staging.note(part)


def faulty_device(host):
    """A device that fails its test, or later, is not used again, and the version still gets the right bits."""
    def flushing(quotients, *args, **kwargs):
        return bucketize(quotients * (quotients.abs() >= 2.0**-126), *args, **kwargs)

    def by_reciprocal(dividends, divisors):
        return dividends * divisors.reciprocal()

    def rounding_up(quotients, *args, **kwargs):
        return bucketize(quotients + 0.3, *args, **kwargs)

    bucketize, base = torch.bucketize, projected(host, 0)
    faults = [(False, mock.patch.object(torch, "bucketize", flushing)),
              (False, mock.patch.object(torch.Tensor, "__truediv__", by_reciprocal)),
              (False, mock.patch.object(torch, "bucketize", side_effect=NotImplementedError("bucketize"))),
              (True, mock.patch.object(torch, "bucketize", rounding_up)),
              (True, mock.patch.object(torch, "bucketize", side_effect=torch.OutOfMemoryError("out of memory")))]
    for comes_later, fault in faults:
        with settled(host, base) as (publisher, dtypes):
            if comes_later:
                publish(publisher, masters(1))
                expect(dtypes, "NVFP4", "NVFP4", "NVFP4")
            with fault, TestCase().assertLogs(LOGGER) as logs:
                same_on_host(publisher, masters(2))
            check(sum("cannot quantise on second:0" in line for line in logs.output) == 1, f"it has logged {logs.output}")
            expect(dtypes, "F32", "F32", "F32")


def faulty_caller(host):
    """The library checks a quantised part too."""
    def flipped(copy):
        copy.numpy()[4 * 256 + 48 * 128] ^= 1
        return copy

    fetch = _quantising.DeviceQuantiser.fetch
    with settled(host) as (publisher, _):
        for spoil, words in (flipped, "row 48 is not what its masters give"), (lambda copy: copy[:-1], "does not match"):
            with (mock.patch.object(_quantising.DeviceQuantiser, "fetch", lambda *args, spoil=spoil: spoil(fetch(*args))),
                  refused(GATE, words)):
                publish(publisher, masters(1))


def overlap(host):
    """The library compares each matrix while the next is on its way. tests/bench/scale counts on that."""
    def put_many(*args):
        copies.append(second_device.unfinished_copies())
        original(*args)

    copies, original = [], godwit.publisher._put_many
    with mock.patch.object(godwit.publisher, "_put_many", put_many), settled(host) as (publisher, _):
        publish(publisher, masters(1))
    check(copies == [1, 1, 0], f"so many copies were under way during the puts: {copies}")
    tables, weight = _nvfp4.Arithmetic(DEVICE), on_device(masters(1)[GATE])
    weight.to("cpu", non_blocking=True)
    tables.quantise(weight, 1e-3, weight.new_ones(weight.numel() // 16, dtype=torch.uint8))
    check(second_device.unfinished_copies(), "quantising waits for the device")
    second_device.synchronize()


CASES = {"arithmetic": arithmetic,
         "fresh_scales": lambda host: steps(host, keep_scales=False, is_remote=True),
         "kept_scales": lambda host: steps(host, keep_scales=True, is_remote=False),
         "slices": lambda host: steps(host, keep_scales=True, is_remote=True, cut=quarters),
         "dequantised": dequantised, "doubtful": doubtful, "refusals": refusals, "faulty_device": faulty_device,
         "faulty_caller": faulty_caller, "overlap": overlap, "declined": declined, "other_rules": other_rules, "renamed": renamed,
         "stacks": lambda host: stacked(host, {}, keep_scales=False, edges=(), parts=9),
         "renamed_stacks": lambda host: stacked(host, MIXTRAL, keep_scales=True, edges=(), parts=9),
         "sliced_stacks": lambda host: stacked(host, {}, keep_scales=True, edges=(0, 33, 130, None), parts=21),
         "doubtful_stacks": doubtful_stacks,
         "shares": lambda host: test_second_device.shares(host, on_device, test_shares.formats)}


def test():
    torch.set_num_threads(1)
    _quantising.ELEMENTS_MIN = 1
    for name in sys.argv[1:] or CASES:
        with trainer_host() as host:
            CASES[name](host)
        print(f"{name}: the device gives the bits of the host")


if __name__ == "__main__":
    main(test)
