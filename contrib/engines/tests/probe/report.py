"""Answers each connection to a Unix socket in the directory PROBE_SOCKETS with the tensors of this process's models."""

from __future__ import annotations

import functools
import json
import os
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

from . import walk


def listen(rank: str, models: Callable[[], dict[str, Any]]) -> None:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(os.path.join(os.environ["PROBE_SOCKETS"], f"{os.getpid()}.sock"))
    listener.listen()
    threading.Thread(target=answer, args=(listener, rank, models), name="probe", daemon=True).start()


def answer(listener: socket.socket, rank: str, models: Callable[[], dict[str, Any]]) -> None:
    while True:
        with listener.accept()[0] as connection:
            interval = sys.getswitchinterval()
            sys.setswitchinterval(1e-5)  # An idle scheduler spins, and would hold the GIL for 5 ms after each torch call.
            try:
                reply = {"rank": rank, "tensors": walk.tensors(models())}
            except Exception:  # noqa: BLE001 (The test gets the traceback, and fails with it.)
                reply = {"error": traceback.format_exc()}
            sys.setswitchinterval(interval)
            connection.sendall(json.dumps(reply).encode())


def weights_as_on_a_gpu() -> None:
    """Makes Godwit offer the weights to libgodwit where they lie, as GPU memory."""
    from godwit_engines.plan.placement import Placement

    Placement.__init__ = functools.partialmethod(Placement.__init__, in_place=True)
