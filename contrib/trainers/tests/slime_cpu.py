"""Lets slime and Megatron train a dense model on CPUs. PyTorch stands in for Transformer Engine, and gloo for NCCL."""

import sys
from types import SimpleNamespace
from unittest import mock

import numpy as np
import torch
from slime.utils import accelerator


def nothing(*_, **__):
    return 0


class Cpu(accelerator.CUDAAccelerator):
    """Ray still hands out one of its pretended GPUs to each rank."""

    device_type, communication_backend_name = "cpu", "gloo"
    set_device = synchronize = empty_cache = ipc_collect = memory_allocated = memory_reserved = nothing

    def is_available(self):
        return True

    def current_device(self, *_):
        return "cpu"

    device_name = current_device

    def mem_get_info(self, *_):
        return 1 << 40, 1 << 40


def on_cpu(make):
    return lambda *args, pin_memory=False, device=None, **more: make(*args, device="cpu" if "cuda" in str(device) else device, **more)


sys.modules["modelopt"] = None
from megatron.core import tensor_parallel  # noqa: E402
from megatron.core.models.gpt import gpt_layer_specs  # noqa: E402
from megatron.core.transformer.identity_op import IdentityOp  # noqa: E402

accelerator.set_accelerator(Cpu())
vars(torch.cuda).update(
    current_device=lambda: "cpu", synchronize=nothing, Stream=mock.MagicMock, current_stream=mock.MagicMock(), stream=mock.MagicMock(),
    get_rng_state=torch.get_rng_state, set_rng_state=nothing, get_device_properties=lambda *_: SimpleNamespace(major=9))
vars(tensor_parallel.random).update(_set_cuda_rng_state=nothing, _get_cuda_rng_state=lambda **_: torch.get_rng_state())
vars(torch).update({name: on_cpu(getattr(torch, name)) for name in ("tensor", "zeros", "ones", "empty", "empty_like", "full")})
torch.Tensor.cuda = torch.Tensor.pin_memory = lambda tensor, *_, **__: tensor
torch.Tensor.type = lambda tensor, *to: tensor.to(*to) if to else torch._C.TensorBase.type(tensor).replace(".", ".cuda.")


class NormedLinear(tensor_parallel.ColumnParallelLinear):
    def __init__(self, width, *args, **options):
        super().__init__(width, *args, **options)
        self.layer_norm_weight = torch.nn.Parameter(torch.ones(width))

    def forward(self, hidden):
        return super().forward(torch.rms_norm(hidden, hidden.shape[-1:], self.layer_norm_weight, self.config.layernorm_epsilon))


class PackedAttention(IdentityOp):
    def forward(self, query, key, value, *_, packed_seq_params, **__):
        sequences = (x.transpose(0, 1).split(packed_seq_params.cu_seqlens_q.diff().tolist(), 1) for x in (query, key, value))
        return torch.cat([torch.nn.functional.scaled_dot_product_attention(*sequence, is_causal=True, enable_gqa=True)
                          for sequence in zip(*sequences)], 1).transpose(0, 1)


def layer(*_):
    """For --spec."""
    spec = gpt_layer_specs.get_gpt_layer_local_spec(qk_layernorm=True, normalization="RMSNorm")
    parts, attention = spec.submodules, spec.submodules.self_attention.submodules
    parts.input_layernorm = parts.pre_mlp_layernorm = IdentityOp
    attention.linear_qkv = parts.mlp.submodules.linear_fc1 = NormedLinear
    attention.core_attention = PackedAttention
    return spec


from slime.backends.megatron_utils import initialize  # noqa: E402

initialize.np = SimpleNamespace(__version__="1.", random=np.random)  # It refuses numpy 2, which the engines need.
