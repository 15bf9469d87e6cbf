"""Finds the directory of a checkpoint that is given as a Hugging Face model name or as a model's directory in the cache."""

from __future__ import annotations

import errno
import fnmatch
import glob
import json
import logging
import os
import re
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from .errors import GodwitError

INDEX = "model.safetensors.index.json"

_MODEL_NAME = re.compile(r"(\w[\w.-]*/)?\w[\w.-]*(@\w[\w./-]*)?", re.ASCII)
# Besides the weights, engines read the configuration, the tokenizer, chat templates and the model's own code.
_NEEDED = ("*.json", "*.txt", "*.jinja", "*.py", "*.model", "*.model.v*", "*.tiktoken", "*.spm", "*.vocab", "*.codes")
_NOT_NEEDED = ("*.index.json", "trainer_state.json", "*_results.json")
_TOKENIZERS = ("tokenizer*", "tekken.json", "vocab.*", "*.model", "*.tiktoken")


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)


def has_tokenizer(names: Iterable[str]) -> bool:
    return any(_matches(name, _TOKENIZERS) for name in names)


def _not_found(text: str) -> GodwitError:
    return GodwitError(-errno.ENOENT, text)


def weight_files(names: Iterable[str], index: Path | None) -> list[str]:
    """Returns the files that hold one copy of the weights. `names` lists the model's directory, which may have an index."""
    if index:
        try:
            return sorted(set(json.loads(index.read_bytes())["weight_map"].values()))
        except (ValueError, KeyError, TypeError, AttributeError):
            raise GodwitError(-errno.EINVAL, f"{index} is not a valid index: it needs a JSON object named weight_map") from None
    files = sorted(name for name in names if name.endswith(".safetensors") and not name.startswith((".", "optimizer")))
    return ["model.safetensors"] if "model.safetensors" in files else [f for f in files if not f.startswith("consolidated")] or files


def snapshot_of(directory: Path) -> Path:
    """Returns the current snapshot if `directory` is a model's directory in the cache, and otherwise `directory` itself."""
    snapshots, main = directory / "snapshots", directory / "refs/main"
    if not snapshots.is_dir() or any(directory.glob("*.safetensors")):
        return directory
    if main.is_file() and (revision := main.read_text().strip()) and (snapshots / revision).is_dir():
        return snapshots / revision
    found = [path for path in snapshots.iterdir() if path.is_dir()]
    if len(found) != 1:
        raise _not_found(f"{directory} has {len(found)} snapshots, and refs/main names none of them; give the directory of one "
                         f"snapshot, {snapshots}/REVISION")
    return found[0]


def _directory(name: str, cache: str) -> Path:
    return Path(cache).expanduser() / f"models--{name.replace('/', '--')}"


def _cached(name: str, revision: str, cache: str) -> Path | None:
    """Returns the cached snapshot of a model, provided that it has all the weights."""
    directory = _directory(name, cache)
    ref = directory / "refs" / revision
    snapshot = directory / "snapshots" / (ref.read_text().strip() if ref.is_file() else revision)
    if not snapshot.is_dir():
        return None
    names = os.listdir(snapshot)
    weights = weight_files(names, snapshot / INDEX if INDEX in names else None)
    if not weights or not all((snapshot / file).is_file() for file in weights):
        return None
    if not has_tokenizer(names):
        logging.getLogger("godwit").warning("godwit: the cached copy of %s has no tokenizer, which engines will need", name)
    return snapshot


def _check_room(name: str, files: Iterable[Any], cache: str) -> None:
    """The cache names a large file by its SHA-256, and shares it between revisions. A partial download is not resumed."""
    blobs = _directory(name, cache) / "blobs"
    needed = sum(file.lfs.size for file in files if file.lfs and not (blobs / file.lfs.sha256).exists())
    disk = shutil.disk_usage(next(path for path in (blobs, *blobs.absolute().parents) if path.exists()))
    if disk.total and needed > disk.free:
        left_over = f", or remove {blobs}/*.incomplete if no download is running" if any(blobs.glob("*.incomplete")) else ""
        raise GodwitError(-errno.ENOSPC, f"downloading {name} needs {needed / 1e9:.3g} GB, but {cache} has only "
                                         f"{disk.free / 1e9:.3g} GB free; set HF_HOME to a larger disk{left_over}")


def _download(name: str, revision: str) -> Path:
    """Completes the cache's snapshot of a model with the files that an engine needs."""
    import huggingface_hub as hub

    # The first limit is for connecting, so that a mistyped path fails quickly on a machine without a route to the Hub.
    info = hub.model_info(name, revision=None if revision == "main" else revision, timeout=(5, 30), files_metadata=True)
    files = {file.rfilename: file for file in info.siblings or () if "/" not in file.rfilename}
    names = list(files)
    weights = weight_files(names, Path(hub.hf_hub_download(name, INDEX, revision=revision)) if INDEX in names else None)
    if not weights:
        raise _not_found(f"the Hugging Face model {name} has no safetensors weights; load it, call save_pretrained, and give that "
                         "directory as the checkpoint")
    others = [file for file in names if file == INDEX or (_matches(file, _NEEDED) and not _matches(file, _NOT_NEEDED))]
    _check_room(name, (files[file] for file in weights if file in files), hub.constants.HF_HUB_CACHE)
    return Path(hub.snapshot_download(name, revision=revision, allow_patterns=[glob.escape(file) for file in weights + others]))


def _model(given: str) -> Path:
    name, _, revision = given.partition("@")
    revision = revision or "main"
    no_path = f"cannot find the checkpoint {given}: there is no such path in {os.getcwd()}"
    try:
        from huggingface_hub import constants
    except ImportError:
        raise _not_found(f"{no_path}; if it is a Hugging Face model name, run `pip install huggingface_hub`") from None
    if constants.HF_HUB_OFFLINE:
        reason = "the Hugging Face cache does not have that model's weights; unset HF_HUB_OFFLINE to download them"
    else:
        try:
            return _download(name, revision)
        except GodwitError:
            raise
        except Exception as error:  # The types depend on the HTTP library, which differs between releases of huggingface_hub.
            if getattr(getattr(error, "response", None), "status_code", None) in (401, 403, 404):
                reason = ("Hugging Face has no model of that name that you may read; check the spelling, and for a private or "
                          "gated model run `hf auth login`")
            else:
                reason = f"downloading it from Hugging Face failed: {str(error).strip() or type(error).__name__}"
    if snapshot := _cached(name, revision, constants.HF_HUB_CACHE):
        return snapshot
    raise _not_found(f"{no_path}, and {reason}")


def resolve(checkpoint: str | os.PathLike[str]) -> str:
    """Returns the path of a checkpoint. A string that is no path is taken for a model's NAME or NAME@REVISION."""
    path = os.fsdecode(checkpoint)
    if isinstance(checkpoint, str) and _MODEL_NAME.fullmatch(path) and not os.path.lexists(path):
        return str(_model(path))
    if path and os.path.isdir(os.path.join(path, "snapshots")):
        return str(snapshot_of(Path(path)))
    return path


class Checkpoint:
    """The checkpoint of a Publisher. A run that has begun only checks it, and may go on if it has been deleted since."""

    def __init__(self, given: str | os.PathLike[str] | None, *, may_begin_run: bool) -> None:
        self.path = given
        self._failure: GodwitError | None = None
        if given is not None and may_begin_run:
            try:
                self.path = resolve(given)
            except GodwitError as error:
                self._failure = error

    @contextmanager
    def explaining_errors(self) -> Iterator[None]:
        """Replaces the daemon's complaint about the path with the reason why the checkpoint was not found."""
        try:
            yield
        except GodwitError as error:
            if self._failure and self.path is not None and os.path.join(os.getcwd(), self.path) in str(error):
                raise self._failure from None
            raise
