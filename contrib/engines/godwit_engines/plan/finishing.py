"""The step with which some models end their loading, and which goes over all of their layers.

It is a hook of the whole model in vLLM, and `post_load_weights` in SGLang. A group needs it only if it has changed one of the group's
modules at the start, so that is observed. It may also change modules beside the group, which are then given scratch memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from typing import Any
from unittest import mock

import torch
from torch import nn

from ..trace.forms import look_of, split
from ..trace.groups import Group, loaded
from ..trace.lineage import Storage
from ..base.reachable import Path, key_of, tensors_of
from ..base.unloaded import Unloaded

__all__ = ["Finishing"]


class Finishing:
    """`owner` has the step as a method. `modules` are all of the model's, and `record` is the recorder's."""

    def __init__(self, owner: nn.Module, method: str, modules: Mapping[str, tuple[nn.Module, Unloaded]],
                 record: Mapping[int, Storage]) -> None:
        self.owner, self.method = owner, method
        self._modules, self._record = modules, record
        self._changed: dict[str, tuple[nn.Module, Unloaded]] = {}
        self._written: dict[str, set[int]] = {}
        """For each of those modules, the storages from before the step that it writes, replaces or reshapes."""

    @contextmanager
    def replaced(self, wrapper: Callable[[Callable[[], Any]], Any]) -> Iterator[None]:
        """The wrapper is called instead of the step, and gets that as its argument."""
        original = getattr(type(self.owner), self.method)

        @wraps(original)
        def step(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
            def run() -> Any:
                return original(module, *args, **kwargs)
            return wrapper(run) if module is self.owner else run()

        with mock.patch.object(type(self.owner), self.method, step):
            yield

    @contextmanager
    def observed(self) -> Iterator[None]:
        """Around the first load."""
        with self.replaced(self._observe):
            yield
        self._modules, self._record = {}, {}  # The engine may drop some modules, such as a draft model's own embedding.

    def _observe(self, step: Callable[[], Any]) -> Any:
        def views() -> dict[str, dict[Path, tuple[int, object]]]:
            return {name: {path: (key_of(t), look_of(t)) for path, t in tensors_of(module).items()}
                    for name, (module, _) in self._modules.items()}

        before, writes = views(), {key: storage.writes for key, storage in self._record.items()}
        with torch.no_grad():  # Autograd would keep the step's intermediate copies of weights alive, where no module shows them.
            result = step()
        # The record does not have the twins, so a place that is written in any layer counts in all.
        written = {(split(name)[1], path) for name, some in before.items() for path, (key, _) in some.items()
                   if key in writes and self._record[key].writes > writes[key]}
        for name, now in views().items():
            own = {view[0] for path, view in before[name].items() if (split(name)[1], path) in written or now.get(path) != view}
            if own or now != before[name]:
                self._changed[name], self._written[name] = self._modules[name], own
        return result

    def layers_that_need_it(self, only: nn.Module) -> list[str]:
        """Their numbers. "" stands for what lies outside the layers."""
        return sorted({split(name)[0] for name, _ in only.named_modules() if name in self._changed})

    def run_beside(self, only: nn.Module, layer: str, step: Callable[[], Any]) -> None:
        """Runs the step while the other modules that it changes, in this layer and outside the layers, are as before loading."""
        own = dict(only.named_modules())
        others = {name: each for name, each in self._changed.items() if name not in own and split(name)[0] in (layer, "")}
        fresh = {key for name, (module, unloaded) in others.items() for key in unloaded.replaced(module) | self._written[name]}
        with loaded([Group(modules=others, fresh=fresh)], dict[str, torch.Tensor]().__getitem__, lambda weights, modules: step()):
            pass
