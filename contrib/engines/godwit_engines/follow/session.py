"""One worker process of an engine, from loading its models to following the daemon. It is the same for every engine.

A worker has two connections to the daemon: one for the weights that it computes with, which may lie on a GPU, and one for the host
copies of tensors that go through the engine's loader. To the engine they are one rank, which `turn` drives.
"""

from __future__ import annotations

import logging
import os
import socket
import textwrap
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

import godwit
import torch

from ..verify import costs as _costs
from ..verify.completeness import why_incomplete, why_incomplete_unwatched
from ..trace.checkpoint import Checkpoint
from ..verify.choice import Choice, first_unlike, memory_for
from ..verify.derived import UseGraphs
from ..trace.groups import Untrusted, is_out_of_memory
from ..plan.hosts import Setup, connect_worker
from ..trace.lineage import rare_collections
from ..plan.loading import SOCKET, Watched
from ..base.lock_time import locked_seconds, unlocked
from ..plan.models import Model
from ..base.notices import Notices, wait_for_input
from ..trace.origins import Watch
from ..plan.placement import Declared, declare
from .preparation import Preparation
from ..base.reachable import key_of
from ..base.start_files import lock_checkpoints
from ..verify.tally import Tally
from ..base.turns import Rank
from ..base.unfilled import spare_pools
from ..verify.verdicts import Memory, Trust, Verdict

__all__ = ["ASLEEP", "Session", "Setup"]

log = logging.getLogger("godwit")

ASLEEP = ("The engine was told to release its weights, so they are no longer known. Restart it to make it follow versions again, "
          "and do not put it to sleep.")
_TIMED_OUT, _WRONG_FINGERPRINT, _UNRECOGNISED = -10, -62, -80
"""Error codes for which the package `godwit` has no name."""
_LAYERS = "layers"
"""The verdict that a model's layers must all be recorded."""
_IDLE_TURN_S = 0.001
"""A turn that takes longer has done some of the staging, or has waited for the thread that does."""
_COMMIT_WAITS = 8
"""A commit has two messages for each connection, and three if it is undone. One turn waits for at most this many."""
_UNDRIVEN_S = 20
"""A worker that no scheduler has taken over, and that is not asked for a turn for this long, reports that nothing drives it."""


class _Stopped(BaseException):
    """Leaves a reload without an answer to the daemon, which must not hear of this engine again."""


class _Connection(Rank):
    """A rank that attaches without blocking, and that tells the daemon it has resumed only when it is told to."""

    _attached = _may_reload = False
    verify: Callable[[bool], None] | None = None
    """It is told once whether the daemon has recognised the weights, before the daemon writes any."""

    def step(self, stopped: bool, may_reload: bool) -> None:
        self._may_reload = may_reload
        if self._attached:
            self.turn(stopped)
        elif stopped:
            self._report(True)
            if self.state != "reload":
                self._try_to_attach()

    def _try_to_attach(self) -> None:
        self.state = "detached"
        try:
            self.engine.attach(0)
            self.state, self._attached = "resuming", True
            self._verified(True)
        except godwit.GodwitError as error:
            if error.code in (_UNRECOGNISED, _WRONG_FINGERPRINT):
                self._verified(False)
            if error.code == _UNRECOGNISED:
                log.warning("godwit: the engine waits for an anchor: %s", error)
            elif error.code == godwit.LOAD_FIRST:
                self._verified(True)
                self.turn(False)
            elif error.code == godwit.DEVICE_FAILED:
                raise
            elif error.code != _TIMED_OUT and str(error) != self.text:
                self.text = str(error)
                log.error("godwit: the daemon refused to attach the engine: %s", error)

    def _verified(self, is_recognised: bool) -> None:
        verify, self.verify = self.verify, None
        if verify:
            verify(is_recognised)
            self.engine.guard_unrecognised(False)

    def _report(self, stopped: bool) -> None:
        super()._report(stopped and (self.state != "reload" or self._may_reload))

    def _resume(self) -> None:
        self.state = "resuming"

    def resume(self) -> None:
        if self.state == "resuming":
            super()._resume()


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
        self.finished = self._together = self._exchanges_last = self._must_exchange = False
        self.ring: Callable[[], None] = lambda: None
        """Called from another thread when the daemon wants the engine stopped, and whenever `wants_turn` is true."""
        self.after_update: Callable[[], None] = lambda: None
        """Called in each pause when the weights have changed, for what the engine derives from them outside these models."""
        self.staged_bytes = self.pause_bytes = 0
        """What the last update changed in the host copies; and what its pause wrote to them and to the loader's results."""
        self._prepares, self._no_memory, self._usual_cost = False, "", ""
        self._preparation: Preparation | None = None
        self.in_background = self.any_in_background = False
        """Whether this worker prepares in the background, and whether any does with which it computes. The adapter sets the second,
        so that all workers do the rest of their work between the same steps."""
        given = setup.directory
        self._checkpoint_lock = lock_checkpoints(given)
        if os.path.isdir(setup.directory):  # CURRENT may be made to point to a newer version while the engine loads
            setup.directory = os.path.realpath(setup.directory)
        self.checkpoint: Mapping[str, torch.Tensor] = Checkpoint(setup.directory)
        """Until `finish`. It is empty for a model that is not given as a directory of safetensors files."""
        self._undriven, self._layer_memories = "", list[Memory]()
        self._staging_s = 0.0  # The daemon does not say when staging begins, so this counts from the previous update.
        self._fault: Exception | None = None
        self._socket = str(setup.options.get("socket", SOCKET))
        self._lock, self._serving = threading.Lock(), threading.Event()
        self._stopped, self._no_reload, self._reloaded = "", "", ""
        self._ever_served, self._left, self._last_turn = False, False, time.monotonic()
        self._notices = Notices(self._socket, self._check_driven)
        self._weights, self._copies = self._connections = self._connect(given)
        self._alone = setup.may_serve_alone

    @property
    def engine(self) -> godwit.Engine:
        return self._weights.engine

    def _connect(self, given: str) -> tuple[_Connection, _Connection]:
        weights, copies, self._workers = connect_worker(self.setup, given)
        return _Connection(weights, self._reload), _Connection(copies, self._reload)

    def watch_load(self, model: torch.nn.Module) -> Watched:
        """Called before a model is loaded. It records one layer of each form, or all if that has not been enough before."""
        self._layer_memories.append(memory := memory_for([model], self.setup, self._trust))
        if earlier := memory.recall(_LAYERS):
            log.info("godwit: every layer is recorded, because %s", earlier.why)
        return Watched(self.engine, model, None if earlier else self.checkpoint)

    def tally_load(self, model: torch.nn.Module) -> Tally:
        """Takes the place of `watch_load` in an unwatched start."""
        self._tallies.append(tally := Tally(model))
        return tally

    def _record_all_next_time(self, why: str) -> None:
        are_remembered = [memory.remember({_LAYERS: Verdict(why)}) for memory in self._layer_memories]
        self._stop(("Restart the engine once" if all(are_remembered) else "Set GODWIT_CACHE to a writable directory and restart the "
                    "engine") + f", so that Godwit records every layer as it loads, because {why[:340]}.")

    def _verify_twins(self, is_recognised: bool) -> None:
        """An anchor that is written by a wrong map would match its fingerprint, and the engine would compute something else."""
        for why in filter(None, [model.verify(is_recognised) for model in self.models]):
            self._record_all_next_time(why)
            raise _Stopped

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
        if not self.unwatched:
            self._choose_routes(forward, use_graphs)
        elif why := why_incomplete_unwatched(self.setup, self.checkpoint, self._tallies, self._trust):
            with self._lock:
                self._stop(why)
        else:
            for name in self.checkpoint:
                self.engine.opaque(name, godwit.Opaque.UNKNOWN_OPERATION)
            self._notices.set(godwit.Notice.FALLBACK, "Each version needs a restart of the engine, which runs without Godwit's "
                              f"watch and self-test because an earlier start died: {self.unwatched}")
        self._tallies.clear()
        self.checkpoint, self.finished = {}, True
        self._checkpoint_lock.close()
        threading.Thread(target=self._listen, name="godwit-listener", daemon=True).start()

    def _choose_routes(self, forward: Callable[[], torch.Tensor | None], use_graphs: UseGraphs | None) -> None:
        self.watch.stop()
        self._note_loaded()
        with self._lock, rare_collections():
            if why := first_unlike(self.setup, self.models):
                self._record_all_next_time(why)
                return
            if why := why_incomplete(self.setup, self.models, self._trust):
                self._stop(why)
                return
            if any(self.setup.gather(any(root.exchanged for m in self.models for root in m.watched.recorder.roots.values()))):
                self._exchanges_last = len(set(self.setup.hosts)) > 1
                self._together = not self._exchanges_last
            if self._exchanges_last:
                self._no_reload = self._no_reload or "its loader exchanges values between hosts, which reload one after the other"
            choice = Choice(self.setup, self.models, self._copies.engine, self._workers, self._trust, Verdict(self._no_reload))
            try:
                choice.make(self.watch, forward, use_graphs)
            except Exception as error:
                # `godwit serve` may see this before the engine ends, and then knows no other cause.
                cause = textwrap.shorten(f"{type(error).__name__}: {error}", 200)
                self._stop(f"The self-test has ended the engine ({cause}). Restart the engine.")
                raise
            if choice.unlike:
                self._record_all_next_time(choice.unlike)
                return
            self._remainders, self._no_reload = choice.remainders, choice.no_reload.why
            if choice.must_restart:
                self._stop(choice.must_restart)
            else:
                self._declare()
                self._notices.set(godwit.Notice.FALLBACK, choice.cost)
                self._notices.set(godwit.Notice.COST, choice.usual_cost)
                self._usual_cost = choice.usual_cost
            for model in self.models:
                model.ready()

    def refuse_reloads(self, why: str) -> None:
        """The engine itself says that it cannot take new weights. To be called before `finish`."""
        self.setup.unsupported, self._no_reload = self.setup.unsupported or "its current settings", why

    def _declare(self) -> None:
        own = [[plan for name, plan in model.plans.items() if name not in by_loader]
               for model in self.models for by_loader in [model.by_loader()]]
        self.declared = declare(self.engine, *own)
        declare(self._copies.engine, self._remainders.plans,
                *([m.copies.plans[name] for name in sorted(m.by_loader())] for m in self.models if m.copies))
        if any(model.watched.carried for model in self.models):
            self.engine.guard_unrecognised(True)
            self._weights.verify = self._verify_twins
        self._prepares = any(model.groups for model in self.models)
        if self._prepares:
            self._copies.engine.prepare_commits()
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
        if self._stopped or self._alone:
            return "stopped" if self._stopped else "alone"
        return next((c.state for c in self._connections if c.state != "serving"), "exchanging" if self._must_exchange else "serving")

    @property
    def wants_stop(self) -> bool:
        return self.state not in ("serving", "alone")

    @property
    def wants_turn(self) -> bool:
        """A version is to be prepared, for which `turn` has to be called between the engine's steps."""
        return ((self._copies.must_prepare or self._preparation is not None) and not self.in_background
                and self.state in ("serving", "exchanging"))

    def status(self) -> dict[str, Any]:
        return {"state": self.state, "run": self.engine.run.hex(), "version": self.engine.version,
                "text": self._stopped or self._weights.text}

    def turn(self, stopped: bool, wait: float = 0) -> dict[str, Any]:
        """As Rank.turn. While no daemon has ever been there, the state is "alone" and the engine serves what it has loaded.

        After a sticky CUDA error it raises, which ends the engine, because only a new process can use the GPU again."""
        began = time.monotonic()
        if self.in_background and not stopped:  # That thread holds the lock, and answers the daemon.
            self._last_turn = began
            return self.status()
        with self._lock:
            if self._fault:
                raise self._fault
            was_serving = self.state == "serving"
            if stopped and torch.cuda.is_initialized():
                torch.cuda.synchronize()  # the last step may still run
            if wait and self.state not in ("serving", "reload", "asked"):
                wait_for_input([] if self._stopped or self._alone else [c.engine for c in self._connections], wait)
            self._step(stopped, wait)
            if self.wants_turn:
                self._prepare()
                self._report_stall(0 if stopped else time.monotonic() - began)
            elif was_serving and not stopped and time.monotonic() - began > _IDLE_TURN_S:
                self._staging_s += time.monotonic() - began
            self._last_turn = time.monotonic()
            if not self.wants_stop:
                self._serving.set()
            return self.status()

    def attach(self, timeout: float | None = None) -> int:
        """For a caller that lets nothing compute meanwhile. Returns the version that the daemon has verified."""
        end = time.monotonic() + (float("inf") if timeout is None else timeout)
        while not self._ever_served or self._must_exchange:
            status = self.turn(True, 0.01)
            if status["state"] == "stopped" or (status["state"] != "serving" and time.monotonic() > end):
                raise godwit.GodwitError(_TIMED_OUT, status["text"] or f"no daemon at {self._socket} verified the weights in time")
        return self.engine.version

    def leave(self, why: str) -> None:
        """Leaves the daemon for good, which closes the gate. The engine goes on as it would without Godwit."""
        with self._lock:
            self._left = self._alone = True
            self._detach()
            self._notices.set(godwit.Notice.NOT_FOLLOWING, why)

    def close(self) -> None:
        """Leaves without a word, and ends the session's threads."""
        self.watch.stop()
        self.leave("")
        self._notices.close()

    def _report_stall(self, seconds: float) -> None:
        self._copies.engine.stalled(seconds)

    def _detach(self) -> None:
        for connection in self._connections:
            connection.engine.detach()

    def _answer(self, stopped: bool, may_reload: bool, wait: float) -> None:
        """Sees a commit through for as long as the daemon speaks, since each further turn is a call between all workers."""
        for _ in range(_COMMIT_WAITS):
            for connection in self._connections:
                connection.step(stopped, may_reload)
            if not (wait and any(c.state == "paused" for c in self._connections)
                    and wait_for_input([c.engine for c in self._connections], wait)):
                return

    def _step(self, stopped: bool, wait: float = 0) -> None:
        self._alone = self._left or (self._alone and not self._daemon_listens())
        told = bool(self._reloaded) or any(connection.state == "reload" for connection in self._connections)
        may_reload = stopped and all(self._of_all(told))
        try:
            if not self._stopped and not self._alone:
                self._answer(stopped, may_reload, wait)
        except _Stopped:
            pass
        except godwit.GodwitError as error:
            if error.code != godwit.DEVICE_FAILED:
                raise
            self._fault = error
            self._stop(str(error))
        if stopped:
            own = {self.state, *(connection.state for connection in self._connections)}
            states = set().union(*self._of_all(own))
            if "resuming" in states and states <= {"resuming", "serving"}:
                self._update()
            if self._exchanges_last:
                self._exchange()
        if self._stopped:
            self._detach()

    def _of_all(self, value: Any) -> list[Any]:
        """Workers whose loaders exchange values have to load in the same turn. All others go by their own state alone."""
        return self.setup.gather(value) if self._together else [value]

    def _prepare(self) -> None:
        if self._preparation is None or self._copies.must_prepare:
            self._preparation, self._copies.must_prepare = Preparation(self._copies.engine, self.models), False
        elif self.any_in_background:
            self._preparation.report_progress()
            return
        if not self._preparation.in_background and not self._preparation.step():
            self._end_preparation(self._preparation)
        elif self._preparation.in_background:
            self.in_background = True
            threading.Thread(target=self._prepare_in_background, args=[self._preparation], name="godwit-prepare", daemon=True).start()
        else:
            self.ring()

    def _prepare_in_background(self, preparation: Preparation) -> None:
        began = time.monotonic()
        with self._lock:
            try:
                while preparation.in_background and not self._copies.must_prepare and self.state in ("serving", "exchanging"):
                    if not preparation.step():
                        self._end_preparation(preparation)
                        break
                    self._step(False)
            except Exception as error:  # The next turn raises it.
                self._fault = error
            self._report_stall(min(locked_seconds() + preparation.take_locked_seconds(), time.monotonic() - began))
            self.in_background = False
        self.ring()

    def _end_preparation(self, preparation: Preparation) -> None:
        why, self._preparation = preparation.out_of_memory, None
        self._no_memory = why and (f"The engine keeps its version, because it has too little free memory to prepare the next ({why}). "
                                   "Restart it with less of the GPU for its KV cache.")

    def _update(self) -> None:
        wrote, self.staged_bytes, prepared = self._copies.engine.take_written() if self._prepares else (godwit.Wrote.NOTHING, 0, 0)
        try:
            loaded = sum(model.updated(wrote, not self._exchanges_last) for model in self.models)
            self.after_update()
            if torch.cuda.is_initialized():
                torch.cuda.synchronize()
        except Exception as error:
            self._fail(f"version {self.engine.version}", error)
            return
        self.pause_bytes, self._no_memory = self.staged_bytes + prepared + loaded, ""
        self._notices.set(godwit.Notice.COST, _costs.after_update(self._usual_cost, self.models, wrote if self._ever_served else None))
        if self.pause_bytes:
            log.info("godwit: the pause wrote %d bytes of host copies and %d prepared bytes, and loaded %d", self.staged_bytes,
                     prepared, loaded)
        self._reloaded, self._ever_served, self._must_exchange = "", True, self._exchanges_last
        self._report_stall(self._staging_s)
        self._staging_s = 0
        for connection in self._connections:
            connection.resume()

    def _exchange(self) -> None:
        """A host must not keep its daemon waiting for another host, whose daemon may be waiting for this one to commit. So across
        hosts, what the loader exchanges is loaded after the daemons' commits, when all workers hold the same version."""
        states, versions = map(set, zip(*self.setup.gather((self.state, (self.engine.run, self.engine.version))), strict=True))
        if "exchanging" not in states or states - {"exchanging", "serving"} or len(versions) > 1:
            return
        began = time.monotonic()
        try:
            self.pause_bytes += sum(model.updated(godwit.Wrote.NOTHING) for model in self.models)
            self.after_update()
            if torch.cuda.is_initialized():
                torch.cuda.synchronize()
            self._must_exchange = False
            self._report_stall(time.monotonic() - began)
        except Exception as error:
            self._fail(f"version {self.engine.version}", error)

    def _daemon_listens(self) -> bool:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as probe:
            error = probe.connect_ex(self._socket)
        if error and self._weights.text != (text := f"cannot reach the daemon at {self._socket}: {os.strerror(error)}"):
            self._weights.text = text
            log.warning("godwit: %s. The engine keeps serving its current weights until the daemon is reachable.", text)
        elif not error:
            self._weights.text = ""
        return not error

    def _reload(self, directory: str) -> None:
        """Both connections are told to load the directory, which is done once."""
        if directory == self._reloaded:
            return
        lock = lock_checkpoints(os.path.join(os.path.dirname(directory), "CURRENT"))
        try:
            if self.unwatched:
                raise Untrusted("it was started without Godwit's watch and self-test")
            checkpoint = Checkpoint(directory)
            for model in self.models:
                if not model.by_disk():
                    model.write(checkpoint)
                elif self._no_reload:
                    raise Untrusted(f"the version needs a reload, which is not safe: {self._no_reload}")
                else:
                    model.reload(checkpoint)
            self._remainders.fill(checkpoint)
            self._reloaded = directory
        except Exception as error:
            self._fail(f"version {os.path.basename(directory).partition('-')[0]}", error)
            raise _Stopped from error
        finally:
            lock.close()

    def _fail(self, what: str, error: Exception) -> None:
        if not isinstance(error, Untrusted):
            log.error("godwit: the engine's loader has failed", exc_info=error)
        why = str(error) if isinstance(error, Untrusted) else f"{type(error).__name__}: {error}"
        self._stop(f"The engine cannot load {what}: {why[:340]}. Restart it from the daemon's CURRENT checkpoint"
                   + (", with less of the GPU for its KV cache." if is_out_of_memory(error) else "."))

    def _stop(self, text: str) -> None:
        self._stopped = text
        self._notices.set(godwit.Notice.STOPPED, text)

    def _listen(self) -> None:
        """Answers the daemon while the engine computes, so that a version is staged without the engine's help."""
        while not self._stopped and not self._left:
            if self.wants_stop:
                self._serving.clear()
                self.ring()
                self._serving.wait(1)
                continue
            began = locked_seconds()
            has_input = wait_for_input([] if self._alone else [c.engine for c in self._connections], 0.5)
            with self._lock:
                if not self.wants_stop:
                    unlocked(self._step, False)
                    if has_input:
                        self._staging_s += locked_seconds() - began
            if self.wants_turn:
                self.ring()
        self.ring()

    def expect_turns(self, complaint: str) -> None:
        """From now on `godwit health` shows the complaint whenever `turn` has not been called for a while. "" ends that."""
        self._undriven, self._last_turn = complaint, time.monotonic()

    def _check_driven(self) -> None:
        idle = not self._lock.locked() and time.monotonic() - self._last_turn > _UNDRIVEN_S
        complaint = self._undriven if idle else ""
        if not self._left:
            self._notices.set(godwit.Notice.NOT_FOLLOWING, "" if self._stopped else complaint or self._no_memory)
