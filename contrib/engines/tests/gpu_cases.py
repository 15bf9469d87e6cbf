"""The cases of test_gpu_paths.py, and those of them that cannot be run."""

from __future__ import annotations

from dataclasses import dataclass

from real_shapes import MODELS

FAMILIES = {"qwen3": "Qwen3", "qwen3-moe": "Qwen3-MoE", "glm4-moe": "GLM-4.5", "deepseek-v3": "DeepSeek-V3",
            "qwen3-next": "Qwen3-Next", "gpt-oss": "gpt-oss", "deepseek-v3.2": "DeepSeek-V3.2", "glm5": "GLM-5",
            "kimi-k2.5": "Kimi-K2.5", "qwen3.5": "Qwen3.5"}
FORMATS = {"bf16": "bf16", "fp8": "block fp8", "nvfp4": "nvfp4", "nvfp4-a16": "nvfp4 weights only", "mxfp4": "mxfp4",
           "int4": "int4", "fp8-ue8m0": "block fp8 with ue8m0 scales", "fp8-block32": "fp8 in blocks of 32",
           "fp8-tensor": "fp8 with one scale", "mxfp8": "mxfp8 of ModelOpt", "mxfp8-miles": "mxfp8 of Miles",
           "nvfp4-verl": "nvfp4 of compressed-tensors", "fp8-channel": "fp8-channel"}
PROJECTED = ("bf16", "fp8", "nvfp4", "nvfp4-a16", "mxfp4", "int4")
RELEASED = {"gpt-oss": ("bf16", "mxfp4"), "deepseek-v3.2": ("fp8-ue8m0", "nvfp4"), "glm5": ("bf16", "fp8", "nvfp4"),
            "kimi-k2.5": ("int4", "nvfp4"), "qwen3.5": ("bf16", "fp8", "nvfp4")}
"""These families are tested only in the formats in which they are released, by their makers or by NVIDIA."""
CASES = {f"{family}/{form}": f"{FAMILIES[family]}, {FORMATS[form]}" for family in FAMILIES for form in RELEASED.get(family, PROJECTED)}
"""The title of each case."""
CASES |= {f"{family}/{form}": f"{FAMILIES[family]}, {FORMATS[form]}" for family, form in (
    ("qwen3-moe", "fp8-block32"), ("qwen3", "fp8-tensor"), ("qwen3-moe", "mxfp8"), ("qwen3-moe", "mxfp8-miles"),
    ("qwen3", "nvfp4-verl"), ("qwen3-moe", "fp8-channel"))}
REAL_CASES = {f"{name}/{form}": f"{real.title}, {FORMATS[form]}" for name, real in MODELS.items() for form in real.formats}


@dataclass(frozen=True)
class NotRun:
    """The case is still started, and must fail with this error, so that the list cannot hide a case that runs."""

    error: str
    reason: str


NO_PACKED_EXPERTS = "stock SGLang does not load this model's experts from mxfp4 in the layout of compressed-tensors"
NOT_RUN = {("sglang", gpu, case): why for gpu in ("sm90", "sm100") for case, why in {
    "glm4-moe/mxfp4": NotRun("must match the size of tensor", NO_PACKED_EXPERTS),
    "qwen3-next/mxfp4": NotRun("w2_weight_packed", NO_PACKED_EXPERTS),
    "qwen3-moe/mxfp4": NotRun("the engine ignores", NO_PACKED_EXPERTS),
    "qwen3-235b/mxfp4": NotRun("two versions have the same tensors", NO_PACKED_EXPERTS),
}.items()}
"""By engine, GPU and case."""
for gpu in "sm90", "sm100":
    NOT_RUN["vllm", gpu, "qwen3-moe/fp8-block32"] = NotRun(
        "AssertionError: ", "except for DeepSeek-V4.1, stock vLLM gives such layers to Marlin, which knows only blocks of 128")
    NOT_RUN["vllm", gpu, "qwen3-moe/mxfp8-miles"] = NotRun("w2_weight_scale_inv", "stock vLLM knows these scales only as weight_scale")
for form in "mxfp8", "mxfp8-miles":
    NOT_RUN["sglang", "sm90", f"qwen3-moe/{form}"] = NotRun("Minimum capability: 100", "stock SGLang needs Blackwell for mxfp8")
NO_FORWARD_PASS = "the stock engine's forward pass needs a kernel that the mock GPU lacks"
NOT_STARTED = NOT_RUN | {
    ("sglang", "sm100", "qwen3/fp8-tensor"): NotRun("must be on the same CUDA device", NO_FORWARD_PASS),
    **{("sglang", "sm100", f"qwen3-moe/{form}"): NotRun("must be a CUDA tensor", NO_FORWARD_PASS)
       for form in ("mxfp8", "mxfp8-miles")}}
"""The same for test_gpu_start.py, which also warms the engine up."""
