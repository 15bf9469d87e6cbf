"""The cases of test_zoo.py: a model family, and the flags and stand-ins that each stock engine needs on a CPU without AMX."""

from __future__ import annotations

from dataclasses import dataclass, field

from engines import ADAPTER, Setup
from gpu_cases import NotRun


@dataclass(frozen=True)
class Case:
    title: str
    family: str
    setups: dict[str, Setup]
    may_refuse: tuple[str, ...] = ()
    """The engines that pass if they stop serving and say why. In any other engine, a refusal is a regression."""
    not_run: dict[str, NotRun] = field(default_factory=dict)
    """The engines that cannot run the case on a CPU, even without Godwit."""


def setup(arguments: str = "", ranks: int = 1, stand_in: str = "", images: bool = False) -> Setup:
    return Setup(tuple(arguments.split()), ranks, tuple(stand_in.split()), images=images)


SPARSE_ATTENTION = {"vllm": setup(), "sglang": setup(stand_in="absorbed_mla dense_attention")}
NO_SPARSE_ATTENTION = {"vllm": NotRun("Sparse Attention is not supported on CPU", "stock vLLM has no sparse attention for CPUs")}


CASES = {
    "qwen3": Case("Qwen3", "qwen3", {"vllm": setup(), "sglang": setup()}),
    "qwen3-moe": Case("Qwen3-MoE", "qwen3-moe", {"vllm": setup(), "sglang": setup()}),
    "glm4-moe": Case("GLM-4.5", "glm4-moe", {"vllm": setup(), "sglang": setup()}),
    "deepseek-v3": Case("DeepSeek-V3", "deepseek-v3", {"vllm": setup(), "sglang": setup(stand_in="absorbed_mla")}),
    "qwen3-next": Case("Qwen3-Next", "qwen3-next", {
        "vllm": setup("--no-enable-prefix-caching"), "sglang": setup("--disable-radix-cache", stand_in="no_linear_attention")}),
    "gpt-oss": Case("gpt-oss, bf16", "gpt-oss", {"vllm": setup(), "sglang": setup(stand_in="attention_sinks")}),
    "deepseek-v3.2": Case("DeepSeek-V3.2", "deepseek-v3.2", SPARSE_ATTENTION, not_run=NO_SPARSE_ATTENTION),
    "glm5": Case("GLM-5", "glm5", SPARSE_ATTENTION, not_run=NO_SPARSE_ATTENTION),
    # SGLang's image processor for Kimi needs a GPU, and code from the model's repository.
    "kimi-k2.5": Case("Kimi-K2.5, bf16", "kimi-k2.5", {
        "vllm": setup(images=True), "sglang": setup("--disable-multimodal", stand_in="absorbed_mla")}),
    "qwen3.5": Case("Qwen3.5", "qwen3.5", {
        "vllm": setup("--no-enable-prefix-caching", images=True),
        "sglang": setup("--disable-radix-cache", stand_in="stateless_linear_attention", images=True)}),
    "qwen3-moe-fp8": Case("Qwen3-MoE, block fp8", "qwen3-moe-fp8", {
        "vllm": setup(stand_in="triton_fp8"), "sglang": setup(stand_in="triton_fp8")}),
    "qwen3-moe-tp": Case("Qwen3-MoE, tensor parallel", "qwen3-moe", {
        "vllm": setup("--tensor-parallel-size 2", 2), "sglang": setup("--tp-size 2", 2)}),
    "qwen3-moe-ep": Case("Qwen3-MoE, expert parallel", "qwen3-moe", {
        "vllm": setup("--tensor-parallel-size 2 --enable-expert-parallel", 2, "local_experts"),
        "sglang": setup("--tp-size 2 --ep-size 2", 2, "local_experts")}),
    "qwen3-moe-fp8-tp": Case("Qwen3-MoE, block fp8, tensor parallel", "qwen3-moe-fp8", {
        "vllm": setup("--tensor-parallel-size 2", 2, "triton_fp8"), "sglang": setup("--tp-size 2", 2, "triton_fp8")}),
    "qwen3-moe-fp8-ep": Case("Qwen3-MoE, block fp8, expert parallel", "qwen3-moe-fp8", {
        "vllm": setup("--tensor-parallel-size 2 --enable-expert-parallel", 2, "triton_fp8"),
        "sglang": setup("--tp-size 2 --ep-size 2", 2, "triton_fp8")}),
    "qwen3-dp": Case("Qwen3, data parallel", "qwen3", {
        "vllm": setup("--data-parallel-size 2", 2), "sglang": setup("--dp-size 2", 2)}),
    # Dynamo cannot trace the stand-ins for uneven collectives.
    "qwen3-moe-dp": Case("Qwen3-MoE, data parallel", "qwen3-moe", {
        "vllm": setup("--data-parallel-size 2 --enforce-eager", 2, "uneven_collectives"), "sglang": setup("--dp-size 2", 2)}),
    "qwen3-moe-pp": Case("Qwen3-MoE, pipeline parallel", "qwen3-moe", {
        "vllm": setup("--pipeline-parallel-size 2", 2), "sglang": setup("--pp-size 2", 2)}),
    # Besides what the other rank holds, each rank ignores the layer for speculative decoding.
    # vLLM refuses this model's first stage, which has no experts.
    "glm4-moe-pp": Case("GLM-4.5, pipeline parallel", "glm4-moe", {"sglang": setup("--pp-size 2", 2)}),
    "glm4-moe-ep": Case("GLM-4.5, expert parallel", "glm4-moe", {
        "vllm": setup("--tensor-parallel-size 2 --enable-expert-parallel", 2, "local_experts"),
        "sglang": setup("--tp-size 2 --ep-size 2", 2, "local_experts")}),
    "qwen3-lora": Case("Qwen3, LoRA", "qwen3", {"vllm": setup(f"--enable-lora --lora-modules adapter={ADAPTER}")}),
    # Rounding to fp16 sends the weights through the loader, which then meets the adapters' layers.
    "qwen3-lora-fp16": Case("Qwen3 rounded to fp16, LoRA", "qwen3", {
        "vllm": setup(f"--dtype float16 --enable-lora --lora-modules adapter={ADAPTER}")}),
    # vLLM has no flag for this: its data parallelism always shares a MoE model's experts, here by expert parallelism.
    "qwen3-moe-dp-attention": Case("Qwen3-MoE, data parallel attention", "qwen3-moe", {
        "vllm": setup("--data-parallel-size 2 --enable-expert-parallel --enforce-eager", 2, "uneven_collectives local_experts"),
        "sglang": setup("--tp-size 2 --attn-dp-size 2", 2, "padded_batches")}),
    "glm4-moe-mtp": Case("GLM-4.5, speculative decoding with MTP", "glm4-moe", {
        "vllm": setup('--speculative-config {"method":"mtp","num_speculative_tokens":1}'),
        "sglang": setup("--speculative-algorithm EAGLE --speculative-num-steps 1 --speculative-eagle-topk 1 "
                        "--speculative-num-draft-tokens 2", stand_in="no_speculation_kernels")}),
}
