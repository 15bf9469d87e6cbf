#!/usr/bin/python3
"""A run's checkpoint carries a draft model (proto/FOLDERS.md), which no rule about the policy's tensors mistakes for the policy."""

import json
import os
import sys

import numpy as np
from harness import TOP, check, in_order, main, run
from harness.publishing import Island, godwit, refused, trainer_host
from directories import bf16, f16, files_in, masters, stored, tensors_in
from exports import EMBED, HEAD, UP
from fitting import Fitting

PREFIX, CONFIG = "draft_model.", "config.draft.json"


def draft(number):
    """Its embedding begins as a copy of the policy's."""
    own = masters(100 + number)
    return {"embed_tokens.weight": masters(number)[EMBED], "lm_head.weight": own[HEAD], "layers.0.mlp.up_proj.weight": own[UP],
            "fc.weight": own[UP]}


def prefixed(tensors):
    return {PREFIX + name: x for name, x in tensors.items()}


class Drafts(Fitting):
    def add(self, policy, own, says=""):
        done = run([sys.executable, "-m", "godwit.add_draft", str(policy), str(own), str(both := self.place())], 60)
        check(done.returncode == bool(says) and says in done.stderr and "Traceback" not in done.stderr, done.stderr)
        check(both.exists() != bool(says) and not list(both.parent.glob(f".*/{both.name}")), "an unfinished directory is left")
        return both

    def first_checkpoint(self):
        for shards in (0, 2):
            policy, own = self.save(bf16(masters(0)), shards), self.save(f16(draft(0)), shards, draft_vocab_size=128)
            both = self.add(policy, own)
            check(tensors_in(both) == stored(bf16(masters(0)) | prefixed(f16(draft(0)))), "the tensors differ")
            check(files_in(both)[CONFIG] == files_in(own)["config.json"], "the draft's configuration differs")
            self.begin(both)
        self.add(both, own, "already has a draft model")
        self.add(own, policy, "is not an EAGLE-3 draft")
        (own / "hf_quant_config.json").write_text("{}")
        self.add(policy, own, "would lose")
        (cut := self.save(bf16(draft(0))) / "model.safetensors").write_bytes(cut.read_bytes()[:-1])
        self.add(policy, cut.parent, "not a complete safetensors file")
        cut.rename(cut.with_name("pytorch_model.bin"))
        self.add(policy, cut.parent, "weights in safetensors files")

    def steps(self):
        self.begin(self.save(bf16(masters(0))))
        with refused("godwit.add_draft"):
            godwit.Publisher().publish(masters(1) | prefixed(draft(1)))
        base = self.add(self.save(bf16(masters(0))), self.save(bf16(draft(0))))
        self.every_way(base, masters(1) | prefixed(draft(1)), self.save(bf16(masters(1) | prefixed(draft(1)))))
        self.every_way(base, masters(1), self.save(bf16(masters(1) | prefixed(draft(0)))))
        self.publish(self.save(masters(2)), says=["kept the previous weights", "(draft model)"])
        half = masters(3) | {f"{PREFIX}lm_head.weight": draft(3)["lm_head.weight"]}
        self.publish(self.save(half), status=6, says=[PREFIX])
        with refused(PREFIX):
            godwit.Publisher().publish(half)

    def ties(self):
        """The policy's head is its embedding, although the draft's copy had the same bits, and has the shorter name."""
        def policy(number, embedding, has_head):
            tensors = masters(number)
            return {embedding: tensors[EMBED], UP: tensors[UP]} | ({HEAD: tensors[EMBED]} if has_head else {})

        for embedding, base_has_head in (EMBED, True), ("model.language_model.embed_tokens.weight", False):
            base = self.add(self.save(bf16(policy(0, embedding, base_has_head))), self.save(bf16(draft(0))))
            self.every_way(base, bf16(policy(1, embedding, not base_has_head) | prefixed(draft(2))),
                           self.save(bf16(policy(1, embedding, base_has_head) | prefixed(draft(2)))))

    def projection(self):
        """The policy is projected as it is without a draft, here one in another dtype."""
        policy = self.save(bf16(masters(0)), dtype="bfloat16")
        both = self.add(policy, self.save(f16(draft(0))))
        self.tool("project", policy, "--to", "fp8-block128", "-o", alone := self.place())
        for options in ("--to", "fp8-block128"), ("--like", alone):
            self.tool("project", both, *options, "-o", out := self.place())
            check(tensors_in(out) == tensors_in(alone) | stored(prefixed(bf16(f16(draft(0))))), f"{options}: the tensors differ")
            check(files_in(out)["config.json"] == files_in(alone)["config.json"], f"{options}: the configuration differs")
            check(files_in(out)[CONFIG] == files_in(both)[CONFIG], f"{options}: the draft's configuration differs")
        self.tool("project", self.save(masters(0) | prefixed(draft(0)) | {"extra.weight": masters(0)[UP]}, dtype="float32"),
                  "--like", both, "-o", out := self.place())
        check(json.loads(files_in(out)["config.json"])["dtype"] == "bfloat16" and tensors_in(out)["extra.weight"][0] == "BF16",
              "the policy has taken the draft's dtype")

    def further_precision(self):
        self.host.set("publish", precisions="bf16,fp8")
        self.host.restart()
        self.begin(self.add(self.save(bf16(masters(0))), self.save(bf16(draft(0)))))
        island, publisher = Island(self.host, policy=f"{self.host.fleet.policy}.fp8"), godwit.Publisher()
        for number, given in enumerate((prefixed(draft(1)), {}), 1):
            done = publisher.publish(bf16(masters(number) | given))
            self.tool("project", self.save(bf16(masters(number))), "--to", "fp8-block128", "-o", alone := self.place())
            wanted = tensors_in(alone) | stored(prefixed(bf16(draft(1))))
            island.equals(done.version, {name: np.frombuffer(data, "u1") for name, (_, data) in wanted.items()})


def test():
    os.environ["PYTHONPATH"] = str(TOP / "contrib/python")
    with trainer_host(["fp8"]) as host:
        s = Drafts(host)
        in_order(s.first_checkpoint, s.steps, s.ties, s.projection, s.further_precision)


if __name__ == "__main__":
    main(test)
