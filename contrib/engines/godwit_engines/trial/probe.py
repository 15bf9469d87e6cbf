"""What `godwit try` adds to an engine's workers: a socket that reports their tensors, and for a fresh start the changed weights.

The plugins call this if GODWIT_TRY is set, to a JSON object with the settings. It has its own walk over the tensors, which goes
further than the plugin's, so that the test does not share the plugin's blind spots.
"""

from __future__ import annotations

import functools
import json
import os
import re
import socket
import sys
import threading
import time
import traceback
import types
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
import xxhash

from .changes import Changed

_SETTINGS = json.loads(os.environ["GODWIT_TRY"])
_MODEL_DEPTH, _GLOBAL_DEPTH, _CHUNK_BYTES = 8, 4, 64 << 20
_NOT_ENTERED = (str, bytes, int, float, type(None), types.ModuleType)
_NO_WEIGHTS = re.compile(r"^godwit|^logging|\.distributed\b")
"""Objects of these packages are not entered. A communicator may map other GPUs' memory, which is not safe to read."""
_altered: set[str] = set()
_loaded: dict[str, str] = {}


def _prefix(number: int) -> str:
    return f"draft{number}" if number else ""


def _members(value: Any, enter_objects: bool) -> list[tuple[Any, Any]]:
    """No property or __getattr__ runs here. A key that may be an address is replaced by its position."""
    kind = type(value)
    if issubclass(kind, dict):
        return [(key if isinstance(key, str) else n, item) for n, (key, item) in enumerate(list(dict.items(value)))]
    if issubclass(kind, (list, tuple)):
        return list(enumerate(value))
    if issubclass(kind, type):
        return [] if enter_objects else list(vars(value).items())
    if not enter_objects or _NO_WEIGHTS.search(str(kind.__module__)):
        return []
    if kind is types.FunctionType:
        return list(zip(value.__code__.co_freevars, value.__closure__ or (), strict=True))
    members = []
    for name in {types.CellType: ["cell_contents"], types.MethodType: ["__self__"], functools.partial: ["args", "keywords"]}.get(
            kind, [name for name, slot in vars(kind).items() if type(slot) is types.MemberDescriptorType]):
        with suppress(AttributeError, ValueError):
            members.append((name, object.__getattribute__(value, name)))
    with suppress(AttributeError):
        members += object.__getattribute__(value, "__dict__").items()
    return members


def _find_tensors(models: list[torch.nn.Module]) -> Iterator[tuple[str, torch.Tensor]]:
    """Those that hang on the models, and then those in the variables and classes of Python modules, each by its shortest path."""
    layers = [(name, layer) for n, model in enumerate(models) for name, layer in model.named_modules(prefix=_prefix(n))]
    modules = [(f"the global {name}", vars(module)) for name, module in sorted(sys.modules.copy().items())
               if type(module) is types.ModuleType and not name.startswith(("godwit", "torch."))]
    seen = {id(root): root for _, root in layers + modules}
    for roots, depth in (layers, _MODEL_DEPTH), (modules, _GLOBAL_DEPTH):
        queue = deque((path, root, depth) for path, root in roots)
        while queue:
            path, value, left = queue.popleft()
            for key, item in _members(value, roots is layers):
                if issubclass(type(item), _NOT_ENTERED) or key == "kv_cache":
                    continue
                name = path if key in ("_parameters", "_buffers") else f"{path}.{key}".lstrip(".")
                if issubclass(type(item), torch.Tensor):
                    yield name, item
                elif left > 1 and id(item) not in seen:
                    seen[id(item)] = item
                    queue.append((name, item, left - 1))


def _chunks(tensor: torch.Tensor) -> Iterator[Any]:
    """The values in C order, in pieces that need little memory on the GPU and on the host."""
    if tensor.nbytes <= _CHUNK_BYTES:
        yield torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu").copy_(tensor).reshape(-1).view(torch.uint8).numpy()
    else:
        for part in tensor.chunk(2) if len(tensor) > 1 else tensor:
            yield from _chunks(part)


def _digests(models: list[torch.nn.Module]) -> dict[str, str]:
    """A digest is "zeros" for a tensor of zeros, and "unreadable" for one whose values torch cannot copy."""
    known: dict[object, str] = {}
    digests = {}
    for name, tensor in _find_tensors(models):
        if tensor.dtype in (torch.int64, torch.uint64) and not isinstance(tensor, torch.nn.Parameter):
            continue  # It holds indices, addresses or handles.
        try:
            tensor = tensor.detach().to_dense()
            storage = tensor.untyped_storage()
            if storage.device.type == "meta" or not storage.nbytes() or not tensor.numel():
                continue
            if (view := (storage.device, tensor.data_ptr(), tensor.dtype, tensor.shape, tensor.stride())) not in known:
                digest, is_zero = xxhash.xxh3_64(), True
                for chunk in _chunks(tensor):
                    digest.update(chunk)
                    is_zero = is_zero and not chunk.any()
                known[view] = "zeros" if is_zero else digest.hexdigest()
            digests[name] = known[view]
        except Exception:  # A subclass of Tensor may raise anything.
            digests[name] = "unreadable"
    return digests


def _note_loaded(models: list[torch.nn.Module]) -> None:
    if _SETTINGS["digest_after_load"]:
        _loaded.update(_digests(models))


@functools.cache
def _time_updates() -> None:
    """Appends a line to a file for each stop of the engine, and for each turn that a worker takes between two steps."""
    from ..follow.session import Session
    from ..base.turns import Follower

    def timed(original: Callable[..., Any], owner: Any, *args: Any) -> Any:
        began, result = time.monotonic(), original(owner, *args)
        if isinstance(owner, Follower) or not args[0]:
            with open(f"{_SETTINGS['sockets']}.times", "a") as file:
                file.write(json.dumps([os.getpid(), getattr(result, "version", None), 1e3 * (time.monotonic() - began)]) + "\n")
        return result

    for owner, name in (Session, "turn"), (Follower, "stop"):
        setattr(owner, name, functools.partialmethod(functools.partial(timed, getattr(owner, name))))


def _listen(rank: int, replica: int, state: Any, get_models: Callable[[], list[torch.nn.Module]]) -> None:
    """Answers each line with a JSON object. `state` is the adapter's, and the command asks only while the engine is idle."""
    _note_loaded(get_models())
    gpu = torch.cuda.current_device() if torch.cuda.is_initialized() else None

    def describe(question: bytes) -> dict[str, Any]:
        if question == b"tensors\n":
            return {"digests": _digests(get_models()), "after_load": _loaded, "parameters": [
                name for n, model in enumerate(get_models())
                for name, _ in model.named_parameters(prefix=_prefix(n), remove_duplicate=False)]}
        followed = state.rank.models if state.rank else []
        answer = {"replica": replica, "altered": len(_altered), "by_reload": [name for m in followed for name in m.by_disk()],
                  "host_copy_bytes": sum(m.copies.size for m in followed if m.copies)}
        if gpu is not None:
            answer["gpu"] = {"name": torch.cuda.get_device_name(gpu), "cuda": torch.version.cuda,
                             "free_bytes": torch.cuda.mem_get_info(gpu)[0],
                             "peak_bytes": torch.cuda.max_memory_allocated(gpu) - torch.cuda.memory_allocated(gpu)}
            torch.cuda.reset_peak_memory_stats(gpu)
        return answer

    def serve() -> None:
        while True:
            with listener.accept()[0] as connection, connection.makefile("rb") as lines:
                interval = sys.getswitchinterval()
                sys.setswitchinterval(1e-5)  # An idle scheduler spins, and would hold the GIL for 5 ms after each call of torch.
                try:
                    answer = {"rank": f"replica {replica}, rank {rank}" if replica else f"rank {rank}"} | describe(lines.readline())
                except Exception:
                    answer = {"error": traceback.format_exc()}
                sys.setswitchinterval(interval)
                connection.sendall(json.dumps(answer).encode())

    listener = socket.socket(socket.AF_UNIX)
    listener.bind(f"{_SETTINGS['sockets']}/{os.getpid()}")
    listener.listen()
    threading.Thread(target=serve, name="godwit-try", daemon=True).start()


def _read_changed(original: Callable[..., Any], loader: Any, source: Any, *args: Any, **named: Any) -> Iterator[Any]:
    """Wraps `_get_weights_iterator` of the stock loader, which has the same form in both engines."""
    weights, model = original(loader, source, *args, **named), Path(_SETTINGS["model"])
    if not _SETTINGS["changes"] or Path(source.model_or_path, getattr(source, "subfolder", None) or "").resolve() != model:
        yield from weights
        return
    changed = Changed(model, json.loads(Path(_SETTINGS["changes"]).read_bytes()))
    draft = getattr(loader.load_config, "draft_model_idx", None) or 0  # SGLang gives each of several MTP layers the number 0.
    for name, tensor in weights:
        stored = name.removeprefix(source.prefix).replace("model.mtp.layers.0.", f"model.mtp.layers.{draft}.")
        if stored in changed.changes:
            _altered.add(stored)
            tensor = torch.frombuffer(changed.bytes_of(stored), dtype=tensor.dtype).view(tensor.shape).to(tensor.device)
        yield name, tensor


@functools.cache
def watch_vllm() -> None:
    from vllm.model_executor.model_loader.default_loader import DefaultModelLoader
    from vllm.platforms import current_platform
    from vllm.v1.worker.gpu_worker import Worker

    from ..for_vllm import adapter as vllm_adapter

    _time_updates()
    load_model, read = Worker.load_model, DefaultModelLoader._get_weights_iterator

    @functools.wraps(load_model)
    def load_and_listen(worker: Any, *args: Any, **named: Any) -> None:
        def get_models() -> list[torch.nn.Module]:
            runner = worker.model_runner
            draft = getattr(getattr(runner, "drafter", None) or getattr(runner, "speculator", None), "model", None)
            return [runner.get_model(), *([draft] if hasattr(draft, "named_modules") else [])]

        if current_platform.is_cpu() and _SETTINGS["plain_gemm"]:
            vllm_adapter._plain_gemm()
        load_model(worker, *args, **named)
        replica = getattr(worker.parallel_config, "data_parallel_index", worker.parallel_config.data_parallel_rank)
        _listen(worker.rank, replica, vllm_adapter.STATE, get_models)

    Worker.load_model = load_and_listen
    DefaultModelLoader._get_weights_iterator = lambda *args, **named: _read_changed(read, *args, **named)


def watch_sglang() -> None:
    from sglang.srt.plugins.hook_registry import HookRegistry, HookType

    from ..for_sglang import RUNNERS

    def load_and_listen(original: Callable[..., Any], runner: Any, *args: Any, **named: Any) -> None:
        from ..for_sglang import adapter as sglang_adapter, internals as sglang_internals

        _time_updates()
        original(runner, *args, **named)
        if runner is RUNNERS[0]:
            _listen(torch.distributed.get_rank(), sglang_internals.replica_rank(), sglang_adapter.STATE,
                    lambda: [each.model for each in RUNNERS])
        else:
            _note_loaded([each.model for each in RUNNERS])

    HookRegistry.register("sglang.srt.model_executor.model_runner.ModelRunner.load_model", load_and_listen, HookType.AROUND)
    HookRegistry.register("sglang.srt.model_loader.loader.DefaultModelLoader._get_weights_iterator", _read_changed, HookType.AROUND)
