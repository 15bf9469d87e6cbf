#!/usr/bin/python3
"""An engine is refused if its external KV cache could mix versions. It needs no torch."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from godwit_engines.for_sglang import settings as sglang_settings
from godwit_engines.for_vllm import settings as vllm_settings

NO_STORES = dict.fromkeys(("enable_flexkv", "radix_cache_backend", "hicache_storage_backend", "enable_lmcache",
                           "enable_unified_cache_external_linker"))


def check_vllm(transfer, *trust):
    vllm_settings.check_kv_store({"kv_transfer_config": transfer}, *trust)


def check_sglang(args, *more):
    sglang_settings.check_kv_store(NO_STORES | args, "1.0.1", *more)


def refusal(check, *arguments):
    try:
        check(*arguments)
    except ValueError as error:
        return str(error)
    return ""


def connector(name, *children):
    return {"kv_connector": name, "kv_connector_extra_config": {"connectors": list(children)}}


def vllm():
    nixl, offloading = connector("NixlConnector"), connector("OffloadingConnector")
    for config in None, connector(None), nixl, offloading, connector("MultiConnector", nixl, offloading):
        assert not refusal(check_vllm, config), config
    for name in "LMCacheConnectorV1", "FlexKVConnectorV1", "HF3FSKVConnector", "ExampleConnector", "OwnConnector":
        for config in connector(name), connector("MultiConnector", nixl, connector("MultiConnector", connector(name))):
            assert name in (text := refusal(check_vllm, config)) and "trust" not in text, text
            assert f'"trust": ["{name}"]' in refusal(check_vllm, config, "another".__eq__)
            assert not refusal(check_vllm, config, name.__eq__)


def sglang():
    assert not refusal(check_sglang, {"enable_hierarchical_cache": True, "enable_flexkv": False, "radix_cache_backend": None}, False)
    for args in {"hicache_storage_backend": "file"}, {"enable_lmcache": True}:
        assert refusal(check_sglang, args, False) and not refusal(check_sglang, args, True), args
    assert "--enable-flexkv" in refusal(check_sglang, {"enable_flexkv": True}, True)
    assert "--radix-cache-backend" in refusal(check_sglang, {"radix_cache_backend": "own"}, True)
    assert not refusal(check_sglang, {"radix_cache_backend": "own"}, True, "radix_cache_backend".__eq__)


def renamed_settings():
    """godwit_engines.disk has only what the server reports, and must not take a setting that it lacks for "off"."""
    assert "kv_transfer_config" in refusal(vllm_settings.check_kv_store, {"transfer": connector("ExampleConnector")})
    assert "kv_connector" in refusal(check_vllm, {"connector": "ExampleConnector"})
    for name in NO_STORES:
        args = {other: None for other in NO_STORES if other != name}
        for version in "1.0.1", "2.0.0", "0.0.0.dev1", "None":
            assert name in refusal(sglang_settings.check_kv_store, args, version, False), (name, version)
    before_flexkv = dict.fromkeys(("radix_cache_backend", "hicache_storage_backend", "enable_lmcache"))
    assert not refusal(sglang_settings.check_kv_store, before_flexkv, "0.5.15.post1", False)


if __name__ == "__main__":
    for story in vllm, sglang, renamed_settings:
        story()
        print(f"  ok: {story.__name__}")
