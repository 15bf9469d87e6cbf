"""TRL sends only the adapter of a PEFT model if the engines have LoRA enabled, under a new name at each step.

The pool takes its calls as they are. This adds what TRL takes for granted: that the engines have the trainer's base, and that
they can read its directory.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from godwit import GodwitError, Published

from ._replacing import Replacement
from .adapter import OTHER_CONTENT, check_run, publish_directory, stored_sample
from .model_state import base_stream, checkpoint_tensors
from .pool import Pool
from .ranks import Ranks, together
from .start_files import refuse

_log = logging.getLogger("godwit")


class AdapterSync:
    """Every rank has one. `client` is TRL's client of the pool on rank 0, and None elsewhere.
    `on_publishing` gets each adapter's name."""

    def __init__(self, ranks: Ranks, model: Any, client: Any, pool: Pool, options: Mapping[str, Any],
                 on_publishing: Callable[[str], None] = lambda _: None) -> None:
        self._on_publishing = on_publishing
        self._ranks, self._model, self._pool, self._options = ranks, model, pool, options
        self._is_prepared = False
        self._run = ""
        self._base_number = 0
        self._job = os.urandom(16).hex()
        self._loaded: set[str] = set()
        self.base: Published | None = None
        if client:
            Replacement("TRL", client, "load_lora_adapter", self._load)
            Replacement("TRL", client, "unload_lora_adapter", self._unload)

    def _publish_base(self, number: int | None) -> bool:
        """Returns False if that number is taken by other weights."""
        def finish() -> bool:
            try:
                self.base = self._ranks.wait()
            except GodwitError as error:
                if OTHER_CONTENT not in str(error):
                    raise
                return False
            return True

        self._ranks.publish(checkpoint_tensors(self._model, base_stream(self._model)), number, background=True)
        return together(finish)

    def _compare_stored_base(self, newest: int) -> None:
        """A quantised base cannot be published, so a sample of the files that it was loaded from is offered instead."""
        source = self._model.name_or_path
        try:
            self._ranks.publish(stored_sample(source), newest, partial=True, derive_precisions=True)
            together(self._ranks.wait)
        except (GodwitError, OSError, RuntimeError, ValueError) as error:
            refuse(f"the adapter would be served on version {newest}, the run's newest, but its base {source} may be another "
                   f"({error}); load that version as the base, or pass the base as `checkpoint` with a new run name")

    def prepare(self) -> None:
        """All ranks call it before each transfer. The first call makes the trainer's base the newest version.

        It is first offered under the newest number. That changes nothing if the bits are the same, so other adapters stay usable."""
        if self._is_prepared:
            return
        newest = together(lambda: self._ranks.publisher.newest if self._ranks.publisher else None)
        if getattr(self._model, "is_quantized", False) and newest is not None:
            self._compare_stored_base(newest)
        elif not self._publish_base(newest):
            _log.warning("godwit: version %s is not the adapter's base, so the base is published as the next version", newest)
            if not self._publish_base(None):
                raise RuntimeError("cannot publish the adapter's base, because another job is publishing versions of this run")
        self._run, self._base_number = (self.base.run, self.base.version) if self.base else ("", newest or 0)
        if not self._ranks.rank:
            self._pool.update(self._base_number)
        self._is_prepared = True

    def _unload(self, original: Callable[[str], None], lora_name: str) -> None:
        """TRL also unloads each name before it loads it. That may be a later job's adapter, and a load replaces it anyway."""
        if lora_name in self._loaded:
            self._loaded.remove(lora_name)
            original(lora_name)

    def _load(self, _original: Callable[..., None], lora_name: str, lora_path: str) -> None:
        """On the daemon's host, the directory need not be below pool.root."""
        assert self._ranks.publisher and self._is_prepared
        self._on_publishing(lora_name)
        self._loaded.add(lora_name)
        if self._ranks.publisher.is_remote:
            self._pool.load_adapter(lora_name, Path(lora_path), base_version=self._base_number, base_run=self._run, job=self._job)
            return
        if self._run:
            check_run(lora_name, self._options, self._run, self._base_number)
        done = publish_directory(lora_name, self._options, Path(lora_path), self._base_number, job=self._job)
        self._run = self._run or done["run"]
        self._pool.wait_adapter(lora_name, done["version"])
