#!/usr/bin/python3
"""LoRA adapters reach fake engines of both kinds through their routes: the trainer's bytes, only under the base that they are
signed for, and one version for the whole of a request (proto/ADAPTERS.md)."""
import json
import zlib
from pathlib import Path
from typing import Any, List

import numpy as np
from harness import POLICY, Asked, Host, Reply, ask, body_of, check, hosts_of, in_order, main, write
from harness.publishing import trainer_host
from exports import ends, seed, write_shard
from trust_ref import read_head, read_manifest

WEIGHTS, MODULE, MOST = "adapter_model.safetensors", "base_model.model.model.layers.0", 48
RNG = np.random.default_rng(1)


def adapter(folder: Path, factors: str = "AB", module: str = MODULE, rows: int = 512, columns: int = 1024) -> Path:
    shapes = {"A": (4, columns), "B": (rows, 4)}
    write_shard(folder / WEIGHTS, {f"{module}.lora_{f}.weight": RNG.integers(0, 65536, shapes[f], "u2") for f in factors})
    (folder / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 4}')
    return folder


class Island:
    def __init__(self, trainer: Host, kind: str) -> None:
        self.fleet, self.kind, self.host = trainer.fleet, kind, trainer.fleet.add_gated(kind, kind=kind, drain="60s", wait="0")
        self.port = self.fleet.gates[self.host]
        self.host.join(trainer)
        self.folders = self.host.state / "adapters"
        self.start_engine()

    def start_engine(self) -> None:
        self.engine = self.fleet.start_scripted(self.host)

    def body(self, name: str, words: str = "", tokens: int = 1, **more: Any) -> bytes:
        return body_of(f"lora=1 {words}", tokens, model=name if self.kind == "vllm" else f"fake:{name}", **more)

    def ask(self, name: str, **more: Any) -> Reply:
        return ask(self.port, self.body(name, **more))

    def endless(self, name: str, number: int) -> Asked:
        asked = Asked(self.port, self.body(name, f"id={number} rate=10", 10000))
        self.engine.heard(f"took {number} ")
        return asked

    def loaded(self) -> List[str]:
        return [card["id"] for card in ask(self.engine.port, path="/v1/models", method="GET").json()["data"][1:]]

    def serves(self, name: str, version: int, folder: Path) -> str:
        self.fleet.wait(f"{self.kind} serves {name}@{version}", 60, lambda: self.ask(f"{name}@{version}").status == 200)
        since = len(self.engine.lines())
        label = self.ask(name).headers["policy-adapter"]
        check(label.startswith(f"{name}@{version}."), f"{name} is {label}")
        check(self.engine.heard("uses ", since) == f"uses {label} {zlib.adler32((folder / WEIGHTS).read_bytes())}", "other bytes")
        for file in folder.glob("adapter_*"):
            check(file.read_bytes() == (self.folders / label / file.name).read_bytes(), f"{file.name} of {label} differs")
        return label

    def refuses(self, name: str, retryable: bool, words: str, **more: Any) -> None:
        self.fleet.wait(f"{name} is refused: {words}", 30, lambda: words.encode() in self.ask(name, **more).body)
        r = self.ask(name, **more)
        check((r.status, r.error()["retryable"]) == (409, retryable), f"{name}: {r}")

    def shows(self, name: str, version: int, state: str, asked: Host) -> None:
        """In its own status, and in another host's health."""
        it = {"name": name, "version": version, "state": state}
        self.fleet.wait(f"status has {it}", 30, lambda: it in self.host.must_status()["health"][0]["adapters"])
        check(it in hosts_of(asked.health(POLICY))[self.host.name]["adapters"], f"health lacks {it}")
        for verb in ("health", "status"):
            said = self.host.call(verb, ok=(4 if state == "refused" else 0,))
            check(f"adapter {name} version {version}: {state}" in said, said)

    def drops(self, label: str) -> None:
        self.fleet.wait(f"{label} is gone", 30, lambda: label not in self.loaded() and not (self.folders / label).exists())


class Story:
    def __init__(self, trainer: Host) -> None:
        self.trainer, self.fleet, self.top = trainer, trainer.fleet, trainer.fleet.root
        self.math, self.code = adapter(self.top / "math"), adapter(self.top / "code")

    def publish(self, folder: Path, *options: object, status: int = 0, says: str = "") -> None:
        ends(self.trainer, status, [says], "seed", "publish", folder, "--adapter", folder.name, *options)

    def other_classes(self) -> None:
        """An adapter must name modules of the base, under any of the names that engines follow."""
        def begin(config: dict, *names: str) -> None:
            folder = self.top / f"class-{len(list(self.top.glob('class-*')))}"
            write_shard(folder / "model.safetensors", {name: np.zeros((8, 4), "u2") for name in names})
            (folder / "config.json").write_text(json.dumps(config))
            seed(self.trainer, "publish", folder, "--run-name", folder.name)

        def publish(*modules: str, lacks: str = "", has: str = "") -> None:
            write_shard(adapter(self.top / "classes") / WEIGHTS, {
                f"base_model.model.{m}.lora_{f}.weight": np.zeros(shape, "u2")
                for m in modules for f, shape in (("A", (4, 4)), ("B", (8, 4)))})
            self.publish(self.top / "classes", status=6 if lacks else 0,
                         says=lacks and f"adapts {lacks}, but the base has names such as {has}")

        self.publish(self.math, status=6, says="base model first")
        q, mlp = "layers.0.self_attn.q_proj", "model.layers.0.mlp"
        begin({}, f"model.{q}.weight", f"{mlp}.down_proj.weight_packed", f"{mlp}.experts.0.up_proj.weight")
        publish(f"model.{q}", f"{mlp}.down_proj", f"{mlp}.experts", f"{mlp}.experts.base_layer", "lm_head")
        for other in q, f"model.language_model.{q}", "model.layers.1.self_attn.q_proj":
            publish(other, lacks=other, has=f"model.{q}.weight")
        publish(f"model.{q}", f"{mlp}.fc1", lacks=f"{mlp}.fc1")
        begin({"vision_config": {}}, f"language_model.model.{q}.weight")
        publish(f"model.language_model.{q}")
        publish(f"model.{q}")
        begin({"num_experts": 4}, f"model.{q}.weight", f"{mlp}.experts.0.up_proj.weight")
        self.ranks(f"model.{q}", f"{mlp}.experts")

    def ranks(self, q: str, experts: str) -> None:
        """The factors of each module have the rank 2, and the base has four experts."""
        plain, side_by_side, stacked = ((2, 4), (8, 2)), ((8, 4), (8, 8)), ((4, 2, 4), (4, 8, 2))
        for module, shapes, r, pattern, is_healthy in (
                (q, plain, 2, None, True), (q, plain, 8, {}, False), (q, plain, 1, {}, False),
                (q, plain, 8, {"q_proj": 2}, True), (q, plain, 8, {"proj": 2}, False), (q, plain, 2, {q: 8}, False),
                (q, plain, 8, {r"^model\.layers\.\d+\..*(q|k)_proj": 2, "q_proj": 4}, True),
                (q, plain, 8, {r"layers\.[1-9]\..*": 2}, False), (q, plain, 2, {".*_proj": 4, "q_proj": 2}, False),
                (q, plain, 8, {r"(?!k)\w_proj": 2}, True), (q, plain, 8, {r"(?!k)\w_proj": 4}, False),
                (q, plain, 2, {"k" + "+" * 60: 8, "(" * 60 + "k" + ")+" * 60: 8, "(k*)*" * 50: 8}, True),
                (q, plain, 2, {r"q_proj.+?": 8}, True),
                ("lm_head", plain, 8, {}, False), (experts, side_by_side, 2, {}, True), (experts, side_by_side, 8, {}, False),
                (f"{experts}.base_layer", side_by_side, 1, {r".*\.gate_up_proj": 2}, True),
                (experts, side_by_side, 1, {r".*\.gate_up_proj": 2}, True), (experts, side_by_side, 1, {"q_proj": 2}, False),
                (f"{experts}.down_proj", stacked, 2, {}, True), (f"{experts}.down_proj", stacked, 4, {}, False)):
            folder = self.top / "ranks"
            write_shard(folder / WEIGHTS, {f"base_model.model.{module}.lora_{f}.weight": np.zeros(shape, "u2")
                                           for f, shape in zip("AB", shapes)})
            config = {"r": r, "rank_pattern": pattern, "alpha_pattern": {"q_proj": 64}, "use_rslora": True}
            (folder / "adapter_config.json").write_text(json.dumps(config))
            self.publish(folder, status=0 if is_healthy else 1, says="" if is_healthy else "its factors have the rank 2")

    def refusals(self) -> None:
        base = write(self.top / "v0", 0)
        seed(self.trainer, "publish", base, "--run-name", "first")
        self.publish(base, status=1, says="not a LoRA adapter")
        self.publish(adapter(self.top / "half", "A"), status=1, says=f"{MODULE}.lora_B.weight is missing")
        for text, cause in (('{"r"', "line 1, column 5"), ('{\n  "r": 4,\n}', "line 3, column 1: trailing comma"),
                            ("\ufeff{}", "line 1, column 1: a byte order mark"), ("{}{}", "line 1, column 3: more text")):
            (adapter(self.top / "torn") / "adapter_config.json").write_text(text)
            self.publish(self.top / "torn", status=1, says=f"adapter_config.json is not valid JSON at {cause}")
        self.publish(adapter(self.top / "other", rows=256), status=6, says="256 x 1024, but the base has 512 x 1024")
        self.publish(adapter(self.top / "transposed", rows=1024, columns=512))
        self.trainer.call("seed", "withdraw", "transposed")
        self.publish(self.math, "--adapter", "../x", status=2, says="name")
        self.publish(self.math, "--bases", "3", status=6, says="base version 3")
        ends(self.trainer, 2, ["--adapter"], "seed", "publish", self.math)

    def fresh_islands(self) -> None:
        self.publish(self.math, says="version 0 of adapter math")
        self.publish(self.math, says="nothing was published")
        self.publish(self.code, "--bases", "0-", "--version", 7)
        self.publish(self.math, "--adapter", "code", "--version", 7, status=2, says="different content")
        self.publish(self.code, "--version", 6, status=2, says="cannot go back")
        self.trainer.kill()
        self.trainer.start()
        self.vllm, self.sglang = self.islands = [Island(self.trainer, kind) for kind in ("vllm", "sglang")]
        for i in self.islands:
            i.serves("math", 0, self.math)
            i.serves("code", 7, self.code)
            i.refuses("code@8", True, "code@7")
            i.refuses("code@6", False, "code@7")
            i.refuses("math", False, "base versions 0 to 0", weight_version={"min_version": 1})
            check("policy-adapter" not in ask(i.port, body_of("")).headers, "the base's reply names an adapter")
        r = ask(self.sglang.port, body_of("lora=1", lora_path="math"), path="/generate")
        check(r.status == 200 and r.headers["policy-adapter"].startswith("math@0."), f"lora_path: {r}")
        check(ask(self.sglang.port, body_of("", model="math")).status == 400, "SGLang's base answers in an adapter's name")

    def signed(self) -> None:
        """As the second reader finds it in the mirror."""
        path = self.top / "mirror/heads" / POLICY
        self.fleet.wait("the mirror has a head", 30, path.exists)
        head = read_head(path.read_bytes())
        check([a[:2] for a in head["adapters"]] == [("math", 0), ("code", 7)], f"the head lists {head['adapters']}")
        base, code = (read_manifest((self.top / "mirror/manifests" / i.hex()).read_bytes())
                      for i in (head["manifest"], head["adapters"][1][2]))
        check([code[k] for k in ("kind", "run", "from", "to", "before")] == [3, base["run"], 0, 2**63 - 1, base["after"]], f"{code}")

    def next_version(self) -> None:
        """The old one serves while the engine refuses the new, and stays for the request that has it."""
        i, old = self.vllm, self.vllm.serves("math", 0, self.math)
        request = i.endless("math", 1)
        i.engine.tell("route /v1/load_lora_adapter 500")
        self.math = adapter(self.top / "broadcasts/step_5")
        (self.math / "STABLE").touch()
        for says in (["version 5 of adapter math"], []):
            ends(self.trainer, 0, says, "seed", "watch", self.math.parent, "--preset", "prime-rl", "--adapter", "math", "--once")
        i.refuses("math@5", True, "refused by the engine")
        i.shows("math", 5, "refused", self.trainer)
        check(i.ask("math").headers["policy-adapter"] == old, "the old version does not stand in")
        i.engine.tell("route /v1/load_lora_adapter 200")
        for island in self.islands:
            island.serves("math", 5, self.math)
        i.shows("math", 5, "loaded", self.trainer)
        self.sglang.drops(old)
        check(old in i.loaded() and (i.folders / old).exists(), "unloaded under a request")
        request.leave()
        i.drops(old)

    def engine_without_adapters(self) -> None:
        i, flags = self.vllm, "--enable-lora and VLLM_ALLOW_RUNTIME_LORA_UPDATING=1"
        i.engine.tell("route /v1/load_lora_adapter 404")  # as vLLM does without its variable
        self.publish(self.code, "--adapter", "more")
        i.refuses("more", True, flags)
        self.fleet.wait("health names the flags", 60,
                        lambda: flags in (hosts_of(self.trainer.health(POLICY))[i.host.name]["last_error"] or ""))
        i.engine.stop()
        i.start_engine()
        i.serves("more", 0, self.code)
        ends(self.trainer, 0, [], "seed", "withdraw", "more")

    def misread_by_an_engine(self) -> None:
        """PEFT writes every setting, also for a plain adapter."""
        plain = {"peft_type": "LORA", "r": 4, "bias": "none", "use_rslora": False, "alpha_pattern": {}, "rank_pattern": {},
                 "modules_to_save": None, "layer_replication": [], "init_lora_weights": "gaussian"}
        changes = [{"use_rslora": True}, {"alpha_pattern": {"down_proj": 64}}, {"modules_to_save": ["norm"]}, {"bias": "all"},
                   {"init_lora_weights": "pissa"}, {"target_parameters": ["mlp.experts.down_proj"]}, {}]
        for version, change in enumerate(changes):
            folder = adapter(self.top / "scaled")
            (folder / "adapter_config.json").write_text(json.dumps(plain | change, indent=2))
            self.publish(folder)
            self.vllm.serves("scaled", version, folder)
            for setting in change:
                self.sglang.refuses("scaled", True, f"SGLang does not read {setting}")
                self.sglang.shows("scaled", version, "refused", self.trainer)
                check(not any(label.startswith("scaled") for label in self.sglang.loaded()), f"loaded with {setting}")
        self.sglang.serves("scaled", version, folder)
        for number, wrapper in enumerate(("_orig_mod.", "module."), version + 1):  # of torch.compile, and of DDP
            self.publish(adapter(folder, module=wrapper + MODULE))
            self.sglang.serves("scaled", number, folder)
            self.vllm.refuses(f"scaled@{number}", True, f"names contain {wrapper}")
        for name, kind in ((f"{MODULE}.vision_module.weight", "vision and audio towers"), (f"{MODULE}.bias", "not LoRA factors"),
                           ("base_model.model.score.weight", "outside the numbered layers")):
            write_shard(folder / WEIGHTS, {name: np.zeros(4, "u2")})
            self.publish(folder)
            self.vllm.serves("scaled", number := number + 1, folder)
            self.sglang.refuses(f"scaled@{number}", True, kind)
        for outputs in 64, 32:  # of the experts' first projection, with a gate and without one
            shapes = {"base_layer.lora_A": (8, 16), "base_layer.lora_B": (outputs, 8), "lora_A": (8, 32), "lora_B": (16, 8)}
            write_shard(folder / WEIGHTS, {f"{MODULE}.experts.{name}.weight": np.zeros(shape, "u2") for name, shape in shapes.items()})
            self.publish(folder)
            if outputs == 64:
                self.vllm.serves("scaled", number := number + 1, folder)
        self.vllm.refuses(f"scaled@{number + 1}", True, "expects a gate projection")
        ends(self.trainer, 0, [], "seed", "withdraw", "scaled")

    def rewound(self) -> None:
        """An abandoned version does not stand in, whether the new one has the same number or a lower one."""
        i = self.vllm
        for version in 5, 4:
            i.engine.tell("route /v1/load_lora_adapter 500")
            self.math = adapter(self.top / "math")
            self.publish(self.math, "--version", version, status=2, says="--rewind")
            self.publish(self.math, "--version", version, "--rewind")
            i.refuses("math", True, "refused by the engine")
            i.engine.tell("route /v1/load_lora_adapter 200")
            i.serves("math", version, self.math)
        self.publish(self.math, "--version", 5)

    def base_moves(self) -> None:
        label, request = self.vllm.serves("math", 5, self.math), self.vllm.endless("math", 2)
        spans = self.sglang.endless("code", 3)
        seed(self.trainer, "publish", write(self.top / "v1", 1))
        self.sglang.refuses("math", False, "base versions 0 to 0")
        self.fleet.wait("version 1 is staged", 30, lambda: self.vllm.host.must_status()["engine"]["staged"] == 1)
        check(ask(self.vllm.engine.port, body_of("")).versions() == [0], "the base changed under an adapter that is bound to it")
        request.leave()
        spans.leave()
        for i in self.islands:
            i.refuses("math", False, "base versions 0 to 0")
            i.engine.heard(f"unloaded {label}")
            check(i.ask("code").versions() == [1], "an adapter for all later bases is not served")

    def restarts(self) -> None:
        def is_back() -> bool:
            reply = self.sglang.ask("code")
            check(reply.status in (200, 409, 502, 503), f"an engine was sent a request for an adapter that it lacks: {reply}")
            return reply.status == 200

        self.sglang.serves("code", 7, self.code)
        self.sglang.engine.stop()
        self.sglang.start_engine()
        # It asks many times between the pauses, since the new engine lacks the adapter only for a moment.
        self.sglang.fleet.wait("the adapter is served again", 60, lambda: any(is_back() for _ in range(200)))
        label = self.sglang.serves("code", 7, self.code)
        i = self.vllm
        i.host.kill()
        file = i.folders / label / WEIGHTS
        file.write_bytes(file.read_bytes()[:-8] + bytes(8))
        for name, folder in (("theirs", self.code), ("left@1.00000000", adapter(i.folders / "left@1.00000000"))):
            ask(i.engine.port, json.dumps({"lora_name": name, "lora_path": str(folder)}).encode(), path="/v1/load_lora_adapter")
        i.host.start()
        i.serves("code", 7, self.code)
        i.drops("left@1.00000000")
        check(i.ask("theirs").status == 200, "somebody else's adapter was unloaded")
        i.host.stop()

    def many(self) -> None:
        i, label = self.sglang, self.sglang.serves("code", 7, self.code)
        for name in ("code", "math"):
            ends(self.trainer, 0, [], "seed", "withdraw", name)
        ends(self.trainer, 1, ["no adapter code"], "seed", "withdraw", "code")
        folders = [adapter(self.top / f"{n:032}") for n in range(MOST)]
        for folder in folders:
            self.publish(folder)
        self.publish(self.code, status=1, says=f"at most {MOST}")
        seed(self.trainer, "gc", "--keep", 0)
        check([a["name"] for a in seed(self.trainer, "status")["adapters"]] == [f.name for f in folders], "status lists others")
        for folder in folders:
            i.serves(folder.name, 0, folder)
        i.drops(label)
        for place in (i.host.state, self.trainer.state, self.top / "mirror"):
            self.fleet.wait(f"{place} has these and two bases", 30, lambda: len(list((place / "objects").iterdir())) == MOST + 2)
        seed(self.trainer, "publish", self.top / "v0", "--run-name", "another")
        self.fleet.wait("a new run has none", 60, lambda: not i.loaded() and not any(i.folders.iterdir()))
        i.host.stop()


def test() -> None:
    with trainer_host() as trainer:
        (trainer.fleet.root / "mirror").mkdir()
        trainer.set("publish", mirror=str(trainer.fleet.root / "mirror"))  # from its next start on
        s = Story(trainer)
        in_order(s.other_classes, s.refusals, s.fresh_islands, s.signed, s.next_version, s.engine_without_adapters,
                 s.misread_by_an_engine, s.rewound, s.base_moves, s.restarts, s.many)


main(test)
