"""The trainer's side of vLLM's weight transfer backend `godwit`. Importing this module registers it.

    engine = WeightTransferTrainerFactory.trainer_init(
        GodwitTrainerInitInfo(rank=rank), client=HTTPVLLMWeightSyncClient(POOL), source=ModuleSource(model))
    engine.send_weights()

The weights go to the daemon. The client carries only their run and version, to the pool or to one engine.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, ClassVar

import torch
import torch.distributed as dist
from torch.distributed.tensor import DeviceMesh, DTensor, Replicate, Shard
from vllm.distributed.weight_transfer.base import TrainerInitInfo, TrainerWeightTransferEngine
from vllm.distributed.weight_transfer.factory import WeightTransferTrainerFactory

from godwit import Published

from .common import Tensors, collective_device, in_background, result_of
from .model_state import checkpoint_tensors
from .pool import Pool, across_restarts
from .ranks import Ranks, check_model, first_rank_may_wait
from ._step_records import PublisherRecords, metrics_of, never_failing
from .waiting import Source, explained

_KEPT_RECORDS = 1024


@dataclass
class GodwitTrainerInitInfo(TrainerInitInfo):
    """run, checkpoint: as for a Publisher. By default the trainer continues the daemon's run, or begins one with the checkpoint
    that its model was loaded from.
    step: returns the trainer's step, which then is the version's number, also after a resume. Without it transfers are counted.
    wait: if false, send_weights returns as soon as the daemon has the weights, and rollouts may come from the previous version
    until the fleet has caught up. An error is then raised by the next call.
    options: further arguments of Ranks."""

    backend: ClassVar[str] = "godwit"

    run: str | None = None
    checkpoint: str | None = None
    step: Callable[[], int] | None = None
    wait: bool = True
    options: dict[str, Any] = field(default_factory=dict, repr=False)  # `cluster` may be a secret.


def _wandb_run() -> Any:
    return getattr(sys.modules.get("wandb"), "run", None)


class _Pieces:
    """Gives a WeightSource the form that Ranks takes, in which a tensor is a DTensor unless all ranks hold it whole."""

    def __init__(self, source: Any, ranks: Ranks) -> None:
        self._source, self._rank = source, ranks.rank
        self._all_publish = ranks.publisher is not None and ranks.publisher.ranks == ranks.count
        self._meshes: dict[tuple[tuple[int, ...], tuple[int, ...]], DeviceMesh] = {}

    def _mesh(self, owners: tuple[int, ...], shape: tuple[int, ...]) -> DeviceMesh:
        """Making one is a collective. All ranks read the same metadata, so they make the same meshes in the same order."""
        if len(owners) < dist.get_world_size() and not self._all_publish:
            raise ValueError("some tensors are on only some ranks, so all ranks must publish; set GODWIT_CLUSTER for all of them")
        if (owners, shape) not in self._meshes:
            device = "cuda" if "nccl" in dist.get_backend_config() and torch.cuda.is_available() else collective_device(None)
            self._meshes[owners, shape] = DeviceMesh(device, torch.tensor(owners).view(shape))
        return self._meshes[owners, shape]

    def tensors(self) -> Tensors:
        source = self._source
        if not hasattr(source, "iter_full"):  # In vLLM 0.32, a source is an iterable of whole tensors.
            if getattr(source, "held_names", lambda: None)() is not None:
                raise ValueError("a source whose ranks hold different tensors needs vLLM 0.36; upgrade the trainer's vLLM")
            yield from source
            return
        is_local = source.implements_iter_local()
        if not dist.is_initialized():
            yield from source.iter_local() if is_local else source.iter_full()
            return
        metadata = source.metadata  # Reading it may be a collective, so it comes before the iteration.
        stream = iter(source.iter_local() if is_local else source.iter_full())
        for meta in metadata:
            placements = meta.placements if is_local else None
            is_everywhere = meta.owners is None or (placements is None and len(meta.owners) == dist.get_world_size())
            mesh = None if is_everywhere else self._mesh(meta.owners, meta.mesh_shape)
            if mesh is not None and self._rank not in meta.owners:
                continue
            name, tensor = next(stream, (None, None))
            if name != meta.name or tensor is None:
                raise ValueError(f"the weight source yields {name} where its metadata has {meta.name}")
            if mesh is not None:
                cuts = [Shard(p.dim) if hasattr(p, "dim") else Replicate() for p in placements or [None] * mesh.ndim]
                whole = torch.empty(meta.shape, device="meta")
                tensor = DTensor.from_local(tensor.detach(), mesh, cuts, run_check=False, shape=whole.shape, stride=whole.stride())
            yield meta.name, tensor
        for name, _ in stream:
            raise ValueError(f"the weight source yields {name}, which its metadata lacks")


class GodwitTrainerEngine(TrainerWeightTransferEngine[GodwitTrainerInitInfo]):
    """As with vLLM's own backends, tensors that the source leaves out keep their values.

    vLLM's interface has no metrics. If rank 0 has a run of Weights & Biases, each transfer adds one step record to the row that
    the trainer logs next. Otherwise the records wait in `step_metrics`, oldest first, for the trainer to take and log them."""

    init_info_cls = GodwitTrainerInitInfo

    def __init__(self, init_info: GodwitTrainerInitInfo, client: Any, source: Any) -> None:
        super().__init__(client=client, source=source, is_sender=init_info.is_sender)
        self.rank, self._info = init_info.rank, init_info
        self._model = model = getattr(source, "_module", None)  # That is where vLLM's ModuleSource keeps it.
        options = {"checkpoint": init_info.checkpoint or getattr(model, "name_or_path", None) or None, **init_info.options}
        file_check = check_model(options, getattr(source, "model", model))  # SkyRL's sources have a `model`.
        self._ranks = Ranks(init_info.run, **options)
        self._ranks.file_check = file_check
        self._pieces = _Pieces(source, self._ranks)
        self._update: Future[Published | None] | None = None
        url = None if self.rank else getattr(self.client, "base_url", None)
        pool = Pool(url, cluster=options.get("cluster")) if isinstance(url, str) else None
        self._reasons: Source = pool or (lambda: "the client's call has not returned; `godwit health` shows what the pool waits for")
        self._records = PublisherRecords(lambda: None if self._ranks.rank else self._ranks.publisher, pool)
        self.step_metrics: deque[dict[str, float]] = deque(maxlen=_KEPT_RECORDS)
        self.published: Published | None = None

    @classmethod
    def trainer_init(cls, init_info: GodwitTrainerInitInfo, *, client: Any, source: Any = None) -> GodwitTrainerEngine:
        if source is None:
            raise ValueError("the backend godwit needs a WeightSource")
        if init_info.rank != (dist.get_rank() if dist.is_initialized() else 0):
            raise ValueError(f"the rank {init_info.rank} is not that of this process in the default process group")
        engine = cls(init_info, client, source)
        with first_rank_may_wait():
            if engine.is_sender:
                with explained(engine._reasons, "the fleet"):
                    client.init_weight_transfer_engine({"backend": "godwit"})
        return engine

    def tensors(self) -> Tensors:
        tensors = self._pieces.tensors()
        return tensors if self._model is None else checkpoint_tensors(self._model, tensors)

    def send_weights(self) -> None:
        began = time.monotonic()
        self._wait_together(not self._info.wait)
        number = self._info.step() if self._info.step else None
        resumes = number is not None and (not self.published or number < self.published.version)
        version = self._ranks.publish(self.tensors(), number, partial=True, rewind=resumes, background=self._info.wait)
        self._update = in_background(self._have_served)
        self._wait_together(self._info.wait)
        self._records.note_wait(version, time.monotonic() - began)
        self._log_steps()

    @never_failing()
    def _log_steps(self) -> None:
        self.step_metrics += map(metrics_of, self._records.take())
        if self.step_metrics and (run := _wandb_run()):
            run.log(self.step_metrics.popleft(), commit=False)  # A commit would advance the trainer's step.

    @never_failing()
    def _log_last_steps(self) -> None:
        if (done := self.published) and not done.already and not self._ranks.rank:
            self.step_metrics += map(metrics_of, self._records.take_rest(lambda record: record["version"] >= done.version))
        while self.step_metrics and (run := _wandb_run()):
            run.log({}, commit=True)  # The open row may have a record already.
            run.log(self.step_metrics.popleft(), commit=False)

    def _have_served(self) -> Published | None:
        published = self._ranks.wait()
        if self.is_sender and published:
            with explained(self._reasons, f"version {published.version} to be served"):
                across_restarts(lambda: self._update_pool(published), self._info.options.get("timeout", 600))
        return published

    def _update_pool(self, published: Published) -> None:
        self.client.start_weight_update()
        self.client.update_weights({"run": published.run, "version": published.version})
        self.client.finish_weight_update()

    def wait(self) -> None:
        """Returns when the last version is published, and on rank 0 when it is served."""
        update, self._update = self._update, None
        if update:
            self.published = result_of(update)

    def _wait_together(self, may_be_pending: bool) -> None:
        """The ranks go by the setting `wait`, which is the same on all, and not by whether each has an update pending."""
        if may_be_pending:
            with first_rank_may_wait():
                self.wait()

    def shutdown(self) -> None:
        """With wait=False, all ranks must call it."""
        try:
            self._wait_together(not self._info.wait)
            self._log_last_steps()
        finally:
            self._ranks.close()


with suppress(ValueError):  # vLLM's plugins may have done it.
    WeightTransferTrainerFactory.register_engine("godwit", GodwitTrainerEngine)
