#!/usr/bin/env python3
"""Checks that after any update an engine computes what a fresh load of that version does, or stops serving and says why.

Each case starts a real server beside a real daemon and publishes the zoo's checkpoints v1, v2 and v0 again. After each update it
compares every reachable tensor and the log probabilities, bit for bit, with those of a stock server.
`make check-engines` runs it.

In SGLang, only the tensors are compared for Qwen3-Next and for GLM-4.5 with MTP. vLLM 0.36.0 has no build for CPUs. It runs on the
compiled kernels of 0.32.0, with Python stand-ins for the operators that keep its batches and sample. In SGLang, torch code stands
in for a kernel that it lacks on a CPU with DeepSeek-V3, gpt-oss, block fp8, expert parallelism and data parallel attention. There,
GLM-5 and DeepSeek-V3.2 attend to all tokens without running their indexers, and Qwen3.5's linear attention does not mix tokens.
vLLM has no sparse attention for CPUs, and the test checks that it says so. Qwen3.5 in both engines, and Kimi-K2.5 in vLLM, also get
the same two images at each version.

Tensor, expert, pipeline and data parallelism are tested with Qwen3-MoE, the first two also in block fp8, and the middle two with
GLM-4.5. LoRA on experts and on 4-bit formats is checked only by its tensors, in vLLM with Hopper's layouts.
"""

from __future__ import annotations

import argparse
import io
import json
import re
import sys
import tempfile
import time
import traceback
from contextlib import redirect_stdout
from importlib.metadata import version
from pathlib import Path
from typing import Any

import zoo
from engines import ADAPTER, ENGINES, Engine, Json, differences
from safetensors.torch import load_file
from served import BUILD, end_on_signals, island
from zoo_cases import CASES, Case

SEQUENCE = (0, 1, 2, 0)
EXECUTED = "qwen3"
"""In this case the server with Godwit is not forked, but starts and spawns its children exactly as it does for a user."""
ROUTED_EXPERT = re.compile(r"\.experts\.")


def wait_until_settled(host: Any, server: Engine, number: int) -> Json:
    """Returns the daemon's status as soon as every engine serves that version, or one has stopped for good."""
    def settled() -> Json | None:
        assert server.child.poll() is None, "the server ended"
        status = host.must_status()
        serving = all(engine["state"] == "serving" and engine["served"] == number for engine in status["engines"])
        return status if stopped(status) or (status["engines"] and serving) else None

    try:
        return dict(host.fleet.wait(f"version {number} is served", 90, settled))
    except Exception:
        print(json.dumps({key: host.must_status()[key] for key in ("engines", "health")}, indent=1))
        raise


def stopped(status: Json) -> bool:
    return any((health["trouble"] or {}).get("code") == "engine_stopped" for health in status["health"])


def route_of(status: Json) -> str:
    if stopped(status):
        return "refused"
    engines = status["engines"]
    assert all(engine.get("bytes_in_place") is not None for engine in engines), "the status does not count bytes by route"
    if any(engine["bytes_unverified"] for engine in engines):
        return "reload"
    assert all(engine["bytes_in_place"] or engine["bytes_by_loader"] for engine in engines), "the daemon has verified no bytes"
    return "mixed" if any(engine["bytes_by_loader"] for engine in engines) else "in place"


def check_experts_in_place(checkpoint: Path, status: Json) -> None:
    """The status counts bytes and names no tensors. So the bytes that are not in place must be fewer than those of the smallest
    stack of expert weights, which is one projection of all the experts of one layer.
    """
    sizes: dict[str, int] = {}
    latent = 0
    for name, tensor in load_file(checkpoint / "model.safetensors").items():
        if ROUTED_EXPERT.search(name) and not name.endswith(("_bias", "_scale_inv")):
            kind = re.sub(r"\.experts\.\d+\.", ".experts.", name)
            sizes[kind] = sizes.get(kind, 0) + tensor.nbytes
        elif name.endswith("kv_b_proj.weight"):  # Latent attention derives tensors from it, so the loader may have to handle it.
            latent += tensor.nbytes
    for engine in status["engines"] if sizes else ():
        outside = engine["bytes_by_loader"] + engine["bytes_unverified"]
        outside -= latent if outside >= latent else 0
        assert outside < min(sizes.values()), f"the experts must be patched in place, but {outside} bytes are not: {engine}"


def follow_versions(kind: type[Engine], name: str, checkpoints: list[Path], fresh: list[Json], result: Json) -> None:
    setup = CASES[name].setups[kind.name]
    with island(checkpoints[0]) as (fleet, current, socket), \
            kind(current.resolve(), setup, {"socket": str(socket)}, forked=name != EXECUTED) as server:
        directories = set(current.parent.iterdir())
        written: set[Path] = set()
        for number, index in enumerate(SEQUENCE):
            if number:
                fleet.publish(checkpoints[index])
            status = wait_until_settled(fleet.islands[0], server, number)
            if stopped(status):
                result["route"], result["notice"] = "refused", status["engine"]["notice"]
                assert result["notice"], "the engine has stopped serving, and the host does not say why"
                assert kind.name in CASES[name].may_refuse, f"the engine stopped serving at version {number}: {result['notice']}"
                return
            wrong = differences(server.observe(), fresh[index])
            assert not wrong, "\n  ".join([f"version {number} (checkpoint v{index}) has {len(wrong)} differences:", *wrong[:12]])
            written |= set(current.parent.iterdir()) - directories
        _, weaker, why = Path(server.log.name).read_text(errors="replace").partition("the self-test compares tensors only")
        assert setup.loader_only or not weaker, weaker + why[:6000]
        result["route"] = route_of(status)
        result["bytes"] = {key: status["engine"][f"bytes_{key}"] for key in ("in_place", "by_loader", "unverified")}
        assert result["route"] == "reload" or not written, f"the daemon wrote checkpoints: {sorted(map(str, written))}"
        check_experts_in_place(checkpoints[0], status)


def check_references(fresh: list[Json]) -> None:
    """Makes sure that an engine that missed an update could not pass."""
    for old, new in zip(fresh, [*fresh[1:], fresh[0]]):
        assert old["tensors"] != new["tensors"], "two versions have the same tensors"
        for before, after in zip(old["generated"] or [], new["generated"] or []):
            assert before["decode"] != after["decode"], "two versions give the same log probabilities"
    assert "nan" not in json.dumps([each["generated"] for each in fresh]).lower(), "the stock engine computes NaN"


def run_case(engine: str, name: str, case: Case, work: Path, stock_only: bool) -> Json:
    """A case that the stock engine cannot start is "not run". That fails too, unless the case lists the engine's error."""
    setup, started, output = case.setups[engine], time.monotonic(), io.StringIO()
    result: Json = {"engine": engine, "release": version(engine).partition("+")[0], "case": name, "title": case.title,
                    "loader_only": setup.loader_only, "stand_ins": ENGINES[engine].stand_ins(setup), "outcome": "not run",
                    "route": None}
    known = case.not_run.get(engine)
    try:
        with redirect_stdout(output):
            checkpoints = zoo.versions(case.family, work)
            fresh = [ENGINES[engine].fresh(checkpoint, setup) for checkpoint in checkpoints]
            result["outcome"] = "failed"
            assert not known, f"it is listed as not run, with the error {known.error!r}, but the stock engine runs it"
            check_references(fresh)
            if not stock_only:
                follow_versions(ENGINES[engine], name, checkpoints, fresh, result)
            result["outcome"] = "stock only" if stock_only else "ok"
    except Exception as error:  # noqa: BLE001 (The remaining cases still run, and the exit status tells.)
        if known and result["outcome"] == "not run" and known.error in output.getvalue():
            result["reason"] = known.reason
        else:
            result["error"] = str(error)
            print(output.getvalue(), traceback.format_exc(), sep="", end="")
    result["seconds"] = round(time.monotonic() - started, 1)
    print(f"{result['outcome']}: {engine} {result['release']}, {name}: {result.get('reason') or cell(result)} ({result['seconds']} s)",
          flush=True)
    return result


def cell(result: Json) -> str:
    if result["outcome"] == "not run":
        return "not run"
    how = "loader only" if result["loader_only"] else "run with stand-ins" if result["stand_ins"] else "run"
    return ", ".join(filter(None, ("FAILED" * (result["outcome"] == "failed"), result["route"], how)))


def table(results: list[Json]) -> str:
    cells = {(r["title"], f"{ENGINES[r['engine']].title} {r['release']}"): cell(r) for r in results}
    rows, columns = (list(dict.fromkeys(keys)) for keys in zip(*cells))
    lines = [["Model or setting", *columns], ["---"] * (len(columns) + 1),
             *([row, *(cells.get((row, column), "-") for column in columns)] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"any of {', '.join(CASES)} (default: all)")
    parser.add_argument("--engine", choices=list(ENGINES), help="run only this engine")
    parser.add_argument("--results", type=Path, default=BUILD / "zoo.json", help="the results file (default: %(default)s)")
    parser.add_argument("--stock", action="store_true", help="only load the references into the stock engines, without Godwit")
    parser.add_argument("--table", type=Path, nargs="*", metavar="RESULTS", help="only print results as a Markdown table")
    options = parser.parse_args()
    if options.table is not None:
        print(table([result for path in options.table or [options.results] for result in json.loads(path.read_text())]))
        return 0
    chosen = [(engine, name) for engine in ENGINES for name, case in CASES.items()
              if options.engine in (None, engine) and engine in case.setups and name in (options.cases or CASES)]
    if missing := set(options.cases) - {name for _, name in chosen}:
        parser.error(f"no such case: {', '.join(sorted(missing))}")
    end_on_signals()
    zoo.adapter("qwen3", ADAPTER)
    results: list[Json] = []
    with tempfile.TemporaryDirectory(prefix="gw-zoo-") as work:
        for engine, name in chosen:
            results.append(run_case(engine, name, CASES[name], Path(work), options.stock))
            options.results.write_text(json.dumps(results, indent=1))
    bad = [f"{result['engine']} {result['case']} ({result['outcome']})" for result in results if "error" in result]
    not_run = sum("reason" in result for result in results)
    print(f"{len(results) - not_run - len(bad)} cases passed, {not_run} cannot be run, {len(bad)} failed", *bad, sep="\n  ")
    return 1 if bad else 0


if __name__ == "__main__":
    sys.exit(main())
