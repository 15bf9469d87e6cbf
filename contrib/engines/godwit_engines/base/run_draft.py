"""The draft model that a run's checkpoint carries (proto/FOLDERS.md, "A draft model").

The engines expect a draft in a directory of its own, so they are given one with only its config.json. The adapters' loaders then
divide the checkpoint between the two models. A tensor keeps its prefix until it goes into the engine's `load_weights`, so to the
rest of the plugin the draft is one more model that was loaded from the checkpoint. Only the adapters may import this module.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TypeVar

from godwit._draft import CONFIG, PREFIX, is_draft

from .start_files import cache_directory

__all__ = ["directory_for", "draft_tensors", "is_directory", "policy_tensors", "tensors_for", "unprefixed"]

Tensor = TypeVar("Tensor")

_DIRECTORY = "godwit-draft-"


def directory_for(checkpoint: str) -> str:
    """Returns what to give an engine as the draft model's path, or "" if the checkpoint has no draft.

    The path depends only on the configuration, since it is a part of the keys of the engines' caches."""
    if not os.path.isfile(source := Path(checkpoint, CONFIG)):
        return ""
    config = source.read_bytes()

    def write_below(parent: Path) -> str:
        directory = parent / f"{_DIRECTORY}{hashlib.sha256(config).hexdigest()[:16]}"
        directory.mkdir(parents=True, exist_ok=True)
        (unfinished := directory / f".{os.urandom(8).hex()}").write_bytes(config)  # Another engine may be reading the file.
        unfinished.replace(directory / "config.json")
        return str(directory.absolute())

    try:
        return write_below(cache_directory())
    except OSError:
        return write_below(Path(tempfile.mkdtemp()))


def is_directory(path: str) -> bool:
    """Whether the path of a model is one that `directory_for` has returned, perhaps on another host."""
    return os.path.basename(path).startswith(_DIRECTORY)


def tensors_for(path: str) -> Callable[[str], bool]:
    """Says which of the checkpoint's tensors are given to the model that has this path."""
    return is_draft if is_directory(path) else lambda name: not is_draft(name)


def draft_tensors(checkpoint: Mapping[str, Tensor]) -> Iterator[tuple[str, Tensor]]:
    """The engine's own reader would go through all of the policy's shards again, which a stream would have to make anew."""
    if not (names := list(filter(is_draft, checkpoint))):
        raise ValueError(f"godwit: the checkpoint has {CONFIG}, but no tensor whose name begins with {PREFIX}; begin the run with "
                         "a checkpoint from `python3 -m godwit.add_draft`")
    return ((name, checkpoint[name]) for name in names)


def policy_tensors(weights: Iterable[tuple[str, Tensor]]) -> Iterator[tuple[str, Tensor]]:
    return ((name, tensor) for name, tensor in weights if not is_draft(name))


def unprefixed(weights: Iterable[tuple[str, Tensor]]) -> Iterator[tuple[str, Tensor]]:
    """Gives the tensors of either model the names that its loader knows."""
    return ((name.removeprefix(PREFIX), tensor) for name, tensor in weights)
