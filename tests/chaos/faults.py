"""The machines of a plan, each in its own network namespace and with its own disk, and the faults that happen to them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from harness import BUILD, LIBC, TOP, Failed, Fleet, Host, environment_for, hosts_of, install_mock, wait_for, write_script
from harness.mock_process import IGNORED
from harness.unsynced import SlowSyncs
from debian import program
from evidence import Evidence, shared_part
from machines import Internet, ip
from plan import BACKGROUND, BF16_BASE, DIRECTORY_STARTS, IGNORING, KILLED_STARTS, REARRANGED, LOSE_MESSAGES, SCALER, SMALL_BUDGETS
from plan import FAULTS, LOST_VERSION, ON_GPU, POWER_FAILURE, SLOW_ENGINE, UNEQUAL_SLOTS, HostPlan
from wan.regions import CLONE_NEWNET

POLICY = "tiny"
PORT, POOL_PORT, GATE_PORT, RANKS_PORT, MIRROR_PORT = 443, 8000, 8100, 7604, 8080
DEFAULT_CACHE_AGE = 2
RELAYS = {"relay": f"10.99.0.1:{PORT}", "relay2": f"10.99.0.2:{PORT}"}
BLACK_HOLE = "10.77.0"  # Packets to these addresses vanish.
STALL_S, SLOW_BYTES_PER_S = 10, 40000
STEP_LIMIT_S = 20  # the engines' own limit for a step
FULL_START_S = 45  # It allows for the backoff, and for the end of the last engine's workers.
ENGINE_REQUESTS = 4
# The clients then fill more than two islands, the demand follows within seconds, and requests wait as long as without a scaler.
SCALED_TIMEOUT_S = 60
SCALED_POOL = {"engine_requests": ENGINE_REQUESTS, "wait": "3s", "update_timeout": f"{SCALED_TIMEOUT_S}s"}
UNREACHABLE = 3  # an exit code of `godwit`
PATIENCE_S = int(os.environ.get("PATIENCE") or 180)
"""Whatever has not happened after this time is taken for a stall."""
PYTHON = Path(sys.executable).name[:15]  # the name of an engine's process
PLANNED_RESTART = re.compile(r"the new version has another|not the base|the stream of its weights has ended")
ENGINE_END = re.compile(r"godwit: \w+ has ended with status|while it was loading")


def until(what, condition):
    return wait_for(what, PATIENCE_S, condition, every=0.1)


def python_for(directory, source, build, python=sys.executable):
    """Writes a script that runs Python with the packages and the library of one source tree and its build."""
    places = [directory, TOP / "tests/chaos", TOP / "tests/e2e",
              *(source / "contrib" / name for name in ("python", "engines", "trainers"))]
    variables = environment_for(build / ".libs/libgodwit.so.0") | {"PYTHONPATH": ":".join(map(str, places))}
    script = directory / "python"
    write_script(script, shlex.join(["env", *(f"{k}={v}" for k, v in variables.items()), str(python)]))
    return script


def processes():
    """Yields the id, the name, the state, the parent and the wait status of each process."""
    for file in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            head, _, rest = file.read_text().rpartition(")")
            yield int(file.parent.name), head.partition("(")[2], rest.split()[0], int(rest.split()[1]), int(rest.split()[-1])


@dataclass
class Report:
    """What `godwit health` has said."""

    is_content: bool
    run: str | None
    hosts: dict
    fleet: dict

    @property
    def troubles(self):
        return {name: row["trouble"]["code"] for name, row in self.hosts.items() if row["trouble"] and row["trouble"]["unhealthy"]}


class FaultyHost(Host):
    """It has a machine of its own, and a method for each fault."""

    fleet: PlannedFleet

    def __init__(self, fleet, name, machine, address, disk_bytes=1 << 30):
        super().__init__(machine, name)
        self.fleet, self.machine, self.address = fleet, machine, address
        fleet.hosts.append(self)
        self.killed = {}  # The name of each process that the test has killed, by its id.
        self.is_present = self.has_left = self.is_forgotten = False
        self._cuts, self._link_lock, self._disk_lock = 0, threading.Lock(), threading.RLock()
        self._limit_lock = threading.Lock()
        self.state.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={disk_bytes},mode=700", "disk", self.state], check=True)
        self._network = machine.inside[-1].removeprefix("--net=") if machine.inside else "/proc/1/ns/net"

    def enter(self):
        """Moves the calling thread into the host's network."""
        with open(self._network) as network:
            assert not LIBC.setns(network.fileno(), CLONE_NEWNET)

    def up(self, *options):
        """The command fails while a link is cut or the trainer's disk is full, and whoever has typed it then repeats it."""
        def attempt():
            try:
                with self._disk_lock:
                    return Host.up(self, *options)
            except Failed as error:
                if f"exited with {UNREACHABLE} " not in str(error) and "cannot save the new member's record" not in str(error):
                    raise
                print(f"`up` on {self.name} failed: {str(error).splitlines()[-1]}")

        return until(f"{self.name} is up", attempt)

    def running(self, *names):
        """The processes with one of these names that were started on this machine."""
        found = {}
        for pid, name, state, *_ in processes():
            with contextlib.suppress(OSError):
                if name in names and state != "Z" and f"HOME={self.machine.home}\0" in Path(f"/proc/{pid}/environ").read_text():
                    found[pid] = name
        return found

    def kill(self, *names):
        found = self.running(*names)
        self.killed |= found
        for pid in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        until(f"the killed processes of {self.name} end", lambda: not found.keys() & self.running(*names).keys())
        return bool(found)

    def kill_daemon(self, _seconds):
        until(f"{self.name} has a daemon to kill", lambda: self.kill("godwitd"))

    @contextlib.contextmanager
    def frozen(self, name):
        def send(number):
            for pid in found:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

        found = until(f"{self.name} has a process {name} to freeze", lambda: self.running(name))
        send(signal.SIGSTOP)
        yield lambda: found.keys() & self.running(name).keys()
        send(signal.SIGCONT)

    def frozen_daemon(self, seconds):
        with self.frozen("godwitd"):
            time.sleep(seconds)

    def await_complaint(self, is_there):
        """A frozen process must be named by `health`, unless Godwit replaces it first."""
        def is_named():
            return any(name.partition("-")[0] == self.name for name in self.fleet.health().troubles)

        until(f"`health` names {self.name}, which has a frozen process", lambda: is_named() or not is_there() or time.sleep(0.5))

    def stuck_daemon(self, _seconds):
        with self.frozen("godwitd") as is_there:
            self.killed |= self.running("godwitd")  # Its supervisor may do that.
            self.await_complaint(is_there)

    @contextlib.contextmanager
    def limited_link(self, bytes_per_s):
        """It limits what the host receives."""
        def change(verb, *words):
            device = f"to{self.address.split('.')[2]}"
            subprocess.run(["nsenter", "--net=/proc/1/ns/net", "tc", "qdisc", verb, "dev", device, "root", *words], check=True)

        with self._limit_lock:
            change("add", "tbf", "rate", f"{bytes_per_s:.0f}bps", "burst", "4k", "latency", "400ms")
            yield
            change("del")

    def slow_link(self, seconds):
        with self.limited_link(SLOW_BYTES_PER_S):
            time.sleep(seconds)

    def cut_link(self, seconds):
        self._count_cuts(1)
        time.sleep(seconds)
        self._count_cuts(-1)

    def _count_cuts(self, more):
        with self._link_lock:
            self._cuts += more
            ip(f"link set to{self.address.split('.')[2]} {'down' if self._cuts else 'up'}")

    def full_disk(self, seconds, spare_bytes=0, is_over=lambda: False):
        """Another program takes whatever space is or becomes free, but for `spare_bytes`."""
        with self._disk_lock, tempfile.TemporaryFile(dir=self.state) as ballast:
            end, size = time.monotonic() + seconds, 0
            while time.monotonic() < end and not is_over():
                disk = os.fstatvfs(ballast.fileno())
                more = max(0, disk.f_bavail * disk.f_frsize - spare_bytes)
                with contextlib.suppress(OSError):
                    os.posix_fallocate(ballast.fileno(), size, more)
                    size += more
                time.sleep(0.05)

    def deaths(self):
        """Describes the processes that have ended although the test did not end them."""
        lines = self.process.text().splitlines() if self.log.exists() else []
        killed = [line for line in lines if "event=was_killed" in line][[*self.killed.values()].count("godwitd"):]
        return [f"{self.name}: {line}" for line in lines
                if line in killed or re.search(r"event=crashed|Sanitizer|runtime error:", line)]


class ServingHost(FaultyHost):
    """Its daemon and its engine are kept running by `godwit serve`."""

    def __init__(self, fleet, plan: HostPlan, disk_bytes):
        self.plan, self.serve, self.logs, self.engine_kills, self.was_stuck = plan, None, [], 0, False
        super().__init__(fleet, plan.name, *fleet.net.private(has_route="proxy" not in plan.options), disk_bytes)
        source, build = (fleet.released.parent, fleet.released) if "released daemon" in plan.options else (TOP, BUILD)
        self.machine.godwit.write_text(self.machine.godwit.read_text().replace(str(BUILD), str(build)))
        install_mock(self.machine, fleet.kind, "model")
        self.machine.env["GODWIT_PYTHON"] = str(python_for(self.machine.home / "site", source, build))

    def join(self, _seconds=0):
        options, home = self.plan.options, self.machine.home
        base = self.fleet.base_of("bf16" if BF16_BASE in options else self.plan.precision)
        if "hub cache" in options:
            put_in_cache(home / ".cache/huggingface/hub", base)
        address = self.address.replace("10.88", BLACK_HOLE).rpartition(".")[0] if "unreachable address" in options else self.address
        advertises = not options.isdisjoint(("advertises", "unreachable address")) and "proxy" not in options
        choice = ["--precision", self.plan.precision]
        self.up("--join", self.fleet.token, "--timeout", 5, "--region", self.plan.region, "--island", self.plan.island,
                *(["--base", base] if "base directory" in options else []),
                *(choice if self.plan.precision else []),
                *(self.fleet.advertising(address) if advertises else []))
        mirror = {"mirror": f"http://{self.address[:-1]}1:{MIRROR_PORT}", "mirror_poll": "500ms"} if "mirror" in options else {}
        self.configure(host={"stop_wait": "60s" if self.plan.is_rented else "200ms"}, network=mirror, limits=self.fleet.limits,
                       gate={"drain": "500ms"} | self.fleet.small("body_max", "body_budget"),
                       serve={"scrub_every": "2s" if "large tensors" in self.fleet.options else "30ms"}
                       if BACKGROUND in self.fleet.options else {})
        self.engine_kills += "faulty gpu" in options
        self.start()
        if "faulty gpu" in options:  # Only a daemon that is running can tell `serve` why the first start has ended.
            self.await_line("godwit: serving")

    def start(self):
        self.up()
        log = self.machine.home / f"serve-{len(self.logs)}.log"
        log.touch()  # Another thread reads it as soon as it is listed.
        self.logs.append(log)
        flags = [f"--{name.replace(' ', '-')}" for name in ("in process", "reloads", "faulty gpu", "converting engine")
                 if name in self.plan.options]
        flags += ["--rearranged"] * (REARRANGED in self.fleet.options)
        flags += ["--driver", BUILD / "tests/apply/.libs/libcuda.so.1"] * (ON_GPU in self.fleet.options and "--in-process" in flags)
        flags += ["--few-slots"] * (UNEQUAL_SLOTS in self.fleet.options and self.name == "b")
        flags += ["--kv-transfer-config", "{}"] * (DIRECTORY_STARTS in self.plan.options)
        flags += ["--watchdog-timeout", STEP_LIMIT_S] * (self.fleet.kind == "sglang")
        self.machine.env["VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS"] = str(STEP_LIMIT_S)
        with self._disk_lock:
            self.serve = self.machine.start(self.logs[-1], "serve", "--name", self.name, "--gate", GATE_PORT, self.fleet.kind, *flags)
            self.await_line("godwit: (?!restarting the daemon)")
        self.is_present = True

    def await_line(self, pattern):
        until(f"`serve` on {self.name} says '{pattern}'",
              lambda: self.serve.poll() is not None or re.search(pattern, self.logs[-1].read_text()))

    def leave(self, _seconds=0):
        self.is_present, self.has_left = False, True
        self.serve.terminate()
        if status := self.serve.wait(PATIENCE_S):
            raise Failed(f"`serve` on {self.name} ended with status {status} after SIGTERM")
        self.down()

    def lose(self, _seconds=0):
        self.is_present = self.has_left = False
        while self.kill("godwit") | self.kill("godwitd", "python", "env", PYTHON):
            pass
        self.serve.wait()

    def stop(self, seconds):
        self.leave()
        time.sleep(seconds)
        if IGNORING in self.fleet.options and self.name == "a":
            self.start_ignoring_weights()
        self.start()

    def start_ignoring_weights(self):
        """`health` must name them, and `serve` must give up instead of trying an unwatched start, which would serve."""
        self.up()
        log = self.machine.home / "ignoring.log"
        with self._disk_lock:
            serve = self.machine.start(log, "serve", "--name", self.name, "--gate", GATE_PORT, self.fleet.kind, "--ignores-weights")
            until(f"`serve` on {self.name} gives up", lambda: serve.poll() is not None)
        if serve.returncode != 1 or "godwit: serving" in log.read_text() or IGNORED not in log.read_text():
            raise Failed(f"`serve` on {self.name} has not refused an engine that ignores weights:\n{log.read_text()}")
        until("`health` names the ignored weights",
              lambda: IGNORED in str(self.fleet.health().hosts.get(self.name)) or time.sleep(0.5))

    def reboot(self, seconds):
        self.lose()
        time.sleep(seconds)
        self.start()

    def empty_disk(self):
        """The host keeps its key and its membership."""
        self.lose()
        for name in "objects", "versions", "checkpoints":
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(self.state / name)

    @contextlib.contextmanager
    def halted_start(self):
        self.empty_disk()
        (order := self.machine.home / "slow-load").touch()
        self.start()
        self.await_line("mock: half way")
        yield
        order.unlink()

    def start_loses_host(self, _seconds):
        with self.halted_start():
            self.lose()
        self.start()

    def start_loses_daemon(self, seconds):
        with self.halted_start():
            self.kill_daemon(seconds)

    def start_loses_engine(self, _seconds):
        """The disk then has no room for a directory, so an engine whose stream had arrived must get another."""
        def has_started_again():
            return self.logs[-1].read_text().count("mock: half way") > 1

        began, streams, run = time.monotonic(), self.process.text().count("event=stream_complete"), self.fleet.health().run
        with self.halted_start():
            self.engine_kills += 1
            if "released daemon" in self.plan.options or self.process.text().count("event=stream_complete") == streams:
                self.kill(PYTHON)
                return
            threading.Timer(0.2, self.kill, [PYTHON]).start()
            model_bytes = sum(file.stat().st_size for file in self.fleet.base_of(self.plan.precision).iterdir())
            self.full_disk(FULL_START_S, model_bytes // 2, has_started_again)
            print(f"{self.name} has {'started' if has_started_again() else 'not started'} again on a full disk")
            if not has_started_again() and self.is_undisturbed(began, "trainer") and run == self.fleet.health().run:
                raise Failed(f"`serve` on {self.name} waits for a directory, although it could stream")

    def is_undisturbed(self, since, *others):
        """Whether the fault that is under way has been the only one on this host and those others."""
        return sum(act.host in (self.name, *others) and act.ended > since and act.what in (*FAULTS, "reboot", SLOW_ENGINE)
                   for act in self.fleet.evidence.acts) == 1

    def start_loses_source(self, seconds):
        """The slow link keeps the transfer going until the source dies."""
        self.empty_disk()
        with self.fleet.evidence.during("slow link", self.name), self.limited_link(SLOW_BYTES_PER_S):
            self.start()
            time.sleep(2)
            with self.fleet.evidence.during("kill trainer's daemon", "trainer"):
                self.fleet.trainer.kill_daemon(seconds)

    def kill_engine(self, _seconds):
        self.await_line("godwit: serving")  # `serve` gives up on an engine that has never served.
        self.engine_kills += 1
        until(f"{self.name} has an engine to kill", lambda: self.kill(PYTHON))

    def handovers(self, seconds):
        """The daemon may still be starting after an earlier fault."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.machine.run("drain", "--hand-over", "--timeout", 0, code=None)
            until(f"{self.name} is back in service", lambda: self.try_to("drain", "--undo"))
            time.sleep(0.5)

    def try_to(self, *words):
        with contextlib.suppress(Failed):
            self.machine.run(*words)
            return True
        return False

    def frozen_engine(self, seconds):
        with self.frozen(PYTHON):
            time.sleep(seconds)

    def slow_engine(self, seconds):
        """It is healthy, so `deaths` allows no restart for it. It waits within its own limit, or works for longer."""
        self.await_line("godwit: serving")
        order = self.machine.home / "long-step"
        how = "waits" if seconds < STEP_LIMIT_S else ("computes", "loads")[seconds % 2]
        order.with_suffix(".new").write_text(f"{how} {seconds}")
        order.with_suffix(".new").rename(order)
        began, engines, codes = time.monotonic(), self.running(PYTHON), set()
        while order.exists() and time.monotonic() < began + seconds + 5:  # If another fault ends the engine, the next repeats it.
            row = self.fleet.health().hosts.get(self.name) or {}
            if row.get("ranks") or codes:  # An engine that is still starting has been missed for another reason.
                codes.add((row.get("trouble") or {}).get("code"))
            time.sleep(2)
        order.unlink(missing_ok=True)
        print(f"during its long step, {self.name} was shown as {codes}")
        is_judged = "released daemon" not in self.plan.options and self.is_undisturbed(began) and engines == self.running(PYTHON)
        if is_judged and codes & {"engine_gone", "engine_not_following"}:
            raise Failed(f"`health` has taken the long step of {self.name} for a lost engine: {codes}")

    def stuck_engine(self, _seconds):
        """The present engine must have served, because one that is starting may take as long as its own limit for a start."""
        self.await_line(r"(?s)godwit: serving(?!.*godwit: starting)")
        self.was_stuck = True  # `serve` may restart it.
        with self.frozen(PYTHON) as is_there:
            self.await_complaint(is_there)

    def crashes(self):
        """The names of the requests that have crashed its engines."""
        file = self.machine.home / "crashes"
        return file.read_text().split() if file.exists() else []

    def deaths(self):
        said = [line for log in self.logs for line in log.read_text(errors="replace").splitlines()]
        deaths = [f"{self.name}: {line}" for line in said
                  if "has to be restarted" in line and not (PLANNED_RESTART.search(line) or ENGINE_END.search(line))]
        del deaths[:self.was_stuck]
        if len(lines := [line for line in said if ENGINE_END.search(line)]) > self.engine_kills + len(self.crashes()):
            deaths.append(f"{self.name}: the test has killed {self.engine_kills} engines, but `serve` says {lines}")
        if self.is_present and self.serve.poll() is not None:
            deaths.append(f"{self.name}: `serve` has ended with status {self.serve.returncode}")
        return deaths + super().deaths()


def put_in_cache(cache, model):
    """Lays the model out as huggingface_hub does."""
    repository, revision = cache / "models--org--model", secrets.token_hex(20)
    for directory in f"snapshots/{revision}", "blobs", "refs":
        (repository / directory).mkdir(parents=True)
    (repository / "refs/main").write_text(revision)
    for file in model.iterdir():
        blob = secrets.token_hex(32)
        (repository / "blobs" / blob).write_bytes(file.read_bytes())
        (repository / "snapshots" / revision / file.name).symlink_to(f"../../blobs/{blob}")


class PlannedFleet(Fleet):
    """This process must be the first of its own namespaces for processes, mounts and the network. They end with it."""

    def __init__(self, plan, base, released):
        super().__init__(policies=[POLICY], keep=False, has_trainer=False)
        self.options, self.base, self.released, self.net = plan.options, base, released, Internet(BUILD / "tools/godwit")
        self.kind, = plan.options & {"vllm", "sglang"}
        Path("/proc/sys/net/ipv4/ip_forward").write_text(str(int("relay" not in self.options)))
        ip(f"route add blackhole {BLACK_HOLE}.0/24")
        self.may_lose_messages = not self.options.isdisjoint(LOSE_MESSAGES)
        self.mirror, self.net.proxied_ports = None, range(PORT - 2, PORT + 1)
        self.culprits = {}  # How many engines each refused request has crashed, by its fingerprint.
        self.evidence = Evidence({host.name: host.island for host in plan.hosts},
                                 precisions={host.island: host.stamped_precision for host in plan.hosts})
        if SMALL_BUDGETS in self.options:
            self.evidence.held_max_bytes = (1100 if "large bodies" in self.options else 200) << 10
        self.precisions = plan.precisions
        for to in self.precisions[1:]:
            self.tools.call("project", str(base), "--to", to, "-o", str(self.base_of(to)))
        self.limits = {"stall": f"{STALL_S}s"} | ({"tunnel_memory": "1M"} if SMALL_BUDGETS in self.options else {})
        self._start_trainer(LOST_VERSION in self.options or any(event.what == POWER_FAILURE for event in plan.schedule))
        self.all_can_go_back = True
        self.islands = [ServingHost(self, host, self._disk_bytes(host, plan.schedule)) for host in plan.hosts]

    def host(self, name):
        return next(host for host in self.hosts if host.name == name)

    def base_of(self, precision):
        return self.base.with_name(f"base-{precision}") if precision in self.precisions[1:] else self.base

    def small(self, *settings):
        """With small budgets, these settings leave room for just one of the largest bodies."""
        return dict.fromkeys(settings * (SMALL_BUDGETS in self.options), f"{self.evidence.held_max_bytes >> 10}K")

    def _disk_bytes(self, host, schedule):
        """A small disk is little more than what the manual asks for. A trainer's full disk can end the path from the base."""
        may_need_anchor = any(event.what in ("new model", "held anchor", POWER_FAILURE)
                              or (event.what, event.target) == ("full disk", "trainer") for event in schedule)
        starts_from_base = not host.options.isdisjoint(("base directory", "hub cache")) and not may_need_anchor
        models = 20 if "small disk" not in host.options else 0.6 if starts_from_base and "reloads" not in host.options else 2.5
        self.all_can_go_back &= models > 2  # An engine reloads for that, from a copy of the model.
        models += BACKGROUND in self.options  # for the patches of a burst
        models += BF16_BASE in host.options and models < 2  # With room for an anchor, the converted copy has to give way.
        return int(models * sum(file.stat().st_size for file in self.base_of(host.precision).iterdir()))

    def advertising(self, address):
        """Of three ports, the last is the one that can carry everything."""
        return ["--advertise", f"{address}:{PORT}"] if "one port" in self.options else ["--advertise", address, "--port", PORT - 2]

    def _start_trainer(self, loses_power):
        has_relay = "relay" in self.options
        relays = dict([*RELAYS.items()][:has_relay * (1 + ("stuck daemon" in self.options or "frozen daemon" in self.options))])
        trainer = FaultyHost(self, "trainer", *self.net.private(has_route=not (has_relay and "proxy" in self.options)),
                             (384 if "large tensors" in self.options else 128) * max(1, len(self.precisions)) << 20)
        self.trainer = trainer
        self.output = trainer.machine.home / "out"
        self.output.mkdir()
        self.syncs = SlowSyncs(trainer.machine.home / "faults", trainer.state)
        trainer.machine.env |= self.syncs.environment(BUILD) if loses_power else {}
        made = trainer.up("--publish", POLICY, "--region", "home", "--pool", f"127.0.0.1:{POOL_PORT}", "--pool-root", self.output,
                          "--cluster", f"{trainer.address}:{RANKS_PORT}",
                          *(["--precisions", ",".join(self.precisions)] if self.precisions else []),
                          *(["--via", ",".join(relays.values())] if has_relay else self.advertising(trainer.address)))
        self.cluster, self.secret = made["cluster"], Path(made["cluster"]).with_name("publish.secret")
        publish = {"compact": "yes" if "compact" in self.options else "no"}
        trainer.configure(publish=publish | (self._start_mirror() if "mirror" in self.options else {}),
                          gate={"max_cache_age": DEFAULT_CACHE_AGE * ("kept caches" in self.options)} | self.small("body_max"),
                          pool=self.small("body_budget") | (SCALED_POOL if SCALER in self.options else {}), limits=self.limits)
        self.token = made["token"]
        for name, address in relays.items():
            relay = FaultyHost(self, name, self.net.public(address.split(":")[0]), address)
            relay.up("--relay", "--advertise", address, "--join", made["relay_tokens"][address])

    def _start_mirror(self):
        directory = Path(tempfile.mkdtemp(prefix="mirror-"))
        temporary = "".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (directory / "conf").write_text(
            "user root; daemon off; master_process off; pid pid; events {} "
            f"http {{ access_log access.log; {temporary} server {{ listen {MIRROR_PORT}; root files; }} }}")
        self.mirror = subprocess.Popen([program("nginx", BUILD), "-e", "error.log", "-p", directory, "-c", "conf"], cwd=directory)
        return {"mirror": directory / "files"}

    def lose_power(self, delay_s, is_over):
        """The trainer's disk loses a patch that was announced. The delay decides how many hosts have fetched it."""
        until("a patch waits for its sync", lambda: self.syncs.was_met() or is_over())
        if self.syncs.was_met():
            time.sleep(delay_s)
            with self.evidence.during("kill trainer's daemon", "trainer"), self.trainer.frozen("godwitd"):
                print(f"the power fails, and takes {self.syncs.forget_unsynced()} objects")
                self.syncs.set(0)
                self.trainer.kill("godwitd")
        self.syncs.set(0)

    def apply(self, event):
        host = self.host(event.target)
        method = {"kill trainer's daemon": "kill daemon", "long cut": "cut link"}.get(event.what, event.what).replace(" ", "_")
        with self.evidence.during("reboot" if event.what in KILLED_STARTS else event.what, host.name):
            getattr(host, method)(event.lasts_s)

    def health(self, asker=None):
        machine = (asker or self.trainer).machine
        done = subprocess.run([machine.godwit, "health", "--json", "--policy", POLICY], env=machine.env,
                              capture_output=True, text=True, timeout=PATIENCE_S)
        report = {"regions": []} | json.loads(done.stdout or "{}")
        return Report(not done.returncode, shared_part(report.get("run")), hosts_of(report), report.get("fleet", {}))

    def check_alive(self):
        """A daemon that has outlived `up` is adopted, and stays a zombie with its status. One that fails to start, for
        example because its join is refused, is a zombie only until the command that started it reports that."""
        deaths = [f"the daemon {pid} has ended with the wait status {status}" for pid, name, state, parent, status in processes()
                  if name == "godwitd" and state == "Z" and status and parent in (1, os.getpid())
                  and not any(pid in host.killed for host in self.hosts)]
        deaths += [death for host in self.hosts for death in host.deaths()]
        if self.mirror and self.mirror.poll() is not None:
            deaths.append(f"the mirror's server has ended with status {self.mirror.returncode}")
        if deaths:
            raise Failed("a process has died that the test did not kill:\n" + "\n".join(deaths))

    def shut_down(self):
        for host in self.hosts:
            if host.is_present:
                host.leave()
            elif host not in self.islands:
                host.down()
