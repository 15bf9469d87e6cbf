"""SkyRL, which takes only its own names for weight transfer backends:

    trainer.override_entrypoint=godwit_trainers.skyrl

An entry point of your own calls install() instead, in the Ray task that makes the trainer.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

import ray
from skyrl.backends.skyrl_train.weight_sync import weight_senders
from skyrl.backends.skyrl_train.weight_sync.sources import FsdpWeightSource
from skyrl.backends.skyrl_train.workers.worker_dispatch import WorkerDispatch
from skyrl.train.entrypoints import main_base
from vllm.distributed.weight_transfer.factory import WeightTransferTrainerFactory

from .common import Tensors
from .vllm_backend import GodwitTrainerEngine, GodwitTrainerInitInfo


@dataclass
class _InitInfo(GodwitTrainerInitInfo):
    backend: ClassVar[str] = "skyrl_godwit"


class _Engine(weight_senders.SkyrlTrainerCapabilities, GodwitTrainerEngine):
    init_info_cls = _InitInfo
    skyrl_handles_prefix_cache_reset = True  # Each version has a prefix cache of its own.

    def tensors(self) -> Tensors:
        """SkyRL's source for FSDP would gather every tensor."""
        if type(self.source) is not FsdpWeightSource:
            return super().tensors()
        return [(self.source.weight_prefix + name, tensor) for name, tensor in self.source.model.state_dict().items()]


def _install_in_worker(settings: dict[str, Any], _worker: object) -> None:
    def init_info(*, rank: int, base_model_path: str | None, **_: object) -> tuple[_InitInfo, None]:
        fields: dict[str, Any] = {"rank": rank, "checkpoint": base_model_path, **settings}
        return _InitInfo(**fields), None

    weight_senders._build_sender_init_info = init_info
    with suppress(ValueError):
        WeightTransferTrainerFactory.register_engine(_InitInfo.backend, _Engine)


def install(**settings: Any) -> None:
    """The policy's workers then send their weights through Godwit. The settings are those of GodwitTrainerInitInfo."""
    original = WorkerDispatch.init_weight_sync_state

    def init_weight_sync_state(self: Any, *args: Any, **kwargs: Any) -> Any:
        ray.get([actor.handle.__ray_call__.remote(partial(_install_in_worker, settings))
                 for actor in self._actor_groups["policy"].actor_infos])
        return original(self, *args, **kwargs)

    WorkerDispatch.init_weight_sync_state = init_weight_sync_state


def _train(experiment: Any, config: Any) -> None:
    install()
    experiment(config).run()


def main() -> None:
    config = main_base.SkyRLTrainConfig.from_cli_overrides(
        [word for word in sys.argv[1:] if not word.startswith("trainer.override_entrypoint=")])
    main_base.validate_cfg(config)
    main_base.initialize_ray(config)
    ray.get(ray.remote(num_cpus=1)(_train).remote(main_base.BasePPOExp, config))
