"""The weight updater that slime.install gives to slime and vime."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from .megatron_layout import Layout
from .pool import Pool
from ._quantised import OwnQuantiser, suits, warn_if_changed
from .ranks import Ranks, first_rank_may_wait
from ._replacing import find


class Updater:
    """Each rank publishes its own layers and experts, one parameter at a time, through the framework's converter and quantiser."""

    def __init__(self, framework: str, pool: Pool, args: Namespace, model: Sequence[Any], weights_getter: Any, *, model_name: str,
                 quantization_config: dict[str, Any] | None = None, **_: Any) -> None:
        package, options = f"{framework}.backends.megatron_utils", getattr(args, "godwit", {})
        self._parameters = partial(find(framework, f"{package}.update_weight.common", "named_params_and_buffers"), args, model)
        self._gather = find(framework, f"{package}.update_weight.common", "all_gather_param")
        self._convert = partial(find(framework, f"{package}.megatron_to_hf", "convert_to_hf"), args, model_name)
        self._quantise = None
        if suits(quantization_config, options):
            self._quantise = partial(find(framework, f"{package}.megatron_to_hf", "quantize_params"), args,
                                     quantization_config=quantization_config)
        self._layout, self._ranks, self._pool = Layout(model), Ranks(**options), pool
        self._quantiser = OwnQuantiser(self._ranks)
        self._saved_actor = weights_getter
        self.weight_version, self._is_first = getattr(args, "update_weight_start_version", 0), True

    def connect_rollout_engines(self, *_: Any, **__: Any) -> None:
        """The ranks never talk to an engine."""

    def pop_metrics(self) -> dict[str, float]:
        return {}

    def _tensors(self) -> Iterator[tuple[str, Any]]:
        saved: dict[str, Any] = self._saved_actor() if self._is_first else {}
        for name, parameter in self._parameters():
            if saved:  # Until its first step, slime leaves the reference or the teacher in the model.
                parameter.copy_(saved[name])
            if name.endswith("embedding.word_embeddings.weight") and self._layout.stage:
                continue  # The stage with the MTP layers has a copy.
            is_expert = ".experts." in name and ".shared_experts." not in name
            tensors = self._convert(name, self._gather(name, parameter))
            if self._quantise:
                tensors = self._quantiser.apply(tensors, partial(self._quantise, name))
            for converted, tensor in tensors:
                yield converted, self._layout.distribute(tensor, is_expert)

    def update_weights(self, **_: Any) -> None:
        """All ranks return when the pool serves the version. A job's first version rewinds the run if that has gone further.
        vime says whether to end the update's pause, of which there is none here."""
        self.weight_version += 1
        self._ranks.publish(self._layout.stream(self._tensors()), self.weight_version, rewind=self._is_first, background=True)
        done, was_first, self._is_first = self._ranks.wait(), self._is_first, False
        with first_rank_may_wait():
            if done and not self._ranks.rank:
                if was_first and self._quantise:
                    warn_if_changed(done)
                self._pool.wait_served(done, begins_job=was_first)
