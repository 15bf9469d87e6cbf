"""vLLM's entry point (vllm.general_plugins), called in each of its processes: makes `--load-format godwit` known, and follow."""

from __future__ import annotations

import logging


def register() -> None:
    from . import vllm_adapter, vllm_core
    from .versions import Refused

    vllm_adapter.register()
    try:
        vllm_core.install()
        vllm_adapter.DRIVER.plugin = True
    except Refused as error:
        logging.getLogger("godwit.vllm").warning("godwit: %s. It can only follow with godwit_engines.vllm_control.", error)
