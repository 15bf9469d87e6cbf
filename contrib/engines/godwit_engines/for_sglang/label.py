"""Keeps `meta_info.weight_version` exact in SGLang's replies.

SGLang's server process keeps that label, and changes it only on an HTTP call, which comes after the first tokens of a version and may
need a key. Releases from 0.5.23 on correct it in a request's last output, and older ones never do. The scheduler therefore names its
version in every batch of outputs, and the server takes it from there.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from . import hooks

_PREFIX = "godwit_version:"
"""Begins a key of `customized_info`. Its lists are empty, so it does no harm in a server process that has no plugins."""


@cache
def _codec() -> tuple[Callable[[Any], Any], Callable[[Any], Any]]:
    """Packs and unpacks `customized_info`. A release that encodes it key by key leaves empty lists as they are."""
    return (hooks.PICKLE.get(), hooks.UNPICKLE.get()) if hooks.PICKLE else (lambda info: info,) * 2


def send_labels(scheduler: Any, label: Callable[[], str]) -> None:
    """In the scheduler. While `label` returns an empty string, outputs stay as they are."""
    if not hooks.LABELS:
        return
    from sglang.srt.managers.io_struct import BatchTokenIDOutput

    pack, unpack = _codec()
    sender = scheduler.ipc_channels.send_to_detokenizer
    send = hooks.SEND_OUTPUT.of(sender)

    def send_output(output: Any, *more: Any, **named: Any) -> Any:
        if label() and isinstance(output, BatchTokenIDOutput):
            info = unpack(output.customized_info) or {}
            output.customized_info = pack(info | {_PREFIX + label(): [[]] * len(output.rids)})
        return send(output, *more, **named)

    hooks.SEND_OUTPUT.set(sender, send_output)


def take_label(original: Callable[..., Any], manager: Any, output: Any, *more: Any, **named: Any) -> Any:
    """In the server, around TokenizerManager._handle_batch_output."""
    pack, unpack = _codec()
    info = {} if hooks.LABEL_CARRIER.find(output) is None else unpack(output.customized_info)
    for key in [key for key in info if key.startswith(_PREFIX)]:
        del info[key]
        output.customized_info = pack(info or None)
        old = hooks.GET_LABEL.of(manager)("weight_version") if hooks.GET_LABEL else manager.server_args.weight_version
        if old != key.removeprefix(_PREFIX):
            hooks.SET_LABEL.of(manager)(key.removeprefix(_PREFIX))
    return original(manager, output, *more, **named)
