"""test_projected.py vllm|sglang: the engine reads the config.json of each format of `godwit project`, builds its model by it, and its
own loader fills every parameter with just the projected bits. The kernels that would compute with them need GPUs, and are
mocked. `make check-quantisers`."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import small
import torch
from safetensors.torch import load_file
from served import restart_with_torch_of

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE / "stubs"), str(HERE.parents[2] / "tests/py")]
os.environ.update(HF_HUB_OFFLINE="1", VLLM_LOGGING_LEVEL="ERROR", VLLM_CPU_KVCACHE_SPACE="1", SGLANG_USE_CPU_ENGINE="1",
                  VLLM_NO_USAGE_STATS="1", GLOO_SOCKET_IFNAME="lo")
from project_ref import FORMATS  # noqa: E402
from projecting import project  # noqa: E402

FUSED = {"qkv_proj": ("q_proj", "k_proj", "v_proj"), "gate_up_proj": ("gate_proj", "up_proj")}
ON_A_GPU_ONLY = ("fp8-block32", "fp8-tensor", "mxfp8")
PADDED = ("embed_tokens", "lm_head")
NOT_OF_WEIGHTS = ("input_scale", "q_scale", "k_scale", "v_scale", "prob_scale", "_zero_point")
SCHEMES = "compressed_tensors.schemes.compressed_tensors_"
VLLM_KERNELS = ["fp8.init_fp8_linear_kernel", "modelopt.init_nvfp4_linear_kernel", SCHEMES + "w4a4_mxfp4.init_mxfp4_linear_kernel",
                SCHEMES + "wNa16.choose_mp_linear_kernel", SCHEMES + "w8a8_fp8.init_fp8_linear_kernel"]


@contextmanager
def vllm_model(folder: Path) -> Iterator[Any]:
    from vllm import distributed
    from vllm.config import set_current_vllm_config
    from vllm.engine.arg_utils import EngineArgs
    from vllm.model_executor.model_loader.utils import initialize_model

    config = EngineArgs(str(folder), skip_tokenizer_init=True).create_engine_config()
    with set_current_vllm_config(config), ExitStack() as stack:
        if not torch.distributed.is_initialized():
            distributed.init_distributed_environment(1, 0, f"file://{folder}.group", 0, "gloo")
            distributed.initialize_model_parallel()
        for name in VLLM_KERNELS:
            stack.enter_context(mock.patch(f"vllm.model_executor.layers.quantization.{name}")).return_value.__name__ = "none"
        yield initialize_model(config)


@contextmanager
def sglang_model(folder: Path) -> Iterator[Any]:
    from sglang.srt import distributed, runtime_context
    from sglang.srt.configs.load_config import LoadConfig
    from sglang.srt.configs.model_config import ModelConfig
    from sglang.srt.model_loader import loader
    from sglang.srt.server_args import ServerArgs

    if not torch.distributed.is_initialized():
        runtime_context.publish(ServerArgs(model_path=str(folder), device="cpu", attention_backend="torch_native"), role="scheduler",
                                ranks=runtime_context.SpawnRanks(world_rank=0))
        distributed.init_distributed_environment(1, 0, f"file://{folder}.group", 0, "gloo")
        distributed.initialize_model_parallel(backend="gloo")
    config = ModelConfig(str(folder))
    with (mock.patch("torch.cuda.get_device_capability", return_value=(9, 0)),
          mock.patch("sglang.srt.layers.quantization.compressed_tensors.compressed_tensors._is_cpu", False)):
        yield loader._initialize_model(config, LoadConfig(), loader._get_quantization_config(config, LoadConfig()))


def check(model: Any, folder: Path) -> None:
    tensors = load_file(folder / "model.safetensors")
    model.load_weights(tensors.items())
    for name, held in model.named_parameters():
        if name.endswith(NOT_OF_WEIGHTS):
            continue
        module = name.split(".")[-2]
        parts = [tensors.pop(name.replace(module, part)) for part in FUSED.get(module, [module])]
        assert held.dtype == parts[0].dtype, name
        if name.endswith("weight_scale_2"):
            assert len(held.data.unique()) == 1, name
        if not name.endswith("weight_shape"):  # of fused weights the last stays
            bits = held.data[:small.VOCAB] if module in PADDED else held.data
            assert bits.flatten().view(torch.uint8).equal(torch.cat([p.flatten().view(torch.uint8) for p in parts])), name
    assert not tensors, list(tensors)


def main(engine: str, work: Path) -> None:
    torch.set_num_threads(1)
    masters = small.dense(work / "masters", kv_heads=4)
    torch.set_default_dtype(torch.bfloat16)
    for to in FORMATS:
        if to in ON_A_GPU_ONLY:
            print(f"SKIP: {to} is loaded by test_gpu_paths.py")
            continue
        folder = project(masters, to, "--leave", "layers.1.self_attn")
        with {"vllm": vllm_model, "sglang": sglang_model}[engine](folder) as model:
            check(model, folder)
        print(f"{engine} loads {to}", flush=True)


if __name__ == "__main__":
    restart_with_torch_of(sys.argv[1])
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1], Path(temporary))
