"""The README's training snippet, with checkpoints that are named as Hugging Face names them. This test downloads a model of
270 MB into an empty cache. The tiny mixture-of-experts model is put into that cache by the test, and is used offline."""

import os
import socket
import subprocess
import sys
import tempfile
from argparse import Namespace
from pathlib import Path
from unittest import mock

scratch = tempfile.TemporaryDirectory()
CACHE = Path(scratch.name) / "hub"
os.environ.update(HF_HUB_CACHE=str(CACHE), HF_HUB_DISABLE_TELEMETRY="1", HF_HUB_DISABLE_PROGRESS_BARS="1")

import huggingface_hub
import torch
from safetensors.torch import load_file
from transformers import AutoConfig, AutoModelForCausalLM

sys.path[:0] = [str(Path(__file__).parents[3] / "tests/e2e"), str(Path(__file__).parents[1])]
from harness import check, main
from harness.publishing import Island, godwit, refused, trainer_host

# isort: split
from godwit_trainers import fsdp, slime, trl

DENSE, MOE = "HuggingFaceTB/SmolLM2-135M-Instruct", "godwit-test/tiny-moe"


def offline():
    return mock.patch.object(huggingface_hub.constants, "HF_HUB_OFFLINE", True)


def in_cache(name):
    return CACHE / f"models--{name.replace('/', '--')}"


def snippet(host, name):
    model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
    publisher = godwit.Publisher("my-run", checkpoint=name)
    island = Island(host)
    optimizer = torch.optim.SGD(model.parameters(), lr=1e-4)
    for batch in torch.randint(500, (2, 1, 8)):
        model(batch, labels=batch).loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        with publisher.version() as v:
            v.put_all(model.state_dict())
        check(0 < v.published.changed < v.published.elements, f"the step is not sparse: {v.published}")
    model.bfloat16().save_pretrained(host.fleet.root / "expected")
    expected = load_file(host.fleet.root / "expected/model.safetensors")
    island.equals(2, {key: tensor.view(torch.uint16).numpy() for key, tensor in expected.items()})
    return model


def dense(host):
    snippet(host, DENSE)
    (snapshot,) = (in_cache(DENSE) / "snapshots").iterdir()
    names = {str(path.relative_to(snapshot)) for path in snapshot.rglob("*")}
    check("tokenizer.json" in names, f"the tokenizer was not downloaded: {names}")
    check({name for name in names if not name.endswith((".json", ".txt"))} == {"model.safetensors"}, f"too much came: {names}")
    check((host.fleet.hosts[-1].state / "checkpoints/tiny-rl/CURRENT/tokenizer.json").exists(), "the island has no tokenizer")
    with refused(f"{DENSE}-mistyped", "no such path", "check the spelling"):
        godwit.Publisher("mistyped", checkpoint=f"{DENSE}-mistyped")


def cache_moe():
    config = AutoConfig.for_model("qwen3_moe", vocab_size=512, hidden_size=128, num_hidden_layers=2, num_attention_heads=4,
                                  num_key_value_heads=4, moe_intermediate_size=128, num_experts=4, num_experts_per_tok=2)
    snapshot = in_cache(MOE) / "snapshots" / ("1" * 40)
    AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16).save_pretrained(snapshot, max_shard_size="500KB")
    (snapshot.parent / ("0" * 40)).mkdir()
    (in_cache(MOE) / "refs").mkdir()
    (in_cache(MOE) / "refs/main").write_text(snapshot.name)
    return snapshot


@offline()
def moe(host):
    snapshot = cache_moe()
    model = snippet(host, MOE)
    for run, checkpoint in (("snapshot", snapshot), ("directory", in_cache(MOE))):
        check(godwit.Publisher(run, checkpoint=checkpoint).publish(model.state_dict()).version == 1, f"{run} began no run")
    check(fsdp.publish(fsdp.publisher("fsdp", checkpoint=MOE), model) == 1, "the fsdp hook began no run")
    transfer = trl.WeightTransfer("trl", checkpoint=MOE)
    transfer.send_weights(model.state_dict().items())
    transfer.resume()
    check(transfer.published.version == 1, "the trl hook began no run")
    os.environ["GODWIT"] = host.fleet.tools.godwit
    slime.post_write(Namespace(hf_checkpoint=MOE, update_weight_disk_dir="versions"), "versions", [])
    check(godwit.Publisher().newest == 0, "the slime hook began no run")

    # With a hub that does not answer, the cache is used too.
    program = f"import godwit; assert godwit.Publisher('unreachable', checkpoint='{MOE}', first_version=7).newest == 7"
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{closed.getsockname()[1]}"
        subprocess.run([sys.executable, "-c", program], check=True,
                       env={**os.environ, "HF_ENDPOINT": endpoint, "PYTHONPATH": str(Path(godwit.__file__).parents[1])})

    next(snapshot.glob("*.safetensors")).unlink()
    for run in "incomplete", "unreachable":  # The second has begun, but a checkpoint that cannot be verified is refused.
        with refused(MOE, "HF_HUB_OFFLINE"):
            godwit.Publisher(run, checkpoint=MOE)
    check(godwit.Publisher("unreachable").newest == 7, "a run that has begun needs its checkpoint")
    with mock.patch.dict(sys.modules, huggingface_hub=None), refused(MOE, "pip install huggingface_hub"):
        godwit.Publisher("no-library", checkpoint=MOE)
    (in_cache(MOE) / "refs/main").unlink()
    with refused("2 snapshots"):
        godwit.Publisher("ambiguous", checkpoint=in_cache(MOE))


def test():
    for story in (moe, dense):
        with trainer_host() as host:
            story(host)
        print(f"{story.__name__}: passed", flush=True)


main(test)
