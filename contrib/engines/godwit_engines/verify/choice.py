"""Chooses the route of each tensor after warm-up, by walking the table in routes.py, and says what a slower route costs."""

from __future__ import annotations

import logging
import os
import re
from collections import ChainMap
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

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
from .routes import FALLBACKS, Fallback, Route, Test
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


class _Failure(NamedTuple):
    verdict: Verdict
    """The cause that the notice gives. It is empty for what is usual, and for what each tensor's plan explains."""
    names: Mapping[Model, Collection[str]] | None = None
    """The tensors that have failed. Without them the test has failed for all, and on all workers alike."""


def _for_all(verdict: Verdict) -> _Failure | None:
    return _Failure(verdict) if verdict else None


class Choice:
    """All workers make it together. `copies` is the worker's connection for host copies, and `workers` their number on this host.

    `unwatched` is the error of an earlier start, and `no_reload` the engine's own reason not to reload, if there are any."""

    def __init__(self, setup: Setup, models: Sequence[Model], copies: godwit.Engine, workers: int, trust: Trust, unwatched: str,
                 no_reload: str) -> None:
        def gather(value: object) -> list[Any]:
            try:
                return setup.gather(value)
            except Exception as error:
                raise LostWorker(str(error)) from error

        self._setup, self._models = replace(setup, gather=gather), models
        self._copies, self._workers, self._trust, self._unwatched, self._no_reload = copies, workers, trust, unwatched, no_reload
        self._open = set(Route) - {Route.NONE}
        """The routes that have not failed for all tensors."""
        self._failed: dict[Test, Verdict] = {}
        self._doubt = self._without_graphs = self._no_gpu = PASSED
        self.remainders: Remainders | None = None
        self.unlike = ""
        """The reason, if any, why some worker cannot carry its record over to twins. Nothing has been chosen then."""
        self.no_reload = PASSED
        """The reason, if any, why the engine's reload is not safe."""
        self.cost = self.must_restart = ""
        """The notices for an engine that is slower than it could be, and for one that must not serve."""
        self.usual_cost = ""
        """The notice for what the layouts and options cost, if nothing has fallen back. Otherwise it is a part of `cost`."""

    def make(self, watch: Watch, forward: Callable[[], torch.Tensor | None], use_graphs: UseGraphs | None) -> None:
        if not self._unwatched:
            self._study_warm_up(watch, Passes(forward), use_graphs)
        for row in FALLBACKS:
            if self._open.intersection(row.routes) and (failure := getattr(self, f"_test_{row.test.name.lower()}")()):
                self._fall_back(row, failure)
        self._explain()

    def _study_warm_up(self, watch: Watch, passes: Passes, use_graphs: UseGraphs | None) -> None:
        """This comes before the table, because sharing the weights moves them to other memory."""
        memory = memory_for(self._models, self._setup, self._trust)
        derived = Derived(self._models, self._setup, watch, passes, self._trust)
        earlier = self._first(memory.recall("warm-up"))
        try:
            self._doubt = derived.doubt_all(earlier) if earlier else derived.judge(use_graphs)
        except LostWorker:
            raise
        except Exception as error:  # It may be a fault of the GPU, after which this process can do nothing more.
            memory.remember({"warm-up": Verdict(f"testing the tensors of warm-up raised {type(error).__name__}", "warm-up")})
            raise
        watch.origins.clear()
        self._without_graphs = derived.without_graphs
        self._self_test = SelfTest(self._models, passes, self._setup.gather, memory, self._trust)

    def _first(self, verdict: Verdict | None) -> Verdict:
        """The first failure of any worker."""
        return next(filter(None, self._setup.gather(verdict)), PASSED)

    def _fall_back(self, row: Fallback, failure: _Failure) -> None:
        self._failed[row.test] = failure.verdict
        if failure.names is None:
            self._open = {route for route in self._open if route >= row.next}
        if row.next is Route.RESTART:
            self.no_reload = failure.verdict
        for model in self._models if row.next is Route.RELOAD else ():
            if failure.names is None:
                model.share_nothing(failure.verdict.why)
                model.watched.caches.accept()
            elif failure.verdict:
                model.leave_to_disk(failure.names[model], failure.verdict.why)
        # A tensor is on the faster routes only by what its test has built for it: a map, host copies, or a fast path.
        for model, names in (failure.names or {}).items():
            assert _faster_than(row.next, model).isdisjoint(names), f"a tensor has failed {row.test}, and keeps its route"

    def _each(self, verdict: Verdict, names: Callable[[Model], Collection[str]]) -> _Failure:
        return _Failure(verdict, {model: names(model) for model in self._models})

    # --- One method for each Test, by its name. Every worker runs the same ones, since most of them involve the others. ---

    def _test_earlier_start(self) -> _Failure | None:
        return _Failure(Verdict("it was started without Godwit's watch and self-test")) if self._unwatched else None

    def _test_settings(self) -> _Failure | None:
        name, setting = self._setup.name, self._setup.unsupported
        return _for_all(self._first(Verdict(setting and f"{name} cannot be patched in place with {setting}")))

    def _test_record(self) -> _Failure | None:
        """libgodwit tests the GPU when it gets the first weights."""
        refusal = earlier = None if self._trust(GPU) else self._self_test.earlier_refusal()
        for model in self._models:
            model.watched.refusal = refusal
            model.watched.overrule(self._trust)
            model.share([other for other in self._models if other is not model], self._workers)
            if refusal := model.watched.refusal:
                self._self_test.note_refusal(refusal)
                self._no_gpu = Verdict(f"Godwit does not patch weights on this GPU: {refusal}", GPU if earlier else "")
        return self._each(PASSED, Model.by_loader)

    def _test_twins(self) -> _Failure | None:
        self.unlike = first_unlike(self._setup, self._models)
        return _for_all(Verdict(self.unlike))

    def _test_group(self) -> _Failure | None:
        return self._each(PASSED, Model.by_disk)

    def _test_device(self) -> _Failure | None:
        return self._each(self._no_gpu, lambda model: model.plans if model.watched.refusal else ()) if self._no_gpu else None

    def _test_host_memory(self) -> _Failure | None:
        too_large = [model for model in self._models if model.watched.refusal
                     and self._setup.replica[1] * sum(group.size for group in model.groups) > host_memory() // 2]
        verdict = Verdict("copies of all weights would take over half of the host's memory")
        return self._each(verdict, lambda model: model.by_loader() if model in too_large else ()) if too_large else None

    def _test_prediction(self) -> _Failure | None:
        for model in self._models:
            model.share_copies(self._copies)
            model.watched.caches.accept()
        return self._each(PASSED, lambda model: [name for g in model.groups if g not in model.fast_paths for name in g.names])

    def _test_warm_up(self) -> _Failure | None:
        return self._each(self._doubt, lambda model: model.stale)

    def _test_loader(self) -> _Failure | None:
        return self._each(verdict, Model.by_loader) if (verdict := self._self_test.loader()) else None

    def _test_other_hosts(self) -> _Failure | None:
        models = self._models
        remainders = Remainders(self._setup, [
            *(plan for m in models for plan in m.plans.values() if plan.reason is None),
            *(m.copies.plans[name] for m in models if m.copies for name in m.by_loader())])
        if remainders.size * self._setup.replica[1] > host_memory() // 2:
            verdict = Verdict("its parts on other hosts would take over half of this host's memory")
            return self._each(verdict, lambda _: remainders.names)
        remainders.allocate(self._copies)
        remainders.fill(ChainMap(*(m.checkpoint for m in models)))  # type: ignore[arg-type]  # it is only read
        self.remainders = remainders
        return None

    def _test_worth_testing(self) -> _Failure | None:
        own = {why for model in self._models for why in model.by_disk().values()}
        only_tables = set[str]().union(*self._setup.gather(own)) == {TABLE} and not self._self_test.damage
        return _Failure(Verdict("it was not tested for the tables in host memory")) if only_tables else None

    def _test_reload_allowed(self) -> _Failure | None:
        return _for_all(self._first(Verdict(self._no_reload)))

    def _test_reload(self) -> _Failure | None:
        return _for_all(self._self_test.reload())

    def _test_no_damage(self) -> _Failure | None:
        return None if self._unwatched else _for_all(self._self_test.damage)

    # --- the notices ---

    def _explain(self) -> None:
        if Test.EARLIER_START in self._failed:
            self.cost = ("Each version needs a restart of the engine, which runs without Godwit's watch and self-test because an "
                         f"earlier start died: {self._unwatched}")
        elif damage := self._failed.get(Test.NO_DAMAGE):
            self.must_restart = _notice("Restart the engine once" if self._self_test.is_remembered else
                                        "Set GODWIT_CACHE to a writable directory and restart the engine", damage)
        elif self._open:
            self._explain_costs()

    def _explain_costs(self) -> None:
        is_unsupported, only_tables = Test.SETTINGS in self._failed, Test.WORTH_TESTING in self._failed
        by_disk = {name: why for model in self._models for name, why in model.by_disk().items() if not only_tables}
        for name in [] if is_unsupported else sorted(by_disk)[:20]:
            log.info("godwit: needs a reload from disk: %s: %s", name, by_disk[name])
        costs = ["the engine runs without its CUDA graphs"] if self._without_graphs else []
        causes = [self._without_graphs, self._no_gpu]
        if by_disk:
            first, why = min(by_disk.items())
            others = f" or any of {len(by_disk) - 1} more tensors" if len(by_disk) > 1 else ""
            costs.append(("each version" if is_unsupported else f"a version that changes {first}{others}")
                         + (" needs a restart of the engine" if self.no_reload else " is reloaded from disk"))
            to_reload = [verdict for row in FALLBACKS if row.next is Route.RELOAD and (verdict := self._failed.get(row.test))]
            causes += [*(to_reload or [Verdict(f"it cannot be updated from memory ({why})")]), self.no_reload]
        elif self._no_gpu:
            costs.append("each version goes through the engine's loader, from host memory")
        usual = list_costs(self._setup, self._models, only_tables)
        if cost := ", and ".join(costs):
            self.cost = _notice(cost[0].upper() + cost[1:], *causes, more=usual)
        else:
            self.usual_cost = fit(usual)


def _faster_than(route: Route, model: Model) -> set[str]:
    """The tensors that a model would update from memory by a faster route."""
    in_place = (name for name, plan in model.plans.items() if plan.reason is None and (plan.windows or plan.widened))
    groups = (group for group in model.groups if (Route.FAST_PATH if group in model.fast_paths else Route.LOADER) < route)
    return {*in_place, *(name for group in groups for name in group.names)}
