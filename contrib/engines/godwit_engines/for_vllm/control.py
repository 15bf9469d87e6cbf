"""vLLM as the Follower drives it: pause mode `keep`, the prefix cache begun anew, the version's label set.

Running requests keep their keys and values, and so span versions, as in-flight updates do elsewhere; `recompute` has them computed
anew by the new weights, for which every request waits. So it is too where the scheduling process lacks prefixes.py.

With the package installed, vLLM follows by itself (for_vllm/core.py), and what is here only reports its progress. Otherwise, and where
vLLM's core runs in the caller's process, it makes vLLM follow. `Inside` is for whoever holds an LLM or LLMEngine object. `Server`
speaks to `vllm serve` (VLLM_SERVER_DEV_MODE=1), and is what the command runs, which may be started and restarted at any time:

    python3 -m godwit_engines.vllm_control http://127.0.0.1:8000
"""

from __future__ import annotations

import http.client
import sys
import time
import urllib.error
from collections.abc import Callable
from typing import Any

from . import hooks, settings
from ..serve.routes import Routes
from ..base.turns import Follower

__all__ = ["Inside", "Server"]


def _attached(call: Callable[[], list[dict[str, Any]]], timeout: float) -> list[dict[str, Any]]:
    """Workers that follow by themselves answer at once, so they are asked until they serve."""
    end = time.monotonic() + timeout
    while (ranks := call())[0]["driven"] and ranks[0]["state"] != "serving":
        if time.monotonic() > end:
            raise TimeoutError(ranks[0]["text"] or "no daemon has verified the weights in time")
        time.sleep(0.1)
    return ranks


class Inside:
    """An engine object of this process: vllm.LLM, or its llm_engine. Poll between two calls of step()."""

    def __init__(self, llm: Any, recompute: bool = False) -> None:
        engine = hooks.LLM_ENGINE.find(llm, llm)
        self._engine, self._core, self.recompute = engine, engine.engine_core, recompute

    def _utility(self, method: str, *args: Any) -> Any:
        inside = hooks.OWN_CORE.find(self._core)  # Otherwise the core has a process of its own.
        return self._core.call_utility(method, *args) if inside is None else getattr(inside, method)(*args)

    def attach(self, timeout: float = 60) -> list[dict[str, Any]]:
        return _attached(lambda: list(self._engine.collective_rpc("godwit_attach", args=(timeout, self.recompute))), timeout)

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        return list(self._engine.collective_rpc("godwit_turn", args=(stopped, wait)))

    def pause(self) -> None:
        self._utility("pause_scheduler", "keep", False)

    def version(self, version: int) -> None:
        # In this order: the second way is open to all.
        if not any(self._utility("reset_prefix_cache", running, True) for running in (self.recompute, True)):
            raise RuntimeError("vLLM did not clear its prefix cache")
        if self._engine.model_config.is_multimodal_model:
            self._utility("reset_encoder_cache")
        if hooks.SET_VERSION:
            self._utility(hooks.SET_VERSION.attribute, str(version))

    def resume(self) -> None:
        self._utility("resume_scheduler")


class Server(Routes):
    """`vllm serve` behind its HTTP routes."""

    def __init__(self, url: str, recompute: bool = False) -> None:
        super().__init__(url)
        self.recompute = recompute

    def _all(self, method: str, *args: str) -> list[dict[str, Any]]:
        return list(self.post("/collective_rpc", method=method, args=list(args))["results"])

    def attach(self, timeout: float = 60) -> list[dict[str, Any]]:
        return _attached(lambda: self._all("godwit_attach", str(timeout), str(self.recompute).lower()), timeout)

    def turn(self, stopped: bool, wait: float) -> list[dict[str, Any]]:
        return self._all("godwit_turn", str(stopped).lower(), str(wait))

    def pause(self) -> None:
        self.post("/pause?mode=keep&clear_cache=false")

    def version(self, version: int) -> None:
        if not any(self.post(f"/reset_prefix_cache?reset_running_requests={running}&reset_external=true").get("success")
                   for running in (str(self.recompute).lower(), "true")):
            raise RuntimeError("vLLM did not clear its prefix cache")
        self.post("/reset_encoder_cache")
        try:
            self.post("/update_weight_version", new_version=str(version))
        except urllib.error.HTTPError as error:
            if error.code != 404:  # older releases have no label
                raise

    def resume(self) -> None:
        self.post("/resume")

    def started_with(self) -> str:
        labelled = str(self.get("/weight_info").get("weight_version")).isdigit()
        return "" if labelled else str(self.get("/v1/models")["data"][0]["root"])

    def check_kv_store(self) -> None:
        settings.check_kv_store(self.get("/server_info?config_format=json").get("vllm_config", {}))

    def probe(self) -> Any:
        """The prompt is shorter than a block of the prefix cache, so it is computed each time."""
        prompt, sampling = list(range(3, 15)), {"temperature": 0, "max_tokens": 1, "logprobs": 4}
        try:
            return self.post("/v1/completions", prompt=prompt, **sampling)["choices"][0]["logprobs"]
        except urllib.error.HTTPError:  # a server without a tokenizer
            return self.post("/inference/v1/generate", token_ids=prompt, sampling_params=sampling)["choices"][0]["logprobs"]

    def reload(self, folder: str) -> None:
        """For disk.py, and while paused."""
        self.post("/collective_rpc", method="reload_weights", kwargs={"weights_path": folder})


def _follow(server: Server) -> None:
    ranks = server.attach()
    for rank, said in enumerate(ranks):
        print(f"rank {rank}: version {said['version']}, {said['tensors']} tensors in {said['windows']} windows")
        for name, why in said["opaque"].items():
            print(f"    {name}: {why}")
    follower = Follower(server)
    if ranks[0]["driven"]:
        print("vLLM follows versions by itself, so this command only reports its progress.", flush=True)
    else:
        follower.stop()  # this also ends a pause that an earlier run of the command left behind
    follower.run()


def main(argv: list[str]) -> int:
    if len(argv) != 2:
        print(__doc__, file=sys.stderr)
        return 2
    said = ""
    while True:
        try:
            _follow(Server(argv[1]))
        except (OSError, http.client.HTTPException) as error:
            if isinstance(error, urllib.error.HTTPError) and error.code == 404:
                print(f"{argv[1]} has no /collective_rpc route. Start vLLM with VLLM_SERVER_DEV_MODE=1, or install the package "
                      "godwit in its environment, which makes this command unnecessary.", file=sys.stderr)
                return 1
            if said != (said := f"Waiting for vLLM at {argv[1]}, started with --load-format godwit: {error}"):
                print(said, file=sys.stderr, flush=True)
            time.sleep(1)
