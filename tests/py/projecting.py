"""What the tests of projection and study share: masters with hard cases, folders of them, and the command."""

from __future__ import annotations

import itertools
import json
import os
import subprocess
from pathlib import Path

import numpy as np
from project_ref import E2M1, E4M3, F, Tensor, Tensors, bf16, floats

TOP = Path(os.environ.get("top_srcdir", Path(__file__).parents[2]))
BUILD = Path(os.environ.get("top_builddir", TOP / "build"))
NUMPY = {"F32": "f4", "BF16": "u2", "F8_E4M3": "u1", "U8": "u1", "I32": "i4", "I64": "i8", "F16": "f2", "I8": "i1",
         "F8_E8M0": "u1"}
_numbers = itertools.count()


def masters(dtype: str) -> Tensors:
    rng = np.random.default_rng(1)
    shapes = {"l.q_proj": (130, 256), "l.k_proj": (3, 256), "l.v_proj": (9, 256), "l.gate_proj": (4, 128), "l.up_proj": (4, 128),
              "l.down_proj": (40, 384), "l.gate": (4, 128), "embed_tokens": (7, 33), "norm": (37,), "l.conv": (2, 3, 4)}
    w = {name: F(rng.standard_t(4, shape) * 0.01 * (i + 1)) for i, (name, shape) in enumerate(shapes.items())}
    w["l.down_proj"] *= F(2.0 ** -np.arange(40))[:, None]
    w["l.down_proj"][1], w["l.down_proj"][:, 128:256], w["l.v_proj"][0, :9] = 0, 0, -0.0
    for name, numbers, peak in ("e4m3", E4M3, 448), ("e2m1", E2M1, 6), ("int4", np.arange(9), 7.5):
        ties = np.resize(F(numbers[1:] + numbers[:-1]) / 2, 384)
        w[name] = np.array([ties, -ties, np.nextafter(ties, F(0)), np.nextafter(ties, F(peak))])
        w[name][:, ::16] = peak
    return {**{f"{name}.weight": bf16(x) if dtype == "BF16" else Tensor("F32", x) for name, x in w.items()},
            "l.gate.e_score_correction_bias": Tensor("F32", F(rng.random(4))), "steps": Tensor("I64", np.arange(3))}


def stepped(tensors: Tensors, seed: int, size: float = 0.04) -> Tensors:
    """So far that some scales still fit and others do not."""
    rng, out = np.random.default_rng(seed), dict(tensors)
    for name, t in tensors.items():
        if name.endswith(".weight"):
            x = floats(t) * (1 + F(size) * rng.standard_normal(t.array.shape, F))
            out[name] = bf16(x) if t.dtype == "BF16" else Tensor("F32", x)
    return out


def save(work: Path, tensors: Tensors, shards: int = 1, config: str = "{}") -> Path:
    folder, index = work / f"m{next(_numbers)}", {}
    folder.mkdir()
    for shard in range(shards):
        header, data = {}, bytearray()
        for name, (dtype, array) in list(tensors.items())[shard::shards]:
            header[name] = {"dtype": dtype, "shape": array.shape, "data_offsets": [len(data), len(data) + array.nbytes]}
            data += array.tobytes()
            index[name] = f"{shard}.safetensors"
        text = json.dumps(header).encode()
        (folder / f"{shard}.safetensors").write_bytes(len(text).to_bytes(8, "little") + text + data)
    (folder / "model.safetensors.index.json").write_text(json.dumps({"weight_map": index}))
    (folder / "config.json").write_text(config)
    return folder


def load(path: Path) -> Tensors:
    out: Tensors = {}
    for file in path.glob("*.safetensors") if path.is_dir() else [path]:
        raw = file.read_bytes()
        start = 8 + int.from_bytes(raw[:8], "little")
        for name, t in json.loads(raw[8:start]).items():
            if name != "__metadata__":
                bits = memoryview(raw)[start:][slice(*t["data_offsets"])]
                out[name] = Tensor(t["dtype"], np.frombuffer(bits, NUMPY[t["dtype"]]).reshape(t["shape"]))
    return out


def godwit(*arguments: str | Path, code: int = 0) -> str:
    done = subprocess.run([BUILD / "tools/godwit", *arguments], capture_output=True, text=True)
    assert done.returncode == code, done
    return done.stderr if code else done.stdout


def project(source: Path, to: str, *options: str | Path) -> Path:
    out = source.with_name(f"p{next(_numbers)}")
    godwit("project", source, "-o", out, "--to", to, *options)
    return out


def same(got: Tensors, want: Tensors, what: object) -> None:
    assert got.keys() == want.keys(), (what, got.keys() ^ want.keys())
    for name, (dtype, array) in want.items():
        assert (got[name].dtype, got[name].array.shape) == (dtype, array.shape), (what, name, got[name], want[name])
        assert got[name].array.tobytes() == array.tobytes(), (what, name, np.argwhere(got[name].array != array)[:5])
