#!/usr/bin/env python3
"""Measures how long an update stops vLLM and SGLang with a MoE model of about 1 GB, beside each engine's own reload from disk.

The engine is idle, and 0.25 % of the elements change. A pause is the larger of the daemon's and the plugin's figure. Pauses and
reloads are medians of five, and a reload reads from the page cache. Stock vLLM uses torch's linear kernel, as it does under
Godwit. Each return to the first version must give the log probabilities of a fresh load. `make bench-engines` runs this.
"""

from __future__ import annotations

import argparse
import json
import re
import secrets
import statistics
import tempfile
import time
from importlib.metadata import version
from pathlib import Path

import torch
import zoo
from engines import ENGINES, Engine, Json, Setup
from safetensors.torch import save_file
from served import end_on_signals, island, until
from test_zoo import route_of, wait_until_settled

UPDATES, CHANGED_SHARE, OPAQUE_SHARE = 5, 0.0025, 0.01
CONFIG = zoo.QWEN3_MOE | {"hidden_size": 1024, "num_hidden_layers": 10, "num_attention_heads": 8, "num_experts": 32,
                          "moe_intermediate_size": 512}
OPAQUE = [f"model.layers.{layer}.self_attn.o_proj.weight" for layer in range(0, 10, 2)]
"""The mixed model stores these in fp32. The engines round them to bf16, so they cannot be patched in place."""


def write_checkpoint(directory: Path, config: Json, tensors: zoo.Tensors) -> Path:
    directory.mkdir()
    (directory / "config.json").write_text(json.dumps(config))
    save_file(tensors, str(directory / "model.safetensors"), metadata={"format": "pt"})
    zoo.write_tokenizer(directory)
    return directory


def write_versions(work: Path) -> dict[str, list[Path]]:
    """Writes two versions for each figure. The updates go back and forth between them."""
    tensors, rng = zoo.first_version(CONFIG), torch.Generator().manual_seed(0)
    versions: dict[str, list[Path]] = {"in_place": [], "mixed": []}
    for number in range(2):
        for tensor in tensors.values() if number else ():
            places = torch.randint(tensor.numel(), (round(tensor.numel() * CHANGED_SHARE),), generator=rng)
            tensor.view(torch.int16).view(-1)[places] ^= 1
        # Every fp32 element changes in each update, as it does in training. The noise is too small to alter the rounded value.
        wide = {name: tensors[name].float() for name in OPAQUE}
        for tensor in wide.values():
            tensor.view(torch.int32).add_(2 * torch.randint(1 << 10, tensor.shape, generator=rng, dtype=torch.int32) + number)
        versions["in_place"].append(write_checkpoint(work / f"in_place-{number}", CONFIG, tensors))
        versions["mixed"].append(write_checkpoint(work / f"mixed-{number}", CONFIG, tensors | wide))
    return versions


def measure_reloads(kind: type[Engine], checkpoints: list[Path]) -> tuple[float, list[Json]]:
    """Returns the median milliseconds of a stock server's reload, and the server's answers before its first reload."""
    times, key = [], secrets.token_hex()
    setup = Setup(arguments=("--admin-api-key", key) if kind.name == "sglang" else ())
    # vLLM's default way to reload fails on a CPU, whose kernels replace the parameters of linear layers.
    with kind(checkpoints[0], setup, env={"VLLM_SERVER_DEV_MODE": "1", "VLLM_RELOAD_MODE": "layerwise"}) as server:
        answers = [server.generate()]
        for number in range(1, UPDATES + 1):
            path = checkpoints[number % 2]
            with (path / "model.safetensors").open("rb") as file:  # This brings the file into the page cache.
                while file.read(1 << 24):
                    pass
            started = time.monotonic()
            if kind.name == "vllm":
                server.ask("/collective_rpc", method="reload_weights", kwargs={"weights_path": str(path)})
            else:
                assert server.ask("/update_weights_from_disk", {"Authorization": f"Bearer {key}"}, model_path=str(path))["success"]
            times.append((time.monotonic() - started) * 1e3)
            if kind.name == "vllm":
                server.ask("/reset_prefix_cache", unused=True)  # The body only makes it a POST request.
            answers.append(server.generate())
    assert answers[0] != answers[1], "the reload has not changed what the engine computes"
    if answers[0] != answers[2]:  # That is the stock engine's fault, and the time is still that of its reload.
        print(f"note: after its own reload, stock {kind.title} does not compute what a fresh load does", flush=True)
    return statistics.median(times), answers[0]


def logged_stop(server: Engine, number: int) -> float:
    """Returns the milliseconds for which the adapter says that it stopped the engine for that version."""
    def lines() -> list[str]:
        return re.findall(rf"godwit: version {number}, stopped for ([\d.]+) ms", Path(server.log.name).read_text(errors="replace"))

    until(f"the adapter's log line for version {number}", lines, 30)
    return sum(map(float, lines()))


def measure_pauses(kind: type[Engine], checkpoints: list[Path], fresh: list[Json]) -> tuple[list[tuple[float, float]], Json]:
    """Returns the daemon's and the adapter's milliseconds for each update, and the daemon's last status."""
    pauses = []
    with island(checkpoints[0]) as (fleet, current, socket), kind(current, godwit={"socket": str(socket)}) as server:
        for number in range(UPDATES + 1):
            if number:
                fleet.publish(checkpoints[number % 2])
                stopped = logged_stop(server, number)  # Polling the daemon's status would take processor time from the pause.
            status = wait_until_settled(fleet.islands[0], server, number)
            if number:
                pauses.append((status["health"][0]["last_pause_ms"], stopped))
            assert (server.generate() == fresh) == (number % 2 == 0), f"version {number} gives the wrong log probabilities"
    return pauses, status


def measure_engine(kind: type[Engine], versions: dict[str, list[Path]]) -> None:
    reload, fresh = measure_reloads(kind, versions["in_place"])
    for figure, checkpoints in versions.items():
        pauses, status = measure_pauses(kind, checkpoints, fresh)
        assert route_of(status) == figure.replace("_", " "), f"the updates took another route: {status['engines']}"
        by_loader = status["engine"]["bytes_by_loader"]
        size = by_loader + status["engine"]["bytes_in_place"]
        assert figure == "in_place" or abs(by_loader / size / OPAQUE_SHARE - 1) < 0.1, f"{by_loader} of {size} bytes are opaque"
        pause = statistics.median(map(max, pauses))
        daemon, adapter = map(statistics.median, zip(*pauses))
        print(f"RESULT engine.moe.{kind.name}.{figure} {pause:.1f} ms reload={reload:.1f} ratio={pause / reload:.3f} "
              f"daemon={daemon:.1f} adapter={adapter:.1f} opaque_pct={100 * by_loader / size:.2f} "
              f"model_mb={size / 1e6:.0f} updates={UPDATES} {kind.name}={version(kind.name)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=list(ENGINES), help="measure only this engine")
    parser.add_argument("--in-place", action="store_true", help="leave out the mixed model")
    options = parser.parse_args()
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-bench-") as work:
        versions = write_versions(Path(work))
        if options.in_place:
            del versions["mixed"]
        for name, kind in ENGINES.items():
            if options.engine in (None, name):
                measure_engine(kind, versions)


if __name__ == "__main__":
    main()
