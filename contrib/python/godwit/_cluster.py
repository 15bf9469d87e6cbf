"""GODWIT_CLUSTER, the value with which a trainer's nodes find the daemon and the pool (proto/PUBLISH.md, "Other hosts")."""

from __future__ import annotations

import codecs
import ctypes
import functools
import os
import re
from dataclasses import dataclass, field

_VALUE = re.compile(r"godwit-cluster-1/([^/\s]+:\d+)/([^/\s]*)/((?:[0-9a-f]{2}){32,})/((?:[0-9a-f]{2})*)/end")
_REMEDY = "give the content or the path of the file that `godwit up --cluster HOST` names on the daemon's host"
_FILE_BYTES_MAX = 1 << 16


@functools.cache
def _file_in_memory(content: bytes) -> str:
    fd = ctypes.CDLL(None, use_errno=True).memfd_create(b"godwit-secret", 1)  # Some builds lack os.memfd_create. 1 is MFD_CLOEXEC.
    if fd < 0:
        raise OSError(ctypes.get_errno(), "cannot keep the secret of GODWIT_CLUSTER in memory")
    os.fchmod(fd, 0o600)
    os.write(fd, content)
    return f"/proc/self/fd/{fd}"


@dataclass(frozen=True)
class Cluster:
    daemon: str
    pool: str | None
    secret: bytes = field(repr=False)
    token: str = field(repr=False)

    def secret_file(self) -> str:
        return _file_in_memory(self.secret)


def find(given: str | os.PathLike[str] | None = None) -> Cluster | None:
    """`given` is the value or the path of its file, and GODWIT_CLUSTER by default. An empty one means that there is no cluster."""
    source = "GODWIT_CLUSTER" if given is None else "the option cluster"
    text = os.fsdecode(os.environ.get("GODWIT_CLUSTER", "") if given is None else given).strip()
    if not text:
        return None
    if not re.search(r"godwit-cluster-\d+/[^/]*:", text):
        source += "" if re.search("[0-9a-fA-F]{24}", text) else f" ({text})"  # A part of the value must not be shown either.
        try:
            with open(os.path.expanduser(text), "rb") as file:
                data = file.read(_FILE_BYTES_MAX)
        except OSError as error:
            raise ValueError(f"cannot read {source} on {os.uname().nodename}: {error.strerror}; {_REMEDY}") from None
        text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8", "replace")
    if len(values := set(_VALUE.findall(text))) != 1:
        raise ValueError(f"{source} does not hold exactly one complete value godwit-cluster-1/.../end; {_REMEDY}")
    daemon, pool, secret, token = values.pop()
    return Cluster(daemon, f"http://{pool}" if pool else None, bytes.fromhex(secret), bytes.fromhex(token).decode("utf-8-sig").strip())
