"""One worker process of an engine, as the adapters see it. It is the same for every engine.

A session watches the models load, has their routes chosen (verify/choice.py), and declares them to the daemon. From then on a state
machine decides what happens (machine.py), and the session only passes the engine's calls to that machine's driver.
"""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Callable, Mapping
from typing import Any

import godwit
import torch

from ..verify.completeness import why_incomplete, why_incomplete_unwatched
from ..trace.checkpoint import Checkpoint
from ..verify.choice import Choice, first_unlike, memory_for
from ..verify.derived import UseGraphs
from .driver import Driver
from .events import Exchange, Started, Turn
from ..trace.groups import Untrusted
from ..plan.hosts import Setup, connect_worker
from ..trace.lineage import rare_collections
from ..plan.loading import SOCKET, Watched
from ..plan.models import Model
from ..trace.origins import Watch
from ..plan.placement import Declared, declare
from ..base.reachable import key_of
from ..plan.remainders import Remainders
from .reports import ASLEEP, Reports
from ..base.start_files import lock_checkpoints
from ..verify.tally import Tally
from ..base.unfilled import spare_pools
from .updates import Updates
from ..verify.verdicts import Memory, Trust, Verdict

__all__ = ["ASLEEP", "Session", "Setup"]

log = logging.getLogger("godwit")

_LAYERS = "layers"
"""The verdict that a model's layers must all be recorded."""


class Session:
    @rare_collections()
    def __init__(self, setup: Setup) -> None:
        self.setup, self.models = setup, list[Model]()
        self._tallies: list[Tally] = []
        self.declared, self.watch, self._trust = Declared(), Watch(), Trust(setup.options.get("trust", []))
        errors = list(filter(None, setup.gather(os.environ.get("GODWIT_UNWATCHED"))))
        self.unwatched: str = errors[0] if errors else ""
        """The error that has ended an earlier start on any host. The adapter then adds no models, and nothing is tested."""
        if self.unwatched:
            setup.unsupported, setup.on_gpu = "GODWIT_UNWATCHED", False
        else:
            spare_pools()
        self.finished = False
        self.ring: Callable[[], None] = lambda: None
        """Called from another thread when the daemon wants the engine stopped, and whenever `wants_turn` is true."""
        self.after_update: Callable[[], None] = lambda: None
        """Called in each pause when the weights have changed, for what the engine derives from them outside these models."""
        self.any_in_background = False
        """Whether any worker with which this one computes prepares in the background. The adapter sets it."""
        given = setup.directory
        self._checkpoint_lock = lock_checkpoints(given)
        if os.path.isdir(setup.directory):  # CURRENT may be made to point to a newer version while the engine loads
            setup.directory = os.path.realpath(setup.directory)
        self.checkpoint: Mapping[str, torch.Tensor] = Checkpoint(setup.directory)
        """Until `finish`. It is empty for a model that is not given as a directory of safetensors files."""
        self._layer_memories = list[Memory]()
        socket = str(setup.options.get("socket", SOCKET))
        self.reports = Reports(socket)
        self.engine, self._copies, self._workers = connect_worker(setup, given)
        self._updates = Updates(self.models, self._copies, self.reports, lambda: self.after_update())
        self._driver = Driver(socket, self.engine, self._copies, self._updates, self.reports, lambda vote: setup.gather(vote),
                              self._check_twins, lambda: self.ring())

    def watch_load(self, model: torch.nn.Module, is_given: Callable[[str], bool] | None = None) -> Watched:
        """Called before a model is loaded. It records one layer of each form, or all if that has not been enough before.

        `is_given` says which of the checkpoint's tensors the model's loader gets, if that is not all of them."""
        self._layer_memories.append(memory := memory_for([model], self.setup, self._trust))
        if earlier := memory.recall(_LAYERS):
            log.info("godwit: every layer is recorded, because %s", earlier.why)
        return Watched(self.engine, model, None if earlier else self.checkpoint, is_given)

    def tally_load(self, model: torch.nn.Module, is_given: Callable[[str], bool] | None = None) -> Tally:
        """Takes the place of `watch_load` in an unwatched start."""
        self._tallies.append(tally := Tally(model, is_given))
        return tally

    def _record_all_next_time(self, why: str) -> None:
        are_remembered = [memory.remember({_LAYERS: Verdict(why)}) for memory in self._layer_memories]
        self.reports.unlike_twin(why, all(are_remembered))

    def _check_twins(self, is_recognised: bool) -> None:
        for why in filter(None, [model.verify(is_recognised) for model in self.models]):
            self._record_all_next_time(why)
            raise Untrusted(why)
        self.engine.guard_unrecognised(False)

    # --- warm-up and the self-test ---

    def watch_warm_up(self) -> None:
        """Called when a model has been loaded, in the thread that will warm it up. Without it, more tensors are in doubt."""
        self._note_loaded()
        if not self._trust("*") and not self.unwatched:
            self.watch.start()

    def _note_loaded(self) -> None:
        for watched in (model.watched for model in self.models):
            written = {key_of(tensor) for tensor in watched.caches.written()} - watched.loaded_from_weights
            self.watch.note_loaded((s for key, s in watched.storages.items() if key not in written), watched.loaded_from_weights)

    def finish(self, forward: Callable[[], torch.Tensor | None], use_graphs: UseGraphs | None = None) -> None:
        """Decides how each tensor is updated, tests those ways, and tells the daemon. All workers call it together."""
        self.watch.stop()
        self._note_loaded()
        with self.reports.busy(), rare_collections():
            started = self._choose_routes(forward, use_graphs) if self._is_loaded_well() else Started()
        self._tallies.clear()
        self.checkpoint, self.finished = {}, True
        self._checkpoint_lock.close()
        self._driver.start(started)

    def _is_loaded_well(self) -> bool:
        if self.unwatched:
            why = why_incomplete_unwatched(self.setup, self.checkpoint, self._tallies, self._trust)
        elif why := first_unlike(self.setup, self.models):
            self._record_all_next_time(why)
            return False
        else:
            why = why_incomplete(self.setup, self.models, self._trust)
        if why:
            self.reports.incomplete(why)
        return not why

    def _find_exchange(self) -> Exchange:
        if not any(self.setup.gather(any(root.exchanged for m in self.models for root in m.watched.recorder.roots.values()))):
            return Exchange.NONE
        if len(set(self.setup.hosts)) == 1:
            return Exchange.ON_ONE_HOST
        if not self._updates.no_reload:
            self._updates.no_reload = "its loader exchanges values between hosts, which reload one after the other"
        return Exchange.ACROSS_HOSTS

    def _choose_routes(self, forward: Callable[[], torch.Tensor | None], use_graphs: UseGraphs | None) -> Started:
        exchange = self._find_exchange()
        choice = Choice(self.setup, self.models, self._copies, self._workers, self._trust, self.unwatched, self._updates.no_reload)
        try:
            choice.make(self.watch, forward, use_graphs)
        except Exception as error:
            self.reports.self_test_raised(error)
            raise
        if choice.unlike:
            self._record_all_next_time(choice.unlike)
            return Started()
        if choice.must_restart:
            self.reports.stopped(choice.must_restart)
            return Started()
        self._updates.remainders, self._updates.no_reload = choice.remainders, choice.no_reload.why
        self._updates.usual_cost = choice.usual_cost
        if self.unwatched:
            for name in self.checkpoint:
                self.engine.opaque(name, godwit.Opaque.UNKNOWN_OPERATION)
        else:
            self._declare(choice.remainders)
        self.reports.fallback(choice.cost, self.setup.lacks_hook)
        self.reports.cost(choice.usual_cost)
        has_twins = any(model.watched.carried for model in self.models)
        self.engine.guard_unrecognised(has_twins)
        for model in self.models:
            model.ready()
        return Started(True, self.setup.may_serve_alone, exchange, has_twins)

    def refuse_reloads(self, why: str) -> None:
        """The engine itself says that it cannot take new weights. To be called before `finish`."""
        self.setup.unsupported, self._updates.no_reload = self.setup.unsupported or "its current settings", why

    def _declare(self, remainders: Remainders | None) -> None:
        own = [[plan for name, plan in model.plans.items() if name not in by_loader]
               for model in self.models for by_loader in [model.by_loader()]]
        self.declared = declare(self.engine, *own)
        declare(self._copies, remainders.plans if remainders else [],
                *([m.copies.plans[name] for name in sorted(m.by_loader())] for m in self.models if m.copies))
        if self._updates.prepares:
            self._copies.prepare_commits()
        by_loader = {name: model.plans[name].text for model in self.models for name in model.by_loader()}
        self.declared.opaque |= by_loader
        log.info("godwit: %d tensors are patched in place, and %d go through the engine's loader", self.declared.tensors,
                 len(by_loader))
        for group in [group for model in self.models for group in model.groups][:20]:
            log.info("godwit: a tensor and %d others in its group are updated through the engine's loader: %s",
                     len(group.names) - 1, group.why)

    # --- following ---

    @property
    def state(self) -> str:
        return self._driver.machine.label

    @property
    def wants_stop(self) -> bool:
        return self._driver.machine.wants_stop

    @property
    def wants_turn(self) -> bool:
        """A version is to be prepared, for which `turn` has to be called between the engine's steps."""
        return self._driver.machine.wants_turn

    @property
    def in_background(self) -> bool:
        return self._driver.machine.in_background

    @property
    def staged_bytes(self) -> int:
        return self._updates.staged_bytes

    @property
    def pause_bytes(self) -> int:
        return self._updates.pause_bytes

    def status(self) -> dict[str, Any]:
        return self._driver.status()

    def turn(self, stopped: bool, wait: float = 0) -> dict[str, Any]:
        """As Rank.turn. While no daemon has ever been there, the state is "alone" and the engine serves what it has loaded.

        After a sticky CUDA error it raises, which ends the engine, because only a new process can use the GPU again."""
        return self._driver.turn(Turn(stopped, wait, self.any_in_background))

    def attach(self, timeout: float | None = None) -> int:
        """For a caller that lets nothing compute meanwhile. Returns the version that the daemon has verified."""
        self._driver.attach(math.inf if timeout is None else timeout)
        return self.engine.version

    def expect_turns(self, complaint: str) -> None:
        """From now on `godwit health` shows the complaint whenever `turn` has not been called for a while. "" ends that."""
        self.reports.expect_turns(complaint)

    def leave(self, why: str) -> None:
        """Leaves the daemon for good, which closes the gate. If its weights are whole, the engine goes on as without Godwit."""
        self._driver.leave(why)

    def close(self) -> None:
        """Leaves without a word, and ends the session's threads."""
        self.watch.stop()
        self.leave("")
        self.reports.close()
