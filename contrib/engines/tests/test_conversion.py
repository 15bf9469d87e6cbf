#!/usr/bin/env python3
"""test_conversion.py vllm|sglang: the plugin tells the daemon what the engine's real settings turn the weights into."""

from __future__ import annotations

import importlib
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from unittest import mock

import zoo_formats
from served import end_on_signals, restart_with_torch_of
from test_gpu_paths import forked, run_platform

CASES = [("bf16", {}, ""), ("bf16", {"dtype": "float32"}, ""), ("fp8", {"quantization": "fp8"}, ""), ("nvfp4", {}, ""),
         ("bf16", {"quantization": "fp8"}, "fp8"), ("bf16", {"dtype": "float16"}, "fp16")]
"""The checkpoint's format, the engine's options, and the conversion. An option may merely repeat what the checkpoint says."""
OWN_CASES = {"vllm": [("fp8", {"quantization_config": {"linear": "fp8_per_tensor"}}, "online")],
             "sglang": [("fp8", {"quantization": "nvfp4_online"}, "nvfp4")]}


class Declared(BaseException):
    """Ends the start, whatever the engine catches."""


def declared(scratch, name, checkpoint, options):
    import godwit

    load = importlib.import_module(f"mock_gpu.for_{name}").load
    with mock.patch.object(godwit, "Engine", side_effect=Declared) as engine, suppress(Declared):
        load(checkpoint, {"socket": str(scratch / "none")}, scratch, **options)
    return repr(engine.call_args.kwargs["converts_to"])


def main(name, work):
    run_platform(name, "sm100", [], work)
    for number, (form, options, wanted) in enumerate(CASES + OWN_CASES[name]):
        log, checkpoint = work / f"{number}.log", zoo_formats.versions("qwen3-moe", form, work)[0]
        try:
            assert (said := forked(log, declared, name, checkpoint, options)) == repr(wanted), (form, options, said)
        except AssertionError:
            print(*log.read_text().splitlines()[-30:], sep="\n")
            raise
        print(f"  ok: {name}, {form} with {options}: {said}", flush=True)


if __name__ == "__main__":
    restart_with_torch_of(sys.argv[1])
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="gw-conversion-") as temporary:
        main(sys.argv[1], Path(temporary))
