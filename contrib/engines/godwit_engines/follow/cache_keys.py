"""Takes the model's path out of the keys of the engines' own caches, so that a start from any version or directory hits them."""

from __future__ import annotations

import copy
import functools
import hashlib
import importlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from math import prod
from pathlib import Path
from typing import Any

from ..trace.forms import describe
from ..base.reachable import contents, holders, own_modules
from .session import Session

__all__ = ["code_in", "for_sglang", "for_vllm"]


def _digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()


def _traits(model: Any) -> Iterator[object]:
    """What a graph may depend on besides the configuration. Some Python numbers are made of weights, such as KV-cache scales."""
    for name, module in own_modules(model).items():
        yield name, type(module).__name__, type(getattr(module, "quant_method", None)).__name__
        yield [(key, p.dtype, p.shape, p.stride()) for key, p in module.named_parameters(recurse=False)]
        yield [value for holder in holders(module) for key, value in contents(holder).items()
               if isinstance(value, (bool, float)) and not str(key).endswith("_time")]


def code_in(directory: str) -> str:
    """A digest of the files that define the model's graph. The daemon may remove the directory once the engine has opened it."""
    return _digest([(path.name, path.read_bytes()) for name in ("*.py", "*quant*.json")
                    for path in sorted(Path(directory).glob(name))])


def _changed(config: Any, **values: Any) -> Any:
    config = copy.copy(config)
    vars(config).update(values)
    return config


def for_vllm(worker: Any, session: Session, given: str, code: str) -> None:
    """All workers call it together, between loading and compiling. They must all hit or all miss, because they tune together.

    `given` is the model's path as vLLM has it, and `code` what `code_in` has said of that before loading."""
    if session.unwatched or not session.checkpoint:  # The latter model is not given as a directory.
        return
    directory, kind = Path(session.setup.directory), type(worker.vllm_config)
    identity = _digest(session.setup.gather(_digest((code, [list(_traits(model.module)) for model in session.models]))))

    def without_path(config: Any) -> Any:
        if config is None or (config.model != given and Path(config.model).resolve() != directory):
            return config  # for example a draft model of its own
        # Trainers rewrite these keys when they save. The daemon does not count them either (src/export/startup.def).
        tokens = ("pad_token_id", "bos_token_id") if config.runner_type != "pooling" and not config.is_multimodal_model else ()
        saved = dict.fromkeys(("use_cache", *tokens))
        return _changed(config, model=identity, hf_config=_changed(config.hf_config, **saved),
                        hf_text_config=_changed(config.hf_text_config, **saved))

    name = "compile_factors" if hasattr(kind, "compile_factors") else "compute_hash"  # the name in older releases
    original = getattr(kind, name)

    @functools.wraps(original)
    def key(config: Any, *args: Any, **kwargs: Any) -> Any:
        drafts = config.speculative_config
        drafts = drafts and _changed(drafts, draft_model_config=without_path(drafts.draft_model_config))
        return original(_changed(config, model_config=without_path(config.model_config), speculative_config=drafts), *args, **kwargs)

    setattr(kind, name, key)


def for_sglang(checkpoint: Mapping[str, Any]) -> None:
    """Only FlashInfer's tactics are filed under the path. They depend on the sizes of the tensors, and not on their values."""
    with suppress(ImportError, AttributeError):  # Older releases keep the path.
        tuning: Any = importlib.import_module("sglang.srt.model_executor.runner.flashinfer_autotune")
        settings, identity = tuning.get_model, _digest([
            (name, dtype.itemsize * prod(shape)) for name in sorted(checkpoint) for dtype, shape in [describe(checkpoint, name)]])
        tuning.get_model = lambda: _changed(settings(), model_path=identity)
