"""megatron-core models, under the names that Megatron-Bridge gives them. Each rank publishes the layers and experts that it holds.

The bridge's own export does the conversion, but with mappings from which the process groups have been removed.
"""

from __future__ import annotations

import copy
import dataclasses
import re
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from megatron.bridge.models.conversion import param_mapping as mappings
from megatron.bridge.utils.common_utils import extract_expert_number_from_param
from torch.distributed.tensor import DTensor

from .common import Tensors
from .megatron_layout import Layout, finish_parameter_gather
from .ranks import together

_VOCABULARY = ("embedding.word_embeddings.weight", "output_layer.weight")
_GATHER_INSTEAD = "give bridge.export_hf_weights(model) to Ranks.publish instead"


def _unstacked(mapping: Any) -> Any:
    """The bridge stacks the experts of all ranks for some checkpoints. Godwit does that itself if it is given them one by one."""
    name, kind = mapping.megatron_param, type(mapping)
    stacked = re.fullmatch(r"(.*\.experts)\.(gate_up|down)_proj", str(mapping.hf_param))
    if (not stacked or kind not in (mappings.FusedGatedExpertMapping, mappings.FusedExpertMapping)
            or mapping.transpose_on_export or mapping.permute_dims):
        raise ValueError(f"{mapping.hf_param} stacks its experts in a layout that is not supported; {_GATHER_INSTEAD}")
    expert = f"{stacked[1]}.{extract_expert_number_from_param(name)}"
    if kind is mappings.FusedExpertMapping:
        return mappings.AutoMapping(name, f"{expert}.down_proj.weight")
    return mappings.GatedMLPMapping(name, gate=f"{expert}.gate_proj.weight", up=f"{expert}.up_proj.weight")


def _shard_dim(mapping: Any, task: Any) -> int | None:
    """The dimension in which the converted shards of the tensor-parallel ranks follow one another, if it is known."""
    kind, module = type(mapping), task.megatron_module
    if kind is mappings.AutoMapping and mapping.permute_dims is None:
        return _shard_dim(mapping._get_or_create_mapping(mapping._detect_parallelism_type(module)), task)
    if kind is mappings.QKVMapping and mapping._get_config(module).num_query_groups % mapping.tp_size == 0:
        return _shard_dim(mapping._tp_mapping, task)
    if kind is mappings.RowParallelMapping and task.param_weight.ndim == 2:
        return 1
    return 0 if kind in (mappings.ColumnParallelMapping, mappings.GatedMLPMapping) else None


def _confined(original: Any, gathers_shards: bool) -> Any:
    """A copy of a mapping that behaves as if there were no other pipeline stages and no other ranks with experts."""
    if type(original).megatron_to_hf.__module__ != mappings.__name__:  # It might use process groups that cannot be removed.
        raise ValueError(f"{original.megatron_param} is converted by {type(original).__name__}, which is not supported; "
                         f"{_GATHER_INSTEAD}")
    mapping = copy.copy(original)
    mapping.pp_group = mapping.ep_group = None
    if not gathers_shards:
        mapping._tp_group = mapping._etp_group = None
    if mapping.pp_size > 1 or mapping.ep_size > 1 or (mapping.tp_size > 1 and not gathers_shards):
        raise ValueError(f"this version of Megatron-Bridge is not supported; {_GATHER_INSTEAD}")
    for attribute, inner in vars(original).items():
        if isinstance(inner, mappings.MegatronParamMapping):
            setattr(mapping, attribute, _confined(inner, gathers_shards))
    if isinstance(original, mappings.AutoMapping):  # It makes its inner mapping on first use.
        mapping._get_or_create_mapping = lambda kind: _confined(original._get_or_create_mapping(kind), gathers_shards)
    return mapping


class LocalWeights:
    """Every rank of the job makes one. `bridge` is an AutoBridge from from_hf_pretrained, and `model` this rank's chunks."""

    def __init__(self, bridge: Any, model: Sequence[torch.nn.Module] | torch.nn.Module) -> None:
        self._bridge, self._model = bridge, [model] if isinstance(model, torch.nn.Module) else list(model)
        self._layout = Layout(self._model)
        self._is_expert = False  # It describes the parameter that the bridge has converted last.
        config = bridge.hf_pretrained.config  # The bridges of some quantised checkpoints quantise, and need whole matrices for that.
        self._is_quantised = any(getattr(part, "quantization_config", None) for part in (config, config.get_text_config()))
        self._tasks: list[Any] = []
        self._unstacked_names: set[str] = set()
        together(lambda: self._tasks.extend(self._local(task) for task in bridge.get_conversion_tasks(self._model)
                                            if task is not None and task.param_weight is not None))

    def _local(self, task: Any) -> Any:
        original = _unstacked(task.mapping) if getattr(task.mapping, "is_grouped_export", False) else task.mapping
        shards, rows = original.tp_size, None
        if task.global_param_name.endswith(_VOCABULARY):
            vocabulary = self._bridge.hf_pretrained.config.get_text_config().vocab_size
            rows = vocabulary if len(task.param_weight) * shards > vocabulary else None  # Megatron has padded it.
        dim = _shard_dim(original, task) if shards > 1 and rows is None and not self._is_quantised else None
        mapping = _confined(original, gathers_shards=dim is None)
        if dim is not None and isinstance(mapping, mappings.QKVMapping):  # A shard is laid out like a model with fewer heads.
            config = copy.copy(mapping._get_config(task.megatron_module))
            config.num_attention_heads //= shards
            config.num_query_groups //= shards
            mapping._get_config = lambda module: config
        convert = mapping.megatron_to_hf

        def convert_locally(weight: torch.Tensor | None, module: torch.nn.Module | None) -> dict[str, torch.Tensor]:
            """Shards are returned as DTensors, so that whatever a model's bridge does next applies to the whole tensor."""
            self._is_expert = mapping.is_expert
            converted = {} if weight is None else convert(weight, module)
            self._unstacked_names.update(converted if original is not task.mapping else ())
            if dim is not None:
                return {name: self._layout.distribute(shard, mapping.is_expert, dim) for name, shard in converted.items()}
            return {name: tensor[:rows] if rows else tensor for name, tensor in converted.items()}

        mapping.megatron_to_hf = convert_locally
        return dataclasses.replace(task, mapping=mapping)

    def _export(self) -> Iterator[tuple[str, DTensor]]:
        finish_parameter_gather(self._model)
        # Moving a module to another device replaces its buffers, such as a router's bias.
        tasks = [dataclasses.replace(t, param_weight=getattr(t.megatron_module, t.param_name.rpartition(".")[2], t.param_weight))
                 for t in self._tasks]
        for name, tensor, *_ in self._bridge.export_hf_weights(self._model, cpu=False, show_progress=False, conversion_tasks=tasks,
                                                               merge_adapter_weights=False):
            self._unstacked_names.discard(name)
            yield name, tensor if isinstance(tensor, DTensor) else self._layout.distribute(tensor, self._is_expert)
        if self._unstacked_names:  # Gemma 4's bridge drops every name that the checkpoint lacks.
            raise ValueError(f"the model's bridge has dropped {min(self._unstacked_names)}; {_GATHER_INSTEAD}")

    def stream(self) -> Tensors:
        """Every rank calls it after each step, and gives the result to Ranks.publish, which converts one parameter at a time."""
        return self._layout.stream(self._export())

    def tensors(self) -> dict[str, DTensor]:
        """Like stream, but all at once. Most tensors are views of the parameters, unless the checkpoint is quantised."""
        return self._layout.collect(self._export())
