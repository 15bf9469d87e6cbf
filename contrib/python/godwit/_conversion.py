"""Lets transformers undo the renaming and the conversions with which it loads a checkpoint.

Its rules are run forwards over the checkpoint's names, as its loader does. That shows which of them apply to this checkpoint,
and gives the exact names, which some rules lose in reverse. They run on a skeleton of the model on the meta device, because
FSDP, PEFT and quantisers change the classes and the rules of the trainer's own.
"""

from __future__ import annotations

import copy
import functools
import re
import sys
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any

from .tensors import is_distributed

Pairs = Iterable[tuple[str, Any]]

_WRAPPERS = re.compile(r"^((module|_orig_mod|_fsdp_wrapped_module)\.)+|\b(_orig_mod|_(checkpoint|fsdp)_wrapped_module)\.")
_PACKED = re.compile(r"(?<=\.weight)_packed$|(?<=_proj)_blocks$")
_LATER_EXPERT = re.compile(r"(?<=\.experts\.)[1-9]\d*(?=\.)")
_STACKED = {"gate_proj,up_proj": "gate_up_proj", "w1,w3": "gate_up_proj", "down_proj": "down_proj", "w2": "down_proj",
            "up_proj": "up_proj"}


def unwrapped(name: str) -> str:
    """Removes what DDP, FSDP, torch.compile and activation checkpointing add to a name."""
    return _WRAPPERS.sub("", name)


def _for_expert_of(name: str, first: str) -> str:
    """Only the first expert of a layer goes through the rules, since a model may have 280,000 tensors."""
    number = _LATER_EXPERT.search(name)
    return first.replace(".experts.0.", f".experts.{number[0]}.") if number else first


class ModelName(str):
    """The name of a tensor in a model of transformers. It carries the model's class and configuration through the hooks."""

    model: tuple[type, Any]


def _models_of(checkpoint: str) -> list[tuple[type, Any]]:
    """The classes as which transformers can load the checkpoint, with their configurations."""
    transformers = sys.modules["transformers"]
    config = transformers.AutoConfig.from_pretrained(checkpoint, local_files_only=True, trust_remote_code=False)
    tables = (getattr(transformers, f"MODEL_FOR_{task}_MAPPING", {}) for task in ("IMAGE_TEXT_TO_TEXT", "MULTIMODAL_LM", "CAUSAL_LM"))
    classes = dict.fromkeys(table[type(config)] for table in tables if type(config) in table)
    classes |= {getattr(transformers, name): None for name in config.architectures or () if hasattr(transformers, name)}
    return [(cls, config if isinstance(config, cls.config_class) else config.get_text_config()) for cls in classes]


@dataclass(eq=False)
class _Converted:
    """Tensors of the model that one converter has made of tensors of the checkpoint."""

    converter: Any
    names: list[str]
    stored: dict[str, str] = field(default_factory=dict)
    """The checkpoint's names, by the names under which the converter saw them."""

    def as_stack(self) -> str | None:
        """The name under which the library takes these experts apart by itself, so that shards need no gathering."""
        operations = [(type(op).__name__, getattr(op, "dim", None)) for op in self.converter.operations]
        found = [re.fullmatch(r"(.*\.experts\.)0\.(\w+)\.weight", name) for name in self.stored.values()]
        if not all(found) or operations != [("MergeModulelist", 0), ("Concatenate", 1)][:len(found)]:
            return None
        stack = _STACKED.get(",".join(match[2] for match in found if match))
        return found[0][1] + stack if stack and found[0] else None


class Conversion:
    """From the tensors of one class of models to those of one checkpoint. Other names pass unchanged."""

    def __init__(self, cls: type, config: Any, stored: Iterable[str]) -> None:
        import torch
        from transformers import conversion_mapping
        from transformers import core_model_loading as loading

        with torch.random.fork_rng([]), torch.device("meta"):
            self._model = cls(copy.deepcopy(config))
        self.state = self._model.state_dict(keep_vars=True)
        self._revert, self._prefix = loading.revert_weight_conversion, self._model.base_model_prefix
        self._targets: dict[str, str | _Converted] = {}
        rules = conversion_mapping.get_model_conversion_mapping(self._model)
        renamings = [rule for rule in rules if isinstance(rule, loading.WeightRenaming)]
        converters = [rule for rule in rules if isinstance(rule, loading.WeightConverter)]
        for name in sorted((_PACKED.sub("", name) for name in stored if not _LATER_EXPERT.search(name)), key=loading.dot_natural_key):
            renamed = loading.rename_source_key(name, renamings, [])[0]
            own, pattern = loading.rename_source_key(renamed, [], converters, self._prefix, self.state)
            self._add(own, next(rule for rule in converters if rule.rename_source_key(renamed)[1]) if pattern else None, renamed, name)
        for own, target in self._targets.items():
            if isinstance(target, _Converted):
                self._targets[own] = target.as_stack() or target
        held = {id(self.state[own]): target for own, target in self._targets.items() if isinstance(target, str)}
        self.ties = {own: held[id(tensor)] for own, tensor in self.state.items() if own not in self._targets and id(tensor) in held}

    def _add(self, own: str, converter: Any, renamed: str, stored: str) -> None:
        if own not in self.state:
            own, converter = stored, None
        if not converter or all(getattr(op, "check_dims", False) for op in converter.operations):
            if own in self.state:
                self._targets[own] = stored  # The library too transposes experts by their shapes.
            return
        if not isinstance(group := self._targets.get(own), _Converted):
            head, found, tail = own.rpartition(converter.target_patterns[0])
            group = _Converted(converter, [head + target + tail for target in converter.target_patterns] if found else [own])
            self._targets |= dict.fromkeys(group.names, group)
        group.stored[renamed.removeprefix(f"{self._prefix}.")] = stored

    def convert(self, name: str, tensor: Any, waiting: dict[str, Any]) -> Pairs:
        """`waiting` keeps tensors until those that are converted with them have come. Only converted tensors are gathered."""
        target = self._targets.get(_LATER_EXPERT.sub("0", name), name)
        if isinstance(target, str):
            return [(_for_expert_of(name, target), tensor)]
        tensor = tensor.detach()
        waiting[name] = tensor.to(tensor.device_mesh.device_type).full_tensor() if is_distributed(tensor) else tensor.clone()
        if not all(own in waiting for own in target.names):
            return []
        self._model._weight_conversions = [target.converter]
        reverted = self._revert(self._model, {own: waiting.pop(own) for own in target.names})
        return [(_for_expert_of(key, target.stored.get(_LATER_EXPERT.sub("0", key.removeprefix(f"{self._prefix}.")), key)), value)
                for key, value in reverted.items()]


class Conversions:
    """Chooses the conversion to a checkpoint: that of the model which the names carry, or else one that knows a name which
    the library does not."""

    def __init__(self, stored: Collection[str], checkpoint: str) -> None:
        self._stored, self.checkpoint = stored, checkpoint
        self._made: dict[type, Conversion | None] = {}
        self.ties: dict[str, str] = {}
        """The tensors that the checkpoint lacks because they are tied, each with the one that it has."""
        self.tried = ""
        """What a refusal adds about transformers."""

    @functools.cached_property
    def _models(self) -> list[tuple[type, Any]]:
        try:
            return _models_of(self.checkpoint)
        except Exception:  # The trainer need not use transformers at all.
            self.tried = (f" transformers cannot load a configuration from '{self.checkpoint}', so its rules were not tried; give "
                          "this rank the option checkpoint, or use godwit_trainers.model_state.checkpoint_tensors.")
            return []

    def _of(self, cls: type, config: Any) -> Conversion | None:
        if cls not in self._made:
            try:
                self._made[cls] = conversion = Conversion(cls, config, self._stored)
                self.ties |= {own: stored for own, stored in conversion.ties.items() if stored in self._stored}
                self.tried += f" The rules of transformers for {cls.__name__} were tried too."
            except Exception as error:  # The library's own rules may suffice, and it refuses any name that they do not cover.
                self._made[cls] = None
                self.tried += f" The rules of transformers for {cls.__name__} failed with {error!r}; releases 5.19 and 5.27 work."
        return self._made[cls]

    def _choose(self, tensors: Pairs, is_known: Callable[[str, Any], bool]) -> Conversion | None:
        for name, tensor in tensors:
            if isinstance(name, ModelName):
                return self._of(*name.model)
            for model in () if is_known(name, tensor) else self._models:
                if (conversion := self._of(*model)) and unwrapped(name) in conversion.state:
                    return conversion
        return None

    def convert(self, tensors: Pairs, is_known: Callable[[str, Any], bool]) -> Pairs:
        is_stream = not isinstance(tensors, Collection)
        conversion = None if is_stream else self._choose(tensors, is_known)
        waiting: dict[str, Any] = {}
        for name, tensor in tensors:
            if is_stream and not conversion:
                conversion = self._choose([(name, tensor)], is_known)
            own = name if name in self._stored else unwrapped(name)
            yield from conversion.convert(own, tensor, waiting) if conversion and own in conversion.state else [(name, tensor)]
        for name in waiting:
            raise ValueError(f"the checkpoint stores {name} together with tensors that were not given; publish its whole layer")
