"""Keeps other users and other machines from the engine's port (proto/THREATS.md, "A local user").

An API key would not do. vLLM's leaves /collective_rpc, /pause and its other control routes open, and SGLang takes its key only on
the command line, which every user can read. The kernel is asked instead who owns the other end of each request's connection.
"""

from __future__ import annotations

import ipaddress
import json
import logging
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Collection, MutableMapping
from functools import wraps
from typing import Any

__all__ = ["guard_port", "is_allowed", "owner_of"]

USERS = "GODWIT_ENGINE_USERS"
"""`godwit serve` lists the ids of the users that may call the engine in this variable."""
PORT = "GODWIT_ENGINE_PORT"
"""The port of the engine's API. Beyond loopback only that one is guarded, since engines on other hosts call its other servers."""

Address = tuple[str, int]
Scope = MutableMapping[str, Any]

_OPEN_PATHS = ("/health", "/metrics", "/metrics/")
"""Monitoring agents run as users of their own."""
_CHECKED = "godwit.is_allowed"
_REFUSAL = json.dumps({"error": {"message": "This port is only for the engine's own user. Send requests to Godwit's gate.",
                                 "type": "Forbidden", "code": 403}}).encode()

# These are from sock_diag(7).
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, _TCP_LISTEN, _ALL = 4, 20, 1, 10, 0xFFFFFFFF
_HEADER = struct.Struct("=IHHII")
_ANSWER = struct.Struct("=xB62xII")  # the state, the user and the inode of inet_diag_msg


def _parse(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ipaddress.ip_address(host.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def owner_of(client: Address, server: Address) -> int | None:
    """Returns the user whose process holds the client's end of a TCP connection, or None if no process of this machine does."""
    source, destination = _parse(client[0]), _parse(server[0])
    request = (struct.pack("=BBxxI", socket.AF_INET if source.version == 4 else socket.AF_INET6, socket.IPPROTO_TCP, _ALL)
               + struct.pack("!HH16s16sIII", client[1], server[1], source.packed, destination.packed, 0, _ALL, _ALL))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0) + request)
        answer = kernel.recv(4096, socket.MSG_DONTWAIT)
    if _HEADER.unpack_from(answer)[1] != _SOCK_DIAG_BY_FAMILY:
        return None
    state, user, inode = _ANSWER.unpack_from(answer, _HEADER.size)
    # The kernel falls back to a socket that listens at the client's port, and reports one that was closed as root's.
    return int(user) if inode and state != _TCP_LISTEN else None


def is_allowed(scope: Scope, users: Collection[int]) -> bool:
    """A Unix socket has its own permissions."""
    client, server = scope.get("client"), scope.get("server")
    try:
        if not server or not (_parse(server[0]).is_loopback or str(server[1]) == os.environ.get(PORT)):
            return True
    except ValueError:
        return True
    if scope.get("method") in ("GET", "HEAD") and scope["path"] in _OPEN_PATHS:
        return True
    return client is not None and owner_of((client[0], int(client[1])), (server[0], int(server[1]))) in users


def _kernel_names_owners() -> bool:
    """Some sandboxes do not, and the gate would then be refused too."""
    try:
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
            return owner_of(client.getsockname(), server.getsockname()) == os.geteuid()
    except OSError:
        return False


def _guard(application: Any, users: Collection[int]) -> None:
    call = application.__call__

    @wraps(call)
    async def guarded(self: Any, scope: Scope, receive: Any, send: Callable[[Any], Awaitable[None]]) -> None:
        if scope["type"] == "lifespan" or scope.get(_CHECKED) or is_allowed(scope, users):
            scope[_CHECKED] = True
            await call(self, scope, receive, send)
        elif scope["type"] == "http":
            await send({"type": "http.response.start", "status": 403,
                        "headers": [(b"content-type", b"application/json"), (b"connection", b"close")]})
            await send({"type": "http.response.body", "body": _REFUSAL})
        else:
            await send({"type": "websocket.close", "code": 1008})

    application.__call__, application.godwit_guards_port = guarded, True


def guard_port() -> None:
    """It does nothing unless `godwit serve` has started the engine. It may be called again, and after the server has started."""
    if USERS not in os.environ:
        return
    from starlette.applications import Starlette
    from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware

    if hasattr(Starlette, "godwit_guards_port"):
        return
    users = {int(user) for user in os.environ[USERS].split(",")}
    if not _kernel_names_owners():
        del os.environ[USERS]  # The engine's other processes need not say it again.
        logging.getLogger("godwit").warning("godwit: this kernel does not say who owns a TCP connection, so every user of this "
                                            "machine can call the engine's port. Do not share the machine, or give vLLM --uds.")
        return
    # The first comes before uvicorn replaces the client's address with X-Forwarded-For. The second is for other servers.
    _guard(ProxyHeadersMiddleware, users)
    _guard(Starlette, users)
