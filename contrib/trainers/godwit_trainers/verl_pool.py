"""verl: the rollout backend "godwit", which sends requests to the pool instead of starting engines.

godwit_trainers.verl registers it, and contrib/docs/trainers.md gives the settings. The islands must run vLLM.
"""

from __future__ import annotations

import asyncio
import base64
import functools
import io
import logging
from typing import Any

import aiohttp
import numpy as np
import ray
import verl
from verl.utils import normalize_token_ids
from verl.utils.config import omega_conf_to_dataclass
from verl.workers.config import HFModelConfig
from verl.workers.rollout.replica import RolloutMode, RolloutReplica, TokenOutput

from .pool import Pool, default_url
from ._replacing import Replacement, find
from .start_files import check_start_files, refuse

_MAX_REQUESTS = 16384
"""The default of pool.requests."""
_STOP_REASONS = {"abort": "aborted", "length": "completed" if verl.__version__.startswith("0.9.") else "length"}
"""What verl's own server makes of vLLM's finish reasons."""


def _image_part(image: Any) -> dict[str, str]:
    """PNG keeps every pixel, so the engine sees the image that the actor sees."""
    image.save(file := io.BytesIO(), "PNG", compress_level=1)
    return {"type": "image_url", "url": f"data:image/png;base64,{base64.b64encode(file.getvalue()).decode()}"}


def _pool_url(config: Any) -> str:
    options = config.checkpoint_engine.engine_kwargs.get("godwit", {})
    if config.checkpoint_engine.backend != "godwit" or not (url := options.get("pool") or default_url(options)):
        raise ValueError("rollout.name=godwit needs checkpoint_engine.backend=godwit, and either engine_kwargs.godwit.pool or a "
                         "GODWIT_CLUSTER with a pool in the environment of Ray's workers")
    return url


@functools.cache
def _report_waits(url: str, token_file: str | None, cluster: str | None) -> None:
    """The driver logs each step's timers, of which "gen" is its wait for a batch of rollouts."""
    def log(original: Any, tracking: Any, data: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        if "timing_s/step" in data and "timing_s/gen" in data:
            pool.report_step(data["timing_s/step"], data["timing_s/gen"])
        return original(tracking, data, *args, **kwargs)

    try:
        pool = Pool(url, token_file, cluster=cluster)
        Replacement("verl", find("verl", "verl.utils.tracking", "Tracking"), "log", log)
    except Exception as error:  # The driver's node need not have the token.
        logging.getLogger("godwit").warning("godwit: cannot report the trainer's waits to the pool: %s", error)


@functools.cache
def _validate_served_steps(url: str, token_file: str | None, cluster: str | None) -> None:
    """With wait=False, the pool may still serve the previous step when the driver validates. The last validation is a job's result."""
    def begin(original: Any, trainer: Any, *args: Any, **kwargs: Any) -> Any:
        pool.update(trainer.global_steps)
        return original(trainer, *args, **kwargs)

    try:
        pool = Pool(url, token_file, cluster=cluster)
        Replacement("verl", find("verl", "verl.trainer.ppo.v1.trainer_separate_async", "PPOTrainerSeparateAsync"),
                    "on_validate_begin", begin)
    except Exception as error:  # The driver's node need not have the token.
        logging.getLogger("godwit").warning("godwit: validation may see the previous step, because: %s", error)


class PoolServer:
    """The Ray actor that verl takes for an engine and for the worker beside it."""

    def __init__(self, config: Any, model_config: Any = None) -> None:
        options = config.checkpoint_engine.engine_kwargs.get("godwit", {})
        self._config, self._model_config = config, model_config
        self._pool = Pool(_pool_url(config), options.get("token_file"), cluster=options.get("cluster"))

    @functools.cached_property
    def _processor(self) -> Any:
        return omega_conf_to_dataclass(self._model_config, HFModelConfig).processor

    async def _post(self, path: str, body: dict[str, Any], request_id: str) -> Any:
        async with aiohttp.request("POST", self._pool.url + path, json=body, headers=self._pool.headers,
                                   timeout=aiohttp.ClientTimeout()) as response:
            if response.status != 200:
                raise RuntimeError(f"the pool answered request {request_id} with {response.status}: {await response.text()}")
            return await response.json()

    async def generate(self, prompt_ids: list[int], sampling_params: dict[str, Any], request_id: str,
                       image_data: list[Any] | None = None, mm_processor_kwargs: dict[str, Any] | None = None,
                       session_id: str | None = None, **more: Any) -> TokenOutput:
        """The session's name is not needed, because the pool recognises the next turn by its prompt."""
        if unsupported := [name for name, value in more.items() if value is not None]:
            raise NotImplementedError(f"the rollout backend godwit takes only token ids and images, but got {', '.join(unsupported)}")
        prompt, config = normalize_token_ids(prompt_ids), self._config
        room = min(config.response_length, config.prompt_length + config.response_length - len(prompt))
        sampling = {"ignore_eos": config.ignore_eos, **sampling_params}
        sampling.setdefault("max_tokens", sampling.pop("max_new_tokens", max(1, room)))
        sampling["logprobs"] = 0 if sampling.get("logprobs") else None
        if image_data:  # vLLM expands each image's placeholder itself.
            collapse = find("verl", "verl.workers.rollout.utils", "dedup_image_tokens qwen2_5_vl_dedup_image_tokens")
            reply = await self._post("/inference/v1/generate", {
                "token_ids": collapse(prompt, self._processor), "sampling_params": sampling,
                "content_parts": await asyncio.to_thread(lambda: [*map(_image_part, image_data)]),
                "mm_processor_kwargs": mm_processor_kwargs}, request_id)
        else:
            reply = await self._post("/v1/completions", sampling | {"prompt": prompt, "return_token_ids": True}, request_id)
        choice, first, last = reply["choices"][0], reply["weight_version_start"], reply["weight_version_end"]
        tokens, scores, experts = choice["token_ids"], choice.get("logprobs") or {}, None
        if tokens and image_data and reply["usage"]["prompt_tokens"] != len(prompt):
            raise RuntimeError(f"the island made {reply['usage']['prompt_tokens']} tokens of request {request_id}, and verl made "
                               f"{len(prompt)}; give both the same settings for the image processor")
        if tokens and config.enable_rollout_routing_replay:
            if not choice.get("routed_experts"):
                raise RuntimeError("routing replay needs islands that run `godwit serve vllm --enable-return-routed-experts`")
            experts = np.load(io.BytesIO(base64.b64decode(choice["routed_experts"])))
        log_probs = scores.get("token_logprobs") or [row["logprob"] for row in scores.get("content") or ()]
        return TokenOutput(token_ids=tokens, log_probs=None if sampling["logprobs"] is None else log_probs, routed_experts=experts,
                           stop_reason=_STOP_REASONS.get(choice["finish_reason"], "completed"),
                           extra_fields={"global_steps": first, "min_global_steps": first, "max_global_steps": last})

    async def execute_checkpoint_engine(self, method: str) -> dict[str, bool]:
        """verl prepares every rollout worker for a transfer, but the weights do not pass through this one."""
        return {"external_rollouts": True, "wants_fp8": self._config.quantization == "fp8"}

    async def fetch_rollout_layout(self) -> None:
        """The hook does not need to know how the engines divide the weights."""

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
        except Exception as error:  # verl loads the files with transformers, whose errors have many types.
            refuse(f"cannot check the actor's configuration and tokenizer ({error}); put the model's files on this node too")
        else:
            check_start_files(checkpoint, model.hf_config, model.get_processor(), sends_token_ids=True)

    async def launch_servers(self) -> None:
        if self.rollout_mode != RolloutMode.STANDALONE:
            raise ValueError("rollout.name=godwit needs trainer.v1.trainer_mode=separate_async and "
                             "actor_rollout_ref.hybrid_engine=False")
        self._server_address = _pool_url(self.config).partition("://")[2]
        options = self.config.checkpoint_engine.engine_kwargs.get("godwit", {})
        self._check_model(options.get("checkpoint"))
        _report_waits(_pool_url(self.config), options.get("token_file"), options.get("cluster"))
        if not options.get("wait", True):
            _validate_served_steps(_pool_url(self.config), options.get("token_file"), options.get("cluster"))
        self._server_handle = ray.remote(PoolServer).options(max_concurrency=_MAX_REQUESTS).remote(self.config, self.model_config)
        self.workers = [self._server_handle]
