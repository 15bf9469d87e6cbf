"""A worker's place among the workers of its engine, and its connections to the daemon of its own host."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import godwit

from . import start_files
from .loading import connect

__all__ = ["Setup", "connect_worker"]


@dataclass
class Setup:
    """What an adapter knows about its engine before the first model is loaded."""

    name: str
    version: str
    quantisation: str
    options: Mapping[str, Any]
    directory: str
    """Of the checkpoint that is loaded."""
    settings: str
    """All that may decide how the engine holds its weights."""
    gather: Callable[[Any], list[Any]]
    """Gives a value to all workers that compute together, and returns all of theirs in the order of their ranks."""
    rank: int
    replica: tuple[int, int] = (0, 1)
    """The number of this data-parallel replica and how many there are, if they compute independently."""
    unsupported: str = ""
    """The setting, if any, under which weights cannot be patched in place."""
    on_gpu: bool = False
    """Weights are then read and written in this process by default, so that the daemon needs no CUDA context of its own."""


def connect_worker(s: Setup, given: str) -> tuple[godwit.Engine, godwit.Engine, int]:
    """Returns the connections for the weights and for the host copies, and the number of workers on this host.

    `given` is the checkpoint's directory as the engine was told it. All workers call this together."""
    options, run = dict(s.options), bytes(16)
    peers = s.gather((socket.gethostname(), str(options.get("instance") or os.urandom(16).hex())))
    here = [rank for rank, (host, _) in enumerate(peers) if host == peers[s.rank][0]]
    if len(here) < len(peers):
        s.unsupported = s.unsupported or "workers on several hosts"
    named = re.search(r"/checkpoints/[^/]+/(\d+)-([0-9a-f]{32})$", s.directory)
    if s.unsupported and named and "base_version" not in options:  # the daemon has no weights to tell the version by
        options["base_version"], run = named[1], bytes.fromhex(named[2])
    worker, workers = s.replica[0] * len(here) + here.index(s.rank), s.replica[1] * len(here)
    instance = bytes.fromhex(peers[0][1])
    weights, copies = (connect(each, s.name, s.version, s.quantisation, 2 * worker + n, 2 * workers, instance, bool(n), run)
                       for n, each in enumerate(({"in_process": s.on_gpu} | options, options)))
    for directory in [] if worker else start_files.directories(given, start_files.engine_start_ns()):
        weights.directory(directory)
    return weights, copies, workers
