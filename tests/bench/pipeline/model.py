"""The two versions of a synthetic model, between which every trainer goes back and forth."""
import json
import os
from pathlib import Path
from typing import Any

from harness import Tools, check, run
from harness.publishing import example

DENSITY, GB, PATIENCE = 0.005, 1e9, 1800


def must_run(*argv: object) -> str:
    done = run([str(a) for a in argv], PATIENCE)
    check(done.returncode == 0, f"{argv} ended with status {done.returncode}: {done.stderr}")
    return done.stdout


def tensors(folder: Path) -> dict[str, Any]:
    """The bytes of each tensor, mapped from the files."""
    return {name: bits for name, _, _, bits in example.checkpoint(folder)}


class Model:
    def __init__(self, tools: Tools, root: Path, size: float | str, density: float = DENSITY) -> None:
        count = size if isinstance(size, str) else int(size)
        must_run(tools.synth, root / "series", "--bytes", count, "--steps", 1, "--density", density)
        self.tools, self.root = tools, root
        self.bytes: int = sum(bits.nbytes for bits in tensors(self.folder(0)).values())
        self.digests = [self.digest(version) for version in (0, 1)]

    def digest(self, version: int) -> str:
        """The hash of the weights in an engine that loads the version without Godwit."""
        return str(json.loads(must_run(self.tools.engine, "--checkpoint", self.folder(version), "--digest"))["digest"])

    def folder(self, version: int) -> Path:
        return self.root / "series" / f"v{version % 2}"

    def delta(self, version: int) -> Path:
        """The file in slime's format that leads to this version."""
        return self.root / f"delta-{version % 2}.safetensors"

    def link(self, version: int, to: Path) -> Path:
        to.mkdir(parents=True)
        for file in self.folder(version).iterdir():
            os.link(file, to / file.name)
        return to

    def warm(self, version: int) -> None:
        """Reads the version into the page cache, where it would be if a trainer had just written it."""
        for bits in tensors(self.folder(version)).values():
            bits[::4096].max()
