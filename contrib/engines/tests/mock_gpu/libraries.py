"""Lets the engines import their compiled libraries. A kernel that has no stand-in raises an error when it is called."""

from __future__ import annotations

import importlib
import importlib.abc
import importlib.machinery
import site
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import torch

from . import operators

COMPILED = ("sgl_kernel", "deep_gemm", "vllm._C_stable_libtorch", "vllm._moe_C_stable_libtorch", "vllm._flashmla_C",
            "vllm._flashmla_extension_C", "vllm.third_party.flashmla.flash_mla_interface",
            "vllm.vllm_flash_attn._vllm_fa2_C", "vllm.vllm_flash_attn._vllm_fa3_C",
            "vllm._flashkda_C", "vllm._deepselect_C", "tilelang")


class Missing:
    """Something of a compiled library, which can be named but not used."""

    def __init__(self, name: str) -> None:
        self.__name__ = name

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return Missing(f"{self.__name__}.{name}")

    def __or__(self, other: Any) -> Any:  # for type annotations
        return Any

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        raise NotImplementedError(f"{self.__name__} needs a GPU and has no stand-in")


class Library(ModuleType):
    __getattr__ = Missing.__getattr__


class Finder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    def find_spec(self, name: str, *args: Any) -> importlib.machinery.ModuleSpec | None:
        if any(name == library or name.startswith(f"{library}.") for library in COMPILED):
            return importlib.machinery.ModuleSpec(name, self, is_package=True)
        return None

    def create_module(self, spec: importlib.machinery.ModuleSpec) -> ModuleType:
        return Library(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        pass


def compiled(name: str, **kernels: Any) -> Missing:
    """A module that would be compiled at its first use."""
    module = Missing(name)
    vars(module).update(kernels)
    return module


def install(directory: Path) -> None:
    """`directory` has FlashInfer and what it imports, as `make check-gpu-paths` installs them."""
    site.addsitedir(str(directory))
    sys.meta_path.insert(0, Finder())
    for name in ("deep_gemm", "deep_gemm.utils", "deep_gemm.utils.layout"):
        vars(importlib.import_module(name)).update(
            transform_sf_into_required_layout=operators.transform_sf_into_required_layout,
            get_mn_major_tma_aligned_packed_ue8m0_tensor=operators.pack_ue8m0, align=operators.round_up,
            get_tma_aligned_size=lambda count, width: operators.round_up(count, 16 // width),
            fp8_gemm_nt=operators.fp8_gemm_nt, get_num_sms=lambda: torch.cuda.get_device_properties().multi_processor_count,
            get_mk_alignment_for_contiguous_layout=lambda: 128, set_pdl=lambda enable: None,
            tf32_hc_prenorm_gemm=operators.warm_up)

    # The engines run kernels of TileLang while they load only to have them compiled.
    vars(importlib.import_module("tilelang")).update(
        jit=lambda kernel=None, **options: operators.warm_up if kernel else lambda kernel: operators.warm_up,
        set_log_level=lambda level: None)

    # triton_kernels is written for a newer Triton than torch brings.
    vars(importlib.import_module("triton.language.target_info")).setdefault("is_hip_gfx1250", lambda: False)

    # FlashInfer's Python code is the real one.
    from flashinfer.jit.core import JitSpec
    from flashinfer.utils import get_compute_capability

    for module in [module for name, module in sys.modules.items() if name.startswith("flashinfer")]:
        if vars(module).get("get_compute_capability") is get_compute_capability:  # It refuses a tensor in host memory.
            module.get_compute_capability = torch.cuda.get_device_capability
    JitSpec.build_and_load = lambda spec, *args, **kwargs: compiled(
        spec.name, block_scale_interleave_sm100=operators.block_scale_interleave,
        interleave_moe_weights_for_sm90_mixed_gemm=operators.interleave_moe_weights_for_sm90_mixed_gemm,
        set_deepgemm_jit_include_dirs=lambda directories: None)
    importlib.import_module("flashinfer.fused_moe").trtllm_fused_moe_workspace_size = lambda **sizes: 0  # Only a forward pass uses it.
