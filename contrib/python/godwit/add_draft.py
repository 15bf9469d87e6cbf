"""Makes a run's first checkpoint from a policy and its draft model. The policy's files are linked, and not copied."""

from __future__ import annotations

import argparse
import errno
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ._draft import CONFIG, PREFIX, is_draft
from .errors import GodwitError
from .hub import INDEX, resolve, weight_files

__all__ = ["add_draft"]

_Header = dict[str, dict[str, Any]]


def _invalid(text: str) -> GodwitError:
    return GodwitError(-errno.EINVAL, text)


def _shards(directory: Path) -> Iterator[tuple[Path, int, _Header]]:
    """Yields each file of the weights, with the offset of its data and its tensors."""
    names = weight_files(os.listdir(directory), directory / INDEX if (directory / INDEX).exists() else None)
    if not names or not (directory / "config.json").is_file():
        raise _invalid(f"{directory} needs a config.json and weights in safetensors files; save the model in that format")
    for path in (directory / name for name in names):
        with path.open("rb") as file:
            size = int.from_bytes(file.read(8), "little")
            try:
                header = json.loads(file.read(min(size, path.stat().st_size)))
                header.pop("__metadata__", None)
                is_whole = 8 + size + max((entry["data_offsets"][1] for entry in header.values()), default=0) == path.stat().st_size
            except (ValueError, TypeError, KeyError, AttributeError):
                is_whole = False
        if not is_whole:
            raise _invalid(f"{path} is not a complete safetensors file")
        yield path, 8 + size, header


def _write_with_prefix(source: Path, start: int, header: _Header, target: Path) -> None:
    text = json.dumps({"__metadata__": {"format": "pt"}} | {PREFIX + name: entry for name, entry in header.items()}).encode()
    text += b" " * (-len(text) % 8)
    with source.open("rb") as old, target.open("xb") as new:
        new.write(len(text).to_bytes(8, "little") + text)
        old.seek(start)
        shutil.copyfileobj(old, new)


def _is_eagle3(directory: Path) -> bool:
    """Its configuration may be that of a plain Llama, but only EAGLE-3 projects and normalises another model's hidden states."""
    return any(name.removeprefix("model.").startswith("fc.") or ".hidden_norm." in name
               for _, _, header in _shards(directory) for name in header)


def _fill(directory: Path, policy: Path, draft: Path) -> None:
    files, size = dict[str, str](), 0
    for path, start, header in _shards(policy):
        files |= dict.fromkeys(header, path.name)
        size += path.stat().st_size - start
    if (policy / CONFIG).exists() or any(map(is_draft, files)):
        raise _invalid(f"{policy} already has a draft model; give the policy's own checkpoint")
    if not _is_eagle3(draft):
        raise _invalid(f"{draft} is not an EAGLE-3 draft model, since it has neither fc nor hidden_norm; name the policy first, "
                       "and then its draft")
    if separate := next(draft.glob("*quant*config.json"), None):
        raise _invalid(f"a run carries only the config.json of its draft model, so it would lose {separate}; move those settings "
                       "into quantization_config there, or give the unquantised draft")
    for number, (path, start, header) in enumerate(_shards(draft), 1):
        _write_with_prefix(path, start, header, shard := directory / f"{PREFIX}{number}.safetensors")
        files |= {PREFIX + name: shard.name for name in header}
        size += path.stat().st_size - start
    shutil.copyfile(draft / "config.json", directory / CONFIG)
    (directory / INDEX).write_text(json.dumps({"metadata": {"total_size": size}, "weight_map": files}, indent=2, sort_keys=True))
    for path in policy.iterdir():
        if path.is_file() and path.name != INDEX:
            (directory / path.name).symlink_to(path.resolve())


def add_draft(policy: str | os.PathLike[str], draft: str | os.PathLike[str], directory: str | os.PathLike[str]) -> None:
    """The two models are directories or Hugging Face names. `directory` must not exist, and appears only when it is complete."""
    directory = Path(directory)
    if os.path.lexists(directory):
        raise GodwitError(-errno.EEXIST, f"{directory} already exists; name a new directory")
    sources = Path(resolve(policy)), Path(resolve(draft))
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix=".") as private:
        (unfinished := Path(private, directory.name)).mkdir()  # Unlike its parent, it may be readable by the daemon's user.
        _fill(unfinished, *sources)
        unfinished.rename(directory)


def main() -> None:
    parser = argparse.ArgumentParser("python3 -m godwit.add_draft", description=__doc__)
    parser.add_argument("policy", help="the policy's directory or Hugging Face name")
    parser.add_argument("draft", help="the draft model's directory or Hugging Face name")
    parser.add_argument("directory", help="the new checkpoint")
    try:
        add_draft(**vars(parser.parse_args()))
    except (GodwitError, OSError) as error:
        sys.exit(f"{parser.prog}: {error}")


if __name__ == "__main__":
    main()
