"""What vLLM's settings mean for Godwit. It needs neither vLLM nor torch."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from ..serve.conversion import rounding, stored_method
from ..serve.kv_stores import refuse_unless_trusted
from . import hooks

__all__ = ["check_kv_store", "conversion", "may_sleep", "not_in_place", "uses"]

_SAFE_CONNECTORS = frozenset({
    # These move one request's cache to its decode server, or never load any.
    "NixlConnector", "NixlPullConnector", "NixlPushConnector", "MooncakeConnector", "MooncakePullConnector", "MoRIIOConnector",
    "P2pNcclConnector", "HiSparseConnector", "ExampleHiddenStatesConnector", "DecodeBenchConnector", "PrefillBenchConnector",
    # These use vLLM's own hashes of blocks, which include the salt, or the salt itself.
    "OffloadingConnector", "SimpleCPUOffloadConnector", "MooncakeStoreConnector", "UMBPStoreConnector", "LMCacheMPConnector"})
"""In vLLM 0.36, that leaves out LMCacheConnectorV1, FlexKVConnectorV1, HF3FSKVConnector and ExampleConnector."""


def _connectors(transfer: Any) -> Iterator[str]:
    if (name := transfer and hooks.KV_CONNECTOR.of(transfer)) == "MultiConnector":
        for child in hooks.KV_OPTIONS.of(transfer)["connectors"]:
            yield from _connectors(child)
    elif name:
        yield name


def check_kv_store(config: Any, trust: Callable[[str], bool] | None = None) -> None:
    """Raises ValueError. It takes a VllmConfig, or its fields as a server reports them."""
    try:
        names = list(_connectors(hooks.KV_TRANSFER.of(config)))
    except KeyError as error:
        raise ValueError(f"Godwit cannot check this vLLM's external KV cache, because its settings lack {error}.") from None
    for name in names:
        if name not in _SAFE_CONNECTORS:
            refuse_unless_trusted(f"The KV connector {name}", name,
                                  "Use OffloadingConnector, LMCacheMPConnector or MooncakeStoreConnector", trust)


def may_sleep(config: Any) -> bool:
    return bool(config.model_config.enable_sleep_mode or hooks.CUMEM.of(config.model_config))


def uses(config: Any, platform: Any) -> list[str]:
    """Says which of the table's conditional losses matter."""
    used = {hooks.SLEEP: may_sleep(config), hooks.LORA: config.lora_config, hooks.PREFIXES: hooks.KV_TRANSFER.of(config),
            hooks.DRAFT: config.speculative_config, hooks.CPU_FORWARD: platform.is_cpu()}
    return [loss.only_with for loss, is_used in used.items() if is_used]


def _offloads(offload: Any) -> bool:
    return bool(hooks.OFFLOAD_BACKEND.of(offload) not in ("auto", "none") or hooks.OFFLOAD_SIZE.of(hooks.OFFLOAD_UVA.of(offload))
                or hooks.OFFLOAD_GROUP.of(hooks.OFFLOAD_PREFETCH.of(offload)))


def not_in_place(config: Any, platform: Any) -> str:
    """Names the settings under which weights cannot be patched in place, as far as the table has found them."""
    settings = {f"the platform {platform.device_type}": not platform.is_cpu() and not platform.is_cuda(),
                "expert load balancing": hooks.EPLB.read(config.parallel_config),
                "elastic expert parallelism": hooks.ELASTIC.read(config.parallel_config),
                "weight offloading": hooks.IN_PLACE and _offloads(hooks.OFFLOAD.of(config))}
    return " and ".join(what for what, is_so in settings.items() if is_so)


def conversion(config: Any) -> str:
    """Takes vLLM's ModelConfig. Its quantization_config is not the checkpoint's, but what is to be quantised on top of that."""
    if config.quantization and not stored_method(config.model):
        return str(config.quantization)
    more = hooks.ONLINE.of(config)
    specs = [hooks.ONLINE_LINEAR.find(more), hooks.ONLINE_EXPERTS.find(more), *(hooks.ONLINE_TARGETS.find(more) or {}).values()]
    if any(isinstance(spec, str) or hooks.ONLINE_WEIGHT.find(spec) is not None for spec in specs):
        return "online"
    return rounding(config.model, config.dtype)
