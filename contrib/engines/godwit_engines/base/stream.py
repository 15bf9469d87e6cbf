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
from contextlib import suppress
from typing import Any

__all__ = ["fetch", "header_of", "is_streamed"]

log = logging.getLogger("godwit")

_MARKER, _SOCKET = ".godwit-stream", "stream.sock"
_STREAM_GET = 250


def is_streamed(directory: str | os.PathLike[str]) -> bool:
    return os.path.isfile(os.path.join(directory, _MARKER))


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
