"""Builds an earlier revision from git, for tests of upgrades and for benchmarks."""

import fcntl
import os
import re
import shutil
import subprocess
from pathlib import Path

from harness import BUILD, TOP, Failed, run

LAST_RELEASE = re.findall(r"(?m)^LAST_RELEASE=(\w+)", (TOP / "tools/packages.sh").read_text())[0]
MAKE = """git -C "$1" archive "$2" | tar -x; autoreconf -fi; mkdir build; cd build
../configure -q --with-cuda=no --disable-dependency-tracking CC="$3" CXX="$4"
MAKEFLAGS= make -s -j"$(nproc)" src/daemon/godwitd tools/godwit tools/demo_engine tools/lab/forward tools/lab/synth; touch ../ready"""


def old_build(named: str = "") -> Path:
    """Returns the build of that revision, or else of the one in OLD, or else of the last release."""
    named = named or os.environ.get("OLD") or LAST_RELEASE
    if (Path(named) / "src/daemon/godwitd").exists():
        return Path(named)
    commit = run(["git", "-C", str(TOP), "rev-parse", "-q", "--verify", f"{named}^{{commit}}"]).stdout.strip()
    if not commit:
        raise Failed(f"{TOP} has no revision '{named}': fetch the whole history, or say OLD=REVISION or OLD=BUILD-FOLDER")
    place = BUILD / "older" / commit[:12]
    place.parent.mkdir(exist_ok=True)
    with place.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tools/check-release runs two checks at once.
        if not (place / "ready").exists():
            shutil.rmtree(place, ignore_errors=True)
            place.mkdir()
            compilers = re.findall(r"(?m)^(?:CC|CXX) = (.*)", (BUILD / "Makefile").read_text())
            if subprocess.run(["sh", "-ec", MAKE, "-", TOP, commit, *compilers], cwd=place, stdout=subprocess.DEVNULL).returncode:
                raise Failed(f"{commit} does not build in {place}")
    return place / "build"
