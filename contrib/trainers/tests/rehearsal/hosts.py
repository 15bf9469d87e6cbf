"""The rehearsal's machines. Each region is a network namespace, and each host is set up with the commands of the manual."""

from __future__ import annotations

import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

from engines import HERE, Vllm
from served import BUILD, OFFLINE

from machines import Machine, ip  # isort: skip
from wan.regions import Regions  # isort: skip

MODEL, POOL = "HuggingFaceTB/SmolLM2-135M-Instruct", ("127.0.0.1", 8000)
HOME, ISLANDS = "home", ("direct", "relayed", "late")
ROUND_TRIP_MS, MBIT = 150, 200
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
JSON = {"Content-Type": "application/json"}
ENVIRONMENT = OFFLINE | Vllm.base_environment() | {"PYTHONPATH": str(HERE / "stubs")}
SERVE = ("serve", "vllm", "--logprobs-mode", "processed_logprobs", "--served-model-name", MODEL,
         "--max-model-len", "64", "--max-num-seqs", "32", "--kv-cache-memory-bytes", str(256 << 20))


class Island:
    """A host in a region of its own. A thread reads its gate's metrics, as a monitoring system would."""

    def __init__(self, fleet: Fleet, name: str, *options: object, **env: str) -> None:
        self.fleet, self.name = fleet, name
        self.history: list[tuple[float, int | None]] = [(time.time(), None)]
        """The times at which the served version changed. None stands for a gate that is not ready."""
        self.machine = fleet.machine(name, name, VLLM_SERVER_DEV_MODE="1", **env)
        host = self.machine.json("up", "--join", fleet.token, "--name", name, "--region", name, *options)
        self.serve = self.machine.start(fleet.logs / f"{name}-serve.log", *SERVE)
        self.monitor = host["monitor"]
        threading.Thread(target=self.watch, daemon=True).start()

    def gate(self) -> dict[str, int]:
        """Returns the gate's metrics, or nothing if the daemon does not answer."""
        self.fleet.regions.enter(self.name)
        try:
            with DIRECT.open(f"http://{self.monitor}/metrics", timeout=30) as reply:
                found = re.findall(r"^godwit_gate_(ready|running|version)\{.*\} (\d+)$", reply.read().decode(), re.M)
            return {name: int(value) for name, value in found}
        except (OSError, http.client.HTTPException):
            return {}
        finally:
            self.fleet.regions.enter(None)

    def watch(self) -> None:
        while True:
            gate = self.gate()
            if (version := gate["version"] if gate.get("ready") else None) != self.serving:
                self.history.append((time.time(), version))
            time.sleep(0.5)

    @property
    def serving(self) -> int | None:
        return self.history[-1][1]

    def preempt(self) -> None:
        """A script passes on the provider's notice, and the machine vanishes 30 s later at most."""
        down = self.machine.start(self.fleet.logs / f"{self.name}-down.log", "down")
        with suppress(subprocess.TimeoutExpired):
            down.wait(30)
        self.kill()

    def kill(self) -> None:
        """The link goes first, so that no connection is closed or reset."""
        ip(f"link set {self.name} down")
        space = os.stat(self.fleet.regions.spaces[self.name]).st_ino
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "ns/net").stat().st_ino == space:
                    os.kill(int(process.name), signal.SIGKILL)


class Fleet(ExitStack):
    """The trainer's host accepts no connections. Its region also has the relay."""

    def __init__(self, godwit: Path, logs: Path, cache: str) -> None:
        super().__init__()
        self.godwit, self.logs = godwit, logs
        self.regions = Regions((HOME, *ISLANDS), MBIT, ROUND_TRIP_MS, str(BUILD / "tools/lab/wan/delay"), logs / "delay.log")
        self.callback(self.regions.delay.kill)
        relay = f"{self.regions.address(HOME, 1)}:443"
        self.trainer = self.machine("trainer", HOME, HF_HOME=cache)
        made = self.trainer.json("up", "--publish", "my-model", "--via", relay, "--region", HOME, "--pool", POOL[1])
        self.machine("relay", HOME).run("up", "--relay", "--advertise", relay, "--join", made["relay_tokens"][relay])
        self.token = made["token"]
        self.islands: dict[str, Island] = {}

    def machine(self, name: str, region: str, **env: str) -> Machine:
        machine = Machine(self.godwit, self.regions.inside(region))
        for inherited in ("GODWIT_LIBRARY", "HF_HOME", "HF_HUB_CACHE", "XDG_CACHE_HOME"):
            machine.env.pop(inherited, None)
        machine.env |= ENVIRONMENT | env
        self.enter_context(machine)
        self.callback(lambda: [shutil.copy(log, self.logs / f"{name}-daemon.log") for log in machine.home.rglob("godwitd.log")])
        return machine

    def join(self, name: str, *options: object, **env: str) -> None:
        self.islands[name] = Island(self, name, *options, **env)

    def ask(self, **request: object) -> dict:
        """Sends a completion request to the pool, from a thread in its region, and never repeats it."""
        connection = http.client.HTTPConnection(*POOL, timeout=600)
        try:
            connection.request("POST", "/v1/completions", json.dumps({"model": MODEL, **request}), JSON)
            reply = connection.getresponse()
            return {"status": reply.status, "body": json.load(reply), "run": reply.headers["Policy-Run"],
                    "island": reply.headers["Policy-Island"]}
        except (OSError, ValueError, http.client.HTTPException) as error:
            return {"status": None, "body": repr(error)}
        finally:
            connection.close()
