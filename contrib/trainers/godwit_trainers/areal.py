"""AReaL with its single controller, which would otherwise start engines of its own. Call `install` before the trainer is made."""

from __future__ import annotations

import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .pool import Pool, default_url
from ._replacing import Replacement, find

_ROLE = "rollout"
"""A teacher has another model, and evaluation takes the servers of this role by itself."""


def _load_first_adapter(pool: Pool, server_args: dict[str, Any]) -> None:
    """AReaL gives its servers the untrained adapter at their start, as NAME=DIRECTORY, and its first rollouts ask for that."""
    for entry in server_args.get("lora_modules") or server_args.get("lora_paths") or ():
        name, _, directory = entry.partition("=")
        pool.load_adapter(name, Path(directory))


def _refuse_second_version(*_: Any, **__: Any) -> None:
    raise ValueError("Godwit's hook works with version 1 of AReaL's rollout controller; remove rollout._version=v2")


def install(pool: str | None = None) -> None:
    """`pool` is the pool's URL. The default is that of GODWIT_CLUSTER."""
    address = urllib.parse.urlsplit(url := pool or default_url({}) or "")
    if address.scheme != "http" or not address.hostname or not address.port:
        raise ValueError(f"Godwit's hook needs the pool's URL as http://HOST:PORT, or GODWIT_CLUSTER, but has {url or 'neither'}")
    host = f"[{address.hostname}]" if ":" in address.hostname else address.hostname
    server = find("AReaL", "areal.api", "LocalInfServerInfo")(host=host, port=address.port, process=None)

    def initialize(original: Callable[..., Any], controller: Any, role: str, server_args: dict[str, Any] | None = None,
                   server_infos: list[Any] | None = None, *given: Any, **named: Any) -> Any:
        if role == _ROLE and server_infos is None:
            for spec in controller.config.scheduling_spec:
                spec.gpu = 0  # Its workers only send requests.
            server_infos = [server] * controller.rollout_alloc.parallel.dp_size
            _load_first_adapter(Pool(url), server_args or {})
        return original(controller, role, server_args, server_infos, *given, **named)

    Replacement("AReaL", find("AReaL", "areal.infra", "RolloutController"), "initialize", initialize)
    Replacement("AReaL", find("AReaL", "areal.trainer.rl_trainer", "RolloutControllerV2"), "initialize", _refuse_second_version)
