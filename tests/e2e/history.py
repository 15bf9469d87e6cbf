#!/usr/bin/python3
"""A trainer's host starts again with more versions in its store than its board holds without a head (VERSIONS=N). It is their only
holder: a newcomer gets the newest from it, and the objects that exceed its limit for past versions leave the disk."""
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import numpy as np
from harness import Failed, Fleet, Host, main
from exports import write_shard

KEPT_MOST = 1024  # proto/STORE.md, "Past versions"


class History:
    """A long run of a small model, with a copy of every object that its trainer's host ever made."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.newest = fleet, -1
        self.archive = fleet.root / "archive"
        self.random = np.random.default_rng(1)
        self.weights = self.random.integers(0x3C00, 0x3E00, (64, 64), dtype="<u2")

    def step(self) -> None:
        folder = self.fleet.root / "model"
        self.weights.flat[self.random.integers(0, self.weights.size, 8)] ^= 1
        write_shard(folder / "model.safetensors", {"model.embed_tokens.weight": self.weights})
        # Not Fleet.publish: its fork of this process takes longer than the publication.
        done = subprocess.run([self.fleet.tools.godwit, "seed", "publish", folder, "--run", self.fleet.trainer.sockets],
                              capture_output=True, text=True, timeout=60)
        if done.returncode:
            raise Failed(f"version {self.newest + 1}: {done.stderr}")
        self.newest += 1
        self.fleet.folders, self.fleet.digests = {self.newest: folder}, {}

    def make(self, versions: int) -> None:
        """With the state in memory meanwhile, or syncs would take most of the time."""
        h = self.fleet.trainer
        h.stop()
        with tempfile.TemporaryDirectory(dir="/dev/shm") as fast:
            home, h.state = h.state, Path(shutil.move(h.state, fast))
            h.start()
            for i in range(versions):
                self.step()
                if i % 100 == 99 or i == versions - 1:
                    copy_missing(h.state / "objects", self.archive)
            h.stop()
            h.state = Path(shutil.move(h.state, home))

    def fill(self, h: Host) -> None:
        """As if the host, which is stopped, had never dropped anything."""
        copy_missing(self.archive, h.state / "objects")


def copy_missing(source: Path, target: Path) -> None:
    for folder in source.glob("[0-9a-f]*"):
        if not (target / folder.name).exists():
            try:
                shutil.copytree(folder, target / folder.name)
            except OSError:  # a skip that the next one has just replaced; callers count what is there
                shutil.rmtree(target / folder.name, ignore_errors=True)


def stored(h: Host) -> int:
    return len(os.listdir(h.state / "objects"))


def begin(fleet: Fleet, versions: int) -> History:
    """The trainer's host is stopped and has all of them; the island has not joined."""
    history = History(fleet)
    fleet.start_first(history.fleet.trainer)
    history.make(versions)
    history.fill(history.fleet.trainer)
    assert stored(history.fleet.trainer) >= versions
    return history


def newcomer(history: History) -> Host:
    fleet = history.fleet
    h = fleet.add_island("island", fleet.trainer.region)
    fleet.islands.append(h)
    fleet.join(h)
    fleet.start_engine(h)
    fleet.wait_served(history.newest)
    fleet.prove(history.newest)
    return h


def wait_tidy(h: Host) -> None:
    h.fleet.wait(f"{h.name} drops its oldest versions", 300, lambda: stored(h) <= KEPT_MOST, every=0.25)


def test() -> None:
    with Fleet() as fleet:
        history = begin(fleet, int(os.environ.get("VERSIONS", "1060")))
        history.fleet.trainer.start()
        newcomer(history)
        wait_tidy(history.fleet.trainer)
        print(f"a newcomer serves version {history.newest}; {stored(history.fleet.trainer)} objects are left")


if __name__ == "__main__":
    main(test)
