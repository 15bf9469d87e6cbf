#!/usr/bin/python3
"""A mesh of an older build is upgraded host by host and downgraded again, with the trainer's host first and with it last, while versions
are published and engines of both builds serve. OLD: a revision, which is built from git, or the folder of a build."""
import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Optional

from harness import BUILD, POLICY, TOP, Failed, Fleet, Host, Json, Tools, main, run, series

FOLDERS = series("lr1e-6/bf16", 4)
# Debian's own compiler, with which these commits were released.
MAKE = """git -C "$1" archive "$2" | tar -x; autoreconf -fi; mkdir build; cd build
../configure -q --with-cuda=no --disable-dependency-tracking CC=/usr/bin/gcc CXX=/usr/bin/g++
MAKEFLAGS= make -s -j"$(nproc)" src/daemon/godwitd tools/godwit tools/demo_engine tools/lab/forward tools/lab/synth; touch ../ready"""


def old_build(named: str) -> Path:
    if named and (Path(named) / "src/daemon/godwitd").exists():
        return Path(named)
    commit = run(["git", "-C", str(TOP), "rev-parse", "-q", "--verify", f"{named}^{{commit}}"]).stdout.strip()
    if not commit:
        raise Failed(f"{TOP} has no revision '{named}': fetch the whole history, or say OLD=REVISION or OLD=BUILD-FOLDER")
    place = BUILD / "older" / commit[:12]
    if not (place / "ready").exists():
        shutil.rmtree(place, ignore_errors=True)
        place.mkdir(parents=True)
        if subprocess.run(["sh", "-ec", MAKE, "-", TOP, commit], cwd=place, stdout=subprocess.DEVNULL).returncode:
            raise Failed(f"{commit} does not build in {place}")
    return place / "build"


class Installed(Host):
    """A host with the daemon and the tool of one build, and only the sections of the configuration that it knows."""

    tools: Tools

    def start(self, token: Optional[Path] = None, tools: Optional[Tools] = None) -> None:
        self.tools = tools or self.tools
        self.write_conf()
        known = run([self.tools.godwitd, "--print-config"]).stdout
        sections = re.split(r"(?m)^(?=\[)", self.conf.read_text())
        self.conf.write_text("".join(s for s in sections if s.split("\n")[0] in known))
        self.process.start([self.tools.godwitd, "--config", str(self.conf), *(["--join", str(token)] if token else [])])
        self.wait_up()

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


def test() -> None:
    old, new = Tools(old_build(os.environ.get("OLD", ""))), Tools(BUILD)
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


if __name__ == "__main__":
    main(test)
