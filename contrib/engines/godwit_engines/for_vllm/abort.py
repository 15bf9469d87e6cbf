"""Gives vLLM's server the route POST /abort_requests, which it otherwise has only among its routes for development.

An aborted request is answered with its tokens so far. That is how a gate hands requests over when its host stops.
"""

import ipaddress
from collections.abc import Callable
from functools import cache
from typing import Any

from fastapi import FastAPI, HTTPException, Request

from . import hooks

__all__ = ["install"]


def _is_local(request: Request) -> bool:
    client, server = request.scope.get("client"), request.scope.get("server")
    if not client or (server and client[0] == server[0]):  # A Unix socket has no client address.
        return True
    try:
        return ipaddress.ip_address(client[0]).is_loopback
    except ValueError:
        return False


async def _abort_requests(request: Request) -> dict[str, Any]:
    """vLLM's API key does not guard this path, so the route does not exist for other machines."""
    if not _is_local(request):
        raise HTTPException(404)
    try:
        named = (await request.json()).get("request_ids") or []
    except (ValueError, AttributeError):
        named = None
    if not isinstance(named, list) or not all(isinstance(name, str) for name in named):
        raise HTTPException(400, "the body must be a JSON object, whose request_ids is a list of strings")
    engine = request.app.state.engine_client
    # A request for several samples is a parent with one state for each sample.
    ids = named or [*engine.output_processor.request_states, *engine.output_processor.parent_requests]
    await engine.abort(ids, internal=not named)
    return {"status": "aborted", "aborted": len(ids)}


def _add_routes(original: Callable[[FastAPI], None], app: FastAPI) -> None:
    original(app)
    app.add_api_route("/abort_requests", _abort_requests, methods=["POST"])


@cache
def install() -> None:
    """Takes effect if it is called before the server builds its application."""
    if hooks.ABORT and not hooks.DEV_MODE.get():
        hooks.ADD_ROUTES.wrap(_add_routes)
