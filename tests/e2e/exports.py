"""Folders as training frameworks write them (proto/FOLDERS.md), and the commands that take them."""
import json
import struct
import zlib
from pathlib import Path
from typing import Any, Callable, Dict, Mapping, Optional, Sequence

import numpy as np
import xxhash
import zstandard
from harness import Host, Json, check, run
from harness.publishing import Specs, Weights

INDEX = "model.safetensors.index.json"
EMBED, HEAD, UP, NORM = "model.embed_tokens.weight", "lm_head.weight", "model.layers.0.up.weight", "model.norm.weight"
SPECS: Specs = {EMBED: ("BF16", (64, 32)), HEAD: ("BF16", (64, 32)), UP: ("BF16", (300, 257)), NORM: ("F32", (33,))}
Tensors = Mapping[str, Any]


def write_shard(path: Path, tensors: Tensors, metadata: Optional[Dict[str, str]] = None,
                dtypes: Optional[Dict[str, str]] = None) -> None:
    header: Json = {"__metadata__": metadata or {"format": "pt"}}
    at = 0
    for name, bits in tensors.items():
        header[name] = {"dtype": dtypes[name] if dtypes else {1: "U8", 2: "BF16", 4: "F32"}[bits.itemsize], "shape": bits.shape,
                        "data_offsets": [at, at + bits.nbytes]}
        at += bits.nbytes
    text = json.dumps(header).encode()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(struct.pack("<Q", len(text)) + text + b"".join(bits.tobytes() for bits in tensors.values()))


def tensors_in(directory: Path) -> Dict[str, bytes]:
    """It reads the shards without any code of Godwit."""
    tensors = {}
    for shard in directory.glob("*.safetensors"):
        data = shard.read_bytes()
        start = 8 + struct.unpack_from("<Q", data)[0]
        rows = json.loads(data[8:start])
        rows.pop("__metadata__", None)
        tensors |= {name: data[start + row["data_offsets"][0]:start + row["data_offsets"][1]] for name, row in rows.items()}
    return tensors


def sharded(folder: Path, tensors: Tensors, metadata: Optional[Json] = None, sums: Optional[Dict[str, str]] = None,
            dtypes: Optional[Dict[str, str]] = None) -> Path:
    """Two shards, and the index last."""
    files = {name: f"model-{i % 2:05d}-of-00002.safetensors" for i, name in enumerate(tensors)}
    folder.mkdir(parents=True, exist_ok=True)
    for file in set(files.values()):
        write_shard(folder / file, {name: bits for name, bits in tensors.items() if files[name] == file},
                    {name: text for name, text in (sums or {}).items() if files[name] == file}, dtypes)
    (folder / f"{INDEX}.tmp").write_text(json.dumps({"metadata": metadata or {"total_size": 0}, "weight_map": files}))
    (folder / f"{INDEX}.tmp").rename(folder / INDEX)
    return folder


def delta(top: Path, version: int, old: Tensors, new: Tensors, encoding: str = "xor", checksum: str = "xxh3-128",
          harm: Callable[[bytes], bytes] = bytes) -> Path:
    """harm: what becomes of UP's delta before it is compressed."""
    frames, sums = {}, {}
    for name in new:
        a, b = (np.frombuffer(side[name].tobytes(), "u1") for side in (old, new))
        places, = np.nonzero(a != b)
        if not places.size:
            continue
        raw = (a ^ b).tobytes() if encoding == "xor" else struct.pack(f"<{places.size + 1}I", places.size, *places) + bytes(b[places])
        frames[name] = np.frombuffer(zstandard.compress(harm(raw) if name == UP else raw, 1), "u1")
        sums[name] = f"{zlib.adler32(b):08x}" if checksum == "adler32" else xxhash.xxh3_128_hexdigest(b)
    return sharded(top / f"weight_v{version:06d}", frames, {
        "version": f"{version:06d}", "base_version": f"{version - 1:06d}", "delta_encoding": encoding, "compression_format": "zstd",
        "checksum_format": checksum}, sums)


def copy(weights: Weights) -> Dict[str, Any]:
    return {name: bits.copy() for name, bits in weights.items()}


def without(tensors: Tensors, name: str) -> Dict[str, Any]:
    return {k: v for k, v in tensors.items() if k != name}


def seed(host: Host, *args: object) -> Json:
    return host.json("seed", *map(str, args), ok=(0, 4))


def await_anchor(host: Host) -> None:
    """A run that begins with a bridge gets its anchor in the background."""
    host.fleet.wait("the run has an anchor", 60, lambda: bool(seed(host, "status")["anchors"]))


def await_idle(host: Host) -> None:
    """Ranks hear of a failure before the daemon has cleared their version away. Until then it refuses directories."""
    host.fleet.wait("the failed version is cleared away", 60, lambda: not seed(host, "status")["publishing"])


def ends(host: Host, status: int, words: Sequence[str], *args: object) -> None:
    """`godwit ARGS` has that exit status, and says all these words."""
    done = run([host.fleet.tools.godwit, *map(str, args), "--run", str(host.sockets)], 120)
    said = done.stdout + done.stderr
    check(done.returncode == status and all(w in said for w in words), f"{args}: not {status} and {words}, but {done.returncode}: {said}")
