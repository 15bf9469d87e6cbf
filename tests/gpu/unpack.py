"""Unpacks the pieces that tools/gpu-pack has put beside this file, and runs tools/gpu-run with the same arguments.

Each engine gets a virtual environment in `unpacked`, which also sees the packages of the Python that runs this. Pieces that have been
unpacked are not read again. An engine is left out if none of its pieces is here.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import site
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import venv
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
UNPACKED = HERE / "unpacked"


def description(group: dict[str, Any] | None) -> str:
    """A virtual environment contains its own path and that of the Python which has made it."""
    return json.dumps([group, str(HERE), sys.prefix, sys.version])


def is_current(stamp: Path, group: dict[str, Any] | None) -> bool:
    return stamp.exists() and stamp.read_text() == description(group)


def extract(group: dict[str, Any], directory: Path) -> None:
    with tempfile.TemporaryFile(dir=UNPACKED) as whole:
        for name, digest in group["pieces"].items():
            if not (HERE / name).exists() or hashlib.sha256(data := (HERE / name).read_bytes()).hexdigest() != digest:
                raise ValueError(f"{HERE / name} is missing or incomplete, or belongs to another pack; copy it again")
            whole.write(data)
        whole.seek(0)
        with tarfile.open(fileobj=whole, mode="r|xz") as archive:
            archive.extraction_filter = lambda member, _: member  # The digests have shown that it is our own.
            archive.extractall(directory)


def unpack_godwit(group: dict[str, Any]) -> None:
    if not is_current(stamp := UNPACKED / "godwit/ready", group):
        shutil.rmtree(stamp.parent, ignore_errors=True)
        extract(group, stamp.parent)
        stamp.write_text(description(group))


def make_environment(name: str, group: dict[str, Any] | None, godwit: dict[str, Any]) -> None:
    directory = UNPACKED / name
    python, packages = directory / "bin/python", Path(sysconfig.get_path("purelib", "posix_prefix", {"base": directory}))
    if not is_current(stamp := directory / "ready", group):
        venv.create(directory, clear=True, symlinks=True)
        if group:
            extract(group, packages)
            subprocess.run([python, "-Wignore", "-m", "compileall", "-qq", "-j0", packages])  # Some files are for other Pythons.
        (packages / "zz_host.pth").write_text("".join(f"import site; site.addsitedir({path!r})\n" for path in [
            *[site.getusersitepackages()] * bool(site.ENABLE_USER_SITE), *site.getsitepackages()]))
        stamp.write_text(description(group))
    if not is_current(stamp := directory / "has-godwit", godwit):
        subprocess.run([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-index", "--no-deps",
                        "--ignore-installed", *UNPACKED.glob("godwit/*.whl")], check=True)
        stamp.write_text(description(godwit))


def unpack() -> dict[str, Any]:
    """Returns the groups of pieces that are here. Without vLLM's, its environment has only Godwit."""
    try:
        packed = json.loads((HERE / "pack.json").read_text())
    except (OSError, ValueError):
        raise ValueError(f"{HERE / 'pack.json'} is missing or incomplete; copy it again") from None
    groups = {name: group for name, group in packed.items() if any((HERE / piece).exists() for piece in group["pieces"])}
    if "godwit" not in groups:
        raise ValueError(f"{HERE} lacks the pieces named godwit.*")
    for name, group in groups.items():
        if group["python"] != sysconfig.get_python_version():
            raise ValueError(f"{name} was packed for Python {group['python']}, but this is {sysconfig.get_python_version()}")
    if not find_spec("torch"):
        raise ValueError(f"{sys.executable} has no PyTorch; run this with the Python whose packages were given to tools/gpu-pack")
    UNPACKED.mkdir(exist_ok=True)
    with (UNPACKED / "lock").open("w") as lock, ThreadPoolExecutor() as threads:
        fcntl.flock(lock, fcntl.LOCK_EX)
        unpack_godwit(groups["godwit"])
        list(threads.map(lambda name: make_environment(name, groups.get(name), groups["godwit"]), {"vllm", *groups} - {"godwit"}))
    return groups


def main() -> None:
    try:
        groups = unpack()
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(f"{sys.argv[0]}: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
    options = [f"--sglang={UNPACKED / 'sglang'}"] * ("sglang" in groups)
    for name, group in groups.items():
        options += [f"--{name}-arguments={group['arguments']}"] * bool(group["arguments"])
        os.environ.update(group["environment"])
    python = UNPACKED / "vllm/bin/python"
    os.execv(python, [python, UNPACKED / "godwit/tests/gpu/run.py", *options, *sys.argv[1:]])


if __name__ == "__main__":
    main()
