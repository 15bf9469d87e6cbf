"""Keeps `meta_info.weight_version` exact in SGLang's replies.

SGLang's server process keeps that label, and changes it only on an HTTP call, which comes after the first tokens of a version and may
need a key. Releases from 0.5.23 on correct it in a request's last output, and older ones never do. The scheduler therefore names its
version in every batch of outputs, and the server takes it from there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

_PREFIX = "godwit_version:"
"""Begins a key of `customized_info`. Its lists are empty, so it does no harm in a server process that has no plugins."""


def send_labels(scheduler: Any, label: Callable[[], str]) -> None:
    """In the scheduler. While `label` returns an empty string, outputs stay as they are."""
    from sglang.srt.managers import io_struct

    sender = getattr(getattr(scheduler, "ipc_channels", None), "send_to_detokenizer", None)
    if sender is None or not hasattr(io_struct, "wrap_as_pickle"):
        return  # In such a release, only the gate's call sets the label.
    send = sender.send_output

    def send_output(output: Any, *more: Any, **named: Any) -> Any:
        if label() and isinstance(output, io_struct.BatchTokenIDOutput):
            info = io_struct.unwrap_from_pickle(output.customized_info) or {}
            output.customized_info = io_struct.wrap_as_pickle(info | {_PREFIX + label(): [[]] * len(output.rids)})
        return send(output, *more, **named)

    sender.send_output = send_output


def take_label(original: Callable[..., Any], manager: Any, output: Any, *more: Any, **named: Any) -> Any:
    """In the server, around TokenizerManager._handle_batch_output."""
    from sglang.srt.managers import io_struct

    has_info = getattr(output, "customized_info", None) is not None and hasattr(io_struct, "wrap_as_pickle")
    info = io_struct.unwrap_from_pickle(output.customized_info) if has_info else {}
    for key in [key for key in info if key.startswith(_PREFIX)]:
        del info[key]
        output.customized_info = io_struct.wrap_as_pickle(info or None)
        old = manager.config_value("weight_version") if hasattr(manager, "config_value") else manager.server_args.weight_version
        if old != key.removeprefix(_PREFIX):
            manager._update_weight_version_if_provided(key.removeprefix(_PREFIX))
    return original(manager, output, *more, **named)
