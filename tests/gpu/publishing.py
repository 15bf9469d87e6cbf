"""The stage `publishing`: each way of publishing from a GPU, with small and large tensors, and with sparse and dense steps.

It needs no engine. The ceiling is one read of the masters. After each row, the same masters are published again from host memory,
and the daemon must answer that it already has exactly those bits.
"""

from __future__ import annotations

import math
import shutil
import statistics
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

from stage import Stage, finish

ELEMENTS, REHEARSAL_ELEMENTS, WARM_STEPS, STEPS = 1 << 29, 1 << 17, 3, 2
SHAPES = {"small": (128, 1024), "experts": (768, 2048), "large": (16384, 4096)}
REHEARSAL_SHAPES = {"small": (16, 1024), "experts": (128, 256), "large": (256, 512)}
STEP_SIZES = {"0.1 %": 2e-8, "0.5 %": 1.2e-7, "3 %": 1e-6, "25 %": 2e-5}
"""The standard deviations of a master's step that change about so many weights in bf16."""
COARSENESS = {"bf16": 1, "fp8-block128": 16, "mxfp8": 16, "nvfp4": 80}
"""A step must be so much larger to change as many weights in another format."""
USUAL = "put_all", "experts", "0.5 %"
Tensors = dict[str, Any]


def put_each(version: Any, tensors: Tensors) -> None:
    for name, tensor in tensors.items():
        version.put(name, tensor)


def put_as_hooks_do(version: Any, tensors: Tensors) -> None:
    from godwit_trainers.shares import Replicas, put_share

    put_share(version, tensors.items(), Replicas(0, 1), lasting=True)


def put_without_cache(version: Any, tensors: Tensors) -> None:
    with mock.patch("godwit._gpu.FREE_SHARE", 1), mock.patch.object(version._publisher._gpu, "_cache_bytes", 0):
        version.put_all(tensors)


def put_without_kernels(version: Any, tensors: Tensors) -> None:
    with mock.patch.object(version._publisher._gpu, "takes", return_value=False):
        put_each(version, tensors)


WAYS: dict[str, Callable[[Any, Tensors], None]] = {
    "put_all": lambda version, tensors: version.put_all(tensors), "put": put_each, "the hook for FSDP": put_as_hooks_do,
    "put_all without room on the GPU": put_without_cache, "comparing on the host": put_without_kernels}


def rows_of(form: str, shape: str) -> list[tuple[str, str]]:
    if shape != USUAL[1]:
        return [(way, USUAL[2]) for way in ("put_all", "put")]
    return [(way, USUAL[2]) for way in WAYS] + [(USUAL[0], size) for size in STEP_SIZES if size != USUAL[2] and form != "mxfp8"]


class Run:
    """A model of equal matrices, and its publisher."""

    def __init__(self, stage: Stage, device: Any, form: str, shape: str) -> None:
        import godwit
        import models
        import torch
        from safetensors.torch import save_file

        size = (REHEARSAL_SHAPES if stage.options.rehearse else SHAPES)[shape]
        count = (REHEARSAL_ELEMENTS if stage.options.rehearse else ELEMENTS) // math.prod(size)
        self._device, self._form = device, form
        self._flat = torch.empty(count, *size, device=device).normal_(0, models.SPREAD)
        self._tensors = {f"model.layers.{i}.mlp.down_proj.weight": tensor for i, tensor in enumerate(self._flat)}
        self.directory = stage.directory / f"{form}-{shape}"
        (masters := self.directory / "masters").mkdir(parents=True)
        (masters / "config.json").write_text("{}")
        save_file({name: tensor.cpu() for name, tensor in self._tensors.items()}, masters / "model.safetensors")
        stage.godwit("project", masters, "-o", checkpoint := self.directory / "served", "--to", form)
        self.publisher = godwit.Publisher(self.directory.name, checkpoint=checkpoint, daemon="trainer", progress=False)

    def _step(self, way: str, step_size: str) -> dict[str, float]:
        self._flat.add_(self._flat.new_empty(self._flat.shape).normal_(0, STEP_SIZES[step_size] * COARSENESS[self._form]))
        began = finish(self._device)
        self._flat.amax()
        ceiling_s = finish(self._device) - began
        began = finish(self._device)
        with self.publisher.version(wait=False, background=True) as version:
            WAYS[way](version, self._tensors)
        blocked_s = finish(self._device) - began
        published = self.publisher.wait()
        return {"blocked_s": blocked_s, "published_s": time.monotonic() - began, "ceiling_s": ceiling_s,
                "share_changed": published.changed / published.elements}

    def measure(self, way: str, step_size: str) -> dict[str, float]:
        steps = [self._step(way, step_size) for _ in range(WARM_STEPS + STEPS)][WARM_STEPS:]
        on_host = dict(zip(self._tensors, self._flat.cpu().clone(), strict=True))
        assert self.publisher.publish(on_host, self.publisher.newest).already, f"{way} gives other bits than the host"
        return {name: statistics.mean(step[name] for step in steps) for name in steps[0]}


def table(rows: list[dict[str, Any]]) -> str:
    lines = ["| Format | Tensors | Way | Changed | Blocked | Over one read of the masters | Until published |",
             "| --- | --- | --- | ---: | ---: | ---: | ---: |"]
    return "\n".join(lines + [
        f"| {r['format']} | {r['shape']} | {r['way']} | {100 * r['share_changed']:.2f} % | {1e3 * r['blocked_s']:.1f} ms | "
        f"{r['blocked_s'] / r['ceiling_s']:.1f} | {1e3 * r['published_s']:.0f} ms |" for r in rows]) + "\n"


def run(stage: Stage) -> None:
    device = stage.device()
    from fleet import start_trainer

    start_trainer(stage)
    rows = []
    for form, shape in [*((form, USUAL[1]) for form in COARSENESS), *(("bf16", shape) for shape in SHAPES if shape != USUAL[1])]:
        model = Run(stage, device, form, shape)
        for way, step_size in rows_of(form, shape):
            rows.append({"format": form, "shape": shape, "way": way} | model.measure(way, step_size))
            stage.report.say(table(rows).splitlines()[-1], rows=rows)
        model.publisher.close()
        shutil.rmtree(model.directory)
        Path(stage.report.directory, "table.md").write_text(table(rows))
    print(f"\n{table(rows)}")
