"""SkyRL, which takes only its own names for weight transfer backends:

    trainer.override_entrypoint=godwit_trainers.skyrl

An entry point of your own calls install() instead, in the Ray task that makes the trainer.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

import ray
from skyrl.train.entrypoints import main_base
from vllm.distributed.weight_transfer.factory import WeightTransferTrainerFactory

from .common import Tensors
from .model_state import checkpoint_tensors
from .pool import default_url
from ._replacing import Replacement, find
from ._skyrl_metrics import log_step_records
from ._step_records import never_failing
from .vllm_backend import GodwitTrainerEngine, GodwitTrainerInitInfo

_BACKEND = "skyrl.backends.skyrl_train"
_SENDERS = f"{_BACKEND}.weight_sync.weight_senders"
_Capabilities: Any = find("SkyRL", _SENDERS, "SkyrlTrainerCapabilities")


@dataclass
class _InitInfo(GodwitTrainerInitInfo):
    backend: ClassVar[str] = "skyrl_godwit"


class _Engine(_Capabilities, GodwitTrainerEngine):
    init_info_cls = _InitInfo
    skyrl_handles_prefix_cache_reset = True  # Each version has a prefix cache of its own.

    def tensors(self) -> Tensors:
        """SkyRL's source for FSDP would gather every tensor."""
        if type(self.source) is not find("SkyRL", f"{_BACKEND}.weight_sync.sources", "FsdpWeightSource"):
            return super().tensors()
        model, prefix = self.source.model, self.source.weight_prefix
        tensors = [(prefix + name, tensor) for name, tensor in model.state_dict().items()]
        return tensors if prefix else checkpoint_tensors(model, tensors)


def _install_in_worker(settings: dict[str, Any], worker: Any) -> None:
    def init_info(_original: object, *, rank: int, base_model_path: str | None, **_: object) -> tuple[_InitInfo, None]:
        fields: dict[str, Any] = {"rank": rank, "checkpoint": base_model_path, **settings}
        return _InitInfo(**fields), None

    worker.godwit_sender = Replacement("SkyRL", _SENDERS, "_build_sender_init_info", init_info)
    if hasattr(sys.modules[_SENDERS], "mark_replay_only"):  # With NCCL only rank 0 quantises, but here all ranks publish.
        Replacement("SkyRL", _SENDERS, "mark_replay_only", lambda *_, **__: False)
    with suppress(ValueError):
        WeightTransferTrainerFactory.register_engine(_InitInfo.backend, _Engine)


def install(**settings: Any) -> None:
    """The policy's workers then send their weights through Godwit. The settings are those of GodwitTrainerInitInfo."""
    def connect(original: Any, dispatch: Any, *args: Any, **kwargs: Any) -> Any:
        calls = [actor.handle.__ray_call__ for actor in find("SkyRL", dispatch, "_actor_groups")["policy"].actor_infos]
        ray.get([call.remote(partial(_install_in_worker, settings)) for call in calls])
        with never_failing():
            log_step_records(dispatch.cfg.generator.inference_engine.external_proxy_url, settings.get("options", {}).get("cluster"))
        result = original(dispatch, *args, **kwargs)
        ray.get([call.remote(lambda worker: worker.godwit_sender.check()) for call in calls])
        return result

    dispatcher = find("SkyRL", f"{_BACKEND}.workers.worker_dispatch", "WorkerDispatch")
    Replacement("SkyRL", dispatcher, "init_weight_sync_state", connect).check_before("save_weights_for_sampler")


def _train(experiment: Any, config: Any, cluster: str | None) -> None:
    install(options={"cluster": cluster})  # Ray's workers do not inherit the driver's environment.
    experiment(config).run()


def main() -> None:
    pool = [f"generator.inference_engine.external_proxy_url={url}"] if (url := default_url({})) else []
    config = main_base.SkyRLTrainConfig.from_cli_overrides(
        pool + [word for word in sys.argv[1:] if not word.startswith("trainer.override_entrypoint=")])
    main_base.validate_cfg(config)
    main_base.initialize_ray(config)
    ray.get(ray.remote(num_cpus=1)(_train).remote(main_base.BasePPOExp, config, os.environ.get("GODWIT_CLUSTER")))
