"""PublishCallback under the real Trainer and TRL's SFTTrainer. An island must hold what the trainer's own tools make of the model."""

from __future__ import annotations

import copy
import multiprocessing
import os
import shutil
import sys
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest import TestCase, mock

os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", TORCHDYNAMO_DISABLE="1", GLOO_SOCKET_IFNAME="lo")

import pyarrow
import torch
import torch.distributed as dist
from datasets import Dataset
from forked_ranks import join_group
from peft import LoraConfig, PeftModel, PromptTuningConfig, get_peft_model, get_peft_model_state_dict
from safetensors.torch import load_file, save_file
from test_hooks import Host, Island, bits, check, main, raises, trainer_host
from tokenizers import Tokenizer, models
from torch.distributed.fsdp import fully_shard
from transformers import (AutoModelForCausalLM, AutoTokenizer, PreTrainedTokenizerFast, Qwen3MoeConfig, Trainer, TrainerCallback,
                          TrainerState, TrainingArguments)
from trl import SFTConfig, SFTTrainer

from godwit import Publisher
from godwit.add_draft import add_draft
from godwit_trainers import fsdp
from godwit_trainers._trl_adapters import AdapterSync
from godwit_trainers.adapter import _sample
from godwit_trainers.callback import PublishCallback
from godwit_trainers.model_state import merged_state
from godwit_trainers.ranks import Ranks
from godwit_trainers.start_files import _Checkpoint, check_start_files
from godwit_trainers.trl import WeightTransfer
from harness import POLICY

ROWS = [list(range(n, n + 8)) for n in range(32)]
DATA = Dataset(pyarrow.table({"input_ids": ROWS, "labels": ROWS}), fingerprint="rows")
TRAINING = {"max_steps": 4, "save_steps": 2, "learning_rate": 1e-2, "per_device_train_batch_size": 2, "use_cpu": True, "bf16": False,
            "gradient_checkpointing": False, "report_to": [], "disable_tqdm": True, "logging_strategy": "no"}


def load(host: Host, dtype: torch.dtype = torch.float32) -> Any:
    return AutoModelForCausalLM.from_pretrained(host.fleet.root / "base", dtype=dtype, experts_implementation="eager")


def lora(**more: Any) -> LoraConfig:
    return LoraConfig(r=2, target_modules=["q_proj", "o_proj"], task_type="CAUSAL_LM", **more)


def arguments(host: Host, kind: type = TrainingArguments, **more: Any) -> Any:
    return kind(str(host.fleet.root / "out"), **TRAINING | more)


def saved_bits(model: Any, directory: Path) -> dict[str, Any]:
    copy.deepcopy(model).bfloat16().save_pretrained(directory)
    return bits(load_file(directory / "model.safetensors"))


def serves(host: Host, version: int, weights: dict[str, Any]) -> str:
    """Returns the run's ID."""
    with Publisher() as publisher:
        check(publisher.newest == version, f"the newest version is {publisher.newest}, not {version}")
    island = Island(host)
    island.equals(version, weights, run := host.must_status()["policies"][0]["run"])
    return run


def resumes(host: Host) -> None:
    """A job without settings begins the run. The next resumes from step 2 with other data, and the third starts over."""
    runs = set()
    for steps, checkpoint in (4, None), (3, str(host.fleet.root / "out/checkpoint-2")), (1, None):
        model = load(host)
        trainer = Trainer(model, arguments(host, max_steps=steps, seed=steps), train_dataset=DATA, callbacks=[PublishCallback()])
        trainer.train(checkpoint)
        runs.add(serves(host, steps, saved_bits(model, host.fleet.root / f"saved-{steps}")))
    check(len(runs) == 3, "a job has not rewound the run")


def quantised(host: Host) -> None:
    """The run has begun with a quantised checkpoint, which the default of `checkpoint` must not replace."""
    def project(masters: Path) -> Path:
        host.fleet.tools.call("project", str(masters), "-o", f"{masters}-fp8", "--to", "fp8-channel")
        return Path(f"{masters}-fp8")

    Publisher("served", checkpoint=project(host.fleet.root / "base")).close()
    model = load(host, torch.bfloat16)
    Trainer(model, arguments(host), train_dataset=DATA, callbacks=[PublishCallback()]).train()
    saved_bits(model, host.fleet.root / "trained")
    serves(host, 4, bits(load_file(project(host.fleet.root / "trained") / "model.safetensors")))


def merges(host: Host) -> None:
    """TRL's SFTTrainer on a bf16 base, which merging and unmerging in place would change; and LoRA's variants."""
    tokenizer = PreTrainedTokenizerFast(tokenizer_object=Tokenizer(models.WordLevel({"end": 63}, "end")), eos_token="end")
    experts = ["mlp.experts.gate_up_proj", "mlp.experts.down_proj"]
    for n, config in enumerate((lora(use_dora=True, modules_to_save=["lm_head"]),
                                lora(target_parameters=experts, trainable_token_indices=[3, 4]))):
        model = load(host, torch.bfloat16)
        before = [(p, p.detach().clone()) for p in model.parameters()]
        trainer = SFTTrainer(model, arguments(host, SFTConfig, loss_type="nll", dataset_kwargs={"skip_prepare_dataset": True}),
                             train_dataset=DATA, processing_class=tokenizer, peft_config=config, callbacks=[PublishCallback("sft")])
        trainer.train()
        check(all(torch.equal(p, old) for p, old in before), "the base weights have changed")
        merged = saved_bits(trainer.model.merge_and_unload(), host.fleet.root / f"merged-{n}")
        base = bits(load_file(host.fleet.root / "base/model.safetensors"))
        check(sum(merged[name].tobytes() != base[name].tobytes() for name in base) >= 3, "training has changed too little")
        serves(host, 4, merged)
    with raises(ValueError, "cannot be merged"):
        model = get_peft_model(load(host), PromptTuningConfig(task_type="CAUSAL_LM", num_virtual_tokens=2))
        Trainer(model, arguments(host), train_dataset=DATA, callbacks=[PublishCallback("sft")]).train()


def draft_model(host: Host) -> None:
    """Each step has the draft as it is then. A merged adapter makes the policy's tensors a stream, and a plain model does not."""
    class TrainsDraft(TrainerCallback):
        def on_step_begin(self, *_: Any, **__: Any) -> None:
            draft["fc"].weight.data += 0.25
            draft["lm_head"].weight.data *= 2

    root, draft = host.fleet.root, torch.nn.ModuleDict({"fc": torch.nn.Linear(96, 32), "lm_head": torch.nn.Linear(32, 64, False)})
    (root / "draft").mkdir()
    (root / "draft/config.json").write_text("{}")
    save_file(draft.bfloat16().state_dict(), root / "draft/model.safetensors")
    add_draft(root / "base", root / "draft", root / "both")
    for steps, model in (2, load(host)), (1, get_peft_model(load(host), lora())):
        callbacks = [TrainsDraft(), PublishCallback(checkpoint=root / "both", draft=draft)]
        Trainer(model, arguments(host, max_steps=steps), train_dataset=DATA, callbacks=callbacks).train()
        policy = saved_bits(model.merge_and_unload() if isinstance(model, PeftModel) else model, root / f"saved-{steps}")
        serves(host, steps, policy | bits(draft.state_dict(prefix="draft_model.")))


def has_adapter(island: Island, version: int, model: PeftModel) -> None:
    wanted = get_peft_model_state_dict(model, save_embedding_layers=False)

    def is_there() -> bool:
        files = (island.host.state / "adapters").glob(f"math@{version}.*/adapter_model.safetensors")
        return any(got.keys() == wanted.keys() and all(torch.equal(got[k], wanted[k]) for k in got) for got in map(load_file, files))

    island.host.fleet.wait(f"the island has version {version} of the adapter", 60, is_there)


def adapter(host: Host) -> None:
    os.environ["GODWIT"], island = host.fleet.tools.godwit, None
    for steps, checkpoint in (4, None), (3, str(host.fleet.root / "out/checkpoint-2")):
        model = get_peft_model(load(host), lora())
        trainer = Trainer(model, arguments(host, max_steps=steps), train_dataset=DATA, callbacks=[PublishCallback(adapter="math")])
        trainer.train(checkpoint)
        has_adapter(island := island or Island(host), steps, model)
    island.equals(0, bits(load_file(host.fleet.root / "base/model.safetensors")))
    with raises(ValueError, "needs a PeftModel"):
        Trainer(load(host), arguments(host), train_dataset=DATA, callbacks=[PublishCallback(adapter="math")]).train()


def adapters_of_jobs(host: Host) -> None:
    """Jobs with other run names share the run, also if they start over. One with another base is refused."""
    def train(run: str, steps: int, base: str = "base", **options: Any) -> str:
        model = get_peft_model(AutoModelForCausalLM.from_pretrained(host.fleet.root / base, experts_implementation="eager"), lora())
        callback = PublishCallback(run, adapter=True, **options)
        Trainer(model, arguments(host, max_steps=steps), train_dataset=DATA, callbacks=[callback]).train()
        return callback.adapter

    os.environ["GODWIT"] = host.fleet.tools.godwit
    saved_bits(AutoModelForCausalLM.from_config(load(host).config), host.fleet.root / "other")
    first, second = train("first", 3), train("second", 2, rewind=True)
    with raises(RuntimeError, f"would end the adapters .*{first}"):
        train("third", 1, "other")
    check(train("first", 1) == first, "the job has not got its adapter back")
    listed = {adapter["name"]: adapter["version"] for adapter in host.json("seed", "status", ok=(0, 4))["adapters"]}
    check(listed == {first: 1, second: 2}, f"the run has {listed}")


def adapter_base(host: Host) -> None:
    """After fine-tuning to version 2, only an adapter on those weights is published."""
    def train(base: Any, config: Any = None, more: Any = (), **options: Any) -> Any:
        model = get_peft_model(base, config or lora()) if not isinstance(base, PeftModel) else base
        callbacks = [PublishCallback(adapter="math", **options), *more]
        Trainer(model, arguments(host, max_steps=2), train_dataset=DATA, callbacks=callbacks).train()
        return model

    class Rewinds(TrainerCallback):
        def on_step_begin(self, *_: Any, **__: Any) -> None:
            host.fleet.wait("the adapter is published", 60, lambda: not any(host.fleet.root.glob("out/godwit-adapter-*")))
            Publisher(checkpoint=host.fleet.root / "v2", rewind=True).close()

    os.environ["GODWIT"], tuned = host.fleet.tools.godwit, load(host)
    Trainer(tuned, arguments(host, max_steps=2), train_dataset=DATA, callbacks=[PublishCallback()]).train()
    saved_bits(tuned, host.fleet.root / "v2")
    for dtype in torch.float32, torch.float16:
        with raises(ValueError, "version 2, .* is trained on other weights"):
            train(load(host, dtype))
    # This model still has the name of the original checkpoint.
    model = train(tuned, lora(target_parameters=["mlp.experts.down_proj"]))
    has_adapter(Island(host), 2, model)
    with TestCase().assertLogs("godwit") as logs:
        train(AutoModelForCausalLM.from_pretrained(host.fleet.root / "v2", dtype=torch.float16, experts_implementation="eager"))
    check(any("compared in its place" in line for line in logs.output), f"no warning about the precision: {logs.output}")
    with raises(ValueError, "version 0, .* is trained on other weights"):  # PiSSA moves a part of the base into the adapter.
        train(load(host), lora(init_lora_weights="pissa"), rewind=True)
    with raises(ValueError, "model.norm.weight is trained"):
        model = get_peft_model(load(host), lora())
        model.get_base_model().model.norm.requires_grad_()
        train(model)
    with raises(RuntimeError, "has been rewound or replaced|another run began"):  # The rewind may meet a publication.
        train(load(host), more=[Rewinds()])


def adapter_precision(host: Host) -> None:
    """Unrelated weights are refused, whichever side is quantised."""
    def begin(directory: str, is_quantized: bool, **options: Any) -> None:
        base = AutoModelForCausalLM.from_pretrained(root / directory)
        base.is_quantized = is_quantized
        base.register_buffer("unknown_to_the_checkpoint", torch.ones(2))
        callback = PublishCallback(adapter="math", **options)
        callback.on_train_begin(mock.Mock(output_dir=root / "out"), TrainerState(), None, model=get_peft_model(base, lora()))
        callback.on_train_end(None, None, None)

    os.environ["GODWIT"], root = host.fleet.tools.godwit, host.fleet.root
    saved_bits(AutoModelForCausalLM.from_config(load(host).config), root / "other")
    for to in "fp8-channel", "nvfp4":
        host.fleet.tools.call("project", str(root / "base"), "-o", str(root / to), "--to", to)
    for served in "base", "fp8-channel", "nvfp4":
        for is_quantized in False, True:
            with raises(ValueError, "is trained on other weights"):
                begin("other", is_quantized, run=served, checkpoint=root / served)
            begin("base", is_quantized, run=served, checkpoint=root / served)
    # A change in the quantised tensors alone shows too.
    begin("base", False)
    tuned = load(host)
    tuned.model.layers[0].self_attn.v_proj.weight.data *= 2
    saved_bits(tuned, root / "tuned")
    with raises(ValueError, "is trained on other weights"):
        begin("tuned", False, checkpoint=None)
    for is_quantized in False, True:
        with raises(ValueError, "is trained on other weights"):
            begin("tuned", is_quantized, checkpoint=root / "nvfp4")
    with mock.patch.dict(os.environ, GODWIT_START_FILES="warn"):
        begin("tuned", False, checkpoint=root / "nvfp4")

    # TRL's hook cannot publish a quantised base.
    for directory in "base", "tuned":
        ranks = Ranks("trl", checkpoint=root / "base")
        sync = AdapterSync(ranks, mock.Mock(is_quantized=True, name_or_path=str(root / directory)), "math", mock.Mock(), {}, int)
        with raises(ValueError, "its base .* may be another") if directory == "tuned" else nullcontext():
            sync.prepare()
        ranks.close()

    dims = {f"layers.{n}.experts.{e}.{w}.weight": 2 for n in range(61) for e in range(384) for w in ("w1", "w3")}
    sample = _sample(dims | {f"layers.{n}.stacked": 3 for n in range(61)} | {"layers.7.rare.weight": 2})
    check(len(sample) == 34 and {"layers.0.experts.0.w1.weight", "layers.60.experts.383.w3.weight", "layers.60.stacked",
                                 "layers.7.rare.weight"} <= set(sample), f"the sample is {sample}")


def start_files(host: Host) -> None:
    """The engines would use the checkpoint's template, tokenizer and configuration. The error's advice must work."""
    def make(model: Any = None, tokenizer: Any = None, **settings: Any) -> Any:
        config = arguments(host, SFTConfig, max_steps=1, loss_type="nll", dataset_kwargs={"skip_prepare_dataset": True}, **settings)
        return SFTTrainer(model or load(host), config, train_dataset=DATA, processing_class=tokenizer)

    def train(trainer: Any, run: str = "sft", **options: Any) -> None:
        trainer.add_callback(PublishCallback(run, **options))
        trainer.train()

    def attach(model: Any, tokenizer: Any) -> None:
        WeightTransfer(checkpoint=base).attach(mock.Mock(processing_class=tokenizer, **{"accelerator.unwrap_model": lambda _: model}))

    base, template = host.fleet.root / "base", host.fleet.root / "other.jinja"
    words = Tokenizer(models.WordLevel({"end": 0, "turn": 1, "unknown": 2}, "unknown"))
    PreTrainedTokenizerFast(tokenizer_object=words, eos_token="end", chat_template="{{ messages }}").save_pretrained(base)
    template.write_text("{{ messages[0] }}")
    longer, padded = AutoTokenizer.from_pretrained(base), AutoTokenizer.from_pretrained(base)
    longer.add_tokens(["<tool>"])
    padded.add_special_tokens({"pad_token": "<pad>"})
    stretched = AutoModelForCausalLM.from_pretrained(base, rope_parameters={"rope_type": "linear", "factor": 2.0, "rope_theta": 1e4})
    for reason, trainer in (("the chat template differs", make(chat_template_path=str(template))),
                            ("would not stop at the end token 'turn'", make(eos_token="turn")),
                            ("vocabulary differs .* '<tool>'", make(tokenizer=longer)),
                            ("rope_parameters.factor is 2.0", make(stretched))):
        with raises(ValueError, reason):
            train(trainer)
    check(Publisher().newest is None, "a run has begun before the check")
    train(make(tokenizer=padded))

    with Publisher(checkpoint=base) as publisher, raises(ValueError, "rope_parameters"):
        fsdp.publish(publisher, stretched)
    with raises(ValueError, "rope_parameters.*GODWIT_START_FILES=warn"):
        attach(stretched, padded)
    with raises(ValueError, "rope_parameters"):  # The daemon knows the run's checkpoint.
        fsdp.publish(Publisher(), stretched)
    with raises(ValueError, "rope_parameters"):
        train(make(stretched), checkpoint=None)
    for unusable in None, host.fleet.root / "deleted":
        with raises(ValueError, "cannot check .* as `checkpoint`"):
            check_start_files(unusable, stretched.config)
    longer.save_pretrained(extended := shutil.copytree(base, host.fleet.root / "extended"))
    with raises(ValueError, "vocabulary differs"):  # This hook is given no tokenizer.
        fsdp.publish(Publisher(checkpoint=base), AutoModelForCausalLM.from_pretrained(extended))
    with TestCase().assertLogs("godwit") as logs:
        check_start_files(base, AutoModelForCausalLM.from_pretrained(base, max_position_embeddings=4096).config)
        with mock.patch.dict(os.environ, GODWIT_START_FILES="warn"):
            attach(stretched, padded)
    for words in "max_position_embeddings is 4096", "rope_parameters.factor is 2.0":
        check(any(words in line for line in logs.output), f"no warning says {words!r}: {logs.output}")
    rope = load(host).config.rope_parameters
    for key, value, matters in (("rope_parameters", rope | {"type": "default"}, False), ("mlp_only_layers", (), False),
                                ("tie_word_embeddings", True, False), ("notes", "other", False), ("use_sliding_window", True, False),
                                ("norm_topk_prob", True, True), ("sliding_window", 4, True), ("hidden_act", "gelu", True)):
        (config := load(host).config).notes = "first"
        config.save_pretrained(host.fleet.root / "noted")
        vars(config)[key] = value
        with raises(ValueError, key) if matters else nullcontext():
            check_start_files(host.fleet.root / "noted", config)
    with mock.patch.object(_Checkpoint, "_stop_tokens", side_effect=KeyError), raises(ValueError, "vocabulary differs"):
        check_start_files(base, load(host).config, longer)
    with raises(ValueError, "vocabulary differs"):
        attach(load(host), longer)
    attach(load(host), AutoTokenizer.from_pretrained(base, chat_template="TRL applies it itself."))

    trainer = make(chat_template_path=str(template))
    trainer.save_model(host.fleet.root / "start")
    train(trainer, "other", checkpoint=host.fleet.root / "start")
    served = Island(host).host.state / "checkpoints" / POLICY / "CURRENT/chat_template.jinja"
    check(served.read_text() == template.read_text(), "the island has another template")


def rank_main(host: Host, rank: int, seen: Any) -> None:
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2", MASTER_ADDR="127.0.0.1",
                      OMP_NUM_THREADS="1")
    join_group(host.fleet.root, rank, 2)
    model, callback = load(host), PublishCallback("ranks")
    Trainer(model, arguments(host, ddp_backend="gloo", max_steps=2), train_dataset=DATA, callbacks=[callback]).train()
    if not rank:
        saved_bits(model, host.fleet.root / "v2")
    seen.wait(600)
    seen.wait(600)

    # The Trainer offers FSDP only on accelerators, so the callback is called here as it would be there.
    model = get_peft_model(load(host), lora(init_lora_weights=False))
    for parameter in model.parameters():
        dist.broadcast(parameter.data, 0)
    merged = copy.deepcopy(model).merge_and_unload()
    for module in (*model.get_base_model().model.layers, model):
        fully_shard(module)
    os.environ["GODWIT"], out = host.fleet.tools.godwit, mock.Mock(output_dir=host.fleet.root / "out")
    with raises((ValueError, RuntimeError), "is trained on other weights"):
        PublishCallback("ranks", adapter="math").on_train_begin(out, TrainerState(), None, model=model)
    sharded = PublishCallback("lora", adapter="math")
    sharded.on_train_begin(out, TrainerState(), None, model=model)
    sharded.on_train_end(None, None, None)
    callback.on_train_begin(None, TrainerState(global_step=7), None, model=model)
    callback.on_train_end(None, None, None)
    model(torch.tensor(ROWS[:1]), labels=torch.tensor(ROWS[:1])).loss.backward()
    if not rank:
        saved_bits(merged, host.fleet.root / "v7")
    seen.wait(600)
    seen.wait(600)

    # An adapter on a tied head cannot be served. The publisher sees that only if it gets the embeddings whole as well.
    torch.manual_seed(0)
    tied = AutoModelForCausalLM.from_config(type(merged.config)(**{**merged.config.to_dict(), "tie_word_embeddings": True}))
    state = dict(merged_state(fully_shard(get_peft_model(tied, LoraConfig(r=2, target_modules=["lm_head"])))))
    check(type(state["model.embed_tokens.weight"]) is type(state["lm_head.weight"]) is torch.Tensor, "the two cannot be compared")


def ranks(host: Host) -> None:
    """Two ranks of DDP, and then of FSDP2 with LoRA."""
    fork = multiprocessing.get_context("fork")
    seen = fork.Barrier(3)
    children = [fork.Process(target=rank_main, args=(host, rank, seen), daemon=True) for rank in range(2)]
    for child in children:
        child.start()
    for version in 2, 7:
        host.fleet.wait("the ranks have published", 600, lambda: seen.n_waiting == 2 or any(child.exitcode for child in children))
        check(not any(child.exitcode for child in children), "a rank has failed")
        seen.wait(600)
        serves(host, version, bits(load_file(host.fleet.root / f"v{version}/model.safetensors")))
        seen.wait(600)
    for child in children:
        child.join(600)
        check(child.exitcode == 0, f"a rank ended with {child.exitcode}")


def adapter_sync_main(host: Host, rank: int) -> None:
    join_group(host.fleet.root, rank, 2)
    for is_changed, version in (False, 0), (True, 1), (True, 1):
        model, pool = load(host), mock.Mock(adapters=lambda: {"math": 7})
        model.model.norm.weight.data += is_changed
        if not rank:
            saved_bits(model, host.fleet.root / f"v{version}")
        model = get_peft_model(model, lora(init_lora_weights=False))
        model.save_pretrained(directory := host.fleet.root / f"adapter{rank}")
        fully_shard(model)
        generation, all_ranks = mock.Mock(_lora_dir=str(host.fleet.root)), Ranks("job", checkpoint=host.fleet.root / "base")
        if is_changed and all_ranks.publisher.newest == 0:
            with raises(RuntimeError, "version 0 is not the adapter's base.* would end the adapters math"):
                AdapterSync(all_ranks, model, "other", pool, {}, int).prepare()
        (sync := AdapterSync(all_ranks, model, "math", pool, {}, lambda: 7)).prepare()
        if not rank:
            sync.attach_to_generation(generation)
            generation.vllm_client.load_lora_adapter("trl-policy-v1", str(directory))
            listed, = host.json("seed", "status")["adapters"]
            check((listed["from"], listed["to"]) == (version, version), f"the adapter is not for version {version}: {listed}")
            check(pool.mock_calls == [mock.call.update(version), mock.call.wait_adapter("math", 7)] and listed["version"] == 7,
                  f"the hook has not waited: {pool.mock_calls}")
        all_ranks.close()
        dist.barrier()


def adapter_sync(host: Host) -> None:
    """TRL's hook leaves the newest version alone if that is the adapter's base, and otherwise publishes the base."""
    os.environ["GODWIT"] = host.fleet.tools.godwit
    context = multiprocessing.get_context("fork")
    children = [context.Process(target=adapter_sync_main, args=(host, rank), daemon=True) for rank in (0, 1)]
    for child in children:
        child.start()
    host.fleet.wait("the ranks end", 600, lambda: any(c.exitcode for c in children) or not any(c.is_alive() for c in children))
    check(not any(child.exitcode for child in children), "a rank has failed")
    serves(host, 1, bits(load_file(host.fleet.root / "v1/model.safetensors")))


def test() -> None:
    torch.set_num_threads(1)
    config = Qwen3MoeConfig(vocab_size=64, hidden_size=32, moe_intermediate_size=16, num_hidden_layers=1, num_attention_heads=2,
                            num_key_value_heads=1, num_experts=2, num_experts_per_tok=2)
    # The cases that fork come first.
    for name in sys.argv[1:] or ("adapter_sync", "ranks", "resumes", "quantised", "merges", "draft_model", "adapter",
                                 "adapters_of_jobs", "adapter_base", "adapter_precision", "start_files"):
        with trainer_host() as host:
            AutoModelForCausalLM.from_config(config).bfloat16().save_pretrained(host.fleet.root / "base")
            globals()[name](host)
        print(f"{name}: the island has the trainer's bits")


if __name__ == "__main__":
    main(test)
