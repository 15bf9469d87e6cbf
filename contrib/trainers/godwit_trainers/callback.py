"""A callback for transformers.Trainer, and thus for TRL's trainers too.

    Trainer(model, arguments, callbacks=[PublishCallback("my-run")])
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from transformers import TrainerCallback

from .adapter import AdapterSender
from ._last_step import has_loaded_best_model
from .model_state import checkpoint_tensors, merged_state
from .ranks import Ranks, check_model


class _Weights:
    def __init__(self, run: str | None, options: dict[str, Any]) -> None:
        self._ranks = Ranks(run, **options)

    def publish(self, model: Any, step: int, rewind: bool) -> None:
        self._ranks.publish(checkpoint_tensors(model, merged_state(model)), step, rewind=rewind, background=True)

    def close(self) -> None:
        self._ranks.close()


class PublishCallback(TrainerCallback):
    """Publishes the weights that training starts or resumes with, and then each step, under the trainer's step numbers.

    Training goes on while the ranks encode a step, so an error is raised one step later, or when training ends.
    adapter: publish a PeftModel's active adapter under this name, for the run's newest version, which must be its base.
    Without it, adapters are merged.
    Other options are those of Ranks. `checkpoint` is by default what the model was loaded from. The engines use its
    configuration and tokenizer, so training does not begin if the trainer's differ.
    """

    def __init__(self, run: str | None = None, *, adapter: str | None = None, **options: Any) -> None:
        self._run, self._adapter, self._options = run, adapter, options
        self._sender: _Weights | AdapterSender | None = None

    def on_train_begin(self, args: Any, state: Any, control: Any, *, model: Any, processing_class: Any = None, **_: Any) -> None:
        options = {"checkpoint": getattr(model, "name_or_path", None) or None} | self._options
        check_model(options, model, processing_class)
        if self._adapter:
            self._sender = AdapterSender(self._adapter, model, Path(args.output_dir, "godwit-adapter").resolve(), self._run, options)
        else:
            self._sender = _Weights(self._run, options)
        self._sender.publish(model, state.global_step, True)

    def on_step_end(self, args: Any, state: Any, control: Any, *, model: Any, **_: Any) -> None:
        assert self._sender
        self._sender.publish(model, state.global_step, False)

    def on_train_end(self, args: Any, state: Any, control: Any, *, model: Any = None, **_: Any) -> None:
        sender, self._sender = self._sender, None
        if not sender:
            return
        try:
            if has_loaded_best_model(args, state):
                sender.publish(model, state.global_step + 1, False)
        finally:
            sender.close()
