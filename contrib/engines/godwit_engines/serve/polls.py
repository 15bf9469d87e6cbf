"""Keeps Godwit's own polls out of the engine's console: out of the access log of uvicorn, which serves both vLLM and SGLang.

The engines' own options hide requests by their path, which would also hide the user's requests and the polls that fail.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import wraps
from importlib import import_module
from typing import Any

_POLL = (b"user-agent", b"godwit-poll")
"""The header with which the gate, the pool and `godwit serve` mark the requests that they make by themselves."""
_OPTIONAL_ROUTES = ("/is_paused", "/health_generate", "/metrics")
"""The gate asks whether the engine has these, so 404 is an answer and not a failure."""
_PROTOCOLS = ("httptools_impl", "h11_impl", "zttp_impl")


def _has_succeeded(path: str, status: int) -> bool:
    return status < 300 or (status == 404 and path in _OPTIONAL_ROUTES)


def _hide_polls_of(cycle_class: Any) -> None:
    run_asgi = cycle_class.run_asgi

    @wraps(run_asgi)
    def run(cycle: Any, app: Callable[..., Awaitable[None]], *args: Any, **kwargs: Any) -> Any:
        if cycle.scope["method"] != "GET" or _POLL not in cycle.scope["headers"]:
            return run_asgi(cycle, app, *args, **kwargs)

        async def answer_poll(scope: Any, receive: Any, send: Callable[[Any], Awaitable[None]]) -> None:
            async def send_unlogged(message: Mapping[str, Any]) -> None:
                if message["type"] == "http.response.start" and _has_succeeded(scope["path"], message["status"]):
                    cycle.access_log = False
                await send(message)

            await app(scope, receive, send_unlogged)

        return run_asgi(cycle, answer_poll, *args, **kwargs)

    cycle_class.run_asgi, cycle_class.godwit_hides_polls = run, True


def hide_polls() -> None:
    """It may be called again, and also after the server has started. A uvicorn that is built differently logs everything."""
    for protocol in _PROTOCOLS:
        with suppress(ImportError, AttributeError):
            cycle_class = import_module(f"uvicorn.protocols.http.{protocol}").RequestResponseCycle
            if not hasattr(cycle_class, "godwit_hides_polls"):
                _hide_polls_of(cycle_class)
