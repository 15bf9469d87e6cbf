"""vLLM's workers: a model loader, and the calls by which a worker is made to follow. contrib/docs/engines.md says how to switch them on.

The loader (`--load-format godwit`) is vLLM's own, watched. for_vllm/core.py makes the calls from vLLM's scheduling process. Where the
package is not installed as a plugin, the worker extension offers the same calls to vllm_control.
"""

from __future__ import annotations

import copy
import inspect
import logging
import os
import socket
import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass, field
from functools import cache, partial
from typing import Any

import torch
import vllm
from torch import nn
from vllm.config import ModelConfig, VllmConfig, set_current_vllm_config
from vllm.config.load import LoadConfig
from vllm.model_executor.model_loader import get_model_loader
from vllm.model_executor.model_loader.default_loader import DefaultModelLoader
from vllm.model_executor.model_loader.utils import process_weights_after_loading
from vllm.platforms import current_platform
from vllm.utils.torch_utils import set_default_torch_dtype

from . import hooks, settings
from ..base import run_draft
from ..plan.finishing import Finishing
from ..trace.forms import HOOK, modules_with_hooks_over_layers
from ..trace.shards import read_shards_from
from ..base.hooks import Hook
from ..base.stream import compare_sources, is_streamed, needs_plain_loader
from ..follow.cache_keys import code_in
from ..follow.contract import check_hooks
from ..verify.derived import UseGraphs
from ..plan.loading import OWN_KEYS, SOCKET, Watched, Worker
from ..plan.models import Model
from ..base.reachable import tensors_in, tensors_of
from ..verify.tally import Tally
from ..follow.session import ASLEEP, Session, Setup
from ..verify.verdicts import Trust
from ..base.versions import VLLM, Refused, how_known
from .cache_keys import share_compile_cache
from .draft import keep_own_layers
from .lora import Wrappers, refuse_partial_adapters
from .prefixes import install

__all__ = ["GodwitLoader", "GodwitWorker", "register"]

log = logging.getLogger("godwit.vllm")

STATE = Worker[Session]()
ALL_REPLICAS = "all_replicas"
"""The key under which vllm_core tells its processes how many replicas of a dense model one server has on several hosts."""
LOAD_FORMAT = "load_format"
"""The key that names the loader of vLLM's which reads the files, since `--load-format` names Godwit's."""
UNDRIVEN = ("vLLM has loaded the model for Godwit, but nothing makes it follow versions. Install the package godwit in "
            "vLLM's environment and restart vLLM, or run: python3 -m godwit_engines.vllm_control http://HOST:PORT")
_MARGIN_BYTES = 2 << 30
"""Half is vLLM's own margin, which it does not add to a lowered budget. The rest is for libgodwit and for batches of small layers."""


@dataclass
class _Driver:
    """What this process knows about whoever makes it follow."""

    plugin: bool = False
    """The package is installed, so the scheduling process will."""
    worker: Any = None
    lora: Wrappers = field(default_factory=Wrappers)
    recompute: bool = False
    has_self_test: bool = True
    """It is false if a missing hook leaves only restarts, for which nothing has to be tested."""
    code: str = ""
    """For follow/cache_keys.py."""
    settled: dict[str, Any] | None = None
    """The status at the end of the last stop, once the scheduling process has taken over."""


DRIVER = _Driver()


def _plain_gemm() -> None:
    """vLLM for CPUs packs each linear layer's weights into memory of oneDNN's or its own kernels, and drops the parameters.
    Packed weights cannot be patched; without those kernels it computes with torch's linear, by the parameters themselves."""
    if hooks.PLAIN_GEMM:
        hooks.ONEDNN.replace(False)
        hooks.CPU_KERNEL.replace(lambda n, k, dtype: False)


def _gather(value: Any) -> list[Any]:
    from vllm.distributed.parallel_state import get_world_group

    world = get_world_group()
    values = [value] * world.world_size
    if world.world_size > 1:
        torch.distributed.all_gather_object(values, value, group=world.cpu_group)
    return values


@contextmanager
def _as_when_loading(config: VllmConfig, model_config: ModelConfig) -> Iterator[None]:
    with set_current_vllm_config(config), set_default_torch_dtype(model_config.dtype):
        yield


def _load_some(config: VllmConfig, model_config: ModelConfig, model: nn.Module, weights: list[tuple[str, torch.Tensor]],
               only: nn.Module, steps: Iterable[Finishing] = ()) -> None:
    """What BaseModelLoader.load_model does with a new model, for some of its tensors and modules."""
    online = [module for module in only.modules() if hooks.QUANTISES.find(hooks.QUANT_METHOD.find(module))]
    with _as_when_loading(config, model_config):
        for module in online:
            hooks.BEGIN_QUANTISING.get()(module)
        model.load_weights(run_draft.unprefixed(weights))  # type: ignore[operator]
        if online:
            hooks.END_QUANTISING.get()(only, model_config)
        process_weights_after_loading(only, model_config, torch.device(config.load_config.device or config.device_config.device))
        for step in steps:  # vLLM runs them after its own reloads too, so they leave other layers as they are.
            if step.layers_that_need_it(only) and step.owner not in only.modules():
                getattr(step.owner, step.method)()


def _reload(config: VllmConfig, model_config: ModelConfig, model: nn.Module, weights: Iterable[tuple[str, torch.Tensor]]) -> None:
    with _as_when_loading(config, model_config):
        if STATE.rank is not None and model is STATE.rank.models[0].module:
            DRIVER.worker.reload_weights(weights_iterator=weights)
        else:
            hooks.BEGIN_RELOAD.get()(model)
            model.load_weights(run_draft.unprefixed(weights))  # type: ignore[operator]
            hooks.END_RELOAD.get()(model, model_config)


@contextmanager
def _watching_products(watched: Watched) -> Iterator[None]:
    """vLLM gets latent attention's matrices by running kv_b_proj on an identity matrix, on Hopper without an operator of torch.

    If that went unseen, they might come from any weight of the attention layer, all of which would then form one group."""
    def watching(apply: Callable[..., torch.Tensor]) -> Callable[..., torch.Tensor]:
        def product(method: Any, layer: nn.Module, x: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
            result = apply(method, layer, x, *args, **kwargs)
            watched.recorder.note_result(result, "a matrix product", [x, *tensors_of(layer).values()])
            return result
        return product

    methods = {type(hooks.QUANT_METHOD.read(module)) for name, module in watched.modules().items()
               if name.endswith(f".{hooks.KV_B_PROJ.attribute}")}
    with ExitStack() as patches:
        for kind in methods if hooks.LATENT and hooks.QUANT_METHOD else ():
            patches.enter_context(hooks.PRODUCT.replaced(watching(hooks.PRODUCT.of(kind)), kind))
        yield


@contextmanager
def _real_tokens(runner: Any) -> Iterator[None]:
    """A dummy batch is all token 0 and marked as padding, which a router gives to no expert. A multimodal model gets zeros."""
    def fill_batch(batch: Any) -> None:
        batch.input_ids.copy_(torch.arange(3, 3 + len(batch.input_ids)))
        if (is_padding := hooks.IS_PADDING.read(batch)) is not None:
            is_padding[:batch.num_tokens] = False

    def fill_embeddings(embeddings: torch.Tensor) -> None:
        embeddings.copy_(torch.arange(embeddings.numel()).sin().view(embeddings.shape) / 16)

    def filled(make: Callable[..., Any], fill: Callable[[Any], None], *args: Any, **kwargs: Any) -> Any:
        if (made := make(*args, **kwargs)) is not None:
            fill(made)
        return made

    batches = next(filter(None, (hooks.BATCH.find(sys.modules[base.__module__]) for base in type(runner).__mro__)), None)
    with ExitStack() as patches:
        for row, owner, fill in ((hooks.MAKE_DUMMY, batches, fill_batch),
                                 (hooks.DUMMY_EMBEDDINGS, hooks.MODEL_STATE.find(runner), fill_embeddings)):
            if row.is_on(owner):  # The first runner has neither.
                patches.enter_context(row.replaced(partial(filled, row.of(owner), fill), owner))
        yield


@contextmanager
def _fresh_states(runner: Any, requests: int) -> Iterator[None]:
    """A run of a recurrent model would begin with the last one's state.

    The kernels for CPUs also write a dummy batch's state into the null block, where attention reads it as keys and values that may
    be NaN. So they get blocks of their own."""
    is_recurrent = runner.model_config.is_hybrid or runner.model_config.is_attention_free
    with ExitStack() as patches:
        for layer in runner.vllm_config.compilation_config.static_forward_context.values() if is_recurrent else ():
            for state in tensors_in(states := hooks.LAYER_STATE.find(layer)):
                state.zero_()
            if isinstance(states, tuple) and all(state.is_cpu for state in states):
                patches.enter_context(hooks.LAYER_STATE.replaced(tuple(state[:requests].clone() for state in states), layer))
        yield


def _graph_switch(runner: Any) -> UseGraphs | None:
    """The runner computes eagerly while its manager has no graphs. A draft model's graphs have other managers."""
    manager = hooks.GRAPH_MANAGER.find(runner)
    if not hooks.GRAPHS or not hooks.HAS_GRAPHS.find(manager) or runner.vllm_config.speculative_config:
        return None
    return partial(hooks.HAS_GRAPHS.set, manager)


def _forward() -> torch.Tensor | None:
    """vLLM's dummy run, as it uses for warm-up, on fixed tokens. A stage of a pipeline may have no result."""
    runner = DRIVER.worker.model_runner
    count = min(8, runner.max_num_tokens)
    with DRIVER.lora.swapped(), _as_when_loading(runner.vllm_config, runner.model_config), torch.inference_mode(), \
            _real_tokens(runner), _fresh_states(runner, count):
        if (tokens := hooks.TOKENS.find(runner)) is not None:
            tokens.gpu[:count] = torch.arange(3, 3 + count)
        stage_input = hooks.STAGE_INPUT.of(runner)
        for hidden in () if stage_input is None else stage_input.tensors.values():
            if hidden.is_floating_point():  # A later stage would make zeros of zeros, whatever its weights.
                hidden[:count] = torch.linspace(-1, 1, hidden.shape[-1], device=hidden.device)
        run, attention = hooks.DUMMY_RUN.of(runner), hooks.WITH_ATTENTION.attribute
        hidden = run(count, **({attention: True} if attention in inspect.signature(run).parameters else {}))[0]
        if not isinstance(hidden, torch.Tensor):
            return None
        logits = None if runner.vllm_config.lora_config else runner.get_model().compute_logits(hidden[:count])
        return torch.cat([t.float().flatten() for t in (hidden[:count], logits) if t is not None])


def _follows(session: Session, path: str) -> bool:
    """Whether the model with that path is loaded from the run's checkpoint."""
    return path == STATE.folder or os.path.realpath(path) == session.setup.directory or run_draft.is_directory(path)


def _for_plain_reading(config: LoadConfig) -> LoadConfig:
    """Returns the settings under which vLLM reads its files with safetensors' `safe_open`, one after the other."""
    config = copy.copy(config)
    config.load_format, config.model_loader_extra_config = "auto", {}
    config.safetensors_load_strategy = "lazy"
    if hooks.SHUFFLE:
        hooks.SHUFFLE.set(config, False)
    return config


class GodwitLoader(DefaultModelLoader):
    """vLLM's loader of checkpoints, watched. Any of vLLM's loaders that lists tensors by their names can read the files for it."""

    def __init__(self, load_config: LoadConfig) -> None:
        extra = dict(load_config.model_loader_extra_config or {})
        self.godwit = {k: v for k, v in extra.items() if k in OWN_KEYS}
        config = copy.copy(load_config)
        config.load_format = str(extra.get(LOAD_FORMAT, "auto")).lower().replace("godwit", "auto")
        config.model_loader_extra_config = {k: v for k, v in extra.items() if k not in (*OWN_KEYS, ALL_REPLICAS, LOAD_FORMAT)}
        reader = get_model_loader(config)
        self._reader: Any = None if type(reader) is DefaultModelLoader else reader
        """A loader of another class, such as Run:ai's streamer."""
        if hooks.ALL_WEIGHTS.find(type(reader)) is hooks.ALL_WEIGHTS.find(hooks.BASE_LOADER.get()):
            raise ValueError(f"godwit: the load format {config.load_format} does not read a checkpoint's tensors by their names, so "
                             "it cannot load a version; use one that reads safetensors files, or leave it out")
        super().__init__(_for_plain_reading(config) if self._reader else config)
        self.watch = False
        self.watched: Watched | None = None
        self._tally: Tally | None = None
        self.watching = ExitStack()
        self._hooks: list[Finishing] = []

    def load_model(self, vllm_config: VllmConfig, model_config: ModelConfig, prefix: str = "") -> nn.Module:
        if STATE.rank is None:
            STATE.rank, STATE.folder = self._begin(vllm_config, model_config), model_config.model
        session = STATE.rank
        self.watch = _follows(session, model_config.model)
        model: nn.Module
        if run_draft.is_directory(model_config.model):
            keep_own_layers()
        elif self.watch:
            model_config = copy.copy(model_config)
            model_config.model = session.setup.directory
        if not self.watch or session.unwatched:  # The first may be a draft model of its own, which no version changes.
            model = super().load_model(vllm_config=vllm_config, model_config=model_config, prefix=prefix)
            self.watch, self._tally = False, None
            return model
        session.watch.stop()
        if hooks.RETIES:  # vLLM would tie an lm_head that equals the embedding. The next version's may not, so the two stay apart.
            hooks.RETIES.set(model_config, False)
        with self.watching:
            model = super().load_model(vllm_config=vllm_config, model_config=model_config, prefix=prefix)
        watched, self.watched, self.watch = self.watched, None, False
        assert watched is not None
        watched.processed()
        context = (vllm_config, model_config, model)
        session.models.append(Model(watched, session.checkpoint or dict(self.get_all_weights(model_config, model)),
                                    partial(_load_some, *context, steps=self._hooks), partial(_reload, *context)))
        if DRIVER.plugin:
            session.watch_warm_up()
        else:
            session.expect_turns(UNDRIVEN)
        return model

    def _begin(self, config: VllmConfig, model_config: ModelConfig) -> Session:
        from vllm.distributed.parallel_state import get_world_group
        from vllm.utils.network_utils import get_ip

        terms = check_hooks(hooks.TABLE, self.godwit, lambda: settings.uses(config, current_platform))
        settings.check_kv_store(config, Trust(self.godwit.get("trust", [])))
        STATE.how = how_known("vllm", vllm.__version__, VLLM)
        STATE.refused = terms.unsupported or settings.not_in_place(config, current_platform)
        frozen = config.compilation_config.inductor_compile_config.get("max_autotune") and current_platform.is_cpu()
        if is_streamed(model_config.model):
            read_shards_from(str(self.godwit.get("socket", SOCKET)))
        DRIVER.recompute = bool(self.godwit.get("recompute", False))
        p, replicas = config.parallel_config, int(self.godwit.get("replicas", 1))
        layout = (config.model_config.dtype, config.model_config.quantization, config.cache_config.cache_dtype,
                  config.model_config.enforce_eager, p.tensor_parallel_size, p.pipeline_parallel_size, p.data_parallel_size,
                  p.enable_expert_parallel, hooks.KERNELS.read(config), self.godwit.get("plain_gemm"), STATE.refused,
                  current_platform.get_device_name(), config.cache_config.gpu_memory_utilization,
                  hooks.FIXED_CACHE.read(config.cache_config))
        session = Session(Setup(
            "vllm", vllm.__version__, str(config.model_config.quantization or ""), self.godwit, model_config.model, repr(layout),
            _gather, get_world_group().rank_in_group, unsupported=STATE.refused, on_gpu=current_platform.is_cuda(),
            address=get_ip() if get_world_group().world_size > 1 and p.distributed_executor_backend != "external_launcher" else "",
            replica=(p.data_parallel_rank_local or 0, replicas) if p.data_parallel_size == 1 and replicas > 1 else (0, 1),
            converts_to=settings.conversion(model_config), lost=terms.lost, lacks_hook=bool(terms.unsupported)))
        if current_platform.is_cpu() and self.godwit.get("plain_gemm", True) and not session.unwatched:
            _plain_gemm()
        if frozen and not config.model_config.enforce_eager:
            session.refuse_reloads("with max_autotune, the compiler builds the weights into its graphs")
        if terms.no_reload:
            DRIVER.has_self_test = False
            session.refuse_reloads(terms.no_reload)
        if hooks.EPLB.read(p):
            session.refuse_reloads("a reload would put the experts back where they were before load balancing")
        compare_sources(session.setup.directory, _gather)
        STATE.engine, DRIVER.code = session.engine, code_in(session.setup.directory)
        return session

    def load_weights(self, model: nn.Module, model_config: ModelConfig) -> None:
        if self.watch and STATE.rank is not None and STATE.rank.unwatched:
            self._tally = STATE.rank.tally_load(model, run_draft.tensors_for(model_config.model))
        elif self.watch and STATE.rank is not None:
            self.watched = STATE.rank.watch_load(model, run_draft.tensors_for(model_config.model))
            self.watching.enter_context(self.watched.recorder)
            self.watching.enter_context(_watching_products(self.watched))
            self._hooks = [self.watched.finishing(module, HOOK) for module in modules_with_hooks_over_layers(model)]
            for hook in self._hooks:
                self.watching.enter_context(hook.observed())
        with self._tally.counting() if self._tally else nullcontext():
            super().load_weights(model, model_config)

    def get_all_weights(self, model_config: ModelConfig, model: nn.Module) -> Generator[tuple[str, torch.Tensor], None, None]:
        if needs_plain_loader(model_config.model):
            self._reader, self.load_config = None, _for_plain_reading(self.load_config)
        weights = (run_draft.draft_tensors(_session().checkpoint) if run_draft.is_directory(model_config.model)
                   else run_draft.policy_tensors((self._reader or super()).get_all_weights(model_config, model)))
        observer = self.watched or self._tally
        yield from run_draft.unprefixed(observer.sources(weights) if observer else weights)


# --- calls into a worker ---

def _session() -> Session:
    if STATE.rank is None:
        raise Refused("this worker's model was not loaded with --load-format godwit")
    return STATE.rank


def leave_room(worker: Any, models: Iterable[nn.Module]) -> None:
    """Lowers the budget of a GPU worker that would give the KV cache all free memory, so that the loader can take any layer.

    vLLM's own updates borrow the KV cache's memory, but Godwit's run while requests use it. Like vLLM, this reckons with three
    times the largest layer of `models`, which are those that may need the loader. The cap that vLLM puts on torch's allocator
    follows what the KV cache leaves free."""
    largest = max((sum(p.nbytes for p in layer.parameters(recurse=False)) for model in models for layer in model.modules()), default=0)
    room = 3 * largest + _MARGIN_BYTES
    budget = worker.init_snapshot.free_memory - room
    if hooks.BUDGET.of(worker) <= budget or hooks.FIXED_CACHE.of(worker.cache_config):
        return
    if worker.cache_config.gpu_memory_utilization is None:
        hooks.BUDGET.set(worker, budget)
        log.info("godwit: %.1f GiB of the GPU's memory stay free for updates of the weights", room / 2**30)
    else:
        log.warning("godwit: updates of the weights may need %.1f GiB of free GPU memory. If they run out of it, lower "
                    "--gpu-memory-utilization to %.2f.", room / 2**30, budget * 100 // worker.init_snapshot.total_memory / 100)


def before_warm_up(worker: Any) -> None:
    """vLLM is about to measure how much memory is left for the KV cache."""
    for model in _session().models:
        model.watched.forget_removed()
    if hooks.ROOM and hooks.BUDGET.is_on(worker) and not _session().unwatched:  # A worker on a CPU has none.
        reloads = bool(_session().setup.unsupported)
        leave_room(worker, (model.module for model in _session().models if reloads or model.watched.may_need_loader()))
    _session().watch_warm_up()


def share_caches(worker: Any) -> None:
    share_compile_cache(_session(), STATE.folder, DRIVER.code)


def _leave_before_sleep(worker: Any) -> None:
    """The allocator of sleep mode keeps the weights mapped until one of these calls, which need not come through vllm_core."""
    def leave_first(row: Hook, release: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        if row is not hooks.WORKER_DISCARD or hooks.WEIGHTS_TAG.attribute in (args[0] if args else kwargs["tags"]):
            leave(worker)
        return release(*args, **kwargs)

    for row in hooks.WORKER_SLEEP, hooks.WORKER_DISCARD, hooks.WORKER_CHECKPOINT:
        if settings.may_sleep(worker.vllm_config) and row:
            row.set(worker, partial(leave_first, row, row.of(worker)))


def finish(worker: Any) -> None:
    """After warm-up. Every worker of the engine must get this call at the same time."""
    session, DRIVER.worker = _session(), worker
    if not isinstance(worker, GodwitWorker):  # so that vllm_control needs no worker extension
        worker.godwit_attach, worker.godwit_turn, worker.godwit_status = (
            partial(call, worker) for call in (GodwitWorker.godwit_attach, GodwitWorker.godwit_turn, GodwitWorker.godwit_status))
    if not session.finished:
        if worker.vllm_config.lora_config:
            DRIVER.lora = Wrappers(model.module for model in session.models)
            refuse_partial_adapters()
        runner = worker.model_runner
        if session.models and (renew_draft := hooks.RENEW_DRAFT.find(runner)):
            session.after_update = torch.inference_mode()(renew_draft)
        _leave_before_sleep(worker)
        draft = hooks.DRAFT_CONFIG.find(worker.vllm_config.speculative_config)
        if draft and not _follows(session, draft.model):
            session.setup.other_models.append(draft.model)
        with DRIVER.lora.swapped():
            session.finish(_forward if DRIVER.has_self_test else lambda: None, _graph_switch(runner))
        session.expect_turns(UNDRIVEN)
        STATE.declared = session.declared


def take_over(worker: Any, bell: bytes) -> None:
    """The scheduling process drives this worker from now on, and wants a datagram at `bell` when it should look."""
    sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def ring() -> None:
        with suppress(OSError):  # from another host the scheduler's regular look has to do
            sender.sendto(b"!", bell)
    _session().ring = ring
    _session().expect_turns("")  # A scheduler takes no turn during a step, and only the daemon knows whether that is a stall.
    DRIVER.settled = _session().status() | {"stopped_ms": 0.0}


def turn(worker: Any, stopped: bool, wait: float, any_in_background: bool = False) -> dict[str, Any]:
    _session().any_in_background = any_in_background
    with DRIVER.lora.swapped():
        return _session().turn(stopped, wait) | {"recompute": DRIVER.recompute, "in_background": _session().in_background,
                                                 "wants_turn": _session().wants_turn}


def leave(worker: Any) -> None:
    _session().leave(ASLEEP)


def settle(worker: Any, status: dict[str, Any]) -> None:
    DRIVER.settled = status


class GodwitWorker:
    """For --worker-extension-cls; called by collective_rpc. Answers are plain dictionaries, for the HTTP route's sake.

    Where vLLM follows by itself, these calls only report."""

    def godwit_attach(self, timeout: float | str = 60, recompute: bool | str = False) -> dict[str, Any]:
        """Waits until the daemon has proven every rank's weights. It may be called again."""
        finish(self)
        DRIVER.recompute |= recompute in (True, "true")
        if DRIVER.settled is None:
            with DRIVER.lora.swapped():
                _session().attach(float(timeout))
        return (DRIVER.settled or _session().status()) | GodwitWorker.godwit_status(self)

    def godwit_turn(self, stopped: bool | str, wait: float | str = 0) -> dict[str, Any]:
        if DRIVER.settled is not None:
            return DRIVER.settled | {"driven": True}
        if not _session().finished:
            raise Refused("this worker is not attached to the daemon")
        return turn(self, stopped in (True, "true"), float(wait))

    def godwit_status(self) -> dict[str, Any]:
        return {"refused": STATE.refused, "known": STATE.how, "driven": DRIVER.settled is not None,
                **(asdict(STATE.declared) if STATE.declared else {})}


@cache
def register() -> None:
    """Makes the load format known, and keeps prefixes apart, once a process."""
    hooks.REGISTER_LOADER.get()("godwit")(GodwitLoader)
    if not logging.getLogger("godwit").handlers:
        logging.getLogger("godwit").parent = logging.getLogger("vllm")  # for its handlers and its level
    install()


register()
