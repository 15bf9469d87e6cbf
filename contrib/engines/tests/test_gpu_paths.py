#!/usr/bin/env python3
"""Runs the code by which vLLM and SGLang load a model onto a Hopper or a Blackwell GPU, on a CPU, and updates the result.

The engines choose their backends and rearrange the weights themselves; mock_gpu supplies the device and a few kernels. Each case
attaches to a real daemon and follows two versions. At each version, every reachable tensor must equal that of a stock engine that
has just loaded it, none may have moved, and the process may hold no more weights than the stock engine and Godwit's host copies.
What a step costs must be what the table in contrib/docs/engines.md says.
No forward pass is run. `make check-gpu-paths` runs it. With --real, the models have real shapes (real_shapes.py), and the table
is scaled to the whole of each.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any

import gpu_cases
import real_shapes
import releases
import step_costs
import torch
import zoo
from engines import ENGINES, Json, differences
from mock_gpu import device, libraries, operators
from probe import walk
from safetensors.torch import load_file
from served import BUILD, OFFLINE, PATHS, end_on_signals, island, restart_with_torch_of, until
from torch._subclasses.fake_tensor import is_fake

sys.path[:0] = map(str, PATHS)
CASES, REAL_CASES = gpu_cases.CASES | releases.CASES, gpu_cases.REAL_CASES | releases.REAL_CASES
PROMISED = step_costs.promised()
MAY_BE_IGNORED = re.compile(rf"^model\.(language_model\.)?layers\.{zoo.LAYERS}\.|^mtp\.|"
                            r"kv_a_proj_with_mqa\.(input_scale|weight_scale_2)$")
"""The layers for speculative decoding, and scales that SGLang takes from the other half of a fused layer."""
MUST_BE_FAST = re.compile(r"\.(gate|up|down|o|kv_b)_proj(\.weight_scale|\.weight_packed|_blocks|_bias)")
TABLE = re.compile(r"\.engram\.embed")
"""DeepSeek-V4.1's frozen tables, which vLLM keeps in host memory."""
SMALL_BYTES = 1 << 16
"""Godwit keeps the first contents of storages up to this size, so they are not counted as weights."""


def forked(log: Path, function: Callable[..., Any], *arguments: Any) -> Any:
    """Calls the function in a child, because an engine loads one model in a process. Later children inherit its imports."""
    reader, writer = os.pipe()
    gc.freeze()
    if (pid := os.fork()) == 0:
        try:
            for stream in (1, 2):
                os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND), stream)
            with tempfile.TemporaryDirectory(prefix="gw-gpu-") as scratch:
                answer = {"value": function(Path(scratch), *arguments)}
        except BaseException as error:  # noqa: BLE001 (The parent raises it.)
            traceback.print_exc()
            answer = {"error": f"{type(error).__name__}: {error}"}
        with os.fdopen(writer, "w") as pipe:
            json.dump(answer | {"modules": [name for name in sys.modules if not name.startswith("godwit")]}, pipe)
        sys.stdout.flush()
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        text = pipe.read()
    assert os.waitpid(pid, 0)[1] == 0, "the engine's process crashed"
    answer = json.loads(text)
    assert "error" not in answer, answer["error"]
    for name in answer["modules"]:
        if name not in sys.modules:
            with suppress(Exception):  # It only saves time, and some modules are made by others.
                importlib.import_module(name)
    return answer["value"]


def observe(model: torch.nn.Module) -> Json:
    gc.collect()
    storages = {storage.data_ptr(): storage.nbytes() for thing in gc.get_objects()
                if issubclass(type(thing), torch.Tensor) and not thing.is_meta
                and not (is_fake(thing) or torch._is_functional_tensor(thing)) for storage in [thing.untyped_storage()]}
    return {"tensors": {f"0 {path}": digest for path, digest in walk.tensors({"model": model}).items()}, "generated": None,
            "bytes": sum(size for size in storages.values() if size > SMALL_BYTES)}


def backends(model: torch.nn.Module) -> list[str]:
    """Names what the engine has chosen, so that a reader can see which code a case has covered."""
    found = set()
    for module in model.modules():
        for method in filter(None, (getattr(module, name, None) for name in ("quant_method", "scheme"))):
            found.add(type(method).__name__)
            for name, value in vars(method).items():
                value = getattr(value, "runner_backend", value)
                if name.endswith(("backend", "runner")) and value is not None:
                    found.add(str(getattr(value, "name", value)))
                elif type(value).__name__.endswith("LinearKernel") or type(value).__name__.endswith("MMKernel"):
                    found.add(type(value).__name__)
    return sorted(found)


def load_fresh(scratch: Path, engine: Any, checkpoint: Path) -> Json:
    model, _ = engine.load(checkpoint, None, scratch)
    return observe(model) | {"backends": backends(model), "stand_ins": sorted(operators.USED)}


def follow_versions(scratch: Path, engine: Any, checkpoints: list[Path], fresh: list[Json]) -> Json:
    from godwit_engines.plan import sorting

    sorting._TABLE_BYTES = SMALL_BYTES
    os.environ["GODWIT_CACHE"] = str(scratch)
    logging.getLogger("godwit").addHandler(logging.StreamHandler())
    logging.getLogger("godwit").setLevel(logging.DEBUG)
    with island(checkpoints[0]) as (fleet, current, socket):
        model, session = engine.load(current.resolve(), {"socket": str(socket)}, scratch)
        assert session and session.models and not session.setup.unsupported, "the adapter has refused the engine"
        ours = session.models[0]
        assert not ours.watched.unlike, ours.watched.unlike
        twins = [twin.layer.number for twin in ours.watched.twins.all] if ours.watched.twins else []
        family = checkpoints[0].parents[1].name
        collects = (session.setup.name, family) == ("sglang", "gpt-oss")  # Its loader sorts all tensors before it uses one.
        assert twins or zoo.LAYERS < 4 or collects or family in real_shapes.MODELS, "every layer was recorded"
        ignored = [name for name, root in ours.watched.roots.items() if not root.storages and not MAY_BE_IGNORED.search(name)]
        assert not ignored, f"the engine ignores {ignored[0]}"
        session.finish(lambda: None)
        assert session.state != "stopped", session.status()["text"]
        assert not ours.watched.refusal and not ours.in_pause, f"the GPU is not patched: {ours.watched.refusal or ours.in_pause}"
        large = [p for name, p in model.named_parameters() if p.numel() > SMALL_BYTES and not TABLE.search(name)]
        assert {parameter.device for parameter in large} == {device.DEVICE}
        assert not any(group.captured for group in ours.groups), "on a GPU, these groups would need a reload"
        by_disk = [item for item in ours.by_disk().items() if not (TABLE.search(item[0]) and item[1] == sorting.TABLE)]
        assert not by_disk, f"{min(by_disk)} needs a reload"
        assert not any(map(TABLE.search, ours.by_loader())) or device.DEVICE.type == "cpu", "a frozen table has a host copy"
        cost = step_costs.cost_of(ours)
        if checkpoints[0].parent.name.startswith(("nvfp4", "fp8", "mxfp4")) and f"{family}/{checkpoints[0].parent.name}" in (
                gpu_cases.CASES | gpu_cases.REAL_CASES):
            slow = [name for group in ours.groups if group not in ours.fast_paths for name in group.names if MUST_BE_FAST.search(name)]
            is_requantised = checkpoints[0].parent.name == "fp8-tensor"  # The engines do that to fused weights with one scale each.
            assert not slow or is_requantised, f"{slow[0]} has no fast path"
        addresses = {name: tensor.data_ptr() for name, tensor in (*model.named_parameters(), *model.named_buffers())}

        def serves(number: int) -> bool:
            status = session.turn(session.wants_stop or session.state == "alone", 0.01)
            assert status["state"] != "stopped", status["text"]
            return (status["state"], status["version"]) == ("serving", number)

        loader_bytes = []
        for number, checkpoint in enumerate(checkpoints):
            if number:
                fleet.publish(checkpoint)
            until(f"version {number}", lambda number=number: serves(number), 300)
            assert not ours.in_pause and not ours.unprepared, f"version {number} ran the loader in the pause"
            slow = [group.names[0] for group in ours.fast_paths if group not in ours.recoded]
            assert not (number and slow), f"version {number} has left the fast path of {slow[0]}"
            loader_bytes.append(session.pause_bytes)
            got = observe(model)
            wrong = differences(got, fresh[number])
            assert not wrong, "\n  ".join([f"version {number} has {len(wrong)} differences:", *wrong[:12]])
            extra = got["bytes"] - fresh[number]["bytes"] - ours.copies.size
            assert extra <= 0, f"at version {number}, {extra} bytes of weights are kept twice"
            moved = [name for name, tensor in (*model.named_parameters(), *model.named_buffers())
                     if addresses.get(name) != tensor.data_ptr()]
            assert not moved, f"version {number} has moved {moved[0]}, which a CUDA graph would not follow"
        status = fleet.islands[0].must_status()["engine"]
        notice = status["notice"] or ""
        assert ("needs a restart" in notice) == bool(ours.by_disk()), notice
        assert "between steps" in notice or not ("‡" in cost or "†" in cost), notice
        session.close()
    return {"cost": cost, "twins": twins, "bytes": {key: status[f"bytes_{key}"] for key in ("in_place", "by_loader")},
            "no_fast_path": [group.names[0] for group in ours.groups if group not in ours.fast_paths],
            "by_loader": sorted(ours.by_loader()), "host_bytes": ours.copies.size, "loader_bytes": loader_bytes[1:]}


def scaled(real: real_shapes.Real, checkpoints: list[Path], result: Json) -> Json:
    """The bytes of the whole model: all, in place, in host memory, changed by a step, and written in that step's pause."""
    first, last = (load_file(checkpoint / "model.safetensors") for checkpoint in (checkpoints[0], checkpoints[-1]))
    by_loader, sums = set(result["by_loader"]), dict.fromkeys(("all", "in_place", "host", "changed", "written"), 0.0)
    copied = sum(first[name].nbytes for name in by_loader)
    for name, old in first.items():
        a, b = (t.reshape(-1).view(torch.uint8).view(-1, old.element_size()) for t in (old, last[name]))
        size, changed = real.factor(name) * old.nbytes, real.factor(name) * int((a != b).any(1).sum()) * old.element_size()
        shares = {"host": size * result["host_bytes"] / copied} if name in by_loader else {"in_place": size, "written": changed}
        for key, value in (shares | {"all": size, "changed": changed}).items():
            sums[key] += value
    experts, others = result["loader_bytes"]
    sums["written"] += experts * real.factor(".layers.0.experts.0") + others * real.layers
    return sums


def platform_title(name: str, gpu: str) -> str:
    return f"{ENGINES[name].title}, {device.GPUS[gpu].title}"


def run_case(name: str, gpu: str, case: str, engine: Any, work: Path) -> Json:
    result: Json = {"engine": name, "release": version(name).partition("+")[0], "gpu": gpu, "case": case}
    log, started = work / f"{name}-{gpu}-{case.replace('/', '-')}.log", time.monotonic()
    log.write_text("")
    try:
        checkpoints = releases.versions(*case.split("/"), work)
        result["outcome"] = "not run"
        fresh = [forked(log, load_fresh, engine, checkpoint) for checkpoint in checkpoints]
        result |= {"outcome": "failed", "backends": fresh[0]["backends"], "stand_ins": fresh[0]["stand_ins"]}
        assert fresh[0]["tensors"] != fresh[1]["tensors"] != fresh[2]["tensors"], "two versions have the same tensors"
        result |= forked(log, follow_versions, engine, checkpoints, fresh)
        if real := real_shapes.MODELS.get(case.partition("/")[0]):
            result["scaled"] = scaled(real, checkpoints, result)
        promised = PROMISED.get((CASES.get(case), platform_title(name, gpu)), "none" if case.endswith("/bf16") else result["cost"])
        assert result["cost"] == promised, f"a step costs {result['cost']!r}, but the manual says {promised!r}"
        result["outcome"] = "ok"
    except AssertionError as error:
        result["error"] = str(error)
    known = gpu_cases.NOT_RUN.get((name, gpu, case))
    if known and known.error in result.get("error", ""):
        result |= {"outcome": "not run", "reason": known.reason}
        del result["error"]
    elif known:
        result["error"] = f"it is listed as not run, with the error {known.error!r}, but: {result.get('error', 'it passes')}"
    lines = [*log.read_text().splitlines()[-40:], f"error: {result['error']}"] if "error" in result else []
    lines += [f"{result['outcome']}: {name} {gpu} {case}: {result.get('reason') or cell(result)} ({time.monotonic() - started:.1f} s)",
              *(f"    {key}: {', '.join(result[key])}" for key in ("backends", "stand_ins", "no_fast_path", "twins")
                if result.get(key))]
    print("".join(f"{line}\n" for line in lines), end="", flush=True)  # in one write, since the platforms run side by side
    return result


def become_platform(name: str, gpu: str, on_host: bool = False) -> Any:
    """Turns this process into one that has that engine and that GPU. It may start the program again."""
    restart_with_torch_of(name)
    engine = importlib.import_module(f"mock_gpu.for_{name}")
    caches = ("VLLM_CACHE_ROOT", "SGLANG_CACHE_DIR", "FLASHINFER_WORKSPACE_BASE", "TRITON_CACHE_DIR", "TORCHINDUCTOR_CACHE_DIR")
    os.environ.update(OFFLINE | engine.ENVIRONMENT | dict.fromkeys(caches, str(BUILD / "engine-cache/gpu-paths")),
                      FLASHINFER_NO_DOWNLOAD="1", TRITON_INTERPRET="1")
    sys.dont_write_bytecode = False  # Compiling the engines takes longer than all the rest of a start.
    torch.set_num_threads(1)
    device.install(device.GPUS[gpu], on_host)
    libraries.install(BUILD / "gpu-libraries")
    engine.install(BUILD / "gpu-libraries")
    return engine


def run_platform(name: str, gpu: str, cases: list[str], work: Path, on_host: bool = False) -> None:
    os.environ.setdefault("TORCHDYNAMO_DISABLE", "1")  # With 0, inductor compiles vLLM's requantisation in every load of fp8.
    engine = become_platform(name, gpu, on_host)
    forked(work / f"{name}-{gpu}.log", engine.check_stand_ins)
    (work / f"{name}-{gpu}.json").write_text(json.dumps([run_case(name, gpu, case, engine, work) for case in cases]))


def cell(result: Json) -> str:
    if "error" in result or result["outcome"] != "ok":
        return "FAILED" if "error" in result else "not run"
    if whole := result.get("scaled"):
        return (f"{100 * whole['in_place'] / whole['all']:.1f} %, {whole['host'] / whole['all']:.3f}, "
                f"{whole['written'] / 1e6:,.0f} MB ({whole['written'] / whole['changed']:.1f})")
    return str(result["cost"])


def table(results: list[Json]) -> str:
    titles = CASES | REAL_CASES
    cells = {(titles[r["case"]], platform_title(r["engine"], r["gpu"])): cell(r) for r in results}
    rows, columns = (list(dict.fromkeys(keys)) for keys in zip(*cells))
    lines = [["Model and format", *columns], ["---"] * (len(columns) + 1),
             *([row, *(cells[row, column] for column in columns)] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help="FAMILY/FORMAT, a family or a format (default: all)")
    parser.add_argument("--engine", choices=list(ENGINES), help="run only this engine")
    parser.add_argument("--gpu", choices=list(device.GPUS), help="mock only this GPU")
    parser.add_argument("--real", action="store_true", help="use the models of real shapes")
    parser.add_argument("--on-host", action="store_true", help="keep the weights in host memory, which is faster")
    parser.add_argument("--work", type=Path, help="keep the checkpoints, logs and results in this directory")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    known = REAL_CASES if options.real else CASES
    if unknown := set(options.cases) - {word for case in known for word in (case, *case.split("/"))}:
        parser.error(f"no such case: {', '.join(sorted(unknown))}")
    cases = [case for case in known if not options.cases or {case, *case.split("/")} & set(options.cases)]
    end_on_signals()
    if options.child:
        run_platform(options.engine, options.gpu, cases, options.work, options.on_host)
        return 0
    with tempfile.TemporaryDirectory(prefix="gw-gpu-") as temporary:
        work = options.work or Path(temporary)
        work.mkdir(exist_ok=True)
        for case in cases:
            releases.versions(*case.split("/"), work)
        platforms = [(name, gpu) for name in ENGINES for gpu in device.GPUS
                     if options.engine in (None, name) and options.gpu in (None, gpu)]
        children = [subprocess.Popen([sys.executable, __file__, "--child", "--engine", name, "--gpu", gpu, "--work", work,
                                      *(["--real"] if options.real else []), *(["--on-host"] if options.on_host else []), *cases])
                    for name, gpu in platforms]
        try:
            assert not any([child.wait() for child in children]), "a platform could not be set up"  # noqa: C419 (It waits for all.)
        finally:
            for child in children:
                child.kill()
        results = [result for name, gpu in platforms for result in json.loads((work / f"{name}-{gpu}.json").read_text())]
    bad = [f"{result['engine']} {result['gpu']} {result['case']}" for result in results if "error" in result]
    passed = sum(result["outcome"] == "ok" and "error" not in result for result in results)
    print(table(results))
    listed = {title for title, _ in PROMISED}
    if unlisted := [case for case in cases if case in CASES and CASES[case] not in listed and not case.endswith("/bf16")]:
        print("The manual's table has no row for", ", ".join(unlisted))
    print(f"{passed} cases passed, {len(results) - passed - len(bad)} cannot be run, {len(bad)} failed", *bad, sep="\n  ")
    return 1 if bad or unlisted else 0


if __name__ == "__main__":
    sys.exit(main())
