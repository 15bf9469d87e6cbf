#!/usr/bin/env python3
"""test_draft.py [vllm|sglang]... [STORY]...: a run's EAGLE-3 draft model follows training together with its policy.

The references are stock engines that load the policy and the draft from two directories. The policy's head is tied, so an engine
could take the draft's for it. The draft begins with a copy of the policy's embedding, which vLLM would drop for that reason.

vLLM speculates with its runner for GPUs, in Triton's interpreter. SGLang has no kernels for speculation on a CPU, so only its
tensors are compared.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
import tempfile
import urllib.request
from pathlib import Path

import torch
import zoo
from engines import ENGINES, Setup, differences
from safetensors.torch import save_file
from served import BUILD, PATHS, Served, end_on_signals, free_port, island, until
from test_handover import FORK
from test_zoo import route_of, wait_until_settled
from harness import User
from harness.serving import set_rate

sys.path.insert(0, str(PATHS[1]))
import godwit
from godwit.add_draft import add_draft

POLICY = zoo.FAMILIES["qwen3"] | {"num_hidden_layers": 4, "tie_word_embeddings": True}
HOT_TOKENS, TAPS = 256, {"eagle_aux_hidden_state_layer_ids": [0, 1, 2]}
DRAFT = zoo.COMMON | TAPS | {"architectures": ["LlamaForCausalLMEagle3"], "model_type": "llama", "num_hidden_layers": 1,
                             "draft_vocab_size": HOT_TOKENS, "eagle_config": TAPS}


def token_maps(version):
    hot = torch.randperm(zoo.VOCAB, generator=zoo.generator("d2t", version))[:HOT_TOKENS].sort().values
    return {"d2t": hot - torch.arange(HOT_TOKENS), "t2d": torch.isin(torch.arange(zoo.VOCAB), hot)}


def first_draft():
    """The names are those of the checkpoints that SpecForge writes."""
    hidden, inner = DRAFT["hidden_size"], DRAFT["intermediate_size"]
    keys = hidden * DRAFT["num_key_value_heads"] // DRAFT["num_attention_heads"]
    layer = {"self_attn.q_proj": (hidden, 2 * hidden), "self_attn.k_proj": (keys, 2 * hidden), "self_attn.v_proj": (keys, 2 * hidden),
             "self_attn.o_proj": (hidden, hidden), "mlp.gate_proj": (inner, hidden), "mlp.up_proj": (inner, hidden),
             "mlp.down_proj": (hidden, inner), "hidden_norm": (hidden,), "input_layernorm": (hidden,),
             "post_attention_layernorm": (hidden,)}
    shapes = {f"midlayer.{name}": shape for name, shape in layer.items()} | {
        "fc": (hidden, 3 * hidden), "norm": (hidden,), "lm_head": (HOT_TOKENS, hidden)}
    return {f"{name}.weight": (torch.randn(shape, generator=zoo.generator(name, 0)) * 0.06 + (len(shape) == 1)).bfloat16()
            for name, shape in shapes.items()}


class Training:
    """Step 2 leaves the draft out, and step 3 also gives it other tokens."""

    def __init__(self, work):
        self.work, self.policies = work, [zoo.first_version(POLICY)]
        self.policies[0].pop("lm_head.weight", None)
        weights = first_draft() | {"embed_tokens.weight": self.policies[0]["model.embed_tokens.weight"]}
        self.drafts = [weights | token_maps(0)]
        for step in 1, 2, 3:
            self.policies.append(zoo.next_version(self.policies[-1], step))
            weights = weights if step == 2 else zoo.next_version(weights, 10 + step)
            self.drafts.append(weights | token_maps(step // 3))

    def saved(self, step):
        """Returns the directories of the policy and of the draft."""
        paths = self.work / f"policy-{step}", self.work / f"draft-{step}"
        for path, config, tensors in zip(paths, (POLICY, DRAFT), (self.policies[step], self.drafts[step])):
            path.mkdir(exist_ok=True)
            (path / "config.json").write_text(json.dumps(config))
            save_file(tensors, path / "model.safetensors", metadata={"format": "pt"})
        zoo.write_tokenizer(paths[0])
        return paths

    def combined(self, step):
        if not (path := self.work / f"both-{step}").exists():
            add_draft(*self.saved(step), path)
        return path

    def state(self, step):
        return self.policies[step] | {f"draft_model.{name}": tensor for name, tensor in self.drafts[step].items() if step != 2}


def speculating(kind, *more, draft=None):
    if kind.name == "vllm":
        config = {"method": "eagle3", "num_speculative_tokens": 2} | ({"model": str(draft)} if draft else {})
        return Setup(("--speculative-config", json.dumps(config), *more))
    return Setup(("--speculative-algorithm", "EAGLE3", "--speculative-num-steps", "1", "--speculative-eagle-topk", "1",
                  "--speculative-num-draft-tokens", "2", *(("--speculative-draft-model-path", str(draft)) if draft else ()), *more),
                 stand_ins=("no_speculation_kernels", "draft_copies"))


def fresh(kind, training, step):
    """The cache of references knows the draft only by its path, so that has a digest of the draft in it."""
    policy, draft = training.saved(step)
    kept = BUILD / "engine-cache" / f"draft-{kind.reference_key(draft, Setup())}"
    shutil.copytree(draft, kept, dirs_exist_ok=True)
    return kind.fresh(policy, speculating(kind, draft=kept))


def check_equal(server, reference):
    wrong = differences(server.observe(), reference)
    assert not wrong, "\n".join(wrong[:12])


def supervised(kind, user):
    """Returns a class whose servers are started by `godwit serve`, which chooses the checkpoint and the plugin's options."""
    class Supervisor(Served):
        def start(self, argv, env):
            (self.directory / "sitecustomize.py").write_text(FORK)
            words = ["serve", "--name", "island", "--gate", str(free_port()), kind.name, *argv[argv.index("MODEL") + 1:]]
            return super().start([str(user.godwit), *words], env | {"HOME": str(user.home), "GODWIT_PYTHON": sys.executable})

        def _up(self):
            assert "has ended with" not in Path(self.log.name).read_text(errors="replace"), "the engine has been restarted"
            return super()._up()

        def __exit__(self, *error):
            self.child.terminate()
            self.child.wait()
            super().__exit__(*error)

    class Supervised(kind, Supervisor):
        @classmethod
        def command(cls, checkpoint, setup, _):
            return kind.command(checkpoint, setup, None)

    return Supervised


def three_steps(kind, training):
    """With the manual's commands. The first version arrives slowly, so that the engine is started on a stream."""
    reference = fresh(kind, training, 3)
    assert sum(" draft." in path for path in reference["tensors"]) >= 10, "the probe does not see the draft"
    with User(BUILD / "tools/godwit") as user:
        token = user.json("up", "--publish", "tiny", "--advertise", "127.0.0.1")["token"]
        publisher = godwit.Publisher("run", checkpoint=training.combined(0), daemon=user.home / ".local/state/godwit/trainer/run")
        set_rate(user, "500K")
        user.run("up", "--join", token, "--name", "island")
        with publisher, supervised(kind, user)(Path("MODEL"), speculating(kind), {}, forked=False) as server:
            assert "/.stream/" in json.dumps(server.ask(kind.ready_route))
            heads = []
            for step in range(4):
                if step:
                    publisher.publish(training.state(step), step)
                user.run("wait", "--name", "trainer", "--version", step, "--timeout", 120)
                heads.append(next(digest for path, digest in server.tensors().items() if path.endswith(" draft.lm_head.weight")))
            assert heads[1] == heads[2] and len(set(heads)) == 3, heads
            check_equal(server, reference)
            log, health = Path(server.log.name).read_text(errors="replace"), user.health("--name", "trainer")
            assert "keeps its own weights" not in health and "fallback" not in health, health
            assert re.findall(r"godwit: version ([1-9]), stopped for", log) == list("123"), "there was not one pause for each version"
            if kind.name == "vllm":
                with urllib.request.urlopen(f"{server.url}/metrics") as metrics:
                    assert re.search(r"^vllm:spec_decode_num_draft_tokens_total\S* [1-9]", metrics.read().decode(), re.MULTILINE)
            else:
                assert log.count("the draft's copies are renewed") == 4, "they were not renewed once for each version"


def follow(kind, training, setup, reference, route):
    options = {"trust": ["forward"]} if setup.loader_only else {}
    with island(training.combined(0)) as (fleet, current, socket), kind(current, setup, options | {"socket": str(socket)}) as server:
        wait_until_settled(fleet.islands[0], server, 0)
        fleet.publish(training.combined(3))
        assert route_of(status := wait_until_settled(fleet.islands[0], server, 1)) == route, status
        check_equal(server, reference)


def without_speculation(kind, training):
    follow(kind, training, Setup(), kind.fresh(training.saved(3)[0]), "in place")


def reloaded(kind, training):
    """An engine that offloads weights reloads both models."""
    offload = ("--offload-backend", "uva") if kind.name == "vllm" else ("--cpu-offload-gb", "1")
    follow(kind, training, speculating(kind, *offload), fresh(kind, training, 3), "reload")


def another_draft(kind, training):
    """The engine names the last draft, whereas the run keeps its first."""
    policy, draft = training.saved(3)
    with island(training.combined(0)) as (fleet, current, socket), \
            kind(current, speculating(kind, draft=draft), {"socket": str(socket)}) as server:
        fleet.publish(policy)
        assert f"{draft} keeps its own weights" in json.dumps(wait_until_settled(fleet.islands[0], server, 1))
        check_equal(server, fresh(kind, training, 3))


def pipeline(kind, training):
    server = kind(training.combined(0), speculating(kind, "--pp-size", "2"), {"socket": str(training.work / "none")})
    try:
        until("the server ends", lambda: server.child.poll() is not None, 300)
        assert "cannot follow versions in a pipeline" in server.text(), server.text()
    finally:
        server.__exit__(None)


STORIES = {"vllm": (three_steps, without_speculation, reloaded, another_draft),
           "sglang": (three_steps, without_speculation, reloaded, another_draft, pipeline)}


def main(words):
    end_on_signals()
    torch.set_num_threads(1)
    engines, names = [word for word in words if word in ENGINES], {word for word in words if word not in ENGINES}
    chosen = [(engine, story) for engine in engines or ENGINES for story in STORIES[engine] if not names or story.__name__ in names]
    assert names <= {story.__name__ for _, story in chosen}, f"no such story: {names}"
    with tempfile.TemporaryDirectory(prefix="gw-draft-") as work:
        training = Training(Path(work))
        for engine, story in chosen:
            story(ENGINES[engine], training)
            print(f"  ok: {engine}, {story.__name__}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
