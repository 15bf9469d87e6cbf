#!/usr/bin/python3
"""`godwit project` gives what project_ref.py does, with fresh and kept scales; the files beside; what it refuses."""

from __future__ import annotations

import json
import re
import tempfile
from pathlib import Path

import numpy as np
import project_ref as ref
from project_ref import F, Tensor, Tensors
from projecting import TOP, godwit, load, masters, project, same, save, stepped

RNG = np.random.default_rng(2)


def normal(*shape: int, size: float = 1) -> Tensor:
    return Tensor("F32", RNG.standard_normal(shape, F) * F(size))


def follows_the_page(work: Path, first: Tensors, to: str) -> None:
    second, old = stepped(first, 1), project(save(work, first, shards=2), to)
    same(load(old), ref.project(first, to), to)
    source = save(work, second)
    kept = project(source, to, "--keep-scales", old, "--threads", "3")
    same(load(kept), ref.project(second, to, load(old)), (to, "kept"))
    same(load(project(source, to, "--keep-scales", kept)), load(kept), (to, "once more"))


def four_over_six(work: Path) -> None:
    for dtype in "F32", "BF16":
        first = {name: t for name, t in masters(dtype).items() if "_proj" in name}
        like, second = save(work, ref.project(first, "four-over-six")), stepped(first, 1)
        second["l.down_proj.weight"] = first["l.down_proj.weight"]  # It shows the criterion.
        for old in None, load(like):
            got = project(save(work, second), "nvfp4", "--like", like, *(("--keep-scales", like) if old else ()))
            same(load(got), ref.project(second, "four-over-six", old), (dtype, bool(old)))


def hostile_scales(work: Path, to: str) -> None:
    w = masters("F32")
    old = {name: Tensor(dtype, np.frombuffer(RNG.bytes(a.nbytes), a.dtype).reshape(a.shape))
           for name, (dtype, a) in ref.project(w, to).items()}
    same(load(project(save(work, w), to, "--keep-scales", save(work, old))), ref.project(w, to, old), (to, "noise"))


def worked_bytes(work: Path) -> None:
    x = np.zeros((1, 128), F)
    x[0, :4] = 3, -1.25, 0.1, -0.01
    rows = re.findall(r"^    (\S+) +values (\w+) +scale (\w+)", (TOP / "proto/PROJECT.md").read_text(), re.M)
    assert [row[0] for row in rows] == list(ref.GROUPS)
    for to, *wanted in rows:
        got = sorted(load(project(save(work, {"m.weight": Tensor("F32", x)}) / "0.safetensors", to)).items())
        assert [t.array.tobytes().hex()[:len(text)] for (_, t), text in zip(got, wanted)] == wanted, (to, got)


def other_files(work: Path) -> None:
    config = '{"quantization_config": null, "limit": [-Infinity, Infinity, NaN, -1], "text_config": {"quantization_config": null}}'
    source = save(work, masters("F32"), config=config)
    assert (project(source, "bf16") / "config.json").read_text() == config
    text = (project(source, "fp8-channel") / "config.json").read_text()
    assert json.loads(text)["quantization_config"]["ignore"] and text.endswith(config.partition("null")[2])
    config = '{"eps": 1.0e-06, "torch_dtype" : "float32", "text_config": {"dtype": "float32"}, "x": {"dtype": 1}}\n'
    source = save(work, {**masters("F32"), 'a"b.weight': normal(2, 5)}, 3, config)
    (source / "tokenizer.json").write_text("as it is")
    assert (project(source, "bf16") / "config.json").read_text() == config.replace("float32", "bfloat16")
    for to in ref.GROUPS:
        out = project(source, to, "--leave", 'up_,gate_,a"')
        said = json.loads((out / "config.json").read_text())["quantization_config"]
        assert said.get("ignore", said.get("modules_to_not_convert")) == [
            "lm_head", 'a"b', "embed_tokens", "l.gate", "l.gate_proj", "l.gate_up_proj", "l.up_proj"]
        assert json.loads((out / "model.safetensors.index.json").read_text()) == {
            "metadata": {"total_size": sum(t.array.nbytes for t in load(out).values())},
            "weight_map": {name: file.name for file in out.glob("*.safetensors") for name in load(file)}}
        assert (out / "tokenizer.json").read_text() == "as it is" and all(t.array.flags.aligned for t in load(out).values())


def error(work: Path) -> None:
    """Under a scale of 1 each of these is off by a known amount."""
    for to, pair, off in ("fp8-block128", (448, -17), 1), ("nvfp4", (6, -2.25), 0.25), ("int4-g32", (-7.5, 2), 0.5):
        source = save(work, {"m.weight": Tensor("F32", np.tile(F(pair), (130, 96)))})
        said = json.loads(godwit("project", source, "-o", work / to, "--to", to, "--error", "--json"))
        assert abs(said["error"] - off / np.hypot(*pair)) < 1e-6 and said["quantised"] == 1, said


def refusals(work: Path) -> None:
    good, diverged = save(work, masters("F32")), normal(3, 128)
    diverged.array[2, 127] = np.nan
    cases: list[tuple[int, str, list[str | Path]]] = [
        *((1, "m.weight: the tensor contains NaN", [save(work, {"m.weight": diverged}), "--to", to]) for to in ref.GROUPS),
        (2, "int4-g128", [good, "--to", "int3"]),
        (1, "40 columns", [save(work, {"m.weight": normal(2, 40)}), "--to", "nvfp4"]),
        (1, "40 columns", [save(work, {"m.weight": normal(2, 40)}), "--to", "mxfp8"]),
        (1, "stacked", [save(work, {"experts.down_proj": normal(2, 2, 32)}), "--to", "mxfp4"]),
        (1, "no matrix", [save(work, {"w": normal(2, 32)}), "--to", "mxfp4"]),
        (1, "master weights must be F32, BF16 or F16", [project(good, "int4-g32"), "--to", "bf16"]),
        (1, "both or neither", [good, "--to", "nvfp4", "--leave", "k_proj"]),
        (6, "weight_scale", [good, "--to", "int4-g32", "--keep-scales", project(good, "int4-g128")]),
        *((1, "config.json", [save(work, masters("F32"), config=text), "--to", "bf16"])
          for text in ("", "[]", "{}x", '{"dtype":', '{"dtype":"\\u12', '{"a_config":' * 999, '{"quantization_config":{}}')),
    ]
    before = set(work.iterdir())
    for code, words, arguments in cases:
        assert words in godwit("project", "-o", work / "never", *arguments, code=code), words
    godwit("project", good, "-o", good, "--to", "bf16", code=1)
    assert set(work.iterdir()) == before


def main(work: Path) -> None:
    extremes = {"zero.weight": normal(2, 128, size=0), "tiny.weight": normal(2, 128, size=1e-41), "empty.weight": normal(0, 128),
                "huge.weight": normal(2, 128, size=5e37), "bits": Tensor("F32", np.frombuffer(RNG.bytes(40004), F))}
    for to in ref.FORMATS:
        ragged = {"ragged.weight": normal(129, 183)} if to.startswith("fp8") else {}
        follows_the_page(work, masters("F32") | extremes | ragged, to)
        follows_the_page(work, masters("BF16") | ref.project(extremes | ragged, "bf16"), to)
        hostile_scales(work, to)
    for to in "bf16", "fp8-block128", "int4-g32":
        follows_the_page(work, {"two.bands.weight": normal(2100, 1024)}, to)
    for test in four_over_six, other_files, error, refusals, worked_bytes:
        test(work)
    print(f"{len(ref.FORMATS)} formats from fp32 and bf16 are as the page says")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(folder))
