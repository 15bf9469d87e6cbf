"""SGLang behind its HTTP routes, for disk.py: an engine with the plugin drives itself."""

from __future__ import annotations

import os
import urllib.error
from typing import Any

from . import settings
from ..serve.routes import Routes
from ..base.versions import parse

__all__ = ["Server"]


class Server(Routes):
    def __init__(self, url: str, timeout: float | None = None) -> None:
        super().__init__(url, timeout, os.environ.get("SGLANG_ADMIN_API_KEY", ""))

    def post(self, route: str, **body: Any) -> Any:
        try:
            return super().post(route, **body)
        except urllib.error.HTTPError as error:
            if error.code not in (401, 403):
                raise
            raise SystemExit(f"SGLang refuses {route} with the status {error.code}. Start it with --admin-api-key, and put "
                             "that key in this command's environment variable SGLANG_ADMIN_API_KEY.") from error

    def pause(self) -> None:
        self.post("/pause_generation", mode="retract")

    def version(self, version: int) -> None:
        self.post("/flush_cache")
        self.post("/update_weight_version", new_version=str(version), abort_all_requests=False)  # aborts them if not told

    def resume(self) -> None:
        self.post("/continue_generation")

    def started_with(self) -> str:
        info = self.get("/model_info")
        return "" if str(info.get("weight_version")).isdigit() else str(info["model_path"])

    def check_kv_store(self) -> None:
        info = self.get("/server_info")
        version = str(info.get("version"))
        settings.check_kv_store(info, version, (parse(version) or ()) >= (1, 0, 1))

    def probe(self) -> Any:
        self.post("/flush_cache")
        answer = self.post("/generate", input_ids=list(range(3, 15)), return_logprob=True, top_logprobs_num=4,
                           sampling_params={"temperature": 0, "max_new_tokens": 1})
        return answer["meta_info"]["output_top_logprobs"]

    def reload(self, folder: str) -> None:
        """While paused."""
        self.post("/update_weights_from_disk", model_path=folder, abort_all_requests=False)
