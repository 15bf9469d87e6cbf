"""One daemon: its files, how it is started, and what a test can ask it."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import struct
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from procs import Failed, Process, is_gone, tail, wait_for

from .client import Reply, fetch, samples
from .commands import Json, Tools, User, godwit
from .demo import DemoEngine
from .paths import WITH_GPU
from .stories import until

if TYPE_CHECKING:
    from .fleet import Fleet

CONTROL, BULK, JOIN, MONITOR, GATE, HTTP = 17601, 17602, 17603, 17604, 17610, 17611


def hosts_of(health: Json) -> dict[str, Json]:
    return {host["name"]: host for region in health["regions"] for island in region["islands"] for host in island["hosts"]}


class Host:
    """The daemon of a fleet's host is a child of the test. A user's host is the one that `godwit up --name NAME` manages."""

    def __init__(self, owner: Fleet | User, name: str, region: str = "", island: str = "", serves: str = "",
                 publishes: Sequence[str] = ()) -> None:
        self.owner, self.name, self.region, self.island = owner, name, region, island
        self.serves, self.publishes, self.answers_newcomers = serves, list(publishes), bool(publishes)
        self.settings: dict[str, dict[str, str]] = {}
        self.outside: dict[str, str] = {}  # Other regions reach each channel at this address of the forwarder.
        self.before: list[str] = []  # These words precede the daemon's command.
        self.base: Path | None = None  # With a base, the daemon runs without a mesh.
        self.has_gpu = False
        if isinstance(owner, User):
            self.user, self.dir = owner, owner.home / ".local/state/godwit" / name
            self.conf, self.log, self.sockets = owner.home / f".config/godwit/{name}.conf", self.dir / "godwitd.log", self.dir / "run"
        else:
            self.fleet, self.dir = owner, owner.root / name
            self.conf, self.log = self.dir / "godwit.conf", owner.logs / f"{name}.log"
            self.sockets, self.number = owner.root / f"{name}.run", 1 + sum(host.region == region for host in owner.hosts)
            self.address = owner.address(region, self.number)
        self.state, self.token, self.process = self.dir / "state", self.dir / "token", Process(name, self.log)

    # A fleet's host is configured and started by these methods.

    def make(self) -> None:
        self.state.mkdir(parents=True)
        self.sockets.mkdir(mode=0o700)
        self.curve = self.fleet.tools.json("keygen", "-o", str(self.state / "host.key"))["curve"]

    def set(self, section: str, **keys: str) -> None:
        self.settings.setdefault(section, {}).update(keys)

    def open_gate(self) -> None:
        self.set("gate", listen=f"{self.address}:{GATE}", engine=f"{self.address}:{HTTP}", health="200ms")
        if not self.address.startswith("127."):
            self.set("gate", allow="0.0.0.0/0")  # The fleet has network namespaces of its own.

    def write_conf(self) -> None:
        conf = {
            "host": {"name": self.name, "region": self.region, "island": self.island, "state": str(self.state),
                     "run": str(self.sockets)},
            "network": {"control": f"{self.address}:{CONTROL}", "bulk": f"{self.address}:{BULK}", "source": self.address,
                        "control_any": self.outside.get("control", ""), "bulk_any": self.outside.get("bulk", ""),
                        "join": f"{self.address}:{JOIN}" if self.answers_newcomers else ""},
            "limits": {"eager_max": "0", "workers": "2"},
        }
        if self.serves:
            conf["serve"] = {"policy": self.serves, "relay": ", ".join(p for p in self.fleet.policies if p != self.serves)}
        if self.publishes:
            # Most tests' weights are random bits, with NaN among them.
            conf["publish"] = {"policy": ", ".join(self.publishes), "release_key": str(self.fleet.release_key), "non_finite": "warn"}
        for section, keys in self.settings.items():
            conf.setdefault(section, {}).update(keys)
        self.conf.write_text("".join(
            f"[{section}]\n" + "".join(f"{k} = {v}\n" for k, v in keys.items() if v) + "\n" for section, keys in conf.items()))

    def start(self, token: Path | None = None, tools: Tools | None = None) -> None:
        """Returns when the daemon answers. `tools` selects another build than the fleet's."""
        if self.base:
            options = ["--state", str(self.state), "--run", str(self.sockets), "--base", str(self.base), "--base-version", "0"]
        else:
            self.write_conf()
            options = ["--config", str(self.conf), *(["--join", str(token)] if token else [])]
        self.process.start([*self.fleet.inside(self.region), *self.before, (tools or self.fleet.tools).godwitd, *options],
                           env=WITH_GPU if self.has_gpu else None)
        self.wait_up()

    def wait_up(self) -> None:
        def answers() -> object:
            return self.command("engine", "status", ok=(0, 3)).returncode == 0 if self.base else self.status()

        wait_for(f"{self.name} answers", 60, answers, [self.process], every=0.04)  # Benchmarks time this.

    def join(self, through: Host, tools: Tools | None = None) -> None:
        self.fleet.invite(self, through)
        self.start(self.token, tools)

    def kill(self) -> None:
        self.process.kill()

    def stop(self) -> None:
        if status := self.process.stop(15):
            raise Failed(f"{self.name} ended with status {status} after SIGTERM:\n{tail(self.log)}")

    def restart(self, tools: Tools | None = None) -> None:
        self.stop()
        self.start(tools=tools)

    def start_engine(self, checkpoint: Path, ranks: int = 1, **options: object) -> DemoEngine:
        """Each option is one of tools/demo_engine, and True stands for an option without a value."""
        engine = DemoEngine(self, checkpoint, f"engine{len(list(self.fleet.logs.iterdir()))}", ranks, instance="")
        for name, value in options.items():
            if value is not False:
                engine.options += [f"--{name.replace('_', '-')}", *([] if value is True else [str(value)])]
        engine.start(WITH_GPU if "memory" in options else None)
        return engine

    # A user's host is configured and started by these.

    def up(self, *options: object) -> Any:
        return self.user.json("up", "--name", self.name, *options)

    def configure(self, **sections: dict[str, Any]) -> None:
        """Edits the configuration file and repeats `up`, as a user does."""
        text = self.conf.read_text()
        for section, keys in sections.items():
            before, _, after = text.partition(f"[{section}]\n")
            own, bracket, rest = f"\n{after}".partition("\n[")
            for key, value in keys.items():
                own = f"\n{key} = {value}" + re.sub(rf"\n{key} = .*", "", own)
            text = f"{before}[{section}]{own}{bracket}{rest}"
        self.conf.write_text(text)
        self.up()

    def down(self) -> None:
        self.user.run("down", "--name", self.name)

    def daemon(self) -> int:
        """Returns the process id of whichever daemon answers now."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control:
            control.connect(str(self.sockets.resolve() / "control.sock"))
            return struct.unpack("3i", control.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]

    def supervisors(self) -> list[int]:
        """Returns the processes that would start the daemon again."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if ((process / "cmdline").read_bytes() == f"godwit\0supervise\0{self.name}\0".encode()
                        and f"HOME={self.user.home}".encode() in (process / "environ").read_bytes().split(b"\0")):
                    found.append(int(process.name))
        return found

    def end_supervision(self) -> None:
        """The daemon then stays dead if it is killed."""
        pids = wait_for(f"the supervisor of {self.name}", 60, self.supervisors)
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_for(f"the end of the supervisor of {self.name}", 60, lambda: all(map(is_gone, pids)))

    # The rest asks the daemon, or gives it orders.

    def command(self, *words: object, ok: Sequence[int] | None = (0,), timeout: float = 120) -> subprocess.CompletedProcess[str]:
        """Runs `godwit WORDS` against this host."""
        program, env = (self.user.godwit, self.user.env) if isinstance(self.owner, User) else (self.fleet.tools.godwit, None)
        return godwit(*words, "--run", self.sockets.resolve(), ok=ok, timeout=timeout, program=program, env=env)

    def call(self, *words: object, ok: Sequence[int] = (0,)) -> str:
        return self.command(*words, ok=ok).stdout

    def json(self, *words: object, ok: Sequence[int] = (0,)) -> Json:
        return json.loads(self.call(*words, "--json", ok=ok))

    def status(self) -> Json | None:
        done = self.command("status", "--json", ok=None, timeout=20)
        return json.loads(done.stdout) if done.returncode in (0, 4) else None

    def must_status(self) -> Json:
        if (status := self.status()) is None:
            self.process.check()
            raise Failed(f"{self.name} does not answer:\n{tail(self.log)}")
        return status

    def engine_status(self) -> Json:
        return self.json("engine", "status")

    def served(self) -> int | None:
        status = self.status()
        return status["engine"]["served"] if status and status["engine"]["state"] == "serving" else None

    def serving(self, version: int | None = None) -> Json:
        """Waits until the engine serves, and returns its status."""
        return until(f"version {version} served",
                     lambda: (s := self.engine_status())["state"] == "serving" and version in (None, s["served"]) and s)

    def objects(self, policy: str) -> list[Json]:
        return [o for o in self.must_status()["objects"] if o["policy"] == policy]

    def holds(self, policy: str, to: int) -> bool:
        """Says whether the host has all of an object that ends in this version."""
        objects = (self.status() or {}).get("objects", ())
        return any(o["policy"] == policy and o["to"] == to and o["have"] == o["pieces"] for o in objects)

    def health(self, policy: str) -> Json:
        return self.json("health", "--policy", policy, ok=(0, 4, 8))

    def publish(self, policy: str, directory: Path, anchor: bool = False, as_is: bool = False) -> Json:
        return self.json("seed", "publish", directory, "--policy", policy, *["--anchor"] * anchor, *["--as-is"] * as_is)

    def apply(self, patch: Path, old: int, new: int, *more: str, ok: Sequence[int] = (0,)) -> str:
        done = self.command("engine", "apply", patch, "--from", old, "--to", new, "--timeout", "60s", *more, ok=ok, timeout=900)
        return done.stdout + done.stderr

    def apply_in_background(self, patch: Path, old: int, new: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen([self.fleet.tools.godwit, "engine", "apply", patch, "--from", str(old), "--to", str(new),
                                 "--run", self.sockets, "--timeout", "60s"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def drain(self, *options: str) -> None:
        self.call("drain", *options)

    @property
    def monitor(self) -> str:
        return f"{self.address}:{MONITOR}"

    def get(self, path: str) -> Reply:
        return fetch(self.monitor, path)

    def scrape(self) -> dict[str, float]:
        return samples(self.get("/metrics").body)

    def log_has(self, *words: str) -> str | None:
        """Returns the last line of the log that has all of these words."""
        return next((line for line in reversed(self.process.text().splitlines()) if all(word in line for word in words)), None)

    def await_log(self, *words: str) -> str:
        """Another thread writes the daemon's log, so on a busy machine a line may follow the reply that it explains."""
        return wait_for(f"{self.name} logs {words}", 60, lambda: self.log_has(*words), [self.process])
