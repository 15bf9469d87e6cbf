"""Refuses a store of KV cache outside the engine that could give one version the keys and values of another. It needs no torch.

Godwit keeps the versions' caches apart by a salt in each request. A store that names its entries by their tokens alone ignores the
salt. Clearing it at a commit is not enough: running requests go on storing older values, and other engines switch at other times.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

__all__ = ["check_sglang", "check_vllm"]

_SAFE_CONNECTORS = frozenset({
    # These move one request's cache to its decode server, or never load any.
    "NixlConnector", "NixlPullConnector", "NixlPushConnector", "MooncakeConnector", "MooncakePullConnector", "MoRIIOConnector",
    "P2pNcclConnector", "HiSparseConnector", "ExampleHiddenStatesConnector", "DecodeBenchConnector", "PrefillBenchConnector",
    # These use vLLM's own hashes of blocks, which include the salt, or the salt itself.
    "OffloadingConnector", "SimpleCPUOffloadConnector", "MooncakeStoreConnector", "UMBPStoreConnector", "LMCacheMPConnector"})
"""In vLLM 0.36, that leaves out LMCacheConnectorV1, FlexKVConnectorV1, HF3FSKVConnector and ExampleConnector."""


def _refuse(store: str, name: str, remedy: str, may_trust: bool) -> None:
    override = f' If it does, add "trust": {json.dumps([name])} to --model-loader-extra-config.' if may_trust else ""
    raise ValueError(f"{store} is not known to respect a request's cache salt, so it could serve the KV cache of an older "
                     f"version. {remedy}.{override}")


def _connectors(config: Mapping[str, Any]) -> Iterator[str]:
    if config.get("kv_connector") == "MultiConnector":
        for child in config["kv_connector_extra_config"]["connectors"]:
            yield from _connectors(child)
    elif config.get("kv_connector"):
        yield config["kv_connector"]


def check_vllm(transfer_config: Mapping[str, Any] | None, trust: Callable[[str], bool] | None = None) -> None:
    """Raises ValueError. It takes the fields of vLLM's KVTransferConfig."""
    for name in _connectors(transfer_config or {}):
        if name not in _SAFE_CONNECTORS and not (trust and trust(name)):
            _refuse(f"The KV connector {name}", name, "Use OffloadingConnector, LMCacheMPConnector or MooncakeStoreConnector",
                    trust is not None)


def check_sglang(args: Mapping[str, Any], has_namespaces: bool, trust: Callable[[str], bool] | None = None) -> None:
    """Raises ValueError. `has_namespaces` says whether this release puts a request's `extra_key` into the keys of its stores."""
    unsafe = ["enable_flexkv", "radix_cache_backend"]
    if not has_namespaces:
        unsafe += ["hicache_storage_backend", "enable_lmcache", "enable_unified_cache_external_linker"]
    for name in unsafe:
        if args.get(name) and not (trust and trust(name)):
            _refuse(f"The store of --{name.replace('_', '-')}", name, "Use --hicache-storage-backend with SGLang 1.0.1 or later",
                    trust is not None)
