"""A mesh of real daemons on this machine, with its keys, its engines and the versions that it has published."""

from __future__ import annotations

import atexit
import itertools
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import TimeoutExpired
from typing import Any, TypeVar

from loopback import Forwarder, hold_block
from procs import Failed, Process, run, short_temp_dir, tail, wait_for

from .client import ask
from .commands import Json, Tools
from .demo import DemoEngine, digest
from .host import BULK, CONTROL, JOIN, Host, hosts_of
from .paths import BUILD, KEEP, SERIES
from .scripted import ScriptedEngine, free_port
from .versions import write

POLICY = "tiny-rl"
AnyFleet = TypeVar("AnyFleet", bound="Fleet")


class Fleet:
    """`islands` says how many each region gets. They serve the first policy, and the trainer's host is in the first region.

    Nothing runs until the test starts it, and everything ends with the `with` statement."""

    def __init__(self, islands: Mapping[str, int] | None = None, regions: Sequence[str] = (), policies: Sequence[str] = (POLICY,),
                 build: Path = BUILD, keep: bool = KEEP, has_trainer: bool = True) -> None:
        self.regions = list(regions or dict.fromkeys(["eu", *(islands or {})]))
        self.tools, self.policies, self.policy = Tools(build), list(policies), policies[0]
        self.hosts: list[Host] = []
        self.there: list[Host] = []  # These hosts have joined, and wait_served() waits for them.
        self.others: list[Process] = []  # A wait fails as soon as one of these ends.
        self.engines: dict[str, DemoEngine] = {}
        self.folders: dict[int, Path] = {}  # The directory of each version.
        self.published: list[Json] = []
        self.version, self.ids = -1, itertools.count(1)
        self.gates: dict[Host, int] = {}
        self.scripted: dict[Host, ScriptedEngine] = {}
        self.engine_options: list[str] = []
        self._engine_ports: dict[Host, int] = {}
        self.all_engines: list[tuple[Host, ScriptedEngine]] = []  # It includes those that have stopped.
        self.digests: dict[tuple[Path, int], str] = {}

        self.root = Path(tempfile.mkdtemp(prefix="godwit-", dir=short_temp_dir()))
        self.logs, self.mesh = self.root / "logs", self.root / "mesh"
        self.logs.mkdir()
        self.block, self._block_lock = hold_block()
        self.forwarder = Forwarder(self.tools.forward, self.block, self.regions, self.logs)
        self.at_end = ExitStack()
        self.at_end.callback(self._remove, keep)
        atexit.register(self.at_end.close)  # A subclass may fail in its constructor, before the `with` statement has begun.

        self.tools.call("mesh", "init", str(self.mesh), "--policy", ",".join(policies))
        self.release_key = self.mesh / f"release-{self.policy}.key"
        if has_trainer:
            self.trainer = self.add_host("trainer", self.regions[0], publishes=policies)
        self.islands = [self.add_island(f"{region}-{i + 1}", region) for region, n in (islands or {}).items() for i in range(n)]

    def __enter__(self: AnyFleet) -> AnyFleet:
        return self

    def __exit__(self, _kind: object = None, error: BaseException | None = None, *_: object) -> None:
        """A command that has hung prints nothing, so only the logs can explain it."""
        if isinstance(error, Failed) and isinstance(error.__cause__, TimeoutExpired):
            error.args = ("\n".join([str(error), *(f"--- {p.name}\n{tail(p.log)}" for p in self.processes())]),)
        self.at_end.close()

    def _remove(self, keep: bool) -> None:
        for process in *(host.process for host in self.hosts), self.forwarder.process:
            process.kill()
        self._block_lock.close()
        if keep:
            print(f"kept the mesh's files in {self.root}")
        else:
            shutil.rmtree(self.root, ignore_errors=True)

    def processes(self) -> list[Process]:
        return [host.process for host in self.hosts if host.process.popen] + [self.forwarder.process] + self.others

    def wait(self, what: str, seconds: float, condition: Callable[[], Any], every: float = 0.05) -> Any:
        return wait_for(what, seconds, condition, self.processes(), every)

    # Hosts

    def address(self, region: str, number: int) -> str:
        return f"127.{self.block}.{self.regions.index(region) + 1}.{number}"

    def inside(self, region: str) -> list[str]:
        """Returns the words that make a command run in the region."""
        return []

    def add_host(self, name: str, region: str, island: str = "", serves: str = "", publishes: Sequence[str] = ()) -> Host:
        self.hosts.append(host := Host(self, name, region, island, serves, publishes))
        host.make()
        return host

    def add_island(self, name: str, region: str) -> Host:
        return self.add_host(name, region, f"island-{name}", self.policy)

    def start_forwarder(self, *options: str) -> None:
        """It forwards only to the hosts that have been added by now."""
        for host in self.hosts:
            host.outside.update(self.forwarder.add(host.address, control=CONTROL, bulk=BULK))
        self.forwarder.start(*options)

    def start_first(self, host: Host) -> None:
        """The first host has nobody to ask for the root record, so it gets a copy."""
        shutil.copy(self.mesh / "root.v1", host.state / "root")
        self.tools.call("mesh", "invite", "--dir", str(self.mesh), "--region", host.region, "--roles", "island,seed,join",
                        "-o", str(host.token))
        host.start(host.token)

    def start_trainer(self, *forwarder_options: str) -> None:
        self.start_forwarder(*forwarder_options)
        self.start_first(self.trainer)

    def start_mesh(self, *forwarder_options: str) -> None:
        self.start_trainer(*forwarder_options)
        self.join(*self.islands)

    def invite(self, host: Host, through: Host) -> None:
        roles = "seed,relay,join" if host.publishes else "relay,join" if host.answers_newcomers else "island"
        self.tools.call("mesh", "invite", "--dir", str(self.mesh), "--region", host.region, "--roles", roles, "-o", str(host.token),
                        "--bootstrap", f"{through.address}:{JOIN}={through.curve}", *["--island", host.island] * bool(host.island))

    def join(self, *hosts: Host) -> None:
        for host in hosts:
            host.join(self.trainer)
            self.there.append(host)

    # Versions

    def synthesise(self, name: str, *options: str) -> None:
        """Makes the checkpoints root/NAME/v0, v1 and so on with tools/lab/synth."""
        done = run([self.tools.synth, str(self.root / name), *options], 600)
        assert not done.returncode, done.stderr

    def publish(self, directory: Path | None = None) -> Json:
        """Without a directory, it publishes the next checkpoint of versions.py, whose number becomes `version`."""
        source = directory or write(self.root / f"v{self.version + 1}", self.version + 1)
        self.published.append(published := self.trainer.publish(self.policy, source))
        self.folders[published["version"]] = source
        if not directory:
            self.version += 1
        return published

    def wait_served(self, version: int, seconds: float = 60, every: float = 0.05) -> None:
        for host in self.there:
            self.wait(f"{host.name} serves version {version}", seconds, lambda host=host: host.served() == version, every)

    def advance(self) -> None:
        self.wait_served(self.publish()["version"])

    def current(self, host: Host) -> Path:
        """Waits for the checkpoint from which the host's engines start."""
        path = host.state / "checkpoints" / (host.serves or self.policy) / "CURRENT"
        self.wait(f"{host.name} has a checkpoint", 60, path.exists)
        return path

    # Demonstration engines

    def start_engine(self, host: Host, *options: str, checkpoint: Path | None = None, ranks: int = 0, opaque: str = "") -> DemoEngine:
        """By default the first island's engine has two ranks, so that slices are tested too."""
        ranks = ranks or (2 if host is self.islands[0] else 1)
        engine = self.engines[host.name] = DemoEngine(host, checkpoint or self.current(host), ranks=ranks, opaque=opaque)
        engine.options += options
        self.others.append(engine.process)
        engine.start()
        return engine

    def start_serving(self, directory: Path) -> None:
        """Starts the mesh, and returns when an engine on each island serves this first version."""
        self.start_mesh()
        self.publish(directory)
        for host in self.islands:
            self.start_engine(host)
        self.wait_served(0)

    def fresh(self, version: int, ranks: int = 1) -> str:
        key = self.folders[version], ranks
        if key not in self.digests:
            self.digests[key] = digest(*key, self.tools.build)
        return self.digests[key]

    def check_answer(self, e: DemoEngine) -> int:
        """Returns the engine's version, after checking that it computes what a fresh load of that version computes."""
        answer = e.ask()
        version = answer["version"]
        want = self.fresh(version, e.ranks) if version in self.folders else None
        if answer["digest"] != want:
            raise Failed(f"{e.process.name} computes with weights of digest {answer['digest']} and says version {version}; "
                         f"a fresh load of {self.folders.get(version)} gives {want}")
        return version

    def prove(self, version: int | None = None) -> None:
        for e in self.engines.values():
            got = self.check_answer(e)
            if version is not None and got != version:
                raise Failed(f"{e.process.name} serves version {got}, expected {version}")

    def never_back(self) -> None:
        for e in self.engines.values():
            came = [int(n) for n in re.findall(r"resume version (\d+)", e.process.text())]
            if came != sorted(came):
                raise Failed(f"{e.process.name} went back to an older version: {came[-5:]}")

    # Gates with scripted engines

    def add_gated(self, name: str, region: str = "eu", kind: str = "vllm", **gate: str) -> Host:
        host = self.add_host(name, region, name, self.policy)
        self.islands.append(host)
        self.gates[host], self._engine_ports[host] = free_port(), free_port()
        host.set("gate", listen=f"127.0.0.1:{self.gates[host]}", engine=f"127.0.0.1:{self._engine_ports[host]}", kind=kind, **gate)
        return host

    def start_scripted(self, host: Host, *options: str, port: int = 0) -> ScriptedEngine:
        engine = self.scripted[host] = ScriptedEngine(
            self.logs, "--socket", str(host.sockets / "godwitd.sock"), "--checkpoint", str(self.current(host)), "--kind",
            host.settings["gate"]["kind"], *self.engine_options, *options, port=port or self._engine_ports[host])
        self.all_engines.append((host, engine))
        self.at_end.callback(engine.stop)
        return engine

    def start_island(self, host: Host) -> None:
        """The island joins or comes back, and starts its engine."""
        if host.token.exists():
            host.start()
        else:
            self.join(host)
        self.start_scripted(host)

    def kill_island(self, host: Host) -> None:
        """The daemon goes first, so that the engine can still say which requests it took."""
        host.kill()
        self.scripted[host].lines()
        self.scripted.pop(host).stop()

    def is_open(self, host: Host) -> bool:
        return ask(self.gates[host], path="/readyz", method="GET").status == 200

    def wait_open(self, host: Host) -> None:
        self.wait(f"the gate of {host.name} opens", 60, lambda: self.is_open(host))

    def open_gates(self) -> None:
        """Publishes a first version in a mesh that runs, and returns when every gate has an engine that serves it."""
        self.publish()
        for host in self.gates:
            self.start_scripted(host)
            self.wait_open(host)

    def taken(self) -> list[tuple[int, Host]]:
        """Returns the request's id and the host for every time that an engine has begun one."""
        return [(int(line.split()[1]), host) for host, engine in self.all_engines
                for line in (engine.lines() if engine in self.scripted.values() else engine.said) if line.startswith("took ")]

    def taken_by(self, host: Host) -> int:
        return sum(taker is host for _, taker in self.taken())

    # The pool on the trainer's host, and the monitors

    def add_pool(self, **settings: str) -> None:
        self.port = free_port()
        self.trainer.set("pool", listen=f"127.0.0.1:{self.port}", policy=self.policy, **settings)

    def start_pool(self) -> None:
        """Starts the mesh, and returns when the pool has every gated island ready with a first version."""
        self.start_trainer()
        self.publish()
        for host in self.gates:
            self.start_island(host)
        self.wait_ready(len(self.gates))

    def start_monitored(self, *islands: str, **publish: str) -> None:
        """Starts a mesh in which every host has a monitor. The name of each gated island begins with its region."""
        self.add_pool()
        self.trainer.set("publish", head_renew="1s", **publish)
        for name in islands:
            self.add_gated(name, name.rsplit("-", 1)[0], drain="60s").island = f"rollout-{name[-1]}"
        for host in self.hosts:
            host.set("monitor", listen=host.monitor)
        self.start_mesh()

    def metric(self, name: str, port: int = 0) -> int:
        lines = ask(port or self.port, path="/metrics", method="GET").body.decode().splitlines()
        value, = (line.split()[-1] for line in lines if line.startswith(f"godwit_pool_{name}"))
        return int(value)

    def wait_ready(self, islands: int, port: int = 0) -> None:
        self.wait(f"{islands} islands are ready", 60, lambda: self.metric("ready_islands", port) == islands)

    def pool_trouble(self) -> tuple[str, str] | None:
        """Returns the code and the text of what `health` says is wrong with the pool's host."""
        host, = (host for host in hosts_of(self.trainer.health(self.policy)).values() if host["pool"])
        return (host["trouble"]["code"], host["last_error"]) if host["trouble"] else None


@contextmanager
def standalone_host(base: Path = SERIES / "v0", gpu: bool = False, start: bool = True) -> Iterator[Host]:
    """A host without a mesh, whose engines get their patches from Host.apply()."""
    with Fleet(has_trainer=False) as fleet:
        host = fleet.add_host("host", "eu")
        host.base, host.has_gpu = base, gpu
        if start:
            host.start()
        try:
            yield host
        except Exception:
            for log in sorted(fleet.logs.iterdir()):
                print(f"=== {log.name}\n{tail(log, 60)}")
            raise
