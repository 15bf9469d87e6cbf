"""Says whether a bias or an activation's scale that the checkpoint lacks leaves the model as the trainer has it.

transformers sets a missing bias to zero. vLLM leaves it uninitialised, and so does SGLang in some modules. A trainer does not
quantise activations, so an engine may scale them by 1, but most formats leave that scale uninitialised or set it to -3e38.
"""

from __future__ import annotations

import re

import torch
from torch import nn

__all__ = ["is_arbitrary"]

_ACTIVATION_SCALE = re.compile(r"(w\d+_)?input_(global_)?scale")


def _live_parameters(module: nn.Module) -> dict[str, torch.Tensor]:
    """vLLM marks the parameters that its kernels do not read, whereas SGLang deletes them."""
    return {name: parameter for name, parameter in module.named_parameters(recurse=False)
            if not parameter.is_meta and not getattr(parameter, "retired", False)}


def is_arbitrary(module: nn.Module, name: str, missing: int, is_whole: bool) -> bool:
    """So many elements of the parameter were not loaded. The engine must have processed its weights, which may rename a scale."""
    kind = name.rpartition(".")[2]
    if kind.endswith("bias") and (bias := _live_parameters(module).get(kind)) is not None:
        return (is_whole or bias.ndim == 1) and int((bias == 0).sum()) < min(missing, bias.numel())
    # vLLM's experts in compressed-tensors keep these scales even if they do not quantise activations.
    if not is_whole or not _ACTIVATION_SCALE.fullmatch(kind) or getattr(getattr(module, "quant_method", None), "use_a16", False):
        return False
    return any(bool((scale != 1).any()) for other, scale in _live_parameters(module).items() if _ACTIVATION_SCALE.fullmatch(other))
