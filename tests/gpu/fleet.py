"""The servers of the job and of the benchmark, all on loopback: Godwit's two daemons with their pool, and vLLM."""

from __future__ import annotations

import json
import os
import random
import re
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
from stage import Stage

MODEL, JSON = "policy", {"Content-Type": "application/json"}
CACHES = "GODWIT_CACHE", "VLLM_CACHE_ROOT", "TRITON_CACHE_DIR", "TORCHINDUCTOR_CACHE_DIR", "CUDA_CACHE_PATH"
"""Each engine starts with empty ones, so that the second does not profit from the first."""
GRAPHS_CAPTURED = re.compile("Graph capturing finished|Capture .*graph end")
"""What vLLM and SGLang log."""


def free_port() -> int:
    """It lies below those that the kernel hands out, because an engine binds it only many seconds later."""
    while True:
        with socket.socket() as free, suppress(OSError):
            free.bind(("127.0.0.1", port := random.SystemRandom().randrange(22000, 26000)))
            return port


def post(port: int, route: str, **body: Any) -> Any:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{route}", json.dumps(body).encode(), JSON)
    try:
        with urllib.request.urlopen(request) as reply:
            return json.load(reply)
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{route} has the status {error.code}: {error.read(1000).decode(errors='replace')}") from None


def is_alive(process: psutil.Process) -> bool:
    """Orphans stay zombies until the stage ends. A zombie's other threads may still be freeing its memory."""
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
    return False


def family(pid: int) -> list[psutil.Process]:
    return [process for process in (psutil.Process(pid), *psutil.Process(pid).children(recursive=True)) if is_alive(process)]


class Vllm:
    """A server whose own port takes vLLM's calls for developers. `command` is what precedes the engine's arguments."""

    def __init__(self, stage: Stage, name: str, command: list[str], arguments: list[str]) -> None:
        environment = os.environ | {"VLLM_SERVER_DEV_MODE": "1"} | {cache: str(stage.directory / name / cache) for cache in CACHES}
        if stage.options.rehearse:
            import rehearsal

            more, for_cpu = rehearsal.engine_on_cpu(stage, "vllm", stage.report.get("format", "bf16"))
            environment, arguments = environment | more | {"TRITON_INTERPRET": "1"}, [*arguments, *for_cpu, "--enforce-eager"]
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, (environment.get("PYTHONPATH"), str(Path(__file__).parent))))
        self.port, self.log, self._began = free_port(), stage.report.directory / f"{name}.log", time.monotonic()
        self._process = subprocess.Popen(
            [*command, "--host", "127.0.0.1", "--port", str(self.port), "--served-model-name", MODEL, *arguments,
             *stage.options.vllm_arguments], env=environment, stdout=stage.log(name), stderr=subprocess.STDOUT)

    @classmethod
    def stock(cls, stage: Stage, checkpoint: Path, arguments: list[str]) -> Vllm:
        """vLLM's default way to reload fails on a CPU, whose kernels replace the parameters of linear layers."""
        on_cpu = ["env", "VLLM_RELOAD_MODE=layerwise"] if stage.options.rehearse else []
        command = [*on_cpu, sys.executable, "-m", "vllm.entrypoints.cli.main", "serve", str(checkpoint)]
        return cls(stage, "stock-vllm", command, arguments)

    def wait_for_start(self, front_port: int) -> float:
        """Returns the seconds from the engine's command to the first token that comes through that port."""
        while True:
            assert self._process.poll() is None, f"vLLM has ended; see {self.log.name}"
            with socket.socket() as probe:
                if not probe.connect_ex(("127.0.0.1", self.port)):
                    break
            time.sleep(0.1)
        post(front_port, "/v1/completions", model=MODEL, prompt=[5], max_tokens=1)
        return time.monotonic() - self._began

    def call(self, method: str, *arguments: object) -> Any:
        """Calls a method of the worker between two steps of the engine."""
        return post(self.port, "/collective_rpc", method=method, args=list(map(str, arguments)))["results"][0]

    def has_graphs(self) -> bool:
        return bool(GRAPHS_CAPTURED.search(self.log.read_text(errors="replace")))

    def processes(self) -> list[psutil.Process]:
        return family(self._process.pid)

    def kill(self) -> None:
        """Returns when the GPU's memory is free."""
        processes = self.processes()
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        while any(map(is_alive, processes)):
            time.sleep(0.1)


def start_trainer(stage: Stage, *options: object) -> str:
    """Returns what `godwit up` says. All hosts of the stage are in its own directory from now on."""
    (stage.short / "run").mkdir(0o700)
    os.environ.pop("GODWIT_RUN", None)
    os.environ.update(XDG_STATE_HOME=str(stage.short / "state"), XDG_CONFIG_HOME=str(stage.short / "config"),
                      XDG_RUNTIME_DIR=str(stage.short / "run"))
    return stage.godwit("up", "--name", "trainer", "--publish", MODEL, "--advertise", "127.0.0.1", *options)


class Mesh:
    """The hosts `trainer` and `island`, made by the README's commands. With a base, the island fetches only patches."""

    def __init__(self, stage: Stage, base: Path | None = None) -> None:
        self._stage, self.pool_port = stage, free_port()
        said = start_trainer(stage, "--pool", self.pool_port)
        stage.godwit("up", "--name", "island", "--join", re.findall(r"--join (\S+)", said)[0], "--region", "far",
                     *(["--base", base] if base else []))
        for name in "trainer", "island":
            subprocess.Popen(["godwit", "logs", "--name", name, "--follow"], stdout=stage.log(name), stderr=subprocess.STDOUT)

    def wait_for_base(self) -> None:
        while (base := json.loads(self._stage.godwit("status", "--json", "--name", "island"))["base"])["state"] != "used":
            assert not base["rejection"], base["rejection"]
            time.sleep(0.2)

    def serve(self, arguments: list[str]) -> Vllm:
        return Vllm(self._stage, "vllm", ["godwit", "serve", "--name", "island", "vllm"], arguments)

    def wait_until_served(self, version: int) -> None:
        """This is the call with which a trainer waits for the fleet."""
        post(self.pool_port, "/update_weight_version", new_version=str(version))

    def engine_status(self) -> dict[str, Any]:
        return dict(json.loads(self._stage.godwit("engine", "status", "--json", "--name", "island")))

    def daemon(self, name: str) -> list[psutil.Process]:
        return [process for process in family(os.getppid())
                if process.name() == "godwitd" and any(word.endswith(f"/{name}.conf") for word in process.cmdline())]

    def ledger(self, version: int) -> str:
        return self._stage.godwit("ledger", "--version", version, "--name", "trainer")

    def stop(self) -> None:
        for name in "island", "trainer":
            self._stage.godwit("down", "--name", name)


def share_in_place(status: dict[str, Any]) -> float:
    routes = [status.get(f"bytes_{route}", 0) for route in ("in_place", "by_loader", "unverified")]
    return float(routes[0] / max(1, sum(routes)))
