"""vLLM's entry point (vllm.general_plugins), called in each of its processes: makes `--load-format godwit` known, and follow."""

from __future__ import annotations

import logging
import os
from contextlib import suppress


def _register_transfer_backend() -> None:
    """vLLM imports each side when it is first used. Older releases lack the trainer's registry, or both."""
    with suppress(ImportError):
        from vllm.distributed.weight_transfer import factory

        for registry, module, name in (("WeightTransferEngineFactory", "godwit_engines.for_vllm.transfer", "GodwitEngine"),
                                       ("WeightTransferTrainerFactory", "godwit_trainers.vllm_backend", "GodwitTrainerEngine")):
            with suppress(AttributeError, ValueError):  # ValueError means that it is registered already.
                getattr(factory, registry).register_engine("godwit", module, name)


def register() -> None:
    from .serve.port_guard import guard_port
    from .base.start_files import note_engine_start
    from .base.versions import Refused

    note_engine_start()
    guard_port()
    _register_transfer_backend()
    log = logging.getLogger("godwit.vllm")
    try:
        from .for_vllm import adapter as vllm_adapter, core as vllm_core
    except ImportError as error:  # a vLLM that does not use Godwit must still start
        log.warning("godwit: --load-format godwit is not available in this release of vLLM: %s", error)
        return
    vllm_adapter.register()
    if "GODWIT_TRY" in os.environ:
        from .trial.probe import watch_vllm

        watch_vllm()
    try:
        vllm_core.install()
        vllm_adapter.DRIVER.plugin = True
    except Refused as error:
        log.warning("godwit: %s. To make vLLM follow versions, run godwit_engines.vllm_control.", error)
