"""Every causal and multimodal family of transformers, shrunk and with random weights. A model that transformers has loaded from
a checkpoint in the released layout must publish an empty patch. Of a family that cannot be shrunk, the names and shapes are
checked on the meta device. Arguments: model types."""

import logging
import shutil
import sys
import warnings
from collections import Counter
from pathlib import Path

import torch
import transformers
from transformers.core_model_loading import revert_weight_conversion

sys.path[:0] = [str(Path(__file__).parents[3] / "tests/e2e"), str(Path(__file__).parents[1])]
from harness import check, main
from harness.publishing import godwit, trainer_host

from godwit._conversion import Conversion
from godwit_trainers import fsdp
from godwit_trainers.model_state import checkpoint_tensors

LARGEST = 40_000_000
# Some default configurations leave out settings that their models need.
MISSING = {"head_dim": 32, "num_key_value_heads": 2, "n_routed_experts": 4, "n_shared_experts": 1, "num_experts": 4,
           "num_experts_per_tok": 2, "top_k_experts": 2, "moe_intermediate_size": 96, "shared_expert_intermediate_size": 96,
           "indexer_n_heads": 2, "indexer_kv_heads": 1, "indexer_head_dim": 256, "indexer_budget": 64, "indexer_compress_ratio": 4,
           "vocabulary_map": {"<image>": 3}, "rope_theta": 1e4, "downsample_rate": "1/2", "deepstack_layer_map": [[-1, 0]],
           "spatial_hidden_size": 64, "spatial_merge_size": 2}


def families():
    found = {}
    for task in "CAUSAL_LM", "IMAGE_TEXT_TO_TEXT", "MULTIMODAL_LM":
        for family, name in getattr(transformers.models.auto.modeling_auto, f"MODEL_FOR_{task}_MAPPING_NAMES").items():
            if family in (sys.argv[1:] or [family]):
                found[name] = None
    return list(found)


def completed(config):
    layers = getattr(config, "num_hidden_layers", 0)
    for key, value in (MISSING | {"layer_types": ["full_attention"] * layers, "mlp_layer_types": ["sparse"] * layers}).items():
        if vars(config).get(key) is None and (key in vars(config) or "layer_types" not in key):
            vars(config)[key] = value
    if config.model_type == "cohere_compass_text":
        config.rope_parameters = {"full_attention": {"rope_type": "default", "rope_theta": 1e4}}
    config.is_decoder = True
    for value in vars(config).values():
        if isinstance(value, transformers.PreTrainedConfig):
            completed(value)
    return config


def shrink(config):
    for key, value in list(vars(config).items()):
        if isinstance(value, transformers.PreTrainedConfig):
            shrink(value)
        elif type(value) is not int:
            continue
        elif key.endswith(("token_id", "token_index")):
            vars(config)[key] = min(value, 3)
        elif key.endswith("experts") or key in ("n_group", "topk_group", "num_experts_per_tok"):
            vars(config)[key] = min(value, 4)
        elif key.endswith(("heads", "n_head")):
            vars(config)[key] = min(value, 2)
        elif value >= 256:
            vars(config)[key] = 96 if "intermediate" in key else 64
        if key in ("num_hidden_layers", "depth", "n_layer", "num_layers", "encoder_layers", "decoder_layers"):
            vars(config)[key] = min(value, 4)
            for other, each in vars(config).items():
                if isinstance(each, list) and len(each) == value:
                    vars(config)[other] = each[:4]
    return config


def skeleton(cls, adjust):
    with torch.device("meta"):
        try:
            return cls(adjust(cls.config_class()))
        except Exception:
            return cls(adjust(completed(cls.config_class())))


def loaded(cls, directory):
    model = skeleton(cls, shrink)
    if (count := model.num_parameters()) > LARGEST:
        raise ValueError(f"{count} parameters are left")
    model.to_empty(device="cpu").tie_weights()
    for tensor in model.state_dict().values():
        tensor.uniform_() if tensor.is_floating_point() else tensor.zero_()
    model.save_pretrained(directory)
    model, report = cls.from_pretrained(directory, output_loading_info=True, use_kernels=False)
    if report["missing_keys"] or report["unexpected_keys"]:
        raise ValueError("transformers does not load its own save whole")
    if cls.__name__ == "ZayaForCausalLM":  # Loading overwrites one of its biases.
        model.save_pretrained(directory)
    return model


def publishes(model, directory):
    for way in (lambda publisher: publisher.publish(model.state_dict()), lambda publisher: fsdp.publish(publisher, model),
                lambda publisher: publisher.publish(checkpoint_tensors(model, iter(model.state_dict().items())))):
        with godwit.Publisher(directory.name, checkpoint=directory) as publisher:
            way(publisher)
            check(not publisher.wait().changed, "the patch is not empty")


def has_the_saved_names(model):
    state = {name: tensor for name, tensor in model.state_dict().items() if name not in model.all_tied_weights_keys}
    saved = {name: tensor.shape for name, tensor in revert_weight_conversion(model, state).items()}
    conversion, waiting = Conversion(type(model), model.config, saved), {}
    given = {key: value.shape for name, tensor in state.items() for key, value in conversion.convert(name, tensor, waiting)}
    stacks = {name.rpartition(".")[0] + "." for name, shape in given.items() if name not in saved and len(shape) == 3}
    check(all(any(name.startswith(f"{stack}0.") for name in saved) for stack in stacks), f"{stacks} are not the saved experts")
    wrong = sorted(name for name, _ in given.items() ^ saved.items() if not name.startswith(tuple(stacks)))
    check(not wrong and not waiting, f"{wrong[:4]} differ")


def outcome(cls, directory):
    try:
        model = loaded(cls, directory)
    except Exception as reason:
        try:
            model = skeleton(cls, lambda config: config)
        except Exception as error:
            print(f"SKIP: {cls.__name__}: transformers cannot build it: {error!r:.100}")
            return "skipped"
        print(f"SKIP: {cls.__name__} is checked only by its names, because it cannot be shrunk and loaded: {reason!r:.100}")
        has_the_saved_names(model)
        return "checked by their names"
    publishes(model, directory)
    return "published"


def test():
    transformers.logging.disable_progress_bar()
    transformers.logging.set_verbosity(50)
    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    logging.getLogger("godwit").setLevel(logging.ERROR)
    counts = Counter()
    with trainer_host() as host:
        for name in families():
            try:
                counts[outcome(getattr(transformers, name), host.fleet.root / name)] += 1
            except Exception as error:
                print(f"FAILED {name}: {error!r}")
                counts["failed"] += 1
            shutil.rmtree(host.fleet.root / name, ignore_errors=True)
    print(f"transformers {transformers.__version__}: {dict(counts)}")
    check(not counts["failed"] and (sys.argv[1:] or counts["published"] > 0.8 * counts.total()), "too few families publish")


main(test)
