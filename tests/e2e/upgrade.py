#!/usr/bin/python3
"""A mesh of the last release is upgraded host by host and downgraded again, while versions are published and engines of both builds
serve. OLD names another revision, which is built from git, or the directory of a build. Arguments select stories by name."""
import itertools
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Optional

import numpy as np
import pool_precisions
from harness import BUILD, POLICY, TOP, Failed, Fleet, Host, Json, Tools, ask, body_of, in_order, main, series
from harness.publishing import Island, Weights, trainer_host
from old_build import old_build

FOLDERS = series("lr1e-6/bf16", 4)
RANK = """import sys, godwit, numpy
rank, name, file = int(sys.argv[1]), *sys.argv[2:]
with godwit.Publisher(rank=rank, ranks=2) as publisher, publisher.version() as version:
    version.put(name, numpy.load(file))"""


class Installed(Host):
    """A host with the daemon and the command of one build."""

    tools: Tools

    def start(self, token: Optional[Path] = None, tools: Optional[Tools] = None) -> None:
        self.tools = tools or self.tools
        super().start(token, self.tools)

    def health(self, policy: str) -> Json:
        return self.tools.json("health", "--policy", policy, "--run", str(self.sockets), ok=(0, 4, 8))


class Mixed:
    """Two hosts are one island, so that the builds must flip together; a third is across a border."""

    def __init__(self, fleet: Fleet, old: Tools, new: Tools) -> None:
        self.fleet, self.newest = fleet, -1
        self.trainer = self.fleet.trainer = self.add("seed", "eu", "", old)
        self.islands = [self.add("us-1", "us", "pair", old), self.add("us-2", "us", "pair", old), self.add("eu-1", "eu", "one", new)]
        self.fleet.islands = list(self.islands)
        relay = self.add("ap-1", "ap", "", new)
        self.fleet.start_mesh()
        relay.join(self.trainer)
        self.publish()
        for h, fleet.tools in zip(self.islands, (old, new, old)):
            self.fleet.start_engine(h)

    def add(self, name: str, region: str, island: str, tools: Tools) -> Installed:
        h = Installed(self.fleet, name, region, island, POLICY if island else "", [POLICY] if name == "seed" else [])
        h.tools = tools
        self.fleet.hosts.append(h)
        h.make()
        return h

    def publish(self) -> None:
        self.newest += 1
        assert self.fleet.publish(FOLDERS[self.newest % len(FOLDERS)])["version"] == self.newest

    def sees_all(self, h: Host) -> bool:
        summary = h.health(POLICY)["summary"]
        return [summary[k] for k in ("hosts", "serving_head", "poisoned", "unreachable")] == [5, 3, 0, 0]

    def remembers(self, h: Host) -> bool:
        """Version 1 was served before the first restart, so its entries have passed through the files of both builds."""
        answers = [self.fleet.tools.json("ledger", "--version", str(v), "--run", str(h.sockets), ok=(0, 8)) for v in (1, self.newest)]
        return all(not a["partial"] and a["versions"][0]["serving_ms"]["hosts"] == 3 for a in answers)

    def settle(self) -> None:
        self.publish()
        self.fleet.wait_served(self.newest)
        self.fleet.prove(self.newest)
        for h in self.fleet.hosts:
            self.fleet.wait(f"health on {h.name} shows all serving version {self.newest}", 60, lambda: self.sees_all(h), every=0.3)
        for h in (self.trainer, self.islands[0]):
            self.fleet.wait(f"the ledger on {h.name} has the entries of all islands", 60, lambda: self.remembers(h), every=0.3)

    def install(self, h: Installed, tools: Tools) -> None:
        h.stop()
        self.fleet.prove(self.newest)  # engines serve without their daemon
        h.tools = tools
        with ThreadPoolExecutor(1) as pool:
            meanwhile = pool.submit(self.publish if h is not self.trainer else self.fleet.prove)
            h.start()
            meanwhile.result()
        self.settle()


def hosts_change_one_by_one(old: Tools) -> None:
    new = Tools(BUILD)
    with Fleet(regions=["eu", "us", "ap"], build=old.build, has_trainer=False) as fleet:
        mesh = Mixed(fleet, old, new)
        mesh.settle()
        # The tool of each build drives the daemons of both.
        for order, fleet.tools in (([*mesh.islands, mesh.trainer], old), ([mesh.trainer, *mesh.islands], new)):
            for tools, word in ((new, "upgraded"), (old, "downgraded")):
                for h in order:
                    mesh.install(h, tools)
                    print(f"- {h.name} {word}: all serve version {mesh.newest} bit for bit, and health says so on every host")
        mesh.fleet.never_back()
        for h in fleet.hosts:
            for trouble in ("does not decode", "did not verify", "cannot decode", "decoded tensor", "after decoding",
                            "failed verification", "damaged", "do not allow"):
                if h.log_has(trouble):
                    raise Failed(f"{h.name}: {h.log_has(trouble)}")


def a_pool_keeps_its_islands_and_its_hold(old: Tools) -> None:
    """Each build makes a hold, which outlasts the change of every host to the other build."""
    with pool_precisions.Story() as s:
        for tools in old, s.tools:
            held = s.version
            s.call("/hold", precision="fp8")
            for host in s.fp8, s.trainer, s.bf16:
                host.restart(tools)
                for island in s.gates:
                    s.wait_open(island)
                s.wait_ready(1)
                assert "1 of 1" in s.update()
                assert s.generate("bf16", stream=True).stamp() == (s.version, s.version)
                evaluation = ask(s.port, body_of(""), f"exact={held}")
                assert (pool_precisions.precision_of(evaluation), evaluation.stamp()) == ("fp8", (held, held)), evaluation
            s.trainer.call("hold", "--release")
            s.wait_ready(2)
            assert "2 of 2" in s.update()


def ranks_of_both_builds_publish(old: Tools) -> None:
    """A job's nodes and its daemon are upgraded at different times. Each library comes with its own Python package."""
    packages = [{"GODWIT_LIBRARY": str(build / ".libs/libgodwit.so.0"), "PYTHONPATH": str(source / "contrib/python")}
                for source, build in ((old.build.parent, old.build), (TOP, BUILD))]
    with trainer_host() as host:
        weights, version = Weights({"a": ("I16", (64, 64)), "b": ("I16", (64, 64))}), 0
        host.publish(POLICY, weights.save(host.fleet.root / "v0"))
        island = Island(host)
        for daemon in old, host.fleet.tools:
            host.restart(daemon)
            for mix in itertools.product(packages, repeat=2):
                weights.step()
                version, ranks = version + 1, []
                for rank, (name, bits) in enumerate(weights.items()):
                    np.save(file := host.fleet.root / f"{name}.npy", bits)
                    ranks.append(subprocess.Popen([sys.executable, "-c", RANK, str(rank), name, file],
                                                  env=os.environ | mix[rank] | {"GODWIT_JOB": f"job-{version}"}))
                assert [rank.wait(120) for rank in ranks] == [0, 0]
                island.equals(version, weights)


def test() -> None:
    stories = {s.__name__: s for s in (hosts_change_one_by_one, a_pool_keeps_its_islands_and_its_hold, ranks_of_both_builds_publish)}
    in_order(*(stories[name] for name in sys.argv[1:] or stories), given=Tools(old_build()))


if __name__ == "__main__":
    main(test)
