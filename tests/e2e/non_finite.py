#!/usr/bin/python3
"""Weights that become NaN or infinite are named to the trainer and in `health`, and can be refused."""

import json
import logging

import numpy as np
from harness import POLICY, in_order, main
from harness.publishing import Weights, from_afar, godwit, refused, together, trainer_host
from exports import HEAD, NORM, UP, copy, delta, ends, sharded, write_shard

# For each dtype: its largest finite value, and values that are not finite.
VALUES = {
    "BF16": (0x7F7F, [0x7F80, 0xFF80, 0xFFC1]),
    "F16": (0x7BFF, [0x7C00, 0x7E00]),
    "F32": (0x7F7FFFFF, [0xFF800000, 0x7F800001]),
    "F64": (0x7FEFFFFFFFFFFFFF, [0x7FF0 << 48, 0x7FF8 << 48]),
    "C64": (0x7F7FFFFF7F7FFFFF, [0x7FC00000, 0x7F800000 << 32]),
    "F8_E4M3": (0x7E, [0x7F, 0xFF]),
    "F8_E5M2": (0x7B, [0x7C, 0xFD]),
    "F8_E4M3FNUZ": (0xFF, [0x80]),
    "F8_E5M2FNUZ": (0xFF, [0x80]),
    "F8_E8M0": (0xFE, [0xFF]),
    "U8": (0xFE, [0xFF]),
}
NAN, MINUS_INFINITY = 0x7FC0, 0xFF80


def zeros(specs):
    weights = Weights(specs)
    for bits in weights.values():
        bits[...] = 0
    return weights


def trouble(host):
    record = next(h for h in host.must_status()["health"] if h["policy"] == POLICY)
    return (record["trouble"] or {}).get("code"), record["last_error"]


def publish(host, status, words, directory, *options):
    ends(host, status, words, "seed", "publish", directory, "--policy", POLICY, *options)


def put(publisher, weights):
    with publisher.version() as version:
        for name, bits in weights.items():
            version.put(name, bits)


def every_dtype_is_checked(host):
    specs = {f"{dtype}.scales": (dtype, (3, 7)) for dtype in VALUES}
    weights = zeros({**specs, "packed.weight": ("U8", (5,)), "count": ("I16", (5,))})
    notes = []
    handler = logging.Handler()
    handler.emit = lambda record: notes.append(record.getMessage())
    logging.getLogger("godwit").addHandler(handler)
    with godwit.Publisher("dtypes", checkpoint=weights.save(host.fleet.root / "dtypes")) as publisher:
        weights["packed.weight"][:], weights["count"][:] = 0xFF, NAN
        for dtype, (largest, others) in VALUES.items():
            name = f"{dtype}.scales"
            for bits in others:
                weights[name][-1, -1] = bits
                put(publisher, weights)
                assert notes.pop().endswith(f"NaN or infinite in {name}") and not notes, (name, bits)
                assert trouble(host) == ("non_finite", f"NaN or infinity in {name}")
                weights[name][-1, -1] = largest
                put(publisher, weights)
                assert not notes and trouble(host)[0] is None, (name, notes)


def masked():
    weights = zeros({UP: ("BF16", (300, 257)), HEAD: ("BF16", (64, 32)), NORM: ("F32", (33,))})
    weights[HEAD][0] = MINUS_INFINITY
    return weights


def the_warning_lasts_until_the_repair(host):
    weights, directory = masked(), host.fleet.root / "warned"
    publish(host, 0, [], weights.save(directory), "--run-name", "warned")
    assert trouble(host)[0] is None
    weights[HEAD][0, 0] = weights[UP][299, 256] = NAN
    publish(host, 0, [f"{HEAD}, {UP}"], weights.save(directory))
    host.await_log("have become NaN", UP)
    host.restart()
    host.fleet.wait("health remembers", 30, lambda: host.status() and trouble(host)[0] == "non_finite")
    ends(host, 4, ["non_finite", UP], "health")
    weights[HEAD][0, 0] = MINUS_INFINITY
    publish(host, 0, [f"infinite in {UP}"], weights.save(directory))
    weights[UP][299, 256] = 1
    publish(host, 0, [], weights.save(directory), "--anchor", "--as-is")
    assert trouble(host)[0] is None
    weights[UP][0] = NAN
    publish(host, 0, [f"infinite in {UP}"], weights.save(directory), "--anchor", "--as-is")
    weights[UP][0] = 2
    publish(host, 0, ["went back"], weights.save(directory), "--rewind", "--version", 3)
    assert trouble(host)[0] is None


def a_rewind_and_a_tensor_fit_into_one_note(host):
    names = [f"model.language_model.layers.{layer}.mlp.shared_expert.down_proj.weight" for layer in range(10, 14)]
    weights, directory, run = zeros({name: ("BF16", (4, 4)) for name in names}), host.fleet.root / "long", "r" * 64
    weights.save(directory)
    for file in range(4):  # They add a remark of their own.
        (directory / f"state_of_the_optimiser_{file}.pt").touch()
    for version in range(3):
        weights[names[0]][0, 0] = version
        publish(host, 0, [], weights.save(directory), "--run-name", run)
    for bits in weights.values():
        bits[0, 0] = NAN
    for newest, version in (2, 1), (1, 0):
        words = [f"in {names[0]} and 3 more", f"went back from version {newest} to {version}"]
        publish(host, 0, words, weights.save(directory), "--rewind", "--version", version)


def every_way_of_publishing_is_refused(host):
    host.stop()
    host.set("publish", non_finite="")  # the daemon's default
    host.start()
    host.fleet.wait("the daemon is up", 30, host.status)
    root, good = host.fleet.root, masked()
    good[NORM][0] = 0x7FC00000
    publish(host, 0, [f"the checkpoint has NaN in {NORM}"], good.save(root / "good"), "--run-name", "refused")
    stored, bad, words = set((host.state / "objects").iterdir()), copy(good), ["was refused", UP, "non_finite = warn"]
    bad[UP][150, 3] = MINUS_INFINITY
    for options in ([], ["--export"], ["--anchor"], ["--as-is"], ["--anchor", "--as-is"]):
        publish(host, 2, words, sharded(root / "bad", bad), *options)
    publish(host, 2, words, sharded(root / "other", {**bad, "extra": bad[NORM] * 0}), "--as-is")
    publish(host, 2, words, delta(root, 1, good, bad))
    write_shard(root / "lora" / "adapter_model.safetensors", {UP.replace("weight", "lora_A.weight"): bad[UP],
                                                              UP.replace("weight", "lora_B.weight"): np.zeros((300, 300), "u2")})
    (root / "lora" / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 300}))
    publish(host, 2, ["was refused", "lora_A"], root / "lora", "--adapter", "lora")
    ranks = [godwit.Publisher(rank=0, ranks=2), godwit.Publisher(rank=1, ranks=2, **from_afar(host))]

    def put_all(rank, publisher):
        with refused(*words):
            put(publisher, {name: bits for name, bits in bad.items() if (name == UP) == (rank == 1)})

    together(ranks, put_all)
    assert trouble(host) == ("non_finite_refused", f"version 1 was refused for NaN or infinity in {UP}")
    assert set((host.state / "objects").iterdir()) <= stored
    good[UP][0, 0] = np.uint16(1)
    together(ranks, lambda _, publisher: put(publisher, good))
    assert trouble(host)[0] is None
    publish(host, 0, ["version 2"], good.save(root / "good"), "--anchor", "--as-is")
    for rank in ranks:
        rank.close()
    for version in (2, 1):
        publish(host, 2, words, root / "bad", "--rewind", "--version", version)


def test():
    with trainer_host() as host:
        in_order(every_dtype_is_checked, the_warning_lasts_until_the_repair, a_rewind_and_a_tensor_fit_into_one_note,
                 every_way_of_publishing_is_refused, given=host)


main(test)
