#!/usr/bin/env python3
"""On both mock GPUs, an engine compiles and captures with Godwit exactly what it does without.

For each case of test_gpu_paths.py, the engine's own runner loads the model, warms it up and captures a decoding step, with
dynamo on and kernels that do nothing (mock_gpu/idle.py). The self-test's forward passes follow, and must compile nothing.
vLLM does not compile the model as a whole here, and neither engine tunes kernels, runs a vision tower or captures a prefill.
`make check-gpu-paths` runs this.
"""

from __future__ import annotations

import argparse
import difflib
import gc
import importlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import torch
import zoo_formats
from engines import ENGINES
from gpu_cases import CASES, NOT_STARTED
from mock_gpu import device
from served import end_on_signals, restart_with_torch_of
from test_gpu_paths import become_platform, forked


def start(scratch, name, checkpoint, with_godwit):
    from mock_gpu import idle

    engine = importlib.import_module(f"mock_gpu.start_{name}")
    if started := engine.start(checkpoint, {"socket": f"{scratch}/absent"} if with_godwit else None, scratch):
        from godwit_engines.verify.passes import Passes

        session, passes = started[0], Passes(started[1])
        assert session.watch.has_captured and not session.watch._has_failed, "the watch has not followed warm-up"
        assert passes.run(1), passes._trace
        session.watch.stop()
        assert passes.run(1), passes._trace
    return {"compiled": idle.COMPILED, "captured": idle.CAPTURED}


def compare(name, gpu, case, work):
    """Returns whether the case has passed, or else fails in the stock engine as it is known to."""
    log, checkpoint = work / f"start-{name}-{gpu}-{case.replace('/', '-')}.log", zoo_formats.versions(*case.split("/"), work)[0]
    log.write_text("")
    stock = None
    try:
        stock = forked(log, start, name, checkpoint, False)
        assert any(line.startswith("kernel") for line in stock["captured"]), "the stock engine has captured no kernel"
        ours = forked(log, start, name, checkpoint, True)
        for what in stock:
            lines = list(difflib.unified_diff(stock[what], ours[what], "stock", "Godwit", n=1, lineterm=""))
            assert not lines, "\n".join([f"something else is {what}:", *lines[:30]])
    except AssertionError as error:
        if not stock and (known := NOT_STARTED.get((name, gpu, case))) and known.error in str(error):
            print(f"not run: {name} {gpu} {case}: {known.reason}", flush=True)
            return True
        print(*log.read_text().splitlines()[-16:], f"FAILED: {name} {gpu} {case}: {error}", sep="\n", flush=True)
        return False
    functions = [line.split()[1] for line in stock["compiled"] if line.startswith("compiling")]
    print(f"ok: {name} {gpu} {case}: {len(stock['captured'])} operators captured; compiled: {', '.join(functions) or 'nothing'}",
          flush=True)
    return True


def run_platform(name, gpu, cases, work):
    os.environ.pop("TORCHDYNAMO_DISABLE", None)
    # Setting up the log and collecting garbage would each take longer than the rest of a start.
    os.environ["VLLM_CONFIGURE_LOGGING"] = "0"
    gc.disable()
    gc.unfreeze = lambda: None
    become_platform(name, gpu)
    importlib.import_module("mock_gpu.idle").install()
    torch.compile(lambda x: x + 1, backend="eager", dynamic=True)(torch.ones(2))  # All cases inherit dynamo's tables.
    sys.modules["mock_gpu.idle"].COMPILED.clear()
    return [compare(name, gpu, case, work) for case in cases]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help="FAMILY/FORMAT, a family or a format (default: all)")
    parser.add_argument("--engine", choices=list(ENGINES), help="run only this engine")
    parser.add_argument("--gpu", choices=list(device.GPUS), help="mock only this GPU")
    parser.add_argument("--work", type=Path, help="keep the checkpoints and logs in this directory")
    options = parser.parse_args()
    if unknown := set(options.cases) - {word for case in CASES for word in (case, *case.split("/"))}:
        parser.error(f"no such case: {', '.join(sorted(unknown))}")
    cases = [case for case in CASES if not options.cases or {case, *case.split("/")} & set(options.cases)]
    end_on_signals()
    if options.engine and options.gpu:
        restart_with_torch_of(options.engine)
    with tempfile.TemporaryDirectory(prefix="gw-gpu-") as temporary:
        work = options.work or Path(temporary)
        work.mkdir(exist_ok=True)
        for case in cases:
            zoo_formats.versions(*case.split("/"), work)
        if options.engine and options.gpu:
            return not all(run_platform(options.engine, options.gpu, cases, work))
        return max(subprocess.call([sys.executable, __file__, "--engine", name, "--gpu", gpu, "--work", work, *cases]) != 0
                   for name in ENGINES for gpu in device.GPUS if options.engine in (None, name) and options.gpu in (None, gpu))


if __name__ == "__main__":
    sys.exit(main())
