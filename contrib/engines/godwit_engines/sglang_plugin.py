"""SGLang's entry point (sglang.srt.plugins), called in each of its processes: names what the adapter wraps there."""

from __future__ import annotations

import importlib.util
import os
import sys
from typing import Any

from .for_sglang import RUNNERS


def _report_to_pools() -> None:
    """A pool takes a report of the defaults as a promise that no text comes within a character, so both hooks go together."""
    from sglang.srt.plugins.hook_registry import HookRegistry, HookType

    from .serve import defaults
    from .for_sglang.resumption import no_text_within_character, report_defaults

    managers = "sglang.srt.managers"
    if not importlib.util.find_spec(f"{managers}.incremental_detokenize"):  # an older release
        return
    HookRegistry.register(f"{managers}.incremental_detokenize.find_printable_text", no_text_within_character, HookType.REPLACE)
    HookRegistry.register(f"{managers}.tokenizer_manager.TokenizerManager.generate_request", report_defaults, HookType.BEFORE)
    defaults.install()


def register() -> None:
    from sglang.srt.plugins.hook_registry import HookRegistry, HookType

    from .serve.polls import hide_health_batches, hide_polls
    from .serve.port_guard import guard_port
    from .for_sglang.label import take_label
    from .for_sglang.resumption import abort_only_own, handle_chat
    from .base.start_files import note_engine_start

    note_engine_start()
    guard_port()
    hide_polls()
    _report_to_pools()
    HookRegistry.register("sglang.srt.managers.tokenizer_manager.TokenizerManager._handle_batch_output", take_label, HookType.AROUND)
    HookRegistry.register("sglang.srt.managers.tokenizer_manager.TokenizerManager.create_abort_task", abort_only_own, HookType.AROUND)
    HookRegistry.register("sglang.srt.entrypoints.openai.serving_chat.OpenAIServingChat.handle_request", handle_chat, HookType.AROUND)
    if "sglang.srt.managers.scheduler" not in sys.modules:
        return  # a process that has no model: the adapter is not imported for it
    hide_health_batches()
    if "GODWIT_TRY" in os.environ:
        from .trial.probe import watch_sglang

        watch_sglang()

    def loader(original: Any, load_config: Any, *args: Any, **more: Any) -> Any:
        if not load_config.model_loader_extra_config:  # an engine without Godwit must not depend on the adapter's imports
            return original(load_config, *args, **more)
        from .for_sglang import adapter as sglang_adapter

        return sglang_adapter.loader(original, load_config, *args, **more)

    def plain_loader(original: Any, loader: Any, load_config: Any, *args: Any, **more: Any) -> Any:
        """SGLang makes some loaders directly, such as the one for LoRA adapters."""
        if load_config.model_loader_extra_config:
            from .for_sglang import adapter as sglang_adapter

            load_config = sglang_adapter.without_own_keys(load_config)
        return original(loader, load_config, *args, **more)

    def load_model(original: Any, runner: Any, *args: Any, **more: Any) -> Any:
        RUNNERS.append(runner)
        return original(runner, *args, **more)
    HookRegistry.register("sglang.srt.model_executor.model_runner.ModelRunner.load_model", load_model, HookType.AROUND)
    HookRegistry.register("sglang.srt.model_loader.loader.get_model_loader", loader, HookType.AROUND)
    HookRegistry.register("sglang.srt.model_loader.loader.DefaultModelLoader.__init__", plain_loader, HookType.AROUND)
