"""Lets a group be loaded into those of SGLang's models whose `post_load_weights` would process every layer a second time."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from torch import nn

from ..plan.finishing import Finishing
from ..plan.loading import Watched
from . import hooks

__all__ = ["find_finishing", "finishing_only"]


def find_finishing(watched: Watched) -> Finishing | None:
    """Other models than the table's process only the layers whose tensors they were given."""
    names = [row.attribute for row in hooks.FINISHING_MODELS if hooks.FINISHING]
    for module in watched.model.modules():
        if any(kind.__name__ in names for kind in type(module).__mro__):
            return watched.finishing(module, hooks.FINISH.attribute)
    return None


@contextmanager
def _as_pipeline_stage(stack: Any, layer: str) -> Iterator[None]:
    """The model then has only this layer, or none."""
    from sglang.srt.layers.utils.common import PPMissingLayer

    start, layers = int(layer or 0), stack.layers._modules
    with mock.patch.dict(layers, dict.fromkeys(layers.keys() - {layer}, PPMissingLayer())), \
            mock.patch.dict(vars(stack), start_layer=start, end_layer=start + bool(layer)):
        yield


@contextmanager
def finishing_only(finishing: Finishing, only: nn.Module) -> Iterator[None]:
    def layer_by_layer(step: Callable[[], Any]) -> None:
        for layer in finishing.layers_that_need_it(only):
            with _as_pipeline_stage(finishing.owner.model, layer):
                finishing.run_beside(only, layer, step)

    # DeepSeek-V4 would list all of its other parameters in a warning, each time.
    with finishing.replaced(layer_by_layer), mock.patch.object(logging.getLogger(type(finishing.owner).__module__), "disabled", True):
        yield
