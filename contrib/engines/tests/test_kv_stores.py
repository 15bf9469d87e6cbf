#!/usr/bin/python3
"""An engine is refused if its external KV cache could mix versions. It needs no torch."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from godwit_engines.serve.kv_stores import check_sglang, check_vllm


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


if __name__ == "__main__":
    for story in vllm, sglang:
        story()
        print(f"  ok: {story.__name__}")
