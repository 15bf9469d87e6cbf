"""SGLang's entry point (sglang.srt.plugins), called in each of its processes: names what the adapter wraps there."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from .for_sglang import RUNNERS, hooks


def _refuse(original: Callable[..., Any], loader: Any, load_config: Any, *args: Any, **more: Any) -> Any:
    """Takes the place of the adapter. A loader without Godwit's options is made as usual."""
    if options := hooks.OPTIONS.find(load_config):
        from .follow.contract import refuse
        from .plan.loading import OWN_KEYS

        if options.keys() & OWN_KEYS:
            refuse(hooks.ADAPTER, options)
    return original(loader, load_config, *args, **more)


def _loader(original: Callable[..., Any], load_config: Any, *args: Any, **more: Any) -> Any:
    if not load_config.model_loader_extra_config:  # an engine without Godwit must not depend on the adapter's imports
        return original(load_config, *args, **more)
    from .for_sglang import adapter as sglang_adapter

    return sglang_adapter.loader(original, load_config, *args, **more)


def _plain_loader(original: Callable[..., Any], loader: Any, load_config: Any, *args: Any, **more: Any) -> Any:
    """SGLang makes some loaders directly, such as the one for LoRA adapters."""
    if load_config.model_loader_extra_config:
        from .for_sglang import adapter as sglang_adapter

        load_config = sglang_adapter.without_own_keys(load_config)
    return original(loader, load_config, *args, **more)


def _load_model(original: Callable[..., Any], runner: Any, *args: Any, **more: Any) -> Any:
    RUNNERS.append(runner)
    return original(runner, *args, **more)


def _agree_on_load(original: Callable[..., None], *, load_config: Any, **more: Any) -> None:
    """SGLang refuses ranks with different paths. But each host has its own directory or stream, which its daemon vouches for."""
    if not (options := load_config.model_loader_extra_config):
        return original(load_config=load_config, **more)
    from .plan.loading import OWN_KEYS

    with hooks.COMPARED_PATH.replaced(lambda **_: "godwit") if options.keys() & OWN_KEYS else nullcontext():
        return original(load_config=load_config, **more)


def _register_in_server() -> None:
    from .for_sglang import draft, label, registry, resumption
    from .serve import defaults

    def generate(original: Callable[..., Any], manager: Any, request: Any, /, *args: Any, **more: Any) -> Any:
        resumption.report_defaults(manager, request)
        return original(manager, request, *args, **more)

    draft.install()
    # A pool takes a report of the defaults as a promise that no text comes within a character, so both hooks go together.
    if hooks.DEFAULTS:
        registry.register({hooks.PRINTABLE: lambda _, text: resumption.no_text_within_character(text), hooks.GENERATE: generate})
        defaults.install()
    if hooks.LABELS:
        registry.register({hooks.TAKE_OUTPUT: label.take_label})
    if hooks.CONTINUATION:
        registry.register({hooks.ABORT_TASK: resumption.abort_only_own})
    if hooks.RESUMPTION:
        registry.register({hooks.HANDLE_CHAT: resumption.handle_chat})


def _register_in_scheduler() -> None:
    from .for_sglang import polls, registry

    if hooks.QUIET_POLLS:
        registry.register({hooks.REPORT_BATCH: polls.report_unless_health_check})
    if hooks.OWN_PATHS:
        registry.register({hooks.AGREE_ON_LOAD: _agree_on_load})
    if "GODWIT_TRY" in os.environ:
        from .trial.probe import watch_sglang

        watch_sglang()
    registry.register({hooks.LOAD_MODEL: _load_model, hooks.CHOOSE_LOADER: _loader, hooks.NEW_LOADER: _plain_loader})


def register() -> None:
    from .serve.polls import hide_polls
    from .serve.port_guard import guard_port
    from .base.start_files import note_engine_start

    note_engine_start()
    guard_port()
    hide_polls()
    if not hooks.ADAPTER:
        logging.getLogger("godwit.sglang").warning("godwit: %s.", hooks.TABLE.describe([hooks.ADAPTER]))
        if hooks.ANY_LOADER and hooks.ANY_LOADER.is_imported:  # Otherwise SGLang's loader refuses Godwit's options as unknown.
            hooks.ANY_LOADER.wrap(_refuse)
        return
    _register_in_server()
    if hooks.READY.is_imported:  # Other processes have no model, and the adapter is not imported for them.
        _register_in_scheduler()
