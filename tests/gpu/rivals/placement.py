"""Gives each stored tensor of a checkpoint a place in an engine's device memory, and fills these places.

The routed experts' values go into the engine's own parameters in the checkpoint's layout, whatever order the engine's kernels expect.
Everything else goes into one separate copy. The engine then computes at its usual speed, but not the model's answers. In return,
the rivals need neither a map of the engine's layouts nor a second copy of the experts.
"""

import json
import os
import re
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from shares import Stored

from .common import THREADS, on_device, pinned, wait_for
from .tiles import round_up

EXPERT_WEIGHT = re.compile(r"layers\.(\d+)\..*experts\.(\d+)\.(gate|up|down)_proj\.weight$")
EXPERTS_PARAMETER = re.compile(r"layers\.(\d+)\..*\.(w13|w2)_weight$")
READ_BYTES = 1 << 25

Places = dict[str, torch.Tensor]
"""The bytes of each stored tensor, by its name."""


def bytes_of(parameter: torch.Tensor) -> torch.Tensor | None:
    """Returns the parameter's memory in the order of its addresses, unless it has gaps."""
    ordered = parameter.data.permute(sorted(range(parameter.dim()), key=parameter.stride, reverse=True))
    return ordered.view(-1).view(torch.uint8) if ordered.is_contiguous() else None


def places_in_engine(stored: list[Stored], parameters: Iterable[tuple[str, torch.Tensor]]) -> Places:
    """Places the experts of each layer whose parameter is large enough. It is larger if the engine has padded it."""
    wanted: dict[tuple[str, str], list[tuple[int, str, Stored]]] = {}
    for tensor in stored:
        if match := EXPERT_WEIGHT.search(tensor.name):
            wanted.setdefault((match[1], "w2" if match[3] == "down" else "w13"), []).append((int(match[2]), match[3], tensor))
    places: Places = {}
    for name, parameter in parameters:
        if (match := EXPERTS_PARAMETER.search(name)) and (memory := bytes_of(parameter)) is not None:
            tensors = [tensor for _, _, tensor in sorted(wanted.pop((match[1], match[2]), []))]
            sizes = [tensor.nbytes for tensor in tensors]
            if tensors and sum(sizes) <= len(memory):
                places.update(zip((tensor.name for tensor in tensors), memory[:sum(sizes)].split(sizes), strict=True))
    return places


def places_in_copy(stored: list[Stored], device: torch.device) -> Places:
    sizes = [round_up(tensor.nbytes) for tensor in stored]
    parts = on_device(sum(sizes), device).split(sizes)
    return {tensor.name: part[:tensor.nbytes] for tensor, part in zip(stored, parts, strict=True)}


def tensors_in(checkpoint: Path) -> Iterator[tuple[str, tuple[Path, int, int]]]:
    """Yields each tensor's name with its file, its offset there and its length."""
    for path in sorted(checkpoint.glob("*.safetensors")):
        with path.open("rb") as file:
            header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
            header.pop("__metadata__", None)
            for name, entry in header.items():
                start, end = entry["data_offsets"]
                yield name, (path, file.tell() + start, end - start)


def fill(places: Places, checkpoint: Path, device: torch.device) -> None:
    """Copies each tensor from the checkpoint's files to its place, in several threads."""
    found, reads = dict(tensors_in(checkpoint)), []
    for name, place in places.items():
        if name not in found or found[name][2] != len(place):
            raise ValueError(f"the checkpoint {checkpoint} has no tensor {name} of {len(place)} bytes; check its format and shapes")
        path, offset, nbytes = found[name]
        reads += [(path, offset + start, place[start:start + READ_BYTES]) for start in range(0, nbytes, READ_BYTES)]
    reads.sort(key=lambda read: read[:2])
    files = {path: os.open(path, os.O_RDONLY) for path in {path for path, _, _ in reads}}

    @torch.inference_mode()  # The engine may have made its parameters in this mode, which is per thread.
    def copy(thread: int) -> None:
        buffer = pinned(READ_BYTES, device)
        for path, offset, place in reads[thread::THREADS]:
            part = buffer[:len(place)]
            if os.preadv(files[path], [part.numpy()], offset) != len(part):
                raise ValueError(f"{path} is shorter than its header says")
            place.copy_(part)

    try:
        wait_for(device)
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(copy, range(THREADS)))
        wait_for(device)
    finally:
        for file in files.values():
            os.close(file)
