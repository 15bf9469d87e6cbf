"""SGLang: a plugin, without a fork. contrib/docs/engines.md says how to switch it on.

SGLang's plugins may wrap its functions. One is the choice of the model loader, which gives SGLang's own, watched. Another is where
the scheduler takes in requests, between two steps. There the ranks agree on whether the daemon wants a stop, and if so all stop at
the same step, let the daemon write, and go on.
"""

from __future__ import annotations

import copy
import hashlib
import logging
import os
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext
from functools import partial
from typing import Any

import godwit
import sglang
import torch
from sglang.srt.configs.load_config import LoadConfig, LoadFormat
from sglang.srt.managers.io_struct import ContinueGenerationReqInput, PauseGenerationReqInput
from sglang.srt.model_loader.loader import DefaultModelLoader
from sglang.srt.model_loader.utils import set_default_torch_dtype
from torch import nn

from ..follow.cache_keys import changed, size_identity
from ..follow.contract import check_hooks
from . import hooks, internals, settings
from ..base import run_draft
from .draft import always_map_tokens, place_token_map, refresh_copies
from ..plan.finishing import Finishing
from .finishing import find_finishing, finishing_only
from ..trace.shards import read_shards_from
from ..base.stream import compare_sources, is_streamed, needs_plain_loader
from ..plan.loading import OWN_KEYS, SOCKET, Worker
from ..plan.models import Model
from ..base.hooks import Hook
from ..base.notices import Notices
from ..follow.session import ASLEEP, Session, Setup
from .label import send_labels
from .resumption import finish_before_abort, restore_output
from ..base.turns import KEPT_CACHE, Follower
from ..base.unfilled import pool_has_memory
from ..verify.verdicts import Trust
from ..base.versions import SGLANG, Refused, how_known
from .lora import load_whole
from .registry import wrap_now

__all__ = ["GodwitLoader", "Inside", "loader", "without_own_keys"]

log = logging.getLogger("godwit.sglang")

STATE = Worker[Session]()
_LOADED = weakref.WeakSet[nn.Module]()
"""The models that have read the session's directory."""

_WRITES_WEIGHTS = ("UpdateWeightsFrom", *(row.attribute for row in hooks.OWN_UPDATES))
"""How the names of the requests for SGLang's own updates begin. The first also covers sources that a later release may add."""
_OVERWRITTEN = ("The engine was told to change its weights by itself, so they are no longer known. Restart it to make it follow "
                "versions again, and send such calls to the gate or the pool.")


def _share_tuning(checkpoint: Mapping[str, Any]) -> None:
    """Only FlashInfer's tactics are filed under the model's path. The registry would replace the function in all modules."""
    identity = size_identity(checkpoint)
    hooks.TUNED_MODEL.wrap(lambda original: changed(original(), model_path=identity))


def _begin(options: dict[str, Any], plain: Any, model_config: Any) -> Session:
    """Raises Refused where the engine cannot follow with its settings."""
    args = internals.server_args()
    terms = check_hooks(hooks.TABLE, options, lambda: settings.uses(args))
    settings.check_kv_store(args, sglang.__version__, bool(hooks.NAMESPACES), Trust(options.get("trust", [])))
    if setting := settings.not_in_step(args):
        raise Refused(f"its ranks cannot all be paused at the same step when it uses {setting}")
    usual = hooks.LOAD.get()  # Loaders that read tensors by their names pass them to it.
    if not hooks.ALL_WEIGHTS.is_on(plain) or hooks.LOAD.find(type(plain), usual) is not usual:
        raise Refused(f"Godwit cannot trace its loader {type(plain).__name__}")
    STATE.how = how_known("sglang", sglang.__version__, SGLANG)
    STATE.refused = terms.unsupported or settings.not_in_place(args)
    replica, on_gpu = internals.replica(args), hooks.DEVICE.of(args) == "cuda"
    if replica[1] > 1:  # all replicas are children of one controller, and have one HTTP server
        server = f"{os.getppid()} {hooks.HOST.of(args)} {hooks.PORT.of(args)}"
        options = options | {"instance": hashlib.sha256(server.encode()).hexdigest()[:32]}
    layout = {name: value for name, value in sorted(args.items()) if not name.startswith("_") and name.endswith(
        ("_backend", "_size", "dtype", "quantization", "device", "_algorithm", "_attention", "_fusion",
         "mem_fraction_static", "max_total_tokens"))}
    device = torch.cuda.get_device_name() if on_gpu else ""
    session = Session(Setup("sglang", sglang.__version__, str(hooks.QUANTIZATION.of(args) or ""), options, model_config.model_path,
                            f"{layout} {device} {STATE.refused}", internals.gather, internals.group().rank(), replica,
                            STATE.refused, on_gpu=on_gpu, converts_to=settings.conversion(model_config), lost=terms.lost,
                            address=str(hooks.FIRST_HOST.read(args) or "").rpartition(":")[0].strip("[]"),
                            lacks_hook=bool(terms.unsupported)))
    if terms.no_reload:
        session.refuse_reloads(terms.no_reload)
    STATE.engine, STATE.folder = session.engine, model_config.model_path
    if device and session.checkpoint and not session.unwatched and hooks.TUNED_MODEL:
        _share_tuning(session.checkpoint)
    _listen(session, bool(options.get("recompute", False)), hooks.STAGES.of(args) > 1, has_self_test=not terms.no_reload)
    return session


def _cannot_follow(options: dict[str, Any], why: str) -> None:
    STATE.refused, STATE.folder = why, "-"
    Notices(str(options.get("socket", SOCKET))).set(
        godwit.Notice.NOT_FOLLOWING, f"SGLang cannot follow versions by itself: {why}. Restart it with different "
                                     "settings, or run python3 -m godwit_engines.disk beside it, which reloads each "
                                     "version from disk.")


def without_own_keys(load_config: LoadConfig) -> LoadConfig:
    """SGLang's loaders refuse keys that they do not know."""
    config = copy.copy(load_config)
    config.model_loader_extra_config = {k: v for k, v in dict(load_config.model_loader_extra_config).items() if k not in OWN_KEYS}
    return config


def _follows(session: Session, path: str) -> bool:
    """Whether the model with that path is loaded from the run's checkpoint."""
    return path == STATE.folder or os.path.realpath(path) == session.setup.directory or run_draft.is_directory(path)


def loader(original: Callable[..., Any], load_config: LoadConfig, model_config: Any = None) -> Any:
    """Around get_model_loader: SGLang's own loader, or that one watched where the configuration names Godwit."""
    extra = dict(load_config.model_loader_extra_config or {})
    options = {k: v for k, v in extra.items() if k in OWN_KEYS}
    if not options:
        return original(load_config, model_config)
    config = without_own_keys(load_config)
    if not STATE.folder and config.load_format != LoadFormat.AUTO:
        compare_sources(model_config.model_path, internals.gather)
    if needs_plain_loader(model_config.model_path) or run_draft.is_directory(model_config.model_path):
        config.load_format, config.model_loader_extra_config = LoadFormat.AUTO, {}
    if is_streamed(model_config.model_path):
        read_shards_from(str(options.get("socket", SOCKET)))
    plain = original(config, model_config)
    if not STATE.folder:
        try:
            STATE.rank = _begin(options, plain, model_config)
        except Refused as e:
            _cannot_follow(options, str(e))
    session = STATE.rank
    if session is None or session.finished or not _follows(session, model_config.model_path):
        return plain  # for example a draft model of its own, which no version changes
    if run_draft.is_directory(model_config.model_path):
        wrap_now({hooks.CHECK_TOKEN_MAP: always_map_tokens})
    if type(plain) is DefaultModelLoader:
        return GodwitLoader(config, options)
    watching = GodwitLoader if isinstance(plain, DefaultModelLoader) else _OtherLoader
    return type("GodwitLoader", (watching, type(plain)), {})(config, options)


def _load_some(model: nn.Module, dtype: torch.dtype, device: torch.device, weights: list[tuple[str, torch.Tensor]],
               only: nn.Module, finishing: Finishing | None = None) -> None:
    only.load_weights, only.quant_config = model.load_weights, hooks.QUANT_CONFIG.find(model)  # type: ignore[assignment]
    with internals.weight_scope(model), set_default_torch_dtype(dtype), internals.without_memory_statistics(), \
            finishing_only(finishing, only) if finishing else nullcontext():
        DefaultModelLoader.load_weights_and_postprocess(only, run_draft.unprefixed(weights), device)
        place_token_map(model, device)


def _reload(model: nn.Module, dtype: torch.dtype, device: torch.device, weights: Iterable[tuple[str, torch.Tensor]]) -> None:
    """What /update_weights_from_disk does."""
    with internals.weight_scope(model), set_default_torch_dtype(dtype):
        if hooks.RESTORE:
            hooks.RESTORE.get()(model, device)
        token_map = hooks.TOKEN_MAP.find(model)
        DefaultModelLoader.load_weights_and_postprocess(model, run_draft.unprefixed(weights), device)
        place_token_map(model, device, token_map)


class _Watching:
    """Comes before one of SGLang's loaders in a class's bases."""

    def __init__(self, load_config: LoadConfig, options: dict[str, Any]) -> None:
        super().__init__(load_config)  # type: ignore[call-arg]
        self.godwit = options
        self._config: Any = None
        self._load = DefaultModelLoader.load_weights_and_postprocess

    def _get_all_weights(self, model_config: Any, model: nn.Module) -> Any:
        assert STATE.rank is not None
        self._config = copy.copy(model_config)
        _LOADED.add(model)
        if run_draft.is_directory(model_config.model_path):
            return run_draft.draft_tensors(STATE.rank.checkpoint)
        self._config.model_path = STATE.rank.setup.directory
        return run_draft.policy_tensors(super()._get_all_weights(self._config, model))  # type: ignore[misc]

    def load_weights_and_postprocess(self, model: nn.Module, weights: Any, target_device: Any) -> None:
        session = STATE.rank
        assert session is not None
        if session.unwatched:
            tally = session.tally_load(model, run_draft.tensors_for(self._config.model_path))
            with hooks.LOAD_WEIGHTS.replaced(tally.counting()(model.load_weights), model):
                self._load(model, run_draft.unprefixed(tally.sources(weights)), target_device)
        else:
            self._load_watched(session, model, weights, target_device)
        internals.wait_for_slower_ranks()  # Each host chooses between a stream and files by itself, so all of them wait.

    def _load_watched(self, session: Session, model: nn.Module, weights: Any, target_device: Any) -> None:
        session.watch.stop()
        watched = session.watch_load(model, run_draft.tensors_for(self._config.model_path))
        finishing = find_finishing(watched)
        with pool_has_memory(), watched.recorder, finishing.observed() if finishing else nullcontext():
            self._load(model, run_draft.unprefixed(watched.sources(weights)), target_device)
            place_token_map(model, target_device)
        watched.processed()
        context = (model, self._config.dtype, target_device)
        session.models.append(Model(watched, session.checkpoint or dict(self._get_all_weights(self._config, model)),
                                    partial(_load_some, *context, finishing=finishing), partial(_reload, *context)))
        session.watch_warm_up()


class GodwitLoader(_Watching, DefaultModelLoader):
    """SGLang's loader of checkpoints, watched."""

    def __init__(self, load_config: LoadConfig, options: dict[str, Any]) -> None:
        super().__init__(load_config, options)


class _OtherLoader(_Watching):
    """For a loader that does not derive from the default one but calls its function, as Run:ai's streamer does."""

    def load_model(self, **configurations: Any) -> Any:
        with hooks.LOAD.replaced(self.load_weights_and_postprocess):
            return super().load_model(**configurations)  # type: ignore[misc]


# --- in the scheduler ---

class Prefixes:
    """Keeps the prefix cache apart for each version, as for_vllm/prefixes.py does: SGLang drops it only while no request runs. Requests
    that run go on under the name that theirs has; those that begin, or begin again, take another, unless the gate has given
    them a kept cache. Separate prefill and decode servers keep none, since the reply is stamped by only one of their gates."""

    def __init__(self) -> None:
        self._name = ""

    def begin(self, waiting: Iterable[Any]) -> None:
        """None of them holds any of the cache."""
        self._name = os.urandom(8).hex()  # of this rank alone: others may share what is cached outside of it
        for request in waiting:
            self.apart(request)

    def apart(self, request: Any, keeps_cache: bool = False) -> None:
        """`keeps_cache`: a request that has been queued before brings its keys and values with it."""
        if KEPT_CACHE in (request.extra_key or "") and request.bootstrap_room is None:
            return
        if self._name and not (keeps_cache and "godwit_own_key" in request.__dict__):
            own = request.__dict__.setdefault("godwit_own_key", request.extra_key)
            request.extra_key = f"{self._name} {own or ''}"


PREFIXES = Prefixes()


class Inside:
    """The engine as each rank's Follower drives it. All ranks have the same to go by, and so do the same."""

    def __init__(self, scheduler: Any, recompute: bool) -> None:
        self._scheduler, self._recompute = scheduler, recompute
        self._counting: deque[tuple[torch.Tensor, Any]] = deque()
        self._was_paused = False
        self.is_busy = False
        """Whether some rank had work to do for the next version at the last count."""
        self.label = ""

    def wants_stop(self, delay: int = 1) -> bool:
        """The same on all ranks. Their votes are counted while the next `delay` steps run, so that no step waits for the count."""
        assert STATE.rank is not None
        if len(self._counting) == delay:
            votes, counting = self._counting.popleft()
            counting.wait()
            stop, self.is_busy, STATE.rank.any_in_background = map(bool, votes.tolist())
            if stop:
                return True
        wants_turn = STATE.rank.wants_turn
        if wants_turn:
            STATE.rank.turn(False)
        in_background = STATE.rank.in_background
        if internals.group().size() == 1:
            self.is_busy = wants_turn or in_background
            return STATE.rank.wants_stop
        votes = torch.tensor([STATE.rank.wants_stop, wants_turn or in_background, in_background], dtype=torch.int32, device="cpu")
        self._counting.append((votes, torch.distributed.all_reduce(votes, group=internals.group(), async_op=True)))
        return False

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        assert STATE.rank is not None
        return internals.gather(STATE.rank.turn(stopped, wait))

    def pause(self) -> None:
        """Running requests go on with their keys and values; retracted, they keep their tokens and have those computed anew."""
        scheduler = self._scheduler
        while self._counting:  # these votes ask for the stop that begins here
            self._counting.popleft()[1].wait()
        self._was_paused = hooks.IS_PAUSED.of(hooks.PAUSE_STATE.read(scheduler, scheduler))
        # A prefill server cannot take back what it is sending, and a pipeline has no batches before its first step.
        retract = self._recompute and internals.role(scheduler) != "prefill" and scheduler.forward_ct > 0
        scheduler.pause_generation(PauseGenerationReqInput(mode="retract" if retract else "in_place"))
        internals.disarm_watchdog(scheduler)

    def version(self, version: int) -> None:
        internals.drop_image_embeddings()
        refresh_copies(self._scheduler)
        PREFIXES.begin(internals.not_begun(self._scheduler))
        self.label = str(version)
        if hooks.RECORD_VERSION:  # Older releases list no versions for a request's tokens.
            with internals.tokens_in_flight(self._scheduler):
                hooks.RECORD_VERSION.of(self._scheduler)(new_version=self.label)

    def resume(self) -> None:
        if not self._was_paused:  # by somebody else, who will resume it
            self._scheduler.continue_generation(ContinueGenerationReqInput(torch_empty_cache=False))


def _why_leave(request: Any) -> str:
    """After some requests the weights are no longer those of any version."""
    name = type(request).__name__
    if name == hooks.RELEASE.attribute:
        return ASLEEP if not request.tags or hooks.WEIGHTS_TAG.attribute in request.tags else ""
    resets = name == hooks.CHECK_WEIGHTS.attribute and request.action == hooks.RESET_ACTION.attribute
    return _OVERWRITTEN if resets or name.startswith(_WRITES_WEIGHTS) else ""


class _Driver:
    """Stops the scheduler between two steps. It takes in no request meanwhile, so no call to the engine can end the stop.

    The stages of a pipeline count the same steps, each later than the stage before. Once the ranks want a stop, no stage launches
    another micro-batch. One round later all of those have come back, so no stage waits for a message from another, and no token
    has passed through stages of different versions."""

    def __init__(self, session: Session, scheduler: Any, recompute: bool, has_stages: bool) -> None:
        self._session, self._scheduler, self._has_stages = session, scheduler, has_stages
        self._inside = Inside(scheduler, recompute)
        self._follower = Follower(self._inside)
        self._steps_to_drain, self._has_left = 0, False
        send_labels(scheduler, lambda: self._inside.label)
        if has_stages:
            pause_state = hooks.PAUSE_STATE.of(scheduler)
            may_launch = hooks.MAY_LAUNCH.of(pause_state)
            hooks.MAY_LAUNCH.set(pause_state, lambda: not self._steps_to_drain and may_launch())
        states = {rank["state"] for rank in self._inside.turn(False, 0)}
        if "detached" in states and "stopped" not in states:
            self._follower.stop()

    @property
    def may_sleep(self) -> bool:
        return self._has_left or not (self._inside.is_busy or self._steps_to_drain or self._session.wants_stop)

    def leave(self, why: str) -> None:
        """All ranks do so at the same step, so none of them goes on to a stop that they have voted for."""
        self._steps_to_drain, self._has_left, self._inside.label = 0, True, ""
        self._session.leave(why)

    def keep_label(self, requests: list[Any]) -> None:
        """The gate's call to set one version's label can arrive after the next commit."""
        for request in requests:
            if self._inside.label and type(request).__name__ == hooks.LABEL_CALL.attribute:
                request.new_version = self._inside.label

    def step(self) -> None:
        failed_self_test = self._follower.served is None and self._session.state == "stopped"
        if not self._has_left and (failed_self_test or self._stops_now()):
            turn = self._follower.stop()
            self._follower.turns.clear()
            log.info("godwit: version %d, stopped for %.1f ms", turn.version, turn.stopped_ms)

    def _stops_now(self) -> bool:
        if not self._has_stages:
            return self._inside.wants_stop()
        if self._steps_to_drain:
            self._steps_to_drain -= 1
            return not self._steps_to_drain
        if self._inside.wants_stop(self._scheduler.pp_loop_size):
            self._steps_to_drain = self._scheduler.pp_loop_size
        return False


def _listen(session: Session, recompute: bool, has_stages: bool, has_self_test: bool) -> None:
    """Has the scheduler finish the session before it reports that it is ready, and then look at it between its steps."""
    driver: _Driver | None = None

    def ready(original: Callable[..., Any], scheduler: Any) -> Any:
        nonlocal driver
        runner = scheduler.tp_worker.model_runner
        session.watch.stop()
        if runner.model not in (_LOADED if session.unwatched else [model.module for model in session.models[:1]]):
            _cannot_follow(dict(session.setup.options), "it loaded the model in a way that Godwit cannot trace")
        elif not session.finished:
            if why := next(filter(None, (internals.why_no_updates(model.module) for model in session.models)), ""):
                session.refuse_reloads(why)
            draft = hooks.DRAFT_PATH.read(internals.server_args())
            if draft and not _follows(session, draft):
                session.setup.other_models.append(draft)
            session.finish(partial(internals.forward, runner) if has_self_test else lambda: None, internals.graph_switch(runner))
            STATE.declared = session.declared
            driver = _Driver(session, scheduler, recompute, has_stages)
        return original(scheduler)

    def between_steps(original: Callable[..., Any], scheduler: Any, requests: list[Any]) -> None:
        if driver and (why := next(filter(None, map(_why_leave, requests)), "")):
            driver.leave(why)
        if driver:
            driver.keep_label(requests)
        original(scheduler, requests)
        if driver and not has_stages:
            driver.step()

    def before_stage_step(original: Callable[..., Any], scheduler: Any) -> Any:
        if driver:  # later in the step, the next stage would wait for this one to pass the requests on
            driver.step()
        return original(scheduler)

    def idle(original: Callable[..., Any], scheduler: Any) -> None:
        if not driver or driver.may_sleep:
            original(scheduler)

    def queued(original: Callable[..., Any], scheduler: Any, request: Any, *more: Any, **named: Any) -> None:
        PREFIXES.apart(request, keeps_cache=internals.role(scheduler) == "decode")
        restore_output(scheduler, request)
        original(scheduler, request, *more, **named)

    wrappers: dict[Hook, Callable[..., Any]] = {
        hooks.READY: ready, hooks.QUEUE_REQUEST: queued, hooks.TAKE_REQUESTS: between_steps, hooks.IDLE: idle}
    if has_stages:
        wrappers[hooks.STAGE_STEP] = before_stage_step
    if hooks.CONTINUATION:
        wrappers[hooks.UPDATE_FINISH] = finish_before_abort
    if hooks.LORA:
        wrappers[hooks.LOAD_ADAPTER] = load_whole
    wrap_now(wrappers)
