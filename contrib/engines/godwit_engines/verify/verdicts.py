"""What the self-test has concluded, how a user overrules it, and where the next start finds it."""

from __future__ import annotations

import hashlib
import json
import logging
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

import torch
from godwit.library import library_file
from torch import nn

from ..base.start_files import cache_directory
from ..plan.models import Model

__all__ = ["FORWARD", "GPU", "PASSED", "LostWorker", "Memory", "Trust", "Verdict"]

log = logging.getLogger("godwit")

FORWARD, GPU = "forward", "gpu"
"""What a user trusts to overrule the comparison of forward passes, and a remembered failure of the GPU."""


class Verdict(NamedTuple):
    """It is true if a test has failed."""

    why: str
    subject: str = ""
    """The tensor, FORWARD or GPU, if trusting it overrules the verdict."""

    def __bool__(self) -> bool:
        return bool(self.why)

    def option(self) -> str:
        pattern = re.sub(r"(?<=\.)\d+(?=\.)", "*", self.subject)
        return self.subject and f'If that is a false alarm, add "trust": {json.dumps([pattern])} to --model-loader-extra-config.'


PASSED = Verdict("")


class LostWorker(Exception):
    """Another worker has ended, which says nothing about the model."""


class Trust:
    """The option `trust`: patterns of the names that the self-test is to take for harmless."""

    def __init__(self, option: object) -> None:
        patterns = [option] if isinstance(option, str) else option
        if not isinstance(patterns, list) or not all(isinstance(pattern, str) for pattern in patterns):
            raise ValueError(f'"trust" in --model-loader-extra-config must be a list of tensor names, not {option!r}')
        self.patterns: list[str] = patterns

    def __call__(self, name: str) -> bool:
        return any(fnmatchcase(name, pattern) for pattern in self.patterns)


class Memory:
    """A verdict holds for one build of Godwit and of the engine, one model, and one set of settings.

    A failed test may have cost a restart, and must not cost another in a container that has lost its cache. Failures are therefore
    also kept beside the daemon's socket, or in /dev/shm if that is read-only. In a pod, that outlasts the engine's container."""

    def __init__(self, models: Sequence[Model | nn.Module], settings: str, socket: str) -> None:
        """A model that has not been loaded yet is given as its module."""
        name = f"{_identify(models, settings)}.json"
        self._cache = cache_directory() / name
        daemon = hashlib.sha256(os.fsencode(os.path.abspath(socket))).hexdigest()[:8]
        self._spares = [Path(socket).with_name(f"self-test-{name}"), Path("/dev/shm", f"godwit-self-test-{daemon}-{name}")]

    def recall(self, way: str) -> Verdict | None:
        for file in (*self._spares, self._cache):
            if (verdict := _read(file).get(way)) is not None and (verdict or file is self._cache):
                log.info("godwit: a result of the self-test is cached in %s", ", ".join(
                    str(each) for each in (*self._spares, self._cache) if way in _read(each)))
                return verdict._replace(why=f"{verdict.why} (result cached)") if verdict else verdict
        return None

    def remember(self, verdicts: Mapping[str, Verdict]) -> bool:
        """Returns whether the next start can find them."""
        failures = {way: verdict for way, verdict in verdicts.items() if verdict}
        is_cached = _write(self._cache, verdicts)
        return (bool(failures) and any(_write(file, failures) for file in self._spares)) or is_cached


def _read(file: Path) -> dict[str, Verdict]:
    """Another user may have put a file into a shared directory."""
    with suppress(OSError, ValueError, AttributeError, TypeError):
        if file.is_file() and file.stat().st_uid in (0, os.geteuid()):
            return {str(way): Verdict(*map(str, verdict)) for way, verdict in json.loads(file.read_text()).items()}
    return {}


def _write(file: Path, verdicts: Mapping[str, Verdict]) -> bool:
    draft = file.with_suffix(f".{os.urandom(8).hex()}")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        draft.write_text(json.dumps({**_read(file), **verdicts}))
        draft.replace(file)
    except OSError as error:
        log.info("godwit: cannot keep the result of the self-test in %s: %s", file.parent, error)
        with suppress(OSError):
            draft.unlink()
        return False
    return True


def _sources(kinds: Iterable[type]) -> Iterator[str]:
    yield from map(str, Path(__file__).parents[1].rglob("*.py"))
    yield library_file()
    yield from (getattr(sys.modules.get(kind.__module__), "__file__", None) or "" for kind in kinds)


def _identify(models: Sequence[Model | nn.Module], settings: str) -> str:
    kinds = {type(part) for model in models for module in (model if isinstance(model, nn.Module) else model.module).modules()
             for part in (module, getattr(module, "quant_method", None))}
    out = hashlib.sha256(f"{torch.__version__} {settings} {sorted({kind.__name__ for kind in kinds})}".encode())
    for path in sorted(set(_sources(kinds))):
        out.update(Path(path).read_bytes() if os.path.isfile(path) else b"")
    for model in models:
        if isinstance(model, nn.Module):
            out.update(repr([(name, p.dtype, p.shape) for name, p in model.named_parameters()]).encode())
        else:  # Twins have the tensors of the recorded layers.
            recorded = sorted((name, r.found.dtype, r.found.shape) for name, r in model.watched.recorder.roots.items())
            out.update(repr((recorded, len(model.watched.roots))).encode())
    return out.hexdigest()[:32]
