"""Takes the model's path out of the key of vLLM's compile cache (follow/cache_keys.py)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from ..follow.cache_keys import changed, graph_identity
from ..follow.session import Session
from . import hooks

__all__ = ["share_compile_cache"]


def share_compile_cache(session: Session, given: str, code: str) -> None:
    """All workers call it together, between loading and compiling. They must all hit or all miss, because they tune together.

    `given` is the model's path as vLLM has it, and `code` what `code_in` has said of that before loading."""
    if session.unwatched or not session.checkpoint or not hooks.COMPILE_CACHE:  # The second model is not given as a directory.
        return
    directory, identity = Path(session.setup.directory), graph_identity(session, code)

    def without_path(config: Any) -> Any:
        if config is None or (config.model != given and Path(config.model).resolve() != directory):
            return config  # for example a draft model of its own
        # Trainers rewrite these keys when they save. The daemon does not count them either (src/export/startup.def).
        tokens = ("pad_token_id", "bos_token_id") if config.runner_type != "pooling" and not config.is_multimodal_model else ()
        saved = dict.fromkeys(("use_cache", *tokens))
        return changed(config, model=identity, hf_config=changed(config.hf_config, **saved),
                       hf_text_config=changed(config.hf_text_config, **saved))

    def key(original: Callable[..., Any], config: Any, *args: Any, **kwargs: Any) -> Any:
        drafts = config.speculative_config
        drafts = drafts and changed(drafts, draft_model_config=without_path(drafts.draft_model_config))
        return original(changed(config, model_config=without_path(config.model_config), speculative_config=drafts), *args, **kwargs)

    hooks.CACHE_KEY.wrap(key)
