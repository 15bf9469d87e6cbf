#!/usr/bin/python3
"""The rules that tell ignored weights from harmless ones, on real sizes and with several workers. It needs no torch.

test_ignored.py has the real engines, with one worker and tiny models.
"""

import sys
from dataclasses import replace
from math import prod
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from godwit_engines.verify.ignored import Evidence, Gap, Stored, family_of, find_lacking, find_needs

WIDTH, INNER, EXPERTS, TOKENS, WORKERS = 4096, 1536, 128, 151_936, 8
LAYER, ATTENTION, MOE = "model.layers.3", "model.layers.3.self_attn", "model.layers.3.mlp.experts"
HOMES = {"model.embed_tokens": "model.embed_tokens", f"{LAYER}.input_layernorm": f"{LAYER}.input_layernorm",
         f"{ATTENTION}.q_proj": f"{ATTENTION}.qkv_proj", f"{ATTENTION}.v_proj": f"{ATTENTION}.qkv_proj"}


def whole(name, *shape):
    return Gap(name, shape, prod(shape))


def beside(name):
    return frozenset([family_of(name, "BF16")])


def stored(name, *shape, dtype="BF16"):
    return Stored(name, shape, dtype)


def needed(gaps, ignored, homes=None, same=(), is_draft=False):
    """The tensors in `same` have equal bits, and all others differ."""
    homes = HOMES | (homes or {})
    evidence = Evidence(gaps, {module: {home} for module, home in homes.items()}, set(homes.values()))
    used = {f"{module}.weight" for module in homes} | set(same[1:])
    needs = find_needs(evidence, {tensor.name: tensor for tensor in ignored}, used,
                       lambda name: memoryview(b"same" if name in same else name.encode()), WORKERS, is_draft)
    return {name for need in needs for name in need.tensors}


def names(tensors):
    return {tensor.name for tensor in tensors}


DEFAULT_SCALES = [whole(f"{ATTENTION}.attn.{kind}_scale") for kind in "qkv"]
LEFTOVERS = [stored(f"{ATTENTION}.rotary_emb.inv_freq", 64), stored(f"{ATTENTION}.q_proj.input_scale"),
             stored(f"{ATTENTION}.v_proj.v_scale")]
DRAFT = [stored("mtp.layers.0.input_layernorm.weight", WIDTH), stored("mtp.layers.0.mlp.down_proj.weight", WIDTH, INNER),
         stored("mtp.norm.weight", WIDTH), stored("mtp.fc.weight", WIDTH, 2 * WIDTH)]


def experts():
    packed = [stored(f"{MOE}.{n}.down_proj.weight_packed", WIDTH, INNER // 8, dtype="I32") for n in range(EXPERTS)]
    for shape in (EXPERTS, WIDTH, INNER // WORKERS), (EXPERTS // WORKERS, WIDTH, INNER):
        assert needed([whole(f"{MOE}.w2_weight", *shape), *DEFAULT_SCALES], [*packed, *LEFTOVERS, *DRAFT]) == names(packed)


def the_head_of_an_mtp_layer():
    head = [stored(f"{ATTENTION.rpartition('.')[0]}.shared_head.head.weight", 1000, WIDTH)]
    assert needed([], head) == names(head) and not needed([], head, is_draft=True)


def a_part_of_a_parameter_or_its_padding():
    key = [stored(f"{ATTENTION}.key.weight", 512, WIDTH)]
    gap = Gap(f"{ATTENTION}.qkv_proj.weight", (1280, WIDTH), 128 * WIDTH, beside(f"{ATTENTION}.q_proj.weight"))
    assert needed([gap], key + LEFTOVERS) == names(key)
    padding = [Gap(f"{MOE}.w2_weight", (EXPERTS, WIDTH, 256), EXPERTS * WIDTH * 16, beside(f"{MOE}.0.down_proj.weight")),
               Gap("model.embed_tokens.weight", (19_008, WIDTH), 128 * WIDTH, beside("model.embed_tokens.weight"))]
    unused_indexer = [stored(f"{ATTENTION}.indexer.wq_b.weight", WIDTH, 2048), stored(f"{ATTENTION}.indexer.k_norm.weight", 128)]
    elsewhere = {f"model.layers.2.self_attn.indexer.{module}": "model.layers.2.indexer" for module in ("wq_b", "k_norm")}
    assert not needed(padding + DEFAULT_SCALES, unused_indexer + LEFTOVERS + DRAFT, {f"{MOE}.0.down_proj": MOE} | elsewhere)


def modules_without_a_place():
    norms = [stored(f"{ATTENTION}.{kind}_norm.weight", 128) for kind in "qk"]
    assert needed(DEFAULT_SCALES, norms + LEFTOVERS + DRAFT + [stored("value_head.weight", 1, WIDTH)]) == names(norms)
    assert not needed([], [stored("model.layers.61.eh_proj.weight", WIDTH, 2 * WIDTH)]), "a draft layer follows the last layer"


def lacking(*gaps):
    """Of a model with four layers, whose other parameters are loaded."""
    modules = {f"model.layers.{layer}.{module}" for layer in range(4) for module in ("norm", "attention.qkv", "experts", "indexer")}
    empty = {gap.name.rpartition(".")[0] for gap in gaps if gap.is_whole and gap.name.endswith("weight")}
    inside, around = find_lacking(Evidence(list(gaps), {}, (modules | {"model.embed_tokens"}) - empty))
    return set(inside), set(around)


def parameters_without_a_tensor():
    def in_layers(numbers, name, *shape, missing=0):
        gaps = [whole(f"model.layers.{number}.{name}", *shape) for number in numbers]
        return [Gap(gap.name, shape, missing, beside(gap.name)) for gap in gaps] if missing else gaps

    experts = ("experts.w13_weight", EXPERTS, INNER, WIDTH)
    padding, one_expert = in_layers(range(4), *experts, missing=EXPERTS * WIDTH), in_layers([2], *experts, missing=INNER * WIDTH)
    for gaps in (in_layers(range(4), "norm.weight", WIDTH), in_layers([1], "attention.qkv.weight", INNER, WIDTH), one_expert,
                 in_layers([4, 5], "norm.weight", WIDTH)):
        assert lacking(*gaps, *DEFAULT_SCALES) == (names(gaps), set()), gaps
    assert lacking(*padding[:2], *one_expert, padding[3]) == (names(one_expert), set())
    around = [whole("lm_head.weight", TOKENS, WIDTH), whole("model.norm.weight", WIDTH)]
    assert lacking(*around) == (set(), names(around))
    tower = [whole("visual.blocks.0.norm1.weight", WIDTH), whole("visual.merger.weight", WIDTH, WIDTH)]
    defaults = [*in_layers(range(4), "attention.qkv.bias", INNER), *in_layers(range(4), "experts.w13_weight_scale", EXPERTS, 2)]
    assert lacking(*padding, *tower, *defaults, *in_layers([1, 3], "indexer.weight", INNER, WIDTH)) == (set(), set())


def scales_and_biases_without_a_tensor():
    def found(*gaps, dtype="F8_E4M3"):
        evidence = Evidence(list(gaps), {}, set(modules))
        for module in modules:
            evidence.note_source(module, f"{module}.weight", dtype)
        return set(find_lacking(evidence)[0])

    modules = [f"model.layers.{layer}.experts" for layer in range(4)]
    scales = [whole(f"{module}.w2_weight_scale_inv", EXPERTS, 32, 12) for module in modules]
    assert found(*scales) == names(scales) and found(*scales[:2]) == names(scales[:2])
    assert not found(*scales, dtype="BF16"), "the engine quantises the weights itself"
    padded = [replace(gap, elements=32 * 12, families=beside(gap.name)) for gap in scales]
    assert not found(*padded) and found(padded[1]) == names(padded[1:2])
    others = [whole(f"{modules[0]}.w2_bias", EXPERTS, WIDTH), whole(f"{modules[0]}.w2_input_scale", EXPERTS)]
    assert not found(*others) and found(*(replace(gap, is_arbitrary=True) for gap in others)) == names(others)
    assert not found(replace(whole("visual.merger.bias", WIDTH), is_arbitrary=True)), "the checkpoint has no tower"


def heads():
    gap, head = [whole("lm_head.weight", 19_008, WIDTH)], [stored("output.weight", TOKENS, WIDTH)]
    assert needed(gap, head + DRAFT) == names(head)
    assert not needed(gap, DRAFT), "a pipeline stage may have a head that it does not load"
    assert not needed(gap, head, same=("output.weight", "model.embed_tokens.weight")), "a tied head repeats the embedding"


def towers():
    tower = [*(whole(f"visual.blocks.{n}.norm1.weight", WIDTH) for n in range(27)), whole("projector.bias", WIDTH),
             whole("projector.weight", WIDTH, 4608)]
    misnamed = [stored(f"vision.encoder.{n}.ln.weight", WIDTH) for n in range(27)]
    assert names(misnamed) <= needed(tower, misnamed + DRAFT)
    assert not needed(tower, DRAFT), "the checkpoint has no tower"
    assert not needed(DEFAULT_SCALES, misnamed), "the engine has no tower"


def scales():
    misnamed = [stored(f"{ATTENTION}.{kind}_proj.act_scale") for kind in "qv"]
    assert needed([whole(f"{ATTENTION}.qkv_proj.input_scale", 2)], misnamed) == names(misnamed)
    scale = [stored(f"{ATTENTION}.v_proj.weight_scale_2", dtype="F32")]
    assert needed([], scale) == names(scale)
    assert not needed([], scale, same=(scale[0].name, f"{ATTENTION}.q_proj.weight_scale_2"))
    assert not needed([], [stored(f"{ATTENTION}.v_proj.weight_shape", 2, dtype="I64")])


if __name__ == "__main__":
    for story in (experts, a_part_of_a_parameter_or_its_padding, modules_without_a_place, parameters_without_a_tensor, heads, towers,
                  scales, scales_and_biases_without_a_tensor, the_head_of_an_mtp_layer):
        story()
        print(f"  ok: {story.__name__}")
