"""The quantisers of today's recipes, run on a CPU. Each takes a weight and the list of those that engines fuse with it.

Transformer Engine and verl 0.10 are read from the directory venv-quantisers. They are not importable packages here, because
Megatron and ModelOpt would then look for their compiled parts.
"""

from __future__ import annotations

import importlib.util
import os
import runpy
import sys
from collections.abc import Callable
from contextlib import nullcontext
from enum import Enum
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

import numpy as np
import torch
import triton.language as tl
from compressed_tensors.compressors import BaseCompressor
from compressed_tensors.quantization import preset_name_to_scheme
from compressed_tensors.quantization.utils import calculate_qparams, generate_gparam
from modelopt.torch import quantization as mtq
from modelopt.torch.export.quant_utils import to_quantized_weight
from modelopt.torch.kernels.quantization.common import nvfp4_quant
from modelopt.torch.kernels.quantization.gemm import fp4_kernel
from modelopt.torch.quantization.nn.modules import tensor_quantizer
from modelopt.torch.quantization.qtensor import FP8QTensor, MXFP8QTensor, NVFP4QTensor
from projecting import BUILD
from triton.runtime import interpreter

Tensors = dict[str, torch.Tensor]
Weights = list[torch.Tensor]
SOURCES = BUILD / "venv-quantisers"


class Quantiser(NamedTuple):
    quantise: Callable[[torch.Tensor, Weights], Tensors]
    is_exact: bool = True
    """If it is not, Godwit follows it after a step only up to ties."""
    takes_fp32: bool = True
    columns: int = 512
    """The fast and the precise error of four over six choose differently in about one group of 20,000."""


def _load(path: Path) -> Any:
    spec = importlib.util.spec_from_file_location(f"recipe_{path.stem}", path)
    assert spec and spec.loader and path.exists(), f"{path} is missing; run make venv-quantisers/ready"
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _peak(fused: Weights) -> torch.Tensor:
    return torch.cat(fused).abs().max()


class _DType(Enum):
    kFloat8E4M3, kFloat8UE5M3 = range(2)
    cast = staticmethod(lambda dtype: dtype)


@cache
def _engine_reference() -> Any:
    """Transformer Engine's own tests require that its kernels give the bits of this class."""
    stubs = {f"transformer_engine{name}": mock.MagicMock(DType=_DType, Quantizer=object, QuantizedTensorStorage=object)
             for name in ("", ".pytorch", ".pytorch.custom_recipes", ".pytorch.constants", ".pytorch.quantized_tensor")}
    with mock.patch.dict(sys.modules, stubs):
        return _load(SOURCES / "transformer_engine/pytorch/custom_recipes/reference_nvfp4.py").NVFP4QuantizerRef


def transformer_engine(w: torch.Tensor, fused: Weights, largest: int = 448, error: str = "", is_fast: bool = False) -> Tensors:
    """The names and the global scale are those that Miles stores."""
    peak = _peak(fused).float()
    values, scales = _engine_reference()._quantize_blockwise_reference(
        w, peak, 16, 1, pow_2_scales=False, nvfp4_use_4over6=bool(error), nvfp4_e4m3_max=largest, nvfp4_4over6_err_mode=error,
        nvfp4_4over6_err_use_fast_math=is_fast, eps=0)
    global_scale = torch.div(1.0, torch.div(torch.tensor(6.0 * largest), peak))
    if root := os.environ.get("MILES"):
        assert global_scale == runpy.run_path(f"{root}/miles/utils/nvfp4.py")["nvfp4_global_decode_scale_te"](peak, largest)
    return {"weight": values, "weight_scale": scales, "weight_scale_2": global_scale, "input_scale": torch.ones(())}


def modelopt_four_over_six(w: torch.Tensor, fused: Weights) -> Tensors:
    """Calibrates and exports as ModelOpt's preset does. Triton interprets its kernel."""
    rows = torch.cat(fused)
    layer = torch.nn.Linear(rows.shape[1], len(rows), bias=False, dtype=w.dtype)
    layer.weight.data = rows
    with (mock.patch.object(torch.cuda, "device", nullcontext), mock.patch("builtins.print"),
          mock.patch.object(nvfp4_quant, "libdevice", SimpleNamespace(isnan=lambda x: x != x)),
          mock.patch.object(tensor_quantizer, "static_blockwise_fp4_fake_quant",
                            lambda *arguments: fp4_kernel.static_blockwise_fp4_fake_quant(*arguments[:6]))):
        quantiser = mtq.quantize(torch.nn.Sequential(layer), mtq.NVFP4_FOUR_OVER_SIX_CFG, lambda _: None)[0].weight_quantizer
    scales, global_scale = NVFP4QTensor.get_weights_scaling_factor_from_quantizer(quantiser, rows)
    scales = scales.split([len(x) for x in fused])[[x is w for x in fused].index(True)]
    values = to_quantized_weight(w, scales, "nvfp4", global_scale, 16)
    return {"weight": values, "weight_scale": scales, "weight_scale_2": global_scale}


def modelopt_mxfp8(w: torch.Tensor, fused: Weights, name: str = "weight_scale") -> Tensors:
    values, scales = MXFP8QTensor.quantize(w)
    return {"weight": values._quantized_data, name: scales}


def modelopt_fp8_tensor(w: torch.Tensor, fused: Weights) -> Tensors:
    scale = _peak(fused).float() / 448
    return {"weight": to_quantized_weight(w, scale, "fp8"), "weight_scale": scale, "input_scale": torch.tensor(0.03)}


def modelopt_fp8_tensor_in_bf16(w: torch.Tensor, fused: Weights) -> Tensors:
    values, scale = FP8QTensor.quantize(w)
    return {"weight": values._quantized_data, "weight_scale": scale.reshape(1)}


def miles_fp8_tensor(w: torch.Tensor, fused: Weights) -> Tensors:
    return dict(zip(("weight", "weight_scale"), runpy.run_path(f"{os.environ['MILES']}/tools/convert_hf_to_fp8.py")["tensor_fp8"](w)))


def compressed_tensors_nvfp4(w: torch.Tensor, fused: Weights) -> Tensors:
    """The extremes stay in the weight's dtype, as llm-compressor's observers leave them."""
    scheme, groups = preset_name_to_scheme("NVFP4A16", ["Linear"]), w.unflatten(1, (-1, 16))
    global_scale = generate_gparam(-_peak(fused), _peak(fused))
    scales, _ = calculate_qparams(groups.amin(2), groups.amax(2), scheme.weights, global_scale)
    state = {"weight": w, "weight_scale": scales, "weight_global_scale": global_scale}
    return dict(BaseCompressor.get_value_from_registry("nvfp4-pack-quantized").compress(state, scheme))


def verl_on_a_cpu(w: torch.Tensor, fused: Weights, preset: str) -> Tensors:
    compress = _load(SOURCES / "verl/utils/qat/compressed_tensors.py")._compress_weight
    return dict(compress(w, preset_name_to_scheme(preset, ["Linear"])))


def _to_e4m3(values: Any, source: Any, target: Any, rounding: Any) -> Any:
    """Triton's interpreter does not round to fp8 as a GPU does."""
    if target == tl.float8e4nv:
        return torch.from_numpy(values).clamp(max=448).to(torch.float8_e4m3fn).view(torch.uint8).numpy()
    assert source == tl.float8e4nv and target == tl.float32
    return torch.from_numpy(values).view(torch.float8_e4m3fn).float().numpy().view(np.uint32)


def _approximate_reciprocal(x: Any) -> Any:
    """It stands in for rcp.approx, which may be off by one unit in the last place."""
    bits = (1 / x).to(tl.int32, bitcast=True)
    return (bits + bits % 3 - 1).to(tl.float32, bitcast=True)


def verl_nvfp4(w: torch.Tensor, fused: Weights) -> Tensors:
    """Triton interprets the kernel with which verl exports routed experts."""
    kernels = _load(SOURCES / "verl/utils/qat/nvfp4.py")
    global_scale = kernels.nvfp4_global_scale(*fused)
    with (mock.patch.multiple(kernels, _check_input=mock.DEFAULT, _rcp_approx=_approximate_reciprocal),
          mock.patch.object(interpreter, "_convert_float", _to_e4m3), np.errstate(all="ignore")):
        values, scales = kernels.quantize_nvfp4(w.float(), global_scale)
    return {"weight_packed": values, "weight_scale": scales, "weight_global_scale": global_scale, "input_global_scale": torch.ones(1)}


RECIPES = {
    "Transformer Engine nvfp4": Quantiser(transformer_engine),
    **{f"Transformer Engine four over six, {error}, {largest}{', fast' * is_fast}":
       Quantiser(partial(transformer_engine, largest=largest, error=error, is_fast=is_fast), columns=8192)
       for error in ("MSE", "MAE") for largest in (448, 256) for is_fast in (False, True)},
    "ModelOpt four over six": Quantiser(modelopt_four_over_six, is_exact=False),
    "ModelOpt mxfp8": Quantiser(modelopt_mxfp8),
    "ModelOpt mxfp8 under the names of Miles": Quantiser(partial(modelopt_mxfp8, name="weight_scale_inv")),
    "ModelOpt fp8-tensor": Quantiser(modelopt_fp8_tensor),
    "ModelOpt fp8-tensor in bf16": Quantiser(modelopt_fp8_tensor_in_bf16, takes_fp32=False),
    "compressed-tensors nvfp4": Quantiser(compressed_tensors_nvfp4),
    "verl nvfp4 on a CPU": Quantiser(partial(verl_on_a_cpu, preset="NVFP4A16")),
    "verl mxfp8 on a CPU": Quantiser(partial(verl_on_a_cpu, preset="MXFP8")),
    "verl nvfp4 by its kernel": Quantiser(verl_nvfp4, is_exact=False, takes_fp32=False),
    **({"miles fp8-tensor": Quantiser(miles_fp8_tensor)} if os.environ.get("MILES") else {}),
}
