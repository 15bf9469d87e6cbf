"""Compares the trainer's configuration and tokenizer with the checkpoint's, which are what the engines use.

The hooks publish only tensors. transformers rewrites files when it saves them, so the checkpoint's files are loaded with the
trainer's own classes, and the objects are compared.
"""

from __future__ import annotations

import fnmatch
import inspect
import logging
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from godwit.hub import has_tokenizer, resolve

_log = logging.getLogger("godwit")

# These settings record how a model was loaded, or matter only in training. Stop tokens are compared separately.
_IGNORED = ("_*", "*dtype", "*_class", "*_implementation", "architectures", "auto_map", "model_type", "transformers_version",
            "quantization_config", "id2label", "label2id", "problem_type", "return_dict", "output_*", "use_cache", "use_*_kernels",
            "chunk_size_feed_forward", "gradient_checkpointing", "pretraining_tp", "initializer_range", "*dropout*", "*drop",
            "*jitter*", "*loss*", "pad_token_id", "bos_token_id", "eos_token_id", "num_nextn_predict_layers", "mtp_*", "seq_aux",
            "ep_size")
_OTHER_TEMPLATE = "the chat template differs"
_SAMPLE = " The  quick fox's 12345 CAFÉS,\n\n\tend. 你好"


def _is_read(config: Any, key: str) -> bool:
    """Whether the code of the model or of one of its parts mentions a setting. If that code cannot be found, it might."""
    import transformers

    if key == "topk_method" and config.model_type == "kimi_vl":
        return False  # verl changes it for training, and does not tell its own engines either.
    files = [*Path(inspect.getfile(type(config))).parent.glob("modeling*.py")]
    shared = [file for name in ("masking", "modeling_rope") for file in Path(transformers.__file__).parent.glob(f"{name}_utils.py")]
    return (not files or any(re.search(rf"[.\"']{re.escape(name)}\b", file.read_text("utf-8")) for file in files + shared
                             for name in (key, *(alias for alias, stored in config.attribute_map.items() if stored == key)))
            or any(isinstance(member, property) for member in vars(type(config)).values())  # It may derive a setting from this one.
            or any(_is_read(part, key) for part in vars(config).values() if hasattr(part, "get_config_dict")))


def _effective(settings: dict[str, Any], key: str) -> Any:
    if key == "type" and "rope_type" in settings:
        return None  # It is an older name for the latter.
    if key == "sliding_window" and set(settings.get("layer_types") or ()) == {"full_attention"}:
        return None
    return [*value] if isinstance(value := settings.get(key), tuple) else value


def _changed_settings(own: dict[str, Any], served: dict[str, Any], is_read: Callable[[str], bool] = bool,
                      prefix: str = "") -> Iterator[str]:
    """Yields the changes that affect what a model computes, and logs the others.
    Trainers add attributes of their own, so at the top level only the checkpoint's keys count."""
    for key in served | own if prefix else served:
        mine, theirs = _effective(own, key), _effective(served, key)
        if mine == theirs or not (prefix or key in own) or any(fnmatch.fnmatchcase(str(key), pattern) for pattern in _IGNORED):
            continue
        if isinstance(mine, dict) and isinstance(theirs, dict):
            yield from _changed_settings(mine, theirs, is_read, "" if "model_type" in theirs else f"{prefix}{key}.")
        elif (key == "max_position_embeddings"  # Trainers lower it to the length of their samples.
              or (not theirs if key == "tie_word_embeddings" else not is_read(f"{prefix}{key}".partition(".")[0]))):
            _log.warning("godwit: the trainer's %s%s is %s, but the engines' checkpoint has %s", prefix, key, mine, theirs)
        else:
            yield f"{prefix}{key} is {mine!r:.80} instead of {theirs!r:.80}"


def _as_set(ids: int | list[int] | None) -> set[int]:
    return {ids} if isinstance(ids, int) else set(ids or ())


def _holds_tokenizer(path: str) -> bool:
    return os.path.isdir(path) and has_tokenizer(os.listdir(path))


def _tokenizer_beside(config: Any, served: str) -> Any:
    """A hook that never sees the trainer's tokenizer takes the one that was saved with its model, unless that needs its own code."""
    from transformers import AutoTokenizer

    source = os.fspath(config.name_or_path or "")
    if not _holds_tokenizer(source) or os.path.realpath(source) == os.path.realpath(served):
        return None
    try:
        return AutoTokenizer.from_pretrained(source, trust_remote_code=False)
    except ValueError:
        return None


def tolerates_differences() -> bool:
    return os.environ.get("GODWIT_START_FILES") == "warn"


def refuse(problem: str) -> None:
    """Raises ValueError, unless the user has taken the responsibility for the engines' files."""
    if not tolerates_differences():
        raise ValueError(f"{problem}. If you know that the engines compute what the trainer does, set GODWIT_START_FILES=warn in the "
                         "trainer's environment")
    _log.warning("godwit: %s", problem)


class _Checkpoint:
    """It never downloads weights, and runs no code of the model that the trainer has not loaded."""

    def __init__(self, given: str | os.PathLike[str]) -> None:
        self.is_local = os.path.exists(given)
        self.path, _, revision = (resolve(given), "", "") if self.is_local else os.fsdecode(given).partition("@")
        self._revision = revision or "main"

    def _load(self, kind: Any, **options: Any) -> Any:
        return kind.from_pretrained(self.path, revision=self._revision, **options)

    def config_changes(self, config: Any) -> Iterator[str]:
        from transformers import AutoConfig

        if not self.is_local and os.path.isabs(self.path):
            raise FileNotFoundError("it does not exist")
        is_absent = self.is_local and not Path(self.path, "config.json").exists()
        stored = {} if is_absent else config.get_config_dict(self.path, revision=self._revision)[0]
        if "model_type" not in stored:
            _log.warning("godwit: %s has no config.json of transformers, so the engines need one of their own", self.path)
            return iter(())
        if stored["model_type"] == config.model_type:
            served = self._load(type(config))
        else:  # The trainer may have loaded only the language model.
            config, served = config.get_text_config(), self._load(AutoConfig, trust_remote_code=False).get_text_config()
        return _changed_settings(config.to_dict(), served.to_dict(), lambda key: _is_read(config, key))

    def _stop_tokens(self) -> set[int]:
        from transformers import GenerationConfig

        for name in "generation_config.json", "config.json":
            try:
                return _as_set(self._load(GenerationConfig, config_file_name=name).eos_token_id)
            except OSError:
                continue
        return set()

    def tokenizer_changes(self, processor: Any, generation_config: Any) -> Iterator[str]:
        if self.is_local and not _holds_tokenizer(self.path):
            _log.warning("godwit: %s has no tokenizer, so the engines need the trainer's, or requests with token IDs", self.path)
            return
        served = self._load(type(processor))
        mine, theirs = getattr(processor, "tokenizer", processor), getattr(served, "tokenizer", served)
        if (processor.chat_template or mine.chat_template) != (served.chat_template or theirs.chat_template):
            yield _OTHER_TEMPLATE
        if mine is not processor:
            yield from _changed_settings(processor.to_dict(), served.to_dict())
        # A padding token, and an end token that is appended to each sample, are used only in training.
        if tokens := {token for token, _ in mine.get_vocab().items() ^ theirs.get_vocab().items()} - {mine.pad_token}:
            yield f"the vocabulary differs in {len(tokens)} of its tokens, such as {min(tokens)!r}"
        elif mine.encode(_SAMPLE) not in (ids := theirs.encode(_SAMPLE), [*ids, mine.eos_token_id]):
            yield "the tokenizer encodes text in another way"
        stops = self._stop_tokens() | _as_set(theirs.eos_token_id)
        if _as_set(mine.eos_token_id) - stops:
            yield f"engines would not stop at the end token {mine.eos_token!r}"
        elif added := _as_set(getattr(generation_config, "eos_token_id", None)) - stops:  # TRL adds a base model's end of turn.
            _log.warning("godwit: the trainer's model also stops at the token IDs %s, but engines do so only for requests with "
                         "stop_token_ids, unless you add them to generation_config.json in %s", sorted(added), self.path)


def check_start_files(checkpoint: str | os.PathLike[str] | None, config: Any, processor: Any = None, *,
                      generation_config: Any = None, sends_token_ids: bool = False) -> None:
    """Raises ValueError if the engines would compute with other settings than the trainer, or if it cannot tell.

    `config` counts only if it is of transformers. `processor` may be a tokenizer.
    `sends_token_ids` says that the trainer applies the chat template itself, so the engines' may be another.
    """
    if not hasattr(config, "get_config_dict"):
        return
    if not checkpoint:
        refuse("cannot check the trainer's configuration and tokenizer against the engines'; pass the run's first checkpoint as "
               "`checkpoint`")
        return
    served = _Checkpoint(checkpoint)
    changes: list[str] = []
    failure = None
    try:
        changes.extend(served.config_changes(config))
        if processor is None:
            processor, sends_token_ids = _tokenizer_beside(config, served.path), True
        if processor is not None:
            changes.extend(served.tokenizer_changes(processor, generation_config))
    except Exception as error:  # The types depend on the tokenizer's class, and on the HTTP library.
        failure = error
    if sends_token_ids and changes == [_OTHER_TEMPLATE]:
        _log.warning("godwit: rollouts from token IDs are right, but requests with messages get the chat template of %s, which is not "
                     "the trainer's", checkpoint)
    elif changes:
        refuse(f"the trainer's policy is not that of {checkpoint}, whose files the engines use: {'; '.join(changes[:5])}. Save the "
               "model and its tokenizer with save_pretrained before training, pass that directory as `checkpoint`, and choose a "
               "new run name")
    if failure:
        refuse(f"cannot check the trainer's configuration and tokenizer against {checkpoint} ({failure}); pass a readable copy of "
               "the run's first checkpoint as `checkpoint`")
