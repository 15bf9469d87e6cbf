"""Copies the example jobs for TRL, verl and slime into a directory, where you can edit them."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path


def _scripts() -> list[Path]:
    """A wheel has them in the package, and the source tree beside it."""
    package = Path(__file__).parent
    return sorted(package.glob("scripts/train_with_*")) or sorted(package.parent.glob("train_with_*"))


def _copy(script: Path, directory: Path) -> None:
    target, text = directory / script.name, script.read_bytes()
    try:
        with target.open("xb") as file:
            file.write(text)
    except FileExistsError:
        print(f"{target} exists, and was left as it is")
        return
    mode = target.stat().st_mode
    target.chmod(mode | (mode & 0o444) >> 2)  # Whoever may read it may run it.
    print(target)


def _main() -> None:
    parser = argparse.ArgumentParser(prog="python -m godwit_trainers.examples", description=__doc__)
    parser.add_argument("directory", nargs="?", type=Path, default=Path(), help="by default the current one")
    directory, scripts = parser.parse_args().directory, _scripts()
    if not scripts:
        sys.exit("This installation of Godwit lacks the examples; install it again.")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for script in scripts:
            _copy(script, directory)
    except OSError as error:
        sys.exit(f"Cannot copy the examples to {directory}: {error.strerror}.")


if __name__ == "__main__":
    _main()
