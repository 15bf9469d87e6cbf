"""Reads a checkpoint that the daemon streams (proto/STREAM.md).

Such a directory has real small files, but its shards end after their headers. The daemon makes a whole shard in shared memory when a
worker asks for it. This module does not need torch; trace/shards.py makes the tensors.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

__all__ = ["compare_sources", "fetch", "header_of", "is_streamed", "needs_plain_loader"]

log = logging.getLogger("godwit")

_MARKER, _SOCKET = ".godwit-stream", "stream.sock"
_STREAM_GET = 250
_UNSHARED: set[str] = set()
"""The paths of this worker's checkpoint, if another worker of its engine does not have the same files."""


def is_streamed(directory: str | os.PathLike[str]) -> bool:
    return os.path.isfile(os.path.join(directory, _MARKER))


def compare_sources(directory: str, gather: Callable[[Any], list[Any]]) -> None:
    """All workers of an engine call this together, before they first load the directory.

    Each host chooses between a stream and a directory by itself, and a directory's name is its version. A loader that shares the
    reading among the workers would wait for ever for one that streams, and would mix the versions of different directories."""
    real = os.path.realpath(directory)
    sources = set(gather(None if is_streamed(real) else os.path.basename(real)))
    if len(sources) > 1:
        _UNSHARED.update((directory, real))
        log.info("godwit: the engine's hosts start from different files, so each worker reads its own with the default loader")


def needs_plain_loader(directory: str) -> bool:
    """Whether the loader that the user has chosen must give way to the engine's default one. A stream has no files to read faster."""
    return directory in _UNSHARED or is_streamed(directory)


def header_of(path: str | os.PathLike[str]) -> tuple[int, dict[str, Any]]:
    """Returns where the data of a safetensors file begins, and its header."""
    with open(path, "rb") as file:
        size = int.from_bytes(file.read(8), "little")
        return 8 + size, json.loads(file.read(size))


def fetch(path: str, daemon_socket: str) -> int:
    """Returns a descriptor of the whole shard. This blocks until its tensors have reached the host.

    If the stream has ended, it waits for `godwit serve` to restart the engine. An exception could count as a failed self-test."""
    directory, name = os.path.split(os.path.realpath(path))
    stream, number = os.path.basename(directory).encode(), int(name.split("-")[1]) - 1
    request = struct.pack(f">BBBBB{len(stream)}sBI", 0x93, 0xCC, _STREAM_GET, 0xD9, len(stream), stream, 0xCE, number)  # msgpack
    while True:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
            connection.connect(os.path.join(os.path.dirname(daemon_socket), _SOCKET))
            connection.send(request)
            if descriptors := socket.recv_fds(connection, 64, 1)[1]:
                return descriptors[0]
        log.warning("godwit: the stream of %s has ended; `godwit serve` restarts the engines that it has started", path)
        time.sleep(10)
