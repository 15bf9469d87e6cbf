"""The benchmark's trainer. Its ranks take turns on one GPU, so each rank's masters are computed again whenever its turn comes."""

from __future__ import annotations

import json
import math
import shutil
from pathlib import Path

import models
import psutil
import torch
import zoo
from safetensors.torch import save_file
from shares import Share, deal
from stage import Stage, finish

RANK_ELEMENTS = 30.53e9 / 8
"""A rank has an eighth of Qwen3-30B-A3B's weights, however large the model is."""
STEP = 1.2e-7
"""The standard deviation of a master's step. It changes about 0.5 % of the weights in bf16."""
BYTES_PER_ELEMENT = {"bf16": 2, "fp8-block128": 1, "nvfp4": 9 / 16}
DTYPES = {"BF16": torch.bfloat16, "F32": torch.float32, "F8_E4M3": torch.float8_e4m3fn, "U8": torch.uint8}
GPU_RESERVE_BYTES, HOST_RESERVE_BYTES, CHUNK = 48e9, 32e9, 1 << 27
"""Beside the model, the GPU has a rank's masters and buffers and the KV cache, and the host has the engine and the rivals' buffers."""


def room_bytes(stage: Stage, device: torch.device) -> float:
    """The GPU and the host's memory each have the model and the ranks' old bits, and the disk has it and an anchor."""
    if stage.options.model_gb or stage.options.rehearse:
        return 1e9 * (stage.options.model_gb or math.inf)
    return min((torch.cuda.mem_get_info(device)[0] - GPU_RESERVE_BYTES) / 2,
               (psutil.virtual_memory().available - HOST_RESERVE_BYTES) / 2,
               shutil.disk_usage(stage.directory).free / 2.3)


def with_layers_that_fit(config: models.Config, form: str, room: float) -> models.Config:
    sizes = {name: math.prod(shape) for name, shape in zoo.checkpoint_shapes(config | {"num_hidden_layers": 1}).items()}
    layer = sum(size for name, size in sizes.items() if ".layers." in name)
    layers = (room - 2 * (sum(sizes.values()) - layer)) / (layer * BYTES_PER_ELEMENT[form])
    return config | {"num_hidden_layers": max(1, int(min(layers, config["num_hidden_layers"])))}


class Trainer:
    def __init__(self, stage: Stage, device: torch.device, model: str, form: str) -> None:
        self._stage, self._model, self.device, self.form = stage, model, device, form
        self.config = with_layers_that_fit(models.config_of(model, bool(stage.options.rehearse)), form, room_bytes(stage, device))
        self.shapes = zoo.checkpoint_shapes(self.config)
        self.elements = sum(map(math.prod, self.shapes.values()))
        self.shares = [Share(part, form, device) for part in deal(self.shapes, max(2, round(self.elements / RANK_ELEMENTS)))]
        self._masters = torch.empty(max(share.elements for share in self.shares), device=device)

    def masters(self, rank: int, step: int) -> torch.Tensor:
        """Each master moves at a constant speed of its own. The result is valid until the next call."""
        flat, generator = self._masters[:self.shares[rank].elements], torch.Generator(self.device).manual_seed(rank)
        for chunk in flat.split(CHUNK):
            chunk.normal_(0, models.SPREAD, generator=generator)
            chunk.add_(torch.empty_like(chunk).normal_(0, STEP, generator=generator), alpha=step)
        for name, tensor in self.shares[rank].masters(flat).items():
            if models.is_gain(name, self.config):
                tensor.add_(1)
        return flat

    def served_bytes(self, rank: int, step: int) -> torch.Tensor:
        flat = torch.zeros(self.shares[rank].nbytes, dtype=torch.uint8, device=self.device)
        self.shares[rank].convert(self.masters(rank, step), flat)
        return flat

    def _quantised_config(self) -> models.Config:
        """`godwit project` writes it for a tiny model with the same layers."""
        if self.form == "bf16":
            return self.config
        config = models.config_of(self._model, tiny=True) | {"num_hidden_layers": self.config["num_hidden_layers"]}
        tiny = models.write(self._stage.directory / "tiny", config, models.masters(config, self.device))
        self._stage.godwit("project", tiny, "-o", projected := tiny.with_name("tiny-projected"), "--to", self.form)
        return self.config | {"quantization_config": json.loads((projected / "config.json").read_text())["quantization_config"]}

    def save(self, directory: Path) -> list[float]:
        """Each rank writes its share of version 0 to a file, as it would for a reload. Returns their seconds."""
        models.write_start_files(directory, self._quantised_config())
        on_host = torch.empty(max(share.nbytes for share in self.shares), dtype=torch.uint8, pin_memory=self.device.type == "cuda")
        seconds, files = [], {}
        for rank, share in enumerate(self.shares):
            flat, file = self.served_bytes(rank, 0), f"model-{rank + 1:05}-of-{len(self.shares):05}.safetensors"
            began = finish(self.device)
            data = on_host[:share.nbytes].copy_(flat).numpy()
            # Each tensor gets a storage of its own, because safetensors refuses views of one.
            save_file({t.name: torch.from_numpy(data[t.offset:t.offset + t.nbytes]).view(DTYPES[t.dtype]).view(t.shape)
                       for t in share.stored}, directory / file, metadata={"format": "pt"})
            seconds.append(finish(self.device) - began)
            files |= {t.name: file for t in share.stored}
            del flat
        (directory / "model.safetensors.index.json").write_text(json.dumps({"metadata": {}, "weight_map": files}))
        return seconds
