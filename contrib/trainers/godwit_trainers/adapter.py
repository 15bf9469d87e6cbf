"""Publishes a PeftModel's active adapter for the version whose weights it is trained on."""

from __future__ import annotations

import json
import logging
import os
import shutil
import subprocess
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import torch

from godwit import GodwitError, Publisher, Version
from godwit.hub import resolve
from godwit.tensors import DTYPES

from .common import Tensors, acceptable, drain, in_background, result_of
from .model_state import base_state, whole
from .ranks import is_first_rank, together

_OTHER_CONTENT = "already published with different content"


def _is_rounded(version: Version, name: str, tensor: torch.Tensor) -> bool:
    """Whether the trainer has loaded the tensor in a dtype that cannot hold the served values."""
    served = getattr(version.slicing(name, tensor.ndim), "dtype", None)
    return tensor.dtype != torch.float32 and served not in (None, DTYPES.get(str(tensor.dtype).removeprefix("torch.")))


class AdapterSender:
    """Every rank makes one. Rank 0 saves the adapter, and `godwit seed publish` reads it while training goes on."""

    def __init__(self, name: str, model: Any, directory: Path, run: str | None, options: dict[str, Any]) -> None:
        if not hasattr(model, "get_base_model"):
            raise ValueError("adapter= needs a PeftModel; leave it out to publish the model's weights")
        if len(model.active_adapters) > 1:
            raise ValueError("the model has several active adapters, but a request can use only one; leave out adapter= to merge them")
        self._name, self._directory, self._run = name, directory, run
        self._options = {key: value for key, value in options.items() if not options.get("remote") or key not in ("remote", "secret")}
        self._pending: Future[None] | None = None
        self._published: dict[str, Any] | None = None
        state = base_state(model)
        has_biases = getattr(model.active_peft_config, "bias", "none") != "none"
        for key, tensor in state.items():
            if tensor.requires_grad and not (has_biases and key.endswith(".bias")):
                raise ValueError(f"{key} is trained, but is no part of the adapter; freeze it, or leave out adapter= to publish it")
        frozen = ((key, whole(tensor)) for key, tensor in state.items() if not tensor.requires_grad)
        stream = iter(()) if getattr(model, "is_quantized", False) else frozen

        def find_base() -> int | None:
            try:
                return self._find_base(model, stream) if is_first_rank() else None
            finally:
                drain(stream)

        self._base = together(find_base)

    def _godwit(self, *arguments: str) -> Any:
        daemon = [f"--run={self._options['daemon']}"] if self._options.get("daemon") else []
        done = subprocess.run([os.environ.get("GODWIT", "godwit"), *arguments, *daemon, "--json"], capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"cannot publish the adapter {self._name}: {done.stderr.strip() or done.stdout.strip()}")
        return json.loads(done.stdout)

    def _seed(self, *arguments: str) -> Any:
        policy = [f"--policy={self._options['policy']}"] if self._options.get("policy") else []
        return self._godwit("seed", "publish", *arguments, *policy)

    def _is_version(self, checkpoint: str, number: int) -> bool:
        try:
            self._seed(resolve(checkpoint), "--export", f"--version={number}")
        except (RuntimeError, GodwitError):
            return False
        return True

    def _find_base(self, model: Any, frozen: Tensors) -> int:
        """The newest version is published again under its number. That changes nothing, and succeeds only with the same bits."""
        loaded_from, checkpoint = getattr(model, "name_or_path", None), self._options["checkpoint"]
        is_complete = is_decisive = not getattr(model, "is_quantized", False)
        with Publisher(self._run, **self._options) as publisher:  # This begins the run if there is none.
            newest = publisher.newest or 0
            try:
                with publisher.version(newest, partial=True) as version:
                    for name, tensor in frozen:
                        if _is_rounded(version, name, tensor):
                            is_complete &= tensor.ndim < 2
                            continue
                        if checkpoint != loaded_from and (slicing := version.slicing(name, tensor.ndim)) and not slicing.dtype:
                            is_decisive = False  # Another program may have quantised the checkpoint.
                        version.put(name, acceptable(version, name, tensor))
                if is_complete:
                    return newest
                is_decisive = False
            except GodwitError as error:
                if _OTHER_CONTENT not in str(error):
                    raise
        for candidate in () if is_decisive else filter(None, dict.fromkeys((loaded_from, checkpoint))):
            if self._is_version(candidate, newest):
                logging.getLogger("godwit").warning("godwit: the adapter's base is in another precision than version %d, so %s was "
                                                    "compared in its place", newest, candidate)
                return newest
        raise ValueError(f"the adapter {self._name} would be served on version {newest}, the run's newest, but is trained on other "
                         "weights. Load that version as the base. To serve the trainer's base instead, pass it as `checkpoint` with "
                         "a new run name, or with rewind=True, which abandons the run's versions")

    def publish(self, model: Any, step: int, rewind: bool) -> None:
        state = {name: whole(parameter) for name, parameter in model.named_parameters() if parameter.requires_grad}
        if not is_first_rank():
            return
        self.close()
        active = model.active_adapter
        model.save_pretrained(str(self._directory), selected_adapters=[active], state_dict=state, save_embedding_layers=False)
        saved = self._directory if active == "default" else self._directory / active
        self._pending = in_background(lambda: self._send(saved, step, rewind))

    def _check_run(self, published: dict[str, Any]) -> None:
        """In a later run, which has a greater ID, the base's number stands for other weights."""
        for policy in self._godwit("status")["policies"]:
            if policy["policy"] == published["policy"] and (policy["run"] or "") > published["run"]:
                raise RuntimeError(f"cannot publish the adapter {self._name}: the run of its base, version {self._base}, has been "
                                   "rewound or replaced; start the trainer again on the weights that are served now")

    def _send(self, saved: Path, step: int, rewind: bool) -> None:
        try:
            if self._published:
                self._check_run(self._published)
            done = self._seed(str(saved), "--adapter", self._name, f"--bases={self._base}", f"--version={step}",
                              *["--rewind"] * rewind)
            self._published = self._published or done
        finally:
            shutil.rmtree(self._directory)

    def close(self) -> None:
        pending, self._pending = self._pending, None
        if pending:
            result_of(pending)
