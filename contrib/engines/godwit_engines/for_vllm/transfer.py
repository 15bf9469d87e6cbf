"""The engine's side of vLLM's weight transfer backend `godwit`, for a trainer that calls an engine and not the pool.

The weights come from the host's daemon, as they do without these calls. An update names a run and a version, and for_vllm/core.py
holds the call back until the engine has reached them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from vllm.distributed.weight_transfer.base import WeightTransferEngine, WeightTransferInitInfo, WeightTransferUpdateInfo

from ..base.versions import Refused
from . import hooks
from .adapter import DRIVER, STATE


@dataclass
class GodwitInitInfo(WeightTransferInitInfo):
    backend: str


@dataclass
class GodwitUpdateInfo(WeightTransferUpdateInfo):
    run: str
    version: int


class GodwitEngine(WeightTransferEngine[GodwitInitInfo, GodwitUpdateInfo]):
    init_info_cls, update_info_cls = GodwitInitInfo, GodwitUpdateInfo
    supports_draft_weight_update = False  # A draft model in the same checkpoint is updated together with the target.

    def init_transfer_engine(self, init_info: GodwitInitInfo) -> None:
        if DRIVER.settled is None:
            raise Refused("the backend godwit needs --load-format godwit, and vLLM's engine core in a process of its own")
        if hooks.IN_UPDATE.of(DRIVER.worker):  # The last trainer has died during an update.
            DRIVER.worker.finish_weight_update()

    def update_weights(self, update_info: dict[str, Any]) -> None:
        """There is no transfer on the device to wait for."""
        self.receive_weights(self.parse_update_info(update_info))

    def receive_weights(self, update_info: GodwitUpdateInfo) -> None:
        status: dict[str, Any] = STATE.rank.status() if STATE.rank else {"state": "alone"}
        if status["state"] == "alone":
            raise Refused("this engine follows no daemon; see godwit health on its host")
        if status["run"] != update_info.run or status["version"] < update_info.version:
            raise Refused(f"this engine has version {status['version']} of the run {status['run']}, and not version "
                          f"{update_info.version} of {update_info.run}")

    def start_weight_update(self) -> None:
        """Commits pause the engine by themselves."""

    def finish_weight_update(self) -> None:
        """A commit is complete before its version is served."""

    def shutdown(self) -> None:
        """The engine goes on following the daemon."""
