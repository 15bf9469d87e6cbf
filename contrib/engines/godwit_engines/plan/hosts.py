"""A worker's place among the workers of its engine, and its connections to the daemon of its own host."""

from __future__ import annotations

import contextlib
import os
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import godwit

from ..base import lifeline, start_files
from .loading import SOCKET, connect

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
    address: str = ""
    """The IP address at which other hosts reach this worker. If the first worker has one, all end when a host is lost."""
    hosts: list[int] = field(default_factory=list)
    """For each rank, the lowest rank that reaches the same daemon. `connect_worker` sets it."""
    may_serve_alone: bool = True
    """Whether the engine may compute before any daemon has verified it. Hosts that have loaded different directories must not."""
    other_models: list[str] = field(default_factory=list)
    """The paths of draft models that the worker has loaded from other checkpoints."""
    converts_to: str = ""
    """The format to which the engine quantises or rounds the weights while it loads them, if any."""
    lost: str = ""
    """What is lost, if anything, because the engine lacks some of the plugin's hooks (follow/contract.py)."""
    lacks_hook: bool = False
    """Whether a missing hook is the reason for `unsupported`."""


def _names_of_daemon(path: str) -> set[tuple[object, ...]]:
    """Workers that have one of these names in common reach the same daemon, which need not be running yet.

    Containers may share a socket and differ in their host names and paths, and one machine may run several daemons."""
    real = Path(os.path.realpath(path))
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    names: set[tuple[object, ...]] = {(boot, socket.gethostname(), os.readlink("/proc/self/ns/mnt"), str(real))}
    for file, rest in (real, ""), (real.parent, real.name):
        with contextlib.suppress(OSError):
            status = file.stat()
            names.add((boot, status.st_dev, status.st_ino, rest))
    return names


def _group_by_daemon(names: Sequence[set[tuple[object, ...]]]) -> list[int]:
    groups: dict[int, set[tuple[object, ...]]] = {}
    for rank, own in enumerate(names):
        joined = [first for first, known in groups.items() if not known.isdisjoint(own)]
        groups[min(joined, default=rank)] = own.union(*map(groups.pop, joined))
    return [next(first for first, known in groups.items() if own <= known) for own in names]


def connect_worker(s: Setup, given: str) -> tuple[godwit.Engine, godwit.Engine, int]:
    """Returns the connections for the weights and for the host copies, and the number of workers on this host.

    `given` is the checkpoint's directory as the engine was told it. All workers call this together."""
    options, run = dict(s.options), bytes(16)
    daemons, instances, loaded = zip(*s.gather((
        _names_of_daemon(str(options.get("socket", SOCKET))), str(options.get("instance") or os.urandom(16).hex()),
        os.path.basename(s.directory))), strict=True)
    s.hosts = _group_by_daemon(daemons)
    here = [rank for rank, host in enumerate(s.hosts) if host == s.hosts[s.rank]]
    if len(here) < len(s.hosts):
        s.may_serve_alone = len(set(loaded)) == 1
        lifeline.connect(s.gather, s.rank, sorted(set(s.hosts)), s.address)
    named = re.search(r"/checkpoints/[^/]+/(\d+)-([0-9a-f]{32})$", s.directory)
    if s.unsupported and named:  # the daemon has no weights to tell the version by
        options["base_version"], run = named[1], bytes.fromhex(named[2])
    worker, workers = s.replica[0] * len(here) + here.index(s.rank), s.replica[1] * len(here)
    instance = bytes.fromhex(instances[here[0]])
    weights, copies = (connect(each, s.name, s.version, s.quantisation, 2 * worker + n, 2 * workers, instance, bool(n), run,
                               s.converts_to)
                       for n, each in enumerate(({"in_process": s.on_gpu} | options, options)))
    for directory in [] if worker else start_files.directories(given, start_files.engine_start_ns()):
        weights.directory(directory)
    return weights, copies, workers
