"""vLLM's entry point (vllm.general_plugins), called in each of its processes: makes `--load-format godwit` known, and follow."""

from __future__ import annotations

import logging
import os
from contextlib import suppress

from .for_vllm import hooks


def _register_transfer_backend() -> None:
    """vLLM imports each side when it is first used."""
    with suppress(ValueError):  # It is registered already.
        if hooks.ADAPTER and hooks.TRANSFER:
            hooks.ENGINE_BACKENDS.get()("godwit", "godwit_engines.for_vllm.transfer", "GodwitEngine")
    with suppress(ValueError):
        if hooks.TRAINER_BACKENDS:
            hooks.TRAINER_BACKENDS.get()("godwit", "godwit_trainers.vllm_backend", "GodwitTrainerEngine")


def register() -> None:
    from .serve.port_guard import guard_port
    from .base.start_files import note_engine_start

    note_engine_start()
    guard_port()
    _register_transfer_backend()
    try:
        from .for_vllm import refusal

        if not hooks.ADAPTER:
            refusal.install()
            return
        from .for_vllm import adapter as vllm_adapter, core as vllm_core
    except ImportError as error:  # The plugin's own requirements may be missing. A vLLM that does not use Godwit must still start.
        logging.getLogger("godwit.vllm").warning("godwit: --load-format godwit is not available: %s", error)
        return
    if "GODWIT_TRY" in os.environ:
        from .trial.probe import watch_vllm

        watch_vllm()
    vllm_core.install()
    vllm_adapter.DRIVER.plugin = True
