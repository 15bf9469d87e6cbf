"""One step of the benchmark by each method. All have the same weights, the same changes and the same requests.

On one GPU, a trainer and an engine would take time from each other. The engine is therefore idle while the ranks take their turns,
and is generating from before the last rank hands its share over. Ranks on their own GPUs would all work at once, so a step counts
the slowest rank's time, and then the time from that hand-over until the version serves.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import godwit
import psutil
import shares
import torch
from fleet import Mesh, Vllm
from generating import Generating
from memory import Peaks, TorchPeak, host_bytes, others_gpu_bytes
from stage import Stage, finish
from trainer import Trainer

Figures = dict[str, float]
IDLE_S = 0.1


class Served:
    """An engine, with the processes that count as its host's. `port` takes its requests."""

    def __init__(self, stage: Stage, device: torch.device, engine: Vllm, port: int, beside: list[psutil.Process]) -> None:
        self.engine, self._device, self._load = engine, device, Generating(stage, port)
        self._processes = engine.processes() + beside
        self._load.start()  # The first requests compile kernels and take memory.
        self._load.stop()
        self._gpu_bytes_at_rest = others_gpu_bytes(device)

    def measure(self, update: Callable[[], object]) -> Figures:
        with Peaks(self._processes, self._device) as peaks:
            self._load.start()
            began = time.monotonic()
            update()
            update_s = time.monotonic() - began
            cost = self._load.stop()
        return cost._asdict() | {"update_s": update_s, "engine_host_bytes": peaks.host,
                                 "engine_gpu_bytes": max(0, peaks.gpu - self._gpu_bytes_at_rest)}


class WithGodwit:
    """Rank 0 publishes with `background=True`, and the others without."""

    def __init__(self, trainer: Trainer, mesh: Mesh, checkpoint: Path) -> None:
        self._trainer, self._mesh, self._host_bytes_before = trainer, mesh, host_bytes([psutil.Process()])
        self._publishers = [godwit.Publisher("bench", checkpoint=checkpoint, daemon="trainer", rank=rank, ranks=len(trainer.shares),
                                             job="bench", progress=False) for rank in range(len(trainer.shares))]

    def step(self, number: int, served: Served) -> Figures:
        device, seconds, gpu_bytes = self._trainer.device, [], 0
        for rank, publisher in enumerate(self._publishers):
            masters = self._trainer.shares[rank].masters(self._trainer.masters(rank, number))
            began, block = finish(device), publisher.version(number, wait=False, background=not rank)
            with TorchPeak(device) as peak:
                block.__enter__().put_all(masters)
            if publisher is not self._publishers[-1]:
                block.__exit__(None, None, None)
            seconds.append(finish(device) - began)
            gpu_bytes = max(gpu_bytes, peak.bytes)
            while not rank and psutil.Process().cpu_percent(IDLE_S) > 50:  # Its encoding would take the next rank's processors.
                pass
        ending_s = 0.0

        def hand_over() -> None:
            nonlocal ending_s
            began = time.monotonic()
            block.__exit__(None, None, None)
            ending_s = time.monotonic() - began
            publisher.wait()
            self._mesh.wait_until_served(number)

        figures = served.measure(hand_over)
        published = [publisher.wait() for publisher in self._publishers][0]
        slowest_s = max([*seconds[1:-1], seconds[-1] + ending_s])
        on_host = host_bytes([psutil.Process(), *self._mesh.daemon("trainer")]) - self._host_bytes_before
        return figures | {
            "blocked_s": slowest_s, "blocked_in_background_s": seconds[0], "served_s": slowest_s + figures["update_s"] - ending_s,
            "pause_s": self._mesh.engine_status()["last_pause_ms"] / 1e3, "patch_bytes": published.patch_bytes,
            "share_changed": published.changed / published.elements, "rank_gpu_bytes": gpu_bytes,
            "rank_host_bytes": on_host / len(self._publishers)}

    def close(self) -> None:
        for publisher in self._publishers:
            publisher.close()


def reload(served: Served, saving_s: list[float]) -> Figures:
    """vLLM reads the ranks' files from the page cache. The fastest rank counts, as later ones wait for the disk."""
    figures = served.measure(lambda: served.engine.call("reload_weights"))
    return figures | {"blocked_s": min(saving_s), "served_s": min(saving_s) + figures["update_s"], "pause_s": figures["update_s"]}


def attach_rivals(stage: Stage, trainer: Trainer, engine: Vllm, checkpoint: Path) -> None:
    (shapes := stage.directory / "shapes.json").write_text(json.dumps(trainer.shapes))
    stage.report.note(rivals_places=engine.call("rivals_attach", checkpoint, shapes, trainer.form, len(trainer.shares)))


class WithRival:
    """The patches' way from the ranks to the engine's host takes no time."""

    def __init__(self, stage: Stage, trainer: Trainer, module: ModuleType, engine: Vllm) -> None:
        self._trainer, self._directory, self._name = trainer, stage.directory, module.__name__.rpartition(".")[2]
        with TorchPeak(trainer.device) as self._buffers:
            self._sender = module.Sender(trainer.shares)
        engine.call("rivals_use", self._name)

    def step(self, number: int, served: Served) -> Figures:
        paths, seconds, gpu_bytes, committed = [], [], 0, dict[str, Any]()
        for rank in range(len(self._trainer.shares)):
            self._sender.rewind(rank, self._trainer.served_bytes(rank, number - 1))
            masters = self._trainer.masters(rank, number)
            with TorchPeak(self._trainer.device) as peak:
                sent = self._sender.send(rank, masters)
            paths.append(self._directory / f"{self._name}-{number}-{rank}")
            paths[-1].write_bytes(sent.patch)
            seconds.append(sent.blocked_s)
            gpu_bytes = max(gpu_bytes, peak.bytes)

        def update() -> None:
            served.engine.call("rivals_prepare", self._name, json.dumps(list(map(str, paths))))
            while not (ready := Path(f"{paths[0]}.ready")).exists():
                time.sleep(0.001)
            assert not ready.read_text(), ready.read_text()
            committed.update(served.engine.call("rivals_commit", self._name))

        figures = served.measure(update)
        return figures | {
            "blocked_s": max(seconds), "served_s": max(seconds) + figures["update_s"], "pause_s": committed["seconds"],
            "patch_bytes": sum(path.stat().st_size for path in paths), "engine_gpu_bytes": committed["device_bytes"],
            "rank_gpu_bytes": self._buffers.bytes + gpu_bytes, "rank_host_bytes": self._sender.host_bytes}

    def check(self, number: int, engine: Vllm) -> None:
        wanted = [shares.digest(self._trainer.served_bytes(rank, number)) for rank in range(len(self._trainer.shares))]
        assert engine.call("rivals_digests") == wanted, f"{self._name} has left other bits in the engine than the trainer's"
