"""vLLM's entry point (vllm.general_plugins), called in each of its processes: makes `--load-format godwit` known, and follow."""

from __future__ import annotations

import logging


def register() -> None:
    from .start_files import note_engine_start
    from .versions import Refused

    note_engine_start()
    log = logging.getLogger("godwit.vllm")
    try:
        from . import vllm_adapter, vllm_core
    except ImportError as error:  # a vLLM that does not use Godwit must still start
        log.warning("godwit: --load-format godwit is not available in this release of vLLM: %s", error)
        return
    vllm_adapter.register()
    try:
        vllm_core.install()
        vllm_adapter.DRIVER.plugin = True
    except Refused as error:
        log.warning("godwit: %s. To make vLLM follow versions, run godwit_engines.vllm_control.", error)
