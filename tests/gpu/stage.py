"""What every stage has: its options, its directories and its report."""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import threading
import time
from dataclasses import dataclass
from importlib.metadata import distributions
from importlib.util import find_spec
from pathlib import Path
from typing import IO, Any

LOOPBACK_ONLY = {"HF_HUB_OFFLINE": "1", "VLLM_NO_USAGE_STATS": "1", "DO_NOT_TRACK": "1", "VLLM_HOST_IP": "127.0.0.1",
                 "SGLANG_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo", "no_proxy": "127.0.0.1"}
"""Keeps the engines on the loopback interface, and turns their usage reports off."""
NO_PRECOMPILING = {"VLLM_DEEP_GEMM_WARMUP": "skip", "SGLANG_JIT_DEEPGEMM_PRECOMPILE": "0"}
"""The engines would otherwise take longer than a stage to compile DeepGEMM's kernels for every size of a batch."""


class NotRun(Exception):
    """This machine lacks something that the stage needs."""


class Report(dict[str, Any]):
    """It is written at each change, and says that the stage was cut off until `end` says otherwise."""

    def __init__(self, directory: Path, **members: Any) -> None:
        super().__init__(members)
        self.directory, self._began, self._lock = directory, time.monotonic(), threading.Lock()

    @classmethod
    def begin(cls, directory: Path) -> Report:
        """Replaces an earlier report, but deletes no directory that has none."""
        if (directory / "report.json").exists():
            shutil.rmtree(directory)
        elif directory.exists():
            raise FileExistsError(f"{directory} exists, and has no earlier report")
        directory.mkdir(parents=True)
        report = cls(directory, result="cut off")
        report.note(detail="before its first result")
        return report

    @classmethod
    def read(cls, directory: Path, began: float) -> Report:
        report = cls(directory, **json.loads((directory / "report.json").read_text()))
        report._began = began
        return report

    def note(self, **members: Any) -> None:
        with self._lock:
            self.update(members, seconds=round(time.monotonic() - self._began, 1))
            (partial := self.directory / "report.partial").write_text(json.dumps(self, indent=1) + "\n")
            partial.replace(self.directory / "report.json")

    def say(self, progress: str, **members: Any) -> None:
        self.note(detail=f'after "{progress}"', **members)
        print(f"{self['seconds']:5.0f} s  {progress}", flush=True)

    def end(self, result: str, detail: str = "") -> None:
        self.note(result=result, detail=detail)


@dataclass
class Stage:
    """`directory` takes large temporary files, and `short` has a path that is short enough for sockets."""

    options: argparse.Namespace
    report: Report
    directory: Path
    short: Path

    def log(self, name: str) -> IO[bytes]:
        return (self.report.directory / f"{name}.log").open("ab")

    def godwit(self, *words: object) -> str:
        done = subprocess.run(["godwit", *map(str, words)], stdin=subprocess.DEVNULL, capture_output=True, errors="replace")
        assert not done.returncode, f"godwit {words[0]} has failed with the status {done.returncode}: {done.stderr or done.stdout}"
        return done.stdout

    def need(self, *packages: str) -> None:
        if missing := [name for name in packages if not find_spec(name)]:
            raise NotRun(f"this Python environment lacks {', '.join(missing)}")

    def device(self) -> Any:
        """Returns the GPU, or the CPU in a rehearsal, and notes in the report what the stage runs on."""
        self.need("torch")
        import torch

        if not self.options.rehearse and not torch.cuda.is_available():
            raise NotRun("PyTorch finds no GPU")
        self.report.note(device="none, in a rehearsal" if self.options.rehearse else torch.cuda.get_device_name(), releases={
            found.name: found.version for found in distributions() if found.name in ("godwit", "vllm", "torch", "triton")})
        return torch.device("cpu" if self.options.rehearse else "cuda")


def finish(device: Any) -> float:
    """Waits for the device, and returns the time."""
    import torch

    if device.type == "cuda":
        torch.cuda.synchronize()
    return time.monotonic()
