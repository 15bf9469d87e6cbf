"""Lets several jobs train adapters in one run (proto/ADAPTERS.md, "Several jobs").

Each job has an adapter of its own. The run and its base belong to all of them, so no job may replace those while the run has
another adapter.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from godwit import GodwitError, Publisher

from ._step_records import name_step

_OTHER_CHECKPOINT = -61
"""The code with which the daemon refuses a checkpoint that the run has not begun with."""
_READABLE_CHARACTERS = 23  # A name has up to 32, and the digest and its dot take the rest.
_FIRST_IS_A_LETTER = 0xC000_0000  # By that the daemon tells a digest from a date.


def _digest(*texts: str | os.PathLike[str]) -> str:
    return hashlib.blake2b(b"\0".join(map(os.fsencode, texts)), digest_size=4).hexdigest()


def name_of_job(run: str | None, output: str | os.PathLike[str]) -> str:
    """Names the adapter of the job with this run name and output directory, both of which it keeps when it resumes.

    The daemon reads each step from that directory, so the path means the same on all hosts."""
    directory = Path(output).resolve()
    readable = re.sub(r"[^A-Za-z0-9._-]", "_", directory.name)[-_READABLE_CHARACTERS:].lstrip("._-")
    return f"{readable or 'job'}.{int(_digest(run or '', directory), 16) | _FIRST_IS_A_LETTER:08x}"


def check_name(name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}", name):
        raise ValueError(f"{name!r} cannot be an adapter's name; use up to 32 letters, digits, '.', '_' and '-', and begin with a "
                         "letter or a digit")
    if (stem := name_step(name, 0)[0]) != name:
        raise ValueError(f"{name!r} cannot be an adapter's name, because it would count as one step of the adapter {stem!r}, as "
                         "frameworks name those; replace its last '-' with '_'")


class RunChoice(NamedTuple):
    """What the job's Publisher gets in place of the user's run name and `rewind`."""

    run: str | None
    rewind: bool


def _newest_of(run: str | None, options: Mapping[str, Any]) -> int | None:
    """Returns None if the current run has another name or checkpoint. If there is no run, a checkpoint begins one."""
    try:
        with Publisher(run, **{**options, "rewind": False}) as publisher:
            return publisher.newest
    except GodwitError as error:
        if error.code != _OTHER_CHECKPOINT:
            raise
        return None


def choose_run(run: str | None, options: Mapping[str, Any], other_adapters: Callable[[], Collection[str]]) -> RunChoice:
    """Rank 0 calls it before the job connects, with the options of Ranks. The caller must still compare its base with the run's."""
    options = {name: value for name, value in options.items() if name not in ("group", "draft")}
    checkpoint, rewind = options.get("checkpoint"), bool(options.get("rewind"))
    newest = _newest_of(None, options)
    if checkpoint and newest == options.get("first_version", 0):
        return RunChoice(None, False)
    if others := other_adapters():
        if newest is None:
            refuse_to_end(others, f"the run has not begun with {checkpoint}")
        return RunChoice(None, False)
    if not run or not checkpoint or _newest_of(run, options | {"checkpoint": None}) is not None:
        return RunChoice(run, rewind)
    # Jobs that start together on one base must agree on the new run's name, or each would replace the run of the one before.
    return RunChoice(f"adapters-{_digest(checkpoint)}", rewind)


def refuse_to_end(others: Collection[str], reason: str) -> None:
    """Call it before the run's base is replaced."""
    if others:
        raise RuntimeError(f"{reason}, and replacing the served weights would end the adapters {', '.join(sorted(others))}. Train an "
                           "adapter on the served weights, or use another mesh. If those adapters are no longer needed, remove "
                           "each with `godwit seed withdraw NAME`, or all with `godwit seed publish BASE --run-name NEW`")
