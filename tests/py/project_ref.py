"""proto/PROJECT.md in numpy: rounding is a search in the list of a format's numbers."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import numpy as np


class Tensor(NamedTuple):
    """BF16 and F8_E4M3 as unsigned integers."""

    dtype: str
    array: Any


Tensors = dict[str, Tensor]
F = np.float32
E2M1 = F([0, 0.5, 1, 1.5, 2, 3, 4, 6])
E4M3 = F([m / 512 if e == 0 else (8 + m) * 2.0 ** (e - 10) for e in range(16) for m in range(8)][:127])
GROUPS = {"fp8-block128": (128, 128), "fp8-channel": (1, 0), "nvfp4": (1, 16), "mxfp4": (1, 32), "int4-g32": (1, 32),
          "int4-g128": (1, 128), "fp8-block32": (32, 32), "fp8-tensor": (0, 0), "mxfp8": (1, 32)}
FORMATS = ["bf16", *GROUPS]
# "kimi" is int4-g32 in the layout and by the rule of slime, which only a checkpoint can ask for. So is "four-over-six" for nvfp4.
FITS = {"kimi": (6.5, 7.25), "fp8": (224, 464), "nvfp4": (5.5, 6.5), "mxfp4": (3.25, 7.25), "int4": (7, 7.75),
        "ue8m0": (208, 464), "mxfp8": (208, 464)}
LEFT = (r"^draft_model\.|embed|wte\.|wpe\.|head\.weight|gate\.weight|router|norm|vision|visual|projector|lora_|"
        r"eh_proj|mtp\.fc\.|indexer\.weights_proj|\.in_proj_(a|b|ba)\.")
LEFT_F32 = "e_score_correction_bias|expert_bias|A_log|inv_freq"
FUSED = [("q_proj", "k_proj", "v_proj"), ("gate_proj", "up_proj"), ("w1", "w3"), ("q_a_proj", "kv_a_proj_with_mqa"),
         ("in_proj_qkv", "in_proj_z"), ("in_proj_b", "in_proj_a")]


def floats(t: Tensor) -> Any:
    return (t.array.astype("u4") << 16).view(F) if t.dtype == "BF16" else t.array


def bf16(x: Any) -> Tensor:
    high, low = np.divmod(x.view("u4"), 65536)
    return Tensor("BF16", np.where(np.isnan(x), 0x7FC0, high + (low + high % 2 > 32768)).astype("u2"))


def nearest(x: Any, numbers: Any) -> Any:
    middles = np.append((numbers[1:] + numbers[:-1]) / 2, F("inf"))
    below = np.searchsorted(middles, abs(x))
    return (below + (middles[below] == abs(x)) * (below % 2)).astype("u1")


def seventh(peak: Any) -> Any:
    return np.maximum(peak * F(1 / 7), F(1e-5))


def fresh_scales(kind: str, peak: Any, g: Any) -> Tensor:
    if kind == "fp8":
        return Tensor("F32", np.where(peak / F(448) == 0, F(2**-23), peak / F(448)))
    if kind == "nvfp4":
        s = peak / (F(6) * g)
        return Tensor("F8_E4M3", nearest(np.where(s == 0, 1, np.maximum(s, 2**-9)), E4M3))
    if kind == "mxfp4":
        fraction, exponent = np.frexp(peak)
        return Tensor("U8", (np.maximum(exponent + 124 + (fraction >= 0.875), 0) * (peak > 0)).astype("u1"))
    if kind in ("ue8m0", "mxfp8"):
        exponent = np.ceil(np.log2(peak.astype("f8") / 448))
        if kind == "mxfp8":
            return Tensor("U8", np.maximum(exponent + 127, 0).astype("u1"))
        return Tensor("F32", F(2 ** np.maximum(exponent, -22)))
    if kind == "kimi":
        return bf16(seventh(peak))
    s = floats(bf16(peak / F(7.5)))
    return bf16(np.where(s == 0, F(2**-7), s))


def divisors(scales: Tensor, g: Any) -> Any:
    if scales.dtype == "F8_E4M3":
        return np.append(E4M3, F("nan"))[np.minimum(scales.array, 127)] * g
    return F(2.0 ** (scales.array - np.full(1, 127.0))) if scales.dtype == "U8" else floats(scales)


def fits(peak: Any, divisor: Any, least: float, most: float) -> Any:
    return (least <= peak / divisor) & (peak / divisor <= most)


def fused(name: str, masters: Tensors) -> list[str]:
    stem, _, last = name.removesuffix(".weight").rpartition(".")
    return [n for words in FUSED if last in words for word in words if (n := f"{stem}.{word}.weight") in masters] or [name]


def global_scale(names: list[str], masters: Tensors, old: Tensors | None, suffix: str = "_scale_2", top: int = 2688,
                 most: int = 2912) -> Any:
    peak = max(abs(floats(masters[n])).max() for n in names)
    g = F(old[names[0] + suffix].array if old else 0)
    g = g if fits(peak, g, top / 2, most) else peak / F(top)
    return g if g >= 2**-126 else F(1)


def values(kind: str, q: Any, master: str, g: Any) -> Tensors:
    if kind in ("fp8", "ue8m0", "mxfp8"):
        return {"": Tensor("F8_E4M3", nearest(q, E4M3) | np.signbit(q).astype("u1") << 7)}
    if kind == "kimi":
        return values("int4", q, "F32", g) | {"_shape": Tensor("I32", np.array(q.shape, "i4"))}
    if kind == "int4":
        codes = np.rint(floats(bf16(q)) if master == "BF16" else q).clip(-8, 7) + 8
    else:
        codes = nearest(q, E2M1) + 8 * (q < 0)
    packed = (codes[:, ::2] + 16 * codes[:, 1::2]).astype("u1")
    if kind == "int4":
        return {"_packed": Tensor("I32", packed.view("i4")), "_shape": Tensor("I64", np.array(q.shape))}
    return {"_packed": Tensor("U8", packed)} if kind == "mxfp4" else {"": Tensor("U8", packed), "_scale_2": Tensor("F32", g)}


def four_over_six(name: str, masters: Tensors, old: Tensors | None) -> Tensors:
    """Transformer Engine's rule with the precise squared error, and 256 as the largest scale."""
    x, top = floats(masters[name]), F(1536)
    whole = max(abs(floats(masters[n])).max() for n in fused(name, masters))
    encode, peak = top / whole, abs(x).reshape(len(x), -1, 16).max(2)
    g = F(old[fused(name, masters)[0] + "_scale_2"].array if old else 0)
    if not fits(whole, g, 768, 1664) or g == F(1) / encode:
        g = F(1) / encode
    else:
        encode, whole = F(1) / g, top * g

    def codes_under(scales: Any) -> Any:
        return nearest(np.minimum(abs(x) * np.minimum(1 / (E4M3[scales] * g), np.finfo(F).max).repeat(16, 1), 6), E2M1)

    def error(scales: Any) -> Any:
        off = E2M1[codes_under(scales)] * E4M3[scales].repeat(16, 1) * whole / top - abs(x)
        return sum(np.square(off[:, i::16]) for i in range(16))

    six, four = (nearest(peak / F(6) * encode * F(stretch), E4M3) for stretch in (1, 1.5))
    scales = np.where(error(four) < error(six), four, six)
    if old:
        largest = peak / divisors(kept := old[name + "_scale"], g)
        scales = np.where(fits(largest, 1, 5.5, 6.5) | fits(largest * F(1.5), 1, 5.5, 6.5), kept.array, scales)
    codes = codes_under(scales) + 8 * np.signbit(x)
    return {name: Tensor("U8", (codes[:, ::2] + 16 * codes[:, 1::2]).astype("u1")), name + "_scale": Tensor("F8_E4M3", scales),
            name + "_scale_2": Tensor("F32", g)}


def quantise(name: str, masters: Tensors, to: str, old: Tensors | None) -> Tensors:
    x, suffix = floats(masters[name]), "_scale_inv" if "block" in to else "_scale"
    kind = "ue8m0" if to == "fp8-block32" else to.split("-")[0]
    if to == "four-over-six":
        return four_over_six(name, masters, old)
    if to == "fp8-tensor":
        g = global_scale(fused(name, masters), masters, old, suffix, 448, 464)
        return {name: values(kind, x / g, masters[name].dtype, g)[""], name + suffix: Tensor("F32", g)}
    rows, cols = (1, 32) if to == "kimi" else (GROUPS[to][0], GROUPS[to][1] or x.shape[1])
    peak = np.maximum.reduceat(np.maximum.reduceat(abs(x), range(0, x.shape[1], cols), 1), range(0, len(x), rows), 0)
    g = global_scale(fused(name, masters), masters, old) if kind == "nvfp4" else None
    scales = fresh_scales(kind, peak, g)
    if old:
        np.copyto(scales.array, old[name + suffix].array, where=fits(peak, divisors(old[name + suffix], g), *FITS[kind]))
    d = divisors(scales, g)
    if kind == "kimi":
        d = np.where(scales.array == bf16(seventh(peak)).array, seventh(peak), d)
    q = x / d.repeat(rows, 0).repeat(cols, 1)[:len(x), :x.shape[1]]
    return {name + s: t for s, t in {suffix: scales, **values(kind, q, masters[name].dtype, g)}.items()}


def is_quantised(name: str, t: Tensor, to: str) -> bool:
    return to != "bf16" and t.array.ndim == 2 and t.array.size > 0 and name.endswith(".weight") and not re.search(LEFT, name)


@np.errstate(all="ignore")
def project(masters: Tensors, to: str, old: Tensors | None = None) -> Tensors:
    out: Tensors = {}
    for name, t in masters.items():
        if is_quantised(name, t, to):
            out |= quantise(name, masters, to, old)
        else:
            out[name] = bf16(t.array) if t.dtype == "F32" and not re.search(LEFT_F32, name) else t
    return out
