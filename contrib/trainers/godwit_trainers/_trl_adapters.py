"""TRL sends only the adapter of a PEFT model if the engines have LoRA enabled.

TRL takes for granted that it has the engines to itself, that they have its base, and that they can read its directory. It pauses
them, and every job loads each step as `trl-policy-vN`. Here a job pauses nothing, and has one name whose versions are its steps.
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from godwit import GodwitError, Published

from ._replacing import Replacement, find
from ._shared_run import refuse_to_end
from .adapter import OTHER_CONTENT, check_run, pinned, publish_directory, stored_sample
from .model_state import base_stream, checkpoint_tensors
from .pool import Pool
from .ranks import Ranks, first_rank_may_wait, together
from .start_files import refuse

_log = logging.getLogger("godwit")


def output_of(owner: Any) -> Path:
    """Returns the trainer's output directory. `owner` is an asynchronous trainer, or the generation of a synchronous one."""
    return Path(find("TRL", owner, "_lora_dir")).parent


def other_adapters(pool: Pool, name: str | None) -> set[str]:
    return pool.adapters().keys() - {name}


def _make_rollout_loop(kind: type, **options: Any) -> Any:
    """It runs in the rollout worker's process. The pool gives the plain name no version before the last one that was loaded."""
    return type(kind.__name__, (kind,), {"_request_model": property(lambda loop: loop.lora_name)})(**options)


class AdapterSync:
    """Every rank has one. `next_version` is called on rank 0 for each transfer."""

    def __init__(self, ranks: Ranks, model: Any, name: str, pool: Pool, options: Mapping[str, Any],
                 next_version: Callable[[], int]) -> None:
        self._ranks, self._model, self._name, self._pool, self._next_version = ranks, model, name, pool, next_version
        self._options = pinned(options, ranks.publisher) if ranks.publisher else options
        self._is_prepared = False
        self._run = ""
        self._base_number = self._version = 0
        self._job = os.urandom(16).hex()
        self.base: Published | None = None

    def _take_over_loads(self, owner: Any) -> None:
        """Each start saves into a directory of its own, so that it never publishes the files of another job with the same output."""
        owner._lora_dir = os.path.join(find("TRL", owner, "_lora_dir"), self._job)
        Replacement("TRL", owner.vllm_client, "load_lora_adapter", partial(self._load, Path(owner._lora_dir)))
        # Each version replaces the one before, and the last one stays for evaluators.
        Replacement("TRL", owner.vllm_client, "unload_lora_adapter", lambda *_: None)
        _log.warning("godwit: this job's adapter is %s, and its versions are the trainer's steps", self._name)

    def attach_to_generation(self, generation: Any) -> None:
        """Rank 0 of a synchronous trainer calls it. Its requests then name exactly the step that it has sent last."""
        def sync(original: Callable[[], None]) -> None:
            original()
            generation.vllm_client.model = generation.lora_name = f"{self._name}@{self._version}"

        self._take_over_loads(generation)
        Replacement("TRL", generation, "sync_weights", sync)

    def attach_to_trainer(self, trainer: Any) -> None:
        """Rank 0 of an asynchronous trainer calls it. A request keeps the version that it has begun with, so no pause is needed."""
        self._take_over_loads(trainer)
        for call in "pause", "resume":
            Replacement("TRL", trainer.vllm_client, call, lambda _: None)
        worker = find("TRL", trainer, "rollout_worker")
        find("TRL", find("TRL", worker, "_loop_cls"), "_request_model")
        find("TRL", worker, "_loop_kwargs")["lora_name"] = self._name
        worker._loop_cls = partial(_make_rollout_loop, worker._loop_cls)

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
            together(lambda: None if self._ranks.rank else refuse_to_end(other_adapters(self._pool, self._name),
                                                                         f"version {newest} is not the adapter's base"))
            _log.warning("godwit: version %s is not the adapter's base, so the base is published as the next version", newest)
            if not self._publish_base(None):
                raise RuntimeError("cannot publish the adapter's base, because another job is publishing versions of this run")
        self._run, self._base_number = (self.base.run, self.base.version) if self.base else ("", newest or 0)
        with first_rank_may_wait():
            if not self._ranks.rank:
                self._pool.update(self._base_number)
        self._is_prepared = True

    def _load(self, saves: Path, _original: Callable[..., None], _lora_name: str, lora_path: str) -> None:
        """Like the pool's load call, it may always go back, as a job does that resumes."""
        try:
            self._publish(Path(lora_path), self._next_version())
        finally:
            shutil.rmtree(saves, ignore_errors=True)

    def _publish(self, directory: Path, version: int) -> None:
        """On the daemon's host, the directory need not be below pool.root."""
        assert self._ranks.publisher and self._is_prepared
        if self._ranks.publisher.is_remote:
            self._pool.load_adapter(self._name, directory, base_version=self._base_number, base_run=self._run, job=self._job,
                                    version=version)
        else:
            if self._run:
                check_run(self._name, self._options, self._run, self._base_number)
            done = publish_directory(self._name, self._options, directory, self._base_number, f"--version={version}", "--rewind",
                                     job=self._job)
            self._run = self._run or done["run"]
            self._pool.wait_adapter(self._name, version)
        self._version = version
