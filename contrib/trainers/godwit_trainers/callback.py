"""A callback for transformers.Trainer, and thus for TRL's trainers too.

    Trainer(model, arguments, callbacks=[PublishCallback("my-run")])
"""

from __future__ import annotations

import os
import shutil
import subprocess
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import torch.distributed as dist
from transformers import TrainerCallback

from godwit import Publisher

from .common import in_background, result_of
from .model_state import merged_state, whole
from .ranks import Ranks


class _Weights:
    def __init__(self, run: str | None, options: dict[str, Any]) -> None:
        self._ranks = Ranks(run, **options)

    def publish(self, model: Any, step: int, rewind: bool) -> None:
        self._ranks.publish(merged_state(model), step, rewind=rewind)

    def close(self) -> None:
        self._ranks.close()


class _Adapter:
    """Rank 0 saves the adapter, and `godwit seed publish` reads it while training goes on."""

    def __init__(self, name: str, directory: Path, run: str | None, options: dict[str, Any]) -> None:
        self._directory, self._is_first = directory, not dist.is_initialized() or not dist.get_rank()
        self._command = [os.environ.get("GODWIT", "godwit"), "seed", "publish", "--adapter", name]
        self._command += [f"{flag}={options[key]}" for flag, key in (("--run", "daemon"), ("--policy", "policy")) if options.get(key)]
        self._pending: Future[None] | None = None
        if self._is_first:
            local = {key: value for key, value in options.items() if not options.get("remote") or key not in ("remote", "secret")}
            with Publisher(run, **local) as publisher:  # This begins the run if there is none.
                self._command.append(f"--bases={publisher.newest}")

    def publish(self, model: Any, step: int, rewind: bool) -> None:
        state = {name: whole(parameter) for name, parameter in model.named_parameters() if parameter.requires_grad}
        if not self._is_first:
            return
        self._wait()
        active = model.active_adapter
        model.save_pretrained(str(self._directory), selected_adapters=[active], state_dict=state, save_embedding_layers=False)
        saved = self._directory if active == "default" else self._directory / active
        self._pending = in_background(lambda: self._send([str(saved), f"--version={step}", *["--rewind"] * rewind]))

    def _send(self, arguments: list[str]) -> None:
        done = subprocess.run(self._command + arguments, capture_output=True, text=True)
        shutil.rmtree(self._directory)
        if done.returncode:
            raise RuntimeError(f"cannot publish the adapter: {done.stderr.strip()}")

    def _wait(self) -> None:
        pending, self._pending = self._pending, None
        if pending:
            result_of(pending)

    def close(self) -> None:
        self._wait()


class PublishCallback(TrainerCallback):
    """Publishes the weights that training starts or resumes with, and then each step, under the trainer's step numbers.

    Training goes on while the daemon encodes a step, so an error is raised one step later.
    adapter: publish a PeftModel's active adapter under this name, for the run's newest version. Without it, adapters are merged.
    Other options are those of Ranks. `checkpoint` is by default what the model was loaded from.
    """

    def __init__(self, run: str | None = None, *, adapter: str | None = None, **options: Any) -> None:
        self._run, self._adapter, self._options = run, adapter, options
        self._sender: _Weights | _Adapter | None = None

    def on_train_begin(self, args: Any, state: Any, control: Any, *, model: Any, **_: Any) -> None:
        options = {"checkpoint": getattr(model, "name_or_path", None) or None} | self._options
        if not self._adapter:
            self._sender = _Weights(self._run, options)
        elif hasattr(model, "get_base_model"):
            self._sender = _Adapter(self._adapter, Path(args.output_dir, "godwit-adapter").resolve(), self._run, options)
        else:
            raise ValueError("adapter= needs a PeftModel; leave it out to publish the model's weights")
        self._sender.publish(model, state.global_step, True)

    def on_step_end(self, args: Any, state: Any, control: Any, *, model: Any, **_: Any) -> None:
        assert self._sender
        self._sender.publish(model, state.global_step, False)

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        sender, self._sender = self._sender, None
        if sender:
            sender.close()
