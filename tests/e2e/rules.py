#!/usr/bin/python3
"""Checkpoints of other quantisers (proto/PROJECT.md, "Rules"). Unchanged weights give an empty patch by every route, trained ones
get the checkpoint's rule, and another grid or a guess is refused. `make check-quantisers` has the real quantisers."""
import itertools
import logging
import logging.handlers
import os
import shutil
import subprocess
from functools import partial
from pathlib import Path

import numpy as np
from harness import check, in_order, main
from harness.publishing import from_afar, refused, together, trainer_host
from fitting import Fitting

from godwit import Publisher

from project_ref import E2M1, E4M3, F, Tensor, bf16, floats, nearest
from projecting import load, same, save

MATRICES = {"l.q_proj.weight": (256, 256), "l.k_proj.weight": (128, 256)}
STACK = {"l.experts.down_proj": (3, 128, 256)}
WARNING = "does not reproduce the checkpoint"
UNDECIDED = "by squared or by absolute error"


def rounded(x):
    return floats(bf16(x))


def peaks(x, rows, columns):
    return abs(x).reshape(len(x) // rows, rows, -1, columns).max((1, 3))


def spread(scales, x):
    return scales.repeat(len(x) // len(scales), 0).repeat(x.shape[1] // scales.shape[1], 1)


def nibbles(codes):
    return np.ascontiguousarray(codes[:, ::2] + 16 * codes[:, 1::2], "u1")


def power_of_two(x):
    return F(2 ** np.ceil(np.log2(x.astype("f8"))))


# Each quantiser returns the tensors of a weight, and their dequantised values.

def int4(name, x, scale=lambda peak: peak * F(1 / 7), quotient=F, shape="I32", is_half=False):
    s = scale(peaks(x, 1, 32))
    codes, stored = np.rint(quotient(x / spread(s, x))).clip(-8, 7), Tensor("F16", s.astype("f2")) if is_half else bf16(s)
    return {f"{name}_packed": Tensor("I32", nibbles(codes + 8).view("i4")), f"{name}_scale": stored,
            f"{name}_shape": Tensor(shape, np.array(x.shape, f"int{shape[1:]}"))}, codes * spread(F(floats(stored)), x)


def fp8(name, x, scale=lambda peak: peak / F(448), dtype="F32", suffix="weight_scale_inv", block=(128, 128)):
    s = scale(peaks(x, *block))
    codes = nearest(x / spread(s, x), E4M3)
    stored = {"F32": Tensor(dtype, s), "BF16": bf16(s)}.get(dtype) or Tensor(dtype, (s.view("u4") >> 23).astype("u1"))
    return ({name: Tensor("F8_E4M3", codes | np.signbit(x).astype("u1") << 7), name.replace("weight", suffix): stored},
            np.copysign(E4M3[codes], x) * spread(rounded(s) if dtype == "BF16" else s, x))


def e2m1(x, s):
    """Like some loaders, this drops the sign of a zero when it dequantises."""
    codes = nearest(x / spread(s, x), E2M1)
    return nibbles(codes + 8 * (x < 0)), np.copysign(E2M1[codes], x) * spread(s, x) + F(0)


def gpt_oss(name, stack):
    experts, columns, rows = stack.shape
    x = stack.transpose(0, 2, 1).reshape(-1, columns)
    codes, values = e2m1(x, s := power_of_two(peaks(x, 1, 32) / 6))
    return ({f"{name}_blocks": Tensor("U8", codes.reshape(experts, rows, -1, 16)),
             f"{name}_scales": Tensor("U8", (s.view("u4") >> 23).astype("u1").reshape(experts, rows, -1))},
            values.reshape(experts, rows, -1).transpose(0, 2, 1).copy())


def nvfp4(name, x, scale=lambda peak: peak / F(2688)):
    g = scale(abs(x).max())
    s = nearest(peaks(x, 1, 16) / (F(6) * g), E4M3)
    codes, values = e2m1(x, E4M3[s] * g)
    return {name: Tensor("U8", codes), f"{name}_scale": Tensor("F8_E4M3", s), f"{name}_scale_2": Tensor("F32", F([g]))}, values


def signed_e2m1(x, factor):
    """A GPU multiplies by the reciprocal, and keeps the sign of a zero."""
    codes = nearest(x * spread(factor, x), E2M1)
    return codes + 8 * np.signbit(x), np.copysign(E2M1[codes], x)


def transformer_engine(name, x, largest=448, error=None, order=range(16)):
    """With an `error`, this is four over six, which adds a group's errors in that order."""
    top, peak = F(6 * largest), abs(x).max()
    g, p = F(1) / (encode := top / peak), peaks(x, 1, 16)
    tries = []
    for exact in (p / F(6) * encode, p / F(6) * encode * F(1.5)) if error else (p * (encode * F(1 / 6)),):
        s = nearest(exact, E4M3)
        codes, values = signed_e2m1(x, 1 / (E4M3[s] * g))
        off = (error or abs)(values * spread(E4M3[s], x) * peak / top - x)
        tries.append((s, codes, values * spread(E4M3[s] * g, x), sum(off[:, i::16] for i in order)))
    is_four = tries[-1][3] < tries[0][3]
    s, codes, values = (np.where(spread(is_four, six), four, six) for six, four in zip(tries[0][:3], tries[-1]))
    return {name: Tensor("U8", nibbles(codes)), f"{name}_scale": Tensor("F8_E4M3", s), f"{name}_scale_2": Tensor("F32", g)}, values


def inverse_nvfp4(name, x, ulps=None):
    """With `ulps` it is verl's kernel, on a GPU whose reciprocals are so far off."""
    g = F(1) / abs(x).max() * F(2688)
    if ulps is None:
        codes, values = e2m1(x, E4M3[s := nearest(g * (peaks(x, 1, 16) / F(6)), E4M3)] / g)
    else:
        s = nearest(g * (peaks(x, 1, 16) * F(1 / 6)), E4M3)
        codes, values = signed_e2m1(x, ((1 / (E4M3[s] * (F(1) / g))).view("i4") + np.int32(ulps)).view(F))
        codes, values = nibbles(codes), values * spread(E4M3[s] / g, x)
    return {f"{name}_packed": Tensor("U8", codes), f"{name}_scale": Tensor("F8_E4M3", s),
            f"{name}_global_scale": Tensor("F32", F([g]))}, values


def inverse_nvfp4_in_bf16(name, x):
    """compressed-tensors computes its scales in the dtype of the weights."""
    g = rounded(rounded(F(1) / F([abs(x).max()])) * F(2688))
    codes, values = e2m1(x, E4M3[s := nearest(g * rounded(peaks(x, 1, 16) / F(6)), E4M3)] / g)
    return {f"{name}_packed": Tensor("U8", codes), f"{name}_scale": Tensor("F8_E4M3", s),
            f"{name}_global_scale": Tensor("F32", g)}, values


def fp8_tensor(name, x, scale=lambda peak: peak / F(448), divide=np.divide, dtype="F32"):
    s = scale(F([abs(x).max()]))
    codes = nearest(divide(x, s), E4M3)
    return ({name: Tensor("F8_E4M3", codes | np.signbit(x).astype("u1") << 7),
             f"{name}_scale": bf16(s) if dtype == "BF16" else Tensor(dtype, s)}, np.copysign(E4M3[codes], x) * s)


def in_bf16(x, s):
    return rounded(x / rounded(s))


ue8m0 = partial(fp8, scale=lambda peak: power_of_two(peak / 448))
by_division = partial(int4, scale=lambda peak: peak / F(7), shape="I64")
by_seven_and_a_half = partial(int4, scale=lambda peak: rounded(peak / F(7.5)), quotient=rounded, shape="I64")
QUANTISERS = {"Kimi": int4, "int4 by division": by_division, "int4 with F16 scales": partial(int4, is_half=True),
              "peak / 7.5": by_seven_and_a_half, "DeepSeek-V3": fp8, "ue8m0": ue8m0, "Qwen": partial(fp8, dtype="BF16"),
              "DeepSeek-V4": partial(ue8m0, dtype="F8_E8M0", suffix="scale"), "gpt-oss": gpt_oss, "unfused nvfp4": nvfp4}
mxfp8 = partial(ue8m0, dtype="U8", block=(1, 32))
four_over_six = partial(transformer_engine, largest=256, error=np.square)
QUANTISERS |= {"DeepSeek-V4.1": partial(ue8m0, dtype="F8_E8M0", suffix="scale", block=(32, 32)), "mxfp8": mxfp8,
               "four over six": four_over_six, "nvfp4 of compressed-tensors": inverse_nvfp4,
               "fp8-tensor of Miles": partial(fp8_tensor, divide=lambda x, s: rounded(x / s))}
VARIANTS = [partial(mxfp8, suffix="weight_scale", scale=lambda peak: power_of_two(peak / 447.9)), transformer_engine,
            partial(transformer_engine, error=abs), partial(transformer_engine, error=np.square), fp8_tensor,
            partial(fp8_tensor, scale=lambda peak: peak * F(1 / 448), divide=in_bf16),
            partial(fp8_tensor, scale=lambda peak: rounded(peak / F(448)), divide=in_bf16, dtype="BF16")]


def masters(shapes=MATRICES):
    """The first peak lies just above 448 times a power of two, so that its dequantised value would get half the scale."""
    w = {name: F(np.random.default_rng(i).normal(0, 0.02, shape)) for i, (name, shape) in enumerate(shapes.items())}
    next(iter(w.values())).flat[0] = 452 / 4096
    return w


def each(function, w):
    return {name: function(x) for name, x in w.items()}


def trained(w, size=2e-4):
    return each(lambda x: rounded(x + F(np.random.default_rng(9).normal(0, size, x.shape))), w)


def arrays(w):
    return each(lambda x: bf16(x).array, w)


class Rules(Fitting):
    def __init__(self, host):
        super().__init__(host)
        self.log = logging.handlers.BufferingHandler(1 << 20)
        logging.getLogger("godwit").addHandler(self.log)

    def said(self):
        text = "\n".join(record.getMessage() for record in self.log.buffer)
        self.log.flush()
        return text

    def saved(self, w):
        return save(self.host.fleet.root, each(bf16, w))

    def quantised(self, quantiser, w):
        results = {name: quantiser(name, x) for name, x in w.items()}
        tensors = {name: t for stored, _ in results.values() for name, t in stored.items()}
        return save(self.host.fleet.root, tensors), each(lambda result: result[1], results)

    def start(self, quantiser, w):
        base, values = self.quantised(quantiser, w)
        self.publish(base, "--run-name", base.name)
        return base, values

    def in_halves(self, w):
        """The second rank is on another host."""
        def put(rank, publisher):
            with publisher, publisher.version() as v:
                for name, x in w.items():
                    start = *[0] * (x.ndim - 1), 128 * rank
                    v.put(name, bf16(x).array[..., 128 * rank:][..., :128], start, peak=abs(rounded(x)).max())
            return v.published.changed

        return together([Publisher(rank=r, ranks=2, **(from_afar(self.host) if r else {})) for r in range(2)], put)[0]

    def follows(self, quantiser):
        wide = masters(STACK if quantiser is gpt_oss else MATRICES)
        base, values = self.start(quantiser, wide)
        check(not self.in_halves(values), "the dequantised checkpoint gives a patch")
        with Publisher() as p:
            for given in values, arrays(values), each(np.float16, values):
                check(not p.publish(given).changed, "the dequantised checkpoint gives a patch in a later version")
        self.watch(self.saved(values))
        self.is_newest(base)
        same(load(self.project(self.saved(values), "--like", base)), load(base), "dequantised")

        base, _ = self.start(quantiser, w := each(rounded, wide))
        same(load(self.project(self.saved(w), "--like", base)), load(base), "original")
        check(not self.in_halves(w), "the original masters give a patch")
        for way in self.in_halves, lambda w: self.publish(self.saved(w)):
            way(w := trained(w))
            self.is_newest(self.quantised(quantiser, w)[0])
        check("reproduce" not in (said := self.said()), said)

    def variants_are_found(self):
        for quantiser in VARIANTS:
            base, values = self.quantised(quantiser, w := each(rounded, masters()))
            for given in w, values:
                same(load(self.project(self.saved(given), "--like", base)), load(base), quantiser)

    def the_rule_lasts(self):
        """Only the masters can show these rules. The first differs from Kimi's in how it breaks ties."""
        for quantiser in by_division, partial(four_over_six, error=abs):
            base, _ = self.start(quantiser, w := each(rounded, masters()))
            self.publish(self.saved(w))
            self.host.restart()
            for resume in lambda: None, partial(self.publish, base, "--version", 0, "--rewind"):
                resume()
                self.in_halves(w := trained(w))
                self.is_newest(self.quantised(quantiser, w)[0])

    def the_checkpoint_breaks_ties(self):
        """A peak of 21 / 128 makes the global scale a power of two, under which many masters lie between two codes."""
        w = each(lambda x: rounded(np.where(x == x.max(), F(21 / 128), x)), masters({"l.q_proj.weight": (256, 256)}))
        results = []
        for ulps in -1, 1:
            base, _ = self.start(partial(inverse_nvfp4, ulps=ulps), w)
            results.append(load(base)["l.q_proj.weight_packed"].array)
            check(not self.in_halves(w) and not self.in_halves(w), "the original masters give a patch")
            self.in_halves(later := trained(w, 2e-3))
            own = load(self.quantised(partial(inverse_nvfp4, ulps=0), later)[0])
            done = Publisher().publish({name: t.array for name, t in own.items()})
            check(done.changed < done.elements / 1000, f"more than ties have kept their first bits: {done}")
        check((results[0] != results[1]).any(), "the two GPUs agree")

    def the_best_fit_wins(self):
        """The quantiser adds errors in its own order, or the first masters have been trained, in every weight or in one."""
        w = each(rounded, masters({f"{layer}.down_proj.weight": (256, 256) for layer in range(6)}))
        for largest in 448, 256:
            exact = partial(transformer_engine, largest=largest, error=abs)
            base, _ = self.start(partial(exact, order=range(15, -1, -1)), w)
            ours, theirs = load(self.quantised(exact, w)[0]), load(base)
            check(any((t.array != theirs[name].array).any() for name, t in ours.items()), "the order of the sum breaks no tie")
            same(load(self.project(self.saved(w), "--like", base)), load(base), "other ties")
            check(not self.in_halves(w) and not self.in_halves(w), "the original masters give a patch")
            self.in_halves(later := trained(w, 2e-3))
            done = Publisher().publish({name: t.array for name, t in load(self.quantised(exact, later)[0]).items()})
            check(done.changed < done.elements / 1000, f"a step was quantised by another rule: {done}")
        self.start(exact, w)
        check(self.in_halves(first := trained(w, 3e-5)) and not self.in_halves(first), "the same masters give other bits")
        self.is_newest(self.quantised(exact, first)[0])
        self.start(exact, w)
        with refused(UNDECIDED):  # One weight would get the usual criterion, which the others speak against.
            Publisher().publish(arrays(w | {"0.down_proj.weight": later["0.down_proj.weight"]}))
        self.in_halves(w)
        self.in_halves(later)
        self.is_newest(self.quantised(exact, later)[0])
        check(WARNING not in (said := self.said()), said)
        _, values = self.start(nvfp4, masters())
        check(self.in_halves(first := trained(values, 3e-5)) and not self.in_halves(first), "a kept global scale was given up")
        self.said()

    def a_criterion_is_shown_or_refused(self):
        """Whatever a first step does to the masters, the result is the quantiser's or there is none."""
        w = each(rounded, masters({f"{layer}.down_proj.weight": (64, 256) for layer in range(3)}))
        for largest, error in itertools.product((448, 256), (abs, np.square)):
            quantiser = partial(transformer_engine, largest=largest, error=error)
            base, values = self.quantised(quantiser, w)
            steps = [*(trained(w, size) for size in (1e-5, 1e-4, 3e-4, 1e-3, 1e-2)), trained(values, 1e-5), trained(values, 1e-3),
                     each(lambda x: rounded(x * F(0.996)), w), each(lambda x: rounded(np.where(x == x.max(), x * F(1.1), x)), w)]
            is_refused = []
            for step in steps:
                done = subprocess.run([self.host.fleet.tools.godwit, "project", self.saved(step), "--like", base, "-o",
                                       out := self.place()], capture_output=True, text=True)
                is_refused.append(bool(done.returncode))
                if done.returncode:
                    check("first publish the masters" in done.stderr and not out.exists(), done.stderr)
                    continue
                made, expected = load(out), load(self.quantised(quantiser, step)[0])
                off = np.mean([(made[name].array != expected[name].array).mean() for name in w])
                check(off < 0.002, f"{largest}, {error}: step {len(is_refused)} misses {off:.1%} of the quantiser's bytes")
            check(not is_refused[0] and is_refused[4], f"{largest}, {error}: refused were {is_refused}")
        self.start(quantiser, w)
        self.publish(self.saved(steps[4]), status=6, says=[UNDECIDED])
        self.publish(self.saved(w), "--version", self.version())
        self.publish(self.saved(steps[4]))
        self.is_newest(self.quantised(quantiser, steps[4])[0])

    def global_scales_follow_their_quantiser(self):
        """ModelOpt multiplies by a reciprocal on a GPU. Each step moves every peak by one step of bf16."""
        for quantiser in (partial(nvfp4, scale=lambda peak: peak * (F(1) / F(2688))), inverse_nvfp4_in_bf16,
                          partial(fp8_tensor, scale=lambda peak: peak * (F(1) / F(448)))):
            w = each(rounded, masters({f"{layer}.down_proj.weight": (16, 256) for layer in range(48)}))
            self.start(quantiser, w)
            check(not self.in_halves(w), "the original masters give a patch")
            for step in 1, -2:
                w = each(lambda x, step=step: (x.view("i4") + (step << 16) * (abs(x) == abs(x).max()).astype("i4")).view(F), w)
                self.in_halves(w)
                self.is_newest(self.quantised(quantiser, w)[0])
        self.said()

    def a_checkpoint_has_several_formats(self):
        """As in Nemotron 3, fp8 and nvfp4 are mixed. Here only the second shares its scale, and activations have scales too."""
        w = each(rounded, masters({f"{block}.{name}_proj.weight": (128, 256) for block in "ab" for name in ("gate", "up")}))
        w["a.up_proj.weight"].flat[0] = w["a.gate_proj.weight"].flat[0]
        inputs = {name.replace("weight", "input_scale"): Tensor("F32", F(0.25)) for name in w}
        tensors = {name: t for weight, x in w.items() for name, t in (nvfp4 if weight[0] == "a" else fp8_tensor)(weight, x)[0].items()}
        base = save(self.host.fleet.root, tensors | inputs, config='{"quantization_config": {"quant_algo": "MIXED_PRECISION"}}')
        same(load(self.project(self.saved(w), "--like", base)), load(base), "mixed")
        with Publisher(base.name, checkpoint=base) as p:
            check(not p.publish(arrays(w)).changed, "the original masters give a patch")
            w["a.up_proj.weight"].flat[0] = 0
            check(p.publish(arrays(w)).changed < 16, "a fused weight has got a global scale of its own")
            with refused("input_scale"):  # A trainer that has one of these scales has lost the others.
                p.publish(arrays(w) | {"a.up_proj.input_scale": np.array(0.5, F)})

    def dequantised_weights_are_trained(self):
        _, values = self.start(int4, masters())
        with Publisher() as p:
            for size in 1e-5, 1e-4, 1e-3, 1e-2:
                p.publish(arrays(w := trained(values, size)))
            self.is_newest(self.quantised(int4, w)[0])
        _, values = self.start(by_seven_and_a_half, masters())
        check(not self.in_halves(trained(values, 1e-5)), "a small step moved the weights to another grid")
        check("reproduce" not in (said := self.said()), said)

    def history_does_not_matter(self):
        """Small steps take some groups away from the checkpoint's values, and bring some of them back."""
        base, values = self.start(by_seven_and_a_half, masters())
        w, random = values, np.random.default_rng(5)
        with Publisher() as p:
            for _ in range(40):
                p.publish(arrays(w := each(lambda x: x + F(random.normal(0, 6e-5, x.shape)), w)))
        self.said()  # A step that takes several of the few sampled groups to new scales is reported.
        self.is_newest(expected := self.project(self.saved(w), "--like", base))
        self.host.restart()
        for options in from_afar(self.host), {}, {}:
            check(Publisher(**options).publish(arrays(w), self.version()).already, "a restarted rank gives other bits")
        self.publish(base, "--export")
        self.publish(self.saved(trained(w, 1e-2)))
        self.publish(self.saved(w))
        self.is_newest(expected)
        check("reproduce" not in (said := self.said()), said)
        later, values = self.quantised(by_seven_and_a_half, trained(w, 2e-3))
        for options in from_afar(self.host), {}:
            self.publish(later)
            Publisher(**options).publish(values)
            check("that output to begin a new run" in (said := self.said()), f"a later version was moved in silence: {said}")
        check(not Publisher(later.name, checkpoint=later).publish(values).changed, "the remedy gives a patch")

    def a_near_grid_is_refused(self):
        w = each(rounded, masters())
        for top in 6.9, 7.1:
            self.start(partial(int4, scale=lambda peak, top=top: peak / F(top)), w)
            self.publish(self.saved(w), status=6, says=[WARNING])
        for quantiser in int4, by_seven_and_a_half, fp8, nvfp4:
            for size in 1e-5, 1e-4, 1e-3:
                self.start(quantiser, w)
                Publisher().publish(arrays(trained(w, size)))
                check(WARNING not in (said := self.said()), f"trained by {size}: {said}")

    def four_over_six_is_judged(self):
        """A step changes many choices of four over six. Only another criterion, here the largest error, is a wrong rule."""
        w = each(rounded, masters({f"{layer}.down_proj.weight": (16, 256) for layer in range(64)}))
        base, _ = self.quantised(four_over_six, w)
        for size in 1e-5, 1e-4, 1e-3:
            said = subprocess.run([self.host.fleet.tools.godwit, "project", self.saved(trained(w, size)), "--like", base,
                                   "-o", self.place()], capture_output=True, text=True).stderr
            check(WARNING not in said, f"trained by {size}: {said}")
        base, _ = self.quantised(partial(four_over_six, error=lambda off: (off * 100) ** 8), w)
        self.project(self.saved(w), "--like", base, status=6, says=[WARNING, "four over six"])

    def a_projection_keeps_the_grid(self):
        values = each(rounded, self.quantised(int4, masters())[1])
        expected, served = self.quantised(partial(int4, shape="I64"), values)
        same(load(fresh := self.project(self.saved(values), "--to", "int4-g32")), load(expected), "peak / 7")
        check(all(np.allclose(served[name], x, rtol=0.01, atol=0) for name, x in values.items()), "the masters were moved")
        check(not Publisher("on a grid", checkpoint=fresh).publish(values).changed, "the projection gives a patch")
        values = self.quantised(by_seven_and_a_half, masters())[1]
        self.project(self.saved(values), "--to", "int4-g32", says=[WARNING, "--like"])

    def a_stream_has_old_scales(self):
        base, w = self.start(int4, masters())
        old = [(name, t.array) for name, t in load(base).items()]
        for order in iter, reversed:
            w = trained(w, 2e-3)
            Publisher().publish(order([*w.items(), *(pair for pair in old if "packed" not in pair[0])]))
            self.is_newest(self.quantised(int4, w)[0])
            Publisher().publish(order(old))
            self.is_newest(base)

    def scales_are_kept(self):
        for quantiser, shapes, name in (int4, MATRICES, "int4-g32"), (gpt_oss, STACK, "mxfp4"), (mxfp8, MATRICES, "mxfp8"):
            base, _ = self.start(quantiser, w := each(rounded, masters(shapes)))
            with Publisher(project=name, keep_scales=True) as p:
                check(not p.publish(arrays(w)).changed, "kept scales give a patch")
                p.publish(arrays(w := trained(w)))
                check(not p.publish(arrays(w)).changed, "kept scales give a patch after a step")
        for quantiser, name, scale in ((four_over_six, "nvfp4", "_scale_2"), (inverse_nvfp4, "nvfp4", "_global_scale"),
                                       (fp8_tensor, "fp8-tensor", "_scale")):
            base, _ = self.start(quantiser, w := each(rounded, masters()))
            with Publisher(project=name, keep_scales=True) as p:
                check(not p.publish(arrays(w)).changed, "kept scales give a patch")
                p.publish(arrays(w := trained(each(lambda x: x * F(1.01), w))))
            self.is_newest(kept := self.project(self.saved(w), "--like", base, "--keep-scales", base))
            old, new, fresh = (load(folder) for folder in (base, kept, self.quantised(quantiser, w)[0]))
            check(old[key := f"l.q_proj.weight{scale}"].array == new[key].array != fresh[key].array, f"{key} was not kept")
            moved = [(old[key := "l.q_proj.weight_scale"].array != t[key].array).mean() for t in (new, fresh)]
            check(moved[0] < moved[1] / 2, f"{name}: these shares of the kept and the fresh scales have changed: {moved}")
        for keeps in False, True:  # The smallest step takes a dequantised peak of 6 to the next power of two.
            _, values = self.start(gpt_oss, masters(STACK))
            done = Publisher(project="mxfp4", keep_scales=keeps).publish(each(lambda x: x * F(1.0001), values))
            check(("keep_scales" in self.said()) != keeps, f"{keeps}: {done}")

    def an_unknown_grid_is_refused(self):
        quantiser, w = partial(int4, scale=lambda peak: peak / F(6)), each(rounded, masters())
        base, values = self.start(quantiser, w)
        first = self.version()
        self.project(self.saved(w), "--like", base, status=6, says=[WARNING])
        self.publish(self.saved(w), status=6, says=[WARNING, "own quantiser", "godwit project --to"])
        with refused(WARNING, "% off", "serve the weights in bf16"):  # Training would move them to another grid.
            Publisher().publish(values)
        check(self.version() == first, "a refused version was published")
        own = self.quantised(quantiser, w := trained(w))[0]
        Publisher().publish({name: t.array.astype("i8") if "shape" in name else t.array for name, t in load(own).items()})
        self.is_newest(own)
        fresh = self.project(self.saved(w), "--to", "int4-g32")
        check(not Publisher("projected", checkpoint=fresh).publish(arrays(w)).changed, "the second remedy gives a patch")
        check("reproduce" not in (said := self.said()), said)

    def the_checkpoint_stays_mapped(self):
        def mappings():
            return [line for line in Path("/proc/self/maps").read_text().splitlines() if f"{base}/model" in line]

        base, values = self.start(by_seven_and_a_half, masters())
        with Publisher() as p:
            check(not p.publish(values).changed and (first := mappings()), "the checkpoint was closed")
            check(not p.publish(values).changed and mappings() == first, "the checkpoint was mapped again")
            os.replace(shutil.copy(shard := next(base.glob("*.safetensors")), base / "copy"), shard)
            check(not p.publish(values).changed and mappings() and "deleted" not in str(mappings()), "a replaced file is still used")
            shutil.rmtree(base)
            with refused("first checkpoint, which cannot be read"):
                p.publish(values)
            check(not mappings(), "a deleted checkpoint still takes disk space")

    def an_earlier_run_keeps_its_rule(self):
        base, values = self.start(by_division, masters())
        self.host.stop()
        next(self.host.state.rglob("rules-*")).unlink()
        self.host.start()
        for resume in lambda: None, lambda: self.publish(base, "--version", 0, "--rewind"):
            resume()
            self.publish(self.saved(values), status=6, says=["peak / 7.5", WARNING, "begin a new run"])
        self.start(by_division, masters())
        check(not self.in_halves(values), "the remedy gives a patch")

    def the_checkpoint_is_elsewhere(self):
        """Only masters whose bits depend on the first checkpoint need it."""
        base, values = self.start(ue8m0, masters())
        moved = shutil.move(base, self.place())
        for options in from_afar(self.host), {}:
            with refused("cannot be read", "option checkpoint"):
                Publisher(**options).publish(values)
        self.publish(self.saved(values), status=6, says=["cannot be read", "put it back"])
        check(not Publisher(checkpoint=moved, **from_afar(self.host)).publish(values).changed, "a copy gives a patch")
        base, _ = self.start(fp8, w := each(rounded, masters()))
        shutil.rmtree(base)
        for step in w, trained(w):
            self.publish(self.saved(step))
        self.is_newest(self.quantised(fp8, step)[0])

    def names_and_shapes(self):
        base, values = self.start(int4, masters())
        for wrapped in "module.l.", "_orig_mod.module.l.", "l._checkpoint_wrapped_module.", "_fsdp_wrapped_module.l._orig_mod.":
            given = {name.replace("l.", wrapped): x for name, x in values.items()}
            check(not Publisher().publish(given).changed, wrapped)
        self.publish(self.saved(given))
        self.is_newest(base)
        q = values["l.q_proj.weight"]
        with refused("closest is l.q_proj"):
            Publisher().publish({"policy.l.q_proj.weight": q})
        for odd, words in (({"l.query.weight": q}, "closest is l.q_proj"), ({"l.q_proj.weight": q[:99]}, "[256, 256]")):
            with refused(words, "checkpoint of a new run name"):
                Publisher().publish(values | odd)
            saved = self.saved(values | odd)
            check(not Publisher(saved.name, checkpoint=saved).publish(values | odd).changed, "the remedy gives a patch")


def test():
    with trainer_host() as host:
        story = Rules(host)
        for name, quantiser in QUANTISERS.items():
            story.follows(quantiser)
            print(f"{name}: ok")
        in_order(story.the_rule_lasts, story.dequantised_weights_are_trained, story.scales_are_kept, story.an_unknown_grid_is_refused,
                 story.an_earlier_run_keeps_its_rule, story.the_checkpoint_is_elsewhere, story.names_and_shapes,
                 story.history_does_not_matter, story.a_near_grid_is_refused, story.a_projection_keeps_the_grid,
                 story.a_stream_has_old_scales, story.the_checkpoint_breaks_ties, story.a_checkpoint_has_several_formats,
                 story.variants_are_found, story.four_over_six_is_judged, story.the_best_fit_wins,
                 story.a_criterion_is_shown_or_refused, story.global_scales_follow_their_quantiser,
                 story.the_checkpoint_stays_mapped)


if __name__ == "__main__":
    main(test)
