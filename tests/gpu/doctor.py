"""The stage `kernels`. It needs neither PyTorch nor an engine."""

from __future__ import annotations

import json
import os
import shutil
import subprocess

from stage import NotRun, Stage

SANITIZER_TOOLS = "memcheck", "initcheck", "racecheck", "synccheck"


def examine(stage: Stage, command: list[str], environment: dict[str, str]) -> None:
    path = stage.report.directory / "doctor.json"
    code = subprocess.call([*command, "-o", path], env=environment)
    assert path.exists(), f"godwit doctor has ended with the status {code}, and without a report"
    doctor = json.loads(path.read_text())
    if not doctor["gpus"]:
        raise NotRun(doctor["error"])
    stage.report.say("the kernels have run", device=doctor["gpus"][0]["name"], doctor=doctor)
    assert not code, "; ".join(step["error"] for gpu in doctor["gpus"] for step in gpu["steps"] if step["error"])


def sanitize(stage: Stage, command: list[str], environment: dict[str, str]) -> None:
    toolkit = os.environ.get("CUDA_HOME", "/usr/local/cuda")
    sanitizer = shutil.which("compute-sanitizer", path=f"{environment['PATH']}:{toolkit}/bin")
    if not sanitizer:
        raise NotRun("the kernels are right, but compute-sanitizer is not installed")
    running = {tool: subprocess.Popen([sanitizer, "--tool", tool, "--error-exitcode", "1", *command, "--bench-memory", "0", "--json"],
                                      env=environment, stdout=stage.log(tool), stderr=subprocess.STDOUT) for tool in SANITIZER_TOOLS}
    passed = {}
    for tool, process in running.items():
        passed[tool] = not process.wait()
        stage.report.say(f"{tool} has {'passed' if passed[tool] else 'FAILED'}", sanitizer=passed)
    failed = [tool for tool in passed if not passed[tool]]
    assert not failed, f"compute-sanitizer has found a fault; see {', '.join(f'{tool}.log' for tool in failed)}"


def run(stage: Stage) -> None:
    command, environment = ["godwit", "doctor", "--gpu"], dict(os.environ)
    if stage.options.rehearse:
        import rehearsal

        command += ["--rounds", "1"]
        environment |= rehearsal.with_test_driver(stage)
    examine(stage, command + ["--bench-memory", "1M"] * bool(stage.options.rehearse), environment)
    sanitize(stage, command, environment)
