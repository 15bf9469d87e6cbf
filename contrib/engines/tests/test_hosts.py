#!/usr/bin/env python3
"""Runs a real engine across two hosts, which are network namespaces with a daemon and a `godwit serve` each.

After each version, all tensors on both hosts and the log probabilities must equal those of a stock engine on one host. A client
asks the gate all the time, and each answer must be that of a version in its label. In some cases a host loses its network and all
its processes in the middle of a commit, and comes back. The test needs root, or user namespaces.
"""

from __future__ import annotations

import argparse
import concurrent.futures
import contextlib
import http.client
import json
import os
import shlex
import signal
import sys
import tempfile
import threading
import time
import tomllib
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.metadata import version as release_of
from pathlib import Path

from served import BUILD, OFFLINE, PATHS, end_on_signals

from machines import Internet, Machine, ip  # isort: skip  (served has made it importable)
from procs import wait_for  # isort: skip
from wan.regions import enter_own_network  # isort: skip

if __name__ == "__main__":
    enter_own_network()  # before torch starts any thread

import zoo
from engines import ENGINES, PROBE_ENTRY_POINTS, PROMPTS, Engine, Json, Setup, differences, write_distribution
from zoo_cases import setup

GATE_PORT = 8100
RUNAI = '--load-format runai_streamer --model-loader-extra-config {"distributed":true}'
PYTHON = f"""#!/bin/sh
exec unshare --mount sh -c 'mount -t tmpfs tmpfs /dev/shm && exec "$@"' sh {shlex.quote(sys.executable)} "$@"
"""
"""The engines take workers that see the same shared memory to be on one host."""
FORK = """import contextlib, importlib, multiprocessing.context, sys
if sys.orig_argv[1:2] == ["-m"]:
    multiprocessing.context._concrete_contexts["spawn"] = multiprocessing.context._concrete_contexts["fork"]
    for module in {}:
        with contextlib.suppress(ModuleNotFoundError):
            importlib.import_module(module)
"""
"""Saves each worker its imports, as forkserver.py does."""


def until(what: str, condition: Callable[[], bool]) -> None:
    wait_for(what, 600, condition, every=0.25)


@dataclass(frozen=True)
class Case:
    family: str
    setup: Setup
    """As the engine would be started on one host."""
    node: Callable[[int, str], str]
    """The further options for the node of this number, given the first node's address."""
    splits_tensors: bool
    """Whether some tensor is split between the hosts."""
    lose: tuple[int, str] | None = None
    """The node that is lost, and what it was about to tell its daemon (probe/hold.py). At "paused" only the other node has the
    new weights. At "resumed" the island has committed."""
    by_loader: bool = False
    shared_loader: str = ""
    """The options for a loader whose workers share the reading. Only the first node then has files, and the other one streams."""


def sglang_node(number: int, first: str) -> str:
    return f"--nnodes 2 --node-rank {number} --dist-init-addr {first}:5000"


def vllm_node(number: int, first: str) -> str:
    return f"--nnodes 2 --node-rank {number} --master-addr {first}"


def vllm_replica(number: int, first: str) -> str:
    return f"--data-parallel-size-local 1 --data-parallel-address {first}" + " --headless --data-parallel-start-rank 1" * number


CASES = {
    "vllm": {
        "tp": Case("qwen3-moe", setup("--tensor-parallel-size 2", 2, "gloo_collectives"), vllm_node, True, (1, "paused")),
        "ep": Case("qwen3-moe", setup("--tensor-parallel-size 2 --enable-expert-parallel", 2, "gloo_collectives local_experts"),
                   vllm_node, True, (0, "resumed")),
        "pp": Case("qwen3-moe", setup("--pipeline-parallel-size 2", 2), vllm_node, False, (0, "paused")),
        "dp": Case("qwen3-moe", setup("--data-parallel-size 2 --enable-expert-parallel", 2, "uneven_collectives local_experts"),
                   vllm_replica, False, (1, "resumed")),
        "tp-sources": Case("qwen3", setup("--tensor-parallel-size 2", 2, "gloo_collectives"), vllm_node, True, shared_loader=RUNAI),
        "dense-dp": Case("qwen3", setup("--data-parallel-size 2", 2), vllm_replica, False, (1, "paused")),
    },
    "sglang": {
        "tp": Case("qwen3-moe", setup("--tp-size 2", 2), sglang_node, True, (1, "paused")),
        "ep": Case("qwen3-moe", setup("--tp-size 2 --ep-size 2", 2, "local_experts"), sglang_node, True, (0, "resumed")),
        "pp": Case("qwen3-moe", setup("--pp-size 2", 2), sglang_node, False, (0, "paused")),
        "tp-sources": Case("qwen3", setup("--tp-size 2", 2), sglang_node, True, shared_loader=RUNAI),
        "tp-loader": Case("qwen3", setup("--tp-size 2 --dtype float16", 2), sglang_node, True, by_loader=True),
        "pp-loader": Case("qwen3", setup("--pp-size 2 --dtype float16", 2), sglang_node, False, by_loader=True),
    },
}


class Node:
    """One host of the engine. Its workers' probes listen in `sockets`."""

    def __init__(self, internet: Internet, kind: type[Engine], case: Case, sockets: Path, forked: bool) -> None:
        self.machine, self.address = internet.private()
        self.link = f"to{internet.count}"
        home = self.machine.home
        self.log, self.hold, self.starts = home / "serve.log", home / "hold", 0
        self.log.touch()
        (home / "sitecustomize.py").write_text(FORK.format(kind.preload) if forked else "")
        (home / "python").write_text(PYTHON)
        (home / "python").chmod(0o755)
        project = tomllib.loads((PATHS[0] / "pyproject.toml").read_text())["project"]
        write_distribution(home, project["name"], project["version"], project["entry-points"])
        write_distribution(home, "probe", "0", {group: points | {"hold": "probe.hold:register"}
                                                for group, points in PROBE_ENTRY_POINTS.items()})
        self.machine.env |= client_of(kind, case.setup, "", sockets).start_environment(False)
        self.machine.env |= OFFLINE | kind.base_environment(home) | {
            "GODWIT_PYTHON": str(home / "python"), "PROBE_SOCKETS": str(sockets), "PROBE_HOLD": str(self.hold),
            "GLOO_SOCKET_IFNAME": "out", "VLLM_HOST_IP": self.address, "SGLANG_HOST_IP": self.address}
        self.words: list[str] = []

    def serve(self) -> None:
        self.process = self.machine.start(self.log, "serve", *self.words)

    def await_start(self) -> None:
        def has_started() -> bool:
            assert self.process.poll() is None, "godwit serve has ended"
            return self.log.read_text(errors="replace").count("godwit: serving ") > self.starts

        until(f"the engine serves on {self.address}", has_started)
        self.starts = self.log.read_text(errors="replace").count("godwit: serving ")

    def engine(self) -> Json:
        said = self.machine.run("engine", "status", "--json", code=None)
        return dict(json.loads(said[said.index("{"):]))

    def lose(self) -> None:
        """As in a power failure, the others hear nothing more. All processes in the namespace were started by this test."""
        ip(f"link set {self.link} down")
        space = os.readlink(self.machine.inside[1].partition("=")[2])
        holder = self.machine.inside[1].split("/")[2]
        for sign in signal.SIGSTOP, signal.SIGKILL:
            for process in Path("/proc").glob("[0-9]*"):
                with contextlib.suppress(OSError):
                    if process.name != holder and os.readlink(process / "ns/net") == space:
                        os.kill(int(process.name), sign)
        self.process.wait()
        self.hold.unlink()

    def come_back(self) -> None:
        ip(f"link set {self.link} up")
        self.machine.run("up")
        self.serve()


def client_of(kind: type[Engine], how: Setup, url: str, sockets: Path) -> Engine:
    """Returns the methods of an Engine for one that somebody else has started. `label` is that of the last reply."""
    class Client(kind):
        def __init__(self) -> None:
            self.setup, self.url, self.directory = how, url, sockets

        def ask(self, *arguments, **body):
            reply = super().ask(*arguments, **body)
            self.label = reply["weight_version_start"], reply["weight_version_end"]
            return reply

        def tensors(self) -> dict[str, str]:
            for path in sockets.glob("*.sock"):
                if not Path("/proc", path.stem, "cwd").exists():
                    path.unlink()
            return super().tensors()
    return Client()


@contextlib.contextmanager
def asking(client: Engine, answers: list[tuple[tuple[int, int], Json]]) -> Iterator[None]:
    """Sends one request after the other. Refusals and lost connections are no answers."""
    def ask() -> None:
        while not done.is_set():
            try:
                answer = client.complete(PROMPTS[0], True, client.replicas()[0])
                answers.append((client.label, answer))
            except (OSError, http.client.HTTPException):
                time.sleep(0.1)

    done, before = threading.Event(), len(answers)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        result = pool.submit(ask)
        try:
            until("an answer", lambda: result.done() or len(answers) > before)
            yield
        finally:
            done.set()
        result.result()


def check_answers(answers: list[tuple[tuple[int, int], Json]], references: list[Json]) -> None:
    """The prompt is scored in one forward pass, so even a request that runs across a commit must have one version's scores."""
    for (start, end), answer in answers:
        wanted = [reference["generated"][0] for reference in references[start:end + 1]]
        assert answer["prefill"] in [each["prefill"] for each in wanted], f"an answer is of none of the versions {start} to {end}"
        assert start != end or answer == wanted[0], f"an answer differs from that of version {start}"


def is_ready(url: str) -> bool:
    try:
        with urllib.request.urlopen(f"{url}/readyz", timeout=5):
            return True
    except OSError:
        return False


def run_case(kind: type[Engine], case: Case, work: Path, trainer: Machine, nodes: list[Node]) -> str:
    checkpoints = zoo.versions(case.family, work)
    checkpoints.append(checkpoints[0])
    references = [kind.fresh(checkpoint, case.setup) for checkpoint in checkpoints]
    assert len({str(reference["generated"][0]["prefill"]) for reference in references}) == 3, "the versions answer alike"
    token = trainer.json("up", "--publish", "tiny", "--advertise", "10.99.0.1")["token"]
    if not case.shared_loader:  # Otherwise the second node could unpack it before it is told to stream.
        trainer.run("seed", "publish", checkpoints[0])
    url = f"http://{nodes[0].address}:{GATE_PORT}"
    command = kind.command(Path("MODEL"), case.setup, None)
    for number, node in enumerate(nodes):
        node.machine.run("up", "--join", token, "--name", f"node{number}", "--region", "here", "--island", "both",
                         "--advertise", node.address, *(("--base", checkpoints[0]) if case.shared_loader and not number else ()))
        with (node.machine.home / f".config/godwit/node{number}.conf").open("a") as file:
            file.write("\n[gate]\nallow = 10.0.0.0/8\n" + "[serve]\nstreams = yes\n" * bool(case.shared_loader))
        node.machine.run("up")
        node.machine.env["PYTHONPATH"] += f":{BUILD / 'fast-loaders'}"
        node.words = [*(() if number else ("--gate", url.removeprefix("http://"))), kind.name,
                      *command[command.index("MODEL") + 1:], *case.node(number, nodes[0].address).split(), *case.shared_loader.split()]
        node.serve()
    if case.shared_loader:
        trainer.run("seed", "publish", checkpoints[0])
    client, answers, pauses = client_of(kind, case.setup, url, work / "probes"), [], []

    def await_version(version: int) -> None:
        until(f"both hosts serve version {version}", lambda: all(
            (engine["state"], engine["served"]) == ("serving", version) for engine in map(Node.engine, nodes)) and is_ready(url))

    def compare(version: int) -> None:
        wrong = differences(client.observe(), references[version])
        assert not wrong, "\n  ".join([f"version {version} has {len(wrong)} differences:", *wrong[:12]])
        assert client.label == (version, version), client.label
        for engine in map(Node.engine, nodes):
            assert engine["bytes_by_loader" if case.by_loader else "bytes_in_place"] and not engine["bytes_unverified"], engine
            assert case.by_loader or not engine["bytes_by_loader"], engine

    def update(version: int) -> None:
        with asking(client, answers):
            trainer.run("seed", "publish", checkpoints[version])
            await_version(version)
        pauses.append(max(engine["last_pause_ms"] for engine in map(Node.engine, nodes)))
        compare(version)

    for node in nodes:
        node.await_start()
    if case.shared_loader:
        assert ["is not used in this start" in node.log.read_text(errors="replace") for node in nodes] == [False, True]
    compare(0)
    update(1)
    for node in nodes:
        said = node.log.read_text(errors="replace")
        assert "the only one of the island" not in said and ("shares with other hosts" in said) == case.splits_tensors, said
        node.machine.run("health")
    if case.lose:
        lost, other = nodes[case.lose[0]], nodes[1 - case.lose[0]]
        with asking(client, answers):
            lost.hold.write_text(case.lose[1])
            trainer.run("seed", "publish", checkpoints[2])
            until("the commit", lost.hold.with_suffix(".reached").exists)
            if case.lose[1] == "paused":
                until("the other host has written its part", lambda: other.engine()["state"] == "reported")
            lost.lose()
            until("the other host ends its part", lambda: "again" in other.log.read_text(errors="replace").rpartition(
                "godwit: serving ")[2].partition("godwit: starting ")[2])
            assert not is_ready(url), "the gate is open although a host is lost"
            lost.come_back()
            for node in nodes:
                node.await_start()
            await_version(2)
        compare(2)
    else:
        update(2)
    update(3)
    check_answers(answers, references)
    across = sum(start != end for (start, end), _ in answers)
    return f"{len(answers)} answers, {across} across a commit; pauses of {', '.join(f'{ms:.0f}' for ms in pauses)} ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help="default: all")
    parser.add_argument("--engine", choices=list(CASES), help="run only this engine")
    parser.add_argument("--spawn", action="store_true", help="let the engines spawn their workers as usual, which is slower")
    options = parser.parse_args()
    chosen = [(engine, name) for engine in CASES for name in CASES[engine]
              if options.engine in (None, engine) and name in (options.cases or CASES[engine])]
    if missing := set(options.cases) - {name for _, name in chosen}:
        parser.error(f"no such case: {', '.join(sorted(missing))}")
    end_on_signals()
    ip("addr add 10.99.0.1/32 dev lo")
    internet_count = 0
    for engine, name in chosen:
        kind, case = ENGINES[engine], CASES[engine][name]
        with tempfile.TemporaryDirectory(prefix="gw-hosts-") as work, Internet(BUILD / "tools/godwit") as internet:
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            Path(work, "probes").mkdir()
            internet.count = internet_count  # The links of the last case may not be gone yet.
            trainer = internet.enter_context(Machine(internet.godwit, []))
            nodes = [Node(internet, kind, case, Path(work, "probes"), not options.spawn) for _ in range(2)]
            internet_count = internet.count
            try:
                print(f"ok: {engine} {release_of(engine)}, {name}: {run_case(kind, case, Path(work), trainer, nodes)}", flush=True)
            except BaseException:
                for node in nodes:
                    print(f"--- {node.address}", *node.log.read_text(errors="replace").splitlines()[-70:],
                          node.machine.run("status", code=None), sep="\n", flush=True)
                raise


if __name__ == "__main__":
    main()
