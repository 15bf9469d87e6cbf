"""Lets hooks that name their run in requests go on after `godwit rollback` (proto/PUBLISH.md, "Rolling back")."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from ._replacing import Replacement

ACCEPT = "Policy-Version-Accept"


def is_rollback_of(run: str, earlier: str) -> bool:
    """Whether only rollbacks have led from one run to the other, as in src/trust/rollback_run.h."""
    return run[:8] > earlier[:8] and run[8:24] == earlier[8:24]


def _request(session: Any, timeout: float, original: Callable[..., Any], *args: Any, **options: Any) -> Any:
    end = None
    while True:
        accept = session.headers.get(ACCEPT, "")
        reply, named = original(*args, **options), re.match(r"run=(\w{24})", accept)
        if not named or reply.headers.get("X-Should-Retry") != "false" or b"WeightVersionNotReady" not in reply.content:
            return reply
        served, end = reply.headers.get("Policy-Run", ""), end or time.monotonic() + timeout
        if not is_rollback_of(served, named[1]):
            if served[:24] > named[1] or time.monotonic() > end:  # Another job has taken over.
                return reply
            time.sleep(0.2)  # The islands know of a later run, and will name it when they serve it.
        elif session.headers[ACCEPT] == accept:
            session.headers[ACCEPT] = f"run={served}"
            logging.getLogger("godwit").warning(
                "godwit: the islands were rolled back to version %s, so this step's rollouts may come from that version. The "
                "trainer keeps its own weights, and the islands serve them again from the next step on",
                reply.headers.get("Policy-Version"))


def follow_rollbacks(session: Any, timeout: float) -> None:
    """`session` is a requests.Session whose headers may name a run. Its requests move on to a rollback of that run."""
    Replacement("TRL", session, "request", partial(_request, session, timeout))
