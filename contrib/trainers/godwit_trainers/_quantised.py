"""Publishes what a trainer's own quantiser makes, which is the grid that the model is trained for."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any

import torch
import torch.distributed as dist

from godwit import Published
from godwit._offloading import readable
from godwit._version import Spec
from godwit.tensors import DTYPES

from .common import Tensors
from .ranks import Ranks

_TORCH_DTYPES = {stored: name for name, stored in DTYPES.items()}
_SCALES = ("_scale", "_scale_inv")
_NARROWER = {"BF16": torch.bfloat16, "F16": torch.float16}


def suits(quantization_config: Mapping[str, Any] | None, options: Mapping[str, Any]) -> bool:
    """Whether the quantisers of slime and Miles can give the checkpoint's format. They cannot keep scales."""
    if not quantization_config or options.get("keep_scales"):
        return False
    method = quantization_config.get("quant_method")
    if method == "mxfp8":  # Its scales are always ue8m0.
        return True
    if method == "modelopt":
        return bool(quantization_config.get("quant_algo") == "NVFP4")
    if method == "compressed-tensors":  # They would write int4 for all of its formats.
        return bool(quantization_config.get("format", "pack-quantized") == "pack-quantized")
    # For fp8 they go by the trainer's GPU instead of scale_fmt, and have no scales for activations.
    return quantization_config.get("scale_fmt") != "ue8m0" and quantization_config.get("activation_scheme") != "static"


def warn_if_changed(first: Published) -> None:
    if first.changed:
        logging.getLogger("godwit").warning(
            "godwit: the job's first version, which the trainer quantises itself, changes %d of %d stored elements. Unless the job "
            "starts from other weights, its grid is not the run's; with the option keep_scales, Godwit quantises by the run's rule",
            first.changed, first.elements)


def as_stored(name: str, tensor: torch.Tensor, spec: Spec | None) -> torch.Tensor:
    """Quantisers write for an engine's loader, which takes shapes and scales in more forms than the checkpoint's. No value changes."""
    if not spec or not name.endswith((*_SCALES, "_scale_2", "_shape")):
        return tensor
    readable(tensor)
    if name.endswith("_scale_inv") and tensor.dtype == torch.int32:  # DeepGEMM packs four exponents, and repeats them for each row.
        exponents = tensor[::128].flatten().clone(memory_format=torch.contiguous_format).view(torch.uint8).view(spec.shape[0], -1)
        tensor = (exponents[:, :spec.shape[1]].int() << 23).view(torch.float32)
    if name.endswith("_shape"):
        tensor = tensor.to(getattr(torch, _TORCH_DTYPES[spec.dtype]))
    return tensor.reshape(spec.shape) if [*tensor.squeeze().shape] == [size for size in spec.shape if size != 1] else tensor


class OwnQuantiser:
    """Every rank makes one, and uses it inside the iterator that it gives to Ranks.publish."""

    def __init__(self, ranks: Ranks) -> None:
        self._ranks, self._has_warned = ranks, False
        self._applies: dict[str, bool] = {}

    @cached_property
    def _specs(self) -> Mapping[str, Spec]:
        publisher = self._ranks.publisher
        specs: list[Any] = [publisher and publisher._contents and publisher._contents.tensors]
        if not publisher or publisher.ranks < self._ranks.count:
            dist.broadcast_object_list(specs, 0)
        return dict(specs[0])

    def _fitted(self, name: str, tensor: torch.Tensor) -> tuple[str, torch.Tensor]:
        if name.endswith("_scale_inv") and tensor.dtype == torch.int32:
            raise ValueError("it rounds scales to powers of two, which the checkpoint does not")
        tensor = as_stored(name, tensor, spec := self._specs.get(name))
        if (made := Spec(DTYPES[str(tensor.dtype).removeprefix("torch.")], tuple(tensor.shape))) != spec:
            raise ValueError(f"it makes {name} as {made}, where the checkpoint has {spec}")
        return name, tensor

    def checked(self, tensors: Tensors) -> Tensors:
        """Passes on what the trainer has already quantised. A scale that had to be rounded would no longer fit its codes."""
        for name, tensor in tensors:
            if name.endswith(("weight_scale", "weight_scale_inv")) and tensor.dtype == torch.float32:
                spec = self._specs.get(name)
                if spec and spec.dtype in _NARROWER and not readable(tensor).to(_NARROWER[spec.dtype]).float().equal(tensor):
                    raise ValueError(f"the trainer's quantiser makes {name} in F32, and the checkpoint's {spec.dtype} cannot hold its "
                                     "values; start the run from a checkpoint whose scales are F32")
            yield name, tensor

    def apply(self, masters: list[tuple[str, torch.Tensor]], quantise: Callable[..., Tensors]) -> Tensors:
        """Returns quantise(masters) if that is the checkpoint's format, and otherwise the masters, for Godwit to convert.
        The first call for a weight decides, so that its grid never changes during a job."""
        key = next((name for name, _ in masters for scale in _SCALES if name + scale in self._specs), None)
        if key is None or not self._applies.get(key, True):
            return masters
        try:
            made = [self._fitted(name, tensor) for name, tensor in quantise([(name, readable(master)) for name, master in masters])]
        except Exception as error:  # The quantisers assume their own formats, and fail in many ways on others.
            if key in self._applies or isinstance(error, torch.OutOfMemoryError):
                raise
            if not self._has_warned:
                logging.getLogger("godwit").warning("godwit: the trainer's quantiser does not work for %s (%r), so Godwit quantises "
                                                    "such weights by the checkpoint's rule", key, error)
            self._applies[key], self._has_warned = False, True
            return masters
        self._applies[key] = True
        return made
