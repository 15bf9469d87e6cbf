"""Runs the rivals' receivers inside vLLM, with tensor parallel size 1.

    VLLM_SERVER_DEV_MODE=1 vllm serve MODEL --worker-extension-cls rivals.worker.Rivals

POST /collective_rpc with {"method": NAME, "args": [STRING, ...]} calls a method between two engine steps. vLLM passes on only
dictionaries and lists unchanged, so the results are those. A METHOD is `prime-rl` or `miles`.
"""

from __future__ import annotations

import importlib
import json
import threading
import time
import traceback
from pathlib import Path
from typing import Any

import numpy as np
import torch
from shares import Share, deal, digest_at

from .common import wait_for
from .placement import fill, places_in_copy, places_in_engine


def module_name(method: str) -> str:
    name = method.lower().replace("-", "_")
    if name not in ("prime_rl", "miles"):
        raise ValueError(f"unknown method {method}; the methods are prime-rl and miles")
    return name


def prepare_and_report(receiver: Any, paths: list[str], ready: Path) -> None:
    try:
        receiver.prepare([np.memmap(path, np.uint8, "r") for path in paths])
        error = ""
    except Exception:
        error = traceback.format_exc()
    temporary = Path(f"{ready}.tmp")
    temporary.write_text(error)
    temporary.replace(ready)


class Rivals:
    """vLLM makes this a base class of its worker, so every attribute has a prefix, and no constructor runs."""

    _rivals_method = ""
    _rivals_receiver: Any = None
    _rivals_thread: threading.Thread | None = None

    def rivals_attach(self, checkpoint_dir: str, shapes_json_path: str, form: str, ranks: str) -> dict[str, float]:
        """Places and loads the checkpoint's tensors. Returns their bytes in the engine's parameters and in the separate copy."""
        began = time.perf_counter()
        self._rivals_drop_receiver()
        model = self.get_model()  # type: ignore[attr-defined]
        device = next(model.parameters()).device
        shapes = json.loads(Path(shapes_json_path).read_text())
        self._rivals_shares = [Share(part, form, device) for part in deal(shapes, int(ranks))]
        stored = [tensor for share in self._rivals_shares for tensor in share.stored]
        in_engine = places_in_engine(stored, model.named_parameters())
        in_copy = places_in_copy([tensor for tensor in stored if tensor.name not in in_engine], device)
        self._rivals_places = places = in_engine | in_copy
        self._rivals_addresses = [[places[tensor.name].data_ptr() for tensor in share.stored] for share in self._rivals_shares]
        fill(places, Path(checkpoint_dir), device)
        return {"engine_bytes": sum(map(len, in_engine.values())), "copy_bytes": sum(map(len, in_copy.values())),
                "seconds": time.perf_counter() - began}

    def rivals_use(self, method: str) -> dict[str, float]:
        """Replaces the receiver with one that starts from the present weights, and compiles its kernels."""
        began = time.perf_counter()
        self._rivals_drop_receiver()
        module = importlib.import_module(f"{__package__}.{module_name(method)}")
        self._rivals_receiver = module.Receiver(self._rivals_shares, self._rivals_addresses)
        self._rivals_method = module_name(method)
        return {"seconds": time.perf_counter() - began}

    def rivals_prepare(self, method: str, patch_paths_json: str) -> None:
        """Prepares in the background. `FIRST_PATH.ready` then appears, and is empty unless it holds an error."""
        receiver, paths = self._rivals_idle_receiver(method), json.loads(patch_paths_json)
        ready = Path(f"{paths[0]}.ready")
        ready.unlink(missing_ok=True)
        self._rivals_thread = threading.Thread(target=prepare_and_report, args=(receiver, paths, ready), daemon=True)
        self._rivals_thread.start()

    def rivals_commit(self, method: str) -> dict[str, float]:
        """Runs the pause. Its time does not include the wait for an engine step that is still on the device."""
        receiver = self._rivals_idle_receiver(method)
        wait_for(self._rivals_shares[0].device)
        began = time.perf_counter()
        receiver.commit()
        return {"seconds": time.perf_counter() - began, "device_bytes": receiver.device_bytes}

    def rivals_digests(self) -> list[int]:
        """Returns, for each rank, what `shares.digest` gives for the flat bytes whose tensors are now at their places."""
        return [digest_at([(tensor.offset, address, tensor.nbytes) for tensor, address in zip(share.stored, addresses, strict=True)],
                          share.device)
                for share, addresses in zip(self._rivals_shares, self._rivals_addresses, strict=True)]

    def _rivals_join(self) -> None:
        if self._rivals_thread:
            self._rivals_thread.join()

    def _rivals_idle_receiver(self, method: str) -> Any:
        if module_name(method) != self._rivals_method:
            raise RuntimeError(f"the method {method} is not in use; call rivals_use first")
        self._rivals_join()
        return self._rivals_receiver

    def _rivals_drop_receiver(self) -> None:
        self._rivals_join()
        self._rivals_method, self._rivals_receiver = "", None
        torch.cuda.empty_cache()  # Memory that the receiver's stream has cached is of no use to another stream.
        if torch.cuda.is_initialized():
            torch._C._host_emptyCache()  # The next method would otherwise be charged with this one's pinned memory.
