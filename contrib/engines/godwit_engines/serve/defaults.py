"""Tells a pool what the engine has added to a request, in the header Policy-Defaults (proto/POOL.md, "The engine's defaults").

A continuation is a new request to its engine, which would apply its token limit and its penalties from the start again.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from contextvars import ContextVar
from dataclasses import dataclass
from functools import wraps
from typing import Any

__all__ = ["install", "left_to_engine", "report", "route_to_report"]

_ASKS = b"policy-report-defaults"
_REPORT_KEY = "godwit.defaults"


@dataclass
class _Report:
    route: str
    header: bytes = b""


_REPORT: ContextVar[_Report | None] = ContextVar("godwit_defaults", default=None)


def route_to_report() -> str:
    """Returns the path of the present request if a pool still awaits its report, and otherwise ""."""
    pending = _REPORT.get()
    return pending.route if pending and not pending.header else ""


def left_to_engine(defaults: Mapping[str, Any], request: Any) -> dict[str, Any]:
    return {name: value for name, value in defaults.items() if getattr(request, name, None) is None}


def _shortened(value: Any) -> Any:
    """A grammar may not fit into a header, and the pool only compares such values."""
    if not value or isinstance(value, int | float):
        return value
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()[:16]


def report(sampling: Mapping[str, Any], *limits: int | None) -> None:
    """`sampling` has the parameters that the engine supplies. The lowest limit counts, and None is no limit. A chat gives none."""
    members: dict[str, Any] = {"sampling": {name: _shortened(value) for name, value in sampling.items()}}
    if limits:
        members["limit"] = min((limit for limit in limits if limit is not None), default="none")
    if pending := _REPORT.get():
        pending.header = json.dumps(members, sort_keys=True, separators=(",", ":")).encode()


def install() -> None:
    """It may be called again, and after the server has started."""
    from starlette.applications import Starlette

    call = Starlette.__call__
    if hasattr(Starlette, "godwit_reports_defaults"):
        return

    @wraps(call)
    async def reporting(self: Any, scope: MutableMapping[str, Any], receive: Any, send: Callable[[Any], Awaitable[None]]) -> None:
        if _REPORT_KEY in scope or not any(name == _ASKS for name, _ in scope.get("headers", ())):
            return await call(self, scope, receive, send)
        pending = scope[_REPORT_KEY] = _Report(scope["path"])

        def send_with_report(message: Any) -> Awaitable[None]:
            if message["type"] == "http.response.start" and pending.header:
                message = {**message, "headers": [*message.get("headers", ()), (b"policy-defaults", pending.header)]}
            return send(message)

        token = _REPORT.set(pending)
        try:
            return await call(self, scope, receive, send_with_report)
        finally:
            _REPORT.reset(token)

    Starlette.__call__, Starlette.godwit_reports_defaults = reporting, True  # type: ignore[method-assign, attr-defined, unused-ignore]
