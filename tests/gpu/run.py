"""Tests and measures Godwit on this machine's first GPU. The Python environment needs Godwit and vLLM.
The variable PYTHON names another interpreter than python3.

Each stage keeps DIR/STAGE/report.json up to date, beside its logs, so a stage that is cut off leaves what it has found.
The exit status is 0 if every stage has passed, 77 if none could run here, and 1 otherwise.
"""

from __future__ import annotations

import argparse
import importlib.util
import os
import shlex
import shutil
import signal
import sys
import time
import traceback
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(1, str(HERE.parents[1] / "contrib/engines/tests"))

from exactness import FORMATS, MODELS
from stage import LOOPBACK_ONLY, NO_PRECOMPILING, NotRun, Report, Stage

STAGES = {
    "kernels": ("doctor", "", "godwit doctor --gpu, also under each tool of compute-sanitizer"),
    "ceilings": ("ceilings", "", "the speeds of the bus, the GPU's memory and a launch, which make bench-scale assumes"),
    "publishing": ("publishing", "", "each way of publishing from a GPU gives the host's bits, and how long it takes"),
    "job": ("job", "", "AdamW steps reach a generating vLLM through two daemons and the pool, bit for bit"),
    "exact-vllm": ("exactness", "vllm", "godwit try on small models with the widths of released ones"),
    "exact-sglang": ("exactness", "sglang", "the same in SGLang"),
    "bench-bf16": ("benchmark", "bf16", "Godwit beside prime-rl's method, Miles's method and vLLM's reload, on Qwen3-30B-A3B"),
    "bench-fp8": ("benchmark", "fp8-block128", "the same in block fp8"),
    "bench-nvfp4": ("benchmark", "nvfp4", "the same on as much of Qwen3-235B-A22B in NVFP4 as the GPU and the host can hold"),
}
"""For each stage, its module, the argument of that module's `run`, and its purpose."""
LIMIT_S = 480


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tools/gpu-run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
                                     epilog="stages:\n" + "".join(f"  {name:14}{row[2]}\n" for name, row in STAGES.items()))
    parser.add_argument("stages", nargs="*", metavar="STAGE", help="the stages to run (default: all)")
    parser.add_argument("-o", "--output", type=Path, default=Path("gpu-reports"), metavar="DIR",
                        help="where the reports go (default: %(default)s)")
    parser.add_argument("--limit", type=int, default=LIMIT_S, metavar="SECONDS",
                        help="cut a stage off after this time (default: %(default)s)")
    parser.add_argument("--case", action="append", metavar="MODEL/FORMAT", help="try only this in the stages exact-*, as in moe/nvfp4")
    parser.add_argument("--model-gb", type=float, metavar="GB", help="the largest checkpoint of the benchmark (default: what fits)")
    parser.add_argument("--sglang", type=Path, metavar="DIR", help="the virtual environment with SGLang and Godwit, if it is another")
    for engine in "vllm", "sglang":
        parser.add_argument(f"--{engine}-arguments", type=shlex.split, action="extend", default=[], metavar="WORDS",
                            help="more options for that engine, after an equals sign")
    parser.add_argument("--rehearse", type=Path, metavar="BUILD-DIR",
                        help="run without a GPU, at a tiny size, with that build's programs and test driver")
    options = parser.parse_args()
    if unknown := [name for name in options.stages if name not in STAGES]:
        parser.error(f"there is no stage named {unknown[0]}; the stages are {', '.join(STAGES)}")
    if unknown := [case for case in options.case or () if case not in {f"{model}/{form}" for model in MODELS for form in FORMATS}]:
        parser.error(f"there is no case {unknown[0]}; the models are {', '.join(MODELS)}, and the formats {', '.join(FORMATS)}")
    if options.sglang and not (options.sglang / "bin/godwit").exists():
        parser.error(f"{options.sglang} is not a virtual environment with Godwit")
    if options.limit < 1:
        parser.error("--limit must be at least one second")
    return options


def work(name: str, options: argparse.Namespace, report: Report, directory: Path, short: Path) -> int:
    """Runs in a process of its own, which is the first to import PyTorch."""
    module, argument, _ = STAGES[name]
    try:
        stage = Stage(options, report, directory, short)
        importlib.import_module(module).run(stage, *filter(None, [argument]))
        report.end("passed")
    except NotRun as reason:
        report.end("not run", str(reason))
    except Exception as error:
        traceback.print_exc()
        report.end("failed", f"{type(error).__name__}: {error}")
    sys.stdout.flush()
    return 0


def run_stage(name: str, options: argparse.Namespace) -> Report:
    """No process or temporary file of the stage is left afterwards. A signal from the user ends the whole run."""
    from godwit.demo.keeper import run_and_clean_up

    print(f"=== {name}: {STAGES[name][2]}", flush=True)
    report, began = Report.begin(options.output / name), time.monotonic()
    signal.signal(signal.SIGALRM, lambda *_: signal.raise_signal(signal.SIGTERM))
    signal.alarm(options.limit)
    code = run_and_clean_up(lambda directory, short: work(name, options, report, directory, short), "gpu")
    was_interrupted = signal.alarm(0) and code == 130
    (report := Report.read(report.directory, began)).note()
    if was_interrupted:
        sys.exit(code)
    return report


def main() -> int:
    options = parse_arguments()
    options.output = options.output.resolve()
    os.environ.update(LOOPBACK_ONLY | NO_PRECOMPILING, PYTHONUNBUFFERED="1")
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    if options.rehearse:
        import rehearsal

        options.rehearse = options.rehearse.resolve()
        rehearsal.use_build(options.rehearse)
    if not shutil.which("godwit") or not importlib.util.find_spec("godwit"):
        sys.exit(f"tools/gpu-run: Godwit is not installed for {sys.executable}; install its wheel into the environment of vLLM")
    try:
        reports = [run_stage(name, options) for name in options.stages or STAGES]
    except OSError as error:
        sys.exit(f"tools/gpu-run: cannot write the reports: {error}; choose another directory with -o")
    print(f"\nThe reports are in {options.output}.")
    for report in reports:
        print(f"{report.directory.name:14}{report['seconds']:4.0f} s  {report['result']}: {report['detail']}".rstrip(": "))
    results = {report["result"] for report in reports}
    return 0 if results == {"passed"} else 77 if results == {"not run"} else 1


if __name__ == "__main__":
    sys.exit(main())
