"""Mounts that do not answer, made with FUSE's kernel protocol alone (linux/fuse.h).

    enter_own_mounts()      # once, before the programs start that are to see the mounts
    with hung(directory):   # every call on a path in it waits
        ...                 # afterwards, the calls that waited go on in the real directory
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, MS_REC, MS_PRIVATE, MNT_DETACH = 0x20000, 0x4000, 0x40000, 2
LOOKUP, FORGET, GETATTR, OPEN, READ, INIT, OPENDIR, READDIR, INTERRUPT, BATCH_FORGET = 1, 2, 3, 14, 15, 26, 27, 28, 36, 42
HEADER_BYTES, ROOT, ASYNC_READ, READ_AHEAD_BYTES = 40, 1, 1, 16384

Answer = Callable[[int, int, bytes], "bytes | int"]  # from the operation, the node and the arguments to a reply or an errno


class NoMounts(Exception):
    """This machine or user cannot make the mounts."""


def _must(result: int, what: str) -> None:
    if result:
        raise NoMounts(f"{what}: {os.strerror(ctypes.get_errno())}; hung mounts need root and /dev/fuse")


def enter_own_mounts() -> None:
    """Gives the calling thread, and all that it starts, a private mount namespace. Raises NoMounts if hung() cannot work."""
    _must(LIBC.unshare(CLONE_NEWNS), "unshare")
    _must(LIBC.mount(None, b"/", None, ctypes.c_ulong(MS_REC | MS_PRIVATE), None), "mount --make-rprivate")
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
    except OSError as e:
        raise NoMounts(f"/dev/fuse: {e.strerror}") from e


def _mount(directory: Path) -> int:
    fd = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fd},rootmode=40000,user_id={os.getuid()},group_id={os.getgid()},allow_other"
    _must(LIBC.mount(b"hung", bytes(directory), b"fuse", ctypes.c_ulong(0), options.encode()), f"mount {directory}")
    return fd


def _serve(fd: int, answer: Answer) -> None:
    """Answers requests on a thread, until the mount is gone."""
    def reply(request: bytes) -> None:
        _, operation, unique, node = struct.unpack_from("<IIQQ", request)
        if operation in (FORGET, BATCH_FORGET, INTERRUPT):
            return
        result = (struct.pack("<IIIIHHI", 7, 22, READ_AHEAD_BYTES, ASYNC_READ, 0, 0, 4096) if operation == INIT
                  else answer(operation, node, request[HEADER_BYTES:]))
        error, body = (-result, b"") if isinstance(result, int) else (0, result)
        with suppress(OSError):  # The caller may have been killed.
            os.write(fd, struct.pack("<IiQ", 16 + len(body), error, unique) + body)

    def serve() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=reply, args=(os.read(fd, 1 << 17),), daemon=True).start()
        os.close(fd)

    threading.Thread(target=serve, daemon=True).start()


@contextmanager
def hung(directory: Path) -> Iterator[None]:
    """Files that are already open are not affected. After ESTALE, the kernel looks a path up again from the start."""
    fd = _mount(directory)
    try:
        yield
    finally:
        _must(LIBC.umount2(bytes(directory), MNT_DETACH), f"umount {directory}")
        _serve(fd, lambda *_: errno.ESTALE)


@contextmanager
def hung_reads(directory: Path, offset: int) -> Iterator[threading.Event]:
    """Shows the directory's files read-only, but reads from `offset` on, page faults included, wait until the event is set."""
    files, answers = {path.name.encode(): path.read_bytes() for path in directory.iterdir()}, threading.Event()
    nodes = dict(enumerate(files, ROOT + 1))

    def attributes(node: int) -> bytes:
        size, mode = (0, 0o40755) if node == ROOT else (len(files[nodes[node]]), 0o100644)
        return struct.pack("<6Q10I", node, size, 0, 0, 0, 0, 0, 0, 0, mode, 1, os.getuid(), os.getgid(), 0, 0, 0)

    def read(operation: int, node: int, at: int, size: int) -> bytes:
        if operation == READDIR:
            return b"".join(struct.pack("<QQII", n, n, len(name), 8) + name + bytes(-len(name) % 8)
                            for n, name in nodes.items() if n > at)
        if at >= offset:
            answers.wait()
        return files[nodes[node]][at:at + size]

    def answer(operation: int, node: int, arguments: bytes) -> bytes | int:
        if operation == LOOKUP:
            found = [n for n, name in nodes.items() if name == arguments.rstrip(b"\0")]
            return struct.pack("<4Q2I", found[0], 0, 60, 60, 0, 0) + attributes(found[0]) if found else errno.ENOENT
        if operation == GETATTR:
            return struct.pack("<QII", 60, 0, 0) + attributes(node)
        if operation in (READ, READDIR):
            return read(operation, node, *struct.unpack_from("<QI", arguments, 8))
        return bytes(16) if operation in (OPEN, OPENDIR) else errno.ENOSYS

    _serve(_mount(directory), answer)
    try:
        yield answers
    finally:
        answers.set()
        _must(LIBC.umount2(bytes(directory), MNT_DETACH), f"umount {directory}")
