"""A callback for transformers.Trainer, and thus for TRL's trainers too.

    Trainer(model, arguments, callbacks=[PublishCallback("my-run")])
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from transformers import TrainerCallback
from transformers.trainer_callback import CallbackHandler

from godwit import Published

from .adapter import AdapterSender
from ._last_step import has_loaded_best_model
from .model_state import checkpoint_tensors, merged_state
from .ranks import FileCheck, Ranks, check_model, is_first_rank
from ._shared_run import check_name, name_of_job
from ._step_records import PublisherRecords, Records, find_caller, never_failing
from ._trainer_metrics import StepMetrics


class _Weights:
    def __init__(self, run: str | None, options: dict[str, Any], file_check: FileCheck | None) -> None:
        self._ranks = Ranks(run, **options)
        self._ranks.file_check = file_check

    def publish(self, model: Any, step: int, rewind: bool) -> None:
        self._ranks.publish(checkpoint_tensors(model, merged_state(model)), step, rewind=rewind, background=True)

    def records(self) -> Records:
        return PublisherRecords(lambda: self._ranks.publisher)

    def wait(self) -> Published | None:
        return self._ranks.wait()

    def close(self) -> None:
        self._ranks.close()


class PublishCallback(TrainerCallback):
    """Publishes the weights that training starts or resumes with, and then each step, under the trainer's step numbers.

    Training goes on while the ranks encode a step, so an error is raised one step later, or when training ends.
    adapter: publish a PeftModel's active adapter under this name, for the run's newest version, which must be its base.
    With True, it is named after the run name and the output directory, and the attribute `adapter` has that name once training
    has begun. Without it, adapters are merged.
    Other options are those of Ranks. `checkpoint` is by default what the model was loaded from. The engines use its
    configuration and tokenizer, so training does not begin if the trainer's differ.
    """

    def __init__(self, run: str | None = None, *, adapter: str | bool | None = None, **options: Any) -> None:
        self._run, self._options, self._names_adapter = run, options, adapter is True
        self.adapter = adapter if isinstance(adapter, str) else None
        if self.adapter:
            check_name(self.adapter)
        self._sender: _Weights | AdapterSender | None = None
        self._metrics: StepMetrics | None = None
        self._error: Exception | None = None

    def on_train_begin(self, args: Any, state: Any, control: Any, *, model: Any, processing_class: Any = None, **_: Any) -> None:
        options = {"checkpoint": getattr(model, "name_or_path", None) or None} | self._options
        file_check = check_model(options, model, processing_class)
        if self._names_adapter:
            self.adapter = name_of_job(self._run, args.output_dir)
        if self.adapter:
            self._sender = AdapterSender(self.adapter, model, Path(args.output_dir), self._run, options, file_check)
        else:
            self._sender = _Weights(self._run, options, file_check)
        self._stop_logging()  # An earlier call of train() may have failed.
        with never_failing():
            self._begin_logging(args, state, control)
        self._publish(model, state.global_step, True)

    def _begin_logging(self, args: Any, state: Any, control: Any) -> None:
        assert self._sender
        handler = find_caller(lambda caller: isinstance(caller, CallbackHandler))
        if handler and is_first_rank(self._options.get("group")):
            self._metrics = StepMetrics(handler, self._sender.records(), self._wait_for_last_step)
            self._metrics.add_to_handler()
            self._metrics.on_train_begin(args, state, control)

    def _stop_logging(self) -> None:
        if self._metrics:
            self._metrics.close()
        self._metrics = self._error = None

    def _wait_for_last_step(self) -> Published | None:
        """It runs before the loggers close. Its error is raised afterwards, by on_train_end."""
        assert self._sender
        try:
            return self._sender.wait()
        except Exception as error:
            self._error = error
            raise

    def _publish(self, model: Any, step: int, rewind: bool) -> None:
        assert self._sender
        self._sender.publish(model, step, rewind)
        if self._metrics:
            self._metrics.expect(step, self.adapter)

    def on_step_end(self, args: Any, state: Any, control: Any, *, model: Any, **_: Any) -> None:
        self._publish(model, state.global_step, False)

    def on_train_end(self, args: Any, state: Any, control: Any, *, model: Any = None, **_: Any) -> None:
        sender, self._sender, error = self._sender, None, self._error
        self._stop_logging()
        if not sender:
            return
        try:
            if has_loaded_best_model(args, state):
                sender.publish(model, state.global_step + 1, False)
        finally:
            sender.close()
        if error:
            raise error
