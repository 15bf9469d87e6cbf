"""Usage: test_sources.py [miles=DIR] [prime_rl=DIR]

The hooks for Miles and prime-rl run under the code of those frameworks, which are not on PyPI, on two FSDP ranks. The daemons and
the pool are real, and the island's engine is a mock. The training steps need GPUs, so a change of the weights stands in for them.
"""

import importlib
import json
import multiprocessing
import os
import runpy
import subprocess
import sys
from argparse import Namespace
from pathlib import Path
from unittest import mock

import torch
from safetensors.torch import load_file
from test_hooks import check, main, on_ranks, raises
from test_step_metrics import roll_out, served, wait_for
from torch.distributed.fsdp import fully_shard
from transformers import AutoModelForCausalLM, Qwen3MoeConfig

from godwit import Publisher
from godwit_trainers.pool import Pool


def with_ranks(fleet, work):
    fleet.wait = lambda what, seconds, condition: wait_for(what, seconds, condition)
    on_ranks(fleet.trainer, 2, work)


def train(model):
    with torch.no_grad():
        for parameter in model.parameters():
            parameter *= 2


def confirm(base, factor, number):
    """The daemon answers `already` only if the version is put again with the same bits."""
    with Publisher() as publisher:
        tensors = {name: tensor * factor for name, tensor in load_file(base / "model.safetensors").items()}
        check(publisher.publish(tensors, number).already, f"version {number} has other bits")


def miles(fleet, directory):
    """Its own parser reads the manual's flags, and its updater drives the protocol."""
    sys.path.insert(0, directory)
    from miles.backends.fsdp_utils.hf_weight_iterator import FSDPHfWeightIterator
    from miles.backends.training_utils.weight_update.updater import WeightUpdater
    from miles.platforms import current_platform
    from miles.utils.arguments import parse_args
    from miles.utils.distributed_utils import init_gloo_group

    def work(rank):
        init_gloo_group()
        type(current_platform).current_device = lambda _: torch.device("cpu")
        model = fully_shard(AutoModelForCausalLM.from_pretrained(base, dtype=torch.bfloat16))
        state = Namespace(pp=Namespace(rank=0), tp=Namespace(rank=0), is_metrics_rank=rank == 1)
        updater = WeightUpdater(args, model, weights_getter=lambda: None, model_name="qwen3config", quantization_config=None,
                                iterator_factory=FSDPHfWeightIterator.build, parallel_state=state, is_lora=False)
        updater.connect_rollout_engines([], [], [], [])
        for version in range(3):
            updater.update_weights(weight_version=version)
            roll_out(fleet)
            if version and rank:
                metrics = wait_for("the step's record", 60, updater.pop_metrics)
                check(metrics["godwit/version"] == version, f"Miles would log {metrics}")
            train(model)

    base = fleet.root / "base"
    sys.argv[1:] = f"""--train-backend fsdp --hf-checkpoint {base} --num-rollout 2 --rollout-batch-size 2 --global-batch-size 2
        --rollout-external-engine-addrs 127.0.0.1:{fleet.port} --rollout-num-gpus 8 --rollout-num-gpus-per-engine 8
        --sglang-server-concurrency 16384 --router-disable-circuit-breaker --router-disable-health-check
        --update-weight-transfer-mode custom --custom-weight-transfer-protocol-path godwit_trainers.miles.Protocol
        --godwit {{"run":"run"}}""".split()
    args = parse_args()
    check(args.update_weights_timeout > 1800, "Miles would kill the ranks before the pool gives up")
    with_ranks(fleet, work)
    confirm(base, 4, 2)


def launch_prime_rl(fleet, *words):
    return subprocess.run([sys.executable, "-m", "godwit_trainers.prime_rl", "@", "rl.toml", "--dry-run", *words], cwd=fleet.root,
                          capture_output=True, text=True)


def prime_rl(fleet, directory):
    """Its launcher writes the hook's commands, and its own sender and watcher move a mixture of experts in its own layout."""
    sys.path[:0] = [f"{directory}/src", f"{directory}/packages/prime-rl-configs/src"]
    os.environ["PYTHONPATH"] = os.pathsep.join(sys.path)
    config = Qwen3MoeConfig(vocab_size=64, hidden_size=32, intermediate_size=32, moe_intermediate_size=16, num_hidden_layers=2,
                            num_attention_heads=2, num_key_value_heads=1, head_dim=16, num_experts=4, num_experts_per_tok=2)
    AutoModelForCausalLM.from_config(config).bfloat16().save_pretrained(base := fleet.root / "experts")
    Publisher("experts", checkpoint=base).close()
    (fleet.root / "rl.toml").write_text(f"""output_dir = "{fleet.root}/out"
        [model]
        name = "{base}"
        [trainer]
        [orchestrator.renderer]
        name = "qwen3"
        [orchestrator.model.client]
        base_url = "{fleet.url}/v1"
        """)
    done = launch_prime_rl(fleet)
    check(not done.returncode, done.stdout + done.stderr)
    written = next((fleet.root / "out").glob("*/launcher/bundles/*/resolved/launch.json"))
    init = json.loads(written.read_text())["init"]  # A Slurm job begins with this.
    subprocess.run([sys.executable, *init["command"][1:], "@", written.with_name(init["config"])], check=True)
    written = next((fleet.root / "out").glob("*/configs/attempt_2/resolved/launch.json"))
    commands = {name: component["command"] for name, component in json.loads(written.read_text())["components"].items()}
    check(commands.keys() == {"trainer", "orchestrator"}, f"the launcher would start {commands}")

    def start(component):
        sys.argv[1:] = [*commands[component][3:], "@", str(written.with_name(f"{component}.json"))]
        runpy.run_module(commands[component][2], run_name="__main__")

    async def orchestrate(config):
        from prime_rl.orchestrator.watcher import WeightWatcher
        from prime_rl.transports.weights.receiver import setup_weight_receiver
        from prime_rl.utils.pathing import get_broadcast_dir

        receiver = setup_weight_receiver(get_broadcast_dir(config.output_dir), config.weight_broadcast, admin_plane=None,
                                         model_name=config.model.name)
        await receiver.initialize()
        watcher = WeightWatcher(receiver, policy=Namespace(version=0), observers=[])
        with mock.patch.object(Pool, "update", autospec=True, side_effect=Pool.update) as update:
            await watcher.sync_startup(0, 300)
            for step in 1, 2:
                await watcher.apply_policy_update(step)
        check([call.args[1] for call in update.call_args_list] == [0, 1, 2], "the orchestrator has not waited for each version")

    def orchestrator():
        sys.modules["prime_rl.orchestrator.orchestrator"] = Namespace(run_orchestrator=orchestrate)
        start("orchestrator")

    def train_main():
        from prime_rl.configs.components.trainer import TrainerConfig
        from prime_rl.transports.weights.sender import setup_weight_sender
        from prime_rl.utils.config import cli

        trainer = cli(TrainerConfig)
        sender = setup_weight_sender(trainer.output_dir, trainer.weight_broadcast, None, model_name=trainer.model.name)
        own_config = models.qwen3_moe.Qwen3MoeConfig.from_pretrained(base)
        model = kind.from_config(own_config, attn_implementation="flash_attention_2").bfloat16()
        state = models.conversion_ops.apply_hf_to_prime(load_file(base / "model.safetensors"), model.conversion_chain(model.config))
        check(state.keys() != load_file(base / "model.safetensors").keys(), "the model needs no conversion")
        model.load_state_dict(state)
        fully_shard(model)
        for step in range(3):
            sender.broadcast(model, step)
            train(model)

    def rank(_):
        sys.modules["prime_rl.trainer.rl.train"] = Namespace(main=train_main)
        with mock.patch("os.execvp", side_effect=SystemExit) as execute, raises(SystemExit, ""), \
                mock.patch.multiple("prime_rl.components.torchrun", get_physical_gpu_ids=lambda: [0, 1], start_component=mock.DEFAULT):
            start("trainer")
        words = execute.call_args.args[1]
        module, *sys.argv[1:] = words[words.index("-m") + 1:]
        runpy.run_module(module, run_name="__main__")

    (process := multiprocessing.get_context("fork").Process(target=orchestrator)).start()
    try:
        models = importlib.import_module("prime_rl.trainer.models")
        kind = models.get_custom_causal_lm_cls(config)
        with_ranks(fleet, rank)
        process.join(120)
        logs = "".join(log.read_text() for log in (fleet.root / "out").rglob("orchestrator.log"))
        check(process.exitcode == 0, f"the orchestrator has failed: {logs}")
    finally:
        process.kill()
    confirm(base, 4, 2)
    refusal = launch_prime_rl(fleet, "--trainer.model.lora.rank", "8")
    check(refusal.returncode and "merge_for_inference = true" in refusal.stdout + refusal.stderr, refusal.stdout + refusal.stderr)


def test():
    torch.set_num_threads(1)
    check(sys.argv[1:], __doc__)
    sys.path[:] = map(os.path.abspath, sys.path)  # The mesh changes the directory.
    for name, directory in [(word.partition("=")[0], str(Path(word.partition("=")[2]).resolve())) for word in sys.argv[1:]]:
        with served() as fleet:
            globals()[name](fleet, directory)
        print(f"{name}: the versions have the trainer's bits, and the pool serves them", flush=True)


if __name__ == "__main__":
    main(test)
