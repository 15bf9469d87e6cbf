"""Chooses the route of each tensor after warm-up, and says what a slower route costs.

A failed test only ever leads to the next slower way: from in place to the loader, from there to a reload, and from there to a
restart for each version that needs it.
"""

from __future__ import annotations

import logging
import os
import re
from collections import ChainMap
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import godwit
import torch

from .costs import fit, list_costs
from .derived import Derived, UseGraphs
from ..plan.host_copies import host_memory
from ..plan.hosts import Setup
from ..plan.loading import SOCKET
from ..plan.models import Model
from ..trace.origins import Watch
from .passes import Passes
from ..plan.remainders import Remainders
from .selftest import SelfTest
from ..plan.sorting import TABLE
from .verdicts import GPU, PASSED, LostWorker, Memory, Trust, Verdict

__all__ = ["Choice", "first_unlike", "memory_for"]

log = logging.getLogger("godwit")

_SWITCH = re.compile(r"(VLLM|SGLANG)_(.*_)?(USE|OPT|ENABLE|DISABLE|FORCE|BACKEND)(_|$)")
"""Environment variables by which the engines choose kernels."""


def _notice(cost: str, *causes: Verdict, more: Sequence[str] = ()) -> str:
    return fit([f"{cost}, because {', and '.join(dict.fromkeys(cause.why for cause in causes if cause))}", *more],
               next(filter(None, (cause.option() for cause in causes)), ""))


def memory_for(models: Sequence[Model | torch.nn.Module], setup: Setup, trust: Trust) -> Memory:
    switches = sorted(item for item in os.environ.items() if _SWITCH.match(item[0]))
    return Memory(models, f"{setup.name} {setup.version} {setup.settings} {switches} {trust.patterns}",
                  str(setup.options.get("socket", SOCKET)))


def first_unlike(setup: Setup, models: Sequence[Model]) -> str:
    """All workers call it together."""
    return next((why for some in setup.gather([model.watched.unlike for model in models]) for why in some if why), "")


class Choice:
    """All workers make it together. `copies` is the worker's connection for host copies, and `workers` their number on this host."""

    def __init__(self, setup: Setup, models: Sequence[Model], copies: godwit.Engine, workers: int, trust: Trust,
                 no_reload: Verdict) -> None:
        def gather(value: object) -> list[Any]:
            try:
                return setup.gather(value)
            except Exception as error:
                raise LostWorker(str(error)) from error

        self._setup, self._models = replace(setup, gather=gather), models
        self._copies, self._workers, self._trust = copies, workers, trust
        self._memory = memory_for(models, setup, trust)
        self.unlike = ""
        """The reason, if any, why some worker cannot carry its record over to twins. Nothing has been chosen then."""
        self.no_reload = no_reload
        """The reason, if any, why the engine's reload is not safe."""
        self.cost = self.must_restart = ""
        """The notices for an engine that is slower than it could be, and for one that must not serve."""
        self.usual_cost = ""
        """The notice for what the layouts and options cost, if nothing has fallen back. Otherwise it is a part of `cost`."""

    def make(self, watch: Watch, forward: Callable[[], torch.Tensor | None], use_graphs: UseGraphs | None) -> None:
        setup, passes = self._setup, Passes(forward)
        unsupported = next(filter(None, setup.gather(setup.unsupported)), "")
        derived = Derived(self._models, setup, watch, passes, self._trust)
        earlier = next(filter(None, setup.gather(self._memory.recall("warm-up"))), None)
        try:
            doubt = derived.doubt_all(earlier) if earlier else derived.judge(use_graphs)
        except LostWorker:
            raise
        except Exception as error:  # It may be a fault of the GPU, after which this process can do nothing more.
            self._memory.remember({"warm-up": Verdict(f"testing the tensors of warm-up raised {type(error).__name__}", "warm-up")})
            raise
        watch.origins.clear()
        test = SelfTest(self._models, passes, setup.gather, self._memory, self._trust)
        no_gpu = self._share(test, unsupported, doubt)
        self.unlike = first_unlike(setup, self._models)
        if self.unlike:
            return
        if no_loader := test.loader():
            for model in self._models:
                model.leave_to_disk(model.by_loader(), no_loader.why)
        self._keep_remainders()
        # Training leaves such tables alone, so they are not worth the test of a reload.
        reasons = {why for some in setup.gather({why for model in self._models for why in model.by_disk().values()}) for why in some}
        only_tables = Verdict("it was not tested for the tables in host memory") if reasons == {TABLE} and not test.damage else PASSED
        self.no_reload = next(filter(None, setup.gather(self.no_reload)), PASSED) or only_tables or test.reload()
        if test.damage:
            self.must_restart = _notice("Restart the engine once" if test.is_remembered else
                                        "Set GODWIT_CACHE to a writable directory and restart the engine", test.damage)
        by_disk = {name: why for model in self._models for name, why in model.by_disk().items() if not only_tables}
        for name in [] if unsupported else sorted(by_disk)[:20]:
            log.info("godwit: needs a reload from disk: %s: %s", name, by_disk[name])
        costs = ["the engine runs without its CUDA graphs"] if derived.without_graphs else []
        if by_disk:
            first, why = min(by_disk.items())
            others = f" or any of {len(by_disk) - 1} more tensors" if len(by_disk) > 1 else ""
            costs.append(("each version" if unsupported else f"a version that changes {first}{others}")
                         + (" needs a restart of the engine" if self.no_reload else " is reloaded from disk"))
            cause = (Verdict(f"{setup.name} cannot be patched in place with {unsupported}") if unsupported else
                     doubt or no_loader or Verdict(f"it cannot be updated from memory ({why})"))
        elif no_gpu:
            costs.append("each version goes through the engine's loader, from host memory")
        usual = list_costs(setup, self._models, bool(only_tables))
        if cost := ", and ".join(costs):
            self.cost = _notice(cost[0].upper() + cost[1:], derived.without_graphs, no_gpu,
                                *((cause, self.no_reload) if by_disk else ()), more=usual)
        else:
            self.usual_cost = fit(usual)

    def _share(self, test: SelfTest, unsupported: str, doubt: Verdict) -> Verdict:
        """Returns why nothing is patched in place on the GPU. libgodwit tests that when it gets the first weights."""
        refusal = earlier = None if unsupported or self._trust(GPU) else test.earlier_refusal()
        for model in self._models:
            model.watched.refusal = refusal
            model.watched.overrule(self._trust)
            if unsupported:
                model.share_nothing(unsupported)
            else:
                model.share(self._copies, [other for other in self._models if other is not model], self._workers,
                            self._setup.replica[1])
            if refusal := model.watched.refusal:
                test.note_refusal(refusal)
            model.watched.caches.accept()
            model.leave_to_disk(model.stale, doubt.why)
        return Verdict(f"Godwit does not patch weights on this GPU: {refusal}", GPU if earlier else "") if refusal else PASSED

    def _keep_remainders(self) -> None:
        models = self._models
        self.remainders = Remainders(self._setup, [
            *(plan for m in models for plan in m.plans.values() if plan.reason is None),
            *(m.copies.plans[name] for m in models if m.copies for name in m.by_loader())])
        if self.remainders.size * self._setup.replica[1] > host_memory() // 2:
            for model in models:
                model.leave_to_disk(self.remainders.names, "its parts on other hosts would take over half of this host's memory")
        else:
            self.remainders.allocate(self._copies)
            self.remainders.fill(ChainMap(*(m.checkpoint for m in models)))  # type: ignore[arg-type]  # it is only read
