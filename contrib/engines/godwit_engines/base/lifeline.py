"""Ends an engine on all of its hosts when one of them is lost.

The engines' collectives wait for minutes or for ever for a host that has gone, and meanwhile the gate would take requests. So the
first worker of each host keeps an idle TCP connection to the engine's first worker. A worker that loses one exits, which closes
the gate, breaks the remaining connections, and lets whatever supervises the engine start it again on every host.
"""

from __future__ import annotations

import hmac
import logging
import os
import select
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

__all__ = ["connect"]

log = logging.getLogger("godwit")

_CONNECT_S = 10
_KEEPALIVE = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 3, socket.TCP_KEEPCNT: 10}
"""A host counts as lost when its kernel has not answered for 35 s. NCCL gives up on InfiniBand after about 30 s."""


def connect(gather: Callable[[Any], list[Any]], rank: int, firsts: Sequence[int], address: str) -> None:
    """All workers call this together. `firsts` has the first rank of each host. The port is open only during this call."""
    listener, offer = None, None
    if rank == 0 and address:
        try:
            listener = socket.create_server((address, 0), family=socket.getaddrinfo(address, 0)[0][0], backlog=len(firsts) + 128)
            offer = listener.getsockname()[:2], os.urandom(16)
        except OSError as error:
            log.warning("godwit: cannot listen at %s, so the loss of a host will not be noticed: %s", address, error)
    if (offer := gather(offer)[0]) is None:
        return
    peers: dict[socket.socket, str] = {}
    if rank in firsts[1:]:
        try:
            connection = socket.create_connection(offer[0], _CONNECT_S)
            connection.sendall(offer[1])
            peers[connection] = offer[0][0]
        except OSError as error:
            log.warning("godwit: cannot connect to %s, so the loss of a host will not be noticed: %s", offer[0][0], error)
    count = sum(gather(len(peers)))
    if listener:
        with listener:
            peers = _accept(listener, offer[1], count)
    for connection in peers:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE.items():
            connection.setsockopt(socket.IPPROTO_TCP, option, value)
    if peers:
        threading.Thread(target=_exit_on_loss, args=(peers,), name="godwit-lifeline", daemon=True).start()


def _accept(listener: socket.socket, token: bytes, count: int) -> dict[socket.socket, str]:
    """The token keeps a stranger, such as a port scanner, from ending the engine by hanging up."""
    peers: dict[socket.socket, str] = {}
    listener.settimeout(_CONNECT_S)
    while len(peers) < count:
        connection, address = listener.accept()
        connection.settimeout(_CONNECT_S)
        with suppress(OSError):
            if hmac.compare_digest(connection.recv(len(token)), token):
                peers[connection] = address[0]
                continue
        connection.close()
    return peers


def _exit_on_loss(peers: dict[socket.socket, str]) -> None:
    poll = select.poll()
    for connection in peers:
        poll.register(connection, select.POLLIN)
    lost = poll.poll()[0][0]
    log.error("godwit: the engine has lost its workers at %s, so it ends on this host too. Start it again on all of its hosts.",
              next(address for connection, address in peers.items() if connection.fileno() == lost))
    os._exit(1)
