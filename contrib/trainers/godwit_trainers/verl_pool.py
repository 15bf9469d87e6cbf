"""verl: the rollout backend "godwit", which sends requests to the pool instead of starting engines.

godwit_trainers.verl registers it, and contrib/docs/trainers.md gives the settings. The islands must run vLLM.
"""

from __future__ import annotations

import logging
from typing import Any

import aiohttp
import ray
from verl.utils import normalize_token_ids
from verl.utils.config import omega_conf_to_dataclass
from verl.workers.config import HFModelConfig
from verl.workers.rollout.replica import RolloutMode, RolloutReplica, TokenOutput

from .pool import Pool
from .start_files import check_start_files

_MAX_REQUESTS = 16384
"""The default of pool.requests."""


class PoolServer:
    """The Ray actor that verl takes for an engine and for the worker beside it."""

    def __init__(self, config: Any) -> None:
        options = config.checkpoint_engine.engine_kwargs["godwit"]
        self._config, self._pool = config, Pool(options["pool"], options.get("token_file"))

    async def generate(self, prompt_ids: list[int], sampling_params: dict[str, Any], request_id: str, **more: Any) -> TokenOutput:
        if unsupported := [name for name, value in more.items() if value is not None]:
            raise NotImplementedError(f"the rollout backend godwit takes only token ids, but got {', '.join(unsupported)}")
        prompt, config = normalize_token_ids(prompt_ids), self._config
        room = min(config.response_length, config.prompt_length + config.response_length - len(prompt))
        body = {"ignore_eos": config.ignore_eos, **sampling_params, "prompt": prompt, "return_token_ids": True}
        body.setdefault("max_tokens", body.pop("max_new_tokens", max(1, room)))
        body["logprobs"] = 0 if body.get("logprobs") else None
        async with aiohttp.request("POST", f"{self._pool.url}/v1/completions", json=body, headers=self._pool.headers,
                                   timeout=aiohttp.ClientTimeout()) as response:
            if response.status != 200:
                raise RuntimeError(f"the pool answered request {request_id} with {response.status}: {await response.text()}")
            reply = await response.json()
        choice, first, last = reply["choices"][0], reply["weight_version_start"], reply["weight_version_end"]
        return TokenOutput(token_ids=choice["token_ids"],
                           log_probs=None if body["logprobs"] is None else choice["logprobs"]["token_logprobs"],
                           stop_reason="aborted" if choice["finish_reason"] == "abort" else "completed",
                           extra_fields={"global_steps": first, "min_global_steps": first, "max_global_steps": last})

    async def execute_checkpoint_engine(self, method: str) -> dict[str, bool]:
        """verl prepares every rollout worker for a transfer, but the weights do not pass through this one."""
        return {"external_rollouts": True}

    async def update_weights(self, global_steps: int | None = None) -> None:
        """The actor's rank 0 publishes the step and waits for the pool. Replies are labelled by the islands' own stamps."""


class PoolReplica(RolloutReplica):
    """It lists no `servers`, so verl's calls to abort, sleep and free caches around an update reach nothing."""

    async def init_standalone(self) -> None:
        self.rollout_mode = RolloutMode.STANDALONE
        await self.launch_servers()

    def _check_model(self, checkpoint: str | None) -> None:
        try:
            model = omega_conf_to_dataclass(self.model_config, HFModelConfig)
        except Exception as error:  # The driver's node need not have the model's files.
            logging.getLogger("godwit").warning("godwit: cannot check the actor's configuration and tokenizer: %s", error)
        else:
            check_start_files(checkpoint, model.hf_config, model.get_processor(), sends_token_ids=True)

    async def launch_servers(self) -> None:
        engine = self.config.checkpoint_engine
        if self.rollout_mode != RolloutMode.STANDALONE:
            raise ValueError("rollout.name=godwit needs trainer.v1.trainer_mode=separate_async and "
                             "actor_rollout_ref.hybrid_engine=False")
        if engine.backend != "godwit" or not engine.engine_kwargs.get("godwit", {}).get("pool"):
            raise ValueError("rollout.name=godwit needs checkpoint_engine.backend=godwit and engine_kwargs.godwit.pool")
        if self.config.enable_rollout_routing_replay:
            raise ValueError("rollout.name=godwit does not return routed experts, so it cannot replay them")
        self._check_model(engine.engine_kwargs["godwit"].get("checkpoint"))
        self._server_address = engine.engine_kwargs["godwit"]["pool"].partition("://")[2]
        self._server_handle = ray.remote(PoolServer).options(max_concurrency=_MAX_REQUESTS).remote(self.config)
        self.workers = [self._server_handle]
